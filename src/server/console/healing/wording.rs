//! Says in sentences what the cluster does about a node, why a node may not stop, and what is missing with a region.

use std::collections::BTreeSet;

use indicatif::HumanDuration;
use sterna_core::node::DiskSpace;
use sterna_core::{NodeId, RegionId};
use sterna_placement::healing::{Group, GroupId, Need, Obstacle, Refusal, Step};
use sterna_placement::{NodeDescriptor, Region};

use crate::console::cluster::Cluster;

/// What happens to the replicas of a node that is down or out. `None` for other nodes.
pub(in crate::console) fn outlook(cluster: &Cluster<'_>, node: &NodeDescriptor) -> Option<String> {
    let is_out = cluster.topology.out.contains(&node.id);
    if !is_out && !cluster.survey.is_silent(node.id) && cluster.census.down_for(node.id).is_none() {
        return None;
    }

    let plan = cluster.census.plan(node, cluster.survey.at_ms)?;
    let next = match plan {
        Ok(Step::PutOut(_)) => "It goes out now, and other nodes get its replicas.".to_owned(),
        Ok(Step::Exchange(_, dead)) => {
            format!(
                "It comes back in now, and {} goes out.",
                names(cluster, [dead])
            )
        }
        Ok(Step::TakeIn(_)) => "It comes back in now.".to_owned(),
        Err(obstacle) => describe(cluster, node, obstacle, is_out),
    };
    if !is_out {
        return Some(next);
    }

    let stuck = Vec::from_iter(cluster.census.groups_without_majority(node.id));
    if !stuck.is_empty() {
        return Some(format!(
            "It is out, but may still be needed for {}: without a majority, replicas cannot be replaced. {next}",
            partitions(cluster, &stuck)
        ));
    }

    let groups = cluster.census.groups().values();
    let left = groups.filter(|it| it.view.has_voter(node.id)).count();
    Some(match left {
        0 => format!("It is out, and other nodes have its replicas. {next}"),
        _ => format!("It is out, and {left} of its replicas are still being replaced. {next}"),
    })
}

fn describe(
    cluster: &Cluster<'_>,
    node: &NodeDescriptor,
    obstacle: Obstacle,
    is_out: bool,
) -> String {
    let (name, home) = (&node.name, &cluster.revision.home);
    let stays = if is_out {
        "It does not come back in"
    } else {
        "Its replicas are not replaced"
    };

    match obstacle {
        Obstacle::NoNeighbours => {
            format!("{stays}, because no majority of its region reports that it is down.")
        }
        Obstacle::NoSubstitute => format!(
            "{stays}, because no other node can take them without fewer copies or zones: that needs another working node in zone `{}`, \
             or in a new zone of its region.",
            node.zone
        ),
        Obstacle::Off => format!(
            "{stays}, because self-healing is off: set `out_after_s = \"10m\"` at the top of the topology file, and apply it."
        ),
        Obstacle::Held(left) => format!(
            "{stays} during its hold, which lasts {} more, or until `sterna node release {name}`.",
            HumanDuration(left)
        ),
        Obstacle::NotDue(left) => format!(
            "Unless it returns, it goes out in {}, and other nodes get its replicas.",
            HumanDuration(left)
        ),
        Obstacle::Joining => {
            "It is being added and has no replicas yet, so the change waits for it.".to_owned()
        }
        Obstacle::NoMajority((_, partition))
            if !cluster.visible.has_keyspace(partition.keyspace) =>
        {
            format!(
                "{stays}, because a partition of another keyspace has no majority: start the nodes that are down."
            )
        }
        Obstacle::NoMajority((_, partition)) => format!(
            "{stays}, because {} has no majority: start the nodes that are down.",
            cluster.topology.partition_name(partition)
        ),
        Obstacle::NoSpare(group) => format!(
            "It has returned, and comes back in when {} has a spare replica again: start the nodes that are down.",
            partitions(cluster, &[&group])
        ),
        Obstacle::Replacing(other) => format!(
            "It goes out when the replicas of {} are replaced.",
            names(cluster, [other])
        ),
        Obstacle::StillDown => "If it returns, it comes back in by itself.".to_owned(),
        Obstacle::Probation(left) => {
            let waits = format!(
                "It has returned, and comes back in if it stays up for {} more.",
                HumanDuration(left)
            );
            match cluster.revision.record(name).times_out {
                0 | 1 => waits,
                times => format!(
                    "{waits} It has gone out {times} times: if it is repaired, `sterna node release {name}` shortens that."
                ),
            }
        }
        Obstacle::Unfit => {
            "It has returned, and comes back in when it answers and has the latest topology."
                .to_owned()
        }
        Obstacle::FilesDiffer => format!(
            "{stays}, because the nodes were started with different topology files: apply the right one, or restart them with it."
        ),
        Obstacle::Growth => format!(
            "{stays} while a keyspace grows: see `sterna topology status`, and `sterna keyspace grow NAME --abort`."
        ),
        Obstacle::GrowthAwaits(dead) => format!(
            "The growth of a keyspace is aborted now, so that the replicas of {} can be replaced.",
            names(cluster, [dead])
        ),
        Obstacle::NoSpace(full) => format!(
            "{stays}, because the copies would leave {} less than twice `disk_low_bytes` free: enlarge its disk, or add a node.",
            names(cluster, [full])
        ),
        Obstacle::NoHome => {
            format!("{stays} while region {home}, which decides about changes, does not answer.")
        }
        Obstacle::HomeIsAlone => format!(
            "{stays} until region {home}, which decides about changes, has reached another region: it was down for long, or its \
             disks are copies, so its topology might be outdated."
        ),
    }
}

