//! New clusters have the newest defaults, and upgraded ones get them with `sterna upgrade finish`.

use std::fmt::Write as _;

use serde_json::json;
use sterna_core::{CLUSTER_VERSION, NodeId, RegionId};

use crate::tests::{at, change};
use crate::{KeyspaceChange, Revision, keyspace_options, with_kept_defaults};

/// The last version with the earlier defaults.
const EARLIER: u16 = 11;
const REGIONS: [&str; 3] = ["us", "eu", "ap"];
const IN_EU: &str = "regions = ['eu']";
const STRONG_IN_EU: &str = "regions = ['eu']\nstrong = true";

/// Regions with these numbers of nodes, and the keyspace `people` with these options.
fn text(sizes: &[usize], options: &str) -> String {
    let mut text = "cluster = 'test'\npartitions = 2\n".to_owned();
    for (region, size) in REGIONS.iter().zip(sizes) {
        writeln!(text, "[[region]]\nname = '{region}'").unwrap();
        for number in 1..=*size {
            let node = format!("{region}-{number}");
            let addresses = format!("http = '{node}:1'\npeer = '{node}:2'");
            writeln!(
                text,
                "[[region.node]]\nid = '{node}'\nzone = '{node}'\n{addresses}"
            )
            .unwrap();
        }
    }
    text + "[[keyspace]]\nname = 'people'\nmerge = 'lww'\n" + options
}

fn cluster(cluster_version: u16, sizes: &[usize], options: &str) -> Revision {
    let first = Revision::first("file", &text(sizes, options)).unwrap();
    first.with_version(cluster_version)
}

fn upgrade(revision: &Revision) -> Revision {
    let raised = revision.raise(CLUSTER_VERSION, at(1));
    Revision::parse(&serde_json::to_vec(&raised).unwrap()).unwrap()
}

/// The replicas of a partition of `people` in each region, as the nodes place them.
fn replicas(revision: &Revision) -> [usize; 3] {
    let topology = revision.topology().unwrap();
    let layout = revision.layout(&topology, NodeId::of("us-1"));
    let partition = topology.keyspaces[0].partition(0);
    REGIONS.map(|region| layout.replicas(partition, RegionId::of(region)).len())
}

fn is_confined(revision: &Revision) -> bool {
    revision.topology().unwrap().keyspaces[0].is_confined()
}

fn last_changes(revision: &Revision) -> String {
    revision.history.last().unwrap().changes.join("\n")
}

#[test]
fn each_region_with_three_nodes_gets_three_replicas() {
    for options in ["", "partitions = 4"] {
        let new = cluster(CLUSTER_VERSION, &[3, 1, 2], options);
        assert_eq!(replicas(&new), [3, 1, 1], "{options}");
    }

    let stated = cluster(CLUSTER_VERSION, &[3, 1, 4], "replication = 1");
    assert_eq!(replicas(&stated), [1, 1, 1]);
}

#[test]
fn an_existing_cluster_keeps_its_placement_until_it_applies_its_file_after_the_upgrade() {
    let old = cluster(EARLIER, &[3, 1, 4], "");
    assert_eq!(replicas(&old), [1, 1, 1]);

    let upgraded = upgrade(&old);
    assert_eq!(replicas(&upgraded), [1, 1, 1]);
    assert!(last_changes(&upgraded).contains("keep `replication = 1` in keyspace people"));

    let applied = change(&upgraded, &old.text).unwrap();
    assert_eq!(replicas(&applied), [3, 1, 3]);
}

#[test]
fn a_small_region_can_join_but_no_region_loses_replicas_unasked() {
    let (large, with_small) = (text(&[3], ""), text(&[3, 1], ""));
    let joined = change(&cluster(CLUSTER_VERSION, &[3], ""), &with_small).unwrap();
    assert_eq!(replicas(&joined), [3, 1, 0]);

    let refusal = change(&cluster(EARLIER, &[3], ""), &with_small).unwrap_err();
    assert!(
        refusal.to_string().contains("3 copies in region `us`"),
        "{refusal}"
    );

    let shrunk = change(&cluster(CLUSTER_VERSION, &[3, 3], ""), &text(&[3, 2], ""));
    let refusal = shrunk.unwrap_err();
    assert!(
        refusal.to_string().contains("3 copies in region `eu`"),
        "{refusal}"
    );

    // A leaving region keeps its replicas. Earlier releases give it those of the others.
    for (version, wanted) in [(CLUSTER_VERSION, [3, 1, 0]), (EARLIER, [3, 2, 0])] {
        let leaving = change(&cluster(version, &[3, 2], ""), &large).unwrap();
        assert_eq!(replicas(&leaving), wanted, "{version}");
    }
}

