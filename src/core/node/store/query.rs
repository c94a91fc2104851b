//! Queries to the store, answered from a snapshot of it.

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::chunks::{ChunkRead, SnapshotRest, read_chunk, snapshot_bytes};
use crate::model::store::{Read, StoreError};
use crate::model::tables::TableRead;
use crate::replicate::{CompareResponse, StreamQuery, StreamRead, StreamSnapshot};
use crate::request::{Data, Operation, Outcome, ReadWhat, Unavailable};
use crate::state::{
    self, CandidatesPage, CandidatesQuery, Deadline, ExpiredPage, ExpiredQuery, FeedExpiry,
    KeyTime, MembersQuery, PageQuery, State, Sweepable, ranges,
};
use crate::{Dot, Element, KeyspaceId, Observation, PartitionId, Pinned, VersionVector, Wall};

/// The most bytes of members in one answer, which has to fit into a message.
const MEMBERS_BYTES_MAX: usize = 4 << 20;

/// A query to the store.
#[derive(Clone, PartialEq, Debug)]
pub enum Query {
    /// A client's read. Values that have expired at this time are hidden.
    Client(KeyspaceId, Operation, Wall),
    /// The next message for another region.
    Stream(StreamQuery),
    /// Expired values that take space.
    Expired(ExpiredQuery),
    /// Keys that could be evicted.
    Candidates(CandidatesQuery),
    /// About so many bytes of a snapshot: of the rest of one, or else of a new one.
    Chunk(usize, Option<SnapshotRest>),
    /// An estimate of the size of a snapshot.
    SnapshotBytes,
    /// Keys that expire, in order.
    Deadlines {
        /// The range of deadlines.
        between: RangeInclusive<Wall>,
        /// Begin after this one.
        after: Option<Deadline>,
        /// The most keys to return.
        limit: usize,
    },
}

impl Query {
    fn pinned(&self) -> Option<&Pinned> {
        if let Self::Chunk(_, Some(rest)) = self {
            return Some(&rest.store);
        }

        let Self::Stream(StreamQuery::PinnedChanges(_, pinned)) = self else {
            return None;
        };
        Some(pinned)
    }

    /// Whether it reads a single value.
    pub fn is_short(&self) -> bool {
        if let Self::Client(_, Operation::TableRead(_, read), _) = self {
            return matches!(&**read, TableRead::Items { keys, .. } if keys.len() == 1);
        }
        let Self::Client(_, Operation::Read { what, .. }, _) = self else {
            return false;
        };
        matches!(what, ReadWhat::Value | ReadWhat::Counter)
    }

    /// Whether it reads a batch of a change log. The links ask for little more than they can send, so many such queries are small ones.
    pub fn reads_changes(&self) -> bool {
        matches!(self, Self::Stream(StreamQuery::Changes(_)))
    }

    /// The items that it reads by their keys.
    pub fn named_items(&self) -> Vec<crate::RecordKey> {
        if let Self::Client(_, Operation::TableRead(_, read), _) = self
            && let TableRead::Items { keys, .. } = &**read
        {
            return keys.iter().map(|(table, key)| key.record(table)).collect();
        }
        Vec::new()
    }
}

/// The answer to a [`Query`].
#[derive(Clone, PartialEq, Debug)]
pub enum QueryAnswer {
    /// For a client.
    Client(Outcome),
    /// The next message for another region.
    Stream(StreamRead),
    /// Expired values.
    Expired(ExpiredPage),
    /// Keys that could be evicted.
    Candidates(CandidatesPage),
    /// A chunk of a snapshot.
    Chunk(ChunkRead),
    /// The estimated size of a snapshot.
    SnapshotBytes(u64),
    /// Keys that expire.
    Deadlines(Vec<Deadline>),
    /// A client must wait, because the partition is between two whole states.
    Revealing,
    /// The store cannot be read.
    Failed(StoreError),
}

