//! Names the large or busy keyspaces that have too few partitions for the nodes that a change adds.

use std::collections::BTreeSet;

use indicatif::DecimalBytes;
use serde::Deserialize;
use sterna_client::Client;
use sterna_placement::{Keyspace, Region, Topology};

use super::grow::{cross_slot_warning, program_notes};

/// A growth changes what programs may do. That is not worth it for a keyspace with fewer bytes, and fewer requests a second.
const LARGE_BYTES_MIN: u64 = 1_000_000_000;
const BUSY_REQUESTS_MIN: f64 = 1_000.0;

/// The part of `GET /v1/cluster/keyspaces` that says how the keyspaces are used.
#[derive(Deserialize)]
struct Survey {
    keyspaces: Vec<Usage>,
}

#[derive(Deserialize)]
struct Usage {
    name: String,
    /// `None` while each region has a partition without a leader.
    bytes: Option<u64>,
    requests_per_second: Option<f64>,
    #[serde(default)]
    cross_slot_commands: BTreeSet<String>,
}

/// A keyspace that could grow, and has fewer partitions than one of its regions gets nodes.
struct Candidate<'a> {
    keyspace: &'a Keyspace,
    region: &'a Region,
    partitions: u16,
    advised: u16,
}

/// Notes for the plan of a change. They are only advice, so the change goes on without them if the cluster does not answer.
pub(super) async fn idle_node_notes(
    client: &Client,
    before: &Topology,
    next: &Topology,
) -> Vec<String> {
    let candidates = candidates(before, next);
    if candidates.is_empty() {
        return Vec::new();
    }

    match client.get_json::<Survey>("/v1/cluster/keyspaces").await {
        Ok(reply) => notes(&candidates, &reply.body.keyspaces),
        Err(error) => {
            tracing::warn!("cannot ask which keyspaces are large or busy: {error}");
            Vec::new()
        }
    }
}

fn candidates<'a>(before: &Topology, next: &'a Topology) -> Vec<Candidate<'a>> {
    let candidate = |keyspace: &'a Keyspace| {
        let old = before.keyspace(keyspace.id)?;
        let regions = keyspace.regions.iter().filter_map(|id| next.region(*id));
        let region = regions
            .filter(|region| region.storing_nodes() > nodes_before(before, old, region))
            .max_by_key(|region| region.storing_nodes())?;

        let partitions = keyspace.partition_count(next.partitions);
        let advised = next.advised_partitions(keyspace);
        let may_grow = partitions.is_power_of_two() && partitions < advised;
        let is_short = usize::from(partitions) < region.storing_nodes();
        (may_grow && is_short).then_some(Candidate {
            keyspace,
            region,
            partitions,
            advised,
        })
    };
    next.keyspaces.iter().filter_map(candidate).collect()
}

/// How many nodes a keyspace had in a region. A region that is new to it is compared with its largest one.
fn nodes_before(before: &Topology, keyspace: &Keyspace, region: &Region) -> usize {
    let is_new = !keyspace.regions.contains(&region.id);
    let compared = keyspace
        .regions
        .iter()
        .filter(|id| is_new || **id == region.id);
    let compared = compared.filter_map(|id| before.region(*id));
    compared.map(Region::storing_nodes).max().unwrap_or(0)
}

