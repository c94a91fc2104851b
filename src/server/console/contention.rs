//! Remembers for a minute in which keyspaces the writes of this region have collided with those of others.

use std::collections::{BTreeMap, VecDeque};

use serde::{Deserialize, Serialize};
use sterna_core::KeyspaceId;
use sterna_core::node::{Contention, Harm};

/// The steps of one minute.
const STEPS: usize = 12;

/// The node's totals at the ends of the last steps, the newest first.
#[derive(Debug, Default)]
pub(super) struct ContentionHistory(VecDeque<BTreeMap<KeyspaceId, Contention>>);

/// The collisions with one harm in one keyspace during the last minute.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct RecentContention {
    pub(super) keyspace: KeyspaceId,
    pub(super) counts: Contention,
    /// A bit for each step that had any. The lowest is the last step.
    pub(super) steps: u16,
}

impl ContentionHistory {
    pub(super) fn record(&mut self, totals: BTreeMap<KeyspaceId, Contention>) {
        self.0.push_front(totals);
        self.0.truncate(STEPS + 1);
    }

    pub(super) fn recent(&self) -> Vec<RecentContention> {
        let keyspaces = self.0.front().into_iter().flat_map(BTreeMap::keys);
        let harms = [Harm::Overwritten, Harm::TakenTwice, Harm::WonTwice];
        let found = keyspaces.flat_map(|it| harms.map(|harm| self.recent_in(*it, harm)));
        found.flatten().collect()
    }

    fn recent_in(&self, keyspace: KeyspaceId, harm: Harm) -> Option<RecentContention> {
        let total = |steps_ago: usize| {
            let found = self.0.get(steps_ago).and_then(|it| it.get(&keyspace));
            found.map_or(0, |it| it.of(harm))
        };

        let busy_steps = (0..STEPS).filter(|ago| total(*ago) != total(ago + 1));
        let steps = busy_steps.map(|ago| 1 << ago).sum();
        let mut counts = Contention::default();
        counts.add(harm, total(0).saturating_sub(total(STEPS)));
        (steps != 0).then_some(RecentContention {
            keyspace,
            counts,
            steps,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collisions_are_forgotten_after_a_minute() {
        let mut history = ContentionHistory::default();
        let mut step = |overwritten| {
            let total = Contention {
                overwritten,
                ..Contention::default()
            };
            history.record([(KeyspaceId(7), total)].into());
            history
                .recent()
                .pop()
                .map(|it| (it.counts.overwritten, it.steps))
        };

        assert_eq!(step(4), Some((4, 0b1)));
        assert_eq!(step(4), Some((4, 0b10)));
        assert_eq!(step(9), Some((9, 0b101)));

        let later: Vec<_> = (0..STEPS).map(|_| step(9)).collect();
        assert_eq!(later[STEPS - 2..], [Some((5, 1 << 11)), None]);
    }
}
