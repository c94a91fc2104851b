//! Keeps the cluster's erasures beside its backups, and tells which of them a saved state has undergone.
//!
//! No clock says anything certain about that: not that of the machine that makes a backup, not that of the node that ends an erasure, and
//! not the timestamp of a record, which each restore renews. But an erasure is listed only once all regions have deleted its data. So a
//! state that is read afterwards lacks that data, and each state records a [`Watermark`] of the erasures that were known before it was read.

mod files;
mod poller;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use files::{ErasureFile, FOLDER, Listing, list, save};
pub(crate) use poller::Poller;

/// Identifies the set of a keyspace's erasures that were known at some moment. Each restore point has one, so it cannot list them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Watermark {
    pub(crate) count: usize,
    /// The greatest of their times.
    newest_ms: u64,
    /// The XOR of their fingerprints. `None` if there are none, or if release 0.6.0 has written this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    digest: Option<u64>,
}

/// The watermarks of all keyspaces.
#[derive(Debug, Default)]
pub(crate) struct Watermarks(BTreeMap<String, Watermark>);

/// Which erasures a watermark stands for. It certainly does not stand for those that are in neither set.
#[derive(Default)]
pub(crate) struct Coverage<'a> {
    pub(crate) certain: BTreeSet<&'a ErasureFile>,
    /// It stands for some of these, but nothing says for which.
    pub(crate) doubtful: BTreeSet<&'a ErasureFile>,
}

impl Watermark {
    /// Finds the erasures that were known at that moment. `all` has those of the keyspace that are known now, each with a lower bound
    /// of the number of erasures that were saved before it.
    ///
    /// An erasure with an earlier time than a known one may still have come later, by any amount. So the times and the bounds only
    /// suggest sets, and one counts if it has this watermark.
    pub(crate) fn coverage<'a>(self, all: &BTreeMap<&'a ErasureFile, usize>) -> Coverage<'a> {
        let mut candidates = all.clone();
        candidates.retain(|file, _| file.at_ms <= self.newest_ms);
        let by_time = BTreeSet::from_iter(candidates.keys().copied());

        candidates.retain(|_, saved_before| *saved_before < self.count);
        let by_arrival = BTreeSet::from_iter(candidates.into_keys());

        // If a single late erasure has no marker, the digests differ by its fingerprint.
        let digest = by_arrival.iter().fold(0, |sum, it| sum ^ it.fingerprint());
        let mut by_digest = by_arrival.clone();
        by_digest.retain(|file| self.digest != Some(digest ^ file.fingerprint()));

        let mut newest = by_time.clone();
        newest.retain(|file| file.at_ms == self.newest_ms);
        if newest.len() > 1 {
            newest.clear();
        }

        // The bounds are not tried first, because they are too high for a file that was lost and saved again.
        let suggestions = [&by_time, &by_arrival, &by_digest, &newest];
        let known = suggestions.into_iter().find(|it| self.identifies(it));

        match known {
            Some(known) => Coverage {
                certain: known.clone(),
                doubtful: BTreeSet::new(),
            },
            None => Coverage {
                doubtful: &by_time - &newest,
                certain: newest,
            },
        }
    }

    fn identifies(self, files: &BTreeSet<&ErasureFile>) -> bool {
        let mut actual = Self::default();
        for file in files {
            actual.add(file);
        }

        let has_digest = self.digest.is_none() || self.digest == actual.digest;
        has_digest && (self.count, self.newest_ms) == (actual.count, actual.newest_ms)
    }

    fn add(&mut self, file: &ErasureFile) {
        self.count += 1;
        self.newest_ms = self.newest_ms.max(file.at_ms);
        self.digest = Some(self.digest.unwrap_or(0) ^ file.fingerprint());
    }
}

impl Watermarks {
    pub(crate) fn of<'a>(files: impl IntoIterator<Item = &'a ErasureFile>) -> Self {
        let mut all = Self::default();
        for file in files {
            all.add(file);
        }
        all
    }

    pub(crate) fn get(&self, keyspace: &str) -> Watermark {
        self.0.get(keyspace).copied().unwrap_or_default()
    }

    fn add(&mut self, file: &ErasureFile) {
        self.0.entry(file.keyspace.clone()).or_default().add(file);
    }
}

#[cfg(test)]
mod tests {
    use sterna_wire::erasure::Erasure;

    use super::*;

    fn file(at_ms: u64) -> ErasureFile {
        let erasure = Erasure {
            id: at_ms.to_string(),
            keyspace: "users".to_owned(),
            at_ms,
            salt: String::new(),
            names: Vec::new(),
        };
        ErasureFile::encode(&erasure).unwrap().0
    }

    fn watermark(times: &[u64]) -> Watermark {
        let files = Vec::from_iter(times.iter().copied().map(file));
        Watermarks::of(&files).get("users")
    }

    fn of_earlier_release(times: &[u64]) -> Watermark {
        Watermark {
            digest: None,
            ..watermark(times)
        }
    }

    /// `all` pairs the time of each erasure with the number of those that were saved before it.
    fn covered(watermark: Watermark, all: &[(u64, usize)]) -> Vec<u64> {
        let files = Vec::from_iter(all.iter().map(|&(at_ms, bound)| (file(at_ms), bound)));
        let all = BTreeMap::from_iter(files.iter().map(|(file, bound)| (file, *bound)));

        Vec::from_iter(watermark.coverage(&all).certain.iter().map(|it| it.at_ms))
    }

    #[test]
    fn exactly_the_known_erasures_are_covered_in_whatever_order_their_times_are() {
        let arrivals = [5, 900_000_000, 1, 800_000, 7, 900_000_001, 6];
        let all = Vec::from_iter(arrivals.into_iter().zip(0..));

        for count in 0..=arrivals.len() {
            let mut known = arrivals[..count].to_vec();
            known.sort_unstable();

            assert_eq!(covered(watermark(&known), &all), known);
            assert_eq!(covered(of_earlier_release(&known), &all), known);
        }
    }

    #[test]
    fn the_digest_finds_one_late_erasure_without_a_bound_and_else_only_the_newest_is_certain() {
        let all = [(1, 0), (2, 0), (900_000, 0)];
        assert_eq!(covered(watermark(&[1, 900_000]), &all), [1, 900_000]);
        assert_eq!(covered(of_earlier_release(&[1, 900_000]), &all), [900_000]);

        let all = [(1, 0), (2, 0), (3, 0), (900_000, 0)];
        assert_eq!(covered(watermark(&[1, 900_000]), &all), [900_000]);
    }

    #[test]
    fn a_late_erasure_does_not_pass_for_one_whose_file_is_lost() {
        let all = [(2, 0), (900_000, 0)];

        assert_eq!(covered(watermark(&[1, 900_000]), &all), [900_000]);
    }

    #[test]
    fn an_erasure_that_was_saved_again_is_still_covered() {
        assert_eq!(
            covered(watermark(&[1, 2]), &[(1, 2), (2, 0), (3, 0)]),
            [1, 2]
        );
    }
}
