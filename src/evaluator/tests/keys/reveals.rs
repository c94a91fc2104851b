//! What clients get while their region reveals a large backlog, with whole nodes.

use std::collections::BTreeSet;

use sterna_core::evaluation::Reply;
use sterna_core::evaluation::WatchedKey;
use sterna_core::{CacheOptions, Capacity, Collection, Duration, Element, Eviction, codec};

use crate::nodes::Nodes;
use crate::region::{batch, pipeline, shown, transaction, words};

/// Their merge takes dozens of steps.
const KEYS: usize = 20_000;
/// The keys between two transactions that count.
const KEYS_PER_COUNT: usize = 500;

/// Region 1 is cut off, and has missed some commands and many keys. It can only show all of them or none, because they share a counter.
fn with_backlog(cache: CacheOptions, first: &[&str]) -> Nodes {
    let mut nodes = Nodes::new(2, cache);
    nodes.run(0, "MSET old 1 deleted 1");
    nodes.settle();

    nodes.cut_off = Some(1);
    nodes.advance(Duration::from_secs(5));
    nodes.run(0, "INCR count");
    for command in first {
        nodes.run(0, command);
    }

    for start in (0..KEYS).step_by(KEYS_PER_COUNT) {
        let sets = (start..start + KEYS_PER_COUNT).map(|key| format!("SET k{key} {key}"));
        let commands = sets.chain(["INCR count".to_owned()]).map(|it| words(&it));
        nodes.call_all(vec![(0, pipeline(commands))]);
    }
    nodes
}

fn cache() -> CacheOptions {
    CacheOptions {
        capacity: Some(Capacity {
            bytes_max: 1 << 30,
            eviction: Eviction::AllKeys,
        }),
        ..CacheOptions::default()
    }
}

/// Sends commands to region 1 as its reveal begins. Returns each reply, and whether it came before the last key was merged.
fn ask(nodes: &mut Nodes, commands: &[&str]) -> Vec<(String, bool)> {
    let batches = commands.iter().map(|it| batch(0, it));
    let answers = nodes.call_in_reveal(1, batches.collect());

    let answers = commands.iter().zip(answers);
    let show = |(command, (replies, is_early)): (&&str, (Vec<u8>, bool))| {
        (shown(command, &replies), is_early)
    };
    answers.map(show).collect()
}

fn early(reply: &str) -> (String, bool) {
    (reply.to_owned(), true)
}

#[test]
fn commands_on_single_keys_see_the_whole_backlog_before_it_is_merged() {
    for options in [CacheOptions::default(), cache()] {
        let first = [
            "HSET cart a 1 b 2",
            "DEL deleted",
            "XADD log 1-1 f v",
            "XGROUP CREATE log readers 0",
        ];
        let mut nodes = with_backlog(options, &first);

        let answers = ask(
            &mut nodes,
            &[
                "MGET count k0 k19999 old deleted",
                "HMGET cart a b",
                "EVAL return(redis.call('GET','k'..777)) 0",
                "XREADGROUP GROUP readers me STREAMS log >",
            ],
        );

        let expected = ["41 0 19999 1 (nil)", "1 2", "777", "log 1-1 f v"];
        assert_eq!(answers, expected.map(early));
        nodes.settle();
    }
}

#[test]
fn a_command_on_hundreds_of_keys_does_not_take_a_step_for_each() {
    let mut nodes = with_backlog(CacheOptions::default(), &[]);
    let keys = String::from_iter((0..300).map(|key| format!(" k{}", key * 60)));

    assert_eq!(ask(&mut nodes, &[&format!("EXISTS{keys}")]), [early("300")]);
}

#[test]
fn large_keys_do_not_hold_up_a_small_one() {
    let members = String::from_iter((0..3_000).map(|it| format!(" {it}")));
    let fills = (0..24).map(|it| {
        format!(
            "SADD large{}{}",
            it % 6,
            members.replace(' ', &format!(" {it}-"))
        )
    });
    let fills = Vec::from_iter(fills);
    let mut nodes = with_backlog(
        CacheOptions::default(),
        &Vec::from_iter(fills.iter().map(String::as_str)),
    );

    let large = (0..6).map(|it| format!("SISMEMBER large{it} {it}-0"));
    let commands = Vec::from_iter(large.chain(["GET k7".to_owned()]));
    nodes.call_in_reveal(1, commands.iter().map(|it| batch(0, it)).collect());

    assert_eq!(nodes.answered.first(), Some(&batch(0, "GET k7")));
}

#[test]
fn a_large_key_of_the_backlog_is_deleted_by_a_small_record() {
    let adds = Vec::from_iter((0..1_000).map(|it| format!("SADD tags {it}")));
    let mut nodes = with_backlog(
        CacheOptions::default(),
        &Vec::from_iter(adds.iter().map(String::as_str)),
    );

    assert_eq!(ask(&mut nodes, &["DEL tags"]), [early("1")]);
    let clear = nodes.record(1, "tags", Element::Clear(Collection::Set));
    assert!(codec::encode(0, &clear.unwrap()).len() < 200);

    nodes.settle();
    assert_eq!(nodes.run(0, "EXISTS tags"), "0");
}

#[test]
fn commands_on_all_keys_wait_for_the_whole_backlog() {
    let mut nodes = with_backlog(CacheOptions::default(), &[]);

    let answers = ask(&mut nodes, &["DBSIZE"]);
    assert_eq!(answers, [((KEYS + 3).to_string(), false)]);
}

#[test]
fn writes_during_a_reveal_come_after_the_backlog_in_all_regions() {
    let mut nodes = with_backlog(CacheOptions::default(), &["SADD tags a b", "RPUSH jobs a"]);

    let answers = ask(
        &mut nodes,
        &["INCR count", "DEL tags k5", "SET k6 x NX", "RPUSH jobs b"],
    );
    assert_eq!(answers, ["42", "2", "(nil)", "2"].map(early));

    nodes.settle();
    for region in nodes.regions() {
        assert_eq!(nodes.run(region, "MGET count k5 k6"), "42 (nil) 6");
        assert_eq!(nodes.run(region, "EXISTS tags"), "0");
        assert_eq!(nodes.run(region, "LRANGE jobs 0 -1"), "a b");
    }
}

#[test]
fn a_transaction_fails_if_the_backlog_changes_a_watched_key() {
    let mut nodes = with_backlog(CacheOptions::default(), &["SET old 2"]);
    let replies = nodes.call_all(vec![(1, batch(0, "WATCH old"))]);
    let Reply::Array(versions) = &replies[0][0] else {
        panic!("{replies:?}");
    };
    let watched = WatchedKey::from_reply(0, b"old", &versions[0]).unwrap();

    let exec = transaction(vec![watched], vec![words("SET other 1")]);
    let answers = nodes.call_in_reveal(1, vec![exec]);
    assert_eq!(answers, [(b"*-1\r\n".to_vec(), true)]);
}

#[test]
fn each_key_of_a_backlog_is_announced_once() {
    let mut nodes = with_backlog(cache(), &[]);
    assert_eq!(nodes.run(1, "STERNA.NOTIFY E$"), "OK");
    nodes.settle();

    let keys = nodes.published.iter().map(|it| &it.message);
    let keys = Vec::from_iter(keys.filter(|key| key.starts_with(b"k")));
    assert_eq!(keys.len(), KEYS);
    assert_eq!(BTreeSet::from_iter(keys).len(), KEYS);
}
