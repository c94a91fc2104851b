//! Histories in which earlier rules lost or revived data, and fixed seeds.

use sterna_core::RegionId;
use sterna_core::node::{Query, QueryAnswer, answer};
use sterna_core::replicate::{StreamQuery, StreamRead};
use sterna_core::state::{ChangesQuery, PageQuery};

use super::view::words;
use super::*;

const REGIONS: [&str; 3] = ["us", "eu", "ap"];

fn id(name: &str) -> RegionId {
    let index = REGIONS.iter().position(|known| *known == name).unwrap();
    RegionId(u32::try_from(index).unwrap() + 1)
}

/// Runs events, between which `;` stands, and returns what is left of the key `k`, without the time of its expiry.
///
/// `us: A, B` is a transaction in a region; after `slow us`, it is applied 20 seconds later.
/// `sync` lets a second pass and delivers everything, `wait` only lets milliseconds pass.
/// `allkeys` and `volatile` make the keyspace a cache; after `choose`, the next `sweep` of that region evicts.
/// Until `raise`, a region of an old cluster version only applies its own transactions, as entries of that version.
fn run(cluster_version: u16, events: &str) -> SimResult<String> {
    let settings = Settings::default();
    let mut network = Network::new(Rng::with_seed(1), PARTITION, 3, settings, Output::Events)?;
    network.is_lossy = false;
    let mut regions = Regions::new(network, cluster_version)?;
    regions.exchange(false)?;
    for event in events.split("; ") {
        if let Some((name, commands)) = event.split_once(": ") {
            let commands = commands.split(", ").map(words).collect();
            regions.wait(1_000)?;
            let slow = name.strip_prefix("slow ");
            regions.evaluate(id(slow.unwrap_or(name)), commands, Kind::Transaction, 0)?;
            match slow {
                Some(name) => {
                    (0..20).try_for_each(|_| regions.exchange_without(Some(id(name)), true))?;
                }
                None => regions.commit_all(id(name))?,
            }
            continue;
        }
        match event.split(' ').collect::<Vec<_>>()[..] {
            ["wait", millis] => regions.wait(millis.parse::<u64>().unwrap() * 1_000)?,
            ["sync"] => regions.exchange(false)?,
            ["sync", count] => {
                (0..count.parse().unwrap()).try_for_each(|_: u8| regions.exchange(false))?;
            }
            ["skew", name, micros] => {
                regions.network.region(id(name))?.skew = micros.parse().unwrap();
            }
            ["allkeys"] => regions.evict_by(Eviction::AllKeys),
            ["whole_sets"] => regions.whole_sets = true,
            ["volatile"] => regions.evict_by(Eviction::Volatile),
            ["choose", name] => regions.choose_victims(id(name))?,
            ["raise", name] => regions.raise(id(name), CLUSTER_VERSION)?,
            // Its last change has few records.
            ["small", name] => {
                let region = regions.network.region(id(name))?;
                let state = region.machine.state();
                let origin = state.origin.unwrap();
                let query = StreamQuery::Changes(ChangesQuery {
                    page: PageQuery {
                        origin,
                        after: state.coverage.applied.get(origin) - 1,
                        bytes_max: usize::MAX,
                    },
                    skipped_keys: 0,
                    entry_bytes_max: usize::MAX,
                });
                let found = answer(PARTITION, 1, Query::Stream(query), &region.store);
                let QueryAnswer::Stream(StreamRead::Changes(page, None)) = found else {
                    panic!("{found:?}");
                };
                assert!(page.records.len() < 10, "{}", page.records.len());
            }
            ["sweep", name] => {
                regions.evaluate(id(name), Vec::new(), Kind::Pipeline, 0)?;
                regions.commit_all(id(name))?;
            }
            ["cut", a, b] => regions
                .network
                .cuts
                .extend([(id(a), id(b)), (id(b), id(a))]),
            ["link", a, b] => {
                let ends = [id(a), id(b)];
                let cuts = &mut regions.network.cuts;
                cuts.retain(|(from, to)| !ends.contains(from) || !ends.contains(to));
            }
            ["backup", name] => (0..50).try_for_each(|_| regions.read_feed(id(name)))?,
            _ => panic!("{event}"),
        }
    }
    let view = regions.judge()?.swap_remove(0).to_string();
    let expiring = view.split_once(" until");
    Ok(expiring.map_or(view.clone(), |(elements, _)| format!("{elements}, expires")))
}

