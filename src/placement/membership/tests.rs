//! The rules for a few nodes. The cluster simulator draws longer histories.

use std::collections::BTreeSet;
use std::sync::Arc;

use serde_json::json;
use sterna_core::growth::Decision;
use sterna_core::node::METADATA;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, KeyspaceId, NodeId};

use super::Verdict::{Apart, NotNow, Replicate, Wait};
use super::{
    ClusterId, Greeting, Hold, Lineage, Member, Membership, MembershipConfig, StoredMembership,
    Verdict,
};
use crate::revision::ancestry::Ancestry;
use crate::tests::at;
use crate::{ChangeEntry, KeyspaceChange, KeyspaceOptions, Revision, Topology};

const TWO: &str = "us-1 eu-1";
const THREE: &str = "us-1 eu-1 ap-1";
const LARGE_EU: &str = "us-1 eu-1 eu-2 eu-3";

fn member(node: &str) -> Member {
    Member {
        node: node.to_owned(),
        region: node.split_once('-').unwrap().0.to_owned(),
    }
}

/// A file with these nodes, and the keyspaces `users` and `carts`.
fn text(nodes: &str) -> String {
    let mut text = "cluster = \"shop\"\npartitions = 1\n".to_owned();
    for Member { node, region } in nodes.split(' ').map(member) {
        if node.ends_with("-1") {
            text += &format!("[[region]]\nname = \"{region}\"\n");
        }
        text += &format!(
            "[[region.node]]\nid = \"{node}\"\nzone = \"{node}\"\nhttp = \"{node}:1\"\npeer = \"{node}:2\"\n"
        );
    }
    for name in ["users", "carts"] {
        text += &format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\nreplication = 1\n");
    }
    text
}

fn carts() -> KeyspaceId {
    KeyspaceId::of("carts")
}

fn file(nodes: &str) -> Revision {
    Revision::first("file", &text(nodes)).unwrap()
}

/// A revision at epoch 1 and the previous cluster version.
fn changed(nodes: &str) -> Revision {
    file(nodes).raise(CLUSTER_VERSION_MIN, ChangeEntry::default())
}

fn with_carts_in_us(nodes: &str) -> Revision {
    Revision::first("file", &(text(nodes) + "regions = [\"us\"]\n")).unwrap()
}

/// Names the data directory of a node, and the connections to it.
fn number(node: &str) -> u64 {
    NodeId::of(node).0.into()
}

fn start(node: &str, lineage: Lineage, revision: Revision) -> Membership {
    let config = MembershipConfig {
        me: member(node),
        spare_id: ClusterId(number(node)),
        roster: BTreeSet::new(),
        has_had_data: false,
        listens_first: false,
        only_exports: false,
    };
    let topology = Arc::new(revision.topology().unwrap());
    Membership::new(config, lineage, Arc::new(revision), topology)
}

fn empty(node: &str, nodes: &str) -> Membership {
    start(node, Lineage::empty(number(node)), file(nodes))
}

fn written(node: &str, nodes: &str) -> Membership {
    let mut node = empty(node, nodes);
    node.on_write(carts());
    node
}

fn inherited(node: &str, nodes: &str) -> Membership {
    start(node, Lineage::inherited(number(node)), file(nodes))
}

fn of_cluster(id: u64, node: &str, revision: Revision) -> Membership {
    let mut lineage = Lineage::empty(id);
    lineage.id = Some(ClusterId(id));
    start(node, lineage, revision)
}

fn adopt(node: &mut Membership, revision: Revision) {
    let topology = Arc::new(revision.topology().unwrap());
    node.on_revision(Arc::new(revision), topology);
}

fn greet(from: &Membership, to: &mut Membership) -> Verdict {
    let connection = number(&from.config.me.node);
    let greeting = from.greeting_on(number(&to.config.me.node));
    to.on_greeting(connection, from.config.me.clone(), greeting);
    to.verdict(connection)
}

/// The verdicts of both, when they have said everything.
fn meet(one: &mut Membership, other: &mut Membership) -> [Verdict; 2] {
    let mut verdicts = [Wait; 2];
    for _ in 0..3 {
        verdicts = [greet(other, one), greet(one, other)];
    }
    verdicts
}

