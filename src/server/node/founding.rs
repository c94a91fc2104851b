//! How a node with an empty data directory learns the cluster version, and stores it with the topology.
//!
//! Such a node cannot tell whether it founds a cluster or joins one: the topology file is the same. So it begins without a version,
//! holds back the writes of clients, and asks the other nodes:
//!
//! - If one of them has a version, the node joins, and adopts that version.
//! - If **no** node of the topology has a version, the cluster is new, and begins with the newest version that all nodes support.
//!
//! Absent nodes may run the previous release, or have data, so the node waits for them. With `--start-empty`, it becomes ready without a
//! version instead. The first write then fixes the newest version that the connected nodes support.
//!
//! A node that finds a running cluster is *joining*, and serves no clients: while the others refuse it because their topology does not
//! list it, and then until it uses their topology, which has the keyspaces and tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use sterna_core::node::{Message, VersionReport, View};
use sterna_core::{CLUSTER_VERSION, Duration, NodeId, Time};
use sterna_net::{Lane, Network};
use sterna_placement::Revision;
use sterna_storage::file;
use tokio::sync::Notify;

use super::handle::Handle;
use super::json_file;
use super::migrate::note_earlier_release;

/// How long a node whose partitions are available waits for absent nodes before it is ready without a cluster version.
const ABSENT_WAIT: Duration = Duration::from_secs(5);
/// How long a request with an unknown token waits for a topology that a peer already has. Several changes may follow each other.
const CATCH_UP_WAIT: Duration = Duration::from_secs(2);
/// An empty file in the data directory of a node that has no cluster version yet. It distinguishes the node's store from one of the first
/// release, which has no stored topology either.
const MARKER_FILE: &str = "founding";

/// The file in the data directory with the newest topology that this node knows.
pub(super) const TOPOLOGY_FILE: &str = "topology.json";

/// Reads the newest topology that a node knew when it stopped; blocks.
///
/// # Errors
/// The file exists, but cannot be read, or is of a later release.
pub fn stored_revision(data: &Path) -> io::Result<Option<Revision>> {
    let stored = json_file::read(data, TOPOLOGY_FILE)?;
    let revision = stored.map(|json| Revision::parse(&json));
    revision.transpose().map_err(io::Error::other)
}

/// Stores a topology for the next start; blocks.
///
/// # Errors
/// The file cannot be written.
pub fn store_revision(data: &Path, revision: &Revision) -> io::Result<()> {
    note_earlier_release(data)?;

    json_file::write(data, TOPOLOGY_FILE, &serde_json::to_vec(revision)?)
}

/// Whether the node with this data directory has yet to learn the cluster version; blocks.
pub fn has_no_version(data: &Path) -> bool {
    let has = |name: &str| data.join(name).exists();
    let has_store = has("store") || has("tail");
    !has(TOPOLOGY_FILE) && (has(MARKER_FILE) || !has_store)
}

/// Call this before the store is created. Returns [`has_no_version`], which then holds until [`store_version`]; blocks.
pub(super) fn mark_if_new(data: &Path) -> io::Result<bool> {
    let is_new = has_no_version(data);
    if is_new {
        file::replace(data, MARKER_FILE, &[])?;
    }
    Ok(is_new)
}

/// Stores a topology, and with it the cluster version; blocks.
pub(super) fn store_version(data: &Path, revision: &Revision) -> io::Result<()> {
    store_revision(data, revision)?;
    file::ignore_missing(std::fs::remove_file(data.join(MARKER_FILE)))
}

/// What a node without a cluster version does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Decision {
    /// The cluster is new, and begins with this cluster version.
    Found(u16),
    /// Another node has a cluster version.
    Join(VersionReport),
    /// These nodes have not answered.
    Wait(Vec<NodeId>),
}

/// The latest answers of the connected nodes. `None`: that node has no cluster version.
type Reports = BTreeMap<NodeId, Option<VersionReport>>;

