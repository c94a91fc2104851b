//! Lets a blocked client whose wait has merely ended go on waiting without a round. Thousands of idle workers may ask every two seconds.
//!
//! Its command would block again, unless one of its keys has changed meanwhile. Only pops are renewed like this, and only a few times in a
//! row, because in rare cases elements appear without a change: for example when a value of another type expires that has hidden them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::Wall;
use crate::evaluation::CommandBatch;

/// A command is evaluated again after so many renewals.
const IN_A_ROW_MAX: u8 = 4;

/// A wait that has ended without a wake-up.
#[derive(Debug)]
pub(super) struct Renewal {
    pub(super) batch: CommandBatch,
    pub(super) keys: Vec<Bytes>,
    /// How often it has been renewed since its last round.
    pub(super) count: u8,
}

/// The waits that the last tick has ended.
#[derive(Debug, Default)]
pub(super) struct Renewals {
    /// By the times at which their clients began to wait.
    ended: BTreeMap<Wall, Vec<Renewal>>,
    /// The keys that have changed since.
    changed: BTreeSet<Bytes>,
}

impl Renewals {
    pub(super) fn offer(&mut self, since: Wall, renewal: Renewal) {
        if renewal.count < IN_A_ROW_MAX {
            self.ended.entry(since).or_default().push(renewal);
        }
    }

    pub(super) fn on_changed(&mut self, key: &Bytes) {
        if !self.ended.is_empty() {
            self.changed.insert(key.clone());
        }
    }

    /// The wait that a resent command batch may continue.
    pub(super) fn take(&mut self, since: Wall, batch: &CommandBatch) -> Option<Renewal> {
        let ended = self.ended.get_mut(&since)?;
        let renewal = ended.extract_if(.., |it| it.batch == *batch).next()?;

        let has_changed = renewal.keys.iter().any(|key| self.changed.contains(key));
        (!has_changed).then_some(renewal)
    }
}
