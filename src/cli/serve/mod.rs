//! `sterna serve`: runs one node. `sterna dev` starts its nodes with the same code.

mod audit;
mod default_certificate;
mod emulated_links;
pub(super) mod file_limit;
mod hangup;
pub(super) mod nodes;
pub(super) mod renewal;
mod roster;
mod volume;
pub(super) mod web_pages;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use sterna_command::options::duration;
use sterna_command::signals::stop_signal;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Exit, Result};
use sterna_core::NodeId;
use sterna_net::{HttpTls, Identity, small_buffers};
use sterna_placement as placement;
use sterna_placement::membership::Roster;
use sterna_placement::{Revision, Topology};
use sterna_server::api::{AuditLog, Connections};
use sterna_server::http::{AllowedHosts, HttpLimits, Options, Security};
use sterna_server::node::{
    RunningNode, StartMode, complete_joining, has_no_version, mark_replaced, store_revision,
    was_removed, was_replaced,
};
use sterna_storage::{CacheSize, DataDir};

use crate::cli::cert::{bad_certificate, host_of, is_loopback};
use default_certificate::DefaultCertificate;
use file_limit::FileLimit;
use hangup::Hangups;
use nodes::{NodeOptions, await_free_port, emulate_links, lock, read_revision, run, start};
use renewal::{Certificates, follow_certificates};
use web_pages::WebPages;

/// Run one node of a cluster.
///
/// The node needs the topology file, a directory for its data, and its certificate, which `sterna init` or `sterna cert`
/// makes. Stop it with Ctrl-C or SIGTERM. SIGHUP makes it reopen its audit log and read its certificates.
#[derive(Args, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
#[command(after_help = "Example:
  sterna cert init --certs certs --cluster local
  sterna cert node --certs certs --topology regions/local.toml
  sterna serve --topology regions/local.toml --node us-east-1 --data data/us-east-1 --certs certs")]
pub(super) struct ServeArgs {
    /// The topology file
    #[arg(long, value_name = "FILE")]
    topology: PathBuf,
    /// The name of the node in the topology file
    #[arg(long, value_name = "ID")]
    node: String,
    /// The directory for its data
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// The directory with ca.pem, ID.pem and ID.key
    #[arg(long, value_name = "DIR")]
    certs: PathBuf,
    /// Memory for caching data, in MiB; at least 64. The node needs more beside it: see docs/sizing.md
    #[arg(long, default_value_t = CacheSize::DEFAULT, value_name = "MIB")]
    cache_mib: CacheSize,
    /// A file outside the data directory, in which the node notes the nodes of its cluster. If it loses its data, it then founds no new
    /// cluster, even if all other nodes are empty, too
    #[arg(long, value_name = "FILE", env = "STERNA_ROSTER")]
    roster: Option<PathBuf>,
    /// It has no effect. A node may be rolled back to a release that needs it, as long as cluster version 11 is supported
    #[arg(long = "founded", hide = true)]
    _founded: bool,
    /// Go on without data that is damaged or lost, even if no other node has a copy. What only this node had is lost.
    /// An empty node does not wait for the others, so the first region of a new cluster can begin alone. Use it for one start only
    #[arg(long, group = "mode")]
    start_empty: bool,
    /// Continue after a region has lost a majority of its disks for good. Give this flag to all nodes that still have
    /// their data. The last writes may be lost
    #[arg(long, group = "mode")]
    recover_without_quorum: bool,
    /// Start a node that was removed from the cluster, was replaced, or stays apart, to export what only it has. It refuses writes
    #[arg(long, group = "mode")]
    export_only: bool,
    /// Use TLS and access control for clients, even if the node listens only on this machine
    #[arg(long, conflicts_with = "insecure")]
    secure: bool,
    /// Let everybody who reaches the node read, write and delete everything, without encryption
    #[arg(long)]
    insecure: bool,
    /// With http.pem: the certificate for HTTPS clients that send no server name [default: node]
    #[arg(long, value_name = "WHICH")]
    default_certificate: Option<DefaultCertificate>,
    #[command(flatten)]
    web_pages: WebPages,
    /// Close client connections that are idle for this long. Load balancers must close theirs earlier
    #[arg(long, default_value = "11m", value_parser = duration, value_name = "TIME")]
    idle_timeout: Duration,
    /// Let PING, GET / and /servingz also fail while the region refuses writes for lack of disk space, or is still far behind after an
    /// absence. Use it only if clients can fail over to another region: with a single one, they could no longer read or delete
    #[arg(long, env = "STERNA_STRICT_HEALTH", value_parser = clap::builder::FalseyValueParser::new())]
    strict_health: bool,
    /// Serve /metrics and /v1/status without a token
    #[arg(long)]
    open_metrics: bool,
    /// Log rejected requests and those of administrators in this file
    #[arg(long, value_name = "FILE")]
    audit_log: Option<PathBuf>,
    /// Log all requests in the audit log
    #[arg(long, requires = "audit_log")]
    audit_all: bool,
    /// Delay what this node sends to other regions, by the links in the topology file. `sterna link` changes them
    #[arg(long)]
    emulate_links: bool,
    /// Seed for the random packet loss of emulated links
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

impl ServeArgs {
    /// Whether clients need TLS and a token. By default they do if other machines can reach the node.
    fn is_secure(&self, node: &placement::NodeDescriptor) -> bool {
        let addresses = [
            Some(node.http_listen()),
            node.redis_listen(),
            node.redis_cluster_listen(),
        ];
        let is_local = addresses
            .into_iter()
            .flatten()
            .map(host_of)
            .all(is_loopback);
        self.secure || (!is_local && !self.insecure)
    }

