//! What acknowledged commands have done to a key, and what may be left of it in the end. The numbers are those of the guarantees for
//! Redis keys in `docs/reference/guarantees.md`. Only what clients saw is used here, and which changes their regions had.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{Dot, RegionId, Timestamp, VersionVector};

use crate::network::SimResult;

use super::lives::Born;
use super::view::{Item, View, Words};

/// A command, with what its client saw of one of its keys.
#[derive(Clone, Debug)]
pub(super) struct Seen {
    pub(super) key: &'static str,
    pub(super) command: Words,
    /// Whether it is an addition that outlives a concurrent `DEL` in a cache.
    pub(super) is_blind: bool,
    pub(super) before: View,
    pub(super) after: View,
}

/// What the commands of one round have written to a key.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) dot: Dot,
    pub(super) timestamp: Timestamp,
    /// The time of the commands, in microseconds.
    pub(super) now: u64,
    /// The changes that the region had.
    pub(super) applied: VersionVector,
    /// Also those of which it had some records.
    pub(super) arrived: VersionVector,
    pub(super) commands: Vec<Seen>,
    /// Whether its region was past cluster version 11.
    pub(super) has_present_rules: bool,
    /// [`History::add`] finds it.
    pub(super) born: Born,
}

#[derive(Debug, Default)]
pub(super) struct History {
    pub(super) is_cache: bool,
    pub(super) changes: Vec<Change>,
    /// The changes and their commands that have written each element.
    pub(super) written: BTreeMap<Item, Vec<(usize, usize)>>,
    /// The elements that commands have removed which do not end the key.
    pub(super) removed_singly: BTreeSet<Item>,
    /// The last flush of a cache.
    pub(super) flushed: Timestamp,
    /// When a client last deleted the key, whether its region has written anything or not.
    pub(super) deleted: Timestamp,
    /// The last creation that a region knew when it chose the key as a victim, if it has evicted that.
    pub(super) evicted: Option<Timestamp>,
    /// The deadlines that a region saw passed when a client wrote the key there, in milliseconds.
    pub(super) written_after: BTreeSet<u64>,
    /// The latest deadline that has passed while no region had a later one, or while a client wrote the key, in microseconds.
    pub(super) passed: u64,
}

impl Seen {
    pub(super) fn name(&self) -> &str {
        self.command.first().map_or("", String::as_str)
    }

    /// Whether it makes this key a copy of another one.
    pub(super) fn is_copy(&self) -> bool {
        matches!(self.name(), "RENAME" | "COPY") || self.name().ends_with("STORE")
    }

    /// The condition of a `ZADD`: how its score must compare to the one that it replaces.
    pub(super) fn condition(&self) -> Option<Ordering> {
        self.command
            .iter()
            .find_map(|word| match (self.name(), word.as_str()) {
                ("ZADD", "GT") => Some(Ordering::Greater),
                ("ZADD", "LT") => Some(Ordering::Less),
                _ => None,
            })
    }

    /// What it has removed. A copy replaces everything, also by equal elements.
    fn removed(&self) -> BTreeSet<Item> {
        if self.is_copy() {
            return self.before.elements();
        }
        &self.before.elements() - &self.after.elements()
    }

    /// Whether it has trimmed an item of a change, and kept none between that and this element.
    fn trims_beside(&self, element: &Item, change: &Change) -> bool {
        if self.name() != "LTRIM" {
            return false;
        }

        let items = change.after().parts;
        let mut runs = items.split(|item| self.after.parts.contains(item));
        runs.any(|run| {
            run.iter().any(|(_, value)| *value == element.token)
                && run.iter().any(|item| self.before.parts.contains(item))
        })
    }

    /// The elements that it may have written, new or again.
    fn written(&self) -> BTreeSet<Item> {
        let is_named = |element: &Item| {
            matches!(self.name(), "SADD" | "SMOVE" | "LMOVE")
                && (self.name() == "LMOVE" || self.command.contains(&element.name))
        };

        let before = self.before.elements();
        let mut written = self.after.elements();
        written.retain(|it| self.is_copy() || is_named(it) || !before.contains(it));
        written
    }
}

