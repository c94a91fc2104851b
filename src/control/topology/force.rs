//! Forced changes. One builds on the newest revision that any remaining region has, and gives up the leaving nodes that are lost.

use std::collections::BTreeSet;

use futures_util::StreamExt as _;
use futures_util::future::join_all;
use sterna_core::growth::{Decision, Progress};
use sterna_core::{Duration, Feature, NodeId, RegionId};
use sterna_placement::{
    ChangeError, Facts, ForcedRemoval, LostNodes, MetadataChange, Region, Revision, Topology,
};

use super::error::TopologyChangeError;
use super::finish::{Excuse, check_strong_majorities, conclude};
use super::read::{Base, read_revision};
use crate::cluster::Cluster;
use crate::handover::{is_running, stuck_nodes};

/// By then, the connection to a node that has just died has timed out.
const DISCONNECT_MAX: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(100);
/// The time limit for asking the new partitions of a growth. They may have to elect a leader without the lost region.
const SURVEY_TIMEOUT: Duration = Duration::from_secs(10);

/// What a forced change builds on.
pub(super) async fn base(
    cluster: &dyn Cluster,
    change: &MetadataChange,
) -> Result<Base, TopologyChangeError> {
    let known = cluster.revision();
    let text = if let MetadataChange::Topology { text, .. } = change {
        text
    } else {
        &known.text
    };

    let next = Topology::parse("topology", text).map_err(ChangeError::from)?;
    await_disconnects(cluster, &next).await;
    ask_survivors(cluster, &next).await
}

/// The revision after a forced change. It has the epoch of its base if there was nothing to do.
pub(super) async fn apply(
    cluster: &dyn Cluster,
    base: &Base,
    change: MetadataChange,
    facts: &Facts,
) -> Result<Revision, TopologyChangeError> {
    let current = &base.revision;

    let (mut next, lost) = if let MetadataChange::Topology { text, .. } = &change {
        let without_growth = end_growth(cluster, current, text, facts).await?;
        let next = without_growth.apply(change, facts)?;
        if next.epoch == current.epoch {
            return Ok(next);
        }

        // Check even if the lost nodes still seem connected: without majorities, the change could never complete.
        check_strong_majorities(cluster, &next)?;
        let lost = lost_nodes(cluster, &next).await?;
        (next.give_up(&lost)?, lost)
    } else if matches!(change, MetadataChange::Finish { .. }) {
        let lost = lost_nodes(cluster, current).await?;
        let change = conclude(cluster, current, Excuse::Force(lost.clone())).await?;
        (current.apply(change, facts)?, lost)
    } else {
        (current.apply(change, facts)?, LostNodes::default())
    };
    if next.epoch == current.epoch {
        return Ok(next);
    }

    check_newest(cluster, current.epoch, &lost.all())?;
    next.home = next_home(cluster, &next, base.decider)?;
    next.epoch += Revision::FORCED_EPOCHS;
    if Feature::StoredRemovals.is_in(next.cluster_version) {
        next.forced_removal = ForcedRemoval::of(&next, facts.by.clone())?;
    }
    Ok(next)
}

/// Refuses a base that a node has left behind which is not `lost`: the home may have started on old disks.
pub(super) fn check_newest(
    cluster: &dyn Cluster,
    epoch: u64,
    lost: &BTreeSet<NodeId>,
) -> Result<(), TopologyChangeError> {
    match cluster.membership().node_ahead_of(epoch, lost) {
        Some(ahead) => Err(TopologyChangeError::Behind {
            node: ahead.node.clone(),
        }),
        None => Ok(()),
    }
}

/// Waits until the nodes that `next` lacks are disconnected, or have proven to be alive.
async fn await_disconnects(cluster: &dyn Cluster, next: &Topology) {
    let until = cluster.time().after(DISCONNECT_MAX);
    let is_leaving = |node: NodeId| next.node(node).is_none();

    while cluster.time() < until && cluster.peers().into_keys().any(is_leaving) {
        cluster.sleep(POLL_EVERY).await;
    }
}

