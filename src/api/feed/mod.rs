//! The change feed of a keyspace: all data, then its changes, as change records that can also be written back.

mod change_record;
mod object_write;
mod rewind;
mod write;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::{
    Consistency, Data, Feature, FeedAnswer, FeedExpiry, FeedPage, FeedPosition, FeedQuery,
    Operation, Outcome, Session, VersionVector,
};
use sterna_wire::change_record::ChangeRecord;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::metrics::Op;
use crate::placement::MergePolicy;

use super::error::{Error, ErrorKind};
use super::node_handle::NodeHandle;
use super::operations::Api;
use super::request::RequestContext;

/// A page ends when its items have this many bytes.
const PAGE_BYTES_MAX: usize = 4 << 20;
/// How many partitions are polled concurrently.
const CONCURRENCY: usize = 8;
/// Limit of change records in one query of a scan, so that clients do not wait long for a reader thread.
const SCANNED_LINES: usize = 50;
/// Limit of bytes in one query of a scan.
const SCANNED_BYTES: usize = 512 << 10;
/// Records that one query of a partition reads at most.
const VISITS_MAX: usize = 1_000;
/// How often a waiting reader polls for changes.
const LOOK_EVERY: Duration = Duration::from_millis(200);
/// The pause between attempts while this region lacks changes that the reader has seen elsewhere.
const RETRY_EVERY: Duration = Duration::from_millis(100);
/// How long a reader that may rewind waits for changes that this region lacks.
const REWIND_AFTER: Duration = Duration::from_secs(1);

/// A reader's position in a keyspace.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KeyspacePosition {
    /// The partition to read next.
    pub(crate) turn: u16,
    /// The position in each partition.
    pub(crate) partitions: Vec<FeedPosition>,
    /// By partition, the changes that the reader saw in another region, and gets again when they arrive here; see [`rewind`].
    pub(crate) ahead: BTreeMap<usize, VersionVector>,
}

impl KeyspacePosition {
    pub(crate) fn new(partitions: u16, each: &FeedPosition) -> Self {
        Self {
            turn: 0,
            partitions: vec![each.clone(); partitions.into()],
            ahead: BTreeMap::new(),
        }
    }

    /// The first partition whose scan is not over.
    fn unscanned(&self) -> Option<(usize, &FeedPosition)> {
        let mut partitions = self.partitions.iter().enumerate();
        partitions.find(|(_, partition)| partition.scan.is_some())
    }
}

/// Asks for a page.
#[derive(Clone, Debug)]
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
}

impl ChangesQuery {
    fn of_partition(&self, position: FeedPosition, (limit, bytes_max): PageSize) -> FeedQuery {
        FeedQuery {
            position,
            prefix: self.prefix.clone(),
            limit,
            bytes_max,
            visits_max: VISITS_MAX,
        }
    }
}

/// A limit of change records and of their bytes.
type PageSize = (usize, usize);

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
struct PageLines {
    lines: Vec<ChangeRecord>,
    bytes: usize,
    session: Session,
}

impl PageLines {
    /// What still fits within `limit`. `None` if the page is full.
    fn left(&self, (lines, bytes): PageSize) -> Option<PageSize> {
        let is_left = self.lines.len() < lines && self.bytes < bytes;
        is_left.then(|| (lines - self.lines.len(), bytes - self.bytes))
    }
}

/// A page of the feed.
#[derive(Debug)]
pub(crate) struct ChangesPage {
    pub(crate) lines: Vec<ChangeRecord>,
    pub(crate) next: KeyspacePosition,
    pub(crate) progress: Progress,
    /// The request's session, extended by what was read.
    pub(crate) session: Session,
    /// Reserves the page's memory.
    pub(crate) permit: OwnedSemaphorePermit,
}

