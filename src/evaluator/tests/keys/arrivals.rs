//! `XREAD` of entries that arrive after others with greater ids.

use sterna_core::CLUSTER_VERSION_MIN;
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::nothing_lost::check;
use crate::region::{Region, Regions, pipeline, words};

/// In a, the entries arrive in the order 2, 4, 1, 3.
const CROSSED: &str = "a: XADD k 2 f a; a: XADD k 4 f a; b: XADD k 1 f b; b: XADD k 3 f b; sync";

/// Reads the stream `k` as clients do: after the id of the last entry that it has got.
pub(crate) struct Reader {
    last: String,
    pub(crate) ids: Vec<String>,
}

impl Reader {
    pub(crate) fn new() -> Self {
        Self {
            last: "0".to_owned(),
            ids: Vec::new(),
        }
    }

    /// Reads up to `count` entries, each with one field. Returns whether it has got any.
    pub(crate) fn read(&mut self, region: &mut Region, now: u64, count: usize) -> bool {
        let reply = region.run(now, &format!("XREAD COUNT {count} STREAMS k {}", self.last));

        let ids = Vec::from_iter(reply.split(' ').skip(1).step_by(3).map(str::to_owned));
        assert!(ids.len() <= count, "{reply}");
        let Some(last) = ids.last() else {
            return false;
        };

        self.last.clone_from(last);
        self.ids.extend(ids);
        true
    }
}

fn add(region: &mut Region, ids: impl Iterator<Item = usize>) {
    let commands = ids.map(|id| words(&format!("XADD k {id} f v")));
    region.finish(NOW, &pipeline(commands));
}

#[test]
fn a_reader_gets_what_has_arrived_since_its_last_entry() {
    check(&format!(
        "{CROSSED}; a: XREAD STREAMS k 4 → k 1-0 f b 3-0 f b; a: XREAD STREAMS k 3 → (nil); a: XREAD STREAMS k + → k 3-0 f b; \
         b: XREAD STREAMS k 3 → k 2-0 f a 4-0 f a; a: XADD k 5 f a; a: XREAD STREAMS k 1 → k 3-0 f b 5-0 f a; \
         a: XREAD COUNT 3 STREAMS k 0 → k 2-0 f a 4-0 f a 1-0 f b; all: XRANGE k - 2 → 1-0 f b 2-0 f a"
    ));
}

#[test]
fn a_reader_that_deletes_what_it_has_read_misses_nothing() {
    check(
        "a: XADD k 3 f a; a: XDEL k 3; b: XADD k 1 f b; b: XADD k 2 f b; sync; a: XREAD COUNT 1 STREAMS k 3 → k 1-0 f b; \
         a: XDEL k 1; a: XREAD STREAMS k 1 → k 2-0 f b; a: XDEL k 2; a: XREAD STREAMS k 2 → (nil)",
    );
}

#[test]
fn entries_that_share_an_id_hold_no_reader_up() {
    check(
        "a: XADD k 1 f a; a: XADD k 2 f a; b: XADD k 1 f b; sync; a: XREAD STREAMS k 1 → k 2-0 f a; a: XREAD STREAMS k 2 → (nil)",
    );
}

#[test]
fn a_stream_that_begins_again_inherits_no_order() {
    for end in ["a: DEL k", "a: EXPIRE k 5; sync; wait"] {
        check(&format!(
            "{CROSSED}; {end}; a: XADD k 1 f new; a: XADD k 2 f new; a: XREAD STREAMS k 1 → k 2-0 f new; a: XREAD STREAMS k 2 → (nil)"
        ));
    }
}

#[test]
fn nor_does_it_count_the_ids_of_the_old_one() {
    for end in ["a: DEL k; sync", "a: EXPIRE k 5; sync; wait"] {
        check(&format!(
            "a: XADD k 4 f old; {end}; b: XADD k 1 f b; sync; a: XADD k 2 f a; a: XADD k 5 f a; a: XREAD STREAMS k 1 → k 2-0 f a 5-0 f a"
        ));
    }
}

