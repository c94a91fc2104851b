//! Streams, scans and comparisons of ranges.

use super::*;
use crate::replicate::{LinkLoad, LinkState, StreamItem, StreamMessage};
use crate::state::{ScanCursor, ScannedSlices};
use crate::{Collection, Duration};

/// Regions that have subscribed to each other's changes.
pub(super) fn connected(ids: &[RegionId]) -> Cluster {
    let mut cluster = Cluster::new(ids, LWW);
    cluster.run(1);
    cluster
}

pub(super) fn sized(bytes: usize) -> WriteOp {
    WriteOp::Put {
        value: vec![7; bytes].into(),
        context: None,
    }
}

fn is_changes(message: &RegionMessage) -> bool {
    message.page().is_some()
}

impl Cluster {
    pub(super) fn fill(&mut self, id: RegionId, keys: impl Iterator<Item = u32>, bytes: usize) {
        let write = |key: u32| Write::new(format!("key-{key}").into(), sized(bytes));
        self.write_all(id, keys.map(write).collect());
    }

    /// Cuts a region off while something happens. Counts bytes from the end of the cut on.
    pub(super) fn while_away(&mut self, away: RegionId, happen: impl FnOnce(&mut Self)) {
        let links = self
            .regions
            .keys()
            .flat_map(|id| [(*id, away), (away, *id)]);
        let links: Vec<_> = links.collect();
        self.blocked.extend(&links);
        self.run(4);

        happen(self);
        self.run(1);

        for (from, to) in links {
            self.heal(from, to);
        }
        self.sent_bytes.clear();
    }

    /// Lets all regions that can get the changes of US, and then drops them from the logs.
    pub(super) fn truncate_logs(&mut self) {
        self.run(1);
        for id in Vec::from_iter(self.regions.keys().copied()) {
            self.apply(
                id,
                &Command::TruncateLog {
                    origin: origin(US),
                    upto: u64::MAX,
                },
            );
        }
    }

    /// Delivers what is in flight, and nothing that this causes.
    pub(super) fn hop(&mut self) {
        self.now += 75_000;
        for id in Vec::from_iter(self.regions.keys().copied()) {
            self.tick(id);
        }

        let counts = self
            .in_flight
            .iter()
            .map(|(link, sent)| (*link, sent.len()));
        for ((from, to), count) in counts.collect::<Vec<_>>() {
            for _ in 0..count {
                self.deliver(from, to);
            }
        }
    }

    /// Returns the round trips that it took.
    pub(super) fn hop_until(&mut self, is_done: impl Fn(&Self) -> bool) -> usize {
        let hops = (0..1_000_usize).find(|_| {
            self.hop();
            is_done(self)
        });
        hops.expect("an end").div_ceil(2)
    }

    pub(super) fn all_sent_bytes(&self) -> usize {
        self.sent_bytes.values().sum()
    }

    /// Lets EU believe that it has all changes, as if it had lost the records of the last ones. Returns the cost of the repair.
    fn repair_after(&mut self, happen: impl FnOnce(&mut Self)) -> (usize, usize) {
        // Only one of the two regions compares.
        self.settings.compare_every = Duration::from_hours(1);
        self.elect(US);
        self.while_away(EU, happen);
        self.apply(EU, &Command::Adopt(self.state(US).coverage.clone()));
        self.hop_until(|it| it.regions[&EU].replicator.comparing_with().is_some());

        self.sent_bytes.clear();
        let round_trips = self.hop_until(Self::has_converged);
        println!(
            "{} bytes in {round_trips} round trips",
            self.all_sent_bytes()
        );
        (self.all_sent_bytes(), round_trips)
    }
}

#[test]
fn a_batch_on_a_slow_link_is_sent_once() {
    let mut cluster = connected(&[US, EU]);
    cluster.cut(US, EU);
    cluster.write(US, "k", sized(500_000));
    cluster.run(30);
    cluster.release(US, EU);
    cluster.run(1);

    assert!(cluster.has_converged());
    assert!(cluster.all_sent_bytes() < 550_000);
}

