//! Records that no change log brings: anti-entropy repairs them, or a scan sends them.

use super::streams::connected;
use super::*;
use crate::Duration;

/// Why no log brings some changes.
#[derive(Clone, Copy, Debug)]
enum Gap {
    /// The log is truncated, so a scan must bring them.
    Truncated,
    /// The region believes that it has them, so anti-entropy must find their records.
    Lost,
}

const GAPS: [Gap; 2] = [Gap::Truncated, Gap::Lost];

impl Cluster {
    /// Ends a cut from US to EU, so that no log brings the changes that EU has missed.
    fn heal_with(&mut self, gap: Gap) {
        match gap {
            Gap::Truncated => {
                let origin = origin(US);
                let upto = self.state(US).coverage.applied.get(origin);
                self.apply(US, &Command::TruncateLog { origin, upto });
            }
            Gap::Lost => {
                self.apply(EU, &Command::Adopt(self.state(US).coverage.clone()));
            }
        }
        self.heal(US, EU);
    }

    /// Cuts all links of a region.
    fn isolate(&mut self, id: RegionId) {
        for other in Vec::from_iter(self.regions.keys().copied()) {
            self.cut(id, other);
            self.cut(other, id);
        }
    }
}

/// The other region has applied the record's change, but lacks the record. It was not deleted there: otherwise the region would
/// have a tombstone, or would have collected it.
#[test]
fn a_lost_record_comes_back_from_another_region() {
    for is_collected in [false, true] {
        let mut cluster = Cluster::new(&[US, EU], LWW);
        cluster.settings.compare_every = Duration::from_secs(20);
        cluster.elect(US);
        cluster.elect(EU);
        cluster.write(US, "k", put("v"));
        cluster.run(1);
        cluster.lose_record(EU, &record_key("k", Element::Value));
        if is_collected {
            cluster.write(US, "other", put("v"));
            cluster.write(US, "other", DELETE);
            cluster.run(5);
            assert!(!cluster.state(EU).coverage.collected.is_empty());
        }
        assert!(cluster.values(EU, "k").is_empty());
        cluster.run(30);
        assert_eq!(cluster.values(US, "k"), ["v"]);
        assert_eq!(cluster.values(EU, "k"), ["v"]);
        assert!(cluster.has_converged());
    }
}

/// The region has never had the key, so clients see no value in either region. But it also needs the tombstone, to hide an older
/// write that arrives later.
#[test]
fn comparing_finds_a_delete_of_an_unknown_key() {
    for gap in GAPS {
        let mut cluster = connected(&[US, EU, AP]);
        cluster.isolate(AP);
        cluster.write(AP, "k", put("late"));

        cluster.cut(US, EU);
        cluster.write(US, "k", put("v"));
        cluster.write(US, "k", DELETE);
        cluster.heal_with(gap);
        cluster.run(20);
        assert_eq!(cluster.state(EU).coverage.applied.get(origin(US)), 2);

        cluster.pass_on(AP, EU);
        assert_eq!(cluster.state(EU).coverage.applied.get(origin(AP)), 1);
        assert!(cluster.values(EU, "k").is_empty(), "{gap:?}");
    }
}

/// Both regions have the same value, but only the other one knows that a second value was removed. A third region still has it.
#[test]
fn comparing_finds_what_was_removed_beside_a_value() {
    for gap in GAPS {
        let mut cluster = Cluster::new(&[US, EU, AP], SIBLINGS);
        cluster.write(US, "k", put("a"));
        cluster.run(1);
        cluster.isolate(AP);
        let removed = cluster.write(AP, "k", put("b"));
        cluster.pass_on(AP, US);

        cluster.cut(US, EU);
        let context = removed.dot.map(|dot| [dot].into_iter().collect());
        cluster.write(US, "k", WriteOp::Delete { context });
        cluster.heal_with(gap);
        cluster.run(20);
        assert_eq!(cluster.state(EU).coverage.applied.get(origin(US)), 2);

        cluster.write(AP, "k", put("c"));
        cluster.pass_on(AP, EU);
        assert_eq!(cluster.values(AP, "k"), ["c", "b", "a"]);
        assert_eq!(cluster.values(EU, "k"), ["c", "a"], "{gap:?}");
    }
}