fn id(node: &Membership) -> Option<ClusterId> {
    node.stored().lineage.id
}

fn is_stopped(node: &Membership) -> bool {
    matches!(node.hold(), Some(Hold::Apart(_)))
}

/// Lets a newcomer meet `us-1` of a cluster, and returns why it cannot join.
fn obstacle(mut newcomer: Membership, cluster: Revision) -> String {
    let mut us = of_cluster(1, "us-1", cluster);
    let before = newcomer.stored().clone();

    assert_eq!(meet(&mut newcomer, &mut us), [Apart; 2]);
    assert_eq!(*newcomer.stored(), before);
    assert!(is_stopped(&newcomer));
    assert_eq!(us.hold(), None);
    us.split().unwrap().obstacle.unwrap()
}

// The id.

#[test]
fn the_id_needs_a_write() {
    let mut us = empty("us-1", TWO);
    let mut eu = empty("eu-1", TWO);
    meet(&mut us, &mut eu);
    assert_eq!([id(&us), id(&eu)], [None; 2]);

    us.on_write(carts());
    meet(&mut us, &mut eu);
    let lowest = ClusterId(number("us-1").min(number("eu-1")));
    assert_eq!([id(&us), id(&eu)], [Some(lowest); 2]);
}

#[test]
fn the_id_needs_the_same_epoch_everywhere() {
    let mut us = inherited("us-1", TWO);
    let mut eu = inherited("eu-1", TWO);
    adopt(&mut us, changed(TWO));
    meet(&mut us, &mut eu);
    assert_eq!(id(&us), None);

    adopt(&mut eu, changed(TWO));
    meet(&mut us, &mut eu);
    assert!(id(&us).is_some());
}

#[test]
fn a_first_write_waits_for_the_nodes_that_may_store_it() {
    let node = |name| {
        start(
            name,
            Lineage::empty(number(name)),
            with_carts_in_us(LARGE_EU),
        )
    };
    let users = KeyspaceId::of("users");
    for (keyspace, peer, waits) in [
        (users, "eu-2", true),
        (users, "us-1", false),
        (carts(), "us-1", true),
        (METADATA, "us-1", true),
    ] {
        let mut eu = node("eu-1");
        let mut other = node(peer);
        meet(&mut eu, &mut other);
        assert!(!eu.may_write(keyspace));

        eu.on_write(keyspace);
        assert!(eu.may_write(keyspace));
        assert_eq!(eu.is_announced(keyspace), !waits, "{keyspace:?} at {peer}");

        meet(&mut eu, &mut other);
        assert!(eu.is_announced(keyspace));
    }
}

// Two nodes meet.

#[test]
fn only_equal_ids_replicate() {
    for (other, verdict) in [(1, Replicate), (2, Apart)] {
        let mut us = of_cluster(1, "us-1", changed(TWO));
        let mut eu = of_cluster(other, "eu-1", changed(TWO));
        assert_eq!(meet(&mut us, &mut eu), [verdict; 2]);
        assert_eq!(id(&eu), Some(ClusterId(other)));
    }
}

#[test]
fn a_node_with_tokens_gets_the_id_only_if_it_shares_a_founder() {
    for (founder, verdict, expected) in [(1, Replicate, Some(ClusterId(1))), (2, Apart, None)] {
        let mut us = of_cluster(1, "us-1", changed(TWO));
        let mut eu = start("eu-1", Lineage::empty(founder), file(TWO));
        eu.on_write(METADATA);

        assert_eq!(meet(&mut us, &mut eu), [verdict; 2]);
        assert_eq!(id(&eu), expected);
    }
}

#[test]
fn regions_that_begin_apart_replicate_and_draw_no_id_without_the_third() {
    for [one, other] in [["us-1", "eu-1"], ["eu-1", "ap-1"]] {
        let mut one = written(one, THREE);
        let mut other = written(other, THREE);
        assert_eq!(meet(&mut one, &mut other), [Replicate; 2]);
        assert_eq!(one.stored(), other.stored());
        assert_eq!(id(&one), None);
    }
}

