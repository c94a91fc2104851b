//! Decides which saved records a restore must leave out, because they were erased.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;
use std::time::Duration;

use indicatif::ProgressBar;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_wire::change_record::ChangeRecord;
use sterna_wire::erasure::{ErasedNames, Erasure};
use sterna_wire::json::Status;

use super::selection::Selection;
use super::{Job, RestoreArgs};
use crate::format::description::Description;
use crate::format::erasures::{ErasureFile, FOLDER, Listing, Poller, Watermarks};
use crate::format::manifest::Manifest;
use crate::format::reader::{Reader, records};
use crate::store::Store;

/// The erasures of the backups' path, and of the cluster that gets the data.
pub(super) struct AllErasures {
    files: BTreeSet<ErasureFile>,
    /// At least so many erasures of its keyspace were saved before each of these. Nothing is known about the others.
    saved_before: BTreeMap<ErasureFile, usize>,
    of_cluster: BTreeMap<ErasureFile, Erasure>,
    cluster: Description,
    poller: Poller,
    patience: Duration,
}

/// The erased names of one keyspace that is restored.
#[derive(Default)]
pub(super) struct Erased {
    /// What was erased where the records come from, and the saved state may still have.
    at_source: ErasedNames,
    /// What was erased there, perhaps before the saved state was read. A restore must rather leave out too much than too little.
    in_doubt: Option<ErasedNames>,
    /// What was erased in another keyspace or table to which they go. No state of the source has undergone that.
    at_target: ErasedNames,
}

impl AllErasures {
    pub(super) async fn fetch(
        store: &dyn Store,
        client: &Client,
        (status, cluster): (&Status, Description),
        patience: Duration,
    ) -> Result<Self> {
        let mut poller = Poller::new(client, status);
        let erasures = poller.poll(patience).await.map_err(|error| {
            CommandError::Stopped(format!(
                "nothing was changed: the cluster has not listed its erasures, which a restore must not undo: {error}"
            ))
        })?;

        let of_cluster = by_file(erasures)?;
        let Listing {
            mut files,
            mut saved_before,
        } = Listing::read(store)?;

        // An erasure that is not saved yet comes after all that are.
        let saved = Watermarks::of(&files);
        for file in of_cluster.keys() {
            if files.insert(file.clone()) {
                saved_before.insert(file.clone(), saved.get(&file.keyspace).count);
            }
        }

        Ok(Self {
            files,
            saved_before,
            of_cluster,
            cluster,
            poller,
            patience,
        })
    }

    /// Warns if the newest backup has known more erasures of a keyspace than there are now, and than the restored state has undergone.
    /// Returns whether none is lost.
    pub(super) fn note_lost(
        &self,
        newest: &Manifest,
        sources: &[(&str, &Manifest)],
        notes: &mut dyn Write,
    ) -> Result<bool> {
        let mut has_all = true;
        for &(name, source) in sources {
            let (wanted, found) = (newest.erasure_count(name), self.of_keyspace(name).count());
            if wanted > found.max(source.erasure_count(name)) {
                writeln!(
                    notes,
                    "warning: the folder `{FOLDER}` lacks {} erasures of `{name}`, so their data may come back: erase it again",
                    wanted - found
                )?;
                has_all = false;
            }
        }
        Ok(has_all)
    }

