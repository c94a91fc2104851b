//! `sterna cert revoke`, `revoked` and `unrevoke`: the certificates that a running cluster refuses.

use std::collections::BTreeMap;
use std::io::Write;
use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use serde::Deserialize;
use serde_json::json;
use sterna_client::Client;
use sterna_client::internal::{JsonReply, segment};
use sterna_command::options::NodeArgs;
use sterna_command::table::write;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result, cluster_version};
use sterna_core::Wall;
use sterna_net::{Subject, read_certificate};
use sterna_placement::{Revocation, RevocationId};
use sterna_wire::Utc;
use sterna_wire::json::Unconfirmed;

use super::unconfirmed::check_confirmed;

const PATH: &str = "/v1/revocations";

/// What to do with revocations.
#[derive(Subcommand, Debug)]
pub(crate) enum RevocationCommand {
    /// Make the cluster refuse a certificate of an administrator or a node
    ///
    /// All regions refuse it within seconds, also on connections that are open. The exit code is 1 if a node that is down or cut off
    /// may still accept it. That node follows when it is back, and you can repeat the command to check.
    #[command(after_help = "Examples:
  sterna cert revoke --name bo              # bo has left
  sterna cert revoke old/us-east-1.pem      # its key has leaked, and the node has a new one")]
    Revoke {
        #[command(flatten)]
        which: Which,
        /// Revoke it even if a node uses it, and so cut that node off
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        node: NodeArgs,
    },
    /// List the revoked certificates
    Revoked {
        #[command(flatten)]
        node: NodeArgs,
    },
    /// Take a revocation back
    Unrevoke {
        #[command(flatten)]
        which: Which,
        #[command(flatten)]
        node: NodeArgs,
    },
}

/// Which certificates are meant.
#[derive(Args, Debug)]
#[group(required = true, multiple = false)]
pub(crate) struct Which {
    /// The .pem file of one certificate. Earlier and later ones of the same holder are not affected
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// All certificates of the administrator with this name, also those that are made later
    #[arg(long, value_name = "NAME", value_parser = RevocationId::of_name)]
    name: Option<RevocationId>,
    /// An id as `sterna cert revoked` shows it
    #[arg(long, value_name = "ID")]
    id: Option<RevocationId>,
}

/// What [`Which`] stands for.
struct Target {
    id: RevocationId,
    holder: String,
    /// The name of the holder, if that is a node.
    node: Option<String>,
}

/// The response to `GET /v1/revocations`.
#[derive(Deserialize)]
struct Listed {
    revocations: BTreeMap<RevocationId, Revocation>,
}

impl RevocationCommand {
    pub(crate) async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        match self {
            Self::Revoke { which, force, node } => {
                let client = node.client()?;
                let target = which.target(&client).await?;

                let body = json!({"id": target.id, "holder": target.holder, "force": force});
                let reply: JsonReply<Unconfirmed> = client.post_json(PATH, &body).await?;
                writeln!(out, "revoked {} ({})", target.id, target.holder)?;

                if matches!(target.id, RevocationId::Name(_)) {
                    writeln!(
                        notes,
                        "note: the cluster does not know which names have certificates, so check the spelling and the case"
                    )?;
                }
                report(reply.body, &target, "accept")
            }
            Self::Revoked { node } => list(&node.client()?, out).await,
            Self::Unrevoke { which, node } => {
                let client = node.client()?;
                let target = which.target(&client).await?;

                let path = format!("{PATH}/{}", segment(target.id.to_string().as_bytes()));
                let reply: JsonReply<Unconfirmed> = client.delete_json(&path).await?;
                writeln!(out, "took back the revocation {}", target.id)?;
                report(reply.body, &target, "refuse")
            }
        }
    }
}

impl Which {
    async fn target(&self, client: &Client) -> Result<Target> {
        if let Some(file) = &self.file {
            return read_target(file, client).await;
        }
        let Some(id) = self.name.clone().or_else(|| self.id.clone()) else {
            return Err(CommandError::usage("name a file, or use --name or --id"));
        };

        let holder = match &id {
            RevocationId::Name(name) => format!("administrator {name}"),
            RevocationId::Key(_) => "unknown holder".to_owned(),
        };
        Ok(Target {
            id,
            holder,
            node: None,
        })
    }
}

async fn read_target(file: &Path, client: &Client) -> Result<Target> {
    let Some((subject, key_hash)) = read_certificate(&read_text(file)?) else {
        return Err(CommandError::usage(format!(
            "{} does not begin with the PEM certificate of an administrator or a node: name their .pem file. A CA is not revoked, but \
             replaced with `sterna cert rotate`",
            file.display()
        )));
    };
    let (cluster, holder, node) = match subject {
        Subject::Admin { cluster, name } => (cluster, format!("administrator {name}"), None),
        Subject::Node(name, _) => (name.cluster, format!("node {}", name.node), Some(name.node)),
    };

    let reached = cluster_version::status(client).await?.cluster;
    if cluster != reached {
        return Err(CommandError::usage(format!(
            "{} is a certificate for cluster `{cluster}`, but the node belongs to `{reached}`: check the file and --endpoint",
            file.display()
        )));
    }
    Ok(Target {
        id: RevocationId::Key(key_hash),
        holder,
        node,
    })
}

/// Fails if nodes may still `verb` the certificate.
fn report(mut unconfirmed: Unconfirmed, target: &Target, verb: &str) -> Result<Exit> {
    // A node need not know about its own certificate, and cannot answer while that is revoked.
    for nodes in unconfirmed
        .regions
        .values_mut()
        .chain([&mut unconfirmed.nodes])
    {
        nodes.retain(|name| Some(name) != target.node.as_ref());
    }
    unconfirmed.regions.retain(|_, nodes| !nodes.is_empty());

    check_confirmed(&unconfirmed, &format!("{verb} the certificate"))?;
    Ok(Exit::Success)
}

async fn list(client: &Client, out: &mut dyn Write) -> Result<Exit> {
    let reply: JsonReply<Listed> = client.get_json(PATH).await?;
    let rows = reply.body.revocations.into_iter().map(|(id, revocation)| {
        let at = Utc(Wall(revocation.at_ms * 1_000));
        vec![
            id.to_string(),
            revocation.holder,
            at.to_string(),
            revocation.by,
        ]
    });

    write(out, &["id", "holder", "revoked", "by"], rows)?;
    Ok(Exit::Success)
}
