//! Findings about replicas that are behind their leaders or copying, and about partitions whose copy would take too long.

use indicatif::{DecimalBytes, HumanCount, HumanDuration};
use sterna_core::Duration;
use sterna_core::node::{CatchUpStage, CatchUpView, CopyPause, MissingState, RestartCause};
use sterna_placement::{Keyspace, NodeDescriptor};

use crate::console::report::CATCH_UPS_REPORTED;

use super::Severity::{Info, Warning};
use super::{Cluster, Finding, names};

/// Describes the worst replica of a node, and counts the others.
pub(super) fn of_catching_up(cluster: &Cluster<'_>, node: &NodeDescriptor) -> Option<Finding> {
    let reported = cluster.survey.report(node.id)?.catching_up.iter();
    let all = Vec::from_iter(reported.filter(|(it, _)| cluster.visible.has_keyspace(it.keyspace)));

    let paused = Vec::from_iter(all.iter().filter_map(|(_, view)| view.pause));
    if !paused.is_empty() {
        return Some(of_paused_copies(cluster, node, &paused));
    }

    let (partition, worst) = all.first()?;
    let partition = cluster.topology.partition_name(*partition);

    let mut sentences = vec![format!(
        "Node {} {}.",
        node.name,
        progress(worst, &partition)
    )];
    sentences.extend(worst.restart_cause.map(|cause| match worst.restarts {
        1 => format!("The copy began again, because {cause}."),
        count => format!("The copy began again {count} times, the last time because {cause}."),
    }));
    sentences.extend(match all.len() {
        1 => None,
        CATCH_UPS_REPORTED => Some(format!(
            "At least {CATCH_UPS_REPORTED} of its replicas are catching up."
        )),
        count => Some(format!("In all, {count} of its replicas are catching up.")),
    });

    let kind = if worst.is_stuck {
        "replica_stuck"
    } else {
        "replica_behind"
    };
    let severity = if worst.is_stuck { Warning } else { Info };

    let neighbours = cluster.topology.region_of(node.id)?.nodes.iter();
    let silent = Vec::from_iter(neighbours.filter(|it| cluster.survey.report(it.id).is_none()));
    let advice = if silent.is_empty() {
        advice(worst).to_owned()
    } else if lacks_source(worst) {
        format!(
            "The data may be on {}. Start the nodes that are down.",
            names(&silent)
        )
    } else if worst.missing_state.is_some() {
        format!(
            "It counts towards the majority, but without {} writes may have to wait for the end of the copy. Start the nodes that are down.",
            names(&silent)
        )
    } else {
        format!(
            "It does not count towards a majority yet, so the partition may refuse clients without {}. Start the nodes that are down.",
            names(&silent)
        )
    };

    let finding = Finding::new(severity, kind, sentences.join(" "), advice);
    Some(finding.at_nodes(cluster, &[node]))
}

fn of_paused_copies(cluster: &Cluster<'_>, node: &NodeDescriptor, paused: &[CopyPause]) -> Finding {
    let copies = match paused.len() {
        1 => "the copy of a replica".to_owned(),
        CATCH_UPS_REPORTED => format!("the copies of at least {CATCH_UPS_REPORTED} replicas"),
        count => format!("the copies of {count} replicas"),
    };
    let mut sentences = vec![format!(
        "Node {} has paused {copies} for lack of disk space.",
        node.name
    )];

    let deleted = paused.iter().filter(|it| it.is_deleted).count();
    sentences.extend(match deleted {
        0 => None,
        1 => Some("It has deleted an unfinished copy.".to_owned()),
        count => Some(format!("It has deleted {count} unfinished copies.")),
    });

    let free = paused.iter().map(|it| it.needed_bytes).max().unwrap_or(0);
    let advice = format!(
        "It goes on by itself when about {} are free. Free some space, enlarge the disk, or lower `disk_low_bytes`.",
        DecimalBytes(free)
    );

    let finding = Finding::new(Warning, "copy_paused", sentences.join(" "), advice);
    finding.at_nodes(cluster, &[node])
}

fn lacks_source(view: &CatchUpView) -> bool {
    view.missing_state == Some(MissingState::LacksSource)
}

fn progress(view: &CatchUpView, partition: &str) -> String {
    if lacks_source(view) {
        return format!("has lost the data of {partition}, and waits for a node that has it");
    }

    let copied = DecimalBytes(view.copied_bytes);
    let state = match (view.stage, view.total_bytes) {
        (CatchUpStage::Wiping, _) => {
            format!("erases its replica of {partition} before it copies a new one")
        }
        (CatchUpStage::Copying, None) => format!("has copied {copied} of {partition}"),
        (CatchUpStage::Copying, Some(total)) => format!(
            "has copied {copied} of about {} of {partition}",
            DecimalBytes(total)
        ),
        (CatchUpStage::Replaying, _) => format!(
            "is {} log entries behind in {partition}",
            HumanCount(view.entries_behind)
        ),
    };

    match view.seconds_left {
        Some(seconds) => format!(
            "{state}, and needs about {} more",
            HumanDuration(Duration::from_secs(seconds))
        ),
        None => state,
    }
}

fn advice(view: &CatchUpView) -> &'static str {
    if lacks_source(view) {
        "If that lasts, see `All nodes of a region have set their stores aside` in docs/troubleshooting.md."
    } else if !view.is_stuck {
        "Keep the other nodes running until it has caught up."
    } else if view.restart_cause == Some(RestartCause::LogTooShort) {
        "That will happen again unless they have more room now. Check `raft_archive_bytes_max` and their free disk space, or write less."
    } else if view.stage == CatchUpStage::Replaying {
        "It does not gain on its leader. Check its disk, its processors and its network, or write less."
    } else {
        "The copy does not get through. Check the other nodes of the partition, and the network to them."
    }
}

pub(super) fn of_large_partition(cluster: &Cluster<'_>, keyspace: &Keyspace) -> Option<Finding> {
    let reports = cluster.reports();
    let (_, bytes) = reports
        .flat_map(|report| &report.large_partitions)
        .filter(|(id, _)| *id == keyspace.id)
        .max()?;

    let name = &keyspace.name;
    let seconds = bytes / cluster.topology.limits.copy_bytes_per_second;
    let summary = format!(
        "A partition of keyspace {name} has about {}, so its copy to a new disk or node would take {} or more.",
        DecimalBytes(*bytes),
        HumanDuration(Duration::from_secs(seconds))
    );
    let advice = format!(
        "Divide it with `sterna keyspace grow {name} --partitions N`, or raise `copy_bytes_per_second`."
    );
    Some(Finding::new(Warning, "partition_large", summary, advice))
}
