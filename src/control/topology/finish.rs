//! Checks whether a change of the topology may be completed, or may do without some of its leaving nodes.

use sterna_placement::{ALL_REGIONS, ChangeError, LostNodes, MetadataChange, Revision, Topology};

use super::error::TopologyChangeError;
use crate::cluster::Cluster;
use crate::settling::change_progress;

/// Why an unfinished change may end without waiting for all its data.
pub(super) enum Excuse {
    None,
    /// These running nodes are in regions that are stuck.
    Stuck(LostNodes),
    /// An operator has forced it, and these nodes are lost.
    Force(LostNodes),
}

/// The change that may be applied in the place of one that is not forced. It is the same, unless that ends an earlier change.
pub(super) async fn decide(
    cluster: &dyn Cluster,
    current: &Revision,
    change: MetadataChange,
) -> Result<MetadataChange, TopologyChangeError> {
    if matches!(change, MetadataChange::Finish { .. }) {
        conclude(cluster, current, Excuse::None).await
    } else if let MetadataChange::GiveUp { lost, .. } = change {
        conclude(cluster, current, Excuse::Stuck(lost)).await
    } else {
        Ok(change)
    }
}

/// Completes the last change if its data has moved, or by force if all its leaving nodes are down. Otherwise gives up the lost nodes.
pub(super) async fn conclude(
    cluster: &dyn Cluster,
    current: &Revision,
    excuse: Excuse,
) -> Result<MetadataChange, TopologyChangeError> {
    let epoch = current.epoch;
    if current.unfinished.is_empty() {
        return Ok(MetadataChange::Finish { epoch });
    }

    let progress = change_progress(cluster).await;
    let progress = progress.filter(|known| known.epoch == epoch);
    let is_complete = progress.as_ref().is_some_and(|it| it.unsettled.is_empty());

    // The history must name running nodes that are given up. The cluster then completes the change by itself.
    let (may_finish, lost) = match excuse {
        Excuse::None => (is_complete, LostNodes::default()),
        Excuse::Stuck(lost) => (is_complete, lost),
        Excuse::Force(lost) => {
            let mut leaving = current.leaving().map_err(ChangeError::from)?;
            let are_all_down = leaving.all(|node| lost.down.contains(&node.id));
            (is_complete || are_all_down, lost)
        }
    };
    if !may_finish && lost.all().is_empty() {
        return Err(TopologyChangeError::Moving);
    }

    if progress.is_none_or(|known| known.unsettled.contains_key(ALL_REGIONS)) {
        check_strong_majorities(cluster, current)?;
        check_strong_leaders(cluster, current)?;
    }

    Ok(if may_finish {
        MetadataChange::Finish { epoch }
    } else {
        MetadataChange::GiveUp { epoch, lost }
    })
}

/// Refuses to give up the leaving nodes of a revision while a strong keyspace needs them.
pub(super) fn check_strong_majorities(
    cluster: &dyn Cluster,
    revision: &Revision,
) -> Result<(), ChangeError> {
    let view = cluster.view();

    // A substitute that is still copying is no voter yet, although the placement has it in the place of a node that is out.
    let mut voting = cluster.connected();
    if revision.out_names().next().is_some() {
        voting.retain(|node| !view.strong_incomplete.contains(node));
    }
    revision.check_majorities(|node| voting.contains(&node))?;

    let next = Topology::parse("topology", &revision.text)?;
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

/// With no node left to give up, force cannot help a strong partition that has no leader, so the change stays incomplete.
fn check_strong_leaders(
    cluster: &dyn Cluster,
    current: &Revision,
) -> Result<(), TopologyChangeError> {
    let mut leaving = current.leaving().map_err(ChangeError::from)?;
    let next = Topology::parse("topology", &current.text).map_err(ChangeError::from)?;

    let view = cluster.view();
    let partitions = view.out_of_service.iter();
    let mut stuck = partitions.filter_map(|it| next.keyspace(it.keyspace));

    if leaving.next().is_none() && stuck.any(|it| it.is_strong) {
        return Err(TopologyChangeError::Moving);
    }
    Ok(())
}
