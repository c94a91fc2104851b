//! `sterna link`: changes the emulated links of a development cluster.

use std::collections::BTreeSet;
use std::io::Write;

use clap::{Args, Subcommand};
use serde_json::{Value, json};
use sterna_client::Client;
use sterna_client::internal::{JsonReply, segment};
use sterna_command::options::NodeArgs;
use sterna_command::table::{or_dash, write};
use sterna_command::{CommandError, Exit, Result};
use sterna_placement::units;
use sterna_wire::json::{LinkChange, LinkState};

/// Cut, heal and shape the links between the regions of a development cluster.
///
/// With `sterna serve --emulate-links`, it changes only the links of the node that is asked: repeat it at each node.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna link show
  sterna link cut us-east eu-west          one link
  sterna link cut us-east                  all links of a region
  sterna link cut us-east eu-west ap-northeast   all links among three regions
  sterna link heal                         all links
  sterna link set us-east eu-west --rtt 150 --loss 0.01")]
pub(crate) struct LinkArgs {
    #[command(flatten)]
    node: NodeArgs,
    /// Print JSON
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    action: Action,
}

/// Every action also prints all links.
#[derive(Subcommand, Clone, Debug)]
enum Action {
    /// Stop all traffic
    Cut {
        /// One region: all its links. Several regions: the links among them
        #[arg(required = true)]
        regions: Vec<String>,
    },
    /// Let traffic pass again; on all links if no region is given
    Heal {
        /// One region: all its links. Several regions: the links among them
        regions: Vec<String>,
    },
    /// Change delay, loss or bandwidth
    Set {
        /// One region: all its links. Several regions: the links among them
        #[arg(required = true)]
        regions: Vec<String>,
        /// Round-trip time in milliseconds
        #[arg(long, value_parser = units::milliseconds, value_name = "MS")]
        rtt: Option<f64>,
        /// Jitter in milliseconds
        #[arg(long, value_parser = units::milliseconds, value_name = "MS")]
        jitter: Option<f64>,
        /// Probability that a packet is lost, 0 to 1
        #[arg(long, value_name = "P")]
        loss: Option<f64>,
        /// Bandwidth in megabits per second
        #[arg(long, value_name = "MBIT")]
        bandwidth: Option<f64>,
    },
    /// Show the links
    Show,
}

impl LinkArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        let client = self.node.client()?;
        let links = links(&client).await?;
        if let Some((regions, change)) = self.action.change()? {
            for (a, b) in pairs(regions, &links)? {
                let (a, b) = (segment(a.as_bytes()), segment(b.as_bytes()));
                let path = format!("/v1/dev/links/{a}/{b}");
                let _changed: JsonReply<Value> = client.post_json(&path, &json!(change)).await?;
            }
        }
        self.print(out, self::links(&client).await?)
    }

    fn print(&self, out: &mut dyn Write, links: Vec<LinkState>) -> Result<Exit> {
        if self.json {
            writeln!(out, "{}", json!({ "links": links }))?;
            return Ok(Exit::Success);
        }
        let headers = [
            "a",
            "b",
            ">rtt ms",
            ">jitter ms",
            ">loss",
            ">mbit/s",
            "state",
        ];
        let rows = links.into_iter().map(|link| {
            vec![
                link.a,
                link.b,
                link.rtt_ms.to_string(),
                link.jitter_ms.to_string(),
                link.loss.to_string(),
                or_dash(link.bandwidth_mbit),
                if link.cut { "CUT" } else { "up" }.to_owned(),
            ]
        });
        write(out, &headers, rows)?;
        Ok(Exit::Success)
    }
}

async fn links(client: &Client) -> Result<Vec<LinkState>> {
    client.links().await?.ok_or_else(|| {
        CommandError::usage(
            "this cluster's links are real: only those of a `sterna dev` cluster can be changed. To limit replication, use `sterna cap`",
        )
    })
}

