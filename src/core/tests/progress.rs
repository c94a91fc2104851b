//! Replication goes on while clients keep writing and regions are replaced, or says why it does not.

use super::streams::{connected, half_scanned};
use super::*;
use crate::Duration;
use crate::replicate::{Completeness, LinkState, StallCause};

impl Cluster {
    /// The region returns with empty disks.
    fn replace(&mut self, region: RegionId, incarnation: u32) {
        let ids = Vec::from_iter(self.regions.keys().copied());
        self.in_flight
            .retain(|(from, to), _| *from != region && *to != region);
        self.open(region, &ids, Memory::default());

        let origin = Origin {
            region,
            incarnation,
        };
        self.apply(region, &Command::StartIncarnation { origin });
        self.apply(region, &UPGRADE);
    }

    fn stall_in_eu(&self) -> Option<StallCause> {
        let replicator = &self.regions[&EU].replicator;
        Some(replicator.stall(Time(self.now), US, self.state(EU))?.cause)
    }

    /// EU's own changes.
    fn changes_of_eu(&self) -> u64 {
        self.state(EU).coverage.applied.get(origin(EU))
    }
}

#[test]
fn a_busy_key_keeps_arriving_in_a_region_whose_clock_is_behind() {
    // Up to 3.75 seconds, batches wait. Beyond that, they are refused.
    for (behind_ms, lag_max_ms) in [
        (2_000, 2_000),
        (3_700, 3_800),
        (3_900, 9_000),
        (20_000, 42_000),
    ] {
        let mut cluster = connected(&[US, EU]);
        cluster.region(EU).skew = -behind_ms * 1_000;

        for written in 1..=500 {
            cluster.run_once();
            cluster.write(US, "busy", put("v"));
            cluster.write(US, "count", WriteOp::Add(1));
            cluster.tick(US);
            while cluster.deliver(US, EU) {}

            let lag_ms = 200 * (written - cluster.counter(EU, "count"));
            assert!(
                lag_ms <= lag_max_ms,
                "{behind_ms} ms behind, write {written}"
            );
        }

        let moment = cluster.present(EU);
        let mut warnings = cluster.regions[&EU]
            .replicator
            .clock_waits(moment.time, moment.wall);
        let (_, wait_ms) = warnings.next().expect("a warning");
        assert!(wait_ms.abs_diff(behind_ms) < 1_500, "{wait_ms}");
    }
}

#[test]
fn rewritten_values_travel_once_as_long_as_the_node_can_remember_them() {
    for (keys, is_outline_memory_full, times_sent) in [(40_000, false, 1), (2_000, true, 2)] {
        let mut cluster = connected(&[US, EU]);
        cluster.region(US).replicator.on_links(|_| LinkState {
            is_outline_memory_full,
            ..LinkState::default()
        });
        cluster.while_away(EU, |cluster| {
            for first in (0..2 * keys).step_by(500) {
                cluster.fill(US, (first % keys..).take(500), 500);
            }
        });
        cluster.run(3);

        assert!(cluster.has_converged());
        let percent = cluster.all_sent_bytes() / keys as usize / 5;
        assert!((100..120).contains(&(percent / times_sent)), "{percent} %");
    }
}

#[test]
fn a_backlog_of_many_large_values_has_short_batches() {
    let mut cluster = connected(&[US, EU]);
    cluster.drops = |it| it.page().is_some_and(|page| page.size() > 800_000);
    cluster.while_away(EU, |cluster| {
        for key in (0..50).chain(0..50) {
            cluster.fill(US, key..=key, 100_000);
        }
    });

    cluster.run(2);
    assert!(cluster.has_converged());
}

#[test]
fn a_scan_avoids_a_near_source_that_is_torn() {
    let mut cluster = half_scanned();
    cluster.drops = |it| matches!(it, RegionMessage::Stream(_));
    cluster.write(US, "k", put("v"));
    cluster.apply(AP, &cluster.first_scan_batch());
    assert!(cluster.state(AP).torn().next().is_some());

    cluster.run(2);
    assert_eq!(cluster.region(EU).replicator.scan_source(), Some(US));
}

#[test]
fn batches_that_pile_up_behind_a_third_region_are_a_stall() {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.cut(AP, EU);
    cluster.write(AP, "count", WriteOp::Add(1));
    cluster.run(1);

    cluster.drops = |it| it.page().is_some_and(|page| page.origin.region == AP);
    cluster.heal(AP, EU);
    for _ in 0..33 {
        cluster.write(US, "count", WriteOp::Add(1));
        cluster.run(1);
    }
    assert_eq!(cluster.stall_in_eu(), Some(StallCause::ThirdRegion));
}

#[test]
fn a_removal_that_a_scan_brings_is_no_change_of_the_filled_region() {
    let mut cluster = connected(&[US, EU]);
    cluster.write(US, "jobs", add_members(vec!["a".into()]));
    let removal = WriteOp::ChangeSet {
        add: Vec::new(),
        remove: vec!["a".into()],
    };
    cluster.write(US, "jobs", removal);

    cluster.apply(EU, &cluster.first_scan_batch());
    assert_eq!(cluster.changes_of_eu(), 0);
}

