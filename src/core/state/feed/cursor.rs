//! Spreads a change that is too large for one page over several.
//!
//! A change can be large in two ways:
//!
//! - It names many records. They are sent in the order of their keys. That order is the same in all regions, although each divides its
//!   change log into other entries.
//! - It makes the reader drop a large key or collection, and get it again. That is a *resend*: a scan of the key. It waits until the
//!   reader has the rest of the change log, so that one resend stands for all changes of the key so far. Later ones follow it.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::element::{collection_tags, stored_key};
use crate::model::store::{ColumnFamily, Span, StoreError, continue_if};
use crate::state::read::collection_of;
use crate::state::{ChangeLogEntry, State, entries, names};
use crate::{Collection, Dot, Element, Read, RecordKey, VersionVector};

use super::uncovered::WatchedDeadlines;
use super::{FeedExpiry, FeedQuery, ITEM_BYTES, PAGE_BYTES_MAX, Page, VisibleValue};

/// With so many waiting resends, they begin at once. That keeps positions short.
const RESENDS_MAX: usize = 16;
/// A reader that needs resends so many times in a row, because large keys change faster than it reads them, would never catch up.
const ROUNDS_MAX: u8 = 16;
/// A page takes no further log entry of a split change once it has so many record keys in memory.
const KEYS_MAX: usize = 1 << 20;

/// A query whose reader can continue within a change.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CursorQuery {
    /// The reader's position, and the limits of the page.
    pub query: FeedQuery,
    /// The cursor that came with that position.
    pub cursor: FeedCursor,
    /// How the reader learns when keys expire.
    pub expiry: FeedExpiry,
    /// A change with more bytes is split. At most [`Self::CHANGE_BYTES_MAX`].
    pub change_bytes_max: usize,
}

impl CursorQuery {
    /// The largest change that fits into one page.
    pub const CHANGE_BYTES_MAX: usize = PAGE_BYTES_MAX;
}

/// How far a reader is within large changes. It complements a [`FeedPosition`](super::FeedPosition), and is valid in all regions, too.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct FeedCursor {
    split: Option<Split>,
    /// The keys and collections that the reader must get again, each named by its [`Element::Clear`]. The last one comes first.
    /// The items of a restored table are named by the record of its switch, and go by their positions in the primary index.
    resends: Vec<RecordKey>,
    /// While resends run: the stored key, without the keyspace, at which the current one continues. Empty at its start.
    resend_from: Option<Bytes>,
    /// How often resends have begun at the end of the change log, since the reader was last current.
    rounds: u8,
    /// The Redis key in which a scan has stopped, if all its elements have expired. Each page would have to read all to learn that.
    pub(super) expired: Option<Bytes>,
    /// When hashes may [uncover](super::uncovered) another type. A reader that is current may have this, too.
    pub(super) watched: Option<WatchedDeadlines>,
}

/// The changes of one origin of which the reader has a part: those after its position.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Split {
    /// The last of the changes.
    upto: Dot,
    /// The reader has their records up to this one.
    after: Option<RecordKey>,
}

impl FeedCursor {
    /// Whether it adds nothing to the position.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// The change beyond its position of which the reader has a part.
    pub fn partial_change(&self) -> Option<Dot> {
        self.split.as_ref().map(|split| split.upto)
    }

    /// Goes back to the start of that change. Resends go on, because the reader may have dropped their keys.
    pub fn rewind(&mut self) {
        self.split = None;
    }

    /// A cursor that contains no key, and with which the reader gets the same or more. `None` within a large change.
    pub fn without_keys(&self) -> Option<Self> {
        let is_between_changes = self.split.is_none() && self.resends.is_empty();
        is_between_changes.then(|| Self {
            watched: self.watched.as_ref().map(WatchedDeadlines::without_keys),
            ..Self::default()
        })
    }

    pub(super) fn is_resending(&self) -> bool {
        self.resend_from.is_some()
    }

    /// Makes the next pages send the changes up to this one in parts.
    pub(super) fn split(&mut self, upto: Dot) {
        self.split = Some(Split { upto, after: None });
    }

    /// Notes that the reader must get a key or collection again.
    pub(super) fn defer(&mut self, cleared: RecordKey) {
        if !self.resends.contains(&cleared) {
            self.resends.push(cleared);
        }
    }
}

