//! `ZADD` with `GT` and `LT` in several regions.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, SIZED, pipeline, words};

/// The option and the score of a `ZADD`.
type Add = (&'static str, u8);

fn draw(rng: &mut Rng, count_max: usize) -> Vec<Add> {
    let count = rng.usize(0..=count_max);
    let add = |_| {
        (
            rng.choice(["CH", "GT", "GT", "LT", "LT"]).unwrap(),
            rng.u8(..),
        )
    };
    (0..count).map(add).collect()
}

fn apply(before: Option<u8>, (option, score): Add) -> u8 {
    match (option, before) {
        ("GT", Some(before)) => score.max(before),
        ("LT", Some(before)) => score.min(before),
        _ => score,
    }
}

/// Drops the commands that do not change a new member. Other regions never learn of them, which shows if one region creates the member
/// with `GT`, and another with `LT`.
fn keep_writes(commands: &mut Vec<Add>) {
    let mut score = None;
    commands.retain(|command| {
        let after = apply(score, *command);
        score.replace(after) != Some(after)
    });
}

/// The scores with which one server can end if each client sends its commands in order.
fn outcomes(score: Option<u8>, clients: [&[Add]; 3]) -> BTreeSet<Option<u8>> {
    let mut all = BTreeSet::new();
    for index in 0..clients.len() {
        let mut rest = clients;
        if let Some(next) = rest[index].split_off_first() {
            all.extend(outcomes(Some(apply(score, *next)), rest));
        }
    }
    if all.is_empty() {
        all.insert(score);
    }
    all
}

#[test]
fn concurrent_scores_end_as_in_some_order_on_one_server() {
    let mut regions = Region::three();
    let mut rng = Rng::with_seed(1);
    let mut now = NOW;
    let mut score = None;

    // Each race begins with the versions that the last one has left.
    for race in 0..2_000 {
        let key = race / 4;
        score = score.filter(|_| race % 4 > 0);
        let mut clients = [3, 3, 2].map(|count_max| draw(&mut rng, count_max));
        if score.is_none() {
            clients.iter_mut().for_each(keep_writes);
        }

        let mut rest = clients.each_ref().map(Vec::as_slice);
        let allowed = outcomes(score, rest);

        while rest.iter().any(|it| !it.is_empty()) {
            let index = rng.usize(..3);
            let count = rng.usize(1..=2).min(rest[index].len());
            let round = rest[index].split_off(..count).unwrap();
            let commands = round
                .iter()
                .map(|(option, score)| words(&format!("ZADD {key} {option} {score} m")));
            now += 1_000;
            if count > 0 {
                regions[index].finish(now, &pipeline(commands));
            }
        }

        for pair in [[0, 1], [0, 2], [1, 0], [1, 2], [2, 0], [2, 1]] {
            let [to, from] = regions.get_disjoint_mut(pair).unwrap();
            to.merge(from);
        }

        let scores = regions
            .each_mut()
            .map(|it| it.run(now, &format!("ZSCORE {key} m")).parse().ok());
        assert!(
            allowed.contains(&scores[0]),
            "{score:?}, {clients:?}: {scores:?}"
        );
        score = scores[0];
        assert_eq!(scores, [score; 3]);
    }
}

/// Both regions have a high score, and beside it a later, lower one.
fn high_score(mut regions: Regions, member: &str) -> Regions {
    regions
        .a
        .run(NOW - 1_000, &format!("ZADD k GT 900 {member}"));
    regions.b.run(NOW, &format!("ZADD k GT 4 {member}"));
    regions.b.run(NOW, &format!("ZADD k GT 5 {member}"));
    regions.exchange();
    regions
}

#[test]
fn all_readers_see_the_high_score() {
    for member in ["m".to_owned(), "m".repeat(9_000)] {
        let Regions { a, b, .. } = high_score(Regions::new(Sizes::DEFAULT), &member);
        for mut region in [b.copy(), b.replica(Sizes::TINY), b.restored(NOW), a, b] {
            assert_eq!(region.run(NOW, &format!("ZSCORE k {member}")), "900");

            let version = region.inspect(NOW, "k").elements.remove(0).version.unwrap();
            assert!(version.value.unwrap().ends_with(&900_f64.to_be_bytes()));
        }
    }
}

#[test]
fn a_large_removal_goes_by_the_high_score() {
    for (range, left) in [("0 10", "z 800 m 900"), ("700 1000", "y 1")] {
        let mut regions = high_score(Regions::new(Sizes::EAGER_TRIMS), "m");
        regions.b.run(NOW, "ZADD k 1 y 800 z");
        regions.b.run(NOW, &format!("ZREMRANGEBYSCORE k {range}"));
        regions.a.merge(&regions.b);
        assert_eq!(regions.a.run(NOW, "ZRANGE k 0 -1 WITHSCORES"), left);
    }
}

/// Up to cluster version 8, `GT` stored what a plain `ZADD` stores.
#[test]
fn the_condition_of_the_later_score_decides() {
    for (first, second, score) in [("", "", "5"), (" GT", "", "5"), ("", " GT", "900")] {
        let mut regions = Regions::of(SIZED, Sizes::DEFAULT);
        regions.a.run(NOW - 1_000, &format!("ZADD k{first} 900 m"));
        regions.b.run(NOW, &format!("ZADD k{second} 5 m"));
        regions.exchange();

        let Regions { a, b, .. } = regions;
        assert_eq!([a, b].map(|mut it| it.run(NOW, "ZSCORE k m")), [score; 2]);
    }
}

#[test]
fn nx_does_not_undo_a_concurrent_score() {
    for (before, first, second, score) in [
        ("PING", "ZADD k GT 900 x", "ZADD k NX 0 x", "900"),
        ("PING", "ZADD k LT 5 x", "ZADD k NX 900 x", "5"),
        ("PING", "ZADD k NX 900 x", "ZADD k GT 5 x", "900"),
        ("PING", "ZADD k NX 900 x", "ZADD k NX 5 x", "5"),
        (
            "PING",
            "ZADD k NX 0 x;ZADD k GT 900 x",
            "ZADD k NX 0 x;ZADD k GT 5 x",
            "900",
        ),
        (
            "ZADD k 1 x 1 y",
            "ZADD k XX GT 5 x",
            "ZREM k x;ZADD k NX 900 x",
            "900",
        ),
    ] {
        for round_size in [1, 2] {
            let mut regions = Regions::new(Sizes::DEFAULT);
            regions.a.run(NOW, "ZADD k 1 other");
            regions.a.run(NOW, before);
            regions.b.merge(&regions.a);

            let mut now = NOW;
            for (region, commands) in [(&mut regions.a, first), (&mut regions.b, second)] {
                let commands: Vec<_> = commands.split(';').map(words).collect();
                for round in commands.chunks(round_size) {
                    now += 1_000;
                    region.finish(now, &pipeline(round.to_vec()));
                }
            }

            regions.exchange();
            for mut region in [regions.b.restored(now), regions.a, regions.b] {
                assert_eq!(region.run(now, "ZSCORE k x"), score, "{first}, {second}");
            }
        }
    }
}
