//! Trims that select elements by their values. They must have the effect of a removal by name.

use fastrand::Rng;
use sterna_core::evaluation::CommandBatch;
use sterna_core::{Element, Eviction, RecordKey};
use sterna_evaluator::Sizes;

use crate::large::{NOW, fill};
use crate::random::with_seeds;
use crate::region::{Region, Regions, SIZED, batch, pipeline, shown, transaction, words};

/// A transaction of commands, between which `;` stands.
fn exec(commands: &str) -> CommandBatch {
    transaction(Vec::new(), commands.split(';').map(words).collect())
}

/// The replies to a command batch, and whether a single round has written all of it.
fn replies_and_atomicity(region: &mut Region, batch: &CommandBatch) -> (String, bool) {
    let before = region.rounds;
    let replies = shown("", &region.finish(NOW, batch));
    (replies, region.rounds == before + 1)
}

/// A region with the sorted set `z`, whose members have 1 KiB.
fn wide_members(count: usize) -> Region {
    let mut region = Region::new("us-east", Sizes::DEFAULT);
    fill(
        &mut region,
        "ZADD z",
        &format!("# #{}", "x".repeat(1_019)),
        count,
    );
    region
}

#[test]
fn a_transaction_or_script_removes_14_000_wide_members_at_once() {
    let script =
        "return{redis.call('zadd','z',1e6,'new'),redis.call('zremrangebyscore','z',0,1e5)}";
    for whole in [
        exec("ZADD z 1e6 new;ZREMRANGEBYSCORE z 0 1e5"),
        batch(0, &format!("EVAL {script} 0")),
    ] {
        let mut region = wide_members(14_000);
        assert_eq!(
            replies_and_atomicity(&mut region, &whole),
            ("1 14000".to_owned(), true)
        );
        assert_eq!(region.copy().run(NOW, "ZRANGE z 0 -1"), "new");
    }
}

#[test]
fn a_larger_transaction_is_one_record() {
    let mut region = wide_members(22_000);
    let whole = exec("ZREMRANGEBYRANK z 0 16999;ZADD z 5 new");
    assert_eq!(
        replies_and_atomicity(&mut region, &whole),
        ("17000 1".to_owned(), true)
    );
    assert_eq!(region.copy().run(NOW, "ZCARD z"), "5001");
}

#[test]
fn no_kind_of_removal_is_too_large_for_a_transaction() {
    for (removal, read, left) in [
        ("ZREMRANGEBYLEX z (m0 (m99", "ZRANGE z 0 -1", "m0 m99"),
        ("LREM l -99 same", "LLEN l", "101"),
        ("LTRIM l 0 1", "LRANGE l 0 -1", "same 0"),
        ("XTRIM x MAXLEN 1", "XLEN x", "1"),
        (
            "XGROUP DELCONSUMER x g ada",
            "XPENDING x g",
            "1 100-0 100-0 adam 1",
        ),
        ("XGROUP DESTROY x g", "XINFO GROUPS x", "(empty array)"),
    ] {
        let mut region = Region::new("us-east", Sizes::DEFAULT);
        fill(&mut region, "ZADD z", "0 m#", 100);
        fill(&mut region, "RPUSH l", "same #", 100);
        region.run(NOW, "XGROUP CREATE x g 0 MKSTREAM");
        region.finish(
            NOW,
            &pipeline((1..=100).map(|id| words(&format!("XADD x {id} f v")))),
        );
        region.run(NOW, "XREADGROUP GROUP g ada COUNT 99 STREAMS x >");
        region.run(NOW, "XREADGROUP GROUP g adam STREAMS x >");

        region.effects_bytes_max = 1_000;
        assert!(
            replies_and_atomicity(&mut region, &exec(removal)).1,
            "{removal}"
        );
        assert_eq!(region.copy().run(NOW, read), left, "{removal}");
    }
}

#[test]
fn a_large_removal_is_one_record_and_spares_concurrent_writes() {
    let mut regions = Regions::of(SIZED, Sizes::DEFAULT);
    fill(&mut regions.a, "ZADD z", "# m#", 12_000);
    regions.a.run(NOW, "EXPIRE z 100");
    regions.exchange();

    let Regions { a, b, .. } = &mut regions;
    assert_eq!(a.run(NOW, "ZREMRANGEBYSCORE z 2 (11999"), "11997");
    assert_eq!(a.last_change().records.len(), 1);
    b.finish(NOW, &exec("ZREM z m1;ZINCRBY z 2 m50;ZADD z 7 m60 8 new"));
    a.merge(b);
    b.merge(a);

    let read = "ZRANGE z 0 -1 WITHSCORES";
    let left = "m0 0 m50 2 m60 7 new 8 m11999 11999";
    for region in [a, b] {
        assert_eq!(region.run(NOW, read), left);
        assert_eq!(region.replica(Sizes::DEFAULT).run(NOW, read), left);

        region.sweep_cleared();
        assert_eq!(region.audited_size().records, 5);
        assert_eq!(region.restored(NOW).run(NOW, read), left);
        assert_eq!(region.copy().run(NOW + 100_000_000, "ZCARD z"), "0");
    }
    regions.exchange();
}