/// Answers a query about a partition, of `partitions` in its keyspace.
pub fn answer(
    partition: PartitionId,
    partitions: u16,
    query: Query,
    rows: &dyn Read,
) -> QueryAnswer {
    let pinned = query.pinned().and_then(Pinned::get);
    let rows = pinned.as_deref().map_or(rows, |pinned| pinned);

    let store = &match state::Records::open(partition, rows) {
        Ok(records) => records,
        Err(error) => return QueryAnswer::Failed(error),
    };
    let found = match query {
        Query::Client(keyspace, operation, now) => {
            client(partition, partitions, keyspace, operation, now, store)
        }
        Query::Stream(query) => {
            stream(partition, partitions, query, rows, store).map(QueryAnswer::Stream)
        }
        Query::Expired(query) => {
            state::expired_values(partition, query, store).map(QueryAnswer::Expired)
        }
        Query::Candidates(query) => {
            state::candidates(partition, &query, store).map(QueryAnswer::Candidates)
        }
        Query::Chunk(bytes, rest) => {
            read_chunk(partition, partitions, rest, bytes, rows).map(QueryAnswer::Chunk)
        }
        Query::SnapshotBytes => {
            snapshot_bytes(partition, partitions, rows).map(QueryAnswer::SnapshotBytes)
        }
        Query::Deadlines {
            between,
            after,
            limit,
        } => {
            let wanted = Sweepable {
                deadlines: between,
                stable: VersionVector::default(),
            };
            let found = wanted.due(partition, after.as_ref(), limit, store);
            found.map(QueryAnswer::Deadlines)
        }
    };
    found.unwrap_or_else(QueryAnswer::Failed)
}

fn client(
    partition: PartitionId,
    partitions: u16,
    keyspace: KeyspaceId,
    operation: Operation,
    now: Wall,
    store: &impl Read,
) -> Result<QueryAnswer, StoreError> {
    let state = State::load(partition, store)?;
    if state.staging.holds_up(|| operation.reach()) {
        return Ok(QueryAnswer::Revealing);
    }

    let time = KeyTime::at(now, &state);
    let data = match operation {
        Operation::Read { key, what } => read(partition, keyspace, &key, what, now, store)?,
        Operation::List { query, .. } => {
            Data::List(state::list(partition, partitions, &query, now, store)?)
        }
        Operation::ListConflicts { query, .. } => {
            Data::Conflicts(state::conflicts(partition, partitions, &query, now, store)?)
        }
        Operation::ListKeys { query, .. } => {
            Data::Keys(state::keys(partition, partitions, &query, now, store)?)
        }
        Operation::Feed { query, .. } => {
            let expiry = FeedExpiry::Element;
            Data::Feed(state::feed(
                partition, partitions, *query, expiry, now, store,
            )?)
        }
        Operation::FeedWithKeyExpiry(query) | Operation::SlotFeed(_, query) => {
            let expiry = FeedExpiry::Key;
            Data::Feed(state::feed(
                partition, partitions, *query, expiry, now, store,
            )?)
        }
        Operation::FeedWithCursor(_, query) => {
            let (answer, cursor) =
                state::feed_with_cursor(partition, partitions, *query, now, store)?;
            Data::FeedWithCursor(answer, Box::new(cursor))
        }
        Operation::Inspect(_, key) => {
            let found = state::inspect(partition, partitions, &key, 0, time, store)?;
            Data::Inspection(Box::new(found))
        }
        Operation::InspectFrom(_, key, offset) => {
            let found = state::inspect(partition, partitions, &key, offset, time, store)?;
            Data::Inspection(Box::new(found))
        }
        Operation::TableRead(_, read) => {
            Data::Table(Box::new(state::tables::read(partition, &read, store)?))
        }
        Operation::Growth(_, request) => Data::Growth(Box::new(state::growth::answer(
            partition, partitions, *request, now, store,
        )?)),
        Operation::Purge(_, request) => Data::Purge(Box::new(state::purge::answer(
            partition, &request, now, store,
        )?)),
        Operation::Erase(_, request) => Data::Erase(Box::new(state::erase::answer(
            partition, partitions, &request, store,
        )?)),
        // The leader handles these without the store.
        Operation::AwaitReplication { .. }
        | Operation::AwaitChanges(..)
        | Operation::Write(_)
        | Operation::WriteWithTtl(..)
        | Operation::Evaluate(_)
        | Operation::StopWaiting(..)
        | Operation::Trace(..)
        | Operation::OutcomeQuery(..)
        | Operation::Task(..) => {
            return Ok(QueryAnswer::Client(Outcome::Unavailable(
                Unavailable::NoLeader,
            )));
        }
    };

    let observation = Observation {
        latest: state.coverage.latest,
        visit: None,
    };
    Ok(QueryAnswer::Client(Outcome::Read(data, observation)))
}