/// The change log of a region lacks the changes that it received by a scan. It must not relay its log as if it were complete.
#[test]
fn a_region_that_a_scan_has_filled_passes_on_no_gaps() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    for other in [EU, AP] {
        cluster.cut(US, other);
    }
    cluster.write(US, "a", put("1"));
    cluster.heal_with(Gap::Truncated);
    cluster.run(2);
    assert_eq!(cluster.values(EU, "a"), ["1"]);
    cluster.write(US, "b", put("2"));
    cluster.run(10);
    assert_eq!(cluster.values(AP, "a"), ["1"]);
    assert_eq!(cluster.values(AP, "b"), ["2"]);
}

/// Each round trip to another region takes long, and the keys are spread over thousands of leaves.
#[test]
fn a_region_without_data_needs_few_round_trips() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.cut(US, EU);
    let write = |key: u32| Write::new(Bytes::from(key.to_string()), put("v"));
    cluster.write_all(US, (0..3_000).map(write).collect());
    cluster.heal_with(Gap::Truncated);
    let mut round_trips = 0;
    while !cluster.has_converged() {
        round_trips += 1;
        assert!(round_trips < 20, "{round_trips} round trips");
        cluster.now += 200_000;
        cluster.tick(US);
        cluster.tick(EU);
        for (from, to) in [(EU, US), (US, EU)] {
            let sent = cluster.in_flight.get(&(from, to)).map_or(0, VecDeque::len);
            for _ in 0..sent {
                cluster.deliver(from, to);
            }
        }
    }
}

/// Otherwise clients' writes would queue behind many repairs.
#[test]
fn further_repairs_wait_until_the_first_are_applied() {
    let mut cluster = connected(&[US, EU]);
    // US answers with few records at a time, and does not compare by itself.
    cluster.settings.page_bytes_max = 1_000;
    cluster.settings.compare_every = Duration::from_hours(1);
    cluster.elect(US);
    cluster.cut(US, EU);
    cluster.fill(US, 0..1_000, 100);
    cluster.heal_with(Gap::Lost);

    let is_repair = |it: &mut Effect| matches!(it, Effect::Propose(Command::Repair { .. }));
    let mut unapplied = Vec::new();
    for _ in 0..200 {
        cluster.now += 200_000;
        cluster.tick(US);
        cluster.tick(EU);
        while cluster.deliver(EU, US) {}

        for message in cluster.in_flight.remove(&(US, EU)).into_iter().flatten() {
            let now = cluster.present(EU);
            let mut effects = Vec::new();
            let region = cluster.region(EU);
            let state = region.machine.state();
            region
                .replicator
                .on_message(now, US, message, state, &mut effects);

            unapplied.extend(effects.extract_if(.., is_repair));
            cluster.run_effects(EU, effects);
        }
    }
    assert_eq!(unapplied.len(), 16);

    cluster.run_effects(EU, unapplied);
    cluster.run(1);
    assert!(cluster.has_converged());
}

/// Two regions have the same changes, but one has received a later state of a record. That is no damage.
#[test]
fn a_record_that_came_early_is_not_counted_as_repaired() {
    let mut cluster = Cluster::new(&[US, EU, AP, SA], SIBLINGS);
    cluster.run(1);
    cluster.isolate(US);
    cluster.isolate(AP);

    cluster.write(AP, "k", put("ap"));
    cluster.pass_on(AP, US);
    cluster.pass_on(AP, SA);
    cluster.write(US, "k", put("us"));
    cluster.pass_on(US, AP);
    cluster.pass_on(AP, EU);
    assert_eq!(cluster.values(EU, "k"), ["us", "ap"]);
    assert_eq!(cluster.values(SA, "k"), ["ap"]);

    cluster.run(20);
    assert_eq!(cluster.values(SA, "k"), ["us", "ap"]);
    assert_eq!(cluster.repaired_records, 0);
}

