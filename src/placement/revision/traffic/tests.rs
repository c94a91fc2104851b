//! Caps and priorities in files, by command, and beside other changes.

use serde_json::json;
use sterna_core::growth::Decision;
use sterna_core::{CLUSTER_VERSION, KeyspaceId, NodeId, Priority, RegionId, TrafficPolicy};

use crate::tests::{at, change};
use crate::{Cap, CapChange, ChangeError, KeyspaceChange, Revision, Topology, layout};

const LOCAL: &str = include_str!("../../../../regions/local.toml");
const CAP: &str = "[[cap]]\nfrom = \"us-east\"\nto = \"eu-west\"\nmbit = 8\n";
const KEYSPACE: &str = "[[keyspace]]\nname = \"logs\"\nmerge = \"lww\"\n";

fn cluster() -> Revision {
    Revision::first("f", LOCAL)
        .unwrap()
        .with_version(CLUSTER_VERSION)
}

fn with_cap(revision: &Revision, to: &str, mbit: Option<f64>) -> Result<Revision, ChangeError> {
    let change = CapChange {
        from: "us-east".to_owned(),
        to: to.to_owned(),
        cap: mbit.map(|mbit| Cap::from_mbit(mbit).unwrap()),
    };
    revision.change_cap(&change, at(0))
}

fn with_priority(revision: &Revision, priority: &str) -> Result<Revision, ChangeError> {
    let options = serde_json::from_value(json!({ "priority": priority })).unwrap();
    revision.change_keyspace("default", KeyspaceChange::Set(options), at(0))
}

fn policy(revision: &Revision, node: &str) -> TrafficPolicy {
    let topology = revision.topology().unwrap();
    layout(&topology, 0, CLUSTER_VERSION, NodeId::of(node)).traffic
}

#[test]
fn a_cap_holds_in_one_direction_until_it_is_removed() {
    let first = with_cap(&cluster(), "eu-west", Some(0.5)).unwrap();
    let capped = with_cap(&first, "eu-west", Some(8.0)).unwrap();
    assert_eq!(
        policy(&capped, "us-east-2").caps,
        [(RegionId::of("eu-west"), 1_000_000)].into()
    );
    assert!(policy(&capped, "eu-west-1").caps.is_empty());
    assert_eq!(
        capped.history[1].changes,
        ["change the cap from us-east to eu-west: Mbit/s 0.5 -> 8"]
    );
    assert!(capped.history[1].is_by_command());

    assert_eq!(with_cap(&capped, "eu-west", Some(8.0)).unwrap(), capped);
    assert_eq!(with_cap(&capped, "eu-west", None).unwrap().text, LOCAL);
}

#[test]
fn a_change_of_traffic_alone_is_complete_at_once() {
    let by_file = change(&cluster(), &format!("{LOCAL}{CAP}")).unwrap();
    let by_command = with_priority(&by_file, "low").unwrap();
    assert!(by_command.unfinished.is_empty());
    assert_eq!(
        policy(&by_command, "eu-west-1").priorities[&KeyspaceId::of("default")],
        Priority::Low
    );

    let mixed = change(&cluster(), &format!("{LOCAL}{CAP}{KEYSPACE}")).unwrap();
    assert_eq!(mixed.unfinished, [LOCAL]);
}

#[test]
fn a_priority_can_change_during_a_growth_and_survives_it() {
    let growing = cluster().begin_growth("default", 64, &[], at(0)).unwrap();
    let changed = with_priority(&growing, "high").unwrap();
    assert_eq!(changed.growth, growing.growth);

    let (growth, _) = changed.topology().unwrap().growth.unwrap();
    let grown = changed
        .advance_growth(growth.stage, Decision::Switch, at(0))
        .unwrap();
    for revision in [changed, grown] {
        assert_eq!(
            policy(&revision, "us-east-1").priorities[&growth.copy],
            Priority::High
        );
    }
}

#[test]
fn an_abort_keeps_what_was_set_during_the_change() {
    let region = "[[region]]\nname = \"sa\"\n[[region.node]]\nid = \"sa-1\"\nzone = \"a\"\nhttp = \"127.0.0.1:1\"\npeer = \"127.0.0.1:2\"\n";
    let (nodes, _) = LOCAL.split_once("[[keyspace]]").unwrap();
    let text =
        format!("{nodes}[[keyspace]]\nname = \"default\"\nmerge = \"lww\"\nreplication = 1\n");
    let first = Revision::first("f", &text)
        .unwrap()
        .with_version(CLUSTER_VERSION);

    let mut revision = change(&first, &format!("{text}{region}")).unwrap();
    revision = with_cap(&revision, "eu-west", Some(8.0)).unwrap();
    revision = with_priority(&revision, "low").unwrap();
    let expected = policy(&revision, "us-east-1");
    revision = with_cap(&revision, "sa", Some(1.0)).unwrap();
    assert_eq!(revision.unfinished.len(), 1);

    let aborted = change(&revision, &revision.unfinished[0]).unwrap();
    assert_eq!(policy(&aborted, "us-east-1"), expected);
}

#[test]
fn mistakes_are_refused_with_their_remedy() {
    for (entry, remedy) in [
        (CAP.replace("eu-west", "mars"), "use one of us-east"),
        (CAP.replace("eu-west", "us-east"), "two different"),
        (CAP.replace('8', "0"), "use 0.1 to"),
        (CAP.replace('8', "nan"), "use 0.1 to"),
        (CAP.repeat(2), "remove one"),
        (format!("{KEYSPACE}priority = \"top\""), "use \"low\""),
        (
            format!("{KEYSPACE}strong = true\npriority = \"low\""),
            "leave `priority` out",
        ),
    ] {
        let error = Topology::parse("f", &format!("{LOCAL}{entry}")).unwrap_err();
        assert!(error.message.contains(remedy), "{error}");
    }

    let error = with_cap(&cluster(), "mars", None).unwrap_err();
    assert!(error.to_string().contains("no region `mars`"), "{error}");
}
