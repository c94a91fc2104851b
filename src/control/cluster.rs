//! All that this package needs of the world. A running node implements it, and so does the simulator.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::{BoxFuture, Either, select};
use futures_util::stream::{self, Stream, StreamExt as _};
use sterna_consensus::LogIndex;
use sterna_core::node::{Layout, UnpurgedReplicas, View};
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{
    CLUSTER_VERSION, Duration, Feature, NodeId, Outcome, PartitionId, Request, Time, Wall,
};
use sterna_placement::membership::Membership;
use sterna_placement::{Facts, Revision, Topology};

use crate::state::State;
use crate::wait::{Job, Wait};

/// The most requests that `call_all` has in flight.
const CONCURRENT_REQUESTS: usize = 1_024;

/// A cluster, as one of its nodes reaches it.
pub trait Cluster: Send + Sync + 'static {
    /// This node.
    fn me(&self) -> NodeId;

    /// What this package remembers in this process.
    fn state(&self) -> &State;

    /// The time on a monotonic clock.
    fn time(&self) -> Time;

    /// The wall time of the region.
    fn now(&self) -> Wall;

    /// Waits for some time.
    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()>;

    /// Sends a request to a partition, and waits for a limited time.
    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Outcome>;

    /// Has a node [answer](crate::answer()) a question. That may be this node. Long round trips extend the timeout.
    ///
    /// The question takes a relay if the direct link fails, so it may arrive late and several times.
    fn ask(
        &self,
        node: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'_, Result<Bytes, NoAnswer>>;

    /// What the node knows about its partitions. It may be a moment old.
    fn view(&self) -> Arc<View>;

    /// The other nodes to which this one is connected, each with the highest cluster version that both support.
    fn peers(&self) -> BTreeMap<NodeId, u16>;

    /// What the greetings of those nodes have said.
    fn membership(&self) -> Arc<Membership>;

    /// The state of this node's process and disk.
    fn process(&self) -> Process;

    /// The size of this node's store.
    fn stored_bytes(&self) -> u64;

    /// Replaces the warning to the operator about a topic.
    fn set_warning(&self, topic: &'static str, warning: Option<String>);

    /// The revision that this node uses.
    fn current(&self) -> Current;

    /// Waits until [`Self::current`] is no longer this revision.
    fn next_revision(&self, known: Arc<Revision>) -> BoxFuture<'_, ()>;

    /// Stores a later revision on this node's disk, and makes it the current one. `topology` is that of the revision.
    fn adopt(&self, revision: Revision, topology: Topology) -> BoxFuture<'_, Adoption>;

    /// Waits until the replicas of this node follow a revision of at least this epoch, and its greetings say so.
    fn await_epoch(&self, epoch: u64) -> BoxFuture<'_, ()>;

    /// Stops this machine if a revision says that another has replaced it, and returns whether that is so.
    fn stop_if_replaced(&self, revision: &Revision) -> bool;

    /// Waits until a node that has just started may take a step of a change. After the timeout, it says why it may not.
    fn admit(&self, step: Admission, timeout: Duration) -> BoxFuture<'_, Result<(), String>>;

    /// See [`Input::PurgeLogs`](sterna_core::node::Input::PurgeLogs). `None` if the node is stopping.
    fn purge_logs(
        &self,
        indexes: BTreeMap<PartitionId, LogIndex>,
    ) -> BoxFuture<'_, Option<UnpurgedReplicas>>;

    /// See [`Input::AbandonArchives`](sterna_core::node::Input::AbandonArchives).
    fn abandon_archives(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, ()>;

    /// Has the store replace its older files for a purge, and returns how far it is. It stops unless this is repeated every few seconds.
    fn purge_files(&self, id: u64) -> PurgeStep;

    /// Whether that purge is about to delete a store that was set aside, and waits for [`Self::confirm_purge`].
    fn awaits_purge_confirmation(&self, id: u64) -> bool;

    /// Decides that one deletion.
    fn confirm_purge(&self, id: u64, verdict: SetAside);

    /// Stops the work of the store on the purges up to this id.
    fn cancel_purges(&self, last_id: u64);

    /// The paths in the data directory that are not the node's own, or why they cannot be listed.
    fn foreign_files(&self) -> BoxFuture<'_, Result<Vec<String>, String>>;
}

/// A revision, with what follows from it for this node.
#[derive(Clone, Debug)]
pub struct Current {
    /// The revision.
    pub revision: Arc<Revision>,
    /// Its topology.
    pub topology: Arc<Topology>,
    /// Its layout.
    pub layout: Arc<Layout>,
}

/// The state of a node's process and disk.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Process {
    /// The topology file with which it was started.
    pub file: Arc<Topology>,
    /// Whether it has learned the cluster version. Until then, that of its revision is only a guess.
    pub has_version: bool,
    /// Whether it runs only so that its data can be exported. It must then leave the cluster and its own files as they are.
    pub is_export_only: bool,
    /// Whether it is about to stop.
    pub is_stopping: bool,
    /// The free space on its disk.
    pub free_bytes: u64,
}

/// A step of a change for which a new node must wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Admission {
    /// To read the topology, it must be sure of its cluster.
    Read,
    /// To make a revision, it must know the cluster version. If the cluster has none yet, the nodes that are there now decide it.
    Version,
    /// To store one, its peers must know that it writes.
    Write,
}

