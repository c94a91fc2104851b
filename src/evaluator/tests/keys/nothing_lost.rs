//! Groups of consumers, `HyperLogLog` and fractions: in another region, after a restart, from a backup, after expiry, and when large.

use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Dot, Extra, Record, Sum, Timestamp, codec,
};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, batch, pipeline, words};

const READ: &str = "XREADGROUP GROUP g c STREAMS k >";

/// Runs events, between which `;` stands: with the usual sizes, with tiny ones, and with a restart before each command.
///
/// `a: COMMAND → reply` runs in one region, `all:` in both and in a restored backup. `sync` exchanges changes, `settle` also deletes
/// what their clears hide, and `wait` lets 10 s pass.
#[track_caller]
pub(crate) fn check(events: &str) {
    for (sizes, restarts) in [
        (Sizes::DEFAULT, false),
        (Sizes::TINY, false),
        (Sizes::DEFAULT, true),
    ] {
        let mut regions = Regions::new(sizes);
        for event in events.split("; ") {
            regions.now += 1_000;
            if restarts {
                regions.a.restart();
                regions.b.restart();
            }
            let Some((name, rest)) = event.split_once(": ") else {
                match event {
                    "sync" => regions.exchange(),
                    "settle" => regions.settle(),
                    "wait" => regions.now += 10_000_000,
                    _ => panic!("{event}"),
                }
                continue;
            };
            let (command, expected) = rest
                .split_once(" → ")
                .map_or((rest, None), |(it, reply)| (it, Some(reply)));
            let Regions { a, b, now } = &mut regions;
            let mut restored = a.restored(*now);
            let chosen = match name {
                "a" => vec![a],
                "b" => vec![b],
                _ => vec![a, b, &mut restored],
            };
            for region in chosen {
                let reply = region.run(*now, command);
                match expected {
                    Some(expected) => assert_eq!(reply, expected, "{event}"),
                    None => assert!(
                        !reply.starts_with(['-']) || reply.parse::<f64>().is_ok(),
                        "{event}: {reply}"
                    ),
                }
            }
        }
    }
}

#[test]
fn a_group_delivers_late_entries_with_smaller_ids() {
    check(&format!(
        "a: XGROUP CREATE k g $ MKSTREAM; sync; b: XADD k 1 f late; a: XADD k 2 f early; a: {READ} → k 2-0 f early; \
         a: XACK k g 2-0 → 1; a: XDEL k 2-0; sync; \
         all: XINFO GROUPS k → name g consumers 1 pending 0 last-delivered-id 2-0 entries-read 0 lag 1; \
         all: {READ} → k 1-0 f late; sync; all: {READ} → (nil)"
    ));
}

#[test]
fn regions_do_not_overwrite_each_others_progress() {
    check(&format!(
        "a: XGROUP CREATE k g 0 MKSTREAM; sync; a: XADD k 1 f a; b: XADD k 2 f b; a: {READ}; b: XREADGROUP GROUP g d STREAMS k >; sync; \
         all: {READ} → (nil); all: XPENDING k g → 2 1-0 2-0 c 1 d 1; wait; all: XAUTOCLAIM k g e 5000 0 → 0-0 1-0 f a 2-0 f b"
    ));
}

#[test]
fn the_first_of_concurrent_creations_counts() {
    check(&format!(
        "a: XGROUP CREATE k g $ MKSTREAM; b: XADD k 1 f x; b: XGROUP CREATE k g $; b: XADD k 2 f y; b: {READ} → k 2-0 f y; sync; \
         all: {READ} → k 1-0 f x 2-0 f y"
    ));
}

#[test]
fn a_concurrent_read_does_not_undo_setid() {
    check(&format!(
        "a: XADD k 1 f x; a: XGROUP CREATE k g 0; sync; a: XGROUP SETID k g 0; b: {READ}; sync; all: {READ} → k 1-0 f x"
    ));
}

