//! The topology file of a seed, and its edits.

use fastrand::Rng;

use super::OUT_AFTER;
use crate::simulation::SECOND;

/// The operator's topology file.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct File {
    /// The first is the home. One that was removed is empty.
    regions: Vec<Vec<NodeEntry>>,
    last_node: u32,
    is_even: bool,
    is_healing: bool,
    has_strong: bool,
    has_second_keyspace: bool,
}

#[derive(Clone)]
struct NodeEntry {
    number: u32,
    zone: u32,
    weight: u32,
}

impl File {
    /// One region has room for dead nodes. The others have three nodes.
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut file = Self {
            regions: Vec::new(),
            last_node: 0,
            is_even: rng.bool(),
            is_healing: true,
            has_strong: rng.u8(..4) == 0,
            has_second_keyspace: false,
        };

        let count = rng.usize(1..=3);
        let large = rng.usize(..count);
        for region in 0..count {
            let nodes = if region == large { rng.u32(4..=7) } else { 3 };
            let zones = rng.choice([1, 3, 3, 3, 4]).unwrap_or(3);
            let entries = (0..nodes).map(|it| file.new_node(it % zones)).collect();
            file.regions.push(entries);
        }
        file
    }

    fn new_node(&mut self, zone: u32) -> NodeEntry {
        self.last_node += 1;
        NodeEntry {
            number: self.last_node,
            zone,
            weight: 1,
        }
    }

    pub(super) fn text(&self) -> String {
        // Without the option, self-healing is off or waits for longer than a night, depending on the cluster version.
        let mut lines = Vec::new();
        lines.extend(
            self.is_healing
                .then(|| format!("out_after_s = {}", OUT_AFTER / SECOND)),
        );
        lines.push(format!(
            "cluster = 'night'\npartitions = 3\neven_placement = {}",
            self.is_even
        ));

        for (region, nodes) in self.regions.iter().enumerate() {
            if nodes.is_empty() {
                continue;
            }

            lines.push(format!("[[region]]\nname = 'r{region}'"));
            for NodeEntry {
                number,
                zone,
                weight,
            } in nodes
            {
                lines.push(format!(
                    "[[region.node]]\nid = 'r{region}-{number}'\nzone = 'z{zone}'\nweight = {weight}\n\
                     http = '10.0.0.{number}:1'\npeer = '10.0.0.{number}:2'"
                ));
            }
        }

        lines.push("[[keyspace]]\nname = 'plain'\nmerge = 'lww'".to_owned());
        lines.push("[[keyspace]]\nname = 'growing'\nmerge = 'lww'\npartitions = 1".to_owned());
        if self.has_strong {
            let regions = Vec::from_iter((0..self.regions.len()).map(|it| format!("r{it}")));
            let replication = if regions.len() == 3 { 1 } else { 3 };
            lines.push(format!(
                "[[keyspace]]\nname = 'strong'\nmerge = 'lww'\nstrong = true\npartitions = 2\nreplication = {replication}\n\
                 regions = {regions:?}"
            ));
        }
        if self.has_second_keyspace {
            lines.push("[[keyspace]]\nname = 'second'\nmerge = 'lww'\npartitions = 1".to_owned());
        }
        lines.join("\n")
    }

    /// The number of a region that the cluster can do without. A strong keyspace needs all.
    pub(super) fn dispensable_region(&self, rng: &mut Rng) -> Option<usize> {
        let count = self.regions.len();
        (count > 1 && !self.has_strong).then(|| rng.usize(..count))
    }

    pub(super) fn remove_region(&mut self, number: usize) {
        if let Some(nodes) = self.regions.get_mut(number) {
            nodes.clear();
        }
    }

    /// Makes a random edit, and says which.
    pub(super) fn edit(&mut self, rng: &mut Rng) -> Option<&'static str> {
        let added = self.new_node(rng.u32(..3));
        let nodes = self.regions.iter_mut().max_by_key(|it| it.len())?;
        let chosen = rng.usize(..nodes.len());

        Some(match rng.u8(..6) {
            0 => {
                nodes.push(added);
                "added nodes"
            }
            1 | 2 if nodes.len() > 3 => {
                nodes.remove(chosen);
                "removed nodes"
            }
            3 => {
                self.has_second_keyspace = true;
                "new keyspaces"
            }
            4 => {
                self.is_healing = !self.is_healing;
                "switches of self-healing"
            }
            _ => {
                nodes.get_mut(chosen)?.weight += 1;
                "changed weights"
            }
        })
    }
}
