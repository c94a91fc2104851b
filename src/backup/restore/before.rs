//! `restore --before`: turns a flush or a deleted table into the time, the keyspace and the keys of an ordinary restore.

use std::io::Write;

use sterna_command::{CommandError, Result};
use sterna_core::Wall;
use sterna_wire::Utc;
use sterna_wire::feed::DeletionScope;

use super::RestoreArgs;
use super::comparisons::Comparisons;
use super::point::{self, RestorePoint};
use super::selection::Selection;
use crate::catalog::deletions::Deletion;
use crate::format::comparison::Verdict;
use crate::format::manifest::Manifest;
use crate::format::reader::Reader;
use crate::format::sighting::Sighting;
use crate::format::time::time_of;

/// Parses the value of `--before`. The error is advice for the user.
pub(super) fn parse(text: &str) -> Result<Wall, String> {
    match point::parse(text)? {
        RestorePoint::Time(time) => Ok(time),
        RestorePoint::Backup(_) => {
            Err("give the time of a flush or a deleted table: see `sterna backup list`".to_owned())
        }
    }
}

impl RestoreArgs {
    /// The arguments and the keys of the restore that undoes a deletion.
    pub(super) fn undoing(
        &self,
        deletion: &Deletion,
        notes: &mut dyn Write,
    ) -> Result<(Self, Selection)> {
        let Deletion { keyspace, sighting } = deletion;
        writeln!(notes, "note: going back to just before this: {deletion}")?;

        let mut args = Self {
            at: Some(RestorePoint::Time(sighting.before)),
            keyspace: Some(keyspace.clone()),
            is_keyspace_implied: self.keyspace.is_none(),
            ..self.clone()
        };
        if let Some(table) = sighting.table() {
            // Under a name that is given, a restore replaces no table without --replace. That is all that --missing asks for.
            args.as_table.get_or_insert_with(|| table.to_owned());
            args.missing = false;
        }

        let named = self.keys_for(sighting)?;
        if matches!(named, Selection::All) {
            args.flushed_keys = Some(sighting.keys);
        }

        let keys = match (&sighting.scope, named) {
            (DeletionScope::Table { table }, _) => Selection::Keys(0, vec![table.clone().into()]),
            (DeletionScope::Database { database }, Selection::All) => {
                Selection::Database(*database)
            }
            (DeletionScope::AllDatabases | DeletionScope::Database { .. }, keys) => keys,
        };
        Ok((args, keys))
    }

    /// The only deletion at a time that concerns the keyspace and the keys which the user has named.
    pub(super) fn find_deletion<'a>(
        &self,
        time: Wall,
        deletions: &'a [Deletion],
    ) -> Result<&'a Deletion> {
        let mut found = Vec::new();
        for deletion in deletions.iter().filter(|it| it.sighting.happened_at(time)) {
            let is_in_keyspace = self.keyspace.iter().all(|it| *it == deletion.keyspace);
            if is_in_keyspace && concerns(&deletion.sighting, &self.keys_for(&deletion.sighting)?) {
                found.push(deletion);
            }
        }
        if found.iter().any(|it| it.sighting.began == time) {
            found.retain(|it| it.sighting.began == time);
        }

        match found[..] {
            [only] => Ok(only),
            [] => Err(CommandError::Negative(format!(
                "nothing was changed: the backups can undo no such flush or deleted table at {}\nif it was in the last minute, try \
                 again soon. If no follower runs, first make a backup. If this folder is a copy, copy it again. Otherwise choose a time from \
                 `sterna backup list {}`, or use --at. A flush that has deleted nothing is not listed",
                Utc(time),
                self.dir.display()
            ))),
            _ => {
                let lines = Vec::from_iter(found.iter().map(ToString::to_string));
                Err(CommandError::usage(format!(
                    "nothing was changed: there were several deletions at that time. Give the exact time of one, or choose it with -k \
                     or --key:\n{}",
                    lines.join("\n")
                )))
            }
        }
    }

    /// The keys that the user has named. By default, they are in the database that was flushed.
    fn keys_for(&self, sighting: &Sighting) -> Result<Selection> {
        self.keys.selection(match sighting.scope {
            DeletionScope::Database { database } => database,
            DeletionScope::AllDatabases | DeletionScope::Table { .. } => 0,
        })
    }
}

