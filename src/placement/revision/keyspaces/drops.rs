//! Dropped keyspaces: which of them a file brings back, and which tokens belong to them.
//!
//! Several keyspaces may have had one name. Each has another `generation`, which cannot change while it is dropped. So that tells them
//! apart, for files and for tokens.

use std::collections::BTreeMap;

use sterna_core::{Feature, KeyspaceId};

use super::{IdOptions, UNDO_MAX_MS, with_ids};
use crate::{AccessToken, ChangeEntry, ChangeError, DroppedKeyspace, Keyspace, Revision, Topology};

/// By name, dropped keyspaces in the order of their drops.
type Drops = BTreeMap<String, Vec<DroppedKeyspace>>;

impl DroppedKeyspace {
    fn id_options(&self) -> IdOptions {
        (self.generation, self.first_id)
    }

    fn can_return(&self, now_ms: u64) -> bool {
        now_ms.saturating_sub(self.at_ms) <= UNDO_MAX_MS
    }
}

impl Keyspace {
    /// Whether this entry of a file stands for the keyspace of its name that has these options. The file may be from before a growth.
    fn stands_for(&self, (generation, first_id): IdOptions) -> bool {
        let with_generation =
            |id: KeyspaceId| self.generation.map_or(id, |it| id.with_generation(it));
        let mut first_ids = self.other_ids().map(with_generation).chain([self.first_id]);

        self.generation == generation
            || first_id.is_some_and(|first| first_ids.any(|it| it.0 == first))
    }
}

/// The words for what a file must say to mean the keyspace with this generation.
fn in_file(generation: Option<u64>) -> String {
    generation.map_or_else(
        || "no `generation`".to_owned(),
        |it| format!("`generation = {it}`"),
    )
}

impl Topology {
    /// Refuses a file that asks for a dropped keyspace while a later one has its name. To keep the later one would look like an undo,
    /// and to replace it would drop it unasked. `undoable` are the [drops that can be undone](Revision::undoable_drops).
    ///
    /// # Errors
    /// Says how to choose either of them.
    pub fn check_reused_names(
        &self,
        file: &Self,
        undoable: &BTreeMap<String, Vec<DroppedKeyspace>>,
    ) -> Result<(), String> {
        for listed in &file.keyspaces {
            let name = &listed.name;
            let Some((present, drops)) = self.keyspace_named(name).zip(undoable.get(name)) else {
                continue;
            };

            let is_dropped = drops.iter().any(|it| listed.stands_for(it.id_options()));
            if is_dropped && !listed.stands_for(present.id_options()) {
                return Err(format!(
                    "keyspace `{name}` of this file was dropped, and a later one has its name. To bring it back, first type \
                     `sterna keyspace drop {name}`. To keep the later one, give it {} in the file",
                    in_file(present.generation)
                ));
            }
        }
        Ok(())
    }
}

impl Revision {
    /// By name, the dropped keyspaces that a file can still bring back with their data.
    pub fn undoable_drops(&self, now_ms: u64) -> BTreeMap<String, Vec<DroppedKeyspace>> {
        let mut undoable = Drops::new();
        for name in self.earlier_drops.keys().chain(self.dropped.keys()) {
            let drops = self.drops_of(name).filter(|it| it.can_return(now_ms));
            undoable.insert(name.clone(), drops.cloned().collect());
        }

        undoable.retain(|_, drops| !drops.is_empty());
        undoable
    }

    /// The remembered keyspaces that had a name, in the order of their drops.
    fn drops_of(&self, name: &str) -> impl Iterator<Item = &DroppedKeyspace> + Clone {
        let earlier = self.earlier_drops.get(name).into_iter().flatten();
        earlier.chain(self.dropped.get(name))
    }

    /// Whether a keyspace that a change adds is a dropped one, with its data.
    pub(super) fn is_back(&self, keyspace: &Keyspace) -> bool {
        let mut drops = self.drops_of(&keyspace.name);
        drops.any(|it| it.id_options() == keyspace.id_options())
    }

    /// Decides for each keyspace that a change adds whether it is a dropped one, and comes back with its data, or begins empty.
    pub(crate) fn reuse_names(
        &self,
        text: String,
        [before, next]: [&Topology; 2],
        entry: &ChangeEntry,
    ) -> Result<String, ChangeError> {
        with_ids(text, next, |keyspace| {
            let name = &keyspace.name;
            if before.keyspace_named(name).is_some() {
                return Ok(keyspace.id_options());
            }
            // The options of a name that was never used are from the file of another cluster.
            if !self.dropped.contains_key(name) {
                return Ok(IdOptions::default());
            }
            if let Some(undone) = self.drop_to_undo(keyspace, entry)? {
                return Ok(undone.id_options());
            }

            // A cluster that began with the file of another one has generations above its epoch.
            let generations = self.drops_of(name).filter_map(|it| it.generation);
            Ok((Some(generations.fold(self.epoch, u64::max) + 1), None))
        })
    }

