//! What flushes note in their log.

use bytes::Bytes;
use sterna_core::deletion_log::{DeletionLog, Entry, Scope, is_flushes_key};
use sterna_core::evaluation::{CommandBatch, Evaluated, TaskOutcome};
use sterna_core::{
    CursorQuery, FeedAnswer, FeedCursor, FeedExpiry, FeedPosition, FeedQuery, VisibleValue,
};
use sterna_evaluator::Sizes;

use crate::large::{NOW, fill};
use crate::region::{Region, Regions, batch, pipeline, transaction, words};

const SECOND: u64 = 1_000_000;

/// The entries of all regions that the feed of this one has, the oldest first.
fn entries(region: &Region) -> Vec<Entry> {
    let query = CursorQuery {
        query: FeedQuery {
            position: FeedPosition::START,
            prefix: Bytes::new(),
            limit: 100_000,
            bytes_max: 8 << 20,
            visits_max: 100_000,
        },
        cursor: FeedCursor::default(),
        expiry: FeedExpiry::Key,
        change_bytes_max: CursorQuery::CHANGE_BYTES_MAX,
    };
    let (FeedAnswer::Page(page), _) = region.feed_page(NOW, query) else {
        panic!("no page");
    };
    assert!(page.is_current);

    let mut entries = Vec::new();
    for (record, value) in page.items {
        if let VisibleValue::Object { written, .. } = value
            && is_flushes_key(&record.key)
        {
            entries.extend(DeletionLog::decode(&written.unwrap()).unwrap().0);
        }
    }
    entries.sort_by_key(|entry| entry.began_ms);
    entries
}

fn counts(region: &Region) -> Vec<(Scope, u64, bool)> {
    let all = entries(region).into_iter();
    all.map(|it| (it.scope, it.keys, it.is_finished)).collect()
}

/// Does one page of a `FLUSHALL`. Returns whether another must follow.
fn flush_page(region: &mut Region, now: u64) -> bool {
    let flush = CommandBatch {
        may_wait: true,
        ..batch(0, "FLUSHALL")
    };
    let results = region.evaluate(now, vec![flush], false).results;
    matches!(results[..], [Evaluated::Done(TaskOutcome::SendAgain)])
}

#[test]
fn the_pages_of_a_flush_share_an_entry_even_with_a_new_leader() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "key# v", 16_000);

    // The client's node dies after the first page.
    assert!(flush_page(&mut region, NOW + SECOND));
    let first = entries(&region).remove(0);
    let left: u64 = region.run(NOW + SECOND, "DBSIZE").parse().unwrap();
    assert_eq!((first.keys, first.is_finished), (16_000 - left, false));

    // The store lags, so each page also sees the keys of the one before.
    region.restart();
    region.lag();
    while flush_page(&mut region, NOW + 10 * SECOND) {}
    region.catch_up();

    let whole = Entry {
        ended_ms: first.began_ms + 9_000,
        keys: 16_000,
        is_finished: true,
        ..first
    };
    assert_eq!(entries(&region), [whole]);
}

#[test]
fn a_flush_that_was_abandoned_long_ago_is_not_continued() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(&mut region, "MSET", "key# v", 6_000);

    assert!(flush_page(&mut region, NOW));
    while flush_page(&mut region, NOW + 61 * SECOND) {}

    let finished = entries(&region).into_iter().map(|it| it.is_finished);
    assert_eq!(Vec::from_iter(finished), [false, true]);
}

#[test]
fn flushes_in_transactions_and_scripts_are_logged_if_they_delete_something() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.run(NOW, "FLUSHALL");

    region.finish(NOW, &batch(3, "MSET a 1 b 2"));
    region.finish(NOW, &batch(0, "MSET c 3 d 4 e 5"));
    region.finish(NOW + SECOND, &batch(3, "FLUSHDB"));

    let commands = ["DEL c", "FLUSHDB", "SET f 6"].map(words);
    region.finish(NOW + 2 * SECOND, &transaction(Vec::new(), commands.into()));

    // This script is undone, and so is its entry.
    let too_long = format!("SET {} v", "k".repeat(200));
    let script = format!(
        "redis.call('flushall') redis.call('{}')",
        too_long.replace(' ', "','")
    );
    let eval = |script: String| pipeline([vec!["EVAL".into(), script.into(), "0".into()]]);
    assert!(
        region
            .finish(NOW + 3 * SECOND, &eval(script))
            .starts_with(b"-")
    );

    region.finish(NOW + 4 * SECOND, &eval("redis.call('flushall')".into()));
    region.run(NOW + 5 * SECOND, "FLUSHALL");

    let wanted = [
        (Scope::Database(3), 2, true),
        (Scope::Database(0), 2, true),
        (Scope::AllDatabases, 1, true),
    ];
    assert_eq!(counts(&region), wanted);
    assert_eq!(entries(&region)[2].began_ms, (NOW + 4 * SECOND) / 1000);
}

#[test]
fn concurrent_flushes_reach_all_regions_and_no_client_sees_the_log() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    regions.a.run(NOW, "MSET a 1 b 2");
    regions.b.run(NOW, "MSET c 3");
    regions.b.run(NOW, "STERNA.NOTIFY KEA");

    regions.a.run(NOW + SECOND, "FLUSHALL");
    regions.b.run(NOW + 2 * SECOND, "FLUSHALL");
    regions.exchange();

    let later = NOW + 3 * SECOND;
    for region in [&mut regions.a, &mut regions.b] {
        let published = region.evaluate(later, Vec::new(), false).published;
        assert!(
            !format!("{published:?}").contains("flushes"),
            "{published:?}"
        );

        let wanted = [2, 1].map(|keys| (Scope::AllDatabases, keys, true));
        assert_eq!(counts(region), wanted);
        assert_eq!(region.scan(later, 100).0, []);
        assert_eq!(region.run(later, "RANDOMKEY"), "(nil)");
        region.check_counts(later);
    }
}
