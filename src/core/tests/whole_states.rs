//! A region that catches up shows only states that have existed.

use super::*;
use crate::{CLUSTER_VERSION_MIN, Duration};

const ACCOUNTS: [&str; 4] = ["a", "b", "c", "d"];

/// Regions whose batches have one transaction each.
fn bank(ids: &[RegionId], staged_bytes_max: u64) -> Cluster {
    bank_at(CLUSTER_VERSION, ids, staged_bytes_max)
}

fn bank_at(cluster_version: u16, ids: &[RegionId], staged_bytes_max: u64) -> Cluster {
    let mut cluster = Cluster::at_version(ids, LWW, cluster_version);
    cluster.run(1);
    cluster.settings.page_bytes_max = 1;
    cluster.settings.pages_in_flight_max = 2;
    cluster.settings.staged_bytes_max = Some(staged_bytes_max);
    for &id in ids {
        cluster.elect(id);
    }
    cluster.run(4);
    cluster
}

impl Cluster {
    /// Each transfer also counts itself.
    fn transfer(&mut self, id: RegionId, count: usize) {
        for _ in 0..count {
            let number = self.now / 1_000;
            let amount = number.cast_signed().pow(2);
            let account = |offset| ACCOUNTS[usize::try_from((number + offset) % 4).unwrap()];
            let additions = [(account(0), amount), (account(1), -amount), ("count", 1)];

            let writes = additions.map(|(key, delta)| Write::new(key.into(), WriteOp::Add(delta)));
            self.write_all(id, writes.into());
        }
    }

    fn balance(&mut self, id: RegionId) -> i128 {
        ACCOUNTS.iter().map(|key| self.counter(id, key)).sum()
    }

    /// Lets one batch through a delayed link.
    fn trickle(&mut self, from: RegionId, to: RegionId) {
        while let Some(next) = self.in_flight[&(from, to)].front() {
            let is_batch = next.page().is_some();
            self.deliver(from, to);
            if is_batch {
                break;
            }
        }
    }

    /// US sends EU the first batch of a backlog, and is never heard again.
    fn lose_us_in_a_backlog(&mut self) {
        self.cut(US, EU);
        self.cut(US, AP);
        self.transfer(US, 20);
        self.tick(US);
        self.trickle(US, EU);
        self.run(10);
    }
}

#[test]
fn a_lost_sender_leaves_no_half_transaction() {
    let mut cluster = bank(&[US, EU], u64::MAX);
    cluster.lose_us_in_a_backlog();
    cluster.elect(EU);
    assert_eq!(cluster.balance(EU), 0);
    assert!(cluster.state(EU).staging.bytes() > 0);

    cluster.release(US, EU);
    cluster.run(5);
    assert_eq!(cluster.counter(EU, "count"), 20);
    assert_eq!(cluster.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
}

#[test]
fn a_backlog_above_the_limit_is_shown_in_part_and_reported() {
    let mut cluster = bank(&[US, EU], 100);
    cluster.lose_us_in_a_backlog();
    assert_ne!(cluster.balance(EU), 0);
    assert_eq!(Vec::from_iter(cluster.state(EU).torn()), [origin(US)]);

    cluster.release(US, EU);
    cluster.run(5);
    assert_eq!(cluster.balance(EU), 0);
    assert_eq!(cluster.state(EU).torn().next(), None);
}

#[test]
fn an_incomplete_backlog_gives_way_to_an_earlier_state_from_a_relay() {
    let mut cluster = bank(&[US, EU, AP], u64::MAX);
    cluster.cut(US, EU);
    cluster.cut(AP, EU);
    cluster.transfer(US, 10);
    cluster.run(1);

    // The batches from before the later transfers are lost.
    cluster.cut(US, AP);
    cluster.transfer(US, 10);
    cluster.heal(US, EU);
    cluster.cut(US, EU);
    cluster.elect(US);
    cluster.run(2);
    cluster.trickle(US, EU);
    assert!(cluster.state(EU).staging.bytes() > 0);

    cluster.release(AP, EU);
    cluster.run(10);
    assert_eq!(cluster.counter(EU, "count"), 10);
    assert_eq!(cluster.balance(EU), 0);
    assert_eq!(cluster.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
}

/// Two regions change the same accounts twice as fast as their links to a third carry the changes.
#[test]
fn a_region_makes_visible_progress_under_lasting_overload() {
    let mut cluster = bank(&[US, EU, AP], u64::MAX);
    cluster.cut(US, EU);
    cluster.cut(AP, EU);

    let rounds = 600;
    for _ in 0..rounds {
        for writer in [US, AP] {
            cluster.transfer(writer, 2);
            cluster.trickle(writer, EU);
            assert_eq!(cluster.balance(EU), 0);
        }
        cluster.run_once();
    }

    let arrived = 2 * rounds;
    let shown = cluster.counter(EU, "count");
    assert!(shown > arrived / 3, "{shown} of {arrived}");
}

#[test]
fn a_reveal_shows_no_part_however_long_it_takes_and_leaves_no_rows() {
    let mut cluster = bank(&[US, EU], u64::MAX);
    cluster.settings.reveal_step_bytes = 1;
    cluster.settings.reveal_wait = Duration::ZERO;
    cluster.elect(EU);
    cluster.region(EU).replicator.set_urgent(true);
    cluster.transfer(US, 20);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert!(!cluster.was_torn);
    assert_eq!(cluster.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
}

#[test]
fn at_version_11_clients_wait_for_a_reveal_only_as_long_as_the_limit_says() {
    for wait in [Duration::ZERO, Duration::MAX] {
        let mut cluster = bank_at(CLUSTER_VERSION_MIN, &[US, EU], u64::MAX);
        cluster.settings.reveal_step_bytes = 1;
        cluster.settings.reveal_wait = wait;
        cluster.elect(EU);
        cluster.transfer(US, 20);
        cluster.run(5);

        assert!(cluster.has_converged());
        assert_eq!(cluster.was_torn, wait.is_zero());
    }
}

#[test]
fn at_version_11_a_short_timeout_ends_the_wait_unless_the_limit_was_raised() {
    for (wait, gives_way) in [(crate::Limits::REVEAL_WAIT, true), (Duration::MAX, false)] {
        let mut cluster = bank_at(CLUSTER_VERSION_MIN, &[US, EU], u64::MAX);
        cluster.settings.reveal_step_bytes = 1;
        cluster.settings.reveal_wait = wait;
        cluster.elect(EU);
        cluster.region(EU).replicator.set_urgent(true);
        cluster.transfer(US, 3);
        cluster.run(5);

        assert!(cluster.has_converged());
        assert_eq!(cluster.was_torn, gives_way);
    }
}

#[test]
fn an_overflow_does_not_show_the_incomplete_backlog_of_a_lost_region() {
    let mut cluster = bank(&[US, EU, AP], 2_000);
    cluster.lose_us_in_a_backlog();
    cluster.cut(AP, EU);
    cluster.transfer(AP, 30);
    for _ in 0..100 {
        cluster.run_once();
        cluster.trickle(AP, EU);
    }

    assert!(cluster.was_torn);
    assert_eq!(cluster.counter(EU, "count"), 30);
    assert_eq!(cluster.balance(EU), 0);
}

#[test]
fn the_staged_batches_of_a_removed_region_are_deleted() {
    let mut cluster = bank(&[US, EU], u64::MAX);
    cluster.lose_us_in_a_backlog();
    cluster.remove(US);
    cluster.run(1);

    assert_eq!(cluster.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
}
