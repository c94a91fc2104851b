//! A new incarnation of any region makes the staged batches outdated, like those in flight.

use std::collections::BTreeMap;

use crate::RegionId;
use crate::model::store::Store;
use crate::state::migrate::Rule;
use crate::state::partition::PartitionData;

use super::queues::Phase;

/// Applies [`Command::Incarnations`](crate::Command::Incarnations). During a reveal, they take effect at its end.
pub(in crate::state) fn learn_incarnations(
    data: &mut PartitionData,
    incarnations: &BTreeMap<RegionId, u32>,
    store: &mut impl Store,
) {
    // An overflow may be between two parts of an entry, whose records would then be in no log.
    let staging = &data.state().staging;
    let has_parts = Rule::BatchParts.is_in(data.state().cluster_version);
    let must_wait = staging.is_within_frontier() || has_parts && staging.is_merging();
    if !must_wait {
        return merge_incarnations(data, incarnations, store);
    }

    for (region, incarnation) in incarnations {
        let known = data.staging_mut().incarnations.entry(*region).or_default();
        *known = (*known).max(*incarnation);
    }
    data.state().staging.save(data.id(), store);
}

/// Keeps the latest known incarnation of each region, from now on.
pub(in crate::state) fn merge_incarnations(
    data: &mut PartitionData,
    incarnations: &BTreeMap<RegionId, u32>,
    store: &mut impl Store,
) {
    for (&region, &incarnation) in incarnations {
        if data.raise_incarnation(region, incarnation) {
            discard_staged(data, store);
        }
    }
}

/// Forgets all staged batches, so that they are fetched again. Steps delete their rows.
pub(super) fn discard_staged(data: &mut PartitionData, store: &mut impl Store) {
    let staging = &data.state().staging;
    if staging.queues.is_empty() && staging.incomplete.is_empty() {
        return;
    }
    if staging.has_scan() {
        data.forget_scan(store);
    }

    let partition = data.id();
    let staging = data.staging_mut();
    staging.queues.clear();
    staging.incomplete.clear();
    staging.phase = Phase::Gathering;
    staging.generation += 1;
    staging.garbage_after.get_or_insert_default();
    staging.save(partition, store);
}
