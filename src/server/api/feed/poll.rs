//! Collects the changes of a keyspace's partitions for a page.
//!
//! An answer with records may have many megabytes, so only a few partitions are read at a time. If there are more, they are first asked
//! only for their version vectors, many at once. Then those that have changed are read. So a page takes few round trips to distant
//! leaders, and idle partitions take no share of it.

use std::time::Duration;

use futures_util::future::join_all;
use sterna_core::{FeedCursor, FeedPosition, VersionVector};

use crate::api::{Api, Error, NodeHandle, RequestContext};
use crate::node::Permit;

use super::{
    ChangesQuery, KeyspacePosition, PageBuilder, PageSize, PartitionPage, is_confirmed_afar, nearby,
};

/// How many partitions are asked for records at a time.
const READS_MAX: usize = 8;
/// How many partitions are asked for their version vectors at a time, within a region. Other clients queue behind these queries.
const LOCAL_POLLS_MAX: usize = 64;
/// The same if each query waits for another region.
const REMOTE_POLLS_MAX: usize = 512;
/// The polls of all readers together get this fraction of `requests_max`.
const POLLS_DIVISOR: usize = 4;
/// How long a nearby replica may take before the distant leader is asked.
const NEARBY_WAIT_MAX: Duration = Duration::from_secs(1);

/// Adds the changes after a position to a page, and advances the position.
pub(super) struct Poll<'a, N: NodeHandle> {
    pub(super) api: &'a Api<N>,
    pub(super) query: &'a ChangesQuery,
    pub(super) request: &'a RequestContext<'a>,
    pub(super) limit: PageSize,
    pub(super) page: &'a mut PageBuilder,
    pub(super) position: &'a mut KeyspacePosition,
}

/// A partition that may have changes for the reader.
struct Candidate {
    index: usize,
    /// The changes that it had at the request's consistency level, if it was asked for them.
    applied: Option<VersionVector>,
}

impl<N: NodeHandle> Api<N> {
    /// Decides how many of `count` partitions to poll at once. While other readers have used up the node's quota, these are few.
    pub(super) fn admit_polls(
        &self,
        count: usize,
        request: &RequestContext<'_>,
    ) -> (usize, Option<Permit>) {
        let mut width = count.min(if is_confirmed_afar(request) {
            REMOTE_POLLS_MAX
        } else {
            LOCAL_POLLS_MAX
        });

        let budget = self.budget_for(request);
        let polls_max = self.topology.limits.requests_max / POLLS_DIVISOR;
        while width > READS_MAX {
            if let Some(permit) = budget.admit_polls(width, polls_max) {
                return (width, Some(permit));
            }
            width /= 2;
        }
        (count.min(READS_MAX), None)
    }
}

