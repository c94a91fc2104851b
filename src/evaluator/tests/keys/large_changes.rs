//! Changes that do not fit into a page of the change feed.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::{
    Command, CursorQuery, Element, FeedAnswer, FeedCursor, FeedExpiry, FeedPosition, FeedQuery,
    RecordKey, VisibleValue,
};
use sterna_evaluator::Sizes;

use crate::region::{Region, pipeline, words};

const NOW: u64 = 1_800_000_000_000_000;

struct Reader {
    next: CursorQuery,
    copy: BTreeMap<RecordKey, VisibleValue>,
    received: usize,
}

impl Reader {
    /// A reader that has all data of a region. For it, about fifty records are a large change.
    fn of(region: &Region, now: u64, expiry: FeedExpiry) -> Self {
        let query = FeedQuery {
            position: FeedPosition::START,
            prefix: Bytes::new(),
            limit: 20,
            bytes_max: 1 << 20,
            visits_max: 20,
        };
        let next = CursorQuery {
            query,
            cursor: FeedCursor::default(),
            expiry,
            change_bytes_max: 4_000,
        };
        let mut reader = Self {
            next,
            copy: BTreeMap::new(),
            received: 0,
        };

        reader.catch_up(&[region], now);
        reader.received = 0;
        reader
    }

    /// Returns whether the copy is current.
    fn read(&mut self, region: &Region, now: u64) -> Result<bool, FeedAnswer> {
        let (answer, cursor) = region.feed_page(now, self.next.clone());
        let FeedAnswer::Page(page) = answer else {
            return Err(answer);
        };
        assert!(page.items.len() < 100);

        self.received += page.items.len();
        for (key, value) in page.items {
            if let Element::Clear(_) = key.element {
                self.copy.retain(|kept, _| kept.key != key.key);
            } else if value == VisibleValue::Nothing {
                self.copy.remove(&key);
            } else {
                self.copy.insert(key, value);
            }
        }

        let is_expiring = |it: &VisibleValue| matches!(it, VisibleValue::ExpiringField { .. });
        assert!(cursor.is_empty() || !page.is_current || self.copy.values().any(is_expiring));
        self.next.query.position = page.next;
        self.next.cursor = cursor;
        Ok(page.is_current)
    }

    /// Asks the regions in turn.
    fn catch_up(&mut self, regions: &[&Region], now: u64) {
        let mut turns = regions.iter().cycle().take(2_000);
        assert!(turns.any(|region| self.read(region, now).unwrap()));
    }
}

/// Runs commands. One with `#` runs `count` times in one pipeline, with a number in its place.
fn run(region: &mut Region, count: usize, commands: &str) {
    for command in commands.split("; ") {
        let times = if command.contains('#') { count } else { 1 };
        let all = (1..=times).map(|number| words(&command.replace('#', &number.to_string())));
        let replies = region.finish(NOW, &pipeline(all));
        assert!(!replies.starts_with(b"-"), "{command}: {replies:?}");
    }
}

#[test]
fn large_changes_arrive_at_a_linear_cost() {
    let stream = "XADD k #-1 f v; XGROUP CREATE k g 0";
    let deliver = "XREADGROUP GROUP g c# COUNT 1 STREAMS k >";
    for (before, change) in [
        ("SET other 1", "SADD k #"),
        ("SADD k old#", "DEL k; HSET k # v"),
        ("RPUSH k # # # #", "LTRIM k -100 -1; RPUSH k #"),
        ("ZADD k # a# -# b# -# c#", "ZREMRANGEBYSCORE k -inf 0"),
        ("SADD k #", "EXPIRE k 100; EXPIRE k 200"),
        (stream, deliver),
        (&format!("{stream}; {deliver}"), "XGROUP DESTROY k g"),
    ] {
        let [small, large] = [200, 800].map(|count| {
            let mut region = Region::new("us-east", Sizes::DEFAULT);
            run(&mut region, count, before);
            let mut reader = Reader::of(&region, NOW, FeedExpiry::Element);
            run(&mut region, count, change);

            region.reads.set(0);
            reader.catch_up(&[&region], NOW);
            let reads = region.reads.get();
            let scanned = Reader::of(&region, NOW, FeedExpiry::Element);
            assert_eq!(reader.copy, scanned.copy, "{change}");
            reads
        });
        assert!(large < 5 * small, "{change}: {small} and {large} reads");
    }
}