    fn security(&self, tls: Option<Arc<HttpTls>>) -> Result<Option<Security>> {
        if tls.is_none() && self.audit_log.is_none() {
            return Ok(None);
        }
        let audit = self.audit_log.as_ref().map(|path| {
            AuditLog::open(path, self.audit_all).map_err(CommandError::file("open", path))
        });
        Ok(Some(Security {
            is_controlled: tls.is_some(),
            tls,
            has_open_metrics: self.open_metrics,
            audit: audit.transpose()?,
        }))
    }

    fn mode(&self) -> StartMode {
        if self.start_empty {
            StartMode::MayStartEmpty
        } else if self.recover_without_quorum {
            StartMode::WithoutQuorum
        } else if self.export_only {
            StartMode::ExportOnly
        } else {
            StartMode::Normal
        }
    }

    /// Whom the node waits for if it has no data.
    fn roster(&self, file: &Topology) -> Result<Roster> {
        // The node overwrites the file later, so it is checked in any case.
        let noted = self.roster.as_deref().map(roster::read).transpose()?;
        if self.start_empty {
            return Ok(Roster::default());
        }

        Ok(Roster::new(file, noted.unwrap_or_default()))
    }

    fn after_removal(&self) -> String {
        format!(
            "to add it again, start it with an empty data directory. To export the data in {}, add --export-only",
            self.data.display()
        )
    }

    /// `successor` describes the machine that runs the node now.
    fn replaced_by(&self, successor: &str) -> CommandError {
        CommandError::Removed(format!(
            "{successor} has replaced this one as node {}, so the data in {} is outdated: disable Sterna here. To export that data, add \
             --export-only. To move the node back here, stop the other machine, and start this one with an empty data directory",
            self.node,
            self.data.display()
        ))
    }

    pub(super) async fn run(&self, out: &mut dyn Write) -> Result<Exit> {
        // Opening the store may take long, and a signal meanwhile must not end the node.
        Hangups::listen()?;

        let data = lock(&self.data)?.pinned();
        let mut stop = pin!(stop_signal()?);
        while let Ending::Restart(why) = self.run_node(data.clone(), stop.as_mut(), out).await? {
            writeln!(out, "{why}")?;
        }

        writeln!(out, "stopped")?;
        Ok(Exit::Success)
    }

