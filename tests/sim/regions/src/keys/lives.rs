//! Which creation of a key each write goes back to, and what follows from that: the guarantees K10 to K12 in `docs/reference/guarantees.md`.

use std::collections::BTreeSet;

use sterna_core::{Timestamp, VersionVector, Wall};

use crate::network::SimResult;

use super::client::Kind;
use super::history::{Change, History, Seen};
use super::view::{Item, View};

/// The birth of the key that a change has written, as far as clients can tell. If the change does not inherit one, both are its own
/// timestamp.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Born {
    /// By what its client saw.
    pub(super) earliest: Timestamp,
    /// By what its region had.
    latest: Timestamp,
    /// The first creation that anything goes back to which its client saw.
    line: Timestamp,
}

/// Marks the additions among the commands of a round on one key that do not depend on it.
pub(super) fn mark_blind(commands: &mut [Seen], kind: Kind) {
    let mut is_refill = false;
    let mut added = BTreeSet::new();
    for seen in commands {
        let is_addition = matches!(seen.name(), "SADD" | "ZADD") && !seen.has_word("XX");
        // A further score of a member that the round has just added goes into the same version.
        let is_added =
            seen.name() == "ZADD" && seen.command.last().is_some_and(|it| added.contains(it));
        seen.is_blind = is_addition && !is_refill || is_added;

        if seen.is_blind {
            added.extend(seen.command.iter().cloned());
        } else if seen.after.key_type.is_none() {
            added.clear();
        }
        is_refill |= kind == Kind::Transaction && seen.name() != "FLUSHALL" && seen.may_delete();
    }
}

impl Seen {
    pub(super) fn has_word(&self, word: &str) -> bool {
        self.command.iter().any(|it| it == word)
    }

    pub(super) fn is_increment(&self) -> bool {
        self.name().contains("INCR")
    }

    /// Whether it replaces a string, and leaves its deadline alone.
    fn is_edit(&self) -> bool {
        self.has_word("KEEPTTL") && self.before.key_type == self.after.key_type
    }

    /// Whether it makes the key anew.
    fn creates(&self) -> bool {
        let is_set = self.name() == "SET" && self.before != self.after;
        let is_new = self.before.key_type != self.after.key_type;
        let target = self
            .command
            .get(if self.name().ends_with("STORE") { 1 } else { 2 });
        let is_copy =
            self.is_copy() && target.is_some_and(|it| it == self.key) && self.before != self.after;
        self.after.key_type.is_some() && (is_new || is_set || is_copy)
    }

    /// Whether it deletes the key, even a missing one.
    pub(super) fn deletes(&self) -> bool {
        matches!(self.name(), "DEL" | "UNLINK")
            || self.name() == "GETDEL" && self.before != self.after
    }

    /// Whether the command may delete or replace the key.
    pub(super) fn may_delete(&self) -> bool {
        let is_replaced = self.before.key_type.is_some() && self.creates();
        let is_other = is_replaced && self.before.key_type != self.after.key_type;
        self.deletes() || self.is_copy() || is_other || self.name() == "FLUSHALL"
    }
}

impl Change {
    fn creates(&self) -> bool {
        self.commands.iter().any(Seen::creates)
    }

    /// Whether it creates the key only by edits of a string with a deadline. They expire with the key that they have found.
    fn is_expiring_edit(&self) -> bool {
        let mut creations = self.commands.iter().filter(|it| it.creates());
        self.creates() && creations.all(Seen::is_edit) && self.after().deadline.is_some()
    }

    /// Whether it may have written the expiry.
    pub(super) fn is_about_time(&self) -> bool {
        let mut commands = self.commands.iter();
        self.sets_deadline() || commands.any(|seen| seen.before.deadline != seen.after.deadline)
    }

    /// Whether the key's time to live may be another one afterwards.
    fn sets_deadline(&self) -> bool {
        self.creates()
            || self.commands.iter().any(Seen::is_copy)
            || self.before().deadline != self.after().deadline
    }
}

