//! Decides when a forced change gives up the running nodes of a leaving region.
//!
//! A region that has lost the majority of a partition never completes its removal. But its other partitions may have writes that no other
//! region has, so it is given up only when it is *stuck*: it has handed over all that it can. The region's own nodes are the source of
//! that knowledge, because their silence may be the fault of a link.

/// How often a region must be seen without a leader.
const OBSERVATIONS: usize = 3;

/// What all running nodes of a leaving region have said about it at one time.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Handover {
    /// Whether the topology's partition has a leader. Without one, the region learns of no change, and reports no progress.
    pub has_topology_leader: bool,
    /// Whether all of them know that they leave, and so accept no more writes.
    pub is_closed: bool,
    /// How many other partitions have no leader.
    pub without_leader: usize,
    /// The changes that the remaining regions have yet to get from the partitions that have a leader.
    pub backlog: u64,
}

impl Handover {
    /// Whether a region is stuck, by the observations so far, the oldest first. `None` if that takes another one.
    ///
    /// A partition without a leader hides its backlog, and an election looks like a lost majority. So all of several observations must
    /// agree, and one that speaks for the region is enough.
    pub fn is_stuck(observations: &[Self]) -> Option<bool> {
        let (first, last) = (observations.first()?, observations.last()?);
        let agree = observations.iter().all(|it| it.has_leaders_of(first));
        if !agree || !first.cannot_complete() {
            return Some(false);
        }

        let is_enough = observations.len() >= OBSERVATIONS;
        is_enough.then(|| last.cannot_complete() && last.backlog == 0)
    }

    /// Whether a leader is missing. A region that can still close must do so first, or it would accept writes until it is given up.
    fn cannot_complete(&self) -> bool {
        !self.has_topology_leader || self.is_closed && self.without_leader > 0
    }

    fn has_leaders_of(&self, other: &Self) -> bool {
        self.has_topology_leader == other.has_topology_leader
            && self.without_leader == other.without_leader
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEALTHY: Handover = Handover {
        has_topology_leader: true,
        is_closed: true,
        without_leader: 0,
        backlog: 0,
    };
    const DAMAGED: Handover = Handover {
        without_leader: 1,
        ..HEALTHY
    };
    const UNAWARE: Handover = Handover {
        has_topology_leader: false,
        is_closed: false,
        ..HEALTHY
    };

    fn is_stuck(observations: [Handover; OBSERVATIONS]) -> bool {
        let decisions = (1..=OBSERVATIONS).map(|count| Handover::is_stuck(&observations[..count]));
        decisions.flatten().next().unwrap()
    }

    #[test]
    fn a_region_is_stuck_only_when_it_has_handed_over_all_that_it_can() {
        assert!(!is_stuck([HEALTHY; OBSERVATIONS]));

        let open = Handover {
            is_closed: false,
            ..DAMAGED
        };
        assert!(!is_stuck([open; OBSERVATIONS]));

        for done in [DAMAGED, UNAWARE] {
            let sending = Handover { backlog: 1, ..done };
            assert!(is_stuck([sending, sending, done]));
            assert!(!is_stuck([done, done, sending]));
        }
    }

    #[test]
    fn one_change_of_its_leaders_spares_a_region() {
        let electing = Handover {
            without_leader: 2,
            ..DAMAGED
        };

        for usual in [DAMAGED, UNAWARE] {
            for other in [HEALTHY, electing] {
                for index in 0..OBSERVATIONS {
                    let mut observations = [usual; OBSERVATIONS];
                    observations[index] = other;
                    assert!(!is_stuck(observations), "{observations:?}");
                }
            }
        }
    }
}
