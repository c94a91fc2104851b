//! Keyspaces by command, and where tokens lead.

use std::sync::LazyLock;

use serde_json::{Value, json};
use sterna_core::growth::Decision;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, KeyspaceId};

use crate::file::document::Document;
use crate::revision::keyspaces::UNDO_MAX_MS;
use crate::tests::{at, change};
use crate::{AccessToken, ChangeError, Keyspace, KeyspaceChange, MergePolicy, Revision, Topology};

const LOCAL: &str = include_str!("../../../../regions/local.toml");
/// The same file without a keyspace for tables.
static FILE: LazyLock<String> =
    LazyLock::new(|| LOCAL.replace("merge = \"tables\"", "merge = \"lww\""));
const PAGES: &str = "[[keyspace]]\nname = \"pages\"\nmerge = \"redis\"\npartitions = 1\n";

fn cluster() -> Revision {
    Revision::first("f", &FILE)
        .unwrap()
        .with_version(CLUSTER_VERSION)
}

/// Makes a change, and reads the result as other nodes do.
fn command(from: &Revision, name: &str, change: KeyspaceChange) -> Result<Revision, ChangeError> {
    let next = from.change_keyspace(name, change, at(0))?;
    Ok(Revision::parse(&serde_json::to_vec(&next).unwrap()).unwrap())
}

fn create(options: Value) -> KeyspaceChange {
    KeyspaceChange::Create(serde_json::from_value(options).unwrap())
}

fn set(options: Value) -> KeyspaceChange {
    KeyspaceChange::Set(serde_json::from_value(options).unwrap())
}

fn id(revision: &Revision, name: &str) -> KeyspaceId {
    revision
        .topology()
        .unwrap()
        .keyspace_named(name)
        .unwrap()
        .id
}

fn with_token(from: &Revision, name: &str, keyspaces: &str) -> Result<Revision, ChangeError> {
    let mut keyspaces = keyspaces.split_whitespace().map(str::to_owned);
    let token = AccessToken {
        keyspace: keyspaces.next(),
        other_keyspaces: keyspaces.collect(),
        ..AccessToken::default()
    };
    from.change_token(name, Some(token), at(0))
}

fn leads_to(revision: &Revision, token: &str) -> String {
    revision.tokens[token]
        .redis_keyspace(&revision.topology().unwrap())
        .unwrap()
        .to_owned()
}

#[test]
fn commands_keep_the_rest_of_the_file() {
    let options = json!({"merge": "redis", "max_bytes": "1GB", "eviction": "allkeys-lru"});
    let created = command(&cluster(), "pages", create(options)).unwrap();
    assert!(created.text.contains("max_bytes = 1000000000\n"));
    assert_eq!(
        command(&created, "pages", set(json!({"max_bytes": "1000MB"}))).unwrap(),
        created
    );
    let unlimited = command(&created, "pages", set(json!({"max_bytes": null}))).unwrap();
    assert!(unlimited.text.contains(PAGES), "{}", unlimited.text);
    assert_eq!(
        command(&unlimited, "pages", KeyspaceChange::Drop)
            .unwrap()
            .text,
        *FILE
    );
}

#[test]
fn commands_edit_files_as_people_save_them() {
    let regions = FILE.split("[[keyspace]]").next().unwrap();
    let inline = format!(
        "keyspace = [{{name = 'a', merge = 'lww', ttl_s = '1h'}}, {{name = 'redis', merge = 'redis'}}]\n{regions}"
    );
    let windows = format!(
        "\u{feff}{}",
        FILE.replace("67108864", "\"64MiB\"").replace('\n', "\r\n")
    );
    for text in [inline, windows] {
        let first = Revision::first("f", &text)
            .unwrap()
            .with_version(CLUSTER_VERSION);
        let next = command(
            &first,
            "pages",
            create(json!({"merge": "redis", "default": true})),
        )
        .unwrap();
        assert_eq!(
            next.history[0].changes,
            [
                "create keyspace pages",
                "make keyspace pages the default of Redis clients"
            ]
        );
    }
}

