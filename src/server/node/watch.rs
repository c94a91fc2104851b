//! Runs the [watch](Watch) for new revisions, and stores each on the disk. Also learns the cluster version, announces this node's addresses,
//! and notices when the node was removed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sterna_control::{Adoption, Watch, store_change};
use sterna_core::node::Layout;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, Duration, NodeId};
use sterna_net::PeerInfo;
use sterna_placement::{Keyspace, MetadataChange, Revision, Topology};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::founding::{Decision, report_of, store_version};
use super::handle::{Handle, Order};
use super::stranded::{self, Stranded};
use super::tasks::Tasks;

/// An empty file that a removed node leaves in its data directory.
const REMOVED_FILE: &str = "removed";
/// How often a node that has lost contact asks whether it was removed.
const CHECK_REMOVAL_EVERY: Duration = Duration::from_secs(5);
/// The pause between two announcements of this node's addresses. Doubles each time, in case two processes have the same name.
const MOVE_PAUSE_MIN: Duration = Duration::from_secs(3);
const MOVE_PAUSE_MAX: Duration = Duration::from_mins(10);

/// Whether the node with this data directory was removed from the cluster; blocks.
pub fn was_removed(data: &std::path::Path) -> bool {
    data.join(REMOVED_FILE).exists()
}

/// When this node announces its addresses.
struct Announcer {
    /// The revision for which `has_moved` was computed, which takes long.
    checked: Option<Arc<Revision>>,
    /// The topology has other addresses for this node than the file with which it was started.
    has_moved: bool,
    pause: Duration,
    announced_at: Option<Instant>,
}

/// Runs until this node is removed from the cluster. No other task changes the node's revision.
pub(super) async fn watch(handle: Handle, stop: CancellationToken) {
    let (founding, network) = (&handle.shared.founding, &handle.shared.network);

    let mut watch = Watch::default();
    let mut announcer = Announcer {
        checked: None,
        has_moved: false,
        pause: MOVE_PAUSE_MIN,
        announced_at: None,
    };
    let mut asked_at = Instant::now();

    while stop
        .run_until_cancelled(Watch::pause(&handle))
        .await
        .is_some()
    {
        let mut is_removed = false;
        if asked_at.elapsed() >= CHECK_REMOVAL_EVERY {
            asked_at = Instant::now();
            is_removed = network.was_removed(&handle.leaving_together());
            handle.greet_removed();
        }
        if is_removed || founding.has_version() && !watch.follow(&handle).await {
            return handle.on_removed().await;
        }

        if !founding.has_version() {
            handle.learn_version().await;
        }
        if let Some(cluster_version) = founding.missed_version() {
            handle.use_version(cluster_version).await;
        }

        if founding.has_version() {
            announcer.announce(&handle).await;
            watch.report(&handle).await;
            handle.forget_stranded().await;
        }
    }
}

impl Announcer {
    /// Tells the cluster where this node is, if it has moved.
    async fn announce(&mut self, handle: &Handle) {
        let revision = handle.revision();
        if !self
            .checked
            .as_ref()
            .is_some_and(|it| Arc::ptr_eq(it, &revision))
        {
            self.has_moved = <dyn sterna_control::Cluster>::has_moved(handle);
            self.checked = Some(revision);
        }

        let is_paused = self
            .announced_at
            .is_some_and(|at| at.elapsed() < self.pause);
        let is_due = self.has_moved || handle.must_announce();
        if is_paused || !is_due || handle.hold().is_some() || !handle.is_connected_to_home() {
            return;
        }

        let change = MetadataChange::Move(handle.node(), Arc::clone(&handle.shared.file));
        match store_change(handle, change, handle.name()).await {
            Ok(_) => {
                if self.announced_at.replace(Instant::now()).is_some() {
                    self.pause = (self.pause * 2).min(MOVE_PAUSE_MAX);
                }
                tracing::info!("the cluster knows the new addresses of this node");
            }
            // Other nodes may be announcing their addresses at the same time.
            Err(error) => tracing::debug!(%error, "cannot tell the cluster the new addresses yet"),
        }
    }
}

