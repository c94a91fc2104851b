//! `sterna restore`: writes the data of a backup to a cluster.
//!
//! It chooses a backup (`choose.rs`), checks that the cluster can take it (`check.rs`), and only then changes data (`write.rs`).

mod before;
mod check;
mod choose;
mod comparisons;
mod deleting;
mod erased;
mod fill;
mod missing;
mod point;
mod rebuild;
mod revocations;
pub(crate) mod selection;
mod tables;
mod target;
mod tokens;
mod write;

use std::io::Write;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use sterna_client::Client;
use sterna_command::options::{NodeArgs, duration};
use sterna_command::{CommandError, Exit, Result, RunningCommand};
use sterna_core::{Consistency, Wall};
use sterna_transfer::feed::find_keyspace;
use sterna_transfer::sender::Sender;
use sterna_wire::json::Status;
use tokio::time::Instant;

use crate::catalog::deletions::{self, Deletion};
use crate::catalog::left_out::print_left_out;
use crate::catalog::{Catalog, add_missed_ids, load, timeline};
use crate::format::comparison::Verdict;
use crate::format::description::{Description, is_confined};
use crate::format::encryption::IdentityArgs;
use crate::format::manifest::Keyspace;
use crate::format::reader::Reader;
use crate::store::open;
use comparisons::Comparisons;
use erased::{AllErasures, Erased};
use point::RestorePoint;
use rebuild::{Rebuild, region_pair};
use selection::{Selection, SelectionArgs};
use target::Target;

/// How many errors the report names.
const PRINTED_MAX: usize = 20;

