//! Creates a backup: reads the change feeds of all keyspaces, and writes their records to files.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write};
use std::net::SocketAddr;
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use sterna_client::{Client, Error, Outcome};
use sterna_command::current_topology::current;
use sterna_command::merge_policy::policy_of;
use sterna_command::options::{NodeArgs, duration};
use sterna_command::table::scaled;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::Consistency;
use sterna_placement::{MergePolicy, units};
use sterna_transfer::feed::{Feed, NOW, START, cut_off, has_distributed_transactions};
use sterna_wire::json::Status;
use tokio::time::Instant;

use super::confined::Confinement;
use super::last_writes;
use super::loss::{FirstIds, Loss, lost_keyspaces, unaccepted};
use super::report::report;
use super::writer::{BackupWriter, KeyspaceCopy};
use crate::catalog::clusters::keep_history;
use crate::catalog::left_out::print_left_out;
use crate::catalog::rekeying::{changed_recipients, check_none_is_encrypted};
use crate::catalog::verify::{damage, missing_link};
use crate::catalog::{add_missed_ids, hold, load};
use crate::format::description::Description;
use crate::format::encryption::{RecipientArgs, Recipients};
use crate::format::erasures::{self, Poller, Watermark, Watermarks};
use crate::format::files::{FORMAT, FORMAT_ENCRYPTED, TOPOLOGY};
use crate::format::manifest::{Keyspace, Manifest, ancestors};
use crate::format::reader::Reader;
use crate::format::time::ago;
use crate::store::Store;

/// After this time, a backup is a full one again, so that old ones can be deleted.
pub(super) const FULL_EVERY: Duration = Duration::from_hours(24 * 7);
/// Why an incremental backup has become a full one, and how to avoid that.
const LOST_POSITION_NOTE: &str = "the cluster has forgotten changes since the last backup, so this is a full one. That is normal after a purge, \
    and if a keyspace has grown or was created again. Otherwise, set `changes_kept_ms` to more than the time between two backups";
/// How long a backup waits for the erasures at its start. It asks again at its end.
const FIRST_ERASURES_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Args, Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct CreateArgs {
    /// Copy all data, not only what has changed since the last backup. This also happens after seven days
    #[arg(long)]
    pub(super) full: bool,
    /// A follower has decided on this backup, and on `full`.
    #[arg(skip)]
    pub(super) is_automatic: bool,
    /// Make a full backup although these keyspaces have lost their data, as after a start on empty disks
    #[arg(
        long,
        value_name = "KEYSPACES",
        value_delimiter = ',',
        conflicts_with = "follow"
    )]
    accept_loss: Vec<String>,
    /// Keep running, and save changes every ten seconds, so that `restore --at` can go back to any second
    #[arg(long)]
    pub(crate) follow: bool,
    /// Serve /metrics for Prometheus at this address, such as 127.0.0.1:7191
    #[arg(long, requires = "follow", value_name = "ADDRESS")]
    pub(super) metrics: Option<SocketAddr>,
    /// Read at most this many megabytes in a second
    #[arg(long = "rate", value_parser = rate, value_name = "MB")]
    bytes_per_second: Option<f64>,
    /// With `regional`, the backup may lack the last writes of other regions, but does not fail if one cannot be reached. If a keyspace
    /// is only there, the others are saved, and the exit code is 1
    #[arg(long, default_value = "all_regions", value_name = "LEVEL")]
    pub(super) consistency: Consistency,
    /// Give up if the cluster does not respond for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    pub(super) recipients: RecipientArgs,
    #[command(flatten)]
    pub(super) confinement: Confinement,
    #[command(flatten)]
    pub(super) node: NodeArgs,
}

/// A finished backup.
pub(super) struct Created {
    pub(super) manifest: Manifest,
    /// The cluster when the backup began, without the keyspaces that were left out.
    pub(super) status: Status,
    pub(super) confinement: Confinement,
    /// When the full backup of its chain began.
    pub(super) chain_began: String,
    /// It has given the erasures up to the start of the backup, unless that has failed.
    poller: Poller,
}

/// The cluster at the start of a backup.
#[derive(Clone, Copy)]
struct Source<'a> {
    client: &'a Client,
    status: &'a Status,
    description: &'a Description,
    erasures: &'a Watermarks,
}

