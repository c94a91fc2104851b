//! Concurrent writes: in one batch, and in several regions.

use super::*;
use crate::{Collection, Condition, IdempotencyKey, Session};

/// If they had the same change number, a write that replaces one of them would replace both.
#[test]
fn writes_that_commit_together_are_told_apart() {
    let mut cluster = Cluster::new(&[US, EU], SIBLINGS);
    let writes = ["a", "b"].map(|value| Write::new(Bytes::from("k"), put(value)));
    let written = cluster.write_all(US, writes.to_vec());
    assert!(written[0].timestamp < written[1].timestamp);
    cluster.run(1);
    let replace = WriteOp::Put {
        value: Bytes::from("c"),
        context: written[0].dot.map(|dot| [dot].into_iter().collect()),
    };
    cluster.write(EU, "k", replace);
    cluster.run(1);
    assert_eq!(cluster.values(US, "k"), ["c", "b"]);
}

/// Whether a region has kept a write as a conflict.
fn conflicts(cluster: &mut Cluster, id: RegionId, written: Written) -> bool {
    let dot = written.dot.expect("a change");
    let kept = cluster.record(id, &record_key("k", Element::Conflict(dot)));
    kept.is_some()
}

/// Otherwise every overwrite from another region would count as a conflict.
#[test]
fn a_write_that_has_seen_another_is_no_conflict() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let written = cluster.write(US, "k", put("us"));
    cluster.run(1);
    cluster.write(EU, "k", put("eu"));
    cluster.run(1);
    assert_eq!(cluster.values(US, "k"), ["eu"]);
    assert!(!conflicts(&mut cluster, US, written));
}

#[test]
fn a_conditional_put_loses_to_an_earlier_delete_and_is_kept() {
    // The delete may come back together with the put that it has hidden.
    for is_first_at_deleter in [false, true] {
        let mut cluster = Cluster::new(&[US, EU], LWW);
        let created = cluster.write(US, "k", put("old"));
        cluster.run(1);

        let deleted = cluster.write(US, "k", WriteOp::Delete { context: None });
        cluster.now += 1_000;
        let update = Write {
            condition: created.etag.map(Condition::Matches),
            ..Write::new(Bytes::from("k"), put("new"))
        };
        let updated = cluster.write_all(EU, vec![update]).remove(0);
        if is_first_at_deleter {
            cluster.pass_on(EU, US);
        }
        cluster.pass_on(US, EU);
        cluster.run(1);

        assert!(cluster.values(US, "k").is_empty() && cluster.has_converged());
        let kept = record_key("k", Element::Conflict(updated.dot.unwrap()));
        let Some(Record::Conflict(conflict)) = cluster.record(US, &kept) else {
            panic!("the put is not kept");
        };
        assert_eq!(Some(conflict.winner.1), deleted.dot);
    }
}

#[test]
fn a_write_that_loses_unseen_is_kept() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let written = cluster.write(US, "k", put("us"));
    cluster.write(EU, "k", put("eu"));
    cluster.run(1);
    assert_eq!(cluster.values(US, "k"), ["eu"]);
    assert!(conflicts(&mut cluster, US, written));
}

/// The other region sends only the second of its writes. That one has replaced only the first.
#[test]
fn a_write_that_loses_to_the_second_of_two_is_kept() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let written = cluster.write(US, "k", put("us"));
    cluster.write(EU, "k", put("first"));
    cluster.write(EU, "k", put("second"));
    cluster.run(1);
    assert_eq!(cluster.values(US, "k"), ["second"]);
    assert!(conflicts(&mut cluster, US, written));
}

/// A reset is stored with the sum that it resets, so no region can have one without the other.
#[test]
fn an_addition_after_a_reset_counts_alone() {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.write(US, "k", WriteOp::Add(12));
    cluster.run(1);
    cluster.write(EU, "k", WriteOp::ResetCounter);
    cluster.run(1);
    cluster.cut(US, AP);
    cluster.cut(EU, AP);
    let written = cluster.write(US, "k", WriteOp::Add(1));
    assert_eq!(written.counter, Some(1));
    cluster.run(5);
    cluster.write(AP, "k", WriteOp::ResetCounter);
    cluster.release(US, AP);
    cluster.release(EU, AP);
    cluster.run(10);
    for id in [US, EU, AP] {
        assert_eq!(cluster.counter(id, "k"), 1);
    }
}