#[test]
fn only_a_newcomer_in_the_topology_gets_the_revision() {
    let mut us = of_cluster(1, "us-1", changed(TWO));
    assert_eq!(greet(&empty("eu-1", THREE), &mut us), Wait);
    assert!(us.greeting_on(number("eu-1")).revision.is_some());

    assert_eq!(greet(&empty("ap-1", THREE), &mut us), NotNow);
    assert_eq!(us.greeting_on(number("ap-1")).revision, None);
}

#[test]
fn old_volumes_are_accepted_until_the_first_change_after_the_upgrade() {
    for (revision, verdict) in [(file(THREE), Replicate), (changed(THREE), Apart)] {
        let mut us = of_cluster(1, "us-1", revision);
        us.stored.lineage.is_inherited = true;

        // A node that is joining does not have that change yet.
        let mut eu = empty("eu-1", THREE);
        meet(&mut eu, &mut us);

        for node in [&mut us, &mut eu] {
            assert_eq!(meet(node, &mut inherited("ap-1", THREE)), [verdict; 2]);
        }
    }
}

#[test]
fn old_volumes_are_foreign_to_a_cluster_that_has_never_had_any() {
    let mut us = of_cluster(1, "us-1", file(THREE));
    assert_eq!(meet(&mut us, &mut inherited("ap-1", THREE)), [Apart; 2]);
}

#[test]
fn a_peer_below_the_lowest_version_is_refused_unless_it_was_empty_when_it_connected() {
    let at_version = |node: &Membership, cluster_version| Greeting {
        cluster_version,
        ..node.greeting()
    };
    let mut us = written("us-1", TWO);
    let with_data = written("eu-1", TWO);
    assert_eq!(
        us.outdated_version(0, &at_version(&with_data, 10)),
        Some(10)
    );
    assert_eq!(us.outdated_version(0, &at_version(&with_data, 11)), None);

    let without_data = at_version(&empty("eu-1", TWO), 1);
    assert_eq!(us.outdated_version(0, &without_data), None);

    us.on_greeting(0, member("eu-1"), without_data);
    assert_eq!(us.outdated_version(0, &at_version(&with_data, 1)), None);

    // Through a peer that joins an older cluster afterwards, this node would lift that cluster, and lock its nodes out.
    let mut joined = at_version(&with_data, 10);
    joined.lineage = joined.lineage.for_newcomer(0, 10);
    let with_change = at_version(&of_cluster(1, "eu-1", changed(TWO)), 10);
    for later in [joined, with_change] {
        assert_eq!(us.outdated_version(0, &later), Some(10));
    }
}

#[test]
fn an_empty_node_gets_the_kept_defaults_of_a_cluster_without_changes() {
    let cache = "[[keyspace]]\nname = 'cache'\nmerge = 'redis'\npartitions = 1\nmax_bytes = '1GB'\neviction = 'allkeys-lru'\n";
    let file = Revision::first("file", &(text(TWO) + cache)).unwrap();
    let stored = serde_json::to_vec(&file.with_version(8)).unwrap();
    let lifted = Revision::parse(&stored).unwrap();

    let mut eu = start("eu-1", Lineage::empty(2), file);
    meet(&mut eu, &mut of_cluster(1, "us-1", lifted.clone()));
    assert_eq!(eu.stored().restart_with, Some(lifted));
}

#[test]
fn a_disk_that_was_replaced_during_a_rollback_of_all_nodes_is_known_by_its_history() {
    let mut revision = file(TWO).raise(CLUSTER_VERSION_MIN, at(1));
    revision.ancestors.clear();
    let mut us = of_cluster(1, "us-1", revision.clone());
    let mut eu = start("eu-1", Lineage::inherited(2), revision);
    assert_eq!(meet(&mut us, &mut eu), [Replicate; 2]);
}

// Changes that a node has missed.

/// The revision after a change from [`THREE`] to these nodes is forced.
fn forced(nodes: &str, at_ms: u64) -> Revision {
    let next = changed(THREE).change("file", &text(nodes), at(at_ms), |_| true);
    let mut next = next.unwrap().without_lost().unwrap();
    next.epoch += Revision::FORCED_EPOCHS;
    next
}

