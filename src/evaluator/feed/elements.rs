//! What clients see of single elements of a key, for the change feed.

use bytes::Bytes;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use sterna_core::state::{ElementValue, STREAM_POSITION_BYTES, group_record};
use sterna_core::{Added, Element, RegionId};
use sterna_wire::resp::format_float;

use crate::types::entry_id::EntryId;
use crate::types::sorted_set::SortedSet;
use crate::types::stream::{self, History};
use crate::types::text::Text;
use crate::types::value::Kind as _;

/// An element of a key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum ElementView {
    /// The text of a string, a field or an item.
    Text(Bytes),
    /// A member of a set, which has no value.
    Member,
    /// The score of a member, as a text.
    Score(String),
    /// The number of an entry of a stream, and its names and values.
    Entry(u64, Vec<Bytes>),
    /// The names and values of a stream's history, or of a record of its groups.
    Record(Vec<Bytes>),
}

impl ElementView {
    /// `written` is what the element has, and `added` the sum of its counter. `None` if clients do not see it.
    pub(crate) fn new(
        element: &Element,
        written: Option<Bytes>,
        added: Option<Added>,
    ) -> Option<Self> {
        match element {
            Element::Value | Element::Field(_) => {
                let mut text = Text::default();
                text.load(&Element::Value, written.map(ElementValue::Bytes));
                text.load(&Element::Counter, added.map(ElementValue::Added));
                Some(Self::Text(text.get()))
            }
            Element::Member(_) => Some(Self::Member),
            Element::Score(name) => {
                let mut set = SortedSet::default();
                set.load(element, written.map(ElementValue::Bytes));
                set.load(
                    &Element::AddedScore(name.clone()),
                    added.map(ElementValue::Added),
                );
                set.score(name).map(format_float).map(Self::Score)
            }
            Element::Item(position) if entry_id(position) == Some(EntryId::ZERO) => {
                Some(Self::Record(History::decode(written?)?.fields().into()))
            }
            Element::Item(position) if entry_id(position).is_some() => written
                .map(|entry| Self::Entry(stream::number(&entry), stream::fields(&entry).collect())),
            Element::Item(position) if group_record(position).is_some() => {
                Some(Self::Record(stream::fields(&written?).collect()))
            }
            Element::Item(_) => written.map(Self::Text),
            Element::Clear(_)
            | Element::Counter
            | Element::Conflict(_)
            | Element::IdempotencyKey(_)
            | Element::FieldCounter(_)
            | Element::FieldDeadline(_)
            | Element::Expiry
            | Element::TableItem(_)
            | Element::Floor
            | Element::Birth(_)
            | Element::AddedScore(_) => None,
        }
    }
}

/// The id of an entry, if this is its position, and not that of an item in a list.
fn entry_id(position: &Bytes) -> Option<EntryId> {
    let is_entry = position.len() == STREAM_POSITION_BYTES;
    stream::place(position)
        .filter(|_| is_entry)
        .map(|(id, _)| id)
}

/// The id of an entry as a text, if this is its position, and not that of an item in a list.
pub(crate) fn entry_id_text(position: &Bytes) -> Option<String> {
    entry_id(position).map(|id| id.to_string())
}

/// The region that has made the entry at this position. It tells entries with the same id apart.
pub(crate) fn entry_origin(position: &Bytes) -> Option<RegionId> {
    let is_entry = entry_id(position).is_some_and(|id| id != EntryId::ZERO);
    let (_, region) = stream::place(position).filter(|_| is_entry)?;
    Some(region)
}

/// The position of an item in a list as a text. Positions sort like these texts.
pub(crate) fn position_text(position: &[u8]) -> String {
    HEXLOWER.encode(position)
}

/// Reads the text of a position.
pub(crate) fn parse_position(text: &[u8]) -> Option<Bytes> {
    HEXLOWER_PERMISSIVE.decode(text).ok().map(Bytes::from)
}
