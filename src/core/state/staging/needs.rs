//! Which changes must be shown together with some records.
//!
//! Nothing needs more than its sender has. What a record has beyond that may never arrive.

use crate::state::ReplicationBatch;
use crate::{Coverage, Dot, Record, RecordKey, VersionVector};

/// What a batch of a change log needs, its own changes included.
pub(super) fn needs_of_page(
    page: &ReplicationBatch,
    outlines: &[(RecordKey, Record)],
) -> VersionVector {
    let records = page.records.iter().map(|(_, record)| record.as_ref());
    let outlined = outlines.iter().map(|(_, outline)| Some(outline));

    let mut needs = VersionVector::default();
    needs.add(Dot {
        origin: page.origin,
        number: page.upto,
    });

    for record in records.chain(outlined) {
        // Nobody can tell which change has removed a record, and merged clears may keep only one of their dots.
        if page.left_no_trace(record) || matches!(record, Some(Record::Clear(_))) {
            return page.sender.applied.clone();
        }

        if let Some(record) = record {
            record.for_each_change(|dot| needs.add(dot));
        }
    }

    needs.meet(&page.sender.applied)
}

/// The changes of other origins that the writers of a batch may have seen. A relay has shown these, too, before it passes the batch on.
pub(super) fn causes_of_page(page: &ReplicationBatch) -> VersionVector {
    let shown = page.sender.applied.iter();
    shown.filter(|dot| dot.origin != page.origin).collect()
}

/// What a record from anti-entropy needs.
pub(crate) fn needs_of_repair(record: &Record, sender: &Coverage) -> VersionVector {
    if matches!(record, Record::Clear(_)) {
        return sender.applied.clone();
    }

    let mut needs = VersionVector::default();
    record.for_each_change(|dot| needs.add(dot));
    needs.meet(&sender.applied)
}