impl Handle {
    /// Makes one attempt to learn the cluster version; see `founding.rs`.
    async fn learn_version(&self) {
        let shared = &self.shared;
        let now = shared.clock.time();
        shared.founding.broadcast_version(&shared.network);
        let cluster_version = match shared.founding.decide(&shared.network) {
            Decision::Found(cluster_version) => cluster_version,
            // The previous release may run below that while it has no writes. It then takes the version of this node.
            Decision::Join(report) => report.cluster_version.max(CLUSTER_VERSION_MIN),
            Decision::Wait(absent) if shared.founding.must_give_up(now) => {
                let topology = self.topology();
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

        self.use_version(cluster_version).await;
    }

    /// Switches to the first revision with a newly learned cluster version.
    async fn use_version(&self, cluster_version: u16) {
        let revision = self.revision().with_version(cluster_version);
        let topology = match revision.topology() {
            Ok(topology) => self.with_own_addresses(topology),
            Err(error) => {
                return tracing::error!(level = cluster_version, %error, "cannot use the cluster version");
            }
        };

        if self.switch_to(revision, topology, Stranded::new()).await == Adoption::Done {
            tracing::info!(
                level = cluster_version,
                "the node has learned the cluster version"
            );
        }
    }

    /// See [`Cluster::adopt`](sterna_control::Cluster::adopt).
    pub(super) async fn adopt_stored(&self, revision: Revision, topology: Topology) -> Adoption {
        let (known, topology) = (self.topology(), self.with_own_addresses(topology));
        if self.revision().epoch == 0 && !self.shared.founding.is_joining() {
            report_replaced(&known, &topology);
        }

        let layout = self.shared.layout.load_full();
        let mut stranded = topology.stranded(&known, layout.region);
        stranded.extend(&layout.stranded);
        self.switch_to(revision, topology, stranded).await
    }

    /// Lets the stranded partitions be deleted, once they are copied.
    async fn forget_stranded(&self) {
        let layout = self.shared.layout.load_full();
        if layout.stranded.is_empty() || self.shared.control.stranded_copied_in() != layout.epoch {
            return;
        }

        let revision = Revision::clone(&self.revision());
        let topology = Topology::clone(&self.topology());
        self.switch_to(revision, topology, Stranded::new()).await;
    }

    /// Gives a stored topology this node's actual addresses, and the port offset.
    fn with_own_addresses(&self, mut topology: Topology) -> Topology {
        topology.take_addresses(self.node(), &self.shared.file);
        topology.move_ports(self.shared.port_offset);
        topology
    }

    /// Stores a revision, and then uses it.
    async fn switch_to(
        &self,
        revision: Revision,
        topology: Topology,
        stranded: Stranded,
    ) -> Adoption {
        let (data, copy, listed) = (self.shared.data.clone(), revision.clone(), stranded.clone());
        let store =
            move || stranded::store(&data, &listed).and_then(|()| store_version(&data, &copy));
        if let Some(Err(error)) = Tasks::blocking(store).await {
            tracing::error!(%error, "cannot store the new topology, trying again");
            return Adoption::Failed;
        }

        let layout = Box::new(self.use_revision(revision, topology, stranded));
        // The event loop ends only when the node stops.
        _ = self.shared.orders.send(Order::Layout(layout)).await;
        Adoption::Done
    }

    /// Starts to use a revision. Returns the new layout.
    fn use_revision(&self, revision: Revision, topology: Topology, stranded: Stranded) -> Layout {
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
        // Nobody may combine the new topology with the old tokens: they could lead to another keyspace.
        shared.revision.send_modify(|known| {
            shared.layout.store(Arc::new(layout.clone()));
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

    /// Whether this node is in the home region, or connected to it.
    fn is_connected_to_home(&self) -> bool {
        let (home, topology) = (self.revision().home(), self.shared.topology.load());
        let is_home = |node| topology.region_of(node).is_some_and(|it| it.id == home);
        let mut peers = self.shared.network.stats().into_iter();
        is_home(self.node()) || peers.any(|peer| peer.is_connected && is_home(peer.peer))
    }

    async fn on_removed(&self) {
        tracing::warn!("this node was removed from the cluster");
        let file = self.shared.data.join(REMOVED_FILE);
        let marked = Tasks::blocking(move || std::fs::write(file, "")).await;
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