#[test]
fn an_expired_key_is_scanned_at_a_linear_cost() {
    let [small, large] = [200, 800].map(|count| {
        let mut region = Region::new("us-east", Sizes::DEFAULT);
        run(&mut region, count, "SADD k #; EXPIRE k 1");

        region.reads.set(0);
        let reader = Reader::of(&region, NOW + 2_000_000, FeedExpiry::Key);
        assert_eq!(reader.copy.len(), count);
        region.reads.get()
    });
    assert!(large < 5 * small, "{small} and {large} reads");
}

#[test]
fn a_cursor_goes_on_in_a_region_with_other_log_entries() {
    let [mut us, mut eu, _] = Region::three();
    let mut reader = Reader::of(&us, NOW, FeedExpiry::Key);
    run(&mut us, 300, "SADD m #; SET a 1; SET z 1");
    for _ in 0..3 {
        assert_eq!(reader.read(&us, NOW), Ok(false));
    }
    assert_eq!(reader.read(&eu, NOW), Err(FeedAnswer::Behind));

    eu.merge(&us);
    reader.catch_up(&[&eu, &us], NOW);
    assert_eq!(reader.copy.len(), 302);
}

#[test]
fn one_resend_stands_for_all_earlier_changes_of_its_key() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    // These are more keys than a cursor can hold.
    run(&mut region, 100, "SADD k #");
    run(&mut region, 20, "COPY k k#");
    let mut reader = Reader::of(&region, NOW, FeedExpiry::Element);
    run(
        &mut region,
        20,
        "EXPIRE k# 9; EXPIRE k 1; EXPIRE k 2; EXPIRE k 3",
    );

    reader.catch_up(&[&region], NOW);
    assert_eq!(reader.received, 21 * 101);
}

/// Otherwise an export would never end.
#[test]
fn a_reader_that_resends_never_let_catch_up_must_start_again() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    run(&mut region, 100, "SADD k #");
    let mut reader = Reader::of(&region, NOW, FeedExpiry::Element);

    let end = (100..1_000).find_map(|seconds| {
        region.run(NOW, &format!("EXPIRE k {seconds}"));
        reader.read(&region, NOW).err()
    });
    assert_eq!(end, Some(FeedAnswer::Lost));
}

#[test]
fn the_resets_of_a_deleted_key_do_not_read_its_other_sums() {
    for change in ["UNLINK k", "SET k v", "DEL k; ZINCRBY k 1 1"] {
        let mut region = Region::new("us-east", Sizes::DEFAULT);
        run(&mut region, 2_000, "ZINCRBY k 1 #");
        let mut reader = Reader::of(&region, NOW, FeedExpiry::Key);
        run(&mut region, 1, change);
        reader.catch_up(&[&region], NOW);

        region.apply(&Command::Sweep);
        region.reads.set(0);
        reader.catch_up(&[&region], NOW);
        assert!(region.reads.get() < 1_400, "{change}: {:?}", region.reads);

        region.run(NOW, "ZREM k 1");
        reader.catch_up(&[&region], NOW);
        assert_eq!(reader.copy, Reader::of(&region, NOW, FeedExpiry::Key).copy);
    }
}

#[test]
fn the_types_that_expired_hashes_uncover_arrive_without_a_sweep() {
    let [mut us, mut eu, _] = Region::three();
    run(&mut us, 1_500, "HSETEX k# PX # FIELDS 1 f v");
    run(&mut eu, 1_500, "SADD k# member");
    // These sets are too large for a page, and there are more of them than a cursor can name.
    for key in 1..40 {
        run(&mut eu, 100, &format!("SADD k{key} #"));
    }
    us.merge(&eu);
    eu.merge(&us);
    let mut reader = Reader::of(&us, NOW, FeedExpiry::Key);
    assert_eq!(reader.copy.len(), 1_500);

    for now in [NOW + 200_000, NOW + 2_000_000] {
        reader.catch_up(&[&eu, &us], now);
        assert_eq!(reader.copy, Reader::of(&us, now, FeedExpiry::Key).copy);
    }
    assert_eq!(reader.copy.len(), 1_500 + 39 * 100);
    assert!(reader.next.cursor.is_empty());
}

#[test]
fn an_uncovered_key_arrives_once_for_all_its_fields() {
    let [mut us, mut eu, _] = Region::three();
    run(
        &mut us,
        300,
        "HSETEX a PX # FIELDS 1 # v; HSETEX b PX # FIELDS 1 # v",
    );
    run(&mut eu, 30, "SADD a #; SADD b #");
    us.merge(&eu);

    let mut reader = Reader::of(&us, NOW, FeedExpiry::Key);
    reader.catch_up(&[&us], NOW + 1_000_000);
    assert_eq!((reader.copy.len(), reader.received), (60, 62));
}
