//! The names of a follower's segments. A listing of their folder gives their order, times and sizes.

use std::io;

use sterna_core::Wall;
use sterna_wire::Utc;

use super::files::RECORDS_SUFFIX;
use crate::store::Store;
use crate::store::names::time_in_name;

pub(crate) const FOLDER_SUFFIX: &str = ".follow";
/// The suffix of encrypted segments. It is not `.age`, because that program cannot read them without cutting off the header.
const ENCRYPTED_SUFFIX: &str = ".encrypted";

/// What the name of a segment's file says.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Segment {
    /// Counts from 0.
    pub(crate) number: usize,
    pub(crate) ended: Wall,
    pub(super) bytes: usize,
    pub(crate) has_gaps: bool,
    pub(super) is_encrypted: bool,
}

/// The segments of one base, in order.
#[derive(Debug)]
pub(crate) struct Series {
    pub(crate) base: String,
    pub(crate) segments: Vec<Segment>,
}

impl Segment {
    fn parse(file: &str) -> Option<Self> {
        let encrypted = file.strip_suffix(ENCRYPTED_SUFFIX);
        let mut parts = encrypted.or(file.strip_suffix(RECORDS_SUFFIX))?.split('_');
        let number = parts.next()?.parse().ok()?;
        let ended = time_in_name(parts.next()?)?;
        Some(Self {
            number,
            ended,
            bytes: parts.next()?.parse().ok()?,
            has_gaps: parts.next().is_some(),
            is_encrypted: encrypted.is_some(),
        })
    }

    fn time(&self) -> String {
        Utc(self.ended).to_string().replace(':', "-")
    }

    pub(super) fn path(&self, base: &str) -> String {
        let (number, time, bytes) = (self.number, self.time(), self.bytes);
        let gaps = if self.has_gaps { "_gaps" } else { "" };
        let suffix = if self.is_encrypted {
            ENCRYPTED_SUFFIX
        } else {
            RECORDS_SUFFIX
        };
        format!("{base}{FOLDER_SUFFIX}/{number:08}_{time}_{bytes}{gaps}{suffix}")
    }
}

impl Series {
    pub(crate) fn list(store: &dyn Store, base: &str) -> io::Result<Self> {
        let files = store.list(&format!("{base}{FOLDER_SUFFIX}"))?;
        let mut segments = Vec::from_iter(files.iter().filter_map(|file| Segment::parse(file)));
        segments.sort();
        Ok(Self {
            base: base.to_owned(),
            segments,
        })
    }

    /// The name of the backup that ends with this segment.
    pub(crate) fn name(&self, segment: &Segment) -> String {
        format!("{}+{}", segment.time(), self.base)
    }

    /// The segments of the backup with this name.
    pub(crate) fn up_to(&self, name: &str) -> &[Segment] {
        let last = self.segments.iter().rposition(|one| self.name(one) == name);
        last.and_then(|last| self.segments.get(..=last))
            .unwrap_or_default()
    }
}