#[test]
fn a_trim_spares_the_rest_of_a_change_that_has_arrived_in_part() {
    let Regions { mut a, mut b, .. } = Regions::new(Sizes::EAGER_TRIMS);
    a.run(NOW, "ZADD z 1 own 9 last");
    b.run(NOW, "ZADD z 2 seen 3 unseen");
    a.repair_record(
        &b,
        RecordKey::new("z".into(), Element::Score("seen".into())),
    );
    a.restart();

    assert_eq!(a.run(NOW, "ZREMRANGEBYSCORE z 0 5"), "2");
    a.merge(&b);
    b.merge(&a);
    for region in [a, b] {
        assert_eq!(region.copy().run(NOW, "ZRANGE z 0 -1"), "unseen last");
    }
}

#[test]
fn members_are_removed_by_name_if_a_trim_would_have_to_spare_too_many() {
    let mut region = Region::new("us-east", Sizes::EAGER_TRIMS);
    fill(&mut region, "ZADD z", "0 m#", 1_000);
    region.finish(
        NOW,
        &pipeline((3..1_000).map(|n| words(&format!("ZINCRBY z 5 m{n}")))),
    );

    assert_eq!(region.run(NOW, "ZREMRANGEBYSCORE z 0 0"), "3");
    assert_eq!(region.last_change().records.len(), 3);
    assert_eq!(region.copy().run(NOW, "ZCOUNT z 5 5"), "997");
}

#[test]
fn a_cache_with_several_regions_removes_by_name_if_it_can() {
    for (eviction, records) in [(Eviction::Never, 1), (Eviction::AllKeys, 9)] {
        let mut region = Region::new("us-east", Sizes::TINY);
        fill(&mut region, "ZADD z", "# m#", 10);

        region.eviction = eviction;
        region.finish(NOW, &exec("ZREMRANGEBYRANK z 1 -1"));
        assert_eq!(region.last_change().records.len(), records);
    }
}

#[test]
fn trims_have_the_effect_of_removals_by_name() {
    with_seeds(|seed| {
        println!("seed {seed}");
        for (forms, reads) in FAMILIES {
            let by_name = history(seed, Sizes::DEFAULT, forms, reads);
            let by_trims = history(seed, Sizes::EAGER_TRIMS, forms, reads);
            for (step, (found, expected)) in by_trims.iter().zip(&by_name).enumerate() {
                assert_eq!(found, expected, "step {step}");
            }
        }
    });
}

/// Commands, and those that read their results. `S` is a score, `M` a member, `N` a small number, and `C` one of two names.
const FAMILIES: [(&str, &str); 3] = [
    (
        "ZADD k S M S M S M;ZADD k S M S M;ZINCRBY k S M;ZREM k M;ZREMRANGEBYSCORE k S S;ZREMRANGEBYRANK k N N",
        "ZRANGE k 0 -1 WITHSCORES",
    ),
    (
        "RPUSH k C C N;LSET k N C;LSET k N C;LREM k N C;LPOP k",
        "LRANGE k 0 -1",
    ),
    (
        "XADD k * f v;XGROUP CREATE k C 0;XREADGROUP GROUP C C COUNT 3 STREAMS k >;XREADGROUP GROUP C C STREAMS k >;\
        XAUTOCLAIM k C C 0 0 COUNT 2;XGROUP DELCONSUMER k C C;XGROUP DESTROY k c",
        "XINFO GROUPS k;XPENDING k c - + 99;XPENDING k cc - + 99",
    ),
];

/// All that the clients of two regions see in a random history.
fn history(seed: u64, sizes: Sizes, forms: &str, reads: &str) -> Vec<String> {
    let mut rng = Rng::with_seed(seed);
    let mut regions = Regions::new(sizes);
    let mut seen = Vec::new();
    for _ in 0..50 {
        regions.now += 1_000;
        let Regions { a, b, now } = &mut regions;
        let (region, other) = if rng.bool() { (a, &*b) } else { (b, &*a) };
        match rng.u8(..12) {
            0..3 => region.merge(other),
            3 => region.sweep_cleared(),
            4 => region.restart(),
            5 => region.lag(),
            _ => {}
        }

        let commands: Vec<String> = (0..rng.u8(1..4)).map(|_| draw(forms, &mut rng)).collect();
        let commands = commands.join(";");
        let replies = shown("", &region.finish(*now, &exec(&commands)));
        let stored = shown("", &region.copy().finish(*now, &exec(reads)));
        seen.push(format!("{commands}: {replies}, leaves {stored}").replace('_', ""));
    }
    seen
}

fn draw(forms: &str, rng: &mut Rng) -> String {
    let forms: Vec<&str> = forms.split(';').collect();
    let form = rng.choice(forms).unwrap();
    let fill = |word| match word {
        "S" => rng
            .choice(["-inf", "-2", "-0", "0", "0.5", "1", "1", "3", "inf"])
            .unwrap()
            .to_owned(),
        "M" if rng.u8(..10) == 0 => format!("m{}{}long", rng.u8(..3), "_".repeat(9_000)),
        "M" => format!("m{}", rng.u8(..12)),
        "N" => rng.i8(-3..4).to_string(),
        "C" => "c".repeat(rng.usize(1..3)),
        word => word.to_owned(),
    };
    form.split(' ').map(fill).collect::<Vec<_>>().join(" ")
}
