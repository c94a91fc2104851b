//! The erasures in a store: a file for each, in a folder that belongs to no backup and is never pruned.
//!
//! The name of a file has its keyspace, time and checksum. So a listing shows what is saved, and a restore reads only what it needs.
//!
//! Usually the times also give the order in which the erasures were saved. Where they do not, because two erasures overlapped or a clock
//! was wrong, the late one gets a *marker*: an empty file whose name says how many erasures of its keyspace were saved before it.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use sterna_command::Result;
use sterna_wire::erasure::Erasure;

use super::Watermarks;
use crate::format::files::sum;
use crate::store::Store;

pub(crate) const FOLDER: &str = "erasures";
/// A name has so many hex digits of the SHA-256 of its file.
const SUM_DIGITS: usize = 32;
/// So many of those make a fingerprint. Every reader of JSON keeps a number of 52 bits exact.
const FINGERPRINT_DIGITS: usize = 13;
/// In the name of a marker, this stands between the stem of the erasure's file and the number.
const MARKER_INFIX: &str = ".after-";
/// Files that are read at the same time.
const READ_AHEAD: usize = 32;

/// What the name of a file says.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ErasureFile {
    pub(crate) keyspace: String,
    pub(crate) at_ms: u64,
    sum: String,
}

/// What the folder of a store has.
#[derive(Default)]
pub(crate) struct Listing {
    pub(crate) files: BTreeSet<ErasureFile>,
    /// The numbers of the markers.
    pub(crate) saved_before: BTreeMap<ErasureFile, usize>,
}

/// The erasures that a store has.
pub(crate) fn list(store: &dyn Store) -> Result<BTreeSet<ErasureFile>> {
    Ok(Listing::read(store)?.files)
}

/// Adds the erasures that a store lacks. Returns the watermarks of all that it has.
pub(crate) fn save(store: &dyn Store, erasures: &[Erasure]) -> Result<Watermarks> {
    let mut saved = list(store)?;
    let mut watermarks = Watermarks::of(&saved);

    for erasure in erasures {
        let (file, content) = ErasureFile::encode(erasure)?;
        if saved.contains(&file) {
            continue;
        }

        // The marker comes first, so that no crash leaves a late erasure without one.
        let before = watermarks.get(&file.keyspace);
        if file.at_ms <= before.newest_ms {
            let marker = format!("{}{MARKER_INFIX}{}", file.stem(), before.count);
            put(store, &marker, &[])?;
        }
        put(store, &format!("{}.json", file.stem()), &content)?;

        watermarks.add(&file);
        saved.insert(file);
    }
    Ok(watermarks)
}

/// Writes a file of the folder. Another follower may be writing the same one.
fn put(store: &dyn Store, name: &str, content: &[u8]) -> Result<()> {
    let path = format!("{FOLDER}/{name}");
    if let Err(error) = store.put(&path, content)
        && !names(store)?.iter().any(|it| it == name)
    {
        return Err(store.error("write", &path)(error));
    }
    Ok(())
}

fn names(store: &dyn Store) -> Result<Vec<String>> {
    match store.list(FOLDER) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        names => names.map_err(store.error("read", FOLDER)),
    }
}

impl Listing {
    pub(crate) fn read(store: &dyn Store) -> Result<Self> {
        let mut listing = Self::default();

        for name in names(store)? {
            if let Some(stem) = name.strip_suffix(".json") {
                listing.files.extend(ErasureFile::parse(stem));
            } else if let Some((stem, number)) = name.rsplit_once(MARKER_INFIX)
                && let Some(file) = ErasureFile::parse(stem)
                && let Ok(number) = number.parse()
            {
                // An attempt that has failed may have left a marker with a lower number.
                let highest = listing.saved_before.entry(file).or_default();
                *highest = usize::max(*highest, number);
            }
        }
        Ok(listing)
    }
}

impl ErasureFile {
    /// The name and the content of the file for an erasure.
    pub(crate) fn encode(erasure: &Erasure) -> io::Result<(Self, Vec<u8>)> {
        let content = serde_json::to_vec(erasure)?;
        let file = Self {
            keyspace: erasure.keyspace.clone(),
            at_ms: erasure.at_ms,
            sum: short_sum(&content)?,
        };
        Ok((file, content))
    }

    /// Reads files, and compares them with their checksums.
    pub(crate) fn read_all<'a>(
        store: &'a dyn Store,
        files: &'a [&'a Self],
    ) -> impl Iterator<Item = (&'a Self, io::Result<Erasure>)> {
        files.chunks(READ_AHEAD).flat_map(|batch| {
            let paths = Vec::from_iter(batch.iter().map(|file| file.path()));
            let contents = batch.iter().zip(store.read_all(&paths));
            contents.map(|(&file, content)| (file, content.and_then(|it| file.decode(&it))))
        })
    }

    pub(crate) fn path(&self) -> String {
        format!("{FOLDER}/{}.json", self.stem())
    }

    /// A number that tells it from other erasures: the beginning of its checksum.
    pub(super) fn fingerprint(&self) -> u64 {
        let digits = self.sum.chars().filter_map(|it| it.to_digit(16));
        let digits = digits.take(FINGERPRINT_DIGITS);
        digits.fold(0, |number, digit| number * 16 + u64::from(digit))
    }

    fn stem(&self) -> String {
        format!("{}.{}.{}", self.keyspace, self.at_ms, self.sum)
    }

    fn parse(stem: &str) -> Option<Self> {
        let mut parts = stem.rsplitn(3, '.');
        let sum = parts.next()?.to_owned();
        let at_ms = parts.next()?.parse().ok()?;
        // macOS leaves such files beside those that it copies.
        let keyspace = parts.next().filter(|it| !it.starts_with("._"))?.to_owned();

        Some(Self {
            keyspace,
            at_ms,
            sum,
        })
    }

    fn decode(&self, content: &[u8]) -> io::Result<Erasure> {
        if short_sum(content)? != self.sum {
            return Err(io::Error::other(
                "it has changed: bring it back from a copy. If the cluster still lists this erasure, delete the file, and make a backup",
            ));
        }
        Ok(serde_json::from_slice(content)?)
    }
}

fn short_sum(content: &[u8]) -> io::Result<String> {
    let mut digits = sum(content)?;
    digits.truncate(SUM_DIGITS);
    Ok(digits)
}