#[test]
fn wrong_commands_say_why() {
    let cluster = command(&cluster(), "a", create(json!({"partitions": 4096}))).unwrap();
    for (name, change, why) in [
        ("redis", create(json!({})), "exists"),
        ("x", KeyspaceChange::Drop, "does not exist"),
        ("x\"\n[limits]", create(json!({})), "is not a name"),
        ("x", create(json!({"max_size": 1})), "unknown field"),
        (
            "x",
            create(json!({"ttl_s": "1 fortnight"})),
            "is not a time",
        ),
        (
            "x",
            create(json!({"default": true})),
            "not for Redis clients",
        ),
        ("x", create(json!({"partitions": 4096})), "may have 5000"),
        ("cache", set(json!({"generation": 7})), "cannot have"),
        ("cache", set(json!({"name": "x"})), "cannot have"),
        ("cache", set(json!({"partitions": 64})), "can never change"),
    ] {
        let error = command(&cluster, name, change).unwrap_err().to_string();
        assert!(error.contains(why), "{error}");
    }
}

#[test]
fn units_are_stored_as_plain_numbers() {
    let with = |size, ttl, offset| {
        format!(
            "{}{PAGES}max_bytes = {size}\nttl_s = {ttl}\n[limits]\nmax_offset_ms = {offset}\n",
            *FILE
        )
    };
    let (text, plain) = (
        with("'1.5 MiB'", "'1d'", "'2s'"),
        with("1572864", "86400", "2000"),
    );
    assert_eq!(Revision::first("f", &text).unwrap().text, plain);
    assert_eq!(change(&cluster(), &text).unwrap().text, plain);
    for (size, why) in [("'1h'", "is not a size"), ("1GB", "\"10GB\"")] {
        let error = Topology::parse("f", &with(size, "1", "1")).unwrap_err();
        assert!(
            error.message.contains(why) && error.line == FILE.lines().count() + 5,
            "{error}"
        );
    }
}

#[test]
fn a_reused_name_has_a_new_id_that_no_file_changes() {
    let dropped = command(&cluster(), "cache", KeyspaceChange::Drop).unwrap();
    let late = dropped
        .change("f", &FILE, at(UNDO_MAX_MS + 1), |_| true)
        .unwrap();
    assert_ne!(id(&late, "cache"), id(&cluster(), "cache"));
    let again = || create(json!({"merge": "redis", "partitions": 4, "regions": ["eu-west"]}));
    let second = command(&dropped, "cache", again()).unwrap();
    let second_id = id(&second, "cache");
    assert_ne!(second_id, id(&cluster(), "cache"));
    // The unfinished drop must not send the new data to the regions of the old.
    assert_eq!(
        second
            .topology()
            .unwrap()
            .keyspace(second_id)
            .unwrap()
            .regions
            .len(),
        1
    );
    let plain = second.text.replace("\ngeneration =", "\n# generation =");
    let later = second.change("f", &plain, at(UNDO_MAX_MS + 1), |_| true);
    assert_eq!(later, Err(ChangeError::Same));
    // Another cluster begins with that file, and gets to the same epoch.
    let mut other = Revision::first("f", &second.text).unwrap();
    assert_eq!(id(&other, "cache"), second_id);
    other = command(&other, "cache", KeyspaceChange::Drop).unwrap();
    assert_eq!(other.epoch + 1, second.epoch);
    assert_ne!(
        id(&command(&other, "cache", again()).unwrap(), "cache"),
        second_id
    );
    let later = second.change("f", &FILE, at(UNDO_MAX_MS + 1), |_| true);
    assert_eq!(id(&later.unwrap(), "cache"), second_id);
    let dropped = command(&second, "cache", KeyspaceChange::Drop).unwrap();
    assert_eq!(
        id(&change(&dropped, &second.text).unwrap(), "cache"),
        second_id
    );
    assert_ne!(
        id(&command(&dropped, "cache", again()).unwrap(), "cache"),
        second_id
    );
}

/// Drops `cache`, and creates that name again.
fn recreated(from: &Revision) -> Revision {
    let dropped = command(from, "cache", KeyspaceChange::Drop).unwrap();
    command(&dropped, "cache", create(json!({"merge": "redis"}))).unwrap()
}

/// The names of the tokens that may use `cache`.
fn users(revision: &Revision) -> String {
    let tokens = revision.tokens.iter().filter(|(_, it)| it.allows("cache"));
    Vec::from_iter(tokens.map(|(name, _)| name.as_str())).join(" ")
}

