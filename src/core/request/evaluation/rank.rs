//! A region's place among those of its partition, by which regions divide the ids of stream entries among themselves.

use crate::{Coverage, RegionId};

/// A region's place in the order of the regions' ids.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RegionRank {
    /// How many regions come before it.
    pub index: u64,
    /// How many there are.
    pub count: u64,
}

impl RegionRank {
    /// The rank of a region that has no others.
    pub const ALONE: Self = Self { index: 0, count: 1 };

    /// The rank of a region among those that the partition has ever heard of, and its `peers`, which may have been cut off so far.
    ///
    /// A region that has left goes on counting, so that the others need not change their ranks at one moment.
    pub fn of<'a>(
        region: RegionId,
        coverage: &'a Coverage,
        peers: impl Iterator<Item = &'a RegionId>,
    ) -> Self {
        let known = &coverage.incarnations;
        let unheard = peers.filter(|it| !known.contains_key(it));

        let mut rank = Self::ALONE;
        for other in known.keys().chain(unheard).filter(|it| **it != region) {
            rank.index += u64::from(*other < region);
            rank.count += 1;
        }
        rank
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn regions_agree_on_their_ranks_whichever_of_the_others_they_have_heard() {
        let all = [1, 2, 3].map(RegionId);

        for (index, region) in (0..).zip(all) {
            for heard in 0..=all.len() {
                let mut coverage = Coverage::default();
                coverage
                    .incarnations
                    .extend(all.iter().take(heard).map(|it| (*it, 1)));

                let peers = all.iter().filter(|it| **it != region);
                let rank = RegionRank::of(region, &coverage, peers);
                assert_eq!(rank, RegionRank { index, count: 3 });
            }
        }
    }
}
