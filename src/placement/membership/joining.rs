//! Whether a newcomer can join a cluster without a loss on either side.

use sterna_core::NodeId;

use super::lineage::Lineage;
use crate::{Keyspace, Region, Revision, Topology};

/// What a newcomer does when it has found its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Joining {
    /// It joins with its store. Its writes merge with those of the cluster.
    WithStore,
    /// It has no writes, and starts again with an empty store and the topology of the cluster.
    WithoutStore,
    /// It waits for the next revision of the cluster.
    Later,
    /// It stays apart, for this reason.
    Never(String),
}

/// Decides for the node `me`, which has run with the topology `file` at this cluster version.
pub(super) fn decide(
    me: NodeId,
    lineage: &Lineage,
    (file, cluster_version): (&Topology, u16),
    revision: &Revision,
    cluster: &Topology,
) -> Joining {
    let Some(region) = cluster.region_of(me) else {
        return Joining::Later;
    };
    let is_in_file = |node| file.node(node).is_some();
    let have_all_met = !lineage.met.is_empty();

    // A node that knows only some of the others may have founded Raft groups that the cluster has, too.
    let may_have_rival_groups = have_all_met || !cluster.nodes().all(|node| is_in_file(node.id));
    let has_quorum = has_quorum(region, file);
    // At epoch 0, a restart would not help: the node would use its file again.
    let can_restart = revision.epoch > 0 || revision.has_same_topology(file);
    if (may_have_rival_groups || !has_quorum) && lineage.is_blank() && can_restart {
        return Joining::WithoutStore;
    }

    // Before the first change, no revision is replicated. So only a restart gives the node what its file cannot say.
    let lacks_defaults = revision.epoch == 0 && !revision.kept_defaults.is_empty();
    if lacks_defaults && lineage.is_blank() && can_restart {
        return Joining::WithoutStore;
    }

    // Its store may have forms that the nodes of the cluster cannot read, and a cluster version never falls.
    if cluster_version > revision.cluster_version {
        if !lineage.is_blank() {
            return Joining::Never(format!(
                "it has begun with cluster version {cluster_version}, and the cluster has only {}",
                revision.cluster_version
            ));
        }
        if can_restart {
            return Joining::WithoutStore;
        }
    }

    let knows_its_region = has_quorum && region.nodes.iter().all(|node| is_in_file(node.id));
    if have_all_met || !knows_its_region && !lineage.is_blank() {
        return Joining::Never("it has founded a cluster of its own".to_owned());
    }
    if !knows_another_region(region, file, cluster) && !lineage.is_blank() {
        return Joining::Never("its topology file has none of the other regions".to_owned());
    }

    let is_written =
        |it: &&Keyspace| lineage.written.contains(&it.id) && it.regions.contains(&region.id);
    // A strong keyspace takes no writes before all nodes have met.
    let mut written = file.keyspaces.iter().filter(is_written);
    if written.all(|it| it.is_strong || is_kept(it, region, cluster)) {
        return Joining::WithStore;
    }

    // Health checks show this text to everybody, so it does not name the keyspace.
    Joining::Never(format!(
        "it has served a keyspace that the cluster has dropped, created again, or taken out of region `{}`",
        region.name
    ))
}

/// Whether a region still has most of the nodes that the file gives it. Without them, it elects no leader to receive the topology.
fn has_quorum(own: &Region, file: &Topology) -> bool {
    let listed = file.region(own.id).map_or(0, |it| it.nodes.len());
    let remaining = own.nodes.iter().filter(|it| file.node(it.id).is_some());
    2 * remaining.count() > listed
}

/// Whether the file lets a region receive the topology from the others, if there are any.
fn knows_another_region(own: &Region, file: &Topology, cluster: &Topology) -> bool {
    let others = cluster.regions.iter().filter(|it| it.id != own.id);
    let mut nodes = others.flat_map(|it| &it.nodes);
    cluster.regions.len() == 1 || nodes.any(|node| file.node(node.id).is_some())
}

/// Whether the writes of a region to a keyspace of its file would stay.
fn is_kept(old: &Keyspace, region: &Region, cluster: &Topology) -> bool {
    let same = cluster.keyspace(old.id).filter(|it| it.merge == old.merge);
    let present = same.or_else(|| cluster.grown_from(old));
    present.is_some_and(|it| it.regions.contains(&region.id) && !it.closing.contains(&region.id))
}
