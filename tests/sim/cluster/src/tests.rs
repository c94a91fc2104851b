//! The seeds that `cargo test-all` runs.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

use sterna_core::{CLUSTER_VERSION, KeyspaceId};
use sterna_test_support::mutation;

use crate::layout::{CACHE, QUEUES, TABLES};
use crate::seed::Seed;
use crate::{mutants, simulation};

type Counts = BTreeMap<&'static str, u64>;

/// The kinds of events that the fixed seeds must have.
const EVENTS: &[&str] = &[
    "answers of table feeds",
    "archived segments",
    "broken connections",
    "bursts of loss",
    "busy leaders",
    "crashes of a region",
    "crashes",
    "cut links",
    "delivered items",
    "denied",
    "dropped tables",
    "ended leases",
    "evaluated in further partitions",
    "evicted",
    "expired items",
    "failed table conditions",
    "followed claims",
    "frozen processes",
    "full disks",
    "hanging disks",
    "inspected transactions",
    "kept items",
    "links with a rate",
    "locks",
    "lost regions",
    "lost states",
    "moved partitions",
    "raised levels",
    "regions added",
    "regions cut off",
    "regions removed",
    "regions without stores",
    "renewed leases",
    "replaced",
    "restarted snapshots",
    "retried table writes",
    "snapshots",
    "stalled links",
    "stopped nodes",
    "switches",
    "table reads",
    "unknown commands",
    "unknown",
    "wake-ups",
    "wiped disks",
    "steps of reveals",
    "wrong clocks of a region",
    "wrong clocks",
];

#[test]
fn each_rule_stands_once_in_the_source() {
    assert_eq!(mutation::outdated(&mutants::MUTANTS), [""; 0]);
    assert_eq!(mutation::outdated(&mutants::OF_NEW_KEYSPACES), [""; 0]);
    assert_eq!(mutation::outdated(&crate::wan::MUTANTS), [""; 0]);
    assert_eq!(mutation::outdated(&crate::confined::MUTANTS), [""; 0]);
}

#[test]
fn four_of_five_seeds_begin_at_the_newest_version() {
    let versions = (0..10_000).map(|number| Seed::draw(number).first_version);
    let newest = versions.filter(|it| *it == CLUSTER_VERSION).count();
    assert!((7_850..8_150).contains(&newest), "{newest}");
}

#[test]
fn fixed_seeds_hold() {
    let usual = (0..40).map(Seed::draw);
    // Tables and growth make a strong run several times as long. Other tests have these together.
    let strong = (100..150).map(|number| Seed {
        is_strong: true,
        has_tables: false,
        grows: false,
        ..Seed::draw(number)
    });
    let seeds: Vec<Seed> = usual.chain(strong).collect();

    let mut all = Counts::new();
    for (what, count) in run_on_all_cores(&seeds).into_iter().flatten() {
        *all.entry(what).or_default() += count;
    }
    for what in EVENTS {
        assert!(
            all.get(what).is_some_and(|count| *count > 1),
            "{what}: {all:?}"
        );
    }
}

/// Such a leader once repeated writes.
#[test]
fn a_leader_is_elected_again() {
    holds_with(&["leaders elected again", "unknown"], plain);
}

/// A planned change of the leader once interrupted a trim.
#[test]
fn a_leader_stops_during_a_trim() {
    holds_with(&["stopped leaders during trims"], |number| Seed {
        has_connections: true,
        ..plain(number)
    });
}

/// The aborts of refused transactions once kept a closed partition busy.
#[test]
fn strong_tables_close_during_transactions() {
    holds_with(&["closings during transactions"], |number| Seed {
        is_strong: true,
        has_tables: true,
        ..growing(TABLES, number)
    });
}

#[test]
fn streams_with_expiries_go_on_in_child_shards() {
    holds_with(
        &[
            "child shards",
            "expiries in streams",
            "followed stream records",
        ],
        Seed::for_streams,
    );
}

/// That once aborted every growth.
#[test]
fn a_cache_closes_above_its_limit() {
    holds_with(&["closings of overfull caches"], |number| Seed {
        is_strong: true,
        has_own_partitions: true,
        has_connections: false,
        ..growing(CACHE, number)
    });
}

#[test]
fn connections_with_expiring_keys_follow_a_growth() {
    holds_with(
        &[
            "attempts during a switch",
            "renewed leases",
            "links with a rate",
        ],
        |number| Seed {
            has_connections: true,
            has_expiry: true,
            has_rates: true,
            ..growing(QUEUES, number)
        },
    );
}

#[test]
fn backups_have_whole_transactions() {
    holds_with(&["backups of tables", "crashes"], |number| Seed {
        has_tables: true,
        first_version: CLUSTER_VERSION,
        ..plain(number)
    });
}

#[test]
fn tables_expire_and_are_fed_across_a_growth() {
    holds_with(
        &[
            "switches",
            "scanned batches",
            "expired items",
            "dropped tables",
            "answers of table feeds",
        ],
        |number| Seed {
            has_tables: true,
            has_expiry: true,
            has_short_logs: true,
            first_version: CLUSTER_VERSION,
            ..growing(TABLES, number)
        },
    );
}

#[test]
fn leaders_are_colocated_during_faults() {
    holds_with(&["invitations of leaders", "crashes"], |number| {
        plain(number).with_colocation()
    });
}

/// Scans are so rare that a fixed list of seeds has one only by chance.
#[test]
fn a_region_is_filled_by_a_scan() {
    holds_with(&["scanned batches"], |number| Seed {
        has_short_logs: true,
        first_version: CLUSTER_VERSION,
        ..plain(number)
    });
}

/// In the first, reads meet writers while their table keeps changing. In the second, a scan ends while clients are blocked. In the
/// third, a shard of a stream has more than one page. In the fourth, a repair once showed half of a transaction. In the fifth,
/// a growth begins while the stores of a region are set aside. In the sixth, a distant replica replays many small segments. In the
/// seventh, replicas are still copying when the others are equal.
#[test]
fn seeds_that_have_failed_hold() {
    run_on_all_cores(
        &[
            96_001_107, 96_013_289, 99_603_660, 99_611_387, 99_614_039, 5_003, 32_003_564,
        ]
        .map(Seed::draw_with_more_upgrades),
    );
}

/// Runs seeds until one has all these events. A fixed seed would lose them unnoticed, as soon as a node sends one message more.
fn holds_with(events: &[&str], seed: impl Fn(u64) -> Seed) {
    let mut runs = (1_000..1_200).map(seed).map(run);
    assert!(
        runs.any(|counts| events.iter().all(|what| counts.contains_key(what))),
        "no seed has {events:?}"
    );
}

fn plain(number: u64) -> Seed {
    Seed {
        has_tables: false,
        grows: false,
        ..Seed::draw_with_more_upgrades(number)
    }
}

fn growing(keyspace: KeyspaceId, number: u64) -> Seed {
    Seed {
        grows: true,
        growing: Some(keyspace),
        ..plain(number)
    }
}

fn run_on_all_cores(seeds: &[Seed]) -> Vec<Counts> {
    let taken = AtomicUsize::new(0);
    let take = || seeds.get(taken.fetch_add(1, Ordering::Relaxed)).copied();
    let work = || Vec::from_iter(std::iter::from_fn(take).map(run));

    let cores = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        let workers: Vec<_> = (0..cores).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap())
            .collect()
    })
}

fn run(seed: Seed) -> Counts {
    simulation::run_seed(seed, false, &mut None).unwrap_or_else(|why| panic!("{seed:?}: {why}"))
}
