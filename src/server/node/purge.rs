//! Passes the steps of a purge to the replicas and to the store.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use sterna_consensus::LogIndex;
use sterna_core::node::{Node, UnpurgedReplicas};
use sterna_core::{NodeId, PartitionId};
use sterna_storage::{PurgeStep, SetAside};
use tokio::sync::oneshot;

use super::handle::Handle;
use super::tasks::Tasks;

#[derive(Debug)]
enum LogOrder {
    Compact(
        BTreeMap<PartitionId, LogIndex>,
        oneshot::Sender<UnpurgedReplicas>,
    ),
    AbandonArchives(BTreeSet<NodeId>),
}

/// The orders for the Raft logs that wait for the event loop.
#[derive(Debug, Default)]
pub(super) struct LogOrders(Mutex<Vec<LogOrder>>);

impl LogOrders {
    fn lock(&self) -> MutexGuard<'_, Vec<LogOrder>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn serve(&self, node: &mut Node) {
        let orders = std::mem::take(&mut *self.lock());

        for order in orders {
            match order {
                // The node that asks may have given up.
                LogOrder::Compact(indexes, reply) => _ = reply.send(node.purge_logs(&indexes)),
                LogOrder::AbandonArchives(nodes) => node.abandon_archives_for(&nodes),
            }
        }
    }
}

impl Handle {
    /// See [`Node::purge_logs`]. It does not return if the node stops.
    pub(crate) async fn purge_logs(
        &self,
        indexes: BTreeMap<PartitionId, LogIndex>,
    ) -> Option<UnpurgedReplicas> {
        let (reply, answer) = oneshot::channel();
        let order = LogOrder::Compact(indexes, reply);
        self.shared.log_orders.lock().push(order);

        answer.await.ok()
    }

    /// See [`Node::abandon_archives_for`].
    pub(crate) fn abandon_archives_for(&self, nodes: BTreeSet<NodeId>) {
        let order = LogOrder::AbandonArchives(nodes);
        self.shared.log_orders.lock().push(order);
    }

    /// Has the store replace its older files, and returns how far it is.
    ///
    /// `None` while a replica is incomplete. The node may have started with an earlier state of its disk, and must catch up first.
    /// Or it waits for lost data, of which a store that was set aside may have the only copy.
    pub(crate) fn purge_files(&self, id: u64) -> Option<PurgeStep> {
        let view = self.view();
        let is_complete =
            view.is_ready() && view.strong_unavailable == 0 && view.without_data.is_empty();

        is_complete.then(|| self.shared.store.purge(id))
    }

    /// See [`sterna_storage::Store::awaits_purge_confirmation`].
    pub(crate) fn awaits_purge_confirmation(&self, id: u64) -> bool {
        self.shared.store.awaits_purge_confirmation(id)
    }

    /// See [`sterna_storage::Store::confirm_purge`].
    pub(crate) fn confirm_purge(&self, id: u64, verdict: SetAside) {
        self.shared.store.confirm_purge(id, verdict);
    }

    /// See [`sterna_storage::Store::cancel_purges`].
    pub(crate) fn cancel_purges(&self, last_id: u64) {
        self.shared.store.cancel_purges(last_id);
    }

    /// See [`sterna_storage::Store::foreign_files`].
    pub(crate) async fn foreign_files(&self) -> io::Result<Vec<PathBuf>> {
        let store = Arc::clone(&self.shared.store);
        let listed = Tasks::blocking(move || store.foreign_files()).await;

        listed.ok_or_else(|| io::Error::other("the node is stopping"))?
    }
}
