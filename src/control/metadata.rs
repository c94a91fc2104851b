//! The keys in which the cluster stores its topology, and what it must remember beside that. All regions have them.

use bytes::Bytes;
use sterna_core::node::METADATA;
use sterna_core::{
    Condition, Consistency, Data, Denied, Duration, Etag, Operation, Outcome, PartitionId,
    ReadWhat, RegionId, Request, Timestamp, Token, Write, WriteOp,
};
use sterna_placement::{METADATA_KEY, Topology};

use crate::cluster::Cluster;

/// The time limit of a read or write. It outlasts an election.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(5);

/// What is stored.
#[derive(Clone, Copy, Debug)]
pub enum MetadataKey {
    /// A value with the latest revision, and a map with each node's report about it.
    Topology,
    /// A value with the running purge and the latest complete ones.
    Purges,
    /// A map with a field for each erasure, and a counter of them for each keyspace.
    Erasures,
    /// A map with a field for each node that an erasure has not reached.
    MissedErasures,
}

/// The value of a key in one region.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stored {
    /// `None` if it was never written.
    pub(crate) value: Option<Bytes>,
    pub(crate) etag: Option<Etag>,
}

/// Why [`compare_and_set`] has failed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SetError {
    /// Nothing was written, because somebody else has changed the value.
    Changed,
    /// Nothing was written, because the region does not answer.
    Unavailable,
    /// The write may have succeeded.
    Unknown,
}

impl MetadataKey {
    /// Only the partition of the topology has replicas, so the other keys end with the first number that puts them there.
    fn stored(self, topology: &Topology) -> Bytes {
        let name = match self {
            Self::Topology => return Bytes::from_static(METADATA_KEY),
            Self::Purges => "purges",
            Self::Erasures => "erasures",
            Self::MissedErasures => "missed erasures",
        };
        let is_beside = |key: &String| {
            Token::of(key.as_bytes()).partition_index(topology.partitions)
                == partition(topology).index
        };

        let mut keys = (0..u32::MAX).map(|number| format!("{name}/{number}"));
        keys.find(is_beside).unwrap_or_default().into()
    }
}

/// The partition that has all keys.
pub(crate) fn partition(topology: &Topology) -> PartitionId {
    PartitionId {
        keyspace: METADATA,
        index: Token::of(METADATA_KEY).partition_index(topology.partitions),
    }
}

/// Reads at the leader of a region, or with `None` at the nearest replica. Returns `None` if there is no answer.
pub async fn read(
    cluster: &dyn Cluster,
    region: Option<RegionId>,
    key: MetadataKey,
    what: ReadWhat,
) -> Option<Data> {
    let request = read_request(cluster, region, key, what);
    let Outcome::Read(data, _) = cluster.call(request, TIMEOUT).await else {
        return None;
    };
    Some(data)
}

/// Executes the write that `write` makes for the stored key, in a region, or with `None` in this node's own.
pub async fn write(
    cluster: &dyn Cluster,
    region: Option<RegionId>,
    key: MetadataKey,
    write: impl FnOnce(Bytes) -> Write,
) -> Outcome {
    let write = Box::new(write(key.stored(&cluster.current().topology)));
    let request = Request {
        region,
        wait: TIMEOUT,
        ..Request::new(METADATA, Operation::Write(write), Consistency::Regional)
    };
    cluster.call(request, TIMEOUT).await
}

/// Waits until other regions have what this one has written. Returns whether they do.
pub async fn replicate(cluster: &dyn Cluster, regions: Vec<RegionId>) -> bool {
    let operation = Operation::AwaitReplication {
        index: partition(&cluster.current().topology).index,
        after: Timestamp::ZERO,
        regions,
    };
    let request = Request::new(METADATA, operation, Consistency::Regional);

    let outcome = cluster.call(request, TIMEOUT).await;
    matches!(outcome, Outcome::Replicated(_))
}

pub(crate) fn read_request(
    cluster: &dyn Cluster,
    region: Option<RegionId>,
    key: MetadataKey,
    what: ReadWhat,
) -> Request {
    let key = key.stored(&cluster.current().topology);
    let consistency = region.map_or(Consistency::Eventual, |_| Consistency::Regional);
    Request {
        region,
        wait: TIMEOUT,
        ..Request::new(METADATA, Operation::Read { key, what }, consistency)
    }
}

/// Like [`read`], for the value of a key.
pub(crate) async fn read_value(
    cluster: &dyn Cluster,
    region: Option<RegionId>,
    key: MetadataKey,
) -> Option<Stored> {
    let Data::Value(found) = read(cluster, region, key, ReadWhat::Value).await? else {
        return None;
    };
    let Some(entry) = found.live.first() else {
        return Some(Stored::default());
    };

    Some(Stored {
        value: Some(entry.value.clone()),
        etag: found.etag,
    })
}

/// Replaces the value of a key, if a region still has the one with this tag. Only one region may do that, or else both could succeed.
pub(crate) async fn compare_and_set(
    cluster: &dyn Cluster,
    region: RegionId,
    key: MetadataKey,
    etag: Option<Etag>,
    value: Bytes,
) -> Result<(), SetError> {
    let op = WriteOp::Put {
        value,
        context: None,
    };
    let put = |key| Write {
        condition: Some(etag.map_or(Condition::Absent, Condition::Matches)),
        ..Write::new(key, op)
    };

    match write(cluster, Some(region), key, put).await {
        Outcome::Written(_) => Ok(()),
        Outcome::Denied(Denied::Condition(_)) => Err(SetError::Changed),
        Outcome::Unknown => Err(SetError::Unknown),
        Outcome::Read(..)
        | Outcome::Replicated(_)
        | Outcome::Denied(_)
        | Outcome::Refused(_)
        | Outcome::NotYet
        | Outcome::Evaluated(_)
        | Outcome::Unavailable(_) => Err(SetError::Unavailable),
    }
}