impl Change {
    pub(super) fn has_seen(&self, other: &Self) -> bool {
        let is_own = self.dot.origin == other.dot.origin;
        self.applied.covers(other.dot) || is_own && other.dot.number < self.dot.number
    }

    pub(super) fn is_concurrent_with(&self, other: &Self) -> bool {
        self.dot != other.dot && !self.has_seen(other) && !other.has_seen(self)
    }

    /// What its client saw at first.
    pub(super) fn before(&self) -> View {
        let first = self.commands.first();
        first.map(|seen| seen.before.clone()).unwrap_or_default()
    }

    /// What its client saw in the end.
    pub(super) fn after(&self) -> View {
        let last = self.commands.last();
        last.map(|seen| seen.after.clone()).unwrap_or_default()
    }

    /// Whether it has a `ZADD` with this condition.
    fn has_condition(&self, condition: Ordering) -> bool {
        self.commands
            .iter()
            .any(|seen| seen.condition() == Some(condition))
    }

    /// Whether it has left the member of an element with a score that lies beyond it in this direction.
    fn exceeds(&self, element: &Item, direction: Ordering) -> bool {
        let score = |item: &Item| item.token.parse::<u64>().ok();
        let is_beyond =
            |it: &Item| it.name == element.name && score(it).cmp(&score(element)) == direction;
        self.after().elements().iter().any(is_beyond)
    }

    /// The deadline of the key in the end, or before it was deleted.
    pub(super) fn last_deadline(&self) -> Option<u64> {
        let mut views = self.commands.iter().map(|seen| &seen.after);
        views.rfind(|view| view.key_type.is_some())?.deadline
    }

    /// Whether its deadline may yield to an earlier, concurrent one.
    pub(super) fn has_conditional_deadline(&self) -> bool {
        let mut commands = self.commands.iter();
        commands.any(|seen| seen.name() == "PEXPIRE" && seen.command.len() > 3)
    }

    /// Whether it has written the same string, field, score or item as that of an element.
    fn overwrites(&self, element: &Item) -> bool {
        self.commands.iter().any(|seen| {
            let has_type = |view: &View| view.key_type == Some(element.key_type);
            // Of a string, the later write wins even if it is a removal.
            let is_string = element.key_type == 0 && has_type(&seen.before);
            let sets = seen.name().contains("SET") || seen.name() == "ZADD" || seen.is_copy();
            is_string && !seen.name().contains("INCR") && !seen.name().contains("EXPIRE")
                || sets
                    && has_type(&seen.after)
                    && seen
                        .after
                        .parts
                        .iter()
                        .any(|(name, _)| *name == element.name)
        })
    }
}

impl History {
    pub(super) fn add(&mut self, mut change: Change) {
        change.born = self.birth_of(&change);
        for (number, seen) in change.commands.iter().enumerate() {
            for element in seen.written() {
                let writers = self.written.entry(element).or_default();
                writers.push((self.changes.len(), number));
            }
            if !seen.may_delete() {
                self.removed_singly.extend(seen.removed());
            }
        }
        self.changes.push(change);
    }

    /// Notes the deadline of the first of these changes if it has passed. After a change with a condition or `KEEPTTL`, or the creation
    /// of a collection without a deadline, the next one may count.
    pub(super) fn note_passed(&mut self, latest_first: impl Iterator<Item = Dot>, now: u64) {
        for dot in latest_first {
            let Some(change) = self.changes.iter().find(|it| it.dot == dot) else {
                return;
            };

            if let Some(deadline) = change.last_deadline().filter(|it| it * 1000 <= now) {
                // A short time to live may be over before it is written.
                self.passed = self
                    .passed
                    .max(deadline * 1000)
                    .max(change.timestamp.micros + 1);
            }
            let may_keep = change.commands.iter().any(|seen| {
                let is_new = seen.before.key_type != seen.after.key_type || seen.is_copy();
                let is_new = is_new && seen.after.key_type > Some(0);
                seen.has_word("KEEPTTL") || is_new && change.last_deadline().is_none()
            });
            if !change.has_conditional_deadline() && !may_keep {
                return;
            }
        }
    }

