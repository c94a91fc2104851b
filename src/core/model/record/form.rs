//! The stored and sent form of a [`Record`]. It is that of the earliest cluster version which can express the record.

use serde::{Deserialize, Serialize, Serializer};

use super::{Clear, Conflict, Expired, Record, Siblings, Sum, Version, WriteKind};
use crate::{Dot, Extra, Provenance, ScoreCondition, Timestamp, Trim, VersionVector, Wall};

/// Of one of several siblings: whether it supersedes, whether it is blind, and the condition of its score.
type Notes = (bool, bool, Option<ScoreCondition>);

/// Whether an encoded record is [`Siblings`] with any version. `None` if it is of another kind.
pub(crate) fn has_versions(encoded: &[u8]) -> Option<bool> {
    const SIBLINGS: u8 = 1;
    const SUPERSEDING: u8 = 9;
    const ANNOTATED: u8 = 12;
    const WITH_UPDATES: u8 = 15;
    match encoded {
        [
            SIBLINGS | SUPERSEDING | ANNOTATED | WITH_UPDATES,
            length,
            ..,
        ] => Some(*length != 0),
        _ => None,
    }
}

/// Whether the encoded record of a string has a value, without copying the value. `None` if it is of another kind.
pub(crate) fn has_value(encoded: &[u8]) -> Option<bool> {
    const LATEST: u8 = 0;
    const EXPIRED: u8 = 5;
    const EDITED: u8 = 13;
    const UPDATED: u8 = 14;
    type VersionStart = (Timestamp, Dot, Timestamp, Option<Wall>, bool);
    match encoded {
        [LATEST | UPDATED, version @ ..] => {
            Some(postcard::from_bytes::<VersionStart>(version).ok()?.4)
        }
        [EXPIRED, ..] => Some(false),
        [EDITED, ..] => Some(true),
        _ => None,
    }
}

#[derive(Deserialize)]
pub(super) enum Read {
    Latest(Version),
    Siblings(Siblings),
    Counter(Vec<Sum>),
    Clear(Clear),
    Conflict(Conflict),
    Expired(Expired),
    MarkedCounter(Vec<(Sum, Timestamp)>),
    ExtendedCounter(Vec<(Sum, Timestamp, Extra)>),
    WithBirth(Version, Timestamp),
    Superseding(Siblings, Vec<bool>),
    WithTrims(Clear, Vec<Trim>),
    WithBases(Vec<(Sum, Timestamp, bool)>),
    Annotated(Siblings, Vec<Notes>),
    Edited(Version, Timestamp, Timestamp),
    Updated(Version, Box<Provenance>, Option<(Timestamp, Timestamp)>),
    WithUpdates(
        Siblings,
        Vec<(Notes, Option<Box<Provenance>>)>,
        VersionVector,
    ),
}

