//! Decides which collisions with other regions do harm, and counts them for warnings.
//!
//! `SET NX` leaves the same record as `SET`, and `LPOP` the same as `LTRIM`. So a leader remembers the [`Claim`]s of its clients.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::state::{Claim, Collision, CollisionKind};
use crate::{Duration, KeyspaceId, Time};

/// A generation of claims ends after this time, or with this many.
const GENERATION: Duration = Duration::from_secs(30);
const GENERATION_CLAIMS_MAX: usize = 1 << 15;
/// An example has at most the beginning of its key.
const EXAMPLE_BYTES_MAX: usize = 100;

/// The harm that a collision may do.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Harm {
    /// A write has lost to a concurrent one.
    Overwritten,
    /// Two regions have handed out the same element.
    TakenTwice,
    /// Two regions have told a client that it was the first.
    WonTwice,
}

/// How often the writes of one region have collided with concurrent ones of others.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Contention {
    /// See [`Harm::Overwritten`].
    pub overwritten: u64,
    /// See [`Harm::TakenTwice`].
    pub taken_twice: u64,
    /// See [`Harm::WonTwice`].
    pub won_twice: u64,
}

impl Contention {
    /// The count of one harm.
    pub fn of(self, harm: Harm) -> u64 {
        match harm {
            Harm::Overwritten => self.overwritten,
            Harm::TakenTwice => self.taken_twice,
            Harm::WonTwice => self.won_twice,
        }
    }

    /// Raises that count.
    pub fn add(&mut self, harm: Harm, count: u64) {
        match harm {
            Harm::Overwritten => self.overwritten += count,
            Harm::TakenTwice => self.taken_twice += count,
            Harm::WonTwice => self.won_twice += count,
        }
    }
}

/// The harmful collisions in one keyspace.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContentionView {
    /// The counts since the node's start.
    pub totals: Contention,
    /// The stored key of the last collision with each harm.
    pub examples: BTreeMap<Harm, Bytes>,
}

impl ContentionView {
    pub(crate) fn add(&mut self, harm: Harm, key: &[u8]) {
        self.totals.add(harm, 1);

        // A copy does not keep the key's whole batch in memory.
        let start = key.get(..EXAMPLE_BYTES_MAX).unwrap_or(key);
        self.examples.insert(harm, Bytes::copy_from_slice(start));
    }
}

/// The claims of the last two generations.
#[derive(Debug, Default)]
pub struct RecentClaims {
    current: BTreeSet<(KeyspaceId, Claim)>,
    previous: BTreeSet<(KeyspaceId, Claim)>,
    began_at: Time,
}

impl RecentClaims {
    /// Remembers the [claims of a round](crate::evaluation::Evaluation::claimed).
    pub fn add(&mut self, now: Time, keyspace: KeyspaceId, claims: &[Claim]) {
        if now.since(self.began_at) >= GENERATION || self.current.len() >= GENERATION_CLAIMS_MAX {
            self.previous = std::mem::take(&mut self.current);
            self.began_at = now;
        }

        self.current
            .extend(claims.iter().map(|claim| (keyspace, *claim)));
    }

    /// `None` if the collision is harmless.
    pub fn harm_of(&self, keyspace: KeyspaceId, collision: &Collision) -> Option<Harm> {
        let claim = (keyspace, collision.claim());
        let is_claimed = self.current.contains(&claim) || self.previous.contains(&claim);

        match (collision.kind, is_claimed) {
            (CollisionKind::CreatedTwice, _)
            | (CollisionKind::Overwritten | CollisionKind::Repeated, true) => Some(Harm::WonTwice),
            (CollisionKind::Overwritten, false) => Some(Harm::Overwritten),
            (CollisionKind::RemovedTwice, true) => Some(Harm::TakenTwice),
            (CollisionKind::Repeated | CollisionKind::RemovedTwice, false) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_claim_lasts_for_two_generations() {
        let keyspace = KeyspaceId(7);
        let collision = Collision {
            record: crate::RecordKey::new("lock".into(), crate::Element::Value),
            kind: CollisionKind::Repeated,
        };
        let many =
            Vec::from_iter((0..GENERATION_CLAIMS_MAX).map(|it| Claim::taken(&it.to_be_bytes())));

        for (pause, others) in [(30_000_000, &[][..]), (0, &many)] {
            let mut claims = RecentClaims::default();
            claims.add(Time(0), keyspace, &[Claim::created(b"lock", b"")]);
            claims.add(Time(0), keyspace, others);
            assert_eq!(claims.harm_of(KeyspaceId(8), &collision), None);

            claims.add(Time(pause), keyspace, others);
            assert_eq!(claims.harm_of(keyspace, &collision), Some(Harm::WonTwice));

            claims.add(Time(2 * pause), keyspace, others);
            assert_eq!(claims.harm_of(keyspace, &collision), None);
        }
    }
}