    /// Whether a region has all changes.
    pub(super) fn is_known(&self, applied: &VersionVector, region: RegionId) -> bool {
        let mut dots = self.changes.iter().map(|change| change.dot);
        dots.all(|dot| applied.covers(dot) || dot.origin.region == region)
    }

    /// Judges what all regions show at a time, in microseconds, once they have all changes.
    pub(super) fn check(&self, view: &View, now: u64) -> SimResult {
        let shown = view.elements();
        let removed: BTreeSet<Item> = (self.commands())
            .flat_map(|(_, seen)| seen.removed())
            .collect();
        for (change, seen) in self.commands() {
            for element in &(&seen.after.elements() - &seen.before.elements()) {
                let is_there = shown.contains(element) || removed.contains(element);
                if !is_there && !self.may_be_lost(element, change, seen, now) {
                    let command = seen.command.join(" ");
                    return Err(format!("K3: `{command}` is lost, and `{view}` is left"));
                }
            }
        }
        if view.key_type.is_some() && view.deadline.is_none() && self.must_expire() {
            return Err(format!("K4: `{view}` never expires"));
        }
        match shown
            .iter()
            .find(|element| self.is_gone(element) || self.has_expired(element, view))
        {
            Some(element) => Err(format!("K5: {element:?} is back in `{view}`")),
            None => self.check_updates(view),
        }
    }

    pub(super) fn commands(&self) -> impl Iterator<Item = (&Change, &Seen)> {
        let changes = self.changes.iter();
        changes.flat_map(|change| change.commands.iter().map(move |seen| (change, seen)))
    }

    /// Whether an element may have gone without a removal that saw it.
    fn may_be_lost(&self, element: &Item, change: &Change, seen: &Seen, now: u64) -> bool {
        let others = self.changes.iter();
        let mut concurrent = others.filter(|other| other.is_concurrent_with(change));
        let is_register = !seen.name().contains("INCR") && seen.after.type_name() != "set";
        let is_pushed = seen.after.type_name() == "list" && seen.name() != "LSET";
        let has_lost = concurrent.any(|other| {
            let is_later = (other.timestamp, other.dot) > (change.timestamp, change.dot);
            let hides = (other.after().key_type).is_some_and(|of| of < element.key_type);
            let wins = match seen.condition() {
                Some(condition) => {
                    other.exceeds(element, condition)
                        || is_later && !self.has_only(condition)
                        || other.has_condition(condition.reverse())
                }
                None => is_later,
            };
            hides || is_register && !is_pushed && wins && other.overwrites(element)
        });
        // It may arrive before the removal of an earlier type, which hides it until the next write.
        let was_hidden = self.commands().any(|(other, seen)| {
            other.has_seen(change)
                && other.dot.origin != change.dot.origin
                && seen.before.key_type.is_some_and(|of| of < element.key_type)
        });
        // Anti-entropy brings a change part by part. To delete or trim a large key removes all parts of the changes that it has any of.
        let is_cleared = || {
            let ever_written = change.commands.iter().flat_map(Seen::written).collect();
            let written = &change.after().elements() & &ever_written;
            self.commands().any(|(other, seen)| {
                let is_deleted = seen.is_copy()
                    || seen.trims_beside(element, change)
                    || seen.before.key_type != seen.after.key_type;
                is_deleted
                    && other.is_concurrent_with(change)
                    && !seen.removed().is_disjoint(&written)
            })
        };
        // A writer that found a time to live expected its write to end with any expiry since that one.
        let first = self.first_with(change.after().deadline);
        let has_expired =
            self.passed > first.unwrap_or(change).now && !self.is_renewed(change, now);
        has_lost
            || self.may_be_deleted_update(element, change)
            || was_hidden
            || has_expired
            || self.may_have_ended(change, seen, now)
            || is_cleared()
    }

    /// Whether all commands that set scores have this condition.
    fn has_only(&self, condition: Ordering) -> bool {
        let mut writes = self
            .commands()
            .filter(|(_, seen)| seen.name() == "ZADD" || seen.is_copy());
        writes.all(|(_, seen)| seen.condition() == Some(condition))
    }

