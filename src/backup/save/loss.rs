//! Finds keyspaces that have lost their data, so that an empty backup never takes the place of a good one.
//!
//! Little data alone means nothing, because clients may have deleted it. But deletes add to the history of a keyspace, whereas one that has
//! begun again on empty disks lacks changes that the last backup has read.

use std::collections::{BTreeMap, BTreeSet};

use indicatif::ProgressBar;
use sterna_client::Client;
use sterna_command::{Result, clock, cluster_version};
use sterna_core::VersionVector;
use sterna_placement::Topology;
use sterna_wire::change_record::{Change, TableChange};
use sterna_wire::feed::decode_position;

use crate::catalog::recorded_losses;
use crate::catalog::summary::Summary;
use crate::format::description::LostKeyspace;
use crate::format::manifest::{Keyspace, Manifest, ancestors, chain};
use crate::format::reader::{Reader, check_records, records};

/// A loss that a new backup has found.
pub(super) struct Loss {
    lost: LostKeyspace,
    pub(super) text: String,
}

/// The keyspaces that have grown, by name, with the ids that they began with.
#[derive(Default)]
pub(super) struct FirstIds(BTreeMap<String, u32>);

impl FirstIds {
    pub(super) async fn fetch(client: &Client) -> Result<Self> {
        let status = cluster_version::full_status(client).await?;
        Ok(Self(status.first_ids))
    }

    fn of_topology(text: &str) -> Self {
        let topology = Topology::parse("topology", text);
        topology
            .map(|it| Self(sterna_placement::first_ids(&it)))
            .unwrap_or_default()
    }

    /// Whether the backups prove that a keyspace has grown from the one that they have under its name.
    fn has_grown_from(&self, reader: Reader<'_>, backups: &[Manifest], name: &str) -> bool {
        let Some(first) = self.0.get(name) else {
            return false;
        };
        if backups
            .iter()
            .any(|one| saved_id(one, name) == Some(*first))
        {
            return true;
        }

        // It may have grown before the oldest backup, too.
        let last = backups.iter().rfind(|one| one.keyspaces.contains_key(name));
        let topology = last.and_then(|one| one.topology(reader).ok().flatten());
        topology.is_some_and(|text| Self::of_topology(&text).0.get(name) == Some(first))
    }
}

/// What a new full backup records as lost: its own losses and earlier ones, until they are accepted.
pub(super) fn unaccepted(
    backups: &[Manifest],
    losses: Vec<Loss>,
    accepted: &[String],
) -> BTreeSet<LostKeyspace> {
    let mut all = BTreeSet::from_iter(losses.into_iter().map(|it| it.lost));
    all.extend(recorded_losses(backups).cloned());
    all.retain(|it| !accepted.contains(&it.keyspace));
    all
}

/// Finds each keyspace of which `new` lacks most data, although no client has deleted it. Those in `accepted` are not examined.
pub(super) fn lost_keyspaces(
    reader: Reader<'_>,
    backups: &[Manifest],
    (new, first_ids): (&Manifest, &FirstIds),
    accepted: &[String],
) -> Vec<Loss> {
    let newest = backups.last().into_iter();
    let names = newest.flat_map(|last| last.keyspaces.keys().chain(&last.missing));

    let mut lost = Vec::new();
    for name in names.filter(|name| !accepted.contains(name) && !new.lacks(name)) {
        let source = backups.iter().rfind(|one| one.keyspaces.contains_key(name));
        let Some(source) = source.filter(|source| is_suspect(reader, name, source, new)) else {
            continue;
        };
        let chain = chain(backups, source, name).unwrap_or_default();
        let lines = new.keyspaces.get(name).map_or(0, |entry| entry.lines);

        // This upper bound usually saves reading the chain.
        let saved_max: u64 = chain.iter().map(|(_, entry)| entry.lines).sum();
        if 2 * lines >= saved_max {
            continue;
        }

        // Without a growth, another id in the same cluster means that the keyspace was dropped and created again.
        if saved_id(source, name) != saved_id(new, name)
            && new.description.may_follow(&source.description)
            && !first_ids.has_grown_from(reader, backups, name)
        {
            continue;
        }

        let (saved, bound) = if reader.can_read(source) {
            (live_lines(reader, &chain).unwrap_or(saved_max), "")
        } else {
            (saved_max, ", counting its encrypted changes")
        };
        if 2 * lines < saved {
            let full = ancestors(backups, source).pop().unwrap_or(source);
            lost.push(Loss {
                lost: LostKeyspace {
                    keyspace: name.clone(),
                    backup: source.name.clone(),
                    chain: full.name.clone(),
                },
                text: format!(
                    "keyspace `{name}` has {lines} lines of data, and backup {} has {saved}{bound}",
                    source.name
                ),
            });
        }
    }
    lost
}