#[test]
fn a_new_region_relays_nothing_until_it_is_filled() {
    let mut cluster = connected(&[US, EU, AP]);
    let set_new = |cluster: &mut Cluster| {
        let now = Time(cluster.now);
        let ap = cluster.region(AP);
        ap.replicator.set_new(now, true, ap.machine.state());
    };

    // AP will get the first of two batches, which has half of the second transaction.
    cluster.cut(US, EU);
    cluster.drops = |it| it.page().is_some();
    cluster.write(US, "a", put("old"));
    cluster.write_all(
        US,
        ["a", "b"]
            .map(|key| Write::new(key.into(), put("new")))
            .into(),
    );
    cluster.settings.page_bytes_max = 1;
    cluster.elect(US);
    cluster.elect(AP);
    cluster.run(1);
    set_new(&mut cluster);

    cluster.drops = |it| it.page().is_some_and(|page| page.after > 0);
    cluster.run(10);
    assert_eq!(cluster.values(AP, "a"), ["new"]);
    assert!(cluster.values(EU, "a").is_empty());

    cluster.drops = |_| false;
    cluster.run(3);
    set_new(&mut cluster);
    cluster.run(3);
    assert!(cluster.has_converged());
}

#[test]
fn a_new_region_logs_nothing_for_readers() {
    for (is_new, changes) in [(true, 0), (false, 1)] {
        let mut cluster = connected(&[US, EU]);
        cluster.write(US, "k", put("v"));
        cluster.run(1);

        // The scan repairs this record, of which readers would have to hear.
        cluster.lose_record(EU, &record_key("k", Element::Value));
        let mut scan = cluster.first_scan_batch();
        if is_new && let Command::Receive { limits, .. } = &mut scan {
            limits.mode.is_filling = true;
            limits.mode.may_stage = false;
        }
        cluster.apply(EU, &scan);
        assert_eq!(cluster.changes_of_eu(), changes);
    }
}

#[test]
fn a_new_region_does_not_wait_for_a_write_that_was_lost_with_another() {
    for incarnation in [0, 2] {
        let mut cluster = connected(&[US, EU, AP]);
        let completeness = |it: &Cluster| {
            let replicator = &it.regions[&AP].replicator;
            replicator.completeness(Time(it.now), true, it.state(AP), |_| true)
        };

        cluster.drops = |it| it.page().is_some();
        cluster.write(EU, "unsent", put("v"));
        cluster.replace(AP, 2);
        cluster.run(2);
        assert_eq!(completeness(&cluster), Completeness::Missing);

        cluster.replace(EU, incarnation);
        cluster.run(3);
        assert_eq!(completeness(&cluster), Completeness::Complete);
    }
}

#[test]
fn a_scan_ends_after_its_source_has_returned_empty_with_an_earlier_clock() {
    let mut cluster = half_scanned();
    cluster.remove(AP);
    assert!(cluster.state(EU).staging.has_scan());

    cluster.replace(US, 0);
    cluster.fill(US, 0..100, 1_000);
    let origin = cluster.state(US).origin.unwrap();
    cluster.apply(US, &Command::TruncateLog { origin, upto: 100 });
    cluster.run(10);

    assert!(cluster.has_converged());
    assert_eq!(cluster.state(EU).staging.bytes(), 0);
}

#[test]
fn a_scan_avoids_a_near_source_with_a_low_cap() {
    for (cap, source) in [(62_500, US), (12_500_000, AP)] {
        let mut cluster = half_scanned();
        cluster.region(EU).replicator.on_links(|to| LinkState {
            round_trip: Some(Duration::from_millis(if to == AP { 20 } else { 200 })),
            inbound_cap: (to == AP).then_some(cap),
            ..LinkState::default()
        });
        cluster.tick(EU);
        assert_eq!(cluster.region(EU).replicator.scan_source(), Some(source));
    }
}

#[test]
fn a_stall_is_reported_after_30_seconds_with_its_cause_until_it_ends() {
    let mut cluster = connected(&[US, EU]);
    cluster.drops = |it| it.page().is_some();
    cluster.write(US, "k", put("v"));
    cluster.run(29);
    assert_eq!(cluster.stall_in_eu(), None);

    cluster.run(2);
    assert_eq!(cluster.stall_in_eu(), Some(StallCause::NothingArrives));

    let now = Time(cluster.now);
    cluster.region(EU).replicator.on_undecodable(now, US);
    assert_eq!(cluster.stall_in_eu(), Some(StallCause::Undecodable));

    cluster.drops = |_| false;
    cluster.run(3);
    assert_eq!(cluster.stall_in_eu(), None);
}

#[test]
fn a_wrong_clock_is_a_stall_and_a_cut_is_none() {
    let mut cluster = connected(&[US, EU]);
    cluster.region(US).skew = 3_600_000_000;
    cluster.write(US, "k", put("v"));
    cluster.run(31);
    assert_eq!(cluster.stall_in_eu(), Some(StallCause::Clock));

    cluster.cut(US, EU);
    cluster.run(40);
    assert_eq!(cluster.stall_in_eu(), None);
}
