//! Overwrites and trims, which remove versions without a tombstone for each.

use sterna_evaluator::Sizes;

use crate::large::{NOW, fill};
use crate::region::{Region, Regions, SIZED, batch, pipeline, shown, transaction, words};

#[test]
fn an_overwrite_leaves_no_garbage_in_any_region() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    for value in 0..3 {
        for command in ["HSET h f #", "ZADD z # m", "SADD s m"] {
            regions
                .a
                .run(NOW, &command.replace('#', &value.to_string()));
        }
        regions.exchange();
    }
    assert!(!regions.a.has_garbage() && !regions.b.has_garbage());
    assert_eq!(regions.b.restored(NOW).run(NOW, "HGET h f"), "2");
}

#[test]
fn an_overwritten_value_does_not_return_when_its_successor_is_cleared() {
    for (create, overwrite, clear, read, left) in [
        ("HSET k f old", "HSET k f new", "DEL k", "HGET k f", "(nil)"),
        (
            "RPUSH k old",
            "LSET k 0 new",
            "LTRIM k -1 -1",
            "LRANGE k 0 -1",
            "own9",
        ),
    ] {
        let Regions { mut a, mut b, now } = Regions::new(Sizes::EAGER_TRIMS);
        a.run(now, create);
        let relay = a.copy();
        a.run(now, overwrite);
        b.repair_last_change(&a);
        // One of these fits the type of the key.
        fill(&mut b, "HSET k", "own# v", 10);
        fill(&mut b, "RPUSH k", "own#", 10);
        b.run(now, clear);
        b.sweep_cleared();
        b.merge(&relay);
        assert_eq!(b.run(now, read), left);
    }
}

#[test]
fn a_large_trim_is_done_at_once_and_spares_concurrent_writes() {
    for (trim, left) in [
        ("LTRIM l 0 1", "first 0 1 changed last"),
        ("LTRIM l -2 -1", "first changed 19998 19999 last"),
        ("LTRIM l 700 701", "first changed 700 701 last"),
    ] {
        let mut regions = Regions::of(SIZED, Sizes::DEFAULT);
        fill(&mut regions.a, "RPUSH l", "#", 20_000);
        regions.a.run(NOW, "EXPIRE l 100");
        regions.exchange();
        let Regions { a, b, .. } = &mut regions;
        assert!(
            !a.evaluate(NOW, vec![batch(0, trim)], false)
                .jobs
                .has_removal()
        );
        assert_eq!(a.copy().run(NOW, "LLEN l"), "2");
        for command in ["LSET l 5 changed", "LPUSH l first", "RPUSH l last"] {
            b.run(NOW, command);
        }
        a.merge(b);
        b.merge(a);
        for region in [a, b] {
            assert_eq!(region.run(NOW, "LRANGE l 0 -1"), left);
            region.sweep_cleared();
            assert_eq!(region.audited_size().records, 5);
            assert_eq!(region.restored(NOW).run(NOW, "LRANGE l 0 -1"), left);
            assert_eq!(region.copy().run(NOW + 100_000_000, "LLEN l"), "0");
        }
        regions.exchange();
    }
}

#[test]
fn a_trimmed_stream_keeps_its_groups_and_its_last_id() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.run(NOW, "XGROUP CREATE x workers 0 MKSTREAM");
    let entries = (1..=12_000).map(|id| words(&format!("XADD x {id} f v")));
    region.finish(NOW, &pipeline(entries));
    region.run(NOW, "XREADGROUP GROUP workers ada COUNT 1 STREAMS x >");
    let trim = vec![batch(0, "XTRIM x MAXLEN 0")];
    assert!(!region.evaluate(NOW, trim, false).jobs.has_removal());
    let unswept = region.copy();
    region.sweep_cleared();
    for mut region in [unswept, region.copy(), region.restored(NOW)] {
        assert_eq!(region.run(NOW, "XPENDING x workers"), "1 1-0 1-0 ada 1");
        assert_eq!(region.run(NOW, "XADD x 12000-* f v"), "12000-1");
        assert_eq!(region.run(NOW, "XLEN x"), "1");
    }
}

#[test]
fn a_transaction_may_trim_more_than_fits_into_a_change() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "RPUSH q", "#", 450_000);
    let commands = ["LTRIM q 400000 -1", "LPUSH q new", "INCRBY done 400000"];
    let replies = region.finish(NOW, &transaction(Vec::new(), commands.map(words).into()));
    assert_eq!(shown("", &replies), "OK 50001 400000");
    region.restart();
    assert_eq!(region.run(NOW, "LRANGE q 0 1"), "new 400000");
}

#[test]
fn a_transaction_that_trims_many_cold_keys_loads_each_aside_once() {
    const STREAMS: u64 = 8;
    let mut region = Region::new("us-east", Sizes::EAGER_TRIMS);
    let entries = (0..STREAMS * 1_500).map(|n| words(&format!("XADD x{} * f v", n % STREAMS)));
    region.finish(NOW, &pipeline(entries));
    region.restart();
    let before = region.rounds;
    let trims = (0..STREAMS).map(|n| words(&format!("XTRIM x{n} MAXLEN 100")));
    let replies = region.finish(NOW, &transaction(Vec::new(), trims.collect()));
    assert_eq!(shown("", &replies), ["1400"; 8].join(" "));
    assert!(region.rounds - before <= 4 * STREAMS);
}
