//! Makes a backup: reads all keyspaces, and writes their lines to files.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use sterna_core::{Consistency, Feature};
use sterna_wire::json::{KeyspaceEntry, Status};
use tokio::time::{Instant, sleep_until};
use zstd::Encoder;

use super::super::super::options::{NodeArgs, duration};
use super::super::super::table::scaled;
use super::super::super::topology_change::current;
use super::super::super::{CommandError, Exit};
use super::super::checkpoint::replace;
use super::super::feed::{Feed, START};
use super::ago;
use super::catalog::{
    Backups, FORMAT, Keyspace, MANIFEST, Manifest, SUMS, UNFINISHED, chain, folders, load, lock,
    sum, sums_text,
};
use crate::http::Client;

/// Compressed bytes of a file, after which the next one begins.
const FILE_BYTES: u64 = 64 << 20;
/// A file is synced in parts of this size. Syncs of a node on the same disk would wait for a whole one.
const SYNC_BYTES: u64 = 1 << 20;
/// The fastest level, because a backup often shares its machine with a node.
const ZSTD_LEVEL: i32 = 1;
/// After this time, a backup is a full one again, so that old ones can be deleted.
const FULL_EVERY: Duration = Duration::from_hours(24 * 7);

#[derive(Args, Clone, Debug)]
pub(super) struct CreateArgs {
    /// Copy all data, not only what has changed since the last backup. This also happens after seven days
    #[arg(long)]
    full: bool,
    /// Read at most this many megabytes in a second
    #[arg(long, value_name = "MB")]
    rate: Option<f64>,
    /// With `regional`, the backup may lack the last writes of other regions, but does not fail if one cannot be reached
    #[arg(long, default_value = "all_regions", value_name = "LEVEL")]
    consistency: Consistency,
    /// Give up if the cluster does not respond for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    node: NodeArgs,
}

/// A backup that is being written.
struct Draft {
    folder: PathBuf,
    bytes_per_second: Option<f64>,
    /// The sums of finished files.
    sums: BTreeMap<String, String>,
    start: Instant,
    read_bytes: f64,
    bar: ProgressBar,
}

/// A keyspace that is being read.
struct KeyspaceCopy {
    name: String,
    feed: Feed,
    entry: Keyspace,
    /// The last file.
    file: Option<Encoder<'static, File>>,
}

impl CreateArgs {
    pub(super) async fn run(
        &self,
        dir: &Path,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit, CommandError> {
        let client = self.node.client()?;
        let status = client.status().await?;
        if !dir.exists() {
            writeln!(notes, "note: creating the directory {}", dir.display())?;
        }
        let _lock = lock(dir)?;
        for name in folders(dir, UNFINISHED)? {
            fs::remove_dir_all(dir.join(&name)).map_err(CommandError::file("delete", dir))?;
        }
        let (backups, start) = (load(dir)?, Instant::now());
        let name = ago(Duration::ZERO).replace(':', "-");
        let mut clusters = backups.values().map(|backup| &backup.cluster);
        if let Some(other) = clusters.find(|cluster| **cluster != status.cluster) {
            return Err(CommandError::usage(format!(
                "{} has backups of cluster `{other}`, and this is `{}`: use another directory",
                dir.display(),
                status.cluster
            )));
        }
        let folder = dir.join(format!("{name}{UNFINISHED}"));
        let mut previous = self.previous(dir, &backups);
        let manifest = loop {
            match self.copy((&client, &status), &folder, previous).await {
                Err(CommandError::Client(error))
                    if previous.is_some() && error.is_code("position_lost") =>
                {
                    writeln!(
                        notes,
                        "note: the cluster has forgotten changes since the last backup, so this is a full one. To copy only \
                         changes, set `changes_kept_ms` to more than the time between two backups"
                    )?;
                    fs::remove_dir_all(&folder).map_err(CommandError::file("delete", &folder))?;
                    previous = None;
                }
                result => break result?,
            }
        };
        if let Some(before) = backups.values().rfind(|one| one.previous.is_none())
            && manifest.previous.is_none()
            && !self.full
            && manifest.lines() < before.lines() / 2
        {
            fs::remove_dir_all(&folder).map_err(CommandError::file("delete", &folder))?;
            return Err(CommandError::Negative(format!(
                "nothing was saved: the cluster has {} lines of data, and the last full backup has {}. If it is another cluster, or a \
                 new one, use another directory. If the data was deleted on purpose, repeat this with --full",
                manifest.lines(),
                before.lines()
            )));
        }
        let rename = || {
            fs::rename(&folder, dir.join(&name))?;
            File::open(dir)?.sync_all()
        };
        rename().map_err(CommandError::file("rename", &folder))?;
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
        Ok(Exit::Success)
    }

    /// The backup whose changes the next one can continue.
    fn previous<'a>(&self, dir: &Path, backups: &'a Backups) -> Option<(&'a String, &'a Manifest)> {
        let full = backups.values().rfind(|one| one.previous.is_none())?;
        let (name, newest) = backups.last_key_value()?;
        let mut keyspaces = newest.keyspaces.keys();
        let has_files = |(folder, part): &(&str, &Keyspace)| part.has_files(&dir.join(folder));
        let is_whole = keyspaces.all(|keyspace| {
            chain(backups, name, keyspace).is_ok_and(|chain| chain.iter().all(has_files))
        });
        (!self.full && is_whole && full.began > ago(FULL_EVERY)).then_some((name, newest))
    }

