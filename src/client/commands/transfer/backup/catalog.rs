//! The backups in a directory. Each is a folder that is named by the time when it began, and never changes.
//!
//! A backup is written to a folder with the ending `.unfinished`, which is renamed at the end.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead as _, BufReader, Read as _};
use std::path::{Path, PathBuf};

use indicatif::ProgressBar;
use ring::digest::{Context, SHA256};
use serde::{Deserialize, Serialize};
use sterna_wire::line::{Line, LineError, LineJson};
use zstd::Decoder;

use super::super::super::CommandError;

pub(super) const MANIFEST: &str = "manifest.json";
/// For `sha256sum -c`. It has all other files.
pub(super) const SUMS: &str = "SHA256SUMS";
pub(super) const UNFINISHED: &str = ".unfinished";
/// Of the manifest and all files. Since 2, a line may say that a key expires later than its earlier lines say.
pub(super) const FORMAT: u16 = 2;

/// What a backup has.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    pub(super) format: u16,
    pub(super) cluster: String,
    /// The release that has written the backup.
    pub(super) release: String,
    pub(super) began: String,
    pub(super) ended: String,
    /// The backup whose changes this one continues. `None` if this is a full one.
    pub(super) previous: Option<String>,
    pub(super) keyspaces: BTreeMap<String, Keyspace>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Keyspace {
    pub(super) merge: String,
    /// The position in the previous backup. `None` if this one has all data of the keyspace.
    pub(super) after: Option<String>,
    /// The position at the end of this backup.
    pub(super) position: String,
    pub(super) lines: u64,
    pub(super) bytes: u64,
    /// In the order of their lines.
    pub(super) files: Vec<String>,
}

/// All finished backups by name, the oldest first.
pub(super) type Backups = BTreeMap<String, Manifest>;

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

    fn read(folder: &Path) -> io::Result<Self> {
        let manifest: Self = serde_json::from_slice(&fs::read(folder.join(MANIFEST))?)?;
        if manifest.format <= FORMAT {
            Ok(manifest)
        } else {
            Err(io::Error::other("a later release has written it"))
        }
    }
}

impl Keyspace {
    /// Whether its files are in a folder, and as long as they were.
    pub(super) fn has_files(&self, folder: &Path) -> bool {
        let length = |name| Some(fs::metadata(folder.join(name)).ok()?.len());
        self.files.iter().map(length).sum::<Option<u64>>() == Some(self.bytes)
    }
}

/// Lets no other command change the directory.
pub(super) fn lock(dir: &Path) -> Result<File, CommandError> {
    let open = || {
        fs::create_dir_all(dir)?;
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
pub(super) fn folders(dir: &Path, ending: &str) -> Result<Vec<String>, CommandError> {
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

/// Finds the backups. Damaged ones are left out.
pub(super) fn load(dir: &Path) -> Result<Backups, CommandError> {
    let mut found = BTreeMap::new();
    for name in folders(dir, "")? {
        match Manifest::read(&dir.join(&name)) {
            Ok(manifest) => _ = found.insert(name, manifest),
            Err(error) => tracing::warn!("backup {name} cannot be used: {MANIFEST}: {error}"),
        }
    }
    Ok(found)
}

/// Deletes a backup. What is left after a crash has the name of an unfinished one.
pub(super) fn delete(dir: &Path, name: &str) -> Result<(), CommandError> {
    let folder = dir.join(name);
    let unfinished = dir.join(format!("{name}{UNFINISHED}"));
    let delete = || {
        fs::rename(&folder, &unfinished)?;
        fs::remove_dir_all(&unfinished)
    };
    delete().map_err(CommandError::file("delete", &folder))
}

/// The folders whose lines make up a keyspace as it was in a backup, the oldest first.
pub(super) fn chain<'a>(
    backups: &'a Backups,
    last: &str,
    keyspace: &str,
) -> Result<Vec<(&'a str, &'a Keyspace)>, String> {
    let find = |name: &str| {
        let (name, manifest) = backups.get_key_value(name)?;
        Some((manifest, (name.as_str(), manifest.keyspaces.get(keyspace)?)))
    };
    let missing = |name: &str| format!("keyspace {keyspace} needs backup {name}, which is missing");
    let (mut manifest, mut at) = find(last).ok_or_else(|| missing(last))?;
    let mut chain = vec![at];
    while let Some(after) = &at.1.after {
        let previous = manifest.previous.as_deref().unwrap_or_default();
        (manifest, at) = find(previous).ok_or_else(|| missing(previous))?;
        if at.1.position != *after {
            return Err(format!(
                "keyspace {keyspace} does not continue backup {previous}"
            ));
        }
        chain.push(at);
    }
    chain.reverse();
    Ok(chain)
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

/// The lines of a keyspace in a backup. `None` stands for one that says nothing: an earlier release wrote a bare
/// `{"key":"k"}` for some keys that had expired.
pub(super) fn lines<'a>(
    folder: PathBuf,
    keyspace: &'a Keyspace,
    bar: &'a ProgressBar,
) -> impl Iterator<Item = io::Result<Option<Line>>> + 'a {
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
        |text| match serde_json::from_str::<LineJson>(&text?)?.try_into() {
            Ok(line) => Ok(Some(line)),
            Err(LineError::Unclear) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        },
    )
}

