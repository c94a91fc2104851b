//! Pages of changes between regions.

use super::*;
use crate::ReplicationBatch;
use crate::replicate::TRUNCATE_STEP;

/// The pages in flight from one region to another.
fn pages(cluster: &Cluster, from: RegionId, to: RegionId) -> Vec<&ReplicationBatch> {
    let sent = cluster.in_flight.get(&(from, to)).into_iter().flatten();
    sent.filter_map(RegionMessage::page).collect()
}

/// A page contains each record once, in its present state, at its last change. If a relay split the page, the first part would
/// lack the record, but claim to include its earlier changes.
#[test]
fn a_relay_passes_pages_on_whole() {
    let mut cluster = Cluster::new(&[US, EU, AP], SIBLINGS);
    cluster.settings.page_bytes_max = 1;
    cluster.elect(AP);
    cluster.write(US, "first", put("f"));
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.cut(US, AP);
    cluster.write(US, "k", put("a"));
    cluster.write(US, "other", put("o"));
    cluster.write(US, "k", put("b"));
    cluster.run(4);
    cluster.cut(AP, EU);
    cluster.release(US, AP);
    cluster.run(1);
    let pages = pages(&cluster, AP, EU);
    let ranges: Vec<_> = pages
        .iter()
        .map(|page| (page.after, page.upto, page.records.len()))
        .collect();
    assert_eq!(ranges, [(1, 4, 2)]);
    cluster.release(AP, EU);
    cluster.run(1);
    assert_eq!(cluster.values(EU, "k"), ["b", "a"]);
}

/// A region that catches up must not receive all changes at once: its own clients need its Raft log, too.
#[test]
fn a_region_that_catches_up_gets_a_window_at_a_time() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.settings.page_bytes_max = 1;
    cluster.settings.pages_in_flight_max = 16;
    cluster.elect(US);
    cluster.run(1);
    cluster.cut(US, EU);
    for _ in 0..100 {
        cluster.write(US, "k", put("v"));
    }
    cluster.tick(US);
    let sent = pages(&cluster, US, EU).len();
    assert_eq!(sent, cluster.settings.pages_in_flight_max);
    cluster.release(US, EU);
    cluster.run(2);
    assert_eq!(cluster.state(EU).coverage.applied.get(origin(US)), 100);
}

#[test]
fn after_an_outage_the_backlog_arrives_without_a_delay() {
    for (outage, writes) in [(40, 100), (600, 100), (600, 10)] {
        let mut cluster = Cluster::new(&[US, EU], LWW);
        cluster.run(1);
        cluster.while_away(EU, |cluster| {
            cluster.run(outage);
            for _ in 0..writes {
                cluster.write(US, "k", put("v"));
            }
        });

        cluster.run(2);
        assert!(cluster.has_converged(), "{outage} s, {writes} writes");
    }
}

#[test]
fn changes_go_on_without_a_delay_after_a_third_region_has_relayed_them() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.cut(EU, US);
    cluster.run(60);
    cluster.write(US, "relayed", put("v"));
    cluster.run(1);
    cluster.heal(US, EU);
    cluster.heal(EU, US);
    cluster.run(1);
    for _ in 0..100 {
        cluster.write(US, "k", put("v"));
    }
    cluster.run(1);
    assert!(cluster.has_converged());
}

/// A region does not merge changes with timestamps too far ahead, because its next writes would get even greater ones.
#[test]
fn a_change_from_a_fast_clock_waits() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.region(US).skew = 2_000_000;
    cluster.write(US, "k", put("v"));
    cluster.run(1);
    assert!(cluster.values(EU, "k").is_empty());
    assert!(cluster.state(EU).closed_timestamp < cluster.state(US).closed_timestamp);
    cluster.run(3);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}

/// A page always has the latest state of its records. If it had to be sent again, that of a busy key would be too new again.
#[test]
fn a_clock_that_is_slightly_fast_delays_busy_keys_no_longer_than_others() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.region(US).skew = 500_000;
    cluster.write(US, "first", put("v"));
    for _ in 0..3 {
        cluster.write(US, "busy", put("v"));
        cluster.run_once();
    }
    assert_eq!(cluster.values(EU, "first"), ["v"]);
}

/// The region has announced to the others that no earlier change will follow. Their clients rely on this.
#[test]
fn a_new_leader_writes_nothing_earlier_than_was_announced() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "k", put("1"));
    cluster.run(1);
    let status = cluster.region(EU).replicator.status(US).unwrap();
    let announced = status.closed_timestamp;
    cluster.elect(US);
    cluster.region(US).skew = -60_000_000;
    assert!(cluster.write(US, "k", put("2")).timestamp > announced);
}

/// Somebody has restored an old copy of the region's disks. The other regions already have changes with the next numbers, and
/// would ignore new changes with the same numbers.
#[test]
fn a_region_that_has_forgotten_changes_takes_new_numbers() {
    let mut cluster = Cluster::new(&[US, EU], SIBLINGS);
    cluster.write(US, "k", put("1"));
    cluster.run(1);
    let backup = cluster.region(US).store.clone();
    cluster.write(US, "k", put("2"));
    cluster.write(US, "k", put("3"));
    cluster.run(1);
    cluster.open(US, &[US, EU], backup);
    cluster.run(1);
    cluster.write(US, "k", put("4"));
    cluster.run(1);
    for id in [US, EU] {
        assert_eq!(cluster.values(id, "k"), ["4", "3", "2", "1"]);
    }
}