#[test]
fn a_concurrent_read_does_not_revive_a_group() {
    check(&format!(
        "a: XADD k 1 f x; a: XGROUP CREATE k g 0; sync; a: XGROUP DESTROY k g → 1; b: {READ}; sync; all: XINFO GROUPS k → (empty array)"
    ));
}

#[test]
fn a_stream_outlives_its_only_group() {
    check(
        "a: XGROUP CREATE k g $ MKSTREAM; sync; all: TYPE k → stream; b: XGROUP DESTROY k g; sync; all: TYPE k → stream",
    );
}

#[test]
fn regions_choose_different_ids_for_entries() {
    for (version, has_group, distinct) in [
        (CLUSTER_VERSION, false, 4),
        (CLUSTER_VERSION, true, 4),
        (CLUSTER_VERSION_MIN, false, 2),
        (CLUSTER_VERSION_MIN, true, 4),
    ] {
        let Regions { mut a, mut b, now } = Regions::with_version(version);
        if has_group {
            a.run(now, "XGROUP CREATE k g $ MKSTREAM");
            b.merge(&a);
        }

        let ids = [a, b].map(|mut it| [(); 2].map(|()| it.run(now, "XADD k * f v")));
        let ids: std::collections::BTreeSet<_> = ids.into_iter().flatten().collect();
        assert_eq!(ids.len(), distinct, "version {version}: {ids:?}");
    }
}

#[test]
fn the_deletion_of_a_stream_wakes_its_readers() {
    let Regions { mut a, now, .. } = Regions::new(Sizes::DEFAULT);
    for command in ["DEL k", "SET k v"] {
        a.run(now, "XGROUP CREATE k g $ MKSTREAM");
        let evaluation = a.evaluate(now, vec![batch(0, command)], false);
        assert_eq!(evaluation.ready, [("k".into(), usize::MAX)]);
    }
}

#[test]
fn trimmed_entries_that_another_region_has_delivered_stop_being_pending() {
    check(&format!(
        "a: XGROUP CREATE k g 0 MKSTREAM; sync; b: XADD k 1 f x; b: {READ}; sync; a: XTRIM k MAXLEN 0; \
         a: XAUTOCLAIM k g d 0 0 → 0-0 1-0; sync; all: XPENDING k g → 0 (nil) (nil)"
    ));
}

#[test]
fn an_entry_that_a_third_region_trims_stops_being_pending() {
    const CLAIM: &str = "XAUTOCLAIM k g d 0 0";
    for is_collected in [false, true] {
        let [mut a, mut b, mut c] = Region::three();
        a.run(NOW, "XGROUP CREATE k g 0 MKSTREAM");
        c.merge(&a);
        a.run(NOW, "XADD k 1 f x");
        a.run(NOW, "XADD k 2 f y");
        b.merge(&a);
        b.run(NOW, READ);
        c.merge(&b);
        assert_eq!(c.run(NOW, CLAIM), "0-0", "the entries may still arrive");
        c.merge(&a);
        c.run(NOW, "XTRIM k MAXLEN 0");
        a.merge(&b);
        if is_collected {
            a.merge(&c);
            b.merge(&c);
            c.collect(2 * NOW);
        }
        assert_eq!(c.restored(NOW).run(2 * NOW, CLAIM), "0-0 1-0 2-0");
        assert_eq!(c.run(2 * NOW, CLAIM), "0-0 1-0 2-0");
        b.merge(&c);
        assert_eq!(b.run(2 * NOW, "XPENDING k g"), "0 (nil) (nil)");
    }
}

#[test]
fn a_new_group_has_no_pending_entries_of_the_old_one() {
    let before = "a: XADD k 1 f x; a: XGROUP CREATE k g 0; sync";
    for destroy in ["a: XGROUP DESTROY k g", "a: DEL k"] {
        let create = "a: XGROUP CREATE k g $ MKSTREAM";
        for race in [
            format!("b: {READ}; {destroy}; {create}"),
            format!("{destroy}; {create}; b: {READ}"),
            format!("{destroy}; b: {READ}; sync; {create}"),
        ] {
            check(&format!(
                "{before}; {race}; sync; all: XPENDING k g → 0 (nil) (nil)"
            ));
        }
    }
}

