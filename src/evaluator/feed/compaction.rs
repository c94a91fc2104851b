//! Reduces a sequence of change records to the elements that are left at its end, in a keyspace of any kind.
//!
//! A restore must not replay history: workers would take finished jobs again, and a cache would evict keys to make room for deleted
//! ones. So a first pass keeps the last [`Mark`] of each subject, and a second one asks whether each record [survives](surviving).

use std::hash::{Hash, Hasher};

use aws_lc_rs::digest::{Context, SHA256};
use sterna_core::Wall;
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion, Json, TableChange};

use crate::types::long_names;

/// A hash of what a record is about: an element, a collection, a key, or the expiry of a key.
pub type Subject = [u8; 16];

/// A record, as far as it concerns earlier ones.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Mark {
    /// Its place in the sequence.
    pub number: u64,
    /// The new expiry time, if the record only changes that.
    pub expires: Option<Wall>,
}

/// The mark of the record with this number.
pub fn mark(number: u64, record: &ChangeRecord) -> (Subject, Mark) {
    let (part, expires) = match &record.change {
        Change::Put { content, .. } => (content.deletion(), None),
        Change::Expire(at) => (Deletion::Expiry, Some(*at)),
        Change::Delete(deletion) => (deletion.clone(), None),
        Change::Table(generation, TableChange::Item(key, _)) => {
            let item = (
                generation,
                key.partition.text(),
                key.sort.as_ref().map(Json::text),
            );
            return (
                subject(record, &item),
                Mark {
                    number,
                    expires: None,
                },
            );
        }
        Change::Table(_, TableChange::Define(..) | TableChange::Drop) => (Deletion::Key, None),
    };
    (subject(record, &part), Mark { number, expires })
}

/// The record with its final expiry time, if it sets an element that no later record replaces or deletes. Which tables survive
/// is up to [`NewestTables`](sterna_wire::change_record::NewestTables).
///
/// # Errors
/// Those of `last`, which finds the last mark of a subject.
pub fn surviving<E>(
    number: u64,
    mut record: ChangeRecord,
    last: impl Fn(Subject) -> Result<Option<Mark>, E>,
) -> Result<Option<ChangeRecord>, E> {
    if let Change::Table(_, TableChange::Item(_, Some(_))) = record.change {
        let is_last = last(mark(number, &record).0)?.is_none_or(|last| last.number <= number);
        return Ok(is_last.then_some(record));
    }
    let Some(content) = record.content() else {
        return Ok(None);
    };
    let later =
        |part: Deletion| Ok(last(subject(&record, &part))?.filter(|mark| mark.number > number));
    let set = matches!(content, Content::Member(_)).then_some(Deletion::Set);
    let map = matches!(
        content,
        Content::Field(..) | Content::ExpiringField(..) | Content::FieldCounter(..)
    )
    .then_some(Deletion::Map);
    for part in [content.deletion(), Deletion::Key]
        .into_iter()
        .chain(set)
        .chain(map)
        .chain(by_alias(content))
    {
        if later(part)?.is_some() {
            return Ok(None);
        }
    }
    if let Some(renewal) = later(Deletion::Expiry)?
        && let Change::Put { expires, .. } = &mut record.change
    {
        *expires = renewal.expires;
    }
    Ok(Some(record))
}

/// How a Redis keyspace reports the deletion of an element with a long name.
fn by_alias(content: &Content) -> Option<Deletion> {
    let mut deletion = content.deletion();
    let (Deletion::Member(name) | Deletion::Field(name)) = &mut deletion else {
        return None;
    };
    *name = long_names::is_long(name).then(|| long_names::stored(name))?;
    Some(deletion)
}

fn subject(record: &ChangeRecord, part: &impl Hash) -> Subject {
    let mut hasher = Sha256(Context::new(&SHA256));
    (record.database, &record.key, part).hash(&mut hasher);
    hasher.prefix().unwrap_or_default()
}

/// Clients choose the keys, so collisions must be hard to find.
struct Sha256(Context);

impl Sha256 {
    fn prefix<const N: usize>(&self) -> Option<[u8; N]> {
        self.0.clone().finish().as_ref().first_chunk().copied()
    }
}

impl Hasher for Sha256 {
    fn write(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    fn finish(&self) -> u64 {
        self.prefix().map_or(0, u64::from_le_bytes)
    }
}
