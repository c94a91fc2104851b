//! Checks that the cluster can take the backup, before a restore deletes or writes any data.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_core::Consistency;
use sterna_placement::{KeyspaceOptions, MergePolicy};
use sterna_transfer::feed::find_keyspace;
use sterna_transfer::sender::{Sender, restore_path};
use sterna_wire::json::{KeyspaceEntry, Limits, Status};

use super::erased::Erased;
use super::selection::Selection;
use super::target::Target;
use super::{Job, RestoreArgs, tables};
use crate::catalog::summary::Summary;
use crate::format::description::{file_entry, is_confined, regions};
use crate::format::manifest::{Manifest, chain};
use crate::format::reader::{Reader, check_records};

/// Requests that are sent at the same time.
const CONCURRENCY: u16 = 64;
/// Records per request.
const BATCH: u16 = 50;
/// The request timeout. It is long, because retries would slow a busy cluster further.
const TIMEOUT: Duration = Duration::from_secs(30);

impl RestoreArgs {
    /// Fails if the cluster lacks a keyspace, and warns if it has one in a region that the backup did not allow, or no longer confines it.
    pub(super) fn check_keyspaces(
        &self,
        status: &Status,
        sources: &[(&str, &Manifest)],
        options: &BTreeMap<&str, KeyspaceOptions>,
        notes: &mut dyn Write,
    ) -> Result<()> {
        let mut missing = String::new();
        for &(source, backup) in sources {
            let name = self.target.as_deref().unwrap_or(source);
            let options = options.get(source);

            if let Ok(found) = find_keyspace(status, name) {
                if let Some(options) = options {
                    note_wider_reach((source, options), found, notes)?;
                }
            } else if let Some(options) = options {
                missing += &file_entry(name, options);
            } else if let Some(entry) = backup.keyspaces.get(source) {
                missing += &format!(
                    "\n[[keyspace]]\nname = \"{name}\"\nmerge = \"{}\"\n",
                    entry.merge
                );
                if let Some(count) = entry.partitions {
                    missing += &format!("partitions = {count}\n");
                }
                if entry.strong {
                    missing += &format!("strong = true\nregions = {:?}\n", status.region_names());
                }
                missing +=
                    "# The backup does not say which regions, limits and time to live it had.\n";
            }
        }

        if missing.is_empty() {
            return Ok(());
        }
        if let Some(target) = &self.target {
            return Err(CommandError::usage(format!(
                "--as needs a keyspace that exists, and the cluster has no `{target}`. Create it with `sterna keyspace create`, or add \
                 these lines to the topology file and run `sterna topology apply FILE`. Then repeat this command:\n{missing}"
            )));
        }
        Err(CommandError::usage(format!(
            "the cluster lacks keyspaces. If it is new, add --rebuild, which brings back all keyspaces and the tokens. Otherwise create \
             them with `sterna keyspace create`, or add these lines to its topology file and run `sterna topology apply FILE`. Then \
             repeat this command:\n{missing}"
        )))
    }