#[test]
fn a_new_group_keeps_its_own_pending_entries_in_any_order_of_arrival() {
    let [mut a, mut b, mut c] = Region::three();
    a.run(NOW, "XADD k 1 f x");
    a.run(NOW, "XGROUP CREATE k g 0");
    b.merge(&a);
    c.merge(&a);
    for command in ["XGROUP DESTROY k g", "XGROUP CREATE k g 0", READ] {
        a.run(2 * NOW, command);
    }
    a.run(3 * NOW, "XGROUP SETID k g $");
    b.run(4 * NOW, "XREADGROUP GROUP g old STREAMS k >");
    for (mut region, others) in [
        (a.copy(), vec![&b]),
        (b.copy(), vec![&a]),
        (c.copy(), vec![&a, &b]),
        (c.copy(), vec![&b, &a]),
    ] {
        for other in others {
            region.run(5 * NOW, "XPENDING k g");
            region.merge(other);
        }
        assert_eq!(region.run(5 * NOW, "XPENDING k g"), "1 1-0 1-0 c 1");
    }
}

#[test]
fn copies_keep_their_groups() {
    check(&format!(
        "a: XADD k 1 f x; a: XGROUP CREATE k g 0; a: {READ}; a: XADD k 2 f y; a: COPY k m; a: RENAME m n; sync; \
         all: XPENDING n g → 1 1-0 1-0 c 1; all: XREADGROUP GROUP g c STREAMS n > → n 2-0 f y"
    ));
}

#[test]
fn an_entry_is_not_delivered_before_earlier_ones_of_its_region() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    a.run(now, "XGROUP CREATE k g 0 MKSTREAM");
    b.merge(&a);
    b.run(now, "XADD k 1 f first");
    b.run(now, "XADD k 2 f second");
    a.repair_last_change(&b);
    assert_eq!(a.run(now, "XRANGE k - +"), "2-0 f second");
    assert_eq!(a.run(now, READ), "(nil)");
    a.merge(&b);
    assert_eq!(a.run(now, READ), "k 1-0 f first 2-0 f second");
}

#[test]
fn a_pending_entry_that_has_not_arrived_is_not_taken_for_deleted() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    a.run(now, "XGROUP CREATE k g 0 MKSTREAM");
    b.merge(&a);
    b.run(now, "XADD k 1 f x");
    b.run(now, READ);
    a.repair_last_change(&b);
    assert_eq!(a.run(now, "XAUTOCLAIM k g d 0 0"), "0-0");
    a.merge(&b);
    assert_eq!(a.run(now, "XAUTOCLAIM k g d 0 0"), "0-0 1-0 f x");
}

#[test]
fn a_refused_transaction_leaves_a_group_as_it_was() {
    let Regions { mut a, now, .. } = Regions::new(Sizes::DEFAULT);
    a.run(now, "XADD k 1 f x");
    a.run(now, "XGROUP CREATE k g 0");
    let refused = format!("XGROUP CREATE k {} 0", "g".repeat(4_001));
    let commands = [READ, "XGROUP DESTROY k g", &refused].map(words).into();
    let reply = a.finish(now, &crate::region::transaction(Vec::new(), commands));
    assert!(reply.starts_with(b"-"), "{reply:?}");
    assert_eq!(a.run(now, READ), "k 1-0 f x");
}

#[test]
fn a_large_backlog_is_delivered_in_elements_and_destroyed_in_slices() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    a.run(now, "XGROUP CREATE k g 0 MKSTREAM");
    for _ in 0..25 {
        a.finish(now, &pipeline((0..1_000).map(|_| words("XADD k * f v"))));
    }
    let reads = (0..10).take_while(|_| a.run(now, READ) != "(nil)").count();
    assert_eq!(reads, 3);
    for again in [
        "XREADGROUP GROUP g c STREAMS k 0",
        "XAUTOCLAIM k g c 0 0 COUNT 25000",
    ] {
        let count = a.run(now, again).matches(" f v").count();
        assert!((10_000..11_000).contains(&count), "{again}: {count}");
    }
    b.merge(&a);
    assert!(b.run(now, "XPENDING k g").starts_with("25000 "));
    assert_eq!(b.run(now, "XGROUP DESTROY k g"), "1");
    b.restart();
    b.run(now, "XGROUP CREATE k g $");
    assert_eq!(b.run(now, "XPENDING k g"), "0 (nil) (nil)");
}

