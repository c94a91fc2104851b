//! Confined keyspaces: which regions may get their names and values. [`Layout::screen`](sterna_core::node::Layout::screen) enforces that.
//!
//! A region that a change takes from such a keyspace counts until the change is complete, because it must hand its data over.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{KeyspaceId, RegionId};

use crate::{Keyspace, Topology};

impl Keyspace {
    /// Whether its names and values must stay in its regions.
    pub fn is_confined(&self) -> bool {
        self.confined.unwrap_or(self.defaults.is_confined)
    }

    /// Whether the nodes of a region may get its names and values.
    pub fn is_visible_in(&self, region: RegionId) -> bool {
        !self.is_confined() || self.holding_regions().any(|it| it == region)
    }

    /// Whether the nodes of a region take requests for its data. Those for a strong keyspace are forwarded to its regions.
    pub fn is_served_in(&self, region: RegionId) -> bool {
        (self.is_strong || self.regions.contains(&region)) && self.is_visible_in(region)
    }

    /// The regions that may have replicas.
    fn holding_regions(&self) -> impl Iterator<Item = RegionId> {
        self.regions.iter().chain(&self.vacating).copied()
    }
}

impl Topology {
    /// The names of a keyspace's regions for people, without those that it is leaving.
    pub fn region_list(&self, keyspace: &Keyspace) -> String {
        let regions = keyspace.regions.iter();
        let staying = regions.filter(|it| !keyspace.closing.contains(it));
        Vec::from_iter(staying.filter_map(|it| self.region_name(*it))).join(", ")
    }

    /// See [`Layout::confined`](sterna_core::node::Layout::confined).
    pub(crate) fn confined_regions(&self) -> BTreeMap<KeyspaceId, BTreeSet<RegionId>> {
        let mut confined = BTreeMap::new();
        for keyspace in self.keyspaces.iter().filter(|it| it.is_confined()) {
            for id in [keyspace.id, keyspace.first_id] {
                confined.insert(id, keyspace.holding_regions().collect());
            }
        }
        confined
    }

    /// Tells an operator where a change lets confined data go, and what it cannot take back.
    pub(crate) fn consequences_of_confinement(&self, next: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for after in &next.keyspaces {
            let Some(before) = self.keyspace(after.id) else {
                continue;
            };
            let (name, regions) = (&after.name, next.region_list(after));
            let has_new_region = after.regions.iter().any(|it| !before.is_visible_in(*it));

            if after.is_confined() && !before.is_confined() {
                lines.push(format!(
                    "nodes outside {regions} refuse all requests for {name}, and their subscribers get no more messages. What they have got before is not taken back"
                ));
            } else if before.is_confined() && !after.is_confined() {
                lines.push(format!(
                    "keyspace {name} is no longer confined: its names and values may reach the nodes of all regions"
                ));
            } else if has_new_region {
                lines.push(format!(
                    "the data of the confined keyspace {name} leaves {}, and may then be in {regions}",
                    self.region_list(before)
                ));
            }
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use serde_json::json;
    use sterna_core::{CLUSTER_VERSION, NodeId};

    use super::*;
    use crate::tests::change;
    use crate::{ChangeEntry, KeyspaceChange, Revision};

    const CONFINED: &str = "regions = ['a', 'b']\nconfined = true";

    /// The regions `a` to `c`, each with one node of the same name, and the keyspace `people` with these options.
    fn text(options: &str) -> String {
        let mut text = "cluster = 'test'\npartitions = 1\n".to_owned();
        for (name, port) in [("a", 10), ("b", 20), ("c", 30)] {
            let addresses = format!("http = '127.0.0.1:{port}1'\npeer = '127.0.0.1:{port}2'");
            let node = format!("[[region.node]]\nid = '{name}'\nzone = 'z'\n{addresses}");
            writeln!(text, "[[region]]\nname = '{name}'\n{node}").unwrap();
        }
        text + "[[keyspace]]\nname = 'people'\nmerge = 'lww'\n" + options
    }

    fn first(options: &str) -> Revision {
        let revision = Revision::first("file", &text(options)).unwrap();
        revision.with_version(CLUSTER_VERSION)
    }

    /// The nodes that may see all ids of `people`.
    fn seeing(revision: &Revision) -> String {
        let topology = revision.topology().unwrap();
        let layout = revision.layout(&topology, NodeId::of("a"));
        let keyspace = &topology.keyspaces[0];

        let mut nodes = String::new();
        for node in ["a", "b", "c"] {
            let is_visible = keyspace.is_visible_in(RegionId::of(node));
            let copy = layout.growth.map(|it| it.copy);
            for id in [keyspace.id, keyspace.first_id].into_iter().chain(copy) {
                assert_eq!(layout.may_see(NodeId::of(node), id), is_visible);
            }
            if is_visible {
                nodes += node;
            }
        }
        nodes
    }

    #[test]
    fn regions_confine_unless_the_file_says_otherwise() {
        assert_eq!(seeing(&first("regions = ['a', 'b']")), "ab");
        assert_eq!(
            seeing(&first("regions = ['a', 'b']\nconfined = false")),
            "abc"
        );
        assert_eq!(seeing(&first("")), "abc");
        assert_eq!(seeing(&first("confined = false")), "abc");
        assert_eq!(seeing(&first(CONFINED)), "ab");
    }

    #[test]
    fn a_confined_keyspace_must_name_its_regions() {
        let error = Topology::parse("file", &text("confined = true")).unwrap_err();
        assert!(error.message.ends_with("add `regions`"), "{error}");

        let options = json!({"strong": true, "confined": true});
        let create = KeyspaceChange::Create(serde_json::from_value(options).unwrap());
        let created = first("").change_keyspace("locks", create, ChangeEntry::default());
        assert_eq!(created.unwrap_err().to_string(), error.message);
    }

    #[test]
    fn a_region_that_leaves_counts_until_it_has_handed_over() {
        for kind in ["", "strong = true\n"] {
            let next = text(&format!("{kind}regions = ['b', 'c']\nconfined = true"));
            let moving = change(&first(&format!("{kind}{CONFINED}")), &next).unwrap();
            assert_eq!(seeing(&moving), "abc", "{kind}");

            let moved = moving.finish(ChangeEntry::default()).unwrap();
            assert_eq!(seeing(&moved), "bc", "{kind}");
        }
    }

    #[test]
    fn a_growth_keeps_all_ids_confined() {
        let entry = ChangeEntry::default;
        let growing = first(CONFINED).begin_growth("people", 2, &[], entry());
        assert_eq!(seeing(&growing.unwrap()), "ab");

        let grown = first(&format!("{CONFINED}\ngeneration = 3\nfirst_id = 7"));
        assert_eq!(seeing(&grown), "ab");
    }

    #[test]
    fn an_operator_is_told_where_the_data_may_go() {
        let parse = |options: &str| Topology::parse("file", &text(options)).unwrap();
        let told = |before, after| parse(before).consequences_of_confinement(&parse(after));
        let wider = "regions = ['a', 'b', 'c']\nconfined = true";

        assert!(told("", CONFINED)[0].starts_with("nodes outside a, b refuse"));
        assert!(told(CONFINED, "")[0].contains("no longer confined"));
        assert!(told(CONFINED, wider)[0].ends_with("leaves a, b, and may then be in a, b, c"));
        assert!(told(wider, CONFINED).is_empty());
    }
}
