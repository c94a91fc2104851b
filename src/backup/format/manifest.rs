//! The manifest, which describes a backup and names the one that it continues.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sterna_command::{Result, clock};
use sterna_core::Wall;
use sterna_placement::KeyspaceOptions;
use sterna_transfer::feed::START;
use sterna_wire::Utc;
use sterna_wire::json::KeyspaceEntry;

use super::description::Description;
use super::encryption::PublicKeys;
use super::erasures::Watermark;
use super::series::{FOLDER_SUFFIX, Series};
use super::sighting::Sighting;

/// By how much the clocks of two machines may differ.
const CLOCK_OFFSET_MAX: Duration = Duration::from_mins(5);

/// Describes a backup.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Manifest {
    /// The name of the backup's folder.
    #[serde(skip)]
    pub(crate) name: String,
    /// The segments, if the backup consists of such.
    #[serde(skip)]
    pub(crate) series: Option<Arc<Series>>,
    pub(crate) format: u16,
    /// Who can decrypt it. All backups of a chain have the same.
    #[serde(default, skip_serializing_if = "PublicKeys::is_empty")]
    pub(crate) recipients: PublicKeys,
    pub(crate) cluster: String,
    #[serde(default)]
    pub(crate) description: Description,
    /// The release that has written the backup.
    pub(crate) release: String,
    pub(crate) began: String,
    pub(crate) ended: String,
    /// The backup whose changes this one continues. `None` if this is a full one.
    pub(crate) previous: Option<String>,
    /// Backups that were made before this one, although their names sort after its name.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) follows: BTreeSet<String>,
    pub(crate) keyspaces: BTreeMap<String, Keyspace>,
    /// Keyspaces that could not be read.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) missing: Vec<String>,
    /// Confined keyspaces that the user has chosen not to save.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) left_out: BTreeSet<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Keyspace {
    pub(crate) merge: String,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) strong: bool,
    /// `None` if the keyspace had the cluster's default number of partitions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) partitions: Option<u16>,
    /// All options that the topology gave it. `None` if an earlier release took part.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) options: Option<KeyspaceOptions>,
    /// The position in the previous backup. `None` if this one has all data of the keyspace.
    pub(crate) after: Option<String>,
    /// The position at the end of this backup.
    pub(crate) position: String,
    pub(crate) lines: u64,
    pub(crate) bytes: u64,
    /// The data files, in the order in which they are replayed.
    pub(crate) files: Vec<String>,
    /// The flushes and deleted tables that its feed has reported.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) bulk_deletions: Vec<Sighting>,
    /// The erasures that had ended before this state was read. `None` if an earlier release has saved it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erasures: Option<Watermark>,
    /// In place of files: the segments, and the keyspace's id in them.
    #[serde(skip)]
    pub(crate) track: Option<(Arc<Series>, u64)>,
}

impl Keyspace {
    /// Whether it needs no earlier backup.
    pub(crate) fn is_full(&self) -> bool {
        self.after.is_none() && self.track.is_none()
    }

    /// Removes what an encrypted backup must not keep readable.
    pub(crate) fn redact(&mut self) {
        self.bulk_deletions.iter_mut().for_each(Sighting::redact);
    }

    /// A keyspace of which nothing is read yet.
    pub(crate) fn new(keyspace: &KeyspaceEntry, description: &Description) -> Self {
        Self {
            merge: keyspace.merge.clone(),
            strong: keyspace.strong,
            partitions: keyspace.partitions,
            options: description.keyspace_options.get(&keyspace.name).cloned(),
            position: START.to_owned(),
            erasures: Some(Watermark::default()),
            ..Self::default()
        }
    }
}

impl Manifest {
    pub(crate) fn kind(&self) -> &'static str {
        if self.previous.is_none() {
            "full"
        } else if self.series.is_some() {
            "follow"
        } else {
            "changes"
        }
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        !self.recipients.is_empty()
    }

    /// The part that an encrypted backup keeps readable.
    pub(crate) fn redacted(&self) -> Self {
        let mut manifest = self.clone();
        manifest.description.redact();
        manifest.keyspaces.values_mut().for_each(Keyspace::redact);
        manifest
    }

    /// Whether the cluster had a keyspace that this backup lacks.
    pub(crate) fn lacks(&self, keyspace: &String) -> bool {
        self.missing.contains(keyspace) || self.left_out.contains(keyspace)
    }

    /// How many erasures of a keyspace were saved before this backup.
    pub(crate) fn erasure_count(&self, keyspace: &str) -> usize {
        let watermark = self.keyspaces.get(keyspace).and_then(|it| it.erasures);
        watermark.map_or(0, |it| it.count)
    }

    pub(crate) fn lines(&self) -> u64 {
        self.keyspaces.values().map(|keyspace| keyspace.lines).sum()
    }

    pub(crate) fn bytes(&self) -> u64 {
        self.keyspaces.values().map(|keyspace| keyspace.bytes).sum()
    }

    /// Whether the backup's end is in the future by more than clock skew explains.
    pub(crate) fn is_in_future(&self) -> bool {
        let offset = u64::try_from(CLOCK_OFFSET_MAX.as_micros()).unwrap_or_default();
        self.ended > Utc(Wall(clock::wall().0 + offset)).to_string()
    }

    pub(crate) fn folder(&self) -> String {
        let series = self.series.as_ref();
        series.map_or_else(
            || self.name.clone(),
            |series| format!("{}{FOLDER_SUFFIX}", series.base),
        )
    }
}

/// A backup and those that it continues, back to a full one or one that is missing.
pub(crate) fn ancestors<'a>(backups: &'a [Manifest], last: &'a Manifest) -> Vec<&'a Manifest> {
    let mut found = vec![last];
    for backup in backups.iter().rev() {
        if found
            .last()
            .is_some_and(|last| last.previous.as_ref() == Some(&backup.name))
        {
            found.push(backup);
        }
    }
    found
}

/// The backups to replay, the oldest first, to get a keyspace as it was in `last`.
pub(crate) fn chain<'a>(
    backups: &'a [Manifest],
    last: &'a Manifest,
    keyspace: &str,
) -> Result<Vec<(&'a str, &'a Keyspace)>, String> {
    let (mut chain, mut needed, mut position) = (Vec::new(), Some(&last.name), None::<&str>);
    for backup in ancestors(backups, last) {
        let entry = backup.keyspaces.get(keyspace);
        let Some(entry) = entry.filter(|entry| position.is_none_or(|at| entry.position == at))
        else {
            return Err(format!(
                "keyspace {keyspace} does not continue backup {}",
                backup.name
            ));
        };
        chain.push((backup.name.as_str(), entry));
        (needed, position) = (backup.previous.as_ref(), entry.after.as_deref());
        if position.is_none() {
            chain.reverse();
            return Ok(chain);
        }
    }
    let needed = needed.map_or("", String::as_str);
    Err(format!(
        "keyspace {keyspace} needs backup {needed}, which is missing"
    ))
}
