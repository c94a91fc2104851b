//! Counters that are set, as by a restore.

use super::*;

fn set(value: i64) -> WriteOp {
    WriteOp::SetCounter(Element::Counter, value)
}

#[test]
fn the_last_of_concurrent_bases_counts_with_all_unseen_additions() {
    use WriteOp::{Add, ResetCounter};

    let mut cluster = Cluster::new(&[US, EU], LWW);
    // In each row, neither region has seen what the other does, and eu is later.
    for (us, eu, expected) in [
        (vec![set(100), Add(1)], vec![set(100), Add(2)], 103),
        (vec![Add(10)], vec![Add(20)], 133),
        (vec![set(100), set(100)], vec![Add(5)], 105),
        (vec![set(70)], vec![ResetCounter, set(50)], 50),
        (vec![ResetCounter], vec![Add(1)], 1),
        (vec![set(7)], vec![set(7), ResetCounter], 7),
        (vec![set(i64::MAX), set(i64::MAX)], vec![], i64::MAX),
    ] {
        cluster.cut(US, EU);
        cluster.cut(EU, US);
        for (id, ops) in [(US, us), (EU, eu)] {
            cluster.run(1);
            for op in ops {
                cluster.write(id, "likes", op);
            }
        }

        cluster.release(US, EU);
        cluster.release(EU, US);
        cluster.run(10);
        assert!(cluster.has_converged());
        for id in [US, EU] {
            assert_eq!(cluster.counter(id, "likes"), i128::from(expected));
        }
    }
}

#[test]
fn a_base_keeps_its_stored_form_however_often_it_is_set() {
    let mut cluster = Cluster::new(&[US, EU], LWW);
    for value in 0..10 {
        cluster.write(US, "likes", set(value));
    }

    let record = cluster.record(US, &record_key("likes", Element::Counter));
    let stored = crate::model::codec::encode(1, &record.unwrap());
    // The format version, the variant, one sum, and its flag.
    assert!(matches!(stored[..], [1, 11, 1, .., 1]), "{stored:?}");
}
