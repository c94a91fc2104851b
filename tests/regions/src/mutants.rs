//! The rules for the life of a Redis key that `--without-rules` removes, one at a time. The numbers are those in
//! `docs/replication.md`. Some need `--seeds 4000`. Clauses that seeds rarely reach have tests in `keys/tests.rs`.

use crate::without_rules::{Rule, rule};

/// The directory of their files.
pub(crate) const SOURCE: &str = "src";

pub(crate) const RULES: &[Rule] = &[
    rule(
        "1: a later value cancels the expiry",
        "core/state/key_view.rs",
        "value.rank() > stored.rank()",
        "false",
    ),
    rule(
        "1: a value repeats the expiry",
        "evaluator/object/mod.rs",
        "is_changed || has_value",
        "is_changed",
    ),
    rule(
        "1: a deadline spares what was written after it",
        "core/state/key_view.rs",
        "expiry.has_passed && !is_unexpected",
        "expiry.has_passed",
    ),
    rule(
        "1: what was written before the expiry is not spared",
        "core/state/key_view.rs",
        "mark > expiry.set_at",
        "true",
    ),
    rule(
        "2: under a time to live, the mark is that of the expiry",
        "core/state/key_update.rs",
        "expiry.map_or(change.timestamp, |expiry| expiry.timestamp)",
        "change.timestamp",
    ),
    rule(
        "3: a deletion leaves the expiry",
        "evaluator/object/mod.rs",
        "self.value.is_some() && self.has_stored_expiry",
        "self.has_stored_expiry",
    ),
    rule(
        "3: creation removes a deadline that is ahead",
        "core/state/key_update.rs",
        "view.deadline().is_some()",
        "false",
    ),
    rule(
        "3: creation leaves a deadline that has passed",
        "core/state/key_update.rs",
        "view.deadline().is_some()",
        "true",
    ),
    rule(
        "4: a write removes what has expired",
        "core/state/key_update.rs",
        "view.has_expired(mark)",
        "false",
    ),
    rule(
        "4: a write removes other types",
        "evaluator/object/load.rs",
        "(has_hidden, is_whole) = (true,",
        "(has_hidden, is_whole) = (has_hidden,",
    ),
    rule(
        "4: the tombstone of an expired value is not later than the value",
        "core/state/key_update.rs",
        "version.rank()",
        "(change.timestamp, change.dot)",
    ),
    rule(
        "4: that tombstone has a change of its own",
        "core/state/key_update.rs",
        "dot: change.dot,",
        "dot: version.dot,",
    ),
    rule(
        "4: a clear of what is hidden spares what is visible",
        "core/state/key_update.rs",
        "version.dot.number.saturating_sub(1).min(*last)",
        "*last",
    ),
    rule(
        "5: a sweep waits for a collection",
        "core/replicate/garbage.rs",
        "Wall(until).min(now)",
        "now",
    ),
    rule(
        "6: a position is used once",
        "evaluator/list.rs",
        "author.batch",
        "0",
    ),
];
