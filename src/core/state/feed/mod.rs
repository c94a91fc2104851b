//! The change feed of a partition: everything that it has, and what changes.
//!
//! Each page comes from one snapshot. It has what has changed since the page before, and goes on with a scan of all
//! records. So a reader that has read everything has exactly the state of the partition at one instant, whichever replicas
//! and regions have answered. Change logs have no values, so a reader sees the present state, and not what was before.

mod cursor;
pub(super) mod last_writes;
mod objects;
pub(super) mod recent;
mod tables;
mod uncovered;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::clear::Clear;
use crate::model::element::KEYSPACE_BYTES;
use crate::model::store::{ColumnFamily, Span, StoreError, continue_if};
use crate::model::tables::TableVersion;
use crate::{
    Collection, Dot, Element, KeyspaceKind, PartitionId, Read, RecordKey, VersionVector, Wall,
};

use super::merge::partition_span;
use super::read::LiveValue;
use super::redis::cleared_sums::is_cleared_counter;
use super::walk::READ_BYTES_MAX;
use super::{ChangeLogEntry, Gaps, KeyTime, State, entries, names};

use objects::Object;

pub use cursor::{CursorQuery, FeedCursor};
pub(super) use objects::register_and_counter;

/// The most bytes of changes in a page.
const PAGE_BYTES_MAX: usize = 12 << 20;
/// The limit of a page including its scan, which must fit into a message. The scan may add a large sibling from each region.
const MESSAGE_BYTES_MAX: usize = 120 << 20;
/// The approximate overhead of an item beside its names and values, in bytes.
const ITEM_BYTES: usize = 48;

/// A reader's position in the feed. It names changes by their origins, so any replica of any region can continue from it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeedPosition {
    /// The changes that the reader has. `None` in its first query, which starts at the replica's current state.
    pub since: Option<VersionVector>,
    /// The stored key, without the keyspace, at which the scan continues. `None` if the scan is complete or not wanted.
    pub scan: Option<Bytes>,
}

impl FeedPosition {
    /// The position of a reader that wants all data, and then the changes.
    pub const START: Self = Self {
        since: None,
        scan: Some(Bytes::new()),
    };
    /// The position of a reader that wants only future changes.
    pub const NOW: Self = Self {
        since: None,
        scan: None,
    };
}

/// Asks for a page of the feed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct FeedQuery {
    /// The reader's position.
    pub position: FeedPosition,
    /// Only keys that begin with this.
    pub prefix: Bytes,
    /// The page ends after this many items; at least 1. This never separates the items of one change.
    pub limit: usize,
    /// The page ends after this many bytes of names and values.
    pub bytes_max: usize,
    /// The page ends after a scan of this many records.
    pub visits_max: usize,
}

/// How a reader learns when the keys of a Redis keyspace expire.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FeedExpiry {
    /// The reader drops each element at the deadline that came with it. So a new deadline resends all elements of the key.
    Element,
    /// The reader keeps a key until the feed deletes it. A new deadline of a large key resends only its [`Element::Expiry`].
    Key,
}

/// The answer to a [`FeedQuery`].
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum FeedAnswer {
    /// A page.
    Page(FeedPage),
    /// This replica lacks changes that the reader has.
    Behind,
    /// The change log no longer reaches back to the reader's position, or large changes cannot be delivered: the reader must start again.
    Lost,
}

/// A page of the feed.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct FeedPage {
    /// The current values, each element at most once. The definitions of tables come first, and then deletions.
    pub items: Vec<(RecordKey, VisibleValue)>,
    /// The reader's position after this page.
    pub next: FeedPosition,
    /// Whether the reader now has the state of the partition.
    pub is_current: bool,
}

/// The value of an element, as clients see it. The element names both a register and its counter in Redis keyspaces:
/// [`Element::Value`], [`Element::Field`] or [`Element::Score`].
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VisibleValue {
    /// The element does not exist. After an [`Element::Clear`], everything that the collection still has follows, and in evaluated
    /// keyspaces everything that the key still has.
    Nothing,
    /// The value of a key, a member or a field. There may be several in a `siblings` keyspace; the latest comes first.
    Values(Vec<LiveValue>),
    /// A counter.
    Counter(i128),
    /// In a Redis keyspace: what was written, what was added to it, and when the key expires.
    Object {
        /// The last written value.
        written: Option<Bytes>,
        /// The sum of the additions since then.
        added: Option<i128>,
        /// When the key expires.
        expires: Option<Wall>,
    },
    /// Like [`VisibleValue::Object`], with fractions or sketches among the additions.
    Extended {
        /// The last written value.
        written: Option<Bytes>,
        /// The additions since then.
        added: crate::Added,
        /// When the key expires.
        expires: Option<Wall>,
    },
    /// A field of a Redis hash that has a deadline of its own.
    ExpiringField {
        /// The last written value.
        written: Option<Bytes>,
        /// The additions since then.
        added: Option<crate::Added>,
        /// When the key expires.
        expires: Option<Wall>,
        /// When the field expires.
        field_expires: Wall,
    },
}

