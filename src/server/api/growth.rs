//! Holds the requests for a keyspace while it switches to more partitions, and sends them on to those.

use std::sync::Arc;

use sterna_core::evaluation::{KeyRequest, KeyWrite};
use sterna_core::{Duration, Operation, Outcome, Refusal, Request, Unavailable};
use sterna_placement::{Keyspace, Topology};
use tokio::time::{Instant, sleep};

use super::{Api, NodeHandle, RequestContext};

/// The outcome of a request that had no effect, because its keyspace is closed or has other partitions now.
pub(super) const SWITCHING: Outcome = Outcome::Unavailable(Unavailable::Growing);
/// How often a waiting request looks at the topology.
const POLL_EVERY: Duration = Duration::from_millis(25);

impl<N: NodeHandle> Api<N> {
    /// Whether a keyspace has more partitions by now.
    pub(crate) fn has_switched(&self, keyspace: &Keyspace) -> bool {
        self.node
            .topology()
            .successor(keyspace)
            .is_some_and(|it| it.id != keyspace.id)
    }

    /// Nodes that have switched no longer know the old keyspace. Their refusal becomes [`SWITCHING`].
    pub(super) fn or_switching(&self, outcome: Outcome, keyspace: &Keyspace) -> Outcome {
        let is_switching = matches!(outcome, Outcome::Refused(Refusal::NoKeyspace))
            && (self.node.topology().growth_of(keyspace).is_some()
                || self.has_switched(keyspace)
                // This region has begun alone, and may have missed a growth.
                || self.node.may_be_alone() && self.node.may_be_behind());
        if is_switching { SWITCHING } else { outcome }
    }

    /// Waits a moment, and until a keyspace is no longer closed. Returns the topology then, or `None` after the deadline.
    pub(super) async fn await_opening(
        &self,
        keyspace: &Keyspace,
        deadline: Instant,
    ) -> Option<Arc<Topology>> {
        while Instant::now() < deadline {
            sleep(POLL_EVERY).await;
            let topology = self.node.topology();
            if !topology.growth_of(keyspace).is_some_and(|it| it.is_closed) {
                return Some(topology);
            }
        }
        None
    }

    /// Executes an operation in a keyspace that may switch. Single-key operations are retried after the switch; others fail.
    pub(super) async fn call_across_switch(
        &self,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Outcome {
        let (start, keyspace) = (Instant::now(), request.keyspace);
        let mut next = Some(request.to_request(operation));
        while let Some(sent) = next {
            let time_left = request.timeout.saturating_sub(start.elapsed());
            let call = self.node.call_for(request.client, sent.clone(), time_left);
            let outcome = self.or_switching(call.await, keyspace);
            if outcome != SWITCHING {
                return outcome;
            }
            // The last attempt needs time, too.
            let topology = self
                .await_opening(keyspace, start + request.timeout * 4 / 5)
                .await;
            next = topology.and_then(|it| redirected(sent, keyspace, &it));
        }
        SWITCHING
    }
}

/// The same request in a later topology, if it is about one key.
fn redirected(mut request: Request, earlier: &Keyspace, topology: &Topology) -> Option<Request> {
    let (keyspace, operation) = (topology.successor(earlier)?, &mut request.operation);
    if let Some(KeyRequest::Read(key, _) | KeyRequest::Write(KeyWrite { key, .. })) =
        operation.key_request()
        && let number = keyspace.partition_of(key, topology.partitions)
        && let Operation::Task(partition, _) = operation
    {
        *partition = number;
    } else if operation.write().is_none() && !matches!(operation, Operation::Read { .. }) {
        return None;
    }
    request.keyspace = keyspace.id;
    Some(request)
}