/// All clocks of a region are an hour ahead. By its time, the value has expired. That must not remove it elsewhere.
#[test]
fn a_region_with_wrong_clocks_ends_no_values_elsewhere() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let value = Write {
        expires: Some(Wall(cluster.now + 600_000_000)),
        ..Write::new(Bytes::from("k"), put("v"))
    };
    cluster.write_all(EU, vec![value]);
    cluster.write(EU, "other", put("v"));
    cluster.write(EU, "other", DELETE);
    cluster.region(US).skew = 3_600_000_000;
    // Long enough for anti-entropy.
    cluster.run(30);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
    assert!(cluster.state(EU).closed_timestamp.micros < cluster.now + 1_000_000);
}

/// All clocks of a region were ten minutes ahead. It collected garbage meanwhile, but wrote nothing.
#[test]
fn changes_of_a_region_arrive_once_its_clocks_are_right() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.region(US).skew = 600_000_000;
    cluster.write(EU, "k", put("v"));
    cluster.write(EU, "k", DELETE);
    cluster.run(5);
    assert!(!cluster.state(US).coverage.collected.is_empty());
    cluster.region(US).skew = 0;
    cluster.write(US, "new", put("v"));
    cluster.run(1);
    assert_eq!(cluster.values(EU, "new"), ["v"]);
}

/// EU ignores the page because US does not know yet that another region has a new incarnation. Meanwhile AP keeps writing.
#[test]
fn an_ignored_page_is_merged_later() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.write(US, "k", put("v"));
    cluster.run(1);
    let incarnations = [(SA, 2)].into_iter().collect();
    cluster.apply(EU, &Command::Incarnations(incarnations));
    cluster.release(US, EU);
    for _ in 0..25 {
        cluster.write(AP, "other", put("v"));
        cluster.run_once();
    }
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}

/// The entries of its predecessor are committed, but not applied yet. A status would say that nothing else was written.
#[test]
fn a_new_leader_announces_nothing_before_it_has_caught_up() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.region(US).replicator = Replicator::new(
        Time(cluster.now),
        US,
        cluster.state(US).last_applied.term + 1,
        [EU],
        LWW,
        Settings::default(),
    );
    cluster.now += 5_000_000;
    cluster.tick(US);
    assert!(cluster.in_flight[&(US, EU)].is_empty());
}

/// Pages for a region that is down must not be read, or they would take the memory and the time that other regions need.
#[test]
fn an_unreachable_region_is_sent_no_pages() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.cut(EU, US);
    cluster.write(US, "k", put("v"));
    cluster.tick(US);
    assert_eq!(pages(&cluster, US, EU).len(), 1);

    cluster.run(4);
    cluster.write(US, "k", put("later"));
    cluster.run(4);
    assert_eq!(pages(&cluster, US, EU).len(), 1);

    cluster.release(US, EU);
    cluster.release(EU, US);
    cluster.run(3);
    assert_eq!(cluster.values(EU, "k"), ["later"]);
}

/// A region was away until the change logs exceeded their limit, and comes back. Each command deletes only a few entries, so that
/// clients do not wait for it.
#[test]
fn change_logs_are_truncated_in_small_steps() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.run(1);
    for (a, b) in [(US, AP), (AP, US), (EU, AP), (AP, EU)] {
        cluster.cut(a, b);
    }
    cluster.settings.log_bytes_max = 1 << 40;
    cluster.elect(US);
    cluster.elect(EU);
    for number in 0..20_000 {
        cluster.write_all(US, vec![Write::new(format!("k-{number}").into(), put("v"))]);
        if number % 1_000 == 0 {
            cluster.run(1);
        }
    }
    cluster.settings.log_bytes_max = 1_000;
    cluster.elect(US);
    cluster.elect(EU);
    cluster.run(10);
    for (a, b) in [(US, AP), (AP, US), (EU, AP), (AP, EU)] {
        cluster.heal(a, b);
    }
    cluster.run(60);
    assert!(cluster.has_converged());
    let step = usize::try_from(TRUNCATE_STEP).unwrap();
    assert!(
        (1..=step).contains(&cluster.truncated_max),
        "{}",
        cluster.truncated_max
    );
}

#[test]
fn a_change_that_is_too_large_for_a_page_needs_no_scan() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    let field = |number: u32| {
        let name = Element::Field(number.to_string().into());
        (name, Bytes::from(vec![0; 100_000]))
    };
    let change = crate::KeyChange {
        put: (0..180).map(field).collect(),
        ..crate::KeyChange::default()
    };
    cluster.write(US, "large", WriteOp::Change(Box::new(change)));
    cluster.write(US, "later", put("v"));
    cluster.run(3);
    assert!(cluster.has_converged());
    cluster.write(US, "next", put("v"));
    cluster.run(1);
    assert!(cluster.has_converged());
    assert_eq!(cluster.adoptions, 0);
}