impl VisibleValue {
    /// An element of a key in a Redis keyspace, in the oldest form that can express it.
    pub fn object(
        written: Option<Bytes>,
        added: Option<crate::Added>,
        expires: Option<Wall>,
    ) -> Self {
        match added {
            Some(added) if !added.is_whole() => Self::Extended {
                written,
                added,
                expires,
            },
            added => Self::Object {
                written,
                added: added.map(|added| added.whole),
                expires,
            },
        }
    }

    /// The approximate size of the values, in bytes.
    pub fn size(&self) -> usize {
        match self {
            Self::Nothing | Self::Counter(_) => 0,
            Self::Values(values) => values.iter().map(|value| value.value.len() + 32).sum(),
            Self::Object { written, .. } | Self::ExpiringField { written, .. } => {
                written.as_ref().map_or(0, Bytes::len)
            }
            Self::Extended { written, added, .. } => {
                written.as_ref().map_or(0, Bytes::len) + added.size()
            }
        }
    }
}

/// Answers a query about a partition, of `partitions` in its keyspace, for a reader without a cursor.
pub fn feed(
    partition: PartitionId,
    partitions: u16,
    query: FeedQuery,
    expiry: FeedExpiry,
    now: Wall,
    store: &impl Read,
) -> Result<FeedAnswer, StoreError> {
    let query = CursorQuery {
        query,
        cursor: FeedCursor::default(),
        expiry,
        change_bytes_max: PAGE_BYTES_MAX,
    };
    let (answer, _) = read_page(partition, partitions, query, Oversize::Lost, now, store)?;
    Ok(answer)
}

/// Like [`feed`], but delivers changes of any size. The cursor belongs to the next position of the page.
pub fn feed_with_cursor(
    partition: PartitionId,
    partitions: u16,
    query: CursorQuery,
    now: Wall,
    store: &impl Read,
) -> Result<(FeedAnswer, FeedCursor), StoreError> {
    read_page(partition, partitions, query, Oversize::Split, now, store)
}

/// What becomes of a change that does not fit into a page.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Oversize {
    Lost,
    Split,
}

fn read_page(
    partition: PartitionId,
    partitions: u16,
    CursorQuery {
        query,
        cursor,
        expiry,
        change_bytes_max,
    }: CursorQuery,
    oversize: Oversize,
    now: Wall,
    store: &impl Read,
) -> Result<(FeedAnswer, FeedCursor), StoreError> {
    let state = State::load(partition, store)?;
    let FeedPosition { since, scan } = query.position;
    let mut since = since.unwrap_or_else(|| state.coverage.applied.clone());
    if let Some(refusal) = refusal(&state, &since, &cursor) {
        return Ok((refusal, cursor));
    }

    let is_resending = cursor.is_resending();
    let mut page = Page {
        cursor,
        oversize,
        change_bytes_max: change_bytes_max.clamp(1, PAGE_BYTES_MAX),
        prefix: query.prefix,
        expiry,
        has_collected: since.includes(&state.coverage.collected),
        ..Page::new(partition, partitions, &state, now, store)
    };

    // The scan gets at least half of the page, so that it ends however much changes.
    let share = if scan.is_some() { 2 } else { 1 };
    let (limit, bytes_max) = (query.limit.div_ceil(share), query.bytes_max.div_ceil(share));
    let Some(has_all) = page.advance(&state, &mut since, limit, bytes_max)? else {
        return Ok((FeedAnswer::Lost, page.cursor));
    };

    let (limit, bytes_max) = (page.items.len() + limit, page.bytes + bytes_max);
    let scan = match scan {
        Some(from) if page.bytes <= page.change_bytes_max && !is_resending => {
            let next = page.scan(
                page.records.clone(),
                &from,
                limit,
                bytes_max,
                query.visits_max,
            )?;
            if page.bytes > MESSAGE_BYTES_MAX {
                return Ok((FeedAnswer::Lost, page.cursor));
            }
            next
        }
        Some(_) | None => scan,
    };

    let answer = FeedAnswer::Page(FeedPage {
        items: page.sorted_items(),
        is_current: has_all && scan.is_none(),
        next: FeedPosition {
            since: Some(since),
            scan,
        },
    });
    Ok((answer, page.cursor))
}

