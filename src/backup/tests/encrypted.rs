//! Encrypted backups, their keys, and paths in which the keys change.

use std::fs;

use age::pq;
use age::secrecy::ExposeSecret as _;
use sterna_command::Exit;
use sterna_test_fake::{LINES, assert_contains};
use sterna_wire::feed::{BulkDeletion, DeletionScope};

use super::{Setup, edit_manifest, exit, files, folders};
use crate::format::manifest::Manifest;
use crate::format::time::now;
use crate::store::names::MANIFEST;

/// Public and secret keys that `age-keygen` has made for these tests.
pub(crate) const ANN: (&str, &str) = (
    "age1pzajxm5v95u0hcfpn8fddvcn0y9nt6emcfflq5sn3xgmmdqkr3msvxltsx",
    "AGE-SECRET-KEY-1YJJC4QFP8R6P74GWKQJZXZ2FN3KS3N0XM0WEYNX5WC3GP0RFHUMSHLK3JQ",
);
pub(crate) const BOB: (&str, &str) = (
    "age1up9nk0atds70dv0t6jxnj7ep7m8k8kw6kguhl5q62798lrcy7u8qekdx6k",
    "AGE-SECRET-KEY-1KHT6UYQ6ALN722U655Q0GMQYVFCHTD8PWV57KJR9AJJ5T9VE6P8ST5VKQ8",
);

/// Adds the secret keys `ann` and `bob` to the directory, and the public keys `ann.pub` and `bob.pub`.
pub(crate) fn prepare(setup: &Setup) {
    setup.fake.state().has_real_positions = true;
    for (name, (public, secret)) in [("ann", ANN), ("bob", BOB)] {
        let text = format!("# created: 2026-11-23T09:30:15Z\n# public key: {public}\n{secret}\n");
        setup.write(name, text);
        setup.write(&format!("{name}.pub"), public);
    }
}

async fn with_data() -> Setup {
    let setup = Setup::new().await;
    prepare(&setup);
    setup.fake.change("default", LINES);
    setup
}

/// A full backup for both keys, and one of changes.
async fn backed_up() -> Setup {
    let setup = with_data().await;
    let backup = format!(
        "backup @backups --recipient {} --recipients-file @bob.pub",
        ANN.0
    );
    assert_contains(&setup.run(&backup).await, ": full");
    setup.fake.put("eu", "default", b"a", Some(b"1"));
    assert_contains(&setup.run(&backup).await, ": changes, 1 keyspaces, 1 lines");
    setup
}

#[tokio::test]
async fn each_recipient_can_restore_alone() {
    let setup = backed_up().await;
    let wanted = setup.fake.lines("default");

    for name in ["ann", "bob"] {
        setup.fake.put("eu", "default", b"a", Some(b"wrong"));
        let restore = format!("restore @backups --replace --identity @{name}");
        assert_contains(&setup.run(&restore).await, " 0 errors");
        assert_eq!(setup.fake.lines("default"), wanted);
    }

    let topology = setup.run("restore @backups --print-topology --identity @ann");
    assert_eq!(topology.await, "cluster = \"fake\"");
}

#[tokio::test]
async fn a_missing_or_wrong_secret_is_named_before_anything_changes() {
    let setup = with_data().await;
    setup
        .run("backup @backups --recipients-file @ann.pub")
        .await;
    setup.fake.put("eu", "default", b"cart", Some(b"new"));
    let wanted = setup.fake.lines("default");

    let start = format!("is encrypted for {}: ", ANN.0);
    let wrong = format!("{start}--identity has only the secret of {}", BOB.0);
    for form in [
        "--replace",
        "--key cart",
        "--rebuild --replace",
        "--print-topology",
    ] {
        let restore = format!("restore @backups {form}");
        assert_contains(&setup.run(&restore).await, &format!("{start}give the file"));
        assert_contains(
            &setup.run(&format!("{restore} --identity @bob")).await,
            &wrong,
        );
    }
    for command in ["verify", "list"] {
        let output = setup
            .run(&format!("backup {command} @backups --identity @bob"))
            .await;
        assert_contains(&output, &wrong);
    }
    assert_eq!(setup.fake.lines("default"), wanted);
}

