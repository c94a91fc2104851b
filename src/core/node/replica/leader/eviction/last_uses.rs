//! When the clients of this region last used each key, as far as this leader knows. Nothing of it is stored.
//!
//! The table has no keys. A use writes its time into two slots, which the key's token chooses, and the older of the two counts. So a key
//! may seem to be used later than it was, but never earlier.

use crate::{Time, Token};

/// The table has at least this many slots for each record. Then at most one key in six has both of its slots overwritten.
const SLOTS_PER_RECORD: u64 = 4;
const SLOTS_MIN: usize = 1 << 10;
/// Limits the table to 4 MiB. With more keys, it only distinguishes the few hundred thousand most recent ones from the rest.
const SLOTS_MAX: usize = 1 << 20;

/// Each slot holds the time of a use in milliseconds, which wrap after 49 days, or 0.
#[derive(Debug, Default)]
pub(super) struct LastUses(Vec<u32>);

impl LastUses {
    /// Grows the table for this many records, and keeps all recorded uses.
    pub(super) fn fit(&mut self, records: u64) {
        if self.0.is_empty() {
            self.0.resize(SLOTS_MIN, 0);
        }
        while self.0.len() < SLOTS_MAX && (self.0.len() as u64) < records * SLOTS_PER_RECORD {
            self.0.extend_from_within(..);
        }
    }

    pub(super) fn on_used(&mut self, now: Time, token: Token) {
        for slot in self.slots(token) {
            if let Some(slot) = self.0.get_mut(slot) {
                *slot = millis(now);
            }
        }
    }

    /// The milliseconds since the last use. `u32::MAX` if none is known.
    pub(super) fn idle_ms(&self, now: Time, token: Token) -> u32 {
        let [first, second] = self.slots(token).map(|slot| match self.0.get(slot) {
            Some(0) | None => u32::MAX,
            Some(used) => millis(now).wrapping_sub(*used),
        });
        first.max(second)
    }

    /// The length is a power of two. So when the table is doubled by a copy, the new slots of a key have the times of its old ones.
    fn slots(&self, token: Token) -> [usize; 2] {
        let mask = (self.0.len() as u64).saturating_sub(1);
        [token.0, token.0 >> 32].map(|hash| usize::try_from(hash & mask).unwrap_or(0))
    }
}

fn millis(now: Time) -> u32 {
    let wrapped = (now.0 / 1000) & u64::from(u32::MAX);
    u32::try_from(wrapped).unwrap_or(0).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_never_seems_older_than_it_is_and_seldom_younger() {
        let token = |number: u32| Token::of(&number.to_be_bytes());
        // The milliseconds begin anew in between.
        let at = |number: u32| Time((u64::from(u32::MAX) - 20_000 + u64::from(number)) * 1000);
        let mut uses = LastUses::default();
        for number in 0..8_000 {
            uses.fit(number.into());
            uses.on_used(at(number), token(number));
        }
        let error = |number| 30_000 - number - uses.idle_ms(at(30_000), token(number));
        assert!((0..8_000).filter(|number| error(*number) > 0).count() < 8_000 / 6);
        uses.fit(u64::from(u32::MAX));
        assert_eq!(uses.0.len(), SLOTS_MAX);
        assert_eq!(uses.idle_ms(at(8_000), token(7_999)), 1);
    }
}
