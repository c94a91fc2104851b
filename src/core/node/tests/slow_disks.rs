//! Elections and leaders on disks whose syncs take time.

use super::*;

pub(super) const STEP: u64 = 10 * MILLISECOND;

#[derive(Default)]
struct SlowDisk {
    sync_micros: u64,
    megabytes_per_second: Option<u64>,
    syncing: Option<RunningSync>,
    synced_bytes: u64,
    reading: DiskReading,
}

struct RunningSync {
    time: std::ops::Range<u64>,
    bytes: u64,
    writes: Vec<(PartitionId, WriteId)>,
}

/// A leads at first.
pub(super) struct SlowCluster {
    pub(super) cluster: Cluster,
    disks: BTreeMap<NodeId, SlowDisk>,
}

impl SlowCluster {
    fn new(sync_millis: [u64; 3]) -> Self {
        let mut slow = Self {
            cluster: Cluster::new(&[A, B, C]),
            disks: BTreeMap::new(),
        };
        slow.cluster.timeout = 20 * SECOND;
        slow.set_syncs(sync_millis);
        slow
    }

    pub(super) fn throttled(
        mut cluster: Cluster,
        nodes: &[NodeId],
        megabytes_per_second: u64,
    ) -> Self {
        let mut disks = BTreeMap::<_, SlowDisk>::new();
        for id in nodes {
            cluster.machine(*id).is_hung = true;
            disks.entry(*id).or_default().megabytes_per_second = Some(megabytes_per_second);
        }
        Self { cluster, disks }
    }

    pub(super) fn set_syncs(&mut self, millis: [u64; 3]) {
        for (id, millis) in [A, B, C].into_iter().zip(millis) {
            self.cluster.machine(id).is_hung = true;
            let disk = self.disks.entry(id).or_default();
            disk.sync_micros = millis * MILLISECOND;
            disk.megabytes_per_second = None;
        }
    }

    pub(super) fn set_rates(&mut self, megabytes_per_second: u64) {
        for disk in self.disks.values_mut() {
            disk.megabytes_per_second = Some(megabytes_per_second);
        }
    }

    /// A client of B writes ten times a second. Returns the leaders that follow each other in this time.
    pub(super) fn run(&mut self, seconds: u64) -> Vec<Option<NodeId>> {
        let mut leaders = Vec::new();
        for step in 0..seconds * SECOND / STEP {
            if step % 10 == 0 {
                self.cluster.put(B, "k", "v");
            }
            self.step();
            leaders.push(self.cluster.leader());
        }

        leaders.dedup();
        leaders
    }

    pub(super) fn step(&mut self) {
        for id in Vec::from_iter(self.cluster.machines.keys().copied()) {
            self.work(id);
        }
        self.cluster.advance(STEP);
    }

    fn work(&mut self, id: NodeId) {
        let now = self.cluster.now;
        let Some(disk) = self.disks.get_mut(&id) else {
            return;
        };

        if let Some(sync) = disk.syncing.take_if(|it| now >= it.time.end) {
            disk.reading.syncs += 1;
            disk.synced_bytes += sync.bytes;
            disk.reading.latency = Duration::from_micros(disk.sync_micros);
            disk.reading.sync_time += Duration::from_micros(now - sync.time.start);
            self.cluster.input(id, Input::LogSynced(sync.writes));
        }

        let machine = self.cluster.machine(id);
        if disk.syncing.is_none() && !machine.unsynced.is_empty() {
            let bytes = machine.log_bytes - disk.synced_bytes;
            let transfer = disk.megabytes_per_second.map_or(0, |rate| bytes / rate);
            disk.syncing = Some(RunningSync {
                // It ends at the nearest step.
                time: now..now + disk.sync_micros + transfer - STEP / 2,
                bytes,
                writes: std::mem::take(&mut machine.unsynced),
            });
        }

        if now.is_multiple_of(10 * STEP) {
            let began = disk.syncing.as_ref().map_or(now, |it| it.time.start);
            disk.reading.busy_for = Duration::from_micros(now - began);
            self.cluster.input(id, Input::DiskReading(disk.reading));
        }
    }

    fn serves(&mut self) -> bool {
        let write = self.cluster.put(B, "k", "last");
        self.run(7);
        matches!(self.cluster.outcome(write), Some(Outcome::Written(_)))
    }
}

#[test]
fn a_leader_stays_if_no_disk_is_clearly_faster() {
    for millis in [
        [250; 3],
        [400; 3],
        [2_000; 3],
        [900, 400, 400],
        [80, 10, 10],
    ] {
        let mut slow = SlowCluster::new(millis);
        assert_eq!(slow.run(20), [Some(A)], "{millis:?}");
        assert!(slow.serves(), "{millis:?}");
    }
}

#[test]
fn slow_disks_elect_a_leader() {
    for (millis, seconds) in [
        ([250; 3], 2),
        ([400; 3], 2),
        ([2_000; 3], 9),
        ([10, 10, 2_000], 9),
    ] {
        let mut slow = SlowCluster::new(millis);
        slow.run(10);

        slow.cluster.stop(A);
        assert!(slow.run(seconds).iter().any(Option::is_some), "{millis:?}");
        slow.run(10);
        assert!(slow.serves(), "{millis:?}");
    }
}

#[test]
fn nodes_that_do_not_report_their_disks_elect_a_leader() {
    let mut slow = SlowCluster::new([10, 10, 900]);
    slow.cluster.is_held = |it| matches!(it, Message::DiskDelay(_));
    slow.cluster.stop(A);
    assert!(slow.run(15).iter().any(Option::is_some));
}

#[test]
fn a_slow_leader_hands_over_until_its_disk_is_quick_again() {
    let mut slow = SlowCluster::new([200, 200, 10]);
    assert_eq!(slow.run(2), [Some(A)]);
    assert!(!slow.run(4).contains(&Some(B)));
    assert_eq!(slow.run(30), [Some(C)]);
    assert!(slow.cluster.reports.contains(&(A, Report::SlowSyncs(true))));

    slow.set_syncs([10; 3]);
    assert_eq!(slow.run(10).last(), Some(&Some(A)));
    assert!(
        slow.cluster
            .reports
            .contains(&(A, Report::SlowSyncs(false)))
    );
}

#[test]
fn a_pause_of_the_process_is_no_stall_of_its_disk() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let reading = DiskReading {
        busy_for: Duration::from_secs(2),
        ..DiskReading::default()
    };

    cluster.input(A, Input::DiskReading(reading));
    cluster.deliver_messages();
    assert_eq!(cluster.leader(), Some(A));
}
