//! Deleted data stays deleted, and its tombstones are collected in the end.

use super::*;
use crate::{Collection, IdempotencyKey, VersionVector};

/// Whether a region still has tombstones.
fn has_garbage(cluster: &mut Cluster, id: RegionId) -> bool {
    cluster.region(id).machine.garbage_at().is_some()
}

/// All regions have the delete. If they collected the tombstone now, the older write that it hides could still arrive.
#[test]
fn a_delete_is_remembered_until_older_writes_have_arrived() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.run(1);
    cluster.cut(AP, EU);
    cluster.write(AP, "k", put("old"));
    cluster.run(1);
    cluster.write(US, "k", DELETE);
    cluster.run(1);
    assert!(cluster.values(EU, "k").is_empty());
    cluster.release(AP, EU);
    cluster.run(1);
    assert!(cluster.values(EU, "k").is_empty());
    cluster.run(5);
    for id in [US, EU, AP] {
        assert!(!has_garbage(&mut cluster, id));
    }
}

/// An expired value acts as a tombstone. If it were just removed, an older value would reappear.
#[test]
fn an_expired_value_hides_an_older_one() {
    let mut cluster = Cluster::new(&[EU, AP], LWW);
    cluster.cut(AP, EU);
    cluster.write(AP, "k", put("old"));
    let new = Write {
        expires: Some(Wall(cluster.now + 500_000)),
        ..Write::new(Bytes::from("k"), put("new"))
    };
    cluster.write_all(EU, vec![new]);
    cluster.now += 1_000_000;
    // The region collects tombstones meanwhile.
    let (collected, at) = (VersionVector::default(), cluster.clock(EU));
    cluster.apply(EU, &Command::Collect { collected, at });
    cluster.apply(EU, &Command::Sweep);
    cluster.release(AP, EU);
    cluster.run(1);
    assert!(cluster.values(EU, "k").is_empty());
    assert!(cluster.values(AP, "k").is_empty());
}

/// Only some members are deleted at a time. Their clear must stay until all are gone, in both regions.
#[test]
fn cleared_members_do_not_come_back() {
    const KEYS: [&str; 5] = ["a", "b", "c", "d", "e"];
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let add = add_members(vec![Bytes::from("m")]);
    for key in KEYS {
        cluster.write(US, key, add.clone());
    }
    cluster.run(1);
    for key in KEYS {
        cluster.write(US, key, WriteOp::Clear(Collection::Set));
    }
    let member = |key| record_key(key, Element::Member(Bytes::from("m")));
    // Both regions have the clears, but the other one has deleted no members yet.
    cluster.pass_on(US, EU);
    let collected = cluster.state(US).coverage.applied.clone();
    let at = cluster.clock(US);
    cluster.apply(US, &Command::Collect { collected, at });
    // The other region has collected a clear that this one still needs.
    let sender = cluster.state(EU).coverage.clone();
    let records = vec![(record_key("c", Element::Clear(Collection::Set)), None)];
    cluster.apply(
        US,
        &Command::Repair {
            records,
            sender,
            rules: LWW,
        },
    );
    for _ in KEYS {
        cluster.apply(US, &Command::Sweep);
    }
    cluster.run(100);
    for (id, key) in [US, EU]
        .into_iter()
        .flat_map(|id| KEYS.map(|key| (id, key)))
    {
        assert_eq!(cluster.record(id, &member(key)), None, "{id:?} {key}");
        assert!(!has_garbage(&mut cluster, id));
    }
    assert_eq!(cluster.repaired_records, 0);
}

fn expiring(cluster: &Cluster, key: String, seconds: u64) -> Write {
    let value = Bytes::from(vec![7; 1_000]);
    let op = WriteOp::Put {
        value,
        context: None,
    };
    Write {
        expires: Some(Wall(cluster.now + seconds * 1_000_000)),
        ..Write::new(Bytes::from(key), op)
    }
}

/// The size of all records of a region.
fn stored_bytes(cluster: &mut Cluster, id: RegionId) -> usize {
    let sizes = cluster.stored_sizes(id, ColumnFamily::Records, b"");
    sizes.iter().sum()
}

/// Sessions of a day would otherwise fill the disks of the healthy regions.
#[test]
fn expired_values_take_no_space_while_a_region_is_away() {
    for rules in [LWW, SIBLINGS] {
        let mut cluster = Cluster::new(&[US, EU, AP], rules);
        cluster.run(1);
        for (a, b) in [(US, AP), (AP, US), (EU, AP), (AP, EU)] {
            cluster.cut(a, b);
        }
        for number in 0..1_000 {
            let write = expiring(&cluster, format!("session-{number}"), 5);
            cluster.write_all(US, vec![write]);
        }
        // A concurrent write in the other region, which is not known here yet.
        cluster.write(AP, "later", put("v"));
        cluster.run(5);
        assert!(stored_bytes(&mut cluster, US) > 1_000_000);
        cluster.run(20);
        for id in [US, EU] {
            let bytes = stored_bytes(&mut cluster, id);
            assert!(bytes < 150_000, "{id:?} stores {bytes} bytes, {rules:?}");
        }
        for (a, b) in [(US, AP), (AP, US), (EU, AP), (AP, EU)] {
            cluster.heal(a, b);
        }
        cluster.run(60);
        assert!(cluster.has_converged());
        assert_eq!(cluster.values(US, "later"), [Bytes::from("v")]);
        assert_eq!(cluster.repaired_records, 0);
        for id in [US, EU, AP] {
            assert!(!has_garbage(&mut cluster, id));
        }
    }
}