#[test]
fn a_file_undoes_the_drop_of_its_generation_and_each_token_stays_with_its_keyspace() {
    let first = with_token(&cluster(), "all", "").unwrap();
    let first = with_token(&first, "first", "redis cache").unwrap();
    let second = with_token(&recreated(&first), "second", "cache").unwrap();
    let third = with_token(&recreated(&second), "third", "cache").unwrap();
    assert_eq!(users(&third), "all third");
    assert!(third.tokens["first"].allows("redis"));

    let refusal = change(&third, &first.text).unwrap_err().to_string();
    assert!(
        refusal.contains("first type `sterna keyspace drop cache`"),
        "{refusal}"
    );

    let mut present = third.clone();
    for (wanted, tokens) in [
        (&first, "all first"),
        (&third, "all third"),
        (&second, "all second"),
    ] {
        let dropped = command(&present, "cache", KeyspaceChange::Drop).unwrap();
        present = change(&dropped, &wanted.text).unwrap();

        let restored = id(&present, "cache");
        assert_eq!(
            (restored, users(&present).as_str()),
            (id(wanted, "cache"), tokens)
        );
        assert!(!present.created_at_ms.contains_key(&restored.0));
    }
}

#[test]
fn a_file_whose_drop_is_too_old_gets_no_other_data() {
    let first = with_token(&cluster(), "first", "cache").unwrap();
    let second = recreated(&first);
    let drop_at = |ms| {
        second
            .change_keyspace("cache", KeyspaceChange::Drop, at(ms))
            .unwrap()
    };
    let apply_at = |ms| drop_at(ms).change("f", &first.text, at(ms), |_| true);

    assert_eq!(
        id(&apply_at(UNDO_MAX_MS).unwrap(), "cache"),
        id(&first, "cache")
    );
    let refusal = apply_at(UNDO_MAX_MS + 1).unwrap_err().to_string();
    assert!(refusal.contains("give it `generation = 3`"), "{refusal}");

    let empty = drop_at(0)
        .change("f", &first.text, at(UNDO_MAX_MS + 1), |_| true)
        .unwrap();
    assert!(
        ![&first, &second]
            .map(|it| id(it, "cache"))
            .contains(&id(&empty, "cache"))
    );
    assert!(users(&empty).is_empty() && empty.earlier_drops.is_empty());
}

#[test]
fn a_file_from_before_a_growth_undoes_a_drop_and_tokens_outlast_both() {
    let advance =
        |from: &Revision, decision| from.advance_growth(from.epoch, decision, at(0)).unwrap();

    for before in [cluster(), recreated(&cluster()).finish(at(0)).unwrap()] {
        let before = with_token(&before, "app", "cache").unwrap();
        let growing = before.begin_growth("cache", 64, &[], at(0)).unwrap();
        let grown = advance(&advance(&growing, Decision::Close), Decision::Switch);
        assert_eq!(users(&grown), "app");

        let mut file = Document::parse(&before.text).unwrap();
        file.set("cache", "partitions", Some(64.into()));
        let dropped = command(&recreated(&grown), "cache", KeyspaceChange::Drop).unwrap();
        let undone = change(&dropped, &file.to_string()).unwrap();
        assert_eq!(
            (id(&undone, "cache"), users(&undone).as_str()),
            (id(&grown, "cache"), "app")
        );
    }
}

#[test]
fn tokens_of_version_11_keep_what_they_have_until_a_drop_after_the_upgrade() {
    let old = with_token(&cluster().with_version(11), "app", "cache").unwrap();
    let reused = recreated(&old);
    let json = serde_json::to_string(&reused).unwrap();
    assert!(
        !json.contains("dropped_keyspaces") && !json.contains("earlier_drops"),
        "{json}"
    );
    assert_eq!(users(&reused.raise(12, at(0))), "app");

    let dropped = command(&old, "cache", KeyspaceChange::Drop).unwrap();
    let created = command(&dropped.raise(12, at(0)), "cache", create(json!({})));
    assert_eq!(users(&created.unwrap()), "app");

    assert_eq!(users(&recreated(&old.raise(12, at(0)))), "");
}

