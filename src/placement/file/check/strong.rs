//! Checks of keyspaces with `strong = true`.

use toml::Spanned;

use super::fields::Source;
use crate::file::raw::RawKeyspace;
use crate::file::topology::{Region, TopologyError};

/// Limit of a partition's replicas in all regions together. The leader sends each write to each of them.
const VOTERS_MAX: usize = 15;
/// The default of `replication`, with several regions.
const REPLICATION: u16 = 3;

/// Whether a keyspace is strong. Rejects the options that it cannot have then.
pub(super) fn is_strong(source: &Source<'_>, raw: &RawKeyspace) -> Result<bool, TopologyError> {
    let Some(strong) = raw.strong.as_ref().filter(|strong| *strong.get_ref()) else {
        return Ok(false);
    };
    let (span, message) = if raw.merge.get_ref() == "siblings" {
        (
            raw.merge.span(),
            "a strong keyspace has no concurrent writes, and so no siblings: use \"lww\"",
        )
    } else if let Some(kept) = &raw.conflicts_kept_s {
        (
            kept.span(),
            "a strong keyspace has no conflicts: leave `conflicts_kept_s` out",
        )
    } else if let Some(causal) = raw.causal.as_ref().filter(|at| *at.get_ref()) {
        (
            causal.span(),
            "all regions see the writes of a strong keyspace in one order already: leave `causal` out",
        )
    } else if let Some(priority) = &raw.priority {
        (
            priority.span(),
            "the writes of a strong keyspace always go before those of others: leave `priority` out",
        )
    } else if raw
        .regions
        .as_ref()
        .is_none_or(|all| all.get_ref().is_empty())
    {
        (
            strong.span(),
            "a strong keyspace must name its regions, the one that should lead first: add `regions = [\"…\", \"…\", \"…\"]`",
        )
    } else {
        return Ok(true);
    };
    Err(source.error(span.start, message))
}

/// Puts the regions of a keyspace into the order in which it names them.
pub(super) fn order(raw: &RawKeyspace, regions: &mut [&Region]) {
    let names = raw.regions.iter().flat_map(Spanned::get_ref);
    regions.sort_by_key(|region| names.clone().position(|at| *at.get_ref() == region.name));
}

/// The number of replicas in each region that has enough nodes. No region may decide alone, or be needed more than another.
pub(super) fn replication(
    source: &Source<'_>,
    raw: &RawKeyspace,
    regions: &[&Region],
) -> Result<u16, TopologyError> {
    let at = raw.replication.as_ref();
    if regions.len() == 1 {
        return super::replication(source, at, regions);
    }
    let wanted = at.map(|at| source.integer("replication", at, 1, i64::from(u16::MAX)));
    let wanted = wanted.transpose()?.unwrap_or(REPLICATION);
    let voters = |region: &Region| region.nodes.len().min(usize::from(wanted));
    let all: usize = regions.iter().map(|region| voters(region)).sum();
    let limit = if regions.len() == 2 {
        all / 2
    } else {
        (all - 1) / 2
    };
    let message = match regions.iter().find(|region| voters(region) > limit) {
        Some(region) => format!(
            "region `{}` would have {} of the {all} replicas of a partition, so the others could not make up for it: write \
             `replication = 1`, or add nodes to the other regions",
            region.name,
            voters(region)
        ),
        None if all > VOTERS_MAX => format!(
            "a partition would have {all} replicas in all regions together, and may have {VOTERS_MAX}: write `replication = 1`, or \
             name fewer regions. The others can use the keyspace all the same"
        ),
        None => return Ok(wanted),
    };
    let span = at.map_or_else(|| raw.name.span(), Spanned::span);
    Err(source.error(span.start, message))
}
