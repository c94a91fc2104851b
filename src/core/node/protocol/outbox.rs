//! Collects the Raft messages of all partitions, so that those for one node travel together.

use std::collections::BTreeMap;

use sterna_consensus::{Body, Entry, Message, Payload};

use crate::{NodeId, PartitionId};

type Messages = Vec<(PartitionId, Message)>;

#[derive(Debug, Default)]
pub(crate) struct Outbox {
    full: Vec<(NodeId, Messages)>,
    /// The last batch for each node, and its size.
    open: BTreeMap<NodeId, (Messages, usize)>,
}

impl Outbox {
    /// Adds a message. A batch that has reached `bytes_full` gets no further ones.
    pub(crate) fn push(
        &mut self,
        to: NodeId,
        partition: PartitionId,
        message: Message,
        bytes_full: usize,
    ) {
        let (messages, bytes) = self.open.entry(to).or_default();
        *bytes += size(&message);
        messages.push((partition, message));
        if *bytes >= bytes_full {
            *bytes = 0;
            self.full.push((to, std::mem::take(messages)));
        }
    }

    /// All batches, those for one node in their order.
    pub(crate) fn into_batches(self) -> impl Iterator<Item = (NodeId, Messages)> {
        let open = self.open.into_iter();
        let open = open.map(|(to, (messages, _))| (to, messages));
        let open = open.filter(|(_, messages)| !messages.is_empty());
        self.full.into_iter().chain(open)
    }
}

/// The size of the commands in a message, which make up most of it.
fn size(message: &Message) -> usize {
    let command = |entry: &Entry| match &entry.payload {
        Payload::Command(command) => command.len(),
        Payload::Noop | Payload::Membership(_) => 0,
    };
    let Body::AppendEntries { entries, .. } = &message.body else {
        return 0;
    };
    entries.iter().map(command).sum()
}

#[cfg(test)]
mod tests {
    use sterna_consensus::Position;

    use super::*;
    use crate::KeyspaceId;

    /// A node that was away gets entries of all partitions at once.
    #[test]
    fn many_long_messages_are_sent_in_several_batches() {
        let entry = Entry {
            term: 1,
            payload: Payload::Command(vec![0; 1_000_000].into()),
        };
        let message = Message {
            term: 1,
            body: Body::AppendEntries {
                prev: Position::default(),
                entries: vec![entry],
                commit: 0,
                round: 0,
                acknowledged: 0,
            },
        };
        let mut outbox = Outbox::default();
        let partitions = (0..64).map(|index| PartitionId {
            keyspace: KeyspaceId(1),
            index,
        });
        let partitions: Vec<PartitionId> = partitions.collect();
        for &partition in &partitions {
            outbox.push(NodeId(2), partition, message.clone(), 4 << 20);
        }
        let batches: Vec<_> = outbox.into_batches().collect();
        assert!(batches.iter().all(|(_, messages)| messages.len() <= 5));
        let sent = batches.iter().flat_map(|(_, messages)| messages);
        assert!(sent.map(|(partition, _)| partition).eq(&partitions));
    }
}
