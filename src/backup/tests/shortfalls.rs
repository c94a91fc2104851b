//! A command that does less than was asked does not succeed.

use std::fs;

use sterna_command::Exit;
use sterna_test_fake::assert_contains;

use super::{Setup, backed_up, exit, folders};
use crate::store::names::MANIFEST;

#[tokio::test]
async fn prune_fails_in_a_path_without_backups() {
    let setup = Setup::new().await;
    fs::create_dir(setup.dir.path().join("empty")).unwrap();

    let output = setup.run("backup prune @empty --keep 1d").await;
    assert_contains(&output, "has no backup that can be read");
}

#[tokio::test]
async fn list_and_prune_fail_if_they_pass_over_a_damaged_backup() {
    let setup = backed_up().await;
    setup.run("backup @backups --full").await;
    fs::write(folders(&setup)[1].join(MANIFEST), "{").unwrap();

    for (command, wanted) in [
        ("backup list @backups", Exit::Negative),
        ("backup list @backups --max-age 1h", Exit::Success),
        ("backup prune @backups --keep 1d", Exit::Success),
        ("backup prune @backups --keep 1us", Exit::Negative),
    ] {
        assert_eq!(exit(&setup, command).await, Some(wanted), "{command}");
    }

    let notes = setup.notes("backup prune @backups --keep 1us").await;
    assert_contains(&notes, "is old, but stays");
}
