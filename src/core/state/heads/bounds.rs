//! Narrows the bounds in heads, which may show the name of a deleted member or field.
//!
//! The bounds of a spilled section are the beginnings of names, and are narrowed only after many removals. So a purge narrows them all,
//! and so does a snapshot: its receiver may have done its part of a purge before its sender.

use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::store::{ColumnFamily, Order, StoreError, continue_if};
use crate::state::merge::partition_span;
use crate::{KeyspaceKind, PartitionId, Read};

use super::head::{Head, Spilled, bound, end_of, key_of_head};
use super::section::Section;

/// A page ends after this many rows, of which each counts once more for each KiB.
const PAGE_ROWS: usize = 4_096;

/// A page of the heads of a partition.
#[derive(Debug, Default)]
pub struct BoundedKeys {
    /// The stored keys whose heads have bounds.
    pub keys: Vec<Vec<u8>>,
    /// Where the next page begins, if there is one.
    pub next: Option<Vec<u8>>,
}

/// Reads a page from the rows of a replica, as they are stored.
pub fn bounded_keys(
    partition: PartitionId,
    from: &[u8],
    rows: &impl Read,
) -> Result<BoundedKeys, StoreError> {
    let mut page = BoundedKeys::default();
    if partition.kind() != KeyspaceKind::Redis {
        return Ok(page);
    }

    let mut heads: Vec<(Vec<u8>, Vec<u8>, Bytes)> = Vec::new();
    let mut budget = PAGE_ROWS;
    let span = partition_span(partition, 1).starting_at(from);
    rows.range(ColumnFamily::Records, &span, &mut |name, row| {
        if budget == 0 {
            page.next = Some(name.to_vec());
        } else if let Some(key) = key_of_head(name) {
            heads.push((key, name.to_vec(), row.clone()));
        }
        budget = budget.saturating_sub(1 + row.len() / 1024);
        continue_if(page.next.is_none())
    })?;

    // The page may have ended within a large key, whose other rows do not matter.
    if let Some((key, ..)) = heads.last() {
        page.next = page.next.map(|next| next.max(end_of(key)));
    }

    for (key, name, row) in heads {
        let head = Head::decode(key, &name, &row)?;
        if has_bounds(&head) {
            page.keys.push(head.key);
        }
    }
    Ok(page)
}

/// A stored row as a snapshot sends it: a head with narrow bounds, or any other row as it is.
pub(crate) fn with_narrow_bounds(
    name: &[u8],
    row: &Bytes,
    rows: &dyn Read,
) -> Result<Bytes, StoreError> {
    let Some(key) = key_of_head(name) else {
        return Ok(row.clone());
    };
    let mut head = Head::decode(key, name, row)?;
    if !has_bounds(&head) {
        return Ok(row.clone());
    }

    for (section, spilled) in &mut head.spilled {
        spilled.forget_deleted_names(&head.key, *section, rows)?;
    }

    let (_, narrowed) = head.encode();
    Ok(narrowed.unwrap_or_else(|| row.clone()))
}

fn has_bounds(head: &Head) -> bool {
    head.spilled.keys().any(|it| *it != Section::Value)
}

impl Spilled {
    /// Moves both bounds to rows that exist.
    pub(super) fn forget_deleted_names(
        &mut self,
        key: &[u8],
        section: Section,
        rows: &dyn Read,
    ) -> Result<(), StoreError> {
        if self.live == 0 {
            (self.first, self.last) = Default::default();
        }

        self.removals = self.removals.max(1);
        self.narrow(key, section, rows)
    }

    /// Moves the bounds of live records past the tombstones at both ends. It reads at most two rows at each end for each removal.
    pub(super) fn narrow(
        &mut self,
        key: &[u8],
        section: Section,
        rows: &dyn Read,
    ) -> Result<(), StoreError> {
        let removals = std::mem::take(&mut self.removals);
        let Some(span) = self.live_span(key) else {
            return Ok(());
        };

        for (order, end) in [
            (Order::Ascending, &mut self.first),
            (Order::Descending, &mut self.last),
        ] {
            let mut left = 2 * removals;
            rows.scan(ColumnFamily::Records, &span, order, &mut |name, record| {
                left -= 1;
                if left > 0 && !section.is_live(record) {
                    return ControlFlow::Continue(());
                }
                *end = Bytes::copy_from_slice(bound(name.get(key.len()..).unwrap_or_default()));
                ControlFlow::Break(())
            })?;
        }
        Ok(())
    }
}