impl<N: NodeHandle> Api<N> {
    /// Reads the next page. If there are no changes, polls until `query.wait` has passed.
    pub(crate) async fn changes(
        &self,
        query: ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<ChangesPage, Error> {
        request.caller.check_key(&query.prefix)?;
        self.check_feed_version()?;
        let start = Instant::now();
        let mut position = query.position.clone();
        let ahead: Vec<usize> = position.ahead.keys().copied().collect();
        self.rewind(&mut position, ahead, request).await?;
        loop {
            let mut permit = self.budget.reserve(PAGE_BYTES_MAX)?;
            let mut page = PageLines {
                session: request.session.clone(),
                ..PageLines::default()
            };
            let mut next = position.clone();
            let progress = match self.read_page(&mut page, &mut next, &query, request).await {
                Err(error) if error.kind == ErrorKind::NotYet => {
                    // Readers that may not rewind must also learn if their position is lost.
                    let all = 0..position.partitions.len();
                    if self.rewind(&mut position, all, request).await? && query.may_rewind {
                        continue;
                    }
                    return Err(error);
                }
                progress => progress?,
            };
            position = next;
            let PageLines {
                lines,
                bytes,
                session,
            } = page;
            if bytes > PAGE_BYTES_MAX {
                permit.merge(self.budget.reserve(bytes - PAGE_BYTES_MAX)?);
            }
            let is_over = start.elapsed() + LOOK_EVERY > query.wait;
            if !lines.is_empty()
                || progress != Progress::Current
                || is_over
                || !self.node.not_ready().is_empty()
            {
                return Ok(ChangesPage {
                    lines,
                    next: position,
                    progress,
                    session,
                    permit,
                });
            }
            drop(permit);
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn check_feed_version(&self) -> Result<(), Error> {
        if Feature::Feed.is_in(self.node.revision().cluster_version) {
            return Ok(());
        }
        Err(Error::new(
            ErrorKind::Unavailable,
            "this cluster still lets nodes of earlier releases take part, which have no change feed. If there are none, type `sterna upgrade finish`",
        ))
    }

    /// Reads the changes, then continues the scan partition by partition until the page is full.
    async fn read_page(
        &self,
        page: &mut PageLines,
        position: &mut KeyspacePosition,
        query: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<Progress, Error> {
        // The scan gets half of the page, so that it ends however much changes.
        let share = position.unscanned().map_or(1, |_| 2);
        let share = (query.limit.div_ceil(share), PAGE_BYTES_MAX / share);
        let changes = self.read_changes(page, position, (query, share), request);
        let mut has_all_changes = match changes.await {
            Ok(has_all) => has_all,
            // Return what was found. The next page begins with that partition, and reports an error that lasts.
            Err(_) if !page.lines.is_empty() => return Ok(Progress::Behind),
            Err(error) => return Err(error),
        };
        let changes = page.lines.len();
        let room = (
            query.limit.max(page.lines.len() + share.0),
            PAGE_BYTES_MAX.max(page.bytes + share.1),
        );
        while let Some((index, partition)) = position.unscanned()
            && let Some((lines, bytes)) = page.left(room)
        {
            let step = (lines.min(SCANNED_LINES), bytes.min(SCANNED_BYTES));
            let step = query.of_partition(partition.clone(), step);
            let (answer, seen) = match self.read_partition(index, step, query, request).await {
                Ok(answer) => answer,
                // Returning only changes would hide that the scan is stuck.
                Err(_) if page.lines.len() > changes => break,
                Err(error) => return Err(error),
            };
            has_all_changes &= answer.is_current || answer.next.scan.is_some();
            self.extend_session(&mut page.session, &seen);
            self.add(page, position, index, answer, request);
        }
        Ok(match (has_all_changes, position.unscanned()) {
            (false, _) => Progress::Behind,
            (true, Some(_)) => Progress::Scanning,
            (true, None) => Progress::Current,
        })
    }

    /// Reads the changes of the partitions that the reader has begun. Returns whether all of them fitted.
    async fn read_changes(
        &self,
        page: &mut PageLines,
        position: &mut KeyspacePosition,
        (query, room): (&ChangesQuery, PageSize),
        request: &RequestContext<'_>,
    ) -> Result<bool, Error> {
        let mut begun: Vec<_> = position.partitions.iter().cloned().enumerate().collect();
        begun.rotate_left(position.turn.into());
        begun.retain(|(_, partition)| *partition != FeedPosition::START);
        let mut has_all = true;
        for some in begun.chunks(CONCURRENCY) {
            let Some((lines, bytes)) = page.left(room) else {
                return Ok(false);
            };
            let each = (lines.div_ceil(some.len()), bytes.div_ceil(some.len()));
            let reads = some.iter().map(|(index, partition)| {
                let since = partition.since.clone();
                let changes = query.of_partition(FeedPosition { since, scan: None }, each);
                self.read_partition(*index, changes, query, request)
            });
            for ((index, partition), answer) in some.iter().zip(join_all(reads).await) {
                let (mut answer, seen) = answer?;
                self.extend_session(&mut page.session, &seen);
                has_all &= answer.is_current;
                answer.next.scan.clone_from(&partition.scan);
                position.turn = u16::try_from((index + 1) % position.partitions.len()).unwrap_or(0);
                self.add(page, position, *index, answer, request);
            }
        }
        Ok(has_all)
    }

    /// Appends a partition's answer to the page, and advances the position.
    fn add(
        &self,
        page: &mut PageLines,
        position: &mut KeyspacePosition,
        index: usize,
        answer: FeedPage,
        request: &RequestContext<'_>,
    ) {
        let has_objects = request.keyspace.merge == MergePolicy::Redis;
        let sizes = answer
            .items
            .iter()
            .map(|(key, shown)| key.size() + shown.size());
        page.bytes += sizes.sum::<usize>();
        let items = answer.items.into_iter();
        let lines = items.filter_map(|(key, shown)| {
            if has_objects {
                sterna_evaluator::change_record_of(&key, shown)
            } else {
                change_record::of(&self.topology, &key, shown)
            }
        });
        page.lines.extend(lines);
        if let Some(had) = position.partitions.get_mut(index) {
            *had = answer.next;
        }
    }

    /// Reads a page of a partition from any replica that has reached the reader's position.
    async fn read_partition(
        &self,
        index: usize,
        query: FeedQuery,
        reader: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<(FeedPage, Session), Error> {
        let (index, query) = (u16::try_from(index).unwrap_or(u16::MAX), Box::new(query));
        // Without this feature, the reader gets more records than it needs.
        let operation = if reader.expiry == FeedExpiry::Key
            && request.keyspace.merge == MergePolicy::Redis
            && Feature::FeedKeyExpiry.is_in(self.node.revision().cluster_version)
        {
            match index {
                0 => Operation::FeedWithKeyExpiry(query),
                _ => Operation::SlotFeed(index, query),
            }
        } else {
            Operation::Feed { index, query }
        };
        let start = Instant::now();
        let patience = if reader.may_rewind {
            REWIND_AFTER.min(request.timeout)
        } else {
            request.timeout
        };
        let mut consistency = request.consistency.unwrap_or(Consistency::Eventual);
        loop {
            let request = RequestContext {
                consistency: Some(consistency),
                timeout: request.timeout.saturating_sub(start.elapsed()),
                ..request.clone()
            };
            let outcome = self.call(Op::List, operation.clone(), &request).await;
            let Outcome::Read(Data::Feed(answer), latest) = outcome else {
                return Err(self.error(&outcome, &request));
            };
            match answer {
                FeedAnswer::Page(page) => {
                    let mut session = Session::default();
                    session.see(self.own_region, latest);
                    return Ok((page, session));
                }
                FeedAnswer::Lost => return Err(position_lost()),
                FeedAnswer::Behind => {}
            }
            if start.elapsed() + RETRY_EVERY > patience {
                return Err(self.error(&Outcome::NotYet, &request));
            }
            // The leader may be ahead of its followers.
            if consistency == Consistency::Eventual {
                consistency = Consistency::Regional;
            } else {
                tokio::time::sleep(RETRY_EVERY).await;
            }
        }
    }
}

fn position_lost() -> Error {
    Error::new(
        ErrorKind::PositionLost,
        "the change log no longer reaches back to this position, or a lost region has taken some of its changes along: begin again with `after=start`, and drop keys that do not appear",
    )
}