/// At cluster version 11, the responses to writes with idempotency keys are of no use to another region, so they do not wait for one.
#[test]
fn responses_are_forgotten_while_a_region_is_away() {
    let mut cluster = Cluster::at_version(&[US, EU], LWW, 11);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.cut(EU, US);
    let responses = |it: &Cluster| it.stored_sizes(US, ColumnFamily::Meta, b"I").len();
    for id in 0..100 {
        let key = IdempotencyKey {
            id,
            expires: Wall(cluster.now + 10_000_000),
        };
        let write = Write {
            idempotency: Some(key),
            ..Write::new(Bytes::from("counter"), WriteOp::Add(1))
        };
        cluster.write_all(US, vec![write]);
    }
    assert_eq!(responses(&cluster), 100);

    cluster.run(20);
    cluster.write(US, "another", put("v"));
    cluster.run(1);
    assert_eq!(responses(&cluster), 0);
    assert_eq!(cluster.counter(US, "counter"), 100);
}

/// A region that reaches no other cannot know that its clock is right.
#[test]
fn a_region_alone_frees_expired_values_only_later() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.cut(EU, US);
    let write = expiring(&cluster, "k".to_owned(), 5);
    cluster.write_all(US, vec![write]);
    cluster.run(60);
    assert!(stored_bytes(&mut cluster, US) > 1_000);
    cluster.run(600);
    assert!(stored_bytes(&mut cluster, US) < 1_000);
}

/// Expired values need no tombstones from the region that wrote them, so they do not stay when that region is removed.
#[test]
fn expired_values_of_a_removed_region_are_forgotten() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    let value = Write {
        expires: Some(Wall(cluster.now + 2_000_000)),
        ..Write::new(Bytes::from("k"), put("v"))
    };
    cluster.write_all(US, vec![value]);
    cluster.run(1);
    cluster.remove(US);
    cluster.run(5);
    for id in [EU, AP] {
        assert_eq!(cluster.record(id, &record_key("k", Element::Value)), None);
        assert!(!has_garbage(&mut cluster, id));
    }
}

/// A removed region had announced a change that no other region received. The others must not wait for it.
#[test]
fn collecting_goes_on_after_a_change_was_lost_for_good() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.write(EU, "k", put("v"));
    cluster.run(1);
    cluster.write(US, "lost", put("v"));
    cluster.write(EU, "k", DELETE);
    cluster.now += 200_000;
    cluster.tick(US);
    for id in [EU, AP] {
        let sent = cluster.in_flight.get_mut(&(US, id)).unwrap();
        sent.retain(|message| message.status().is_some());
        while cluster.deliver(US, id) {}
    }
    cluster.remove(US);
    cluster.run(5);
    assert!(!has_garbage(&mut cluster, EU));
    assert!(!has_garbage(&mut cluster, AP));
}

/// A region is bootstrapped again and has lost the delete. The other region has collected the tombstone, but knows that it once had
/// the value. So the value was deleted.
#[test]
fn a_forgotten_delete_is_not_undone_by_a_region_that_has_lost_it() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "k", put("v"));
    cluster.run(1);
    let written = cluster.write(EU, "k", DELETE);
    // A third region had the delete before the value, so that only the delete was known everywhere.
    let delete = written.dot.expect("a change");
    let (collected, at) = (VersionVector::from_iter([delete]), cluster.clock(EU));
    cluster.apply(EU, &Command::Collect { collected, at });
    cluster.apply(EU, &Command::Sweep);
    assert_eq!(cluster.record(EU, &record_key("k", Element::Value)), None);
    let origin = Origin {
        incarnation: 2,
        ..origin(US)
    };
    cluster.apply(US, &Command::StartIncarnation { origin });
    cluster.run(30);
    assert!(cluster.values(EU, "k").is_empty());
    assert!(cluster.values(US, "k").is_empty());
}

/// With a slow clock, a new write could otherwise be older than a delete that this region has never seen.
#[test]
fn a_write_is_later_than_every_forgotten_delete() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.run(1);
    cluster.cut(US, EU);
    cluster.write(US, "k", put("v"));
    cluster.write(US, "k", DELETE);
    let at = cluster.clock(US);
    let collected = cluster.state(US).coverage.applied.clone();
    cluster.apply(US, &Command::Collect { collected, at });
    cluster.apply(US, &Command::Sweep);
    assert!(!has_garbage(&mut cluster, US));
    cluster.apply(EU, &cluster.first_scan_batch());
    cluster.apply(EU, &cluster.receive(Inbound::EndScan));
    cluster.region(EU).skew = -60_000_000;
    assert!(cluster.write(EU, "k", put("new")).timestamp > at);
}