pub(super) fn why_not_stop(
    cluster: &Cluster<'_>,
    node: &NodeDescriptor,
    refusal: Refusal,
) -> String {
    let (name, census) = (&node.name, &cluster.census);
    let need = match refusal {
        Refusal::Needed(need, _) => Some(need),
        Refusal::Queued => Some(Need::OtherStop),
        Refusal::Unreplicated(_) => None,
    };

    let needs = census.groups_that_need(node.id);
    let needs = needs.filter(|(_, group, it)| need == (!group.is_unreplicated()).then_some(*it));
    let (ids, groups): (Vec<_>, Vec<_>) = needs.map(|(id, group, _)| (id, group)).unzip();
    let partitions = partitions(cluster, &ids);

    let working = groups.iter().flat_map(|it| it.working_voters());
    let others = BTreeSet::from_iter(working.filter(|it| *it != node.id));
    let those = |is_cause: &dyn Fn(NodeId) -> bool| {
        names(cluster, others.iter().copied().filter(|it| is_cause(*it)))
    };

    match need {
        None => format!(
            "Without {name}, {partitions} would stop, for lack of a third replica. Waiting does not change that."
        ),
        Some(Need::Majority) => format!(
            "Without {name}, {partitions} would have no majority. {}",
            why_no_majority(cluster, node, &groups)
        ),
        Some(Need::Links) => format!(
            "Without {name}, {partitions} would have no majority, because other nodes cannot reach each other. Check the network of {}.",
            those(&|one| others.iter().any(|it| !census.are_linked(one, *it)))
        ),
        Some(Need::Space) => format!(
            "Without {name}, {partitions} would refuse writes, because other disks are below `disk_low_bytes`. Free some space on {}.",
            those(&|it| census.disk_space(it) > DiskSpace::Enough)
        ),
        Some(Need::OtherStop) => {
            let stopping = census.about_to_stop();
            format!(
                "Without {name}, {partitions} would fail, because another node was just told that it may stop: {}.",
                those(&|it| stopping.contains(&it))
            )
        }
    }
}

