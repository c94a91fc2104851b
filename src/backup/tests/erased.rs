//! Restores after erasures.

use std::fs;

use sterna_command::Exit;
use sterna_test_fake::assert_contains;
use sterna_wire::erasure::{Erasure, Name};

use super::{Setup, cluster, edit_manifest, encrypted, exit, files, folders};
use crate::format::time::now;

const LEFT_OUT: &str = "  1 lines left out, because they were erased\n";

/// Deletes a key, and lists its erasure with a time by the cluster's clock.
pub(crate) fn erase(setup: &Setup, keyspace: &str, key: &str, at_ms: u64) {
    let deletion = format!(r#"{{"key":"{key}","deleted":"key"}}"#);
    setup.fake.change(keyspace, &deletion);
    list_erasure(setup, keyspace, Name::Key(key.as_bytes()), at_ms);
}

fn list_erasure(setup: &Setup, keyspace: &str, name: Name<'_>, at_ms: u64) {
    let mut state = setup.fake.state();
    state.erasures.push(Erasure {
        id: format!("{at_ms:020}"),
        keyspace: keyspace.to_owned(),
        at_ms,
        salt: "salt".to_owned(),
        names: vec![name.hash("salt")],
    });
}

fn put(setup: &Setup, key: &str, value: &str) {
    setup
        .fake
        .put("eu", "default", key.as_bytes(), Some(value.as_bytes()));
}

fn keys(setup: &Setup, keyspace: &str) -> Vec<String> {
    let lines = setup.fake.lines(keyspace).into_iter();
    lines
        .map(|it| String::from_utf8(it.key.into()).unwrap())
        .collect()
}

/// A cluster with a backup of `ann` and `anna`, and the name of that backup.
async fn backed_up() -> (Setup, String) {
    let setup = Setup::new().await;
    put(&setup, "ann", "old");
    put(&setup, "anna", "old");

    let output = setup.run("backup @backups").await;
    (setup, output.split(':').next().unwrap().to_owned())
}

#[tokio::test]
async fn no_form_of_restore_brings_an_erased_key_back() {
    let (setup, _) = backed_up().await;
    setup.fake.state().keyspaces.push(("copy", "lww"));
    erase(&setup, "default", "ann", 1_000);

    for (form, keyspace) in [
        ("--replace", "default"),
        ("--at 2999-01-01 --replace", "default"),
        ("--prefix an", "default"),
        ("--key ann --key anna", "default"),
        ("-k default --as copy", "copy"),
    ] {
        let output = setup.run(&format!("restore @backups {form}")).await;
        assert_contains(&output, &format!("{keyspace}: 1 lines\n{LEFT_OUT}"));
        assert_eq!(keys(&setup, keyspace), ["anna"], "{form}");
    }
}

#[tokio::test]
async fn an_erased_key_is_not_missing() {
    let setup = Setup::new().await;
    setup.fake.state().keyspaces.push(("redis", "redis"));
    setup
        .fake
        .change("redis", r#"{"key":"ann:cart","member":"tea","database":3}"#);
    setup.run("backup @backups").await;
    list_erasure(&setup, "redis", Name::Prefix(b"ann:"), 1_000);

    let output = setup.run("restore @backups -k redis --missing").await;
    assert_contains(&output, &format!("redis: 0 keys restored\n{LEFT_OUT}"));
}

#[tokio::test]
async fn a_restore_of_only_an_erased_key_changes_nothing() {
    let (setup, _) = backed_up().await;
    erase(&setup, "default", "ann", 1_000);
    put(&setup, "ann", "new");
    let wanted = setup.fake.lines("default");

    let notes = setup.notes("restore @backups --key ann").await;
    assert_contains(
        &notes,
        "was erased, and is never restored\nnothing was changed",
    );
    assert_eq!(setup.fake.lines("default"), wanted);
}

#[tokio::test]
async fn later_writes_are_ordinary_data_whatever_the_clocks_say() {
    // The cluster's clock is far behind that of the backups, or far ahead.
    for at_ms in [1_000, 2 * now().0 / 1000] {
        for options in ["", " --consistency regional", " --consistency eventual"] {
            let (setup, first) = backed_up().await;
            erase(&setup, "default", "ann", at_ms);
            put(&setup, "ann", "new");
            setup.run(&format!("backup @backups{options}")).await;
            let wanted = setup.fake.lines("default");

            let output = setup
                .run(&format!("restore @backups --replace --at {first}"))
                .await;
            assert_contains(&output, LEFT_OUT);
            setup.run("restore @backups --replace").await;
            assert_eq!(setup.fake.lines("default"), wanted);

            erase(&setup, "default", "ann", at_ms + 1);
            assert_contains(&setup.run("restore @backups --replace").await, LEFT_OUT);
        }
    }
}

#[tokio::test]
async fn an_erasure_that_ends_during_a_backup_is_saved_and_applies_to_it() {
    let setup = Setup::new().await;
    put(&setup, "ann", "old");
    let erasure = async {
        // Only the second pass asks for a consistency level.
        while setup.fake.headers("sterna-consistency").is_empty() {
            tokio::task::yield_now().await;
        }
        list_erasure(&setup, "default", Name::Key(b"ann"), 1_000);
    };
    tokio::join!(setup.run("backup @backups"), erasure);

    setup.fake.state().erasures.clear();
    assert_contains(&setup.run("restore @backups --replace").await, LEFT_OUT);
}

#[tokio::test]
async fn an_erasure_outlives_its_cluster_and_its_backups_and_needs_no_secret() {
    let (old, mut new) = (cluster("old").await, cluster("new").await);
    encrypted::prepare(&old);
    put(&old, "ann", "old");
    let backup = "backup @backups --recipients-file @ann.pub";
    let output = old.run(backup).await;
    let first = output.split(':').next().unwrap();
    erase(&old, "default", "ann", 1_000);
    old.run(backup).await;

    new.dir = old.dir;
    encrypted::prepare(&new);
    let restore = "restore @backups --replace --identity @ann";
    assert_contains(&new.run(&format!("{restore} --at {first}")).await, LEFT_OUT);

    // The new cluster knows of no erasure, and its own data is ordinary.
    put(&new, "ann", "new");
    new.run(&format!("{backup} --full")).await;
    let pruned = new
        .run("backup prune @backups --keep 1us --retired old")
        .await;
    assert_eq!(pruned.lines().count(), 2, "{pruned}");
    assert_contains(&new.run(restore).await, "default: 2 lines\nrestored");

    let saved = files(&new.dir.path().join("backups/erasures"));
    let erasure: Erasure = serde_json::from_slice(&fs::read(&saved[0]).unwrap()).unwrap();
    assert_eq!(erasure.names, [Name::Key(b"ann").hash("salt")]);
}

#[tokio::test]
async fn no_state_of_another_cluster_or_keyspace_has_undergone_an_erasure() {
    let (own, other) = (cluster("own").await, cluster("other").await);
    let path = own.dir.path().display();
    own.fake.state().keyspaces.push(("copy", "lww"));
    erase(&own, "default", "ann", 1_000);
    erase(&own, "copy", "anna", 2_000);
    put(&own, "anna", "1");
    own.run(&format!("backup {path}")).await;

    let output = own
        .run(&format!("restore {path} -k default --as copy"))
        .await;
    assert_contains(&output, LEFT_OUT);
    assert_eq!(keys(&own, "copy"), ["owner"]);

    put(&other, "ann", "1");
    other.run(&format!("backup {path} --full")).await;
    let output = own
        .run(&format!("restore {path} --replace --cluster-id other"))
        .await;
    assert_contains(&output, LEFT_OUT);
}

#[tokio::test]
async fn a_backup_without_a_watermark_counts_as_earlier_than_an_erasure_with_any_clock() {
    for behind_ms in [290_000, 360_000, 86_400_000] {
        let start_ms = now().0 / 1000;
        let (setup, _) = backed_up().await;
        edit_manifest(&folders(&setup)[0], |manifest| {
            let entry = manifest["keyspaces"]["default"].as_object_mut();
            entry.unwrap().remove("erasures").unwrap();
        });
        erase(&setup, "default", "ann", start_ms - behind_ms);

        setup.run("restore @backups --replace").await;
        assert_eq!(keys(&setup, "default"), ["anna"]);
    }
}

#[tokio::test]
async fn an_erasure_with_a_clock_ahead_neither_undoes_a_later_one_nor_costs_later_writes() {
    for is_of_earlier_release in [false, true] {
        let (setup, now_ms) = (Setup::new().await, now().0 / 1000);
        erase(&setup, "default", "cy", now_ms - 1);
        erase(&setup, "default", "bob", now_ms + 600_000);
        for key in ["ann", "bob", "cy"] {
            put(&setup, key, "after these erasures");
        }

        let output = setup.run("backup @backups").await;
        let first = output.split(':').next().unwrap();
        if is_of_earlier_release {
            edit_manifest(&folders(&setup)[0], |manifest| {
                let watermark = manifest["keyspaces"]["default"]["erasures"].as_object_mut();
                watermark.unwrap().remove("digest").unwrap();
            });
        }

        // At first only the cluster knows the later erasure.
        erase(&setup, "default", "ann", now_ms);
        let restore = format!("restore @backups --replace --at {first}");
        assert_contains(&setup.run(&restore).await, LEFT_OUT);
        assert_eq!(keys(&setup, "default"), ["bob", "cy"]);

        // Then only the path does.
        put(&setup, "ann", "new");
        setup.run("backup @backups --full").await;
        setup.fake.state().erasures.clear();
        assert_contains(&setup.run(&restore).await, LEFT_OUT);
        assert_eq!(keys(&setup, "default"), ["bob", "cy"]);

        setup.run("restore @backups --replace").await;
        assert_eq!(keys(&setup, "default"), ["ann", "bob", "cy"]);
        assert_eq!(
            setup.run("backup verify @backups").await,
            "2 backups can be restored\n"
        );
    }
}

#[tokio::test]
async fn a_restore_says_so_if_it_leaves_out_what_may_be_from_after_its_erasure() {
    let setup = Setup::new().await;
    erase(&setup, "default", "cy", 1_000);
    erase(&setup, "default", "bob", 900_000);
    for key in ["ann", "bob", "cy"] {
        put(&setup, key, "after these erasures");
    }
    let output = setup.run("backup @backups").await;
    let first = output.split(':').next().unwrap();
    erase(&setup, "default", "ann", 2_000);
    setup.run("backup @backups").await;

    // Release 0.6.0 writes neither digests nor markers.
    edit_manifest(&folders(&setup)[0], |manifest| {
        let watermark = manifest["keyspaces"]["default"]["erasures"].as_object_mut();
        watermark.unwrap().remove("digest").unwrap();
    });
    let mut saved = files(&setup.dir.path().join("backups/erasures")).into_iter();
    fs::remove_file(
        saved
            .find(|it| it.extension().unwrap() == "after-2")
            .unwrap(),
    )
    .unwrap();

    let restore = format!("restore @backups --at {first}");
    let whole = format!("{restore} --replace");
    assert_contains(&setup.run(&whole).await, "`default` may lack data");
    assert_eq!(keys(&setup, "default"), ["bob"]);
    assert_eq!(exit(&setup, &whole).await, Some(Exit::Negative));

    let certain = format!("{restore} --key bob");
    assert_eq!(exit(&setup, &certain).await, Some(Exit::Success));
}

#[tokio::test]
async fn a_failure_to_list_erasures_is_not_taken_for_none() {
    let (setup, _) = backed_up().await;
    erase(&setup, "default", "ann", 1_000);

    for code in ["unavailable", "forbidden", "not_found"] {
        setup.fake.state().erasures_fault = Some(code);
        let output = setup.run("restore @backups --replace --patience 1ms").await;
        assert!(output.starts_with("nothing was changed"), "{output}");
    }

    let backup = "backup @backups --patience 1ms";
    assert_contains(&setup.run(backup).await, "not saved: the erasures");
    assert_eq!(exit(&setup, backup).await, Some(Exit::Negative));
}

#[tokio::test]
async fn damaged_and_missing_erasures_are_found() {
    let (setup, first) = backed_up().await;
    erase(&setup, "default", "ann", 1_000);
    setup.run("backup @backups").await;
    let verify = "backup verify @backups";
    assert_eq!(setup.run(verify).await, "2 backups can be restored\n");

    let file = files(&setup.dir.path().join("backups/erasures")).remove(0);
    let text = fs::read_to_string(&file).unwrap();
    fs::write(&file, text.replace(":\"salt", ":\"malt")).unwrap();
    assert_contains(&setup.run(verify).await, "it has changed");

    let restore = format!("restore @backups --replace --at {first}");
    assert_contains(&setup.run(&restore).await, LEFT_OUT);
    setup.fake.state().erasures.clear();
    assert_contains(&setup.run(&restore).await, "it has changed");
    assert_eq!(keys(&setup, "default"), ["anna"]);

    fs::remove_file(file).unwrap();
    assert_contains(
        &setup.run(verify).await,
        "1 erasures of keyspace default are missing",
    );
    assert_contains(
        &setup.notes(&restore).await,
        "lacks 1 erasures of `default`",
    );
}

#[tokio::test]
async fn an_erasure_during_a_restore_is_reported_if_it_names_restored_data() {
    for (key, wanted) in [(b"ann", Exit::Negative), (b"bob", Exit::Success)] {
        let (setup, _) = backed_up().await;
        setup.fake.state().faults.push_back("unavailable");
        let erasure = async {
            // The first delete takes the fault, and is repeated after a pause.
            while !setup.fake.state().faults.is_empty() {
                tokio::task::yield_now().await;
            }
            list_erasure(&setup, "default", Name::Key(key), 1_000);
        };

        let (exit, ()) = tokio::join!(exit(&setup, "restore @backups --replace"), erasure);
        assert_eq!(exit, Some(wanted));
    }
}
