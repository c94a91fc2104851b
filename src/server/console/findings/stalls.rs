//! Findings about partitions in which the changes from a reachable region make no progress.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::replicate::StallCause;
use sterna_placement::Region;

use super::Severity::Critical;
use super::{Cluster, Finding};

/// So many partitions are named in a finding.
const NAMED_MAX: usize = 5;

/// The stalls with one sender and one cause.
#[derive(Default)]
struct Group {
    partitions: BTreeSet<String>,
    longest_seconds: u64,
}

pub(super) fn of_region(cluster: &Cluster<'_>, region: &Region) -> Vec<Finding> {
    let topology = cluster.topology;

    let mut groups: BTreeMap<_, Group> = BTreeMap::new();
    let stalls = cluster.survey.reports(region).flat_map(|it| &it.stalls);
    for (from, partition, stall) in
        stalls.filter(|(_, it, _)| cluster.visible.has_keyspace(it.keyspace))
    {
        let Some(from) = topology.region_name(*from) else {
            continue;
        };
        let group = groups.entry((from, stall.cause)).or_default();
        group.partitions.insert(topology.partition_name(*partition));
        group.longest_seconds = group.longest_seconds.max(stall.seconds);
    }

    let to = region.name.as_str();
    let findings = groups.into_iter().map(|((from, cause), group)| {
        let summary = format!(
            "Replication from {from} to {to} has made no progress for {} s in {}.",
            group.longest_seconds,
            group.names()
        );
        Finding::new(
            Critical,
            "replication_stalled",
            summary,
            advice(cause, from, to),
        )
        .in_regions([from, to])
    });
    findings.collect()
}

impl Group {
    fn names(&self) -> String {
        let named = self.partitions.iter().take(NAMED_MAX);
        let names = Vec::from_iter(named.map(String::as_str)).join(", ");
        match self.partitions.len() {
            1 => format!("partition {names}"),
            ..=NAMED_MAX => format!("partitions {names}"),
            _ => format!("partitions {names} and others"),
        }
    }
}

fn advice(cause: StallCause, from: &str, to: &str) -> String {
    match cause {
        StallCause::Clock => format!(
            "The timestamps of the changes are ahead of the clocks in {to}, and wait for them. Set the clocks that are wrong."
        ),
        StallCause::Undecodable => format!(
            "The changes arrive, but cannot be decoded. Check that the nodes in {from} run the same release, with `sterna upgrade status`."
        ),
        StallCause::Merging => format!(
            "The changes have arrived, but {to} does not merge them. Check its disks, and whether the keyspace is full."
        ),
        StallCause::ThirdRegion => format!(
            "The changes build on those of a third region, which have not arrived. Check the other links to {to}."
        ),
        StallCause::Link => "The link is full or capped, and no whole batch has crossed it. Raise its bandwidth or its cap, or the priority of \
             the keyspace.".to_owned(),
        StallCause::NothingArrives => format!(
            "Region {from} answers, but none of its changes arrive. Read the logs of its nodes, and check the link with `sterna doctor`."
        ),
    }
}