fn notes(candidates: &[Candidate<'_>], usages: &[Usage]) -> Vec<String> {
    let mut notes = Vec::new();
    for candidate in candidates {
        let name = &candidate.keyspace.name;
        let Some(usage) = usages.iter().find(|it| it.name == *name) else {
            continue;
        };
        let Some(shortage) = candidate.shortage(usage) else {
            continue;
        };

        let (partitions, advised) = (candidate.partitions, candidate.advised);
        notes.push(format!(
            "keyspace {name} {shortage}. After this change, `sterna keyspace grow {name}` takes it from {partitions} to {advised} partitions"
        ));

        let mut effects = program_notes(candidate.keyspace, partitions, advised);
        effects.extend(cross_slot_warning(&usage.cross_slot_commands));
        notes.extend(effects.iter().map(|it| format!("if {name} grows: {it}")));
    }
    notes
}

impl Candidate<'_> {
    /// Says what the keyspace needs the nodes for, and how few of them it can use. `None` if it needs no more.
    fn shortage(&self, usage: &Usage) -> Option<String> {
        let (region, nodes) = (&self.region.name, self.region.storing_nodes());
        let replicas = usize::from(self.partitions)
            * usize::from(self.keyspace.replication_in(self.region.id));

        let large = usage.bytes.filter(|it| *it >= LARGE_BYTES_MIN);
        if let Some(bytes) = large.filter(|_| replicas < nodes) {
            return Some(format!(
                "has about {}, but only {replicas} of the {nodes} nodes of {region} can store it",
                DecimalBytes(bytes)
            ));
        }

        let rate = usage
            .requests_per_second
            .filter(|it| *it >= BUSY_REQUESTS_MIN)?;
        Some(format!(
            "gets about {rate:.0} requests a second, but only {} of the {nodes} nodes of {region} can lead it",
            self.partitions
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    const REDIS: &str = "merge = 'redis'";

    /// Regions with so many nodes, and the keyspace `data` with three replicas and these options.
    fn topology(regions: &[usize], options: &str) -> Topology {
        let mut text = "cluster = 'test'\npartitions = 3\n".to_owned();
        for (region, nodes) in regions.iter().enumerate() {
            writeln!(text, "[[region]]\nname = 'r{region}'").unwrap();
            for node in 0..*nodes {
                let at = format!("127.0.0.1:1{region}{node}");
                let name = format!("id = 'n{region}{node}'\nzone = 'z{}'", node % 3);
                writeln!(
                    text,
                    "[[region.node]]\n{name}\nhttp = '{at}1'\npeer = '{at}2'"
                )
                .unwrap();
            }
        }
        writeln!(
            text,
            "[[keyspace]]\nname = 'data'\nreplication = 3\n{options}"
        )
        .unwrap();
        Topology::parse("file", &text).unwrap()
    }

    fn usage(bytes: u64, requests_per_second: f64) -> Usage {
        Usage {
            name: "data".to_owned(),
            bytes: Some(bytes),
            requests_per_second: Some(requests_per_second),
            cross_slot_commands: BTreeSet::new(),
        }
    }

    fn notes_of(before: &[usize], next: &[usize], options: &str, usage: Usage) -> Vec<String> {
        let (before, next) = (topology(before, options), topology(next, options));
        notes(&candidates(&before, &next), &[usage])
    }

    #[test]
    fn a_keyspace_is_named_only_if_it_is_large_or_busy() {
        let first = |usage| notes_of(&[3], &[6], REDIS, usage).into_iter().next();
        let command =
            "After this change, `sterna keyspace grow data` takes it from 1 to 32 partitions";

        assert_eq!(first(usage(LARGE_BYTES_MIN - 1, 999.9)), None);
        assert_eq!(
            first(usage(LARGE_BYTES_MIN, 0.0)).unwrap(),
            format!(
                "keyspace data has about 1.00 GB, but only 3 of the 6 nodes of r0 can store it. {command}"
            )
        );
        assert_eq!(
            first(usage(0, 1_000.0)).unwrap(),
            format!(
                "keyspace data gets about 1000 requests a second, but only 1 of the 6 nodes of r0 can lead it. {command}"
            )
        );
    }

    #[test]
    fn a_keyspace_is_named_only_if_a_growth_would_use_new_nodes() {
        let with = |options: &str| format!("{REDIS}\n{options}");
        let cases: [(&[usize], &[usize], _, _); 10] = [
            (&[3], &[4], with(""), [true, true]),
            (&[6], &[6], with(""), [false, false]),
            (&[6], &[5], with(""), [false, false]),
            (&[3, 6], &[6, 6], with(""), [true, true]),
            (&[6], &[6, 6], with(""), [false, false]),
            (&[3, 3], &[3, 6], with("regions = ['r0']"), [false, false]),
            // All nodes store it, but not all lead it.
            (&[3], &[6], with("partitions = 2"), [false, true]),
            (&[3], &[4], with("partitions = 4"), [false, false]),
            // Neither a small cache nor three partitions can be divided.
            (
                &[3],
                &[6],
                with("partitions = 1\nmax_bytes = 15000000"),
                [false, false],
            ),
            (&[3], &[6], "merge = 'lww'".to_owned(), [false, false]),
        ];

        for (before, next, options, expected) in cases {
            let is_named = [usage(LARGE_BYTES_MIN, 0.0), usage(0, BUSY_REQUESTS_MIN)]
                .map(|usage| !notes_of(before, next, &options, usage).is_empty());
            assert_eq!(is_named, expected, "{before:?} to {next:?} with {options}");
        }
    }

    #[test]
    fn the_advice_comes_with_what_programs_would_notice() {
        let text = |options| notes_of(&[3], &[6], options, usage(LARGE_BYTES_MIN, 0.0)).join("\n");
        assert!(text(REDIS).contains("That breaks most job queues"));
        assert!(text("merge = 'tables'").contains("TransactionConflict"));
    }
}