#[track_caller]
fn check(events: &str, expected: &str) {
    assert_eq!(run(CLUSTER_VERSION, events).as_deref(), Ok(expected));
}

#[track_caller]
fn check_seeds(seeds: &[u64]) {
    for &seed in seeds {
        assert_eq!(run_seed(seed, Output::Nothing), Ok(()), "seed {seed}");
    }
}

/// Before `sterna upgrade finish`.
#[track_caller]
fn check_previous_version(events: &str, expected: &str) {
    assert_eq!(run(CLUSTER_VERSION_MIN, events).as_deref(), Ok(expected));
}

#[track_caller]
fn check_at_all_versions(events: &str, expected: &str) {
    check_previous_version(events, expected);
    check(events, expected);
}

/// The logs begin with the entries of an earlier release.
#[track_caller]
fn check_migration(events: &str, expected: &str) {
    for old in OLD_VERSIONS {
        assert_eq!(run(old, events).as_deref(), Ok(expected), "version {old}");
    }
}

#[test]
fn an_invalidation_ends_a_value_that_it_has_not_seen() {
    check("eu: SET k old; wait 5; us: DEL k", "none");
    check(
        "allkeys; whole_sets; eu: SADD k old; wait 5; us: DEL k",
        "none",
    );
    check("eu: SET k old; wait 5; us: UNLINK k", "none");
    check("allkeys; eu: SET k old; wait 5; us: FLUSHALL", "none");
}

#[test]
fn of_two_refills_one_stays() {
    check(
        "allkeys; us: DEL k, RPUSH k a b c; eu: DEL k, RPUSH k x y z",
        "list x y z",
    );
}

#[test]
fn a_cache_leaves_no_part_of_a_key() {
    for events in [
        "us: SET k 5000; sync; us: DEL k; eu: INCR k",
        "whole_sets; us: SADD k a b; sync; us: DEL k; eu: SADD k c",
        "us: HSET k f x g y; sync; choose us; sweep us; wait 5; eu: HSET k h z, EXPIRE k 900",
    ] {
        check(&format!("allkeys; {events}"), "none");
    }
}

#[test]
fn a_new_key_inherits_nothing_of_an_expired_one() {
    check(
        "us: HSET k user ada, EXPIRE k 10; sync; wait 8900; us: HSET k admin yes; wait 200; eu: HSET k user bob, EXPIRE k 60",
        "hash user bob, expires",
    );
    check(
        "us: INCRBY k 4, EXPIRE k 10; sync; wait 8900; us: INCRBY k 16; wait 200; eu: INCR k, EXPIRE k 60",
        "string 1, expires",
    );
}

/// Both keys arrive in one page, and the first of them has the first deadline.
#[test]
fn nor_does_the_second_of_two_new_keys() {
    check(
        "cut us eu; cut us ap; cut eu ap; us: HSET m f a, EXPIRE m 1, HSET k admin yes, EXPIRE k 2; wait 5000; \
         eu: HSET m f b, EXPIRE m 900; eu: HSET k user bob, EXPIRE k 900; sync 5; link us eu; sync 5",
        "hash user bob, expires",
    );
}

#[test]
fn of_two_refills_at_the_same_time_one_stays() {
    check(
        "allkeys; skew eu -1000; us: DEL k, RPUSH k a b; eu: DEL k, RPUSH k x y",
        "list a b",
    );
}

const ALL_CUT: &str = "cut us eu; cut us ap; cut eu ap";
const ALL_RISE: &str = "raise us; raise eu; raise ap";

#[test]
fn a_late_invalidation_ends_only_the_earlier_part_of_a_sum() {
    check(
        &format!(
            "allkeys; {ALL_CUT}; us: INCRBY k 4; ap: DEL k; eu: INCR k; link us eu; sync 5; us: INCRBY k 16"
        ),
        "string 17",
    );
}

