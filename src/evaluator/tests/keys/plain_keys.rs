//! The short path for plain keys reads less than the general one, and finds the same.

use std::cell::Cell;

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::state::{
    ElementValue, KeyTime, KeyView, NamesPage, NamesQuery, PlainString, Records, ScanBatch,
    ScanQuery, ScannedSlices, feed_with_cursor, key_names,
};
use sterna_core::{
    CLUSTER_VERSION, ColumnFamily, Command, CursorQuery, Element, Eviction, FeedAnswer, FeedCursor,
    FeedExpiry, FeedPosition, FeedQuery, KeyShape, Order, Read, Span, StoreError, Token,
    VersionVector, Visit, Wall,
};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, SIZED};

const KEYS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const COMMANDS: &[&str] = &[
    "SET K V",
    "SET K V",
    "SET K V PX 3",
    "SET K V PX 20",
    "SET K V PX 9000",
    "SET K V KEEPTTL",
    "APPEND K V",
    "PEXPIRE K 5",
    "PERSIST K",
    "DEL K",
    "SET K 1",
    "INCR K",
    "HSET K x V",
    "SADD K x",
];

/// The records of a region. Counts the lookups and scans of a reader.
struct Reader<'a> {
    records: Records<'a>,
    /// Without shapes, all keys take the general path.
    tells_shapes: bool,
    searches: Cell<usize>,
}

impl<'a> Reader<'a> {
    /// A reader for the short path, and one for the general path.
    fn both(region: &'a Region) -> [Self; 2] {
        [true, false].map(|tells_shapes| Self {
            records: region.records(),
            tells_shapes,
            searches: Cell::new(0),
        })
    }

    fn feed(&self, now: u64, limit: usize, expiry: FeedExpiry) -> Vec<(FeedAnswer, FeedCursor)> {
        let mut pages = Vec::new();
        let (mut position, mut cursor) = (FeedPosition::START, FeedCursor::default());
        loop {
            let query = CursorQuery {
                query: FeedQuery {
                    position,
                    prefix: Bytes::new(),
                    limit,
                    bytes_max: 1 << 20,
                    visits_max: limit,
                },
                cursor,
                expiry,
                change_bytes_max: CursorQuery::CHANGE_BYTES_MAX,
            };
            let answer = feed_with_cursor(SIZED, 1, query, Wall(now), self).unwrap();
            pages.push(answer.clone());

            let (FeedAnswer::Page(page), next) = answer else {
                panic!("no page");
            };
            if page.is_current {
                return pages;
            }
            (position, cursor) = (page.next, next);
        }
    }

    fn scan_for_region(&self, region: &Region) -> ScanBatch {
        let query = ScanQuery {
            from: Bytes::new(),
            has: VersionVector::default(),
            scanned: ScannedSlices::default(),
            bytes_max: 1 << 20,
        };
        let state = region.machine.state();
        state.scan_batch(SIZED, 1, query, self).unwrap()
    }

    fn names(&self, time: KeyTime) -> NamesPage {
        let query = NamesQuery {
            from: Token(0),
            database: None,
            keys_max: 1_000,
            records_max: 10_000,
            key_records_max: 100,
        };
        key_names(SIZED, 1, query, time, self).unwrap()
    }
}

impl Read for Reader<'_> {
    fn get(&self, space: ColumnFamily, name: &[u8]) -> Result<Option<Bytes>, StoreError> {
        self.searches.update(|count| count + 1);
        self.records.get(space, name)
    }

    fn scan(
        &self,
        space: ColumnFamily,
        span: &Span,
        order: Order,
        visit: Visit<'_>,
    ) -> Result<(), StoreError> {
        let is_of_records = space == ColumnFamily::Records;
        self.searches
            .update(|count| count + usize::from(is_of_records));
        self.records.scan(space, span, order, visit)
    }

    fn key_shape(&self, name: &[u8]) -> Result<KeyShape, StoreError> {
        if self.tells_shapes {
            self.records.key_shape(name)
        } else {
            Ok(KeyShape::Unknown)
        }
    }
}