    async fn run_node(
        &self,
        data: DataDir,
        mut stop: Pin<&mut impl Future<Output = ()>>,
        out: &mut dyn Write,
    ) -> Result<Ending> {
        if was_removed(&self.data) && !self.export_only {
            return Err(CommandError::Removed(format!(
                "node {} was removed from the cluster: {}",
                self.node,
                self.after_removal()
            )));
        }
        if was_replaced(&self.data) && !self.export_only {
            return Err(self.replaced_by("another machine"));
        }
        complete_joining(&self.data).map_err(CommandError::file("open", &self.data))?;
        let text = read_text(&self.topology)?;
        let (file, revision) = open_revision(&self.topology, &text, &self.data, out)?;
        let mut topology = if self.export_only {
            revision.topology_for_export()?
        } else {
            revision.topology()?
        };
        topology.take_addresses(NodeId::of(&self.node), &file);
        let topology = Arc::new(topology);
        let region = topology
            .node_named(&self.node)
            .and_then(|node| Some((topology.region_of(node.id)?, node)));
        let Some((region, node)) = region else {
            let known: Vec<&str> = topology.nodes().map(|node| node.name.as_str()).collect();
            return Err(CommandError::usage(format!(
                "{} has no node `{}`: it has {}",
                self.topology.display(),
                self.node,
                known.join(", ")
            )));
        };
        let wan = self
            .emulate_links
            .then(|| emulate_links(&topology, self.seed));
        let identity = Identity::load(&self.certs, &self.node).map_err(bad_certificate)?;
        let fingerprint = identity.fingerprint();
        let tls = (self.is_secure(node).then(|| HttpTls::new(&identity)))
            .transpose()
            .map_err(|error| {
                CommandError::usage(sterna_net::NetworkError::from(error).to_string())
            })?
            .map(Arc::new);
        let files = FileLimit::reserve(1)?;
        writeln!(out, "{files}")?;
        let security = self.security(tls.clone())?;
        let audit_log = security.as_ref().and_then(|it| it.audit.clone());
        let (audit_hangups, renewal_hangups) = (Hangups::listen()?, Hangups::listen()?);
        let options = NodeOptions {
            topology: &topology,
            revision: &revision,
            file: &file,
            port_offset: 0,
            data: data.clone(),
            cache: self.cache_mib,
            mode: self.mode(),
            roster: self.roster(&file)?,
            identity,
            server: Options {
                security,
                limits: HttpLimits {
                    idle_max: self.idle_timeout,
                    ..HttpLimits::default()
                },
                sni: self.default_certificate.map(Into::into),
                connections: Connections::new(files.connections()),
                allowed_hosts: AllowedHosts {
                    serves_any: self.insecure,
                    ..self.web_pages.hosts()
                },
                ..Options::default()
            },
            wan: wan.as_ref(),
        };
        let running = tokio::select! {
            running = start(region, node, options) => running?,
            () = &mut stop => return Ok(Ending::Stop),
        };
        let handle = running.handle();
        handle.set_strict_health(self.strict_health);
        handle.set_warning("UDP buffers", small_buffers());
        let certificates = Certificates {
            dir: self.certs.clone(),
            node: self.node.clone(),
            fingerprint,
            tls: tls.clone(),
            hangups: renewal_hangups,
        };
        let renewal = follow_certificates(handle.clone(), certificates, running.tasks().stopping());
        running.tasks().spawn(renewal);
        if let Some(log) = audit_log {
            let stopping = running.tasks().stopping();
            let watching = audit::watch(handle.clone(), log, audit_hangups, stopping);
            running.tasks().spawn(watching);
        }
        if let Some(path) = self.roster.clone()
            && !self.export_only
        {
            let kept = roster::keep(handle.clone(), path);
            let stopping = running.tasks().stopping();
            running.tasks().spawn(async move {
                stopping.run_until_cancelled(kept).await;
            });
        }

        let mut ending = Ending::Stop;
        let stop = async {
            tokio::select! {
                () = stop => {}
                () = handle.removed() => {}
                () = handle.replaced() => {}
                () = volume::replaced(&data, &self.data) => {}
                () = handle.restart_needed() => {
                    ending = Ending::Restart("the node has found its cluster, and starts again with the cluster's topology");
                }
                () = handle.refuted() => {
                    ending = Ending::Restart("the node runs on an old copy of its data, and starts again as a new member");
                }
            }
        };
        let greeting = match tls {
            Some(_) => format!(
                "{} serves https://{}. Clients need a token, or a certificate of an administrator: see `sterna token --help`",
                self.node, node.http
            ),
            None if self.insecure => format!(
                "{} serves http://{}. Everybody who reaches it can read, write and delete everything",
                self.node, node.http
            ),
            None => format!("{} serves http://{}", self.node, node.http),
        };
        let view = async |_: &mut dyn Write, _: &mut Vec<RunningNode>| std::future::pending().await;
        run(out, vec![running], &greeting, stop, view).await?;
        volume::check(&data, &self.data)?;
        if let Some(address) = handle.successor() {
            if let Err(error) = mark_replaced(&self.data) {
                // The exit code matters more. At its next start, the other nodes refuse this machine again.
                tracing::error!(%error, "cannot note that this machine was replaced");
            }
            return Err(self.replaced_by(&format!("the machine at {address}")));
        }
        if handle.is_removed() {
            writeln!(out, "this node was removed from the cluster")?;
            writeln!(out, "{}", self.after_removal())?;
        }

        if ending != Ending::Stop {
            // The handle keeps the network, and with it the port.
            drop(handle);
            await_free_port(node.peer_listen()).await;
        }
        Ok(ending)
    }
}

/// Why a node has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ending {
    Stop,
    /// It must start again, for this reason.
    Restart(&'static str),
}

/// Reads the topology file, and the topology with which the node starts: the newest that it has seen, or else that of the file.
fn open_revision(
    file: &Path,
    text: &str,
    data: &Path,
    out: &mut dyn Write,
) -> Result<(Arc<Topology>, Revision)> {
    let first = Revision::first(&file.display().to_string(), text)?;
    let topology = Arc::new(first.topology()?);
    let revision = match read_revision(data)? {
        // Peers know this node, and perhaps others, by the addresses in the original file.
        Some(stored) if stored.has_same_topology(&topology) => stored,
        // The node stores the topology when it has learned the cluster version.
        None if has_no_version(data) => {
            let first = first.for_empty_node(&topology);
            return Ok((topology, first));
        }
        stored => first.or_stored(stored)?,
    };

    if revision.epoch == 0 {
        for option in topology.options_beyond(revision.cluster_version) {
            writeln!(
                out,
                "nodes of the previous release cannot read `{option}`, so it has no effect yet: apply {} after `sterna upgrade finish`",
                file.display()
            )?;
        }
        store_revision(data, &revision).map_err(CommandError::file("write to", data))?;
    } else if !revision.has_same_topology(&topology) {
        writeln!(
            out,
            "the cluster has another topology than {}: using that of the cluster (change {}). See `sterna topology --help`",
            file.display(),
            revision.epoch
        )?;
    }
    Ok((topology, revision))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: ServeArgs,
    }

    #[test]
    fn any_port_for_clients_that_others_can_reach_needs_tls() {
        let line = "serve --topology t --node n --data d --certs c";
        let args = Line::parse_from(line.split(' ')).args;
        let is_secure = |text: &str| {
            let topology = Topology::parse("f", text).unwrap();
            args.is_secure(topology.nodes().next().unwrap())
        };
        let local = include_str!("../../../regions/single.toml");
        assert!(!is_secure(local));
        for name in ["http", "redis", "redis_cluster"] {
            let start = format!("\n{name} = \"");
            let listens = format!("\n{name}_listen = \"0.0.0.0:7000\"{start}");
            assert!(is_secure(&local.replace(&start, &listens)), "{name}");
            let moved = local.replace(&format!("{start}127.0.0.1"), &format!("{start}db.example"));
            assert!(is_secure(&moved), "{name}");
        }
    }
}