#[test]
fn a_lost_last_batch_is_noticed() {
    let mut cluster = connected(&[US, EU]);
    cluster.drops = is_changes;
    cluster.write(US, "k", put("v"));
    cluster.tick(US);

    cluster.drops = |_| false;
    cluster.run(1);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
}

#[test]
fn a_refused_backlog_does_not_fill_the_link() {
    let mut cluster = connected(&[US, EU]);
    cluster.region(US).skew = 20_000_000;
    for key in 0..10 {
        cluster.fill(US, key..=key, 300_000);
    }
    cluster.run(5);

    cluster.sent_bytes.clear();
    cluster.run(10);
    assert!(cluster.all_sent_bytes() < 11 * 300_000);
    cluster.run(10);
    assert!(cluster.has_converged());
}

#[test]
fn a_record_that_changes_often_in_a_cut_travels_once_also_through_a_relay() {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.cut(US, AP);
    cluster.cut(AP, US);
    cluster.while_away(EU, |cluster| {
        for key in 0..300 {
            cluster.write(US, "large", sized(300_000));
            cluster.fill(US, key..=key, 10);
        }
    });
    cluster.run(3);

    assert!(cluster.has_converged());
    for link in [(US, EU), (EU, AP)] {
        assert!(
            cluster.sent_bytes[&link] < 400_000,
            "{:?}",
            cluster.sent_bytes
        );
    }
}

#[test]
fn an_outline_of_a_missing_version_is_refused() {
    let mut cluster = connected(&[US, EU]);
    cluster.write(US, "k", put("v"));
    cluster.tick(US);

    let mut sent = cluster.in_flight[&(US, EU)].iter();
    let mut page = sent.find_map(RegionMessage::page).unwrap().clone();
    let (key, record) = page.records.remove(0);
    let outlines = vec![(key, record.unwrap().outline().unwrap())];
    let merge = cluster.receive(Inbound::Changes(page, outlines));
    assert_eq!(cluster.apply(EU, &merge), Reply::Ignored);
}

#[test]
fn a_scan_sends_only_what_the_region_lacks() {
    let mut cluster = connected(&[US, EU]);
    cluster.fill(US, 0..20_000, 100);
    cluster.run(1);
    cluster.while_away(EU, |cluster| {
        cluster.fill(US, (0..20_000).step_by(100), 100);
        cluster.write(US, "key-1", DELETE);
        cluster.truncate_logs();
    });

    cluster.hop_until(|it| it.regions[&EU].replicator.scan_source().is_some());
    assert!(cluster.hop_until(Cluster::has_converged) <= 2);
    assert!(cluster.all_sent_bytes() < 200 * 200);
}

/// EU is halfway through a scan of 2 MB from AP, which is nearer than US.
pub(super) fn half_scanned() -> Cluster {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.settings.page_bytes_max = 20_000;
    cluster.settings.pages_in_flight_max = 2;
    cluster.elect(US);
    cluster.elect(AP);
    cluster.region(EU).replicator.on_links(|to| LinkState {
        round_trip: Some(Duration::from_millis(if to == AP { 20 } else { 200 })),
        ..LinkState::default()
    });

    cluster.while_away(EU, |cluster| {
        cluster.fill(US, 0..2_000, 1_000);
        cluster.truncate_logs();
    });
    cluster.hop_until(|it| it.state(EU).scan_cursor().share(1) > u32::MAX / 2);
    assert!(cluster.sent_bytes[&(US, EU)] < 100_000);
    cluster
}

#[test]
fn a_scan_goes_on_after_a_restart_and_with_another_source() {
    let mut cluster = half_scanned();
    cluster.remove(AP);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert!(cluster.all_sent_bytes() < 2_400_000);
    assert_eq!(cluster.state(EU).scan, None);
}