#[test]
fn the_upgrade_confines_all_keyspaces_with_regions_but_the_strong_ones() {
    for (options, is_confined_after) in [("", false), (IN_EU, true), (STRONG_IN_EU, false)] {
        let old = cluster(EARLIER, &[1, 1], options);
        assert!(!is_confined(&old), "{options}");
        assert_eq!(is_confined(&upgrade(&old)), is_confined_after, "{options}");
    }

    let upgraded = upgrade(&cluster(EARLIER, &[1, 1], STRONG_IN_EU));
    assert!(upgraded.text.contains("confined = false"));
    assert!(is_confined(&cluster(
        CLUSTER_VERSION,
        &[1, 1],
        STRONG_IN_EU
    )));

    let stated = cluster(
        EARLIER,
        &[1, 1],
        &format!("{STRONG_IN_EU}\nconfined = true"),
    );
    assert!(is_confined(&upgrade(&stated)));
}

#[test]
fn an_abort_after_the_upgrade_keeps_the_exception() {
    let old = cluster(EARLIER, &[1, 1], STRONG_IN_EU);
    let upgraded = upgrade(&change(&old, &text(&[1, 1, 1], STRONG_IN_EU)).unwrap());

    let aborted = change(&upgraded, &upgraded.unfinished[0]).unwrap();
    assert!(!is_confined(&aborted));

    let stated = cluster(
        EARLIER,
        &[1, 1],
        &format!("{STRONG_IN_EU}\nconfined = true"),
    );
    let upgraded = upgrade(&change(&stated, &text(&[1, 1, 1], STRONG_IN_EU)).unwrap());
    assert!(upgraded.unfinished[0].contains("confined = true"));
}

#[test]
fn an_operator_can_state_confinement_before_the_upgrade() {
    let regions = "regions = ['us', 'eu']";
    let old = cluster(EARLIER, &[3, 1], regions);
    let with =
        |option: &str| change(&old, &text(&[3, 1], &format!("{regions}\n{option}"))).unwrap();

    assert!(is_confined(&with("confined = true")));
    assert!(!is_confined(&upgrade(&with("confined = false"))));
}

#[test]
fn a_strong_keyspace_is_confined_only_if_its_creator_has_named_regions() {
    for (options, wanted) in [
        (json!({"strong": true}), false),
        (json!({"strong": true, "regions": ["eu"]}), true),
        (
            json!({"strong": true, "regions": ["eu"], "confined": false}),
            false,
        ),
    ] {
        let create = KeyspaceChange::Create(serde_json::from_value(options.clone()).unwrap());
        let created = cluster(CLUSTER_VERSION, &[1, 1], "").change_keyspace("locks", create, at(1));

        let topology = created.unwrap().topology().unwrap();
        assert_eq!(topology.keyspaces[1].is_confined(), wanted, "{options}");
    }
}

#[test]
fn a_region_that_begins_alone_has_the_defaults_of_its_file() {
    for (sizes, options, wanted) in [([3, 1], "", 12), ([1, 1], IN_EU, 12), ([3, 3], "", 11)] {
        let text = text(&sizes, options);
        let first = Revision::first("file", &text).unwrap();

        let first = first.for_empty_node(&first.topology().unwrap());
        assert_eq!(first.cluster_version, wanted, "{sizes:?}, {options}");
    }
}

#[test]
fn a_backup_learns_that_a_keyspace_is_confined_by_default() {
    for (version, wanted) in [(CLUSTER_VERSION, Some(json!(true))), (EARLIER, None)] {
        let revision = cluster(version, &[1, 1], IN_EU);
        let stated = keyspace_options(&revision.text);

        let options = with_kept_defaults(stated, &revision.topology().unwrap());
        assert_eq!(options["people"].get("confined"), wanted.as_ref());
    }
}
