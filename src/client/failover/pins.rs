//! Keeps all attempts with one idempotency key in one region, because no other region knows that key at cluster version 11.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// At least this many of the latest keys are remembered, and at most twice as many: about 10 MB of UUIDs.
const GENERATION_KEYS: usize = 50_000;

#[derive(Default)]
pub(super) struct Pins(Mutex<Generations>);

#[derive(Default)]
struct Generations {
    current: BTreeMap<Vec<u8>, Pin>,
    previous: BTreeMap<Vec<u8>, Pin>,
}

#[derive(Clone, Copy)]
struct Pin {
    region: usize,
    /// The attempts that are in flight, or may have had an effect.
    attempts: u64,
}

impl Pins {
    /// Counts an attempt in a region. Returns false if the key belongs to another region.
    pub(super) fn acquire(&self, key: &[u8], region: usize) -> bool {
        let mut generations = self.lock();
        let mut pin = generations.remove(key).unwrap_or(Pin {
            region,
            attempts: 0,
        });

        let is_allowed = pin.region == region;
        pin.attempts += u64::from(is_allowed);
        generations.insert(key, pin);
        is_allowed
    }

    /// Takes back an attempt that had no effect. If it was the only one, the key may go to any region.
    pub(super) fn release(&self, key: &[u8]) {
        let mut generations = self.lock();
        if let Some(mut pin) = generations.remove(key)
            && pin.attempts > 1
        {
            pin.attempts -= 1;
            generations.insert(key, pin);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Generations> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for Pins {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pins").finish_non_exhaustive()
    }
}

impl Generations {
    fn remove(&mut self, key: &[u8]) -> Option<Pin> {
        self.current
            .remove(key)
            .or_else(|| self.previous.remove(key))
    }

    fn insert(&mut self, key: &[u8], pin: Pin) {
        if self.current.len() == GENERATION_KEYS {
            self.previous = std::mem::take(&mut self.current);
        }
        self.current.insert(key.to_vec(), pin);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_moves_only_when_all_its_attempts_have_failed() {
        let pins = Pins::default();
        assert!(pins.acquire(b"k", 0));
        assert!(pins.acquire(b"k", 0));

        pins.release(b"k");
        assert!(!pins.acquire(b"k", 1));

        pins.release(b"k");
        assert!(pins.acquire(b"k", 1));
    }

    #[test]
    fn only_the_oldest_keys_are_forgotten() {
        let pins = Pins::default();
        for number in 0..=2 * GENERATION_KEYS {
            pins.acquire(&number.to_be_bytes(), 0);
        }

        assert!(!pins.acquire(&GENERATION_KEYS.to_be_bytes(), 1));
        assert!(pins.acquire(&(GENERATION_KEYS - 1).to_be_bytes(), 1));
    }
}
