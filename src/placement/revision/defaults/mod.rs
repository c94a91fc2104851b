//! How a cluster gets the defaults of a cluster version: at its first start, or when its upgrade is finished.

use sterna_core::Feature;

use crate::file::describe::describe;
use crate::file::document::Document;
use crate::{Revision, Topology};

impl Revision {
    /// This first revision of the topology `file`, for a node that has yet to learn the cluster version.
    ///
    /// A region that begins alone founds its Raft groups before it has a version, and then takes the newest. So the node places its
    /// replicas by the newest defaults from the start.
    #[must_use]
    pub fn for_empty_node(&self, file: &Topology) -> Self {
        let newest = file.upgraded();
        if newest.clone().at_version(self.cluster_version) == newest {
            return self.clone();
        }

        let features = [Feature::ConfinedByDefault, Feature::RegionalReplication];
        let needed = features.map(Feature::cluster_version);
        self.with_version(needed.into_iter().fold(self.cluster_version, u16::max))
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
        lines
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

#[cfg(test)]
mod tests;
