//! Readers follow the streams during the faults. In the end, they must have seen what is stored, and a replay of each region's stream must
//! give its table.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::rc::Rc;

use bytes::Bytes;
use sterna_core::state::tables;
use sterna_core::tables::{
    IndexKey, ItemKey, RangeQuery, Shard, ShardId, ShardPosition, StreamData, StreamEvent,
    StreamId, StreamRead, StreamRecord, TableData, TableRead,
};
use sterna_core::{Order, PartitionId, RegionId, Span};
use sterna_tables::{Coordinator, Error, Item};
use sterna_test_support::bank::{self, Answer};
use sterna_test_support::history::SimResult;
use sterna_test_support::tables::description;

use crate::layout::{TABLES, partitions_of};
use crate::machine::Disk;
use crate::simulation::Simulation;

use super::work::{CONTESTED, SCRATCH, SESSIONS};

/// A replica of each partition, all in one region.
type Replicas<'a> = [(PartitionId, &'a Disk)];
type RecordsByShard = BTreeMap<(StreamId, ShardId), Vec<StreamRecord>>;

/// What the readers have seen. Each goes on where another has stopped, at any node of the region.
#[derive(Clone, Default)]
pub(super) struct Seen(Rc<RefCell<RecordsByShard>>);

impl fmt::Debug for Seen {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} shards", self.0.borrow().len())
    }
}

impl Seen {
    /// Reads a page of some shard.
    pub(super) async fn read_on(
        &self,
        coordinator: &Coordinator<'_>,
        call: u64,
    ) -> Result<Answer, Error> {
        let mut rng = fastrand::Rng::with_seed(call);
        let Some(stream) = rng.choice(coordinator.streams(&[], None, 100).await?) else {
            return Ok(Answer::Done);
        };
        let Some(Shard { id: shard, .. }) = rng.choice(coordinator.shards(&stream).await?) else {
            return Ok(Answer::Done);
        };

        let key = (stream.clone(), shard);
        let count = self.0.borrow().get(&key).map_or(0, Vec::len);
        let next = Some(count as u64);
        let page = coordinator
            .records(
                ShardPosition {
                    stream,
                    shard,
                    next,
                },
                20,
            )
            .await?;
        let page =
            page.ok_or_else(|| Error::validation(format!("{key:?} lacks position {count}")))?;

        let mut all = self.0.borrow_mut();
        let seen = all.entry(key).or_default();
        if seen.len() == count {
            seen.extend(page.records);
        }
        Ok(Answer::Done)
    }
}

impl Simulation {
    pub(crate) fn check_streams(&mut self) -> SimResult {
        let mut by_region: BTreeMap<RegionId, BTreeMap<PartitionId, &Disk>> = BTreeMap::new();
        for partition in partitions_of(&self.layout, TABLES) {
            let nodes = self
                .layout
                .regions(partition)
                .into_iter()
                .flat_map(BTreeMap::values)
                .flatten();
            for machine in nodes.filter_map(|node| self.machines.get(node)) {
                if !self.regions.is_absent(machine.region) {
                    let replicas = by_region.entry(self.group_of(machine.region)).or_default();
                    replicas.insert(partition, &machine.disk);
                }
            }
        }

        let mut events = Vec::new();
        for (region, replicas) in by_region {
            let replicas = Vec::from_iter(replicas);
            for table in [bank::TABLE, CONTESTED, SESSIONS, SCRATCH] {
                let checked =
                    check_table(table, &replicas, &self.tables.seen.0.borrow(), &mut events);
                checked.map_err(|why| format!("the stream of {table} in {region:?}: {why}"))?;
            }
        }

        events.into_iter().for_each(|what| self.count(what));
        Ok(())
    }
}

