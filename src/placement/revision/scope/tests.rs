//! What changes wait for, and which of them name founders.

use std::collections::BTreeSet;

use sterna_core::node::{DiskId, SettledReport};
use sterna_core::{CLUSTER_VERSION, NodeId, PartitionId, RegionId};

use crate::Revision;
use crate::healing::Step;
use crate::tests::{at, change};

const NEW: &str = "[[keyspace]]\nname = 'new'\nmerge = 'lww'\n";

/// Four nodes in `us`, three in `eu`, and a keyspace in each of these regions.
fn text() -> String {
    let region = |(name, count): (&str, u8)| {
        let nodes = (1..=count).map(|n| {
            format!("{{ id = '{name}-{n}', zone = 'z{n}', http = '{name}{n}:1', peer = '{name}{n}:2' }},\n")
        });
        let nodes = String::from_iter(nodes);
        format!(
            "[[region]]\nname = '{name}'\nnode = [\n{nodes}]\n[[keyspace]]\nname = 'in-{name}'\nmerge = 'lww'\nregions = ['{name}']\n"
        )
    };
    let regions = [("us", 4), ("eu", 3)].map(region).concat();
    format!("cluster = 'c'\npartitions = 8\nout_after_s = 600\n{regions}")
}

fn without_us_4(text: &str) -> String {
    let lines = text.split_inclusive('\n');
    lines.filter(|line| !line.contains("us-4")).collect()
}

fn first() -> Revision {
    let first = Revision::first("file", &text()).unwrap();
    first.with_version(CLUSTER_VERSION)
}

/// What a node does with each revision before it stores it.
fn stored(before: &Revision, mut next: Revision) -> Revision {
    let topology = before.topology().unwrap();
    let disks = topology.nodes().map(|it| (it.id, DiskId(7))).collect();

    next.name_founders(before, &disks).unwrap();
    next.set_scope(before, false).unwrap();
    Revision::parse(&serde_json::to_vec(&next).unwrap()).unwrap()
}

fn apply(before: &Revision, text: &str) -> Revision {
    stored(before, change(before, text).unwrap())
}

fn put_out(before: &Revision, node: &str) -> Revision {
    stored(
        before,
        before.heal(Step::PutOut(NodeId::of(node)), 0).unwrap(),
    )
}

/// The keyspaces and nodes that a change waits for, if all nodes but the `silent` ones have reported, and nothing has settled.
fn waits(revision: &Revision, silent: &[&str]) -> String {
    let topology = revision.topology().unwrap();
    let layout = revision.layout(&topology, NodeId(0));
    let report = SettledReport {
        epoch: revision.epoch,
        ..SettledReport::default()
    };
    let up = topology.nodes().filter(|it| !silent.contains(&&*it.name));
    let found = revision.outstanding(&layout, &up.map(|it| (it.id, report.clone())).collect());

    let partitions = found.unsettled.values().flatten();
    let keyspaces = partitions.filter_map(|it| Some(&*topology.keyspace(it.keyspace)?.name));
    let nodes = found
        .awaited
        .iter()
        .map(|it| &*topology.node(*it).unwrap().name);
    Vec::from_iter(BTreeSet::from_iter(keyspaces.chain(nodes))).join(" ")
}

/// The regions in which the keyspace `new` has named founders.
fn founded(revision: &Revision) -> Vec<&'static str> {
    let topology = revision.topology().unwrap();
    let layout = revision.layout(&topology, NodeId(0));
    let keyspace = topology.keyspace_named("new").unwrap().id;

    let partition = PartitionId { keyspace, index: 0 };
    let has_founders = |it: &&str| layout.named_founders(partition, RegionId::of(it)).is_some();
    ["us", "eu"].into_iter().filter(has_founders).collect()
}

#[test]
fn a_change_waits_only_for_what_it_moves() {
    let text = text();
    for (next, wanted) in [
        (text.replace("600", "60"), ""),
        (format!("{text}[limits]\nrequests_max = 77\n"), ""),
        (format!("{text}consistency = 'eventual'\n"), ""),
        (format!("{text}{NEW}"), "new"),
        (format!("{text}replication = 1\n"), "eu-1 in-eu"),
        (without_us_4(&text), "in-us us-1"),
        (text.replace("z4", "z1"), "in-us us-1"),
        (
            format!("even_placement = true\n{text}"),
            "eu-1 in-eu in-us us-1",
        ),
    ] {
        assert_eq!(
            waits(&apply(&first(), &next), &["us-1", "eu-1"]),
            wanted,
            "{next}"
        );
    }
}

#[test]
fn every_change_waits_for_a_region_that_has_not_heard_of_it() {
    let changed = apply(&first(), &text().replace("600", "60"));
    let silent = ["us-1", "eu-1", "eu-2", "eu-3"];
    assert_eq!(waits(&changed, &silent), "eu-1 eu-2 eu-3");
}

#[test]
fn a_later_change_or_an_abort_still_waits_for_an_earlier_move() {
    let moved = without_us_4(&text());
    let moving = apply(&first(), &moved);
    for next in [moved.replace("600", "60"), text()] {
        assert_eq!(waits(&apply(&moving, &next), &[]), "in-us");
    }
}

#[test]
fn no_change_waits_for_self_healing_or_names_a_node_that_is_out() {
    let healing = put_out(&apply(&first(), &text().replace("600", "60")), "us-4");
    assert_eq!(waits(&healing, &["us-4"]), "");

    let removing = apply(&healing, &without_us_4(&text()));
    assert_eq!(waits(&removing, &["us-4"]), "in-us");
}

#[test]
fn a_new_keyspace_waits_for_nodes_only_without_a_majority() {
    let created = apply(&first(), &(text() + NEW));
    assert_eq!(waits(&created, &["eu-1", "eu-2"]), "eu-1 eu-2 new");
}

#[test]
fn founders_last_until_their_group_moves_and_never_return() {
    let with_new = text() + NEW;
    let created = apply(&first(), &with_new);
    assert_eq!(founded(&created), ["us", "eu"]);
    assert_eq!(
        founded(&apply(&created, &with_new.replace("600", "60"))),
        ["us", "eu"]
    );
    assert_eq!(founded(&put_out(&created, "us-4")), ["eu"]);

    let moved = apply(&created, &without_us_4(&with_new));
    assert_eq!(founded(&apply(&moved, &with_new)), ["eu"]);

    let finished = stored(&created, created.finish(at(0)).unwrap());
    assert!(finished.founders.is_empty() && finished.scope.is_none());
}

#[test]
fn a_keyspace_that_returns_with_its_data_has_no_founders() {
    let with_new = text() + NEW;
    let dropped = apply(&apply(&first(), &with_new), &text());
    assert_eq!(founded(&apply(&dropped, &with_new)), [""; 0]);

    let create = crate::KeyspaceChange::Create(crate::KeyspaceOptions::new());
    let anew = dropped.change_keyspace("new", create, at(0)).unwrap();
    assert_eq!(founded(&stored(&dropped, anew)), ["us", "eu"]);
}
