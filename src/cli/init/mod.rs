//! `sterna init`: generates the files of every node from a list of regions and hosts. It contacts no host.

mod folder;
mod hosts;
mod instructions;
mod output;
#[cfg(test)]
mod tests;
mod topology_text;

use std::fs;
use std::io::{self, IsTerminal as _, Write};
use std::net::IpAddr;
use std::path::PathBuf;

use clap::Args;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result};
use sterna_net::make_ca;
use sterna_placement::Topology;

use crate::cli::cert::{NodeCertOptions, cannot_certify, now, read_ca};
use folder::Folder;
use hosts::RegionHosts;
use topology_text::Addressing;

/// Write the files for a new cluster, or for more nodes.
///
/// Makes the topology file, a CA, a certificate for you, and one folder for each node with all that it needs. Then prints
/// what to copy where. It contacts no host.
#[derive(Args, Debug)]
#[command(after_help = "Examples:
  sterna init --region us-east=10.0.1.1,10.0.1.2,10.0.1.3 --region eu-west=10.0.2.1,10.0.2.2,10.0.2.3
  sterna init --add --region eu-west=10.0.2.4")]
pub(super) struct InitArgs {
    /// A region and its hosts, as IP addresses or DNS names. Each gets a node. Replicas are spread over zones; a host
    /// without one is a zone of its own. With PRIVATE, the nodes of its region connect to that address instead of HOST
    /// [default: asks on a terminal]
    #[arg(long = "region", value_name = "NAME=HOST[+PRIVATE][@ZONE],...")]
    regions: Vec<RegionHosts>,
    /// The directory for the files. Keep it, and keep it secret: it has the key of the CA
    #[arg(long, default_value = "sterna-cluster", value_name = "DIR")]
    dir: PathBuf,
    /// Add the nodes to the cluster in DIR, and update the folders of all nodes. Without --region, only update them
    #[arg(long, conflicts_with_all = ["cluster", "partitions"])]
    add: bool,
    /// The name of the cluster. It can never be changed
    #[arg(long, default_value = "sterna", value_name = "NAME")]
    cluster: String,
    /// Partitions of each HTTP keyspace without its own number: at least as many as a region will have nodes. It can never be changed
    #[arg(long, default_value_t = 16, value_name = "N")]
    partitions: u16,
    /// Where the new nodes listen, such as 0.0.0.0 behind NAT [default: on the host if it is one IP address, otherwise
    /// on all addresses]
    #[arg(long, value_name = "IP")]
    listen: Option<IpAddr>,
    /// Add this to all ports [default: 0, with --add that of the first node]
    #[arg(long, value_name = "N")]
    port_offset: Option<u16>,
    #[command(flatten)]
    certificates: NodeCertOptions,
}

impl InitArgs {
    pub(super) fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let folder = Folder { dir: &self.dir };
        let (text, before) = if self.add {
            Some(self.existing(&folder)?).unzip()
        } else {
            self.check_empty()?;
            (None, None)
        };
        let addressing = Addressing {
            listen: self.listen,
            port_offset: self.port_offset,
        };
        let regions = self.regions(out)?;
        let head = || topology_text::head(&self.cluster, self.partitions, &regions);
        let text = text.unwrap_or_else(head);
        let was_used = |node: &str| folder.has_certificate(node);
        let nodes = addressing.new_nodes(before.as_ref(), &regions, was_used)?;
        let (text, topology) = topology_text::with_nodes(text, &nodes)?;
        let ca = if self.add {
            read_ca(&folder.certs())?
        } else {
            make_ca(now(), &topology.cluster).map_err(cannot_certify)?
        };
        let (output, changes) = folder.files(&text, &topology, &ca, &self.certificates)?;
        output.write()?;
        if self.add {
            instructions::for_more_nodes(&folder, &topology, &changes, out)?;
        } else {
            instructions::for_new_cluster(&folder, &topology, out)?;
        }
        Ok(Exit::Success)
    }

    fn existing(&self, folder: &Folder<'_>) -> Result<(String, Topology)> {
        let file = folder.topology();
        if !file.exists() {
            return Err(CommandError::usage(format!(
                "{} has no topology.toml: name the directory of the cluster with --dir, or leave out --add for a new cluster",
                self.dir.display()
            )));
        }
        let text = read_text(&file)?;
        let topology = Topology::parse(&file.display().to_string(), &text)?;
        Ok((text, topology))
    }

    fn check_empty(&self) -> Result<()> {
        let is_empty = match fs::read_dir(&self.dir) {
            Ok(mut entries) => entries.next().is_none(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(CommandError::file("read", &self.dir)(error)),
        };
        if is_empty {
            return Ok(());
        }
        Err(CommandError::usage(format!(
            "{} is not empty: use --add to add nodes to its cluster, or another --dir for a new cluster",
            self.dir.display()
        )))
    }

    fn regions(&self, out: &mut dyn Write) -> Result<Vec<RegionHosts>> {
        if self.add || !self.regions.is_empty() {
            return Ok(self.regions.clone());
        }
        if !io::stdin().is_terminal() {
            return Err(CommandError::usage(
                "there is no terminal to ask for the regions: name each with --region NAME=HOST,HOST,HOST",
            ));
        }
        hosts::ask(&mut io::stdin().lock(), out)
    }
}
