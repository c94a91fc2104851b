//! Passes the [`ClientStatus`] of each slow request on to the leader at which it waits, for `requests/hang_ups.rs`.

use std::collections::BTreeMap;

use crate::node::Node;
use crate::node::protocol::{ClientStatus, Message, RequestId};
use crate::node::replica::Replica;
use crate::node::requests::ReplyTo;
use crate::{Feature, NodeId};

impl Node {
    /// This node has watched the connections of these requests.
    pub(crate) fn on_own_client_statuses(&mut self, statuses: &BTreeMap<RequestId, ClientStatus>) {
        if !Feature::ClientStatuses.is_in(self.context.config.layout.cluster_version) {
            return;
        }

        self.pass_on_statuses(|reply_to| {
            let ReplyTo::Client(id) = reply_to else {
                return None;
            };
            statuses.get(&id).copied()
        });
    }

    /// Another node reports on requests that it has forwarded to this one.
    pub(crate) fn on_client_statuses(
        &mut self,
        from: NodeId,
        statuses: &BTreeMap<u64, ClientStatus>,
    ) {
        self.pass_on_statuses(|reply_to| {
            let ReplyTo::Node(node, id) = reply_to else {
                return None;
            };
            statuses.get(&id).copied().filter(|_| node == from)
        });
    }

    /// Marks the requests that wait before a log here, and tells the nodes to which the others were forwarded.
    fn pass_on_statuses(&mut self, status_of: impl Fn(ReplyTo) -> Option<ClientStatus>) {
        for pending in self.replicas.values_mut().flat_map(Replica::queue_mut) {
            if let Some(status) = status_of(pending.reply_to) {
                pending.client = pending.client.max(status);
            }
        }

        let mut reports = BTreeMap::<NodeId, BTreeMap<u64, ClientStatus>>::new();
        for (node, id, pending) in self.requests.forwarded() {
            if let Some(status) = status_of(pending.reply_to) {
                reports.entry(node).or_default().insert(id, status);
            }
        }

        for (node, statuses) in reports {
            self.services.send(node, Message::ClientStatuses(statuses));
        }
    }
}