/// Compares the key that an evaluator loads with its view. Returns whether it has taken the short path.
fn compare_string(records: &Records<'_>, key: &Bytes, time: KeyTime) -> bool {
    let Some(string) = PlainString::read(SIZED.records(), key, time, records).unwrap() else {
        return false;
    };

    let view = KeyView::open(SIZED.records(), key, time, records).unwrap();
    assert_eq!(format!("{:?}", string.view), format!("{view:?}"));
    assert_eq!(
        string.content,
        view.element(Element::Value, records).unwrap()
    );

    let mut elements: Vec<ElementValue> = Vec::new();
    let contents = view.elements(records, &mut |_, _, value| {
        elements.push(value);
        std::ops::ControlFlow::Continue(())
    });
    assert_eq!(contents.unwrap().hidden, 0);
    assert_eq!(elements, Vec::from_iter(string.content.value));
    true
}

fn draw(rng: &mut Rng) -> String {
    // A value is in its head, or has a row of its own.
    let value = "v".repeat(rng.choice([1, 900, 1_100]).unwrap());
    let key = format!(" {}", rng.choice(KEYS).unwrap());
    let command = rng.choice(COMMANDS).unwrap().replacen(" K", &key, 1);
    command.replace('V', &value)
}

#[test]
fn the_short_path_finds_what_the_general_path_finds() {
    let (mut plain, mut others) = (0, 0);

    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let version = if seed % 6 == 0 { 8 } else { CLUSTER_VERSION };
        let eviction = if rng.bool() {
            Eviction::AllKeys
        } else {
            Eviction::Never
        };
        let [mut a, mut b] = ["us-east", "eu-west"].map(|name| {
            let mut region = Region::with_version(SIZED, name, Sizes::DEFAULT, version);
            region.eviction = eviction;
            region
        });

        // Records of the old version stay after the upgrade. No region sends anything before it.
        for region in [&mut a, &mut b].into_iter().filter(|_| version == 8) {
            for now in NOW..NOW + 20 {
                region.run(now, &draw(&mut rng));
            }
            region.apply(&Command::Raise {
                cluster_version: CLUSTER_VERSION,
            });
        }

        for now in (1..=80).map(|step| NOW + step * 1_000) {
            let (region, other) = if rng.bool() {
                (&mut a, &b)
            } else {
                (&mut b, &a)
            };
            match rng.u8(..8) {
                0..2 => region.merge(other),
                2 => drop(region.evaluate(now, Vec::new(), true)),
                _ => {}
            }

            region.run(now, &draw(&mut rng));

            let now = now + rng.u64(..6) * 1_000;
            let time = KeyTime {
                now: Wall(now),
                closed: Wall(region.machine.state().closed_timestamp.micros),
            };
            let limit = rng.choice([1, 2, 3, 100]).unwrap();
            let expiry = rng.choice([FeedExpiry::Key, FeedExpiry::Element]).unwrap();

            let [short, general] = Reader::both(region);
            assert_eq!(
                short.feed(now, limit, expiry),
                general.feed(now, limit, expiry)
            );
            assert_eq!(
                short.scan_for_region(region),
                general.scan_for_region(region)
            );
            assert_eq!(short.names(time), general.names(time));

            for key in KEYS {
                if compare_string(&short.records, &key.into(), time) {
                    plain += 1;
                } else {
                    others += 1;
                }
            }
        }
    }
    assert!(plain > 1_000 && others > 1_000, "{plain}, {others}");
}

#[test]
fn the_feed_looks_up_nothing_but_the_expiry_of_a_plain_key() {
    const COUNT: usize = 100;

    for (options, lookups) in [("", 0), (" EX 100", 1)] {
        let searches = [0, COUNT].map(|keys| {
            let mut region = Region::of(SIZED, "us-east", Sizes::DEFAULT);
            for key in 0..keys {
                region.run(NOW, &format!("SET {key} {}{options}", "v".repeat(2_000)));
            }

            let [short, _] = Reader::both(&region);
            short.feed(NOW, 1_000, FeedExpiry::Key);
            short.searches.get()
        });
        assert_eq!(searches[1] - searches[0], lookups * COUNT, "{options}");
    }
}
