//! Merges the changes of other regions.

use crate::model::digest::DIGEST_LEAVES;
use crate::model::element::stored_leaf;
use crate::model::record::{Record, Version, merge};
use crate::model::store::{Span, Store, StoreError};
use crate::{Coverage, Dot, PartitionId, Read, RecordKey};

use super::heads::RecordWriter;
use super::migrate::Rule;
use super::partition::{PartitionData, large_value_of};
use super::read::{read_record, without_cleared};
use super::record_merge::{Arrival, Merged, RecordMerge, conflicting_write, for_each_writer};
use super::{ChangeLogEntry, ReplicationBatch, Reply, Rules, data_model};

/// Each record, and whether the next one is of another key.
fn with_ends(
    records: &[(RecordKey, Option<Record>)],
) -> impl Iterator<Item = (&(RecordKey, Option<Record>), bool)> {
    let keys = records.chunk_by(|one, next| one.0.key == next.0.key);
    keys.flat_map(|all| {
        all.iter()
            .zip(1..)
            .map(|(it, number)| (it, number == all.len()))
    })
}

/// Merges batches, and adds them to the change logs. It leaves each record to the [data model](data_model).
pub(super) struct Merger<'a> {
    data: &'a mut PartitionData,
    rules: &'a Rules,
    /// Whether this is a new region that serves no clients yet.
    is_filling: bool,
}

impl<'a> Merger<'a> {
    pub(super) fn new(data: &'a mut PartitionData, rules: &'a Rules) -> Self {
        Self {
            data,
            rules,
            is_filling: false,
        }
    }

    pub(super) fn with_filling(self, is_filling: bool) -> Self {
        Self { is_filling, ..self }
    }

    /// Merges a page of another region, unless it would leave a gap or was merged before. The `outlined` records belong to it, and
    /// are merged already.
    pub(super) fn merge_page(
        &mut self,
        page: &ReplicationBatch,
        outlined: &[RecordKey],
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let ReplicationBatch {
            origin,
            after,
            upto,
            records,
            sender,
            ..
        } = page;
        let applied = self.data.state().coverage.applied.get(*origin);
        if *after > applied || self.data.is_outdated(sender) {
            return Ok(Reply::Ignored);
        }

        let mut merging = RecordMerge::new(sender, self.rules, Arrival::Log);
        if *upto <= applied {
            return Ok(merging.into_reply());
        }

        let before = data_model::before_merge(self.data, records, store)?;
        let keys = self.merge_contents(page, outlined, &mut merging, store)?;

        // Log the page as a whole, because a region that gets these changes from here needs all of it.
        let entry = ChangeLogEntry {
            after: *after,
            keys,
        };
        self.data.append_change(*origin, &entry, *upto, store);
        self.data.prune_slices(store);

        let resent = data_model::after_merge(self.data, before, &mut merging, store)?;
        self.log_for_readers(resent, store);

        if let Some(until) = page.complete_until {
            self.data.complete_until(origin.region, until);
        }
        self.data.raise_latest(sender);
        self.data.collect(&sender.collected, sender.collected_at);
        Ok(merging.into_reply())
    }

    /// Merges a [part](super::Part), but leaves the version vector alone. Also returns the keys that the change log will need.
    pub(super) fn merge_part(
        &mut self,
        part: &ReplicationBatch,
        outlined: &[RecordKey],
        store: &mut RecordWriter<'_>,
    ) -> Result<(Reply, Vec<RecordKey>), StoreError> {
        let mut merging = RecordMerge::new(&part.sender, self.rules, Arrival::Log);
        let before = data_model::before_merge(self.data, &part.records, store)?;
        let keys = self.merge_contents(part, outlined, &mut merging, store)?;

        let resent = data_model::after_merge(self.data, before, &mut merging, store)?;
        self.log_for_readers(resent, store);
        self.data.raise_latest(&part.sender);
        Ok((merging.into_reply(), keys))
    }