impl<N: NodeHandle> Poll<'_, N> {
    /// Reads the changes of the partitions that the reader has begun. Returns whether all of them fitted.
    pub(super) async fn run(mut self) -> Result<bool, Error> {
        let begun = self.begun();
        if begun.len() <= READS_MAX {
            let all = begun.into_iter().map(|index| Candidate {
                index,
                applied: None,
            });
            return self.read(&Vec::from_iter(all)).await;
        }

        let mut has_all = true;
        let mut rest = begun.as_slice();
        while !rest.is_empty() {
            if self.page.left(self.limit).is_none() {
                return Ok(false);
            }

            let (width, permit) = self.api.admit_polls(rest.len(), self.request);
            let (indices, later) = rest.split_at(width);
            rest = later;
            let mut changed = Vec::new();
            let polled = self.find_changed(indices, &mut changed).await;
            drop(permit);

            // The partitions before one that fails still deliver their changes.
            has_all &= self.read(&changed).await?;
            polled?;
        }
        Ok(has_all)
    }

    /// The partitions to poll, in the order of their turns.
    fn begun(&self) -> Vec<usize> {
        let mut begun = Vec::from_iter(self.position.partitions.iter().enumerate());
        begun.rotate_left(self.position.next_partition.into());
        // With distant leaders, all partitions begin now: their scans would ask one leader after the other.
        if !is_confirmed_afar(self.request) {
            begun.retain(|(_, partition)| **partition != FeedPosition::START);
        }
        begun.into_iter().map(|(index, _)| index).collect()
    }

    /// Adds the partitions that have a cursor, or whose version vector is not the reader's, to `changed`, up to the first one that fails.
    async fn find_changed(
        &mut self,
        indices: &[usize],
        changed: &mut Vec<Candidate>,
    ) -> Result<(), Error> {
        let polls = indices
            .iter()
            .map(|index| self.ask(*index, None, self.limit, self.request));
        let answers = join_all(polls).await;

        for (&index, answer) in indices.iter().zip(answers) {
            let answer = answer?;
            self.page.session.join(&answer.session);

            let applied = answer.page.next.since;
            let has_cursor = self.position.cursors.contains_key(&index);
            match self.position.partitions.get_mut(index) {
                Some(partition) if partition.since.is_none() => partition.since = applied,
                Some(partition) if partition.since != applied || has_cursor => {
                    changed.push(Candidate { index, applied });
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    /// Adds the changes of these partitions to the page. Returns whether all of them fitted.
    async fn read(&mut self, candidates: &[Candidate]) -> Result<bool, Error> {
        let mut has_all = true;
        for chunk in candidates.chunks(READS_MAX) {
            let Some(left) = self.page.left(self.limit) else {
                return Ok(false);
            };
            let each = PageSize {
                records: left.records.div_ceil(chunk.len()),
                bytes: left.bytes.div_ceil(chunk.len()),
            };
            let answers = join_all(chunk.iter().map(|it| self.read_one(it, each))).await;

            for (&Candidate { index, .. }, answer) in chunk.iter().zip(answers) {
                let mut answer = answer?;
                has_all &= answer.page.is_current;

                let partitions = &self.position.partitions;
                answer.page.next.scan = partitions.get(index).and_then(|it| it.scan.clone());
                self.position.next_partition =
                    u16::try_from((index + 1) % partitions.len()).unwrap_or(0);
                self.api
                    .add_to_page(self.page, self.position, index, answer, self.request)?;
            }
        }
        Ok(has_all)
    }

    /// Reads the changes of a partition. A nearby replica stands in for a distant leader if it has all that the leader has reported.
    async fn read_one(
        &self,
        Candidate { index, applied }: &Candidate,
        size: PageSize,
    ) -> Result<PartitionPage, Error> {
        let partition = self.position.partitions.get(*index);
        let since = partition.and_then(|it| it.since.as_ref());

        if let Some(applied) = applied
            && is_confirmed_afar(self.request)
        {
            let request = RequestContext {
                timeout: self.request.timeout.min(NEARBY_WAIT_MAX),
                ..nearby(self.request)
            };
            if let Ok(answer) = self.ask(*index, since, size, &request).await {
                let reached = answer.page.next.since.as_ref();
                if !answer.page.is_current || reached.is_some_and(|it| it.includes(applied)) {
                    return Ok(answer);
                }
            }
        }
        self.ask(*index, since, size, self.request).await
    }

    /// Asks for the changes after `since`. Without that, the answer has only the partition's version vector.
    async fn ask(
        &self,
        index: usize,
        since: Option<&VersionVector>,
        size: PageSize,
        request: &RequestContext<'_>,
    ) -> Result<PartitionPage, Error> {
        let position = FeedPosition {
            since: since.cloned(),
            scan: None,
        };
        let cursor = match since {
            Some(_) => self.position.cursor(index),
            None => FeedCursor::default(),
        };
        let query = self.query.of_partition(position, cursor, size);
        self.api
            .read_partition(index, query, self.query, request)
            .await
    }
}
