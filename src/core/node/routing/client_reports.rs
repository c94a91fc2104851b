//! Passes the [`ClientStatus`] of each slow request on to the leader at which it waits, for `requests/hang_ups.rs`.

use std::collections::BTreeMap;

use crate::NodeId;
use crate::node::Node;
use crate::node::protocol::{ClientStatus, Message, RequestId};
use crate::node::requests::{ReplyTo, RequestStage};

impl Node {
    /// This node has watched the connections of these requests.
    pub(crate) fn on_own_client_statuses(&mut self, statuses: &BTreeMap<RequestId, ClientStatus>) {
        let own = statuses.iter().map(|(id, it)| (ReplyTo::Client(*id), *it));
        self.on_client_statuses(&own.collect());
    }

    /// Marks the requests, and tells the nodes to which they were forwarded.
    pub(crate) fn on_client_statuses(&mut self, statuses: &BTreeMap<ReplyTo, ClientStatus>) {
        let mut reports = BTreeMap::<NodeId, BTreeMap<u64, ClientStatus>>::new();
        for (ticket, pending, stage) in self.services.requests.iter_mut() {
            let Some(&status) = statuses.get(&pending.reply_to) else {
                continue;
            };
            pending.client = pending.client.max(status);
            if let RequestStage::Forwarded(forwarded) = stage {
                let report = reports.entry(forwarded.to).or_default();
                report.insert(ticket.0, status);
            }
        }

        for (node, statuses) in reports {
            self.services.send(node, Message::ClientStatuses(statuses));
        }
    }
}