#[test]
fn changes_behind_the_cursor_come_from_the_log_which_waits_for_the_scan() {
    let mut cluster = half_scanned();
    cluster.settings.log_bytes_max = 100;
    cluster.settings.truncate_bytes_min = 0;
    cluster.elect(US);
    cluster.fill(US, 0..2_000, 10);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert_eq!((cluster.adoptions, cluster.repaired_records), (1, 0));
}

#[test]
fn a_scan_with_a_gap_is_ignored() {
    let mut cluster = half_scanned();
    let batch = Box::new(crate::state::ScanBatch {
        from: ScanCursor::At(vec![255].into()),
        to: ScanCursor::End,
        skipped: crate::VersionVector::default(),
        scanned: ScannedSlices::default(),
        records: Vec::new(),
        sender: cluster.state(US).coverage.clone(),
    });
    assert_eq!(
        cluster.apply(EU, &cluster.receive(Inbound::Scan(batch))),
        Reply::Ignored
    );
}

/// There are more of them than one command examines.
#[test]
fn a_scan_deletes_records_whose_tombstones_are_collected() {
    let mut cluster = connected(&[US, EU]);
    cluster.fill(US, 0..10_000, 10);
    cluster.run(1);
    let old_disk = cluster.region(EU).store.clone();

    let delete = |key| Write::new(format!("key-{key}").into(), DELETE);
    cluster.write_all(US, (1..10_000).map(delete).collect());
    cluster.run(20);
    cluster.truncate_logs();
    assert_eq!(
        cluster.stored_sizes(US, ColumnFamily::Records, b"").len(),
        1
    );

    cluster.open(EU, &[US, EU], old_disk);
    cluster.run(5);
    assert!(cluster.has_converged());
    assert_eq!(
        cluster.stored_sizes(EU, ColumnFamily::Records, b"").len(),
        1
    );
}

/// `STERNA_KEYS` sets the size.
#[test]
fn digests_find_one_key_in_a_hundred() {
    let keys = std::env::var("STERNA_KEYS").map_or(50_000, |it| it.parse().unwrap());
    let mut cluster = connected(&[US, EU]);
    cluster.fill(US, 0..keys, 32);
    cluster.run(3);

    let (bytes, round_trips) = cluster.repair_after(|it| it.fill(US, (0..keys).step_by(100), 32));
    assert!(bytes <= 30_000 + 400 * keys as usize / 100);
    assert!(round_trips <= 20);
}

#[test]
fn digests_find_one_member_of_a_large_set() {
    let mut cluster = connected(&[US, EU]);
    let members = (0..100_000).map(|number| format!("member-{number}").into());
    cluster.write(US, "set", add_members(members.collect()));
    cluster.run(3);

    let (bytes, round_trips) = cluster.repair_after(|it| {
        it.write(US, "set", add_members(vec!["member-5555x".into()]));
    });
    assert!(bytes <= 30_000);
    assert!(round_trips <= 20);
}

#[test]
fn a_comparison_goes_on_after_lost_answers() {
    let mut cluster = connected(&[US, EU]);
    cluster.write(US, "k", put("v"));
    cluster.run(1);
    cluster.lose_record(EU, &record_key("k", Element::Value));
    cluster.drops = |it| {
        matches!(
            it,
            RegionMessage::Stream(StreamMessage {
                item: StreamItem::Compared(_),
                ..
            })
        )
    };
    cluster.run(15);

    cluster.drops = |_| false;
    cluster.run(3);
    assert_eq!(cluster.values(EU, "k"), ["v"]);
    assert_eq!(cluster.repaired_records, 1);
}

