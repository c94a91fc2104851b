//! Times to live after all clocks were an hour ahead. Timestamps, and the time of the last collection, stay ahead for that hour.

use super::*;
use crate::{Condition, Denied, IdempotencyKey};

const SECOND: u64 = 1_000_000;

/// A single region that has written and collected garbage with the wrong time. Its clock is right again.
fn after_clock_error(rules: Rules) -> Cluster {
    let mut cluster = Cluster::new(&[US], rules);
    cluster.region(US).skew = 3_600_000_000;
    cluster.write(US, "other", put("v"));
    cluster.write(US, "other", DELETE);
    cluster.run(2);
    cluster.region(US).skew = 0;
    assert!(cluster.state(US).coverage.collected_at.micros > cluster.now + 3_000 * SECOND);
    cluster
}

/// A write whose value expires in 30 seconds.
fn expiring(cluster: &Cluster, key: &'static str, op: WriteOp) -> Write {
    Write {
        expires: Some(Wall(cluster.now + 30 * SECOND)),
        ..Write::new(Bytes::from(key), op)
    }
}

fn take_lock(cluster: &mut Cluster, holder: &'static str) -> Result<Written, Denied> {
    let write = Write {
        condition: Some(Condition::Absent),
        ..expiring(cluster, "lock", put(holder))
    };
    cluster.try_write(US, vec![write]).remove(0)
}

#[test]
fn a_lock_has_one_holder_until_its_time_to_live_ends() {
    for rules in [LWW, SIBLINGS] {
        let mut cluster = after_clock_error(rules);
        take_lock(&mut cluster, "ada").unwrap();
        for seconds in [0, 1, 28] {
            cluster.run(seconds);
            let second = take_lock(&mut cluster, "bo");
            assert!(matches!(second, Err(Denied::Condition(Some(_)))));
            assert_eq!(cluster.values(US, "lock"), ["ada"]);
        }
        cluster.run(2);
        assert!(cluster.values(US, "lock").is_empty());
        take_lock(&mut cluster, "bo").unwrap();
        assert_eq!(cluster.values(US, "lock"), ["bo"]);
    }
}

#[test]
fn new_values_and_members_are_collected_only_after_their_time_to_live() {
    for rules in [LWW, SIBLINGS] {
        let mut cluster = after_clock_error(rules);
        let add = add_members(vec![Bytes::from("m")]);
        let writes = [put("v"), add].map(|op| expiring(&cluster, "k", op));
        cluster.write_all(US, writes.into());
        let keys = [Element::Value, Element::Member(Bytes::from("m"))]
            .map(|element| record_key("k", element));
        let records = |cluster: &mut Cluster| keys.clone().map(|key| cluster.record(US, &key));
        let written = records(&mut cluster);
        cluster.run(29);
        assert_eq!(records(&mut cluster), written);
        cluster.now += 3_600 * SECOND;
        cluster.run(10);
        assert_eq!(records(&mut cluster), [None, None]);
    }
}

#[test]
fn an_idempotency_key_is_remembered() {
    let mut cluster = after_clock_error(LWW);
    let write = Write {
        idempotency: Some(IdempotencyKey {
            id: 1,
            expires: Wall(cluster.now + 30 * SECOND),
        }),
        ..Write::new(Bytes::from("k"), WriteOp::Add(1))
    };
    for _ in 0..2 {
        cluster.write_all(US, vec![write.clone()]);
        cluster.run(10);
    }
    assert_eq!(cluster.counter(US, "k"), 1);
}