    /// Plans a job for each keyspace in `sources`, which pairs it with its last backup.
    pub(super) fn jobs<'a>(
        &self,
        client: &'a Client,
        status: &'a Status,
        backups: &'a [Manifest],
        sources: &[(&'a str, &'a Manifest)],
        keys: &'a Selection,
    ) -> Result<Vec<Job<'a>>> {
        let mut jobs = Vec::new();
        for &(source, backup) in sources {
            let chain = chain(backups, backup, source).map_err(CommandError::Stopped)?;
            let merge = chain.last().map_or("", |(_, entry)| &entry.merge);
            if self.keys.database.is_some() && MergePolicy::parse(merge) != Some(MergePolicy::Redis)
            {
                return Err(CommandError::usage(format!(
                    "--database is for keyspaces of Redis clients, and `{source}` is none: choose one with -k, such as -k redis"
                )));
            }
            if self.missing && MergePolicy::parse(merge) != Some(MergePolicy::Redis) {
                return Err(CommandError::usage(format!(
                    "--missing is for keyspaces of Redis clients, and `{source}` is none: choose one with -k, such as -k redis. For a \
                     deleted table, give its time with --before"
                )));
            }
            let name = self.target.as_deref().unwrap_or(source);
            let found = find_keyspace(status, name)?;

            // Only their names tell two policies of a later release apart.
            if found.merge != merge {
                return Err(CommandError::usage(format!(
                    "keyspace `{name}` merges by \"{}\", and the data of `{source}` needs \"{merge}\": restore it to another \
                     keyspace, with --keyspace {source} --as NAME",
                    found.merge
                )));
            }
            let target = Target::new(client, status, found, self.patience)?;
            let sender = Sender {
                client: target.client.clone().with_timeout(Some(TIMEOUT)),
                path: restore_path(found),
                batch: BATCH,
                concurrency: CONCURRENCY,
                patience: self.patience,
            };
            jobs.push(Job {
                source,
                target,
                keys,
                chain,
                sender,
                new_name: self.as_table.clone().map(Bytes::from),
                erased: Erased::default(),
            });
        }
        // Tables depend on other regions, which must not hold up the other keyspaces.
        jobs.sort_by_key(|job| job.target.has_tables());
        Ok(jobs)
    }

    /// Checks the saved data of all jobs, and returns a summary for each.
    pub(super) fn check_data(
        &self,
        reader: Reader<'_>,
        jobs: &[Job<'_>],
        limits: Limits,
        bar: &ProgressBar,
    ) -> Result<Vec<Summary>> {
        let summaries = jobs.iter().map(|job| Self::check(reader, job, limits, bar));
        let summaries = summaries.collect::<Result<Vec<_>, _>>()?;

        if self.as_table.is_some() {
            for (job, summary) in jobs.iter().zip(&summaries) {
                tables::check_renamable(&job.target, &summary.tables)?;
            }
        }
        Ok(summaries)
    }

    /// Checks that the regions that get the writes have room, and have received what the restore must delete.
    pub(super) async fn check_regions(&self, jobs: &[Job<'_>]) -> Result<()> {
        // A status lists all keyspaces, so one for each of them would take quadratic time.
        let mut checked = BTreeSet::new();
        for Job { target, .. } in jobs {
            if checked.insert((&target.region, target.keyspace.replication)) {
                target.check_disks().await?;
            }
            if self.consistency == Consistency::AllRegions {
                target.catch_up().await?;
            }
        }
        Ok(())
    }

    /// Reads all files of a keyspace, and compares what they have with the limits of the cluster.
    fn check(
        reader: Reader<'_>,
        job: &Job<'_>,
        limits: Limits,
        bar: &ProgressBar,
    ) -> Result<Summary> {
        let mut summary = Summary::default();
        for (folder, entry) in &job.chain {
            let is_full = entry.is_full();
            let checked = check_records(reader, folder, entry, bar, |record| {
                if job.keys.contains(&record) {
                    summary.add(&record, is_full);
                    summary.erased += u64::from(job.is_erased(&record));
                }
            });
            // The errors of segments name their files.
            let folder = if entry.track.is_some() { "" } else { folder };
            checked.map_err(reader.store.error("read", folder))?;
        }

        // Redis clients may have fields and members as long as values.
        let is_like_value = job.target.merge == Some(MergePolicy::Redis)
            && summary.name_bytes > limits.key_bytes_max;
        let (key_bytes, value_bytes) = if is_like_value {
            (
                summary.key_bytes,
                summary.value_bytes.max(summary.name_bytes),
            )
        } else {
            (
                summary.key_bytes.max(summary.name_bytes),
                summary.value_bytes,
            )
        };
        let limit = sterna_core::Limits::STRONG_WRITE_BYTES_MAX;
        if job.target.keyspace.strong && value_bytes > limit {
            return Err(CommandError::usage(format!(
                "nothing was changed: the backup has a value of {value_bytes} bytes, and the strong keyspace `{}` takes at most \
                 {limit}: restore to an ordinary keyspace, or make a backup without such values",
                job.target.keyspace.name
            )));
        }
        for (name, found, limit) in [
            ("key_bytes_max", key_bytes, limits.key_bytes_max),
            ("value_bytes_max", value_bytes, limits.value_bytes_max),
        ] {
            if found > limit {
                return Err(CommandError::usage(format!(
                    "`{}` has {found} bytes where the cluster takes {limit}: set `{name} = {found}` in `[limits]` of its topology \
                     file, apply it, and restart the nodes",
                    job.target.keyspace.name
                )));
            }
        }
        Ok(summary)
    }
}

/// Says so if the data of a saved keyspace can get further in `target` than its options allowed.
pub(super) fn note_wider_reach(
    (source, options): (&str, &KeyspaceOptions),
    target: &KeyspaceEntry,
    notes: &mut dyn Write,
) -> Result<()> {
    let (name, was_confined) = (&target.name, is_confined(options));

    if let Some(allowed) = regions(options)
        && target
            .regions
            .iter()
            .any(|it| !allowed.contains(&it.as_str()))
    {
        writeln!(
            notes,
            "note: `{source}` was {} to {}, and `{name}` is stored in {}",
            if was_confined {
                "confined"
            } else {
                "restricted"
            },
            allowed.join(", "),
            target.regions.join(", ")
        )?;
    }
    if was_confined && !target.confined {
        writeln!(
            notes,
            "note: `{source}` was confined, and `{name}` is not, so its data can be seen from other regions"
        )?;
    }
    Ok(())
}
