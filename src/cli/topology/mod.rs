//! `sterna topology`: checks and draws topology files, and changes the topology of a running cluster.

pub(super) mod cap;
mod change;
mod disk_limits;
mod force;
mod grow;
mod idle_nodes;
pub(super) mod keyspace;
mod lost;
mod outdated;
mod paused;
pub(super) mod plan;
mod spread;
mod undo;

use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use comfy_table::presets::UTF8_FULL_CONDENSED;
use comfy_table::{CellAlignment, Table};
use indicatif::HumanBytes;
use sterna_command::table::or_dash;
use sterna_command::topology_file::load_topology;
use sterna_command::{Exit, Result};
use sterna_core::{Duration, NodeId};
use sterna_placement::{LinkShape, Placement, Region, Topology};

use change::ChangeCommand;
use spread::{spreads, usual_leader};

/// Check a topology file, or change the topology of a running cluster.
#[derive(Args, Debug)]
pub(super) struct TopologyArgs {
    #[command(subcommand)]
    command: TopologyCommand,
}

#[derive(Subcommand, Debug)]
enum TopologyCommand {
    /// Check a file. If it is wrong, print the line and what to do
    Check {
        /// The file
        file: PathBuf,
    },
    /// Draw regions, links and the placement of partitions
    Show {
        /// The file
        file: PathBuf,
    },
    #[command(flatten)]
    Change(ChangeCommand),
}

impl TopologyArgs {
    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        match &self.command {
            TopologyCommand::Check { file } => check(file, out)?,
            TopologyCommand::Show { file } => show(file, out)?,
            TopologyCommand::Change(command) => return command.run(out).await,
        }
        Ok(Exit::Success)
    }
}

fn check(file: &Path, out: &mut dyn Write) -> Result<()> {
    let topology = load_topology(file)?;
    writeln!(
        out,
        "{}: ok, cluster {}: {}, {}, {}, {}",
        file.display(),
        topology.cluster,
        count(topology.regions.len(), "region"),
        count(topology.nodes().count(), "node"),
        count(topology.keyspaces.len(), "keyspace"),
        count(usize::from(topology.partitions), "partition"),
    )?;
    for line in topology.describe_losses() {
        writeln!(out, "{line}")?;
    }
    Ok(())
}

fn show(file: &Path, out: &mut dyn Write) -> Result<()> {
    let topology = load_topology(file)?;
    let placement = Placement::new(&topology);
    writeln!(
        out,
        "cluster {}, {} in every HTTP keyspace without its own number",
        topology.cluster,
        count(usize::from(topology.partitions), "partition")
    )?;
    writeln!(out, "\nNodes\n{}", nodes(&topology, &placement))?;
    writeln!(out, "\nKeyspaces\n{}", keyspaces(&topology))?;
    writeln!(
        out,
        "\nPartitions of each node\n{}",
        shares(&topology, &placement)
    )?;
    if topology.regions.len() > 1 {
        writeln!(out, "\nRound-trip times in ms\n{}", round_trips(&topology))?;
    }
    if !topology.links.is_empty() {
        writeln!(out, "\nLinks\n{}", links(&topology))?;
    }
    Ok(())
}

fn count(n: usize, thing: &str) -> String {
    let plural = if n == 1 { "" } else { "s" };
    format!("{n} {thing}{plural}")
}

fn table<const N: usize>(header: [&str; N]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(header);
    table
}

