//! Listings of keys by what they have, and how they begin.

use super::*;
use crate::Collection;
use crate::state::{KeyQuery, ListItem, Listed, MembersQuery, fields, keys, members};

const LISTINGS: [Listed; 4] = [
    Listed::Values,
    Listed::Counters,
    Listed::Collections(Collection::Set),
    Listed::Collections(Collection::Map),
];

fn query(listed: Listed, prefix: &[u8]) -> KeyQuery {
    KeyQuery {
        listed,
        prefix: Bytes::copy_from_slice(prefix),
        from: Bytes::new(),
        limit: 1_000,
        bytes_max: 1 << 20,
        visits_max: 100_000,
    }
}

/// What a read of the key finds.
fn find(listed: Listed, key: &Bytes, now: Wall, store: &Memory) -> Option<ListItem> {
    let keyspace = PARTITION.keyspace;
    match listed {
        Listed::Values => {
            let found = value(keyspace, key, now, store).unwrap();
            (!found.live.is_empty()).then_some(ListItem::Value(found))
        }
        Listed::Counters => {
            let found = crate::state::counter(keyspace, key, Element::Counter, store);
            found.unwrap().map(ListItem::Counter)
        }
        Listed::Collections(collection) => {
            let all = MembersQuery {
                after: None,
                limit: usize::MAX,
                bytes_max: usize::MAX,
            };
            let size = match collection {
                Collection::Set => {
                    members(keyspace, key, &all, now, store).map(|it| it.items.len())
                }
                Collection::Map => fields(keyspace, key, &all, now, store).map(|it| it.items.len()),
            };

            let size = size.unwrap() as u64;
            assert_eq!(
                crate::state::size(PARTITION, key, collection, now, store),
                Ok(size)
            );
            (size > 0).then_some(ListItem::Collection)
        }
        Listed::Conflicts | Listed::Keys => panic!("{listed:?} are no part of this test"),
    }
}

/// Random writes to keys that are prefixes of each other, some with more members than a listing steps over.
fn write_something(cluster: &mut Cluster, names: &[Bytes], rng: &mut fastrand::Rng) {
    let key = names[rng.usize(..names.len())].clone();
    let count = if rng.u8(..10) == 0 { 200 } else { rng.u8(1..3) };
    let elements: Vec<Bytes> = (0..count).map(|n| Bytes::from(vec![n])).collect();
    let op = match rng.u8(..10) {
        0 => WriteOp::Delete { context: None },
        1 => WriteOp::ResetCounter,
        2 => WriteOp::Clear(Collection::Set),
        3 => WriteOp::Clear(Collection::Map),
        4 => put("v"),
        5 => WriteOp::Add(rng.i64(-1..2)),
        6 => WriteOp::ChangeSet {
            add: Vec::new(),
            remove: elements,
        },
        7 => add_members(elements),
        8 => WriteOp::ChangeMap {
            put: elements
                .into_iter()
                .map(|name| (name, Bytes::new()))
                .collect(),
            add: Vec::new(),
            remove: Vec::new(),
        },
        _ => WriteOp::ChangeMap {
            put: Vec::new(),
            add: vec![(Bytes::from("n"), 1)],
            remove: Vec::new(),
        },
    };
    let is_counter = matches!(&op, WriteOp::Add(_) | WriteOp::ChangeMap { .. });
    let write = Write {
        expires: (!is_counter && rng.bool()).then(|| Wall(cluster.now + rng.u64(..100_000))),
        ..Write::new(key, op)
    };
    cluster.write_all(US, vec![write]);
}