/// Fails if the name of a deleted table is only in backups whose secret is missing.
pub(super) fn check_name_is_known(
    reader: Reader<'_>,
    deletion: &Deletion,
    backups: &[Manifest],
) -> Result<()> {
    if !deletion.sighting.is_redacted() {
        return Ok(());
    }

    let has_seen_it = |backup: &&Manifest| {
        let entry = backup.keyspaces.get(&deletion.keyspace);
        let mut sightings = entry.into_iter().flat_map(|it| &it.bulk_deletions);
        sightings.any(|it| it.is_redacted() && it.began == deletion.sighting.began)
    };
    let mut witnesses = backups.iter().filter(has_seen_it);
    witnesses.try_for_each(|backup| reader.check_secret(backup))
}

/// Warns of each deletion that was under way when the restored state was saved. Logs have the times of replies, which lie there.
pub(super) fn note_deletions_under_way(
    deletions: &[Deletion],
    sources: &[(&str, &Manifest)],
    keys: &Selection,
    notes: &mut dyn Write,
) -> Result<()> {
    for deletion @ Deletion { keyspace, sighting } in deletions {
        let is_restored_within = sources.iter().any(|(name, source)| {
            name == keyspace && sighting.is_under_way_at(time_of(&source.ended))
        });
        if is_restored_within && concerns(sighting, keys) {
            writeln!(
                notes,
                "warning: the restored state is from during or just after a deletion, so it may lack what that has deleted: {deletion}\n\
                 to undo that, restore with --before {} instead",
                Utc(sighting.began)
            )?;
        }
    }
    Ok(())
}

/// Names the latest deletion of the selected keys. The newest state is from after it, so --missing alone brings none of them back.
pub(super) fn note_latest_deletion(
    deletions: &[Deletion],
    sources: &[(&str, &Manifest)],
    keys: &Selection,
    notes: &mut dyn Write,
) -> Result<()> {
    let latest = deletions.iter().rfind(|Deletion { keyspace, sighting }| {
        sources.iter().any(|(name, _)| name == keyspace) && concerns(sighting, keys)
    });
    if let Some(deletion) = latest {
        writeln!(
            notes,
            "note: the newest state is from after this: {deletion}\nto undo that, add --before {}",
            Utc(deletion.sighting.began)
        )?;
    }
    Ok(())
}

/// Says which writes before a deletion the state in `source` lacks, as a reason for the report.
pub(super) fn lost_writes(
    verdict: Verdict,
    comparisons: &Comparisons,
    source: &Manifest,
    notes: &mut dyn Write,
) -> Result<Option<String>> {
    let last_saved = if source.series.is_some() {
        "that the follower had not read by then".to_owned()
    } else {
        format!("after backup {}", source.name)
    };

    Ok(match verdict {
        Verdict::Complete => None,
        Verdict::NotLogged if comparisons.is_empty() => {
            writeln!(
                notes,
                "note: writes {last_saved} are not restored. The backups cannot tell whether there were any, because an earlier release \
                 or cluster version has made them"
            )?;
            None
        }
        Verdict::NotLogged => Some(format!(
            "perhaps writes {last_saved}: the cluster could not tell, because it was upgraded or resharded after the deletion, or had \
             lost the region that made it"
        )),
        Verdict::Unconfirmed => Some(format!(
            "perhaps writes {last_saved}: the deletion had not ended in all partitions and regions, or the cluster did not answer. If it \
             was in the last minute, repeat the command soon"
        )),
        Verdict::LacksWritesDuring => {
            Some("what clients wrote while the flush ran, which it has deleted too".to_owned())
        }
        Verdict::LacksWritesBefore => Some(format!(
            "the last changes before the deletion, which no backup has: those {last_saved}"
        )),
    })
}

/// Whether a command may have deleted some of the selected keys.
fn concerns(sighting: &Sighting, keys: &Selection) -> bool {
    match &sighting.scope {
        DeletionScope::AllDatabases => true,
        DeletionScope::Database { database } => keys.database().is_none_or(|it| it == *database),
        DeletionScope::Table { table } => {
            sighting.is_redacted() || keys.has_key(0, table.as_bytes())
        }
    }
}
