//! Revisions: the numbered versions of a cluster's topology, as they are stored. Each file of this folder adds one kind of change.

pub(crate) mod addresses;
pub(crate) mod ancestry;
pub(crate) mod announcements;
mod change;
mod defaults;
mod founders;
pub(crate) mod growth;
pub(crate) mod handover;
pub(crate) mod kept_defaults;
pub(crate) mod keyspaces;
pub(crate) mod layout;
pub(crate) mod lost;
mod migrate;
pub(crate) mod records;
mod revocations;
pub(crate) mod scope;
mod tokens;
mod traffic;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, NodeId, RegionId};
use toml_edit::DocumentMut;

use crate::file::document::without_units;
use crate::{
    AccessToken, NodeDescriptor, Revocation, RevocationId, StoredGrowth, Topology, TopologyError,
    keep_keyspaces,
};
use addresses::{keep_addresses, move_nodes};
use announcements::Announcements;
use kept_defaults::KeptDefaults;
use lost::ForcedRemoval;
use records::NodeRecord;
use scope::Scope;

pub(crate) const HISTORY_MAX: usize = 100;
/// Changes by command stay longer: `sterna topology apply` needs them to recognise an outdated file.
const HISTORY_WITH_COMMANDS_MAX: usize = 2_000;

/// A version of the topology of a running cluster.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Revision {
    /// Rises by one with each change. 0 is the file with which the cluster was started.
    pub epoch: u64,
    /// The region whose majority decides about changes.
    pub home: String,
    /// The text of the topology file.
    pub text: String,
    /// The earlier texts since the last complete change. Their nodes and regions may still have data that others need.
    pub unfinished: Vec<String>,
    /// The names of nodes that were removed, and not added again. If they return, they are told so.
    pub removed: BTreeSet<String>,
    /// The names of keyspaces that were dropped and not created again.
    pub dropped: BTreeMap<String, DroppedKeyspace>,
    /// By name, the dropped keyspaces whose names later ones have taken, while they can come back. Since cluster version 12.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_drops: BTreeMap<String, Vec<DroppedKeyspace>>,
    /// Access tokens by name.
    pub tokens: BTreeMap<String, AccessToken>,
    /// The certificates that nodes refuse.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocations: BTreeMap<RevocationId, Revocation>,
    /// The latest changes, the last one at the end.
    pub history: Vec<ChangeEntry>,
    /// Decides which formats and messages may be used; see [`CLUSTER_VERSION`].
    #[serde(rename = "level", default = "migrate::first_version")]
    pub cluster_version: u16,
    /// The growth of a keyspace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<StoredGrowth>,
    /// What keeps clients working that rely on a default.
    #[serde(default, skip_serializing_if = "KeptDefaults::is_empty")]
    pub kept_defaults: KeptDefaults,
    /// A hash of each change, for far longer than `history` has it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<u32>,
    /// What the unfinished changes move. `None` if that may be anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Box<Scope>>,
    /// For each keyspace that an unfinished change has created, the disk of each node then. All are ids.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub founders: BTreeMap<u32, BTreeMap<u32, u32>>,
    /// When changes have created keyspaces, by their ids, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub created_at_ms: BTreeMap<u32, u64>,
    /// By name, the nodes that are out or held, or have been out.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub healing: BTreeMap<String, NodeRecord>,
    /// Tells the machine that runs a node from those that it has replaced.
    #[serde(default, skip_serializing_if = "Announcements::is_empty")]
    pub announcements: Announcements,
    /// The leaving nodes that a forced change has left running. Since cluster version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forced_removal: Option<ForcedRemoval>,
}

/// Why a stored revision cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum StoredError {
    /// A later release has raised the cluster version.
    #[error(
        "the cluster version is {0}, but this release supports only versions up to {CLUSTER_VERSION}: start a later release"
    )]
    Newer(u16),
    /// The revision has a field or option that only a later release knows.
    #[error(
        "the stored topology was written by a later release of Sterna: start that release again ({0})"
    )]
    Unknown(String),
    /// The revision is not valid JSON.
    #[error("the stored topology is damaged: {0}")]
    Damaged(serde_json::Error),
}

impl From<serde_json::Error> for StoredError {
    fn from(error: serde_json::Error) -> Self {
        if error.is_data() {
            Self::Unknown(error.to_string())
        } else {
            Self::Damaged(error)
        }
    }
}

