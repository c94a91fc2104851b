//! The flushes and deleted tables that the backups can undo. Several backups may have seen each of them.

use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, Write};

use sterna_core::Wall;
use sterna_placement::ALL_REGIONS;
use sterna_wire::Utc;
use sterna_wire::feed::DeletionScope;

use crate::format::manifest::Manifest;
use crate::format::sighting::Sighting;
use crate::format::time::time_of;

/// A flush or a deleted table, with what all backups know of it.
#[derive(Debug)]
pub(crate) struct Deletion {
    pub(crate) keyspace: String,
    /// The first sighting, with the end and the keys of the most complete one.
    pub(crate) sighting: Sighting,
}

/// The deletions that these backups can undo, the oldest first.
pub(crate) fn undoable(backups: &[Manifest]) -> Vec<Deletion> {
    let mut deletions = Vec::new();
    for (keyspace, entry) in backups.iter().flat_map(|backup| &backup.keyspaces) {
        let seen = entry.bulk_deletions.iter().map(|sighting| Deletion {
            keyspace: keyspace.clone(),
            sighting: sighting.clone(),
        });
        // A backup has each command once. If two overlap, no time lies between them, so they can only be undone together.
        deletions.extend(join_overlapping(seen.collect(), Sighting::add_command));
    }

    // The feed reports old deletions again, and several followers may run. Sightings of the same command overlap in time.
    let mut deletions = join_overlapping(deletions, Sighting::merge);
    deletions.retain(|it| it.sighting.has_deleted());

    // Once a region has been removed, the feed reports its deletions without its name. The first sighting has the right one.
    deletions.sort_by(|a, b| (a.identity(), a.sighting.seen).cmp(&(b.identity(), b.sighting.seen)));
    deletions.dedup_by(|later, first| later.identity() == first.identity());

    // Of the backups that have seen a deleted table, only some may be readable with the secret at hand.
    let named = deletions.iter().filter(|it| it.sighting.table().is_some());
    let named = named.filter(|it| !it.sighting.is_redacted());
    let named = BTreeSet::from_iter(named.map(|it| (it.keyspace.clone(), it.sighting.began)));
    deletions.retain(|Deletion { keyspace, sighting }| {
        !sighting.is_redacted() || !named.contains(&(keyspace.clone(), sighting.began))
    });

    let oldest = backups.iter().map(|one| time_of(&one.ended)).min();
    deletions.retain(|it| oldest.is_some_and(|oldest| oldest <= it.sighting.before));
    deletions
}

/// Makes one deletion of those that have the same keyspace, scope and region, and overlap in time.
fn join_overlapping(mut all: Vec<Deletion>, join: fn(&mut Sighting, &Sighting)) -> Vec<Deletion> {
    all.sort_by_cached_key(|Deletion { keyspace, sighting }| {
        let kind = (sighting.scope.clone(), sighting.region.clone());
        (keyspace.clone(), kind, sighting.began)
    });

    let mut joined: Vec<Deletion> = Vec::new();
    for next in all {
        match joined.last_mut() {
            Some(last)
                if last.keyspace == next.keyspace && last.sighting.overlaps(&next.sighting) =>
            {
                join(&mut last.sighting, &next.sighting);
            }
            Some(_) | None => joined.push(next),
        }
    }
    joined
}

/// Lists the deletions. They are notes, because scripts parse the output of `backup list`.
pub(crate) fn note_all(backups: &[Manifest], notes: &mut dyn Write) -> io::Result<()> {
    let deletions = undoable(backups);
    for deletion in &deletions {
        writeln!(notes, "note: {deletion}")?;
    }
    if !deletions.is_empty() {
        writeln!(
            notes,
            "note: to undo one and keep later writes, type `sterna restore DIR --before TIME --missing`"
        )?;
    }
    Ok(())
}

impl Deletion {
    /// What `restore --before` can tell deletions apart by. It sorts them by their time.
    fn identity(&self) -> (Wall, &str, &DeletionScope) {
        (self.sighting.began, &self.keyspace, &self.sighting.scope)
    }
}

