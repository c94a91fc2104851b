//! Follows the change feed of the tables in small pages, each from any node of any region. In the end, the copy must equal the store.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::node::{Input, RequestId};
use sterna_core::state::{self, tables};
use sterna_core::tables::ItemKey;
use sterna_core::{
    Consistency, CursorQuery, Data, Duration, FeedAnswer, FeedCursor, FeedExpiry, FeedPosition,
    FeedQuery, NodeId, Operation, Outcome, PartitionId, RecordKey, Request, Session, VisibleValue,
    Wall, WhenBehind,
};
use sterna_test_support::history::SimResult;

use crate::layout::{TABLES, partitions_of};
use crate::machine::Disk;
use crate::simulation::Simulation;

/// More than any run needs to read a partition.
const PAGES_MAX: usize = 10_000;

/// The reader of one partition.
pub(super) struct Reader {
    pub(super) position: FeedPosition,
    cursor: FeedCursor,
    pub(super) copy: BTreeMap<RecordKey, Bytes>,
    /// It ignores the answers to earlier requests.
    last_request: Option<RequestId>,
}

impl Default for Reader {
    fn default() -> Self {
        Self {
            position: FeedPosition::START,
            cursor: FeedCursor::default(),
            copy: BTreeMap::new(),
            last_request: None,
        }
    }
}

impl Reader {
    pub(super) fn query(&self) -> CursorQuery {
        let query = FeedQuery {
            position: self.position.clone(),
            prefix: Bytes::new(),
            limit: 5,
            bytes_max: 2_000,
            visits_max: 20,
        };
        CursorQuery {
            query,
            cursor: self.cursor.clone(),
            expiry: FeedExpiry::Element,
            // A transaction is a large change.
            change_bytes_max: 400,
        }
    }

    /// Returns whether the copy is current.
    pub(super) fn on_answer(&mut self, answer: FeedAnswer, cursor: FeedCursor) -> bool {
        let page = match answer {
            FeedAnswer::Page(page) => page,
            FeedAnswer::Behind => return false,
            FeedAnswer::Lost => {
                *self = Self::default();
                return false;
            }
        };

        for (key, shown) in page.items {
            if let VisibleValue::Values(values) = shown
                && let Some(latest) = values.first()
            {
                self.copy.insert(key, latest.value.clone());
            } else {
                self.copy.remove(&key);
            }
        }
        self.position = page.next;
        self.cursor = cursor;
        page.is_current
    }

    /// Reads the rest of the feed from a disk, and returns the copy.
    fn finish(
        mut self,
        partition: PartitionId,
        now: Wall,
        disk: &Disk,
    ) -> SimResult<BTreeMap<RecordKey, Bytes>> {
        for _ in 0..PAGES_MAX {
            let answer = state::feed_with_cursor(partition, 1, self.query(), now, disk);
            let (answer, cursor) = answer.map_err(|error| error.to_string())?;
            if self.on_answer(answer, cursor) {
                return Ok(self.copy);
            }
        }
        Err(format!(
            "the feed of {partition} stays at {:?}",
            self.position
        ))
    }
}

impl Simulation {
    /// Asks a node for the next page of some partition.
    pub(super) fn poll_feed(&mut self, node: NodeId) -> SimResult {
        let partitions = partitions_of(&self.machine(node)?.layout, TABLES);
        let partition = self.rng.choice(partitions).ok_or("there are no tables")?;
        let id = self.tables.next_request();
        self.tables.feed_requests.insert(id, partition);
        let reader = self.tables.readers.entry(partition).or_default();
        reader.last_request = Some(id);

        let operation = Operation::FeedWithCursor(partition.number(), Box::new(reader.query()));
        let request = Box::new(Request {
            region: None,
            keyspace: partition.keyspace,
            operation,
            consistency: Some(Consistency::Eventual),
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        });
        let arrived = self.present(node).time;
        let deadline = arrived.after(Duration::from_secs(1));
        self.input(
            node,
            Input::Request {
                id,
                request,
                arrived,
                deadline,
            },
        )
    }

    pub(crate) fn on_feed_reply(&mut self, id: RequestId, outcome: Outcome) {
        if let Some(partition) = self.tables.feed_requests.remove(&id)
            && let Some(reader) = self.tables.readers.get_mut(&partition)
            && reader.last_request == Some(id)
            && let Outcome::Read(data, _) = outcome
        {
            if let Data::FeedWithCursor(answer, cursor) = data {
                reader.on_answer(answer, *cursor);
            } else if let Data::Feed(answer) = data {
                reader.on_answer(answer, FeedCursor::default());
            }
            self.count("answers of table feeds");
        }
    }

    /// Compares each reader's copy with the store, at each key that it has or that a new reader gets.
    pub(crate) fn check_feeds(&mut self) -> SimResult {
        for partition in partitions_of(&self.layout, TABLES) {
            let reader = self.tables.readers.remove(&partition).unwrap_or_default();
            let disk = &self
                .holder(partition)
                .ok_or("no replica has the tables")?
                .disk;
            let followed = reader.finish(partition, Wall(self.now), disk)?;
            let scanned = Reader::default().finish(partition, Wall(self.now), disk)?;

            for key in followed.keys().chain(scanned.keys()) {
                let stored =
                    tables::item(partition, key, disk).map_err(|error| error.to_string())?;
                let stored = stored.as_ref().map(|(value, _)| value);
                let fed = [followed.get(key), scanned.get(key)];
                if fed != [stored; 2] && !is_dropped(partition, key, disk)? {
                    return Err(format!(
                        "readers of {partition} have {fed:?} for {key:?}, not {stored:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// The feed does not delete the items of a dropped table one by one.
fn is_dropped(partition: PartitionId, key: &RecordKey, disk: &Disk) -> SimResult<bool> {
    let Some((name, generation, _)) = ItemKey::of_record(key) else {
        return Ok(false);
    };
    let definition =
        tables::definition(partition, name, disk).map_err(|error| error.to_string())?;
    Ok(definition.table.version.has_dropped(generation))
}
