//! What the node and the [purge thread](super::purge) tell each other.

use std::time::Duration;

use sterna_core::state::purge::{PurgeStep, SetAside};
use tokio::time::Instant;

/// The work stops if nobody has asked for it for so long. That outlasts the election of another node to lead the purge.
const ORDER_VALID_FOR: Duration = Duration::from_secs(60);

/// A store that was set aside may be the only copy of live data. An order may be a minute old, so it does not suffice to delete one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Confirmation {
    #[default]
    NotAsked,
    Asked,
    Answered(SetAside),
}

/// The purge that the cluster has asked for.
#[derive(Debug, Default)]
pub(super) struct PurgeOrder {
    id: u64,
    renewed_at: Option<Instant>,
    step: PurgeStep,
    confirmation: Confirmation,
    /// The leader may not know that yet, so a renewal does not undo it.
    is_cancelled: bool,
}

impl PurgeOrder {
    pub(super) fn renew(&mut self, id: u64) -> PurgeStep {
        if self.id != id {
            *self = Self::default();
        }

        (self.id, self.renewed_at) = (id, Some(Instant::now()));
        self.step.clone()
    }

    /// Returns whether that has stopped any work.
    pub(super) fn cancel(&mut self, last_id: u64) -> bool {
        if self.id > last_id {
            return false;
        }

        let had_work = self.open().is_some();
        self.is_cancelled = true;
        had_work
    }

    pub(super) fn report(&mut self, id: u64, step: PurgeStep) {
        if self.id == id {
            self.step = step;
        }
    }

    /// The id of the purge that needs work.
    pub(super) fn open(&self) -> Option<u64> {
        let is_valid = self.renewed_at?.elapsed() < ORDER_VALID_FOR && !self.is_cancelled;
        (is_valid && self.step != PurgeStep::Done).then_some(self.id)
    }

    /// An earlier confirmation no longer counts.
    pub(super) fn ask_for_confirmation(&mut self) {
        self.confirmation = Confirmation::Asked;
    }

    pub(super) fn awaits_confirmation(&self, id: u64) -> bool {
        self.open() == Some(id) && self.confirmation == Confirmation::Asked
    }

    pub(super) fn confirm(&mut self, id: u64, verdict: SetAside) {
        if self.awaits_confirmation(id) {
            self.confirmation = Confirmation::Answered(verdict);
        }
    }

    pub(super) fn verdict(&self, id: u64) -> Option<SetAside> {
        let Confirmation::Answered(verdict) = self.confirmation else {
            return None;
        };
        (self.open() == Some(id)).then_some(verdict)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cancel_outlasts_late_orders_and_spares_a_later_purge() {
        let mut order = PurgeOrder::default();
        order.renew(7);
        assert!(!order.cancel(6));
        assert_eq!(order.open(), Some(7));

        assert!(order.cancel(7));
        order.renew(7);
        assert_eq!(order.open(), None);

        order.renew(8);
        assert_eq!(order.open(), Some(8));
    }

    #[test]
    fn a_confirmation_counts_only_between_its_question_and_a_cancel() {
        let mut order = PurgeOrder::default();
        order.renew(7);
        order.confirm(7, SetAside::Delete);
        order.ask_for_confirmation();
        order.confirm(6, SetAside::Delete);
        assert_eq!(order.verdict(7), None);

        order.confirm(7, SetAside::Delete);
        assert_eq!(order.verdict(7), Some(SetAside::Delete));
        order.cancel(7);
        assert_eq!(order.verdict(7), None);
    }
}