#[test]
fn concurrent_deletes_hide_no_late_entry() {
    check(
        "a: XADD k 100 f a; a: XDEL k 100; b: XADD k 90 f b; b: XADD k 95 f b; b: XDEL k 90; sync; \
         a: XREAD STREAMS k 100 → k 95-0 f b; a: XREAD STREAMS k 95 → (nil)",
    );
}

#[test]
fn an_entry_whose_id_the_stream_has_had_as_its_last_comes_after_the_late_ones() {
    check(
        "a: XADD k 1 f a; a: XSETID k 5; b: XADD k 2 f b; sync; b: XSETID k 2; b: XADD k 5 f b; sync; a: XREAD STREAMS k 2 → k 5-0 f b",
    );
}

#[test]
fn a_late_entry_in_the_middle_of_a_large_stream_is_read_alone() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    add(&mut regions.a, (2..=40_000).step_by(2));
    add(&mut regions.b, [20_001].into_iter());
    regions.exchange();

    for (read, expected) in [
        ("XREAD COUNT 1 STREAMS k 0", "k 2-0 f v"),
        ("XREAD COUNT 1 STREAMS k 20000", "k 20002-0 f v"),
        ("XREAD STREAMS k 39998", "k 40000-0 f v 20001-0 f v"),
        ("XREAD STREAMS k +", "k 20001-0 f v"),
    ] {
        let mut region = regions.a.copy();
        assert_eq!(region.run(NOW, read), expected);
        assert!(region.reads.get() < 1_000, "{read}: {:?}", region.reads);
    }
}

#[test]
fn a_long_backlog_is_read_once_also_after_a_growth() {
    for (sizes, count) in [(Sizes::DEFAULT, 1_000), (Sizes::TINY, 7)] {
        let mut regions = Regions::new(sizes);
        add(&mut regions.a, (2..=4_000).step_by(2));
        add(&mut regions.b, (1..=4_000).step_by(2));
        regions.exchange();

        for mut region in [regions.a.grown(), regions.a.replica(sizes), regions.a] {
            let mut reader = Reader::new();
            while reader.read(&mut region, NOW, count) {}

            let expected = (2..=4_000).step_by(2).chain((1..=4_000).step_by(2));
            assert_eq!(
                reader.ids,
                Vec::from_iter(expected.map(|it| format!("{it}-0")))
            );
        }
    }
}

#[test]
fn the_notes_go_with_their_entries() {
    for (count, removal) in [(4, "DEL k"), (4_000, "DEL k"), (4_000, "XTRIM k MAXLEN 0")] {
        let mut regions = Regions::new(Sizes::DEFAULT);
        add(&mut regions.a, (2..=count).step_by(2));
        add(&mut regions.b, (1..=count).step_by(2));
        regions.exchange();
        assert_eq!(regions.a.late_entries("k"), count / 2);

        regions.b.run(NOW, removal);
        regions.settle();
        assert_eq!(regions.a.late_entries("k"), 0, "{removal}");
        assert_eq!(regions.b.late_entries("k"), 0, "{removal}");
    }
}

#[test]
fn regions_that_trim_a_stream_in_turn_have_the_same_digest() {
    let mut regions = Regions::new(Sizes::DEFAULT);
    add(&mut regions.a, 1..=9);
    regions.exchange();

    for (is_in_a, trim) in [(true, "MINID 3"), (false, "MINID 5"), (true, "MINID 7")] {
        let region = if is_in_a {
            &mut regions.a
        } else {
            &mut regions.b
        };
        assert_eq!(region.run(NOW, &format!("XTRIM k {trim}")), "2");
        regions.settle();
    }
}

#[test]
fn before_the_upgrade_a_reader_goes_by_ids() {
    let mut regions = Regions::with_version(CLUSTER_VERSION_MIN);
    add(&mut regions.a, [2].into_iter());
    add(&mut regions.b, [1].into_iter());
    regions.exchange();

    assert_eq!(regions.a.run(NOW, "XREAD STREAMS k 2"), "(nil)");
}
