//! The stored and sent forms of Redis keys. The rules are tested with the evaluator, and in the region simulator.

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::model::record::{Record, Siblings, Version, WriteKind, has_value, has_versions};
use crate::state::{ExpireIf, Intent, Keep, KeyChange, KeyTime, KeyUpdate, Life, Ttl};
use crate::{Dot, Provenance, Timestamp, TrimRange, Wall, WriteOp};

use super::deadlines::DeadlineChange;

#[track_caller]
fn check<T: Serialize + DeserializeOwned + PartialEq + std::fmt::Debug>(value: &T, bytes: &[u8]) {
    assert_eq!(postcard::to_vec(value).unwrap(), bytes);
    assert_eq!(&postcard::from_bytes::<T>(bytes).unwrap(), value);
}

fn version(kind: WriteKind, birth: Timestamp) -> Version {
    Version {
        timestamp: Timestamp::at(Wall(9)),
        dot: Dot::NONE,
        replaced: Timestamp::ZERO,
        expires: None,
        value: Some(Bytes::from_static(&[7])),
        birth,
        kind,
        condition: None,
        supersedes: false,
        provenance: None,
    }
}

#[test]
fn an_edit_keeps_its_form() {
    let edit = version(
        WriteKind::Edit(Timestamp::at(Wall(3))),
        Timestamp::at(Wall(5)),
    );
    let bytes = [13, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 7, 5, 0, 3, 0];
    check(&Record::Latest(edit), &bytes);
    assert_eq!(has_value(&bytes), Some(true));
}

#[test]
fn a_blind_addition_keeps_its_form() {
    let mut siblings = Siblings::default();
    siblings.add(version(WriteKind::Blind, Timestamp::ZERO));

    let bytes = [12, 1, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 7, 0, 1, 0, 1, 0];
    check(&Record::Siblings(siblings), &bytes);
    assert_eq!(has_versions(&bytes), Some(true));
}

#[test]
fn an_update_keeps_its_forms() {
    let earlier = (Timestamp::at(Wall(4)), Dot::NONE);
    let shown = Version {
        provenance: Some(Box::new(Provenance::Created(earlier))),
        ..version(WriteKind::Plain, Timestamp::ZERO)
    };
    let bytes = [14, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 7, 0, 4, 0, 0, 0, 0, 0];
    check(&Record::Latest(shown.clone()), &bytes);
    assert_eq!(has_value(&bytes), Some(true));

    let hidden_edit = Version {
        value: None,
        provenance: Some(Box::new(Provenance::Deleted(earlier, shown.value.clone()))),
        ..version(WriteKind::Edit(Timestamp::ZERO), Timestamp::at(Wall(5)))
    };
    let bytes = [
        14, 9, 0, 0, 0, 0, 0, 0, 0, 0, 1, 4, 0, 0, 0, 0, 1, 1, 7, 1, 5, 0, 0, 0,
    ];
    check(&Record::Latest(hidden_edit), &bytes);
    assert_eq!(has_value(&bytes), Some(false));

    let mut siblings = Siblings::default();
    siblings.add(shown);
    siblings.deleted.add(Dot {
        number: 2,
        ..Dot::NONE
    });
    let bytes = [
        15, 1, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 7, 0, 1, 0, 0, 0, 1, 0, 4, 0, 0, 0, 0, 1, 0, 0, 2,
    ];
    check(&Record::Siblings(siblings), &bytes);
    assert_eq!(has_versions(&bytes), Some(true));

    check(&TrimRange::Updates, &[7]);
}

#[test]
fn a_deadline_and_its_update_keep_their_forms() {
    let deadline = DeadlineChange {
        millis: Some(100),
        condition: ExpireIf::Longer,
    };
    check(&deadline, &[1, 100, 3]);

    let update = KeyUpdate {
        time: KeyTime::default(),
        keep: Keep::All,
        ttl: Ttl::Until(100),
        elements: KeyChange::default(),
        trimmed: Vec::new(),
        intent: Intent {
            is_set: true,
            expire_if: ExpireIf::Shorter,
            blind: 6,
            swept_until: Wall(8),
            dependent: 0,
        },
    };
    check(
        &WriteOp::DependentUpdate(Box::new(update.clone()), Life::default(), 3),
        &[
            16, 0, 0, 0, 3, 100, 0, 0, 0, 0, 0, 1, 4, 6, 8, 0, 0, 0, 0, 0, 3,
        ],
    );
    check(
        &WriteOp::CausalUpdate(Box::new(update), Life::default()),
        &[
            15, 0, 0, 0, 3, 100, 0, 0, 0, 0, 0, 1, 4, 6, 8, 0, 0, 0, 0, 0,
        ],
    );
}