#[test]
fn a_later_value_cancels_a_time_to_live_unless_it_is_hidden() {
    check(
        "us: SET k a; sync; us: EXPIRE k 900; eu: SET k b",
        "string b",
    );
    check(
        "allkeys; whole_sets; us: SADD k a, EXPIRE k 900; ap: SET k v; eu: DEL k, SADD k b",
        "set b, expires",
    );
}

#[test]
fn a_cache_keeps_or_ends_a_hidden_type_as_a_whole() {
    check(
        &format!(
            "allkeys; {ALL_CUT}; us: HSET k f x; ap: DEL k; eu: SADD k a b; link us eu; sync 5; cut us eu; link eu ap; sync 5; \
             us: HSET k g y; eu: SADD k c"
        ),
        "set a b c",
    );
    check(
        "allkeys; whole_sets; cut us eu; cut us ap; us: HSET k f x; eu: SADD k a b; sync; cut eu ap; link us eu; sync 5; us: HDEL k f; ap: SADD k c",
        "none",
    );
}

#[test]
fn an_eviction_spares_a_new_key() {
    check(
        "volatile; us: SET k old EX 900; sync; choose us; eu: SET k mine; wait 5; sweep us",
        "string mine",
    );
    check(
        "allkeys; us: SET k old PX 1; sync; choose us; us: SET k mine NX EX 60; sweep us",
        "string mine, expires",
    );
}

#[test]
fn a_write_after_an_expiry_is_stored() {
    for (idle, write, left) in [
        ("LTRIM k 0 9", "RPUSH k b", "list b"),
        ("ZADD k XX 1 x", "ZADD k 4 y", "zset y 4"),
        ("ZUNIONSTORE k 1 m", "SADD k y", "set y"),
        ("RPUSH k c, LPOP k", "RPUSH k b", "list b"),
    ] {
        let events = format!("us: RPUSH k a, PEXPIRE k 100; wait 200; us: {idle}; us: {write}");
        check_at_all_versions(&events, left);
    }
}

#[test]
fn a_write_beside_the_sweep_stays() {
    check(
        "us: SET k 4 PX 1; sync; wait 1800000; sync 3; sweep us; sync 5; us: INCR k",
        "string 1",
    );
}

#[test]
fn an_expired_value_does_not_return() {
    check_at_all_versions(
        "us: SET k 4 PX 8000, SET m 1; us: DEL m; sync 5; cut us ap; sync 5; us: INCR k; sync 5",
        "string 1",
    );
}

#[test]
fn an_old_expiry_ends_no_new_key() {
    check(
        "us: SADD k a; sync; us: PEXPIRE k 500; wait 1500; eu: DEL k; eu: SADD k b",
        "set b",
    );
}

#[test]
fn a_leader_forgets_the_deadline_of_a_key_that_was_deleted_and_swept() {
    check(
        "us: SADD k a, EXPIRE k 900; sync; eu: SCARD k; us: DEL k; sync 20; us: SADD k b; sync",
        "set b",
    );
}

#[test]
fn a_time_to_live_is_not_lost() {
    check(
        "us: INCR k, EXPIRE k 900; sync; us: INCRBY k 4; eu: DEL k",
        "string 4, expires",
    );
}

#[test]
fn a_hidden_type_does_not_hide_a_later_write() {
    check_at_all_versions(
        "us: HSET k f x; eu: SADD k y; sync; us: HDEL k f; us: RPUSH k v",
        "list v",
    );
}

#[test]
fn a_position_is_used_once() {
    check_at_all_versions(
        "us: RPUSH k old; sync; us: LPOP k; us: RPUSH k new; eu: LSET k 0 x",
        "list x new",
    );
}

#[test]
fn a_backup_has_the_expiry_of_a_string_that_hides_a_hash() {
    check_at_all_versions("eu: HSET k f x; us: SET k v EX 900", "string v, expires");
}