#[test]
fn a_backlog_takes_a_detour_around_a_full_link_but_not_around_a_cap() {
    for (load, takes_detour) in [(LinkLoad::Full(1_000), true), (LinkLoad::Capped, false)] {
        let mut cluster = connected(&[US, EU, AP]);

        // Only US sends slowly. The others confirm each of its batches at once, because they know its window.
        cluster.settings.pages_in_flight_max = 1;
        cluster.elect(EU);
        cluster.elect(AP);
        cluster.settings.page_bytes_max = 1;
        cluster.elect(US);

        cluster.region(US).replicator.on_links(|_| LinkState {
            load,
            ..LinkState::default()
        });
        cluster.while_away(EU, |it| (0..200).for_each(|key| it.fill(US, key..=key, 10)));

        let round_trips = cluster.hop_until(Cluster::has_converged);
        assert_eq!(round_trips < 50, takes_detour, "{load:?}: {round_trips}");
    }
}

#[test]
fn the_lag_falls_while_the_backlog_of_a_cut_drains() {
    let mut cluster = connected(&[US, EU]);
    cluster.settings.page_bytes_max = 1;
    cluster.settings.pages_in_flight_max = 1;
    cluster.elect(US);
    let mut written_at = Vec::new();
    cluster.while_away(EU, |cluster| {
        for key in 0..60 {
            cluster.fill(US, key..=key, 10);
            written_at.push(cluster.now);
            cluster.run(1);
        }
    });

    cluster.hop_until(|it| it.state(EU).coverage.applied.get(origin(US)) == 50);
    let real = Duration::from_micros(cluster.now - written_at[50]);
    let shown = cluster.regions[&EU].replicator.lag(
        cluster.present(EU).time,
        cluster.present(EU).wall,
        US,
        Wall(0),
    );
    assert!(
        shown.unwrap().abs_diff(real) < real / 10,
        "{shown:?}, {real:?}"
    );
}

impl Cluster {
    /// The first MiB that US has, as a batch of a scan.
    pub(super) fn first_scan_batch(&self) -> Command {
        let query = crate::state::ScanQuery {
            from: Bytes::new(),
            has: crate::VersionVector::default(),
            scanned: ScannedSlices::default(),
            bytes_max: 1 << 20,
        };
        let batch = self
            .state(US)
            .scan_batch(PARTITION, 1, query, &self.regions[&US].store);
        self.receive(Inbound::Scan(Box::new(batch.unwrap())))
    }
}

#[test]
fn a_deleted_key_does_not_come_back_behind_the_cursor() {
    let mut cluster = connected(&[US, EU]);
    let empty_disk = cluster.region(EU).store.clone();
    cluster.write(US, "k", put("v"));
    let write = cluster.batch(US, EU);
    cluster.write(US, "k", DELETE);
    cluster.run(10);

    // A region with old disks relays the write after the scan has passed its key.
    cluster.open(EU, &[US, EU], empty_disk);
    cluster.apply(EU, &cluster.first_scan_batch());
    cluster.apply(EU, &write);
    assert!(cluster.values(EU, "k").is_empty());
}

#[test]
fn neither_a_repeated_batch_nor_a_new_incarnation_restarts_a_scan() {
    let mut cluster = connected(&[US, EU]);
    cluster.while_away(EU, |cluster| {
        cluster.write(US, "k", sized(100_000));
        cluster.truncate_logs();
    });
    cluster.apply(EU, &cluster.first_scan_batch());
    assert_eq!(cluster.apply(EU, &cluster.first_scan_batch()), Reply::Done);

    cluster.apply(EU, &Command::Incarnations([(SA, 2)].into()));
    cluster.run(5);
    assert!(cluster.has_converged());
    assert!(cluster.all_sent_bytes() < 100_000);
}

#[test]
fn a_long_backlog_starts_no_comparison_on_either_side() {
    let mut cluster = connected(&[US, EU]);
    cluster.drops = |it| matches!(it, RegionMessage::Stream(_));
    cluster.write(US, "k", put("v"));
    cluster.run(700);

    for id in [US, EU] {
        assert_eq!(cluster.region(id).replicator.comparing_with(), None);
    }
}