    /// Merges the records and clears of a page. Returns the keys for its entry in the change log.
    fn merge_contents(
        &mut self,
        page: &ReplicationBatch,
        outlined: &[RecordKey],
        merging: &mut RecordMerge<'_>,
        store: &mut RecordWriter<'_>,
    ) -> Result<Vec<RecordKey>, StoreError> {
        let applied = self.data.state().coverage.applied.get(page.origin);
        let is_of_page =
            |dot: Dot| dot.origin == page.origin && dot.number > applied && dot.number <= page.upto;
        let has_change_of_page = |record: &Record| match record {
            Record::Latest(version) => is_of_page(version.dot),
            Record::Siblings(siblings) => siblings.context().iter().any(is_of_page),
            Record::Counter(_) | Record::Clear(_) | Record::Conflict(_) | Record::Expired(_) => {
                false
            }
        };

        let mut keys = Vec::with_capacity(page.records.len());
        let mut is_first = true;
        for (record, is_last) in with_ends(&page.records) {
            let (key, theirs) = record;
            let is_alone = is_first && is_last;
            is_first = is_last;

            let large = large_value_of(std::slice::from_ref(record)).filter(|_| is_alone);
            let merged = match large {
                Some(large) if self.can_summarize(key, large) => {
                    self.merge_large_value(record, large, merging, store)?
                }
                Some(_) | None => {
                    data_model::merge_record(self.data, record, is_last, merging, store)?
                }
            };

            // Dependencies are repeated with other records. If they were logged again, the feed would send the whole key again.
            let is_repeated =
                !merged.has_changed && data_model::is_dependency(self.data, record, is_last);
            if !is_repeated {
                keys.push(key.clone());
            } else if theirs.as_ref().is_some_and(has_change_of_page) {
                // The record arrived early, and now the key is complete.
                keys.push(key.clone());
                merging.changed.push(key.clone());
            }
        }

        // Without these, a torn partition would take a removed member back from a third region.
        merging.arrival = Arrival::Repair;
        for clear in &page.clears {
            if data_model::merge_record(self.data, clear, true, merging, store)?.has_changed {
                keys.push(clear.0.clone());
            }
        }

        keys.extend_from_slice(outlined);
        if data_model::reports_changes(self.data) {
            // What has arrived early may become visible only now.
            merging.changed.extend_from_slice(outlined);
        }
        Ok(keys)
    }

    /// Whether this replica keeps summaries, and only ranks decide the merge of a version. A version that this region has had before
    /// may count as deleted instead, and one that all regions have may be collected at once.
    fn can_summarize(&self, key: &RecordKey, theirs: &Version) -> bool {
        if !self.data.has_summaries() || self.rules.has_siblings {
            return false;
        }

        let coverage = self.data.coverage_of(key);
        !coverage.applied.covers(theirs.dot) && !coverage.collected.covers(theirs.dot)
    }

    /// Merges a large value, and stores its summary if it wins. The bytes of the old value are read only if it stays, or if it is
    /// the loser of a conflict, which is compared with the winner and may be kept.
    fn merge_large_value(
        &mut self,
        record: &(RecordKey, Option<Record>),
        theirs: &Version,
        merging: &mut RecordMerge<'_>,
        store: &mut RecordWriter<'_>,
    ) -> Result<Merged, StoreError> {
        let key = &record.0.key;
        let is_replaced = |data: &PartitionData, ours: &Version| {
            theirs.rank() > ours.rank() && conflicting_write(data, ours, theirs).is_none()
        };
        let is_emptied = self.data.begin_overwrite_if(key, is_replaced, store)?;

        let merged = data_model::merge_record(self.data, record, true, merging, store)?;

        if is_emptied || merged.has_changed && merged.is_live {
            self.data.end_overwrite(key, is_emptied, store)?;
        }
        Ok(merged)
    }

