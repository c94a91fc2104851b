//! Topology files for tests, with free ports of this machine.

use std::fmt::Write as _;
use std::net::{TcpListener, UdpSocket};
use std::sync::atomic::{AtomicU32, Ordering};

/// The keyspace of all topologies.
pub(crate) const KEYSPACE: &str = "default";

/// Regions compare their data often, so that tests are fast.
const LIMITS: &str = "reconcile_every_ms = 500\n";

static NEXT: AtomicU32 = AtomicU32::new(0);

/// A port that is free for TCP and UDP. The system does not use ports of this range for outgoing connections, so it stays
/// free while a node restarts.
pub(crate) fn free_port() -> u16 {
    let start = std::process::id().wrapping_mul(211);
    loop {
        let step = NEXT.fetch_add(1, Ordering::Relaxed);
        let port = u16::try_from(10_000 + start.wrapping_add(step) % 20_000).unwrap();
        let tcp = TcpListener::bind(("127.0.0.1", port));
        if tcp.is_ok() && UdpSocket::bind(("127.0.0.1", port)).is_ok() {
            return port;
        }
    }
}

/// A topology file. `regions` has the name of each region and its number of nodes, which are named `<region>-1` and so on.
/// `limits` is added to the section `[limits]`, and `more` to the end of the file.
pub(crate) fn topology(
    cluster: &str,
    regions: &[(&str, usize)],
    limits: &str,
    more: &str,
) -> String {
    let mut text =
        format!("cluster = \"{cluster}\"\npartitions = 4\n\n[limits]\n{LIMITS}{limits}\n");
    for (region, nodes) in regions {
        write!(text, "[[region]]\nname = \"{region}\"\n\n").unwrap();
        for number in 1..=*nodes {
            let (http, peer) = (free_port(), free_port());
            write!(
                text,
                "[[region.node]]\nid = \"{region}-{number}\"\nzone = \"{number}\"\n\
                 http = \"127.0.0.1:{http}\"\npeer = \"127.0.0.1:{peer}\"\n\n"
            )
            .unwrap();
        }
    }
    let replication = regions
        .iter()
        .map(|(_, nodes)| *nodes)
        .min()
        .map_or(1, |nodes| if nodes < 3 { 1 } else { 3 });
    write!(
        text,
        "[[keyspace]]\nname = \"{KEYSPACE}\"\nmerge = \"lww\"\nreplication = {replication}\n\n"
    )
    .unwrap();
    for (index, (a, _)) in regions.iter().enumerate() {
        for (b, _) in &regions[index + 1..] {
            write!(
                text,
                "[[link]]\nbetween = [\"{a}\", \"{b}\"]\nrtt_ms = 4\n\n"
            )
            .unwrap();
        }
    }
    text + more
}