/// Reads all lines of a keyspace in a backup, and checks that none is missing.
pub(super) fn check_lines(
    folder: PathBuf,
    keyspace: &Keyspace,
    bar: &ProgressBar,
    mut visit: impl FnMut(Line),
) -> io::Result<()> {
    let mut count = 0;
    for line in lines(folder, keyspace, bar) {
        line?.into_iter().for_each(&mut visit);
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

/// What is wrong with a backup. An empty list means that no byte has changed, and that it can be restored.
pub(super) fn problems(
    dir: &Path,
    name: &str,
    backups: &Backups,
    bar: &ProgressBar,
) -> Vec<String> {
    let folder = dir.join(name);
    let entries = fs::read_dir(&folder).into_iter().flatten().flatten();
    let files = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
    // What cannot be read has no right sum.
    let sums = files.filter(|file| file != SUMS).map(|file| {
        let sum = sum(&folder.join(&file)).unwrap_or_default();
        (file, sum)
    });
    let found = sums_text(&sums.collect());
    let wanted = fs::read(folder.join(SUMS)).unwrap_or_default();
    let wanted = String::from_utf8_lossy(&wanted);
    if found != wanted {
        let [found, wanted] = [&*found, &*wanted].map(|text| BTreeSet::from_iter(text.lines()));
        let lines = found.symmetric_difference(&wanted);
        let changed = lines.filter_map(|line| Some(line.split_once("  ")?.1));
        let mut changed: BTreeSet<&str> = changed.collect();
        if changed.is_empty() {
            changed.insert(SUMS);
        }
        let changed = changed.into_iter();
        let is_in = |lines: &BTreeSet<&str>, file| lines.iter().any(|line| line.ends_with(file));
        let problem = |file| match (folder.join(file).exists(), is_in(&wanted, file)) {
            (false, _) => format!("{file} is missing"),
            (true, false) if file != SUMS => format!("{file} is not in {SUMS}"),
            (true, _) => format!("{file} has changed"),
        };
        return changed.map(problem).collect();
    }
    let Some(manifest) = backups.get(name) else {
        return vec![format!("this release cannot read {MANIFEST}")];
    };
    let keyspaces = manifest.keyspaces.iter().flat_map(|(keyspace, entry)| {
        let lines = check_lines(folder.clone(), entry, bar, drop);
        let lines = lines.map_err(|error| format!("keyspace {keyspace}: {error}"));
        [chain(backups, name, keyspace).err(), lines.err()]
    });
    keyspaces.flatten().collect()
}
