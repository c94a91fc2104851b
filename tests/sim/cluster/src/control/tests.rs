//! The seeds that `cargo test-all` runs.

use sterna_test_support::mutation;

use super::{Counts, MUTANTS, run_seed};

/// The kinds of events that these seeds must have.
const EVENTS: &[&str] = &[
    "acknowledged writes",
    "cancelled changes",
    "changes of links",
    "changes of the home",
    "complete purges",
    "dead regions",
    "erasures",
    "filling disks",
    "forced changes",
    "growths aborted for self-healing",
    "growths cancelled in the copy",
    "growths cancelled in the switch",
    "homes on old disks",
    "late questions",
    "lost questions",
    "nodes put out",
    "nodes taken in",
    "nodes that have left",
    "purges cancelled in stage 1",
    "purges cancelled in stage 2",
    "purges cancelled in stage 3",
    "purges without some nodes",
    "refusals to stop",
    "stuck regions given up",
    "switches",
];

/// Here a node asks whether it may stop, and becomes a voter while it waits for an answer.
const SEED_WITH_CHANGE_DURING_SURVEY: u64 = 27_011_616;
/// Here a purge is due while the controller's node has no complete replica of the metadata.
const SEED_WITH_INCOMPLETE_CONTROLLER: u64 = 27_013_565;
/// Here a stuck region is given up, which few seeds do.
const SEED_WITH_STUCK_REGION: u64 = 102;

#[test]
fn all_jobs_end_and_none_makes_things_worse() {
    let mut counts = Counts::new();
    let pinned = [
        SEED_WITH_CHANGE_DURING_SURVEY,
        SEED_WITH_INCOMPLETE_CONTROLLER,
        SEED_WITH_STUCK_REGION,
    ];
    for seed in (0..35).chain(pinned) {
        assert_eq!(run_seed(seed, false, &mut counts), Ok(()), "seed {seed}");
    }

    for event in EVENTS {
        assert!(counts.contains_key(event), "no seed has {event}");
    }
}

#[test]
fn each_rule_stands_once_in_the_source() {
    assert_eq!(mutation::outdated(&MUTANTS), [""; 0]);
}