#[test]
fn a_home_on_an_old_disk_is_behind_and_stays_apart_if_it_has_made_changes() {
    let mut eu = of_cluster(1, "eu-1", changed(TWO).raise(CLUSTER_VERSION_MIN, at(1)));
    let mut us = of_cluster(1, "us-1", changed(TWO));
    assert_eq!(meet(&mut us, &mut eu), [Replicate; 2]);
    let (nobody, lost) = (BTreeSet::new(), BTreeSet::from([member("eu-1").id()]));
    assert_eq!(us.node_ahead_of(1, &nobody), Some(&member("eu-1")));
    assert_eq!(us.node_ahead_of(2, &nobody), None);
    assert_eq!(us.node_ahead_of(1, &lost), None);

    adopt(&mut us, changed(TWO).raise(CLUSTER_VERSION_MIN, at(2)));
    assert_eq!(meet(&mut us, &mut eu), [Apart; 2]);
    assert!(eu.split().unwrap().has_diverged);
}

#[test]
fn a_node_gets_the_revision_from_one_that_was_added_in_its_absence() {
    let later = changed(THREE).raise(CLUSTER_VERSION_MIN, at(1));
    let mut eu = of_cluster(1, "eu-1", changed(TWO));
    let mut ap = of_cluster(1, "ap-1", later.clone());
    assert_eq!(greet(&ap, &mut eu), Wait);

    meet(&mut eu, &mut ap);
    eu.on_closed(number("ap-1"));
    assert_eq!(eu.node_ahead_of(1, &BTreeSet::new()), Some(&member("ap-1")));
    assert_eq!(eu.missed_revision().as_ref(), Some(&later));

    adopt(&mut eu, later);
    assert_eq!(eu.missed_revision(), None);
}

#[test]
fn a_removed_node_serves_nothing_even_if_it_has_changes_of_its_own() {
    let mut eu = of_cluster(1, "eu-1", forced("eu-1 ap-1", 1));
    let mut us = of_cluster(1, "us-1", changed(THREE).raise(CLUSTER_VERSION_MIN, at(2)));
    us.listening_ticks = 1;
    assert_eq!(us.hold(), Some(Hold::Listening));

    assert_eq!(meet(&mut us, &mut eu), [NotNow; 2]);
    us.on_closed(number("eu-1"));
    assert_eq!(us.hold(), Some(Hold::Removed));
    assert_eq!(eu.split(), None);
}

#[test]
fn regions_that_have_removed_each_other_warn_and_go_on() {
    let mut eu = of_cluster(1, "eu-1", forced("eu-1", 1));
    let mut ap = of_cluster(1, "ap-1", forced("ap-1", 2).finish(at(3)).unwrap());
    assert_eq!(meet(&mut eu, &mut ap), [Apart; 2]);
    assert!(eu.is_open() && ap.is_open());
}

// A newcomer finds its cluster.

#[test]
fn without_writes_a_newcomer_with_the_wrong_nodes_starts_again() {
    for (own, cluster) in [(TWO, THREE), (LARGE_EU, TWO)] {
        let mut eu = empty("eu-1", own);
        let [verdict, _] = meet(&mut eu, &mut of_cluster(1, "us-1", changed(cluster)));

        assert_eq!(verdict, NotNow);
        assert_eq!(eu.stored().restart_with, Some(changed(cluster)));
        assert_eq!(eu.hold(), Some(Hold::Joining));
    }
}

/// A wiped home could not end the switch before it has heard this node.
#[test]
fn a_newcomer_without_writes_does_not_wait_for_the_switch_of_a_growth() {
    let growing = changed(THREE)
        .begin_growth("carts", 2, &[], ChangeEntry::default())
        .unwrap();
    let closed = growing
        .advance_growth(growing.epoch, Decision::Close, ChangeEntry::default())
        .unwrap();

    let mut eu = empty("eu-1", TWO);
    meet(&mut eu, &mut of_cluster(1, "us-1", closed.clone()));
    assert_eq!(eu.stored().restart_with, Some(closed));
}

