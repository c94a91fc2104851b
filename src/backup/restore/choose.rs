//! Chooses what to restore: the backups of one cluster, one of these backups, and its keyspaces.

use std::collections::BTreeMap;
use std::io::Write;

use sterna_command::options::DEFAULT_KEYSPACE;
use sterna_command::{CommandError, Result, clock};
use sterna_core::Wall;
use sterna_placement::KeyspaceOptions;
use sterna_wire::Utc;

use super::RestoreArgs;
use super::point::RestorePoint;
use super::selection::Selection;
use crate::catalog::timeline::{self, Query};
use crate::catalog::{Catalog, clusters, ends, recorded_losses, unreadable_newest};
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;
use crate::format::time::PRECISION_MICROS;
use crate::store::Store;
use crate::store::names::time_in_name;

const YEAR_MICROS: u64 = 366 * 24 * 3_600 * 1_000_000;

fn in_the_future(now: Wall) -> CommandError {
    CommandError::Negative(format!(
        "nothing was changed: --at is in the future: it is {} now. Write the time in UTC, or with an offset such as +01:00",
        Utc(now)
    ))
}

impl RestoreArgs {
    /// A rebuild must not take a backup that was made after a loss, unless the operator has chosen it.
    pub(super) fn check_losses(&self, catalog: &Catalog) -> Result<()> {
        match recorded_losses(&catalog.backups).next() {
            Some(lost) if self.rebuild && self.at.is_none() => Err(CommandError::usage(format!(
                "nothing was changed: keyspace `{}` lost its data after backup {}. Choose that backup, or a later one, with --at",
                lost.keyspace, lost.backup
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// Drops the backups of other clusters. `own` is the id of the one that gets the data.
    pub(super) fn choose_cluster(
        &self,
        catalog: &mut Catalog,
        own: Option<&str>,
        notes: &mut dyn Write,
    ) -> Result<()> {
        if let Some(id) = &self.cluster_id {
            return clusters::select(catalog, id);
        }

        let backups = &catalog.backups;
        let named = backups
            .iter()
            .find(|one| self.backup_name() == Some(&one.name));

        // A rebuild also brings tokens, so it must know their cluster. And the new cluster's own backups may be nearly empty.
        let named = named.filter(|one| !self.rebuild || one.description.cluster_id.is_some());
        let own =
            own.filter(|id| !self.rebuild && clusters::newest_by_id(backups).contains_key(id));
        if named.is_some() || own.is_some() {
            if named.is_none() {
                clusters::note_several(
                    backups,
                    "This cluster's own come first, unless --cluster-id names another:",
                    notes,
                )?;
            }
            let id = named.map_or(own, |one| one.description.owner());
            if let Some(id) = id.map(str::to_owned) {
                clusters::keep_history(catalog, &id);
            }
            return Ok(());
        }

        // One cluster after another is usually a rebuilt one. A recovery must not rest on that guess.
        let is_recovery = self.rebuild || self.print_topology;
        if clusters::are_several(backups) && (is_recovery || clusters::are_concurrent(backups)) {
            return Err(CommandError::usage(format!(
                "nothing was changed: {} has backups of several clusters. Choose one with --cluster-id:{}",
                self.dir.display(),
                clusters::listing(backups)
            )));
        }
        clusters::note_several(
            backups,
            "The latest is used, unless --cluster-id names another:",
            notes,
        )
    }

    /// Fails if an archived backup may be nearer to --at than the chosen one.
    pub(super) fn check_not_archived(&self, catalog: &Catalog, chosen: &Manifest) -> Result<()> {
        let Some(time) = self.time() else {
            return Ok(());
        };

        let is_nearer = |name: &&String| {
            // Segments cover the time from their base on.
            let began = name.rsplit('+').next().and_then(time_in_name);
            **name > chosen.name && began.is_some_and(|began| time > began)
        };

        match catalog.archived.iter().rfind(is_nearer) {
            Some(name) => Err(CommandError::Stopped(format!(
                "nothing was changed: backup {name} is archived: retrieve its objects, or choose another time"
            ))),
            None => Ok(()),
        }
    }

    /// The options that the keyspaces had. Only --rebuild depends on them.
    pub(super) fn saved_options<'a>(
        &self,
        reader: Reader<'_>,
        sources: &[(&'a str, &Manifest)],
    ) -> Result<BTreeMap<&'a str, KeyspaceOptions>> {
        let mut all = BTreeMap::new();
        for &(name, backup) in sources {
            match backup.options(reader, name) {
                Ok(Some(options)) => _ = all.insert(name, options),
                Ok(None) | Err(_) if !self.rebuild => {}
                Err(error) => return Err(error),
                Ok(None) => {
                    return Err(CommandError::usage(format!(
                        "nothing was changed: backup {} is of an earlier release, and lacks the regions and options of `{name}`: create \
                         the keyspaces yourself, and leave out --rebuild",
                        backup.name
                    )));
                }
            }
        }
        Ok(all)
    }

    /// Returns the backup to restore, and drops the later ones.
    pub(super) fn choose(
        &self,
        store: &dyn Store,
        catalog: &mut Catalog,
        keys: &Selection,
        notes: &mut dyn Write,
    ) -> Result<Manifest> {
        let dir = self.dir.display();
        if self.at.is_none()
            && let Some(problem) = unreadable_newest(catalog)
        {
            return Err(CommandError::Stopped(format!(
                "nothing was changed: {problem}\nbring it back from a copy, or choose an earlier one with --at: see `sterna backup list {dir}`"
            )));
        }
        let backups = &mut catalog.backups;
        if backups.is_empty() {
            return Err(CommandError::Negative(format!(
                "{dir} has no backups: give the directory that `sterna backup` got, and choose one with --at"
            )));
        }

        // A local time, or one with the day and the month swapped, would choose the newest backup, which has the mistake to undo.
        // A date that is further ahead than these can be is a way to ask for the newest.
        let now = clock::wall();
        let soon = Wall(now.0 + PRECISION_MICROS)..Wall(now.0 + YEAR_MICROS);
        if self.time().is_some_and(|time| soon.contains(&time)) {
            return Err(in_the_future(now));
        }

        let mut all = backups.iter().zip(ends(backups));
        let found = all.rposition(|(backup, end)| match &self.at {
            Some(RestorePoint::Backup(name)) => *name == backup.name,
            _ if backup.series.is_some() => false,
            None => true,
            Some(RestorePoint::Time(time)) => {
                // A damaged date in a manifest must not silently lead to an older backup.
                let end = end.parse().ok().map(|Utc(end)| end);
                let end = end.or_else(|| time_in_name(&backup.name));
                end.is_some_and(|end| end <= *time)
            }
        });

        let is_followed = backups.iter().any(|one| one.series.is_some());
        let moments = match found.filter(|_| is_followed && self.backup_name().is_none()) {
            Some(index) => timeline::best(store, backups, index, self.query(keys, notes)?)?,
            None => Vec::new(),
        };
        if let Some(moment) = moments.last().filter(|moment| !moment.gaps.is_empty()) {
            let gaps = moment.gaps.join(", ");
            if self.before.is_some() && !self.allow_gap {
                return Err(CommandError::Negative(format!(
                    "nothing was changed: no follower has saved the time just before that: {gaps}\nto restore what was saved by then, \
                     add --allow-gap"
                )));
            }
            if self.at.is_some() && !self.allow_gap {
                return Err(CommandError::Negative(format!(
                    "nothing was changed: no follower has saved that time: {gaps}\nif it was in the last minute, try again soon. \
                     Otherwise choose a time from `sterna backup list {dir}`, or add --allow-gap"
                )));
            }
            writeln!(notes, "note: {gaps}")?;
        }

        let bases = Vec::from_iter(moments.iter().flat_map(|one| &one.backup.previous));
        let base = backups.iter().rposition(|one| bases.contains(&&one.name));
        backups.truncate(found.max(base).map_or(0, |index| index + 1));
        backups.extend(moments.into_iter().map(|moment| moment.backup));
        backups.last().cloned().ok_or_else(|| {
            let lack = match self.time() {
                Some(time) => format!("had ended by {}", Utc(time)),
                None => "has that name".to_owned(),
            };
            CommandError::Negative(format!("no backup {lack}: see `sterna backup list {dir}`"))
        })
    }

    /// What to look for in the segments of followers.
    fn query(&self, keys: &Selection, notes: &mut dyn Write) -> Result<Query<'_>> {
        let time = self.time();
        let now = clock::wall();
        if time > Some(Wall(now.0 + PRECISION_MICROS)) {
            return Err(in_the_future(now));
        }
        if time.is_none() && (self.missing || self.may_delete(keys)) {
            writeln!(
                notes,
                "note: a follower saves mistakes, too. To undo one, give a time before it with --at, or the time of a flush with --before"
            )?;
        }
        let keyspace = self.only_keyspace(keys);
        Ok(Query { time, keyspace })
    }

    fn backup_name(&self) -> Option<&str> {
        self.at.as_ref()?.name()
    }

    fn time(&self) -> Option<Wall> {
        self.at.as_ref()?.time()
    }

    pub(super) fn only_keyspace(&self, keys: &Selection) -> Option<&str> {
        let default = keys.is_named().then_some(DEFAULT_KEYSPACE);
        self.keyspace.as_deref().or(default)
    }

    /// The names of the keyspaces to restore.
    pub(super) fn keyspaces<'a>(
        &'a self,
        backup: &'a Manifest,
        keys: &Selection,
    ) -> Result<Vec<&'a str>> {
        let mut all = backup
            .keyspaces
            .keys()
            .chain(&backup.missing)
            .map(String::as_str);
        let Some(only) = self.only_keyspace(keys) else {
            return Ok(all.collect());
        };
        if all.any(|name| name == only) {
            return Ok(vec![only]);
        }
        if backup.left_out.contains(only) {
            return Err(CommandError::Negative(format!(
                "backup {} has left out the confined keyspace `{only}`: use the backups that were made in its regions",
                backup.name
            )));
        }
        let reason = format!(
            "backup {} has no keyspace `{only}`: if it was dropped, give a time before that with --at",
            backup.name
        );
        Err(CommandError::Negative(reason))
    }
}
