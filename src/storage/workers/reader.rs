//! The threads that answer queries.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use sterna_core::node::{self, Input, Query, QueryAnswer};
use sterna_core::replicate::StreamRead;
use sterna_core::state::Prefetch;
use sterna_core::{PartitionId, SegmentId};

use super::state::StoreState;
use crate::database::{Caching, InMemory};
use crate::disk::Error;
use crate::threads::Worker;

/// Work for a reader thread.
#[derive(Debug)]
pub(super) enum ReadRequest {
    Queries(Vec<(u64, PartitionId, Query)>),
    Segment(SegmentId),
}

pub(super) struct ReaderThread(pub(super) Arc<StoreState>);

impl Worker for ReaderThread {
    const NAME: &str = "sterna-reader";
    type Request = ReadRequest;

    fn on_request(&mut self, request: ReadRequest) -> Result<(), Error> {
        let Self(shared) = self;
        match request {
            ReadRequest::Queries(queries) => shared.answer(queries)?,
            ReadRequest::Segment(id) => {
                shared.send(Input::SegmentRead(id, shared.archive.read(id)));
            }
        }
        Ok(())
    }
}

impl StoreState {
    /// See [`Store::answer_from_memory`](crate::Store::answer_from_memory).
    pub(super) fn answer_from_memory(
        &self,
        partition: PartitionId,
        query: &Query,
    ) -> Option<QueryAnswer> {
        if !query.is_short() {
            return None;
        }

        let snapshot = self.snapshots.load();
        let rows = InMemory::new(&snapshot);
        let answer = node::answer(partition, self.partitions, query.clone(), &rows);

        // A reader thread finds damage again, and marks the store, which takes a write to the disk.
        if rows.has_missed.get() || matches!(answer, QueryAnswer::Failed(_)) {
            return None;
        }

        self.counters.queries.fetch_add(1, Relaxed);
        self.counters.memory_queries.fetch_add(1, Relaxed);
        Some(answer)
    }

    /// Answers the queries for single values and items on the threads that wait for the disk. Returns the others.
    pub(super) fn answer_in_pool(
        self: &Arc<Self>,
        queries: Vec<(u64, PartitionId, Query)>,
    ) -> Vec<(u64, PartitionId, Query)> {
        let mut others = Vec::new();

        for (number, partition, query) in queries {
            let items = query.named_items().into_iter();
            let items: Vec<_> = items.map(|key| Prefetch::whole(partition, key)).collect();

            if query.is_short() {
                self.read_in_pool(move |shared| shared.answer(vec![(number, partition, query)]));
            } else if items.is_empty() {
                others.push((number, partition, query));
            } else {
                self.prefetch(&items, move |shared| {
                    shared.answer(vec![(number, partition, query)])
                });
            }
        }
        others
    }

    fn answer(&self, queries: Vec<(u64, PartitionId, Query)>) -> Result<(), Error> {
        let count = queries.len() as u64;
        self.counters.queries.fetch_add(count, Relaxed);
        let snapshot = self.snapshots.load();
        let (mut answers, mut failure) = (Vec::with_capacity(queries.len()), None);
        for (number, partition, query) in queries {
            let answer = if query.is_short() {
                node::answer(partition, self.partitions, query, &Caching(&snapshot))
            } else {
                node::answer(partition, self.partitions, query, &*snapshot)
            };

            if let QueryAnswer::Failed(error) = &answer {
                failure = Some(error.clone());
            }
            if let QueryAnswer::Stream(StreamRead::Pinned(Some(pinned))) = &answer {
                let written_bytes = self.counters.bytes.load(Relaxed);
                self.pins.add(pinned.store.clone(), written_bytes);
            }
            if let QueryAnswer::Chunk(chunk) = &answer
                && let Some(rest) = &chunk.rest
            {
                self.pins.add_for_copy(&rest.store);
            }
            answers.push(Input::Answered(number, partition, answer));
        }
        answers.into_iter().for_each(|answer| self.send(answer));
        failure.map_or(Ok(()), |error| Err(error.into()))
    }
}
