//! The seeds that `cargo test-all` runs.

use sterna_test_support::mutation;

use super::{Counts, MUTANTS, run_seed};

/// The kinds of events that the first seeds must have.
const EVENTS: &[&str] = &[
    "acknowledged writes",
    "changes of keyspaces",
    "changes of nodes",
    "changes of the release",
    "clusters without an id",
    "crashes before a lineage is stored",
    "finished upgrades",
    "foreign volumes of an earlier release",
    "foreign volumes",
    "forked histories",
    "growths",
    "lost homes",
    "rebuilt clusters",
    "repairs",
    "returning volumes",
    "stopped minorities",
    "stores set aside",
    "tokens of a second cluster",
];

/// Each of these fails without a rule that few seeds need.
const RARE_SEEDS: &[u64] = &[
    28, 37, 61, 247, 373, 500, 861, 1507, 4833, 5638, 1_018_124, 2_008_377, 3_003_185,
];

#[test]
fn fixed_seeds_pass_and_have_all_kinds_of_events() {
    let mut counts = Counts::new();
    let is_traced = false;
    for seed in (0..20).chain(RARE_SEEDS.iter().copied()) {
        assert_eq!(
            run_seed(seed, is_traced, &mut counts),
            Ok(()),
            "seed {seed}"
        );
    }

    for event in EVENTS {
        assert!(counts.contains_key(event), "no seed has {event}");
    }
}

#[test]
fn each_rule_stands_once_in_the_source() {
    assert_eq!(mutation::outdated(&MUTANTS), [""; 0]);
}