/// However short the pages are, and wherever they end.
#[test]
fn pages_have_every_key_once_and_nothing_else() {
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    let names = [
        "a", "ab", "a\0", "a\0\u{1}", "a\0b", "b", "user:1", "user:12", "\u{1}",
    ];
    let names: Vec<Bytes> = names.into_iter().map(Bytes::from).collect();
    for _ in 0..40 {
        let mut cluster = Cluster::new(&[US], LWW);
        for _ in 0..rng.u32(1..80) {
            write_something(&mut cluster, &names, &mut rng);
        }
        let now = Wall(cluster.now + 50_000);
        let store = &cluster.region(US).store;
        for listed in LISTINGS {
            let prefix = ["", "a", "a\0", "user:1", "c"][rng.usize(..5)].as_bytes();
            let mut query = KeyQuery {
                limit: rng.usize(1..4),
                visits_max: rng.usize(1..40),
                ..query(listed, prefix)
            };
            let mut found = Vec::new();
            for page in 0.. {
                assert!(page < 5_000, "no end: {query:?}");
                let page = keys(PARTITION, 1, &query, now, store).unwrap();
                assert!(page.items.len() <= query.limit);
                found.extend(page.items);
                let Some(next) = page.next else { break };
                assert!(next > query.from, "no progress: {query:?}");
                query.from = next;
            }
            let mut expected: Vec<_> = names
                .iter()
                .filter(|name| name.starts_with(prefix))
                .filter_map(|name| Some((name.clone(), find(listed, name, now, store)?)))
                .collect();
            expected.sort_by_key(|(name, _)| Token::of(name));
            assert_eq!(found, expected, "{query:?}");
        }
    }
}

/// A client that may use only some keys gets the positions of its pages, too.
#[test]
fn positions_do_not_reveal_other_keys() {
    let mut cluster = Cluster::new(&[US], LWW);
    let names: Vec<String> = (0..2_000).map(|n| format!("secret-{n}")).collect();
    let writes = names.iter();
    let writes = writes.map(|name| Write::new(Bytes::from(name.clone()), put("v")));
    cluster.write_all(US, writes.collect());
    let mut query = KeyQuery {
        visits_max: 7,
        ..query(Listed::Values, b"mine")
    };
    let (now, store) = (Wall(cluster.now), &cluster.region(US).store);
    let mut pages = 0;
    while let Some(next) = keys(PARTITION, 1, &query, now, store).unwrap().next {
        // The hashes of 2000 keys differ in their first bytes.
        assert!(next.len() <= 5, "{next:?}");
        query.from = next;
        pages += 1;
    }
    assert!(pages > 200);
}

/// Members are passed over, however many there are.
#[test]
fn a_large_set_does_not_lengthen_listings() {
    let mut cluster = Cluster::new(&[US], LWW);
    let members = |from: u32| {
        (from..from + 1_000)
            .map(|n| Bytes::from(n.to_string()))
            .collect()
    };
    for n in 0..20 {
        let op = add_members(members(n * 1_000));
        cluster.write(US, "large", op);
    }
    for key in ["a", "b", "c"] {
        cluster.write(US, key, put("v"));
    }
    let (now, store) = (Wall(cluster.now), &cluster.region(US).store);
    for (listed, prefix, count) in [
        (Listed::Values, "", 3),
        (Listed::Counters, "", 0),
        (Listed::Collections(Collection::Map), "", 0),
        (Listed::Collections(Collection::Set), "", 1),
        (Listed::Collections(Collection::Set), "other", 0),
    ] {
        let query = KeyQuery {
            visits_max: 100,
            ..query(listed, prefix.as_bytes())
        };
        let page = keys(PARTITION, 1, &query, now, store).unwrap();
        assert_eq!((page.items.len(), page.next), (count, None), "{listed:?}");
    }
}

#[test]
fn a_page_ends_among_large_values_that_do_not_belong_on_it() {
    let mut cluster = Cluster::new(&[US], LWW);
    let value = Bytes::from(vec![0; 1 << 20]);
    for key in 0..40 {
        let op = WriteOp::Put {
            value: value.clone(),
            context: None,
        };
        cluster.write(US, key.to_string().leak(), op);
    }
    let now = Wall(cluster.now);
    let store = &cluster.region(US).store;

    let mut listing = query(Listed::Values, b"other");
    listing.from = keys(PARTITION, 1, &listing, now, store)
        .unwrap()
        .next
        .unwrap();
    assert_eq!(keys(PARTITION, 1, &listing, now, store).unwrap().next, None);

    let feed = crate::FeedQuery {
        position: crate::FeedPosition::START,
        prefix: listing.prefix,
        limit: listing.limit,
        bytes_max: listing.bytes_max,
        visits_max: listing.visits_max,
    };
    let answer = crate::state::feed(PARTITION, 1, feed, crate::FeedExpiry::Element, now, store);
    assert!(matches!(answer, Ok(crate::FeedAnswer::Page(page)) if !page.is_current));
}
