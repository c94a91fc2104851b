//! `sterna restore`: writes the data of a backup to a cluster.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::mem;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use futures_util::future::try_join_all;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use sterna_client::Client;
use sterna_command::merge_policy::parse_policy;
use sterna_command::options::{DEFAULT_KEYSPACE, NodeArgs, duration};
use sterna_command::{CommandError, Exit, Result, RunningCommand, clock};
use sterna_core::{Consistency, Wall};
use sterna_placement::{KeyspaceOptions, MergePolicy};
use sterna_transfer::eviction_check::EvictionCheck;
use sterna_transfer::feed::{START, check_feed_version, find_keyspace};
use sterna_transfer::sender::{RecordError, Row, Sender, restore_path};
use sterna_transfer::tables::{definitions, row_key};
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion};
use sterna_wire::json::{Limits, Status};
use sterna_wire::{Blob, Utc};
use tokio::time::Instant;

use super::catalog::{
    Catalog, Keyspace, Manifest, chain, check_records, ends, is_name, load, recorded_losses,
    records, unreadable_newest,
};
use super::description::{Description, file_entry, regions};
use super::rebuild::{Rebuild, region_pair};
use super::restore_fill::Fills;
use super::restore_target::Target;
use super::segment::PRECISION_MICROS;
use super::selection::{Selection, SelectionArgs};
use super::store::{Store, open};
use super::summary::Summary;
use super::time::{self, start_of};
use super::timeline::{self, Query};
use super::{clusters, restore_tables, restore_tokens};

/// Requests that are sent at the same time.
const CONCURRENCY: u16 = 64;
/// Records per request.
const BATCH: u16 = 50;
/// The request timeout. It is long, because retries would slow a busy cluster further.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How many errors the report names.
const PRINTED_MAX: usize = 20;

/// Write the data of a backup to a cluster.
///
/// The cluster may have other regions, nodes and partitions than before. Its keyspaces must exist, with the same `merge` policy,
/// and be empty. The whole backup is checked before anything is written.
///
/// With --rebuild, an administrator also brings back the keyspaces with all their options, and the tokens.
///
/// With --key or --prefix, only these keys are made as they were, and all others stay as they are. In a keyspace for tables, they
/// select whole tables by name.
///
/// Tables are filled unseen, and then each replaces the present one at once. Until then, clients use the present tables.
///
/// An empty keyspace does not wait for a region that is cut off: that region is named, and gets the data later.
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
  sterna restore s3://bucket/shop --print-topology            to set up new nodes
  sterna restore s3://bucket/shop --rebuild                   keyspaces, data and tokens
  sterna restore /backups --keyspace users --key user:1       undo a mistake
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
    #[arg(long, value_parser = time::parse, value_name = "TIME")]
    at: Option<String>,
    /// If the follower has a gap at that time, restore what it had saved by then
    #[arg(long, requires = "at")]
    allow_gap: bool,
    /// Restore only this keyspace [default: all; with --key or --prefix, `default`]
    #[arg(long, short = 'k', value_name = "NAME")]
    keyspace: Option<String>,
    /// Write it to this keyspace
    #[arg(long = "as", requires = "keyspace", value_name = "NAME")]
    target: Option<String>,
    /// Give the table that --key selects this name, and leave the present one as it is. If that name is taken, --replace is needed
    #[arg(long, requires_all = ["keyspace", "key"], conflicts_with = "prefix", value_name = "NAME")]
    as_table: Option<String>,
    #[command(flatten)]
    keys: SelectionArgs,
    /// First delete everything that the keyspaces have
    #[arg(long)]
    replace: bool,
    /// In an empty cluster, first create the keyspaces as they were, and at the end the tokens. A keyspace that was restricted to some
    /// regions gets no others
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
    node: NodeArgs,
}

/// A keyspace to restore.
struct Job<'a> {
    target: Target<'a>,
    keys: &'a Selection,
    /// The backup folders with the keyspace's records, the oldest first.
    chain: Vec<(&'a str, &'a Keyspace)>,
    sender: Sender,
    /// The name that the only selected table gets instead of its own.
    new_name: Option<Bytes>,
}

