//! Reads the topologies and options in backups of earlier releases, as if this release had saved them.

use sterna_command::Result;
use sterna_placement::migrate::{lift_options, lift_text};
use sterna_placement::{KeyspaceOptions, keyspace_options};

use super::description::Description;
use super::manifest::Manifest;
use super::reader::Reader;

impl Manifest {
    /// The text of the topology when the backup, or its base, was made, with today's names. `None` if the caller was no administrator.
    pub(crate) fn topology(&self, reader: Reader<'_>) -> Result<Option<String>> {
        let saved = self.saved_topology(reader)?;
        Ok(saved.map(|text| lift_text(&text).into_owned()))
    }

    /// The options of a keyspace, with today's names. Early releases have saved them only in the topology.
    pub(crate) fn options(
        &self,
        reader: Reader<'_>,
        keyspace: &str,
    ) -> Result<Option<KeyspaceOptions>> {
        let entry = self.keyspaces.get(keyspace);
        if let Some(mut options) = entry.and_then(|it| it.options.clone()) {
            lift_options(&mut options);
            return Ok(Some(options));
        }

        let topology = self.topology(reader)?;
        Ok(topology.and_then(|text| keyspace_options(&text).remove(keyspace)))
    }

    /// Whether it is a full backup that names all lost keyspaces. Those of early releases do not.
    pub(crate) fn records_losses(&self) -> bool {
        let Description { epoch, lost, .. } = &self.description;
        self.previous.is_none() && (epoch.is_some() || !lost.is_empty())
    }
}