#[test]
fn neither_a_new_secret_nor_a_copy_of_a_token_gets_the_later_keyspace() {
    let reused = recreated(&with_token(&cluster(), "app", "cache").unwrap());
    let old = reused.tokens["app"].clone();
    assert!(
        reused
            .change_token("copy", Some(old.clone()), at(0))
            .is_err()
    );

    let new = AccessToken {
        hash: "another".to_owned(),
        keyspace: old.keyspace.clone(),
        ..AccessToken::default()
    };
    assert_eq!(
        users(&reused.replace_token("app", [old, new], at(0)).unwrap()),
        ""
    );
}

#[test]
fn the_order_of_a_file_moves_nobody() {
    let above = FILE.replacen("[[keyspace]]", &format!("{PAGES}[[keyspace]]"), 1);
    for version in [CLUSTER_VERSION_MIN, CLUSTER_VERSION] {
        let next = change(&cluster().with_version(version), &above).unwrap();
        assert_eq!(
            next.topology().unwrap().default_keyspace().unwrap().name,
            "redis"
        );
        assert_eq!(
            change(&next, &format!("{}{PAGES}", *FILE)),
            Err(ChangeError::Same)
        );
    }
}

#[test]
fn a_token_keeps_its_default_keyspace() {
    let mut revision = cluster();
    // An earlier release has made this one.
    revision
        .tokens
        .insert("cache".to_owned(), AccessToken::default());
    for (name, keyspaces) in [
        ("shop", ""),
        ("strong", ""),
        ("both", "default cache strong"),
    ] {
        revision = with_token(&revision, name, keyspaces).unwrap();
    }
    let moved = command(&revision, "cache", set(json!({"default": true}))).unwrap();
    assert_eq!(
        leads_to(&with_token(&moved, "new", "").unwrap(), "new"),
        "cache"
    );
    let dropped = command(&revision, "redis", KeyspaceChange::Drop).unwrap();
    for revision in [revision, moved, dropped] {
        let found = ["cache", "shop", "strong", "both"].map(|token| leads_to(&revision, token));
        assert_eq!(found, ["redis", "redis", "strong", "cache"]);
    }
}

#[test]
fn other_changes_do_not_push_commands_out_of_the_history() {
    let mut revision = command(&cluster(), "a", create(json!({}))).unwrap();
    for _ in 0..200 {
        revision = revision.with_entry(at(0));
    }
    assert!(revision.history[0].is_by_command() && revision.history.len() == 101);
}

#[test]
fn an_abort_brings_the_default_keyspace_back() {
    for (name, undone) in [
        ("redis", KeyspaceChange::Drop),
        ("cache", set(json!({"default": true}))),
    ] {
        let next = command(&cluster(), name, undone).unwrap();
        assert_eq!(change(&next, &FILE).unwrap().text, *FILE);
    }
}

#[test]
fn a_token_with_the_name_of_a_strong_keyspace_gets_a_warning() {
    let file = format!("{}{PAGES}strong = true\nregions = ['eu-west']\n", *FILE);
    let options = json!({"merge": "redis", "strong": true});
    let token_first = with_token(&cluster(), "pages", "").unwrap();
    let keyspace_first = change(&cluster(), &file).unwrap();
    let warning = |revision: Revision| {
        revision.tokens["pages"].name_warning("pages", &revision.topology().unwrap())
    };

    for accepted in [
        change(&token_first, &file),
        command(&token_first, "pages", create(options)),
        with_token(&keyspace_first, "pages", "redis"),
    ] {
        let text = warning(accepted.unwrap()).unwrap();
        assert!(text.contains("`redis`, not the strong keyspace"), "{text}");
    }
    for keyspaces in ["", "redis pages"] {
        assert_eq!(
            warning(with_token(&keyspace_first, "pages", keyspaces).unwrap()),
            None
        );
    }
}

fn revoke(from: &Revision, name: &str) -> Revision {
    from.change_token(name, None, at(0)).unwrap()
}

/// Where a new token for all keyspaces would lead.
fn new_token_leads_to(from: &Revision, name: &str) -> String {
    leads_to(&with_token(from, name, "").unwrap(), name)
}

/// The file in which `pages` has taken the place of the default keyspace.
fn replaced_default() -> String {
    FILE.replace("name = \"redis\"", "name = \"pages\"")
}

