//! What each node does about the topology: it adopts each revision, and reports which of its partitions are settled.

use std::sync::atomic::Ordering;

use sterna_core::Duration;
use sterna_core::node::SettledReport;
use sterna_placement::Revision;

use crate::cluster::{Adoption, Cluster};
use crate::settling;
use crate::topology::{TopologyChangeError, check_origin, read_revision};

/// How often a node looks for a new topology.
const WATCH_EVERY: Duration = Duration::from_millis(500);
/// Replaces [`WATCH_EVERY`] while clients may be waiting: for the cluster version, or for a keyspace that grows.
const WATCH_CLOSELY_EVERY: Duration = Duration::from_millis(100);

/// What a node has read and reported last.
#[derive(Debug, Default)]
pub struct Watch {
    /// The epoch of a topology that this node cannot use.
    unusable: Option<u64>,
    /// The version of the metadata that was read last.
    read_version: Option<u64>,
    /// The last report that this node has stored.
    reported: SettledReport,
}

/// Waits until it is time to look at the topology again.
pub(crate) async fn pause(cluster: &dyn Cluster) {
    let interval = if cluster.process().has_version && cluster.revision().growth.is_none() {
        WATCH_EVERY
    } else {
        WATCH_CLOSELY_EVERY
    };
    cluster.tick(interval).await;
}

impl Watch {
    /// Waits until the next [`Self::follow`] is due.
    pub async fn pause(cluster: &dyn Cluster) {
        pause(cluster).await;
    }

    /// Uses the newest topology. Returns whether this node is still in it.
    pub async fn follow(&mut self, cluster: &dyn Cluster) -> bool {
        if let Some(missed) = cluster.membership().missed_revision()
            && !self.follow_revision(cluster, missed).await
        {
            return false;
        }

        let version = cluster.view().metadata_version;
        if version.is_some() && version == self.read_version {
            return true;
        }

        let found = match read_revision(cluster, None).await {
            Ok(found) => found,
            Err(TopologyChangeError::Damaged(why)) => {
                // Log once: a node without a replica of the topology reads it at every tick.
                if !cluster.state().is_outdated.swap(true, Ordering::Relaxed) {
                    tracing::error!(why, "the cluster has a topology that this node cannot use");
                }
                None
            }
            Err(_) => return true,
        };
        self.read_version = version;

        match found {
            Some((revision, _)) => self.follow_revision(cluster, revision).await,
            None => true,
        }
    }

    /// During a change of the topology, reports this node's settled partitions.
    pub async fn report(&mut self, cluster: &dyn Cluster) {
        let revision = cluster.revision();
        if revision.unfinished.is_empty() {
            return;
        }

        let settled = cluster.view().settled.clone();
        if settled != self.reported
            && settled.epoch == revision.epoch
            && settling::report(cluster, &settled).await
        {
            self.reported = settled;
        }
    }

    /// Uses a revision if it descends from the present one. Returns whether this node is still in the topology.
    async fn follow_revision(&mut self, cluster: &dyn Cluster, revision: Revision) -> bool {
        let origin = check_origin(cluster, &revision);
        cluster.set_warning("origin", origin.as_ref().err().map(ToString::to_string));
        if origin.is_err() || cluster.stop_if_replaced(&revision) {
            return true;
        }

        let (known, epoch) = (cluster.current(), revision.epoch);
        let is_outdated = &cluster.state().is_outdated;
        let is_unusable = self.unusable == Some(epoch);
        is_outdated.store(is_unusable, Ordering::Relaxed);
        if revision == *known.revision || epoch < known.revision.epoch || is_unusable {
            return true;
        }

        let topology = match revision.topology() {
            Ok(topology) => topology,
            Err(error) => {
                tracing::error!(epoch, %error, "the cluster has a topology that this node cannot use");
                self.unusable = Some(epoch);
                is_outdated.store(true, Ordering::Relaxed);
                return true;
            }
        };
        if topology.node(cluster.me()).is_none() {
            return false;
        }
        if known.revision.epoch == 0 && revision.may_switch_without(known.layout.region) {
            return true;
        }

        match cluster.adopt(revision, topology).await {
            Adoption::Done => tracing::info!(epoch, "the cluster has a new topology"),
            Adoption::Failed => self.read_version = None,
        }
        true
    }
}
