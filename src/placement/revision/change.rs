//! Changes of the topology of a running cluster.
//!
//! Nodes and regions that are removed stay in the topology until their data is elsewhere. Meanwhile the nodes have weight 0, and the
//! regions accept no writes.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{Duration, Eviction, NodeId, PartitionId, RegionId};

use crate::file::describe::{describe, or_none};
use crate::{Cap, CapChange, Keyspace, Placement, Topology};

/// One event loop drives all replicas of a node, so each one delays the requests of all keyspaces a little.
const NODE_REPLICAS_MAX: usize = 5_000;

impl Topology {
    /// Adds the nodes and regions that only `before` has, as leaving. Marks the regions that have gained a keyspace as joining.
    pub fn add_leaving(&mut self, before: &Self) {
        let [old, new] = [before, self].map(|it| BTreeSet::from_iter(it.nodes().map(|it| it.id)));
        self.leaving.extend(old.difference(&new));
        self.joining.extend(new.difference(&old));

        // The oldest text comes last, and only that counts: a forced change leaves keyspaces out of the others.
        let keyspaces = self.keyspaces.iter().map(|it| it.id);
        self.creating = keyspaces
            .filter(|id| before.keyspace(*id).is_none())
            .collect();

        for old in &before.regions {
            let Some(region) = self.regions.iter_mut().find(|region| region.id == old.id) else {
                self.regions.push(old.clone());
                continue;
            };
            for node in &old.nodes {
                if region.nodes.iter().all(|known| known.id != node.id) {
                    let mut node = node.clone();
                    node.weight = 0;
                    region.nodes.push(node);
                }
            }
        }
        for link in &before.links {
            if self.link(link.between.0, link.between.1).is_none() {
                self.links.push(link.clone());
            }
        }
        for old in &before.keyspaces {
            let keyspace = self
                .keyspaces
                .iter_mut()
                .find(|keyspace| keyspace.id == old.id);
            let Some(keyspace) = keyspace else {
                continue;
            };
            // The Raft groups of a strong keyspace move its data themselves.
            if keyspace.is_strong {
                let regions = old.regions.iter();
                let vacating = regions.filter(|region| !keyspace.regions.contains(region));
                keyspace.vacating.extend(vacating);
                continue;
            }
            let regions = keyspace.regions.iter().copied();
            let joining = regions.filter(|region| !old.regions.contains(region));
            keyspace.joining.extend(joining);
            for region in &old.regions {
                if !keyspace.regions.contains(region) {
                    keyspace.regions.push(*region);
                    keyspace.closing.push(*region);
                    if let Some(&count) = old.defaults.replicas.get(region) {
                        keyspace.defaults.replicas.insert(*region, count);
                        keyspace.newest_defaults.replicas.insert(*region, count);
                    }
                }
            }
        }
    }

    /// Makes all keyspaces read-only in all regions.
    pub fn close_keyspaces(&mut self) {
        self.growth = None;
        for keyspace in &mut self.keyspaces {
            keyspace.closing.clone_from(&keyspace.regions);
        }
    }

    pub(crate) fn lacks_all_regions_of(&self, keyspace: &Keyspace) -> bool {
        keyspace.regions.iter().all(|it| self.region(*it).is_none())
    }

    /// Checks whether a running cluster can change to another topology.
    ///
    /// # Errors
    /// Says what cannot change, and what to do instead.
    pub fn check_change(&self, next: &Self) -> Result<(), String> {
        if self.cluster != next.cluster {
            return Err(format!(
                "the cluster is called `{}`, not `{}`: is this the right file?",
                self.cluster, next.cluster
            ));
        }
        if self.partitions != next.partitions {
            return Err(format!(
                "`partitions` is {} and can never change: give each keyspace more with `sterna keyspace grow`",
                self.partitions
            ));
        }
        for node in next.nodes() {
            let (old, new) = (self.region_of(node.id), next.region_of(node.id));
            if let (Some(old), Some(new)) = (old, new)
                && old.id != new.id
            {
                return Err(format!(
                    "node `{}` moves from region `{}` to `{}`: remove it first, and add it with an empty directory",
                    node.name, old.name, new.name
                ));
            }
            let other = self
                .nodes()
                .find(|other| other.id != node.id && other.peer == node.peer);
            if let Some(other) = other.filter(|_| self.node(node.id).is_none()) {
                return Err(format!(
                    "the new node `{}` has the address of `{}`: use another port, or remove `{}` first",
                    node.name, other.name, other.name
                ));
            }
        }
        for keyspace in &next.keyspaces {
            let Some(old) = self.keyspace_named(&keyspace.name) else {
                continue;
            };
            if old.kind() != keyspace.kind() {
                return Err(format!(
                    "keyspace `{}` is `{}` and can never change to `{}` like this: add one with another name, and fill it with `sterna restore --as`. For more partitions, use `sterna keyspace grow`",
                    keyspace.name,
                    old.kind(),
                    keyspace.kind()
                ));
            }
            if !keyspace
                .regions
                .iter()
                .any(|region| old.regions.contains(region))
            {
                return Err(format!(
                    "keyspace `{}` would lose all its regions at once: first add the new ones",
                    keyspace.name
                ));
            }
            self.check_copies_stay(old, keyspace)?;
        }
        self.check_replicas(next)
    }