/// A keyspace that was dropped.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DroppedKeyspace {
    /// When it was dropped, in milliseconds since 1970.
    pub at_ms: u64,
    /// See [`Keyspace::kind`](crate::Keyspace::kind).
    pub merge: String,
    /// See [`Keyspace::generation`](crate::Keyspace::generation).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// [`Keyspace::first_id`](crate::Keyspace::first_id), if it had grown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub first_id: Option<u32>,
    /// Whether its access tokens do not work for a later keyspace with its name. Those of a drop below cluster version 12 do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub ends_tokens: bool,
}

/// A change in the history.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ChangeEntry {
    /// The epoch that the change has created.
    pub epoch: u64,
    /// Milliseconds since 1970.
    pub at_ms: u64,
    /// The author of the change.
    pub by: String,
    /// Descriptions of what has changed.
    pub changes: Vec<String>,
}

impl Revision {
    /// How many epochs a forced change skips: the lost home region may have made changes that nobody has seen.
    pub const FORCED_EPOCHS: u64 = 1_000;

    /// The first revision, from the text of a file. It has the lowest cluster version that allows all its options.
    ///
    /// # Errors
    /// The first mistake in the text.
    pub fn first(file: &str, text: &str) -> Result<Self, TopologyError> {
        let topology = Topology::parse(file, text)?;
        let home = topology.regions.first();
        Ok(Self {
            epoch: 0,
            home: home.map_or_else(String::new, |region| region.name.clone()),
            text: without_units(file, text)?,
            unfinished: Vec::new(),
            removed: BTreeSet::new(),
            dropped: BTreeMap::new(),
            earlier_drops: BTreeMap::new(),
            tokens: BTreeMap::new(),
            revocations: BTreeMap::new(),
            history: Vec::new(),
            cluster_version: topology.version_needed(),
            growth: None,
            kept_defaults: KeptDefaults::default(),
            ancestors: Vec::new(),
            scope: None,
            founders: BTreeMap::new(),
            created_at_ms: BTreeMap::new(),
            healing: BTreeMap::new(),
            announcements: Announcements::default(),
            forced_removal: None,
        })
    }

    /// Reads a stored revision, and lifts it if it is [older](migrate) than this release runs.
    ///
    /// # Errors
    /// It is damaged, or this release does not know its cluster version.
    pub fn parse(json: &[u8]) -> Result<Self, StoredError> {
        /// The only field that every release can read.
        #[derive(Deserialize)]
        struct OnlyVersion {
            #[serde(rename = "level", default = "migrate::first_version")]
            cluster_version: u16,
        }
        let OnlyVersion { cluster_version } = serde_json::from_slice(json)?;
        if cluster_version > CLUSTER_VERSION {
            return Err(StoredError::Newer(cluster_version));
        }
        let revision: Self = serde_json::from_slice(json)?;
        migrate::lift(revision).map_err(|error| StoredError::Unknown(error.to_string()))
    }

    /// The revision with which a node with data starts: the stored one if the cluster was ever changed, or else the file. The file never
    /// raises the cluster version. Only the first release stores no revision.
    ///
    /// # Errors
    /// The file would hide the data of a keyspace.
    pub fn or_stored(self, stored: Option<Self>) -> Result<Self, TopologyError> {
        match stored {
            Some(stored) if stored.epoch > 0 => Ok(stored),
            Some(stored) => {
                self.check_generations(&stored)?;
                Ok(Self {
                    kept_defaults: stored.kept_defaults,
                    ..self.with_version(stored.cluster_version)
                })
            }
            None => Ok(self.with_version(CLUSTER_VERSION_MIN)),
        }
    }

    /// Refuses an edit of the file that changes the id of a keyspace with a generation. [`Keyspace::other_ids`](crate::Keyspace::other_ids)
    /// cannot list those.
    fn check_generations(&self, stored: &Self) -> Result<(), TopologyError> {
        let before = stored.topology()?;
        for new in &self.topology()?.keyspaces {
            if let Some(old) = before.keyspace_named(&new.name)
                && old.id != new.id
                && old.generation.or(new.generation).is_some()
            {
                let generation = old.generation.map_or("no `generation`".to_owned(), |it| {
                    format!("generation = {it}")
                });
                return Err(TopologyError {
                    file: "topology".to_owned(),
                    line: 1,
                    message: format!(
                        "keyspace `{}` was stored as `{}`, with {generation}, and this file would hide its data: start with the earlier file. If this one is from `sterna topology get`, use it once the node has reached its cluster",
                        old.name,
                        old.kind()
                    ),
                });
            }
        }
        Ok(())
    }

