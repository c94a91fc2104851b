//! The change feed of a keyspace: all data, then its changes, as change records that can also be written back.

mod bulk_deletions;
mod change_record;
mod missing_keys;
mod object_write;
mod poll;
mod rewind;
mod siblings;
mod table_fill;
mod table_record;
mod table_write;
mod transactions;
mod write;

pub(super) use table_write::{api_error, attempt};

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use sterna_core::{
    Consistency, CursorQuery, Data, Element, FeedAnswer, FeedCursor, FeedExpiry, FeedPage,
    FeedPosition, FeedQuery, Operation, Outcome, Session,
};
use sterna_placement::MergePolicy;
use sterna_wire::change_record::{ChangeRecord, NewestTables};
use sterna_wire::feed::{BulkDeletion, KeyspacePosition};
use tokio::time::Instant;

use crate::metrics::Op;
use crate::node::Permit;

use super::objects::has_evaluator;
use super::{Api, Error, ErrorKind, NodeHandle, RequestContext};
use poll::Poll;

pub(crate) use write::MissingExpiry;

/// A page ends when its items have this many bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// Limit of change records in one query of a scan, so that clients do not wait long for a reader thread.
const SCAN_RECORDS_MAX: usize = 50;
/// The same limit among plain values, which take a quarter of the time.
const SCAN_VALUES_MAX: usize = 200;
/// Limit of bytes in one query of a scan.
const SCAN_BYTES_MAX: usize = 512 << 10;
/// Records that one query of a partition reads at most.
const VISITS_MAX: usize = 1_000;
/// How often a waiting reader polls for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A waiting reader pauses for one [`POLL_INTERVAL`] for each so many partitions, which limits what it costs the node.
const PARTITIONS_PER_INTERVAL: u16 = 512;
/// The pause between attempts while this region lacks changes that the reader has seen elsewhere.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// How long a reader that may rewind waits for changes that this region lacks.
const REWIND_AFTER: Duration = Duration::from_secs(1);

/// Asks for a page.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent parameters")]
pub(crate) struct ChangesQuery {
    pub(crate) position: KeyspacePosition,
    /// The approximate limit of records in the page.
    pub(crate) limit: usize,
    pub(crate) prefix: Bytes,
    pub(crate) expiry: FeedExpiry,
    /// How long to wait if there are no changes.
    pub(crate) wait: Duration,
    /// Whether to rewind if this region lacks changes that the reader has seen.
    pub(crate) may_rewind: bool,
    /// Whether a current page must complete the transactions of tables; see [`transactions`].
    pub(crate) wants_whole_transactions: bool,
    /// Whether the page reports flushes and deleted tables; see [`bulk_deletions`].
    pub(crate) wants_bulk_deletions: bool,
}

impl ChangesQuery {
    fn of_partition(
        &self,
        position: FeedPosition,
        cursor: FeedCursor,
        size: PageSize,
    ) -> CursorQuery {
        let query = FeedQuery {
            position,
            prefix: self.prefix.clone(),
            limit: size.records,
            bytes_max: size.bytes,
            visits_max: VISITS_MAX,
        };
        CursorQuery {
            query,
            cursor,
            expiry: self.expiry,
            change_bytes_max: CursorQuery::CHANGE_BYTES_MAX,
        }
    }
}

/// What a partition has answered.
struct PartitionPage {
    page: FeedPage,
    /// It belongs to the next position of the page.
    cursor: FeedCursor,
    /// Includes what was read.
    session: Session,
}

/// A limit of change records and of their bytes.
#[derive(Clone, Copy)]
struct PageSize {
    records: usize,
    bytes: usize,
}

/// How far a reader is after a page.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Progress {
    /// The reader has the current state of the keyspace.
    Current,
    /// The reader lacks only data that the scan has not reached.
    Scanning,
    /// The reader lacks changes that did not fit into the page.
    Behind,
}

/// A page that is being filled.
#[derive(Default)]
struct PageBuilder {
    records: Vec<ChangeRecord>,
    bytes: usize,
    session: Session,
    /// The definitions in the page. Each partition reports them, but once is enough.
    tables: NewestTables,
    /// The tables that a partition has switched to a fill, with its generation.
    switched: BTreeSet<(String, u64)>,
    /// `None` if the reader does not want them.
    bulk_deletions: Option<Vec<BulkDeletion>>,
}

impl PageBuilder {
    /// What still fits within `limit`. `None` if the page is full.
    fn left(&self, limit: PageSize) -> Option<PageSize> {
        let records = limit.records.saturating_sub(self.records.len());
        let bytes = limit.bytes.saturating_sub(self.bytes);
        (records > 0 && bytes > 0).then_some(PageSize { records, bytes })
    }
}

/// A page of the feed.
#[derive(Debug)]
pub(crate) struct ChangesPage {
    pub(crate) records: Vec<ChangeRecord>,
    pub(crate) bulk_deletions: Vec<BulkDeletion>,
    pub(crate) next: KeyspacePosition,
    pub(crate) progress: Progress,
    /// The request's session, extended by what was read.
    pub(crate) session: Session,
    /// Reserves the page's memory.
    pub(crate) permit: Permit,
}