impl Action {
    /// The regions and the change to send; `None` for `show`.
    fn change(&self) -> Result<Option<(&[String], LinkChange)>> {
        let (regions, change) = match self {
            Self::Show => return Ok(None),
            Self::Cut { regions } | Self::Heal { regions } => {
                let cut = Some(matches!(self, Self::Cut { .. }));
                let change = LinkChange {
                    cut,
                    ..LinkChange::default()
                };
                (regions, change)
            }
            Self::Set {
                regions,
                rtt,
                jitter,
                loss,
                bandwidth,
            } => {
                let change = LinkChange {
                    cut: None,
                    rtt_ms: *rtt,
                    jitter_ms: *jitter,
                    loss: *loss,
                    bandwidth_mbit: bandwidth.map(Some),
                };
                (regions, change)
            }
        };
        if change == LinkChange::default() {
            return Err(CommandError::usage(
                "say what to set: --rtt, --jitter, --loss or --bandwidth",
            ));
        }
        Ok(Some((regions, change)))
    }
}

/// The links to change: all if no region is named, all of one region, or those among several.
fn pairs<'a>(regions: &[String], links: &'a [LinkState]) -> Result<Vec<(&'a str, &'a str)>> {
    let known: BTreeSet<&str> = links.iter().flat_map(|link| [&*link.a, &*link.b]).collect();
    if let Some(name) = regions.iter().find(|name| !known.contains(name.as_str())) {
        let cause = if known.is_empty() {
            "this cluster has no emulated links".to_owned()
        } else {
            let known = Vec::from_iter(known).join(", ");
            format!("`{name}` is not one of the regions with emulated links, which are {known}")
        };

        return Err(CommandError::usage(format!(
            "{cause}. To give a region links, add a [[link]] to the topology file, and apply it"
        )));
    }
    let is_chosen = |link: &&LinkState| {
        let (a, b) = (regions.contains(&link.a), regions.contains(&link.b));
        match regions {
            [] => true,
            [_] => a || b,
            [_, ..] => a && b,
        }
    };
    let ends = |link: &'a LinkState| (link.a.as_str(), link.b.as_str());
    let chosen: Vec<_> = links.iter().filter(is_chosen).map(ends).collect();
    if chosen.is_empty() && !regions.is_empty() {
        return Err(CommandError::usage(
            "there is no link between these regions",
        ));
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, run};

    use super::*;
    use crate::cli::Command;

    /// All links among four regions.
    fn all() -> Vec<LinkState> {
        let link = |(a, b): (&str, &str)| LinkState {
            a: a.to_owned(),
            b: b.to_owned(),
            rtt_ms: 20.0,
            jitter_ms: 0.0,
            loss: 0.0,
            bandwidth_mbit: None,
            cut: false,
        };
        let pairs = ["ab", "ac", "ad", "bc", "bd", "cd"].map(|pair| pair.split_at(1));
        pairs.map(link).into()
    }

    fn chosen(words: &str) -> Result<Vec<String>> {
        let names: Vec<String> = words.split_whitespace().map(str::to_owned).collect();
        let links = all();
        let pairs = pairs(&names, &links)?;
        Ok(pairs.iter().map(|(a, b)| format!("{a}{b}")).collect())
    }

    #[test]
    fn links_are_chosen_by_one_region_by_pair_and_among_several() {
        for (words, wanted) in [
            ("", "ab ac ad bc bd cd"),
            ("c", "ac bc cd"),
            ("b a", "ab"),
            ("a b d", "ab ad bd"),
        ] {
            assert_eq!(chosen(words).unwrap().join(" "), wanted, "{words}");
        }
    }

    #[test]
    fn a_name_that_is_no_region_is_refused_with_those_that_are() {
        let error = chosen("a mars").unwrap_err().to_string();
        assert!(
            error.contains("`mars`") && error.contains("a, b"),
            "{error}"
        );
    }

    #[test]
    fn a_cluster_without_links_says_so() {
        let error = pairs(&["local".to_owned()], &[]).unwrap_err().to_string();
        assert!(error.contains("has no emulated links"), "{error}");
    }

    #[tokio::test]
    async fn a_cluster_with_real_links_says_so() {
        let fake = Fake::start(&[("eu", 1)]).await;
        let error = run::<Command>(&fake, "link show")
            .await
            .unwrap_err()
            .to_string();
        assert!(error.contains("sterna dev"), "{error}");
    }
}