/// Write the data of a backup to a cluster.
///
/// The cluster may have other regions, nodes and partitions than before. Its keyspaces must exist, with the same `merge` policy,
/// and be empty. The whole backup is checked before anything is written.
///
/// With --rebuild, an administrator also brings back the keyspaces with all their options, the tokens, and the revocations
/// of certificates.
///
/// With --key or --prefix, only these keys are made as they were, and all others stay as they are. In a keyspace for tables, they
/// select whole tables by name. If the backup has none of the keys, or lacks one of the tables, only --replace deletes them.
///
/// To undo a flush or a `DeleteTable`, give its time with --before. With --missing, what clients have written since then stays.
/// If some writes from before it cannot be restored, the exit code is 1.
///
/// Tables are filled unseen, and then each replaces the present one at once. Until then, clients use the present tables.
///
/// An empty keyspace does not wait for a region that is cut off, which gets the data later.
///
/// What was erased with `sterna erase` is left out, whichever time is restored.
///
/// An encrypted backup needs --identity.
///
/// A token needs `read` and `write`, and must have no prefix.
///
/// The command ends when all regions have the data. If one lacks it, it is named, and the exit code is 1. If a restore was
/// interrupted, repeat it: for whole keyspaces, with --replace.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna restore /backups
  sterna restore /backups --at 2026-11-23T09:30
  sterna restore /backups --identity secret.txt               an encrypted backup
  sterna restore s3://bucket/shop --print-topology            to set up new nodes
  sterna restore s3://bucket/shop --rebuild                   keyspaces, data and tokens
  sterna restore /backups --keyspace users --key user:1       undo a mistake
  sterna restore /backups --before TIME --missing             undo a flush or a DeleteTable
  sterna restore /backups --keyspace redis --prefix app:      of a Redis client
  sterna restore /backups -k shop --key cart --as-table old   beside the present table
  sterna restore /backups --keyspace users --as users-old     beside the present data
  sterna restore /backups --keyspace users --replace          instead of the present data")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct RestoreArgs {
    /// The directory or URL of the backups
    dir: PathBuf,
    /// Go back to this time, in UTC or with an offset such as +01:00, or to the backup with this name. Timestamps from logs and
    /// seconds since 1970 work, too. Without `backup --follow`, a time chooses the last backup that ended before it [default: the newest]
    #[arg(long, value_parser = point::parse, group = "when", value_name = "TIME")]
    at: Option<RestorePoint>,
    /// Go back to just before the flush or `DeleteTable` at this time, from `sterna backup list`, the console or the audit log. Only the
    /// keyspace, database or table that it has deleted is restored
    #[arg(long, value_parser = before::parse, group = "when", conflicts_with_all = ["rebuild", "print_topology"], value_name = "TIME")]
    before: Option<Wall>,
    /// If the follower has a gap at that time, restore what it had saved by then
    #[arg(long, requires = "when")]
    allow_gap: bool,
    /// Restore only this keyspace [default: all; with --key or --prefix, `default`]
    #[arg(long, short = 'k', value_name = "NAME")]
    keyspace: Option<String>,
    /// Whether --before has set `keyspace`. Only one that the user has named allows --replace for a restore that does nothing but delete.
    #[arg(skip)]
    is_keyspace_implied: bool,
    /// If --before undoes a whole flush: how many keys that has deleted.
    #[arg(skip)]
    flushed_keys: Option<u64>,
    /// Write it to this keyspace, which must exist
    #[arg(long = "as", requires = "keyspace", value_name = "NAME")]
    target: Option<String>,
    /// Give the table that --key selects this name, and leave the present one as it is. If that name is taken, --replace is needed
    #[arg(long, requires_all = ["keyspace", "key"], conflicts_with = "prefix", value_name = "NAME")]
    as_table: Option<String>,
    #[command(flatten)]
    keys: SelectionArgs,
    /// First delete everything that the keyspaces have. With --key or --prefix, delete these keys or tables even if the backup lacks them
    #[arg(long)]
    replace: bool,
    /// Restore only the keys that do not exist now, and delete or change nothing. For keyspaces of Redis clients, and with --before also
    /// for a table
    #[arg(long, conflicts_with_all = ["replace", "rebuild", "print_topology"])]
    missing: bool,
    /// In an empty cluster, first create the keyspaces as they were, and at the end the tokens and revocations. A keyspace that was
    /// restricted to some regions gets no others, and one that is confined now stays so
    #[arg(long, conflicts_with_all = ["keyspace", "some"])]
    rebuild: bool,
    /// Allow region NEW to have the keyspaces that were restricted to region OLD. May be repeated
    #[arg(long, requires = "rebuild", value_parser = region_pair, value_delimiter = ',', value_name = "OLD=NEW")]
    map_region: Vec<(String, String)>,
    /// Only print the newest topology file that the backups have. This needs no cluster
    #[arg(long, conflicts_with_all = ["rebuild", "replace", "at", "keyspace", "some"])]
    print_topology: bool,
    /// If several clusters have used this path, take the backups of this one: see `sterna backup list` [default: the cluster's own]
    #[arg(long, value_name = "ID")]
    cluster_id: Option<String>,
    /// With `regional`, restore although another region cannot be reached. What only that region has is not deleted
    #[arg(long, default_value = "all_regions", value_name = "LEVEL")]
    consistency: Consistency,
    /// Give up if the cluster accepts nothing for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    identities: IdentityArgs,
    #[command(flatten)]
    node: NodeArgs,
}

/// What a restore has learned about the cluster and its backups, before it chooses one.
struct Found {
    client: Client,
    status: Status,
    catalog: Catalog,
    deletions: Vec<Deletion>,
    /// With --before: what the backups know about the last writes before the deletion.
    comparisons: Option<Comparisons>,
    erasures: AllErasures,
    /// When it had read the catalog.
    start: Instant,
}

/// A keyspace to restore.
struct Job<'a> {
    /// Its name in the backup.
    source: &'a str,
    target: Target<'a>,
    keys: &'a Selection,
    /// The backup folders with the keyspace's records, the oldest first.
    chain: Vec<(&'a str, &'a Keyspace)>,
    sender: Sender,
    /// The name that the only selected table gets instead of its own.
    new_name: Option<Bytes>,
    erased: Erased,
}