/// The records of a keyspace that were sent.
#[derive(Default)]
struct Written {
    count: u64,
    expired: u64,
    refused: Vec<RecordError>,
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
        self.replace || *keys != Selection::All
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        let store = &*open(&self.dir)?;
        if self.print_topology {
            return self.print_topology(store, out, notes);
        }

        let (client, keys) = (self.node.client()?, self.keys.selection()?);
        if self.as_table.is_some()
            && !matches!(&keys, Selection::Keys(_, names) if names.len() == 1)
        {
            return Err(CommandError::usage(
                "--as-table names one table: give --key only once",
            ));
        }
        let (mut status, mut own) = Description::fetch(&client).await?;
        // Before the backups are read, which may take long.
        check_feed_version(&status)?;
        let (mut catalog, start) = (load(store, notes)?, Instant::now());
        clusters::add_missed_ids(&mut catalog.backups, Some(&mut own));
        self.choose_cluster(&mut catalog, own.cluster_id.as_deref(), notes)?;
        self.check_losses(&catalog)?;
        let tokens = self
            .rebuild
            .then(|| restore_tokens::newest(&catalog.backups, notes));
        let tokens = tokens.transpose()?;

        let backup = &self.choose(store, &mut catalog, &keys, notes)?;
        self.check_not_archived(&catalog, backup)?;
        let mut backups = catalog.backups;
        for name in self.keyspaces(backup, &keys)? {
            if !backup.keyspaces.contains_key(name) {
                timeline::end_at_restore_point(store, &mut backups, name)?;
            }
        }

        let (mut sources, mut errors) = (Vec::new(), Vec::new());
        for name in self.keyspaces(backup, &keys)? {
            match backups.iter().rfind(|one| one.keyspaces.contains_key(name)) {
                Some(source) => sources.push((name, source)),
                None => errors.push(format!("keyspace {name}: no backup up to this one has it")),
            }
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
        }

