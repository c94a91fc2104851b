//! Findings about what clients see although the nodes are healthy: full keyspaces and streams, and errors.

use sterna_placement::{Keyspace, Region};

use crate::metrics::{FAILURES, ROUTINE};

use super::Severity::{Critical, Warning};
use super::{Cluster, Finding};

/// A keyspace that cannot evict is reported when a partition has used this much of its share.
const NEARLY_FULL_PERCENT: u64 = 90;
/// Failures are reported above this share of the requests.
const FAILURES_PERCENT: u64 = 5;
/// The clients' own errors are reported above this share of the commands.
const CLIENT_ERRORS_PERCENT: u64 = 25;
/// Fewer errors of clients in a step may be somebody's typing mistakes.
const CLIENT_ERRORS_MIN: u64 = 10;

pub(super) fn of_full_keyspaces(cluster: &Cluster<'_>) -> Vec<Finding> {
    let keyspaces = cluster.topology.keyspaces.iter();
    keyspaces
        .filter_map(|it| of_keyspace(cluster, it))
        .collect()
}

pub(super) fn of_short_stream(cluster: &Cluster<'_>, keyspace: &Keyspace) -> Option<Finding> {
    let mut reported = cluster.reports().flat_map(|it| &it.short_streams);
    let (_, table) = reported.find(|(id, _)| *id == keyspace.id)?;

    let table = if cluster.may_read(keyspace, table.as_bytes()) {
        format!("table `{table}`")
    } else {
        "a table".to_owned()
    };
    let summary = format!(
        "The stream of {table} in keyspace `{}` keeps its records for less than an hour, because a shard is full.",
        keyspace.name
    );
    let advice = "A reader that pauses for that long misses changes. Raise the table's tag `sterna:stream-mib` (docs/table-streams.md).";
    Some(Finding::new(Warning, "stream_short", summary, advice))
}

fn of_keyspace(cluster: &Cluster<'_>, keyspace: &Keyspace) -> Option<Finding> {
    let regions = cluster.topology.regions.iter();
    let reports = regions
        .clone()
        .flat_map(|region| cluster.survey.reports(region));
    let fills = reports.flat_map(|report| &report.fill_percent);
    let (_, percent) = fills.filter(|(id, _)| *id == keyspace.id).max()?;
    let name = &keyspace.name;
    let (severity, kind, state) = match *percent {
        ..NEARLY_FULL_PERCENT => return None,
        NEARLY_FULL_PERCENT..100 => (
            Warning,
            "keyspace_nearly_full",
            format!("is {percent} % full, and will refuse writes at 100 %"),
        ),
        100.. => (
            Critical,
            "keyspace_full",
            "is full, and refuses writes".to_owned(),
        ),
    };
    let mut advice = format!(
        "Delete keys, or raise the limit with `sterna keyspace set {name} --max-size SIZE`. If it is a cache, `--evict` lets it \
         drop old keys."
    );
    if keyspace.partition_count(cluster.topology.partitions) > 1 {
        advice += " Each partition has an equal share of the limit, and the fullest counts.";
    }
    let affected = regions.filter(|it| keyspace.is_strong || keyspace.regions.contains(&it.id));
    let finding = Finding::new(
        severity,
        kind,
        format!("Keyspace `{name}` {state}."),
        advice,
    );
    Some(finding.in_regions(affected.map(|region| region.name.as_str())))
}

/// Reports the errors in a region, except failures that one of the `causes` explains.
pub(super) fn of_errors(
    cluster: &Cluster<'_>,
    region: &Region,
    causes: &[Finding],
) -> Option<Finding> {
    let (activity, name) = (cluster.survey.activity(region)?, region.name.as_str());
    let is_explained = causes
        .iter()
        .any(|it| it.severity == Critical && it.regions.contains(name));
    let all = activity.http.plus(&activity.redis);
    let failed = percent(all.errors, all.requests);
    if failed > FAILURES_PERCENT && all.errors >= CLIENT_ERRORS_MIN && !is_explained {
        let summary = format!("{failed} % of the requests in {name} fail.");
        let advice = "The errors that clients get name the cause. Usually a leader is being elected, a node is overloaded, or the \
                      requests need another region.";
        return Some(Finding::new(Critical, "requests_fail", summary, advice).in_regions([name]));
    }
    let errors = activity
        .redis_errors
        .iter()
        .map(|(kind, count)| (*count, kind.as_str()));
    let errors = errors.filter(|(_, kind)| !FAILURES.contains(kind) && !ROUTINE.contains(kind));
    let (count, kind) = errors.max()?;
    let refused = percent(count, activity.redis.requests);
    if count < CLIENT_ERRORS_MIN || refused <= CLIENT_ERRORS_PERCENT {
        return None;
    }
    let summary =
        format!("{refused} % of the Redis commands in {name} get an error of the kind `{kind}`.");
    let advice = match kind {
        "denied" => {
            "A token is wrong, has expired, or lacks a permission: see `sterna token list`."
        }
        "cross_slot" => "Give keys that are used together a common `{tag}`.",
        _ => "Check the application. `INFO commandstats` shows which commands fail.",
    };
    Some(Finding::new(Warning, "redis_errors", summary, advice).in_regions([name]))
}

/// At most 100, although a command may arrive in one step and fail in the next.
fn percent(part: u64, all: u64) -> u64 {
    part.saturating_mul(100) / all.max(part).max(1)
}
