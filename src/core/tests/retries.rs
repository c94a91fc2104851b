//! Writes with idempotency keys.

use super::*;
use crate::state::erase::Remnant;
use crate::{Denied, IdempotencyKey};

fn map(put: &[(&'static str, &'static str)], add: &[(&'static str, i64)]) -> WriteOp {
    let put = put.iter();
    let add = add.iter();
    WriteOp::ChangeMap {
        put: put
            .map(|(field, value)| (Bytes::from(*field), Bytes::from(*value)))
            .collect(),
        add: add
            .map(|(field, delta)| (Bytes::from(*field), *delta))
            .collect(),
        remove: Vec::new(),
    }
}

/// Sends a write with an idempotency key.
fn attempt(cluster: &mut Cluster, id: u128, op: WriteOp) -> Result<Written, Denied> {
    cluster.now += 1_000;
    let write = Write {
        idempotency: Some(IdempotencyKey {
            id,
            expires: Wall(u64::MAX - 1),
        }),
        ..Write::new(Bytes::from("k"), op)
    };
    cluster.try_write(US, vec![write]).remove(0)
}

fn field(cluster: &mut Cluster, name: &'static str) -> (Option<Bytes>, Option<i128>) {
    let (keyspace, key, name) = (PARTITION.keyspace, Bytes::from("k"), Bytes::from(name));
    let (now, store) = (Wall(cluster.now), &cluster.region(US).store);
    let register = crate::state::element(keyspace, &key, Element::Field(name.clone()), now, store);
    let counter = crate::state::counter(keyspace, &key, Element::FieldCounter(name), store);
    (register.unwrap().map(|found| found.value), counter.unwrap())
}

#[test]
fn another_write_with_the_same_key_is_denied() {
    let mut cluster = Cluster::new(&[US], LWW);
    let first = attempt(&mut cluster, 1, WriteOp::Add(5));
    assert_eq!(first.unwrap().counter, Some(5));
    cluster.write(US, "k", WriteOp::Add(1));
    assert_eq!(attempt(&mut cluster, 1, WriteOp::Add(5)), first);
    for other in [6, 0, -5] {
        let denied = attempt(&mut cluster, 1, WriteOp::Add(other));
        assert_eq!(denied, Err(Denied::OtherWrite));
    }
    assert_eq!(cluster.counter(US, "k"), 6);

    let first = attempt(&mut cluster, 2, map(&[], &[("a", 1), ("b", 2)]));
    let retry = attempt(&mut cluster, 2, map(&[], &[("b", 2), ("a", 1)]));
    assert_eq!(retry, first);
    for other in [
        &[("a", 1)][..],
        &[("a", 2), ("b", 1)],
        &[("a", 1), ("b", 2), ("c", 0)],
        &[("ab", 1), ("", 2)],
        &[],
    ] {
        let denied = attempt(&mut cluster, 2, map(&[("r", "lost")], other));
        assert_eq!(denied, Err(Denied::OtherWrite), "{other:?}");
    }
    assert_eq!(field(&mut cluster, "a"), (None, Some(1)));
    assert_eq!(field(&mut cluster, "r"), (None, None));
}

/// Others may have changed the fields meanwhile.
#[test]
fn a_retry_changes_nothing() {
    let mut cluster = Cluster::new(&[US], LWW);
    let change = || WriteOp::ChangeMap {
        put: vec![(Bytes::from("r"), Bytes::from("one"))],
        add: vec![(Bytes::from("n"), 1)],
        remove: vec![Bytes::from("m")],
    };
    let first = attempt(&mut cluster, 1, change());
    attempt(&mut cluster, 2, map(&[("r", "two")], &[("m", 5)])).unwrap();
    assert_eq!(attempt(&mut cluster, 1, change()), first);
    assert_eq!(field(&mut cluster, "r"), (Some(Bytes::from("two")), None));
    assert_eq!(field(&mut cluster, "m"), (None, Some(5)));
    assert_eq!(field(&mut cluster, "n"), (None, Some(1)));
    for other in [map(&[("r", "one")], &[("n", 1)]), map(&[("r", "one")], &[])] {
        assert_eq!(attempt(&mut cluster, 1, other), Err(Denied::OtherWrite));
    }
}

/// A response that was stored before the cluster version was raised does not know what was written.
#[test]
fn retries_may_span_an_upgrade() {
    let mut cluster = Cluster::at_version(&[US], LWW, 1);
    let first = attempt(&mut cluster, 1, WriteOp::Add(5));
    assert_eq!(attempt(&mut cluster, 1, WriteOp::Add(6)), first);
    cluster.apply(US, &UPGRADE);
    assert_eq!(attempt(&mut cluster, 1, WriteOp::Add(5)), first);
    assert_eq!(cluster.counter(US, "k"), 5);
}

const WINDOW_S: u64 = 60;

/// Three regions that know each other.
fn three_regions() -> Cluster {
    let mut cluster = Cluster::new(&[US, EU, AP], LWW);
    cluster.run(1);
    cluster
}

impl Cluster {
    /// Sends a write to a region, with an idempotency key that is remembered for [`WINDOW_S`].
    fn send_once(&mut self, region: RegionId, id: u128, op: WriteOp) -> Result<Written, Denied> {
        self.now += 1_000;
        let write = Write {
            idempotency: Some(IdempotencyKey {
                id,
                expires: Wall(self.now + WINDOW_S * 1_000_000),
            }),
            ..Write::new(Bytes::from("k"), op)
        };
        self.try_write(region, vec![write]).remove(0)
    }

    /// Cuts all links while clients write, and for so many seconds afterwards.
    fn while_apart(&mut self, seconds: u64, write: impl FnOnce(&mut Self)) {
        let links = [(US, EU), (EU, US), (US, AP), (AP, US), (EU, AP), (AP, EU)];
        for (from, to) in links {
            self.cut(from, to);
        }

        write(self);
        self.run(seconds);

        for (from, to) in links {
            self.heal(from, to);
        }
        self.run(10);
        assert!(self.has_converged());
    }
}

fn record_of_idempotency_key(id: u128) -> RecordKey {
    record_key(
        "k",
        Element::IdempotencyKey(id.to_be_bytes().to_vec().into()),
    )
}

#[test]
fn another_region_answers_a_retry_until_the_key_is_forgotten() {
    let mut cluster = three_regions();
    let first = cluster.send_once(US, 1, WriteOp::Add(5));
    cluster.write(US, "k", WriteOp::Add(1));
    cluster.run(WINDOW_S - 2);

    let retry = cluster.send_once(EU, 1, WriteOp::Add(5));
    assert_eq!(retry, first);
    let other = cluster.send_once(EU, 1, WriteOp::Add(6));
    assert_eq!(other, Err(Denied::OtherWrite));

    cluster.run(60);
    for region in [US, EU, AP] {
        assert_eq!(cluster.record(region, &record_of_idempotency_key(1)), None);
    }
    let late = cluster.send_once(EU, 1, WriteOp::Add(5));
    assert_eq!(late.unwrap().counter, Some(11));
}

#[test]
fn retries_in_regions_that_are_apart_count_once_however_late_they_meet() {
    for (seconds, delta) in [(1, 5), (20 * WINDOW_S, 5), (1, i64::MIN)] {
        let mut cluster = three_regions();

        cluster.while_apart(seconds, |it| {
            for region in [AP, US, EU] {
                it.send_once(region, 1, WriteOp::Add(delta)).unwrap();
                it.send_once(region, 2, map(&[], &[("a", 1), ("b", 3)]))
                    .unwrap();
            }
        });

        assert_eq!(cluster.counter(US, "k"), delta.into(), "{seconds} s");
        assert_eq!(field(&mut cluster, "a").1, Some(1));
        assert_eq!(field(&mut cluster, "b").1, Some(3));
    }
}

#[test]
fn another_write_or_a_later_use_of_the_key_is_no_duplicate() {
    for (pause_s, delta, expected) in [(WINDOW_S - 1, 5, 5), (WINDOW_S + 1, 5, 10), (0, 6, 11)] {
        let mut cluster = three_regions();

        cluster.while_apart(1, |it| {
            it.send_once(US, 1, WriteOp::Add(5)).unwrap();
            it.run(pause_s);
            it.send_once(EU, 1, WriteOp::Add(delta)).unwrap();
        });

        assert_eq!(cluster.counter(US, "k"), expected, "{pause_s} s");
    }
}

#[test]
fn each_of_two_writes_with_one_key_gets_its_own_answer() {
    let mut cluster = three_regions();
    let mut later = None;
    cluster.while_apart(1, |it| {
        it.send_once(US, 1, WriteOp::Add(5)).unwrap();
        later = Some(it.send_once(EU, 1, WriteOp::Add(6)));
    });

    assert_eq!(Some(cluster.send_once(AP, 1, WriteOp::Add(6))), later);
    assert_eq!(cluster.counter(AP, "k"), 11);
}

#[test]
fn a_use_that_has_arrived_without_its_addition_does_not_count_yet() {
    let mut cluster = three_regions();

    cluster.while_apart(1, |it| {
        it.send_once(US, 1, WriteOp::Add(5)).unwrap();
        let key = record_of_idempotency_key(1);
        let repair = Command::Repair {
            records: vec![(key.clone(), it.record(US, &key))],
            sender: it.state(US).coverage.clone(),
            rules: LWW,
        };

        it.apply(EU, &repair);
        it.send_once(EU, 1, WriteOp::Add(5)).unwrap();
        it.apply(EU, &repair);
        assert_eq!(it.counter(EU, "k"), 5);
    });

    assert_eq!(cluster.counter(EU, "k"), 5);
}

#[test]
fn a_duplicate_that_was_reset_is_not_subtracted() {
    let mut cluster = three_regions();

    cluster.while_apart(1, |it| {
        it.send_once(US, 1, WriteOp::Add(5)).unwrap();
        it.send_once(EU, 1, WriteOp::Add(5)).unwrap();
        it.write(EU, "k", WriteOp::ResetCounter);
        it.write(EU, "k", WriteOp::Add(100));
    });

    assert_eq!(cluster.counter(US, "k"), 105);
}

#[test]
fn a_retry_after_the_upgrade_finds_the_response_from_before_it() {
    let mut cluster = Cluster::at_version(&[US, EU], LWW, 11);
    cluster.run(1);
    let first = cluster.send_once(US, 1, WriteOp::Add(5));
    assert_eq!(cluster.record(US, &record_of_idempotency_key(1)), None);

    cluster.apply(
        US,
        &Command::Raise {
            cluster_version: 12,
        },
    );

    assert_eq!(cluster.send_once(US, 1, WriteOp::Add(5)), first);
}

#[test]
fn an_erasure_removes_an_idempotency_key_before_its_time() {
    let mut cluster = three_regions();
    cluster.send_once(US, 1, WriteOp::Add(5)).unwrap();
    cluster.run(1);

    let record = record_of_idempotency_key(1);
    cluster.apply(EU, &Command::Erase(vec![Remnant::Record(record.clone())]));
    cluster.run(WINDOW_S / 2);

    for region in [US, EU, AP] {
        assert_eq!(cluster.record(region, &record), None);
    }
}
