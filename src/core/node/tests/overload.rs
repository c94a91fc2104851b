//! More writes than disks of 5 MB/s can take.

use super::slow_disks::{STEP, SlowCluster};
use super::*;

const VALUE: &[u8] = &[0; 100_000];
/// In values a second.
const CAPACITY: u64 = 50;
const QUIET: KeyspaceId = KeyspaceId(2);

/// Clients of one node and keyspace that try each write three times.
struct Clients {
    node: NodeId,
    keyspace: KeyspaceId,
    value: &'static [u8],
    /// The requests in flight, when their first try began, and the number of this one.
    open: Vec<(RequestId, u64, u8)>,
    sent: u64,
    served: u64,
    errors: u64,
    longest: u64,
}

impl Clients {
    fn new(node: NodeId, keyspace: KeyspaceId, value: &'static [u8]) -> Self {
        Self {
            node,
            keyspace,
            value,
            open: Vec::new(),
            sent: 0,
            served: 0,
            errors: 0,
            longest: 0,
        }
    }

    fn send(&mut self, cluster: &mut Cluster, began: u64, tries: u8) {
        self.sent += 1;
        cluster.keyspace = self.keyspace;
        let request = cluster.put(self.node, &(self.sent % 400).to_string(), self.value);
        self.open.push((request, began, tries));
    }

    /// Handles the outcomes, and sends what is due in one step at this rate.
    fn step(&mut self, cluster: &mut Cluster, per_second: u64) {
        let now = cluster.now;
        for (request, began, tries) in std::mem::take(&mut self.open) {
            match cluster.outcomes.remove(&request) {
                None => self.open.push((request, began, tries)),
                Some(Outcome::Written(_)) => {
                    self.served += 1;
                    self.longest = self.longest.max(now - began);
                }
                Some(_) => {
                    self.errors += 1;
                    if tries < 3 {
                        self.send(cluster, began, tries + 1);
                    }
                }
            }
        }

        for _ in now * per_second / SECOND..(now + STEP) * per_second / SECOND {
            self.send(cluster, now, 1);
        }
    }
}

fn start(us: &[NodeId], eu: &[NodeId]) -> SlowCluster {
    let mut cluster = Cluster::down(us);
    if !eu.is_empty() {
        cluster.place(EU, eu);
    }
    let keyspaces = &mut cluster.layout.keyspaces;
    keyspaces.insert(QUIET, keyspaces[&PARTITION.keyspace].clone());
    cluster.timeout = 5 * SECOND;

    cluster.start_all(&[us, eu].concat());
    eu.iter().for_each(|id| cluster.connect(A, *id));
    cluster.advance(5 * SECOND);
    SlowCluster::throttled(cluster, us, 5)
}

fn run(slow: &mut SlowCluster, seconds: u64, loads: &mut [(&mut Clients, u64)]) {
    for _ in 0..seconds * SECOND / STEP {
        for (clients, per_second) in &mut *loads {
            clients.step(&mut slow.cluster, *per_second);
        }
        slow.step();
    }
}

/// Each client waits for its last answer.
fn run_bulk(slow: &mut SlowCluster, seconds: u64, bulk: &mut Clients, clients: usize) {
    for _ in 0..seconds * SECOND / STEP {
        let now = slow.cluster.now;
        while bulk.open.len() < clients {
            bulk.send(&mut slow.cluster, now, 1);
        }
        slow.step();
        bulk.step(&mut slow.cluster, 0);
    }
}

#[test]
fn a_bulk_load_goes_on_without_refusals_after_a_pause() {
    let mut slow = start(&[A, B, C], &[]);
    let mut bulk = Clients::new(B, PARTITION.keyspace, VALUE);
    run_bulk(&mut slow, 3, &mut bulk, 80);

    slow.cluster.now += 4 * SECOND;
    run_bulk(&mut slow, 3, &mut bulk, 80);
    assert!(std::mem::take(&mut bulk.errors) > 0);

    run_bulk(&mut slow, 4, &mut bulk, 80);
    assert_eq!(bulk.errors, 0);
}

#[test]
fn overload_is_served_at_the_capacity_spares_a_neighbour_and_ends_with_the_load() {
    for factor in [2, 5] {
        let mut slow = start(&[A, B, C], &[]);
        let mut heavy = Clients::new(B, PARTITION.keyspace, VALUE);
        let mut quiet = Clients::new(B, QUIET, b"v");

        run(
            &mut slow,
            20,
            &mut [(&mut heavy, factor * CAPACITY), (&mut quiet, 10)],
        );
        assert!(heavy.served > 20 * CAPACITY * 8 / 10, "{}", heavy.served);
        assert!(slow.cluster.view_of(A).shed_requests > 0);
        assert_eq!(quiet.errors, 0);
        assert!(quiet.longest < SECOND, "{}", quiet.longest);

        run(&mut slow, 5, &mut [(&mut heavy, CAPACITY / 2)]);
        let mut later = Clients::new(B, PARTITION.keyspace, VALUE);
        run(&mut slow, 2, &mut [(&mut later, CAPACITY / 2)]);
        assert!(
            later.served > 40 && later.longest < SECOND / 5,
            "{}",
            later.longest
        );

        for is_shedding in [true, false] {
            let reports = slow
                .cluster
                .count(|it| matches!(it, Report::Shedding(is) if *is == is_shedding));
            assert_eq!(reports, 1, "{is_shedding}");
        }
    }
}

