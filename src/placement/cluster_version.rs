//! Options of a topology file that the cluster version does not allow yet. See [`Topology::cluster_version`].

use sterna_core::{FIRST_CLUSTER_VERSION, Feature, Limits};
use toml::{Table, Value};

use super::{Topology, TopologyError};

/// The cluster version that a valid topology file needs.
pub(super) fn version_of(text: &str) -> u16 {
    Topology::parse("topology", text)
        .map_or(FIRST_CLUSTER_VERSION, |topology| topology.cluster_version())
}

/// Removes the options that need a higher cluster version from a valid topology file. Comments are lost.
pub(super) fn without_options_above(
    cluster_version: u16,
    text: &str,
) -> Result<String, TopologyError> {
    let error = |why: &str| TopologyError {
        file: "topology".to_owned(),
        line: 1,
        message: format!(
            "the cluster version is {cluster_version}, so the node cannot use this file without its newer options ({why}): start it with its earlier \
             file, and type `sterna upgrade finish`"
        ),
    };
    let parsed = text.trim_start_matches('\u{feff}').parse::<Table>();
    let mut file = parsed.map_err(|cause| error(cause.message()))?;
    let limit = i64::try_from(Limits::EARLIER_VALUE_BYTES_MAX).unwrap_or(i64::MAX);
    if !Feature::LargeValues.is_in(cluster_version)
        && let Some(Value::Table(limits)) = file.get_mut("limits")
        && let Some(Value::Integer(bytes)) = limits.get_mut("value_bytes_max")
    {
        *bytes = limit.min(*bytes);
    }
    if !Feature::EncryptedVolumes.is_in(cluster_version) {
        file.remove("encrypted_volumes");
    }
    if !Feature::Confinement.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("confined");
        }
    }
    if !Feature::OrderedLists.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("ordered_lists");
        }
    }
    if !Feature::RefuseAfter.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("refuse_after_s");
        }
    }
    if !Feature::SelfHealing.is_in(cluster_version) {
        file.remove("out_after_s");
    }
    if !Feature::Purges.is_in(cluster_version) {
        file.remove("purge_every_s");
    }
    if !Feature::EvenPlacement.is_in(cluster_version) {
        file.remove("even_placement");
    }
    if !Feature::CausalOrder.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("causal");
        }
    }
    if !Feature::ArchiveBudget.is_in(cluster_version)
        && let Some(Value::Table(limits)) = file.get_mut("limits")
    {
        limits.remove("raft_archive_bytes_max");
    }
    if !Feature::Streaming.is_in(cluster_version)
        && let Some(Value::Table(limits)) = file.get_mut("limits")
    {
        limits.remove("staged_bytes_max");
        limits.remove("reveal_wait_ms");
        limits.remove("compress_between_zones");
    }
    if !Feature::CausalExpiry.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("whole_sets");
        }
    }
    if !Feature::TableConflicts.is_in(cluster_version) {
        for keyspace in tables(&mut file, "keyspace") {
            if keyspace.get("merge").and_then(Value::as_str) == Some("tables") {
                keyspace.remove("conflicts_kept_s");
            }
        }
    }
    if !Feature::TrafficPolicy.is_in(cluster_version) {
        file.remove("cap");
        for keyspace in tables(&mut file, "keyspace") {
            keyspace.remove("priority");
        }
    }
    if !Feature::Generations.is_in(cluster_version)
        && let Some(Value::Array(keyspaces)) = file.get_mut("keyspace")
    {
        keyspaces.retain(|one| one.get("generation").is_none());
    }
    if !Feature::Tables.is_in(cluster_version)
        && let Some(Value::Array(keyspaces)) = file.get_mut("keyspace")
    {
        keyspaces.retain(|one| one.get("merge").and_then(Value::as_str) != Some("tables"));
    }
    if !Feature::Strong.is_in(cluster_version)
        && let Some(Value::Array(keyspaces)) = file.get_mut("keyspace")
    {
        keyspaces.retain(|one| one.get("strong").and_then(Value::as_bool) != Some(true));
    }
    if !Feature::RegionPeer.is_in(cluster_version) {
        for node in tables(&mut file, "region").flat_map(|region| tables(region, "node")) {
            node.remove("region_peer");
        }
    }
    if !Feature::Partitions.is_in(cluster_version) {
        for node in tables(&mut file, "region").flat_map(|region| tables(region, "node")) {
            node.remove("redis_cluster");
            node.remove("redis_cluster_listen");
        }
        if let Some(Value::Array(keyspaces)) = file.get_mut("keyspace") {
            keyspaces.retain(|one| one.get("partitions").is_none());
        }
    }
    if !Feature::Locations.is_in(cluster_version) {
        for region in tables(&mut file, "region") {
            region.remove("location");
        }
    }
    if !Feature::Feed.is_in(cluster_version)
        && let Some(Value::Table(limits)) = file.get_mut("limits")
    {
        limits.remove("changes_kept_ms");
    }
    if !Feature::Redis.is_in(cluster_version) {
        for node in tables(&mut file, "region").flat_map(|region| tables(region, "node")) {
            node.remove("redis");
            node.remove("redis_listen");
        }
        if let Some(Value::Array(keyspaces)) = file.get_mut("keyspace") {
            keyspaces.retain(|one| one.get("merge").and_then(Value::as_str) != Some("redis"));
        }
    }
    let text = file.to_string();
    Topology::parse("topology", &text).map_err(|cause| error(&cause.message))?;
    Ok(text)
}

/// The tables of an array of tables.
fn tables<'a>(parent: &'a mut Table, name: &str) -> impl Iterator<Item = &'a mut Table> + use<'a> {
    let array = parent.get_mut(name).and_then(Value::as_array_mut);
    array.into_iter().flatten().filter_map(Value::as_table_mut)
}