impl CreateArgs {
    pub(crate) async fn run(
        &self,
        store: &dyn Store,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        let (client, start) = (self.node.client()?, Instant::now());
        let recipients = self.recipients.load()?;
        let began = sterna_command::clock::wall();
        let Created {
            manifest,
            mut poller,
            ..
        } = self.create(store, &client, &recipients, notes).await?;
        let erasures = match poller.poll(self.patience).await {
            Ok(new) if new.is_empty() => Ok(()),
            Ok(new) => erasures::save(store, &new).map(drop),
            Err(error) => Err(error.into()),
        };
        let is_complete = manifest.missing.is_empty() && erasures.is_ok();
        // The report says that all writes are saved.
        if is_complete && manifest.left_out.is_empty() {
            report(&client, began).await;
        }

        let name = &manifest.name;
        let (kind, count) = (manifest.kind(), manifest.keyspaces.len());
        let lines = manifest.lines();
        let (size, seconds) = (
            scaled(manifest.bytes() as f64),
            start.elapsed().as_secs_f64(),
        );
        writeln!(
            out,
            "{name}: {kind}, {count} keyspaces, {lines} lines, {size}B, {seconds:.1} s"
        )?;
        print_not_saved(&manifest, out)?;
        if let Err(error) = erasures {
            writeln!(out, "  not saved: the erasures: {error}")?;
        }
        Ok(Exit::success_if(is_complete))
    }

    pub(super) async fn create(
        &self,
        store: &dyn Store,
        client: &Client,
        recipients: &Recipients,
        notes: &mut dyn Write,
    ) -> Result<Created> {
        let (mut status, mut description) = Description::fetch(client).await?;
        if description.hides_keyspaces {
            return Err(CommandError::usage(
                "nothing was saved: the access token lacks some keyspaces of the cluster. Use a token for all keyspaces",
            ));
        }

        let mut confinement = self.confinement.clone();
        // A follower must also know its region for the keyspaces that are confined later.
        if self.follow || status.keyspaces.iter().any(|it| it.confined) {
            confinement.locate(&self.node).await?;
        }
        confinement.check_is_located(&status)?;
        let left_out = confinement.leave_out(&mut status);
        // A follower gets the whole status, so that it has a gap in the keyspaces that it must not read.
        let mut readable = status.clone();
        let refused = confinement.refuse(&mut readable, notes)?;

        // Read the topology first: only the feeds can fail over to other nodes.
        let topology = match current(client).await {
            Ok(topology) => Some(topology.text),
            Err(error) if error.is_code("forbidden") => {
                writeln!(
                    notes,
                    "note: {TOPOLOGY} is not saved, because only an administrator may read it"
                )?;
                None
            }
            Err(error) => return Err(error.into()),
        };
        if topology.is_some() {
            description.fetch_access(client).await?;
        }
        let first_ids = FirstIds::fetch(client).await?;

        let dir = store.root();
        if store.has_renames() && !dir.exists() {
            writeln!(notes, "note: creating the directory {}", dir.display())?;
        }
        let _lock = store.lock()?;
        let mut catalog = load(Reader::without_secret(store), notes)?;
        if recipients.is_empty() && !self.recipients.unencrypted {
            check_none_is_encrypted(store, &catalog)?;
        }

        let names = catalog.names.clone();
        let hold = hold::name(&catalog.backups);
        add_missed_ids(&mut catalog.backups, Some(&mut description));
        if let Some(id) = &description.cluster_id {
            keep_history(&mut catalog, id);
        }
        let backups = catalog.backups;

        let mut clusters = backups.iter().map(|backup| &backup.cluster);
        if let Some(other) = clusters.find(|cluster| **cluster != status.cluster) {
            return Err(CommandError::usage(format!(
                "{} has backups of cluster `{other}`, and this is `{}`: use another directory",
                dir.display(),
                status.cluster
            )));
        }

        // The erasures protect the earlier backups, so they are saved even if this one fails.
        let mut poller = Poller::new(client, &status);
        let known = poller
            .poll(self.patience.min(FIRST_ERASURES_WAIT_MAX))
            .await;
        if let Err(error) = &known {
            writeln!(
                notes,
                "note: the cluster has not listed its erasures yet: {error}"
            )?;
        }
        let erasures = erasures::save(store, &known.unwrap_or_default())?;

        // The positions of a keyspace that has begun again may be waited for in vain.
        let mut previous = if self.accept_loss.is_empty() {
            self.previous(&backups)
        } else {
            None
        };
        let problem = match previous {
            Some(last) if description.is_other_cluster(&last.description) => Some(format!(
                "backup {} is of another cluster with the same name. If that still runs, give each cluster its own path",
                last.name
            )),
            Some(last) if last.recipients != recipients.names => {
                Some("its encryption differs from that of the last one".to_owned())
            }
            // To read the whole chain would make a long gap of each restart.
            Some(last) if self.follow => missing_link(&backups, last),
            Some(last) => damage(store, &backups, last)?,
            None => None,
        };
        if let Some(problem) = problem {
            writeln!(notes, "note: this is a full backup, because {problem}")?;
            previous = None;
        }
        if let Some(last) = backups.iter().rfind(|one| one.series.is_none())
            && let Some(change) = changed_recipients(last, &recipients.names)
        {
            writeln!(notes, "note: {change}")?;
        }

        let (name, mut writer, mut manifest) = loop {
            let name = ago(Duration::ZERO).replace(':', "-");
            let Some(folder) = store.begin(&name).map_err(store.error("create", &name))? else {
                continue;
            };
            let mut writer = self.writer(store, folder, recipients);
            let source = Source {
                client,
                status: &readable,
                description: &description,
                erasures: &erasures,
            };
            let copied = self.copy(source, &mut writer, previous, notes).await;
            if matches!(copied, Err(CommandError::Client(_))) {
                writer.abandon();
            }
            match copied {
                Err(CommandError::Client(error))
                    if previous.is_some() && error.is_code("position_lost") =>
                {
                    writeln!(notes, "note: {LOST_POSITION_NOTE}")?;
                    previous = None;
                }
                Err(CommandError::Client(error))
                    if self.consistency == Consistency::AllRegions
                        && error.outcome() != Outcome::Refused =>
                {
                    return Err(explain(client, error).await);
                }
                result => break (name, writer, result?),
            }
        };

        manifest.left_out = left_out;
        manifest.missing.extend(refused);
        Box::pin(last_writes::compare_new(
            client,
            &status,
            &mut manifest,
            &backups,
        ))
        .await;

        let losses = self.losses(store, &backups, &manifest, &first_ids);
        if let Some(why) = self.refusal(&backups, &manifest, &losses) {
            writer.abandon();
            if let Some(hold) = hold.filter(|_| !losses.is_empty())
                && let Err(error) = hold::place(store, &hold)
            {
                writeln!(
                    notes,
                    "note: cannot write {hold}, so `prune` goes on: {error}"
                )?;
            }
            return Err(CommandError::Negative(format!("nothing was saved: {why}")));
        }

        for Loss { text, .. } in &losses {
            writeln!(
                notes,
                "note: {text}. No client has deleted that data, so `prune` keeps that backup"
            )?;
        }
        if manifest.previous.is_none() {
            manifest.description.lost = unaccepted(&backups, losses, &self.accept_loss);
        }

        // Include backups with damaged manifests, so that they do not count as the newest.
        let names = names.into_iter();
        manifest.follows = names.filter(|earlier| *earlier > name).collect();
        let finished = writer.finish(&manifest, topology.as_deref(), &name);
        finished.map_err(store.error("write", &writer.folder))?;
        manifest.name = name;
        let full = previous.and_then(|previous| ancestors(&backups, previous).pop());
        let chain_began = full.unwrap_or(&manifest).began.clone();
        Ok(Created {
            manifest,
            status,
            confinement,
            chain_began,
            poller,
        })
    }

