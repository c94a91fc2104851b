//! Findings about regions that may lack a revocation or a confinement.

use sterna_placement::{ChangeEntry, NodeDescriptor, Region};

use super::Severity::Warning;
use super::{Cluster, Finding, RegionState};

/// A change reaches every connected node within this time.
const DELIVERY_MS: u64 = 5_000;

/// The finding does not say what was restricted, because any token may read it.
pub(super) fn of_region(cluster: &Cluster<'_>, region: &Region) -> Option<Finding> {
    let change = cluster.revision.last_restriction()?;
    let nodes = region.nodes.iter();
    let nodes = Vec::from_iter(nodes.filter(|node| may_lack(cluster, region, node, change)));
    if nodes.is_empty() {
        return None;
    }

    let summary = format!(
        "Region {} has not confirmed change {}, which has revoked access or confined a keyspace.",
        region.name, change.epoch
    );
    let advice = "It may serve its clients as before, until it can be reached again. If that must not happen, stop its nodes, or keep \
                  clients away from them. `sterna topology history` shows the change.";
    Some(Finding::new(Warning, "access_outdated", summary, advice).at_nodes(cluster, &nodes))
}

/// Nothing tells when a single silent node has left, so it counts only together with its region.
fn may_lack(
    cluster: &Cluster<'_>,
    region: &Region,
    node: &NodeDescriptor,
    change: &ChangeEntry,
) -> bool {
    let survey = cluster.survey;
    let last_report = survey.node(node.id).and_then(|it| it.last.as_ref());
    if last_report.is_some_and(|(report, _)| report.state.epoch >= change.epoch) {
        return false;
    }

    let delivered_at_ms = change.at_ms.saturating_add(DELIVERY_MS);
    if survey.report(node.id).is_some() {
        return survey.at_ms > delivered_at_ms;
    }

    // The lag behind a region that does not answer is the time since it was last heard.
    let lags = cluster
        .reports()
        .filter_map(|it| it.region(region.id)?.lag_ms);
    let heard_at_ms = lags.min().map(|lag| survey.at_ms.saturating_sub(lag));
    cluster.state_of(region) == RegionState::Unreachable && heard_at_ms < Some(delivered_at_ms)
}
