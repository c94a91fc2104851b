//! A reader of the change feed, which moves between the regions. In the end its copy must equal the data.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::state::feed_with_cursor;
use sterna_core::{
    Collection, CursorQuery, Element, FeedAnswer, FeedCursor, FeedExpiry, FeedPage, FeedPosition,
    FeedQuery, Memory, PartitionId, RecordKey, VisibleValue, Wall,
};

use crate::network::SimResult;

pub(crate) struct Reader {
    /// Its own, so that it does not change what the regions do.
    rng: Rng,
    position: FeedPosition,
    cursor: FeedCursor,
    pub(crate) copy: BTreeMap<RecordKey, VisibleValue>,
}

impl Reader {
    pub(crate) fn new(seed: u64) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            position: FeedPosition::START,
            cursor: FeedCursor::default(),
            copy: BTreeMap::new(),
        }
    }

    /// Reads a page, if the region has what was read before. Returns whether the copy is current.
    pub(crate) fn read(
        &mut self,
        partition: PartitionId,
        now: Wall,
        store: &Memory,
    ) -> SimResult<bool> {
        let query = FeedQuery {
            position: self.position.clone(),
            prefix: Bytes::new(),
            limit: self.rng.usize(1..4),
            bytes_max: 1_000,
            visits_max: self.rng.usize(1..4),
        };
        let query = CursorQuery {
            query,
            cursor: self.cursor.clone(),
            expiry: FeedExpiry::Element,
            change_bytes_max: change_bytes_max(&mut self.rng),
        };

        let (answer, cursor) =
            feed_with_cursor(partition, 1, query, now, store).map_err(|error| error.to_string())?;
        match answer {
            FeedAnswer::Page(page) => {
                let is_current = page.is_current;
                self.apply(page);
                self.cursor = cursor;
                return Ok(is_current);
            }
            FeedAnswer::Lost => {
                self.copy.clear();
                self.cursor = FeedCursor::default();
                self.position = FeedPosition::START;
            }
            FeedAnswer::Behind => {}
        }
        Ok(false)
    }

    fn apply(&mut self, page: FeedPage) {
        for (key, shown) in page.items {
            if let Element::Clear(collection) = key.element {
                self.copy.retain(|kept, _| {
                    let is_element = match collection {
                        Collection::Set => matches!(kept.element, Element::Member(_)),
                        Collection::Map => {
                            matches!(kept.element, Element::Field(_) | Element::FieldCounter(_))
                        }
                    };
                    kept.key != key.key || !is_element
                });
            } else if shown == VisibleValue::Nothing {
                self.copy.remove(&key);
            } else {
                self.copy.insert(key, shown);
            }
        }
        self.position = page.next;
    }

    /// Forgets what has expired, as readers do.
    pub(crate) fn expire(&mut self, now: Wall) {
        self.copy.retain(|_, shown| {
            if let VisibleValue::Values(values) = shown {
                values.retain(|value| value.expires.is_none_or(|expires| expires > now));
                return !values.is_empty();
            }
            true
        });
    }
}

/// For half of all pages, a few records are a large change.
pub(crate) fn change_bytes_max(rng: &mut Rng) -> usize {
    if rng.bool() {
        rng.usize(1..500)
    } else {
        CursorQuery::CHANGE_BYTES_MAX
    }
}
