//! Only `--replace` lets a restore do nothing but delete.

use serde_json::{Value, json};

use super::flushes::start;
use crate::harness::{ProcessCluster, assert_has};

fn tables(cluster: &ProcessCluster) -> Value {
    cluster.call_tables("us-1", "ListTables", &json!({})).json()["TableNames"].take()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_table_that_the_backup_lacks_is_deleted_only_with_replace() {
    let cluster = start("lacking", &[("us", 1)]).await;
    for table in ["t-saved", "t-dropped"] {
        cluster.create_table("us-1", "tables", table).await;
    }
    cluster.succeed("us-1", "backup backups");

    let dropped = json!({"TableName": "t-dropped"});
    cluster
        .call_tables("us-1", "DeleteTable", &dropped)
        .success();
    cluster.succeed("us-1", "backup backups");
    for table in ["t-new", "t-dropped"] {
        cluster.create_table("us-1", "tables", table).await;
    }

    for selection in [
        "--key t-new",
        "--key t-dropped",
        "--key t-saved --key t-new",
        "--key t-saved --key mistyped",
        "--prefix t-",
        "--prefix t-n",
    ] {
        let report = cluster.expect(1, "us-1", &format!("restore backups -k tables {selection}"));
        assert_has(&report, &["nothing was changed", "--replace"]);
        assert_eq!(tables(&cluster), json!(["t-dropped", "t-new", "t-saved"]));
    }

    cluster.succeed("us-1", "restore backups -k tables --key t-saved");
    cluster.succeed("us-1", "restore backups -k tables --key t-new --replace");
    cluster.succeed("us-1", "restore backups -k tables --prefix t- --replace");
    cluster.create_table("us-1", "tables", "t-new").await;
    cluster.create_table("us-1", "tables", "t-dropped").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_that_the_restored_state_lacks_are_deleted_only_with_replace() {
    let cluster = start("keys", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.ok("SET deleted old");
    cluster.succeed("us-1", "backup backups");
    client.ok("DEL deleted");
    cluster.succeed("us-1", "backup backups");
    client.ok("MSET deleted new unsaved new");

    for selection in ["--key deleted", "--key unsaved", "--prefix del"] {
        let report = cluster.expect(1, "us-1", &format!("restore backups -k redis {selection}"));
        assert_has(&report, &["nothing was changed", "--replace"]);
    }
    assert_eq!(client.call("DBSIZE"), "2");

    cluster.succeed("us-1", "restore backups -k redis --key deleted --replace");
    assert_eq!(client.call("KEYS *"), "unsaved");
}
