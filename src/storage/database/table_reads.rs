//! Remembers the latest lookups of records in tables: what they have found, and how long they took.
//!
//! A write needs the old row up to three times: to prefetch, to evaluate and to apply. Only the first should search the tables.

use std::sync::Mutex;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use crate::mutex::lock;

/// A longer row is not remembered. It has a block of its own in the block cache.
const ROW_BYTES_MAX: usize = 4 << 10;
/// A lookup that takes longer has waited for the disk. It would have paid to wake another thread for it.
const SLOW_LOOKUP: Duration = Duration::from_micros(250);
/// A slow lookup adds this much to the coldness, and a quick one takes away 1.
const SLOW_WEIGHT: u32 = 8;
/// From this coldness on, rows are prefetched. A few lookups are slow only because their thread had to wait for a core.
const COLD: u32 = 8 * SLOW_WEIGHT;
const COLDNESS_MAX: u32 = 16 * COLD;

pub(crate) struct TableReads {
    /// The hash of a name chooses its slot.
    slots: Box<[Mutex<Slot>]>,
    coldness: AtomicU32,
    #[cfg(test)]
    pub(crate) disk: crate::size_tests::Disk,
}

#[derive(Default)]
struct Slot {
    /// Identifies the state of the database that was read.
    state: u64,
    name: Vec<u8>,
    value: Option<Bytes>,
}

impl TableReads {
    pub(super) fn new(bytes_max: u64) -> Self {
        Self {
            slots: (0..bytes_max / ROW_BYTES_MAX as u64)
                .map(|_| Mutex::default())
                .collect(),
            coldness: AtomicU32::new(0),
            #[cfg(test)]
            disk: crate::size_tests::Disk::default(),
        }
    }

    /// Whether many lookups wait for the disk.
    pub(crate) fn are_cold(&self) -> bool {
        self.coldness.load(Relaxed) >= COLD
    }

    /// The value of a row in a state of the database. Calls `look_up` unless that was just done.
    pub(super) fn get<E>(
        &self,
        state: u64,
        name: &[u8],
        look_up: impl FnOnce() -> Result<Option<Bytes>, E>,
    ) -> Result<Option<Bytes>, E> {
        let slot = self.slot(name);
        if let Some(slot) = slot.map(lock)
            && slot.state == state
            && slot.name == name
        {
            return Ok(slot.value.clone());
        }

        let began = Instant::now();
        #[cfg(test)]
        self.disk.read();
        let value = look_up()?;
        self.record_time(began.elapsed());

        if name.len() + value.as_ref().map_or(0, Bytes::len) <= ROW_BYTES_MAX
            && let Some(mut slot) = slot.map(lock)
        {
            slot.state = state;
            name.clone_into(&mut slot.name);
            slot.value.clone_from(&value);
        }
        Ok(value)
    }

    pub(crate) fn record_time(&self, lookup: Duration) {
        // It does not matter if two threads do this at once, and only one counts.
        let before = self.coldness.load(Relaxed);
        let after = if lookup > SLOW_LOOKUP {
            COLDNESS_MAX.min(before + SLOW_WEIGHT)
        } else {
            before.saturating_sub(1)
        };

        if after != before {
            self.coldness.store(after, Relaxed);
        }
    }

    fn slot(&self, name: &[u8]) -> Option<&Mutex<Slot>> {
        let index = xxh3_64(name).checked_rem(self.slots.len() as u64)?;
        self.slots.get(usize::try_from(index).ok()?)
    }
}
