//! Watches the stored topology: adopts each revision, reports this node's addresses and settled partitions, and completes changes.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use sterna_core::node::{Layout, METADATA, SettledReport};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Data, Duration, FieldValue, NodeId, Operation, Outcome,
    PartitionId, ReadWhat, Token, Write, WriteOp, codec,
};
use sterna_net::PeerInfo;
use sterna_placement::{Keyspace, METADATA_KEY, Outstanding, Revision, Topology};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::founding::{Decision, report_of, store_version};
use super::handle::Handle;
use super::metadata::{MetadataChange, TIMEOUT, TopologyChangeError, request};
use super::stranded::{self, Stranded};
use super::tasks::Tasks;

/// How often a node looks for a new topology.
const WATCH_EVERY: Duration = Duration::from_millis(500);
/// Replaces [`WATCH_EVERY`] while clients may be waiting: for the cluster version, or for a keyspace that grows.
const WATCH_CLOSELY_EVERY: Duration = Duration::from_millis(100);
/// An empty file that a removed node leaves in its data directory.
const REMOVED_FILE: &str = "removed";
/// How often a node that has lost contact asks whether it was removed.
const CHECK_REMOVAL_EVERY: Duration = Duration::from_secs(5);
/// The pause between two announcements of this node's addresses. Doubles each time, in case two processes have the same name.
const MOVE_PAUSE_MIN: Duration = Duration::from_secs(3);
const MOVE_PAUSE_MAX: Duration = Duration::from_mins(10);
/// The version of an encoded [`SettledReport`].
const REPORT_VERSION: u8 = 1;
/// Limits for reading the reports of all nodes.
const REPORTS_MAX: usize = 10_000;
const REPORTS_BYTES_MAX: usize = 8 << 20;

/// What holds up the last change of the topology.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ChangeProgress {
    /// The epoch of the change.
    pub epoch: u64,
    /// For each region, the number of partitions that are not where they belong, or whose data others still need.
    /// Strong partitions are under `*`.
    pub unsettled: BTreeMap<String, usize>,
    /// The nodes that the change waits for, and that have not reported since.
    pub silent: Vec<String>,
}

/// Whether the node with this data directory was removed from the cluster; blocks.
pub fn was_removed(data: &std::path::Path) -> bool {
    data.join(REMOVED_FILE).exists()
}

/// The state of [`watch()`].
struct Watch {
    handle: Handle,
    data: PathBuf,
    layouts: mpsc::Sender<Layout>,
    /// The epoch of a topology that this node cannot use.
    unusable: Option<u64>,
    /// The version of the metadata that was read last.
    read_version: Option<u64>,
    /// The last report that this node has stored.
    reported: SettledReport,
    /// The topology has other addresses for this node than the file with which it was started.
    has_moved: bool,
    move_pause: Duration,
    moved_at: Option<Instant>,
}

/// Runs until this node is removed from the cluster.
pub(super) async fn watch(
    handle: Handle,
    data: PathBuf,
    layouts: mpsc::Sender<Layout>,
    stop: CancellationToken,
) {
    let mut watch = Watch {
        handle: handle.clone(),
        data,
        layouts,
        unusable: None,
        read_version: None,
        reported: SettledReport::default(),
        has_moved: handle.has_moved(),
        move_pause: MOVE_PAUSE_MIN,
        moved_at: None,
    };
    let mut asked_at = Instant::now();
    let founding = &handle.shared.founding;
    loop {
        let every = if founding.has_version() && handle.revision().growth.is_none() {
            WATCH_EVERY
        } else {
            WATCH_CLOSELY_EVERY
        };
        let tick = handle.shared.clock.next_multiple_of(every);
        if stop.run_until_cancelled(tick).await.is_none() {
            return;
        }
        let mut is_removed = false;
        if asked_at.elapsed() >= CHECK_REMOVAL_EVERY {
            asked_at = Instant::now();
            is_removed = handle
                .shared
                .network
                .was_removed(&handle.leaving_together());
            handle.greet_removed();
        }
        if is_removed || founding.has_version() && !watch.follow().await {
            return handle.on_removed(watch.data).await;
        }
        if !founding.has_version() {
            watch.learn_version().await;
        }
        if let Some(cluster_version) = founding.missed_version() {
            watch
                .use_version(handle.revision().with_version(cluster_version))
                .await;
        }
        if founding.has_version() {
            watch.announce().await;
            watch.complete_change().await;
            watch.forget_stranded().await;
        }
    }
}

