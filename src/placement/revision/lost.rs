//! Takes the leaving nodes that a forced change gives up out of the unfinished change.
//!
//! A leaving node stays until its data is elsewhere. One that is down would hold up the change for ever, and so would one whose region
//! [is stuck](crate::Handover). All other leaving nodes may have writes that nobody else has, or be needed for a majority, so they leave
//! in the usual way.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::NodeId;
use toml::{Table, Value};

use crate::{ChangeEntry, ChangeError, Revision, Topology};

/// A valid file needs a keyspace. This one has no effect, because the keyspaces of a cluster come only from its latest text.
const PLACEHOLDER_KEYSPACE: &str = "placeholder-of-a-forced-change";

/// Begin the lines of the history that name the nodes which were given up.
const GIVE_UP_DOWN: &str = "give up ";
const GIVE_UP_RUNNING: &str = "give up running ";

/// The leaving nodes that a change gives up.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LostNodes {
    /// Those that do not answer.
    pub down: BTreeSet<NodeId>,
    /// Those that answer, but whose region is stuck.
    pub running: BTreeSet<NodeId>,
}

/// The leaving nodes that a forced change has left running, so that they hand over their data. They are given up if their region gets stuck.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ForcedRemoval {
    /// Their names.
    pub leaving: BTreeSet<String>,
    /// The author of the change.
    pub by: String,
}

impl ForcedRemoval {
    /// The removal of the nodes that are leaving in a revision. `None` if there are none.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn of(revision: &Revision, by: String) -> Result<Option<Self>, ChangeError> {
        let leaving = BTreeSet::from_iter(revision.leaving()?.map(|node| node.name));
        Ok((!leaving.is_empty()).then_some(Self { leaving, by }))
    }

    /// Whether it still holds in a later revision. If other nodes leave there, they do so by a change that nobody has forced.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn holds_in(&self, revision: &Revision) -> Result<bool, ChangeError> {
        let leaving = BTreeSet::from_iter(revision.leaving()?.map(|node| node.name));
        Ok(!leaving.is_empty() && leaving.is_subset(&self.leaving))
    }
}

impl LostNodes {
    /// The nodes of both kinds.
    pub fn all(&self) -> BTreeSet<NodeId> {
        &self.down | &self.running
    }
}

impl ChangeEntry {
    /// The names of the running nodes that this change has given up, as a list for people.
    pub fn given_up_running(&self) -> Option<&str> {
        let mut lines = self.changes.iter();
        lines.find_map(|line| line.strip_prefix(GIVE_UP_RUNNING))
    }
}

impl Revision {
    /// Removes these leaving nodes at once, and names them in the last entry of the history. The change is still complete only when the
    /// other leaving nodes have handed over their data, and all replicas are where they belong.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn give_up(mut self, lost: &LostNodes) -> Result<Self, ChangeError> {
        for (verb, nodes) in [(GIVE_UP_DOWN, &lost.down), (GIVE_UP_RUNNING, &lost.running)] {
            let names = self.names_of(nodes)?.join(", ");
            if !names.is_empty()
                && let Some(entry) = self.history.last_mut()
            {
                entry.changes.push(format!("{verb}{names}"));
            }
        }

        let lost = &lost.all();
        if self.leaving()?.all(|node| lost.contains(&node.id)) {
            return Ok(self.without_lost()?);
        }
        if lost.is_empty() {
            return Ok(self);
        }
        self.removed.extend(self.names_of(lost)?);

        // Nodes of all releases find the leaving nodes in the earlier texts, so the lost ones must vanish from these. What is left of them
        // never was the cluster's topology. So the present text comes first, which is the one to which an abort goes back.
        let mut unfinished = vec![self.text.clone()];
        for text in &self.unfinished {
            unfinished.extend(without_nodes(text, lost)?);
        }
        self.unfinished = unfinished;
        Ok(self)
    }

    /// The next revision, which [gives up](Self::give_up) nodes of a change that has begun earlier.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn continue_without(
        &self,
        lost: &LostNodes,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let mut revision = self.clone();
        revision.epoch += 1;

        let changes = Vec::new();
        revision
            .with_entry(ChangeEntry { changes, ..entry })
            .give_up(lost)
    }

    /// The next revision, in which the removal of the leaving nodes is forced. It is this one if that is so already, or if none leave.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn force_removal(&self, entry: ChangeEntry) -> Result<Self, ChangeError> {
        let removal = ForcedRemoval::of(self, entry.by.clone())?;
        let Some(removal) = removal.filter(|_| self.forced_removal.is_none()) else {
            return Ok(self.clone());
        };

        let names = Vec::from_iter(removal.leaving.iter().map(String::as_str));
        let changes = vec![format!("force the removal of {}", names.join(", "))];
        let next = Self {
            epoch: self.epoch + 1,
            forced_removal: Some(removal),
            ..self.clone()
        };
        Ok(next.with_entry(ChangeEntry { changes, ..entry }))
    }

    fn names_of(&self, leaving: &BTreeSet<NodeId>) -> Result<Vec<String>, ChangeError> {
        let nodes = self.leaving()?.filter(|node| leaving.contains(&node.id));
        Ok(nodes.map(|node| node.name).collect())
    }
}

