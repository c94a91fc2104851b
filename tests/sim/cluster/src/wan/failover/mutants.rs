//! The rules that `--failover --without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, Rule, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/core/node",
    rules: RULES,
};

const RULES: &[Rule] = &[
    rule(
        "a watermark waits for the writes before it",
        "replica/leader/regions/watermarks.rs",
        "state.last_applied.index >= unconfirmed.last",
        "unconfirmed.last > 0",
    ),
    rule(
        "watermarks outlast a restart",
        "replica/leader/regions/watermarks.rs",
        "self.store_watermark(region, now, RELAY_EVERY);",
        "",
    ),
    rule(
        "a visit has the time of the last change",
        "services/visits.rs",
        "self.services.closing.changed_at.insert(partition, now);",
        "_ = (partition, now);",
    ),
    rule(
        "a parcel is taken once",
        "pubsub/routes.rs",
        "parcel.number <= *last",
        "false",
    ),
];
