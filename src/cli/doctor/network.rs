//! Examines the ports of this node, and probes all other nodes at the same time.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};

use futures_util::future::join_all;
use sterna_command::CommandError;
use sterna_core::{Duration, NodeId};
use sterna_net::{Inbound, PeerInfo, Probe, Prober, Reply, bind};
use sterna_placement::NodeDescriptor;
use tokio::time::Instant;

use super::finding::{Finding, Severity};
use super::peers::{Diagnosis, InboundTraffic};
use crate::cli::serve::nodes::resolve;

/// The socket from which the doctor sends.
#[derive(Debug)]
pub(super) struct Port {
    pub(super) socket: UdpSocket,
    /// The node's peer address, if another process has bound it. Otherwise `socket` is bound to it, and the doctor stands in for the node.
    pub(super) taken: Option<SocketAddr>,
}

/// Binds the node's peer port. If that was free, also checks its client ports.
pub(super) fn open_port(node: &NodeDescriptor) -> (Vec<Finding>, Option<Port>) {
    let fault = |address: &str, source| {
        let (node, address) = (node.name.clone(), address.to_owned());
        let error = CommandError::Listen {
            node,
            address,
            source,
        };
        Severity::Fault.of("ports", error.to_string())
    };
    let opened = resolve(node.peer_listen()).and_then(|address| match bind(address) {
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(Port {
            socket: bind(SocketAddr::new(address.ip(), 0))?,
            taken: Some(address),
        }),
        bound => bound.map(|socket| Port {
            socket,
            taken: None,
        }),
    });
    match opened {
        Ok(port) if port.taken.is_some() => (Vec::new(), Some(port)),
        Ok(port) => {
            let addresses = [node.http_listen(), node.peer_listen()].into_iter();
            let redis = node
                .redis_listen()
                .into_iter()
                .chain(node.redis_cluster_listen());
            let mut findings: Vec<Finding> = (addresses.chain(redis))
                .filter_map(|address| Some(fault(address, TcpListener::bind(address).err()?)))
                .collect();
            if findings.is_empty() {
                findings.push(Severity::Ok.of("ports", "free: the node does not run"));
            }
            (findings, Some(port))
        }
        Err(error) => (vec![fault(node.peer_listen(), error)], None),
    }
}

/// Probes the other nodes.
#[derive(Debug)]
pub(super) struct PeerCheck<'a> {
    pub(super) prober: &'a Prober,
    pub(super) local: &'a NodeDescriptor,
    pub(super) peers: &'a BTreeMap<NodeId, PeerInfo>,
    pub(super) is_standing_in: bool,
    pub(super) wait: Duration,
    pub(super) max_offset: Duration,
}