fn read(
    partition: PartitionId,
    keyspace: KeyspaceId,
    key: &Bytes,
    what: ReadWhat,
    now: Wall,
    store: &impl Read,
) -> Result<Data, StoreError> {
    let page = |after, limit, bytes_max| MembersQuery {
        after,
        limit,
        bytes_max,
    };
    Ok(match what {
        ReadWhat::Value => Data::Value(state::value(keyspace, key, now, store)?),
        ReadWhat::Counter => {
            Data::Counter(state::counter(keyspace, key, Element::Counter, store)?.unwrap_or(0))
        }
        ReadWhat::Members { after, limit } => {
            let query = page(after, limit, MEMBERS_BYTES_MAX);
            Data::Members(state::members(keyspace, key, &query, now, store)?)
        }
        ReadWhat::Fields {
            after,
            limit,
            bytes_max,
        } => {
            let query = page(after, limit, bytes_max);
            Data::Fields(state::fields(keyspace, key, &query, now, store)?)
        }
        ReadWhat::Member(name) => {
            let member = Element::Member(name);
            Data::Member(state::element(keyspace, key, member, now, store)?)
        }
        ReadWhat::Field(name) => Data::Field(
            state::element(keyspace, key, Element::Field(name.clone()), now, store)?,
            state::counter(keyspace, key, Element::FieldCounter(name), store)?,
        ),
        ReadWhat::Size(collection) => {
            Data::Size(state::size(partition, key, collection, now, store)?)
        }
    })
}

fn stream(
    partition: PartitionId,
    partitions: u16,
    query: StreamQuery,
    rows: &dyn Read,
    store: &impl Read,
) -> Result<StreamRead, StoreError> {
    let state = State::load(partition, store)?;
    let is_within_frontier = state.staging.is_within_frontier();

    Ok(match query {
        StreamQuery::Pin if is_within_frontier => StreamRead::Pinned(None),
        _ if is_within_frontier => StreamRead::Revealing,
        StreamQuery::Pin => StreamRead::Pinned(rows.pin().map(|store| StreamSnapshot {
            store,
            coverage: state.coverage,
        })),
        StreamQuery::Changes(query) | StreamQuery::PinnedChanges(query, _) => {
            let PageQuery { origin, after, .. } = query.page;
            match state.changes(partition, query, store)? {
                Some((page, part)) if page.upto > after => {
                    StreamRead::Changes(page, part.map(Box::new))
                }
                Some(_) | None => StreamRead::Unsendable(Dot {
                    origin,
                    number: after + 1,
                }),
            }
        }
        StreamQuery::Scan(query) => {
            let batch = state.scan_batch(partition, partitions, query, store)?;
            let (_, count) = partition.range(partitions);
            let shares = [batch.from.share(count), batch.to.share(count)];
            StreamRead::Scan(Box::new(batch), shares)
        }
        StreamQuery::Summarize(scopes) => {
            StreamRead::Summaries(ranges::summarize(partition, partitions, scopes, store)?)
        }
        StreamQuery::Compare(request, bytes_max) => StreamRead::Compared(CompareResponse {
            id: request.id,
            findings: ranges::examine(partition, partitions, &request.summaries, bytes_max, store)?,
            sender: state.coverage,
        }),
    })
}