    /// Refuses a change by which the default of `replication` would fall in a region.
    fn check_copies_stay(&self, old: &Keyspace, new: &Keyspace) -> Result<(), String> {
        if new.has_replication {
            return Ok(());
        }

        let staying = old.regions.iter().filter(|it| new.regions.contains(it));
        for region in staying.filter_map(|it| self.region(*it)) {
            // A strong keyspace may have had fewer replicas than its `replication`.
            let before = usize::from(old.replication_in(region.id)).min(region.nodes.len());
            let after = new.replication_in(region.id);

            if usize::from(after) < before {
                return Err(format!(
                    "keyspace `{}` has {before} copies in region `{}`, and would have only {after}, because a region would have fewer than \
                     three nodes: add nodes in the same file, or write `replication = {after}` below this `[[keyspace]]`",
                    new.name, region.name
                ));
            }
        }
        Ok(())
    }

    /// Refuses new keyspaces that give a node too many replicas. Nothing else is refused: a lost node must be removable.
    pub(crate) fn check_replicas(&self, next: &Self) -> Result<(), String> {
        let placement = Placement::new(next);
        for node in next.nodes() {
            let held = placement.partitions_of(node.id);
            if held.len() > NODE_REPLICAS_MAX
                && held.iter().any(|it| self.keyspace(it.keyspace).is_none())
            {
                return Err(format!(
                    "node `{}` would have {} replicas, and may have {NODE_REPLICAS_MAX}: use fewer partitions, or add nodes",
                    node.name,
                    held.len()
                ));
            }
        }
        Ok(())
    }