        let options = self.saved_options(store, &sources)?;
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
        } else {
            self.check_keyspaces(&status, &sources, &options, notes)?;
        }

        let jobs = self.jobs(&client, &status, &backups, &sources, &keys)?;
        for job in &jobs {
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
        let summaries = jobs
            .iter()
            .map(|job| Self::check(store, job, status.limits, &bar));
        let summaries = summaries.collect::<Result<Vec<_>, _>>()?;
        if self.as_table.is_some() {
            for (job, summary) in jobs.iter().zip(&summaries) {
                restore_tables::check_renamable(&job.target, &summary.tables)?;
            }
        } else if keys != Selection::All && summaries.iter().all(|summary| summary.records == 0) {
            self.report_no_match(backup, notes)?;
        }

        // A status lists all keyspaces, so one for each of them would take quadratic time.
        let mut checked = BTreeSet::new();
        for Job { target, .. } in &jobs {
            if checked.insert((&target.region, target.keyspace.replication)) {
                target.check_disks().await?;
            }
            if self.consistency == Consistency::AllRegions {
                target.catch_up().await?;
            }
        }
        self.make_all_empty(&jobs, &summaries).await?;
        for (job, summary) in jobs.iter().zip(&summaries) {
            if let Err(why) = restore_tables::check_creatable(&job.target, &summary.tables).await {
                errors.push(format!("keyspace {}: {why}", job.target.keyspace.name));
                continue;
            }
            let mut eviction_check = EvictionCheck::new(job.target.keyspace.evicts);
            let Written {
                count,
                expired,
                refused,
            } = if job.target.has_fills() {
                Box::pin(self.replace_tables(store, job, summary, &bar)).await?
            } else {
                Self::write(store, job, summary, &mut eviction_check, &bar).await?
            };
            writeln!(out, "{}: {count} lines", job.target.keyspace.name)?;
            if expired > 0 {
                writeln!(
                    notes,
                    "note: {expired} of these lines have expired, and are not restored"
                )?;
            }
            let evicted = eviction_check
                .delete_incomplete(job.target.feed(START)?, &job.sender)
                .await?;
            if evicted > 0 {
                writeln!(
                    out,
                    "  {evicted} collections are missing: the cache had no room for them, or they have expired"
                )?;
            }
            errors.extend(refused.into_iter().map(|(_, reason)| reason));
            write!(
                notes,
                "{}",
                restore_tables::expiry_notes(&summary.tables, self.as_table.as_deref())
            )?;
            errors.extend(restore_tables::undefined(&summary.tables));
        }
        bar.finish_and_clear();

        // Tokens come last, so that no application sees a part of the data.
        if let Some(tokens) = tokens {
            let refused =
                restore_tokens::restore(&client, &status, tokens, self.patience, out).await?;
            errors.extend(refused);
        }
        for reason in errors.iter().take(PRINTED_MAX) {
            writeln!(out, "  not restored: {reason}")?;
        }
        let is_everywhere = self.await_regions(&jobs, out).await?;
        let (count, seconds) = (errors.len(), start.elapsed().as_secs_f64());
        writeln!(
            out,
            "restored {}, which ended at {}: {seconds:.1} s, {count} errors",
            backup.name, backup.ended
        )?;
        Ok(Exit::success_if(errors.is_empty() && is_everywhere))
    }

    /// A rebuild must not take a backup that was made after a loss, unless the operator has chosen it.
    fn check_losses(&self, catalog: &Catalog) -> Result<()> {
        match recorded_losses(&catalog.backups).next() {
            Some(lost) if self.rebuild && self.at.is_none() => Err(CommandError::usage(format!(
                "nothing was changed: keyspace `{}` lost its data after backup {}. Choose that backup, or a later one, with --at",
                lost.keyspace, lost.backup
            ))),
            Some(_) | None => Ok(()),
        }
    }

    fn print_topology(
        &self,
        store: &dyn Store,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        let mut catalog = load(store, notes)?;
        self.choose_cluster(&mut catalog, None, notes)?;

        for backup in catalog.backups.iter().rev() {
            if let Some(text) = backup.topology(store)? {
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

    /// Drops the backups of other clusters. `own` is the id of the one that gets the data.
    fn choose_cluster(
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
            .find(|one| self.at.as_ref() == Some(&one.name));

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
    fn check_not_archived(&self, catalog: &Catalog, chosen: &Manifest) -> Result<()> {
        let at = self.at.as_deref().unwrap_or_default().replace(':', "-");
        // Segments cover the time from their base on.
        let is_nearer =
            |name: &&String| **name > chosen.name && name.rsplit('+').next() < Some(at.as_str());

        match catalog.archived.iter().rfind(is_nearer) {
            Some(name) if !is_name(&at) => Err(CommandError::Stopped(format!(
                "nothing was changed: backup {name} is archived: retrieve its objects, or choose another time"
            ))),
            Some(_) | None => Ok(()),
        }
    }

    /// The options that the keyspaces had. Only --rebuild depends on them.
    fn saved_options<'a>(
        &self,
        store: &dyn Store,
        sources: &[(&'a str, &Manifest)],
    ) -> Result<BTreeMap<&'a str, KeyspaceOptions>> {
        let mut all = BTreeMap::new();
        for &(name, backup) in sources {
            match backup.options(store, name) {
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

    /// Fails if the cluster lacks a keyspace, and warns if it has one in a region that the backup did not allow.
    fn check_keyspaces(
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
                if let Some(allowed) = options.and_then(regions)
                    && found
                        .regions
                        .iter()
                        .any(|it| !allowed.contains(&it.as_str()))
                {
                    writeln!(
                        notes,
                        "note: `{source}` was restricted to {}, and `{name}` is stored in {}",
                        allowed.join(", "),
                        found.regions.join(", ")
                    )?;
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
        Err(CommandError::usage(format!(
            "the cluster lacks keyspaces. If it is new, add --rebuild, which brings back all keyspaces and the tokens. Otherwise create \
             them with `sterna keyspace create`, or add these lines to its topology file and run `sterna topology apply FILE`. Then \
             repeat this command:\n{missing}"
        )))
    }

    /// Returns the backup to restore, and drops the later ones.
    fn choose(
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
        let mut all = backups.iter().zip(ends(backups));
        let found = all.rposition(|(backup, end)| match self.at.as_deref() {
            Some(at) if is_name(at) => at == backup.name,
            _ if backup.series.is_some() => false,
            None => true,
            Some(at) => end.trim_end_matches('Z') <= at,
        });
        let is_followed = backups.iter().any(|one| one.series.is_some());
        let at = self.at.as_deref();
        let moments = match found.filter(|_| is_followed && !at.is_some_and(is_name)) {
            Some(index) => timeline::best(store, backups, index, self.query(keys, notes)?)?,
            None => Vec::new(),
        };
        if let Some(moment) = moments.last().filter(|moment| !moment.gaps.is_empty()) {
            let gaps = moment.gaps.join(", ");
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
            CommandError::Negative(format!(
                "no backup had ended by then, or has that name: see `sterna backup list {dir}`"
            ))
        })
    }

    /// What to look for in the segments of followers.
    fn query(&self, keys: &Selection, notes: &mut dyn Write) -> Result<Query<'_>> {
        let (time, now) = (self.at.as_deref().map(start_of).transpose()?, clock::wall());
        if time > Some(Wall(now.0 + PRECISION_MICROS)) {
            return Err(CommandError::Negative(format!(
                "nothing was changed: --at is in the future: it is {} now. Write the time in UTC, or with an offset such as +01:00",
                Utc(now)
            )));
        }
        if time.is_none() && self.may_delete(keys) {
            writeln!(
                notes,
                "note: a follower saves mistakes, too. To undo one, give a time before it with --at"
            )?;
        }
        let keyspace = self.only_keyspace(keys);
        Ok(Query { time, keyspace })
    }

    fn only_keyspace(&self, keys: &Selection) -> Option<&str> {
        let default = (*keys != Selection::All).then_some(DEFAULT_KEYSPACE);
        self.keyspace.as_deref().or(default)
    }

    /// The names of the keyspaces to restore.
    fn keyspaces<'a>(&'a self, backup: &'a Manifest, keys: &Selection) -> Result<Vec<&'a str>> {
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
        let reason = format!(
            "backup {} has no keyspace `{only}`: if it was dropped, give a time before that with --at",
            backup.name
        );
        Err(CommandError::Negative(reason))
    }

    /// The backup has none of the selected keys, so a restore would only delete. That needs --keyspace, which is easily forgotten.
    fn report_no_match(&self, backup: &Manifest, notes: &mut dyn Write) -> Result<()> {
        let chosen = self.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        let mut problem = format!("backup {} has no such key in `{chosen}`", backup.name);
        let others = backup.keyspaces.keys().chain(&backup.missing);
        let others: Vec<&str> = others
            .map(String::as_str)
            .filter(|name| *name != chosen)
            .collect();
        if !others.is_empty() {
            problem += &format!(
                ". Choose another of its keyspaces with -k: {}",
                others.join(", ")
            );
        }
        if self.keyspace.is_none() {
            return Err(CommandError::Negative(format!(
                "nothing was changed: {problem}\nto delete these keys from `{chosen}`, repeat the command with -k {chosen}"
            )));
        }
        Ok(writeln!(
            notes,
            "note: these keys are only deleted, because {problem}"
        )?)
    }

    /// Plans a job for each keyspace in `sources`, which pairs it with its last backup.
    fn jobs<'a>(
        &self,
        client: &'a Client,
        status: &'a Status,
        backups: &'a [Manifest],
        sources: &[(&str, &'a Manifest)],
        keys: &'a Selection,
    ) -> Result<Vec<Job<'a>>> {
        let mut jobs = Vec::new();
        for &(source, backup) in sources {
            let chain = chain(backups, backup, source).map_err(CommandError::Stopped)?;
            let merge = chain.last().map_or("", |(_, entry)| &entry.merge);
            if self.keys.database.is_some() && parse_policy(merge) != Some(MergePolicy::Redis) {
                return Err(CommandError::usage(format!(
                    "--database is for keyspaces of Redis clients, and `{source}` is none: choose one with -k, such as -k redis"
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
                path: restore_path(status, found),
                batch: BATCH,
                concurrency: CONCURRENCY,
                patience: self.patience,
            };
            jobs.push(Job {
                target,
                keys,
                chain,
                sender,
                new_name: self.as_table.clone().map(Bytes::from),
            });
        }
        // Tables depend on other regions, which must not hold up the other keyspaces.
        jobs.sort_by_key(|job| job.target.has_tables());
        Ok(jobs)
    }

    /// Reads all files of a keyspace, and compares what they have with the limits of the cluster.
    fn check(
        store: &dyn Store,
        job: &Job<'_>,
        limits: Limits,
        bar: &ProgressBar,
    ) -> Result<Summary> {
        let mut summary = Summary::default();
        let mut has_expiring_fields = false;
        for (folder, entry) in &job.chain {
            let is_full = entry.is_full();
            let checked = check_records(store, folder, entry, bar, |record| {
                if job.keys.contains(&record) {
                    summary.add(&record, is_full);
                    if let Change::Put { content, .. } = &record.change {
                        has_expiring_fields |= matches!(content, Content::ExpiringField(..));
                    }
                }
            });
            // The errors of segments name their files.
            let folder = if entry.track.is_some() { "" } else { folder };
            checked.map_err(store.error("read", folder))?;
        }
        if has_expiring_fields {
            job.target.check_field_deadlines()?;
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

    /// Deletes the selected keys and tables, unless one of the tables cannot be replaced. Tables that fills replace stay for now.
    async fn make_all_empty(&self, jobs: &[Job<'_>], summaries: &[Summary]) -> Result<()> {
        let (mut drops, mut others) = (Vec::new(), Vec::new());
        for (job, summary) in jobs.iter().zip(summaries) {
            if !job.target.has_tables() {
                others.push(job);
            } else if let Some(name) = &self.as_table {
                if !self.replace {
                    restore_tables::check_unused(&job.target, name).await?;
                }
            } else if self.may_delete(job.keys) {
                let unchanged = |why: CommandError| {
                    CommandError::Stopped(format!("nothing was changed: {why}"))
                };
                let (target, saved) = (&job.target, &summary.tables);
                restore_tables::check_creatable(target, saved)
                    .await
                    .map_err(unchanged)?;
                let names = restore_tables::to_drop(target, job.keys, saved).await;
                let names = names.map_err(unchanged)?;
                if !target.has_fills() {
                    drops.extend(names.into_iter().map(|name| (job, name)));
                }
            } else if !job.target.is_empty().await? {
                return Err(job.has_data());
            }
        }
        for job in others {
            self.make_empty(job).await?;
        }
        for (job, name) in drops {
            let dropped = restore_tables::call(&job.target, "DeleteTable", &name).await;
            dropped.map_err(|error| job.stopped(&error.to_string()))?;
        }
        Ok(())
    }

    /// Deletes the selected keys. Fails instead if a whole keyspace has data and --replace is not given.
    async fn make_empty(&self, job: &Job<'_>) -> Result<()> {
        // Deletes wait for a full round, so that a few keys are not missing during the whole scan.
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for parameters in job.keys.feed_parameters() {
            let mut feed = job.target.feed(START)?;
            feed.parameters = parameters;
            loop {
                let page = feed.next().await?;
                for text in &page.items {
                    let record: ChangeRecord =
                        serde_json::from_str(text.get()).map_err(io::Error::from)?;
                    let Some(content) = record.content().filter(|_| job.keys.contains(&record))
                    else {
                        continue;
                    };
                    if !self.may_delete(job.keys) {
                        return Err(job.has_data());
                    }
                    let key = Blob(record.key.clone());
                    let change = Change::Delete(deletion(content, job.target.merge));
                    let item = json!(ChangeRecord { change, ..record }).to_string();
                    if rows.last().is_none_or(|last: &Row| last.item != item) {
                        bytes += item.len();
                        rows.push(Row { line: 0, key, item });
                    }
                }
                if job.sender.is_full(rows.len(), bytes) {
                    job.send_all(mem::take(&mut rows)).await?;
                    bytes = 0;
                }
                if page.is_current {
                    break;
                }
            }
        }
        job.send_all(rows).await
    }

    /// Writes what the selected keys have at the end of the chain.
    async fn write(
        store: &dyn Store,
        job: &Job<'_>,
        summary: &Summary,
        eviction_check: &mut EvictionCheck,
        bar: &ProgressBar,
    ) -> Result<Written> {
        job.send_all(definitions(&summary.tables)).await?;

        let send = async |rows: Vec<Row>| {
            eviction_check.add(&rows);
            let errors = job.sender.send(rows).await?;
            eviction_check.mark_incomplete(&errors);
            Ok(errors)
        };
        let written = job.send_records(store, summary, bar, send).await;
        written.map_err(|error| job.stopped(&error.to_string()))
    }

    /// Fills the saved tables unseen, drops those that the backup lacks, and switches to the filled ones.
    async fn replace_tables(
        &self,
        store: &dyn Store,
        job: &Job<'_>,
        summary: &Summary,
        bar: &ProgressBar,
    ) -> Result<Written> {
        let fills = Fills::new(&job.sender, &summary.tables, job.new_name.clone());
        let mut progress = "no table was changed";

        let steps = async {
            let send = async |rows| fills.send_items(rows).await;
            let written = fills
                .fill(job.send_records(store, summary, bar, send))
                .await?;

            // A region that has the switch before the items cannot serve the table until they arrive.
            if let Some(session) = job.target.session().await? {
                let patience = self.patience_with_regions();
                job.target.lacking_regions(session, patience).await?;
            }

            let new_name = self.as_table.as_deref();
            if !self.replace && (new_name.is_some() || *job.keys == Selection::All) {
                restore_tables::check_still_empty(&job.target, &summary.tables, new_name).await?;
            }

            progress = "each table is either restored or as it was";
            if self.as_table.is_none() && self.may_delete(job.keys) {
                restore_tables::drop_unsaved(&job.target, job.keys, &summary.tables).await?;
            }
            fills.switch().await.map(|()| written)
        };
        let error = match steps.await {
            Ok(written) => return Ok(written),
            Err(error) => error,
        };

        fills.abandon().await;
        Err(CommandError::Stopped(format!(
            "the restore has stopped, and in `{}`, {progress}: {error}\nto begin again, repeat the command{}",
            job.target.keyspace.name,
            job.repeat_option()
        )))
    }

    fn patience_with_regions(&self) -> Duration {
        if self.consistency == Consistency::AllRegions {
            self.patience
        } else {
            Duration::ZERO
        }
    }

    /// Waits until all regions have the data, and names those that do not. Returns whether all have it.
    async fn await_regions(&self, jobs: &[Job<'_>], out: &mut dyn Write) -> Result<bool> {
        let patience = self.patience_with_regions();

        // A wait covers all keyspaces of a region, so those with the same route share one.
        let mut written = Vec::new();
        let mut waits = BTreeMap::new();
        for job in jobs {
            if let Some(session) = job.target.session().await? {
                waits.insert(
                    job.target.route(),
                    job.target.lacking_regions(session, patience),
                );
                written.push(job);
            }
        }

        let routes = Vec::from_iter(waits.keys().cloned());
        let answers = try_join_all(waits.into_values()).await?;
        let lacking = BTreeMap::from_iter(routes.into_iter().zip(answers));

        for job in written {
            for (region, error) in lacking.get(&job.target.route()).into_iter().flatten() {
                // The node's advice is for clients of its route.
                let why = if error.is_code("not_yet") {
                    "it has not confirmed the data in time [not_yet]".to_owned()
                } else {
                    error.to_string()
                };
                writeln!(
                    out,
                    "  {region} lacks `{}` so far: {why}",
                    job.target.keyspace.name
                )?;
            }
        }
        let mut is_everywhere = lacking.values().all(Vec::is_empty);
        for Job { target, .. } in jobs.iter().filter(|job| self.may_delete(job.keys)) {
            for region in target.skipped() {
                let name = &target.keyspace.name;
                writeln!(out, "  not replaced: what only {region} has of `{name}`")?;
                is_everywhere = false;
            }
        }
        if !is_everywhere && let Some(job) = jobs.first() {
            let warning = job.target.second_restore_warning();
            writeln!(out, "  The data arrives by itself{warning}")?;
        }
        Ok(is_everywhere)
    }
}

impl Job<'_> {
    /// Passes the surviving records to `send`, a round at a time. Definitions of tables are only counted.
    async fn send_records(
        &self,
        store: &dyn Store,
        summary: &Summary,
        bar: &ProgressBar,
        mut send: impl AsyncFnMut(Vec<Row>) -> Result<Vec<RecordError>>,
    ) -> Result<Written> {
        let entries = self.chain.iter();
        let mut all = entries.flat_map(|(folder, entry)| records(store, folder, entry, bar));
        let mut number = 0;
        let mut written = Written::default();
        written.count += definitions(&summary.tables).len() as u64;

        loop {
            let mut rows = Vec::new();
            let mut bytes = 0;
            while !self.sender.is_full(rows.len(), bytes)
                && let Some(record) = all.next()
            {
                let record = record.map_err(store.error("read", ""))?;
                let Some(record) = record.filter(|record| self.keys.contains(record)) else {
                    continue;
                };
                number += 1;
                let Some(mut record) = summary.surviving(number, record)? else {
                    continue;
                };
                if let Some(name) = &self.new_name {
                    record.key = name.clone();
                }

                written.count += 1;
                written.expired += u64::from(record.change.has_expired(clock::wall()));
                let item = serde_json::to_string(&record).map_err(io::Error::from)?;
                bytes += item.len();
                rows.push(Row {
                    line: number,
                    key: Blob(row_key(&record)),
                    item,
                });
            }

            if rows.is_empty() {
                return Ok(written);
            }
            written.refused.extend(send(rows).await?);
        }
    }

    /// Stops the restore if a row is refused.
    async fn send_all(&self, rows: Vec<Row>) -> Result<()> {
        let sent = self.sender.send(rows).await;
        let refused = sent
            .map_err(|error| self.stopped(&error.to_string()))?
            .pop();
        refused.map_or(Ok(()), |(_, reason)| Err(self.stopped(&reason)))
    }

    fn has_data(&self) -> CommandError {
        CommandError::usage(format!(
            "keyspace `{}` has data: restore to another one, with --keyspace NAME --as NAME, or delete all that it has, \
             with --replace. For some keys only, give --key or --prefix",
            self.target.keyspace.name
        ))
    }

    fn repeat_option(&self) -> &'static str {
        if *self.keys == Selection::All {
            ", with --replace"
        } else {
            ""
        }
    }

    fn stopped(&self, reason: &str) -> CommandError {
        let how = self.repeat_option();
        CommandError::Stopped(format!(
            "the restore has stopped, and `{}` may have only a part of its data. Its last request failed: {reason}\n\
             to begin again, repeat the command in the same region{how}",
            self.target.keyspace.name
        ))
    }
}

/// The deletion of the whole value, counter, set, map or Redis key that `content` belongs to.
fn deletion(content: &Content, merge: Option<MergePolicy>) -> Deletion {
    match content {
        _ if merge == Some(MergePolicy::Redis) => Deletion::Key,
        Content::Value(_) | Content::Siblings(_) => Deletion::Value,
        Content::Counter(_) => Deletion::Counter,
        Content::Member(_) => Deletion::Set,
        Content::Field(..) | Content::FieldCounter(..) => Deletion::Map,
        Content::ExpiringField(..)
        | Content::Score(..)
        | Content::Item(..)
        | Content::Entry(..)
        | Content::Group(..) => Deletion::Key,
    }
}
