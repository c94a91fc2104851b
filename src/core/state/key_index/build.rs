//! Derives the entries of the index from records.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::element::split_stored;
use crate::model::store::{ColumnFamily, Store, StoreError, continue_if, save};
use crate::state::heads::{Converted, Presence, Records};
use crate::state::merge::partition_span;
use crate::state::names;
use crate::{KeyspaceKind, PartitionId, Read as _, RecordKey};

use super::{Counts, Kind};

/// The entries that some records need.
#[derive(Default)]
pub(super) struct Entries(pub(super) BTreeMap<Vec<u8>, Counts>);

impl Entries {
    pub(super) fn add(
        &mut self,
        partition: PartitionId,
        (name, stored): (&[u8], &[u8]),
        records: &Records<'_>,
    ) -> Result<(), StoreError> {
        let (Some((key, _)), Some(record)) = (split_stored(name), RecordKey::of_stored(name))
        else {
            return Ok(());
        };

        if partition.kind() == KeyspaceKind::Redis {
            if let Some(kind) = Kind::of_redis_key(&record.key)
                && records.presence(&record.key)? != Presence::Absent
            {
                self.0.insert(kind.entry(partition, key), Counts::ONE);
            }
        } else if let Some(kind) = Kind::of_element(&record.element) {
            let counts = Counts::of_stored(name, stored)?;
            if counts.live > 0 {
                let sum = self.0.entry(kind.entry(partition, key)).or_default();
                *sum = sum.replace(Counts::default(), counts);
            }
        }
        Ok(())
    }
}

/// Indexes about `budget` further records, each of which counts once more for each KiB. Returns the new progress.
///
/// All Redis keys must have heads.
pub(in crate::state) fn build(
    (partition, partitions): (PartitionId, u16),
    progress: &Converted,
    mut budget: usize,
    rows: &mut impl Store,
) -> Result<Converted, StoreError> {
    let all = partition_span(partition, partitions);
    let span = match progress {
        Converted::Nothing => all,
        Converted::Before(next) => all.starting_at(next),
        Converted::All => return Ok(Converted::All),
    };

    let records = Records::open(partition, rows)?;
    let mut entries = Entries::default();
    let mut progress = Converted::All;
    let mut outcome = Ok(());

    if may_need_entries(partition, &records)? {
        records.range(ColumnFamily::Records, &span, &mut |name, stored| {
            if budget == 0 {
                progress = Converted::Before(Bytes::copy_from_slice(name));
                return ControlFlow::Break(());
            }

            budget = budget.saturating_sub(1 + (name.len() + stored.len()) / 1024);
            outcome = entries.add(partition, (name, stored), &records);
            continue_if(outcome.is_ok())
        })?;
    }
    outcome?;

    for (entry, mut counts) in entries.0 {
        // The last step may have ended within this collection.
        if partition.kind() == KeyspaceKind::Http {
            counts = Counts::load(&entry, rows)?.replace(Counts::default(), counts);
        }
        counts.save(entry, rows);
    }

    save(
        rows,
        ColumnFamily::Meta,
        names::key_index(partition),
        &progress,
    );
    Ok(progress)
}

/// Most Redis keyspaces use only database 0, and need not be read.
fn may_need_entries(partition: PartitionId, records: &Records<'_>) -> Result<bool, StoreError> {
    if partition.kind() != KeyspaceKind::Redis {
        return Ok(true);
    }

    let census = records.census()?;
    Ok(census.is_none_or(|it| it.databases.keys().any(|database| *database != 0)))
}
