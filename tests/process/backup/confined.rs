//! Backups, rebuilds and exports of confined keyspaces.

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, assert_has, expect_exit, topology_with, with_ports};

/// A cluster in `us` and `eu`, whose keyspace `people` has these options.
async fn start(options: &str) -> ProcessCluster {
    let more = format!("[[keyspace]]\nname = \"people\"\nmerge = \"lww\"\n{options}\n");
    let text = topology_with("shop", &[("us", 1), ("eu", 1)], "", &more);
    ProcessCluster::launch(&with_ports(&text, &["redis"])).await
}

#[track_caller]
fn assert_confined(cluster: &ProcessCluster, region: &str) {
    let status = cluster.get("us-1", "status");
    let options: &Value = &status["keyspace_options"]["people"];
    assert_eq!(options["confined"], true, "{options}");
    assert_eq!(options["regions"], json!([region]), "{options}");

    let value = cluster.succeed(&format!("{region}-1"), "get ada -k people");
    assert_has(&value, &["Lisbon"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_confined_keyspace_is_read_from_outside_only_by_choice() {
    let mut cluster = start("regions = [\"eu\"]\nconfined = false").await;
    cluster.retry("eu-1", "put ada Lisbon -k people").await;
    cluster.spawn(
        "watch",
        cluster.command("us-1", "watch people --after start"),
    );
    cluster.wait_for_log("watch", "Lisbon").await;

    cluster.succeed("us-1", "keyspace set people --confined");
    assert_eq!(cluster.ended("watch").await.code(), Some(2));
    assert_has(&cluster.log("watch"), &["is confined to eu"]);

    let create = "keyspace create cache --redis --max-size 1MB --evict --regions eu";
    cluster.succeed("us-1", create);
    cluster.write("all.ndjson", "{\"key\":\"k\",\"member\":\"m\"}\n");
    let refusal = "is confined to eu, and the endpoint is in us";
    for line in [
        "watch people",
        "export - -k people",
        "export - -k people --all",
        "export dump.rdb -k cache",
        "import all.ndjson -k cache",
    ] {
        let printed = cluster.expect(2, "us-1", line);
        assert_has(&printed, &[refusal, &cluster.endpoint("eu-1")]);
    }
    assert_has(
        &cluster.succeed("eu-1", "export - -k people --all"),
        &["Lisbon"],
    );
    cluster.succeed("us-1", "import all.ndjson -k people");

    let printed = cluster.expect(1, "us-1", "backup partial");
    assert_has(
        &printed,
        &[refusal, "--skip-confined", "--include-confined"],
    );
    assert_has(&printed, &["0 lines", "not saved: keyspace people"]);
    cluster.succeed("us-1", "restore partial -k default");

    let printed = cluster.succeed("us-1", "backup skipped --skip-confined");
    assert_has(
        &printed,
        &["0 lines", "left out of the backup: keyspace people"],
    );
    cluster.expect(1, "us-1", "restore skipped -k people --replace");

    cluster.succeed("us-1", "backup taken --include-confined");
    let printed = cluster.succeed("us-1", "restore taken -k people --as default");
    assert_has(
        &printed,
        &["note: `people` was confined, and `default` is not"],
    );
    assert_has(&cluster.succeed("us-1", "get ada"), &["Lisbon"]);

    // A node inside that stands in for the endpoint does not move the machine.
    cluster.kill(&["us-1"]);
    let [us, eu] = ["us-1", "eu-1"].map(|node| cluster.endpoint(node));
    for line in ["watch people", "backup refused"] {
        let mut command = cluster.command("us-1", line);
        command.env("STERNA_ENDPOINTS", format!("us=http://{us},eu=http://{eu}"));
        assert_has(
            &expect_exit(2, &mut command),
            &["has not told its own region"],
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_keeps_the_confinement_of_the_backup_and_that_of_the_cluster() {
    let old = start("").await;
    old.retry("eu-1", "put ada Lisbon -k people").await;
    old.succeed("eu-1", "backup open");
    old.succeed("eu-1", "keyspace set people --regions eu");
    old.succeed("eu-1", "backup confined");
    let rebuild = |name| format!("restore {} --rebuild --replace", old.path(name).display());

    old.succeed("eu-1", &rebuild("open"));
    assert_confined(&old, "eu");

    // Its partitions differ, so the keyspace is dropped and created again.
    let new = start("regions = [\"us\"]\npartitions = 2").await;
    let printed = new.succeed("us-1", &rebuild("open"));
    assert_has(
        &printed,
        &["`people` stays confined", "created keyspace people"],
    );
    assert_confined(&new, "us");

    let printed = new.expect(2, "us-1", &rebuild("confined"));
    assert_has(&printed, &["is confined to us", "--map-region eu=REGION"]);

    new.succeed("us-1", "keyspace drop people --yes");
    let printed = new.succeed("us-1", &(rebuild("confined") + " --map-region eu=us"));
    assert_has(
        &printed,
        &["`people` was confined to eu, and `people` is stored in us"],
    );
    assert_confined(&new, "us");
}