    /// Writes all data to a new folder, or the changes since the previous backup.
    async fn copy(
        &self,
        (client, status): (&Client, &Status),
        folder: &Path,
        previous: Option<(&String, &Manifest)>,
    ) -> Result<Manifest, CommandError> {
        fs::create_dir(folder).map_err(CommandError::file("create", folder))?;
        let began = ago(Duration::ZERO);
        let mut draft = Draft {
            folder: folder.to_owned(),
            bytes_per_second: self.rate.map(|rate| rate * 1e6),
            sums: BTreeMap::new(),
            start: Instant::now(),
            read_bytes: 0.0,
            bar: ProgressBar::new_spinner(),
        };
        let mut copies = Vec::new();
        for KeyspaceEntry { name, merge, .. } in &status.keyspaces {
            let before = previous.and_then(|(_, manifest)| manifest.keyspaces.get(name));
            // It may have been dropped and created again.
            let before = before.filter(|before| before.merge == *merge);
            let after = before.map(|before| before.position.clone());
            let position = after.as_deref().unwrap_or(START);
            let feed = Feed::new((client, status), name, position, self.patience)?;
            copies.push(KeyspaceCopy {
                name: name.clone(),
                feed: feed.with_expiry_of_keys(status),
                entry: Keyspace {
                    merge: merge.clone(),
                    after,
                    ..Keyspace::default()
                },
                file: None,
            });
        }
        draft.read(&mut copies).await?;
        // What is left is little, so that the keyspaces are as they were at about the same time.
        for copy in &mut copies {
            copy.feed.catch_up(self.consistency);
        }
        draft.read(&mut copies).await?;
        let mut keyspaces = BTreeMap::new();
        for mut copy in copies {
            let closed = draft.close(&mut copy);
            closed.map_err(CommandError::file("write", folder))?;
            copy.entry.position = copy.feed.position;
            keyspaces.insert(copy.name, copy.entry);
        }
        match current(client).await {
            Ok(topology) => draft.add("topology.toml", topology.text.as_bytes())?,
            Err(error) if error.is_code("forbidden") => {
                tracing::warn!(
                    "the backup lacks topology.toml, which only an administrator may read"
                );
            }
            Err(error) => return Err(error.into()),
        }
        let manifest = Manifest {
            // Below that level, the operator may still go back to a release that reads only format 1.
            format: if status.level >= Some(Feature::FeedKeyExpiry.level()) {
                FORMAT
            } else {
                1
            },
            cluster: status.cluster.clone(),
            release: env!("CARGO_PKG_VERSION").to_owned(),
            began,
            ended: ago(Duration::ZERO),
            previous: previous.map(|(name, _)| name.clone()),
            keyspaces,
        };
        let text = serde_json::to_vec_pretty(&manifest).map_err(io::Error::from)?;
        draft.add(MANIFEST, &text)?;
        replace(&folder.join(SUMS), sums_text(&draft.sums).as_bytes())?;
        Ok(manifest)
    }
}

impl Draft {
    /// Reads the keyspaces in turn until none has more. So no position becomes so old that the cluster forgets its changes.
    async fn read(&mut self, copies: &mut [KeyspaceCopy]) -> Result<(), CommandError> {
        let mut is_current = false;
        while !is_current {
            is_current = true;
            for copy in &mut *copies {
                let page = copy.feed.next().await?;
                let text = page.text();
                let written = self.write(copy, &text);
                written.map_err(CommandError::file("write", &self.folder))?;
                copy.entry.lines += u64::try_from(page.items.len()).unwrap_or_default();
                is_current &= page.is_current;
                self.read_bytes += text.len() as f64;
                self.bar
                    .set_message(format!("{}B read", scaled(self.read_bytes)));
                if let Some(rate) = self.bytes_per_second {
                    sleep_until(self.start + Duration::from_secs_f64(self.read_bytes / rate)).await;
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, copy: &mut KeyspaceCopy, text: &str) -> io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        let file = match &mut copy.file {
            Some(file) => file,
            None => {
                let number = copy.entry.files.len() + 1;
                let name = format!("{}.{number:04}.ndjson.zst", copy.name);
                let mut file = Encoder::new(File::create(self.folder.join(&name))?, ZSTD_LEVEL)?;
                file.include_checksum(true)?;
                copy.entry.files.push(name);
                copy.file.insert(file)
            }
        };
        let before = file.get_ref().metadata()?.len();
        file.write_all(text.as_bytes())?;
        // Compress each page by itself. A full block takes milliseconds, for which a node on this machine may lose its processor.
        file.flush()?;
        let length = file.get_ref().metadata()?.len();
        if length >= FILE_BYTES {
            self.close(copy)?;
        } else if length / SYNC_BYTES > before / SYNC_BYTES {
            file.get_ref().sync_data()?;
        }
        Ok(())
    }

    /// Ends the last file of a keyspace.
    fn close(&mut self, copy: &mut KeyspaceCopy) -> io::Result<()> {
        if let (Some(file), Some(name)) = (copy.file.take(), copy.entry.files.last()) {
            let file = file.finish()?;
            file.sync_all()?;
            copy.entry.bytes += file.metadata()?.len();
            self.sums
                .insert(name.clone(), sum(&self.folder.join(name))?);
        }
        Ok(())
    }

    /// Adds a small file.
    fn add(&mut self, name: &str, text: &[u8]) -> Result<(), CommandError> {
        let path = self.folder.join(name);
        replace(&path, text)?;
        let sum = sum(&path).map_err(CommandError::file("read", &path))?;
        self.sums.insert(name.to_owned(), sum);
        Ok(())
    }
}
