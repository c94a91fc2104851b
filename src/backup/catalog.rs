//! The backups in a store. Each is a folder that is named by the time when it began, and never changes.
//!
//! Clocks can be wrong, so a backup comes after those that its manifest names, whatever its own name is.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead as _, BufReader, Cursor, ErrorKind, Read, Write};
use std::sync::Arc;
use std::time::Duration;

use aws_lc_rs::digest::{Context, SHA256};
use data_encoding::HEXLOWER;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use sterna_command::{Result, clock};
use sterna_core::Wall;
use sterna_placement::KeyspaceOptions;
use sterna_transfer::feed::START;
use sterna_wire::Utc;
use sterna_wire::change_record::{ChangeRecord, ChangeRecordError, ChangeRecordJson};
use sterna_wire::json::KeyspaceEntry;
use zstd::Decoder;

use super::clusters::add_missed_ids;
use super::deletions::Sighting;
use super::description::{Description, LostKeyspace};
use super::encryption::{self, PublicKeys};
use super::erasures::Watermark;
use super::reader::Reader;
use super::segment::{FOLDER_SUFFIX, Series};
use super::store::unless_archived;

pub(super) const MANIFEST: &str = "manifest.json";
pub(super) const TOPOLOGY: &str = "topology.toml";
/// The suffix of files with change records.
pub(super) const RECORDS_SUFFIX: &str = ".ndjson.zst";
/// The checksums of all other files, for `sha256sum -c`.
pub(super) const SUMS: &str = "SHA256SUMS";
/// The usual format version of a backup. Since version 2, a record may extend the expiry that earlier records gave a key.
pub(super) const FORMAT: u16 = 2;
/// The version of a backup with expiring fields. Earlier releases must refuse it, because they would restore these as permanent.
const FORMAT_WITH_EXPIRING_FIELDS: u16 = 3;
/// The version of an encrypted backup.
pub(super) const FORMAT_ENCRYPTED: u16 = 4;
/// The latest version that this release reads.
pub(super) const FORMAT_MAX: u16 = FORMAT_ENCRYPTED;
/// The fastest level, because a backup often shares its machine with a node.
pub(super) const ZSTD_LEVEL: i32 = 1;
/// By how much the clocks of two machines may differ.
const CLOCK_OFFSET_MAX: Duration = Duration::from_mins(5);

/// What a store had when it was listed.
#[derive(Default)]
pub(super) struct Catalog {
    /// The backups whose manifests can be read, the oldest first.
    pub(super) backups: Vec<Manifest>,
    /// The names of all finished backups, even damaged ones.
    pub(super) names: BTreeSet<String>,
    /// The folders of a bucket that have no manifest yet.
    pub(super) unfinished: Vec<String>,
    /// The backups whose manifests are in an archive, and cannot be read now.
    pub(super) archived: BTreeSet<String>,
}

/// Describes a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Manifest {
    /// The name of the backup's folder.
    #[serde(skip)]
    pub(super) name: String,
    /// The segments, if the backup consists of such.
    #[serde(skip)]
    pub(super) series: Option<Arc<Series>>,
    pub(super) format: u16,
    /// Who can decrypt it. All backups of a chain have the same.
    #[serde(default, skip_serializing_if = "PublicKeys::is_empty")]
    pub(super) recipients: PublicKeys,
    pub(super) cluster: String,
    #[serde(default)]
    pub(super) description: Description,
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
    /// Confined keyspaces that the user has chosen not to save.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) left_out: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Keyspace {
    pub(super) merge: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(super) strong: bool,
    /// `None` if the keyspace had the cluster's default number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) partitions: Option<u16>,
    /// All options that the topology gave it. `None` if an earlier release took part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) options: Option<KeyspaceOptions>,
    /// The position in the previous backup. `None` if this one has all data of the keyspace.
    pub(super) after: Option<String>,
    /// The position at the end of this backup.
    pub(super) position: String,
    pub(super) lines: u64,
    pub(super) bytes: u64,
    /// The data files, in the order in which they are replayed.
    pub(super) files: Vec<String>,
    /// The flushes and deleted tables that its feed has reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(super) bulk_deletions: Vec<Sighting>,
    /// The erasures that had ended before this state was read. `None` if an earlier release has saved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) erasures: Option<Watermark>,
    /// In place of files: the segments, and the keyspace's id in them.
    #[serde(skip)]
    pub(super) track: Option<(Arc<Series>, u64)>,
}

