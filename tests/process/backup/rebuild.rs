//! Keyspaces and clusters that have lost all their data.

use serde_json::{Value, json};

use crate::harness::{ProcessCluster, assert_has, expect_exit, topology, topology_with, until};

/// The options of all keyspaces, and the tokens that lead to them.
fn keyspaces(cluster: &ProcessCluster) -> Vec<Value> {
    let list: Value =
        serde_json::from_str(&cluster.succeed("us-1", "keyspace list --json")).unwrap();
    let mut all = list["keyspaces"].as_array().unwrap().clone();
    all.sort_by_key(|it| it["name"].to_string());
    all
}

pub(super) fn with_token(cluster: &ProcessCluster, code: i32, token: &str, line: &str) -> String {
    let mut command = cluster.command("us-1", line);
    command
        .env_remove("STERNA_CLIENT_CERT")
        .env("STERNA_TOKEN", token);
    expect_exit(code, &mut command)
}

#[tokio::test(flavor = "multi_thread")]
async fn one_command_brings_back_keyspaces_data_and_tokens() {
    let more = r#"
        [[keyspace]]
        name = "people"
        merge = "lww"
        regions = ["eu"]
        confined = false
        conflicts_kept_s = 60
        [[keyspace]]
        name = "redis"
        merge = "redis"
        [[keyspace]]
        name = "locks"
        merge = "lww"
        strong = true
        regions = ["us"]
    "#;
    let text = topology_with("shop", &[("us", 1), ("eu", 1)], "", more);
    let mut old = ProcessCluster::launch_with(&text, "--secure").await;
    old.retry("eu-1", "put ada Lisbon -k people").await;
    let revoked = old.token("--name revoked --read");
    old.spawn("follower", old.command("us-1", "backup backups --follow"));
    old.wait_for_log("follower", "following").await;

    // Only segments have these changes.
    let token = old.token("--name cache --read");
    for line in [
        "token revoke revoked",
        "keyspace create cache --redis --partitions 2 --max-size 1MB --evict --priority low",
        "keyspace set default --ttl 1d",
        "put greeting hello",
    ] {
        old.succeed("us-1", line);
    }
    old.stop("follower").await;
    with_token(&old, 0, &token, "backup by-token");
    let wanted = json!(keyspaces(&old))
        .to_string()
        .replace("\"eu\"", "\"paris\"");
    old.kill(&old.nodes());

    // This cluster would store the people in all regions.
    let more = "[[keyspace]]\nname = \"people\"\nmerge = \"lww\"\n";
    let text = topology_with("shop", &[("us", 1), ("paris", 1)], "", more);
    let new = ProcessCluster::launch_with(&text, "--secure").await;
    let by_token = format!("restore {}", old.path("by-token").display());
    assert_has(
        &new.expect(2, "us-1", &by_token),
        &[
            "--rebuild",
            "max_bytes = 1000000",
            "`people` was restricted to eu",
        ],
    );

    let rebuild = format!("restore {} --rebuild", old.path("backups").display());
    for (options, advice) in [
        ("", "--map-region eu=REGION"),
        ("--map-region eu=rome", "no region `rome`"),
    ] {
        assert_has(
            &new.expect(2, "us-1", &format!("{rebuild} {options}")),
            &[advice],
        );
    }
    assert_eq!(keyspaces(&new).len(), 2);

    let rebuild = format!("{rebuild} --map-region eu=paris");
    new.succeed("us-1", &rebuild);
    assert_eq!(json!(keyspaces(&new)).to_string(), wanted);
    assert_has(&new.expect(2, "us-1", &rebuild), &["has data"]);
    new.succeed("us-1", &format!("{rebuild} --replace"));

    assert_has(&new.succeed("paris-1", "get ada -k people"), &["Lisbon"]);
    assert_has(&with_token(&new, 0, &token, "get greeting"), &["hello"]);
    with_token(&new, 2, &revoked, "get greeting");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_rebuild_waits_for_the_region_that_decides() {
    let mut cluster = ProcessCluster::launch(&topology("shop", &[("us", 1), ("eu", 1)])).await;
    for line in [
        "keyspace create orders",
        "put order tea -k orders",
        "backup backups",
        "keyspace drop orders --yes",
    ] {
        cluster.succeed("eu-1", line);
    }

    cluster.kill(&["us-1"]);
    let rebuild = cluster.command("eu-1", "restore backups --rebuild --replace");
    cluster.spawn("rebuild", rebuild);
    cluster
        .wait_for_log("rebuild", "decides about changes")
        .await;
    cluster.rejoin(&["us-1"]).await;

    assert!(cluster.ended("rebuild").await.success());
    assert_has(&cluster.succeed("us-1", "get order -k orders"), &["tea"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_begins_again_is_not_backed_up_but_an_emptied_one_is() {
    let more =
        "[[keyspace]]\nname = \"orders\"\nmerge = \"lww\"\nregions = [\"eu\"]\nconfined = false\n";
    let mut cluster =
        ProcessCluster::launch(&topology_with("shop", &[("us", 1), ("eu", 1)], "", more)).await;
    for line in [
        "put a 1",
        "put b 1",
        "put order tea -k orders",
        "backup backups",
        "delete order -k orders",
        "backup backups --full",
        "put order coffee -k orders",
        "backup backups",
    ] {
        cluster.succeed("eu-1", line);
    }

    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    cluster.options = "--start-empty";
    cluster.rejoin(&["eu-1"]).await;
    for options in ["", "--consistency regional"] {
        let report = cluster.expect(1, "us-1", &format!("backup backups {options}"));
        assert_has(&report, &["keyspace `orders` has 0 lines"]);
    }

    let list = cluster.succeed("us-1", "backup list backups");
    let report = cluster.expect(1, "us-1", "backup prune backups --keep 1ms");
    assert_has(&report, &["nothing was deleted"]);
    assert_eq!(cluster.succeed("us-1", "backup list backups"), list);
    cluster.succeed("us-1", "restore backups -k orders --as default --replace");
    assert_has(&cluster.succeed("us-1", "get order"), &["coffee"]);

    // A forced backup succeeds, but the lost data outlasts it and the next one.
    let count = || {
        cluster.succeed("us-1", "backup prune backups --keep 1ms");
        let list = cluster.succeed("us-1", "backup list backups");
        list.matches(" full ").count()
    };
    for _ in 0..2 {
        cluster.succeed("us-1", "backup backups --full");
        assert_eq!(count(), 2);
    }

    // The backup that is named has the last changes before the loss.
    let refusal = cluster.expect(2, "us-1", "restore backups --rebuild");
    let (_, advice) = refusal.split_once("restore --at ").unwrap();
    let name = advice.get(..24).unwrap();
    cluster.succeed("us-1", &format!("restore backups -k orders --at {name}"));
    assert_has(&cluster.succeed("eu-1", "get order -k orders"), &["coffee"]);

    cluster.succeed("us-1", "backup backups --accept-loss orders");
    assert_eq!(count(), 1);
    cluster.succeed("us-1", "backup backups");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_has_grown_is_refused_only_if_it_has_lost_its_data() {
    let names = ["lost", "emptied", "replaced", "regrown"];
    let entry = |name| {
        format!(
            "[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\nregions = [\"eu\"]\nconfined = false\npartitions = 2\n"
        )
    };
    let text = topology_with(
        "shop",
        &[("us", 1), ("eu", 1)],
        "",
        &names.map(entry).concat(),
    );
    let mut cluster = ProcessCluster::launch_with(&text, "--secure").await;
    for name in names {
        cluster
            .retry("eu-1", &format!("put order tea -k {name}"))
            .await;
    }
    for key in ["a", "b", "c"] {
        cluster.succeed("us-1", &format!("put {key} 1"));
    }

    // Only the backups of an administrator have the topology.
    let token = cluster.token("--name backup --read");
    let back_up = |cluster: &ProcessCluster, code| {
        [
            cluster.expect(code, "us-1", "backup backups"),
            with_token(cluster, code, &token, "backup by-token"),
        ]
    };
    back_up(&cluster, 0);

    for line in [
        "delete order -k emptied",
        "keyspace grow emptied --partitions 4 --yes",
        "keyspace drop replaced --yes",
        "keyspace create replaced --partitions 4",
        "keyspace drop regrown --yes",
        "keyspace create regrown --partitions 2",
        "keyspace grow regrown --partitions 4 --yes",
        "keyspace grow lost --partitions 4 --yes",
    ] {
        cluster.succeed("eu-1", line);
    }
    back_up(&cluster, 0);

    cluster.succeed("eu-1", "keyspace grow lost --partitions 8 --yes");
    cluster.kill(&["eu-1"]);
    cluster.wipe("eu-1");
    cluster.options = "--secure --start-empty";
    cluster.start("eu-1");
    cluster
        .retry("eu-1", "get a --consistency all_regions")
        .await;
    cluster.retry("eu-1", "put order tea -k replaced").await;
    cluster.retry("eu-1", "put order tea -k regrown").await;
    for report in back_up(&cluster, 1) {
        assert_has(&report, &["keyspace `lost` has 0 lines"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_waits_until_its_wiped_cluster_is_rebuilt() {
    let mut cluster = ProcessCluster::launch(&topology("shop", &[("us", 1)])).await;
    cluster.succeed("us-1", "put greeting hello");
    cluster.succeed("us-1", "keyspace create orders");
    cluster.succeed("us-1", "put order tea -k orders");
    cluster.spawn(
        "follower",
        cluster.command("us-1", "backup backups --follow"),
    );
    cluster.wait_for_log("follower", "following").await;

    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.rejoin(&["us-1"]).await;
    cluster
        .wait_for_log("follower", "keyspace `orders` has 0 lines")
        .await;

    cluster.succeed("us-1", "restore backups --rebuild");
    assert_has(&cluster.succeed("us-1", "get order -k orders"), &["tea"]);
    until("it has a new base", async || {
        cluster
            .log("follower")
            .matches("2 lines; following")
            .count()
            == 2
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_from_a_node_that_has_missed_the_id_is_one_of_its_cluster() {
    let mut cluster = ProcessCluster::launch(&topology("shop", &[("us", 1), ("eu", 1)])).await;
    cluster.succeed("us-1", "put drink tea --consistency all_regions");

    until("the cluster has its id", async || {
        let status = cluster.get("eu-1", "status");
        status["cluster_id"].is_string()
    })
    .await;
    cluster.succeed("eu-1", "backup backups");

    // As if `us-1` had been killed just before it stored the id.
    cluster.kill(&cluster.nodes());
    let mut without_id: Value =
        serde_json::from_str(&cluster.read("data-us-1/cluster.json")).unwrap();
    without_id["lineage"]["id"] = Value::Null;
    cluster.write("data-us-1/cluster.json", without_id.to_string());

    cluster.start_all(&["us-1"]).await;
    cluster.retry("us-1", "put drink coffee").await;
    cluster.succeed("us-1", "backup backups --consistency regional");

    cluster.rejoin(&["eu-1"]).await;
    cluster.succeed("eu-1", "restore backups --replace");
    assert_has(&cluster.succeed("eu-1", "get drink"), &["coffee"]);
}
