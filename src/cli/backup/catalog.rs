//! The backups in a directory. Each is a folder that is named by the time when it began, and never changes.
//!
//! A backup is written to a folder with the ending `.unfinished`, which is renamed at the end. Clocks can be wrong, so a
//! backup comes after those that its manifest names, whatever its own name is.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File, TryLockError};
use std::io::{self, BufRead as _, BufReader, Read as _, Write};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use indicatif::ProgressBar;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use sterna_core::Wall;
use sterna_wire::Utc;
use sterna_wire::change_record::{ChangeRecord, ChangeRecordError, ChangeRecordJson};
use zstd::Decoder;

use crate::cli::{CommandError, Result};
use crate::node::Clock;

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const TOPOLOGY: &str = "topology.toml";
/// The suffix of files with change records.
pub(super) const RECORDS_SUFFIX: &str = ".ndjson.zst";
/// The checksums of all other files, for `sha256sum -c`.
pub(super) const SUMS: &str = "SHA256SUMS";
pub(super) const UNFINISHED: &str = ".unfinished";
/// The format version of a backup. Since version 2, a record may extend the expiry that earlier records gave a key.
pub(super) const FORMAT: u16 = 2;
/// By how much the clocks of two machines may differ.
const CLOCK_OFFSET_MAX: Duration = Duration::from_mins(5);

/// Describes a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The name of the backup's folder.
    #[serde(skip)]
    pub(super) name: String,
    pub(super) format: u16,
    pub(super) cluster: String,
    /// The release that has written the backup.
    pub(super) release: String,
    pub(super) began: String,
    pub(super) ended: String,
    /// The backup whose changes this one continues. `None` if this is a full one.
    pub(super) previous: Option<String>,
    /// Backups that were made before this one, although their names sort after its name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) follows: BTreeSet<String>,
    pub(super) keyspaces: BTreeMap<String, Keyspace>,
    /// Keyspaces that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) missing: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Keyspace {
    pub(super) merge: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) strong: bool,
    /// `None` if the keyspace had the cluster's default number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) partitions: Option<u16>,
    /// The position in the previous backup. `None` if this one has all data of the keyspace.
    pub(super) after: Option<String>,
    /// The position at the end of this backup.
    pub(super) position: String,
    pub(super) lines: u64,
    pub(super) bytes: u64,
    /// The data files, in the order in which they are replayed.
    pub(super) files: Vec<String>,
}

impl Manifest {
    pub(super) fn kind(&self) -> &'static str {
        if self.previous.is_none() {
            "full"
        } else {
            "changes"
        }
    }

    pub(super) fn lines(&self) -> u64 {
        self.keyspaces.values().map(|keyspace| keyspace.lines).sum()
    }

    pub(super) fn bytes(&self) -> u64 {
        self.keyspaces.values().map(|keyspace| keyspace.bytes).sum()
    }

    /// Whether the backup's end is in the future by more than clock skew explains.
    pub(super) fn is_in_future(&self) -> bool {
        let offset = u64::try_from(CLOCK_OFFSET_MAX.as_micros()).unwrap_or_default();
        self.ended > Utc(Wall(Clock::wall().0 + offset)).to_string()
    }

    fn read(dir: &Path, name: &str) -> io::Result<Self> {
        let manifest: Self = serde_json::from_slice(&fs::read(dir.join(name).join(MANIFEST))?)?;
        if manifest.format > FORMAT {
            return Err(io::Error::other("a later release has written it"));
        }
        Ok(Self {
            name: name.to_owned(),
            ..manifest
        })
    }
}

/// Creates a folder that only its owner may open, and those above it.
pub(super) fn create_folder(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)?;
    File::open(path.join(".."))?.sync_all()
}

/// Creates a file that only its owner may read.
pub(super) fn create_file(path: &Path) -> io::Result<File> {
    File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o600)
        .open(path)
}

