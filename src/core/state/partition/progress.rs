//! What the partition knows about changes: its version vector, change logs, timestamps, incarnations and scan.

use std::borrow::Cow;
use std::ops::{ControlFlow, Range};

use crate::model::store::{ColumnFamily, Store, StoreError, encode_value, save};
use crate::state::growth::Inheritance;
use crate::state::{
    ChangeLog, ChangeLogEntry, ScanCursor, ScanProgress, ScannedSlices, State, names,
};
use crate::{Coverage, Dot, Origin, RecordKey, RegionId, Timestamp, VersionVector, Watermark};

use super::PartitionData;

impl PartitionData {
    /// Appends an entry to the change log of an origin.
    pub(in crate::state) fn append_change(
        &mut self,
        origin: Origin,
        entry: &ChangeLogEntry,
        upto: u64,
        store: &mut impl Store,
    ) {
        let name = names::change(self.partition, origin, upto);
        let stored = encode_value(ColumnFamily::Logs, &name, entry);
        self.state.logs.entry(origin).or_default().bytes += stored.len() as u64;
        store.set(ColumnFamily::Logs, name, Some(stored));
        self.state.coverage.applied.add(Dot {
            origin,
            number: upto,
        });
    }

    /// Logs the changes of this region up to the `last` one. Call it before the next change gets its number.
    pub(in crate::state) fn append_own_change(
        &mut self,
        last: Dot,
        timestamp: Timestamp,
        mut keys: Vec<RecordKey>,
        store: &mut impl Store,
    ) {
        self.close_timestamp(timestamp);
        self.state
            .coverage
            .raise_latest([(last.origin.region, timestamp)]);

        keys.sort_unstable();
        keys.dedup();
        let after = self.state.coverage.applied.get(last.origin);
        self.append_change(
            last.origin,
            &ChangeLogEntry { after, keys },
            last.number,
            store,
        );
    }

    /// Truncates a change log up to a change.
    pub(in crate::state) fn truncate_log(
        &mut self,
        origin: Origin,
        upto: u64,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        let upto = upto.min(self.state.coverage.applied.get(origin));
        let start = self.state.log_start(origin);
        let span = names::changes(self.partition, origin, start, upto);
        let mut truncated = Vec::new();
        store.range(ColumnFamily::Logs, &span, &mut |name, stored| {
            truncated.push((name.to_vec(), stored.len() as u64));
            ControlFlow::Continue(())
        })?;
        let log = self.state.logs.entry(origin).or_default();
        // An entry that also has later changes stays in the log.
        log.start = log.start.max(upto);
        for (name, bytes) in truncated {
            log.bytes = log.bytes.saturating_sub(bytes);
            store.set(ColumnFamily::Logs, name, None);
        }
        Ok(())
    }

    /// Takes over the version vector of a region whose records are merged.
    pub(in crate::state) fn adopt_coverage(
        &mut self,
        peer: &Coverage,
        store: &mut impl Store,
    ) -> Result<(), StoreError> {
        for dot in peer.applied.iter() {
            let applied = self.state.coverage.applied.get(dot.origin);
            if dot.number > applied {
                // The change log lacks the changes in between.
                self.truncate_log(dot.origin, applied, store)?;
                self.state.coverage.applied.add(dot);
                self.state.logs.entry(dot.origin).or_default().start = dot.number;
            }
        }

        self.prune_slices(store);
        self.collect(&peer.collected, peer.collected_at);
        Ok(())
    }

    /// Notes that the records may show a part of these changes.
    pub(in crate::state) fn show_early(&mut self, changes: impl IntoIterator<Item = Dot>) {
        for dot in changes {
            if !self.state.coverage.applied.covers(dot) {
                self.state.ahead.add(dot);
            }
        }
    }

    /// Gives every later write a greater timestamp than this one.
    pub(in crate::state) fn close_timestamp(&mut self, timestamp: Timestamp) {
        self.state.closed_timestamp = self.state.closed_timestamp.max(timestamp);
    }

    /// A client's write has changed something. The next one follows its timestamp, even if it has raised a floor beyond that.
    /// Replicas that have applied the entry with an earlier release did the same, so this must not become [`Self::close_timestamp`].
    pub(in crate::state) fn end_write(&mut self, timestamp: Timestamp) {
        self.state.closed_timestamp = timestamp;
    }

    /// Takes over what a sender knows about the latest change of each region.
    pub(in crate::state) fn raise_latest(&mut self, sender: &Coverage) {
        self.state.coverage.raise_latest(sender.latest.clone());
    }

    /// Raises [`State::complete_until`].
    pub(in crate::state) fn complete_until(&mut self, region: RegionId, timestamp: Timestamp) {
        let known = self.state.complete_until.entry(region).or_default();
        *known = timestamp.max(*known);
    }

    /// Stores the watermark of another region. A cache may have been emptied since the leader has proposed that.
    pub(in crate::state) fn reach(&mut self, watermark: &Watermark) {
        if watermark.is_reached(watermark.region, &self.state.coverage.applied) {
            self.complete_until(watermark.region, watermark.timestamp);
        }
    }