#[test]
fn the_backlog_and_the_lag_stay_true_in_a_scan_of_one_large_key() {
    let mut cluster = connected(&[US, EU]);
    cluster.settings.page_bytes_max = 10_000;
    cluster.settings.pages_in_flight_max = 1;
    cluster.elect(US);
    let cut_at = Wall(cluster.now);
    cluster.while_away(EU, |cluster| {
        let members = (0..2_000).map(|number| format!("{number:01000}").into());
        cluster.write(US, "set", add_members(members.collect()));
        cluster.truncate_logs();
        cluster.run(60);
        cluster.elect(EU);
    });
    cluster.hop_until(|it| it.all_sent_bytes() > 500_000);

    let left = cluster.regions[&US]
        .replicator
        .backlog_bytes(EU, cluster.state(US));
    assert!((1_200_000..2_000_000).contains(&left), "{left}");
    let lag = cluster.regions[&EU].replicator.lag(
        cluster.present(EU).time,
        cluster.present(EU).wall,
        US,
        cut_at,
    );
    assert!(lag > Some(Duration::from_mins(1)), "{lag:?}");
}

#[test]
fn a_scan_that_a_log_has_overtaken_is_forgotten() {
    let mut cluster = connected(&[US, EU]);
    cluster.fill(US, 0..20, 100_000);
    cluster.apply(EU, &cluster.first_scan_batch());
    assert!((ScanCursor::START..ScanCursor::End).contains(&cluster.state(EU).scan_cursor()));
    assert!(cluster.state(EU).scan.is_some());

    cluster.run(2);
    assert_eq!(cluster.state(EU).scan, None);
}

#[test]
fn what_is_written_during_a_scan_travels_once() {
    let mut cluster = half_scanned();
    cluster.remove(AP);
    cluster.sent_bytes.clear();
    cluster.fill(US, 2_000..2_100, 50_000);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert!(
        cluster.all_sent_bytes() < 6_400_000,
        "{:?}",
        cluster.sent_bytes
    );
}

/// US writes 5 MB while EU lacks the last 1 MB of a scan from AP.
fn written_during_a_scan() -> Cluster {
    let mut cluster = half_scanned();
    cluster.cut(AP, EU);
    cluster.fill(US, 2_000..2_500, 10_000);
    cluster.run(1);
    cluster.sent_bytes.clear();
    cluster
}

#[test]
fn the_log_of_another_region_does_not_repeat_what_a_scan_has_brought() {
    let mut cluster = written_during_a_scan();
    cluster.release(AP, EU);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert!(cluster.sent_bytes[&(AP, EU)] > 3_000_000);
    assert!(
        cluster.all_sent_bytes() < 6_600_000,
        "{:?}",
        cluster.sent_bytes
    );
    assert_eq!(cluster.state(EU).scanned, ScannedSlices::default());
}

#[test]
fn a_second_scan_does_not_repeat_the_first_even_after_a_restart() {
    let mut cluster = written_during_a_scan();
    cluster.truncate_logs();
    cluster.release(AP, EU);
    cluster.hop_until(|it| it.adoptions == 1);
    cluster.elect(EU);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert_eq!((cluster.adoptions, cluster.repaired_records), (2, 0));
    assert!(
        cluster.all_sent_bytes() < 6_800_000,
        "{:?}",
        cluster.sent_bytes
    );

    cluster.elect(EU);
    assert_eq!(cluster.state(EU).scanned, ScannedSlices::default());
}

#[test]
fn a_second_scan_brings_what_was_overwritten_anywhere_behind_the_cursor() {
    let mut cluster = half_scanned();
    cluster.cut(AP, EU);
    cluster.fill(US, 0..2_000, 900);
    cluster.truncate_logs();
    cluster.release(AP, EU);
    cluster.run(5);

    assert!(cluster.has_converged());
    assert_eq!((cluster.adoptions, cluster.repaired_records), (2, 0));
}

