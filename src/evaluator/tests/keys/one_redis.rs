//! The measure for expiry and invalidation: what two regions do at the same time ends as some order of their commands ends on one server.

use std::collections::BTreeSet;

use sterna_core::Eviction;
use sterna_evaluator::Sizes;

use crate::region::{Region, Regions, SIZED, transaction, words};

/// `, ` stands between the commands of one client.
const DEADLINES: [&str; 11] = [
    "EXPIRE k 50",
    "EXPIRE k 500",
    "EXPIRE k 200 GT",
    "EXPIRE k 900 GT",
    "EXPIRE k 20 LT",
    "EXPIRE k 70 LT",
    "EXPIRE k 300 XX",
    "EXPIRE k 150 NX, EXPIRE k 800 GT",
    "EXPIRE k 400 NX",
    "EXPIRE k 10 XX LT",
    "PERSIST k",
];

const ADD_IF_EXISTS: &str =
    "EVAL return(redis.call('exists','k')==1)and(redis.call('sadd','k','z')) 1 k";

fn regions(eviction: Eviction, start: &str) -> Regions {
    let mut regions = Regions::of(SIZED, Sizes::DEFAULT);
    regions.a.eviction = eviction;
    regions.b.eviction = eviction;

    run(&mut regions.a, regions.now, start);
    regions.exchange();
    regions
}

fn run(region: &mut Region, now: u64, commands: &str) -> Vec<String> {
    commands
        .split(", ")
        .map(|command| region.run(now, command))
        .collect()
}

fn state(region: &mut Region, now: u64) -> Vec<String> {
    let mut replies = run(
        region,
        now + 10_000,
        "TTL k, GET k, SMEMBERS k, ZRANGE k 0 -1",
    );
    replies.retain(|reply| !reply.starts_with('-') || reply.len() < 3);
    replies
}

/// All sequences in which the commands of each client keep their order.
fn interleavings(a: &[&str], b: &[&str]) -> Vec<String> {
    let ([first_a, rest_a @ ..], [first_b, rest_b @ ..]) = (a, b) else {
        return vec![[a, b].concat().join(", ")];
    };

    let with_a = interleavings(rest_a, b)
        .into_iter()
        .map(|rest| format!("{first_a}, {rest}"));
    let with_b = interleavings(a, rest_b)
        .into_iter()
        .map(|rest| format!("{first_b}, {rest}"));
    with_a.chain(with_b).collect()
}

/// Tries each pair of clients, with either of them a little later.
fn check(eviction: Eviction, starts: &[&str], ones: &[&str], others: &[&str]) {
    let pairs = ones.iter().flat_map(|one| {
        others
            .iter()
            .flat_map(move |other| [(*one, *other), (*other, *one)])
    });
    let pairs: BTreeSet<(&str, &str)> = pairs.collect();

    let mut wrong = String::new();
    for (start, (first, second)) in starts
        .iter()
        .flat_map(|start| pairs.iter().map(move |pair| (start, pair)))
    {
        let mut both = regions(eviction, start);
        let now = both.now;
        run(&mut both.a, now + 1_000, first);
        run(&mut both.b, now + 2_000, second);
        both.exchange();

        let found = state(&mut both.a, now);
        assert_eq!(
            state(&mut both.b, now),
            found,
            "{start} | {first} | {second}"
        );

        let [a, b] = [first, second].map(|client| client.split(", ").collect::<Vec<_>>());
        let is_explained = interleavings(&a, &b).iter().any(|order| {
            let mut single = Region::new("us-east", Sizes::DEFAULT);
            run(&mut single, now, &format!("{start}, {order}"));
            state(&mut single, now) == found
        });
        if !is_explained {
            wrong += &format!("\n{start} | {first} | {second}: {found:?}");
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn concurrent_deadlines() {
    check(
        Eviction::Never,
        &["SET k 1", "SET k 1 EX 100"],
        &DEADLINES,
        &DEADLINES,
    );
}

#[test]
fn a_deadline_beside_a_write() {
    let of_strings = [
        "SET k 2",
        "SET k 2 EX 30",
        "SET k 2 KEEPTTL",
        "APPEND k 2",
        "SETBIT k 6 1",
        "INCR k",
        "SET k 2, APPEND k 3",
        "DEL k",
    ];
    let of_sets = ["SADD k y", "DEL k", "DEL k, SADD k y"];

    for eviction in [Eviction::Never, Eviction::AllKeys] {
        check(
            eviction,
            &["SET k 1", "SET k 1 EX 100"],
            &DEADLINES,
            &of_strings,
        );
        check(
            eviction,
            &["SADD k x", "SADD k x, EXPIRE k 100"],
            &DEADLINES,
            &of_sets,
        );
    }
}

#[test]
fn an_invalidation_beside_an_addition() {
    let invalidations = ["DEL k", "UNLINK k, SADD k w", "RENAME k {k}old"];
    let additions = [
        "SADD k x",
        "SADD k y",
        "SADD k y, EXPIRE k 50",
        ADD_IF_EXISTS,
    ];
    check(
        Eviction::AllKeys,
        &["DEL k", "SADD k v x"],
        &invalidations,
        &additions,
    );
}

/// What is left of a cached set that one region deletes, a little after the other one has written it.
fn after_invalidation(write: impl FnOnce(&mut Region, u64)) -> String {
    let mut both = regions(Eviction::AllKeys, "SADD k x");
    write(&mut both.b, both.now + 1_000);
    both.a.run(both.now + 2_000, "DEL k");
    both.exchange();

    let left = both.a.run(both.now + 3_000, "SMEMBERS k");
    both.b.restart();
    assert_eq!(both.b.run(both.now + 3_000, "SMEMBERS k"), left);
    left
}

#[test]
fn only_blind_additions_outlive_an_invalidation() {
    let multi = |commands: &str| transaction(Vec::new(), commands.split(", ").map(words).collect());
    let add_then_check =
        "EVAL redis.call('sadd','k','y');redis.call('ttl','k');redis.call('sadd','k','z') 1 k";

    for (commands, left) in [
        ("SCARD k, SADD k y, EXPIRE k 900", "y"),
        (add_then_check, "y z"),
        (ADD_IF_EXISTS, "(empty array)"),
        ("DEL k, SADD k y z", "(empty array)"),
    ] {
        let found = after_invalidation(|region, now| drop(region.finish(now, &multi(commands))));
        assert_eq!(found, left, "{commands}");
    }

    // Two clients share a round, and so one change.
    let found = after_invalidation(|region, now| {
        region.evaluate(now, vec![multi(ADD_IF_EXISTS), multi("SADD k y")], false);
    });
    assert_eq!(found, "y");

    let found = after_invalidation(|region, now| {
        let key = region.watch(now, "k");
        let watched = transaction(vec![key], vec![words("SADD k y")]);
        assert_eq!(region.finish(now, &watched), "*1\r\n:1\r\n");
    });
    assert_eq!(found, "(empty array)");
}
