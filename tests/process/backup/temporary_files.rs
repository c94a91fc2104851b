//! A restore in a container with a read-only root.

use super::one_node;
use crate::harness::{assert_has, expect_exit};

#[tokio::test(flavor = "multi_thread")]
async fn many_changes_are_restored_without_a_temporary_directory() {
    let source = one_node("source").await;
    let mut client = source.redis("us-1");
    source.succeed("us-1", "backup backups");

    client.ok("SET kept old");
    for key in 0..110 {
        client.script(&format!(
            "local members = {{}} for i = 1, 1000 do members[i] = i end redis.call('sadd', {key}, unpack(members))"
        ));
    }
    source.succeed("us-1", "backup backups");

    // The restore must index all changes, but has little to write.
    for key in 1..110 {
        client.ok(&format!("DEL {key}"));
    }
    client.ok("SET kept new");
    source.succeed("us-1", "backup backups");

    let target = one_node("target").await;
    let mut restore = target.command("us-1", "restore");
    restore.arg(source.path("backups")).env("TMPDIR", "missing");
    assert_has(&expect_exit(0, &mut restore), &["set TMPDIR"]);
    assert_eq!(
        target.redis("us-1").call("DBSIZE|SCARD 0|GET kept"),
        "2|1000|new"
    );
}