    /// The keyspaces of a new backup that have lost their data.
    fn losses(
        &self,
        store: &dyn Store,
        backups: &[Manifest],
        new: &Manifest,
        first_ids: &FirstIds,
    ) -> Vec<Loss> {
        // `prune` and `restore` keep the backups of a cluster with another id apart.
        let is_other = |last: &Manifest| new.description.is_other_cluster(&last.description);
        let is_apart = new.description.cluster_id.is_some() && backups.last().is_some_and(is_other);
        if self.full && is_apart {
            return Vec::new();
        }

        lost_keyspaces(
            Reader::without_secret(store),
            backups,
            (new, first_ids),
            &self.accept_loss,
        )
    }

    /// Why a new backup must not become the newest: it lacks data that the others have.
    fn refusal(&self, backups: &[Manifest], new: &Manifest, losses: &[Loss]) -> Option<String> {
        // --full has always saved whatever the cluster has.
        let is_forced = self.full && !self.is_automatic;
        if !losses.is_empty() && !is_forced {
            let lost = Vec::from_iter(losses.iter().map(|loss| loss.text.as_str()));
            return Some(format!(
                "{}\nno client has deleted that data: nodes have started without it, or this is another cluster. Bring back their \
                 volumes, restore the backup, or use another directory. To give the data up, make one backup with --accept-loss KEYSPACES",
                lost.join("\n")
            ));
        }
        if self.full || new.previous.is_some() {
            return None;
        }

        let full = backups.iter().rfind(|one| one.previous.is_none())?;
        let compared = full
            .keyspaces
            .iter()
            .filter(|(name, _)| !new.lacks(name) && !self.accept_loss.contains(name));
        let before: u64 = compared.map(|(_, entry)| entry.lines).sum();
        let lines = new.lines();
        (lines < before / 2).then(|| {
            format!(
                "the cluster has {lines} lines of data, and the last full backup has {before}. If it is another cluster, or a new one, \
                 use another directory. If the data was deleted on purpose, repeat this with --full"
            )
        })
    }