#[test]
fn a_newcomer_whose_nodes_have_all_met_does_not_bring_its_store() {
    let mut blank = empty("eu-1", TWO);
    meet(&mut blank, &mut empty("us-1", TWO));
    blank.on_closed(number("us-1"));

    let mut used = blank.clone();
    used.on_write(carts());
    assert!(obstacle(used, changed(TWO)).contains("a cluster of its own"));

    meet(&mut blank, &mut of_cluster(1, "us-1", changed(TWO)));
    assert_eq!(blank.stored().restart_with, Some(changed(TWO)));
}

#[test]
fn with_writes_a_newcomer_with_the_wrong_nodes_stays_apart() {
    for (own, cluster, why) in [
        (TWO, LARGE_EU, "a cluster of its own"),
        (LARGE_EU, TWO, "a cluster of its own"),
        ("eu-1 ap-1", TWO, "none of the other regions"),
    ] {
        assert!(
            obstacle(written("eu-1", own), changed(cluster)).contains(why),
            "{own}"
        );
    }
}

#[test]
fn writes_to_a_keyspace_that_is_gone_keep_a_newcomer_apart() {
    let change = |base: &Revision, change| {
        base.change_keyspace("carts", change, ChangeEntry::default())
            .unwrap()
    };
    let dropped = change(&changed(TWO), KeyspaceChange::Drop);
    let created = change(&dropped, KeyspaceChange::Create(KeyspaceOptions::new()));

    for cluster in [dropped, created, with_carts_in_us(TWO)] {
        assert!(obstacle(written("eu-1", TWO), cluster).contains("has served a keyspace"));
    }
}

#[test]
fn with_writes_a_newcomer_joins_only_through_a_node_of_its_file() {
    let mut eu = written("eu-1", TWO);
    let mut ap = of_cluster(1, "ap-1", changed(THREE));
    assert_eq!(meet(&mut eu, &mut ap), [Apart; 2]);

    meet(&mut eu, &mut of_cluster(1, "us-1", changed(THREE)));
    assert_eq!(meet(&mut eu, &mut ap), [Replicate; 2]);
}

#[test]
fn other_writes_join_with_their_store() {
    let growing = changed(TWO)
        .begin_growth("carts", 2, &[], ChangeEntry::default())
        .unwrap();
    let grown = growing.advance_growth(growing.epoch, Decision::Switch, ChangeEntry::default());

    for cluster in [changed(TWO), changed(THREE), grown.unwrap()] {
        let mut eu = written("eu-1", TWO);
        assert_eq!(
            meet(&mut eu, &mut of_cluster(1, "us-1", cluster)),
            [Replicate; 2]
        );
        assert_eq!(id(&eu), Some(ClusterId(1)));
        assert_eq!(eu.stored().restart_with, None);
    }
}

#[test]
fn a_wiped_home_must_hear_half_of_each_region_and_have_its_epoch() {
    let mut us = empty("us-1", LARGE_EU);
    meet(&mut us, &mut of_cluster(1, "eu-1", file(LARGE_EU)));
    assert!(us.may_lack_changes("us"));

    meet(&mut us, &mut of_cluster(1, "eu-2", changed(LARGE_EU)));
    assert!(us.may_lack_changes("us"));

    adopt(&mut us, changed(LARGE_EU));
    assert!(!us.may_lack_changes("us"));
}

#[test]
fn a_dead_connection_does_not_speak_for_a_wiped_home() {
    let mut eu = of_cluster(1, "eu-1", changed(THREE));
    let before = of_cluster(1, "us-1", changed(THREE));
    eu.on_greeting(0, member("us-1"), before.greeting_on(0));
    assert!(!eu.may_lack_changes("us"));

    meet(&mut eu, &mut empty("us-1", THREE));
    assert!(eu.may_lack_changes("us"));
}

// Holds.

#[test]
fn a_newcomer_is_held_from_the_first_greeting_until_it_has_the_epoch() {
    let mut us = of_cluster(1, "us-1", changed(TWO));
    let mut eu = empty("eu-1", TWO);
    greet(&us, &mut eu);
    eu.on_closed(number("us-1"));
    assert_eq!(eu.hold(), Some(Hold::Joining));

    meet(&mut us, &mut eu);
    assert_eq!(eu.hold(), Some(Hold::Joining));

    adopt(&mut eu, changed(TWO));
    assert!(eu.is_open());
}