/// The id that a keyspace has in a backup.
fn saved_id(backup: &Manifest, name: &str) -> Option<u32> {
    let entry = backup.keyspaces.get(name)?;
    decode_position(entry.position.as_bytes()).map(|(id, _)| id.0)
}

/// Whether a keyspace may have begun again since the backup `old`.
fn is_suspect(reader: Reader<'_>, name: &str, old: &Manifest, new: &Manifest) -> bool {
    let options = old.options(reader, name).ok().flatten();
    let eviction = options.as_ref().and_then(|it| it.get("eviction"));
    // Such a cache begins empty by design.
    if eviction.is_some_and(|it| it == "allkeys-lru") {
        return false;
    }

    let is_same_cluster = new.description.may_follow(&old.description);
    match old.keyspaces.get(name).zip(new.keyspaces.get(name)) {
        Some((_, now)) if now.after.is_some() => false,
        Some((before, now)) => !is_same_cluster || lacks_history(&before.position, &now.position),
        None => !is_same_cluster,
    }
}

/// Whether a position lacks most changes of an earlier one. It may lack a few, if a region was lost with its last writes.
fn lacks_history(before: &str, now: &str) -> bool {
    let positions = decode_position(before.as_bytes()).zip(decode_position(now.as_bytes()));
    let Some(((old_id, before), (id, now))) = positions else {
        return false;
    };

    // In a growth, each partition passes its history on to its children. Without one, another id means another keyspace.
    let children = now.partitions.len() / before.partitions.len().max(1);
    if id != old_id && children < 2 {
        return false;
    }
    let parents = before
        .partitions
        .into_iter()
        .flat_map(|parent| std::iter::repeat_n(parent, children));

    let count = |it: &VersionVector| it.iter().map(|dot| u128::from(dot.number)).sum::<u128>();
    let mut read = 0;
    let mut kept = 0;
    for (before, now) in parents.zip(now.partitions) {
        let before = before.since.unwrap_or_default();
        read += count(&before);
        kept += count(&before.meet(&now.since.unwrap_or_default()));
    }
    2 * kept < read
}

/// How many lines of data a restore of a chain would bring back now.
fn live_lines(reader: Reader<'_>, chain: &[(&str, &Keyspace)]) -> Result<u64> {
    let bar = ProgressBar::hidden();
    let mut summary = Summary::default();
    for (folder, entry) in chain {
        let is_full = entry.is_full();
        let read = check_records(reader, folder, entry, &bar, |it| summary.add(&it, is_full));
        read.map_err(reader.store.error("read", folder))?;
    }

    let all = chain
        .iter()
        .flat_map(|(folder, entry)| records(reader, folder, entry, &bar));
    let now = clock::wall();
    let mut live = 0;
    for (number, record) in (1..).zip(all.filter_map(Result::transpose)) {
        let record = record.map_err(reader.store.error("read", ""))?;
        live += u64::from(
            match summary.surviving(number, record)?.map(|it| it.change) {
                Some(put @ Change::Put { .. }) => !put.has_expired(now),
                Some(Change::Table(_, change)) => matches!(change, TableChange::Item(_, Some(_))),
                Some(Change::Delete(_) | Change::Expire(_)) | None => false,
            },
        );
    }
    Ok(live)
}