    /// The change that has set a deadline.
    pub(super) fn first_with(&self, deadline: Option<u64>) -> Option<&Change> {
        let mut commands = self.commands();
        let first =
            commands.find(|(_, seen)| deadline.is_some() && seen.after.deadline == deadline);
        first.map(|(change, _)| change)
    }

    /// Whether each region's last writer gave or found a time to live.
    fn must_expire(&self) -> bool {
        let mut has_deadline = BTreeMap::new();
        for (change, seen) in self.commands() {
            let Seen { before, after, .. } = seen;
            let is_written = !seen.written().is_empty()
                || before.key_type != after.key_type
                // It changes what the stream remembers of its entries.
                || seen.name() == "XTRIM" && before != after;
            if after.key_type.is_some()
                && (before.deadline != after.deadline || is_written && after.deadline.is_none())
            {
                has_deadline.insert(change.dot.origin, after.deadline.is_some());
            }
        }
        has_deadline.values().all(|has| *has)
    }

    /// Whether an element was written with a time to live that nobody has changed, but the key shows none.
    fn has_expired(&self, element: &Item, view: &View) -> bool {
        let mut writes = self.writers(element);
        writes.all(|(write, seen)| {
            let deadline = write.after().deadline;
            let set_at = self.first_with(deadline).map(|first| first.timestamp);
            let is_changed = self.commands().any(|(other, Seen { before, after, .. })| {
                let is_created = before.key_type != after.key_type;
                // A string replaces the expiry, and an addition joins the sum of its region.
                let is_joined = after.key_type == Some(0) || seen.name().contains("INCR");
                let removes = after.key_type.is_some()
                    && (is_joined || is_created && self.knows_deadline_ahead(other));
                let sets = after.key_type.is_some() && before.deadline != after.deadline;
                Some(other.timestamp) > set_at && (sets || removes || after.deadline.is_some())
            });
            let may_yield = self
                .first_with(deadline)
                .is_some_and(|it| self.may_yield(it));
            deadline.is_some() && view.deadline.is_none() && !is_changed && !may_yield
        })
    }

    fn knows_deadline_ahead(&self, change: &Change) -> bool {
        let mut known = self
            .changes
            .iter()
            .filter(|other| other.timestamp <= change.timestamp);
        known.any(|other| {
            let mut deadlines = other.commands.iter().filter_map(|seen| seen.after.deadline);
            deadlines.any(|deadline| deadline > change.now / 1000)
        })
    }

    /// Whether a write may have left an expired element to the sweep, while another region has changed the time to live.
    fn may_be_renewed(&self, element: &Item, later: &Change) -> bool {
        let leaves_expired = later.commands.iter().all(|seen| {
            let is_same_type = seen.after.key_type.is_none_or(|it| it == element.key_type);
            // A key that is copied to itself stays as it is.
            let deletes = seen.deletes() || seen.may_delete() && seen.before != seen.after;
            is_same_type && !deletes && !seen.removed().contains(element)
        });

        let mut concurrent = self.changes.iter().filter(|it| !later.has_seen(it));
        let is_renewal = |it: &Change| it.dot.origin != later.dot.origin && it.is_about_time();

        later.has_present_rules && !self.is_cache && leaves_expired && concurrent.any(is_renewal)
    }

    /// Whether each write of an element was followed by a write whose client had it, but no longer saw it.
    fn is_gone(&self, element: &Item) -> bool {
        let mut writes = self.writers(element);
        writes.all(|(write, seen)| {
            self.changes.iter().any(|later| {
                let after = later.after();
                // A version that a concurrent one hides stays until its field or item is written.
                let may_be_covered = after.key_type == Some(element.key_type)
                    && match after.type_name() {
                        "hash" | "zset" => after.parts.iter().any(|part| part.0 == element.name),
                        "list" => seen.name() == "LSET",
                        "stream" => seen.is_copy(),
                        _ => false,
                    };
                // A cache removes no hidden type, nor a collection whose creation is on its way.
                let may_be_hidden = self.is_cache
                    && (after.key_type != Some(element.key_type) || later.arrived != later.applied);
                later.has_seen(write)
                    && !may_be_hidden
                    && !self.may_be_renewed(element, later)
                    && !after.elements().contains(element)
                    && !may_be_covered
            })
        })
    }
}