#[tokio::test]
async fn any_flipped_byte_and_any_missing_file_is_found_without_the_secret() {
    let setup = backed_up().await;
    let verify = "backup verify @backups";
    let (output, notes) = setup.streams(verify).await;
    assert_eq!(output, "2 backups match their checksums\n");
    assert_contains(&notes, "not all content was checked");
    assert_eq!(exit(&setup, verify).await, Some(Exit::Success));

    for file in folders(&setup).iter().flat_map(|it| files(it)) {
        let bytes = fs::read(&file).unwrap();
        for at in (0..bytes.len()).step_by(47) {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1 << (at % 8);
            fs::write(&file, flipped).unwrap();
            assert_contains(&setup.run(verify).await, "problems");
        }
        fs::remove_file(&file).unwrap();
        assert_contains(&setup.run(verify).await, "problems");
        fs::write(&file, bytes).unwrap();
    }
}

#[tokio::test]
async fn with_the_secret_the_content_is_checked() {
    let setup = backed_up().await;
    let verify = "backup verify @backups --identity @ann";
    assert_eq!(setup.run(verify).await, "2 backups can be restored\n");

    // The checksums are right, but the file has other lines than its manifest says.
    let (folders, file) = (folders(&setup), "default.0001.ndjson.zst.age");
    fs::copy(folders[0].join(file), folders[1].join(file)).unwrap();
    edit_manifest(&folders[1], |_| {});

    assert_contains(&setup.run("backup verify @backups").await, "match their");
    assert_contains(&setup.run(verify).await, "it has 10 lines instead of 1");
}

#[tokio::test]
async fn a_change_of_the_recipients_begins_a_new_chain() {
    let setup = with_data().await;
    let (ann, bob) = (" --recipients-file @ann.pub", " --recipients-file @bob.pub");
    setup.run("backup @backups").await;

    for (options, note) in [
        (
            ann.to_owned(),
            "not encrypted, and stay readable".to_owned(),
        ),
        (
            format!("{ann}{bob}"),
            "new recipients cannot read".to_owned(),
        ),
        (bob.to_owned(), format!("no longer encrypted for {}", ANN.0)),
    ] {
        let (output, notes) = setup.streams(&format!("backup @backups{options}")).await;
        assert_contains(&output, ": full");
        assert_contains(&notes, &note);
    }
    let twice = setup.run(&format!("backup @backups{bob}{bob}")).await;
    assert_contains(&twice, ": changes");

    let notes = setup.notes("backup list @backups --max-age 1h").await;
    assert_contains(&notes, "are not encrypted\n");
    assert!(notes.ends_with(&format!("are encrypted for {}\n", BOB.0)));

    let verify = "backup verify @backups --identity @bob";
    assert_eq!(exit(&setup, verify).await, Some(Exit::Negative));
    let pruned = setup.run("backup prune @backups --keep 1us").await;
    assert_eq!(pruned.lines().count(), 3, "{pruned}");
    assert_eq!(exit(&setup, verify).await, Some(Exit::Success));
}

#[tokio::test]
async fn a_forgotten_recipient_never_leads_to_plain_text() {
    let setup = backed_up().await;
    let refused = async || {
        for options in ["", " --full", " --follow"] {
            let output = setup.run(&format!("backup @backups{options}")).await;
            assert_contains(&output, "this one would be plain text");
        }
        assert_eq!(folders(&setup).len(), 2);
    };

    refused().await;
    for folder in folders(&setup) {
        fs::write(folder.join(MANIFEST), "").unwrap();
    }
    refused().await;

    assert_contains(&setup.run("backup @backups --unencrypted").await, ": full");
    assert_contains(&setup.run("restore @backups --replace").await, " 0 errors");
}

#[tokio::test]
async fn only_the_secret_shows_the_name_of_a_deleted_table() {
    let setup = with_data().await;
    let backup = "backup @backups --recipients-file @ann.pub";
    setup.run(backup).await;
    let at_ms = now().0 / 1000;
    setup.fake.state().bulk_deletions.push(BulkDeletion {
        scope: DeletionScope::Table {
            table: "patients".to_owned(),
        },
        region: "eu".to_owned(),
        partition: 0,
        began_ms: at_ms,
        ended_ms: at_ms,
        keys: 0,
    });
    while now().0 / 1000 < at_ms + 2 {
        tokio::task::yield_now().await;
    }
    setup.run(backup).await;
    setup
        .run("backup @backups --recipients-file @bob.pub")
        .await;

    let notes = setup.notes("backup list @backups").await;
    assert_contains(&notes, "deleted a table of `default`");
    let notes = setup.notes("backup list @backups --identity @ann").await;
    assert_contains(&notes, "deleted the table `patients`");
    assert_eq!(notes.matches("DeleteTable").count(), 1, "{notes}");

    let restore = format!("restore @backups --before {at_ms} --key patients");
    assert_contains(
        &setup.run(&restore).await,
        "give the file with a secret key",
    );

    for folder in folders(&setup) {
        let text = fs::read_to_string(folder.join(MANIFEST)).unwrap();
        assert!(!text.contains("patients"), "{text}");
        // Earlier releases read up to format 3.
        assert_eq!(serde_json::from_str::<Manifest>(&text).unwrap().format, 4);
    }
}