impl<N: NodeHandle> Api<N> {
    /// Reads the next page. If there are no changes, polls until `query.wait` has passed.
    pub(crate) async fn changes(
        &self,
        query: ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<ChangesPage, Error> {
        request.caller.check_key(&query.prefix)?;
        let start = Instant::now();
        let mut position = query.position.clone();
        let ahead: Vec<usize> = position.ahead.keys().copied().collect();
        self.rewind(&mut position, &ahead, request).await?;
        loop {
            let mut permit = self.budget_for(request).reserve(PAGE_BYTES_MAX)?;
            let mut page = PageBuilder {
                session: request.session.clone(),
                bulk_deletions: query.wants_bulk_deletions.then(Vec::new),
                ..PageBuilder::default()
            };
            let mut next = position.clone();
            let read = self.read_whole_page(&mut page, &mut next, &query, request);
            let mut progress = match Box::pin(read).await {
                Err(error) if error.kind == ErrorKind::NotYet => {
                    // Readers that may not rewind must also learn if their position is lost.
                    let all = Vec::from_iter(0..position.partitions.len());
                    if self.rewind(&mut position, &all, request).await? && query.may_rewind {
                        continue;
                    }
                    return Err(error);
                }
                progress => progress?,
            };
            position = next;
            if !page.switched.is_empty() {
                // Partitions may have answered before their switch or seal. A backup that ended here would have a part of the table.
                self.spread_switches(&page.switched, request).await?;
                progress = Progress::Behind;
            }
            if page.bytes > PAGE_BYTES_MAX {
                permit.merge(
                    self.budget_for(request)
                        .reserve(page.bytes - PAGE_BYTES_MAX)?,
                );
            }
            let is_over = start.elapsed() + POLL_INTERVAL > query.wait;
            let bulk_deletions = page.bulk_deletions.unwrap_or_default();
            if !page.records.is_empty()
                || !bulk_deletions.is_empty()
                || progress != Progress::Current
                || is_over
                || !self.node.not_ready().is_empty()
            {
                return Ok(ChangesPage {
                    records: page.records,
                    bulk_deletions,
                    next: position,
                    progress,
                    session: page.session,
                    permit,
                });
            }
            drop(permit);

            let partitions = self.partition_count(request.keyspace);
            let pause = POLL_INTERVAL * partitions.div_ceil(PARTITIONS_PER_INTERVAL).into();
            tokio::time::sleep(pause.min(query.wait.saturating_sub(start.elapsed()))).await;
        }
    }

    /// Reads the changes, then continues the scan partition by partition until the page is full.
    async fn read_page(
        &self,
        page: &mut PageBuilder,
        position: &mut KeyspacePosition,
        query: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<Progress, Error> {
        // The scan gets half of the page, so that it ends however much changes.
        let share = position.unscanned().map_or(1, |_| 2);
        let share = PageSize {
            records: query.limit.div_ceil(share),
            bytes: PAGE_BYTES_MAX / share,
        };
        let poll = Poll {
            api: self,
            query,
            request,
            limit: share,
            page,
            position,
        };
        let mut has_all_changes = match poll.run().await {
            Ok(has_all) => has_all,
            // Return what was found. The next page goes on behind it, and reports an error that lasts.
            Err(_) if !page.records.is_empty() => return Ok(Progress::Behind),
            Err(error) => return Err(error),
        };
        let changes = page.records.len();
        let limit = PageSize {
            records: query.limit.max(page.records.len() + share.records),
            bytes: PAGE_BYTES_MAX.max(page.bytes + share.bytes),
        };
        // No replica answers from a state before the reader's position, and the leaders have just confirmed that.
        let nearby = is_confirmed_afar(request).then(|| nearby(request));
        let start = Instant::now();
        let mut records_max = SCAN_RECORDS_MAX;
        while let Some((index, partition)) = position.unscanned()
            && let Some(left) = page.left(limit)
        {
            let size = PageSize {
                records: left.records.min(records_max),
                bytes: left.bytes.min(SCAN_BYTES_MAX),
            };
            let scan = query.of_partition(partition.clone(), position.cursor(index), size);
            let nearby = nearby.as_ref().filter(|_| partition.since.is_some());
            let request = nearby.unwrap_or(request);
            let answer = match self.read_partition(index, scan, query, request).await {
                Ok(answer) => answer,
                // Returning only changes would hide that the scan is stuck.
                Err(_) if page.records.len() > changes => break,
                Err(error) => return Err(error),
            };
            has_all_changes &= answer.page.is_current || answer.page.next.scan.is_some();
            records_max = next_scan_records(&answer.page);
            self.add_to_page(page, position, index, answer, request)?;
            // A short page is better than one that its client no longer waits for.
            if start.elapsed() > request.timeout / 2 {
                break;
            }
        }
        Ok(match (has_all_changes, position.unscanned()) {
            (false, _) => Progress::Behind,
            (true, Some(_)) => Progress::Scanning,
            (true, None) => Progress::Current,
        })
    }

    /// Appends a partition's answer to the page, and advances the position.
    fn add_to_page(
        &self,
        page: &mut PageBuilder,
        position: &mut KeyspacePosition,
        index: usize,
        answer: PartitionPage,
        request: &RequestContext<'_>,
    ) -> Result<(), Error> {
        self.add_bulk_deletions(page, index, &answer.page.items, request.keyspace)?;
        if request.keyspace.merge == MergePolicy::Tables {
            page.add_table_records(&answer.page.items)?;
        } else {
            for (key, value) in answer.page.items {
                page.bytes += key.size() + value.size();
                page.records.extend(if has_evaluator(request.keyspace) {
                    sterna_evaluator::change_record_of(&key, value)
                } else {
                    change_record::of(&self.topology, &key, value)
                });
            }
        }
        page.session.join(&answer.session);

        if let Some(partition) = position.partitions.get_mut(index) {
            *partition = answer.page.next;
        }
        if answer.cursor.is_empty() {
            position.cursors.remove(&index);
        } else {
            position.cursors.insert(index, answer.cursor);
        }
        Ok(())
    }

    /// Sends one query to a partition.
    async fn query_feed(
        &self,
        index: usize,
        query: CursorQuery,
        request: &RequestContext<'_>,
    ) -> Result<(FeedAnswer, FeedCursor, Session), Error> {
        let index = u16::try_from(index).unwrap_or(u16::MAX);
        let operation = Operation::FeedWithCursor(index, Box::new(query));

        let outcome = self.call(Op::Feed, operation, request).await;
        let Outcome::Read(data, latest) = outcome else {
            return Err(self.error(&outcome, request));
        };
        let mut session = Session::default();
        session.observe(self.own_region, latest);

        let Data::FeedWithCursor(answer, cursor) = data else {
            return Err(Error::wrong_answer());
        };
        Ok((answer, *cursor, session))
    }

    /// Reads a page of a partition from any replica that has reached the reader's position.
    async fn read_partition(
        &self,
        index: usize,
        query: CursorQuery,
        reader: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<PartitionPage, Error> {
        let start = Instant::now();
        let wait_max = if reader.may_rewind {
            REWIND_AFTER.min(request.timeout)
        } else {
            request.timeout
        };
        let mut consistency = request.level();
        loop {
            let request = RequestContext {
                consistency: Some(consistency),
                timeout: request.timeout.saturating_sub(start.elapsed()),
                ..request.clone()
            };
            let is_late = start.elapsed() > request.timeout.max(RETRY_INTERVAL);
            let answered = self.query_feed(index, query.clone(), &request).await;
            let (answer, cursor, session) = match answered {
                // The partition has been behind for most of the time. That is the cause, also if the rest is too short for an answer.
                Err(error) if is_late && error.kind == ErrorKind::Unavailable => {
                    return Err(self.error(&Outcome::NotYet, &request));
                }
                answered => answered?,
            };
            match answer {
                FeedAnswer::Page(page) => {
                    return Ok(PartitionPage {
                        page,
                        cursor,
                        session,
                    });
                }
                FeedAnswer::Lost => return Err(position_lost()),
                FeedAnswer::Behind => {}
            }
            if start.elapsed() + RETRY_INTERVAL > wait_max {
                return Err(self.error(&Outcome::NotYet, &request));
            }
            // The leader may be ahead of its followers. If it may be far away, they first get a moment to catch up.
            let is_early = request.keyspace.is_strong && start.elapsed() < RETRY_INTERVAL;
            if consistency == Consistency::Eventual && !is_early {
                consistency = Consistency::Regional;
            } else {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
        }
    }
}

fn position_lost() -> Error {
    let message = "the change log no longer reaches back to this position, or a lost region has taken some of its changes along, or keys \
                   above 12 MiB must be sent again faster than you read them: begin again with `after=start`, and drop keys that do not \
                   appear";
    Error::new(ErrorKind::PositionLost, message)
}

/// The limit of records for the query after this answer. Keys are scanned in the order of their hashes, so the next ones are alike.
fn next_scan_records(last: &FeedPage) -> usize {
    let mut elements = last.items.iter().map(|(key, _)| &key.element);
    if elements.all(|element| *element == Element::Value) {
        SCAN_VALUES_MAX
    } else {
        SCAN_RECORDS_MAX
    }
}

/// Whether each query at the request's consistency level takes a round trip between regions.
fn is_confirmed_afar(request: &RequestContext<'_>) -> bool {
    match request.level() {
        Consistency::Eventual => false,
        Consistency::Regional | Consistency::Strong => request.keyspace.is_strong,
        Consistency::AllRegions => true,
    }
}

/// The same request for the nearest replica, whatever its state.
fn nearby<'a>(request: &RequestContext<'a>) -> RequestContext<'a> {
    RequestContext {
        consistency: Some(Consistency::Eventual),
        session: Session::default(),
        fresh_as_of: None,
        ..request.clone()
    }
}