#[test]
fn a_backup_drops_a_set_that_a_large_hash_hides() {
    let fields: String = ('a'..='t').map(|name| format!(" f{name} x")).collect();
    check_at_all_versions(
        &format!("us: SADD k y; backup us; eu: HSET k{fields}"),
        &format!("hash{fields}"),
    );
}

#[test]
fn a_backup_has_a_key_that_expires_after_the_year_9999() {
    let settings = Settings::default();
    let network = Network::new(Rng::with_seed(1), PARTITION, 1, settings, Output::Nothing);
    let mut regions = Regions::new(network.unwrap(), CLUSTER_VERSION).unwrap();
    let commands = vec![words("SET k v"), words("EXPIRE k 9999999999999")];
    regions
        .evaluate(id("us"), commands, Kind::Pipeline, 0)
        .unwrap();
    regions.commit_all(id("us")).unwrap();
    assert_eq!(regions.check_full_backup(id("us")), Ok(()));
}

#[test]
fn a_backup_gets_the_elements_that_a_late_renewal_brings_back() {
    let members: String = ('a'..='t').map(|name| format!(" v{name}")).collect();
    check(
        &format!(
            "us: SADD k x, EXPIRE k 10; sync; cut us eu; cut us ap; cut eu ap; us: SADD k{members}; ap: PERSIST k; wait 11000; \
             us: SET m 1; backup us"
        ),
        &format!("set{members} x"),
    );
}

#[test]
fn a_time_to_live_runs_after_a_clock_error() {
    let (us, settings) = (id("us"), Settings::default());
    let network = Network::new(Rng::with_seed(1), PARTITION, 1, settings, Output::Nothing);
    let mut regions = Regions::new(network.unwrap(), CLUSTER_VERSION).unwrap();
    regions.single = None;
    let mut holder = |(skew, micros), command| {
        regions.network.region(us).unwrap().skew = skew;
        regions.wait(micros).unwrap();
        regions
            .evaluate(us, vec![words(command)], Kind::Pipeline, 0)
            .unwrap();
        regions.commit_all(us).unwrap();
        let elements = regions.stored(us).unwrap().swap_remove(0).parts;
        elements
            .into_iter()
            .map(|(_, value)| value)
            .collect::<String>()
    };
    assert_eq!(holder((0, 0), "SET k old PX 60000"), "old");
    assert_eq!(holder((3_600_000_000, 0), "SET m x"), "");
    assert_eq!(holder((0, 1_000_000), "SET k first NX PX 30000"), "first");
    assert_eq!(holder((0, 29_000_000), "SET k second NX PX 30000"), "first");
    assert_eq!(holder((0, 1_000_000), "SET k third NX PX 30000"), "third");
}

#[test]
fn the_sweep_of_an_old_deadline_spares_a_new_key() {
    check_migration(
        &format!(
            "us: SADD k a, PEXPIRE k 100; {ALL_RISE}; wait 200; us: SADD k b; sync 50; sweep eu; sync"
        ),
        "set b",
    );
}

#[test]
fn an_old_deadline_ends_its_key_in_all_regions() {
    check_migration(
        &format!("us: SADD k a, EXPIRE k 10; {ALL_RISE}; sync 3; eu: SADD k b; sync 10"),
        "none",
    );
}

#[test]
fn many_expired_elements_beside_a_new_one_are_removed_by_one_record() {
    let members: String = (0..1_000).map(|number| format!(" v{number}")).collect();
    let events = format!(
        "us: SADD k{members}; sync; us: PEXPIRE k 100; wait 200; eu: SADD k x; sync; us: SADD k y; small us"
    );
    check(&events, "set x y");
}

#[test]
fn a_time_to_live_counts_although_its_key_is_deleted_in_the_same_round() {
    check(
        "us: SADD k a, EXPIRE k 900; eu: SADD k b, EXPIRE k 900; eu: DEL k; eu: SADD k c; eu: EXPIRE k 900, DEL k",
        "set a, expires",
    );
}

#[test]
fn a_sweep_waits_for_a_slow_renewal() {
    check(
        "us: SET m 1 PX 1000, SADD k a, PEXPIRE k 35000; sync 30; slow us: PERSIST k",
        "set a",
    );
}