fn check_table(
    table: &str,
    replicas: &Replicas<'_>,
    seen: &RecordsByShard,
    events: &mut Vec<&'static str>,
) -> SimResult {
    let (partition, disk) = replicas.first().ok_or("no partition")?;
    let definition =
        tables::definition(*partition, table, *disk).map_err(|error| error.to_string())?;
    let Some(spec) = definition.enabled_stream() else {
        return Ok(());
    };
    let stream = StreamId {
        table: table.to_owned(),
        created: spec.created,
    };
    // A table from before the upgrade has got its stream later.
    let is_from_start = spec.created.0 / 1_000 == definition.created.0 / 1_000;

    let mut copy: BTreeMap<ItemKey, Option<Bytes>> = BTreeMap::new();
    let mut closed = Vec::new();
    for (shard, records) in read_shards(&stream, replicas)? {
        if shard.parent.is_some_and(|it| !closed.contains(&it)) {
            return Err(format!("{shard:?} does not follow a closed parent"));
        }
        closed.extend((!shard.is_open).then_some(shard.id));
        events.extend(shard.parent.map(|_| "child shards"));

        let followed = seen
            .get(&(stream.clone(), shard.id))
            .map_or(&[][..], Vec::as_slice);
        if !records.starts_with(followed) {
            return Err(format!(
                "readers have seen {followed:?}, but {shard:?} has {records:?}"
            ));
        }
        events.extend(followed.iter().map(|_| "followed stream records"));

        for record in records {
            let before = copy.insert(record.key.clone(), record.new.clone());
            if (is_from_start || before.is_some()) && before.clone().flatten() != record.old {
                return Err(format!("{record:?} follows {before:?}"));
            }
            if record.event == StreamEvent::Expire {
                events.push("expiries in streams");
            }
            events.push("replayed stream records");
        }
    }

    let items = read_items(table, replicas)?;
    for key in copy.keys().chain(items.keys().filter(|_| is_from_start)) {
        let replayed = copy.get(key).and_then(Option::as_ref);
        if replayed != items.get(key) {
            return Err(format!(
                "the replay gives {replayed:?} for {key:?}, not {:?}",
                items.get(key)
            ));
        }
    }
    Ok(())
}

/// All shards with their records, in the order of `DescribeStream`.
fn read_shards(
    stream: &StreamId,
    replicas: &Replicas<'_>,
) -> SimResult<Vec<(Shard, Vec<StreamRecord>)>> {
    let mut all = Vec::new();
    for (partition, disk) in replicas {
        let list = TableRead::Stream(StreamRead::Shards(stream.clone()));
        let Ok(TableData::Stream(StreamData::Shards(shards))) =
            tables::read(*partition, &list, *disk)
        else {
            return Err(format!("{partition} lists no shards"));
        };
        if shards.iter().filter(|it| it.is_open).count() > 1 {
            return Err(format!("{partition} has {shards:?}"));
        }

        for shard in shards {
            let records = read_records(&shard, *partition, disk)?;
            all.push((shard, records));
        }
    }

    all.sort_by_key(|(shard, _)| shard.id);
    Ok(all)
}

/// All records of a shard. A page has at most 1 MB.
fn read_records(
    shard: &Shard,
    partition: PartitionId,
    disk: &Disk,
) -> SimResult<Vec<StreamRecord>> {
    let mut records = Vec::new();

    while (records.len() as u64) < shard.extent.end.number {
        let position = ShardPosition {
            stream: shard.stream.clone(),
            shard: shard.id,
            next: Some(records.len() as u64),
        };
        let read = TableRead::Stream(StreamRead::Records(position, usize::MAX));

        match tables::read(partition, &read, disk) {
            Ok(TableData::Stream(StreamData::Records(Some(page)))) if !page.records.is_empty() => {
                records.extend(page.records);
            }
            _ => return Err(format!("{shard:?} lacks record {}", records.len())),
        }
    }
    Ok(records)
}

fn read_items(table: &str, replicas: &Replicas<'_>) -> SimResult<BTreeMap<ItemKey, Bytes>> {
    let mut items = BTreeMap::new();
    for (partition, disk) in replicas {
        let own =
            tables::definition(*partition, table, *disk).map_err(|error| error.to_string())?;
        let scan = TableRead::Range(RangeQuery {
            table: own.table,
            index: IndexKey::PRIMARY,
            span: Span::prefix(&[]),
            order: Order::Ascending,
            limit: usize::MAX,
            bytes_max: usize::MAX,
        });

        // No repair runs here, so a partition that nobody has written to may lack the table.
        if let Ok(TableData::Page { rows, .. }) = tables::read(*partition, &scan, *disk) {
            for (_, item) in rows {
                let key = Item::decode(&item).and_then(|it| description().key.of_item(&it).ok());
                items.insert(key.ok_or("an item has no key")?, item);
            }
        }
    }
    Ok(items)
}