#[test]
fn an_empty_node_waits_for_its_roster() {
    let mut us = empty("us-1", THREE);
    us.config.roster = THREE.split(' ').map(str::to_owned).collect();
    us.on_write(carts());

    // By its older file, this peer has met all nodes.
    meet(&mut us, &mut empty("eu-1", TWO));
    assert_eq!(us.hold(), Some(Hold::Unanswered(vec!["ap-1".to_owned()])));

    meet(&mut us, &mut empty("ap-1", THREE));
    us.on_closed(number("ap-1"));
    assert_eq!(us.hold(), None);
}

/// An empty node as `sterna serve` starts it: it waits for the nodes of its file.
fn waiting(node: &str, nodes: &str) -> Membership {
    let mut node = empty(node, nodes);
    node.config.roster = nodes.split(' ').map(str::to_owned).collect();
    node
}

/// The same, with a roster from the time when it had data.
fn without_volume(node: &str, nodes: &str) -> Membership {
    let mut node = waiting(node, nodes);
    node.config.has_had_data = true;
    node
}

#[test]
fn one_roster_keeps_all_empty_nodes_from_founding_a_cluster() {
    let mut us = without_volume("us-1", THREE);
    let [mut eu, mut ap] = ["eu-1", "ap-1"].map(|node| waiting(node, THREE));

    assert_eq!(meet(&mut us, &mut eu), [Wait; 2]);
    assert_eq!(us.hold(), Some(Hold::Unanswered(vec!["ap-1".to_owned()])));

    meet(&mut us, &mut ap);
    meet(&mut eu, &mut ap);
    for node in [&mut us, &mut eu, &mut ap] {
        node.on_write(carts());
        assert_eq!(node.hold(), Some(Hold::AllEmpty));
    }

    // The others go on waiting while the node with the roster is stopped to mount its volume.
    eu.on_closed(number("us-1"));
    assert_eq!(eu.hold(), Some(Hold::Unanswered(vec!["us-1".to_owned()])));

    let mut us = of_cluster(1, "us-1", file(THREE));
    meet(&mut us, &mut eu);
    assert_eq!((id(&eu), eu.hold()), (id(&us), None));
}

#[test]
fn a_region_that_has_begun_with_a_higher_version_brings_no_store_into_the_cluster() {
    let newer = || {
        start(
            "eu-1",
            Lineage::empty(2),
            file(TWO).with_version(CLUSTER_VERSION),
        )
    };

    let mut written = newer();
    written.on_write(carts());
    assert!(obstacle(written, changed(TWO)).contains("cluster version 12"));

    let mut blank = newer();
    meet(&mut blank, &mut of_cluster(1, "us-1", changed(TWO)));
    assert_eq!(blank.stored().restart_with, Some(changed(TWO)));
}

#[test]
fn the_only_node_of_a_cluster_waits_for_its_volume() {
    assert_eq!(waiting("us-1", "us-1").hold(), None);
    assert_eq!(without_volume("us-1", "us-1").hold(), Some(Hold::AllEmpty));
}

#[test]
fn a_node_with_a_roster_joins_a_region_that_an_operator_has_started_empty() {
    let mut us = without_volume("us-1", TWO);
    let mut eu = empty("eu-1", TWO);
    meet(&mut us, &mut eu);
    assert_eq!((us.hold(), eu.hold()), (Some(Hold::AllEmpty), None));

    eu.on_write(carts());
    assert_eq!(meet(&mut us, &mut eu), [Replicate; 2]);
    assert_eq!(us.hold(), None);
}

#[test]
fn the_nodes_of_a_later_file_have_not_met() {
    let mut first = empty("us-1", "us-1");
    adopt(&mut first, file("us-1"));

    let mut us = start("us-1", first.stored.lineage, file(TWO));
    us.config.roster = ["eu-1".to_owned()].into();
    assert_eq!(us.hold(), Some(Hold::Unanswered(vec!["eu-1".to_owned()])));
}

#[test]
fn a_lone_region_listens_for_two_seconds() {
    let Membership {
        mut config,
        stored,
        revision,
        topology,
        ..
    } = empty("us-1", "us-1");
    config.listens_first = true;
    let mut us = Membership::new(config, stored.lineage, revision, topology);

    for _ in 0..8 {
        assert_eq!(us.hold(), Some(Hold::Listening));
        us.tick();
    }
    assert_eq!(us.hold(), None);
    assert!(!us.needs_ticks());
}