#[test]
fn a_scan_that_leaves_out_slices_which_the_region_has_lost_is_ignored() {
    let mut cluster = half_scanned();
    let mut scan = cluster.first_scan_batch();
    if let Command::Receive {
        inbound: Inbound::Scan(batch),
        ..
    } = &mut scan
    {
        batch.scanned = cluster.state(EU).scanned.clone();
    }

    let empty_disk = connected(&[US, EU, AP]).region(EU).store.clone();
    cluster.open(EU, &[US, EU, AP], empty_disk);
    assert_eq!(cluster.apply(EU, &scan), Reply::Ignored);
    assert_ne!(
        cluster.apply(EU, &cluster.first_scan_batch()),
        Reply::Ignored
    );
}

#[test]
fn two_regions_in_a_scan_do_not_compare_their_records() {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.drops = |it| matches!(it, RegionMessage::Stream(_));
    cluster.while_away(US, |cluster| {
        cluster.fill(US, 0..20, 100_000);
        cluster.truncate_logs();
    });
    cluster.apply(EU, &cluster.first_scan_batch());
    cluster.run(15);

    assert_eq!(
        cluster.state(EU).coverage.applied,
        cluster.state(AP).coverage.applied
    );
    for id in [EU, AP] {
        assert_eq!(cluster.region(id).replicator.comparing_with(), None);
    }
}

#[test]
fn a_new_connection_does_not_repeat_a_batch_whose_acknowledgement_was_lost() {
    let mut cluster = connected(&[US, EU]);
    cluster.cut(EU, US);
    cluster.write(US, "k", sized(100_000));
    cluster.run(1);

    cluster.heal(EU, US);
    cluster.region(US).replicator.on_new_path(EU);
    cluster.write(US, "later", put("v"));
    cluster.run(2);
    assert!(cluster.has_converged());
    assert!(cluster.all_sent_bytes() < 150_000);
}

#[test]
fn the_first_region_to_answer_after_a_cut_is_not_asked_to_relay() {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.while_away(EU, |it| it.fill(US, 0..1, 100_000));
    cluster.cut(US, EU);
    cluster.hop_until(|it| it.regions[&EU].replicator.is_reachable(Time(it.now), AP));
    cluster.run_once();
    cluster.run_once();

    cluster.release(US, EU);
    cluster.run(2);
    assert!(cluster.has_converged());
    assert!(cluster.sent_bytes[&(AP, EU)] < 50_000);
}

#[test]
fn a_set_that_is_cleared_while_a_scan_is_in_it_does_not_stay_in_part() {
    let mut cluster = connected(&[US, EU]);
    cluster.settings.staged_bytes_max = Some(0);
    cluster.elect(EU);
    cluster.settings.page_bytes_max = 1_000;
    cluster.settings.pages_in_flight_max = 1;
    cluster.elect(US);
    let member = |number: u32| Bytes::from(format!("{number:0100}"));
    cluster.while_away(EU, |cluster| {
        cluster.write(US, "set", add_members((0..200).map(member).collect()));
        cluster.truncate_logs();
    });

    let first = record_key("set", Element::Member(member(0)));
    cluster.hop_until(|it| it.state(EU).scan.is_some());
    assert!(cluster.record(EU, &first).is_some());

    cluster.drops = is_changes;
    cluster.write(US, "set", WriteOp::Clear(Collection::Set));
    cluster.hop_until(|it| it.adoptions == 1);
    assert_eq!(cluster.record(EU, &first), None);
}

#[test]
fn a_staged_scan_begins_again_after_a_new_incarnation() {
    let mut cluster = half_scanned();
    assert!(cluster.state(EU).staging.has_scan());

    cluster.apply(EU, &Command::Incarnations([(SA, 2)].into()));
    assert_eq!(cluster.state(EU).scan, None);

    cluster.run(8);
    assert!(cluster.has_converged());
    assert_eq!(cluster.repaired_records, 0);
}