#[test]
fn all_of_them_expire_with_their_keys() {
    check(
        "a: XGROUP CREATE k g 0 MKSTREAM; a: PFADD h x; a: INCRBYFLOAT c 0.5; a: EXPIRE k 5; a: EXPIRE h 5; a: EXPIRE c 5; sync; \
         b: XGROUP CREATECONSUMER k g c; b: PFADD h y; b: INCRBYFLOAT c 0.5; sync; all: EXISTS k h c → 3; wait; all: EXISTS k h c → 0; \
         a: XADD k 1 f x; a: PFADD h z; a: INCRBYFLOAT c 0.25; sync; \
         all: XINFO GROUPS k → (empty array); all: PFCOUNT h → 1; all: GET c → 0.25",
    );
}

#[test]
fn sketches_of_regions_are_united() {
    check(
        "a: PFADD k x y; b: PFADD k y z; sync; all: PFCOUNT k → 3; a: PFADD k v; b: PFMERGE m k; sync; all: PFCOUNT k m → 4",
    );
    check(
        "a: PFADD m x; a: RENAME m k; sync; a: PFADD k y; b: PFADD k z; sync; all: PFCOUNT k → 3; a: DEL k; sync; all: EXISTS k → 0",
    );
    check("a: PFADD k x; b: SET k 5; sync; all: INCR k → 6");
    check("a: PFADD k x; a: DEL k; a: INCR k; sync; all: GET k → 1");
}

#[test]
fn a_dense_sketch_of_two_regions_has_the_bytes_of_one() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    let mut single = Region::new("us-east", Sizes::DEFAULT);
    for element in 0..100 {
        let elements: String = (0..1_000).map(|n| format!(" {element}:{n}")).collect();
        let region = if element % 2 == 0 { &mut a } else { &mut b };
        for region in [region, &mut single] {
            region.run(now, &format!("PFADD k{elements}"));
        }
    }
    a.merge(&b);
    let get = batch(0, "GET k");
    let expected = single.finish(now, &get);
    assert!(expected.starts_with(b"$12304\r\nHYLL\0"));
    assert_eq!(a.finish(now, &get), expected);
    assert_eq!(a.restored(now).finish(now, &get), expected);
    assert_eq!(a.run(now, "PFADD k 0:0 1:1 2:2 3:3 99:999"), "0");
    // As Redis 7.0 says.
    assert_eq!(a.run(now, "PFCOUNT k"), "100124");
    // So does Redis: few new elements raise a register.
    let add = |n: &u32| a.run(now, &format!("PFADD k new{n}")) == "1";
    assert_eq!((0..200).filter(add).count(), 28);
}

#[test]
fn all_fractions_count() {
    check(
        "a: SET k 10; sync; a: INCRBYFLOAT k 0.5; b: INCRBYFLOAT k 0.25; sync; all: GET k → 10.75",
    );
    check("a: INCRBYFLOAT k 0.1; b: INCRBYFLOAT k -0.3; sync; all: GET k → -0.2");
    check("a: HINCRBYFLOAT k f 0.5; b: HINCRBY k f 2; sync; all: HGET k f → 2.5");
    check("a: ZADD k 1.5 x; sync; a: ZINCRBY k 0.5 x; b: ZINCRBY k 1 x; sync; all: ZSCORE k x → 3");
    check(
        "a: SET k 1.5; a: INCRBYFLOAT k 0.5; sync; a: INCR k → 3; b: INCR k → 3; sync; all: GET k → 4",
    );
}

