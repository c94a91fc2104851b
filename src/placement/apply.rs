//! All kinds of changes to a running cluster, and the revision that each leads to.

use std::collections::BTreeMap;
use std::sync::Arc;

use sterna_core::growth::Decision;
use sterna_core::{CLUSTER_VERSION, Duration, NodeId};

use crate::healing::Step;
use crate::{
    AccessToken, CapChange, ChangeEntry, ChangeError, KeyspaceChange, LostNodes, Revision,
    RevocationId, Topology,
};

/// A change of the cluster's metadata: topology, cluster version or tokens.
#[derive(Clone, Debug)]
pub enum MetadataChange {
    /// The text of a new topology file.
    Topology {
        /// The epoch on which the change is based.
        epoch: u64,
        /// The text.
        text: String,
    },
    /// Completes the last change of the topology: removes the nodes and regions that are leaving.
    Finish {
        /// The epoch of that change.
        epoch: u64,
    },
    /// Removes some of the leaving nodes at once. The change is complete when the others have handed over their data.
    GiveUp {
        /// The epoch of that change.
        epoch: u64,
        /// The nodes.
        lost: LostNodes,
    },
    /// Lets the cluster give up the nodes that are leaving, if their regions get stuck.
    ForceRemoval {
        /// The epoch of the change by which they leave.
        epoch: u64,
    },
    /// Raises the cluster version. From then on, nodes that do not support it are refused.
    Raise {
        /// The epoch on which the change is based.
        epoch: u64,
        /// The cluster version.
        cluster_version: u16,
    },
    /// Creates, changes or drops the keyspace with this name.
    Keyspace(String, KeyspaceChange),
    /// Sets or removes the cap of a link.
    Cap(CapChange),
    /// Begins to give the keyspace with this name this many partitions.
    Grow(String, u16),
    /// Ends this stage of a growth.
    AdvanceGrowth(u64, Decision),
    /// Aborts the growth that began in this epoch, for a reason.
    AbortGrowth(u64, String),
    /// Aborts the growth for a reason, because self-healing has waited for it in this epoch.
    YieldGrowth(u64, String),
    /// A step of self-healing, which was decided in this epoch.
    Heal(u64, Step),
    /// Holds the node with this name in place, for this time.
    Hold(String, Duration),
    /// Ends the hold of the node with this name, and forgets its failures.
    Release(String),
    /// Publishes the addresses that a node has in its own topology file.
    Move(NodeId, Arc<Topology>),
    /// Creates an access token.
    CreateToken(String, AccessToken),
    /// Replaces the first access token with the second.
    ReplaceToken(String, Box<[AccessToken; 2]>),
    /// Revokes an access token.
    RevokeToken(String),
    /// Revokes certificates. The text says whose they are.
    RevokeCertificate(RevocationId, String),
    /// Takes that back.
    UnrevokeCertificate(RevocationId),
}

impl MetadataChange {
    /// The epoch on which the change is based. `None` if it applies to any revision.
    pub fn epoch(&self) -> Option<u64> {
        match self {
            Self::Topology { epoch, .. }
            | Self::Finish { epoch }
            | Self::GiveUp { epoch, .. }
            | Self::ForceRemoval { epoch }
            | Self::Raise { epoch, .. }
            | Self::YieldGrowth(epoch, _)
            | Self::Heal(epoch, _) => Some(*epoch),
            Self::Keyspace(..)
            | Self::Cap(_)
            | Self::Grow(..)
            | Self::AdvanceGrowth(..)
            | Self::AbortGrowth(..)
            | Self::Hold(..)
            | Self::Release(_)
            | Self::Move(..)
            | Self::CreateToken(..)
            | Self::ReplaceToken(..)
            | Self::RevokeCertificate(..)
            | Self::UnrevokeCertificate(_)
            | Self::RevokeToken(_) => None,
        }
    }

    /// Whether the change may follow a revision. Steps of self-healing come at any time, so an operator need not have seen them.
    pub fn fits(&self, revision: &Revision) -> bool {
        let is_step = matches!(self, Self::Heal(..) | Self::YieldGrowth(..));
        self.epoch().is_none_or(|epoch| {
            epoch == revision.epoch || !is_step && revision.has_only_healed_since(epoch)
        })
    }

    /// Whether it may make the revision too large. Whatever else is wrong, a token or certificate can be revoked, and a change be completed.
    pub fn adds_bytes(&self) -> bool {
        matches!(
            self,
            Self::Topology { .. }
                | Self::Keyspace(..)
                | Self::Cap(CapChange { cap: Some(_), .. })
                | Self::CreateToken(..)
                | Self::ReplaceToken(..)
        )
    }
}

