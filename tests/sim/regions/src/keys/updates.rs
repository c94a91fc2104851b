//! Which writes are updates, and which deletions they must not outlive: the guarantee K13 in `docs/reference/guarantees.md`.

use crate::network::SimResult;

use super::history::{Change, History, Seen};
use super::view::{Item, View};

impl View {
    /// Whether it has a string, field or score with the name of this element, or any item of a list.
    fn has_place_of(&self, element: &Item) -> bool {
        let mut names = self.parts.iter().map(|(name, _)| name);
        self.key_type == Some(element.key_type) && names.any(|name| *name == element.name)
    }
}

impl Seen {
    fn depends_on_value(&self) -> bool {
        self.name() == "LSET" || self.has_word("XX") || self.has_word("KEEPTTL")
    }

    fn overwrites(&self) -> bool {
        matches!(self.name(), "SET" | "HSET" | "ZADD" | "LSET")
    }
}

impl Change {
    fn keeps_expiring(&self) -> bool {
        self.before().deadline.is_some() && self.last_deadline().is_some()
    }

    /// Whether its write of an element may count as an update. The commands of one round make one write.
    fn may_update(&self, element: &Item) -> bool {
        let has_dependent = self.commands.iter().any(Seen::depends_on_value);
        self.before().has_place_of(element) && (has_dependent || self.keeps_expiring())
    }

    /// Whether its write of an element surely is an update.
    fn updates(&self, element: &Item) -> bool {
        let mut writes = self.commands.iter().filter(|it| it.name() != "PEXPIRE");
        let keeps_expiring = self.keeps_expiring();

        self.before().has_place_of(element)
            && writes.all(|it| it.overwrites() && (it.depends_on_value() || keeps_expiring))
    }
}

impl History {
    /// Whether a write may be an update that a concurrent deletion has removed.
    pub(super) fn may_be_deleted_update(&self, element: &Item, write: &Change) -> bool {
        let mut deletions = self.commands().filter(|(_, seen)| seen.may_delete());

        write.has_present_rules
            && write.may_update(element)
            && deletions.any(|(other, _)| other.is_concurrent_with(write))
    }

    /// Judges what all regions show once they have all changes. A cache has stricter guarantees.
    pub(super) fn check_updates(&self, view: &View) -> SimResult {
        let has_present_rules = self.changes.iter().all(|it| it.has_present_rules);
        if self.is_cache || !has_present_rules {
            return Ok(());
        }

        match view.elements().iter().find(|it| self.is_deleted(it)) {
            Some(element) => Err(format!("K13: {element:?} has undone a DEL in `{view}`")),
            None => Ok(()),
        }
    }

    /// Whether only updates have written an element, and a deletion has seen all else that was ever written in its place.
    fn is_deleted(&self, element: &Item) -> bool {
        let in_place = self
            .written
            .keys()
            .filter(|other| (other.key_type, &other.name) == (element.key_type, &element.name));
        let writers = in_place.flat_map(|other| self.writers(other));
        let creations: Vec<_> = writers.filter(|(it, _)| !it.updates(element)).collect();

        // What overwrites nothing but increments has no value to go back to.
        let has_increments = creations.iter().any(|(_, it)| it.is_increment());
        let is_updated = self.writers(element).all(|(it, _)| it.updates(element));

        let mut deletions = self.commands().filter(|(_, seen)| seen.deletes());
        let is_after_creations = |(deletion, seen): (&Change, &Seen)| {
            seen.before.has_place_of(element)
                && creations.iter().all(|(it, _)| deletion.has_seen(it))
        };
        is_updated && !has_increments && deletions.any(is_after_creations)
    }
}