    /// Says so if an erasure has ended during the restore, and names something that was restored. Returns whether none has.
    pub(super) async fn check_none_is_undone(
        &mut self,
        reader: Reader<'_>,
        jobs: &[Job<'_>],
        out: &mut dyn Write,
    ) -> Result<bool> {
        let mut new = match self.poller.poll(self.patience).await {
            Ok(erasures) => by_file(erasures)?,
            Err(error) => {
                writeln!(
                    out,
                    "  not checked: whether data was erased during the restore: {error}"
                )?;
                return Ok(false);
            }
        };
        new.retain(|file, _| !self.of_cluster.contains_key(file));

        let mut is_none_undone = true;
        for job in jobs {
            let (mut erased, mut ids) = (Erased::default(), Vec::new());
            for erasure in new.values() {
                if erasure.keyspace == job.target.keyspace.name {
                    erased.at_target.add(erasure);
                } else if erasure.keyspace == job.source {
                    erased.at_source.add(erasure);
                } else {
                    continue;
                }
                ids.push(erasure.id.as_str());
            }

            if !ids.is_empty() && job.has_written_any(reader, &erased)? {
                writeln!(
                    out,
                    "  `{}` may have erased data again, because these erasures ran during the restore: {}. Repeat them",
                    job.target.keyspace.name,
                    ids.join(", ")
                )?;
                is_none_undone = false;
            }
        }
        Ok(is_none_undone)
    }

    fn of_keyspace(&self, name: &str) -> impl Iterator<Item = &ErasureFile> {
        self.files.iter().filter(move |file| file.keyspace == name)
    }

    /// The erasures of a keyspace that its state in a backup has not undergone, and those that it may have undergone.
    fn not_undergone(&self, source: &Manifest, name: &str) -> [Vec<&ErasureFile>; 2] {
        let saved_before = |file: &ErasureFile| self.saved_before.get(file).copied().unwrap_or(0);
        let files = self.files.iter().filter(|file| file.keyspace == name);
        let all = BTreeMap::from_iter(files.map(|file| (file, saved_before(file))));

        // A release that knew no erasures has recorded no watermark. Its times are by its own clock, so they prove nothing.
        let watermark = source.keyspaces.get(name).and_then(|it| it.erasures);
        let mut coverage = watermark.map(|it| it.coverage(&all)).unwrap_or_default();

        // Another cluster has never deleted what this one has erased.
        if self.cluster.is_other_cluster(&source.description) {
            let is_foreign = |file: &&ErasureFile| !self.of_cluster.contains_key(*file);
            coverage.certain.retain(is_foreign);
            coverage.doubtful.retain(is_foreign);
        }

        let files = all.into_keys().filter(|it| !coverage.certain.contains(it));
        let (doubtful, later) = files.partition(|it| coverage.doubtful.contains(it));
        [later, doubtful]
    }

    fn names(&self, store: &dyn Store, mut files: Vec<&ErasureFile>) -> Result<ErasedNames> {
        let mut names = ErasedNames::default();
        for erasure in files.iter().filter_map(|file| self.of_cluster.get(file)) {
            names.add(erasure);
        }

        files.retain(|file| !self.of_cluster.contains_key(file));
        for (file, erasure) in ErasureFile::read_all(store, &files) {
            names.add(&erasure.map_err(store.error("read", &file.path()))?);
        }
        Ok(names)
    }
}

impl RestoreArgs {
    /// What to leave out of each keyspace in `sources`, which pairs it with its last backup.
    pub(super) fn erased<'a>(
        &self,
        store: &dyn Store,
        all: &AllErasures,
        sources: &[(&'a str, &Manifest)],
        keys: &Selection,
    ) -> Result<BTreeMap<&'a str, Erased>> {
        let new_name = self.as_table.as_ref();
        let is_renamed = new_name.is_some_and(|it| !keys.has_key(0, it.as_bytes()));

        let mut by_keyspace = BTreeMap::new();
        for &(name, source) in sources {
            let target = self.target.as_deref().unwrap_or(name);
            let is_moved = target != name || is_renamed;
            let of_target = all.of_keyspace(target).filter(|_| is_moved);

            let [later, doubtful] = all.not_undergone(source, name);
            let doubtful = Some(doubtful).filter(|it| !it.is_empty());
            let erased = Erased {
                at_source: all.names(store, later)?,
                in_doubt: doubtful.map(|it| all.names(store, it)).transpose()?,
                at_target: all.names(store, of_target.collect())?,
            };
            by_keyspace.insert(name, erased);
        }
        Ok(by_keyspace)
    }
}

impl Job<'_> {
    pub(super) fn is_erased(&self, record: &ChangeRecord) -> bool {
        let in_doubt = self.erased.in_doubt.as_ref();
        self.is_named_by(&self.erased, record) || in_doubt.is_some_and(|it| it.contains(record))
    }

    /// Says so if the restore has left out a record that may have been written after its erasure. Returns whether it has not.
    pub(super) fn check_none_is_in_doubt(
        &self,
        reader: Reader<'_>,
        out: &mut dyn Write,
    ) -> Result<bool> {
        let Some(in_doubt) = &self.erased.in_doubt else {
            return Ok(true);
        };

        let is_in_doubt =
            |it: &ChangeRecord| in_doubt.contains(it) && !self.is_named_by(&self.erased, it);
        if !self.has_any(reader, is_in_doubt)? {
            return Ok(true);
        }

        writeln!(
            out,
            "  `{}` may lack data that was written after an erasure of its name: the folder `{FOLDER}` does not show which erasures came \
             before this backup, so all their names were left out. Bring back any files that it has lost, or restore a later backup",
            self.target.keyspace.name
        )?;
        Ok(false)
    }

    fn is_named_by(&self, erased: &Erased, record: &ChangeRecord) -> bool {
        erased.at_source.contains(record)
            || match &self.new_name {
                Some(name) => erased.at_target.contains(&ChangeRecord {
                    key: name.clone(),
                    ..record.clone()
                }),
                None => erased.at_target.contains(record),
            }
    }

    /// Whether the restore may have written a record with one of these names.
    fn has_written_any(&self, reader: Reader<'_>, erased: &Erased) -> Result<bool> {
        self.has_any(reader, |it| {
            !self.is_erased(it) && self.is_named_by(erased, it)
        })
    }

    /// Whether one of the selected records passes a test. It reads the backups again.
    fn has_any(&self, reader: Reader<'_>, test: impl Fn(&ChangeRecord) -> bool) -> Result<bool> {
        let bar = ProgressBar::hidden();
        for (folder, entry) in &self.chain {
            for record in records(reader, folder, entry, &bar) {
                let record = record.map_err(reader.store.error("read", ""))?;
                if record.is_some_and(|it| self.keys.contains(&it) && test(&it)) {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}

fn by_file(erasures: Vec<Erasure>) -> Result<BTreeMap<ErasureFile, Erasure>> {
    let pairs = erasures
        .into_iter()
        .map(|erasure| Ok((ErasureFile::encode(&erasure)?.0, erasure)));
    pairs.collect()
}