    /// Raises `Coverage::collected` and `Coverage::collected_at`.
    pub(in crate::state) fn collect(&mut self, collected: &VersionVector, at: Timestamp) {
        let coverage = &mut self.state.coverage;
        if at > coverage.collected_at {
            self.state.cache.forget_garbage();
        }
        coverage.collected.join(collected);
        coverage.collected_at = coverage.collected_at.max(at);
        // No new write may be older than a collected tombstone.
        self.close_timestamp(at);
    }

    /// Whether this region knows an incarnation that the sender does not.
    pub(in crate::state) fn is_outdated(&self, sender: &Coverage) -> bool {
        !sender.knows_incarnations_of(&self.state.coverage)
    }

    /// Keeps the latest known incarnation of a region. Returns whether this one is new.
    pub(in crate::state) fn raise_incarnation(
        &mut self,
        region: RegionId,
        incarnation: u32,
    ) -> bool {
        let known = &mut self.state.coverage.incarnations;
        let is_new = known.get(&region) < Some(&incarnation);
        if is_new {
            known.insert(region, incarnation);
        }
        is_new
    }

    /// Gives this region's changes a new origin. Returns the old one.
    pub(in crate::state) fn replace_origin(&mut self, origin: Origin) -> Option<Origin> {
        self.state.origin.replace(origin)
    }

    /// Goes on under a new origin as if no change had arrived, because the records are about to be deleted.
    pub(in crate::state) fn forget_changes(&mut self, origin: Origin) {
        let old = std::mem::take(&mut self.state);
        self.state = State {
            cluster_version: old.cluster_version,
            last_applied: old.last_applied,
            origin: Some(origin),
            coverage: Coverage {
                collected_at: old.coverage.collected_at,
                incarnations: old.coverage.incarnations,
                ..Coverage::default()
            },
            closed_timestamp: old.closed_timestamp,
            live: old.live,
            staging: old.staging,
            cache: old.cache,
            ..State::default()
        };
    }

    /// Goes on from the parent's state, without its change logs. The parent may still use change numbers, so the incarnation is new.
    pub(in crate::state) fn inherit(
        &mut self,
        Inheritance {
            state: mut parent,
            mut cache,
            ..
        }: Inheritance,
    ) {
        // The child of a stranded parent has waited for this.
        let origin = self.state.origin.or(parent.origin).map(|own| {
            let latest = parent.coverage.incarnations.entry(own.region).or_default();
            *latest = own.incarnation.max(latest.saturating_add(1));
            Origin {
                incarnation: *latest,
                ..own
            }
        });
        let logs = parent.coverage.applied.iter().map(|dot| {
            (
                dot.origin,
                ChangeLog {
                    start: dot.number,
                    bytes: 0,
                },
            )
        });
        cache.forget_garbage();
        self.state = State {
            cluster_version: self.state.cluster_version,
            last_applied: self.state.last_applied,
            live: self.state.live,
            origin,
            logs: logs.collect(),
            cache,
            ..parent
        };
    }

    /// What this region knows about a record. Behind the cursor, a version of the target that is absent was deleted, and must not come
    /// back from a region that has missed that.
    pub(in crate::state) fn coverage_of(&self, key: &RecordKey) -> Cow<'_, Coverage> {
        let mut coverage = Cow::Borrowed(&self.state.coverage);
        if let Some(scan) = &self.state.scan
            && !self.state.staging.has_scan()
            && ScanCursor::At(key.stored(self.partition.records()).into()) < scan.cursor
        {
            coverage.to_mut().applied.join(&scan.target.applied);
        }
        coverage
    }

    /// Stores the state of the scan, or ends it.
    pub(in crate::state) fn set_scan(
        &mut self,
        scan: Option<ScanProgress>,
        store: &mut impl Store,
    ) {
        let name = names::scan(self.partition);
        match &scan {
            Some(scan) => save(store, ColumnFamily::Meta, name, scan),
            None if self.state.scan.is_some() => store.set(ColumnFamily::Meta, name, None),
            None => {}
        }
        self.state.scan = scan;
    }

    /// Forgets the scan and its slices, because their records are gone.
    pub(in crate::state) fn forget_scan(&mut self, store: &mut impl Store) {
        self.set_scan(None, store);
        self.state.scanned = ScannedSlices::default();
        self.state.scanned.save(self.partition, store);
    }

    /// Notes that a scan has brought these changes to all records of some slices.
    pub(in crate::state) fn add_to_slices(
        &mut self,
        slices: Range<u16>,
        changes: &VersionVector,
        store: &mut impl Store,
    ) {
        if slices.is_empty() {
            return;
        }

        let applied = &self.state.coverage.applied;
        let unapplied = changes.iter().filter(|dot| !applied.covers(*dot));
        self.state.scanned.add(self.partitions, &slices, unapplied);
        self.state.scanned.save(self.partition, store);
    }

    /// Call it when the version vector has grown.
    pub(in crate::state) fn prune_slices(&mut self, store: &mut impl Store) {
        if self.state.scanned.prune(&self.state.coverage.applied) {
            self.state.scanned.save(self.partition, store);
        }
    }
}
