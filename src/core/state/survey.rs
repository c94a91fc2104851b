//! Finds the elements that a [`Filter`] cannot judge, before a leader writes a trim with it.

use std::collections::BTreeSet;
use std::ops::ControlFlow;

use bytes::Bytes;

use crate::model::element::stored_key;
use crate::model::store::{ColumnFamily, Order, Span, StoreError, Visit};
use crate::{Collection, Element, Filter, PartitionId, Read, Record, Version};

use super::read::clear_of;
use super::redis::view::Clears;
use super::{State, decoded};

/// What the store says about a planned trim.
#[derive(Debug)]
pub struct TrimSurvey {
    /// The stored names of the elements that have a matching version, but that the trim would not remove as a whole. They also have a
    /// concurrent version that does not match, or one that has arrived before the rest of its change.
    pub exceptions: BTreeSet<Bytes>,
    /// The size of the clear to which the trim would be added.
    pub clear_bytes: usize,
}

impl TrimSurvey {
    /// Reads a key. The store may lack the leader's last writes, because those create no exceptions.
    pub fn read(
        partition: PartitionId,
        key: &Bytes,
        filter: &Filter,
        store: &impl Read,
    ) -> Result<Self, StoreError> {
        let clear = clear_of(partition.records(), key, Collection::Map, store)?;
        let mut survey = Self {
            exceptions: BTreeSet::new(),
            clear_bytes: clear.map_or(0, |clear| clear.size()),
        };

        let state = State::load(partition, store)?;
        let applied = state.shown_in(key);
        if applied.len() <= 1 && applied.includes(&state.ahead) {
            // The changes of a single origin are never concurrent.
            return Ok(survey);
        }

        let prefix = stored_key(partition.records(), key);
        let span = Span::prefix(&prefix);
        let mut clears = Clears::default();
        let scan = |visit: Visit<'_>| store.scan_live(&span, Order::Ascending, visit);
        decoded(ColumnFamily::Records, scan, |name, record| {
            if let Some(element) = name.get(prefix.len()..).and_then(Element::of_stored)
                && let Some((_, Record::Siblings(siblings))) = clears.live(&element, record)
            {
                let matches = |it: &Version| {
                    filter.matches(&element, it.value.as_deref().unwrap_or_default())
                };
                let is_removed = |it: &Version| matches(it) && applied.covers(it.dot);
                if !siblings.versions.iter().all(is_removed)
                    && siblings.versions.iter().any(matches)
                {
                    survey
                        .exceptions
                        .insert(Bytes::copy_from_slice(element.name()));
                }
            }
            ControlFlow::Continue(())
        })?;
        Ok(survey)
    }
}