/// What the node that makes a change knows beside the revision.
#[derive(Clone, Debug, Default)]
pub struct Facts {
    /// The author of the change.
    pub by: String,
    /// The time, in milliseconds since 1970.
    pub at_ms: u64,
    /// The node itself and those that are connected to it, each with the highest cluster version that it supports.
    pub connected: BTreeMap<NodeId, u16>,
}

impl Facts {
    /// The facts if all nodes of a topology are connected, and run this release.
    pub fn with_all_nodes(topology: &Topology, by: String, at_ms: u64) -> Self {
        let connected = topology.nodes().map(|it| (it.id, CLUSTER_VERSION));
        Self {
            by,
            at_ms,
            connected: connected.collect(),
        }
    }

    /// The entry of the history, without its epoch and its lines.
    pub fn entry(&self) -> ChangeEntry {
        ChangeEntry {
            at_ms: self.at_ms,
            by: self.by.clone(),
            ..ChangeEntry::default()
        }
    }

    /// Checks whether all nodes of a topology are connected, and support a cluster version.
    ///
    /// # Errors
    /// It names those that are not, or do not.
    pub fn check_version(&self, topology: &Topology, wanted: u16) -> Result<(), ChangeError> {
        let nodes = topology.nodes();
        let lacking = nodes.filter_map(|node| match self.connected.get(&node.id) {
            None => Some(format!("`{}` is not connected", node.name)),
            Some(known) if *known < wanted => {
                Some(format!("`{}` supports only version {known}", node.name))
            }
            Some(_) => None,
        });

        let lacking = Vec::from_iter(lacking);
        if lacking.is_empty() {
            return Ok(());
        }
        Err(ChangeError::Impossible(format!(
            "all nodes must be connected and support cluster version {wanted}: {}. Upgrade and start them, or remove what is gone for good \
             from the topology",
            lacking.join(", ")
        )))
    }

    fn absent_nodes(&self, topology: &Topology) -> Vec<String> {
        let nodes = topology.nodes();
        let absent = nodes.filter(|it| !self.connected.contains_key(&it.id));
        absent.map(|it| it.name.clone()).collect()
    }
}

impl Revision {
    /// The revision after a change that [fits](MetadataChange::fits) this one. It has the same epoch if there was nothing to do.
    ///
    /// Whether the data has moved is not checked here, so the caller must know that before it finishes a change.
    ///
    /// # Errors
    /// The change is invalid, or the cluster cannot make it.
    pub fn apply(&self, change: MetadataChange, facts: &Facts) -> Result<Self, ChangeError> {
        let mut next = self.changed(change, facts)?;

        if let Some(removal) = &next.forced_removal
            && !removal.holds_in(&next)?
        {
            next.forced_removal = None;
        }
        Ok(next)
    }

