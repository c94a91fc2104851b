//! Bounds the memory of the snapshots from which backlogs are sent to other regions.

use std::sync::Mutex;

use sterna_core::Pinned;

use super::lock::lock;

/// A snapshot keeps write buffers and memtables alive. It is revoked when this many bytes have been written after it.
const WRITTEN_BYTES_MAX: u64 = 128 << 20;

/// The pinned snapshots, each with the bytes that had been written before it.
#[derive(Default)]
pub(super) struct Pins(Mutex<Vec<(Pinned, u64)>>);

impl Pins {
    pub(super) fn add(&self, snapshot: Pinned, written_bytes: u64) {
        lock(&self.0).push((snapshot, written_bytes));
    }

    /// Frees the snapshots that are unused or too old.
    pub(super) fn release(&self, written_bytes: u64) {
        let is_over = |(snapshot, before): &mut (Pinned, u64)| {
            !snapshot.is_shared() || written_bytes > *before + WRITTEN_BYTES_MAX
        };
        for (snapshot, _) in lock(&self.0).extract_if(.., is_over) {
            snapshot.revoke();
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::Memory;

    use super::*;

    #[test]
    fn a_snapshot_goes_when_it_is_unused_or_too_much_is_written() {
        let pins = Pins::default();
        let used = Pinned::new(Memory::default());
        pins.add(used.clone(), 7);
        pins.add(Pinned::new(Memory::default()), 7);

        pins.release(7 + WRITTEN_BYTES_MAX);
        assert_eq!(lock(&pins.0).len(), 1);
        assert!(used.get().is_some());

        pins.release(8 + WRITTEN_BYTES_MAX);
        assert!(used.get().is_none());
    }
}
