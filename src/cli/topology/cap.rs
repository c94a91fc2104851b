//! `sterna cap`: limits the rate of replication between regions, without a file.

use std::io::Write;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use sterna_client::internal::{JsonReply, segment};
use sterna_command::current_topology::{CurrentTopology, parse_stored};
use sterna_command::options::NodeArgs;
use sterna_command::table::write;
use sterna_command::{Exit, Result, cluster_version};
use sterna_placement::{Cap, Topology};

/// Limit the bandwidth that replication takes between two regions.
///
/// A cap holds in one direction, for all nodes of the sending region together, and counts bytes after compression. It does not slow
/// down writes: what exceeds it waits in the backlog, which `sterna status` shows. Strong keyspaces are not limited.
///
/// A change takes effect within seconds, also while the link is full. Each action prints all caps.
#[derive(Args, Clone, Debug)]
#[command(after_help = "Examples:
  sterna cap set us-east eu-west --mbit 50
  sterna cap remove us-east eu-west
  sterna keyspace set imports --priority low      who yields when the link is full")]
pub(crate) struct CapArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Action,
}

#[derive(Subcommand, Clone, Debug)]
enum Action {
    /// Set or change the cap from one region to another
    Set {
        #[command(flatten)]
        direction: Direction,
        /// Megabits per second, at least 0.1
        #[arg(long, value_parser = parse_cap)]
        mbit: Cap,
    },
    /// Let replication use the whole link again
    Remove(Direction),
    /// List the caps
    #[command(alias = "show")]
    List,
}

#[derive(Args, Clone, Debug)]
struct Direction {
    /// The region that sends
    from: String,
    /// The region that receives
    to: String,
}

#[derive(Serialize)]
struct CapEntry<'a> {
    from: &'a str,
    to: &'a str,
    mbit: f64,
}

impl CapArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        cluster_version::status(&client).await?;

        let reply = match &self.action {
            Action::Set { direction, mbit } => {
                let body = json!({ "mbit": mbit.mbit() });
                client.post_json(&direction.path(), &body).await
            }
            Action::Remove(direction) => client.delete_json(&direction.path()).await,
            Action::List => client.get_json("/v1/topology").await,
        };
        let reply: JsonReply<CurrentTopology> = reply?;

        let topology = parse_stored(&reply.body.text)?;
        self.print(out, &topology)?;
        Ok(Exit::Success)
    }

    fn print(&self, out: &mut dyn Write, topology: &Topology) -> Result<()> {
        let caps = topology.caps.iter().filter_map(|((from, to), cap)| {
            Some(CapEntry {
                from: topology.region_name(*from)?,
                to: topology.region_name(*to)?,
                mbit: cap.mbit(),
            })
        });
        let mut caps: Vec<_> = caps.collect();
        caps.sort_by_key(|cap| (cap.from, cap.to));

        if self.json {
            writeln!(out, "{}", json!({ "caps": caps }))?;
        } else if caps.is_empty() {
            writeln!(out, "no link has a cap")?;
        } else {
            let rows = caps
                .iter()
                .map(|cap| vec![cap.from.to_owned(), cap.to.to_owned(), cap.mbit.to_string()]);

            // A cap in the opposite direction must not look like the one that was removed.
            if let Action::Remove(Direction { from, to }) = &self.action {
                writeln!(
                    out,
                    "there is no cap from {from} to {to} now. These caps stay:"
                )?;
            }
            write(out, &["from", "to", ">mbit/s"], rows)?;
        }
        Ok(())
    }
}

impl Direction {
    fn path(&self) -> String {
        let from = segment(self.from.as_bytes());
        let to = segment(self.to.as_bytes());
        format!("/v1/caps/{from}/{to}")
    }
}

fn parse_cap(text: &str) -> Result<Cap, String> {
    let mbit = text
        .parse()
        .map_err(|_error| "write megabits per second without a unit, such as 50 or 0.5. `sterna cap remove` lifts a cap")?;
    Cap::from_mbit(mbit)
}