/// A region that has lost its sum starts a new one. It must not replace the old sum, which other regions still have.
#[test]
fn a_counter_that_was_lost_goes_on_beside_the_old_sum() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.write(US, "k", WriteOp::Add(10));
    cluster.run(1);
    cluster.lose_record(US, &record_key("k", Element::Counter));
    cluster.write(US, "k", WriteOp::Add(1));
    cluster.run(30);
    assert_eq!(cluster.counter(US, "k"), 11);
    assert_eq!(cluster.counter(EU, "k"), 11);
}

/// The client has seen no version, whatever the region's version vector includes.
#[test]
fn a_write_without_context_replaces_nothing() {
    let mut cluster = Cluster::new(&[US, EU], SIBLINGS);
    cluster.write(US, "k", put("a"));
    cluster.run(1);
    cluster.lose_record(US, &record_key("k", Element::Value));
    cluster.write(US, "k", put("b"));
    cluster.run(30);
    assert_eq!(cluster.values(EU, "k"), ["b", "a"]);
    assert_eq!(cluster.values(US, "k"), ["b", "a"]);
}

/// A page contains the present state of a member, even if a change after the page wrote it. A region that cannot stage the
/// page shows that member, so a clear must remove it, too.
#[test]
fn a_clear_covers_what_came_early() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    cluster.settings.page_bytes_max = 1;
    cluster.settings.staged_bytes_max = Some(0);
    cluster.elect(US);
    cluster.elect(EU);
    cluster.cut(US, EU);
    let add =
        |members: &[&'static str]| add_members(members.iter().copied().map(Bytes::from).collect());
    cluster.write(US, "k", add(&["a", "m"]));
    cluster.write(US, "k", add(&["other"]));
    cluster.write(US, "k", add(&["m"]));
    cluster.release(US, EU);
    cluster.tick(US);
    while cluster.state(EU).coverage.applied.get(origin(US)) == 0 {
        cluster.tick(EU);
        assert!(cluster.deliver(EU, US) || cluster.deliver(US, EU));
    }
    assert_eq!(cluster.state(EU).coverage.applied.get(origin(US)), 1);
    cluster.write(EU, "k", WriteOp::Clear(Collection::Set));
    cluster.run(1);
    for id in [US, EU] {
        let store = &cluster.region(id).store;
        let all = crate::state::MembersQuery {
            after: None,
            limit: 10,
            bytes_max: 1000,
        };
        let members =
            crate::state::members(PARTITION.keyspace, &Bytes::from("k"), &all, Wall(0), store);
        assert_eq!(members.unwrap().items, ["other"]);
    }
}

/// The second region has a slow clock. The client's later write must win anyway.
#[test]
fn a_write_is_later_than_what_its_client_has_seen() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    let seen = cluster.write(EU, "k", put("first")).timestamp;
    let mut session = Session::default();
    session.see(EU, [(EU, seen)]);
    cluster.region(US).skew = -400_000;
    let second = Write {
        after: session.latest(),
        ..Write::new(Bytes::from("k"), put("second"))
    };
    cluster.write_all(US, vec![second]);
    cluster.run(1);
    assert_eq!(cluster.values(EU, "k"), ["second"]);
}

/// A write at `all_regions` waits for its change. A retry must wait for the same one, also if the region has started a new
/// incarnation since.
#[test]
fn a_retry_returns_the_change_of_the_first_attempt() {
    let mut cluster = Cluster::new(&[US], LWW);
    let write = Write {
        idempotency: Some(IdempotencyKey {
            id: 1,
            expires: Wall(u64::MAX - 1),
        }),
        ..Write::new(Bytes::from("k"), put("v"))
    };
    let first = cluster.write_all(US, vec![write.clone()]);
    let origin = Origin {
        incarnation: 2,
        ..origin(US)
    };
    cluster.apply(US, &Command::StartIncarnation { origin });
    assert_eq!(cluster.write_all(US, vec![write]), first);
    assert_eq!(first[0].dot.map(|dot| dot.number), Some(1));
}
