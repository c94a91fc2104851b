//! Whether one revision descends from another. A higher epoch does not show that: a home on an old disk uses the same epochs again.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::{ChangeEntry, HISTORY_MAX, Revision};

/// A node that has missed more changes cannot be told from one with another history, and stays apart.
const ANCESTORS_MAX: usize = 10_000;

/// The changes that have led to a revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Ancestry {
    /// For each of the latest epochs, the time in milliseconds. Revisions that were stored before cluster version 9 have nothing else.
    pub(crate) times: BTreeMap<u64, u64>,
    /// See [`Revision::ancestors`].
    pub(crate) hashes: Vec<u32>,
}

impl Revision {
    /// Whether each of two revisions has a change that the other lacks.
    pub fn has_diverged_from(&self, other: &Self) -> bool {
        Ancestry::of(self).has_diverged_from(&Ancestry::of(other))
    }

    /// Records the change that has led to this revision.
    pub(crate) fn add_ancestor(&mut self, entry: &ChangeEntry) {
        if self.ancestors.len() >= ANCESTORS_MAX {
            self.ancestors.remove(0);
        }
        let hash = xxh3_64_with_seed(&entry.at_ms.to_le_bytes(), self.epoch);
        self.ancestors.push((hash >> 32) as u32);
    }
}

impl Ancestry {
    pub(crate) fn of(revision: &Revision) -> Self {
        // Before these, the history has gaps.
        let latest = revision.history.iter().rev().take(HISTORY_MAX);
        Self {
            times: latest.map(|it| (it.epoch, it.at_ms)).collect(),
            hashes: revision.ancestors.clone(),
        }
    }

    pub(crate) fn has_diverged_from(&self, other: &Self) -> bool {
        !self.includes(other) && !other.includes(self)
    }

    pub(crate) fn shares_a_change(&self, other: &Self) -> bool {
        let mut changes = self.times.iter();
        changes.any(|(epoch, at_ms)| other.times.get(epoch) == Some(at_ms))
    }

    fn includes(&self, other: &Self) -> bool {
        if let Some(last) = other.hashes.last() {
            return self.hashes.iter().rev().any(|hash| hash == last);
        }

        let Some((epoch, at_ms)) = other.times.last_key_value() else {
            return true;
        };

        match self.times.first_key_value() {
            // That epoch is forgotten, but an ancestor was made before all changes that are not.
            Some((first, first_ms)) if epoch < first && self.times.len() == HISTORY_MAX => {
                at_ms <= first_ms
            }
            Some(_) | None => self.times.get(epoch) == Some(at_ms),
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::CLUSTER_VERSION;

    use super::*;
    use crate::tests::at;

    fn of_earlier_release(times: &[(u64, u64)]) -> Ancestry {
        Ancestry {
            times: times.iter().copied().collect(),
            hashes: Vec::new(),
        }
    }

    fn changed(mut revision: Revision, times: std::ops::Range<u64>) -> Revision {
        for time in times {
            revision.epoch += 1;
            revision = revision.with_entry(at(time));
        }
        revision
    }

    #[test]
    fn no_number_of_changes_makes_an_old_disk_a_descendant() {
        let first = Revision::first("f", include_str!("../../../regions/local.toml")).unwrap();
        let upgraded = first.raise(CLUSTER_VERSION, at(5));
        let cluster = changed(upgraded.clone(), 10..12);

        for old_disk in [first, upgraded] {
            let fork = changed(old_disk, 100..400);
            assert!(fork.has_diverged_from(&cluster));
        }
        assert!(!changed(cluster.clone(), 100..400).has_diverged_from(&cluster));

        let beyond_the_limit = changed(cluster.clone(), 100..10_100);
        assert_eq!(beyond_the_limit.ancestors.len(), ANCESTORS_MAX);
        assert!(beyond_the_limit.has_diverged_from(&cluster));
    }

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
            let one = of_earlier_release(one);
            let other = of_earlier_release(&other);
            assert_eq!(one.has_diverged_from(&other), expected, "{other:?}");
            assert_eq!(other.has_diverged_from(&one), expected, "{other:?}");
        }
    }
}
