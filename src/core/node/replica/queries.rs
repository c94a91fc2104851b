//! The queries to the store that a replica waits for.

use std::collections::BTreeMap;

use crate::node::protocol::Output;
use crate::node::requests::{Effect, Pending, Reason, Ticket};
use crate::node::services::StepContext;
use crate::node::store::Query;
use crate::{NodeId, PartitionId, RegionId, Wall};

/// What the answer to a query is for.
#[derive(Debug)]
pub(crate) enum QueryPurpose {
    Client(Ticket),
    Stream(RegionId),
    Expired,
    /// The keys that have expired up to this time, for clients that cache them.
    Deadlines(Wall),
    Candidates,
    /// The chunk with this number, for that node.
    Chunk(u32, NodeId),
    SnapshotBytes,
}

#[derive(Debug)]
pub(crate) struct Queries {
    partition: PartitionId,
    purposes: BTreeMap<u64, QueryPurpose>,
}

impl Queries {
    pub(crate) fn new(partition: PartitionId) -> Self {
        Self {
            partition,
            purposes: BTreeMap::new(),
        }
    }

    /// Returns the number of the query.
    pub(crate) fn send(
        &mut self,
        purpose: QueryPurpose,
        query: Query,
        step: &mut StepContext<'_>,
    ) -> u64 {
        let number = step.services.next_number();
        self.purposes.insert(number, purpose);
        let query = Output::Query(number, self.partition, query);
        step.services.outputs.push(query);
        number
    }

    /// Reads the applied state for a client. If the read is linearizable, ReadIndex must have confirmed it.
    pub(crate) fn read(&mut self, at: Wall, pending: Pending, step: &mut StepContext<'_>) {
        let query = Query::Client(
            self.partition.records(),
            pending.request.operation.clone(),
            at,
        );
        let ticket = step.services.requests.queue(pending, Reason::Thread);
        self.send(QueryPurpose::Client(ticket), query, step);
    }

    pub(crate) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.purposes.retain(
            |_, it| !matches!(it, QueryPurpose::Client(ticket) if !keep(*ticket, Effect::None)),
        );
    }

    pub(crate) fn on_answer(&mut self, number: u64) -> Option<QueryPurpose> {
        self.purposes.remove(&number)
    }
}