impl Keyspace {
    /// Whether it needs no earlier backup.
    pub(super) fn is_full(&self) -> bool {
        self.after.is_none() && self.track.is_none()
    }

    /// Removes what an encrypted backup must not keep readable.
    pub(super) fn redact(&mut self) {
        self.bulk_deletions.iter_mut().for_each(Sighting::redact);
    }

    /// A keyspace of which nothing is read yet.
    pub(super) fn new(keyspace: &KeyspaceEntry, description: &Description) -> Self {
        Self {
            merge: keyspace.merge.clone(),
            strong: keyspace.strong,
            partitions: keyspace.partitions,
            options: description.keyspace_options.get(&keyspace.name).cloned(),
            position: START.to_owned(),
            erasures: Some(Watermark::default()),
            ..Self::default()
        }
    }
}

/// The least format version for these lines of the feed.
pub(super) fn format_for(lines: &str) -> u16 {
    // Quotes within keys and values are escaped, so these cannot match.
    if lines.contains(r#","field_expires":""#) {
        FORMAT_WITH_EXPIRING_FIELDS
    } else {
        1
    }
}

impl Manifest {
    pub(super) fn kind(&self) -> &'static str {
        if self.previous.is_none() {
            "full"
        } else if self.series.is_some() {
            "follow"
        } else {
            "changes"
        }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        !self.recipients.is_empty()
    }

    /// The part that an encrypted backup keeps readable.
    pub(super) fn redacted(&self) -> Self {
        let mut manifest = self.clone();
        manifest.description.redact();
        manifest.keyspaces.values_mut().for_each(Keyspace::redact);
        manifest
    }

    /// Whether the cluster had a keyspace that this backup lacks.
    pub(super) fn lacks(&self, keyspace: &String) -> bool {
        self.missing.contains(keyspace) || self.left_out.contains(keyspace)
    }

    /// How many erasures of a keyspace were saved before this backup.
    pub(super) fn erasure_count(&self, keyspace: &str) -> usize {
        let watermark = self.keyspaces.get(keyspace).and_then(|it| it.erasures);
        watermark.map_or(0, |it| it.count)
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
        self.ended > Utc(Wall(clock::wall().0 + offset)).to_string()
    }

    pub(super) fn folder(&self) -> String {
        let series = self.series.as_ref();
        series.map_or_else(
            || self.name.clone(),
            |series| format!("{}{FOLDER_SUFFIX}", series.base),
        )
    }

    /// Like [`Self::topology`], but as it was saved.
    pub(super) fn saved_topology(&self, reader: Reader<'_>) -> Result<Option<String>> {
        let folder = self
            .series
            .as_ref()
            .map_or(&self.name, |series| &series.base);
        let mut name = format!("{folder}/{TOPOLOGY}");
        if self.is_encrypted() {
            name += encryption::SUFFIX;
        }

        let file = match reader.store.open(&name) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            file => file.map_err(reader.store.error("read", &name))?,
        };
        reader.check_secret(self)?;
        let text = reader.decrypting(&name, file).and_then(io::read_to_string);
        text.map(Some).map_err(reader.store.error("read", &name))
    }

    /// Reads the manifest of a backup. Of an encrypted one whose secret is missing, it returns the [redacted](Self::redacted) one.
    pub(super) fn read(reader: Reader<'_>, name: &str) -> io::Result<Self> {
        let store = reader.store;
        let mut manifest: Self =
            serde_json::from_slice(&store.read(&format!("{name}/{MANIFEST}"))?)?;
        if manifest.format > FORMAT_MAX {
            return Err(io::Error::other("a later release has written it"));
        }

        if manifest.is_encrypted() && reader.can_read(&manifest) {
            let encrypted = store.read(&format!("{name}/{MANIFEST}{}", encryption::SUFFIX));
            let text = encrypted.and_then(|it| reader.identities.decrypt(&it));
            let text = text.map_err(|error| {
                io::Error::new(error.kind(), format!("its encrypted copy: {error}"))
            })?;
            manifest = serde_json::from_slice(&text)?;
        }
        Ok(Self {
            name: name.to_owned(),
            ..manifest
        })
    }
}

