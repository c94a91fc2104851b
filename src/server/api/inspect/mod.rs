//! One region's copy of a key, truncated for display.

mod edit;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::state::{InspectedElement, InspectedVersion, Inspection, KeyType};
use sterna_core::{
    Consistency, Data, Duration, Element, KeyspaceId, Operation, Outcome, RecordKey, Request,
    Unavailable, VisibleValue, Wall,
};
use sterna_placement::{Keyspace, MergePolicy, Topology};
use sterna_wire::change_record::Content;
use sterna_wire::{Blob, Utc};

use super::NodeHandle;
use super::outcome::region_name;

/// Limit of the bytes shown of an element, for its name and values together.
const ELEMENT_BYTES_MAX: usize = 1 << 10;
/// A longer element is still shown in full if it fits its equal share of these bytes.
const PAGE_BYTES_MAX: usize = 100 * ELEMENT_BYTES_MAX;
/// Limit of the names and values shown of a stream entry.
const ENTRY_TEXTS_MAX: usize = 64;
/// The id of the record that holds a stream's last id. That record is not an entry.
const NO_ENTRY: &str = "0-0";

/// A preview of a region's copy of a key, with the hashes that compare it to other copies.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeyCopy {
    pub(crate) preview: Preview,
    /// See [`Inspection::hash`].
    pub(crate) hash: Option<u128>,
    /// See [`Inspection::leaf`].
    leaf: u128,
}

/// A page of the elements of a key.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Preview {
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    key_type: Option<String>,
    size: u64,
    /// Whether the whole key was read. If not, `size` is a lower bound.
    is_whole: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    parts: Vec<ElementPreview>,
    conflicts: Vec<ElementPreview>,
}

/// A truncated element. Its JSON fields are named as in the change feed.
#[derive(PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct ElementPreview {
    #[serde(skip_serializing_if = "Option::is_none")]
    field: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    member: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    origin: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    part: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Blob>,
    #[serde(skip_serializing_if = "Option::is_none")]
    counter: Option<i128>,
    #[serde(skip_serializing_if = "Option::is_none")]
    score: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    entry: Option<Vec<Blob>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    state: Option<Vec<Blob>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    deleted: Option<String>,
    /// The length of the whole value.
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes: Option<usize>,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    is_cut: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    region: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    written: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires: Option<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    shares: Vec<Share>,
}

/// What a region has added to a counter.
#[derive(PartialEq, Debug, Serialize, Deserialize)]
struct Share {
    region: String,
    sum: i128,
}

impl KeyCopy {
    /// Reads a stored key from any replica in the node's region, without checking permissions. The error completes a sentence.
    pub(crate) async fn read(
        node: &impl NodeHandle,
        keyspace: KeyspaceId,
        key: Bytes,
        offset: u16,
        timeout: Duration,
    ) -> Result<Self, &'static str> {
        let topology = node.topology();
        let stored_in = topology.keyspace(keyspace);
        let stored_in = stored_in.ok_or("it does not know the keyspace yet")?;
        let name = if stored_in.merge == MergePolicy::Redis {
            sterna_evaluator::client_key(&key).1
        } else {
            key.clone()
        };
        let number = stored_in.partition_of(&name, topology.partitions);
        let operation = match offset {
            0 => Operation::Inspect(number, key),
            _ => Operation::InspectFrom(number, key, offset),
        };
        let request = Request::new(keyspace, operation, Consistency::Eventual);
        let outcome = node.call(request, timeout).await;
        if let Outcome::Read(Data::Inspection(found), _) = outcome {
            Ok(Self::new(&found, stored_in, &topology))
        } else if outcome == Outcome::Unavailable(Unavailable::Overloaded) {
            Err("it is overloaded")
        } else {
            Err("no replica can read its data at present")
        }
    }

    /// Whether two copies reflect the same writes. `None` if the key is too large to tell.
    pub(crate) fn is_same(&self, other: &Self) -> Option<bool> {
        if let (Some(ours), Some(theirs)) = (self.hash, other.hash) {
            return Some(ours == theirs);
        }
        let (ours, theirs) = (&self.preview, &other.preview);
        let has_fewer = |a: &Preview, b: &Preview| a.is_whole && a.size < b.size;
        if has_fewer(ours, theirs)
            || has_fewer(theirs, ours)
            || ours.parts.iter().zip(&theirs.parts).any(|(a, b)| a != b)
        {
            return Some(false);
        }
        (self.leaf == other.leaf).then_some(true)
    }

    fn new(found: &Inspection, keyspace: &Keyspace, topology: &Topology) -> Self {
        let first = found.elements.first();
        let key_type = first.map(|first| type_name(keyspace, &first.element).to_owned());
        let parts = found.elements.iter();
        let room = PAGE_BYTES_MAX / parts.len().clamp(1, 100);
        let mut parts: Vec<_> = parts
            .map(|element| ElementPreview::new(element, room, keyspace, topology))
            .collect();
        parts.retain(|element| element.id.as_deref() != Some(NO_ENTRY));
        let conflicts = found.conflicts.iter().map(|version| {
            let mut lost = ElementPreview::default();
            match &version.value {
                Some(value) => lost.set_content(Content::Value(value.clone()), ELEMENT_BYTES_MAX),
                None => lost.deleted = Some("value".to_owned()),
            }
            lost.with_version(version, topology)
        });
        let preview = Preview {
            key_type,
            size: found.size - (found.elements.len() - parts.len()) as u64,
            is_whole: found.hash.is_some(),
            expires: found.expires.map(time),
            conflicts: conflicts.collect(),
            parts,
        };
        Self {
            preview,
            hash: found.hash,
            leaf: found.leaf,
        }
    }
}