    /// Merges the records of anti-entropy or of a scan. Returns the contents of [`Reply::Repaired`].
    pub(super) fn merge_records(
        &mut self,
        records: &[(RecordKey, Option<Record>)],
        sender: &Coverage,
        arrival: Arrival,
        store: &mut impl Store,
    ) -> Result<(usize, Vec<RecordKey>), StoreError> {
        if self.data.is_outdated(sender) {
            return Ok((0, Vec::new()));
        }

        let mut repaired = 0;
        let mut changed_keys = Vec::new();
        let mut merging = RecordMerge::new(sender, self.rules, arrival);
        let applied = self.data.state().coverage.applied.clone();
        let before = data_model::before_merge(self.data, records, store)?;
        let is_scan = matches!(arrival, Arrival::Scan | Arrival::StagedScan);
        let has_all = applied.includes(&sender.applied);
        for (record, is_last) in with_ends(records) {
            let (key, theirs) = record;
            let merged = data_model::merge_record(self.data, record, is_last, &mut merging, store)?;
            let changed = merged.has_changed;
            // Records may differ if one region lacks some of their changes.
            let (mut is_known, mut may_arrive) = (has_all, false);
            if let Some(theirs) = theirs {
                for_each_writer(self.data.state().cluster_version, theirs, |dot| {
                    let is_applied = applied.covers(dot);
                    let current = sender.incarnations.get(&dot.origin.region);
                    is_known &= is_applied;
                    let will_adopt = is_scan && sender.applied.covers(dot);
                    may_arrive |=
                        !is_applied && (will_adopt || current == Some(&dot.origin.incarnation));
                });
            }
            if changed && !may_arrive {
                changed_keys.push(key.clone());
            }
            repaired += usize::from(changed && is_known);
        }

        // Readers of the change feed have the changes, but not what they should have led to.
        let resent = data_model::after_merge(self.data, before, &mut merging, store)?;
        changed_keys.extend(resent);
        self.log_for_readers(changed_keys, store);
        self.data.raise_latest(sender);
        self.data.collect(&sender.collected, sender.collected_at);
        Ok((repaired, merging.changed))
    }

    /// Makes the change feed send these records again, in all regions.
    fn log_for_readers(&mut self, keys: Vec<RecordKey>, store: &mut impl Store) {
        // A region that is being filled has no readers, and its records would bring parts of transactions to the others.
        if self.is_filling {
            return;
        }

        if let Some(origin) = self.data.state().origin
            && !keys.is_empty()
            && Rule::Feed.is_in(self.data.state().cluster_version)
        {
            let after = self.data.state().coverage.applied.get(origin);
            self.data
                .append_change(origin, &ChangeLogEntry { after, keys }, after + 1, store);
        }
    }
}

/// Whether merging the record of this outline would change nothing. An outline has no values, so only the rules for
/// single records apply.
pub(super) fn has_merged(
    data: &PartitionData,
    key: &RecordKey,
    outline: &Record,
    sender: &Coverage,
    store: &impl Read,
) -> Result<bool, StoreError> {
    let keyspace = data.id().records();
    let coverage = &*data.coverage_of(key);
    let ours = read_record(keyspace, key, store)?;
    let merged = merge(ours.clone(), Some(outline.clone()), coverage, sender);
    let merged = without_cleared(keyspace, key, merged, store)?;

    let collect = |record: Option<Record>| record?.collect(coverage);
    Ok(collect(ours) == collect(merged) || data_model::is_dropped(data, key, store)?)
}

/// Takes over the version vector of a region whose records are merged, unless it is outdated.
pub(super) fn adopt(
    data: &mut PartitionData,
    peer: &Coverage,
    store: &mut impl Store,
) -> Result<Reply, StoreError> {
    if data.is_outdated(peer) {
        return Ok(Reply::Done);
    }

    let awaited = data_model::awaited_changes(data);
    data.adopt_coverage(peer, store)?;

    if awaited == data_model::awaited_changes(data) {
        return Ok(Reply::Done);
    }
    Ok(Reply::AllKeysChanged(Vec::new()))
}

/// The names of all records of a partition.
pub(super) fn partition_span(partition: PartitionId, partitions: u16) -> Span {
    leaves_span(partition, partitions, (0, DIGEST_LEAVES - 1))
}

/// The names of the records in some leaves of the digest.
pub(super) fn leaves_span(
    partition: PartitionId,
    partitions: u16,
    (first, last): (u16, u16),
) -> Span {
    let (index, count) = partition.range(partitions);
    // Another region may have sent the numbers.
    let last = last.min(DIGEST_LEAVES - 1);
    let first = first.min(last);
    let to = if last + 1 < DIGEST_LEAVES {
        Some(stored_leaf(partition, partitions, last + 1, DIGEST_LEAVES))
    } else if index + 1 < count {
        let next = PartitionId {
            index: partition.index + 1,
            ..partition
        };
        Some(stored_leaf(next, partitions, 0, DIGEST_LEAVES))
    } else {
        Span::prefix(&partition.records().0.to_be_bytes()).to
    };
    Span {
        from: stored_leaf(partition, partitions, first, DIGEST_LEAVES),
        to,
    }
}