/// Busy regions always have changes in flight, so their version vectors are never equal. They must compare anyway.
#[test]
fn a_lost_record_comes_back_while_clients_write() {
    let mut cluster = connected(&[US, EU]);
    cluster.write(US, "k", put("v"));
    cluster.run(1);
    cluster.settings.compare_every = Duration::from_secs(1);
    cluster.lose_record(EU, &record_key("k", Element::Value));

    let write_for = |cluster: &mut Cluster, seconds: u64| {
        let end = cluster.now + seconds * 1_000_000;
        while cluster.now < end {
            cluster.write(US, "busy", put("v"));
            cluster.write(EU, "busy", put("v"));
            cluster.hop();
        }
    };
    write_for(&mut cluster, 50);
    assert!(cluster.values(EU, "k").is_empty());

    write_for(&mut cluster, 20);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}

/// A late status says that the other region has truncated changes which this region has received since.
#[test]
fn a_region_that_has_caught_up_begins_no_further_scan() {
    let mut cluster = connected(&[US, EU]);
    cluster.write(US, "k", put("v"));
    cluster.heal_with(Gap::Truncated);
    cluster.cut(US, EU);
    cluster.run(1);
    let late = cluster.in_flight[&(US, EU)].back().unwrap().clone();
    assert!(matches!(&late, RegionMessage::StreamStatus(_, it) if !it.truncated.is_empty()));

    cluster.release(US, EU);
    cluster.run(1);
    assert!(cluster.has_converged());

    cluster.in_flight.insert((US, EU), [late].into());
    cluster.deliver(US, EU);
    assert_eq!(cluster.region(EU).replicator.scan_source(), None);
    assert_eq!(cluster.region(EU).replicator.comparing_with(), None);
}

/// Even from an answer without records, the region would learn that values have expired by the time of the other one.
#[test]
fn comparing_with_a_wrong_clock_ends_no_values() {
    for gap in GAPS {
        let mut cluster = connected(&[US, EU]);
        cluster.write(US, "k", put("v"));
        cluster.heal_with(gap);

        cluster.region(US).skew = 3_600_000_000;
        let at = cluster.clock(US);
        let collected = crate::VersionVector::default();
        cluster.apply(US, &Command::Collect { collected, at });

        cluster.hop_until(|it| {
            let now = it.present(EU);
            let mut waits = it.regions[&EU].replicator.clock_waits(now.time, now.wall);
            waits.next().is_some()
        });
        cluster.run(20);
        assert!(cluster.state(EU).coverage.collected_at < at, "{gap:?}");
    }
}

/// Otherwise a region that is catching up would lose the log again and again, and begin one scan after the other.
#[test]
fn a_log_exceeds_its_limit_only_for_a_region_that_is_heard() {
    for (is_heard, scans) in [(true, 0), (false, 1)] {
        let mut cluster = connected(&[US, EU]);
        cluster.settings.log_bytes_max = 1_500_000;
        cluster.elect(US);
        cluster.run(1);
        cluster.cut(US, EU);
        if !is_heard {
            cluster.cut(EU, US);
        }

        for _ in 0..35 {
            // The log contains the names of members.
            let member = Bytes::from(vec![b'm'; 100_000]);
            cluster.write(US, "k", add_members(vec![member]));
            cluster.run_once();
        }

        cluster.heal(US, EU);
        cluster.heal(EU, US);
        cluster.run(10);
        assert!(cluster.has_converged());
        assert_eq!(cluster.adoptions, scans);
    }
}

#[test]
fn regions_go_on_comparing_after_a_read_has_met_a_reveal() {
    let mut cluster = connected(&[US, EU]);
    cluster.settings.compare_every = Duration::from_secs(20);
    cluster.elect(US);
    cluster.elect(EU);
    cluster.write(US, "k", put("v"));
    cluster.run(1);

    cluster.lose_record(EU, &record_key("k", Element::Value));
    cluster.summaries_in_reveal = 3;
    cluster.run(120);

    assert_eq!(cluster.summaries_in_reveal, 0);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}
