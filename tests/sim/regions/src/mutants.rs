//! The rules for the life of a Redis key that `--without-rules` removes, one at a time. The numbers are those in
//! `docs/internals/replication.md`. Some need `--seeds 3000`. Clauses that seeds rarely reach have tests in `keys/tests.rs`.

use sterna_test_support::mutation::{Mutants, Rule, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src",
    rules: RULES,
};

const RULES: &[Rule] = &[
    rule(
        "1: a write in a cache inherits the birth",
        "core/state/key_life.rs",
        "birth.max(view.birth_of(key_type, store)?)",
        "change.timestamp",
    ),
    rule(
        "1: so does one under a time to live",
        "core/state/key_life.rs",
        "birth.max(recorded)",
        "change.timestamp",
    ),
    rule(
        "1: a cache records births",
        "core/state/key_life.rs",
        "self.write_latest(\n                Element::Birth(collection),\n                Some(&Bytes::new()),\n                change,\n                store,\n            )?",
        "()",
    ),
    rule(
        "1: another mark begins another sum",
        "core/state/key_life.rs",
        "change.splits_sums = life.is_cache",
        "change.splits_sums = false",
    ),
    rule(
        "1: births of two regions differ",
        "core/state/key_life.rs",
        "self.own_timestamp(change)",
        "change.timestamp",
    ),
    rule(
        "2: the floor hides",
        "core/state/key_view.rs",
        "self.floor.max(passed.unwrap_or_default())",
        "passed.unwrap_or_default()",
    ),
    rule(
        "2: a later value cancels the expiry",
        "core/state/key_view.rs",
        "value.rank() > stored.rank()",
        "false",
    ),
    rule(
        "2: a hidden one does not",
        "core/state/key_view.rs",
        "value.timestamp >= view.floor",
        "true",
    ),
    rule(
        "2: a value repeats the expiry",
        "evaluator/object/mod.rs",
        "is_changed || has_value",
        "is_changed",
    ),
    rule(
        "2: what was written before the expiry is not spared",
        "core/state/key_view.rs",
        "self.set_at.next()",
        "Timestamp::ZERO",
    ),
    rule(
        "2: a collection is hidden until its creation has arrived",
        "core/state/key_view.rs",
        "gaps.contains(birth.dot)",
        "false",
    ),
    rule(
        "3: a write makes a passed deadline the floor",
        "core/state/key_life.rs",
        "is_write && view.has_passed()",
        "false",
    ),
    rule(
        "3: so does the merge of a new key",
        "core/state/floors.rs",
        "*floor <= birth",
        "false",
    ),
    rule(
        "3: but not that of a renewal",
        "core/state/floors.rs",
        "self.deadline_before(key, it, it.birth, store)?",
        "self.deadline_before(key, it, it.timestamp, store)?",
    ),
    rule(
        "3: a deletion leaves the expiry",
        "evaluator/object/mod.rs",
        "self.value.is_some() && self.has_stored_expiry",
        "self.has_stored_expiry",
    ),
    rule(
        "3: creation removes a deadline that is ahead",
        "core/state/key_life.rs",
        "view.deadline().is_some()",
        "false",
    ),
    rule(
        "4: DEL of a missing key writes",
        "evaluator/object/mod.rs",
        "end == End::Deleted && has_floors && !life.is_single_region",
        "false",
    ),
    rule(
        "4: in a cache, it raises the floor",
        "core/state/key_life.rs",
        "floor = change.timestamp",
        "floor = Timestamp::ZERO",
    ),
    rule(
        "4: elsewhere, it ends the value",
        "core/state/key_life.rs",
        "self.write_tombstone(change, store)?",
        "()",
    ),
    rule(
        "4: a flush ends what arrives later",
        "core/state/floors.rs",
        "mark < *at",
        "false",
    ),
    rule(
        "5: a write removes what has expired",
        "core/state/key_update.rs",
        "view.has_expired(mark)",
        "false",
    ),
    rule(
        "5: a write removes other types",
        "evaluator/object/load.rs",
        "(has_hidden, is_whole) = (true, visible.key_type() < KeyType::Stream)",
        "is_whole = visible.key_type() < KeyType::Stream",
    ),
    rule(
        "5: a cache leaves them",
        "core/state/key_life.rs",
        "of == kept || life.is_cache",
        "of == kept",
    ),
    rule(
        "5: and deletes the key when the visible one is empty",
        "evaluator/object/mod.rs",
        "life.is_cache && self.has_other_type",
        "false",
    ),
    rule(
        "5: the tombstone of an expired value is not later than the value",
        "core/state/key_update.rs",
        "version.rank()",
        "(change.timestamp, change.dot)",
    ),
    rule(
        "5: that tombstone has a change of its own",
        "core/state/key_update.rs",
        "dot: change.dot,",
        "dot: version.dot,",
    ),
    rule(
        "5: a clear of what is hidden spares what is visible",
        "core/state/key_update.rs",
        "version.dot.number.saturating_sub(1).min(*last)",
        "*last",
    ),
    rule(
        "6: an eviction raises the floor",
        "core/state/key_life.rs",
        "floor.max(birth.next())",
        "floor",
    ),
    rule(
        "6: but only above its victim",
        "core/state/key_life.rs",
        "birth.next()",
        "change.timestamp",
    ),
    rule(
        "6: it spares a later birth",
        "evaluator/db/capacity.rs",
        "births.last_birth(self.source.store)? > *birth",
        "false",
    ),
    rule(
        "7: the sweep removes what a floor hides",
        "core/state/sweep.rs",
        "self.remove_below_floor(&key.key, &mut spent, store)?",
        "false",
    ),
    rule(
        "7: and the rest of a key",
        "core/state/sweep.rs",
        "self.remove_rest(&key, store)?",
        "true",
    ),
    rule(
        "7: a sweep waits for a collection",
        "core/replicate/garbage.rs",
        "Wall(until).min(now)",
        "now",
    ),
    rule(
        "8: a record travels with its floor and birth",
        "core/state/merge.rs",
        "other != key && !sent.contains(&other)",
        "false",
    ),
    rule(
        "9: a position is used once",
        "evaluator/types/list.rs",
        "author.round",
        "0",
    ),
    rule(
        "a version supersedes the earlier ones of its origin",
        "core/record.rs",
        "self.versions.iter().any(supersedes)",
        "false",
    ),
    rule(
        "a trim spares what it has not seen",
        "core/clear.rs",
        "trim.observed.covers(dot)",
        "true",
    ),
    rule(
        "a region that is emptied ends the keys that only it has changed",
        "core/state/cache.rs",
        "!is_known",
        "false",
    ),
];
