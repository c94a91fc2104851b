//! The rules that `--confined --without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/core/node",
    rules: &[
        rule(
            "the exit of a node holds confined data back",
            "protocol/confinement.rs",
            "if self.confined.is_empty() {",
            "if self.confined.len() < usize::MAX {",
        ),
        rule(
            "published messages prefer a relay inside",
            "pubsub/routes.rs",
            "(left_out.count(), is_at_an_end,",
            "(left_out.count().min(0), is_at_an_end,",
        ),
        rule(
            "a region that leaves a strong keyspace can hand over",
            "../../placement/file/confinement.rs",
            ".chain(&self.vacating)",
            ".chain(self.vacating.iter().take(0))",
        ),
    ],
};