fn align_right(table: &mut Table, columns: impl IntoIterator<Item = usize>) {
    for index in columns {
        if let Some(column) = table.column_mut(index) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
}

/// All nodes, with the number of partitions that each stores, and the number that it normally leads.
fn nodes(topology: &Topology, placement: &Placement) -> Table {
    let mut table = table([
        "region",
        "node",
        "zone",
        "http",
        "peer",
        "weight",
        "partitions",
        "leads",
    ]);
    for region in &topology.regions {
        let mut region_name = region.name.as_str();
        for node in &region.nodes {
            let held = placement.partitions_of(node.id).len();
            let peer = address(&node.peer, node.peer_listen());
            table.add_row([
                region_name.to_owned(),
                node.name.clone(),
                node.zone.clone(),
                address(&node.http, node.http_listen()),
                match &node.region_peer {
                    Some(local) => format!("{peer}, in its region {local}"),
                    None => peer,
                },
                node.weight.to_string(),
                held.to_string(),
                partitions_led(topology, placement, region, node.id).to_string(),
            ]);
            region_name = "";
        }
    }
    align_right(&mut table, 5..8);
    table
}

/// A node's advertised address, and its listen address if that differs.
fn address(address: &str, listen: &str) -> String {
    if address == listen {
        address.to_owned()
    } else {
        format!("{address} (on {listen})")
    }
}

fn partitions_led(
    topology: &Topology,
    placement: &Placement,
    region: &Region,
    node: NodeId,
) -> usize {
    let leader = |partition| usual_leader(topology, placement, partition, region.id);
    let held = placement.partitions_of(node).iter();
    held.filter(|partition| leader(**partition) == Some(node))
        .count()
}

fn keyspaces(topology: &Topology) -> Table {
    let mut table = table([
        "keyspace",
        "merge",
        "partitions",
        "replication",
        "consistency",
        "ttl",
        "conflicts kept",
        "limit",
        "eviction",
        "regions",
    ]);
    for keyspace in &topology.keyspaces {
        let regions = keyspace.regions.iter();
        let homes: Vec<&str> = regions
            .filter_map(|id| Some(topology.region(*id)?.name.as_str()))
            .collect();
        let strong = if keyspace.is_strong { "strong " } else { "" };
        let confined = if keyspace.is_confined() {
            " (confined)"
        } else {
            ""
        };
        table.add_row([
            keyspace.name.clone(),
            format!("{strong}{}", keyspace.merge),
            keyspace.partition_count(topology.partitions).to_string(),
            keyspace.replication_text(),
            keyspace.consistency.to_string(),
            or_dash(keyspace.ttl.map(duration)),
            or_dash(keyspace.conflicts_kept.map(duration)),
            or_dash(keyspace.capacity.map(|it| HumanBytes(it.bytes_max))),
            or_dash(keyspace.capacity.map(|it| it.eviction)),
            homes.join(" ") + confined,
        ]);
    }
    align_right(&mut table, [2, 3, 5, 6, 7]);
    table
}

/// How many partitions of each keyspace the nodes of a region store and lead. The narrower the ranges, the more even is the load.
fn shares(topology: &Topology, placement: &Placement) -> Table {
    let mut table = table(["keyspace", "region", "stores", "leads"]);
    for keyspace in &topology.keyspaces {
        let mut name = keyspace.name.clone();
        for spread in spreads(topology, placement, keyspace) {
            table.add_row([
                std::mem::take(&mut name),
                spread.region,
                spread.replicas.to_string(),
                spread.leaders.to_string(),
            ]);
        }
    }
    align_right(&mut table, [2, 3]);
    table
}

/// A duration in the largest unit without a fraction.
fn duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let units = [(86_400, "d"), (3_600, "h"), (60, "m")];
    let whole = units
        .iter()
        .find(|(unit, _)| seconds >= *unit && seconds.is_multiple_of(*unit));
    whole.map_or_else(
        || format!("{seconds}s"),
        |(unit, name)| format!("{}{name}", seconds / unit),
    )
}

/// A matrix of all regions, with a dot where the file has no link.
fn round_trips(topology: &Topology) -> Table {
    let mut table = Table::new();
    let names = topology.regions.iter().map(|region| region.name.as_str());
    table
        .load_style(UTF8_FULL_CONDENSED)
        .set_header(std::iter::once("").chain(names));
    for row in &topology.regions {
        let cells = topology
            .regions
            .iter()
            .map(|column| match topology.link(row.id, column.id) {
                Some(shape) => ms(shape.rtt),
                None if row.id == column.id => "-".to_owned(),
                None => ".".to_owned(),
            });
        table.add_row(std::iter::once(row.name.clone()).chain(cells));
    }
    align_right(&mut table, 1..=topology.regions.len());
    table
}

