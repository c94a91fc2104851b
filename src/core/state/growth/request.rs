//! What a copier asks of partitions, and their answers. Each request may come late and twice.

use std::cmp::Ordering;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::tables::Shard;
use crate::state::{CacheState, Turn};
use crate::{Origin, Record, RecordKey, State, VersionVector, Wall};

/// A request to the leader of a parent or a child. It is answered like a linearizable read.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum GrowthRequest {
    /// Gets the [`GrowthData::Progress`] of a child.
    Survey,
    /// Gets [`GrowthData::Drained`] from a parent that this stage has closed, once no client can change it any more.
    Drain(u64),
    /// Gets the next [`GrowthData::Page`] of a parent.
    Export(PageQuery),
    /// Gives a child its part of a page, and gets its [`GrowthData::Progress`].
    Import(Box<Page>),
}

/// Asks a parent for a page.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PageQuery {
    /// The copier's stage.
    pub stage: u64,
    /// What all children have.
    pub from: CopyPosition,
    /// The journal and the scan each fill about this much of the page, so that the scan ends however much changes.
    pub share_bytes: usize,
}

/// The answer to a [`GrowthRequest`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum GrowthData {
    /// How far a child is.
    Progress(Progress),
    /// The changes that a closed parent has.
    Drained(VersionVector),
    /// `None` if the journal lacks the position.
    Page(Option<Box<Page>>),
}

/// What a child has of its parent: the scanned rows, with all changes up to an entry of the journal.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CopyPosition {
    /// `None` before the first page.
    pub journal: Option<u64>,
    /// Where the scan goes on.
    pub scan: Scan,
}

/// A position in the scan of a parent.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Scan {
    /// Before the first record.
    #[default]
    Start,
    /// After the record with this stored name.
    Records(Vec<u8>),
    /// After all records, and after this entry in the index of responses.
    Responses(Vec<u8>),
    /// After everything.
    Done,
    /// Before all records, and after the definition of the table with this prefix.
    Definitions(Vec<u8>),
}

impl Scan {
    fn rank(&self) -> (u8, &[u8]) {
        match self {
            Self::Start => (0, &[]),
            Self::Definitions(after) => (1, after),
            Self::Records(after) => (2, after),
            Self::Responses(after) => (3, after),
            Self::Done => (4, &[]),
        }
    }
}

impl Ord for Scan {
    fn cmp(&self, other: &Self) -> Ordering {
        self.rank().cmp(&other.rank())
    }
}

impl PartialOrd for Scan {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// Rows of a parent, from one snapshot.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub struct Page {
    /// The stage in which it was read.
    pub stage: u64,
    /// The incarnation of the parent. The journals of two incarnations do not fit together.
    pub origin: Option<Origin>,
    /// The position that a child must have reached.
    pub from: CopyPosition,
    /// Its position afterwards.
    pub to: CopyPosition,
    /// The last entry of the journal in the snapshot.
    pub as_of: u64,
    /// When the snapshot was taken.
    pub read_at: Wall,
    /// How far the scan is.
    pub percent: u16,
    /// The records, or `None` for those that are gone. Definitions of tables come first.
    pub records: Vec<(RecordKey, Option<Record>)>,
    /// The responses for retries.
    pub responses: Vec<Response>,
    /// The parent forgets the responses that had expired by then. Its journal does not say so.
    pub responses_until: Wall,
    /// What only some pages have.
    pub supplement: Supplement,
}

/// The end of a [`Page`].
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(from = "SupplementForm", into = "SupplementForm")]
pub struct Supplement {
    /// Seals a child. Only a [complete](Page::is_complete) page has it.
    pub inheritance: Option<Inheritance>,
    /// The turns of the late entries among the records.
    pub turns: Vec<(RecordKey, Turn)>,
}

impl Page {
    /// Whether a child has exactly its part of the snapshot after this page.
    pub fn is_complete(&self) -> bool {
        self.to.scan == Scan::Done && self.to.journal == Some(self.as_of)
    }
}

/// The remembered response to a write with an idempotency key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Response {
    /// The idempotency key.
    pub id: u128,
    /// When it may be forgotten.
    pub until: Wall,
    /// The [place](crate::KeyspaceKind::place) of the written key. Unknown below cluster version 8.
    pub place: Option<u16>,
    /// The stored value, without its checksum. It is empty if the parent has deleted it.
    pub value: Bytes,
}

/// What a child takes over from its parent beside rows.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Inheritance {
    /// The parent's state.
    pub state: State,
    /// The part of that state which is stored apart.
    pub cache: CacheState,
    /// Becomes [`Progress::ancestors`].
    pub ancestors: Vec<Origin>,
    /// The shards of its streams.
    #[serde(skip)]
    pub shards: Vec<Shard>,
}

/// A supplement in the oldest form that can express it.
#[derive(Serialize, Deserialize)]
enum SupplementForm {
    Empty,
    Inheritance(Inheritance),
    /// Since cluster version 9.
    WithShards(Option<Inheritance>, Vec<Shard>),
    /// Since cluster version 12. Only tables have shards, and only Redis keys have turns.
    WithTurns(Option<Inheritance>, Vec<(RecordKey, Turn)>),
}

impl From<Supplement> for SupplementForm {
    fn from(Supplement { inheritance, turns }: Supplement) -> Self {
        match inheritance {
            _ if !turns.is_empty() => Self::WithTurns(inheritance, turns),
            None => Self::Empty,
            Some(inheritance) if inheritance.shards.is_empty() => Self::Inheritance(inheritance),
            Some(mut inheritance) => {
                let shards = std::mem::take(&mut inheritance.shards);
                Self::WithShards(Some(inheritance), shards)
            }
        }
    }
}

impl From<SupplementForm> for Supplement {
    fn from(form: SupplementForm) -> Self {
        let (inheritance, turns) = match form {
            SupplementForm::Empty => (None, Vec::new()),
            SupplementForm::Inheritance(inheritance) => (Some(inheritance), Vec::new()),
            SupplementForm::WithShards(inheritance, shards) => {
                let inheritance = inheritance.map(|it| Inheritance { shards, ..it });
                (inheritance, Vec::new())
            }
            SupplementForm::WithTurns(inheritance, turns) => (inheritance, turns),
        };
        Self { inheritance, turns }
    }
}

/// How far a child is. It is stored with the child's rows.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Progress {
    /// [`Page::origin`] of all its pages.
    pub origin: Option<Origin>,
    /// What it has.
    pub position: CopyPosition,
    /// [`Page::as_of`] of its last page.
    pub as_of: u64,
    /// How far the scan is.
    pub percent: u16,
    /// The latest [`Page::read_at`] that the child has caught up with, including its indexes.
    pub current_at: Wall,
    /// [`Page::as_of`] and [`Page::read_at`] of the page that it is catching up with. Under constant writes, no page may be complete.
    pub goal: (u64, Wall),
    /// The last stage that has sealed it, or 0. It takes no more pages of that stage, or of earlier ones.
    pub sealed: u64,
    /// The origins of its parent and of earlier ancestors in this region. It has all their changes.
    pub ancestors: Vec<Origin>,
    /// Whether it has changes of its own, which proves that the switch has happened. Set only in answers.
    pub is_in_use: bool,
    /// What counts against its share of a size limit. Set only in answers.
    pub live_bytes: u64,
    /// Whether it has an incarnation, and so waits for no stranded parent. Set only in answers.
    pub has_incarnation: bool,
}