impl History {
    /// The birth of a change that is about to be added.
    pub(super) fn birth_of(&self, change: &Change) -> Born {
        let (before, after) = (change.before(), change.after());
        let own = change.timestamp;
        if change.creates() && !change.is_expiring_edit() {
            return Born {
                earliest: own,
                latest: own,
                line: own,
            };
        }
        let seen = before.elements();
        let writers = || {
            seen.iter()
                .flat_map(|element| self.writers(element))
                .map(|(it, _)| it)
        };
        let is_same_region = |it: &&Change| it.dot.origin == change.dot.origin;
        let previous = self.changes.iter().rfind(is_same_region);
        let previous = previous.filter(|it| it.after().key_type.is_some());
        let related = writers()
            .chain(previous)
            .chain(self.first_with(before.deadline));
        let line = related.map(|it| it.born.line).min().unwrap_or_default();
        let known = self.changes.iter();
        let known = known.filter(|it| is_same_region(it) || change.arrived.covers(it.dot));
        let mut latest = known
            .clone()
            .map(|it| it.born.latest)
            .max()
            .unwrap_or_default();
        if seen
            .iter()
            .flat_map(|it| self.writers(it))
            .any(|(_, it)| it.is_blind)
        {
            // Blind additions that have outlived a `DEL` or a flush are a new key.
            let deletes = known.filter(|it| it.commands.iter().any(Seen::may_delete));
            let ends = deletes.map(|it| it.timestamp).chain([self.flushed]);
            latest = ends.filter(|end| *end < own).fold(latest, Ord::max);
        }
        // A copy may be equal to what it replaces.
        let latest = if change.commands.iter().any(Seen::is_copy) || change.creates() {
            own
        } else {
            latest
        };
        let is_about_time =
            |it: &Seen| matches!(it.name(), "PEXPIRE" | "PERSIST" | "GETEX" | "DEL");
        if self.is_cache {
            let earliest = writers()
                .map(|it| it.born.earliest)
                .max()
                .unwrap_or_default();
            Born {
                earliest,
                latest,
                line,
            }
        } else if before.deadline.is_some() && after.deadline.is_some()
            || change.commands.iter().all(is_about_time)
        {
            Born {
                earliest: line,
                latest,
                line,
            }
        } else if change.has_present_rules && change.commands.iter().any(Seen::is_increment) {
            // An increment keeps the birth of its counter, which may be new.
            Born {
                earliest: line,
                latest: own,
                line,
            }
        } else {
            Born {
                earliest: own,
                latest: own,
                line,
            }
        }
    }

