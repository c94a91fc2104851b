//! What must hold for the staged batches after each command. The simulators check it.

use crate::state::State;

use super::queues::{Extent, Phase, Queue};
use super::sort::Sorting;

impl State {
    /// Returns the invariant of staging that this state breaks.
    pub fn check_staging(&self) -> Result<(), &'static str> {
        for (queue, extent) in &self.staging.queues {
            self.check_queue(*queue, extent)?;
        }

        for (origin, entry) in &self.staging.incomplete {
            let is_new = entry.upto > self.received(*origin);
            require(is_new, "parts are kept only for changes that are missing")?;
        }

        if let Phase::Revealing(frontier)
        | Phase::Overdue(frontier)
        | Phase::Sorting(Sorting { frontier, .. })
        | Phase::RevealingByKey(frontier, _) = &self.staging.phase
        {
            let has_arrived = self.missing(frontier).next().is_none();
            require(has_arrived, "all that a reveal needs has arrived")?;
        }
        Ok(())
    }

    fn check_queue(&self, queue: Queue, extent: &Extent) -> Result<(), &'static str> {
        let Extent {
            merged,
            last,
            wanted,
        } = extent;

        let has_batch = merged.number < last.number
            && merged.batches < last.batches
            && merged.bytes < last.bytes;
        require(has_batch, "no queue is empty")?;

        match queue {
            Queue::Log(origin) => {
                let has_no_gap = merged.number <= self.coverage.applied.get(origin);
                require(has_no_gap, "a queue continues the version vector")?;
            }
            Queue::Scan => {
                let is_counted = last.number == self.staging.scan_batches;
                require(is_counted, "the queue of scans ends with their last batch")?;
            }
        }

        let is_waiting = self.missing(wanted).next().is_some();
        require(
            is_waiting || self.staging.has_work(),
            "a queue waits for a batch, or a step is due",
        )
    }
}

fn require(holds: bool, invariant: &'static str) -> Result<(), &'static str> {
    if holds { Ok(()) } else { Err(invariant) }
}