fn why_no_majority(cluster: &Cluster<'_>, node: &NodeDescriptor, groups: &[&Group]) -> String {
    // Without a leader, no replica works. Then only those on silent nodes are the cause.
    let failed = groups.iter().flat_map(|group| {
        let is_cause = |it: &NodeId| group.leader.is_some() || cluster.survey.is_silent(*it);
        group.view.failed().filter(is_cause)
    });
    let (down, behind): (BTreeSet<_>, BTreeSet<_>) = failed
        .filter(|it| *it != node.id)
        .partition(|it| cluster.survey.is_silent(*it));

    let leaders = BTreeSet::from_iter(groups.iter().filter_map(|it| it.leader));
    let is_cut_off = |it: &NodeId| {
        leaders
            .iter()
            .any(|leader| !cluster.census.are_linked(*it, *leader))
    };
    let (cut_off, behind): (Vec<_>, Vec<_>) = behind.into_iter().partition(is_cut_off);

    let mut sentences = Vec::new();
    if !down.is_empty() {
        sentences.push(format!("No answer from {}.", names(cluster, down)));
    }
    if !cut_off.is_empty() {
        let cut_off = names(cluster, cut_off);
        sentences.push(format!("Not connected to a leader: {cut_off}."));
    }
    if !behind.is_empty() {
        let behind = names(cluster, behind);
        sentences.push(format!("Starting, stopping or catching up: {behind}."));
    }
    if sentences.is_empty() {
        sentences.push("Replicas are moving, or electing a leader.".to_owned());
    }
    sentences.join(" ")
}

/// Counts the partitions of these groups, and names the keyspaces that the caller may see.
fn partitions(cluster: &Cluster<'_>, groups: &[&GroupId]) -> String {
    let keyspaces = BTreeSet::from_iter(groups.iter().map(|(_, partition)| {
        if cluster.visible.has_keyspace(partition.keyspace) {
            cluster.topology.keyspace_name(partition.keyspace)
        } else {
            "other keyspaces"
        }
    }));
    let keyspaces = Vec::from_iter(keyspaces).join(", ");

    match groups.len() {
        1 => format!("a partition of {keyspaces}"),
        count => format!("{count} partitions of {keyspaces}"),
    }
}

/// A warning for each region in which no node answers.
pub(in crate::console) fn region_warnings(cluster: &Cluster<'_>) -> Vec<String> {
    let regions = cluster.topology.regions.iter();
    let silent = regions.filter(|it| !answers(cluster, it.id));

    let warning = |region: &Region| {
        let name = &region.name;
        let first = format!("No node of region {name} answers, so its spare replicas are unknown.");
        match stranded_keyspaces(cluster, &[region]) {
            Some(second) => format!("{first} {second}"),
            None => first,
        }
    };
    silent.map(warning).collect()
}

/// Names the keyspaces of these regions that are in no region that answers. `None` if there are none.
pub(in crate::console) fn stranded_keyspaces(
    cluster: &Cluster<'_>,
    regions: &[&Region],
) -> Option<String> {
    let stranded = cluster.topology.keyspaces.iter().filter(|keyspace| {
        let is_there = regions.iter().any(|it| keyspace.regions.contains(&it.id));
        is_there && !keyspace.regions.iter().any(|it| answers(cluster, *it))
    });

    let names = BTreeSet::from_iter(stranded.map(|it| format!("`{}`", it.name)));
    let names = Vec::from_iter(names).join(", ");
    (!names.is_empty()).then(|| format!("No region that answers has a copy of {names}."))
}

fn answers(cluster: &Cluster<'_>, region: RegionId) -> bool {
    let region = cluster.topology.region(region);
    let mut nodes = region.into_iter().flat_map(|it| &it.nodes);
    nodes.any(|it| !cluster.survey.is_silent(it.id))
}

fn names(cluster: &Cluster<'_>, nodes: impl IntoIterator<Item = NodeId>) -> String {
    let known = nodes.into_iter().map(|it| cluster.topology.node(it));
    let names = known.map(|it| it.map_or("a removed node", |node| node.name.as_str()));
    Vec::from_iter(BTreeSet::from_iter(names)).join(", ")
}