impl RestoreArgs {
    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    /// Whether the user has allowed to delete what the backup lacks, by `--replace` or by naming keys.
    fn may_delete(&self, keys: &Selection) -> bool {
        self.replace || keys.is_named() && !self.missing
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let (store, identities) = (&*open(&self.dir)?, &self.identities.load()?);
        let reader = Reader { store, identities };
        if self.print_topology {
            return self.print_topology(reader, out, notes);
        }

        let (client, keys) = (self.node.regional_client()?, self.keys.selection(0)?);
        if self.as_table.is_some()
            && !matches!(&keys, Selection::Keys(_, names) if names.len() == 1)
        {
            return Err(CommandError::usage(
                "--as-table names one table: give --key only once",
            ));
        }
        let (status, mut own) = Description::fetch(&client).await?;
        let (mut catalog, start) = (load(reader, notes)?, Instant::now());
        add_missed_ids(&mut catalog.backups, Some(&mut own));
        self.choose_cluster(&mut catalog, own.cluster_id.as_deref(), notes)?;

        let deletions = deletions::undoable(&catalog.backups);
        let mut comparisons = None;
        let (args, keys) = match self.before {
            Some(time) => {
                let deletion = self.find_deletion(time, &deletions)?;
                before::check_name_is_known(reader, deletion, &catalog.backups)?;
                comparisons = Some(Comparisons::of(deletion, &catalog.backups));
                self.undoing(deletion, notes)?
            }
            None => (self.clone(), keys),
        };
        let erasures = AllErasures::fetch(store, &client, (&status, own), self.patience).await?;
        let found = Found {
            client,
            status,
            catalog,
            deletions,
            comparisons,
            erasures,
            start,
        };
        Box::pin(args.restore(reader, found, keys, out, notes)).await
    }

    async fn restore(
        &self,
        reader: Reader<'_>,
        Found {
            client,
            mut status,
            mut catalog,
            deletions,
            comparisons,
            mut erasures,
            start,
        }: Found,
        keys: Selection,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        self.check_losses(&catalog)?;
        let access = if self.rebuild {
            let tokens = tokens::newest(reader, &catalog.backups, notes)?;
            Some((
                tokens,
                revocations::newest(reader, &catalog.backups, notes)?,
            ))
        } else {
            None
        };

        let newest = catalog.backups.last().cloned();
        let backup = &self.choose(reader.store, &mut catalog, &keys, notes)?;
        self.check_not_archived(&catalog, backup)?;
        let mut backups = catalog.backups;
        for name in self.keyspaces(backup, &keys)? {
            if !backup.keyspaces.contains_key(name) {
                timeline::end_at_restore_point(reader.store, &mut backups, name)?;
            }
        }

        let (mut sources, mut errors) = (Vec::new(), Vec::new());
        for name in self.keyspaces(backup, &keys)? {
            match backups.iter().rfind(|one| one.keyspaces.contains_key(name)) {
                Some(source) => sources.push((name, source)),
                None => errors.push(format!("keyspace {name}: no backup up to this one has it")),
            }
        }
        for (_, source) in &sources {
            reader.check_secret(source)?;
        }
        for (name, source) in sources
            .iter()
            .filter(|(_, source)| source.name != backup.name)
        {
            writeln!(
                notes,
                "note: the backup lacks `{name}`, so that comes from backup {}",
                source.name
            )?;
            // A follower also lacks a keyspace that another follower has read later, and then nothing is missing.
            let is_gap = source.series.is_none() && !self.allow_gap;
            if backup.series.is_none() || is_gap {
                errors.push(format!(
                    "keyspace {name}: its writes after {}",
                    source.ended
                ));
            }
        }

        if backup.description.hides_keyspaces && self.only_keyspace(&keys).is_none() {
            errors.push("the keyspaces that the access token of the follower lacked".to_owned());
        }

        before::note_deletions_under_way(&deletions, &sources, &keys, notes)?;
        let mut last_writes = None;
        let mut flushed_keys = self.flushed_keys;
        if let Some((comparisons, (name, source))) = comparisons.as_ref().zip(sources.first()) {
            let (verdict, track) = comparisons.judge(source, name);
            errors.extend(before::lost_writes(verdict, comparisons, source, notes)?);
            last_writes = track;
            flushed_keys = flushed_keys.filter(|_| verdict != Verdict::Complete);
        } else if self.missing && self.at.is_none() {
            before::note_latest_deletion(&deletions, &sources, &keys, notes)?;
        }

        let mut erased = self.erased(reader.store, &erasures, &sources, &keys)?;
        let has_all_erasures = match &newest {
            Some(newest) => erasures.note_lost(newest, &sources, notes)?,
            None => true,
        };

        let options = self.saved_options(reader, &sources)?;
        if self.rebuild {
            let rebuild = Rebuild {
                client: &client,
                status: &status,
                region_map: &self.map_region,
                may_replace: self.replace,
                patience: self.patience,
            };
            Box::pin(rebuild.run(&options, out, notes)).await?;
            status = client.status().await?;

            // --map-region may have moved a confined keyspace.
            for (name, saved) in options.iter().filter(|(_, it)| is_confined(it)) {
                check::note_wider_reach((name, saved), find_keyspace(&status, name)?, notes)?;
            }
        } else {
            self.check_keyspaces(&status, &sources, &options, notes)?;
        }

        let mut jobs = self.jobs(&client, &status, &backups, &sources, &keys)?;
        for job in &mut jobs {
            job.erased = erased.remove(job.source).unwrap_or_default();
            job.chain.extend(last_writes.map(|track| ("", track)));
            job.target.check_token().await?;
        }
        let bytes = jobs
            .iter()
            .flat_map(|job| &job.chain)
            .map(|(_, entry)| entry.bytes);
        // Everything is read twice.
        let bar = ProgressBar::new(2 * bytes.sum::<u64>());
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {percent} %") {
            bar.set_style(style);
        }