#[test]
fn in_a_tie_both_sides_stop_until_15_seconds_after_they_met() {
    let mut us = of_cluster(1, "us-1", changed(TWO));
    let mut eu = of_cluster(2, "eu-1", changed(TWO));
    meet(&mut us, &mut eu);
    assert!(is_stopped(&eu));

    us.on_closed(number("eu-1"));
    for _ in 0..60 {
        assert!(is_stopped(&us));
        us.tick();
    }
    assert!(us.is_open());
}

#[test]
fn the_heavier_side_goes_on_serving() {
    let first = |node, nodes| of_cluster(1, node, changed(nodes));
    let second = |nodes| of_cluster(2, "us-1", changed(nodes));
    let mut without_id = empty("us-1", TWO);
    without_id.on_write(METADATA);

    for (why, mut winners, mut loser) in [
        (
            "regions",
            vec![first("eu-1", "eu-1 ap-1"), first("ap-1", "eu-1 ap-1")],
            second(THREE),
        ),
        ("topology", vec![first("eu-1", TWO)], second("us-1")),
        ("id", vec![first("eu-1", TWO)], without_id),
        (
            "nodes",
            vec![first("eu-1", LARGE_EU), first("eu-2", LARGE_EU)],
            second(LARGE_EU),
        ),
    ] {
        if let [one, other] = &mut winners[..] {
            meet(one, other);
        }
        for winner in &mut winners {
            assert_eq!(meet(winner, &mut loser), [Apart; 2], "{why}");
            assert!(winner.is_open(), "{why}");
        }
        assert!(is_stopped(&loser), "{why}");
    }
}

#[test]
fn removed_and_exporting_nodes_stop_nobody() {
    let mut revision = changed(TWO);
    revision.removed.insert("ap-1".to_owned());
    let mut exporting = of_cluster(2, "eu-1", changed(TWO));
    exporting.config.only_exports = true;

    for mut other in [exporting, of_cluster(2, "ap-1", changed(THREE))] {
        let mut us = of_cluster(1, "us-1", revision.clone());
        assert_eq!(meet(&mut us, &mut other), [Apart; 2]);
        assert!(us.is_open());
    }
}

// Formats.

fn pinned_lineage() -> (Lineage, serde_json::Value) {
    let mut lineage = Lineage::empty(7).for_newcomer(12, 9);
    lineage.id = Some(ClusterId(u64::MAX));
    lineage.written = [METADATA, KeyspaceId(5)].into();

    let pinned = json!({
        "id": u64::MAX, "founders": [7], "written": [0, 5], "is_inherited": false, "met": [],
        "joined_epoch": 12, "joined_version": 9, "may_lack_changes": true,
    });
    (lineage, pinned)
}

/// A revision at cluster version 11, and the next one, in which `eu-1` has announced other addresses.
fn before_and_after_a_move() -> [Revision; 2] {
    let before = file(TWO).raise(11, at(1));
    let moved = Topology::parse("moved", &text(TWO).replace("eu-1:", "new:")).unwrap();
    let after = before.move_node(NodeId::of("eu-1"), &moved, at(2));
    [before, after.unwrap()]
}

#[test]
fn both_ends_know_a_twin_from_their_first_greetings() {
    let [before, after] = before_and_after_a_move();
    let mut us = of_cluster(1, "us-1", after.clone());
    let mut old = of_cluster(1, "eu-1", before);
    let (first_of_us, first_of_old) = (us.clone(), old.clone());

    assert_eq!(greet(&first_of_us, &mut old), NotNow);
    assert_eq!(greet(&first_of_old, &mut us), NotNow);
    assert_eq!(old.successor(), Some("new:1"));
    assert_eq!(old.hold(), Some(Hold::Replaced));
    assert_eq!(old.missed_revision(), None);
    assert!(us.twins().next().unwrap().to_string().contains("at eu-1:1"));

    let mut new = of_cluster(1, "eu-1", after);
    assert_eq!(meet(&mut us, &mut new), [Replicate; 2]);
}

