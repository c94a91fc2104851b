//! Opens and closes shards: when a definition changes, when an incarnation begins, and in a growth.

use std::ops::ControlFlow;

use crate::model::store::{ColumnFamily, Span, Store, StoreError, load, save};
use crate::model::tables::{Definition, Extent, Shard, ShardId, StreamId};
use crate::state::index::names_in;
use crate::state::tables::Tables;
use crate::state::{entries, names};
use crate::{KeyspaceKind, Origin, PartitionId, Read, RegionId, Wall};

use super::keep_from;

/// Each shard that closes deletes up to this many whose time has ended.
const FORGOTTEN_MAX: usize = 4;

impl Tables<'_> {
    /// The id of the shards that the partition writes now.
    pub(super) fn own_shard(&self) -> ShardId {
        let none = Origin {
            region: RegionId(0),
            incarnation: 0,
        };
        ShardId {
            origin: self.data.state().origin.unwrap_or(none),
            index: self.partition.index,
        }
    }

    /// Ensures that a table has an open shard of the stream that its definition enables, and of no other.
    pub(in crate::state::tables) fn follow_stream(
        &self,
        definition: &Definition,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        if self.data.tables().is_importing {
            return Ok(());
        }

        let table = &definition.table.name;
        let wanted = definition.enabled_stream();
        let of_table = names::shards(self.partition, &[table.as_bytes(), &[0]].concat());
        for shard in shards_in(&Span::prefix(&of_table), store)? {
            if shard.is_open && wanted.is_none_or(|it| it.created != shard.stream.created) {
                self.close_shard(shard, store)?;
            }
        }

        let Some(spec) = wanted else {
            return Ok(());
        };
        let stream = StreamId {
            table: table.clone(),
            created: spec.created,
        };
        let name = names::shard(self.partition, &stream, self.own_shard());
        let stored = load(store, ColumnFamily::Meta, &name)?;
        let mut shard = stored.unwrap_or_else(|| Shard {
            stream,
            id: self.own_shard(),
            parent: None,
            view: spec.view,
            key_names: spec.key_names.clone(),
            is_open: true,
            kept_until: Wall(0),
            extent: Extent::default(),
        });

        // If the deciding region has lost data, it may not know that it had disabled the stream.
        shard.is_open = true;
        self.save_shard(&shard, store);
        Ok(())
    }

    /// A new incarnation may have lost records that readers have seen. So it does not use their numbers again.
    pub(in crate::state) fn roll_shards(&self, store: &mut impl Store) -> Result<(), StoreError> {
        for shard in all_shards(self.partition, store)? {
            if shard.is_open {
                self.open_child(&shard, store);
                self.close_shard(shard, store)?;
            }
        }
        Ok(())
    }

    /// Continues the open shards of the parent in a growth. The first child also keeps all its shards for their readers.
    pub(in crate::state) fn inherit_shards(
        &self,
        inherited: &[Shard],
        now: Wall,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        // These are from the seal of an abandoned closing.
        for shard in all_shards(self.partition, store)? {
            let name = names::shard(self.partition, &shard.stream, shard.id);
            store.set(ColumnFamily::Meta, name, None);
        }

        let (number, count) = self.partition.place(1);
        for mut shard in inherited.iter().cloned() {
            if shard.is_open {
                self.open_child(&shard, store);
                shard.is_open = false;
                keep_from(now, &mut shard);
            }
            if shard.id.holder(count) == number {
                self.save_shard(&shard, store);
            }
        }
        Ok(())
    }

    fn open_child(&self, parent: &Shard, store: &mut impl Store) {
        let child = Shard {
            id: self.own_shard(),
            parent: Some(parent.id),
            extent: Extent::default(),
            ..parent.clone()
        };
        self.save_shard(&child, store);
    }

    fn close_shard(&self, mut shard: Shard, store: &mut impl Store) -> Result<(), StoreError> {
        shard.is_open = false;
        keep_from(self.stream_time(store)?, &mut shard);
        self.save_shard(&shard, store);

        self.forget_shards(store)
    }

    fn save_shard(&self, shard: &Shard, store: &mut impl Store) {
        let name = names::shard(self.partition, &shard.stream, shard.id);
        if !shard.is_open {
            let entry = names::closed_shard(self.partition, shard.kept_until, &name);
            save(store, ColumnFamily::Meta, entry, &name);
        }
        save(store, ColumnFamily::Meta, name, shard);
    }

    /// Deletes some of the shards that readers no longer see. Sweeps delete their records.
    fn forget_shards(&self, store: &mut impl Store) -> Result<(), StoreError> {
        let now = self.data.state().responses_until();
        let due = Span {
            from: names::closed_shard(self.partition, Wall(0), &[]),
            to: Some(names::closed_shard(self.partition, now, &[])),
        };

        for entry in names_in(ColumnFamily::Meta, &due, FORGOTTEN_MAX, store)? {
            if let Some(name) = load::<Vec<u8>>(store, ColumnFamily::Meta, &entry)?
                && let Some(shard) = load(store, ColumnFamily::Meta, &name)?
                && !is_kept(&shard, now)
            {
                store.set(ColumnFamily::Meta, name, None);
            }
            store.set(ColumnFamily::Meta, entry, None);
        }
        Ok(())
    }
}

pub(super) fn is_kept(shard: &Shard, now: Wall) -> bool {
    shard.is_open || shard.kept_until > now
}

/// The shards of all streams in a partition.
pub(in crate::state) fn all_shards(
    partition: PartitionId,
    store: &dyn Read,
) -> Result<Vec<Shard>, StoreError> {
    if partition.kind() != KeyspaceKind::Tables {
        return Ok(Vec::new());
    }
    shards_in(&Span::prefix(&names::shards(partition, &[])), store)
}

pub(super) fn shards_in(span: &Span, store: &dyn Read) -> Result<Vec<Shard>, StoreError> {
    let mut shards = Vec::new();
    entries(store, ColumnFamily::Meta, span, |_, shard| {
        shards.push(shard);
        ControlFlow::Continue(())
    })?;
    Ok(shards)
}