    /// The names of the default keyspaces before and after a change, if they differ.
    fn changed_default<'a>(&'a self, next: &'a Self) -> Option<(&'a str, &'a str)> {
        let (before, after) = (
            &self.default_keyspace()?.name,
            &next.default_keyspace()?.name,
        );
        (before != after).then_some((before, after))
    }

    /// Describes the changes to another topology, one in each line.
    pub fn describe_change(&self, next: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for region in &next.regions {
            match self.region(region.id) {
                None => lines.push(format!("add region {}", region.name)),
                Some(old) => lines.extend(describe(
                    &format!("change region {}", region.name),
                    [("location", or_none(old.location), or_none(region.location))],
                )),
            }
        }
        for region in &self.regions {
            if next.region(region.id).is_none() {
                lines.push(format!("remove region {}", region.name));
            }
        }
        for node in next.nodes() {
            match self.node(node.id) {
                None => lines.push(format!("add node {}", node.name)),
                Some(old) => lines.extend(describe(
                    &format!("change node {}", node.name),
                    [
                        ("zone", old.zone.clone(), node.zone.clone()),
                        ("http", old.http.clone(), node.http.clone()),
                        ("peer", old.peer.clone(), node.peer.clone()),
                        (
                            "region_peer",
                            or_none(old.region_peer.as_ref()),
                            or_none(node.region_peer.as_ref()),
                        ),
                        // Other nodes send clients there.
                        (
                            "redis_cluster",
                            or_none(old.redis_cluster.as_ref()),
                            or_none(node.redis_cluster.as_ref()),
                        ),
                        ("weight", old.weight.to_string(), node.weight.to_string()),
                    ],
                )),
            }
        }
        for node in self.nodes().filter(|node| next.node(node.id).is_none()) {
            lines.push(format!("remove node {}", node.name));
        }
        for keyspace in &next.keyspaces {
            match self.keyspace(keyspace.id) {
                None if keyspace.is_strong => {
                    lines.push(format!("create strong keyspace {}", keyspace.name));
                }
                None => lines.push(format!("create keyspace {}", keyspace.name)),
                Some(old) => {
                    let name = &keyspace.name;
                    let names = |all: &[RegionId], others: &[RegionId], topology: &Self| {
                        let ids = all.iter().filter(|id| !others.contains(id));
                        let names = ids.filter_map(|id| Some(topology.region(*id)?.name.clone()));
                        names.collect::<Vec<_>>().join(", ")
                    };
                    let added = names(&keyspace.regions, &old.regions, next);
                    if !added.is_empty() {
                        lines.push(format!("store keyspace {name} also in {added}"));
                    }
                    let removed = names(&old.regions, &keyspace.regions, self);
                    if !removed.is_empty() {
                        lines.push(format!("remove keyspace {name} from {removed}"));
                    }
                    let (before, after) = (old.regions.iter(), keyspace.regions.iter());
                    let before = before.filter(|id| keyspace.regions.contains(id));
                    let is_reordered = !before.eq(after.filter(|id| old.regions.contains(id)));
                    if keyspace.is_strong && is_reordered {
                        let order = names(&keyspace.regions, &[], next);
                        lines.push(format!("lead keyspace {name} in this order: {order}"));
                    }
                    let seconds = |time: Option<Duration>| {
                        or_none(time.map(|it| format!("{}s", it.as_secs())))
                    };
                    let limit = |it: &Keyspace| or_none(it.capacity.map(|it| it.bytes_max));
                    let eviction = |it: &Keyspace| or_none(it.capacity.map(|it| it.eviction));
                    lines.extend(describe(
                        &format!("change keyspace {name}"),
                        [
                            (
                                "replicas in each region",
                                old.replication_text(),
                                keyspace.replication_text(),
                            ),
                            (
                                "consistency",
                                old.consistency.to_string(),
                                keyspace.consistency.to_string(),
                            ),
                            ("max_bytes", limit(old), limit(keyspace)),
                            ("eviction", eviction(old), eviction(keyspace)),
                            (
                                "whole_sets",
                                or_none(old.whole_sets),
                                or_none(keyspace.whole_sets),
                            ),
                            (
                                "split_transactions",
                                old.splits_transactions.to_string(),
                                keyspace.splits_transactions.to_string(),
                            ),
                            (
                                "priority",
                                old.priority_name().to_owned(),
                                keyspace.priority_name().to_owned(),
                            ),
                            (
                                "causal",
                                old.is_causal().to_string(),
                                keyspace.is_causal().to_string(),
                            ),
                            (
                                "ordered_lists",
                                old.ordered_lists.unwrap_or_default().to_string(),
                                keyspace.ordered_lists.unwrap_or_default().to_string(),
                            ),
                            (
                                "refuse_after_s",
                                seconds(old.refuse_after),
                                seconds(keyspace.refuse_after),
                            ),
                            (
                                "confined",
                                old.is_confined().to_string(),
                                keyspace.is_confined().to_string(),
                            ),
                            ("time to live", seconds(old.ttl), seconds(keyspace.ttl)),
                            (
                                "time to keep conflicts",
                                seconds(old.conflicts_kept),
                                seconds(keyspace.conflicts_kept),
                            ),
                        ],
                    ));
                    lines.extend(old.describe_kept_defaults(keyspace));
                }
            }
        }
        for old in &self.keyspaces {
            if next.keyspace(old.id).is_none() {
                lines.push(format!("drop keyspace {}", old.name));
            }
        }
        if let Some((before, after)) = self.changed_default(next)
            && next.keyspace_named(before).is_some()
        {
            lines.push(format!(
                "make keyspace {after} the default of Redis clients"
            ));
        }
        for link in &next.links {
            let (a, b) = link.between;
            if self.link(a, b).is_none()
                && let (Some(a), Some(b)) = (next.region(a), next.region(b))
            {
                lines.push(format!("emulate the link {} - {}", a.name, b.name));
            }
        }
        for CapChange { from, to, cap } in self.changed_caps(next) {
            let old = self.cap(RegionId::of(&from), RegionId::of(&to));
            lines.extend(describe(
                &format!("change the cap from {from} to {to}"),
                [(
                    "Mbit/s",
                    or_none(old.map(Cap::mbit)),
                    or_none(cap.map(Cap::mbit)),
                )],
            ));
        }
        if self.even_placement != next.even_placement {
            lines.push(match next.even_placement {
                Some(value) => format!("set even_placement to {value}"),
                None => "unset even_placement".to_owned(),
            });
        }
        if self.encrypted_volumes != next.encrypted_volumes {
            let value = next.encrypted_volumes.unwrap_or(false);
            lines.push(format!("set encrypted_volumes to {value}"));
        }

        let seconds = |time: Option<Duration>| or_none(time.map(|it| format!("{}s", it.as_secs())));
        lines.extend(describe(
            "change the replacement of dead nodes",
            [("out_after_s", self.out_after_text(), next.out_after_text())],
        ));
        lines.extend(describe(
            "change the regular purges",
            [(
                "purge_every_s",
                seconds(self.purge_every),
                seconds(next.purge_every),
            )],
        ));

        lines.extend(self.describe_limits(next));
        lines
    }

    /// Describes for an operator the effects of a change to another topology, during the change and after it.
    pub fn consequences(&self, next: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for keyspace in &self.keyspaces {
            let name = &keyspace.name;
            if next.lacks_all_regions_of(keyspace) {
                lines.push(format!(
                    "the data of keyspace {name} leaves the cluster with its regions, and no file brings it back once they have left. To keep it, export it first, or start their nodes with `sterna serve --export-only` afterwards. Nodes that go on running delete it after an hour"
                ));
                continue;
            }
            let Some(after) = next.keyspace(keyspace.id) else {
                lines.push(format!(
                    "the data of keyspace {name} is deleted after an hour. To undo this, apply a file that has it within 50 minutes; `sterna keyspace create` would make an empty one"
                ));
                continue;
            };
            for &id in &keyspace.regions {
                if !after.regions.contains(&id)
                    && !keyspace.is_strong
                    && let Some(region) = self.region(id)
                {
                    let region = &region.name;
                    lines.push(format!(
                        "region {region} accepts no more writes to {name}, as soon as this is applied"
                    ));
                }
            }
        }
        if let Some((before, after)) = self.changed_default(next) {
            lines.push(format!(
                "Redis clients without a token that name no keyspace get {after} instead of {before}"
            ));
        }
        for keyspace in &next.keyspaces {
            let before = self.keyspace(keyspace.id).map(|old| old.capacity);
            if let (Some(before), Some(after)) = (before, keyspace.capacity)
                && after.eviction != Eviction::Never
                && before.is_none_or(|it| {
                    it.bytes_max > after.bytes_max || it.eviction != after.eviction
                })
            {
                lines.push(format!(
                    "if keyspace {} has more than {} bytes, keys are deleted in all regions, as soon as this is applied",
                    keyspace.name, after.bytes_max
                ));
            }
        }
        let is_new = |it: &&Keyspace| it.is_strong && self.keyspace(it.id).is_none();
        for keyspace in next.keyspaces.iter().filter(is_new) {
            let name = &keyspace.name;
            lines.push(format!(
                "keyspace {name} begins to work when a majority of its replicas is up"
            ));
        }
        lines.extend(self.consequences_of_confinement(next));
        lines.extend(self.consequences_of_limits(next));

        let known = self.describe_losses();
        let losses = next.describe_losses().into_iter();
        lines.extend(losses.filter(|loss| !known.contains(loss)));
        lines
    }

    /// For each node, the number of replicas that it has to copy to get from this topology to another.
    pub fn copied_replicas(&self, next: &Self) -> BTreeMap<NodeId, usize> {
        let (before, after) = (Placement::new(self), Placement::new(next));
        let copied = next.nodes().map(|node| {
            let old = before.partitions_of(node.id);
            // A new keyspace has nothing to copy.
            let is_old = |it: &&PartitionId| {
                self.nodes()
                    .any(|node| before.partitions_of(node.id).binary_search(it).is_ok())
            };
            let new = after.partitions_of(node.id).iter().filter(is_old);
            (
                node.id,
                new.filter(|it| old.binary_search(it).is_err()).count(),
            )
        });
        copied.filter(|(_, count)| *count > 0).collect()
    }
}
