//! What the records of a [fill](FillId) mean for the items of its generation.

use bytes::Bytes;

use crate::model::store::{ColumnFamily, Span, Store, StoreError, continue_if, load, save};
use crate::model::tables::{
    Definition, FillId, FillRecord, IndexKey, Schema, TableRef, TableVersion, table_prefix,
};
use crate::state::growth::Progress;
use crate::state::migrate::Rule;
use crate::state::{State, load_record, names};
use crate::{KeyspaceKind, Order, PartitionId, Read, Record, RecordKey};

use super::Tables;
use super::read::{definition, scan_index};

impl Tables<'_> {
    /// After a loss of data, a grown partition can no longer vouch for a fill that its ancestors began; see [`may_have_lost_items`].
    pub(in crate::state) fn forget_ancestors(
        &self,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if self.partition.kind() != KeyspaceKind::Tables
            || !Rule::TableFills.is_in(self.data.state().cluster_version)
        {
            return Ok(());
        }

        let name = names::copy_progress(self.partition);
        let progress: Option<Progress> = load(store, ColumnFamily::Meta, &name)?;
        if let Some(mut progress) = progress {
            progress.ancestors.clear();
            save(store, ColumnFamily::Meta, name, &progress);
        }
        Ok(())
    }

    /// If this is the state of a fill, prepares the indexes of its generation, or purges its items.
    pub(super) fn follow_fill(
        &mut self,
        state: &Definition,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let Some(fill) = FillRecord::State.parse(&state.table.name) else {
            return Ok(());
        };
        let present = definition(self.partition, fill.table, store)?.table.version;
        let revision = state.table.version.revision;
        if revision == FillId::SWITCHED || present.generation >= fill.generation {
            return Ok(());
        }

        let prefix = Bytes::from(table_prefix(&fill.hidden_table()));
        let derivation = self.derivation(&prefix, store)?;
        if revision == FillId::ABANDONED {
            derivation.revision = TableVersion::DROPPED;
        } else {
            // Hidden items do not expire. The rebuild that adds their deadlines after the switch leaves the indexes complete.
            derivation.change_schema(Schema {
                expiry: None,
                stream: None,
                ..state.schema.clone()
            });
        }
        self.advance_table(&prefix, store)
    }
}

/// Whether a partition of the filling region has lost data since a fill began. It then has another incarnation.
pub fn may_have_lost_items(
    partition: PartitionId,
    fill: FillId<'_>,
    store: &dyn Read,
) -> Result<bool, StoreError> {
    let key = Definition::key(&fill.name(FillRecord::Start));
    let Some(Record::Latest(start)) = load_record(partition.records(), &key, store)? else {
        return Ok(true);
    };

    // A growth also gives it another one, but loses nothing of its ancestors.
    let state = State::load(partition, store)?;
    let copy: Option<Progress> = load(store, ColumnFamily::Meta, &names::copy_progress(partition))?;
    let mut intact = copy.unwrap_or_default().ancestors;
    intact.extend(state.origin);

    let first = start.dot.origin;
    let origins = state.coverage.applied.iter().map(|dot| dot.origin);
    let later = origins.filter(|it| it.region == first.region && *it > first);
    Ok(later.chain([first]).any(|it| !intact.contains(&it)))
}

/// The revision of a record of a fill, or 0 if the partition lacks it.
pub(in crate::state) fn fill_revision(
    partition: PartitionId,
    fill: FillId<'_>,
    record: FillRecord,
    store: &dyn Read,
) -> Result<u32, StoreError> {
    let found = definition(partition, &fill.name(record), store)?;
    Ok(found.table.version.revision)
}

/// The keys of a fill's items after a position in the primary index, and where to continue. `has_room` gets the size of each item.
pub(in crate::state) fn keys_after(
    partition: PartitionId,
    fill: FillId<'_>,
    after: &[u8],
    mut has_room: impl FnMut(usize) -> bool,
    store: &dyn Read,
) -> Result<(Vec<RecordKey>, Option<Bytes>), StoreError> {
    let prefix = Bytes::from(table_prefix(&fill.hidden_table()));
    let span = Span::prefix(&[]).after(after);
    let range = (&IndexKey::PRIMARY, &span, Order::Ascending);

    let mut keys = Vec::new();
    let mut next = None;
    scan_index(partition, &prefix, range, store, &mut |position, found| {
        let key = found.location.record();
        if !has_room(key.size() + found.item.len()) {
            next = Some(Bytes::copy_from_slice(position));
        }
        keys.push(key);
        continue_if(next.is_none())
    })?;
    Ok((keys, next))
}

/// Whether a table was restored in another region, and some of its items may still be on their way.
pub(super) fn lacks_items(
    partition: PartitionId,
    table: &TableRef,
    store: &dyn Read,
) -> Result<bool, StoreError> {
    match FillId::of(&table.name, table.version.generation) {
        Some(fill) => Ok(fill_revision(partition, fill, FillRecord::Seal, store)? == 0),
        None => Ok(false),
    }
}

/// Whether a table has the definition that a restore has switched to.
pub(super) fn is_as_restored(table: &TableRef) -> bool {
    FillId::of(&table.name, table.version.generation).is_some() && table.version.revision == 1
}
