//! `sterna topology lost`: what may be missing when a region is lost for good.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use futures_util::future::join_all;
use serde_json::json;
use sterna_client::internal::{JsonReply, segment};
use sterna_client::{Client, Error, Outcome};
use sterna_command::current_topology::{current, parse_stored};
use sterna_command::table::write;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::RegionId;
use sterna_wire::json::{RegionPartition, RegionState};

/// Shows up to which time the other regions have the writes of a lost region.
pub(super) async fn lost(
    client: &Client,
    region: &str,
    is_json: bool,
    out: &mut dyn Write,
) -> Result<Exit> {
    let status = client.status().await?;
    let path = format!("/v1/regions/{}", segment(region.as_bytes()));
    let others = status.nodes.iter().filter(|node| node.region != *region);
    let requests = others.map(async |node| {
        let reply: Result<JsonReply<RegionState>, Error> =
            client.at(&node.http).get_json(&path).await;
        reply.map(|reply| reply.body)
    });
    let mut latest: BTreeMap<(String, u16), RegionPartition> = BTreeMap::new();
    let mut torn = BTreeSet::new();
    for state in join_all(requests).await {
        let state = match state {
            Err(error) if error.outcome() == Outcome::Refused => return Err(error.into()),
            // If a node is down, other nodes of its region lead its partitions.
            Err(_) => continue,
            Ok(state) => state,
        };
        if state.reachable == Some(true) {
            return Err(CommandError::Negative(format!(
                "region {region} is not lost: others still reach it. To remove it, delete it from the topology file, and \
                 run `sterna topology apply FILE`"
            )));
        }
        for found in state.partitions {
            let partition = (found.keyspace.clone(), found.partition);
            if found.torn {
                torn.insert(partition.clone());
            }

            let known = latest.get(&partition);
            if known.is_none_or(|known| known.complete_until < found.complete_until) {
                latest.insert(partition, found);
            }
        }
    }
    let topology = parse_stored(&current(client).await?.text)?;
    let lost = RegionId::of(region);
    let keyspaces = topology.keyspaces.iter();
    let shared = keyspaces
        .filter(|one| !one.is_strong && one.regions.contains(&lost) && one.regions.len() > 1);
    let wanted = shared
        .map(|one| one.partitions(topology.partitions).count())
        .sum();
    if latest.len() < wanted {
        return Err(CommandError::Negative(format!(
            "only {} of {wanted} partitions have a leader in another region: try again when they have one",
            latest.len()
        )));
    }

    // What one region shows in part will reach the others.
    for (partition, found) in &mut latest {
        found.torn = torn.contains(partition);
    }

    let partitions: Vec<RegionPartition> = latest.into_values().collect();
    if is_json {
        writeln!(out, "{}", json!({ "partitions": partitions }))?;
        return Ok(Exit::Success);
    }
    writeln!(
        out,
        "The other regions have all writes that {region} acknowledged before these times:\n"
    )?;
    let rows = partitions.into_iter().map(|found| {
        vec![
            found.keyspace,
            found.partition.to_string(),
            found.complete_until,
        ]
    });
    write(out, &["keyspace", ">partition", "complete until"], rows)?;

    if !torn.is_empty() {
        let names = torn
            .iter()
            .map(|(keyspace, number)| format!("{keyspace}/{number}"));
        writeln!(
            out,
            "\nThese partitions have some later writes without earlier ones, so check their transactions: {}",
            Vec::from_iter(names).join(", ")
        )?;
    }

    writeln!(
        out,
        "\nLater changes may be missing. To continue without {region}, delete it from the topology file, and run\n\
         `sterna topology apply FILE --force`. If it returns later, its nodes stop, and `sterna serve --export-only` gives\n\
         access to their data."
    )?;
    Ok(Exit::Success)
}