impl fmt::Display for Deletion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { keyspace, sighting } = self;
        let Sighting { region, keys, .. } = sighting;

        // A strong keyspace does not log the client's region.
        let place = if region == ALL_REGIONS {
            String::new()
        } else {
            format!(" in {region}")
        };

        write!(f, "at {}, ", Utc(sighting.began))?;
        match &sighting.scope {
            DeletionScope::AllDatabases => {
                write!(f, "FLUSHALL{place} deleted {keys} keys of `{keyspace}`")
            }
            DeletionScope::Database { database } => write!(
                f,
                "FLUSHDB{place} deleted {keys} keys in database {database} of `{keyspace}`"
            ),
            DeletionScope::Table { .. } if sighting.is_redacted() => write!(
                f,
                "DeleteTable deleted a table of `{keyspace}`, whose name needs --identity"
            ),
            DeletionScope::Table { table } => {
                write!(f, "DeleteTable deleted the table `{table}` of `{keyspace}`")
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use sterna_wire::feed::BulkDeletion;

    use super::*;
    use crate::format::manifest::Keyspace;
    use crate::format::sighting::tests::flush;
    use crate::format::sighting::{Arrival, record, wall};

    /// A backup that has read these parts when it ended.
    fn backup(ended_ms: u64, parts: &[BulkDeletion]) -> Manifest {
        let arrival = Arrival {
            at: wall(ended_ms),
            follower: None,
        };
        let mut entry = Keyspace::default();
        record(&mut entry.bulk_deletions, parts, arrival);

        let time = Utc(arrival.at).to_string();
        let manifest = json!({
            "format": 1, "cluster": "test", "release": "0.6.0", "began": time, "ended": time, "keyspaces": {"redis": entry},
        });
        serde_json::from_value(manifest).unwrap()
    }

    /// The region, the time to restore in milliseconds, and the keys of each deletion that these backups and an earlier one can undo.
    fn listed(backups: &[Manifest]) -> Vec<String> {
        let backups = [&[backup(1_000, &[])], backups].concat();
        let all = undoable(&backups).into_iter().map(|it| it.sighting);
        all.map(|it| format!("{} {} {}", it.region, it.before.0 / 1000, it.keys))
            .collect()
    }

    #[test]
    fn flushes_that_overlap_are_listed_as_one_with_the_keys_of_both() {
        for keys in [0, 7] {
            let parts = [
                flush(0, (5_000, 5_380), 30_000),
                flush(0, (5_381, 5_381), keys),
                flush(1, (5_000, 5_400), 30_000),
                flush(1, (5_401, 5_401), 0),
            ];
            let backups = [backup(6_000, &parts), backup(7_000, &parts)];

            let wanted = [format!("eu 5000 {}", 60_000 + keys)];
            assert_eq!(listed(&backups[..1]), wanted);
            assert_eq!(listed(&backups), wanted);
        }
    }

    #[test]
    fn of_several_backups_the_most_complete_one_gives_the_keys() {
        let whole = |partition| flush(partition, (5_000, 5_400), 30);
        let halfway = backup(5_200, &[flush(0, (5_000, 5_100), 10)]);
        let finished = backup(6_000, &[whole(0)]);
        let grown = backup(7_000, &[whole(0), whole(1)]);
        let only_an_empty_partition = backup(7_000, &[flush(1, (5_300, 5_500), 0)]);

        for (case, backups) in [
            ("halfway", [halfway, finished.clone()]),
            ("grown", [grown, finished.clone()]),
            ("a late partition", [finished, only_an_empty_partition]),
        ] {
            assert_eq!(listed(&backups), ["eu 5000 30"], "{case}");
        }
    }

    #[test]
    fn a_flush_of_a_removed_region_is_listed_once_under_its_name() {
        let by = |region: &str| BulkDeletion {
            region: region.to_owned(),
            ..flush(0, (5_000, 5_400), 30)
        };
        // The names sort before and after the one that the feed gives to a removed region.
        for region in ["eu", "us"] {
            let backups = [
                backup(6_000, &[by(region)]),
                backup(7_000, &[by("unknown")]),
            ];
            assert_eq!(listed(&backups), [format!("{region} 5000 30")]);
        }
    }

    #[test]
    fn a_flush_is_not_listed_if_it_was_empty_or_no_backup_is_older() {
        let parts = [
            flush(0, (500, 500), 1),
            flush(0, (2_000, 2_000), 0),
            flush(0, (3_000, 3_000), 2),
        ];
        assert_eq!(listed(&[backup(6_000, &parts)]), ["eu 3000 2"]);
    }
}