    /// The commands that have written an element.
    pub(super) fn writers<'a>(
        &'a self,
        element: &Item,
    ) -> impl Iterator<Item = (&'a Change, &'a Seen)> + use<'a> {
        let found = self.written.get(element).into_iter().flatten();
        found.filter_map(|(change, command)| {
            let change = self.changes.get(*change)?;
            Some((change, change.commands.get(*command)?))
        })
    }

    /// Whether the key of a write may have ended as a whole, without anybody seeing that write.
    pub(super) fn may_have_ended(&self, change: &Change, seen: &Seen, now: u64) -> bool {
        let born = change.born.earliest;
        // A deadline also counts if a region that does not know it, or its renewal, makes the key anew afterwards.
        let begun = self
            .changes
            .iter()
            .filter(|it| it.creates() || it.before().deadline.is_none() && it.sets_deadline());
        let last_begun = begun.map(|it| it.timestamp).max().unwrap_or_default();
        let mut floors = self.changes.iter().filter_map(floor_of_deadline);
        let has_expired =
            self.passed > born.micros || floors.any(|floor| born < floor && floor <= last_begun);
        let types: BTreeSet<_> = self
            .commands()
            .filter_map(|(_, it)| it.after.key_type)
            .collect();
        let is_deleted_after = |time| {
            self.commands().any(|(other, it)| {
                let is_emptied = it.before.key_type.is_some() && it.after.key_type.is_none();
                other.timestamp > time
                    && (it.may_delete() || self.is_cache && is_emptied && types.len() > 1)
            })
        };
        // A deletion also removes the blind additions that another type hides, or that have arrived early.
        let is_removed = || {
            let mut later = self
                .commands()
                .filter(|(it, _)| it.has_seen(change) || it.arrived.covers(change.dot));
            later.any(|(_, it)| it.may_delete() || it.after.key_type.is_none())
        };
        has_expired && !self.is_renewed(change, now)
            || if seen.is_blind {
                is_removed() || self.flushed > change.timestamp || self.evicted >= Some(born)
            } else if self.is_cache {
                is_deleted_after(born) || self.flushed > born || self.evicted >= Some(born)
            } else {
                is_value(seen) && is_deleted_after(change.timestamp)
            }
    }

    /// The last creation among some changes.
    pub(super) fn last_creation(&self, known: &VersionVector) -> Timestamp {
        let known = self.changes.iter().filter(|it| known.covers(it.dot));
        known.map(|it| it.born.latest).max().unwrap_or_default()
    }

    /// Judges what a region shows that has some changes, and perhaps parts of others.
    pub(super) fn check_meanwhile(&self, view: &View, applied: &VersionVector) -> SimResult {
        let deletes = self
            .commands()
            .filter(|(it, seen)| seen.deletes() && applied.covers(it.dot));
        let deleted = deletes
            .map(|(it, _)| it.timestamp)
            .max()
            .unwrap_or_default();
        self.check_deleted(view, deleted)?;
        let shown = view.elements();
        let writers = shown.iter().flat_map(|element| self.writers(element));
        if let Some(born) = writers.map(|(it, _)| it.born.earliest).max()
            && self.is_whole_type(view)
            && !self
                .creations(view)
                .any(|it| it.timestamp >= born && self.are_kept(&it.after().elements(), &shown))
        {
            return Err(format!(
                "K12: a read lacks some of what `{view}` was created with"
            ));
        }
        Ok(())
    }

    /// Whether K12 holds for all writes of the shown type. Blind additions may be all that is left of a set.
    fn is_whole_type(&self, view: &View) -> bool {
        let mut blind = self.commands().filter(|(_, seen)| seen.is_blind);
        self.is_cache && blind.all(|(_, seen)| seen.after.key_type != view.key_type)
    }

    fn check_deleted(&self, view: &View, deleted: Timestamp) -> SimResult {
        let is_deleted = |(change, seen): (&Change, &Seen)| {
            let born = if self.is_cache && !self.is_whole_type(view) {
                change.timestamp
            } else {
                change.born.latest
            };
            (self.is_cache && !seen.is_blind || is_value(seen)) && born < deleted
        };
        let mut shown = view.elements().into_iter();
        match shown.find(|it| self.writers(it).all(is_deleted)) {
            Some(element) => Err(format!("K11: {element:?} outlives a later DEL in `{view}`")),
            None => Ok(()),
        }
    }

    /// Judges what all regions show at a time, in microseconds, once they have all changes.
    pub(super) fn check_lives(&self, view: &View, now: u64) -> SimResult {
        // Also those that a region has lost when it was emptied.
        self.check_meanwhile(view, &self.changes.iter().map(|it| it.dot).collect())?;
        self.check_deleted(view, self.deleted)?;
        let shown = view.elements();
        for element in &shown {
            if self
                .writers(element)
                .all(|(it, seen)| self.is_of_expired_key(it, seen, now))
            {
                return Err(format!("K10: `{view}` has {element:?} of an expired key"));
            }
            for (write, _) in self.writers(element).filter(|_| self.is_cache) {
                let is_whole_type = self.is_whole_type(view);
                let born = if is_whole_type {
                    write.born.latest
                } else {
                    write.timestamp
                };
                if born < self.flushed {
                    return Err(format!(
                        "K11: {element:?} outlives a later flush in `{view}`"
                    ));
                }
                let is_whole = |creation: &Change| {
                    let is_since = |it: &Item| {
                        self.writers(it)
                            .any(|(by, _)| by.born.earliest >= creation.timestamp)
                    };
                    let mut needed = creation.after().elements();
                    needed.extend(write.before().elements().into_iter().filter(is_since));
                    (write.born.earliest..=write.timestamp).contains(&creation.timestamp)
                        && self.are_kept(&needed, &shown)
                };
                if is_whole_type && !self.creations(view).any(is_whole) {
                    return Err(format!("K12: {element:?} is left of a key in `{view}`"));
                }
            }
        }
        Ok(())
    }

    /// Whether a client has written the key after a deadline that ended this write, or only new keys have replaced its deadline.
    fn is_of_expired_key(&self, write: &Change, seen: &Seen, now: u64) -> bool {
        let mut born = write.born.latest;
        if seen.is_increment() && !self.is_cache && !write.has_present_rules {
            // At cluster version 11, the sum of a region cannot be split.
            let sums = self.commands().filter(|(it, seen)| {
                it.dot.origin == write.dot.origin && seen.name().contains("INCR")
            });
            born = sums.map(|(it, _)| it.born.latest).fold(born, Ord::max);
        }
        let setter = self.first_with(write.after().deadline);
        let is_replaced = setter
            .and_then(|it| Some((it, floor_of_deadline(it)?)))
            .is_some_and(|(setter, floor)| {
                let mut later = self
                    .changes
                    .iter()
                    .filter(|it| it.timestamp >= setter.timestamp && it.dot != setter.dot);
                let is_new = |it: &Change| {
                    it.timestamp >= floor
                        && it.after().key_type.is_some()
                        && it
                            .commands
                            .iter()
                            .any(|seen| seen.creates() && !seen.is_copy() && !seen.is_edit())
                };
                born < floor
                    && floor.micros <= now
                    && later.all(|it| !it.is_about_time() || is_new(it))
                    && !self.may_yield(setter)
            });

        // A cache prefers a miss. Elsewhere, another region may have kept the key alive.
        let is_final = self.is_cache && !seen.is_blind;
        let mut passed = self
            .written_after
            .iter()
            .filter(|it| born.micros < **it * 1000);
        is_replaced || passed.any(|deadline| is_final || !self.is_overruled(*deadline))
    }

    /// Whether a client has changed the time to live of a key that was born before this deadline, instead of it.
    fn is_overruled(&self, deadline: u64) -> bool {
        let Some(setter) = self.first_with(Some(deadline)) else {
            return false;
        };

        let end = Timestamp::at(Wall(deadline * 1000)).max(setter.timestamp.next());
        let mut later = self
            .changes
            .iter()
            .filter(|it| it.timestamp >= setter.timestamp && it.dot != setter.dot);
        self.may_yield(setter) || later.any(|it| it.is_about_time() && it.born.line < end)
    }

    /// Whether the condition of a deadline may fail against a concurrent change.
    pub(super) fn may_yield(&self, setter: &Change) -> bool {
        let mut concurrent = self
            .changes
            .iter()
            .filter(|it| it.is_concurrent_with(setter));
        setter.has_conditional_deadline() && concurrent.any(Change::is_about_time)
    }

    /// Whether the region of a write had already replaced each deadline that has passed since the birth of its key.
    pub(super) fn is_renewed(&self, write: &Change, now: u64) -> bool {
        if self.is_cache {
            return false;
        }

        let is_replaced = |setter: &Change, deadline| {
            // A copy may bring a deadline again that was replaced before.
            let is_copied = setter
                .commands
                .iter()
                .any(|it| it.is_copy() && it.creates());
            self.commands().any(|(other, Seen { before, after, .. })| {
                (other.dot == write.dot
                    || other.dot.origin == write.dot.origin && write.has_seen(other))
                    && (!is_copied || other.has_seen(setter))
                    && before.deadline == Some(deadline)
                    && after.deadline != Some(deadline)
                    && other.after().key_type.is_some()
                    && after.key_type.is_some()
            })
        };
        self.changes.iter().all(|setter| {
            let is_threat = |deadline: &u64| {
                let end = (deadline * 1000).max(setter.timestamp.micros + 1);
                deadline * 1000 <= now && write.born.earliest.micros < end
            };
            setter
                .last_deadline()
                .filter(is_threat)
                .is_none_or(|deadline| is_replaced(setter, deadline))
        })
    }

    fn creations<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Change> {
        let creations = self.changes.iter().filter(|it| it.creates());
        creations.filter(|it| it.after().key_type == view.key_type)
    }

    /// Whether each element is shown, or a client has removed just that one, or has put another in its place.
    fn are_kept(&self, elements: &BTreeSet<Item>, shown: &BTreeSet<Item>) -> bool {
        let is_kept =
            |element: &Item| shown.contains(element) || self.removed_singly.contains(element);
        elements.iter().all(|element| {
            let written = self.writers(element).map(|(it, _)| it.timestamp).min();
            let is_conditional = self
                .writers(element)
                .any(|(_, it)| it.condition().is_some());
            let is_heir = |other: &Item| {
                let replaces = |(it, seen): (&Change, &Seen)| {
                    (Some(it.timestamp) >= written || is_conditional)
                        && (seen.name().contains("SET") || seen.name() == "ZADD")
                };
                (other.key_type, &other.name) == (element.key_type, &element.name)
                    && is_kept(other)
                    && self.writers(other).any(replaces)
            };
            is_kept(element) || self.written.keys().any(is_heir)
        })
    }
}

/// Whether a command writes the value of a string.
fn is_value(seen: &Seen) -> bool {
    seen.after.type_name() == "string" && !seen.name().contains("INCR")
}

/// The first timestamp after the deadline that a change has set.
fn floor_of_deadline(change: &Change) -> Option<Timestamp> {
    let mut deadlines = change
        .commands
        .iter()
        .rev()
        .filter_map(|seen| seen.after.deadline);
    let deadline = deadlines
        .next()
        .filter(|_| change.sets_deadline() || change.after().deadline.is_none())?;
    Some(Timestamp::at(Wall(deadline * 1000)).max(change.timestamp.next()))
}