/// Parses a time of a manifest.
pub(super) fn time_of(text: &str) -> Wall {
    text.parse().map_or(Wall(0), |Utc(time)| time)
}

/// Parses a time as the names of backups and segments spell it, without colons.
pub(super) fn time_in_name(name: &str) -> Option<Wall> {
    let (day, time) = name.split_once('T')?;
    let Utc(time) = format!("{day}T{}", time.replace('-', ":")).parse().ok()?;
    Some(time)
}

/// Whether a name is like `2026-11-23T06-38-27.042Z`.
pub(super) fn is_name(name: &str) -> bool {
    name.len() == 24 && name.ends_with('Z') && name.get(10..11) == Some("T") && !name.contains(':')
}

/// Loads the manifests, the oldest first, and skips damaged ones. `notes` gets warnings.
pub(super) fn load(reader: Reader<'_>, notes: &mut dyn Write) -> Result<Catalog> {
    let store = reader.store;
    let (mut catalog, mut by_name) = (Catalog::default(), BTreeMap::new());
    let folders = BTreeSet::from_iter(store.list("").map_err(store.error("read", ""))?);
    // Other folders may be there, too, such as `lost+found`.
    for name in folders.iter().filter(|name| is_name(name)) {
        let Some(read) = unless_archived(store.available(Manifest::read(reader, name)))? else {
            catalog.archived.insert(name.clone());
            catalog.names.insert(name.clone());
            continue;
        };
        match read {
            Ok(manifest) => _ = by_name.insert(name.clone(), manifest),
            Err(error)
                if error.kind() == ErrorKind::NotFound
                    && store
                        .is_unfinished(name)
                        .map_err(store.error("read", name))? =>
            {
                catalog.unfinished.push(name.clone());
                continue;
            }
            Err(error) => writeln!(
                notes,
                "note: backup {name} cannot be used: {MANIFEST}: {error}"
            )?,
        }
        catalog.names.insert(name.clone());
    }
    let continued = BTreeSet::from_iter(by_name.values().filter_map(|one| one.previous.clone()));
    let bases = folders
        .iter()
        .filter_map(|name| name.strip_suffix(FOLDER_SUFFIX));
    for base in bases.filter(|base| is_name(base)) {
        let series = Arc::new(Series::list(store, base).map_err(store.error("read", ""))?);
        catalog
            .names
            .extend(series.segments.last().map(|last| series.name(last)));
        // Only the last sound segment is loaded, and those that another backup continues.
        let mut has_last = false;
        for segment in series.segments.iter().rev() {
            let name = series.name(segment);
            if has_last && !continued.contains(&name) {
                continue;
            }
            let header = series.read(store, segment);
            let header = header.and_then(|file| file.into_header(reader.identities));
            let Some(read) = unless_archived(store.available(header))? else {
                catalog.archived.insert(name);
                // Earlier segments are archived, too, and may be many.
                has_last = true;
                continue;
            };
            match read {
                Ok(header) => {
                    by_name.insert(name, header.manifest(&series, None));
                    has_last = true;
                }
                Err(error) => writeln!(notes, "note: backup {name} cannot be used: {error}")?,
            }
        }
    }
    if let Some(last) = catalog.archived.last() {
        writeln!(
            notes,
            "note: {} backups up to {last} are archived. To use them, retrieve their objects, such as with `aws s3api restore-object`",
            catalog.archived.len()
        )?;
    }
    for backup in by_name.values().filter(|backup| backup.is_in_future()) {
        writeln!(
            notes,
            "note: backup {} has a date in the future: check the clocks of this machine and of the one that made it",
            backup.name
        )?;
    }
    loop {
        let is_next = |backup: &&Manifest| {
            let mut earlier = backup.previous.iter().chain(&backup.follows);
            !earlier.any(|name| by_name.contains_key(name))
        };
        // Damaged manifests may name each other.
        let next = by_name.values().find(is_next).or(by_name.values().next());
        let Some(name) = next.map(|backup| backup.name.clone()) else {
            add_missed_ids(&mut catalog.backups, None);
            note_losses(&catalog.backups, notes)?;
            return Ok(catalog);
        };
        catalog.backups.extend(by_name.remove(&name));
    }
}

/// The keyspaces whose lost data only earlier backups have.
pub(super) fn recorded_losses(backups: &[Manifest]) -> impl Iterator<Item = &LostKeyspace> {
    let newest = backups.iter().rfind(|one| one.records_losses());
    newest.into_iter().flat_map(|one| &one.description.lost)
}

