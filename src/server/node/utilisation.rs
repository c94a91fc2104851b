//! Measures how busy this process is, which decides whether leaders gather on it.

use sterna_core::node::{ColocationChange, UTILISATION_EVERY};
use sterna_core::{Duration, Time};

/// A process cannot know the speed of its network, so it assumes about 1 Gbit/s.
const SENT_BYTES_PER_MICROSECOND: u64 = 100;

/// What a process has used since its start.
#[derive(Clone, Copy, Default)]
pub(super) struct Usage {
    /// Its processor time, divided among the threads of the runtime: all the work might be theirs.
    pub(super) time_per_thread: Duration,
    /// What it has sent to other nodes.
    pub(super) sent_bytes: u64,
    /// Whether reads wait for the disk now. Leaders answer them, so the region then needs the disks and caches of all nodes.
    pub(super) is_cold: bool,
}

/// Follows what more leaders would use up: the event loop, the processors, the network and the caches.
#[derive(Default)]
pub(super) struct UtilisationMeter {
    last: Option<(Time, Usage)>,
    /// How long the event loop has worked since the last reading.
    loop_time: Duration,
    percent: u8,
}

impl UtilisationMeter {
    pub(super) fn on_turn(&mut self, took: Duration) {
        self.loop_time += took;
    }

    pub(super) fn is_due(&self, now: Time) -> bool {
        self.last
            .is_none_or(|(at, _)| now >= at.next_multiple_of(UTILISATION_EVERY))
    }

    /// The utilisation of the busiest of them, in percent.
    pub(super) fn read(&mut self, now: Time, usage: Usage) -> u8 {
        let loop_time = std::mem::take(&mut self.loop_time);
        let Some((last_at, before)) = self.last.replace((now, usage)) else {
            return self.percent;
        };

        let elapsed = now.since(last_at);
        let thread_time = usage.time_per_thread.saturating_sub(before.time_per_thread);
        let sent_bytes = usage.sent_bytes.saturating_sub(before.sent_bytes);
        let network_time = Duration::from_micros(sent_bytes / SENT_BYTES_PER_MICROSECOND);
        let busy = if usage.is_cold {
            elapsed
        } else {
            loop_time.max(thread_time).max(network_time).min(elapsed)
        };

        // The mean keeps a single checkpoint from making the node busy.
        let latest = 100 * busy.as_micros() / elapsed.as_micros().max(1);
        self.percent = self.percent.midpoint(u8::try_from(latest).unwrap_or(100));
        self.percent
    }
}

/// The time that this process has spent in its own code, and in the kernel. `None` unless the system is Linux.
pub(crate) fn processor_time() -> Option<[Duration; 2]> {
    let stat = std::fs::read_to_string("/proc/self/stat").ok()?;
    // Fields 14 and 15, in hundredths of a second. Field 2 is a name in parentheses, which may contain spaces.
    let mut fields = stat.rsplit_once(')')?.1.split_whitespace().skip(11);
    let mut next = || {
        Some(Duration::from_millis(
            10 * fields.next()?.parse::<u64>().ok()?,
        ))
    };
    Some([next()?, next()?])
}

/// Tells the operator why leaders move.
pub(super) fn log_colocation(node: &str, change: ColocationChange) {
    match change {
        ColocationChange::Began => tracing::info!(
            node,
            "leaders gather on this node, to commit many small writes together: see `Leaders` in docs/sizing.md"
        ),
        ColocationChange::Idle => {
            tracing::info!(node, "leaders spread again, because there are few writes");
        }
        ColocationChange::Busy(pause) => tracing::info!(
            node,
            pause_minutes = pause.as_secs() / 60,
            "leaders spread again, because this node is busy or cannot lead"
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The readings of four seconds, each of which uses this much.
    fn readings(loop_millis: u64, thread_millis: u64, megabytes: u64, is_cold: bool) -> [u8; 4] {
        let mut meter = UtilisationMeter::default();
        meter.read(Time(0), Usage::default());

        [1, 2, 3, 4].map(|second| {
            let now = Time(second * 1_000_000);
            assert!(meter.is_due(now) && !meter.is_due(Time(now.0 - 1)));

            let usage = Usage {
                time_per_thread: Duration::from_millis(second * thread_millis),
                sent_bytes: second * megabytes * 1_000_000,
                is_cold,
            };
            meter.on_turn(Duration::from_millis(loop_millis));
            meter.read(now, usage)
        })
    }

    #[test]
    fn each_resource_makes_a_node_busy_within_seconds() {
        assert_eq!(readings(100, 400, 20, false), [20, 30, 35, 37]);

        let busy = [50, 75, 87, 93];
        assert_eq!(readings(1_000, 400, 20, false), busy);
        assert_eq!(readings(100, 1_900, 20, false), busy);
        assert_eq!(readings(100, 400, 100, false), busy);
        assert_eq!(readings(100, 400, 20, true), busy);
    }
}
