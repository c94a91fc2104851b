//! Whether one revision descends from another. A higher epoch does not show that: a home on an old disk uses the same epochs again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::revision::{HISTORY_MAX, Revision};

/// The latest changes that have led to a revision: for each epoch, the time in milliseconds.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ancestry(pub(crate) BTreeMap<u64, u64>);

impl Revision {
    /// Whether each of two revisions has a change that the other lacks.
    pub fn has_diverged_from(&self, other: &Self) -> bool {
        Ancestry::of(self).has_diverged_from(&Ancestry::of(other))
    }
}

impl Ancestry {
    pub(crate) fn of(revision: &Revision) -> Self {
        // Before these, the history has gaps.
        let latest = revision.history.iter().rev().take(HISTORY_MAX);
        Self(latest.map(|it| (it.epoch, it.at_ms)).collect())
    }

    pub(crate) fn has_diverged_from(&self, other: &Self) -> bool {
        !self.includes(other) && !other.includes(self)
    }

    pub(crate) fn shares_a_change(&self, other: &Self) -> bool {
        let mut changes = self.0.iter();
        changes.any(|(epoch, at_ms)| other.0.get(epoch) == Some(at_ms))
    }

    fn includes(&self, other: &Self) -> bool {
        let Some((epoch, at_ms)) = other.0.last_key_value() else {
            return true;
        };

        match self.0.first_key_value() {
            // That epoch is forgotten, but an ancestor was made before all changes that are not.
            Some((first, first_ms)) if epoch < first && self.0.len() == HISTORY_MAX => {
                at_ms <= first_ms
            }
            Some(_) | None => self.0.get(epoch) == Some(at_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_that_each_lack_a_change_have_diverged() {
        let short = vec![(1, 10), (2, 20)];
        let forced = vec![(1, 10), (2, 20), (1_003, 40)];
        let long = Vec::from_iter((51..=150).map(|epoch| (epoch, 10 * epoch)));

        for (one, other, expected) in [
            (&short, vec![], false),
            (&short, vec![(1, 10)], false),
            (&short, vec![(1, 10), (2, 21)], true),
            (&short, vec![(1, 10), (2, 21), (3, 30)], true),
            (&forced, short.clone(), false),
            (&forced, vec![(1, 10), (2, 21), (3, 30)], true),
            (&long, short.clone(), false),
            (&long, vec![(1, 10), (2, 2_000)], true),
        ] {
            let one = Ancestry(one.iter().copied().collect());
            let other = Ancestry(other.into_iter().collect());
            assert_eq!(one.has_diverged_from(&other), expected, "{other:?}");
            assert_eq!(other.has_diverged_from(&one), expected, "{other:?}");
        }
    }
}
