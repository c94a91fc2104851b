//! Revisions: the numbered versions of a cluster's topology, as they are stored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{CLUSTER_VERSION, FIRST_CLUSTER_VERSION, Feature, Limits, NodeId, RegionId};

use super::addresses::{keep_addresses, move_nodes};
use super::announcements::Announcements;
use super::document::without_units;
use super::healing::NodeRecord;
use super::kept_defaults::KeptDefaults;
use super::revocations::{Revocation, RevocationId};
use super::scope::Scope;
use super::{
    AccessToken, NodeDescriptor, StoredGrowth, Topology, TopologyError, keep_keyspaces, old_names,
};
use crate::cluster_version::{version_of, without_options_above};

pub(super) const HISTORY_MAX: usize = 100;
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
    /// The certificates that nodes refuse. Since cluster version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revocations: BTreeMap<RevocationId, Revocation>,
    /// The latest changes, the last one at the end.
    pub history: Vec<ChangeEntry>,
    /// Decides which formats and messages may be used; see [`CLUSTER_VERSION`]. Version 1 is not written: its nodes reject this field.
    #[serde(
        rename = "level",
        default = "first_version",
        skip_serializing_if = "is_first_version"
    )]
    pub cluster_version: u16,
    /// The growth of a keyspace. Since cluster version 8.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub growth: Option<StoredGrowth>,
    /// What keeps clients working that rely on a default. Since cluster version 9.
    #[serde(default, skip_serializing_if = "KeptDefaults::is_empty")]
    pub kept_defaults: KeptDefaults,
    /// A hash of each change, for far longer than `history` has it. Since cluster version 9.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub ancestors: Vec<u32>,
    /// What the unfinished changes move. `None` if that may be anything. Since cluster version 11.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub scope: Option<Box<Scope>>,
    /// For each keyspace that an unfinished change has created, the disk of each node then. All are ids. Since cluster version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub founders: BTreeMap<u32, BTreeMap<u32, u32>>,
    /// When changes have created keyspaces, by their ids, in milliseconds since 1970. Since cluster version 9.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub created_at_ms: BTreeMap<u32, u64>,
    /// By name, the nodes that are out or held, or have been out. Since cluster version 11.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub healing: BTreeMap<String, NodeRecord>,
    /// Tells the machine that runs a node from those that it has replaced. Since cluster version 11.
    #[serde(default, skip_serializing_if = "Announcements::is_empty")]
    pub announcements: Announcements,
    /// The text of the node's file, if that has options of a higher cluster version. `text` lacks them until the version is raised.
    #[serde(skip)]
    pub deferred_text: Option<String>,
}

fn first_version() -> u16 {
    FIRST_CLUSTER_VERSION
}

