//! Draws conclusions from the probe of another node.

use sterna_core::Duration;
use sterna_net::{ClockOffset, PathQuality, PeerInfo, Probe, Reply, Tcp};

use super::finding::{Finding, Severity};

/// Tunnels and clouds pass packets of at least this size.
const PACKET_USUAL: usize = 1400;
/// More than one ping of twenty.
const LOSS_HIGH_PERCENT: usize = 10;

/// What this node has received from a peer at its own port.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum InboundTraffic {
    Nothing,
    /// Packets, but no sign that the peer gets the replies.
    Packets,
    Connection,
}

/// All that is known of another node.
#[derive(Debug)]
pub(super) struct Diagnosis<'a> {
    pub(super) local: &'a str,
    pub(super) peer: &'a PeerInfo,
    pub(super) probe: &'a Probe,
    pub(super) traffic: InboundTraffic,
    /// The doctor has the node's port, so it sees other doctors connect.
    pub(super) is_standing_in: bool,
    /// The local node has met another cluster, which is a finding of its own.
    pub(super) is_split: bool,
    /// A third node that is connected to the peer.
    pub(super) third_node: Option<&'a str>,
    pub(super) max_offset: Duration,
}

impl Diagnosis<'_> {
    pub(super) fn findings(&self) -> Vec<Finding> {
        let (local, name) = (self.local, &self.peer.name);
        let (severity, text) = match &self.probe.reply {
            Reply::Status(status, offset) => {
                let who = if status.is_node {
                    "runs"
                } else {
                    "its doctor answers"
                };
                let summary = format!("{who}, clock {:+.0} ms", offset.estimate_s * 1e3);
                let mut findings = self.reached(&summary);
                findings.extend(self.clock(*offset));
                if let Some(split) = &status.split
                    && !self.is_split
                {
                    findings.push(Severity::Warning.of(name, format!("it says: {split}")));
                }
                if self.is_standing_in
                    && !status.is_node
                    && self.traffic != InboundTraffic::Connection
                {
                    let text = format!(
                        "it has not connected to {local}: see what its doctor says. One direction is enough"
                    );
                    findings.push(Severity::Warning.of(name, text));
                }
                return findings;
            }
            Reply::NotListed if self.is_split => {
                return self.reached(&format!("answers, and its topology does not have {local}"));
            }
            Reply::NotListed => {
                let mut findings = self.reached("answers");
                let text = format!(
                    "its topology does not have {local}: add new nodes to a running cluster with `sterna topology apply`. Before \
                     the first start, give all nodes the same file. If the two have worked together before, {name} has lost its data or \
                     has that of another cluster: see docs/recovery.md"
                );
                findings.push(Severity::Warning.of(name, text));
                return findings;
            }
            Reply::Refuses(why) => (
                Severity::Fault,
                format!("it refuses {local}, of which it says: {why}"),
            ),
            Reply::Refused(why) => (Severity::Fault, format!("{local} refuses it: {why}")),
            Reply::NoAddress(why) => (
                Severity::Fault,
                format!(
                    "{why}; check its `peer` or `region_peer` in the topology, and the name service"
                ),
            ),
            Reply::Silence => self.silence(),
        };
        vec![severity.of(name, text)]
    }

    fn address(&self) -> String {
        self.peer.addresses.join(" or ")
    }

    fn reached(&self, summary: &str) -> Vec<Finding> {
        let (local, name, address) = (self.local, &self.peer.name, self.address());
        let mut summary = summary.to_owned();
        let mut warnings = Vec::new();
        if let Some(PathQuality {
            rtt,
            loss_percent,
            packet_max,
        }) = self.probe.path
        {
            let rtt_ms = rtt.as_secs_f64() * 1e3;
            summary += &format!(", round trip {rtt_ms:.1} ms, packets of {packet_max} bytes pass");
            if packet_max < PACKET_USUAL {
                warnings.push(format!(
                    "packets above {packet_max} bytes are lost on the way to it. Nodes adapt, but TCP may hang: check the MTU of \
                     tunnels and interfaces on this path"
                ));
            }
            if loss_percent >= LOSS_HIGH_PERCENT {
                warnings.push(format!(
                    "{loss_percent} % of the packets are lost, which slows replication: look for a full link, or a firewall \
                     that limits UDP"
                ));
            }
        } else {
            warnings.push(format!(
                "the path cannot be measured: let UDP pass from all ports of {local} to {address}"
            ));
        }
        if !self.peer.is_remote && self.probe.tcp != Tcp::Open {
            warnings.push(format!(
                "TCP to {address} is blocked, so {local} notices later when that process dies: open this port for TCP within \
                 the region"
            ));
        }
        let mut findings = vec![Severity::Ok.of(name, summary)];
        findings.extend((warnings.into_iter()).map(|text| Severity::Warning.of(name, text)));
        findings
    }

    fn clock(&self, offset: ClockOffset) -> Option<Finding> {
        let at_least_s = offset.estimate_s.abs() - offset.error_s;
        let severity = match at_least_s / self.max_offset.as_secs_f64() {
            1.0.. => Severity::Fault,
            0.5.. => Severity::Warning,
            _ => return None,
        };
        let text = format!(
            "its clock is {:.0} ms {} that of {}, and {} ms are allowed: synchronise both, for example with chrony",
            offset.estimate_s.abs() * 1e3,
            if offset.estimate_s > 0.0 {
                "ahead of"
            } else {
                "behind"
            },
            self.local,
            self.max_offset.as_millis()
        );
        Some(severity.of(&self.peer.name, text))
    }

    fn silence(&self) -> (Severity, String) {
        let (local, name, address) = (self.local, &self.peer.name, self.address());
        let open =
            format!("open {address} for UDP from {local}, and let packets of 1280 bytes pass");
        let start = "start the node there, or `sterna doctor` at the same time as here";
        let text = match (self.traffic, self.third_node, self.probe.tcp) {
            (InboundTraffic::Connection, ..) => {
                let text = format!(
                    "it can connect to {local}, but not the other way round. That is enough, but nodes reconnect sooner if you {open}"
                );
                return (Severity::Warning, text);
            }
            (InboundTraffic::Packets, ..) => format!(
                "UDP is blocked in one direction: its packets arrive here, but those from {local} to {name} are lost; {open}"
            ),
            (InboundTraffic::Nothing, Some(third_node), _) => format!(
                "it runs, as {third_node} is connected to it, but no UDP from it arrives here: open the `peer` ports of {local} and \
                 {name} for UDP, in both directions"
            ),
            (InboundTraffic::Nothing, None, Tcp::Open) => format!(
                "it answers over TCP, but no UDP from it arrives here: open the `peer` ports of {local} and {name} for UDP, in \
                 both directions"
            ),
            (InboundTraffic::Nothing, None, Tcp::Refused) => {
                format!("nothing listens on {address}, or a firewall rejects {local}: {start}")
            }
            (InboundTraffic::Nothing, None, Tcp::Silent) => {
                format!("no answer from {address}: {start}. If one of them runs, {open}")
            }
        };
        (Severity::Fault, text)
    }
}

