//! The seeds that `cargo test-all` runs.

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
fn all_mutants_fit_the_source() {
    assert_eq!(mutation::outdated(&MUTANTS), [""; 0]);
}