impl Watch {
    /// Makes one attempt to learn the cluster version; see `founding.rs`.
    async fn learn_version(&mut self) {
        let handle = self.handle.clone();
        let shared = &handle.shared;
        let now = shared.clock.time();
        shared.founding.broadcast_version(&shared.network);
        let cluster_version = match shared.founding.decide(&shared.network) {
            Decision::Found(cluster_version) => cluster_version,
            // The previous release may run below that while it has no writes. It then takes the version of this node.
            Decision::Join(report) => report.cluster_version.max(CLUSTER_VERSION_MIN),
            Decision::Wait(absent) if shared.founding.must_give_up(now) => {
                let topology = handle.topology();
                let absent = absent.iter().filter_map(|node| topology.node(*node));
                let absent: Vec<&str> = absent.map(|node| node.name.as_str()).collect();

                // An operator has let this region begin alone, and a new cluster must have the newest defaults. If the absent nodes turn
                // out to be a cluster with a lower version, the region stays apart.
                let peers = shared.network.stats().into_iter();
                let known = peers
                    .filter_map(|peer| peer.cluster_version)
                    .fold(CLUSTER_VERSION, u16::min);
                tracing::info!(
                    level = known,
                    absent = absent.join(", "),
                    "the first write came while nodes are absent, so the cluster begins without them"
                );
                known
            }
            Decision::Wait(_) => return,
        };

        self.use_version(handle.revision().with_version(cluster_version))
            .await;
    }

    /// Switches to the first revision with a newly learned cluster version.
    async fn use_version(&mut self, revision: Revision) {
        let cluster_version = revision.cluster_version;
        match self.handle.parse(&revision) {
            Ok(topology) => {
                if self.switch_to(revision, topology, Stranded::new()).await {
                    tracing::info!(
                        level = cluster_version,
                        "the node has learned the cluster version"
                    );
                }
            }
            Err(error) => {
                tracing::error!(level = cluster_version, %error, "cannot use the cluster version");
            }
        }
    }

    /// Stores a revision, and then uses it. Returns whether it was stored.
    async fn switch_to(
        &mut self,
        revision: Revision,
        topology: Topology,
        stranded: Stranded,
    ) -> bool {
        let (directory, copy, listed) = (self.data.clone(), revision.clone(), stranded.clone());
        let store = move || {
            stranded::store(&directory, &listed).and_then(|()| store_version(&directory, &copy))
        };
        let stored = Tasks::blocking(store).await;
        if let Some(Err(error)) = stored {
            tracing::error!(%error, "cannot store the new topology, trying again");
            return false;
        }
        let layout = self.handle.adopt(revision, topology, stranded);
        self.has_moved = self.handle.has_moved();
        _ = self.layouts.send(layout).await;
        true
    }

    /// Uses the newest topology. Returns whether this node is still in it.
    async fn follow(&mut self) -> bool {
        let missed = self.handle.shared.membership.current().missed_revision();
        if let Some(revision) = missed
            && !self.follow_revision(revision).await
        {
            return false;
        }

        let handle = &self.handle;
        let version = handle.shared.view.load().metadata_version;
        if version.is_some() && version == self.read_version {
            return true;
        }
        let found = match handle.read_revision(None).await {
            Ok(found) => found,
            Err(TopologyChangeError::Damaged(why)) => {
                self.read_version = version;
                // Log once: a node without a replica of the topology reads it at every tick.
                if !handle.shared.is_outdated.swap(true, Ordering::Relaxed) {
                    tracing::error!(why, "the cluster has a topology that this node cannot use");
                }
                return true;
            }
            Err(_) => return true,
        };
        self.read_version = version;
        let Some((revision, _)) = found else {
            return true;
        };
        self.follow_revision(revision).await
    }