#[cfg(test)]
mod tests {
    use sterna_net::PeerStatus;

    use super::*;

    fn report(reply: Reply, tcp: Tcp, traffic: InboundTraffic, packet_max: usize) -> String {
        let diagnosis = Diagnosis {
            local: "a",
            peer: &PeerInfo {
                name: "b".to_owned(),
                region: "eu".to_owned(),
                addresses: vec!["b:7151".to_owned()],
                is_remote: false,
                is_compressed: false,
            },
            probe: &Probe {
                addresses: Vec::new(),
                reply,
                path: Some(PathQuality {
                    rtt: Duration::from_millis(1),
                    loss_percent: 0,
                    packet_max,
                }),
                tcp,
            },
            traffic,
            is_standing_in: true,
            is_split: false,
            third_node: None,
            max_offset: Duration::from_millis(500),
        };
        let findings = diagnosis.findings();
        let last = findings.last().unwrap().to_string();
        last.split_whitespace().collect::<Vec<_>>().join(" ")
    }

    fn clock(estimate_s: f64, error_s: f64) -> Reply {
        Reply::Status(
            PeerStatus::default(),
            ClockOffset {
                estimate_s,
                error_s,
            },
        )
    }

    #[test]
    fn a_clock_is_blamed_only_beyond_the_error_of_the_measurement() {
        for (reply, wanted) in [
            (clock(0.6, 0.4), "ok b"),
            (clock(0.4, 0.1), "WARNING b its clock is 400 ms ahead of"),
            (clock(-0.7, 0.1), "FAULT b its clock is 700 ms behind"),
        ] {
            let found = report(reply, Tcp::Open, InboundTraffic::Connection, 1500);
            assert!(found.starts_with(wanted), "{found}");
        }
    }

    #[test]
    fn faults_of_the_path_are_told_apart() {
        let silent = |tcp, traffic| report(Reply::Silence, tcp, traffic, 1500);
        let reached = |tcp, bytes| report(clock(0.0, 0.0), tcp, InboundTraffic::Connection, bytes);
        for (found, wanted) in [
            (
                silent(Tcp::Silent, InboundTraffic::Nothing),
                "FAULT b no answer",
            ),
            (
                silent(Tcp::Refused, InboundTraffic::Nothing),
                "FAULT b nothing listens",
            ),
            (
                silent(Tcp::Open, InboundTraffic::Nothing),
                "FAULT b it answers over TCP",
            ),
            (
                silent(Tcp::Open, InboundTraffic::Packets),
                "FAULT b UDP is blocked in one",
            ),
            (
                silent(Tcp::Silent, InboundTraffic::Connection),
                "WARNING b it can connect",
            ),
            (reached(Tcp::Silent, 1500), "WARNING b TCP to b:7151"),
            (reached(Tcp::Open, 1300), "WARNING b packets above 1300"),
        ] {
            assert!(found.starts_with(wanted), "{found}");
        }
    }
}