impl<S: Read> Page<'_, S> {
    /// Adds what the reader lacks next, apart from its scan. Returns whether that was all, or `None` if it must start again.
    pub(super) fn advance(
        &mut self,
        state: &State,
        since: &mut VersionVector,
        limit: usize,
        bytes_max: usize,
    ) -> Result<Option<bool>, StoreError> {
        if let Some(from) = self.cursor.resend_from.take() {
            self.continue_resend(&from)?;
        } else if let Some(split) = self.cursor.split.take() {
            let origin = split.upto.origin;
            if since.get(origin) < state.log_start(origin) {
                return Ok(None);
            }
            self.continue_split(split, since)?;
        } else if !self.add_changes(state, since, limit, bytes_max)? {
            return Ok(None);
        }

        // Uncovered keys count as the end of the log. They wait for running resends, whose order they would disturb.
        let has_log = since.includes(&state.coverage.applied)
            && !self.cursor.is_resending()
            && self.add_uncovered(limit, bytes_max.min(self.part_bytes()))?;

        let cursor = &mut self.cursor;
        if has_log && cursor.resends.is_empty() {
            cursor.rounds = 0;
            return Ok(Some(true));
        }

        if !cursor.is_resending() && (has_log || cursor.resends.len() >= RESENDS_MAX) {
            cursor.resend_from = Some(Bytes::new());
            cursor.rounds = cursor.rounds.saturating_add(has_log.into());
        }
        Ok((cursor.rounds <= ROUNDS_MAX).then_some(false))
    }

    /// Whether this page or a resend brings the whole Redis key of a changed record, or a resend its whole collection.
    pub(super) fn is_covered(&self, changed: &RecordKey) -> bool {
        if !self.has_objects() {
            let is_field_counter = matches!(changed.element, Element::FieldCounter(_));
            let collection =
                collection_of(&changed.element).or(is_field_counter.then_some(Collection::Map));
            let clear = collection.map(Element::Clear);
            let clear = clear.as_ref().unwrap_or(&changed.element);
            return self
                .cursor
                .resends
                .iter()
                .any(|it| it.key == changed.key && it.element == *clear);
        }
        let whole = RecordKey::whole(changed.key.clone());
        self.seen.contains(&whole) || self.cursor.resends.contains(&whole)
    }

    /// Whether the names of these records alone are too large for a page.
    pub(super) fn must_split(&self, keys: &[RecordKey]) -> bool {
        let wanted = keys.iter().filter(|it| self.is_wanted(it));
        let bytes: usize = wanted.map(|key| key.size() + ITEM_BYTES).sum();
        bytes > self.change_bytes_max
    }

    /// The size of a part. It ignores the reader's limits: each part decodes its whole log entry, so there must be few.
    fn part_bytes(&self) -> usize {
        self.change_bytes_max.div_ceil(4)
    }

    /// Adds the next records of a split change.
    fn continue_split(
        &mut self,
        mut split: Split,
        since: &mut VersionVector,
    ) -> Result<(), StoreError> {
        for key in self.unsent_keys(&mut split, since)? {
            // If a page ended among covered records, the next one would send their key again.
            if self.bytes >= self.part_bytes() && !self.is_covered(&key) {
                self.cursor.split = Some(split);
                return Ok(());
            }
            split.after = Some(key.clone());
            self.add_change(key)?;
        }

        since.add(split.upto);
        Ok(())
    }

    /// The sorted records of a split change that the reader lacks. If they are too many, the split ends at an earlier change.
    fn unsent_keys(
        &self,
        split: &mut Split,
        since: &VersionVector,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let Dot { origin, number } = split.upto;
        // In this region, the entry with the last change may have later ones, too.
        let span = names::changes(self.partition, origin, since.get(origin), u64::MAX);

        let mut keys = Vec::new();
        let visit = |name: &[u8], entry: ChangeLogEntry| {
            let is_unsent = |it: &RecordKey| self.is_wanted(it) && Some(it) > split.after.as_ref();
            keys.extend(entry.keys.into_iter().filter(is_unsent));
            split.upto.number = names::upto_of(name).min(number);
            continue_if(split.upto.number < number && keys.len() < KEYS_MAX)
        };
        entries(self.store, ColumnFamily::Logs, &span, visit)?;

        keys.sort_unstable();
        keys.dedup();
        Ok(keys)
    }

    /// Adds the next elements of the current resend.
    fn continue_resend(&mut self, from: &Bytes) -> Result<(), StoreError> {
        let Some(cleared) = self.cursor.resends.last().cloned() else {
            return Ok(());
        };
        self.cursor.resend_from = match self.switched_fill(&cleared) {
            Some(fill) => self.add_items(fill, from, self.part_bytes())?,
            None => self.resend_key(&cleared, from)?,
        };

        if !self.cursor.is_resending() {
            self.cursor.resends.pop();
            self.cursor.resend_from = (!self.cursor.resends.is_empty()).then(Bytes::new);
        }
        Ok(())
    }

    /// Adds the next elements of a key or collection. Returns where to continue.
    fn resend_key(
        &mut self,
        cleared: &RecordKey,
        from: &Bytes,
    ) -> Result<Option<Bytes>, StoreError> {
        if from.is_empty() && cleared.key.starts_with(&self.prefix) {
            self.add(cleared.clone(), VisibleValue::Nothing);
        }

        let bytes_max = self.bytes + self.part_bytes();
        // A page of tombstones takes about as long as one of short elements.
        let visits_max = self.part_bytes().div_ceil(2 * ITEM_BYTES);
        let span = self.span_of(cleared);
        self.scan(span, from, usize::MAX, bytes_max, visits_max)
    }

    /// The records that a reader drops when it gets this clear.
    fn span_of(&self, cleared: &RecordKey) -> Span {
        let key = stored_key(self.partition.records(), &cleared.key);
        let mut span = Span::prefix(&key);

        if let Element::Clear(collection) = cleared.element
            && !self.has_objects()
        {
            // The tags of a collection are adjacent.
            let tags = collection_tags(collection);
            span.from.extend(tags.first());
            span.to = tags
                .last()
                .map(|last| [key.as_slice(), &[last + 1]].concat());
        }
        span.within(&self.records)
    }
}