/// The answer of a replica that lacks something which the reader has.
fn refusal(state: &State, since: &VersionVector, cursor: &FeedCursor) -> Option<FeedAnswer> {
    if state.cache.is_emptying() {
        return Some(FeedAnswer::Behind);
    }

    let coverage = &state.coverage;
    let read = since.iter().chain(cursor.partial_change());
    let mut missing = read.filter(|dot| !coverage.applied.covers(*dot)).peekable();
    missing.peek()?;

    // Changes that an earlier incarnation has lost will never arrive.
    let is_lost = missing.any(|dot| {
        let current = coverage.incarnations.get(&dot.origin.region);
        current > Some(&dot.origin.incarnation)
    });
    Some(if is_lost {
        FeedAnswer::Lost
    } else {
        FeedAnswer::Behind
    })
}

/// A page that is being read.
struct Page<'a, S> {
    partition: PartitionId,
    /// All records of the partition.
    records: Span,
    cursor: FeedCursor,
    oversize: Oversize,
    /// A page that exceeds this is too large. What a resend will bring counts, too.
    change_bytes_max: usize,
    prefix: Bytes,
    expiry: FeedExpiry,
    time: KeyTime,
    gaps: Gaps,
    store: &'a S,
    items: Vec<(RecordKey, VisibleValue)>,
    seen: BTreeSet<RecordKey>,
    bytes: usize,
    /// The items and bytes of large keys that are resent for a new expiry. They do not count towards the limits: if an expiry is renewed
    /// often, the reader would get one renewal with each page, and never catch up.
    repeated: (usize, usize),
    /// The last collection whose clear was read.
    clear: Option<((Bytes, Collection), Option<Clear>)>,
    /// Caches the keys of a Redis keyspace. Reading a trimmed key is slow until it is swept.
    objects: BTreeMap<Bytes, Object>,
    /// The keys of a Redis keyspace that are known to have no hidden elements.
    without_hidden: BTreeSet<Bytes>,
    /// Caches whether each hash with expiring fields hides another type.
    hides_type: BTreeMap<Bytes, bool>,
    /// Whether the reader has all collected changes. If not, it may hold a sum of which its counter has no trace.
    has_collected: bool,
    /// The key at which the scan has resumed.
    resumed: Option<Bytes>,
    /// The versions of the tables whose items were visited.
    tables: BTreeMap<String, TableVersion>,
}

impl<'a, S: Read> Page<'a, S> {
    /// An empty page for a reader of all keys, which may lack collected changes.
    fn new(
        partition: PartitionId,
        partitions: u16,
        state: &State,
        now: Wall,
        store: &'a S,
    ) -> Self {
        Self {
            partition,
            records: partition_span(partition, partitions),
            cursor: FeedCursor::default(),
            oversize: Oversize::Split,
            change_bytes_max: PAGE_BYTES_MAX,
            prefix: Bytes::new(),
            expiry: FeedExpiry::Key,
            time: KeyTime::at(now, state),
            gaps: Gaps::of(partition, state),
            store,
            items: Vec::new(),
            seen: BTreeSet::new(),
            bytes: 0,
            repeated: (0, 0),
            clear: None,
            objects: BTreeMap::new(),
            without_hidden: BTreeSet::new(),
            hides_type: BTreeMap::new(),
            has_collected: false,
            resumed: None,
            tables: BTreeMap::new(),
        }
    }

    /// Takes the items, in the order of [`FeedPage::items`].
    fn sorted_items(&mut self) -> Vec<(RecordKey, VisibleValue)> {
        let mut items = std::mem::take(&mut self.items);
        items.sort_by_key(|(key, visible)| {
            (
                matches!(key.element, Element::TableItem(_)),
                *visible != VisibleValue::Nothing,
            )
        });
        items
    }

    fn has_objects(&self) -> bool {
        self.partition.kind() == KeyspaceKind::Redis
    }

    /// Adds an element's current value, unless the page already has the element.
    fn add(&mut self, key: RecordKey, visible: VisibleValue) {
        if self.seen.insert(key.clone()) {
            self.bytes += key.size() + visible.size() + ITEM_BYTES;
            self.items.push((key, visible));
        }
    }

