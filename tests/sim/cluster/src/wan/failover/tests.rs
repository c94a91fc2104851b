//! Fixed seeds, with the newest protocol and with the one before.

use sterna_core::CLUSTER_VERSION;
use sterna_test_support::mutation;

use super::{MUTANTS, Run, run_seed};

#[test]
fn fixed_seeds_hold() {
    // In the last two, a node is frozen while a peer starts, and frozen twice.
    for seed in (0..24).chain([95_000_222, 95_000_553]) {
        let figures = run_seed(Run {
            seed,
            cluster_version: CLUSTER_VERSION,
            is_traced: false,
        });
        assert!(figures.hold(), "seed {seed}:\n{figures}");
    }
}

#[test]
fn the_faults_of_version_8_are_found() {
    let runs = (0..12).map(|seed| Run {
        seed,
        cluster_version: 8,
        is_traced: false,
    });
    let printed: String = runs.map(|run| run_seed(run).to_string()).collect();

    for figure in [
        "a session to move",
        "a request with a session",
        "a session that misses nothing",
        "messages before their writes",
        "messages lost at the cut",
    ] {
        let is_missed = |line: &str| line.contains(figure) && line.ends_with("FAILED");
        assert!(printed.lines().any(is_missed), "{figure}:\n{printed}");
    }
}

#[test]
fn all_mutants_fit_the_source() {
    assert_eq!(mutation::outdated(&MUTANTS), [""; 0]);
}
