//! Entries of a change log that are too large for a batch.

use super::streams::{connected, sized};
use super::*;
use crate::model::codec;

/// EU has half of the parts of an entry of 2 MB, and nobody else can send them.
fn half_sent() -> Cluster {
    let mut cluster = connected(&[US, EU, AP]);
    cluster.settings.entry_bytes_max = 500_000;
    cluster.settings.pages_in_flight_max = 2;
    cluster.elect(US);
    cluster.elect(AP);

    cluster.while_away(EU, |it| it.fill(US, 0..200, 10_000));
    cluster.hop_until(|it| it.state(EU).staging.incomplete_bytes() > 1_000_000);
    assert!(cluster.values(EU, "key-0").is_empty());
    cluster
}

impl Cluster {
    #[track_caller]
    fn assert_whole_and_tidy(&self) {
        assert!(self.has_converged() && !self.was_torn);
        assert_eq!(self.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
    }
}

#[test]
fn each_message_can_be_decoded_on_both_sides_of_the_limit() {
    for members in [43_000, 70_000] {
        let mut cluster = connected(&[US, EU]);
        cluster.drops = |it| codec::decode::<RegionMessage>(1, &codec::encode(1, it)).is_err();

        let ids = (0..members).map(|id: u32| id.to_string().into());
        cluster.write(US, "earlier", put("v"));
        cluster.write(US, "s", add_members(ids.collect()));
        cluster.write(US, "later", put("v"));
        cluster.run(2);

        cluster.assert_whole_and_tidy();
        assert_eq!(cluster.adoptions, 0);
    }
}

#[test]
fn an_entry_that_can_be_decoded_is_not_divided() {
    let mut cluster = connected(&[US, EU]);
    let ids = (0..43_000).map(|id: u32| id.to_string().into());
    cluster.write(US, "s", add_members(ids.collect()));
    cluster.tick(US);

    let sent = cluster.in_flight[&(US, EU)].iter();
    assert_eq!(sent.filter_map(RegionMessage::page).count(), 1);
}

#[test]
fn a_deletion_whose_keys_have_grown_needs_no_scan_and_its_values_travel_once() {
    let mut cluster = connected(&[US, EU]);
    cluster.fill(US, 0..400, 1);
    cluster.run(1);
    cluster.while_away(EU, |cluster| {
        let delete = |key| Write::new(format!("key-{key}").into(), DELETE);
        cluster.write_all(US, (0..400).map(delete).collect());
        (0..400).for_each(|key| cluster.fill(US, key..=key, 50_000));
    });
    cluster.run(3);

    cluster.assert_whole_and_tidy();
    assert_eq!(cluster.adoptions, 0);
    assert!(cluster.all_sent_bytes() < 21_000_000);
}

#[test]
fn parts_go_on_where_they_were_after_both_regions_restart() {
    let mut cluster = half_sent();
    cluster.in_flight.clear();
    cluster.elect(US);
    cluster.elect(EU);
    cluster.run(3);

    cluster.assert_whole_and_tidy();
    assert!(cluster.sent_bytes[&(US, EU)] < 2_300_000);
}

#[test]
fn a_relay_replaces_the_parts_of_a_lost_source() {
    let mut cluster = half_sent();
    cluster.cut(US, EU);
    cluster.run(8);

    cluster.assert_whole_and_tidy();
    assert_eq!(cluster.adoptions, 0);
}

#[test]
fn a_scan_replaces_the_parts_of_a_truncated_entry() {
    let mut cluster = half_sent();
    cluster.while_away(EU, Cluster::truncate_logs);
    cluster.run(5);

    cluster.assert_whole_and_tidy();
    assert_eq!(cluster.adoptions, 1);
}

#[test]
fn a_scan_replaces_parts_that_exceed_the_limit_of_staging() {
    let mut cluster = half_sent();
    cluster.settings.staged_bytes_max = Some(1_500_000);
    cluster.elect(EU);

    cluster.hop_until(|it| {
        assert!(it.state(EU).staging.incomplete_bytes() < 1_600_000);
        it.has_converged()
    });
    assert_eq!(cluster.adoptions, 1);
    assert_eq!(cluster.stored_sizes(EU, ColumnFamily::Logs, b"w"), []);
}

#[test]
fn a_part_with_a_later_write_waits_for_the_rest_of_its_transaction() {
    let mut cluster = half_sent();
    let transaction = ["key-0", "key-199"].map(|key| Write::new(key.into(), sized(1)));
    cluster.write_all(US, transaction.into());

    cluster.hop_until(|it| it.state(EU).coverage.applied.get(origin(US)) > 0);
    assert_eq!(cluster.values(EU, "key-0"), cluster.values(EU, "key-199"));
    cluster.run(1);
    cluster.assert_whole_and_tidy();
}