#[tokio::test]
async fn files_of_keys_are_read_as_people_save_them() {
    let setup = with_data().await;
    let text = format!(
        "\u{feff}# Ops\r\n\r\n  {} # Ann\r\nPublic key: {}",
        ANN.0, BOB.0
    );
    setup.write("team", text);
    setup.write("secret", format!("\u{feff}{} \r\n\r\n", BOB.1));
    setup.write("powershell", sterna_test_fake::utf16(BOB.1));

    setup.run("backup @backups --recipients-file @team").await;
    for name in ["ann", "secret", "powershell"] {
        let output = setup
            .run(&format!("backup verify @backups --identity @{name}"))
            .await;
        assert_eq!(output, "1 backups can be restored\n");
    }
}

#[tokio::test]
async fn wrong_keys_are_refused_with_the_cause_and_are_not_printed() {
    let setup = with_data().await;
    let (backup, restore) = (
        "backup @backups --recipients-file",
        "restore @backups --identity",
    );
    let cut = |key: &'static str| key.as_bytes().split_last().unwrap().1;
    let cases: [(&str, &[u8], &str); 9] = [
        (backup, b"# nobody yet\n", "has no key"),
        (backup, ANN.1.as_bytes(), "line 1 is a secret key"),
        (backup, cut(ANN.0), "mistyped or cut off"),
        (backup, b"\nssh-ed25519 AAAA", "line 2 is no public key"),
        (backup, b"\n# J\xfcrgen", "line 2 is not UTF-8"),
        (restore, b"", "has no key"),
        (restore, ANN.0.as_bytes(), "is a public key"),
        (restore, cut(ANN.1), "mistyped or cut off"),
        (restore, b"age-encryption.org/v1\n", "is itself encrypted"),
    ];
    for (command, content, cause) in cases {
        setup.write("file", content);
        let output = setup.run(&format!("{command} @file")).await;
        assert_contains(&output, cause);
        assert!(!output.contains("KEY-1"), "{output}");
    }

    for command in ["backup @backups --recipient", restore] {
        let output = setup.run(&format!("{command} {}", ANN.1)).await;
        assert!(
            output.contains("secret key") && !output.contains("KEY-1"),
            "{output}"
        );
    }
    assert!(!setup.dir.path().join("backups").exists());
}

#[tokio::test]
async fn a_recipient_of_low_order_is_refused() {
    let setup = with_data().await;
    let mut one = [0; 32];
    one[0] = 1;

    for point in [[0; 32], one] {
        let prefix = bech32::Hrp::parse("age").unwrap();
        let recipient = bech32::encode::<bech32::Bech32>(prefix, &point).unwrap();
        setup.write("file", &recipient);

        for option in [
            &format!("--recipient {recipient}"),
            "--recipients-file @file",
        ] {
            let output = setup.run(&format!("backup @backups {option}")).await;
            assert_contains(&output, "is a key without a secret");
        }
    }
    assert!(!setup.dir.path().join("backups").exists());
}

#[tokio::test]
async fn post_quantum_keys_work_but_not_beside_others() {
    let setup = with_data().await;
    let key = pq::Identity::generate();
    setup.write("pq", key.to_string().expose_secret());

    let backup = format!("backup @backups --recipient {}", key.to_public());
    let mixed = setup.run(&format!("{backup} --recipient {}", ANN.0)).await;
    assert_contains(&mixed, "give keys of one kind");

    setup.run(&backup).await;
    let output = setup.run("restore @backups --replace --identity @pq").await;
    assert_contains(&output, " 0 errors");
}

#[tokio::test]
async fn a_position_of_an_unknown_format_is_not_left_readable() {
    let setup = with_data().await;
    setup.fake.state().has_real_positions = false;

    let output = setup
        .run("backup @backups --recipients-file @ann.pub")
        .await;
    assert_contains(&output, "may contain keys");
}