/// An earlier text without some nodes, and without the regions that have no others. `None` if no region is left.
///
/// The result keeps what [`Topology::add_leaving`] reads: nodes, links, and the regions of the keyspaces that are not strong.
fn without_nodes(text: &str, lost: &BTreeSet<NodeId>) -> Result<Option<String>, ChangeError> {
    let mut file: Table = text
        .parse()
        .map_err(|error: toml::de::Error| ChangeError::Impossible(error.to_string()))?;

    let mut regions = Vec::new();
    retain(&mut file, "region", |region| {
        let has_nodes = retain(region, "node", |node| {
            let name = node.get("id").and_then(Value::as_str);
            name.is_some_and(|name| !lost.contains(&NodeId::of(name)))
        });
        if has_nodes {
            regions.extend(region.get("name").cloned());
        }
        has_nodes
    });
    if regions.is_empty() {
        return Ok(None);
    }

    file.remove("cap");
    retain(&mut file, "link", |link| {
        let ends = link.get("between").and_then(Value::as_array);
        ends.is_some_and(|ends| ends.iter().all(|end| regions.contains(end)))
    });

    if !retain(&mut file, "keyspace", |it| fit_keyspace(it, &regions)) {
        let options = [("name", PLACEHOLDER_KEYSPACE), ("merge", "lww")];
        let placeholder = Table::from_iter(options.map(|(key, value)| (key.into(), value.into())));
        file.insert("keyspace".to_owned(), vec![placeholder].into());
    }

    // No node could use a revision with an invalid text.
    let text = file.to_string();
    Topology::parse("topology", &text)?;
    Ok(Some(text))
}

/// Makes the entry of a keyspace valid for fewer nodes and regions. Returns whether it is still needed.
fn fit_keyspace(keyspace: &mut Table, regions: &[Value]) -> bool {
    if keyspace.get("strong").and_then(Value::as_bool) == Some(true) {
        return false;
    }

    // The number of replicas comes from the latest text, too.
    keyspace.insert("replication".to_owned(), 1.into());

    let Some(listed) = keyspace.get_mut("regions").and_then(Value::as_array_mut) else {
        return true;
    };
    listed.retain(|region| regions.contains(region));
    !listed.is_empty()
}