/// What has become of a revision that a node should use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Adoption {
    /// The node uses it.
    Done,
    /// The node could not store it, and should try again.
    Failed,
}

/// Why a question has no answer.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum NoAnswer {
    /// The node is down, cut off, or too slow.
    #[error("it does not answer")]
    Unreachable,
    /// The node has answered with this error.
    #[error("{0}")]
    Failed(String),
}

impl dyn Cluster {
    /// The names of the nodes to which this one has no connection.
    pub fn absent_nodes(&self) -> Vec<String> {
        let (connected, topology) = (self.connected(), self.current().topology);

        let absent = topology.nodes().filter(|it| !connected.contains(&it.id));
        absent.map(|it| it.name.clone()).collect()
    }

    /// Whether the topology has other addresses for this node than the file with which it was started.
    pub fn has_moved(&self) -> bool {
        let known = Topology::parse("topology", &self.revision().text);
        known.is_ok_and(|known| known.has_moved(self.me(), &self.process().file))
    }

    pub(crate) fn revision(&self) -> Arc<Revision> {
        self.current().revision
    }

    pub(crate) fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.revision().cluster_version)
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.now().0 / 1_000
    }

    /// Replaces what a job waits for.
    pub(crate) fn note_waits(&self, job: Job, waits: impl IntoIterator<Item = Wait>) {
        let epoch = self.revision().epoch;
        self.state().board().note_waits(job, epoch, waits);
    }

    /// This node and its peers.
    pub(crate) fn connected(&self) -> BTreeSet<NodeId> {
        self.peers().into_keys().chain([self.me()]).collect()
    }

    pub(crate) fn facts(&self, by: String) -> Facts {
        let mut connected = self.peers();
        connected.insert(self.me(), CLUSTER_VERSION);

        Facts {
            by,
            at_ms: self.now_ms(),
            connected,
        }
    }

    pub(crate) async fn sleep_until(&self, time: Time) {
        self.sleep(time.since(self.time())).await;
    }

    /// Waits until the time is a multiple of `interval`, so that an idle node wakes up once for all its periodic work.
    pub(crate) async fn tick(&self, interval: Duration) {
        self.sleep_until(self.time().next_multiple_of(interval))
            .await;
    }

    /// The result of `work`, unless it takes longer than `time`.
    pub(crate) async fn within<T>(
        &self,
        time: Duration,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        unless(self.sleep(time), work).await
    }

    /// Does work that belongs to one revision, and returns when the node uses another. It drops the work then.
    pub(crate) async fn during(&self, current: &Current, work: impl Future<Output = ()>) {
        let next = || self.next_revision(Arc::clone(&current.revision));

        if unless(next(), work).await.is_some() {
            next().await;
        }
    }

    /// Sends requests concurrently. The outcomes are in their order.
    pub(crate) fn call_all(
        &self,
        requests: Vec<Request>,
        timeout: Duration,
    ) -> impl Stream<Item = Outcome> {
        stream::iter(requests)
            .map(move |it| self.call(it, timeout))
            .buffered(CONCURRENT_REQUESTS)
    }
}

/// The result of `work`, unless `end` comes first. Unlike the macro `select!`, it draws no random numbers.
pub(crate) async fn unless<T>(
    end: impl Future<Output = ()>,
    work: impl Future<Output = T>,
) -> Option<T> {
    match select(pin!(work), pin!(end)).await {
        Either::Left((result, _)) => Some(result),
        Either::Right(((), _)) => None,
    }
}