    fn changed(&self, change: MetadataChange, facts: &Facts) -> Result<Self, ChangeError> {
        let entry = facts.entry();

        match change {
            MetadataChange::Topology { text, .. } => {
                let is_working = |node| facts.connected.contains_key(&node);
                self.change("topology", &text, entry, is_working)
            }
            MetadataChange::Finish { .. } if self.unfinished.is_empty() => Ok(self.clone()),
            MetadataChange::Finish { .. } => {
                let changes = vec!["the change is complete".to_owned()];
                Ok(self.finish(ChangeEntry { changes, ..entry })?)
            }
            MetadataChange::GiveUp { lost, .. } => self.continue_without(&lost, entry),
            MetadataChange::ForceRemoval { .. } => self.force_removal(entry),
            MetadataChange::Raise {
                cluster_version, ..
            } => {
                if cluster_version <= self.cluster_version {
                    return Ok(self.clone());
                }
                facts.check_version(&self.topology()?, cluster_version)?;
                Ok(self.raise(cluster_version, entry))
            }
            MetadataChange::Keyspace(name, change) => self.change_keyspace(&name, change, entry),
            MetadataChange::Cap(change) => self.change_cap(&change, entry),
            MetadataChange::Grow(name, partitions) => {
                let absent = facts.absent_nodes(&self.topology()?);
                self.begin_growth(&name, partitions, &absent, entry)
            }
            MetadataChange::AdvanceGrowth(stage, decision) => {
                self.advance_growth(stage, decision, entry)
            }
            MetadataChange::AbortGrowth(began, why) => self.abort_growth(began, &why, entry),
            MetadataChange::YieldGrowth(_, why) => {
                let began = self.growth.as_ref().map_or(0, |it| it.began);
                self.abort_growth(began, &why, entry)
            }
            MetadataChange::Heal(_, step) => self.heal(step, facts.at_ms),
            MetadataChange::Hold(name, time) => self.hold(&name, time, entry),
            MetadataChange::Release(name) => self.release(&name, entry),
            MetadataChange::Move(node, file) => Ok(self.move_node(node, &file, entry)?),
            MetadataChange::CreateToken(name, token) => {
                self.change_token(&name, Some(token), entry)
            }
            MetadataChange::ReplaceToken(name, pair) => self.replace_token(&name, *pair, entry),
            MetadataChange::RevokeToken(name) => self.change_token(&name, None, entry),
            MetadataChange::RevokeCertificate(id, holder) => self.revoke(id, holder, entry),
            MetadataChange::UnrevokeCertificate(id) => self.unrevoke(&id, entry),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use super::*;

    fn file(nodes: &[u8]) -> String {
        let mut text = "cluster = 'c'\npartitions = 1\n[[region]]\nname = 'us'\n".to_owned();
        for n in nodes {
            writeln!(text, "[[region.node]]\nid = 'us-{n}'\nzone = 'a'").unwrap();
            writeln!(text, "http = 'us-{n}:1'\npeer = 'us-{n}:2'").unwrap();
        }
        text + "[[keyspace]]\nname = 'default'\nmerge = 'lww'\n"
    }

    #[test]
    fn a_hold_that_comes_first_saves_a_growth_from_self_healing() {
        let text = format!("out_after_s = 60\n{}", file(&[1, 2, 3]));
        let first = Revision::first("test", &text).unwrap();
        let first = first.with_version(CLUSTER_VERSION);
        let facts = Facts::with_all_nodes(&first.topology().unwrap(), "ada".to_owned(), 0);

        let grow = MetadataChange::Grow("default".to_owned(), 2);
        let growing = first.apply(grow, &facts).unwrap();
        let abort = MetadataChange::YieldGrowth(growing.epoch, "dead".to_owned());
        assert!(abort.fits(&growing));
        assert_eq!(growing.apply(abort.clone(), &facts).unwrap().growth, None);

        let hold = MetadataChange::Hold("us-1".to_owned(), Duration::from_mins(1));
        assert!(!abort.fits(&growing.apply(hold, &facts).unwrap()));
    }

    #[test]
    fn nodes_that_are_away_or_old_hold_up_the_version() {
        let topology = Topology::parse("test", &file(&[1, 2, 3])).unwrap();
        let mut facts = Facts {
            connected: [(NodeId::of("us-1"), 2), (NodeId::of("us-2"), 1)].into(),
            ..Facts::default()
        };

        let refusal = facts.check_version(&topology, 2).unwrap_err().to_string();
        let lacking = ": `us-2` supports only version 1, `us-3` is not connected.";
        assert!(refusal.contains(lacking), "{refusal}");

        let upgraded = [(NodeId::of("us-2"), 2), (NodeId::of("us-3"), 3)];
        facts.connected.extend(upgraded);
        assert_eq!(facts.check_version(&topology, 2), Ok(()));
    }

    #[test]
    fn a_forced_removal_is_stored_until_its_nodes_have_left_or_others_leave() {
        let apply = |revision: &Revision, change| {
            let next = revision.apply(change, &Facts::default()).unwrap();
            Revision::parse(&serde_json::to_vec(&next).unwrap()).unwrap()
        };
        let to_nodes = |nodes: &[u8]| MetadataChange::Topology {
            epoch: 0,
            text: file(nodes),
        };
        let force = || MetadataChange::ForceRemoval { epoch: 0 };

        let first = Revision::first("f", &file(&[1, 2, 3, 4, 5])).unwrap();
        let first = first.with_version(CLUSTER_VERSION);
        assert_eq!(apply(&first, force()).epoch, 0);

        let forced = apply(&apply(&first, to_nodes(&[1, 2, 3, 4])), force());
        assert_eq!(apply(&forced, force()), forced);

        let hold = MetadataChange::Hold("us-1".to_owned(), Duration::from_secs(1));
        for (change, stays) in [
            (hold, true),
            (MetadataChange::Finish { epoch: 0 }, false),
            (to_nodes(&[1, 2, 3]), false),
            (to_nodes(&[1, 2, 3, 4, 5]), false),
        ] {
            let next = apply(&forced, change.clone());
            assert_eq!(next.forced_removal.is_some(), stays, "{change:?}");
        }
    }
}
