//! Waits until other regions have received what a session has seen.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use sterna_core::{
    Consistency, Operation, Outcome, RegionId, Request, Session, Timestamp, WhenBehind,
};
use tokio::time::Instant;

use crate::metrics::{Op, OutcomeLabel};
use crate::placement::Keyspace;

use super::outcome::{outcome_label, plain_error};
use super::request::TIMEOUT_ALL_REGIONS;
use super::{Api, Error, NodeHandle};

/// Partitions asked at the same time.
const CONCURRENCY: usize = 64;

impl<N: NodeHandle> Api<N> {
    /// Asks every partition of this region, and returns once all of them have replicated what the session has seen to `target`,
    /// or to all regions.
    pub(crate) async fn wait_for_regions(
        &self,
        session: &Session,
        target: Option<RegionId>,
        timeout: Option<Duration>,
    ) -> Result<(), Error> {
        let timeout = timeout.unwrap_or(TIMEOUT_ALL_REGIONS);
        let keyspaces = self.topology.keyspaces.iter();
        let here = keyspaces.filter(|it| it.regions.contains(&self.own_region));
        let requests = here.flat_map(|it| self.wait_requests(it, session, target, timeout));
        self.wait_for_all(requests.collect(), timeout).await
    }

    /// Returns once `target` has all that this region has of a keyspace.
    pub(crate) async fn wait_for_region(
        &self,
        keyspace: &Keyspace,
        target: RegionId,
        timeout: Duration,
    ) -> Result<(), Error> {
        let requests = self.wait_requests(keyspace, &Session::default(), Some(target), timeout);
        self.wait_for_all(requests, timeout).await
    }

    /// A request for each partition of a keyspace.
    fn wait_requests(
        &self,
        keyspace: &Keyspace,
        session: &Session,
        target: Option<RegionId>,
        timeout: Duration,
    ) -> Vec<Request> {
        // Every region sees what a strong keyspace has acknowledged.
        if keyspace.is_strong {
            return Vec::new();
        }
        let mut regions = keyspace.regions.clone();
        regions.retain(|it| *it != self.own_region && target.is_none_or(|target| target == *it));
        let indexes = 0..keyspace.partition_count(self.topology.partitions);
        let requests = indexes.map(|index| Request {
            region: None,
            keyspace: keyspace.id,
            operation: Operation::AwaitReplication {
                index,
                after: Timestamp::ZERO,
                regions: regions.clone(),
            },
            consistency: Some(Consistency::Regional),
            session: session.clone(),
            fresh_as_of: None,
            wait: timeout,
            when_behind: WhenBehind::Refuse,
        });
        requests.collect()
    }

    async fn wait_for_all(&self, requests: Vec<Request>, timeout: Duration) -> Result<(), Error> {
        let start = Instant::now();
        let mut outcomes = stream::iter(requests)
            .map(|request| {
                let time_left = timeout.saturating_sub(start.elapsed());
                self.node.call(request, time_left)
            })
            .buffer_unordered(CONCURRENCY);
        let mut failure = None;
        while failure.is_none()
            && let Some(outcome) = outcomes.next().await
        {
            failure = Some(outcome).filter(|outcome| !matches!(outcome, Outcome::Replicated(_)));
        }
        let label = failure.as_ref().map_or(OutcomeLabel::Ok, outcome_label);
        self.metrics.observe(Op::Wait, label, start.elapsed());
        failure.map_or(Ok(()), |outcome| Err(plain_error(&outcome)))
    }
}
