//! The thread that wipes replicas. It finds the rows of a small span, and the writer deletes them. A large span it
//! [replaces](Replacement) itself: it drops the tables within it, and adds tombstones for what is left at its edges.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use sterna_core::state::ReplicaWipe;
use sterna_core::{ColumnFamily, Span};

use super::maintenance::Maintenance;
use super::writer::WriteRequest;
use crate::disk::Error;
use crate::lsm::Replacement;
use crate::threads::Worker;

/// How often to poll whether the write buffer has room.
const ROOM_PAUSE: Duration = Duration::from_millis(5);
/// A large span waits until no other wipe has taken a step for this long. The partitions of a dropped keyspace are neighbours, and
/// most tables lie only within several of them together.
const GATHERING_TIME: Duration = Duration::from_millis(100);

pub(super) struct WiperThread {
    pub(super) store: Maintenance,
    /// The wipes that have reached a large span, with that span.
    pub(super) large: Vec<(ReplicaWipe, (ColumnFamily, Span))>,
}

impl Worker for WiperThread {
    const NAME: &str = "sterna-erase";
    type Request = ReplicaWipe;

    /// Takes one step of a wipe. If the store is stopped meanwhile, the next start wipes the rest.
    fn on_request(&mut self, mut wipe: ReplicaWipe) -> Result<(), Error> {
        let shared = &self.store.shared;

        // This is never the first step. So the writer has deleted the state, and the replica counts as incomplete.
        if let Some(span) = wipe.large_span(shared.cache.bulk_bytes_min()).cloned() {
            self.large.push((wipe, span));
            return Ok(());
        }

        let rows = wipe.next_rows(&*shared.snapshots.load())?;
        if !wipe.is_done() && self.is_buffer_half_full() {
            self.store.writer.send(WriteRequest::Checkpoint);
            self.await_next_buffer();
        }

        self.store.writer.send(WriteRequest::Wipe(wipe, rows));
        Ok(())
    }

    fn timeout(&self) -> Option<Duration> {
        (!self.large.is_empty()).then_some(GATHERING_TIME)
    }

    fn on_timeout(&mut self) -> Result<(), Error> {
        let (wipes, spans): (Vec<_>, Vec<_>) = self.large.drain(..).unzip();
        if self.wipe_spans(spans)?.is_break() {
            return Ok(());
        }

        for mut wipe in wipes {
            wipe.end_span();
            let step = WriteRequest::Wipe(wipe, Vec::new());
            self.store.writer.send(step);
        }
        Ok(())
    }
}

impl WiperThread {
    /// Breaks if the store is stopped.
    fn wipe_spans(&self, spans: Vec<(ColumnFamily, Span)>) -> Result<ControlFlow<()>, Error> {
        if self.store.freeze().is_break() {
            return Ok(ControlFlow::Break(()));
        }

        self.store.shared.counters.table_drops.fetch_add(1, SeqCst);

        let is_running = || self.store.shared.threads.check_stopped().is_continue();
        let spans = joined(spans);

        // This frees most of the space, which the compactions and the tombstones below may need.
        for (space, span) in &spans {
            Replacement(self.store.tables.compactor(*space)).drop_tables(span)?;
        }

        for (space, span) in spans {
            let compactor = self.store.tables.compactor(space);
            if self.store.await_top_level(compactor).is_continue() {
                Replacement(compactor).delete_rows(&span, &is_running)?;
            }
            if !is_running() {
                return Ok(ControlFlow::Break(()));
            }
        }
        Ok(self.store.reveal())
    }

    /// The other half is for clients, who would all wait if the buffer were full.
    fn is_buffer_half_full(&self) -> bool {
        let shared = &self.store.shared;
        shared.snapshots.load().active.bytes() as u64 > shared.cache.buffer_bytes() / 2
    }

    fn await_next_buffer(&self) {
        let shared = &self.store.shared;
        let active = || Arc::downgrade(&shared.snapshots.load().active);

        // Clients may fill each buffer at once.
        let full = active();
        while self.is_buffer_half_full() && active().ptr_eq(&full) {
            if shared.threads.pause(ROOM_PAUSE).is_break() {
                return;
            }
        }
    }
}

/// Makes one span of those that touch.
fn joined(mut spans: Vec<(ColumnFamily, Span)>) -> Vec<(ColumnFamily, Span)> {
    spans.sort_by(|one, other| (one.0, &one.1.from).cmp(&(other.0, &other.1.from)));

    spans.dedup_by(|(space, next), (last_space, last)| {
        let touches = space == last_space && last.to.as_ref() == Some(&next.from);
        if touches {
            last.to = next.to.take();
        }
        touches
    });
    spans
}

#[cfg(test)]
mod tests {
    use super::*;
    use ColumnFamily::{Meta, Records};

    #[test]
    fn only_spans_that_touch_in_one_family_are_joined() {
        let of = |space, id: u8| (space, Span::prefix(&[id]));
        let spans = [
            (Records, 2),
            (Meta, 6),
            (Records, 5),
            (Records, 1),
            (Records, 3),
        ];

        let three = Span {
            from: vec![1],
            to: Some(vec![4]),
        };
        assert_eq!(
            joined(spans.map(|(space, id)| of(space, id)).into()),
            [(Records, three), of(Records, 5), of(Meta, 6)]
        );
    }
}
