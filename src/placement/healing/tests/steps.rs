//! Steps beside further trouble: groups without a spare replica or a majority, a growth, and a home that was restarted.

use sterna_core::KeyspaceId;
use sterna_core::growth::Decision;
use sterna_core::node::METADATA;

use super::{Cluster, SIX, WAIT, id, lacks_of_room, text};
use crate::ChangeEntry;
use crate::healing::{Obstacle, Step};

const FOUR_ZONES: &[&str] = &["a1", "b1", "c1", "d1"];

fn with_cache() -> String {
    let cache = "[[keyspace]]\nname = 'cache'\nmerge = 'lww'\nregions = ['eu']";
    format!("{}{cache}\nreplication = 1\n", text(SIX))
}

/// A cluster in which `a1` was replaced and has returned, and `down` have died since.
fn after_return(text: &str, down: &[&str]) -> Cluster {
    let mut cluster = Cluster::with_text(text, down);
    cluster.take(Step::PutOut(id("a1")));
    cluster.finish_copies();
    cluster
}

fn begin_growth(cluster: &mut Cluster) {
    let begun = cluster
        .revision
        .begin_growth("k", 64, &[], ChangeEntry::default());
    cluster.revision = begun.unwrap();
    cluster.finish_copies();
}

fn next_step(cluster: &Cluster) -> Option<Step> {
    cluster.look(|_| {}, |census, _| census.next_step(0))
}

#[test]
fn a_node_stays_out_while_its_groups_have_no_spare_replica() {
    for down in [&["b1", "b2"][..], &["b1"]] {
        let plan = after_return(&text(SIX), down).plan("a1");
        assert!(
            matches!(plan, Some(Err(Obstacle::NoSpare(_)))),
            "{down:?}: {plan:?}"
        );
    }
}

#[test]
fn a_node_comes_in_if_its_groups_have_a_spare_replica_or_gain_one() {
    for down in [&[][..], &["a2"], &["x1"], &["a2", "b1"]] {
        let plan = after_return(&text(SIX), down).plan("a1");
        assert_eq!(plan, Some(Ok(Step::TakeIn(id("a1")))), "{down:?}");
    }
}

#[test]
fn a_keyspace_that_never_has_a_spare_replica_keeps_no_node_out() {
    let plan = after_return(&with_cache(), &[]).plan("a1");
    assert_eq!(plan, Some(Ok(Step::TakeIn(id("a1")))));
}

#[test]
fn the_only_substitute_comes_in_as_the_dead_node_goes_out() {
    let mut cluster = after_return(&text(FOUR_ZONES), &["b1"]);
    cluster.time = WAIT / 2;
    assert_eq!(next_step(&cluster), None);

    cluster.time = WAIT;
    let exchange = Step::Exchange(id("a1"), id("b1"));
    assert_eq!(next_step(&cluster), Some(exchange));

    cluster.take(exchange);
    assert_eq!(Vec::from_iter(cluster.revision.out_names()), ["b1"]);
    assert_eq!(cluster.revision.epoch, 2);
    assert!(cluster.revision.has_only_healed_since(0));
}

#[test]
fn a_node_that_is_held_is_not_exchanged() {
    let mut cluster = after_return(&text(FOUR_ZONES), &["b1"]);
    let held = cluster.revision.hold("b1", WAIT, ChangeEntry::default());
    cluster.revision = held.unwrap();
    assert_eq!(next_step(&cluster), None);
}

#[test]
fn partitions_without_a_majority_do_not_keep_a_node_in() {
    for mut cluster in [
        Cluster::with_text(&with_cache(), &["a1"]),
        Cluster::new(SIX, &["a1", "b1"]),
    ] {
        assert_eq!(cluster.plan("a1"), Some(Ok(Step::PutOut(id("a1")))));

        cluster.take(Step::PutOut(id("a1")));
        let stuck = cluster.look(
            |_| {},
            |census, _| census.groups_without_majority(id("a1")).count(),
        );
        assert!(stuck > 0);
    }
}

#[test]
fn a_new_keyspace_that_needs_the_dead_node_does_not_keep_it_in() {
    let mut cluster = Cluster::with_text(&with_cache(), &["a1"]);
    let disks = SIX.iter().map(|it| (id(it).0, 1));
    let founders = &mut cluster.revision.founders;
    founders.insert(KeyspaceId::of("cache").0, disks.collect());

    assert_eq!(cluster.plan("a1"), Some(Ok(Step::PutOut(id("a1")))));
}

