//! The revision that carries out a [`Step`].

use sterna_core::{Duration, NodeId};

use super::{HEALING_AUTHOR, Step};
use crate::{ChangeEntry, ChangeError, Revision, Topology};

/// After a node has been in for so long, its earlier failures no longer count.
const FORGIVEN_AFTER: Duration = Duration::from_hours(7 * 24);

impl Revision {
    /// The next revision, after a step that a [`Census`](super::Census) of this one has decided.
    ///
    /// # Errors
    /// The topology lacks the node.
    pub fn heal(&self, step: Step, at_ms: u64) -> Result<Self, ChangeError> {
        let topology = Topology::parse("topology", &self.text)?;
        let name = |node: NodeId| {
            let known = topology.node(node).ok_or(ChangeError::Same);
            known.map(|it| it.name.as_str())
        };
        let entry = ChangeEntry {
            at_ms,
            by: HEALING_AUTHOR.to_owned(),
            ..ChangeEntry::default()
        };

        let mut next = self.clone();
        let changes = match step {
            Step::PutOut(dead) => vec![next.put_out(name(dead)?, at_ms)],
            Step::Exchange(returned, dead) => vec![
                next.take_in(name(returned)?, at_ms),
                next.put_out(name(dead)?, at_ms),
            ],
            Step::TakeIn(returned) => vec![next.take_in(name(returned)?, at_ms)],
        };

        next.epoch += 1;
        Ok(next.with_entry(ChangeEntry { changes, ..entry }))
    }

    /// Returns the line for the history.
    fn put_out(&mut self, name: &str, at_ms: u64) -> String {
        let record = self.healing.entry(name.to_owned()).or_default();
        let was_in_for = Duration::from_millis(at_ms.saturating_sub(record.since_ms));
        if was_in_for >= FORGIVEN_AFTER {
            record.times_out = 0;
        }

        record.is_out = true;
        record.since_ms = at_ms;
        record.times_out = record.times_out.saturating_add(1);
        format!("put node {name} out")
    }

    /// Returns the line for the history.
    fn take_in(&mut self, name: &str, at_ms: u64) -> String {
        let record = self.healing.entry(name.to_owned()).or_default();
        record.is_out = false;
        record.since_ms = at_ms;
        format!("take node {name} back in")
    }
}