/// Edits the tables in an array, and keeps those for which `keep` returns true. Returns whether any is left.
fn retain(parent: &mut Table, array: &str, mut keep: impl FnMut(&mut Table) -> bool) -> bool {
    let Some(tables) = parent.get_mut(array).and_then(Value::as_array_mut) else {
        return false;
    };
    tables.retain_mut(|table| table.as_table_mut().is_some_and(&mut keep));
    !tables.is_empty()
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use sterna_core::{CLUSTER_VERSION, RegionId};

    use super::*;

    const ALL: [&str; 13] = [
        "us-1", "us-2", "us-3", "us-4", "sa-1", "sa-2", "sa-3", "eu-1", "eu-2", "eu-3", "ap-1",
        "ap-2", "ap-3",
    ];
    const DEFAULT: &str = "[[keyspace]]\nname = 'default'\nmerge = 'lww'\nreplication = 3\n";

    /// A file with these nodes, and with links and caps between all their regions.
    fn file(nodes: &[&str], keyspaces: &str) -> String {
        let mut text = "cluster = 'c'\npartitions = 8\n".to_owned();
        let mut regions = Vec::new();
        for node in nodes {
            let (region, zone) = node.split_once('-').unwrap();
            if !regions.contains(&region) {
                writeln!(text, "[[region]]\nname = '{region}'").unwrap();
                regions.push(region);
            }
            writeln!(text, "[[region.node]]\nid = '{node}'\nzone = '{zone}'").unwrap();
            writeln!(text, "http = '{node}:1'\npeer = '{node}:2'").unwrap();
        }

        for (index, a) in regions.iter().enumerate() {
            for b in &regions[index + 1..] {
                writeln!(text, "[[link]]\nbetween = ['{a}', '{b}']\nrtt_ms = 5").unwrap();
                writeln!(text, "[[cap]]\nfrom = '{a}'\nto = '{b}'\nmbit = 10").unwrap();
            }
        }
        text + keyspaces
    }

    fn changed(texts: &[String]) -> Revision {
        let mut revision = Revision::first("f", &texts[0]).unwrap();
        revision.cluster_version = CLUSTER_VERSION;
        for text in &texts[1..] {
            let next = revision.change("f", text, ChangeEntry::default(), |_| false);
            revision = next.unwrap();
        }
        revision
    }

    fn ids(names: &[&str]) -> BTreeSet<NodeId> {
        names.iter().map(|name| NodeId::of(name)).collect()
    }

    /// Gives up nodes that are down, and reads the result as another node would.
    fn forced(revision: Revision, dead: &[&str]) -> Revision {
        let lost = LostNodes {
            down: ids(dead),
            ..LostNodes::default()
        };
        let revision = revision.give_up(&lost).unwrap();
        Revision::parse(&serde_json::to_vec(&revision).unwrap()).unwrap()
    }

    #[test]
    fn each_mix_of_dead_nodes_leaves_the_others_to_hand_over() {
        let leaving = ["us-4", "eu-1", "eu-2", "eu-3", "ap-1", "ap-2", "ap-3"];
        let mut staying = ALL.to_vec();
        staying.retain(|node| !leaving.contains(node));
        let begun = changed(&[file(&ALL, DEFAULT), file(&staying, DEFAULT)]);

        for mix in 0..1 << leaving.len() {
            let numbered = leaving.into_iter().enumerate();
            let dead = numbered.filter(|(bit, _)| mix >> bit & 1 == 1);
            let dead = Vec::from_iter(dead.map(|(_, node)| node));
            let mut rest = leaving.to_vec();
            rest.retain(|node| !dead.contains(node));

            let revision = forced(begun.clone(), &dead);

            let removed = Vec::from_iter(revision.removed.iter().map(String::as_str));
            assert_eq!(ids(&removed), ids(&dead), "{dead:?}");
            let still_leaving = revision.leaving().unwrap().map(|node| node.id);
            assert_eq!(BTreeSet::from_iter(still_leaving), ids(&rest), "{dead:?}");

            let topology = revision.topology().unwrap();
            let keyspace = topology.keyspace_named("default").unwrap();
            for (name, region) in ["eu", "ap"].map(|it| (it, RegionId::of(it))) {
                let hands_over = rest.iter().any(|node| node.starts_with(name));
                assert_eq!(keyspace.closing.contains(&region), hands_over, "{dead:?}");
            }
            assert_eq!(keyspace.replication, 3);

            // An abort must not bring back a text that lacks the lost nodes.
            let last_complete = if dead.is_empty() {
                &begun.unfinished[0]
            } else {
                &begun.text
            };
            assert_eq!(&revision.unfinished[0], last_complete);
        }
    }

    #[test]
    fn keyspaces_that_need_the_lost_nodes_leave_the_earlier_texts() {
        let strong = "[[keyspace]]\nname = 'locks'\nmerge = 'lww'\nstrong = true\n\
                      regions = ['us', 'sa', 'eu']\n";
        let local = "[[keyspace]]\nname = 'local'\nmerge = 'lww'\nregions = ['ap']\n";
        let begun = changed(&[
            file(&ALL, &format!("{strong}{local}")),
            file(&ALL[..10], strong),
            file(&ALL[1..10], strong),
        ]);

        let lost = LostNodes {
            down: ids(&["ap-1", "ap-2"]),
            running: ids(&["ap-3"]),
        };
        let revision = begun.continue_without(&lost, ChangeEntry::default());
        let revision = revision.unwrap();

        assert_eq!(revision.epoch, begun.epoch + 1);
        let entry = revision.history.last().unwrap();
        assert_eq!(
            entry.changes,
            ["give up ap-1, ap-2", "give up running ap-3"]
        );
        assert_eq!(entry.given_up_running(), Some("ap-3"));
        let leaving = revision.leaving().unwrap().map(|node| node.name);
        assert_eq!(Vec::from_iter(leaving), ["us-1"]);
        assert_eq!(revision.topology_for_export().unwrap().keyspaces.len(), 1);
    }
}
