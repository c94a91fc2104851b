//! Waits until other regions have received what a session has seen.

use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use sterna_core::{
    Consistency, Operation, Outcome, RegionId, Request, Session, Timestamp, WhenBehind,
};
use tokio::time::Instant;

use crate::metrics::{Op, OutcomeLabel};

use super::error::Error;
use super::node_handle::NodeHandle;
use super::operations::Api;
use super::outcome::{outcome_label, plain_error};
use super::request::TIMEOUT_ALL_REGIONS;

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
        let (start, timeout) = (Instant::now(), timeout.unwrap_or(TIMEOUT_ALL_REGIONS));
        let own = self.own_region;
        let keyspaces = self.topology.keyspaces.iter();
        // Every region sees what a strong keyspace has acknowledged.
        let here = keyspaces.filter(|it| !it.is_strong && it.regions.contains(&own));
        let requests = here.flat_map(|keyspace| {
            let others = keyspace.regions.iter().copied();
            let regions: Vec<RegionId> = others
                .filter(|region| *region != own && target.is_none_or(|target| target == *region))
                .collect();
            (0..keyspace.partition_count(self.topology.partitions)).map(move |index| Request {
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
            })
        });
        let mut outcomes = stream::iter(requests.collect::<Vec<_>>())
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