fn note_losses(backups: &[Manifest], notes: &mut dyn Write) -> io::Result<()> {
    for LostKeyspace {
        keyspace, backup, ..
    } in recorded_losses(backups)
    {
        writeln!(
            notes,
            "note: keyspace `{keyspace}` has lost data: `restore --at {backup}` brings it back. That backup stays until a new one \
             has --accept-loss {keyspace}"
        )?;
    }
    Ok(())
}

/// Describes the problem if [`load`] has skipped a finished backup that is newer than all others.
pub(super) fn unreadable_newest(catalog: &Catalog) -> Option<String> {
    let backups = &catalog.backups;
    let is_known = |name: &String| {
        let mut all = backups.iter();
        all.any(|one| one.name == *name || one.follows.contains(name))
    };
    let is_later = |name: &String| backups.last().is_none_or(|last| *name > last.name);
    let newest = catalog
        .names
        .iter()
        .rfind(|name| is_later(name) && !is_known(name));
    newest.map(|name| {
        let part = if is_name(name) {
            MANIFEST
        } else {
            "last segment"
        };
        format!("the newest backup, {name}, has no readable {part}")
    })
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
pub(super) fn sum(mut file: impl Read) -> io::Result<String> {
    let mut context = Context::new(&SHA256);
    let mut buffer = vec![0; 256 << 10];
    loop {
        let read = file.read(&mut buffer)?;
        let Some(bytes) = buffer.get(..read).filter(|bytes| !bytes.is_empty()) else {
            return Ok(hex(context));
        };
        context.update(bytes);
    }
}

pub(super) fn hex(sum: Context) -> String {
    HEXLOWER.encode(sum.finish().as_ref())
}

/// The content of [`SUMS`], given the sums by file.
pub(super) fn sums_text(sums: &BTreeMap<String, String>) -> String {
    let lines = sums.iter().map(|(name, sum)| format!("{sum}  {name}\n"));
    lines.collect()
}

/// The change records of a keyspace in a backup. `None` is a bare `{"key":"k"}`, which an earlier release wrote for some expired keys.
pub(super) fn records<'a>(
    reader: Reader<'a>,
    folder: &'a str,
    keyspace: &'a Keyspace,
    bar: &'a ProgressBar,
) -> impl Iterator<Item = io::Result<Option<ChangeRecord>>> + 'a {
    let files = keyspace.files.iter().map(move |name| {
        let file = reader.store.open(&format!("{folder}/{name}"))?;
        reader.decrypting(name, bar.wrap_read(file))
    });
    let segments = keyspace.track.iter().flat_map(move |(series, id)| {
        let files = series.files(reader.store);
        let parts = files.map(move |file| file?.into_records(*id, reader.identities));
        parts.filter_map(io::Result::transpose).map(move |part| {
            let part: Box<dyn Read> = Box::new(bar.wrap_read(Cursor::new(part?)));
            Ok(part)
        })
    });
    let open = |file: Box<dyn Read>| Ok(BufReader::new(Decoder::new(file)?).lines());
    let texts = files.chain(segments).flat_map(move |file| {
        let (lines, error) = match file.and_then(open) {
            Ok(lines) => (Some(lines), None),
            Err(error) => (None, Some(Err(error))),
        };
        lines.into_iter().flatten().chain(error)
    });
    // Segments go on after the restore point.
    let limit = keyspace
        .track
        .as_ref()
        .and_then(|_| usize::try_from(keyspace.lines).ok());
    texts.take(limit.unwrap_or(usize::MAX)).map(|text| {
        match serde_json::from_str::<ChangeRecordJson>(&text?)?.try_into() {
            Ok(record) => Ok(Some(record)),
            Err(ChangeRecordError::Unclear) => Ok(None),
            Err(error) => Err(io::Error::other(error)),
        }
    })
}

/// Reads all records of a keyspace in a backup, and checks that none is missing.
pub(super) fn check_records(
    reader: Reader<'_>,
    folder: &str,
    keyspace: &Keyspace,
    bar: &ProgressBar,
    mut visit: impl FnMut(ChangeRecord),
) -> io::Result<()> {
    let mut count = 0;
    for record in records(reader, folder, keyspace, bar) {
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
