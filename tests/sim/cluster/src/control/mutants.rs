//! The rules that `--control --without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/placement",
    rules: &[
        rule(
            "a node goes out only after the wait",
            "healing/decide.rs",
            "if down_for < out_after {",
            "if down_for < out_after / 2 {",
        ),
        rule(
            "a node goes out only if others can take its replicas",
            "healing/decide.rs",
            "if !self.has_substitutes(node, region) {",
            "if false {",
        ),
        rule(
            "a node that is held stays in place",
            "healing/decide.rs",
            "Some(left) => Err(Obstacle::Held(left)),",
            "Some(_) => Ok(()),",
        ),
        rule(
            "a home that may have old disks takes no step",
            "healing/decide.rs",
            "if !is_current {",
            "if false {",
        ),
        rule(
            "a dead substitute does not wait for the node that it should replace",
            "healing/decide.rs",
            "group.leader.is_some() && group.wanted.iter().all(is_available)",
            "group.leader.is_some()",
        ),
        rule(
            "a node that keeps failing waits longer",
            "revision/records.rs",
            "first_probation(out_after).saturating_mul(factor)",
            "first_probation(out_after)",
        ),
        rule(
            "a change of the topology takes in the nodes that it needs",
            "revision/records.rs",
            "if !keeps_spread(self, region, &spared) {",
            "if false {",
        ),
        rule(
            "a node may stop only if its groups have a spare replica",
            "healing/stop.rs",
            "rest.retain(|it| *it != node);",
            "",
        ),
    ],
};
