//! Decides when a copy pauses, when it is deleted, and when it goes on.

use crate::node::protocol::DiskSpace;
use crate::node::replica::snapshot::BREAK_MAX;
use crate::{Duration, Time};

/// A copy goes on only if it will leave this much beyond the level at which it pauses. Otherwise each small compaction would start and stop it.
pub(super) const MARGIN_BYTES: u64 = 32 << 20;
/// The least time between the first deletion of a copy and its next attempt. It doubles with each further deletion, because the size of a
/// copy is only an estimate, and other programs may take and free space again and again.
const RETRY_MIN: Duration = Duration::from_secs(5);
const RETRY_MAX: Duration = Duration::from_hours(1);

/// What a copy has on the disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Content {
    /// Nothing that may be deleted.
    Kept,
    /// A part of a snapshot, which is of no use without the rest.
    PartialSnapshot,
    /// A log and a state that the group has confirmed it does without.
    LeftOut,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct CopyFacts {
    pub(super) space: DiskSpace,
    /// Whether the space is below the level at which this copy pauses.
    pub(super) is_short: bool,
    /// See [`Room::unclaimed_bytes`](crate::node::services::Room::unclaimed_bytes).
    pub(super) unclaimed_bytes: u64,
    /// The free bytes that it needs to go on.
    pub(super) needed_bytes: u64,
    pub(super) content: Content,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) enum CopyState {
    #[default]
    Running,
    /// It has been paused since this time.
    Paused(Time),
    /// It was deleted at this time, and has not begun again.
    Deleted(Time),
}

impl CopyState {
    /// The state of a copy from now on. It has been deleted so often before.
    pub(super) fn next(self, now: Time, deletions: u32, facts: CopyFacts) -> Self {
        let fits = !facts.is_short && facts.needed_bytes <= facts.unclaimed_bytes;
        let must_go = facts.content != Content::Kept && facts.space >= DiskSpace::Scarce;

        // After so long a break, the sender has dropped its snapshot. The part here would only keep the disk low.
        let is_outdated =
            |since| facts.content == Content::PartialSnapshot && now.since(since) >= BREAK_MAX;

        match self {
            _ if must_go => Self::Deleted(now),
            Self::Running if facts.is_short => Self::Paused(now),
            Self::Paused(since) if is_outdated(since) => Self::Deleted(now),
            Self::Paused(_) if fits => Self::Running,
            Self::Deleted(at) if fits && now.since(at) >= retry_after(deletions) => Self::Running,
            Self::Running | Self::Paused(_) | Self::Deleted(_) => self,
        }
    }
}

fn retry_after(deletions: u32) -> Duration {
    let factor = 2_u32.saturating_pow(deletions.saturating_sub(1));
    RETRY_MIN.saturating_mul(factor).min(RETRY_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use Content::{Kept, LeftOut, PartialSnapshot};
    use CopyState::{Deleted, Paused, Running};
    use DiskSpace::{Borrowed, Enough, Full, Low, Scarce};

    const START: Time = Time(0);
    const NEEDED_BYTES: u64 = 1 << 30;

    fn facts(space: DiskSpace, content: Content) -> CopyFacts {
        CopyFacts {
            space,
            is_short: space > Enough,
            unclaimed_bytes: NEEDED_BYTES,
            needed_bytes: NEEDED_BYTES,
            content,
        }
    }

    #[test]
    fn a_copy_pauses_on_a_low_disk_and_is_deleted_on_a_scarce_one() {
        for (space, content, expected) in [
            (Enough, PartialSnapshot, Running),
            (Borrowed, PartialSnapshot, Paused(START)),
            (Low, PartialSnapshot, Paused(START)),
            (Low, LeftOut, Paused(START)),
            (Scarce, PartialSnapshot, Deleted(START)),
            (Full, LeftOut, Deleted(START)),
            (Full, Kept, Paused(START)),
        ] {
            let next = Running.next(START, 0, facts(space, content));
            assert_eq!(next, expected, "{space:?} {content:?}");
        }
    }

    #[test]
    fn a_copy_goes_on_only_if_its_rest_fits() {
        let now = START.after(RETRY_MIN);
        let fitting = facts(Enough, Kept);
        let larger = CopyFacts {
            needed_bytes: NEEDED_BYTES + 1,
            ..fitting
        };

        for state in [Paused(START), Deleted(START)] {
            assert_eq!(state.next(now, 1, fitting), Running);
            assert_eq!(state.next(now, 1, larger), state);
        }
    }

    #[test]
    fn each_deletion_doubles_the_wait_up_to_an_hour() {
        for (deletions, seconds) in [(1, 5), (2, 10), (3, 20), (u32::MAX, 3_600)] {
            let after = |seconds| {
                let now = START.after(Duration::from_secs(seconds));
                Deleted(START).next(now, deletions, facts(Enough, Kept))
            };
            assert_eq!(after(seconds - 1), Deleted(START));
            assert_eq!(after(seconds), Running);
        }
    }

    #[test]
    fn only_a_snapshot_is_deleted_after_a_long_pause() {
        let now = START.after(BREAK_MAX);
        let after_break = |content| Paused(START).next(now, 0, facts(Low, content));

        assert_eq!(after_break(PartialSnapshot), Deleted(now));
        assert_eq!(after_break(LeftOut), Paused(START));
    }
}