/// Asks the regions that are also in `next`. The first of them decides, so that of two forced changes only one succeeds.
async fn ask_survivors(
    cluster: &dyn Cluster,
    next: &Topology,
) -> Result<Base, TopologyChangeError> {
    let known = cluster.revision();
    let topology = cluster.current().topology;
    let regions = topology.regions.iter();
    let mut asked: Vec<&Region> = regions.filter(|it| next.region(it.id).is_some()).collect();

    // A home that remains has all changes, unless it has lost its disks. It decides, since it may be making one itself.
    asked.sort_by_key(|region| region.id != known.home());
    let is_home_intact = asked.first().is_some_and(|it| it.id == known.home())
        && !cluster.membership().may_lack_changes(&known.home);
    if is_home_intact {
        asked.truncate(1);
    }

    let reads = asked.iter().map(|it| read_revision(cluster, Some(it.id)));
    let answers = join_all(Vec::from_iter(reads)).await;

    // The home may have connected only during the read.
    if is_home_intact && cluster.membership().may_lack_changes(&known.home) {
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

/// The leaving nodes that cannot hand over any more data. The others are not given up, whatever the operator says.
async fn lost_nodes(cluster: &dyn Cluster, revision: &Revision) -> Result<LostNodes, ChangeError> {
    let leaving = Vec::from_iter(revision.leaving()?.map(|node| node.id));
    let questions = Vec::from_iter(leaving.iter().map(|node| is_running(cluster, *node)));
    let answers = join_all(questions).await;

    let (mut running, mut down) = (BTreeSet::new(), BTreeSet::new());
    for (node, is_running) in leaving.into_iter().zip(answers) {
        if is_running {
            running.insert(node);
        } else {
            down.insert(node);
        }
    }

    let running = stuck_nodes(cluster, revision, &running).await?;
    Ok(LostNodes { down, running })
}

/// Ends a growth before a forced change to `next`. The lost home may have switched, and what was written since must not be undone.
async fn end_growth(
    cluster: &dyn Cluster,
    current: &Revision,
    next: &str,
    facts: &Facts,
) -> Result<Revision, ChangeError> {
    let layout = cluster.current().layout;
    let (Some(growth), Some(stored)) = (layout.growth, &current.growth) else {
        return Ok(current.clone());
    };

    let next = Topology::parse("topology", next)?;
    let is_kept = next.keyspace_named(&stored.keyspace).is_some();
    if is_kept && next.region(current.home()).is_some() {
        // It may switch at any moment, so it must abort the growth itself.
        current.check_no_growth()?;
    }

    // A lost leader of a strong partition may have written to our replicas.
    let mut is_in_use = false;
    if is_kept && growth.is_closed && layout.is_strong(growth.source) {
        let mut outcomes = cluster.call_all(growth.survey(&layout), SURVEY_TIMEOUT);
        while let Some(outcome) = outcomes.next().await {
            let Some(progress) = Progress::of(outcome) else {
                return Err(ChangeError::Impossible(format!(
                    "keyspace `{}` may have switched to more partitions, and one of them does not answer: try again",
                    stored.keyspace
                )));
            };
            is_in_use |= progress.is_in_use;
        }
    }

    let end = if is_in_use {
        MetadataChange::AdvanceGrowth(growth.stage, Decision::Switch)
    } else {
        let why = "the topology was changed by force";
        MetadataChange::AbortGrowth(stored.began, why.to_owned())
    };
    current.apply(end, facts)
}

/// The home after a forced change: the region of this node, unless that is leaving.
fn next_home(
    cluster: &dyn Cluster,
    next: &Revision,
    decider: RegionId,
) -> Result<String, ChangeError> {
    let remaining = Topology::parse("topology", &next.text)?;
    let own = cluster.current().layout.region;

    let home = remaining.region(own).or(remaining.region(decider));
    Ok(home.map_or_else(|| next.home.clone(), |region| region.name.clone()))
}

fn silent(region: &Region, error: TopologyChangeError) -> TopologyChangeError {
    if matches!(error, TopologyChangeError::Unreachable { .. }) {
        let region = region.name.clone();
        TopologyChangeError::SurvivorSilent { region }
    } else {
        error
    }
}