    /// The drop that a change undoes by adding a keyspace. A mistake in such an attempt is refused, so that it does not cost the data.
    fn drop_to_undo(
        &self,
        keyspace: &Keyspace,
        entry: &ChangeEntry,
    ) -> Result<Option<&DroppedKeyspace>, ChangeError> {
        let name = &keyspace.name;
        let undoable = Vec::from_iter(self.drops_of(name).filter(|it| it.can_return(entry.at_ms)));
        if entry.is_by_command() || undoable.is_empty() {
            return Ok(None);
        }

        // The previous cluster version remembers only the last drop, so there is nothing to choose.
        let has_choice = Feature::TokenKeyspaceIds.is_in(self.cluster_version);
        let is_meant = |it: &&&DroppedKeyspace| !has_choice || keyspace.stands_for(it.id_options());
        let Some(meant) = undoable.iter().rfind(is_meant) else {
            let choices = undoable.iter().map(|it| {
                let minutes = entry.at_ms.saturating_sub(it.at_ms) / 60_000;
                format!(
                    "{} for the drop of {minutes} min ago",
                    in_file(it.generation)
                )
            });
            return Err(ChangeError::Impossible(format!(
                "keyspace `{name}` has {} in this file, and no such drop can be undone: give it {}. For an empty one, use `sterna keyspace create`",
                in_file(keyspace.generation),
                Vec::from_iter(choices).join(", or ")
            )));
        };

        if meant.merge != keyspace.kind() {
            return Err(ChangeError::Impossible(format!(
                "keyspace `{name}` was dropped and comes back with its data, so it must be `{}`: correct that in the file. Only for an empty one, use `sterna keyspace create`",
                meant.merge
            )));
        }
        Ok(Some(meant))
    }

    /// [`Self::dropped`] after a change.
    pub(crate) fn dropped_after(
        &self,
        before: &Topology,
        next: &Topology,
        at_ms: u64,
    ) -> BTreeMap<String, DroppedKeyspace> {
        let mut dropped = self.dropped.clone();
        for old in &before.keyspaces {
            let (generation, first_id) = old.id_options();
            let record = DroppedKeyspace {
                at_ms,
                merge: old.kind(),
                generation,
                first_id,
                ends_tokens: Feature::TokenKeyspaceIds.is_in(self.cluster_version),
            };
            dropped.insert(old.name.clone(), record);
        }

        dropped.retain(|name, _| next.keyspace_named(name).is_none());
        dropped
    }

    /// [`Self::earlier_drops`] after a change.
    pub(crate) fn earlier_drops_after(&self, next: &Topology, at_ms: u64) -> Drops {
        let mut earlier = self.earlier_drops.clone();
        if !Feature::TokenKeyspaceIds.is_in(self.cluster_version) {
            return earlier;
        }

        for (keyspace, last) in self.reused_names(next) {
            let drops = earlier.entry(keyspace.name.clone()).or_default();
            drops.push(last.clone());
            drops.retain(|it| it.id_options() != keyspace.id_options());
        }

        // A generation above the epoch must be remembered, or a later keyspace could get it again.
        for drops in earlier.values_mut() {
            drops.retain(|it| it.can_return(at_ms) || it.generation > Some(self.epoch));
        }
        earlier.retain(|_, drops| !drops.is_empty());
        earlier
    }

    /// Keeps each token with the keyspace for which it was made, when a change gives that name to another one, or back.
    pub(crate) fn bind_tokens(&self, tokens: &mut BTreeMap<String, AccessToken>, next: &Topology) {
        let reused = self.reused_names(next);
        for (keyspace, last) in reused.filter(|(_, last)| last.ends_tokens) {
            let name = &keyspace.name;
            for token in tokens.values_mut() {
                if token.keyspaces().all(|it| it != name) {
                    continue;
                }

                // A token that names no generation is for the last keyspace that had the name.
                let own = token
                    .dropped_keyspaces
                    .remove(name)
                    .unwrap_or(last.generation);
                if own != keyspace.generation {
                    token.dropped_keyspaces.insert(name.clone(), own);
                }
            }
        }
    }

    /// The keyspaces of `next` whose names are dropped in this revision, each with the last drop of its name.
    fn reused_names<'a>(
        &'a self,
        next: &'a Topology,
    ) -> impl Iterator<Item = (&'a Keyspace, &'a DroppedKeyspace)> {
        let keyspaces = next.keyspaces.iter();
        keyspaces.filter_map(|it| Some((it, self.dropped.get(&it.name)?)))
    }
}
