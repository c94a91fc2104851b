//! Frees the snapshots that outlive a query, and bounds the memory of those from which backlogs are sent to other regions.

use std::sync::Mutex;

use sterna_core::Pinned;

use crate::mutex::lock;

/// A snapshot keeps its write buffers and memtables alive. Those that are taken within this many written bytes share most of them.
const GENERATION_BYTES: u64 = 128 << 20;
/// It also keeps its tables on the disk. It is revoked when this many bytes have been written after it.
const WRITTEN_BYTES_MAX: u64 = 4 << 30;

#[derive(Default)]
pub(crate) struct Pins {
    /// Each with the bytes that had been written before it.
    backlogs: Mutex<Vec<(Pinned, u64)>>,
    /// The snapshots that other replicas are fetching. They are never revoked, and only here so that the event loop does not free them.
    copies: Mutex<Vec<Pinned>>,
}

impl Pins {
    pub(crate) fn add(&self, snapshot: Pinned, written_bytes: u64) {
        lock(&self.backlogs).push((snapshot, written_bytes));
    }

    pub(crate) fn add_for_copy(&self, snapshot: &Pinned) {
        let mut copies = lock(&self.copies);
        if !copies.contains(snapshot) {
            copies.push(snapshot.clone());
        }
    }

    /// Frees the snapshots that are unused or too old, and all between the oldest generation and the newest.
    ///
    /// The oldest stays, because large values that keep changing may outrun a link. Then a backlog ends only if its snapshot lasts.
    pub(crate) fn release(&self, written_bytes: u64) {
        lock(&self.copies).retain(Pinned::is_shared);

        let mut oldest = None;
        let is_over = |(snapshot, before): &mut (Pinned, u64)| {
            if !snapshot.is_shared() || written_bytes > *before + WRITTEN_BYTES_MAX {
                return true;
            }

            let is_oldest = *before <= *oldest.get_or_insert(*before) + GENERATION_BYTES;
            !is_oldest && written_bytes > *before + GENERATION_BYTES
        };

        for (snapshot, _) in lock(&self.backlogs).extract_if(.., is_over) {
            snapshot.revoke();
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::Memory;

    use super::*;

    #[test]
    fn only_the_oldest_and_the_newest_generation_stay() {
        let pins = Pins::default();
        let snapshots = [0, 1, 2, 3, 4].map(|generation| {
            let snapshot = Pinned::new(Memory::default());
            pins.add(snapshot.clone(), generation * GENERATION_BYTES);
            snapshot
        });

        pins.release(5 * GENERATION_BYTES);
        assert_eq!(
            snapshots.map(|it| it.get().is_some()),
            [true, true, false, false, true]
        );
    }

    #[test]
    fn a_snapshot_goes_when_it_is_unused_or_too_much_is_written() {
        let pins = Pins::default();
        let used = Pinned::new(Memory::default());
        pins.add(used.clone(), 7);
        pins.add(Pinned::new(Memory::default()), 7);

        pins.release(7 + WRITTEN_BYTES_MAX);
        assert_eq!(lock(&pins.backlogs).len(), 1);
        assert!(used.get().is_some());

        pins.release(8 + WRITTEN_BYTES_MAX);
        assert!(used.get().is_none());
    }
}