    /// Uses a revision if it descends from the present one. Returns whether this node is still in the topology.
    async fn follow_revision(&mut self, revision: Revision) -> bool {
        let handle = &self.handle;
        let origin = handle.check_origin(&revision);
        handle.set_warning("origin", origin.as_ref().err().map(ToString::to_string));
        if origin.is_err() || handle.stop_if_replaced(&revision) {
            return true;
        }
        let is_unusable = self.unusable == Some(revision.epoch);
        let outdated = &handle.shared.is_outdated;
        outdated.store(is_unusable, Ordering::Relaxed);
        let known = handle.revision();
        if revision == *known || revision.epoch < known.epoch || is_unusable {
            return true;
        }
        let epoch = revision.epoch;
        let topology = match handle.parse(&revision) {
            Ok(topology) => topology,
            Err(error) => {
                tracing::error!(epoch, %error, "the cluster has a topology that this node cannot use");
                self.unusable = Some(epoch);
                handle.shared.is_outdated.store(true, Ordering::Relaxed);
                return true;
            }
        };
        if topology.node(handle.node()).is_none() {
            return false;
        }
        let layout = handle.shared.layout.load_full();
        if known.epoch == 0 && revision.may_switch_without(layout.region) {
            return true;
        }
        if known.epoch == 0 && !handle.shared.founding.is_joining() {
            report_replaced(&handle.topology(), &topology);
        }
        let mut stranded = topology.stranded(&handle.topology(), layout.region);
        stranded.extend(&layout.stranded);
        if self.switch_to(revision, topology, stranded).await {
            tracing::info!(epoch, "the cluster has a new topology");
        } else {
            self.read_version = None;
        }
        true
    }

    /// Lets the stranded partitions be deleted, once they are copied.
    async fn forget_stranded(&mut self) {
        let (shared, layout) = (&self.handle.shared, self.handle.shared.layout.load_full());
        if !layout.stranded.is_empty()
            && shared.stranded_copied_in.load(Ordering::Relaxed) == layout.epoch
        {
            let (revision, topology) = (self.handle.revision(), self.handle.topology());
            self.switch_to(
                Revision::clone(&revision),
                Topology::clone(&topology),
                Stranded::new(),
            )
            .await;
        }
    }

    /// Tells the cluster where this node is, if it has moved.
    async fn announce(&mut self) {
        let handle = &self.handle;
        let is_paused = self
            .moved_at
            .is_some_and(|at| at.elapsed() < self.move_pause);
        let is_due = self.has_moved || handle.must_announce();
        if is_paused || !is_due || handle.hold().is_some() || !handle.is_connected_to_home() {
            return;
        }
        let moved = handle.store_change(MetadataChange::Move, handle.name(), false);
        match moved.await {
            Ok(_) => {
                if self.moved_at.replace(Instant::now()).is_some() {
                    self.move_pause = (self.move_pause * 2).min(MOVE_PAUSE_MAX);
                }
                tracing::info!("the cluster knows the new addresses of this node");
            }
            // Other nodes may be announcing their addresses at the same time.
            Err(error) => tracing::debug!(%error, "cannot tell the cluster the new addresses yet"),
        }
    }

    /// During a change of the topology, reports this node's settled partitions. The leader of the topology's partition in the home region
    /// also completes the change when all are settled.
    async fn complete_change(&mut self) {
        let handle = &self.handle;
        let revision = handle.revision();
        if revision.unfinished.is_empty() {
            return;
        }
        let settled = handle.shared.view.load().settled.clone();
        if settled != self.reported
            && settled.epoch == revision.epoch
            && handle.report(&settled).await
        {
            self.reported = settled;
        }
        if !handle.leads_metadata(&revision) {
            return;
        }
        let progress = handle.change_progress().await;
        if progress.is_some_and(|known| known.unsettled.is_empty()) {
            let epoch = revision.epoch;
            let stuck = BTreeSet::new();
            let finish = MetadataChange::Finish { epoch, stuck };
            let finished = handle.store_change(finish, "the cluster".to_owned(), false);
            if let Err(error) = finished.await {
                tracing::debug!(%error, epoch, "cannot complete the change yet");
            }
        }
    }
}

impl Handle {
    /// Starts to use a revision. Returns the new layout.
    fn adopt(&self, revision: Revision, topology: Topology, stranded: Stranded) -> Layout {
        debug_assert!(
            revision.cluster_version >= self.revision().cluster_version
                || !self.shared.founding.has_version(),
            "levels never fall"
        );
        let report = report_of(&revision);
        let me = self.node();
        let mut layout = Layout {
            stranded,
            ..revision.layout(&topology, me)
        };
        let shared = &self.shared;
        layout.inherit_confinement(&shared.layout.load());
        let peers = peers(&topology, &shared.file, shared.port_offset, me);
        shared.network.set_version(revision.cluster_version);
        shared.network.set_peers(peers);
        shared.network.set_removed(revision.removed.clone());
        shared.network.set_revoked(revision.revoked_keys());
        shared.store.set_partitions(layout.own_partitions());
        shared.layout.store(Arc::new(layout.clone()));
        // Nobody may combine the new topology with the old tokens: they could lead to another keyspace.
        shared.revision.send_modify(|known| {
            shared.topology.store(Arc::new(topology));
            *known = Arc::new(revision);
        });
        shared.founding.set_version(report, &shared.network);
        layout
    }

