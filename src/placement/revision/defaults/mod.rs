//! How a cluster gets the defaults of a cluster version: at its first start, or when its upgrade is finished.

use std::collections::BTreeSet;

use sterna_core::{Feature, KeyspaceId, KeyspaceKind};

use crate::file::describe::describe;
use crate::file::document::Document;
use crate::{DroppedKeyspace, Keyspace, MergePolicy, Revision, Topology, TopologyError};

impl Revision {
    /// This first revision of the topology `file`, for a node that has yet to learn the cluster version.
    ///
    /// A region that begins alone founds its Raft groups before it has a version, and then takes the newest. So the node places its
    /// replicas by the newest defaults from the start. If these place and confine nothing differently, it keeps the lower version, with
    /// which it can join either kind of cluster at once.
    #[must_use]
    pub fn for_empty_node(&self, file: &Topology) -> Self {
        let newest = file.upgraded();
        let earlier = newest.clone().at_version(self.cluster_version);

        let is_alike = |(a, b): (&Keyspace, &Keyspace)| {
            a.defaults.is_confined == b.defaults.is_confined && a.has_replication_of(b)
        };
        if earlier
            .keyspaces
            .iter()
            .zip(&newest.keyspaces)
            .all(is_alike)
            && earlier.copied_replicas(&newest).is_empty()
        {
            return self.clone();
        }

        let features = [
            Feature::ConfinedByDefault,
            Feature::RegionalReplication,
            Feature::EvenByDefault,
        ];
        let needed = features.map(Feature::cluster_version);
        self.with_version(needed.into_iter().fold(self.cluster_version, u16::max))
    }

    /// The ids of the keyspaces that keep the placement which they had below cluster version 12; see [`Topology::with_uneven`].
    pub fn uneven_keyspaces(&self) -> &BTreeSet<u32> {
        &self.kept_defaults.uneven
    }

    /// A parsed text with the defaults of this cluster.
    pub(super) fn with_defaults(&self, parsed: Topology) -> Topology {
        let topology = parsed.at_version(self.cluster_version);
        topology.with_uneven(self.uneven_keyspaces())
    }

    /// Lets all keyspaces stay even for good, once `even_placement` has moved them. The operator can then delete that line. Until the
    /// change is complete, an abort must still find their earlier places.
    pub(super) fn forget_uneven(&mut self) -> Result<(), TopologyError> {
        if self.unfinished.is_empty()
            && Topology::parse("topology", &self.text)?.even_placement == Some(true)
        {
            self.kept_defaults.uneven.clear();
        }
        Ok(())
    }

    /// Completes an upgrade from `before`, and describes what the new defaults change.
    ///
    /// The strong keyspaces that exist may serve other regions on purpose, so they get `confined = false`. And an upgrade moves no data,
    /// so a keyspace that would get more replicas keeps its number, until the operator removes that line.
    pub(crate) fn adopt_defaults(&mut self, before: &Self) -> Vec<String> {
        // Each revision was parsed when it was made or read.
        let Ok(topology) = before.topology() else {
            return Vec::new();
        };

        let mut lines = Vec::new();
        for old in &topology.keyspaces {
            let name = &old.name;
            let mut new = old.upgraded();
            new.take_defaults_of(self.cluster_version);

            if new.replication > old.replication {
                let count = old.replication;
                self.state_option(name, "replication", &i64::from(count).into());
                lines.push(format!(
                    "keep `replication = {count}` in keyspace {name}: apply the topology without that line to get three replicas in each \
                     region that has three nodes"
                ));
            }

            let [mut was, mut is] = [old, &new].map(|it| it.is_confined().to_string());
            if old.is_strong && !old.is_confined() && new.is_confined() {
                self.state_option(name, "confined", &false.into());
                // By this line, `sterna topology apply` notices that an older file would undo the exception.
                (was, is) = ("default".to_owned(), false.to_string());
            }

            let options = [("confined", was, is)];
            lines.extend(describe(&format!("change keyspace {name}"), options));
        }

        let is_new =
            |it: Feature| it.is_in(self.cluster_version) && !it.is_in(before.cluster_version);
        if is_new(Feature::HealingByDefault)
            && topology.out_after.is_none()
            && let Some(time) = topology.upgraded().out_after
        {
            lines.push(format!(
                "turn self-healing on: a node that is down for {} minutes gets its replicas replaced. To turn it off, apply the topology \
                 with `out_after_s = 0`",
                time.as_secs() / 60
            ));
        }
        if is_new(Feature::EvenByDefault) {
            lines.extend(self.keep_placement(&topology));
        }
        lines
    }

    /// Pins the keyspaces that the even placement would move, also the dropped ones, which may come back with their data.
    fn keep_placement(&mut self, present: &Topology) -> Option<String> {
        let is_even = present.even_placement == Some(true);
        if is_even && self.unfinished.is_empty() {
            return None;
        }

        let shared = present
            .keyspaces
            .iter()
            .filter(|it| it.has_shared_partitions());
        let dropped = self
            .dropped
            .iter()
            .filter_map(|(name, it)| it.shared_id(name));
        let ids = shared.clone().map(|it| it.id).chain(dropped);
        self.kept_defaults.uneven = ids.map(|it| it.0).collect();

        let names = Vec::from_iter(shared.map(|it| it.name.as_str())).join(", ");
        (!is_even && !names.is_empty()).then(|| {
            format!(
                "keep the replicas of {names} where they are: to spread them evenly like those of new keyspaces, apply the topology with \
                 `even_placement = true`"
            )
        })
    }

    /// Writes an option of a keyspace, also into the text to which an abort would return, unless that has its own.
    fn state_option(&mut self, keyspace: &str, option: &str, value: &toml_edit::Value) {
        for text in std::iter::once(&mut self.text).chain(&mut self.unfinished) {
            if let Ok(mut document) = Document::parse(text)
                && !document.has(keyspace, option)
            {
                document.set(keyspace, option, Some(value.clone()));
                *text = document.to_string();
            }
        }
    }
}

impl DroppedKeyspace {
    /// Its id, if it had no `partitions` of its own, and was for HTTP clients.
    fn shared_id(&self, name: &str) -> Option<KeyspaceId> {
        let (id, merge) = match self.merge.strip_prefix("strong ") {
            Some(merge) => (KeyspaceId::of_strong(name), merge),
            None => (KeyspaceId::of(name), self.merge.as_str()),
        };
        let is_shared = MergePolicy::parse(merge)?.kind() == KeyspaceKind::Http;
        is_shared.then(|| self.generation.map_or(id, |it| id.with_generation(it)))
    }
}

#[cfg(test)]
mod tests;
