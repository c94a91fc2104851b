//! `EXEC` at a leader that has not seen the `WATCH`.

use sterna_core::evaluation::{Evaluated, TaskOutcome, WatchedKey};
use sterna_core::{Command, Feature};
use sterna_evaluator::Sizes;
use sterna_wire::resp::encode_all;

use crate::region::{Region, Regions, batch, pipeline, shown, transaction, watched_key, words};

const NOW: u64 = 1_000_000_000_000;
const RUNS: &str = "PONG";
const CHANGED: &str = "(nil)";
const CANNOT_TELL: &str = "-EXECABORT";

/// The first word of the reply to a transaction with these keys.
fn exec(region: &mut Region, now: u64, keys: &[WatchedKey]) -> String {
    let exec = transaction(keys.to_vec(), vec![words("PING")]);
    let reply = shown("", &region.finish(now, &exec));
    reply.split(' ').next().unwrap().to_owned()
}

/// Runs commands that are separated by `|`, each in a round of its own.
fn run_all(region: &mut Region, commands: &str) {
    for command in commands.split_terminator('|') {
        region.run(NOW, command);
    }
}

#[test]
fn a_new_leader_finds_out_whether_a_key_has_changed() {
    for (before, between, expected) in [
        ("", "", RUNS),
        ("", "SET other 1", RUNS),
        ("SET k 1", "SET other 1|GET k|SETNX k 2", RUNS),
        ("SET k 1 EX 2", "", RUNS),
        ("SET k 1", "SET k 1", CHANGED),
        ("SET k 1", "INCR k|DECR k", CHANGED),
        ("SET k 1", "EXPIRE k 100", CHANGED),
        ("SET k 1", "FLUSHALL", CHANGED),
        ("SET k 1", "FLUSHALL|SET k 1", CHANGED),
        ("SET k 1 EX 1", "", CHANGED),
        ("HSET k a 1 b 2|HEXPIRE k 1 FIELDS 1 a", "", CHANGED),
        ("RPUSH k a b", "LPOP k", CHANGED),
        ("", "SET k 1", CHANGED),
        ("", "SET k 1|DEL k", CANNOT_TELL),
    ] {
        // The other commands run at the old leader, or at the new one.
        for is_new in [false, true] {
            let mut region = Region::new("us-east", Sizes::DEFAULT);
            run_all(&mut region, before);
            let key = region.watch(NOW, "k");

            if is_new {
                region.restart();
            }
            run_all(&mut region, between);
            if !is_new {
                region.restart();
            }

            let found = exec(&mut region, NOW + 1_000_000, &[key]);
            assert_eq!(found, expected, "{before}, then {between}");
        }
    }
}

#[test]
fn each_key_counts_from_its_own_watch() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    run_all(&mut region, "SET a 1");
    let first = region.watch(NOW, "a");
    run_all(&mut region, "SET b 1");
    let keys = [first, region.watch(NOW, "b")];

    region.restart();
    assert_eq!(exec(&mut region, NOW, &keys), RUNS);

    run_all(&mut region, "SET b 2");
    assert_eq!(exec(&mut region, NOW, &keys), CHANGED);
}

#[test]
fn the_watch_of_another_client_at_the_new_leader_hides_no_change() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    run_all(&mut region, "SET k 1");
    let mut key = region.watch(NOW, "k");
    run_all(&mut region, "SET k 2");

    region.restart();
    key.version = region.watch(NOW, "k").version;
    assert_eq!(exec(&mut region, NOW, &[key]), CHANGED);
}

#[test]
fn a_change_from_another_region_counts() {
    for (command, expected) in [("SET other 2", RUNS), ("SET k 2", CHANGED)] {
        let mut both = Regions::new(Sizes::DEFAULT);
        both.a.run(both.now, "SET k 1");
        both.exchange();
        let key = both.a.watch(both.now, "k");

        both.b.run(both.now + 1, command);
        both.exchange();
        both.a.restart();
        assert_eq!(exec(&mut both.a, both.now + 2, &[key]), expected);
    }
}

#[test]
fn a_record_that_has_come_ahead_of_its_change_is_not_missed() {
    let mut both = Regions::new(Sizes::DEFAULT);
    both.a.run(both.now, "SET k 1");
    both.exchange();
    let key = both.a.watch(both.now, "k");

    both.b.run(both.now + 1, "SET k 2");
    both.a.repair_last_change(&both.b);
    assert_eq!(exec(&mut both.a, both.now + 2, &[key]), CANNOT_TELL);
}

#[test]
fn a_change_that_the_store_lacks_counts() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    run_all(&mut region, "SET k 1");
    let key = region.watch(NOW, "k");
    region.restart();
    run_all(&mut region, "GET k");
    region.lag();

    let exec = transaction(vec![key], vec![words("PING")]);
    let same_round = region.evaluate(NOW, vec![batch(0, "SET k 2"), exec.clone()], false);
    let Some(Evaluated::Done(TaskOutcome::Replies(replies))) = same_round.results.last() else {
        panic!("{same_round:?}");
    };
    assert_eq!(shown("", &encode_all(replies, 2)), CHANGED);
    assert_eq!(shown("", &region.finish(NOW, &exec)), CHANGED);
}

#[test]
fn a_write_that_the_watch_has_seen_is_not_taken_for_a_change() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    let replies = region.finish(NOW, &pipeline(["SET k 1", "WATCH k"].map(words)));
    let keys = [watched_key("k", replies.slice("+OK\r\n".len()..))];

    region.restart();
    assert_eq!(exec(&mut region, NOW, &keys), CANNOT_TELL);

    run_all(&mut region, "SET k 2");
    assert_eq!(exec(&mut region, NOW, &keys), CHANGED);
}

#[test]
fn a_truncated_change_log_gives_an_error() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    run_all(&mut region, "SET k 1");
    let keys = [region.watch(NOW, "k")];
    run_all(&mut region, "SET other 1");

    let origin = region.machine.state().origin.unwrap();
    for (upto, expected) in [(1, RUNS), (2, CANNOT_TELL)] {
        region.apply(&Command::TruncateLog { origin, upto });
        region.restart();
        assert_eq!(exec(&mut region, NOW, &keys), expected);
    }
}

#[test]
fn the_search_has_a_limit() {
    let mut region = Region::new("us-east", Sizes::TINY);
    let keys = [region.watch(NOW, "k")];
    region.restart();

    for (writes, expected) in [(20, RUNS), (100, CANNOT_TELL)] {
        run_all(&mut region, &"INCR other|".repeat(writes));
        assert_eq!(exec(&mut region, NOW, &keys), expected);
    }
}

#[test]
fn a_watch_that_a_full_table_has_dropped_still_holds() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    let keys = [region.watch(NOW, "k")];

    // Together these take more than the 16 MiB of the table.
    for round in 0..9 {
        let others = String::from_iter((0..10_000).map(|it| format!(" {round}{it:098}")));
        region.finish(NOW, &batch(0, &format!("WATCH{others}")));
    }
    assert_eq!(exec(&mut region, NOW, &keys), RUNS);
}

#[test]
fn an_earlier_cluster_version_sends_no_points() {
    let mut both = Regions::with_version(Feature::WatchVectors.cluster_version() - 1);
    let keys = [both.a.watch(NOW, "k")];
    assert_eq!(keys[0].point, None);
    assert_eq!(exec(&mut both.a, NOW, &keys), RUNS);

    both.a.restart();
    assert_eq!(exec(&mut both.a, NOW, &keys), CHANGED);
}
