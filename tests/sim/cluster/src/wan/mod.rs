//! Checks the progress and the cost of replication: nodes with the sizes and timeouts of a server, on links that have a rate.

mod cluster;
pub(crate) mod failover;
mod figures;
mod ledger;
mod mutants;
mod random;
mod scenarios;

pub(crate) use figures::Figures;
pub(crate) use mutants::MUTANTS;
pub(crate) use random::run_seed;
pub(crate) use scenarios::Scenario;

/// One Mbit/s, in bytes per second.
const MBIT: u64 = 125_000;
const KB: u64 = 1_000;
const MB: u64 = 1_000 * KB;

/// What a run depends on.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Run {
    pub(crate) seed: u64,
    pub(crate) cluster_version: u16,
    pub(crate) is_traced: bool,
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum as _;
    use sterna_core::CLUSTER_VERSION;

    use super::*;

    const NEWEST: Run = Run {
        seed: 0,
        cluster_version: CLUSTER_VERSION,
        is_traced: false,
    };

    #[test]
    fn all_scenarios_hold() {
        for scenario in Scenario::value_variants() {
            let figures = scenario.run(NEWEST);
            assert!(figures.hold(), "{scenario:?}:\n{figures}");
        }
    }

    #[test]
    fn fixed_seeds_hold() {
        for seed in 0..16 {
            let figures = run_seed(Run { seed, ..NEWEST });
            assert!(figures.hold(), "seed {seed}:\n{figures}");
        }
    }

    #[test]
    fn seeds_that_found_a_fault_hold() {
        for (seed, fault) in [
            (89_000_139, "a second scan repeats the first"),
            (89_000_259, "two regions in a scan compare their records"),
            (91_012_212, "a longer path passes for a queue"),
        ] {
            let figures = run_seed(Run { seed, ..NEWEST });
            assert!(figures.hold(), "seed {seed}, {fault}:\n{figures}");
        }
    }
}