fn is_first_version(cluster_version: &u16) -> bool {
    *cluster_version == first_version()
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
    /// See [`Keyspace::kind`](super::Keyspace::kind).
    pub merge: String,
    /// See [`Keyspace::generation`](super::Keyspace::generation).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// [`Keyspace::first_id`](super::Keyspace::first_id), if it had grown.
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

    /// The first revision, from the text of a file.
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
            cluster_version: topology.cluster_version(),
            growth: None,
            kept_defaults: KeptDefaults::default(),
            ancestors: Vec::new(),
            scope: None,
            founders: BTreeMap::new(),
            created_at_ms: BTreeMap::new(),
            healing: BTreeMap::new(),
            announcements: Announcements::default(),
            deferred_text: None,
        })
    }

    /// Reads a stored revision.
    ///
    /// # Errors
    /// It is damaged, or this release does not know its cluster version.
    pub fn parse(json: &[u8]) -> Result<Self, StoredError> {
        /// The only field that every release can read.
        #[derive(Deserialize)]
        struct OnlyVersion {
            #[serde(rename = "level", default = "first_version")]
            cluster_version: u16,
        }
        let OnlyVersion { cluster_version } = serde_json::from_slice(json)?;
        if cluster_version > CLUSTER_VERSION {
            return Err(StoredError::Newer(cluster_version));
        }
        let revision: Self = serde_json::from_slice(json)?;
        match revision.topology() {
            Ok(_) => Ok(revision),
            Err(error) => Err(StoredError::Unknown(error.to_string())),
        }
    }

    /// The revision with which a node with data starts: the stored one if the cluster was ever changed, or else the file. The file never
    /// raises the cluster version. Only the first release stores no revision.
    ///
    /// # Errors
    /// The file would hide the data of a keyspace; also see [`Self::at_version`].
    pub fn or_stored(self, stored: Option<Self>) -> Result<Self, TopologyError> {
        match stored {
            Some(stored) if stored.epoch > 0 => Ok(stored),
            Some(stored) => {
                self.check_generations(&stored)?;
                self.at_version(stored.cluster_version, stored.topology_version())
            }
            None => self.at_version(FIRST_CLUSTER_VERSION, FIRST_CLUSTER_VERSION),
        }
    }

    /// Refuses an edit of the file that changes the id of a keyspace with a generation. [`Keyspace::other_ids`](super::Keyspace::other_ids)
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

    /// Adapts this first revision to a cluster version. Options that need a higher one are deferred, unless the cluster uses them already:
    /// `in_use` is the cluster's [`Self::topology_version`].
    ///
    /// # Errors
    /// The file is invalid without these options.
    pub fn at_version(self, cluster_version: u16, in_use: u16) -> Result<Self, TopologyError> {
        let allowed = cluster_version.max(in_use);
        if self.topology_version() <= allowed {
            return Ok(Self {
                cluster_version,
                ..self
            });
        }
        Ok(Self {
            cluster_version,
            text: without_options_above(allowed, &self.text)?,
            deferred_text: self.deferred_text.or(Some(self.text)),
            ..self
        })
    }

    /// This revision with a higher cluster version, and with the deferred options if that version allows them.
    #[must_use]
    pub fn with_version(&self, cluster_version: u16) -> Self {
        let mut revision = self.clone();
        revision.cluster_version = cluster_version;
        let is_allowed = |text: &mut String| version_of(text) <= cluster_version;
        if let Some(text) = revision.deferred_text.take_if(is_allowed) {
            revision.text = text;
        }
        revision
    }

    /// The cluster version that the options in the topology need.
    pub fn topology_version(&self) -> u16 {
        version_of(&self.text)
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
            topology.drains_zones = Feature::DrainedZones.is_in(self.cluster_version);
        }
        if Feature::LargeValues.is_in(self.cluster_version) && !topology.has_value_limit {
            topology.limits.value_bytes_max = Limits::VALUE_BYTES_MAX;
        }
        if let Some(growth) = &self.growth {
            topology.growth = growth.with_copy(&self.text, &topology)?;
        }
        self.kept_defaults.apply_to(&mut topology);
        topology.leave_out(self.out_names());
        Ok(topology.at_version(self.cluster_version))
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

        let mut topology = topology.at_version(self.cluster_version);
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
            changed => changed.and_then(|next| {
                next.topology()?
                    .check_drained(is_working)
                    .map_err(ChangeError::Impossible)?;
                Ok(next)
            }),
        }
    }

    /// Refuses `what` unless the cluster version has a feature.
    pub(super) fn require(&self, feature: Feature, what: &str) -> Result<(), ChangeError> {
        if feature.is_in(self.cluster_version) {
            return Ok(());
        }
        Err(ChangeError::Impossible(format!(
            "nodes of earlier releases cannot use {what}: type `sterna upgrade finish` first"
        )))
    }

    /// The next revision, with a text that keeps what the cluster decides itself.
    pub(super) fn change_to(
        &self,
        file: &str,
        text: String,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let before = Topology::parse("topology", &self.text)?.at_version(self.cluster_version);
        let next = Topology::parse(file, &text)?;
        let text = self.reuse_names(text, [&before, &next], &entry)?;
        let next = Topology::parse(file, &text)?.at_version(self.cluster_version);
        if next.cluster_version() > self.cluster_version {
            return Err(ChangeError::Impossible(format!(
                "{file} needs cluster version {} (Redis clients need 4; strong keyspaces, `partitions` of a keyspace, `redis_cluster`, \
                 values above 4 MiB and locations need 7; tables and `region_peer` need 8; caps, priorities, `whole_sets`, kept conflicts of \
                 tables, `staged_bytes_max`, `reveal_wait_ms` and `compress_between_zones` need 9; `causal`, `raft_archive_bytes_max` and \
                 `even_placement` need 10; `out_after_s`, `confined`, `purge_every_s`, `ordered_lists` and `refuse_after_s` need 11; \
                 `encrypted_volumes` needs 12), \
                 but the cluster version is {}, so that nodes of earlier releases can take part: type `sterna upgrade finish` first",
                next.cluster_version(),
                self.cluster_version
            )));
        }
        // Nodes that know only cluster version 1 could not read the file.
        if let Some(old) = old_names(file, &text).into_iter().next()
            && !Feature::OldNames.is_in(self.cluster_version)
        {
            return Err(old.into());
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
        let (tokens, kept_defaults) = self.tokens_after(&before, &next, &entry)?;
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
            deferred_text: None,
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
            let mut before = Topology::parse("topology", text)?;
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
        Ok(revision.with_entry(entry))
    }

    /// The next revision, with a higher cluster version. From then on, nodes that do not support it are refused.
    #[must_use]
    pub fn raise(&self, cluster_version: u16, entry: ChangeEntry) -> Self {
        let mut revision = Self {
            epoch: self.epoch + 1,
            kept_defaults: self.kept_defaults_at(cluster_version),
            ..self.with_version(cluster_version)
        };

        let mut changes = vec![format!(
            "finish the upgrade from cluster version {} to {cluster_version}",
            self.cluster_version
        )];
        changes.extend(revision.adopt_defaults(self));
        revision.with_entry(ChangeEntry { changes, ..entry })
    }

    pub(super) fn with_entry(mut self, entry: ChangeEntry) -> Self {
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
    use crate::keyspaces::UNDO_MAX_MS;
    use crate::tests::{at, change};

    const KEYSPACE: &str = "[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\n";

    fn text(keyspaces: &str) -> String {
        format!(
            "cluster = \"test\"\npartitions = 1\n[[region]]\nname = \"us\"\n[[region.node]]\nid = \"us-1\"\nzone = \"a\"\n\
             http = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\n{keyspaces}"
        )
    }

    #[test]
    fn version_1_is_written_as_its_nodes_know_it() {
        let first = Revision::first("test", &text(KEYSPACE)).unwrap();
        let json = serde_json::to_string(&first).unwrap();
        assert!(!json.contains("\"level\""), "{json}");
        assert_eq!(Revision::parse(json.as_bytes()).unwrap(), first);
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
    fn a_file_does_not_raise_the_version_of_data() {
        let text = include_str!("../../regions/local.toml");
        let text = format!("{text}\n[limits]\nchanges_kept_ms = 60000\n");
        let file = Revision::first("f", &text).unwrap();
        let started = file.clone().or_stored(None).unwrap();
        assert_eq!(
            (started.cluster_version, started.topology_version()),
            (1, 1)
        );
        let stored = serde_json::to_string(&started).unwrap();
        assert!(!stored.contains("redis"), "{stored}");
        let stored = Revision::parse(stored.as_bytes()).unwrap();
        assert_eq!(file.clone().or_stored(Some(stored)).unwrap(), started);
        assert_eq!(started.raise(CLUSTER_VERSION, at(1)).text, text);
        let at_4 = file.at_version(4, 1).unwrap();
        assert_eq!((at_4.cluster_version, at_4.topology_version()), (4, 4));
    }

    #[test]
    fn values_above_4_mib_wait_for_version_7() {
        let with = |bytes: usize| text(&format!("{KEYSPACE}[limits]\nvalue_bytes_max = {bytes}\n"));
        let at_6 = |text: &str| {
            Revision::first("f", text)
                .unwrap()
                .at_version(6, 1)
                .unwrap()
        };
        let limit = |revision: &Revision| revision.topology().unwrap().limits.value_bytes_max;
        for (text, before, after) in [
            (text(KEYSPACE), 1 << 20, 8 << 20),
            (with(1 << 20), 1 << 20, 1 << 20),
            (with(6 << 20), 4 << 20, 6 << 20),
        ] {
            let revision = at_6(&text);
            assert!(revision.topology_version() <= 6, "{text}");
            let raised = revision.raise(7, at(1));
            assert_eq!((limit(&revision), limit(&raised)), (before, after));
        }
        let plain = at_6(&text(KEYSPACE));
        let refused = change(&plain, &with(6 << 20));
        assert!(refused.unwrap_err().to_string().contains("upgrade finish"));
        let named = change(&plain.raise(7, at(1)), &with(1 << 20));
        assert_eq!(limit(&named.unwrap()), 1 << 20);
    }

    /// An earlier release used a Redis keyspace at any cluster version. Without the keyspace, its data would be deleted.
    #[test]
    fn options_that_are_in_use_are_not_deferred() {
        let file = Revision::first("f", include_str!("../../regions/local.toml")).unwrap();
        let stored = Revision {
            cluster_version: 1,
            ..file.clone()
        };
        assert_eq!(file.or_stored(Some(stored.clone())).unwrap(), stored);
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
    fn old_names_need_nodes_that_know_them() {
        let first = Revision::first("test", &text(KEYSPACE)).unwrap();
        let old = text(&format!("{KEYSPACE}consistency = \"all\""));
        let refused = change(&first, &old).unwrap_err().to_string();
        assert!(refused.contains("`all_regions`"), "{refused}");
        assert!(change(&first.raise(2, at(1)), &old).is_ok());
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
        let refused = create("lww", UNDO_MAX_MS + 2).unwrap_err().to_string();
        assert!(refused.contains("upgrade finish"), "{refused}");
    }
}