/// Locks the directory against other commands that change it.
pub(super) fn lock(dir: &Path) -> Result<File> {
    let open = || {
        if !dir.exists() {
            create_folder(dir)?;
        }
        let mut options = File::options();
        let options = options.write(true).create(true).truncate(false);
        options.open(dir.join(".lock"))
    };
    let file = open().map_err(CommandError::file("create", dir))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(CommandError::Stopped(format!(
            "another backup to {} is running",
            dir.display()
        ))),
        Err(TryLockError::Error(error)) => Err(CommandError::file("lock", dir)(error)),
    }
}

/// The names of all folders with a certain ending.
pub(super) fn folders(dir: &Path, ending: &str) -> Result<Vec<String>> {
    let read = || -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            // Other folders may be there, too, such as `lost+found`.
            if name.strip_suffix(ending).is_some_and(is_name) {
                names.push(name);
            }
        }
        names.sort();
        Ok(names)
    };
    read().map_err(CommandError::file("read", dir))
}

/// Whether a name is like `2026-11-23T06-38-27.042Z`.
pub(super) fn is_name(name: &str) -> bool {
    name.len() == 24 && name.ends_with('Z') && name.get(10..11) == Some("T") && !name.contains(':')
}

/// Loads the manifests, the oldest first, and skips damaged ones. `notes` gets warnings.
pub(super) fn load(dir: &Path, notes: &mut dyn Write) -> Result<Vec<Manifest>> {
    let mut by_name = BTreeMap::new();
    for name in folders(dir, "")? {
        match Manifest::read(dir, &name) {
            Ok(manifest) => _ = by_name.insert(name, manifest),
            Err(error) => writeln!(
                notes,
                "note: backup {name} cannot be used: {MANIFEST}: {error}"
            )?,
        }
    }
    for backup in by_name.values().filter(|backup| backup.is_in_future()) {
        writeln!(
            notes,
            "note: backup {} has a date in the future: check the clocks of this machine and of the one that made it",
            backup.name
        )?;
    }
    let mut backups = Vec::new();
    loop {
        let is_next = |backup: &&Manifest| {
            let mut earlier = backup.previous.iter().chain(&backup.follows);
            !earlier.any(|name| by_name.contains_key(name))
        };
        // Damaged manifests may name each other.
        let next = by_name.values().find(is_next).or(by_name.values().next());
        let Some(name) = next.map(|backup| backup.name.clone()) else {
            return Ok(backups);
        };
        backups.extend(by_name.remove(&name));
    }
}

/// Describes the problem if [`load`] has skipped a finished backup that is newer than all of `backups`.
pub(super) fn unreadable_newest(dir: &Path, backups: &[Manifest]) -> Result<Option<String>> {
    let is_known = |name: &String| {
        let mut all = backups.iter();
        all.any(|one| one.name == *name || one.follows.contains(name))
    };
    let is_later = |name: &String| backups.last().is_none_or(|last| *name > last.name);
    let newest = folders(dir, "")?
        .into_iter()
        .rfind(|name| is_later(name) && !is_known(name));
    Ok(newest.map(|name| format!("the newest backup, {name}, has no readable {MANIFEST}")))
}

/// When each backup ended. One from a slow clock counts as no earlier than those before it, unless their dates are in the future.
pub(super) fn ends(backups: &[Manifest]) -> Vec<&str> {
    let mut latest = "";
    let ends = backups.iter().map(|backup| {
        let end = latest.max(backup.ended.as_str());
        if !backup.is_in_future() {
            latest = end;
        }
        end
    });
    ends.collect()
}

/// Deletes a backup. It is renamed first, so that a crash leaves only an unfinished backup.
pub(super) fn delete(dir: &Path, name: &str) -> Result<()> {
    let folder = dir.join(name);
    let unfinished = dir.join(format!("{name}{UNFINISHED}"));
    let delete = || {
        fs::rename(&folder, &unfinished)?;
        fs::remove_dir_all(&unfinished)
    };
    delete().map_err(CommandError::file("delete", &folder))
}

