//! Keys beside the topology, for what the whole cluster must remember without a change of the topology.

use bytes::Bytes;
use sterna_core::node::METADATA;
use sterna_core::{
    Consistency, Data, Duration, Operation, Outcome, ReadWhat, RegionId, Request, Token, Write,
};
use sterna_placement::METADATA_KEY;

use super::{Api, Error, ErrorKind, NodeHandle};

/// It outlasts an election.
const TIMEOUT: Duration = Duration::from_secs(5);

/// What is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) enum MetadataKey {
    /// A value with the running purge and the latest complete ones.
    Purges,
    /// A map with a field for each erasure, and a counter of them for each keyspace.
    Erasures,
    /// A map with a field for each node that an erasure has not reached.
    MissedErasures,
}

impl MetadataKey {
    /// Only the partition of the topology has replicas, so the key ends with the first number that puts it there.
    fn stored(self, partitions: u16) -> Bytes {
        let name = match self {
            Self::Purges => "purges",
            Self::Erasures => "erasures",
            Self::MissedErasures => "missed erasures",
        };
        let partition_of = |key: &[u8]| Token::of(key).partition_index(partitions);

        let mut keys = (0..u32::MAX).map(|number| format!("{name}/{number}"));
        let found = keys.find(|it| partition_of(it.as_bytes()) == partition_of(METADATA_KEY));
        found.unwrap_or_default().into()
    }
}

impl<N: NodeHandle> Api<N> {
    /// Refuses to purge or erase while the cluster is new.
    pub(crate) fn require_purges(&self) -> Result<(), Error> {
        // Without an id, the node may still join another cluster. A write beside the topology would keep it from that.
        if self.node.cluster_id().is_none() {
            let message = "nothing happened: the cluster is new, and its nodes have not all met yet: see `sterna status`";
            return Err(Error::new(ErrorKind::Unavailable, message));
        }
        Ok(())
    }

    /// Reads at the leader of a region, or with `None` at any replica of this one. Returns `None` if there is no answer.
    pub(crate) async fn read_metadata(
        &self,
        region: Option<RegionId>,
        key: MetadataKey,
        what: ReadWhat,
    ) -> Option<Data> {
        let key = key.stored(self.topology.partitions);
        let consistency = region.map_or(Consistency::Eventual, |_| Consistency::Regional);
        let request = Request {
            region,
            ..Request::new(METADATA, Operation::Read { key, what }, consistency)
        };

        let Outcome::Read(data, _) = self.node.call(request, TIMEOUT).await else {
            return None;
        };
        Some(data)
    }

    /// Executes the write that `write` makes for the stored key.
    pub(crate) async fn write_metadata(
        &self,
        region: RegionId,
        key: MetadataKey,
        write: impl FnOnce(Bytes) -> Write,
    ) -> Outcome {
        let write = Box::new(write(key.stored(self.topology.partitions)));
        let request = Request {
            region: Some(region),
            ..Request::new(METADATA, Operation::Write(write), Consistency::Regional)
        };

        self.node.call(request, TIMEOUT).await
    }

    /// Waits until other regions have what this one has written. Returns whether they do.
    pub(super) async fn replicate_metadata(&self, regions: Vec<RegionId>) -> bool {
        let operation = Operation::AwaitReplication {
            index: Token::of(METADATA_KEY).partition_index(self.topology.partitions),
            after: sterna_core::Timestamp::ZERO,
            regions,
        };
        let request = Request::new(METADATA, operation, Consistency::Regional);

        let outcome = self.node.call(request, TIMEOUT).await;
        matches!(outcome, Outcome::Replicated(_))
    }
}