/// `peers` has all other nodes of the topology, and for the connected ones the highest cluster version that both sides know.
fn decide(peers: &BTreeMap<NodeId, Option<u16>>, reports: &Reports) -> Decision {
    let with_version = reports.values().flatten();
    if let Some(report) = with_version.max_by_key(|report| (report.epoch, report.cluster_version)) {
        return Decision::Join(*report);
    }
    let known = peers
        .values()
        .flatten()
        .copied()
        .fold(CLUSTER_VERSION, u16::min);
    let absent = peers.keys().filter(|node| !reports.contains_key(node));
    let absent: Vec<NodeId> = absent.copied().collect();
    if absent.is_empty() {
        Decision::Found(known)
    } else {
        Decision::Wait(absent)
    }
}

/// What a node knows about its own cluster version and those of the others.
#[derive(Debug)]
pub(super) struct Founding {
    /// Whether [`State::own`] is set. Requests check this without the lock.
    has_version: AtomicBool,
    version_set: Notify,
    /// Whether the node is joining. Requests check this without the lock, too.
    is_joining: AtomicBool,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    own: Option<VersionReport>,
    reports: Reports,
    /// The nodes that have reported a cluster version since this one started.
    have_reported: BTreeSet<NodeId>,
    /// The highest epoch that peers reported while this node had no cluster version.
    joined_epoch: u64,
    /// Since when all partitions of this node are available.
    available_since: Option<Time>,
    /// The latest deadline of the writes that wait for a cluster version.
    writes_wait_until: Time,
}

impl State {
    fn has_peer_beyond(&self, epoch: u64) -> bool {
        self.reports.values().flatten().any(|it| it.epoch > epoch)
    }

    fn has_waited(&self, now: Time) -> bool {
        let since = self.available_since;
        since.is_some_and(|since| now.since(since) >= ABSENT_WAIT)
    }
}

impl Founding {
    /// `own` is `None` for a node without a cluster version.
    pub(super) fn new(own: Option<VersionReport>) -> Self {
        Self {
            has_version: AtomicBool::new(own.is_some()),
            version_set: Notify::new(),
            is_joining: AtomicBool::new(false),
            state: Mutex::new(State {
                own,
                ..State::default()
            }),
        }
    }

    pub(super) fn has_version(&self) -> bool {
        self.has_version.load(Ordering::Acquire)
    }

    pub(super) fn is_joining(&self) -> bool {
        self.is_joining.load(Ordering::Relaxed)
    }

    /// Whether the node is joining, or has no cluster version and still expects answers.
    pub(super) fn is_asking(&self, now: Time) -> bool {
        self.is_joining() || !self.has_version() && !self.lock().has_waited(now)
    }

    /// Whether the node has waited long enough for the absent nodes, and a write needs a cluster version now.
    pub(super) fn must_give_up(&self, now: Time) -> bool {
        let state = self.lock();
        !self.is_joining() && state.has_waited(now) && now < state.writes_wait_until
    }

    /// See [`Handle::may_be_behind`]. `epoch` is that of the node's topology.
    fn may_be_behind(&self, epoch: u64) -> bool {
        let state = self.lock();
        let is_starting =
            state.own.is_none() || state.available_since.is_none() && state.reports.is_empty();
        is_starting || self.is_joining() || state.has_peer_beyond(epoch)
    }

    /// What to do next, for a node without a cluster version.
    pub(super) fn decide(&self, network: &Network) -> Decision {
        let peers = network.stats().into_iter();
        let peers = peers
            .map(|peer| (peer.peer, peer.cluster_version))
            .collect();
        decide(&peers, &self.lock().reports)
    }

    /// The version with which the cluster was founded, if this node missed the founding because it gave up waiting while cut off.
    pub(super) fn missed_version(&self) -> Option<u16> {
        let state = self.lock();
        let own = state.own.filter(|own| own.epoch == 0)?;
        let reports = state.reports.values().flatten();
        // After the first change, the cluster version comes with the stored topology.
        let founded = reports.filter(|report| report.epoch == 0);
        let newest = founded.map(|report| report.cluster_version).max()?;
        (newest > own.cluster_version).then_some(newest)
    }

    /// Sets the cluster version of this node, and tells the others.
    pub(super) fn set_version(&self, own: VersionReport, network: &Network) {
        let mut state = self.lock();
        // A new node that hears only this one must wait for the same topology.
        let epoch = own.epoch.max(state.joined_epoch);
        state.own = Some(VersionReport { epoch, ..own });
        drop(state);
        self.has_version.store(true, Ordering::Release);
        self.version_set.notify_waiters();
        self.broadcast_version(network);
    }

