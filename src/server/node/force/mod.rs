//! Finds the revision on which a forced change builds, which is the newest that any remaining region has, and the nodes that it gives up.

mod handover;

use std::collections::BTreeSet;

use futures_util::future::join_all;
use sterna_core::{Duration, Etag, NodeId, RegionId};
use sterna_placement::{ChangeError, LostNodes, Region, Revision, Topology};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::handle::Handle;
use super::metadata::{MetadataChange, TopologyChangeError};

/// By then, the connection to a node that has just died has timed out.
const DISCONNECT_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The pause between two searches for a stuck region.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The last forced change that this node was asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct ForcedRemoval {
    /// The nodes that it has left to hand over their data.
    leaving: BTreeSet<NodeId>,
    /// Its author.
    by: String,
}

/// Gives up the regions that a forced change has left running, as soon as they are stuck. Runs until `stop`.
///
/// It never gives up a node for being silent: the operator has vouched only for those that were down at the time of the command.
pub(super) async fn run(handle: Handle, stop: CancellationToken) {
    let mut removals = handle.shared.forced_removal.subscribe();
    let follow = async {
        loop {
            let removal = removals.borrow_and_update().clone();
            match Box::pin(handle.give_up_stuck(removal)).await {
                Ok(false) => _ = removals.changed().await,
                Ok(true) => sleep(SEARCH_PAUSE).await,
                Err(error) => {
                    tracing::warn!(%error, "cannot give up a region that is stuck: trying again");
                    sleep(SEARCH_PAUSE).await;
                }
            }
        }
    };
    stop.run_until_cancelled(follow).await;
}

/// What a change builds on.
pub(super) struct Base {
    pub(super) revision: Revision,
    /// The region in which the change is a compare-and-set.
    pub(super) decider: RegionId,
    /// The version of the topology's key in that region.
    pub(super) etag: Option<Etag>,
}

impl Handle {
    /// Asks the regions that are also in `next`. The first of them decides, so that of two forced changes only one succeeds.
    pub(super) async fn forced_base(&self, next: &Topology) -> Result<Base, TopologyChangeError> {
        let known = self.revision();
        let topology = self.topology();
        let regions = topology.regions.iter();
        let mut asked: Vec<&Region> = regions.filter(|it| next.region(it.id).is_some()).collect();

        // A home that remains has all changes, unless it has lost its disks. It decides, since it may be making one itself.
        asked.sort_by_key(|region| region.id != known.home());
        let is_home_intact = asked.first().is_some_and(|it| it.id == known.home())
            && !self.may_lack_changes(&known.home);
        if is_home_intact {
            asked.truncate(1);
        }

        let answers = join_all(asked.iter().map(|it| self.read_revision(Some(it.id)))).await;

        // The home may have connected only during the read.
        if is_home_intact && self.may_lack_changes(&known.home) {
            let home = known.home.clone();
            return Err(TopologyChangeError::HomeIsNew { home });
        }

        let mut newest = Revision::clone(&known);
        let mut first = None;
        for (region, answer) in asked.into_iter().zip(answers) {
            let found = answer.map_err(|error| silent(region, error))?;
            first.get_or_insert((region.id, found.as_ref().and_then(|(_, etag)| *etag)));

            if let Some((revision, _)) = found
                && revision.epoch > newest.epoch
                && !revision.has_diverged_from(&known)
            {
                newest = revision;
            }
        }

        let none_remains = "the file has none of the cluster's regions: is this the right file?";
        let (decider, etag) = first.ok_or(ChangeError::Impossible(none_remains.to_owned()))?;
        Ok(Base {
            revision: newest,
            decider,
            etag,
        })
    }

