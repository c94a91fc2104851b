//! The one way on which messages with data leave a node.

use sterna_core::NodeId;
use sterna_core::node::Message;
use sterna_net::Lane;

use super::handle::NodeState;

impl NodeState {
    /// Queues a message for a node, without the confined data that this node may not get. Returns whether anything was queued.
    pub(super) fn send(&self, to: NodeId, message: Message) -> bool {
        self.send_in(Lane::of(&message), to, message)
    }

    /// Like [`Self::send`], in another lane than the usual one of the message.
    pub(super) fn send_in(&self, lane: Lane, to: NodeId, message: Message) -> bool {
        let Some(message) = self.layout.load().screen(to, message) else {
            tracing::debug!(
                peer = to.0,
                "a message about a confined keyspace is not sent to a node outside its regions"
            );
            return false;
        };
        self.network.send(to, lane, &message)
    }
}