        let summaries = self.check_data(reader, &jobs, status.limits, &bar)?;
        for checked in jobs.iter().zip(&summaries) {
            self.check_not_only_deleting(reader, backup, checked, notes)
                .await?;
        }
        self.check_regions(&jobs).await?;

        if !self.missing {
            self.make_all_empty(&jobs, &summaries).await?;
        }
        for (job, summary) in jobs.iter().zip(&summaries) {
            errors.extend(if self.missing {
                job.write_missing(reader, summary, flushed_keys, &bar, out)
                    .await?
            } else {
                self.write_keyspace(reader, job, summary, &bar, out, notes)
                    .await?
            });
        }
        bar.finish_and_clear();

        // Tokens come last, so that no application sees a part of the data.
        if let Some((tokens, revoked)) = access {
            let refused = tokens::restore(&client, &status, tokens, self.patience, out).await?;
            errors.extend(refused);

            // The report has only the first errors, and must not hide that a revoked certificate works.
            let refused = revocations::restore(&client, revoked, self.patience, out).await?;
            errors.splice(..0, refused);
        }
        let has_all_keyspaces = self.only_keyspace(&keys).is_some() || backup.left_out.is_empty();
        if !has_all_keyspaces {
            print_left_out(backup, out)?;
        }
        for reason in errors.iter().take(PRINTED_MAX) {
            writeln!(out, "  not restored: {reason}")?;
        }
        let is_everywhere = self.await_regions(&jobs, out).await?;
        let mut keeps_erasures = erasures.check_none_is_undone(reader, &jobs, out).await?;
        for job in &jobs {
            keeps_erasures &= job.check_none_is_in_doubt(reader, out)?;
        }
        let (count, seconds) = (errors.len(), start.elapsed().as_secs_f64());
        writeln!(
            out,
            "restored {}, which ended at {}: {seconds:.1} s, {count} errors",
            backup.name, backup.ended
        )?;
        let is_complete = errors.is_empty() && has_all_keyspaces && is_everywhere;
        Ok(Exit::success_if(
            is_complete && has_all_erasures && keeps_erasures,
        ))
    }

    fn print_topology(
        &self,
        reader: Reader<'_>,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        let mut catalog = load(reader, notes)?;
        self.choose_cluster(&mut catalog, None, notes)?;

        for backup in catalog.backups.iter().rev() {
            if let Some(text) = backup.topology(reader)? {
                writeln!(
                    notes,
                    "note: this is the topology of backup {}",
                    backup.series.as_ref().map_or(&backup.name, |it| &it.base)
                )?;
                write!(out, "{text}")?;
                return Ok(Exit::Success);
            }
        }
        Err(CommandError::Negative(format!(
            "{} has no backup that an administrator has made, so it has no topology: write one with `sterna init`. --rebuild then \
             adds the keyspaces",
            self.dir.display()
        )))
    }
}
