//! Derives the state of each region, and of an upgrade, from a survey and the topology.

use std::sync::Arc;

use serde::Serialize;
use sterna_core::node::METADATA;
use sterna_core::{CLUSTER_VERSION, NodeId};
use sterna_placement::healing::{Census, Group, GroupId};
use sterna_placement::{Keyspace, Placement, Region, Revision, Topology};

use crate::api::{NodeHandle, Privilege};

use super::report::Report;
use super::survey::Survey;
use super::{Console, Visible};

/// The cluster as the node `me` sees it.
pub(super) struct Cluster<'a> {
    /// That of `visible`. The placement and the census have all keyspaces, but no names.
    pub(super) topology: &'a Topology,
    pub(super) placement: &'a Placement,
    pub(super) revision: Arc<Revision>,
    pub(super) me: NodeId,
    pub(super) survey: &'a Survey,
    pub(super) census: Census<'a>,
    pub(super) visible: &'a Visible<'a>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum RegionState {
    Ok,
    /// A node does not answer, or is not ready.
    Degraded,
    /// A partition has lost its quorum. Strong partitions do not count.
    Down,
    /// No node answers.
    Unreachable,
}

#[derive(Serialize)]
pub(super) struct Upgrade {
    #[serde(rename = "level")]
    pub(super) cluster_version: u16,
    /// The highest cluster version that any node supports.
    #[serde(rename = "level_known")]
    known_version: u16,
    pub(super) nodes: usize,
    /// The number of nodes that support `known_version`.
    pub(super) nodes_upgraded: usize,
}

impl<'a> Cluster<'a> {
    pub(super) fn new<N: NodeHandle>(
        console: &'a Console<N>,
        survey: &'a Survey,
        visible: &'a Visible<'a>,
    ) -> Self {
        let revision = console.api.node.revision();
        let whole = &*console.api.topology;
        Self {
            census: survey.census(Arc::clone(&revision), whole, console.layout()),
            topology: &visible.topology,
            placement: console.placement(),
            revision,
            me: console.api.node.node(),
            survey,
            visible,
        }
    }

    /// The reports of all nodes that have answered.
    pub(super) fn reports(&self) -> impl Iterator<Item = &Report> {
        let regions = self.topology.regions.iter();
        regions.flat_map(|region| self.survey.reports(region))
    }

    /// The Raft groups that the caller may see.
    pub(super) fn visible_groups(&self) -> impl Iterator<Item = (&GroupId, &Group)> {
        let groups = self.census.groups().iter();
        groups.filter(|((_, partition), _)| self.visible.has_keyspace(partition.keyspace))
    }

    /// Whether the caller may learn of a key or a table.
    pub(super) fn may_read(&self, keyspace: &Keyspace, name: &[u8]) -> bool {
        let caller = self.visible.caller;
        caller.check(Privilege::Read, Some(&keyspace.name)).is_ok()
            && caller.check_key(name).is_ok()
    }

    pub(super) fn state_of(&self, region: &Region) -> RegionState {
        let survey = self.survey;
        let silent = region
            .nodes
            .iter()
            .filter(|node| survey.is_silent(node.id))
            .count();
        if silent == region.nodes.len() {
            RegionState::Unreachable
        } else if silent > 0 && !self.has_majorities(region) {
            RegionState::Down
        } else if silent > 0
            || survey
                .reports(region)
                .any(|report| !report.state.not_ready.is_empty())
        {
            RegionState::Degraded
        } else {
            RegionState::Ok
        }
    }

    /// Whether most voters of each partition are up. Those are not the nodes of the placement while a substitute is still copying.
    fn has_majorities(&self, region: &Region) -> bool {
        let out = region
            .nodes
            .iter()
            .filter(|it| self.topology.out.contains(&it.id));
        let mut stuck = out.flat_map(|it| self.census.groups_without_majority(it.id));

        // No node that answers is a voter of such a group. Its only replicas are on nodes that are out.
        let has_no_voter = |id: &GroupId| {
            let group = self.census.groups().get(id);
            id.0 == region.id
                && id.1.keyspace != METADATA
                && group.is_some_and(|it| it.claims.is_empty())
        };
        if stuck.any(has_no_voter) {
            return false;
        }

        let groups = self.census.groups().iter();
        let mut own = groups.filter(|((of, it), _)| *of == region.id && it.keyspace != METADATA);

        own.all(|(_, group)| {
            let may_vote = |node: &&NodeId| {
                let has_testified = self
                    .survey
                    .report(**node)
                    .is_some_and(|it| it.testimony.is_some());
                !self.survey.is_gone(**node) && (!has_testified || group.claims.is_empty())
            };
            let unknown = group.wanted.iter().filter(may_vote);
            2 * (group.claims.len() + unknown.count()) > group.wanted.len()
        })
    }

    /// The upgrade in progress, if any node supports a cluster version above the active one.
    pub(super) fn upgrade(&self) -> Option<Upgrade> {
        let nodes = self.topology.nodes();
        let reports = nodes.filter_map(|node| self.survey.node(node.id)?.last.as_ref());
        let versions = reports.map(|(report, _)| report.state.known_version);
        let versions: Vec<u16> = versions.collect();
        let known_version = versions.iter().copied().fold(CLUSTER_VERSION, u16::max);
        (self.revision.cluster_version < known_version).then(|| Upgrade {
            cluster_version: self.revision.cluster_version,
            known_version,
            nodes: self.topology.nodes().count(),
            nodes_upgraded: versions.iter().filter(|it| **it == known_version).count(),
        })
    }
}
