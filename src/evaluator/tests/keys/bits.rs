//! Bits that several regions set.

use sterna_core::state::{ElementValue, KeyTime, KeyView};
use sterna_core::{
    BitMask, CLUSTER_VERSION, CLUSTER_VERSION_MIN, Element, RecordKey, VisibleValue,
};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::nothing_lost::check;
use crate::region::{PARTITION, Region, Regions, pipeline, words};

fn set_bits(region: &mut Region, offsets: impl Iterator<Item = usize>) {
    let commands = offsets.map(|it| words(&format!("SETBIT k {it} 1")));
    region.finish(NOW, &pipeline(commands));
}

#[test]
fn the_bits_of_all_regions_stay() {
    for (version, count, expected) in [
        (CLUSTER_VERSION, 400, "400"),
        (CLUSTER_VERSION, 40_000, "40000"),
        (CLUSTER_VERSION_MIN, 400, "200"),
    ] {
        let mut regions = Regions::with_version(version);
        set_bits(&mut regions.a, (0..count).step_by(2));
        set_bits(&mut regions.b, (1..count).step_by(2));
        regions.exchange();

        let Regions { a, b, .. } = regions;
        for mut region in [b.copy(), b.restored(NOW), a, b] {
            assert_eq!(region.run(NOW, "BITCOUNT k"), expected);
        }
    }
}

#[test]
fn a_delete_or_a_cleared_bit_holds_beside_a_new_bit() {
    let before = "b: SETBIT k 1 1; b: SETBIT k 2 1; sync";

    check(&format!(
        "{before}; a: DEL k; b: SETBIT k 7 1; sync; all: BITCOUNT k → 1; all: GETBIT k 7 → 1"
    ));
    check(&format!(
        "{before}; a: SETBIT k 2 0; b: SETBIT k 7 1; sync; all: GET k → A; b: SETBIT k 2 1 → 0; sync; all: GET k → a"
    ));
}

#[test]
fn a_delete_holds_up_to_its_limit_and_no_new_bit_is_lost_beyond_it() {
    for (new, expected) in [(BitMask::LATEST_MIN, 0), (2 * BitMask::LATEST_MIN, 1_500)] {
        let mut regions = Regions::new(Sizes::DEFAULT);
        set_bits(&mut regions.b, 0..1_500);
        regions.exchange();

        regions.a.run(NOW, "DEL k");
        set_bits(&mut regions.b, 1_500..1_500 + new);
        regions.exchange();

        let count = regions.a.run(NOW, "BITCOUNT k");
        assert_eq!(count, (new + expected).to_string());
    }
}

#[test]
fn a_string_with_bits_is_a_string_like_any_other() {
    check("a: SET k 1; a: SETBIT k 6 1; sync; all: GET k → 3; b: INCR k → 4; sync; all: GET k → 4");
    check("a: SET k 1; a: SETBIT k 6 1; a: INCRBYFLOAT k 0.5 → 3.5; sync; all: GET k → 3.5");
    check("a: INCR k; a: SETBIT k 6 1; a: INCR k → 4; sync; all: GET k → 4");
    check("a: SETBIT k 1 1; b: SETBIT k 7 1; sync; b: APPEND k x; sync; all: GET k → Ax");
    check("a: SETBIT k 1 1; a: COPY k m; a: SET k x; sync; all: MGET k m → x @");
    check("a: SETBIT k 2 1; b: INCR k; sync; all: GET k → 1; a: INCR k → 2");
}

#[test]
fn bits_expire_with_their_key() {
    check(
        "a: SETBIT k 1 1; a: EXPIRE k 5; sync; b: SETBIT k 2 1; wait; sync; all: EXISTS k → 0; \
         b: SETBIT k 7 1; sync; all: BITCOUNT k → 1; all: TTL k → -1",
    );
}

#[test]
fn a_bit_in_a_large_value_is_logged_alone() {
    for (version, fits) in [(CLUSTER_VERSION, true), (CLUSTER_VERSION_MIN, false)] {
        let mut region = Regions::with_version(version).a;
        region.run(NOW, &format!("SET k {}", "x".repeat(1 << 20)));

        let written = region.machine.written_bytes();
        region.run(NOW, "SETBIT k 4000000 1");
        assert_eq!(region.machine.written_bytes() - written < 200, fits);
    }
}

/// The reader of the feed gets the whole string, so a page must count that, and not the small mask.
#[test]
fn the_feed_counts_a_sparse_bitmap_with_its_length() {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    region.run(NOW, "SETBIT k 4000000 1");

    let counter = RecordKey::new("k".into(), Element::Counter);
    let view = KeyView::open(
        PARTITION.records(),
        &counter.key,
        KeyTime::default(),
        &region.records(),
    );
    let found = view.unwrap().element(counter.element, &region.records());
    let Some(ElementValue::Added(added)) = found.unwrap().value else {
        panic!("no mask");
    };

    assert!(VisibleValue::object(None, Some(added), None).size() > 500_000);
}