    /// The base for an incremental backup; `None` if a full one is due. The caller checks it for damage.
    fn previous<'a>(&self, backups: &'a [Manifest]) -> Option<&'a Manifest> {
        let full = backups.iter().rfind(|one| one.previous.is_none())?;
        let is_recent = full.began > ago(FULL_EVERY) && !full.is_in_future();
        // A follower adds to an older chain until it notices the full backup.
        let is_current = |one: &&Manifest| {
            one.series.is_none()
                || ancestors(backups, one)
                    .iter()
                    .any(|it| it.name == full.name)
        };
        backups
            .iter()
            .rfind(is_current)
            .filter(|_| is_recent && !self.full)
    }

    fn writer<'a>(
        &self,
        store: &'a dyn Store,
        folder: String,
        recipients: &'a Recipients,
    ) -> BackupWriter<'a> {
        BackupWriter {
            store,
            folder,
            recipients,
            bytes_per_second: self.bytes_per_second,
            skips_unreadable: self.consistency != Consistency::AllRegions,
            sums: BTreeMap::new(),
            start: Instant::now(),
            read_bytes: 0.0,
            bar: ProgressBar::new_spinner(),
        }
    }

    /// Writes all data to a new folder, or the changes since the previous backup.
    async fn copy(
        &self,
        source: Source<'_>,
        writer: &mut BackupWriter<'_>,
        previous: Option<&Manifest>,
        notes: &mut dyn Write,
    ) -> Result<Manifest> {
        let Source {
            client,
            status,
            description,
            ..
        } = source;
        let began = ago(Duration::ZERO);
        let mut copies = Vec::new();
        for keyspace in &status.keyspaces {
            let name = &keyspace.name;
            let before = previous.and_then(|manifest| manifest.keyspaces.get(name));
            // The keyspace may have been dropped and created again.
            let before = before.filter(|before| {
                before.merge == keyspace.merge
                    && before.strong == keyspace.strong
                    && before.partitions == keyspace.partitions
            });
            // A follower may have ended within the first scan of a keyspace.
            let after = before.map(|before| before.position.clone());
            let after = after.filter(|position| position != START);
            let position = after.as_deref().unwrap_or(START);
            let mut feed = Feed::new(client, status, name, position, self.patience)?;
            // Any replica will do for the first pass, because the second one catches up.
            feed.catch_up(Consistency::Eventual);
            copies.push(KeyspaceCopy {
                name: name.clone(),
                feed: feed
                    .with_expiry_of_keys()
                    .with_numbers()
                    .with_bulk_deletions(),
                entry: Keyspace {
                    after,
                    ..Keyspace::new(keyspace, description)
                },
                format: 1,
                file: None,
                failure: None,
            });
        }
        writer.read(&mut copies).await?;
        // The second pass is short, so it captures all keyspaces at about the same time.
        for (copy, keyspace) in copies.iter_mut().zip(&status.keyspaces) {
            self.catch_up(source, copy, notes).await?;
            if has_distributed_transactions(keyspace) {
                self.complete_transactions(copy, notes)?;
            }
        }
        self.note_restored_tables(status, notes)?;
        writer.read(&mut copies).await?;

        let usual_format = if writer.recipients.is_empty() {
            FORMAT
        } else {
            FORMAT_ENCRYPTED
        };
        let format = copies
            .iter()
            .map(|it| it.format)
            .fold(usual_format, u16::max);

        let (mut keyspaces, mut failures) = (BTreeMap::new(), BTreeMap::new());
        for mut copy in copies {
            if let Some(error) = copy.failure {
                writeln!(
                    notes,
                    "note: keyspace {} cannot be read: {error}",
                    copy.name
                )?;
                failures.insert(copy.name, error);
                continue;
            }
            let closed = writer.close(&mut copy);
            closed.map_err(writer.store.error("write", &writer.folder))?;
            copy.entry.position = writer.saved_position(copy.feed.position)?;
            keyspaces.insert(copy.name, copy.entry);
        }
        if keyspaces.is_empty()
            && let Some((_, error)) = failures.pop_first()
        {
            return Err(error.into());
        }
        Ok(Manifest {
            name: String::new(),
            series: None,
            format,
            recipients: writer.recipients.names.clone(),
            cluster: status.cluster.clone(),
            description: description.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            began,
            ended: ago(Duration::ZERO),
            previous: previous.map(|previous| previous.name.clone()),
            follows: BTreeSet::new(),
            keyspaces,
            missing: failures.into_keys().collect(),
            left_out: BTreeSet::new(),
        })
    }

    /// Makes a copy end with the writes that the consistency level asks for, and if possible with the deletions of all known erasures.
    async fn catch_up(
        &self,
        source: Source<'_>,
        copy: &mut KeyspaceCopy,
        notes: &mut dyn Write,
    ) -> Result<()> {
        let mut consistency = self.consistency;
        let mut erasures = source.erasures.get(&copy.name);

        // A single replica may lack these deletions.
        if consistency < Consistency::Regional && erasures.count > 0 {
            let mut probe = Feed::new(
                source.client,
                source.status,
                &copy.name,
                NOW,
                Duration::ZERO,
            )?;
            probe.catch_up(Consistency::Regional);
            match probe.next().await {
                Ok(_) => consistency = Consistency::Regional,
                Err(error) => {
                    erasures = Watermark::default();
                    writeln!(
                        notes,
                        "note: a restore of this backup leaves out all names that were ever erased in `{}`, because no quorum confirms \
                         that they were written again: {error}",
                        copy.name
                    )?;
                }
            }
        }

        copy.entry.erasures = Some(erasures);
        copy.feed.catch_up(consistency);
        Ok(())
    }

    /// Warns if the last pages may come from replicas that lag behind the switch to a restored table.
    fn note_restored_tables(&self, status: &Status, notes: &mut dyn Write) -> io::Result<()> {
        let has_tables = status
            .keyspaces
            .iter()
            .any(|it| policy_of(it) == Some(MergePolicy::Tables));
        if !has_tables || self.consistency >= Consistency::Regional {
            return Ok(());
        }

        writeln!(
            notes,
            "note: a table that was just restored may be saved in part. To save it whole, use --consistency regional or all_regions"
        )
    }

    /// Makes a copy end with whole transactions, or says why it may not.
    fn complete_transactions(
        &self,
        copy: &mut KeyspaceCopy,
        notes: &mut dyn Write,
    ) -> io::Result<()> {
        if self.consistency >= Consistency::Regional {
            copy.feed.complete_transactions();
            return Ok(());
        }

        writeln!(
            notes,
            "note: transactions of keyspace {} that run now may be saved in part. To save them whole, use --consistency regional or \
             all_regions",
            copy.name
        )
    }
}

