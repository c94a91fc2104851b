//! Estimates how many bytes another region has yet to get. Change logs have no values, so they do not tell.

use crate::state::{ScanBatch, State, size_of_records};
use crate::{Origin, RegionId};

use super::{LocalState, Peer, Replicator};

/// The size of a change until a batch has shown it.
const CHANGE_BYTES: u64 = 256;
/// The average size of a change is that of about this many bytes of the last batches.
const SAMPLE_BYTES: u64 = 16 << 20;

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// This region's last change and its written bytes, at the last update.
    seen: Option<Amount>,
    /// What clients have written under this leader, and the region lacks.
    written: Amount,
    /// The changes in the last batches.
    sent: Amount,
    /// The batches of the scan. Their units are shares of the partition.
    scanned: Amount,
    /// The shares of the partition that the scan has yet to read.
    unscanned: u32,
    /// Whether the last batch lay within one key, where shares say nothing.
    is_in_large_key: bool,
}

/// A number of units, and their size.
#[derive(Clone, Copy, Debug, Default)]
struct Amount {
    units: u64,
    bytes: u64,
}

impl Amount {
    /// The size of so many average units. `None` if there are none to go by.
    fn size_of(self, units: u64) -> Option<u64> {
        let bytes = (u128::from(self.bytes) * u128::from(units)).checked_div(self.units.into())?;
        u64::try_from(bytes).ok()
    }

    fn shrink_to(&mut self, units: u64) {
        let units = units.min(self.units);
        self.bytes = self.size_of(units).unwrap_or(0);
        self.units = units;
    }
}

impl Backlog {
    /// The size of the last changes.
    pub(super) fn size_of(&self, changes: u64) -> u64 {
        let known = changes.min(self.written.units);
        let older = changes - known;

        let known_bytes = self.written.size_of(known).unwrap_or(0);
        let older_bytes = self
            .sent
            .size_of(older)
            .unwrap_or(older.saturating_mul(CHANGE_BYTES));
        known_bytes.saturating_add(older_bytes)
    }

    pub(super) fn on_changes(&mut self, changes: u64, bytes: usize) {
        if self.sent.bytes > SAMPLE_BYTES {
            self.sent.shrink_to(self.sent.units / 2);
        }
        self.sent.units += changes;
        self.sent.bytes += bytes as u64;
    }

    pub(super) fn on_scan(&mut self, batch: &ScanBatch, [from, to]: [u32; 2]) {
        if from == 0 {
            self.scanned = Amount::default();
        }
        self.scanned.units += u64::from(to.saturating_sub(from));
        self.scanned.bytes += size_of_records(&batch.records) as u64;
        self.unscanned = u32::MAX - to;
        self.is_in_large_key = from == to;
    }
}

impl Peer {
    /// How many changes of an origin the region lacks.
    fn lacks(&self, origin: Origin, state: &State) -> u64 {
        let has = match self.status {
            Some(_) => self.received(origin),
            // Usually all regions have the changes that were truncated.
            None => state.log_start(origin),
        };
        state.coverage.applied.get(origin).saturating_sub(has)
    }
}

impl Replicator {
    /// About how many bytes a region has yet to get: this region's changes, and the rest of a scan from here.
    pub(crate) fn backlog_bytes(&self, region: RegionId, state: &State) -> u64 {
        let (Some(peer), Some(origin)) = (self.peers.get(&region), state.origin) else {
            return 0;
        };

        let backlog = &peer.backlog;
        let lacking = peer.lacks(origin, state);
        let by_scan = lacking.min(peer.provided(origin) - peer.received(origin));
        let from_log = backlog.size_of(lacking - by_scan);
        if !peer.scan().is_some_and(|scan| scan.is_source) {
            return from_log;
        }

        // Keys are stored in the order of their hashes, so the batches so far are a sample of the rest.
        let mut rest = backlog
            .scanned
            .size_of(backlog.unscanned.into())
            .unwrap_or(0);
        if backlog.is_in_large_key {
            rest = rest.max(
                backlog
                    .size_of(by_scan)
                    .saturating_sub(backlog.scanned.bytes),
            );
        }
        from_log.saturating_add(rest)
    }

    pub(super) fn update_backlogs(&mut self, local: &LocalState<'_>) {
        let Some(origin) = local.state.origin else {
            return;
        };
        let total = Amount {
            units: local.state.coverage.applied.get(origin),
            bytes: local.written_bytes,
        };

        for peer in self.peers.values_mut() {
            let lacking = peer.lacks(origin, local.state);
            let before = peer.backlog.seen.replace(total).unwrap_or(total);
            let added = total.units.saturating_sub(before.units);

            // Only a status shows that changes have arrived. A log may be truncated without that.
            let written = &mut peer.backlog.written;
            if peer.status.is_some() {
                written.shrink_to(lacking.saturating_sub(added));
            }
            if added > 0 {
                written.units += added;
                written.bytes += total.bytes.saturating_sub(before.bytes);
            }
        }
    }
}
