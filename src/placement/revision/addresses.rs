//! The addresses of nodes. Each node decides its own, because only it knows where it listens. The topology tells the other nodes.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{NodeId, RegionId};
use xxhash_rust::xxh3::xxh3_64;

use crate::file::raw::RawTopology;
use crate::{NodeDescriptor, Topology, TopologyError};

/// Where others reach a node: the addresses for HTTP and for other nodes.
pub(crate) type Addresses = (String, String);

impl Topology {
    pub(crate) fn addresses(&self, node: NodeId) -> Option<Addresses> {
        let node = self.node(node)?;
        Some((node.http.clone(), node.peer.clone()))
    }

    /// The addresses at which a node of the region `from` dials `node`: that of this topology, and that of its file if they differ.
    ///
    /// `peer` is no fallback for `region_peer`: a connection would keep that detour for as long as it lasts.
    pub fn peer_addresses(&self, node: NodeId, from: Option<RegionId>, file: &Self) -> Vec<String> {
        let is_local = self.region_of(node).map(|region| region.id) == from;
        let listed = self.node(node).into_iter().chain(file.node(node));
        let mut addresses: Vec<String> = listed
            .map(|node| match &node.region_peer {
                Some(address) if is_local => address.clone(),
                Some(_) | None => node.peer.clone(),
            })
            .collect();
        addresses.dedup();
        addresses
    }

    /// A hash of everything but the addresses of nodes. Another release may compute another one, which can only delay a change.
    pub(crate) fn hash_without_addresses(&self) -> u64 {
        let mut rest = self.clone();
        for node in rest.regions.iter_mut().flat_map(|it| &mut it.nodes) {
            (node.http, node.peer) = Default::default();
            (
                node.region_peer,
                node.redis,
                node.redis_cluster,
                node.listen,
            ) = Default::default();
        }
        xxh3_64(format!("{rest:?}").as_bytes())
    }

    /// Whether a node has other addresses in another topology.
    pub fn has_moved(&self, node: NodeId, other: &Self) -> bool {
        let (here, there) = (self.addresses(node), other.addresses(node));
        here.is_some() && there.is_some() && here != there
    }

    /// Whether another topology is the same, except for the addresses of nodes.
    pub fn is_same(&self, other: &Self) -> bool {
        // One of them may have the defaults of an earlier cluster version.
        let mut other = other.upgraded();
        for node in self.nodes() {
            other.take_addresses(node.id, self);
        }
        self.upgraded() == other
    }

    /// `node`, which has moved to its addresses in `file`, and transitively all nodes that it displaces: they must have moved, too.
    pub(crate) fn moved_with(&self, node: NodeId, file: &Self) -> BTreeSet<NodeId> {
        let mut moved = BTreeSet::from([node]);
        loop {
            let owners = moved.iter().filter_map(|id| file.node(*id));
            let taken: Vec<&String> = owners.flat_map(|node| [&node.http, &node.peer]).collect();
            let is_displaced = |known: &&NodeDescriptor| {
                taken.contains(&&known.http) || taken.contains(&&known.peer)
            };
            let displaced = self.nodes().filter(is_displaced).map(|known| known.id);
            let before = moved.len();
            moved.extend(displaced.collect::<Vec<_>>());
            if moved.len() == before {
                return moved;
            }
        }
    }

    /// Takes the addresses of a node from the topology file with which it was started, if it is there.
    pub fn take_addresses(&mut self, node: NodeId, file: &Self) {
        let nodes = self.regions.iter_mut().flat_map(|region| &mut region.nodes);
        for known in nodes.filter(|known| known.id == node) {
            if let Some(listed) = file.node(node) {
                known.http.clone_from(&listed.http);
                known.peer.clone_from(&listed.peer);
                known.region_peer.clone_from(&listed.region_peer);
                known.redis.clone_from(&listed.redis);
                known.redis_cluster.clone_from(&listed.redis_cluster);
                known.listen.clone_from(&listed.listen);
            }
        }
    }
}

