//! Writes with idempotency keys.

use super::*;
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
