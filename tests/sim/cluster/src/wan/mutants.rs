//! The rules that `--wan --without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/core",
    rules: &[rule(
        "a batch that is too new waits for the clock",
        "replicate/early.rs",
        "self.too_early = Some((now, latest));",
        "self.too_early = Some((now, latest)); return Verdict::Refused;",
    )],
};
