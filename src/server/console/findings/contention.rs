//! Findings about keyspaces in which regions keep competing for the same data.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::Eviction;
use sterna_core::node::Harm;
use sterna_evaluator::client_key;
use sterna_placement::{Keyspace, MergePolicy, Region};

use super::Severity::Warning;
use super::{Cluster, Finding};

/// The collisions of a cut all arrive when it heals, which may fall into two steps. More steps show that they go on.
const LASTING_STEPS: u32 = 3;
const EXAMPLES_MAX: usize = 3;

/// When and how one harm is reported.
struct Rule {
    harm: Harm,
    /// In a minute and a region.
    collisions_min: u64,
    /// In how many steps of that minute they must come.
    steps_min: u32,
    kind: &'static str,
    deed: &'static str,
    consequence: &'static str,
}

/// The worst comes first. A few overwrites are the usual price of writing everywhere, but a single lock or job must not be lost in silence.
const RULES: [Rule; 3] = [
    Rule {
        harm: Harm::TakenTwice,
        collisions_min: 3,
        steps_min: LASTING_STEPS,
        kind: "items_taken_twice",
        deed: "keep removing the same items from lists or sets",
        consequence: "If these are jobs, they run twice. Queues",
    },
    Rule {
        harm: Harm::WonTwice,
        collisions_min: 1,
        steps_min: 1,
        kind: "writes_overwritten",
        deed: "have created the same keys, fields or members",
        consequence: "Each has told its client that it was the first, and only one value stays. Locks, guards and numbered jobs",
    },
    Rule {
        harm: Harm::Overwritten,
        collisions_min: 10,
        steps_min: LASTING_STEPS,
        kind: "writes_overwritten",
        deed: "keep overwriting each other's keys or fields",
        consequence: "Only the last of concurrent writes stays. Locks, queues, and values that are read and written back",
    },
];

pub(super) fn of_keyspace(cluster: &Cluster<'_>, keyspace: &Keyspace) -> Option<Finding> {
    // Regions are expected to fill and evict the same keys of a cache.
    if keyspace
        .capacity
        .is_some_and(|it| it.eviction != Eviction::Never)
    {
        return None;
    }

    RULES
        .iter()
        .find_map(|rule| of_rule(cluster, keyspace, rule))
}

fn of_rule(cluster: &Cluster<'_>, keyspace: &Keyspace, rule: &Rule) -> Option<Finding> {
    // Several regions may count the same collision, so the highest count stands for all.
    let mut count = 0;
    let mut regions = Vec::new();
    for region in &cluster.topology.regions {
        if let Some(counted) = recent_contention(cluster, region, keyspace, rule) {
            count = counted.max(count);
            regions.push(region.name.as_str());
        }
    }
    if count < rule.collisions_min {
        return None;
    }

    let times = match count {
        1 => "once".to_owned(),
        _ => format!("{count} times"),
    };
    let summary = format!(
        "Regions {} in keyspace `{}`: at least {times} in the last minute{}.",
        rule.deed,
        keyspace.name,
        examples(cluster, keyspace, rule.harm)
    );
    let advice = format!(
        "{} need a strong keyspace (docs/strong.md), or keys that only one region uses.",
        rule.consequence
    );
    Some(Finding::new(Warning, rule.kind, summary, advice).in_regions(regions))
}

/// A clause with some keys that the caller may read, or nothing.
fn examples(cluster: &Cluster<'_>, keyspace: &Keyspace, harm: Harm) -> String {
    let reported = cluster.reports().flat_map(|it| &it.contended_keys);
    let of_harm = reported.filter(|(id, its_harm, _)| *id == keyspace.id && *its_harm == harm);
    let mut names = BTreeSet::from_iter(of_harm.map(|(.., key)| client_name(keyspace, &key.0)));
    names.retain(|name| cluster.may_read(keyspace, name));
    if names.is_empty() {
        return String::new();
    }

    let quote = |name: &Bytes| format!("{:?}", String::from_utf8_lossy(name));
    let quoted = Vec::from_iter(names.iter().take(EXAMPLES_MAX).map(quote));
    format!(", for example in {}", quoted.join(", "))
}

/// A stored key as clients name it. An item goes by its table.
fn client_name(keyspace: &Keyspace, stored: &Bytes) -> Bytes {
    match keyspace.merge {
        MergePolicy::Redis => client_key(stored).1,
        MergePolicy::Tables => stored.iter().copied().take_while(|it| *it != 0).collect(),
        MergePolicy::Lww | MergePolicy::Siblings => stored.clone(),
    }
}

/// What a region has counted in the last minute, unless it came in too few steps.
fn recent_contention(
    cluster: &Cluster<'_>,
    region: &Region,
    keyspace: &Keyspace,
    rule: &Rule,
) -> Option<u64> {
    let harm = rule.harm;
    let reported = cluster.survey.reports(region).flat_map(|it| &it.contention);

    let mut count = 0;
    let mut steps = 0_u16;
    for recent in reported.filter(|it| it.keyspace == keyspace.id && it.counts.of(harm) > 0) {
        count += recent.counts.of(harm);
        steps |= recent.steps;
    }
    (steps.count_ones() >= rule.steps_min).then_some(count)
}
