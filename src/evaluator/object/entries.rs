//! Reads entries from anywhere in a stream, without loading it.

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow, RangeBounds as _};

use bytes::Bytes;
use sterna_core::state::{ElementRange, ElementValue, KeyType, Records, VisibleElement};
use sterna_core::{Element, Order};

use super::Object;
use crate::error::Result;
use crate::types::stream::{EntryKey, Stream, place, position};
use crate::types::value::Kind as _;

impl Object {
    /// The first entries of its stream after one key and up to another, at most `limit`. That must not be 0.
    pub(crate) fn entries_after(
        &self,
        after: EntryKey,
        last: EntryKey,
        limit: usize,
        store: &Records<'_>,
    ) -> Result<Vec<(EntryKey, Bytes)>> {
        let Some(stream) = self.value().and_then(Stream::of).filter(|_| after < last) else {
            return Ok(Vec::new());
        };

        let loaded = stream.after(after).take_while(|(key, _)| **key <= last);
        let loaded = loaded.take(limit).map(|(key, entry)| (*key, entry.clone()));

        let mut entries = BTreeMap::from_iter(loaded);
        entries.extend(self.unread_entries(after, last, limit, store)?);
        Ok(entries.into_iter().take(limit).collect())
    }

    /// The same within the range that is not loaded. No command has changed that, so the store is current there.
    pub(super) fn unread_entries(
        &self,
        after: EntryKey,
        last: EntryKey,
        limit: usize,
        store: &Records<'_>,
    ) -> Result<Vec<(EntryKey, Bytes)>> {
        let mut found = Vec::new();
        let unread = self.unread.as_ref();
        let Some((view, unread)) = unread.and_then(|it| Some((it.view.as_ref()?, &it.range)))
        else {
            return Ok(found);
        };

        let after = Element::Item(position(after));
        if unread.end.as_ref().is_some_and(|end| after >= *end) {
            return Ok(found);
        }

        let is_past_start = (unread.start.as_ref(), Bound::Unbounded).contains(&after);
        let start = if is_past_start {
            Bound::Excluded(after)
        } else {
            unread.start.clone()
        };

        // This is the lowest position after that of the last entry.
        let beyond = Element::Item([&position(last)[..], &[0]].concat().into());
        if !(start.as_ref(), Bound::Unbounded).contains(&beyond) {
            return Ok(found);
        }
        let end = unread.end.iter().cloned().chain([beyond]).min();

        let visit = &mut |of, element: Element, content: VisibleElement| {
            if let (KeyType::Stream, Some(ElementValue::Bytes(entry))) = (of, content.value) {
                found.extend(place(element.name()).map(|key| (key, entry)));
            }

            if found.len() < limit {
                ControlFlow::Continue(())
            } else {
                ControlFlow::Break(())
            }
        };
        let (range, mut budget) = (ElementRange { start, end }, usize::MAX);
        view.page(&range, Order::Ascending, &mut budget, store, visit)?;
        Ok(found)
    }
}