#[test]
fn a_node_remembers_each_twin() {
    let [before, after] = before_and_after_a_move();
    let elsewhere = Topology::parse("moved", &text(TWO).replace("eu-1:", "newer:")).unwrap();
    let latest = after.move_node(NodeId::of("eu-1"), &elsewhere, at(3));
    let mut us = of_cluster(1, "us-1", latest.unwrap());

    for revision in [before, after] {
        assert_eq!(greet(&of_cluster(1, "eu-1", revision), &mut us), NotNow);
    }
    assert_eq!(us.twins().count(), 2);
}

#[test]
fn an_empty_machine_may_replace_a_node_that_has_moved() {
    let [_, after] = before_and_after_a_move();
    let mut us = of_cluster(1, "us-1", after);
    let mut eu = empty("eu-1", TWO);

    assert_eq!(meet(&mut us, &mut eu), [Replicate; 2]);
    assert_eq!((eu.successor(), us.twins().next()), (None, None));
}

#[test]
fn the_stored_form_is_pinned_and_may_get_more_fields() {
    let (lineage, pinned) = pinned_lineage();
    let stored = StoredMembership {
        lineage,
        restart_with: None,
    };
    let mut pinned = json!({ "lineage": pinned, "restart_with": null });
    assert_eq!(json!(stored), pinned);

    pinned["later"] = json!(1);
    pinned["lineage"]["later"] = json!(1);
    assert_eq!(
        serde_json::from_value::<StoredMembership>(pinned).unwrap(),
        stored
    );
}

#[test]
fn a_greeting_is_pinned_and_may_get_more_fields() {
    let (lineage, pinned) = pinned_lineage();
    let greeting = Greeting {
        sender: NodeId(3),
        lineage,
        ancestry: Ancestry {
            times: [(13, 99)].into(),
            hashes: vec![7],
        },
        removed: [NodeId(5)].into(),
        epoch: 13,
        cluster_version: 9,
        nodes: [NodeId(3), NodeId(4)].into(),
        only_exports: false,
        revision: Some("{}".to_owned()),
        obstacle: Some("why".to_owned()),
        addresses: None,
        announced: [].into(),
        expects_elsewhere: false,
        file_hash: None,
        misses_data: false,
    };
    let mut pinned = json!({
        "lineage": pinned, "epoch": 13, "cluster_version": 9, "nodes": [3, 4], "only_exports": false,
        "revision": "{}", "obstacle": "why", "sender": 3, "ancestry": {"times": {"13": 99}, "hashes": [7]}, "removed": [5],
    });
    assert_eq!(json!(greeting), pinned);

    pinned["later"] = json!(1);
    assert_eq!(
        serde_json::from_value::<Greeting>(pinned).unwrap(),
        greeting
    );
}

#[test]
fn founded_is_accepted_as_people_save_it_and_is_not_stored() {
    let plain = Topology::parse("file", &text(TWO)).unwrap();
    for line in [
        "founded = true",
        "\u{feff}founded = true",
        "\u{feff}# für später\n\tfounded=true  # since May",
        "\"founded\" = true",
        "founded = false",
        "# founded = true",
    ] {
        for newline in ["\n", "\r\n"] {
            let saved = format!("{line}\n{}", text(TWO)).replace('\n', newline);
            assert_eq!(Topology::parse("file", &saved).unwrap(), plain);

            let stored = Revision::first("file", &saved).unwrap().text;
            assert!(
                !stored
                    .parse::<toml::Table>()
                    .unwrap()
                    .contains_key("founded"),
                "{stored:?}"
            );
            assert_eq!(stored.lines().count(), saved.lines().count());
        }
    }
}

#[test]
fn founded_in_quotes_is_refused_with_its_line() {
    let saved = format!("# shop\nfounded = \"true\"\n{}", text(TWO));
    let error = Revision::first("file", &saved).unwrap_err();
    assert_eq!(error.line, 2);
    assert!(error.message.contains("without quotes"), "{error}");
}

#[test]
fn founded_at_the_end_of_the_file_is_not_ignored() {
    let error = Revision::first("file", &(text(TWO) + "founded = true\n")).unwrap_err();
    assert!(error.message.contains("founded"), "{error}");
}