/// A backup and those that it continues, back to a full one or one that is missing.
pub(super) fn ancestors<'a>(backups: &'a [Manifest], last: &'a Manifest) -> Vec<&'a Manifest> {
    let mut found = vec![last];
    for backup in backups.iter().rev() {
        if found
            .last()
            .is_some_and(|last| last.previous.as_ref() == Some(&backup.name))
        {
            found.push(backup);
        }
    }
    found
}

/// The backups to replay, the oldest first, to get a keyspace as it was in `last`.
pub(super) fn chain<'a>(
    backups: &'a [Manifest],
    last: &'a Manifest,
    keyspace: &str,
) -> Result<Vec<(&'a str, &'a Keyspace)>, String> {
    let (mut chain, mut needed, mut position) = (Vec::new(), Some(&last.name), None::<&str>);
    for backup in ancestors(backups, last) {
        let entry = backup.keyspaces.get(keyspace);
        let Some(entry) = entry.filter(|entry| position.is_none_or(|at| entry.position == at))
        else {
            return Err(format!(
                "keyspace {keyspace} does not continue backup {}",
                backup.name
            ));
        };
        chain.push((backup.name.as_str(), entry));
        (needed, position) = (backup.previous.as_ref(), entry.after.as_deref());
        if position.is_none() {
            chain.reverse();
            return Ok(chain);
        }
    }
    let needed = needed.map_or("", String::as_str);
    Err(format!(
        "keyspace {keyspace} needs backup {needed}, which is missing"
    ))
}

/// The SHA-256 of a file, in hex.
pub(super) fn sum(path: &Path) -> io::Result<String> {
    let (mut file, mut context) = (File::open(path)?, Context::new(&SHA256));
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = file.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else {
            let hash = context.finish();
            let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
            return Ok(digits.collect());
        };
        context.update(bytes);
    }
}

/// The content of [`SUMS`], given the sums by file.
pub(super) fn sums_text(sums: &BTreeMap<String, String>) -> String {
    let lines = sums.iter().map(|(name, sum)| format!("{sum}  {name}\n"));
    lines.collect()
}

/// The change records of a keyspace in a backup. `None` is a bare `{"key":"k"}`, which an earlier release wrote for some expired keys.
pub(super) fn records<'a>(
    folder: PathBuf,
    keyspace: &'a Keyspace,
    bar: &'a ProgressBar,
) -> impl Iterator<Item = io::Result<Option<ChangeRecord>>> + 'a {
    let open = move |name: &String| {
        let file = bar.wrap_read(File::open(folder.join(name))?);
        Ok(BufReader::new(Decoder::new(file)?).lines())
    };
    let texts = keyspace.files.iter().flat_map(move |name| {
        let (lines, error) = match open(name) {
            Ok(lines) => (Some(lines), None),
            Err(error) => (None, Some(Err(error))),
        };
        lines.into_iter().flatten().chain(error)
    });
    texts.map(
        |text| match serde_json::from_str::<ChangeRecordJson>(&text?)?.try_into() {
            Ok(record) => Ok(Some(record)),
            Err(ChangeRecordError::Unclear) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        },
    )
}

/// Reads all records of a keyspace in a backup, and checks that none is missing.
pub(super) fn check_records(
    folder: PathBuf,
    keyspace: &Keyspace,
    bar: &ProgressBar,
    mut visit: impl FnMut(ChangeRecord),
) -> io::Result<()> {
    let mut count = 0;
    for record in records(folder, keyspace, bar) {
        record?.into_iter().for_each(&mut visit);
        count += 1;
    }
    if count == keyspace.lines {
        Ok(())
    } else {
        let wanted = keyspace.lines;
        Err(io::Error::other(format!(
            "it has {count} lines instead of {wanted}"
        )))
    }
}