/// Replaces the addresses of nodes in the text of a topology file by those in `other`. The rest of the text stays as it is.
pub(crate) fn move_nodes(
    text: &str,
    other: &Topology,
    is_moved: impl Fn(NodeId) -> bool,
) -> Result<String, TopologyError> {
    let Ok(raw) = toml::from_str::<RawTopology>(text) else {
        return Ok(text.to_owned());
    };
    let mut replaced = BTreeMap::new();
    for node in raw.region.iter().flat_map(|region| &region.get_ref().node) {
        let id = NodeId::of(node.id.get_ref());
        if let Some((http, peer)) = other.addresses(id).filter(|_| is_moved(id)) {
            replaced.insert(node.http.span().start, (node.http.span(), http));
            replaced.insert(node.peer.span().start, (node.peer.span(), peer));
        }
    }
    let mut text = text.to_owned();
    for (span, address) in replaced.into_values().rev() {
        text.replace_range(span, &format!("\"{address}\""));
    }
    Topology::parse("topology", &text).map(|_| text)
}

/// Rewrites a new topology file so that working nodes keep their addresses. Also returns the names of the nodes that this affects.
///
/// # Errors
/// The text has a mistake, or gives the address of such a node to another one.
pub fn keep_addresses(
    file: &str,
    text: &str,
    present: &Topology,
    is_working: impl Fn(NodeId) -> bool,
) -> Result<(String, Vec<String>), TopologyError> {
    let next = Topology::parse(file, text)?;
    let is_kept = |id| is_working(id) && present.has_moved(id, &next);
    let nodes = next.nodes().filter(|node| is_kept(node.id));
    let kept: Vec<String> = nodes.map(|node| node.name.clone()).collect();
    if kept.is_empty() {
        return Ok((text.to_owned(), kept));
    }
    Ok((move_nodes(text, present, is_kept)?, kept))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Revision;
    use crate::tests::{GOOD, change};

    fn with_region_peer(text: &str, node: &str) -> String {
        let id = format!("id = \"{node}\"\n");
        text.replace(
            &id,
            &format!("{id}region_peer = \"localhost:1\"\npeer_listen = \"[::]:1\"\n"),
        )
    }

    #[test]
    fn region_peer_counts_only_within_its_region() {
        let text = with_region_peer(&with_region_peer(GOOD, "us-1"), "eu-1");
        let [with, without] = [&text, GOOD].map(|text| Topology::parse("f", text).unwrap());
        let dialed =
            |from, file| with.peer_addresses(NodeId::of("us-1"), Some(RegionId::of(from)), file);
        assert_eq!(dialed("us", &with), ["localhost:1"]);
        assert_eq!(dialed("eu", &with), ["127.0.0.1:7151"]);
        // So an applied typo cuts no node off.
        assert_eq!(dialed("us", &without), ["localhost:1", "127.0.0.1:7151"]);
        let twice = Topology::parse("f", &with_region_peer(&text, "us-2")).unwrap_err();
        assert!(twice.message.contains("already used"), "{twice}");
    }

    #[test]
    fn a_new_region_peer_is_a_change() {
        let first = Revision::first("f", GOOD).unwrap();
        let changed = change(&first, &with_region_peer(GOOD, "us-1")).unwrap();
        assert_eq!(
            changed.history[0].changes,
            ["change node us-1: region_peer none -> localhost:1"]
        );
    }

    #[test]
    fn only_the_addresses_of_nodes_that_work_are_kept() {
        let present = Topology::parse("f", GOOD).unwrap();
        let nodes: Vec<NodeId> = present.nodes().map(|node| node.id).collect();
        let mut next = present.clone();
        next.move_ports(1);
        // With a comment, a byte order mark and CRLF line endings.
        let old = GOOD.replace("[limits]\n", "[limits] # \u{fc}\n");
        let old = format!("\u{feff}{old}").replace('\n', "\r\n");
        let moved = move_nodes(&old, &next, |_| true).unwrap();
        assert!(moved.contains("[limits] # \u{fc}\r\n"), "{moved}");
        let (text, kept) = keep_addresses("f", &moved, &present, |id| id == nodes[0]).unwrap();
        assert_eq!(kept, [present.nodes().next().unwrap().name.clone()]);
        let found = Topology::parse("f", &text).unwrap();
        assert!(!present.has_moved(nodes[0], &found));
        assert!(nodes[1..].iter().all(|id| !next.has_moved(*id, &found)));
        let (text, kept) = keep_addresses("f", &moved, &present, |_| true).unwrap();
        assert_eq!(kept.len(), nodes.len());
        assert_eq!(
            Topology::parse("f", &text).unwrap().regions,
            present.regions
        );
    }
}
