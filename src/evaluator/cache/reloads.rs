//! Notices large keys that are loaded again after their eviction, which shows that the cache is too small for them.
//!
//! If clients use such keys in turn, the least recently used one is always the next that they need. So these are evicted at random.

use std::collections::VecDeque;

use bytes::Bytes;

/// So many evicted keys are remembered, and so many reloaded ones.
const EVICTED_MAX: usize = 256;

/// The large keys of a partition that have been evicted.
#[derive(Debug)]
pub(super) struct Reloads {
    /// Those that have not been loaded again, the oldest first.
    evicted: VecDeque<Bytes>,
    /// Those that have.
    reloaded: Vec<Bytes>,
    /// The reloads since [`Reloads::take_count`].
    count: u64,
    rng: fastrand::Rng,
}

impl Default for Reloads {
    fn default() -> Self {
        Self {
            evicted: VecDeque::new(),
            reloaded: Vec::new(),
            count: 0,
            rng: fastrand::Rng::with_seed(0),
        }
    }
}

impl Reloads {
    pub(super) fn on_evicted(&mut self, key: &Bytes) {
        self.reloaded.retain(|it| it != key);
        self.evicted.retain(|it| it != key);

        if self.evicted.len() == EVICTED_MAX {
            self.evicted.pop_front();
        }
        self.evicted.push_back(key.clone());
    }

    /// A job loads a key.
    pub(super) fn on_load(&mut self, key: &Bytes) {
        let place = self.evicted.iter().position(|it| it == key);
        if let Some(key) = place.and_then(|place| self.evicted.remove(place)) {
            if self.reloaded.len() == EVICTED_MAX {
                self.reloaded.remove(0);
            }
            self.reloaded.push(key);
            self.count += 1;
        }
    }

    /// The key to evict in place of the least recently used one, which may be that key itself.
    pub(super) fn substitute(&mut self, oldest: Bytes, may_go: impl Fn(&Bytes) -> bool) -> Bytes {
        if !self.reloaded.contains(&oldest) {
            return oldest;
        }

        let candidates = Vec::from_iter(self.reloaded.iter().filter(|key| may_go(key)));
        self.rng.choice(candidates).cloned().unwrap_or(oldest)
    }

    pub(super) fn take_count(&mut self) -> u64 {
        std::mem::take(&mut self.count)
    }
}
