//! Paces the deletion of expired keys. A *pass* goes through all that are due, in steps.
//!
//! A step follows when the last one is applied. Batches in between delete as many keys as clients have written, so that expired keys go
//! as fast as they come.

use sterna_core::state::Deadline;

use super::Cache;

/// The keys of a step. The writer needs a few milliseconds for them.
const STEP_KEYS: usize = 256;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Expiring {
    /// The last key that the pass has looked at. `None` between passes.
    after: Option<Deadline>,
    /// The last batch that has left keys.
    paused_batch: u64,
    /// The batch with the last step.
    step_batch: u64,
    /// The keys that clients have written since the pass last went on.
    written: usize,
}

impl Expiring {
    pub(super) fn on_written(&mut self) {
        self.written += usize::from(self.after.is_some());
    }
}

impl Cache {
    /// After which key the current batch looks for expired ones, and for how many. Without [`Cache::pause_sweep`], the pass ends.
    pub(crate) fn resume_sweep(&mut self) -> (Option<Deadline>, usize) {
        let pass = &mut self.expiring;
        let mut most = std::mem::take(&mut pass.written);
        if pass.after.is_none() || !self.unapplied.contains_key(&pass.step_batch) {
            pass.step_batch = self.number;
            most += STEP_KEYS;
        }
        (pass.after.take(), most)
    }

    /// The pass will go on after this key.
    pub(crate) fn pause_sweep(&mut self, after: Deadline) {
        self.expiring.after = Some(after);
        self.expiring.paused_batch = self.number;
    }

    /// Whether the current batch has looked for expired keys, and left some.
    pub(crate) fn is_sweeping(&self) -> bool {
        self.expiring.after.is_some() && self.expiring.paused_batch == self.number
    }
}