impl PeerCheck<'_> {
    /// Answers the other doctors in place of the node, until they have finished or the time is over.
    pub(super) async fn in_place_of_node(&self) -> io::Result<Vec<Finding>> {
        let deadline = Instant::now() + self.wait;
        let mut inbound = self.prober.inbound();
        let examined = async {
            let probes = self.probe_all(deadline).await;
            let is_needless = |inbound: &Inbound| {
                probes.iter().all(|(node, probe)| match &probe.reply {
                    Reply::Status(status, _) => status.is_node || inbound.probed_by.contains(node),
                    // Wait until the peer's doctor has connected, so that it sees the refusal, too.
                    Reply::Refuses(_) | Reply::Refused(_) => {
                        traffic(inbound, *node, probe) == InboundTraffic::Connection
                    }
                    Reply::NotListed | Reply::NoAddress(_) | Reply::Silence => true,
                })
            };
            _ = tokio::time::timeout_at(deadline, inbound.wait_for(is_needless)).await;
            probes
        };
        let probes = tokio::select! {
            biased;
            Err(error) = self.prober.listen() => return Err(error),
            probes = examined => probes,
        };
        Ok(self.judge(&probes, &inbound.borrow(), None))
    }

    /// Probes the peers while the local node runs at `address`, and asks that node what it has received from them.
    pub(super) async fn beside_node(&self, address: SocketAddr) -> Vec<Finding> {
        let began_at = Instant::now();
        let probes = self.probe_all(began_at + self.wait).await;
        let mut inbound = Inbound::default();
        let mut split = None;
        let mut waiting = Vec::new();
        let local = match self.prober.probe_local(self.local.id, address).await {
            Reply::Status(status, _) if status.is_node => {
                let recent = status.attempts.iter().filter(|(_, age)| *age < began_at.elapsed());
                inbound.sources = recent.map(|(address, _)| *address).collect();
                inbound.probed_by = status.connected.iter().map(|name| NodeId::of(name)).collect();
                split = status.split;
                waiting.extend(status.waiting.map(|why| Severity::Warning.of("cluster", why)));
                Severity::Ok.of("ports", "the node runs")
            }
            Reply::Status(..) => Severity::Warning.of(
                "ports",
                format!("another doctor has {address}: the node can start when that has ended"),
            ),
            Reply::NotListed | Reply::Refuses(_) | Reply::Refused(_) | Reply::NoAddress(_) | Reply::Silence => {
                Severity::Fault.of(
                    "ports",
                    format!(
                        "a process has {address}, but does not answer as this node with these certificates: find it with \
                         `ss -ulpn`, and stop it or choose another port"
                    ),
                )
            }
        };
        [
            vec![local],
            waiting,
            self.judge(&probes, &inbound, split.as_deref()),
        ]
        .concat()
    }

    async fn probe_all(&self, deadline: Instant) -> BTreeMap<NodeId, Probe> {
        let probes = self.peers.iter().map(|(node, peer)| async move {
            (
                *node,
                self.prober.probe(*node, &peer.addresses, deadline).await,
            )
        });
        join_all(probes).await.into_iter().collect()
    }

    /// `split` is the warning of the local node, if it runs and has met another cluster.
    fn judge(
        &self,
        probes: &BTreeMap<NodeId, Probe>,
        inbound: &Inbound,
        split: Option<&str>,
    ) -> Vec<Finding> {
        let mut all: Vec<_> = self.peers.iter().zip(probes.values()).collect();
        all.sort_by_key(|&((_, peer), _)| (peer.is_remote, &peer.name));
        let third_node = |name: &String| {
            let found = all.iter().find(|(_, probe)| {
                matches!(&probe.reply, Reply::Status(status, _) if status.connected.contains(name))
            });
            found.map(|&((_, peer), _)| peer.name.as_str())
        };
        let findings = all.iter().flat_map(|&((node, peer), probe)| {
            let diagnosis = Diagnosis {
                local: &self.local.name,
                peer,
                probe,
                traffic: traffic(inbound, *node, probe),
                is_standing_in: self.is_standing_in,
                is_split: split.is_some(),
                third_node: third_node(&peer.name),
                max_offset: self.max_offset,
            };
            diagnosis.findings()
        });

        let split = split.map(|text| Severity::Fault.of("cluster", text));
        split.into_iter().chain(findings).collect()
    }
}

fn traffic(inbound: &Inbound, node: NodeId, probe: &Probe) -> InboundTraffic {
    let mut addresses = probe.addresses.iter();
    let has_connected = addresses
        .clone()
        .any(|from| inbound.connected.contains(from));
    if has_connected || inbound.probed_by.contains(&node) {
        InboundTraffic::Connection
    } else if addresses.any(|from| inbound.sources.contains(from)) {
        InboundTraffic::Packets
    } else {
        InboundTraffic::Nothing
    }
}

#[cfg(test)]
mod tests {
    use sterna_placement::Topology;

    use super::*;

    #[test]
    fn a_port_for_redis_cluster_that_is_taken_is_a_fault() {
        let topology = Topology::parse("f", include_str!("../../../regions/single.toml")).unwrap();
        let mut node = topology.nodes().next().unwrap().clone();
        let any = "127.0.0.1:0";
        (node.http, node.peer, node.redis) = (any.to_owned(), any.to_owned(), None);
        let other = TcpListener::bind(any).unwrap();
        let taken = other.local_addr().unwrap().to_string();
        node.redis_cluster = Some(taken.clone());
        let findings = format!("{:?}", open_port(&node).0);
        assert!(
            findings.contains("Fault") && findings.contains(&taken),
            "{findings}"
        );
    }
}