    /// The nodes that are leaving the cluster, if this is one of them.
    fn leaving_together(&self) -> BTreeSet<NodeId> {
        let revision = self.revision();
        if revision.unfinished.is_empty() {
            return BTreeSet::new();
        }

        // The revision is in use, so its texts can be parsed.
        let nodes = revision.leaving().into_iter().flatten();
        let mut leaving: BTreeSet<NodeId> = nodes.map(|node| node.id).collect();
        if !leaving.contains(&self.node()) {
            leaving.clear();
        }
        leaving
    }

    /// Greets the removed nodes whose addresses the file still has. If two regions have removed each other by force, nobody else dials.
    fn greet_removed(&self) {
        let revision = self.revision();
        if revision.epoch <= Revision::FORCED_EPOCHS {
            return;
        }

        let shared = &self.shared;
        let mut listed = Topology::clone(&shared.file);
        listed.move_ports(shared.port_offset);
        for (node, info) in peers(&listed, &shared.file, shared.port_offset, self.node()) {
            if info.is_remote && revision.removed.contains(&info.name) {
                shared.network.greet(node, info);
            }
        }
    }

    /// Whether the topology has other addresses for this node than the file with which it was started.
    pub(super) fn has_moved(&self) -> bool {
        let known = Topology::parse("topology", &self.revision().text);
        known.is_ok_and(|known| known.has_moved(self.node(), &self.shared.file))
    }

    /// Whether this node is in the home region, or connected to it.
    fn is_connected_to_home(&self) -> bool {
        let (home, topology) = (self.revision().home(), self.shared.topology.load());
        let is_home = |node| topology.region_of(node).is_some_and(|it| it.id == home);
        let mut peers = self.shared.network.stats().into_iter();
        is_home(self.node()) || peers.any(|peer| peer.is_connected && is_home(peer.peer))
    }

    /// Whether this node runs with `--export-only`.
    pub(crate) fn is_export_only(&self) -> bool {
        self.warnings().contains_key("export_only")
    }

    /// Whether this node leads the topology's partition in the home region, and so looks after the cluster.
    ///
    /// A node that only exports never does, even if it is the Raft leader: it must leave the cluster and its own files as they are.
    pub(crate) fn leads_metadata(&self, revision: &Revision) -> bool {
        if self.is_export_only() {
            return false;
        }

        let topology = self.shared.topology.load();
        let region = topology.region_of(self.node());
        let partition = PartitionId {
            keyspace: METADATA,
            index: Token::of(METADATA_KEY).partition_index(topology.partitions),
        };
        let view = self.shared.view.load();
        region.is_some_and(|region| region.id == revision.home())
            && view.leaders.get(&partition) == Some(&self.node())
    }

    /// Stores this node's report, as a field of the topology's key. Returns whether that succeeded.
    async fn report(&self, settled: &SettledReport) -> bool {
        let report = codec::encode(REPORT_VERSION, settled);
        let op = WriteOp::ChangeMap {
            put: vec![(field(self.node()), report.into())],
            add: Vec::new(),
            remove: Vec::new(),
        };
        let write = Write::new(Bytes::from_static(METADATA_KEY), op);
        let request = request(None, Operation::Write(Box::new(write)));
        matches!(self.call(request, TIMEOUT).await, Outcome::Written(_))
    }