    /// This revision with another cluster version, and without the options that nodes of that version cannot read.
    #[must_use]
    pub fn with_version(&self, cluster_version: u16) -> Self {
        let mut revision = self.clone();
        revision.cluster_version = cluster_version;

        // Each revision was parsed when it was made or read.
        if let Ok(topology) = Topology::parse("topology", &self.text)
            && let Ok(mut document) = self.text.parse::<DocumentMut>()
        {
            for option in topology.options_beyond(cluster_version) {
                document.remove(option.key);
                revision.text = document.to_string();
            }
        }
        revision
    }

    /// Whether a file describes the same topology, except for the addresses of nodes.
    pub fn has_same_topology(&self, file: &Topology) -> bool {
        let own = Topology::parse("topology", &self.text);
        own.is_ok_and(|own| own.is_same(file))
    }

    /// The id of the home region.
    pub fn home(&self) -> RegionId {
        RegionId::of(&self.home)
    }

    /// The topology, including leaving nodes and regions and the nodes that are out, with the defaults of the cluster version.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn topology(&self) -> Result<Topology, TopologyError> {
        let mut topology = Topology::parse("topology", &self.text)?;
        for text in self.unfinished.iter().rev() {
            topology.add_leaving(&Topology::parse("topology", text)?);
        }
        if let Some(growth) = &self.growth {
            topology.growth = growth.with_copy(&self.text, &topology)?;
        }
        self.kept_defaults.apply_to(&mut topology);
        topology.leave_out(self.out_names());
        Ok(self.with_defaults(topology))
    }

    /// The topology of a node that only exports. It also has the keyspaces that were dropped together with all their regions, since no
    /// other node can bring these back.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn topology_for_export(&self) -> Result<Topology, TopologyError> {
        let next = Topology::parse("topology", &self.text)?;
        let mut topology = self.topology()?;
        for text in self.unfinished.iter().rev() {
            for keyspace in Topology::parse("topology", text)?.keyspaces {
                if next.lacks_all_regions_of(&keyspace)
                    && topology.keyspace_named(&keyspace.name).is_none()
                {
                    topology.keyspaces.push(keyspace);
                }
            }
        }

        let mut topology = self.with_defaults(topology);
        topology.close_keyspaces();
        Ok(topology)
    }

    /// The next revision, with another text. Working nodes keep their addresses.
    ///
    /// # Errors
    /// The text has a mistake, or the cluster cannot change to it.
    pub fn change(
        &self,
        file: &str,
        text: &str,
        entry: ChangeEntry,
        is_working: impl Fn(NodeId) -> bool,
    ) -> Result<Self, ChangeError> {
        let before = Topology::parse("topology", &self.text)?;
        // An abort also brings the default keyspace back.
        let is_abort = self.unfinished == [text];
        let text = if is_abort {
            text.to_owned()
        } else {
            let listed = Topology::parse(file, text)?;
            let checked = before.check_reused_names(&listed, &self.undoable_drops(entry.at_ms));
            checked.map_err(ChangeError::Impossible)?;

            keep_keyspaces(file, text, &before)?
        };
        let (text, kept) = keep_addresses(file, &text, &before, &is_working)?;
        match self.change_to(file, text, entry) {
            Err(ChangeError::Same) if !kept.is_empty() => Ok(self.clone()),
            changed => changed,
        }
    }

    /// The next revision, with a text that keeps what the cluster decides itself.
    pub(crate) fn change_to(
        &self,
        file: &str,
        text: String,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let before = self.with_defaults(Topology::parse("topology", &self.text)?);
        let next = Topology::parse(file, &text)?;
        let text = self.reuse_names(text, [&before, &next], &entry)?;
        let next = self.with_defaults(Topology::parse(file, &text)?);
        if let Some(option) = next.options_beyond(self.cluster_version).next() {
            return Err(ChangeError::Impossible(format!(
                "{file} has `{option}`, which nodes of the previous release cannot read: type `sterna upgrade finish` first"
            )));
        }
        self.topology()?
            .check_change(&next)
            .map_err(ChangeError::Impossible)?;
        let mut changes = before.describe_change(&next);
        if changes.is_empty() {
            return Err(ChangeError::Same);
        }
        if before.differs_only_in_traffic(&next) {
            let revision = self.with_traffic(text, &before, &next)?;
            return Ok(revision.with_entry(ChangeEntry { changes, ..entry }));
        }
        self.check_no_growth()?;
        let mut unfinished = self.unfinished.clone();
        unfinished.push(self.text.clone());
        let home = next.region(self.home()).or(next.regions.first());
        let is_back = |name: &&String| next.node_named(name).is_some();
        let removed = self.removed.iter().filter(|name| !is_back(name));
        let (tokens, kept_defaults) = self.tokens_after(&before, &next, &entry);
        let healing = self.records_after(&next, &mut changes)?;
        let revision = Self {
            epoch: self.epoch + 1,
            home: home.map_or_else(String::new, |region| region.name.clone()),
            text,
            unfinished,
            removed: removed.cloned().collect(),
            dropped: self.dropped_after(&before, &next, entry.at_ms),
            earlier_drops: self.earlier_drops_after(&next, entry.at_ms),
            created_at_ms: self.created_after(&before, &next, entry.at_ms),
            tokens,
            kept_defaults,
            healing,
            announcements: self.announcements_after(&before, &next),
            ..self.clone()
        };
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// Removes the leaving nodes at once, because an operator has declared them lost. The change is still complete only when all replicas
    /// are where they belong.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn without_lost(mut self) -> Result<Self, TopologyError> {
        let lost: Vec<String> = self.leaving()?.map(|node| node.name).collect();
        self.removed.extend(lost);
        self.unfinished = vec![self.text.clone()];
        Ok(self)
    }

    /// Checks whether strong keyspaces can do without the nodes that are leaving, even if none of their replicas has moved yet.
    ///
    /// # Errors
    /// A strong keyspace would lose its majority, or a text is damaged.
    pub fn check_majorities(&self, is_working: impl Fn(NodeId) -> bool) -> Result<(), ChangeError> {
        let next = Topology::parse("topology", &self.text)?;
        for text in &self.unfinished {
            let mut before = self.with_defaults(Topology::parse("topology", text)?);
            before.leave_out(self.out_names());
            before
                .check_majorities(&next, &is_working)
                .map_err(ChangeError::Impossible)?;
        }
        Ok(())
    }

    /// The nodes that are leaving.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn leaving(&self) -> Result<impl Iterator<Item = NodeDescriptor>, TopologyError> {
        let next = Topology::parse("topology", &self.text)?;
        let regions = self.topology()?.regions.into_iter();
        let nodes = regions.flat_map(|region| region.nodes);
        Ok(nodes.filter(move |node| next.node(node.id).is_none()))
    }

    /// The next revision, in which a node has the addresses from its own topology file.
    ///
    /// # Errors
    /// Another node has one of these addresses.
    pub fn move_node(
        &self,
        node: NodeId,
        file: &Topology,
        entry: ChangeEntry,
    ) -> Result<Self, TopologyError> {
        let moved = Topology::parse("topology", &self.text)?.moved_with(node, file);
        let move_in = |text: &str| move_nodes(text, file, |id| moved.contains(&id));
        let mut revision = self.clone();
        revision.epoch += 1;
        revision.text = move_in(&self.text)?;
        for text in &mut revision.unfinished {
            *text = move_in(text)?;
        }
        if let Some(listed) = file.node(node) {
            revision.note_announcement(&listed.name);
        }

        let place = file.node(node).map_or_else(String::new, |at| {
            format!("{} is at {} and {}", at.name, at.http, at.peer)
        });
        let changes = vec![place];
        Ok(revision.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// The next revision, without the leaving nodes and regions.
    ///
    /// # Errors
    /// A text is damaged, or of another release.
    pub fn finish(&self, entry: ChangeEntry) -> Result<Self, TopologyError> {
        let mut revision = self.clone();
        revision.epoch += 1;
        revision
            .removed
            .extend(self.leaving()?.map(|node| node.name));
        revision.unfinished.clear();
        revision.forget_uneven()?;
        Ok(revision.with_entry(entry))
    }

    /// The next revision, with a higher cluster version. From then on, nodes that do not support it are refused.
    #[must_use]
    pub fn raise(&self, cluster_version: u16, entry: ChangeEntry) -> Self {
        let mut revision = Self {
            epoch: self.epoch + 1,
            ..self.with_version(cluster_version)
        };

        let mut changes = vec![format!(
            "finish the upgrade from cluster version {} to {cluster_version}",
            self.cluster_version
        )];
        changes.extend(revision.adopt_defaults(self));
        revision.with_entry(ChangeEntry { changes, ..entry })
    }

    pub(crate) fn with_entry(mut self, entry: ChangeEntry) -> Self {
        self.add_ancestor(&entry);

        let excess = (self.history.len() + 1).saturating_sub(HISTORY_MAX);
        self.history
            .extract_if(..excess, |old| !old.is_by_command())
            .for_each(drop);
        if self.history.len() >= HISTORY_WITH_COMMANDS_MAX {
            self.history.remove(0);
        }
        self.history.push(ChangeEntry {
            epoch: self.epoch,
            ..entry
        });
        self
    }
}

/// Why the topology cannot change.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// The new text has a mistake.
    #[error(transparent)]
    Invalid(#[from] TopologyError),
    /// A running cluster cannot change like this.
    #[error("{0}")]
    Impossible(String),
    /// There is no difference.
    #[error("the cluster already has this topology")]
    Same,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::{at, change};
    use keyspaces::UNDO_MAX_MS;

    const KEYSPACE: &str = "[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\n";

    fn text(keyspaces: &str) -> String {
        format!(
            "cluster = \"test\"\npartitions = 1\n[[region]]\nname = \"us\"\n[[region.node]]\nid = \"us-1\"\nzone = \"a\"\n\
             http = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\n{keyspaces}"
        )
    }

    #[test]
    fn a_raised_version_is_stored_and_outlasts_changes() {
        let first = Revision::first("test", &text(KEYSPACE)).unwrap();
        let raised = first.raise(CLUSTER_VERSION, at(1));
        let json = serde_json::to_string(&raised).unwrap();
        assert_eq!(Revision::parse(json.as_bytes()).unwrap(), raised);
        let next = text(&format!("{KEYSPACE}consistency = \"eventual\""));
        assert_eq!(
            change(&raised, &next).unwrap().cluster_version,
            CLUSTER_VERSION
        );
    }

    #[test]
    fn an_option_of_the_new_version_waits_for_the_upgrade() {
        let plain = Revision::first("f", &text(KEYSPACE)).unwrap();
        let declared = format!("encrypted_volumes = true\n{}", plain.text);

        let file = Revision::first("f", &declared).unwrap();
        assert_eq!(file.or_stored(Some(plain.clone())).unwrap(), plain);

        let refused = change(&plain, &declared).unwrap_err().to_string();
        assert!(refused.contains("`sterna upgrade finish`"), "{refused}");
        change(&plain.raise(CLUSTER_VERSION, at(1)), &declared).unwrap();
    }

    #[test]
    fn a_later_version_is_named() {
        let later = CLUSTER_VERSION + 1;
        let json = format!("{{\"level\":{later},\"surprise\":[]}}");
        let error = Revision::parse(json.as_bytes()).unwrap_err().to_string();
        assert!(
            error.contains(&format!("cluster version is {later}"))
                && error.contains("start a later release"),
            "{error}"
        );
        let error = Revision::parse(b"{\"surprise\":[]}").unwrap_err();
        assert!(error.to_string().contains("by a later release"), "{error}");
    }

    #[test]
    fn a_dropped_keyspace_can_return_only_with_its_data() {
        let first = text(KEYSPACE);
        let with = |merge| format!("{first}[[keyspace]]\nname = \"x\"\nmerge = \"{merge}\"\n");
        let revision = Revision::first("test", &with("lww")).unwrap();
        let change = revision.change("test", &first, at(1), |_| true).unwrap();
        let dropped = change.finish(at(2)).unwrap();
        let create = |merge, ms| dropped.change("test", &with(merge), at(ms), |_| true);
        assert!(create("lww", UNDO_MAX_MS).unwrap().dropped.is_empty());
        let refused = create("siblings", UNDO_MAX_MS).unwrap_err().to_string();
        assert!(refused.contains("must be `lww`"), "{refused}");

        let late = create("lww", UNDO_MAX_MS + 2).unwrap().topology().unwrap();
        assert!(late.keyspace_named("x").unwrap().generation.is_some());
    }
}
