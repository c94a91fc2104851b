//! Proposes the [parts](Part) of a large entry, and reports how far they have got, so that any leader of their source can go on.

use std::collections::BTreeMap;

use crate::state::{ChangeLogPosition, Inbound, Part, ReplicationBatch, State};
use crate::{Dot, Origin, Record, RecordKey};

use super::{Effect, PartsStatus, Replicator};

impl Replicator {
    /// Proposes a part, unless it would leave a gap or is already proposed.
    pub(super) fn propose_part(
        &mut self,
        page: ReplicationBatch,
        outlines: Vec<(RecordKey, Record)>,
        part: Part,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let origin = page.origin;
        let accepted = self.accepted(origin, state);
        let proposed = self.proposed_parts.get(&origin).copied();
        let latest = proposed.or(state.staging.latest_part(origin));
        let position = end_of(latest, part.source).max(ChangeLogPosition::after(accepted));
        if page.after > accepted
            || !part.continues(position)
            || self.oversized_entry(origin, state).is_some()
        {
            return;
        }

        if part.is_last() {
            let number = page.upto;
            self.proposed.add(Dot { origin, number });
            self.proposed_parts.remove(&origin);
        } else {
            self.proposed_parts.insert(origin, part);
        }
        self.propose_inbound(Inbound::Part(page, outlines, part), effects);
    }

    /// The last change of an entry whose parts exceed the limit of staging. A scan must bring it, because that can overflow.
    pub(super) fn oversized_entry(&self, origin: Origin, state: &State) -> Option<u64> {
        // An entry near the size of a batch is not worth a scan.
        let bytes_max = self
            .staged_bytes_max(state)
            .max(2 * self.settings.entry_bytes_max as u64);
        let upto = state.staging.incomplete_above(origin, bytes_max)?;

        let source = self.peers.get(self.sources.get(&origin)?)?;
        (source.applied(origin) >= upto).then_some(upto)
    }

    pub(super) fn parts_status(&self, state: &State) -> BTreeMap<Origin, PartsStatus> {
        let mut latest = BTreeMap::from_iter(state.staging.latest_parts());
        latest.extend(&self.proposed_parts);

        let statuses = latest.into_iter().map(|(origin, part)| {
            let status = PartsStatus {
                source: part.source,
                staged: end_of(state.staging.latest_part(origin), part.source),
                accepted: part.end,
            };
            (origin, status)
        });
        statuses.collect()
    }
}

/// Where a part ends, if it is from this source.
fn end_of(part: Option<Part>, source: Origin) -> ChangeLogPosition {
    let own = part.filter(|it| it.source == source);
    own.map(|it| it.end).unwrap_or_default()
}