#[test]
fn a_token_that_is_made_again_leads_where_it_led() {
    let file = format!("{}{PAGES}", *FILE);
    let first = with_token(&cluster(), "pages", "").unwrap();

    let rotated = revoke(&change(&first, &file).unwrap(), "pages");
    assert_eq!(new_token_leads_to(&rotated, "pages"), "redis");

    let handed_over = change(&revoke(&first, "pages"), &file).unwrap();
    assert_eq!(new_token_leads_to(&handed_over, "pages"), "pages");
}

#[test]
fn commands_give_the_name_of_a_revoked_token_another_keyspace() {
    let revoked = revoke(&with_token(&cluster(), "pages", "").unwrap(), "pages");
    let created = command(&revoked, "pages", create(json!({"merge": "redis"}))).unwrap();
    assert_eq!(new_token_leads_to(&created, "pages"), "pages");

    let moved = command(&revoked, "cache", set(json!({"default": true}))).unwrap();
    assert_eq!(new_token_leads_to(&moved, "pages"), "cache");
}

#[test]
fn a_token_of_version_7_leads_where_it_led_and_a_new_one_to_its_namesake() {
    let mut stored = json!(cluster());
    stored["level"] = json!(7);
    stored["tokens"] = json!({"cache": {"hash": "", "permissions": ["read"]}});
    let lifted = Revision::parse(stored.to_string().as_bytes()).unwrap();

    assert_eq!(leads_to(&lifted, "cache"), "redis");
    assert_eq!(new_token_leads_to(&lifted, "strong"), "strong");
    assert_eq!(
        new_token_leads_to(&revoke(&lifted, "cache"), "cache"),
        "redis"
    );
}

#[test]
fn tokens_follow_a_file_that_replaces_the_default_keyspace() {
    let before = with_token(&cluster(), "app", "").unwrap();
    let after = change(&before, &replaced_default()).unwrap();
    assert_eq!(leads_to(&after, "app"), "pages");

    let aborted = change(&after, &FILE).unwrap();
    assert_eq!(leads_to(&aborted, "app"), "redis");
}

#[test]
fn tokens_return_only_while_the_drop_can_be_undone() {
    let before = with_token(&cluster(), "app", "").unwrap();
    let after = change(&before, &replaced_default()).unwrap();
    let both = format!(
        "{}[[keyspace]]\nname = 'redis'\nmerge = 'redis'\n",
        after.text
    );
    for (at_ms, wanted) in [(UNDO_MAX_MS, "redis"), (2 * UNDO_MAX_MS, "pages")] {
        let back = after.change("f", &both, at(at_ms), |_| true).unwrap();
        assert_eq!(leads_to(&back, "app"), wanted);
    }
}

#[test]
fn a_chosen_default_keyspace_overrides_the_name_and_follows_no_file() {
    let token = AccessToken {
        default_keyspace: Some("redis".to_owned()),
        ..AccessToken::default()
    };
    let before = cluster().change_token("cache", Some(token), at(0)).unwrap();
    let after = change(&before, &replaced_default()).unwrap();
    assert_eq!(leads_to(&after, "cache"), "redis");
}

#[test]
fn tables_refuse_other_options_and_other_kinds() {
    let cluster = Revision::first("f", LOCAL)
        .unwrap()
        .with_version(CLUSTER_VERSION);
    for (name, options, why) in [
        ("tables", json!({"ttl_s": 60}), "UpdateTimeToLive"),
        (
            "tables",
            json!({"consistency": "all_regions"}),
            "cannot wait",
        ),
        ("tables", json!({"max_bytes": "1GB"}), "needs a keyspace"),
        (
            "tables",
            json!({"merge": "redis", "partitions": 1}),
            "can never change",
        ),
        ("redis", json!({"merge": "tables"}), "can never change"),
    ] {
        let error = command(&cluster, name, set(options)).unwrap_err();
        assert!(error.to_string().contains(why), "{error}");
    }
}