#[test]
fn a_reset_takes_only_the_fractions_that_it_has_seen() {
    check("a: INCRBYFLOAT k 0.5; sync; a: INCRBYFLOAT k 0.25; b: DEL k; sync; all: GET k → 0.25");
    check(
        "a: ZINCRBY k 0.5 x; sync; a: ZINCRBY k 0.25 x; b: ZADD k 7 x; sync; all: ZSCORE k x → 7.25",
    );
}

#[test]
fn a_hidden_counter_stays_hidden_beside_fractions() {
    check(
        "a: SET k 10.5; b: INCRBY k 3; sync; all: GET k → 10.5; a: INCRBYFLOAT k 0.25; sync; all: GET k → 10.75",
    );
}

#[test]
fn one_writer_gets_the_digits_of_redis() {
    check(
        "a: SET k 5000; a: INCRBYFLOAT k 0.1 → 5000.10000000000000009; sync; all: GET k → 5000.10000000000000009",
    );
    check(
        "a: SET k 1.50; a: INCRBYFLOAT k 0; a: GET k → 1.5; a: INCRBYFLOAT k 1e25; a: INCRBYFLOAT k -1e25; a: GET k → 0",
    );
    check("a: ZINCRBY k 0.1 x; a: ZINCRBY k 0.2 x; sync; all: ZSCORE k x → 0.30000000000000004");
    check(
        "a: ZINCRBY k 1e-300 x; a: ZCOUNT k 1e-300 1e-300 → 1; a: ZINCRBY k inf x; sync; all: ZSCORE k x → inf",
    );
}

#[test]
fn a_sum_with_a_fraction_and_a_sketch_keeps_its_stored_form() {
    let record = Record::Counter(vec![Sum {
        began: Dot::NONE,
        last: 5,
        total: 1,
        reset: None,
        mark: Timestamp::ZERO,
        is_base: false,
        extra: Extra {
            fraction: 3,
            reset_fraction: -1,
            sketch: Some("HYLL".into()),
        },
    }]);
    let stored = codec::encode(1, &record);
    assert_eq!(
        stored,
        b"\x01\x07\x01\0\0\0\x05\x02\0\0\0\x06\x01\x01\x04HYLL"
    );
}

/// Each reported record becomes a keyspace event, and an invalidation.
#[test]
fn a_repair_reports_only_what_it_has_changed() {
    let reports = |reply| matches!(reply, sterna_core::Reply::Repaired { changed, .. } if !changed.is_empty());
    for (old, new) in [
        ("SET k 1", "SET k 2"),
        ("HSET k f 1", "HSET k f 2"),
        ("XADD k 1 f v", "DEL k"),
    ] {
        let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
        b.run(now, old);
        assert!(reports(a.repair_last_change(&b)), "{old}");
        a.merge(&b);
        a.run(now + 1_000, new);
        assert!(!reports(a.repair_last_change(&b)), "{new}");
    }
}

/// A repair that overtakes a delete is no change of its own, which would return to the region of the delete.
#[test]
fn the_repair_of_a_removal_has_no_echo() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    a.run(now, "SADD k m n");
    b.merge(&a);
    let changes = b.machine.state().coverage.applied.clone();

    a.run(now + 1_000, "SREM k m");
    b.repair_last_change(&a);
    assert_eq!(b.machine.state().coverage.applied, changes);
    assert_eq!(b.run(now + 1_000, "SMEMBERS k"), "n");
}

#[test]
fn a_collected_clear_that_returns_reports_nothing() {
    let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
    a.run(now, &format!("RPUSH k{}", " a".repeat(200)));
    a.run(now + 1_000, "DEL k");
    a.run(now + 2_000, "RPUSH k b");
    a.sweep_cleared();
    b.merge(&a);
    b.sweep_cleared();
    a.collect(now + 100_000_000);
    let clear = sterna_core::Element::Clear(sterna_core::Collection::Map);
    let reply = a.repair_record(&b, sterna_core::RecordKey::new("k".into(), clear));
    assert!(
        matches!(&reply, sterna_core::Reply::Repaired { changed, .. } if changed.is_empty()),
        "{reply:?}"
    );
}