impl ElementPreview {
    fn new(found: &InspectedElement, room: usize, of: &Keyspace, topology: &Topology) -> Self {
        let shares = found.shares.iter().map(|(region, sum)| Share {
            region: region_name(topology, *region).to_owned(),
            sum: *sum,
        });
        let mut preview = Self {
            shares: shares.collect(),
            ..Self::default()
        };
        // The content is missing if only part of a long name was read.
        if let Some(content) = content(found, of) {
            let mut versions = found.version.iter();
            let fits =
                versions.all(|it| it.bytes <= room.min(it.value.as_ref().map_or(0, Bytes::len)));
            preview.set_content(content, if fits { room } else { ELEMENT_BYTES_MAX });
        }
        match &found.version {
            Some(version) => preview.with_version(version, topology),
            None => preview,
        }
    }

    fn with_version(mut self, version: &InspectedVersion, topology: &Topology) -> Self {
        let read = version.value.as_ref().map_or(0, Bytes::len);
        if read < version.bytes {
            self.is_cut = true;
            self.bytes = Some(self.bytes.unwrap_or(read) + version.bytes - read);
        }
        self.region = Some(region_name(topology, version.region).to_owned());
        self.written = Some(time(Wall(version.timestamp.micros)));
        self.expires = version.expires.map(time);
        self
    }

    fn set_content(&mut self, content: Content, mut bytes_left: usize) {
        let mut is_cut = false;
        let mut shorten = |text: &Bytes| {
            let visible = truncate(text, bytes_left);
            is_cut |= visible.len() < text.len();
            bytes_left -= visible.len();
            Blob(visible)
        };
        let mut value = None;
        match content {
            Content::Value(text) => value = Some(text),
            Content::Siblings(all) => value = all.into_iter().next(),
            Content::Counter(sum) => self.counter = Some(sum),
            Content::Field(name, text) | Content::ExpiringField(name, text, _) => {
                (self.field, value) = (Some(shorten(&name)), Some(text));
            }
            Content::FieldCounter(name, sum) => {
                (self.field, self.counter) = (Some(shorten(&name)), Some(sum));
            }
            Content::Member(name) => self.member = Some(shorten(&name)),
            Content::Score(name, score) => {
                (self.member, self.score) = (Some(shorten(&name)), Some(score));
            }
            Content::Item(at, text) => (self.at, value) = (Some(at), Some(text)),
            Content::Entry(id, texts, _) => {
                (self.id, self.origin) = (Some(id.id), id.origin);
                let first = texts.iter().take(ENTRY_TEXTS_MAX);
                self.entry = Some(first.map(&mut shorten).collect());
                self.is_cut = texts.len() > ENTRY_TEXTS_MAX;
            }
            Content::Group(name, texts) => {
                (self.group, self.part) = (Some(shorten(&name.group)), Some(shorten(&name.part)));
                self.state = Some(texts.iter().map(&mut shorten).collect());
            }
        }
        self.bytes = value.as_ref().map(Bytes::len);
        self.value = value.as_ref().map(shorten);
        self.is_cut |= is_cut;
    }
}

/// The type of a key, judged by its first element.
pub(crate) fn type_name(keyspace: &Keyspace, element: &Element) -> &'static str {
    let is_redis = keyspace.merge == MergePolicy::Redis;
    match KeyType::of(element) {
        Some(KeyType::String) | None if is_redis => "string",
        Some(KeyType::String) if *element == Element::Counter => "counter",
        Some(KeyType::String) | None => "value",
        Some(KeyType::Hash) if is_redis => "hash",
        Some(KeyType::Hash) => "map",
        Some(KeyType::Set) => "set",
        Some(KeyType::SortedSet) => "zset",
        Some(KeyType::List) => "list",
        Some(KeyType::Stream) => "stream",
    }
}

/// An element as clients read it.
fn content(found: &InspectedElement, keyspace: &Keyspace) -> Option<Content> {
    let written = found.version.as_ref().and_then(|it| it.value.clone());
    let added = found.added.as_ref().map(|added| added.whole);
    if keyspace.merge == MergePolicy::Redis {
        let visible = VisibleValue::object(written, found.added.clone(), None);
        let record = RecordKey::new(Bytes::new(), found.element.clone());
        return sterna_evaluator::change_record_of(&record, visible)?
            .content()
            .cloned();
    }
    Some(match found.element.clone() {
        Element::Value => Content::Value(written?),
        Element::Counter => Content::Counter(added?),
        Element::Field(name) => Content::Field(name, written?),
        Element::FieldCounter(name) => Content::FieldCounter(name, added?),
        Element::Member(name) => Content::Member(name),
        Element::Clear(_)
        | Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::Expiry
        | Element::TableItem(_)
        | Element::FieldDeadline(_)
        | Element::Floor
        | Element::Birth(_)
        | Element::AddedScore(_)
        | Element::Score(_)
        | Element::Item(_) => return None,
    })
}

/// Truncates to `bytes_max` bytes, but never inside a UTF-8 character.
fn truncate(text: &Bytes, bytes_max: usize) -> Bytes {
    if text.len() <= bytes_max {
        return text.clone();
    }
    let cut = text.slice(..bytes_max);
    match std::str::from_utf8(&cut) {
        Err(error) if error.error_len().is_none() => cut.slice(..error.valid_up_to()),
        Ok(_) | Err(_) => cut,
    }
}

fn time(at: Wall) -> String {
    Utc(at).to_string()
}
