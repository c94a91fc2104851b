//! Published messages and their topics, and the parcels in which [gateways](crate::node::Gateway) send them to each other.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::fence::ProcessId;
use crate::{KeyspaceId, NodeId, VersionVector};

/// What a client subscribes to.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Topic {
    /// The first id of the keyspace.
    pub keyspace: KeyspaceId,
    /// Whether the name is a channel, a pattern or a shard channel.
    pub kind: TopicKind,
    /// The channel, or the pattern.
    pub name: Bytes,
}

/// A kind of [`Topic`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum TopicKind {
    /// The channel of `PUBLISH` with this name.
    Channel,
    /// All channels of `PUBLISH` that match this pattern.
    Pattern,
    /// The channel of `SPUBLISH` with this name.
    ShardChannel,
}

/// A published message.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Publication {
    /// The first id of the keyspace.
    pub keyspace: KeyspaceId,
    /// Whether it was published with `SPUBLISH`.
    pub is_sharded: bool,
    /// The channel.
    pub channel: Bytes,
    /// The message.
    pub message: Bytes,
}

/// A message for a node in another region. A third node may relay it.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Parcel {
    pub(crate) from: NodeId,
    pub(crate) to: NodeId,
    /// The process that sends it.
    pub(crate) process: ProcessId,
    /// It rises with each parcel of that process. The receiver drops those that come late or twice.
    pub(crate) number: u64,
    /// Only this process may take it: a later one cannot know whether it comes twice.
    pub(crate) receiver: Option<ProcessId>,
    pub(crate) content: Content,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) enum Content {
    /// Counts may have been lost, so all counts of the sender follow, and then an empty list. It may want the same of the receiver.
    Reset {
        wants_counts: bool,
    },
    /// The numbers of the sender's subscribers that have changed.
    Counts(Vec<(Topic, u32)>),
    Published(Bundle),
}

/// Messages of one keyspace, and the changes that they follow.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Bundle {
    /// Without those that an earlier bundle on the same route has named.
    pub(crate) after: Changes,
    pub(crate) publications: Vec<Publication>,
}

/// Changes by the present id of their keyspace, and the number of their partition.
pub(crate) type Changes = BTreeMap<(KeyspaceId, u16), VersionVector>;

impl Bundle {
    /// Its approximate size in memory.
    pub(crate) fn size(&self) -> usize {
        let messages: usize = self.publications.iter().map(Publication::size).sum();
        messages + 256 * self.after.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec;

    #[test]
    fn the_sent_bytes_never_change() {
        let bundle = Bundle {
            after: Changes::from([((KeyspaceId(6), 7), VersionVector::default())]),
            publications: vec![Publication {
                keyspace: KeyspaceId(8),
                is_sharded: false,
                channel: "c".into(),
                message: "m".into(),
            }],
        };
        let parcel = Parcel {
            from: NodeId(1),
            to: NodeId(2),
            process: ProcessId(3),
            number: 4,
            receiver: Some(ProcessId(5)),
            content: Content::Published(bundle),
        };

        let bytes = codec::encode(1, &parcel);
        assert_eq!(
            bytes,
            [
                1, 1, 2, 3, 4, 1, 5, 2, 1, 6, 7, 0, 1, 8, 0, 1, b'c', 1, b'm'
            ]
        );
    }
}
