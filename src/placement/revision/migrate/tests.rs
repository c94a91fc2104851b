//! Revisions as older releases have stored them.

use serde_json::{Value, json};
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};

use crate::migrate::{lift_options, lift_text};
use crate::tests::{GOOD, at, change};
use crate::{KeyspaceChange, Revision, Topology, keyspace_options, with_kept_defaults};

const LOCAL: &str = include_str!("../../../../regions/local.toml");

fn first(text: &str) -> Revision {
    Revision::first("f", text).unwrap()
}

/// Stores a revision as a release with this cluster version did, and reads it.
fn opened(revision: &Revision, cluster_version: u16) -> Revision {
    let mut stored = json!(revision);
    stored["level"] = cluster_version.into();
    if cluster_version == 1 {
        stored.as_object_mut().unwrap().remove("level");
    }
    Revision::parse(stored.to_string().as_bytes()).unwrap()
}

fn with_old_names(text: &str) -> String {
    let text = text.replace("[limits]\n", "[limits]\n  silence_max_ms = 1500 # \u{fc}\n");
    text.replace("\"all_regions\"", "\"each_quorum\" # or one")
}

fn whole_sets(revision: &Revision, keyspace: &str) -> Option<bool> {
    let topology = revision.topology().unwrap();
    topology.keyspace_named(keyspace).unwrap().whole_sets
}

#[test]
fn only_the_version_rises_and_never_beyond_the_previous_one() {
    let changed = change(&first(GOOD), &GOOD.replace("all_regions", "eventual")).unwrap();

    for version in 1..=CLUSTER_VERSION {
        let wanted = changed.with_version(version.max(CLUSTER_VERSION_MIN));
        let lifted = opened(&changed, version);

        assert_eq!(lifted, wanted, "{version}");
        assert_eq!(opened(&lifted, lifted.cluster_version), lifted);
    }
}

#[test]
fn old_names_are_replaced_in_all_stored_texts() {
    let mut old = first(GOOD);
    old.text = with_old_names(GOOD);
    old.unfinished = vec![format!("\u{feff}{}", old.text.replace('\n', "\r\n"))];

    for version in [1, CLUSTER_VERSION_MIN] {
        let lifted = opened(&old, version);
        for text in [&lifted.text, &lifted.unfinished[0]] {
            assert_eq!(Topology::parse("f", text), Topology::parse("f", GOOD));
        }
    }
    assert_eq!(keyspace_options(&old.text), keyspace_options(GOOD));
}

#[test]
fn each_old_level_has_its_successor() {
    for (old, new) in [
        ("one", "eventual"),
        ("unsafe-one", "eventual"),
        ("local_quorum", "regional"),
        ("each_quorum", "all_regions"),
        ("all", "all_regions"),
        ("strong", "strong"),
    ] {
        let mut options = serde_json::from_value(json!({"consistency": old})).unwrap();
        lift_options(&mut options);
        assert_eq!(Value::Object(options), json!({"consistency": new}));

        let inline = format!("keyspace = [{{ name = 'one', consistency = '{old}' }}]");
        let lifted: toml::Table = lift_text(&inline).parse().unwrap();
        assert_eq!(
            json!(lifted),
            json!({"keyspace": [{"name": "one", "consistency": new}]})
        );
    }
}

#[test]
fn a_file_with_old_names_is_told_what_to_write() {
    let refusal = |text: &str| Revision::first("f", text).unwrap_err().to_string();

    assert_eq!(
        refusal(&GOOD.replace("[limits]\n", "[limits]\nsilence_max_ms = '2s'\n")),
        "f:4: `silence_max_ms` no longer exists: remove it"
    );

    let renamed = refusal(&GOOD.replace("all_regions", "each_quorum"));
    assert!(
        renamed.starts_with("f:34:") && renamed.contains("`all_regions`"),
        "{renamed}"
    );
}

#[test]
fn a_directory_without_a_topology_is_not_lifted_beyond_the_previous_version() {
    let file = first(&format!("encrypted_volumes = true\n{GOOD}"));
    let started = file.or_stored(None).unwrap();

    assert_eq!(started.cluster_version, CLUSTER_VERSION_MIN);
    assert!(!started.text.contains("encrypted_volumes"));
}

#[test]
fn an_edited_file_keeps_the_whole_sets_of_a_cluster_without_changes() {
    let edited = first(&format!(
        "{LOCAL}\n[[keyspace]]\nname = 'more'\nmerge = 'lww'\n"
    ));
    let started = edited.or_stored(Some(opened(&first(LOCAL), 8))).unwrap();

    assert!(started.text.contains("'more'"));
    assert_eq!(whole_sets(&started, "cache"), Some(true));
}

#[test]
fn a_backup_learns_the_whole_sets_of_a_cache() {
    let lifted = opened(&first(LOCAL), 8);
    let options = with_kept_defaults(keyspace_options(&lifted.text), &lifted.topology().unwrap());

    assert_eq!(options["cache"]["whole_sets"], true);
    assert!(!options["redis"].contains_key("whole_sets"));
}

#[test]
fn a_cache_of_version_8_keeps_its_whole_sets() {
    let options = |json| serde_json::from_value(json).unwrap();
    let command = |from: &Revision, change| from.change_keyspace("pages", change, at(0)).unwrap();
    let set = |from: &Revision, json| command(from, KeyspaceChange::Set(options(json)));
    let create = |from: &Revision| {
        let cache = json!({"merge": "redis", "max_bytes": "1GB", "eviction": "allkeys-lru"});
        command(from, KeyspaceChange::Create(options(cache)))
    };

    let old = create(&first(LOCAL));
    for (version, wanted) in [(7, None), (8, Some(true)), (9, None)] {
        let upgraded = opened(&old, version).raise(CLUSTER_VERSION, at(0));
        assert_eq!(whole_sets(&upgraded, "pages"), wanted);

        // The operator's file knows nothing of the option.
        let file = format!("{}\n[[keyspace]]\nname = 'more'\nmerge = 'lww'\n", old.text);
        let applied = change(&upgraded, &file).unwrap();
        assert_eq!(whole_sets(&applied, "pages"), wanted);

        let with_tags = set(&upgraded, json!({"whole_sets": false}));
        assert_eq!(whole_sets(&with_tags, "pages"), Some(false));

        let unlimited = set(&upgraded, json!({"max_bytes": null}));
        assert_eq!(whole_sets(&unlimited, "pages"), None);
        let unlimited = set(&with_tags, json!({"max_bytes": null}));
        assert_eq!(whole_sets(&unlimited, "pages"), Some(false));

        let dropped = command(&upgraded, KeyspaceChange::Drop);
        let created_again = create(&dropped.finish(at(0)).unwrap());
        assert_eq!(whole_sets(&created_again, "pages"), None);
    }
}