    /// Sends this node's cluster version to all peers. If it has none, they answer with theirs.
    pub(super) fn broadcast_version(&self, network: &Network) {
        self.send_version(network, |_| true);
    }

    /// The node has published a view. Joining ends only now, so that readiness counts the partitions of the new keyspaces.
    pub(super) fn on_view(&self, now: Time, view: &View, network: &Network) {
        if view.is_available() {
            self.on_available(now);
        }
        let is_refused =
            !self.has_version() && network.stats().iter().any(|peer| peer.refuses_as_unlisted);
        let is_joining = is_refused || view.settled.epoch < self.lock().joined_epoch;
        self.is_joining.store(is_joining, Ordering::Relaxed);
    }

    fn on_available(&self, now: Time) {
        self.lock().available_since.get_or_insert(now);
    }

    pub(super) fn on_write(&self, deadline: Time) {
        if !self.has_version() {
            let mut state = self.lock();
            state.writes_wait_until = state.writes_wait_until.max(deadline);
        }
    }

    pub(super) fn on_connected(&self, peer: NodeId, network: &Network) {
        self.send_version(network, |node| node == peer);
    }

    pub(super) fn on_disconnected(&self, peer: NodeId) {
        self.lock().reports.remove(&peer);
    }

    pub(super) fn on_report(&self, from: NodeId, report: Option<VersionReport>, network: &Network) {
        let mut state = self.lock();
        state.reports.insert(from, report);
        state.have_reported.extend(report.map(|_| from));
        if let Some(report) = report
            && state.own.is_none()
            && report.epoch > state.joined_epoch
        {
            state.joined_epoch = report.epoch;
            self.is_joining.store(true, Ordering::Relaxed);
        }
        drop(state);
        if report.is_none() && self.has_version() {
            self.send_version(network, |node| node == from);
        }
    }

