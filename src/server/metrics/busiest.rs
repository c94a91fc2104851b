//! Finds the keys with the most requests: a Misra-Gries sketch of a sample, whose size hardly grows with the load.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sterna_core::KeyspaceId;
use tokio::time::Instant;

use super::float;

/// Rates are those of the last complete window and the current one.
const WINDOW: Duration = Duration::from_secs(10);
/// The sampling rate halves each time a window has taken this many samples.
const SAMPLES_PER_STEP: u32 = 2000;
/// Limit of the keys that a window counts for each keyspace.
const KEYS_MAX: usize = 256;
/// Longer keys are truncated.
const KEY_BYTES_MAX: usize = 256;

/// Estimates the request rates of each keyspace's hot keys.
#[derive(Debug)]
pub(crate) struct BusiestKeys {
    /// One in this many requests is sampled.
    interval: AtomicU32,
    /// The last complete window, and the current one.
    windows: Mutex<[Window; 2]>,
}

#[derive(Debug)]
struct Window {
    began: Instant,
    samples: u32,
    /// The requests that the samples stand for.
    requests: BTreeMap<KeyspaceId, u64>,
    counts: BTreeMap<KeyspaceId, BTreeMap<Vec<u8>, u64>>,
}

impl Window {
    fn new(began: Instant) -> Self {
        Self {
            began,
            samples: 0,
            requests: BTreeMap::new(),
            counts: BTreeMap::new(),
        }
    }
}

impl BusiestKeys {
    pub(super) fn new(now: Instant) -> Self {
        Self {
            interval: AtomicU32::new(1),
            windows: Mutex::new([Window::new(now), Window::new(now)]),
        }
    }

    /// Counts a request. Unless it is sampled, this costs one random number, and `keys` is not called.
    pub(crate) fn count<K: IntoIterator<Item: AsRef<[u8]>>>(
        &self,
        keyspace: KeyspaceId,
        keys: impl FnOnce() -> K,
    ) {
        let interval = self.interval.load(Relaxed);
        if fastrand::u32(..interval) == 0 {
            for key in keys().into_iter().take(KEYS_MAX) {
                self.add(keyspace, key.as_ref(), interval.into());
            }
        }
    }

    fn add(&self, keyspace: KeyspaceId, key: &[u8], requests: u64) {
        let [_, window] = &mut *self.lock();
        *window.requests.entry(keyspace).or_default() += requests;
        window.samples += 1;
        if window.samples.is_multiple_of(SAMPLES_PER_STEP) {
            self.interval
                .store(self.interval.load(Relaxed).saturating_mul(2), Relaxed);
        }
        let counts = window.counts.entry(keyspace).or_default();
        let key = key.get(..KEY_BYTES_MAX).unwrap_or(key);
        *counts.entry(key.to_vec()).or_default() += requests;
        if counts.len() > KEYS_MAX {
            let mut all: Vec<u64> = counts.values().copied().collect();
            let median = *all.select_nth_unstable(KEYS_MAX / 2).1;
            counts.retain(|_, count| {
                *count = count.saturating_sub(median);
                *count > 0
            });
        }
    }

    /// Begins the next window when it is due. Must be called every few seconds.
    pub(crate) fn on_tick(&self, now: Instant) {
        let [last, current] = &mut *self.lock();
        if now >= current.began + WINDOW {
            let requests: u64 = current.requests.values().sum();
            let interval = u32::try_from(requests / u64::from(SAMPLES_PER_STEP));
            self.interval
                .store(interval.unwrap_or(u32::MAX).max(1), Relaxed);
            *last = std::mem::replace(current, Window::new(now));
        }
    }

    /// The busiest keys of a keyspace with their requests per second, the busiest first.
    pub(crate) fn top(
        &self,
        keyspace: KeyspaceId,
        limit: usize,
        now: Instant,
    ) -> Vec<(Vec<u8>, f64)> {
        let windows = self.lock();
        let mut sums: BTreeMap<&[u8], u64> = BTreeMap::new();
        for (key, count) in windows
            .iter()
            .filter_map(|window| window.counts.get(&keyspace))
            .flatten()
        {
            *sums.entry(key).or_default() += count;
        }
        let mut sums: Vec<_> = sums.into_iter().collect();
        sums.sort_by_key(|(_, count)| std::cmp::Reverse(*count));
        let seconds = seconds_of(&windows, now);
        let top = sums.into_iter().take(limit);
        top.map(|(key, count)| (key.to_vec(), float(count) / seconds))
            .collect()
    }

    /// The requests per second for all keys of a keyspace.
    pub(crate) fn rate(&self, keyspace: KeyspaceId, now: Instant) -> f64 {
        let windows = self.lock();
        let requests = windows.iter().filter_map(|it| it.requests.get(&keyspace));
        float(requests.sum()) / seconds_of(&windows, now)
    }

    fn lock(&self) -> MutexGuard<'_, [Window; 2]> {
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The time that both windows cover.
fn seconds_of([last, _]: &[Window; 2], now: Instant) -> f64 {
    (now - last.began).as_secs_f64().max(1.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_key_is_found_among_many_with_few_samples_and_is_forgotten() {
        fastrand::seed(7);
        let (began, keyspace) = (Instant::now(), KeyspaceId(1));
        let busiest = BusiestKeys::new(began);
        for number in 0..1_000_000 {
            let key = || {
                if number % 10 == 0 {
                    "hot".to_owned()
                } else {
                    number.to_string()
                }
            };
            busiest.count(keyspace, || [key()]);
        }
        let top = busiest.top(keyspace, 1, began + WINDOW);
        assert_eq!(top[0].0, b"hot");
        assert!((8_000.0..12_000.0).contains(&top[0].1), "{top:?}");
        let rate = busiest.rate(keyspace, began + WINDOW);
        assert!((90_000.0..110_000.0).contains(&rate), "{rate}");
        assert!(busiest.rate(KeyspaceId(2), began + WINDOW) < 1.0);
        assert!(busiest.lock()[1].samples < 20_000);
        assert!(busiest.lock()[1].counts[&keyspace].len() <= KEYS_MAX);
        busiest.on_tick(began + WINDOW);
        busiest.on_tick(began + 2 * WINDOW);
        assert_eq!(busiest.top(keyspace, 1, began + 2 * WINDOW), []);
        assert_eq!(busiest.interval.load(Relaxed), 1);
    }
}