#[derive(Serialize)]
enum Written<'a> {
    Latest(&'a Version),
    Siblings(&'a Siblings),
    Counter(&'a [Sum]),
    Clear(&'a Clear),
    Conflict(&'a Conflict),
    Expired(&'a Expired),
    MarkedCounter(Vec<(&'a Sum, Timestamp)>),
    ExtendedCounter(Vec<(&'a Sum, Timestamp, &'a Extra)>),
    WithBirth(&'a Version, Timestamp),
    Superseding(&'a Siblings, Vec<bool>),
    WithTrims(&'a Clear, &'a [Trim]),
    WithBases(Vec<(&'a Sum, Timestamp, bool)>),
    Annotated(&'a Siblings, Vec<Notes>),
    Edited(&'a Version, Timestamp, Timestamp),
    Updated(&'a Version, &'a Provenance, Option<(Timestamp, Timestamp)>),
    WithUpdates(
        &'a Siblings,
        Vec<(Notes, Option<&'a Provenance>)>,
        &'a VersionVector,
    ),
}

impl Version {
    fn notes(&self) -> Notes {
        (self.supersedes, self.is_blind(), self.condition)
    }

    fn set_notes(&mut self, (supersedes, is_blind, condition): Notes) {
        self.supersedes = supersedes;
        self.condition = condition;
        if is_blind {
            self.kind = WriteKind::Blind;
        }
    }

    /// If it is an edit of a string: its mark, and the timestamp of the last `SET`.
    fn edit(&self) -> Option<(Timestamp, Timestamp)> {
        match self.kind {
            WriteKind::Edit(set_at) => Some((self.birth, set_at)),
            WriteKind::Plain | WriteKind::Blind => None,
        }
    }

    fn with_edit(self, edit: Option<(Timestamp, Timestamp)>) -> Self {
        let Some((birth, set_at)) = edit else {
            return self;
        };

        let kind = WriteKind::Edit(set_at);
        Self {
            birth,
            kind,
            ..self
        }
    }
}

impl From<Read> for Record {
    fn from(read: Read) -> Self {
        match read {
            Read::Latest(version) => Self::Latest(version),
            Read::WithBirth(version, birth) => Self::Latest(Version { birth, ..version }),
            Read::Edited(version, birth, set_at) => {
                Self::Latest(version.with_edit(Some((birth, set_at))))
            }
            Read::Updated(version, provenance, edit) => Self::Latest(Version {
                provenance: Some(provenance),
                ..version.with_edit(edit)
            }),
            Read::Annotated(mut siblings, notes) => {
                for (version, notes) in siblings.versions.iter_mut().zip(notes) {
                    version.set_notes(notes);
                }
                Self::Siblings(siblings)
            }
            Read::WithUpdates(mut siblings, notes, deleted) => {
                for (version, (notes, provenance)) in siblings.versions.iter_mut().zip(notes) {
                    version.set_notes(notes);
                    version.provenance = provenance;
                }
                siblings.deleted = deleted;
                Self::Siblings(siblings)
            }
            Read::Siblings(siblings) => Self::Siblings(siblings),
            Read::Superseding(mut siblings, flags) => {
                for (version, supersedes) in siblings.versions.iter_mut().zip(flags) {
                    version.supersedes = supersedes;
                }
                Self::Siblings(siblings)
            }
            Read::WithTrims(clear, trims) => Self::Clear(Clear { trims, ..clear }),
            Read::Counter(sums) => Self::Counter(sums),
            Read::Clear(clear) => Self::Clear(clear),
            Read::Conflict(conflict) => Self::Conflict(conflict),
            Read::Expired(expired) => Self::Expired(expired),
            Read::ExtendedCounter(sums) => {
                let whole = |(sum, mark, extra)| Sum { mark, extra, ..sum };
                Self::Counter(sums.into_iter().map(whole).collect())
            }
            Read::WithBases(sums) => {
                let whole = |(sum, mark, is_base)| Sum {
                    mark,
                    is_base,
                    ..sum
                };
                Self::Counter(sums.into_iter().map(whole).collect())
            }
            Read::MarkedCounter(sums) => {
                let sums = sums.into_iter().map(|(sum, mark)| Sum { mark, ..sum });
                Self::Counter(sums.collect())
            }
        }
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        let is_annotated = |it: &Version| it.is_blind() || it.condition.is_some();
        let has_updates = |it: &Siblings| {
            !it.deleted.is_empty() || it.versions.iter().any(|it| it.provenance.is_some())
        };

        let written = match self {
            Self::Latest(version) => match (&version.provenance, version.edit(), version.birth) {
                (Some(provenance), edit, _) => Written::Updated(version, provenance, edit),
                (None, Some((mark, set_at)), _) => Written::Edited(version, mark, set_at),
                (None, None, Timestamp::ZERO) => Written::Latest(version),
                (None, None, birth) => Written::WithBirth(version, birth),
            },
            Self::Siblings(siblings) if has_updates(siblings) => {
                let versions = siblings.versions.iter();
                let notes = versions.map(|it| (it.notes(), it.provenance.as_deref()));
                Written::WithUpdates(siblings, notes.collect(), &siblings.deleted)
            }
            Self::Siblings(siblings) if siblings.versions.iter().any(is_annotated) => {
                let notes = siblings.versions.iter().map(Version::notes);
                Written::Annotated(siblings, notes.collect())
            }
            Self::Siblings(siblings) if siblings.versions.iter().any(|it| it.supersedes) => {
                let flags = siblings.versions.iter().map(|it| it.supersedes);
                Written::Superseding(siblings, flags.collect())
            }
            Self::Siblings(siblings) => Written::Siblings(siblings),
            Self::Counter(sums) if sums.iter().any(|sum| sum.is_base) => {
                let sums = sums.iter().map(|sum| (sum, sum.mark, sum.is_base));
                Written::WithBases(sums.collect())
            }
            Self::Counter(sums) if sums.iter().any(|sum| !sum.extra.is_empty()) => {
                let sums = sums.iter().map(|sum| (sum, sum.mark, &sum.extra));
                Written::ExtendedCounter(sums.collect())
            }
            Self::Counter(sums) if sums.iter().all(|sum| sum.mark == Timestamp::ZERO) => {
                Written::Counter(sums)
            }
            Self::Counter(sums) => {
                Written::MarkedCounter(sums.iter().map(|sum| (sum, sum.mark)).collect())
            }
            Self::Clear(clear) if clear.trims.is_empty() => Written::Clear(clear),
            Self::Clear(clear) => Written::WithTrims(clear, &clear.trims),
            Self::Conflict(conflict) => Written::Conflict(conflict),
            Self::Expired(expired) => Written::Expired(expired),
        };
        written.serialize(to)
    }
}