/// Prints a line for each keyspace of the cluster that a new backup lacks.
pub(super) fn print_not_saved(backup: &Manifest, out: &mut dyn Write) -> io::Result<()> {
    for keyspace in &backup.missing {
        writeln!(out, "  not saved: keyspace {keyspace}")?;
    }
    print_left_out(backup, out)
}

/// Names the regions for which a backup has waited in vain. The error is that of whichever node was asked last.
async fn explain(client: &Client, error: Error) -> CommandError {
    let why = client.status().await.ok().and_then(|status| {
        let regions = status.keyspaces.iter().flat_map(|one| &one.regions);
        cut_off(&status, regions.map(String::as_str))
    });
    if why.is_none() && !error.is_code("not_yet") {
        return error.into();
    }
    CommandError::Stopped(format!(
        "nothing was saved: {}\nback up when all regions are connected. With --consistency regional, the backup may lack the last \
         writes of other regions",
        why.as_deref()
            .unwrap_or("the regions have not received all changes of each other in time")
    ))
}

/// Parses megabytes, and returns bytes.
fn rate(text: &str) -> Result<f64, String> {
    let bytes = text.parse().map(|megabytes: f64| megabytes * 1e6);
    let bytes = bytes.or_else(|_error| units::size(text).map(|bytes: u64| bytes as f64));
    let help = "write a number above 0, such as 20, 0.5 or 500kB, or leave out --rate for no limit";
    bytes
        .ok()
        .filter(|bytes| *bytes >= 1.0)
        .ok_or_else(|| help.to_owned())
}
