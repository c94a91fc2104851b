//! `sterna doctor`: examines the machine of a node, and its paths to the other nodes.

mod finding;
mod machine;
mod network;
mod peers;

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write};
use std::path::PathBuf;

use clap::Args;
use sterna_command::options::duration;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::{Duration, NodeId};
use sterna_net::{PeerInfo, PeerName, Prober};
use sterna_placement::{Region, Topology};

use crate::cli::serve::nodes::read_revision;
use finding::{Finding, Severity};
use network::{PeerCheck, open_port};

/// Enough to start the doctors of all nodes by hand.
const WAIT_BEFORE_START: Duration = Duration::from_secs(60);
/// A node that has no connection begins a new attempt within this time.
const WAIT_AFTER_START: Duration = Duration::from_secs(12);

/// Check this node's machine, and its paths to the other nodes.
///
/// Checks certificates, limits, the disk, clocks, and UDP and TCP to each other node, and says what to do about each finding. It
/// does not disturb a running node. Before the first start, run it on all nodes at about the same time: the doctors answer each
/// other on the ports of the nodes.
///
/// Exit codes: 0 no fault (perhaps warnings), 1 a fault, 2 nothing could be checked.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sudo sterna doctor
  sterna doctor --topology regions/local.toml --node us-east-1 --data data/us-east-1 --certs certs")]
pub(super) struct DoctorArgs {
    /// The node's folder, as `sterna init` has made it
    #[arg(long, default_value = "/etc/sterna", value_name = "DIR")]
    dir: PathBuf,
    /// The topology file [default: topology.toml in the folder]
    #[arg(long, value_name = "FILE")]
    topology: Option<PathBuf>,
    /// The name of this node [default: from node.env in the folder]
    #[arg(long, value_name = "ID")]
    node: Option<String>,
    /// The directory with ca.pem, ID.pem and ID.key [default: certs in the folder]
    #[arg(long, value_name = "DIR")]
    certs: Option<PathBuf>,
    /// The directory for its data
    #[arg(long, default_value = "/var/lib/sterna", value_name = "DIR")]
    data: PathBuf,
    /// How long to wait for nodes and doctors that do not answer [default: 60s, or 12s if this node has ever run]
    #[arg(long, value_parser = duration, value_name = "TIME")]
    wait: Option<Duration>,
}

/// Prints findings as they come, and collects their severities.
struct Report<'a> {
    out: &'a mut dyn Write,
    severities: Vec<Severity>,
}

impl DoctorArgs {
    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let name = self.node_name()?;
        let path = (self.topology.clone()).unwrap_or_else(|| self.dir.join("topology.toml"));
        let file = Topology::parse(&path.display().to_string(), &read_text(&path)?)?;
        let stored = read_revision(&self.data)?;
        let has_run = stored.is_some();
        let mut topology = match stored {
            Some(stored) if stored.epoch > 0 => stored.topology()?,
            Some(_) | None => file.clone(),
        };
        let id = NodeId::of(&name);
        topology.take_addresses(id, &file);
        let Some((region, local)) = topology.region_of(id).zip(topology.node(id)) else {
            return Err(CommandError::usage(format!(
                "the topology has no node `{name}`: check --node, and {}",
                path.display()
            )));
        };
        let expected = PeerName {
            cluster: topology.cluster.clone(),
            region: region.name.clone(),
            node: name,
        };
        let mut report = Report {
            out,
            severities: Vec::new(),
        };
        let certs = self.certs.clone().unwrap_or_else(|| self.dir.join("certs"));
        let (findings, identity) = machine::certificates(&certs, &expected, local);
        report.add(findings)?;
        report.add(vec![machine::open_files(), machine::socket_buffers()])?;
        report.add(machine::disk(&self.data, topology.limits.disk_low_bytes))?;
        let (findings, port) = open_port(local);
        report.add(findings)?;
        let Some((identity, port)) = identity.zip(port) else {
            writeln!(
                report.out,
                "the other nodes can be checked when that is corrected"
            )?;
            return report.finish();
        };

        let mut peers = nodes(&topology, &file, region);
        let prober = Prober::new(port.socket, identity, peers.clone())
            .map_err(|error| CommandError::usage(error.to_string()))?;
        peers.remove(&id);
        let usual_wait = if has_run || port.taken.is_some() {
            WAIT_AFTER_START
        } else {
            WAIT_BEFORE_START
        };
        let check = PeerCheck {
            prober: &prober,
            local,
            peers: &peers,
            is_standing_in: port.taken.is_none(),
            wait: self.wait.unwrap_or(usual_wait),
            max_offset: topology.limits.max_offset,
        };
        let findings = if let Some(address) = port.taken {
            check.beside_node(address).await
        } else {
            writeln!(
                report.out,
                "waiting up to {:?} for the other nodes: run `sterna doctor` now on those that have not started. This node \
                 cannot start meanwhile",
                check.wait
            )?;
            report.out.flush()?;
            check.in_place_of_node().await?
        };
        prober.shutdown().await;
        report.add(findings)?;
        report.finish()
    }

    fn node_name(&self) -> Result<String> {
        if let Some(name) = &self.node {
            return Ok(name.clone());
        }
        let path = self.dir.join("node.env");
        let missing = |why: &str| {
            CommandError::usage(format!(
                "read {}: {why}; run this as root on a node that has its folder from `sterna init`, or name the folder with --dir",
                path.display()
            ))
        };
        let text = File::open(&path).and_then(sterna_wire::text::read);
        let text = text.map_err(|error| missing(&error.to_string()))?;
        let name = (text.lines().rev()).find_map(|line| line.trim().strip_prefix("STERNA_NODE="));
        let name = name.ok_or_else(|| missing("it has no STERNA_NODE"))?;
        Ok(name.trim_matches(['"', '\'']).to_owned())
    }
}

/// All nodes, with the addresses that a node of the region `local` dials.
fn nodes(topology: &Topology, file: &Topology, local: &Region) -> BTreeMap<NodeId, PeerInfo> {
    let mut nodes = BTreeMap::new();
    for region in &topology.regions {
        for node in &region.nodes {
            let info = PeerInfo {
                name: node.name.clone(),
                region: region.name.clone(),
                addresses: topology.peer_addresses(node.id, Some(local.id), file),
                is_remote: region.id != local.id,
                is_compressed: false,
            };
            nodes.insert(node.id, info);
        }
    }
    nodes
}

impl Report<'_> {
    fn add(&mut self, findings: Vec<Finding>) -> io::Result<()> {
        for finding in findings {
            writeln!(self.out, "{finding}")?;
            self.severities.push(finding.severity);
        }
        Ok(())
    }

    fn finish(self) -> Result<Exit> {
        let count = |wanted| self.severities.iter().filter(|it| **it == wanted).count();
        let (faults, warnings) = (count(Severity::Fault), count(Severity::Warning));
        writeln!(self.out, "faults: {faults}, warnings: {warnings}")?;
        Ok(Exit::success_if(faults == 0))
    }
}
