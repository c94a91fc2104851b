//! New clusters have the newest defaults, and upgraded ones get them with `sterna upgrade finish`.

use std::fmt::Write as _;

use serde_json::json;
use sterna_core::{CLUSTER_VERSION, Duration, NodeId, RegionId};

use crate::tests::{at, change};
use crate::{KeyspaceChange, Placement, Revision, Topology, keyspace_options, with_kept_defaults};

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
fn the_upgrade_brings_causal_order_unless_the_operator_has_declined_it() {
    let is_causal = |revision: &Revision| {
        let topology = revision.topology().unwrap();
        topology.keyspace_named("people").unwrap().is_causal()
    };

    let old = cluster(EARLIER, &[1, 1], "");
    assert!(!is_causal(&old) && is_causal(&upgrade(&old)));

    let declined = change(&old, &text(&[1, 1], "causal = false")).unwrap();
    assert!(last_changes(&declined).contains("causal after the upgrade"));
    assert!(!is_causal(&upgrade(&declined)));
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

/// One region of five nodes, with 30 partitions in the keyspace `people`, and these lines at the top.
fn five_nodes(top: &str) -> String {
    format!("{top}\n{}", text(&[5], "")).replace("partitions = 2", "partitions = 30")
}

fn five_nodes_at(cluster_version: u16, top: &str) -> Revision {
    let first = Revision::first("file", &five_nodes(top)).unwrap();
    first.with_version(cluster_version)
}

fn out_after(revision: &Revision) -> Option<Duration> {
    revision.topology().unwrap().out_after
}

/// The nodes of each partition of a keyspace, the leader first.
fn places(revision: &Revision, name: &str) -> Vec<Vec<NodeId>> {
    let topology = revision.topology().unwrap();
    let (keyspace, placement) = (
        topology.keyspace_named(name).unwrap(),
        Placement::new(&topology),
    );

    let numbers = 0..keyspace.partition_count(topology.partitions);
    Vec::from_iter(numbers.map(|it| placement.members(keyspace.partition(it))))
}

/// Whether each of the five nodes has a fifth of the 90 replicas.
fn is_even(revision: &Revision, name: &str) -> bool {
    let replicas = places(revision, name).concat();
    let share = |node| replicas.iter().filter(|it| *it == node).count();
    replicas.iter().all(|node| share(node) == 18)
}

fn complete(revision: &Revision, text: &str) -> Revision {
    change(revision, text).unwrap().finish(at(1)).unwrap()
}

fn by_command(revision: &Revision, name: &str, change: KeyspaceChange) -> Revision {
    let changed = revision.change_keyspace(name, change, at(1)).unwrap();
    changed.finish(at(1)).unwrap()
}

fn create(revision: &Revision, name: &str) -> Revision {
    by_command(
        revision,
        name,
        KeyspaceChange::Create(serde_json::Map::new()),
    )
}

#[test]
fn self_healing_is_on_by_default_only_at_the_new_version() {
    for (version, top, wanted_s) in [
        (EARLIER, "", None),
        (EARLIER, "out_after_s = 30", Some(30)),
        (CLUSTER_VERSION, "", Some(600)),
        (CLUSTER_VERSION, "out_after_s = 30", Some(30)),
        (CLUSTER_VERSION, "out_after_s = 0", None),
        (CLUSTER_VERSION, "out_after_s = '0s'", None),
    ] {
        let wanted = wanted_s.map(Duration::from_secs);
        assert_eq!(
            out_after(&five_nodes_at(version, top)),
            wanted,
            "{version}, {top}"
        );
    }
}

#[test]
fn a_time_that_is_too_short_does_not_pass_for_off() {
    for top in ["out_after_s = 9", "out_after_s = -1"] {
        let error = Topology::parse("file", &five_nodes(top)).unwrap_err();
        assert!(
            error
                .message
                .ends_with("use 10 to 604800, or 0 to turn self-healing off"),
            "{error}"
        );
    }
}

#[test]
fn the_upgrade_says_if_it_turns_self_healing_on() {
    for (top, wanted_s, is_said) in [("", 600, true), ("out_after_s = 30", 30, false)] {
        let upgraded = upgrade(&five_nodes_at(EARLIER, top));
        assert_eq!(out_after(&upgraded), Some(Duration::from_secs(wanted_s)));
        assert_eq!(
            last_changes(&upgraded).contains("turn self-healing on"),
            is_said
        );
    }
}

#[test]
fn self_healing_can_be_turned_off_and_on_again() {
    let off = change(
        &five_nodes_at(CLUSTER_VERSION, ""),
        &five_nodes("out_after_s = 0"),
    )
    .unwrap();
    assert_eq!(out_after(&off), None);
    assert!(last_changes(&off).ends_with("out_after_s default(600s) -> off"));

    let on = change(&off, &five_nodes("")).unwrap();
    assert_eq!(out_after(&on), Some(Duration::from_mins(10)));
}

#[test]
fn the_earlier_version_never_stores_the_value_for_off() {
    let (old, off) = (five_nodes_at(EARLIER, ""), five_nodes("out_after_s = 0"));
    let refusal = change(&old, &off).unwrap_err().to_string();
    assert!(
        refusal.contains("`out_after_s = 0`") && refusal.contains("upgrade finish"),
        "{refusal}"
    );

    let file = Revision::first("file", &off).unwrap();
    assert_eq!(file.cluster_version, CLUSTER_VERSION);
    let restarted = file.or_stored(Some(old)).unwrap();
    assert_eq!(
        (restarted.cluster_version, out_after(&restarted)),
        (EARLIER, None)
    );
    assert!(!restarted.text.contains("out_after_s"));
}

#[test]
fn a_new_cluster_is_even_from_its_first_start_whatever_its_file_says() {
    for top in ["", "even_placement = false", "even_placement = true"] {
        let first = Revision::first("file", &five_nodes(top)).unwrap();
        let empty = first.for_empty_node(&first.topology().unwrap());
        assert!(is_even(&empty, "people"), "{top}");

        let founded = empty.with_version(CLUSTER_VERSION);
        let restarted = first.or_stored(Some(founded)).unwrap();
        assert_eq!(places(&restarted, "people"), places(&empty, "people"));
    }
}

#[test]
fn neither_the_upgrade_nor_the_same_file_moves_a_replica() {
    for (top, was_even) in [
        ("", false),
        ("even_placement = false", false),
        ("even_placement = true", true),
    ] {
        let old = five_nodes_at(EARLIER, top);
        assert_eq!(is_even(&old, "people"), was_even);

        let upgraded = upgrade(&old);
        assert_eq!(
            last_changes(&upgraded).contains("keep the replicas of people"),
            !was_even
        );
        assert!(upgraded.has_same_topology(&old.topology().unwrap()));

        let file = Revision::first("file", &old.text).unwrap();
        let restarted = file.or_stored(Some(upgraded.clone())).unwrap();
        let edited = complete(&upgraded, &five_nodes("out_after_s = 30"));
        for later in [upgraded, restarted, edited] {
            assert_eq!(places(&later, "people"), places(&old, "people"), "{top}");
        }
    }
}

#[test]
fn only_keyspaces_that_are_created_after_the_upgrade_are_even() {
    let upgraded = upgrade(&create(&five_nodes_at(EARLIER, ""), "before"));
    let later = create(&upgraded, "after");
    assert!(!is_even(&later, "before") && is_even(&later, "after"));

    let again = create(
        &by_command(&later, "before", KeyspaceChange::Drop),
        "before",
    );
    assert!(is_even(&again, "before"));
}

#[test]
fn a_keyspace_that_was_dropped_before_the_upgrade_returns_to_its_replicas() {
    let strong = json!({"strong": true, "replication": 3});
    for options in [json!({}), strong] {
        let create = || KeyspaceChange::Create(serde_json::from_value(options.clone()).unwrap());
        let mut revision = five_nodes_at(EARLIER, "");

        // The second keyspace has a generation.
        for _ in 0..2 {
            let old = by_command(&revision, "carts", create());
            revision = by_command(&old, "carts", KeyspaceChange::Drop);

            let back = complete(&upgrade(&revision), &old.text);
            assert_eq!(places(&back, "carts"), places(&old, "carts"), "{options}");
        }
    }
}

#[test]
fn even_placement_moves_old_keyspaces_for_good_unless_it_is_aborted() {
    let (old, even) = (
        five_nodes_at(EARLIER, ""),
        five_nodes("even_placement = true"),
    );
    let after_upgrade = change(&upgrade(&old), &even).unwrap();
    let across_upgrade = upgrade(&change(&old, &even).unwrap());

    for moving in [after_upgrade, across_upgrade] {
        assert!(is_even(&moving, "people"));
        let aborted = complete(&moving, &moving.unfinished[0]);
        assert_eq!(places(&aborted, "people"), places(&old, "people"));

        let without_line = complete(&moving.finish(at(1)).unwrap(), &old.text);
        assert!(is_even(&without_line, "people"));
    }
}

#[test]
fn the_earlier_version_stores_nothing_about_the_placement() {
    let json = serde_json::to_string(&create(&five_nodes_at(EARLIER, ""), "more")).unwrap();
    assert!(!json.contains("uneven"), "{json}");
}