#[test]
fn a_bulk_load_that_meets_its_deadlines_is_never_refused() {
    for has_latency in [false, true] {
        let mut slow = start(&[A, B, C], &[]);
        let mut bulk = Clients::new(B, PARTITION.keyspace, VALUE);
        if has_latency {
            slow.set_syncs([250; 3]);
            slow.run(2);
        }

        // At 5 MB/s, each request waits for three and a half seconds.
        run_bulk(&mut slow, 10, &mut bulk, 175);
        assert_eq!(bulk.errors, 0, "{has_latency}");
        assert!(bulk.served > 8 * CAPACITY, "{}", bulk.served);
    }
}

#[test]
fn a_bulk_load_of_large_values_goes_on_when_the_syncs_turn_slow() {
    let mut slow = start(&[A, B, C], &[]);
    let mut bulk = Clients::new(B, PARTITION.keyspace, &[0; 500_000]);
    run_bulk(&mut slow, 3, &mut bulk, 25);

    slow.set_syncs([300; 3]);
    run_bulk(&mut slow, 7, &mut bulk, 25);
    assert_eq!(bulk.errors, 0);
}

#[test]
fn a_bulk_load_moves_no_leader_between_disks_with_a_latency_and_a_low_rate() {
    let mut slow = start(&[A, B, C], &[]);
    slow.set_syncs([400; 3]);
    slow.set_rates(5);
    slow.cluster.timeout = 30 * SECOND;
    slow.run(3);

    let mut bulk = Clients::new(B, PARTITION.keyspace, &[0; 500_000]);
    for _ in 0..15 {
        run_bulk(&mut slow, 1, &mut bulk, 32);
        assert_eq!(slow.cluster.leader(), Some(A));
    }
    assert_eq!(bulk.errors, 0);
}

#[test]
fn the_window_opens_in_time_for_a_burst_on_disks_with_a_latency() {
    for millis in [20, 50, 100, 250] {
        let mut slow = start(&[A, B, C], &[]);
        slow.set_syncs([millis; 3]);
        slow.run(3);

        slow.cluster.timeout = 2 * SECOND;
        let mut burst = Clients::new(B, PARTITION.keyspace, VALUE);
        let now = slow.cluster.now;
        for _ in 0..200 {
            burst.send(&mut slow.cluster, now, 1);
        }

        run(&mut slow, 3, &mut [(&mut burst, 0)]);
        assert_eq!((burst.served, burst.errors), (200, 0), "{millis} ms");
    }
}

#[test]
fn a_backlog_gives_way_to_clients_and_keeps_a_share() {
    let mut slow = start(&[A], &[D]);
    let mut remote = Clients::new(D, QUIET, VALUE);
    let mut own = Clients::new(A, PARTITION.keyspace, VALUE);
    run(&mut slow, 10, &mut [(&mut remote, 40), (&mut own, 25)]);
    assert!(own.errors == 0 && own.longest < SECOND, "{}", own.longest);

    let backlog = |slow: &SlowCluster| slow.cluster.view_of(D).regions[&US].backlog;
    run(
        &mut slow,
        2,
        &mut [(&mut remote, 40), (&mut own, 2 * CAPACITY)],
    );
    let before = backlog(&slow);
    run(&mut slow, 8, &mut [(&mut own, 2 * CAPACITY)]);
    let merged = before - backlog(&slow);
    assert!(merged >= CAPACITY, "{merged} of {before}");
}

#[test]
fn clients_are_served_in_time_while_slow_syncs_draw_out_a_reveal() {
    let mut slow = start(&[A, B, C], &[D]);
    slow.set_syncs([250; 3]);
    slow.cluster.timeout = 2 * SECOND;
    let mut own = Clients::new(A, PARTITION.keyspace, b"v");

    // The first change is overwritten by the last, so all must be shown at once. Each sixth write of the clients is of such a key.
    slow.cluster.cut(D, &[A, B, C]);
    for key in (0..60).chain([0]) {
        slow.cluster.must_put(D, &(6 * key).to_string(), VALUE);
    }
    run(&mut slow, 4, &mut [(&mut own, 10)]);

    slow.cluster.cuts.clear();
    slow.cluster.connect(A, D);
    run(&mut slow, 25, &mut [(&mut own, 10)]);

    assert_eq!(slow.cluster.view_of(D).regions[&US].backlog, 0);
    assert_eq!(own.errors, 0);
    assert!(own.longest > SECOND * 3 / 4, "nobody was held");
}

#[test]
fn a_reveal_that_a_cut_has_stopped_holds_up_other_merges_only_briefly() {
    let mut slow = start(&[A, B, C], &[D]);
    slow.cluster.cut(D, &[A, B, C]);
    for key in (0..60).chain([0]) {
        slow.cluster.must_put(D, &format!("far-{key}"), VALUE);
    }
    slow.cluster.cuts.clear();
    slow.cluster.connect(A, D);

    let holds_up_merges = |slow: &mut SlowCluster| {
        let now = present(slow.cluster.now, 0).time;
        slow.cluster.machine(C).node.replicas[&PARTITION].is_in_fresh_reveal(now)
    };
    let has_begun = (0..2_000).any(|_| {
        slow.step();
        holds_up_merges(&mut slow)
    });
    assert!(has_begun);

    slow.cluster.cut(C, &[A, B]);
    (2..3 * SECOND / STEP).for_each(|_| slow.step());
    assert!(holds_up_merges(&mut slow));
    (0..2).for_each(|_| slow.step());
    assert!(!holds_up_merges(&mut slow));
}