    /// Adds what has changed. Returns `false` if the reader must start again.
    fn add_changes(
        &mut self,
        state: &State,
        since: &mut VersionVector,
        limit: usize,
        bytes_max: usize,
    ) -> Result<bool, StoreError> {
        let mut known = BTreeSet::new();
        for Dot { origin, number } in state.coverage.applied.iter() {
            let after = since.get(origin);
            if after == number {
                continue;
            }
            if after < state.log_start(origin) {
                return Ok(false);
            }
            let span = names::changes(self.partition, origin, after, number);
            let (mut changes, mut count) = (Vec::new(), 0);
            let visit = |name: &[u8], entry: ChangeLogEntry| {
                count += entry.keys.len();
                changes.push((names::upto_of(name), entry.keys));
                continue_if(count < limit)
            };
            entries(self.store, ColumnFamily::Logs, &span, visit)?;
            for (upto, keys) in changes {
                let (items, bytes) = (self.items.len(), self.bytes);
                if items - self.repeated.0 >= limit || bytes - self.repeated.1 >= bytes_max {
                    return Ok(true);
                }

                let upto = Dot {
                    origin,
                    number: upto,
                };
                let may_split = self.oversize == Oversize::Split;
                if may_split && self.must_split(&keys) {
                    self.cursor.split(upto);
                    return Ok(true);
                }

                for key in keys.into_iter().filter(|key| known.insert(key.clone())) {
                    self.add_change(key)?;
                    if self.bytes > self.change_bytes_max {
                        self.items.truncate(items);
                        // After other changes, it may still fit into a page of its own.
                        if items == 0 {
                            self.cursor.split(upto);
                        }
                        return Ok(items > 0 || may_split);
                    }
                }
                since.add(upto);
            }
            if since.get(origin) < number {
                return Ok(true);
            }
        }
        Ok(true)
    }

    fn add_change(&mut self, changed: RecordKey) -> Result<(), StoreError> {
        // The change may have given the key new elements.
        self.cursor.expired.take_if(|key| *key == changed.key);

        if !self.is_wanted(&changed) {
            return Ok(());
        }
        if let Some(fill) = self.switched_fill(&changed) {
            return self.add_switch(fill);
        }
        if self.is_covered(&changed) || changed.element.is_remnant() || self.skips_item(&changed)? {
            return Ok(());
        }
        if self.has_objects() {
            // The change that wrote the clear tells the reader.
            if self.has_collected
                && is_cleared_counter(self.partition.records(), &changed, self.store)?
            {
                return Ok(());
            }
            return self.add_object_change(changed);
        }
        self.add_value_change(changed)
    }

    /// Adds the visible records of a span from a stored key on. Returns where to continue.
    fn scan(
        &mut self,
        span: Span,
        from: &Bytes,
        limit: usize,
        bytes_max: usize,
        visits_max: usize,
    ) -> Result<Option<Bytes>, StoreError> {
        let mut first = self.partition.records().0.to_be_bytes().to_vec();
        first.extend_from_slice(from);
        self.resumed = RecordKey::of_stored(&first).map(|record| record.key);
        let span = span.starting_at(&first);
        if span.is_empty() {
            return Ok(None);
        }

        let mut last_key = None;
        let mut read_bytes = 0;
        let (mut visits, mut next, mut failed) = (0, None, Ok(()));
        let store = self.store;
        store.range(ColumnFamily::Records, &span, &mut |name, stored| {
            visits += 1;
            let is_full = self.items.len() >= limit || self.bytes >= bytes_max;
            if is_full || visits > visits_max || read_bytes >= READ_BYTES_MAX {
                next = name.get(KEYSPACE_BYTES..).map(Bytes::copy_from_slice);
                last_key = RecordKey::of_stored(name).map(|record| record.key);
                return ControlFlow::Break(());
            }

            read_bytes += stored.len();
            failed = self.add_record(name, stored);
            continue_if(failed.is_ok())
        })?;

        self.cursor.expired = last_key.filter(|key| self.has_expired(key));
        failed.map(|()| next)
    }

    fn add_record(&mut self, name: &[u8], stored: &[u8]) -> Result<(), StoreError> {
        let key = RecordKey::of_stored(name);
        let Some(key) = key.filter(|key| key.key.starts_with(&self.prefix)) else {
            return Ok(());
        };
        if self.has_objects() {
            self.add_object_record(key, name, stored)
        } else if self.skips_item(&key)? {
            Ok(())
        } else {
            self.add_value_record(key, name, stored)
        }
    }
}
