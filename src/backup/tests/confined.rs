//! Backups and restores of confined keyspaces.

use sterna_command::Exit;
use sterna_test_fake::{Fake, assert_contains};

use super::{Setup, exit};

const LEFT_OUT: &str = "left out of the backup: keyspace people, which is confined";

/// A cluster whose endpoint is in `eu`, with a key in the keyspace `people`.
pub(crate) async fn two_regions() -> Setup {
    let mut setup = Setup::new().await;
    setup.fake = Fake::start(&[("eu", 1), ("us", 1)]).await;
    setup.fake.state().keyspaces.push(("people", "lww"));
    setup.fake.put("us", "people", b"ann", Some(b"1"));
    setup
}

pub(crate) fn confine(setup: &Setup, keyspace: &'static str, region: &'static str) {
    setup.fake.state().confined.insert(keyspace, region);
}

#[tokio::test]
async fn a_backup_from_outside_saves_the_rest_and_fails() {
    let setup = two_regions().await;
    setup.fake.put("eu", "default", b"a", Some(b"1"));
    confine(&setup, "people", "us");

    for backup in ["backup @backups", "backup @backups --consistency regional"] {
        assert_eq!(exit(&setup, backup).await, Some(Exit::Negative));
        assert_contains(&setup.run(backup).await, "not saved: keyspace people");
        assert_contains(
            &setup.notes(backup).await,
            "`people` is confined to us, and the endpoint is in eu",
        );
    }

    for (command, wanted) in [
        ("backup list @backups --max-age 1h", Exit::Negative),
        ("restore @backups --replace", Exit::Negative),
        ("restore @backups --replace -k default", Exit::Success),
    ] {
        assert_eq!(exit(&setup, command).await, Some(wanted), "{command}");
    }
    assert_eq!(setup.fake.lines("default").len(), 1);
}

#[tokio::test]
async fn a_restore_fails_if_it_must_take_a_keyspace_from_an_older_backup() {
    let setup = two_regions().await;
    setup.run("backup @backups").await;
    confine(&setup, "people", "us");
    setup.run("backup @backups").await;

    let restore = "restore @backups -k people --replace";
    assert_contains(&setup.run(restore).await, "people: 1 lines");
    assert_eq!(exit(&setup, restore).await, Some(Exit::Negative));
}

#[tokio::test]
async fn a_backup_has_a_confined_keyspace_inside_or_by_choice() {
    let setup = two_regions().await;
    confine(&setup, "people", "us");

    let whole = "2 keyspaces, 1 lines";
    assert_contains(&setup.run("backup @taken --include-confined").await, whole);

    confine(&setup, "people", "eu");
    assert_contains(&setup.run("backup @inside").await, whole);
    assert_contains(&setup.run("backup @skipping --skip-confined").await, whole);
}

#[tokio::test]
async fn a_keyspace_that_is_left_out_is_named_by_every_command() {
    let setup = two_regions().await;
    for key in [b"b", b"c"] {
        setup.fake.put("us", "people", key, Some(b"1"));
    }
    setup.run("backup @backups").await;
    confine(&setup, "people", "us");

    let backup = "backup @backups --skip-confined";
    assert_contains(&setup.run(backup).await, LEFT_OUT);
    // A full backup that lacks most data for this reason is no loss.
    setup.fake.put("us", "people", b"d", Some(b"1"));
    setup.fake.state().lost_positions = 3..4;
    assert_eq!(exit(&setup, backup).await, Some(Exit::Success));
    assert_eq!(
        setup
            .run("backup list @backups")
            .await
            .matches(" full ")
            .count(),
        2
    );

    let notes = setup.notes("backup list @backups").await;
    assert_contains(&notes, "note: 2 backups up to");
    assert_contains(&notes, "leave out the confined keyspace `people`");

    assert_contains(&setup.run("restore @backups --replace").await, LEFT_OUT);
    let ended = exit(&setup, "restore @backups --replace").await;
    assert_eq!(ended, Some(Exit::Negative));
    let output = setup.run("restore @backups -k people --replace").await;
    assert_contains(&output, "has left out the confined keyspace `people`");
    assert_eq!(setup.fake.lines("people").len(), 4);
}

#[tokio::test]
async fn a_restore_says_if_confined_data_gets_further() {
    let setup = two_regions().await;
    confine(&setup, "people", "eu");
    setup.run("backup @backups").await;
    let restore = "restore @backups -k people --replace";
    assert_eq!(setup.notes(restore).await, "");

    let notes = setup.notes(&format!("{restore} --as default")).await;
    assert_contains(&notes, "`people` was confined, and `default` is not");

    confine(&setup, "people", "us");
    let wanted = "note: `people` was confined to eu, and `people` is stored in us\n";
    assert_eq!(setup.notes(restore).await, wanted);

    setup.fake.state().keyspaces.clear();
    assert_contains(&setup.run(restore).await, "confined = true");
}