    /// Waits until the nodes that `next` lacks are disconnected, or have proven to be alive.
    pub(super) async fn await_disconnects(&self, next: &Topology) {
        let until = Instant::now() + DISCONNECT_MAX;
        let is_leaving = |node: NodeId| next.node(node).is_none();
        while Instant::now() < until {
            let mut peers = self.shared.network.stats().into_iter();
            if !peers.any(|it| it.is_connected && is_leaving(it.peer)) {
                return;
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// The leaving nodes that cannot hand over any more data. The others are not given up, whatever the operator says.
    pub(super) async fn lost_nodes(&self, revision: &Revision) -> Result<LostNodes, ChangeError> {
        let leaving = Vec::from_iter(revision.leaving()?.map(|node| node.id));
        let answers = join_all(leaving.iter().map(|node| self.is_running(*node))).await;

        let (mut running, mut down) = (BTreeSet::new(), BTreeSet::new());
        for (node, is_running) in leaving.into_iter().zip(answers) {
            if is_running {
                running.insert(node);
            } else {
                down.insert(node);
            }
        }

        let running = self.stuck_nodes(revision, &running).await?;
        Ok(LostNodes { down, running })
    }

    /// Lets [`run`] see to the nodes that are still leaving after a forced change.
    pub(super) fn follow_removal(
        &self,
        revision: &Revision,
        by: String,
    ) -> Result<(), ChangeError> {
        let leaving = revision.leaving()?.map(|node| node.id).collect();
        let removal = ForcedRemoval { leaving, by };
        self.shared.forced_removal.send_replace(removal);
        Ok(())
    }

    /// Gives up the nodes of a removal whose regions are stuck. Returns whether any of its nodes was still leaving.
    async fn give_up_stuck(&self, removal: ForcedRemoval) -> Result<bool, TopologyChangeError> {
        let revision = self.revision();
        let leaving = revision.leaving().map_err(ChangeError::from)?;
        let leaving = BTreeSet::from_iter(leaving.map(|node| node.id));

        // If other nodes leave, they do so by a later change, which nobody has forced.
        if leaving.is_empty() || !leaving.is_subset(&removal.leaving) {
            return Ok(false);
        }

        let stuck = self.stuck_nodes(&revision, &leaving).await?;
        if !stuck.is_empty() {
            let epoch = revision.epoch;
            let finish = MetadataChange::Finish { epoch, stuck };
            self.try_change(finish, removal.by, false).await?;
        }
        Ok(true)
    }

    /// The home after a forced change: the region of this node, unless that is leaving.
    pub(super) fn forced_home(
        &self,
        next: &Revision,
        decider: RegionId,
    ) -> Result<String, ChangeError> {
        let remaining = Topology::parse("topology", &next.text)?;
        let own = RegionId::of(&self.own_region_name());
        let home = remaining.region(own).or(remaining.region(decider));
        Ok(home.map_or_else(|| next.home.clone(), |region| region.name.clone()))
    }

    /// With no node left to give up, force cannot help a strong partition that has no leader, so the change stays incomplete.
    pub(super) fn check_strong_leaders(
        &self,
        current: &Revision,
    ) -> Result<(), TopologyChangeError> {
        let mut leaving = current.leaving().map_err(ChangeError::from)?;
        let next = Topology::parse("topology", &current.text).map_err(ChangeError::from)?;
        let view = self.view();
        let mut stuck = view
            .out_of_service
            .iter()
            .filter_map(|it| next.keyspace(it.keyspace));

        if leaving.next().is_none() && stuck.any(|it| it.is_strong) {
            return Err(TopologyChangeError::Moving);
        }
        Ok(())
    }

    /// Refuses to give up nodes while a strong keyspace needs them, because the other replicas are on new disks.
    pub(super) fn check_strong_quorums(&self, next: &Revision) -> Result<(), ChangeError> {
        let next = Topology::parse("topology", &next.text)?;
        let view = self.view();
        let mut stuck = view.strong_without_quorum.iter();
        let Some(keyspace) = stuck.find_map(|id| next.keyspace(*id)) else {
            return Ok(());
        };

        Err(ChangeError::Impossible(format!(
            "the strong keyspace `{}` has no majority, because nodes with new disks cannot vote. If the missing nodes are lost for \
             good, restart all remaining ones with --recover-without-quorum, and repeat this command: see `A strong keyspace has lost \
             its majority` in docs/recovery.md",
            keyspace.name
        )))
    }

    /// Whether a region has new disks, and has not heard all others since.
    pub(super) fn may_lack_changes(&self, region: &str) -> bool {
        self.shared.membership.current().may_lack_changes(region)
    }
}

fn silent(region: &Region, error: TopologyChangeError) -> TopologyChangeError {
    if matches!(error, TopologyChangeError::Unreachable { .. }) {
        let region = region.name.clone();
        TopologyChangeError::SurvivorSilent { region }
    } else {
        error
    }
}
