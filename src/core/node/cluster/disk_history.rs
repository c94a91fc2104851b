//! What a node remembers of its own disk and of those of its neighbours, so that an old copy of a disk is recognised.
//!
//! The write-ahead log of a disk only grows, so its end says how far the disk is. That number alone would not do: an old copy that runs
//! for a while passes the end of the original. So a position also names the run of the process that has written it, and a disk remembers
//! where each of its runs began.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::layout::DiskId;
use crate::NodeId;

/// A disk remembers so many runs. A position from before them is believed.
const RUNS_MAX: usize = 64;
/// So many disks of each neighbour are remembered. One that ran on a temporary volume may return with an old copy of its real one.
const DISKS_MAX: usize = 4;

/// A synced place in the write-ahead log of a disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DiskPosition {
    /// The random number of a run.
    run: u64,
    /// The end of the log.
    log_end: u64,
}

/// How a disk was found to be an old copy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Refutation {
    /// The id that it had.
    pub(crate) disk: DiskId,
    /// Whether the node that knew better is in another region.
    pub(crate) is_from_afar: bool,
}

/// The record that a node stores beside its log.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct DiskHistory {
    /// The disk whose runs these are.
    disk: Option<DiskId>,
    /// Where the log ended when each run began, oldest first. A run has written all from there to the beginning of the next.
    runs: Vec<DiskPosition>,
    pub(crate) refutation: Option<Refutation>,
    /// The last position of each known disk of a neighbour, with the latest disk last.
    neighbours: BTreeMap<NodeId, Vec<(DiskId, DiskPosition)>>,
}

impl DiskHistory {
    /// Whether a disk is an old copy, and must take a new id.
    pub fn is_refuted(&self, disk: DiskId) -> bool {
        self.refutation.is_some_and(|it| it.disk == disk)
    }

    /// Whether the disk of this run is an old copy. The node must then start again.
    pub fn needs_new_id(&self) -> bool {
        self.disk.is_some_and(|it| self.is_refuted(it))
    }

    /// Whether this disk was an old copy, and a node of another region has found that.
    pub(crate) fn is_refuted_from_afar(&self) -> bool {
        self.refutation.is_some_and(|it| it.is_from_afar)
    }

    /// Notes that a run with a random number begins, on a log that has this end. Store the history before the node starts: a run that
    /// neighbours have heard of, and that the disk lacks, makes it an old copy.
    pub fn begin_run(&mut self, disk: DiskId, run: u64, log_end: u64) {
        if self.disk.replace(disk) != Some(disk) {
            self.runs.clear();
        }

        // If only the store was replaced by an old copy, it does not have the later runs.
        self.runs.retain(|it| it.log_end < log_end);
        self.runs.push(DiskPosition { run, log_end });

        let excess = self.runs.len().saturating_sub(RUNS_MAX);
        self.runs.drain(..excess);
    }

    /// Whether the log had something when this run began.
    pub(crate) fn has_past(&self) -> bool {
        self.runs.last().is_some_and(|it| it.log_end > 0)
    }

    /// The position of this disk if its log has this end. `None` until this run has synced something.
    pub(crate) fn position(&self, log_end: u64) -> Option<DiskPosition> {
        let began = self.runs.last().filter(|it| it.log_end < log_end)?;
        let run = began.run;
        Some(DiskPosition { run, log_end })
    }

    /// Whether this disk, whose log has this end now, lacks a position that a neighbour remembers.
    pub(crate) fn lacks(&self, remembered: DiskPosition, log_end: u64) -> bool {
        let mut runs = self.runs.iter();
        let writer = runs.rfind(|it| it.log_end < remembered.log_end);
        writer.is_some_and(|it| it.run != remembered.run || log_end < remembered.log_end)
    }

    /// What is known of the disks of a neighbour.
    pub(crate) fn of_neighbour(&self, node: NodeId) -> Vec<(DiskId, DiskPosition)> {
        self.neighbours.get(&node).cloned().unwrap_or_default()
    }

    /// Notes how far the disk of a neighbour is.
    pub(crate) fn remember(&mut self, node: NodeId, disk: DiskId, position: DiskPosition) {
        let disks = self.neighbours.entry(node).or_default();
        disks.retain(|(id, _)| *id != disk);
        disks.push((disk, position));

        let excess = disks.len().saturating_sub(DISKS_MAX);
        disks.drain(..excess);
    }

    /// Forgets the nodes that have left the cluster.
    pub(crate) fn retain_neighbours(&mut self, is_kept: impl Fn(&NodeId) -> bool) {
        self.neighbours.retain(|node, _| is_kept(node));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: DiskId = DiskId(7);

    /// A disk with runs that began at these ends of its log. Each run has its beginning as its number.
    fn history(beginnings: impl IntoIterator<Item = u64>) -> DiskHistory {
        let mut history = DiskHistory::default();
        for log_end in beginnings {
            history.begin_run(DISK, log_end, log_end);
        }
        history
    }

    #[test]
    fn a_disk_has_all_positions_that_it_has_told() {
        let first = history([0]).position(10).unwrap();
        let second = history([0, 10]).position(11).unwrap();

        let latest = history([0, 10, 20]);
        assert!(!latest.lacks(first, 20) && !latest.lacks(second, 20));
        assert_eq!(latest.position(20), None);
    }

    #[test]
    fn a_copy_lacks_later_positions_however_long_it_runs() {
        let of_same_run = history([0]).position(11).unwrap();
        let of_later_run = history([0, 50]).position(60).unwrap();

        let copy = history([0, 10]);
        for log_end in [10, 11, 1_000] {
            assert!(copy.lacks(of_same_run, log_end), "{log_end}");
            assert!(copy.lacks(of_later_run, log_end), "{log_end}");
        }
    }

    #[test]
    fn an_old_store_is_recognised_beside_the_current_history() {
        let remembered = history([0, 10]).position(15).unwrap();

        let mut restored = history([0, 10, 20]);
        restored.begin_run(DISK, 99, 5);
        assert!(restored.lacks(remembered, 30));
    }

    #[test]
    fn a_position_from_before_the_remembered_runs_is_believed() {
        let runs_max = RUNS_MAX as u64;
        let foreign = DiskPosition {
            run: 99,
            log_end: 5,
        };
        let after = |runs: u64| history((0..runs).map(|it| it * 10));

        assert!(after(runs_max).lacks(foreign, 10_000));
        assert!(!after(runs_max + 1).lacks(foreign, 10_000));
    }

    #[test]
    fn the_latest_disks_of_a_neighbour_are_remembered() {
        let position = history([0]).position(1).unwrap();
        let mut own = DiskHistory::default();
        for disk in [1, 2, 3, 4, 1, 5] {
            own.remember(NodeId(2), DiskId(disk), position);
        }

        let known = own.of_neighbour(NodeId(2));
        let disks = Vec::from_iter(known.iter().map(|(disk, _)| disk.0));
        assert_eq!(disks, [3, 4, 1, 5]);
    }
}