#[test]
fn a_substitute_without_room_holds_up_no_other_replacement() {
    // The copies of the topology never pause, so the nodes that die have no replica of it.
    let mut cluster = Cluster::new(SIX, &[]);
    let spare_of = |zone: [&'static str; 2]| {
        let has_topology = |name: &str| {
            let votes = cluster.testimonies().remove(&id(name)).unwrap().votes;
            votes.iter().any(|(it, _)| it.keyspace == METADATA)
        };
        if has_topology(zone[0]) {
            [zone[1], zone[0]]
        } else {
            zone
        }
    };
    let ([first, substitute], [second, _]) = (spare_of(["a1", "a2"]), spare_of(["b1", "b2"]));

    cluster.down = vec![id(first), id(second)];
    cluster.take(Step::PutOut(id(first)));
    assert_eq!(
        cluster.plan(second),
        Some(Err(Obstacle::Replacing(id(first))))
    );

    for lack in lacks_of_room() {
        let plan = cluster.plan_with(second, |all| lack(all.get_mut(&id(substitute)).unwrap()));
        assert_eq!(plan, Some(Ok(Step::PutOut(id(second)))));
    }
}

#[test]
fn any_node_of_the_home_can_vouch_for_its_topology() {
    let plan_if_met = |name, epoch| {
        Cluster::new(SIX, &["a1"]).plan_with("a1", |all| {
            all.values_mut().for_each(|it| it.has_met_regions = false);
            let testimony = all.get_mut(&id(name)).unwrap();
            (testimony.has_met_regions, testimony.epoch) = (true, epoch);
        })
    };

    for name in ["x1", "y1", "z1"] {
        assert_eq!(plan_if_met(name, 0), Some(Ok(Step::PutOut(id("a1")))));
        assert_eq!(plan_if_met(name, 1), Some(Err(Obstacle::HomeIsAlone)));
    }
    assert_eq!(plan_if_met("b1", 0), Some(Err(Obstacle::HomeIsAlone)));
}

#[test]
fn a_growth_is_aborted_when_a_node_is_due_to_go_out() {
    for is_closed in [false, true] {
        let mut cluster = Cluster::new(SIX, &["a1"]);
        begin_growth(&mut cluster);
        if is_closed {
            let closed =
                cluster
                    .revision
                    .advance_growth(1, Decision::Close, ChangeEntry::default());
            cluster.revision = closed.unwrap();
        }

        cluster.time = WAIT / 2;
        assert!(matches!(cluster.plan("a1"), Some(Err(Obstacle::NotDue(_)))));
        cluster.time = WAIT;
        let awaited = Obstacle::GrowthAwaits(id("a1"));
        assert_eq!(cluster.plan("a1"), Some(Err(awaited)));

        let aborted = cluster.revision.abort_growth(1, "", ChangeEntry::default());
        cluster.revision = aborted.unwrap();
        assert_eq!(next_step(&cluster), Some(Step::PutOut(id("a1"))));
    }
}

#[test]
fn a_growth_goes_on_if_its_end_would_heal_nothing() {
    let mut without_substitute = Cluster::new(&["a1", "b1", "c1"], &["a1"]);
    begin_growth(&mut without_substitute);
    let plan = without_substitute.plan("a1");
    assert_eq!(plan, Some(Err(Obstacle::NoSubstitute)));

    let mut returned = after_return(&text(SIX), &[]);
    begin_growth(&mut returned);
    assert_eq!(returned.plan("a1"), Some(Err(Obstacle::Growth)));
}

#[test]
fn a_growth_is_aborted_if_it_keeps_the_only_substitute_out() {
    let mut cluster = after_return(&text(SIX), &["a2"]);
    begin_growth(&mut cluster);
    let awaited = Obstacle::GrowthAwaits(id("a2"));
    assert_eq!(cluster.plan("a1"), Some(Err(awaited)));
}

#[test]
fn a_node_without_a_substitute_counts_as_long_dead_after_the_whole_wait() {
    let mut cluster = Cluster::new(&["a1", "b1", "c1"], &["a1"]);
    begin_growth(&mut cluster);

    for (time, expected) in [(WAIT / 2, None), (WAIT, Some(id("a1")))] {
        cluster.time = time;
        let found = cluster.look(|_| {}, |census, _| census.long_dead_node(0));
        assert_eq!(found, expected);
    }
}