fn links(topology: &Topology) -> Table {
    let mut table = table([
        "link",
        "rtt ms",
        "jitter ms",
        "loss %",
        "reorder %",
        "Mbit/s",
    ]);
    for link in &topology.links {
        let name = |id| {
            topology
                .region(id)
                .map_or("?", |region| region.name.as_str())
        };
        let LinkShape {
            rtt,
            jitter,
            loss,
            reorder,
            bandwidth_bits,
        } = link.shape;
        table.add_row([
            format!("{} - {}", name(link.between.0), name(link.between.1)),
            ms(rtt),
            ms(jitter),
            percent(loss),
            percent(reorder),
            bandwidth_bits.map_or_else(|| "no cap".to_owned(), mbit),
        ]);
    }
    align_right(&mut table, 1..6);
    table
}

fn ms(duration: Duration) -> String {
    number(duration.as_secs_f64() * 1e3)
}

fn mbit(bits: u64) -> String {
    number(bits as f64 / 1e6)
}

fn percent(probability: f64) -> String {
    number(probability * 100.0)
}

/// A number without needless digits, rounded to hide the errors of binary fractions.
fn number(value: f64) -> String {
    let text = format!("{value:.6}");
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::PathBuf;

    use super::*;

    fn regions_dir() -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("regions")
    }

    fn run(command: impl Fn(&Path, &mut dyn Write) -> Result<()>, file: &Path) -> String {
        let mut out = Vec::new();
        command(file, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn every_file_in_regions_is_right_and_says_how_to_start_it() {
        let mut found = BTreeSet::new();
        for entry in std::fs::read_dir(regions_dir()).unwrap() {
            let path = entry.unwrap().path();
            let name = path.file_name().unwrap().to_str().unwrap().to_owned();
            let text = std::fs::read_to_string(&path).unwrap();
            assert!(text.starts_with("# "), "{name}");
            let start = format!("# Start it: sterna dev --topology regions/{name}\n");
            assert!(text.contains(&start), "{name}");
            assert!(run(check, &path).contains(": ok, cluster "), "{name}");
            assert!(run(show, &path).contains("leads"), "{name}");
            found.insert(name);
        }
        let wanted = [
            "global.toml",
            "local.toml",
            "one-region.toml",
            "single.toml",
        ];
        assert_eq!(found, BTreeSet::from(wanted.map(str::to_owned)));
    }

    #[test]
    fn ports_follow_region_and_node() {
        for (file, regions, nodes) in [
            ("local", 3, 3),
            ("single", 1, 1),
            ("one-region", 1, 3),
            ("global", 10, 3),
        ] {
            let topology = load_topology(&regions_dir().join(format!("{file}.toml"))).unwrap();
            assert_eq!(topology.regions.len(), regions, "{file}");
            assert_eq!(topology.links.len(), regions * (regions - 1) / 2, "{file}");
            for (r, region) in topology.regions.iter().enumerate() {
                assert_eq!(region.nodes.len(), nodes, "{file}");
                for (n, node) in region.nodes.iter().enumerate() {
                    let port = 7000 + 100 * (r + 1) + n + 1;
                    assert_eq!(node.http, format!("127.0.0.1:{port}"));
                    assert_eq!(node.peer, format!("127.0.0.1:{}", port + 50));
                }
            }
        }
    }

    #[test]
    fn the_local_cluster_has_its_round_trips() {
        let topology = load_topology(&regions_dir().join("local.toml")).unwrap();
        let names: Vec<&str> = topology
            .regions
            .iter()
            .map(|region| region.name.as_str())
            .collect();
        assert_eq!(names, ["us-east", "eu-west", "ap-northeast"]);
        let rtts: Vec<String> = topology
            .links
            .iter()
            .map(|link| ms(link.shape.rtt))
            .collect();
        assert_eq!(rtts, ["70.5", "152.4", "204.4"]);
        assert!(topology.node_named("ap-northeast-3").is_some());
    }

    #[test]
    fn check_counts() {
        let path = regions_dir().join("local.toml");
        let wanted = format!(
            "{}: ok, cluster local: 3 regions, 9 nodes, 6 keyspaces, 16 partitions\n\
             without us-east, keyspace strong goes on after about 2 s, and loses nothing; eu-west leads\n\
             without eu-west, keyspace strong goes on, and loses nothing; us-east still leads\n\
             without ap-northeast, keyspace strong goes on, and loses nothing; us-east still leads\n",
            path.display()
        );
        assert_eq!(run(check, &path), wanted);
    }

    #[test]
    fn a_missing_file_and_a_wrong_file_are_named() {
        let error = check(Path::new("no/such.toml"), &mut Vec::new()).unwrap_err();
        assert!(error.to_string().starts_with("read no/such.toml: "));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("wrong.toml");
        std::fs::write(&path, b"# Z\xfcrich").unwrap();
        let error = check(&path, &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("line 1 is not UTF-8"), "{error}");

        let text = "cluster = \"x\"\npartitions = 0\n";
        for bytes in [
            format!("\u{feff}{text}").into_bytes(),
            sterna_test_fake::utf16(text),
        ] {
            std::fs::write(&path, bytes).unwrap();
            let error = show(&path, &mut Vec::new()).unwrap_err();
            let wanted = format!("{}:2: `partitions` is 0: use 1 to 4096", path.display());
            assert_eq!(error.to_string(), wanted);
        }
    }

    #[test]
    fn show_draws_the_local_cluster() {
        let shown = run(show, &regions_dir().join("local.toml"));
        let has = |words: &[&str]| {
            let lines = shown.lines();
            lines
                .filter(|line| words.iter().all(|word| line.contains(word)))
                .count()
        };
        assert_eq!(
            has(&["us-east-1", "127.0.0.1:7101", "127.0.0.1:7151", "39"]),
            1
        );
        assert_eq!(has(&["ap-northeast ┆", "152.4", "204.4"]), 1);
        assert_eq!(has(&["us-east - eu-west", "70.5", "0.01", "1000"]), 1);
        assert_eq!(has(&["default", "lww", "regional"]), 1);
        assert_eq!(has(&["│ siblings", "regional"]), 1);
        assert_eq!(has(&["│ cache", " 4 ┆", "64.00 MiB", "allkeys-lru"]), 1);
        assert_eq!(has(&["│ cache", "us-east", " 4 ┆", "1 to 2"]), 1);
    }

    #[test]
    fn show_says_how_long_values_and_conflicts_are_kept() {
        let text = std::fs::read_to_string(regions_dir().join("single.toml")).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("kept.toml");
        let more = "\n[[keyspace]]\nname = \"kept\"\nmerge = \"lww\"\nreplication = 1\n\
            ttl_s = 604800\nconflicts_kept_s = 5400\n";
        std::fs::write(&path, text + more).unwrap();
        let shown = run(show, &path);
        let line = shown.lines().find(|line| line.contains("│ kept")).unwrap();
        assert!(line.contains("7d"), "{shown}");
        assert!(shown.contains("90m"), "{shown}");
    }

    #[test]
    fn numbers_have_no_more_digits_than_they_need() {
        assert_eq!(ms(Duration::from_micros(70_500)), "70.5");
        assert_eq!(ms(Duration::from_millis(1)), "1");
        assert_eq!(ms(Duration::from_micros(1)), "0.001");
        assert_eq!(mbit(1_500_000), "1.5");
        assert_eq!(
            (percent(0.0001), percent(0.0), percent(1.0)),
            ("0.01".into(), "0".into(), "100".into())
        );
    }
}