#[test]
fn increments_after_an_unknown_deadline_expire_with_their_counter() {
    let events = "us: INCR k; sync; cut us eu; cut us ap; cut eu ap; eu: EXPIRE k 900; ap: PEXPIRE k 100; wait 200; us: INCRBY k 4; \
        link us eu; sync 5; us: INCRBY k 16";

    check(events, "none");
    // There, a sum keeps its greatest mark.
    check_previous_version(events, "string 21");
}

#[test]
fn no_write_is_lost_to_a_deadline_that_was_renewed_in_time() {
    let start = format!("us: HSET k old x, EXPIRE k 10; sync; backup eu; {ALL_CUT}");
    for events in [
        "us: EXPIRE k 900; us: HSET k book x; wait 11000; eu: HSET k cup x",
        "us: HSET k book x; us: EXPIRE k 900; wait 11000; eu: HSET k cup x, EXPIRE k 900",
        "us: EXPIRE k 900; wait 11000; eu: HSET k cup x; us: HSET k book x",
        "ap: HSET k book x; us: EXPIRE k 900; wait 11000; eu: HSET k cup x, EXPIRE k 900; link eu ap; sync 5; backup eu",
    ] {
        let events = format!("{start}; {events}");
        check(&events, "hash book x cup x old x, expires");
        check_previous_version(&events, "hash book x cup x, expires");
    }
}

#[test]
fn a_deadline_from_before_the_upgrade_can_be_renewed() {
    let events = format!(
        "us: SADD k old, EXPIRE k 10; {ALL_RISE}; sync; {ALL_CUT}; us: EXPIRE k 900, SADD k book; wait 11000; \
         eu: SADD k cup, EXPIRE k 900"
    );
    assert_eq!(run(8, &events).as_deref(), Ok("set book cup, expires"));
}

#[test]
fn a_new_key_inherits_nothing_from_a_region_of_another_version() {
    for raised in ["us", "eu"] {
        let events = format!(
            "raise {raised}; us: SADD k a, EXPIRE k 5; wait 6000; eu: SADD k b, EXPIRE k 900"
        );
        assert_eq!(run(8, &events).as_deref(), Ok("set b, expires"));
    }
}

#[test]
fn a_late_deadline_overrules_an_unknown_one_whatever_the_members_are_called() {
    check(
        "us: SADD k m; sync; us: EXPIRE k 5; wait 6000; eu: SADD k a; eu: EXPIRE k 900",
        "set a m, expires",
    );
}

#[test]
fn a_key_inherits_nothing_after_many_lifetimes() {
    let lifetimes: String = (0..10)
        .map(|n| format!("wait 3000; eu: SADD k v{n}, EXPIRE k 2; "))
        .collect();
    check(
        &format!(
            "us: SADD k a, EXPIRE k 2; sync; {ALL_CUT}; us: SADD k b; {lifetimes}eu: PERSIST k; sync 60"
        ),
        "set v9",
    );
}

#[test]
fn a_new_key_does_not_show_the_deadline_of_a_deleted_one() {
    check(
        "us: SADD k a, EXPIRE k 30; sync; us: DEL k; sync 2; cut us ap; sync 10; eu: SADD k b; sync 25; ap: SADD k c",
        "set b c",
    );
}

#[test]
fn an_edit_expires_with_its_key_unless_it_has_replaced_a_new_one() {
    let start = format!("us: SET k a EX 900; sync; {ALL_CUT}; us: EXPIRE k 1; wait 2000");
    check(&format!("{start}; eu: SET k b KEEPTTL"), "none");
    for creation in ["SET k new", "SET k new KEEPTTL"] {
        check(
            &format!("{start}; us: {creation}; eu: SET k b KEEPTTL"),
            "string b",
        );
    }
}