    fn send_version(&self, network: &Network, is_receiver: impl Fn(NodeId) -> bool) {
        // The lock is held while sending, so that "no cluster version" never follows a cluster version.
        let state = self.lock();
        let message = Message::ClusterVersion(state.own);
        for peer in network.stats() {
            if is_receiver(peer.peer) && peer.is_connected {
                network.send(peer.peer, Lane::of(&message), &message);
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Whether the node serves no clients, because it is new in a running cluster, or not sure which cluster it belongs to.
    pub(crate) fn is_joining(&self) -> bool {
        self.shared.founding.is_joining() || self.hold().is_some()
    }

    /// Waits until the node has a cluster version, on behalf of a write with this deadline.
    pub(super) async fn await_version(&self, deadline: Time) {
        let founding = &self.shared.founding;
        founding.on_write(deadline);
        loop {
            let is_set = founding.version_set.notified();
            if founding.has_version() {
                return;
            }
            is_set.await;
        }
    }

    /// Whether the node may lack keyspaces or tokens, because it is starting or joining, or a peer has a later topology.
    pub(crate) fn may_be_behind(&self) -> bool {
        self.shared.founding.may_be_behind(self.revision().epoch)
    }

    /// Waits briefly while a peer has a later topology. After each change, that is so for a moment.
    pub(crate) async fn catch_up(&self) {
        let mut revisions = self.revisions();
        let deadline = tokio::time::Instant::now() + CATCH_UP_WAIT;

        while !self.is_joining() {
            let epoch = revisions.borrow_and_update().epoch;
            if !self.shared.founding.lock().has_peer_beyond(epoch) {
                return;
            }

            let Ok(Ok(())) = tokio::time::timeout_at(deadline, revisions.changed()).await else {
                return;
            };
        }
    }

    /// Whether the node has only its topology file, and some region has not confirmed that the cluster has no later one.
    pub(crate) fn may_be_alone(&self) -> bool {
        let (topology, state) = (self.topology(), self.shared.founding.lock());
        let has_confirmed = |node| node == self.node() || state.have_reported.contains(&node);
        self.revision().epoch == 0
            && (state.has_peer_beyond(0)
                || !topology
                    .regions
                    .iter()
                    .all(|region| region.nodes.iter().any(|it| has_confirmed(it.id))))
    }
}

/// What a node that uses this revision tells the others.
pub(super) fn report_of(revision: &Revision) -> VersionReport {
    VersionReport {
        epoch: revision.epoch,
        cluster_version: revision.cluster_version,
        topology_version: revision.cluster_version,
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::codec;

    use super::*;

    const A: NodeId = NodeId(1);
    const B: NodeId = NodeId(2);

    fn report(epoch: u64, cluster_version: u16) -> VersionReport {
        VersionReport {
            epoch,
            cluster_version,
            topology_version: 1,
        }
    }

    #[test]
    fn a_cluster_is_new_only_if_all_nodes_say_that_they_have_no_version() {
        let new = Some(CLUSTER_VERSION);
        for (b_knows, b_says, wanted) in [
            (new, Some(None), Decision::Found(CLUSTER_VERSION)),
            (new, None, Decision::Wait(vec![B])),
            (None, None, Decision::Wait(vec![B])),
            (Some(11), Some(None), Decision::Found(11)),
            (
                new,
                Some(Some(report(0, 11))),
                Decision::Join(report(0, 11)),
            ),
        ] {
            let peers = BTreeMap::from([(A, new), (B, b_knows)]);
            let mut reports = BTreeMap::from([(A, None)]);
            reports.extend(b_says.map(|report| (B, report)));
            assert_eq!(decide(&peers, &reports), wanted);
        }
        let alone = decide(&BTreeMap::new(), &BTreeMap::new());
        assert_eq!(alone, Decision::Found(CLUSTER_VERSION));
    }

    #[test]
    fn only_a_write_that_still_waits_ends_the_wait_for_absent_nodes() {
        let at = |seconds| Time(0).after(Duration::from_secs(seconds));
        let founding = Founding::new(None);
        founding.on_write(at(22));
        assert!(founding.is_asking(at(20)) && !founding.must_give_up(at(20)));
        founding.on_available(at(20));
        assert!(founding.is_asking(at(21)) && !founding.must_give_up(at(21)));
        assert!(!founding.is_asking(at(25)) && !founding.must_give_up(at(25)));
        founding.on_write(at(40));
        assert!(founding.must_give_up(at(35)));
    }

    #[test]
    fn only_the_version_of_a_founding_spreads_to_nodes_that_have_one() {
        for (own, other, wanted) in [
            (
                report(0, 11),
                report(0, CLUSTER_VERSION),
                Some(CLUSTER_VERSION),
            ),
            (report(0, 11), report(0, 11), None),
            (report(0, 11), report(1, CLUSTER_VERSION), None),
            (report(1, 11), report(0, CLUSTER_VERSION), None),
        ] {
            let founding = Founding::new(Some(own));
            founding.lock().reports.insert(A, Some(other));
            assert_eq!(founding.missed_version(), wanted, "{own:?}, {other:?}");
        }
    }

    #[test]
    fn a_node_with_data_serves_while_it_may_lack_the_latest_tokens() {
        let founding = Founding::new(Some(report(3, 7)));
        assert!(founding.may_be_behind(3));
        founding.on_available(Time(0));
        assert!(!founding.may_be_behind(3));
        founding.lock().reports.insert(A, Some(report(4, 7)));
        assert!(founding.may_be_behind(3));
        assert!(!founding.is_asking(Time(0)));
        assert!(!founding.may_be_behind(4));
        founding.lock().available_since = None;
        assert!(!founding.may_be_behind(4));
    }

    #[test]
    fn a_store_without_the_marker_is_of_an_earlier_release() {
        let (new, old) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        assert!(mark_if_new(new.path()).unwrap());
        for data in [new.path(), old.path()] {
            std::fs::create_dir(data.join("store")).unwrap();
        }
        assert!(mark_if_new(new.path()).unwrap());
        assert!(!mark_if_new(old.path()).unwrap());
        let revision = Revision::first("f", include_str!("../../../regions/single.toml"));
        store_version(new.path(), &revision.unwrap()).unwrap();
        assert!(!mark_if_new(new.path()).unwrap());
    }

    #[test]
    fn the_bytes_of_a_report_never_change() {
        let encode = |report| codec::encode(1, &Message::ClusterVersion(report));
        assert_eq!(encode(None), [1, 12, 0]);
        assert_eq!(encode(Some(report(3, 7))), [1, 12, 1, 3, 7, 1]);
    }
}
