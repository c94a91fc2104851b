//! Reads the feeds of a backup in turn, and writes the files of its folder.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::mem;
use std::time::Duration;

use indicatif::ProgressBar;
use sterna_client::{Error, Outcome};
use sterna_command::table::scaled;
use sterna_command::{CommandError, Result};
use sterna_transfer::feed::{Feed, START};
use tokio::time::{Instant, sleep_until};

use super::data_file::DataFile;
use crate::format::encryption::{Recipients, position_without_keys};
use crate::format::files::{RECORDS_SUFFIX, SUMS, TOPOLOGY, format_for, sum, sums_text};
use crate::format::manifest::{Keyspace, Manifest};
use crate::format::sighting::{self, Arrival};
use crate::format::time::now;
use crate::store::Store;
use crate::store::names::MANIFEST;

/// A backup that is being written.
pub(super) struct BackupWriter<'a> {
    pub(super) store: &'a dyn Store,
    pub(super) folder: String,
    pub(super) recipients: &'a Recipients,
    pub(super) bytes_per_second: Option<f64>,
    /// Whether a keyspace that cannot be read is left out.
    pub(super) skips_unreadable: bool,
    /// The checksums of finished files.
    pub(super) sums: BTreeMap<String, String>,
    pub(super) start: Instant,
    pub(super) read_bytes: f64,
    pub(super) bar: ProgressBar,
}

/// A keyspace that is being read.
pub(super) struct KeyspaceCopy {
    pub(super) name: String,
    pub(super) feed: Feed,
    pub(super) entry: Keyspace,
    /// The format version that its records need.
    pub(super) format: u16,
    /// The last file.
    pub(super) file: Option<DataFile>,
    /// Why the keyspace is left out.
    pub(super) failure: Option<Error>,
}

impl BackupWriter<'_> {
    /// Reads the keyspaces in turn until all are current, so that no position becomes too old for the change log.
    pub(super) async fn read(&mut self, copies: &mut [KeyspaceCopy]) -> Result<()> {
        let keyspaces = copies.len();
        let mut is_current = false;
        while !is_current {
            is_current = true;
            for copy in copies.iter_mut().filter(|copy| copy.failure.is_none()) {
                if copy.feed.is_resting(keyspaces) {
                    continue;
                }

                let page = match copy.feed.next().await {
                    Ok(page) => page,
                    Err(error) if self.skips_unreadable && error.outcome() != Outcome::Refused => {
                        self.discard(copy)
                            .map_err(self.store.error("delete", &self.folder))?;
                        if error.is_code("not_yet") && copy.feed.position != START {
                            // The copy has changes of a region that is down. Take all that the others have instead.
                            START.clone_into(&mut copy.feed.position);
                            is_current = false;
                        } else {
                            copy.failure = Some(error);
                        }
                        continue;
                    }
                    Err(error) => return Err(error.into()),
                };
                let text = page.text();
                copy.format = copy.format.max(format_for(&text));
                let written = self.write(copy, &text);
                written.map_err(self.store.error("write", &self.folder))?;
                copy.entry.lines += u64::try_from(page.items.len()).unwrap_or_default();
                let arrival = Arrival {
                    at: now(),
                    follower: None,
                };
                sighting::record(
                    &mut copy.entry.bulk_deletions,
                    &page.bulk_deletions,
                    arrival,
                );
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
                let suffix = self.recipients.suffix();
                let name = format!("{}.{number:04}{RECORDS_SUFFIX}{suffix}", copy.name);
                let file = DataFile::new(self.store.create(&self.path(&name))?, self.recipients)?;
                copy.entry.files.push(name);
                copy.file.insert(file)
            }
        };
        file.add_page(text)?;
        if file.is_full() {
            self.close(copy)?;
        }
        Ok(())
    }

    /// Ends the last file of a keyspace.
    pub(super) fn close(&mut self, copy: &mut KeyspaceCopy) -> io::Result<()> {
        if let (Some(file), Some(name)) = (copy.file.take(), copy.entry.files.last()) {
            let (sum, bytes) = file.close()?;
            copy.entry.bytes += bytes;
            self.sums.insert(name.clone(), sum);
        }
        Ok(())
    }

    /// What the manifest may keep of the position of a feed that is current.
    pub(super) fn saved_position(&self, position: String) -> Result<String> {
        if self.recipients.is_empty() {
            return Ok(position);
        }
        position_without_keys(&position).ok_or_else(|| {
            CommandError::usage(
                "nothing was saved: the positions of this cluster's feed have an unknown format, and may contain keys. Use the \
                 program of the cluster's release",
            )
        })
    }

    /// Deletes what was read of a keyspace.
    fn discard(&mut self, copy: &mut KeyspaceCopy) -> io::Result<()> {
        copy.file = None;
        let entry = mem::take(&mut copy.entry);
        (copy.entry.merge, copy.entry.strong) = (entry.merge, entry.strong);
        copy.entry.partitions = entry.partitions;
        copy.entry.options = entry.options;
        copy.entry.erasures = entry.erasures;
        for name in entry.files {
            self.sums.remove(&name);
            self.store.delete_file(&self.path(&name))?;
        }
        Ok(())
    }

    /// Adds the small files. The manifest comes last, because in a bucket it marks the backup as complete.
    pub(super) fn finish(
        &mut self,
        manifest: &Manifest,
        topology: Option<&str>,
        name: &str,
    ) -> io::Result<()> {
        let text = serde_json::to_string_pretty(manifest)?;
        let topology = topology.map(|text| (TOPOLOGY, text));

        let mut files = Vec::new();
        for (name, text) in topology.into_iter().chain([(MANIFEST, text.as_str())]) {
            let name = format!("{name}{}", self.recipients.suffix());
            files.push((name, self.recipients.encrypt(text.as_bytes())?));
        }
        if manifest.is_encrypted() {
            let redacted = serde_json::to_vec_pretty(&manifest.redacted())?;
            files.push((MANIFEST.to_owned(), redacted));
        }

        for (name, bytes) in &files {
            self.sums.insert(name.clone(), sum(bytes.as_slice())?);
        }
        files.insert(0, (SUMS.to_owned(), sums_text(&self.sums).into_bytes()));
        for (name, bytes) in files {
            let mut file = self.store.create(&self.path(&name))?;
            file.write_all(&bytes)?;
            file.close()?;
        }
        self.store.finish(name)
    }

    /// Deletes the folder. If that fails, a later backup or `prune` does it.
    pub(super) fn abandon(&self) {
        _ = self.store.delete_folder(&self.folder);
    }

    fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.folder)
    }
}