#[test]
fn an_entry_stays_in_its_tag() {
    for events in [
        "us: SADD k a; sync; us: DEL k; eu: SADD k b",
        "us: SADD k b; sync; eu: SADD k b; us: DEL k; sync 60",
        "us: SADD k a; sync; choose us; eu: SADD k b; sweep us",
        "us: SADD k a; sync; eu: SADD k early; us: FLUSHALL; eu: SADD k b",
        "us: SADD k a, EXPIRE k 2; sync; eu: SADD k b, PERSIST k; wait 2000; us: DEL k",
    ] {
        check(&format!("allkeys; {events}"), "set b");
    }
}

#[test]
fn a_score_that_is_refused_makes_no_other_one_blind() {
    check(
        "allkeys; us: ZADD k 4 f; sync; eu: ZADD k XX 64 f, ZADD k GT 16 f; us: DEL k",
        "none",
    );
}

#[test]
fn what_has_outlived_a_flush_takes_further_writes() {
    check(
        "allkeys; us: ZADD k 1 a; sync; us: FLUSHALL; eu: ZADD k 4 b; sync; eu: ZINCRBY k 16 b; sync 60; eu: ZINCRBY k 64 b",
        "zset b 84",
    );

    let edit = "allkeys; us: SET k 1 EX 900; sync; us: FLUSHALL; eu: SET k 4 KEEPTTL; sync 60; eu: INCRBY k 16";
    check_previous_version(edit, "string 20, expires");
    check(edit, "string 16");
    // An edit outlives only a flush that has not seen its string.
    check(
        &edit.replace("; sync;", ";").replace("us: SET", "eu: SET"),
        "string 20, expires",
    );
}

#[test]
fn a_region_notices_that_it_was_given_up_twice() {
    assert_eq!(run_seed(98_001_890, Output::Nothing), Ok(()));
}

#[test]
fn the_deadline_of_a_field_ends_with_its_key() {
    for seed in [98_006_568, 98_008_592, 98_009_572] {
        assert_eq!(
            field_deadlines::run(seed, Output::Nothing),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn the_sweep_of_a_field_changes_nothing_that_clients_see() {
    for seed in [98_101_548, 98_105_256, 98_109_408] {
        assert_eq!(
            field_deadlines::run(seed, Output::Nothing),
            Ok(()),
            "seed {seed}"
        );
    }
}

#[test]
fn a_field_travels_whole_and_so_expires() {
    check_seeds(&[
        98_200_120, 98_234_816, 98_300_980, 98_310_004, 98_327_828, 98_345_340,
    ]);
}

#[test]
fn a_hash_that_is_made_anew_removes_what_its_old_deadline_hides() {
    check_seeds(&[98_345_024]);
}

#[test]
fn the_sweep_shows_no_collection_before_its_creation_has_arrived() {
    check_seeds(&[98_229_330, 98_302_311]);
}

#[test]
fn a_flush_ends_blind_additions_that_have_arrived_early() {
    check_seeds(&[98_237_771]);
}

#[test]
fn a_new_key_drops_the_deadline_of_the_one_before_it_in_its_round() {
    check_seeds(&[98_312_835, 98_314_091, 98_384_331]);
}

#[test]
fn a_region_that_was_given_up_misses_no_later_delete() {
    check_seeds(&[98_259_150]);
}

#[test]
fn a_merged_clear_stays_until_all_regions_have_each_delete() {
    check_seeds(&[98_416_365]);
}

#[test]
fn two_regions_that_are_being_filled_keep_a_floor() {
    check_seeds(&[98_429_271]);
}

#[test]
fn the_clear_of_a_lost_change_may_stay() {
    check_seeds(&[98_530_952]);
}

#[test]
fn the_judges_follow_sweeps_copies_flushes_and_trims() {
    check_seeds(&[98_205_920, 98_224_501, 98_247_360, 98_308_731, 98_346_622]);
}

#[test]
fn fixed_seeds_hold() {
    // In the last ones, a region that was being filled removed the expiry of a key; births were left; a birth was recorded too early;
    // a new key arrived before the removal of an old expiry.
    for seed in (0..500).chain([3_008_350, 4_001_191, 5_034_461, 7_100_556, 91_000_306]) {
        if let Err(why) = run_seed(seed, Output::Nothing) {
            panic!("seed {seed}: {why}");
        }
    }
}