    /// What holds up the change to the present topology, according to the reports of all nodes. `None` if they cannot be read.
    pub async fn change_progress(&self) -> Option<ChangeProgress> {
        let read = Operation::Read {
            key: Bytes::from_static(METADATA_KEY),
            what: ReadWhat::Fields {
                after: None,
                limit: REPORTS_MAX,
                bytes_max: REPORTS_BYTES_MAX,
            },
        };
        let Outcome::Read(Data::Fields(fields), _) = self.call(request(None, read), TIMEOUT).await
        else {
            return None;
        };
        let (layout, topology) = (self.shared.layout.load(), self.shared.topology.load());
        let mut reports: BTreeMap<NodeId, SettledReport> = BTreeMap::new();
        for node in layout.nodes.keys() {
            let mut items = fields.items.iter();
            if let Some((_, FieldValue::Value(report))) =
                items.find(|(name, _)| *name == field(*node))
                && let Ok(report) =
                    codec::decode_stored::<SettledReport>(REPORT_VERSION, &report.value)
                        .inspect_err(|error| tracing::error!(%error, "cannot read a node's report"))
                && report.epoch == layout.epoch
            {
                reports.insert(*node, report);
            }
        }

        // A revision is published after its layout. The scope of an earlier one could be too narrow.
        let revision = self.revision();
        if revision.epoch != layout.epoch {
            return None;
        }

        let Outstanding { unsettled, awaited } = revision.outstanding(&layout, &reports);
        let unsettled = unsettled.into_iter().map(|(region, left)| {
            let name = topology.region_name(region).unwrap_or_default();
            // The topology's own partition is of no interest to an operator, unless it is the only one left.
            let count = left.iter().filter(|one| one.keyspace != METADATA).count();
            (name.to_owned(), count.max(1))
        });
        let silent = topology.nodes().filter(|node| awaited.contains(&node.id));
        Some(ChangeProgress {
            epoch: layout.epoch,
            unsettled: unsettled.collect(),
            silent: silent.map(|node| node.name.clone()).collect(),
        })
    }

    async fn on_removed(&self, data: PathBuf) {
        tracing::warn!("this node was removed from the cluster");
        let marked = Tasks::blocking(move || std::fs::write(data.join(REMOVED_FILE), "")).await;
        if let Some(Err(error)) = marked {
            tracing::error!(%error, "cannot write the file `{REMOVED_FILE}`");
        }
        self.shared.is_removed.send_replace(true);
    }

    /// Waits until this node is removed from the cluster. It must stop then.
    pub async fn removed(&self) {
        let mut removed = self.shared.is_removed.subscribe();
        // The sender lives as long as this handle.
        _ = removed.wait_for(|is_removed| *is_removed).await;
    }

    /// Whether this node was removed from the cluster.
    pub fn is_removed(&self) -> bool {
        *self.shared.is_removed.borrow()
    }
}

/// Logs the keyspaces that the cluster has replaced, on a node that may have served clients with its file alone.
fn report_replaced(file: &Topology, cluster: &Topology) {
    // A strong keyspace takes no writes without its cluster.
    for old @ Keyspace { name, id, .. } in file.keyspaces.iter().filter(|it| !it.is_strong) {
        if cluster.grown_from(old).is_some() {
            tracing::info!(
                "keyspace `{name}` has grown since this node's file was written: it opens here when the writes of this region are copied"
            );
        } else if cluster.keyspace_named(name).is_some_and(|it| it.id != *id) {
            tracing::error!(
                "the cluster has created keyspace `{name}` again, or with other options than this node's file has: whatever clients have \
                 written to it here is lost. Replace the file with the output of `sterna topology get`"
            );
        }
    }
}

/// The name of the field with a node's report.
fn field(node: NodeId) -> Bytes {
    Bytes::from(format!("settled/{}", node.0))
}

/// The other nodes, with the addresses that this node dials.
pub(super) fn peers(
    topology: &Topology,
    file: &Topology,
    port_offset: u16,
    me: NodeId,
) -> BTreeMap<NodeId, PeerInfo> {
    let own_region = topology.region_of(me).map(|region| region.id);
    let own_zone = topology.node(me).map(|node| &node.zone);
    let compresses_zones = topology.limits.compress_between_zones.unwrap_or(true);
    let mut file = file.clone();
    file.move_ports(port_offset);

    let mut peers = BTreeMap::new();
    for region in &topology.regions {
        for node in region.nodes.iter().filter(|node| node.id != me) {
            let is_remote = Some(region.id) != own_region;
            let info = PeerInfo {
                name: node.name.clone(),
                region: region.name.clone(),
                addresses: topology.peer_addresses(node.id, own_region, &file),
                is_remote,
                is_compressed: is_remote || compresses_zones && Some(&node.zone) != own_zone,
            };
            peers.insert(node.id, info);
        }
    }
    peers
}
