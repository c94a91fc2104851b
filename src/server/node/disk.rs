//! Watches the disk of the data directory: its free space, and whether it answers.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use tokio_util::sync::CancellationToken;

use sterna_core::evaluation::WRITER_TIME_MAX;
use sterna_core::{Duration, Limits};
use sterna_storage::{DiskSilence, hold_reserve, reserve_bytes};

use super::handle::NodeState;
use super::tasks::Tasks;

/// The interval of the checks. The limits must leave as much space as the disk can write in this time, about a gigabyte.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The budget of the Raft archives on a disk that is low, but not full. A copy must still end while clients delete.
const ARCHIVE_BYTES_LOW: u64 = 16 << 20;

/// After such a silence of the disk, the operator is told. A checkpoint alone may take many seconds on a slow disk.
const SILENCE_REPORTED: DiskSilence = DiskSilence {
    foreground: Duration::from_secs(3),
    background: Duration::from_secs(30),
};
/// After a longer silence, the disk hangs, and the process aborts.
const SILENCE_MAX: DiskSilence = DiskSilence {
    foreground: WRITER_TIME_MAX,
    background: Duration::from_mins(5),
};

/// Warns while the disk does not answer, and ends the process if that lasts.
pub(super) fn check_silence(shared: &NodeState, silence: DiskSilence) {
    let exceeds = |limit: DiskSilence| {
        silence.foreground > limit.foreground || silence.background > limit.background
    };

    if exceeds(SILENCE_MAX) {
        tracing::error!(
            directory = %shared.store.directory().display(),
            "the disk has not answered for {} s, the node stops",
            silence.foreground.max(silence.background).as_secs()
        );
        std::process::abort();
    }

    let warning = exceeds(SILENCE_REPORTED).then(|| {
        let topology = shared.topology.load();
        format!(
            "the disk of {} with {} does not answer, and the node stops if this lasts: see `A disk does not answer` in \
             docs/troubleshooting.md",
            topology.node(shared.node).map_or("?", |node| &node.name),
            shared.store.directory().display()
        )
    });
    shared.set_warning("silent disk", warning);
}

/// The most bytes that the Raft archives may have, if they have `archived` now.
///
/// They take half of the space that is left for them and the data. So they shrink as the data grows, before any write is refused.
pub(super) fn archive_budget(limits: &Limits, free: u64, archived: u64) -> u64 {
    let half_above = |limit| free.saturating_add(archived).saturating_sub(limit) / 2;

    let least = half_above(limits.disk_full_bytes).min(ARCHIVE_BYTES_LOW);
    let room = half_above(limits.disk_low_bytes).max(least);
    room.min(limits.raft_archive_bytes_max.unwrap_or(u64::MAX))
}

/// The bytes that this process can still write. `None` if the system does not say.
pub(super) async fn free_bytes(data: PathBuf) -> Option<u64> {
    let read = move || sterna_storage::free_bytes(&data);
    Tasks::blocking(read).await.flatten()
}

/// Persists which strong partitions exist on other nodes, so that even after a restart this node keeps them from being founded again.
pub(super) async fn remember_strong(
    shared: Arc<NodeState>,
    data: PathBuf,
    stop: CancellationToken,
) {
    let mut stored = shared.view.load().strong_elsewhere.clone();
    while next_check(&shared, &stop).await {
        let known = shared.view.load().strong_elsewhere.clone();
        if known == stored {
            continue;
        }
        let (data, before, now) = (data.clone(), stored.clone(), known.clone());
        let written =
            Tasks::blocking(move || sterna_storage::remember_strong(&data, &before, &now));
        match written.await {
            Some(Ok(())) => stored = known,
            Some(Err(error)) => {
                tracing::warn!("cannot note which strong partitions have data: {error}");
            }
            None => return,
        }
    }
}

/// Updates `NodeState::disk_free`, and holds the space for the next start, until the node stops.
pub(super) async fn watch(shared: Arc<NodeState>, data: PathBuf, stop: CancellationToken) {
    let mut reserved = 0;
    let mut has_warned = false;

    while next_check(&shared, &stop).await {
        let Some(free) = free_bytes(data.clone()).await else {
            continue;
        };
        shared.disk_free.store(free, Ordering::Relaxed);

        let topology = shared.topology.load_full();
        let wanted = reserve_bytes(reserved, shared.store.stats().bytes, free, &topology.limits);
        if wanted == reserved {
            continue;
        }

        let data = data.clone();
        match Tasks::blocking(move || hold_reserve(&data, wanted)).await {
            Some(Ok(())) => reserved = wanted,
            Some(Err(error)) if !has_warned => {
                has_warned = true;
                tracing::warn!(%error, "cannot allocate the file `reserve`: this node may not start again if its disk becomes full");
            }
            Some(Err(_)) | None => {}
        }
    }
}

/// Waits until the next check is due. Returns false if the node stops first.
pub(super) async fn next_check(shared: &NodeState, stop: &CancellationToken) -> bool {
    let due = shared.clock.next_multiple_of(CHECK_EVERY);
    stop.run_until_cancelled(due).await.is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_archives_leave_half_of_the_room_to_the_data() {
        let mut limits = Limits::default();
        for (free_mib, archived_mib, budget_mib) in [
            (3_024, 0, 1_000),
            (2_024, 1_000, 1_000),
            (1_224, 1_000, 600),
            (1_000, 0, 16),
            (200, 16, 0),
        ] {
            let budget = archive_budget(&limits, free_mib << 20, archived_mib << 20);
            assert_eq!(budget >> 20, budget_mib, "{free_mib} {archived_mib}");
        }

        limits.raft_archive_bytes_max = Some(7);
        assert_eq!(archive_budget(&limits, u64::MAX, 1), 7);
    }
}