#[test]
fn a_stage_of_a_growth_ends_once_and_old_files_keep_the_result() {
    let before = cluster();
    for (count, why) in [(1, "more partitions"), (12, "power of two"), (8192, "4096")] {
        let refusal = before
            .begin_growth("redis", count, &[], at(0))
            .unwrap_err()
            .to_string();
        assert!(refusal.contains(why), "{refusal}");
    }
    let advance =
        |from: &Revision, decision| from.advance_growth(from.epoch, decision, at(0)).unwrap();
    let closed = advance(
        &before.begin_growth("redis", 4, &[], at(0)).unwrap(),
        Decision::Close,
    );
    let mut again = closed.clone();
    for _ in 1..5 {
        again = advance(&advance(&again, Decision::Reopen), Decision::Close);
        assert!(
            again
                .advance_growth(closed.epoch, Decision::Switch, at(0))
                .is_err()
        );
    }
    let aborted = advance(&again, Decision::Reopen);
    assert_eq!((&aborted.growth, &aborted.text), (&None, &before.text));

    let grown = advance(&closed, Decision::Switch);
    assert!(grown.abort_growth(1, "too late", at(0)).is_err());
    let dropped = command(&grown, "redis", KeyspaceChange::Drop).unwrap();
    let files = [
        (&grown, &*FILE),
        (&grown, &grown.text),
        (&dropped, &grown.text),
    ];
    for (from, file) in files {
        let next = from
            .change("f", &(file.clone() + PAGES), at(0), |_| true)
            .unwrap()
            .topology()
            .unwrap();
        let keyspace = next.keyspace_named("redis").unwrap();
        assert_eq!(
            (keyspace.id, keyspace.first_id),
            (id(&grown, "redis"), id(&before, "redis"))
        );
    }
}

#[test]
fn the_file_of_another_cluster_can_neither_hide_nor_confuse_keyspaces() {
    let file = |more: &str| Revision::first("f", &format!("{}{PAGES}{more}", *FILE));
    let (plain, grown) = (file("").unwrap(), file("generation = 5\n").unwrap());
    assert_eq!(grown.clone().or_stored(Some(grown.clone())).unwrap(), grown);
    for (edited, stored) in [(&plain, &grown), (&grown, &plain)] {
        let refusal = edited.clone().or_stored(Some(stored.clone())).unwrap_err();
        assert!(refusal.message.contains("would hide its data"), "{refusal}");
    }
    let refusal = file(&format!("first_id = {}\n", id(&plain, "redis").0)).unwrap_err();
    assert!(
        refusal.message.contains("`first_id` of `redis`"),
        "{refusal}"
    );
}

#[test]
fn only_a_keyspace_that_has_grown_takes_the_writes_of_an_old_file() {
    let before = cluster();
    let advance =
        |from: &Revision, decision| from.advance_growth(from.epoch, decision, at(0)).unwrap();
    let open = before.begin_growth("redis", 4, &[], at(0)).unwrap();
    let closed = advance(&open, Decision::Close);
    let grown = advance(&closed, Decision::Switch);
    let other = sterna_core::RegionId::of("another");
    assert!(closed.may_switch_without(other) && !closed.may_switch_without(closed.home()));
    assert!(!open.may_switch_without(other) && !grown.may_switch_without(other));

    let dropped = command(&grown, "redis", KeyspaceChange::Drop).unwrap();
    let created = command(
        &dropped,
        "redis",
        create(json!({"merge": "redis", "partitions": 4})),
    )
    .unwrap();
    let file = before.topology().unwrap();
    let old = file.keyspace_named("redis").unwrap();
    for (cluster, takes) in [
        (&closed, false),
        (&grown, true),
        (&dropped, false),
        (&created, false),
    ] {
        assert_eq!(cluster.topology().unwrap().grown_from(old).is_some(), takes);
    }
    let (grown, region) = (grown.topology().unwrap(), closed.home());
    let stranded = Vec::from_iter(grown.stranded(&file, region));
    assert_eq!(stranded, [(old.partition(0), old.id)]);
    assert!(grown.stranded(&file, other).is_empty());
    assert!(grown.stranded(&open.topology().unwrap(), region).is_empty());
    let with = |merge, own_partitions| Keyspace {
        merge,
        own_partitions,
        ..old.clone()
    };
    assert!(
        grown
            .grown_from(&with(MergePolicy::Redis, Some(4)))
            .is_some()
    );
    assert!(
        grown
            .grown_from(&with(MergePolicy::Redis, Some(8)))
            .is_none()
    );
    assert!(grown.grown_from(&with(MergePolicy::Lww, Some(2))).is_none());
}
