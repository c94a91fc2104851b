//! Lists a keyspace page by page, in the order of the keys' hashes.

use bytes::Bytes;
use sterna_core::{
    Data, KeyQuery, ListItem, ListPage, ListQuery, Listed, Operation, RecordKey, Session,
};
use tokio::time::Instant;

use crate::metrics::Op;
use crate::node::Permit;

use super::{Api, Error, NodeHandle, RequestContext};

/// A page ends when its items have this many bytes. Their text is a few times as long at most.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Records that one query of a partition reads at most.
const VISITS_MAX: usize = 10_000;

/// Asks for one page.
#[derive(Clone, Debug)]
pub(crate) struct ListingQuery {
    pub(crate) listed: Listed,
    /// The maximum number of items.
    pub(crate) limit: usize,
    pub(crate) prefix: Bytes,
    pub(crate) cursor: Cursor,
}

/// A position in a keyspace, in the order of a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cursor {
    /// The partition.
    pub(crate) index: u16,
    /// Where to continue in the partition; `None` for its beginning.
    pub(crate) after: Option<After>,
}

/// A position in a partition.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum After {
    /// The last record of a [`ListPage`]; it may be one that listings do not show.
    Record(RecordKey),
    /// The end of a [`KeyPage`](sterna_core::KeyPage).
    Position(Bytes),
}

/// A page of a listing.
#[derive(Debug)]
pub(crate) struct Listing<T> {
    pub(crate) items: Vec<T>,
    /// Where the next page starts.
    pub(crate) next: Option<Cursor>,
    pub(crate) session: Session,
    /// Reserves the page's memory.
    pub(crate) permit: Permit,
}

impl Cursor {
    pub(crate) const START: Self = Self {
        index: 0,
        after: None,
    };
}

impl<N: NodeHandle> Api<N> {
    /// Reads a page from one partition after the other. No query starts after half of the timeout, so that the last one can
    /// finish. The next page always starts after this one, even if nothing was found: a page may be shorter than its limit, or even
    /// empty, if it has [`PAGE_BYTES_MAX`], or the time is over. `convert` returns an item and its size in bytes, or `None` to leave
    /// it out.
    pub(crate) async fn list<T>(
        &self,
        query: ListingQuery,
        request: &RequestContext<'_>,
        convert: impl Fn(Bytes, ListItem) -> Option<(T, usize)>,
    ) -> Result<Listing<T>, Error> {
        request.caller.check_key(&query.prefix)?;
        self.list_stored(query, request, convert).await
    }

    /// Like [`Self::list`], but takes a prefix of stored keys, and does not check the caller's permission for it.
    pub(crate) async fn list_stored<T>(
        &self,
        query: ListingQuery,
        request: &RequestContext<'_>,
        convert: impl Fn(Bytes, ListItem) -> Option<(T, usize)>,
    ) -> Result<Listing<T>, Error> {
        // A plain cursor must lie in its partition's token range, and only HTTP keyspaces have such ranges.
        let is_plain = query.is_plain() && !request.keyspace.partition(0).is_evaluated();
        let is_other_cursor = match &query.cursor.after {
            Some(After::Record(_)) => !is_plain,
            Some(After::Position(_)) => is_plain,
            None => false,
        };
        if is_other_cursor {
            return Err(Error::bad_cursor());
        }
        let permit = self.budget_for(request).reserve(PAGE_BYTES_MAX)?;
        let partitions = self.partition_count(request.keyspace);
        let mut session = request.session.clone();
        let (mut items, mut bytes) = (Vec::new(), 0);
        let mut next = Some(query.cursor.clone());
        let (start, mut has_advanced) = (Instant::now(), false);
        while let Some(cursor) = next.clone() {
            let time_left = request.timeout.saturating_sub(start.elapsed());
            let is_full = items.len() >= query.limit || bytes >= PAGE_BYTES_MAX;
            if has_advanced && (is_full || time_left <= request.timeout / 2) {
                break;
            }
            let page_request = RequestContext {
                timeout: time_left,
                ..request.clone()
            };
            let index = cursor.index;
            let (limit, bytes_max) = (query.limit - items.len(), PAGE_BYTES_MAX - bytes);
            let operation = query.operation(cursor, limit, bytes_max, is_plain);
            let (data, seen) = match self.read(Op::List, operation, &page_request).await {
                Ok(answer) => answer,
                // Return what was found. If the error persists, the next page reports it.
                Err(_) if has_advanced => break,
                Err(error) => return Err(error),
            };
            session.join(&seen);
            let page = PartitionPage::new(data).ok_or_else(Error::wrong_answer)?;
            for (key, item) in page.items {
                if let Some((item, size)) = convert(key, item) {
                    bytes += size;
                    items.push(item);
                }
            }
            next = if page.next.is_some() {
                let after = page.next;
                Some(Cursor { index, after })
            } else {
                let (index, after) = (index + 1, None);
                (index < partitions).then_some(Cursor { index, after })
            };
            has_advanced = true;
        }
        Ok(Listing {
            items,
            next,
            session,
            permit,
        })
    }
}

/// What a query of one partition found.
struct PartitionPage {
    items: Vec<(Bytes, ListItem)>,
    /// Where to continue.
    next: Option<After>,
}

impl PartitionPage {
    fn new(data: Data) -> Option<Self> {
        fn of<T>(page: ListPage<T>, convert: fn(T) -> ListItem) -> PartitionPage {
            let items = page.items.into_iter();
            PartitionPage {
                items: items.map(|(key, item)| (key, convert(item))).collect(),
                next: page.next.map(After::Record),
            }
        }
        Some(match data {
            Data::List(page) => of(page, ListItem::Value),
            Data::Conflicts(page) => of(page, ListItem::Conflict),
            Data::Keys(page) => Self {
                items: page.items,
                next: page.next.map(After::Position),
            },
            Data::Value(_)
            | Data::Counter(_)
            | Data::Members(_)
            | Data::Fields(_)
            | Data::Member(_)
            | Data::Field(..)
            | Data::Feed(_)
            | Data::FeedWithCursor(..)
            | Data::Inspection(_)
            | Data::Table(_)
            | Data::Growth(_)
            | Data::Purge(_)
            | Data::Erase(_)
            | Data::Size(_) => return None,
        })
    }
}

impl ListingQuery {
    /// Whether the query has no prefix, and is for values or conflicts. Its cursors then name a record instead of a position.
    fn is_plain(&self) -> bool {
        self.prefix.is_empty() && matches!(self.listed, Listed::Values | Listed::Conflicts)
    }

    /// The operation that lists at most `limit` items and about `bytes_max` bytes of a partition.
    fn operation(
        &self,
        cursor: Cursor,
        limit: usize,
        bytes_max: usize,
        is_plain: bool,
    ) -> Operation {
        let index = cursor.index;
        let (after, from) = match cursor.after {
            None => (None, Bytes::new()),
            Some(After::Record(record)) => (Some(record), Bytes::new()),
            Some(After::Position(position)) => (None, position),
        };
        if !is_plain {
            let query = KeyQuery {
                listed: self.listed,
                prefix: self.prefix.clone(),
                from,
                limit,
                bytes_max,
                visits_max: VISITS_MAX,
            };
            return Operation::ListKeys { index, query };
        }
        let query = ListQuery {
            after,
            limit,
            bytes_max,
            visits_max: VISITS_MAX,
        };
        if self.listed == Listed::Conflicts {
            Operation::ListConflicts { index, query }
        } else {
            Operation::List { index, query }
        }
    }
}
