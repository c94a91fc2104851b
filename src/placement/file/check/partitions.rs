//! The option `partitions` of a keyspace, and those that need it.

use sterna_core::node::METADATA;
use sterna_core::{Capacity, Eviction, KeyspaceKind, PartitionId};
use toml::Spanned;

use super::fields::{Source, UniqueNames};
use crate::file::raw::RawKeyspace;
use crate::file::topology::{Keyspace, MergePolicy, TopologyError};

/// Each partition has an equal share of `max_bytes`, and at least this much.
const SHARE_BYTES_MIN: i64 = 16 << 10;

/// The keyspace's own number of partitions.
pub(super) fn count(
    source: &Source<'_>,
    raw: &RawKeyspace,
    merge: MergePolicy,
) -> Result<Option<u16>, TopologyError> {
    let options = [
        (
            "split_transactions",
            raw.split_transactions.as_ref().map(Spanned::span),
        ),
        ("max_bytes", raw.max_bytes.as_ref().map(Spanned::span)),
        ("eviction", raw.eviction.as_ref().map(Spanned::span)),
        ("whole_sets", raw.whole_sets.as_ref().map(Spanned::span)),
    ];
    let mut used = options
        .into_iter()
        .filter_map(|(name, span)| Some((name, span?)));
    if let Some((name, span)) = used.next()
        && (merge != MergePolicy::Redis || raw.partitions.is_none())
    {
        let message = format!(
            "`{name}` needs a keyspace with `merge = \"redis\"` and `partitions` (1 restricts nothing). An existing keyspace cannot get them: make a new one, such as with `sterna keyspace create NAME --redis`"
        );
        return Err(source.error(span.start, message));
    }
    let Some(at) = &raw.partitions else {
        return Ok((merge == MergePolicy::Tables).then_some(1));
    };
    let count: u16 = source.integer("partitions", at, 1, PartitionId::COUNT_MAX.into())?;
    if !count.is_power_of_two() {
        let next = count.next_power_of_two();
        let message = format!(
            "`partitions` of a keyspace must be a power of two: use {} or {next}",
            next / 2
        );
        return Err(source.error_at(at, message));
    }
    Ok(Some(count))
}

/// The size limit and eviction policy of a keyspace with `count` partitions.
pub(super) fn capacity(
    source: &Source<'_>,
    raw: &RawKeyspace,
    count: Option<u16>,
) -> Result<Option<Capacity>, TopologyError> {
    let eviction = match &raw.eviction {
        Some(at) if raw.max_bytes.is_none() => {
            let message = "`eviction` has no effect without a limit: add `max_bytes`";
            return Err(source.error_at(at, message));
        }
        Some(at) => (at.get_ref().parse()).map_err(|why: String| source.error_at(at, why))?,
        // As in Redis, nothing is deleted unless the file says so.
        None => Eviction::Never,
    };
    if let Some(at) = raw.whole_sets.as_ref().filter(|at| *at.get_ref())
        && eviction == Eviction::Never
    {
        let message = "`whole_sets` has no effect in a keyspace that does not evict: turn it off, or turn `eviction` on";
        return Err(source.error_at(at, message));
    }
    if let Some(at) = raw.causal.as_ref().filter(|at| *at.get_ref())
        && eviction != Eviction::Never
    {
        let message = "a cache may evict a post and keep its reply, so it has no causal order: turn `causal` off, or turn `eviction` off";
        return Err(source.error_at(at, message));
    }

    let Some(at) = &raw.max_bytes else {
        return Ok(None);
    };
    let bytes_min = SHARE_BYTES_MIN * i64::from(count.unwrap_or(1));
    Ok(Some(Capacity {
        bytes_max: source.integer("max_bytes", at, bytes_min, 1 << 60)?,
        eviction,
    }))
}

/// Rejects a keyspace whose records would be stored among those of another.
pub(super) fn check_ids<'a>(
    source: &Source<'_>,
    ids: &mut UniqueNames<'a>,
    keyspace: &Keyspace,
    name: &'a Spanned<String>,
) -> Result<(), TopologyError> {
    let count = keyspace
        .own_partitions
        .filter(|_| keyspace.merge.kind() != KeyspaceKind::Http);
    for id in (0..count.unwrap_or(1)).map(|number| keyspace.partition(number).records()) {
        if count.is_some() && id == METADATA {
            let message = format!("keyspace `{}` has a reserved id: rename it", keyspace.name);
            return Err(source.error_at(name, message));
        }
        source.unique(ids, id.0, name)?;
    }
    Ok(())
}
