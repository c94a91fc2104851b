//! Daily work while a node is down.

use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};

use crate::harness::{ProcessCluster, assert_has, printed_by, topology, until, without};
use crate::upgrade::begin_at_version;

const SURVIVORS: [&str; 2] = ["us-1", "us-2"];

/// Three nodes at a cluster version. `us-3` has just been killed.
async fn without_us_3(name: &str, cluster_version: u16) -> ProcessCluster {
    let mut cluster = ProcessCluster::new(&topology(name, &[("us", 3)]));
    let nodes = cluster.nodes();
    if cluster_version < CLUSTER_VERSION {
        for node in &nodes {
            begin_at_version(&cluster, node, cluster_version);
        }
    }
    cluster.rejoin(&nodes).await;
    cluster.retry("us-1", "put early 1").await;

    cluster.kill(&["us-3"]);
    cluster.ready_all(&SURVIVORS).await;
    cluster
}

/// Applies the cluster's topology with an edit, and waits until the change is complete.
fn apply(cluster: &ProcessCluster, edit: impl Fn(&str) -> String) {
    let text = cluster.run("us-1", "topology get").stdout;
    cluster.write("next.toml", edit(&String::from_utf8(text).unwrap()));
    cluster.succeed("us-1", "topology apply next.toml --yes");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_command_works_or_names_the_node_that_is_down() {
    let mut cluster = without_us_3("daily", CLUSTER_VERSION).await;

    for line in [
        "keyspace create plain",
        "keyspace create cache --redis",
        "keyspace create tables --tables",
        "keyspace create locks --strong",
        "keyspace create gone",
        "keyspace set plain --consistency all_regions",
        "keyspace drop gone --yes",
        "keyspace create gone",
        "keyspace list",
        "topology status",
        "topology history",
        "put k v -k plain",
        "put k v -k locks",
        "put k v -k cache",
        "get k -k locks",
        "ls -k plain",
        "counter add n 1",
        "set add s m",
        "map put m f v",
        "delete early",
        "conflicts",
        "token create --name app --read",
        "token list",
        "cap list",
        "status",
        "node hold us-3 --for 1h",
        "node release us-3",
        "node list",
        "scrub",
        "upgrade status",
        "upgrade finish",
        "export saved.jsonl -k plain",
        "import saved.jsonl -k gone",
        "backup backups",
        "backup verify backups",
        "restore backups -k plain --as default --replace",
    ] {
        cluster.succeed("us-1", line);
    }
    cluster.create_table("us-2", "tables", "orders").await;

    apply(&cluster, |text| format!("out_after_s = 600\n{text}"));
    apply(&cluster, |text| {
        text.replace("[limits]\n", "[limits]\nrequests_max = 5000\n")
    });

    for (code, line, wanted) in [
        (
            2,
            "keyspace grow plain --partitions 8 --yes",
            "cannot be reached: us-3",
        ),
        (1, "token revoke app", "region us (us-3)"),
        (1, "regions", "not reached: us-3"),
        (1, "verify --wait 2s", "for node us-3"),
        (1, "node may-stop us-2", "us-3"),
    ] {
        assert_has(&cluster.expect(code, "us-1", line), &[wanted]);
    }

    // This moves replicas, so it needs all voters.
    let shrink = cluster.command("us-1", "keyspace set gone --replication 1");
    cluster.spawn("shrink", shrink);
    cluster.wait_for_log("shrink", "us-3").await;

    cluster.rejoin(&["us-3"]).await;
    assert!(cluster.ended("shrink").await.success());
    cluster.succeed("us-1", "keyspace drop gone --yes");
    cluster.retry("us-3", "verify").await;

    // The node has become a voter of the new keyspaces.
    cluster.retry("us-3", "node may-stop us-1").await;
    cluster.kill(&["us-1"]);
    for keyspace in ["plain", "locks", "cache"] {
        cluster.retry("us-3", &format!("get k -k {keyspace}")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_keyspace_that_begins_without_a_node_spreads_no_outage() {
    for cluster_version in [CLUSTER_VERSION, CLUSTER_VERSION_MIN] {
        let mut cluster = without_us_3("spread", cluster_version).await;
        let follower = cluster.command("us-1", "backup backups --follow");
        cluster.spawn("follower", follower);
        cluster.wait_for_log("follower", "following").await;

        let created = cluster.succeed("us-1", "keyspace create shop");
        assert_has(&created, &["us-3"]);
        for node in SURVIVORS {
            until("the node has the keyspace", async || {
                let status = cluster.client(node).status().await.unwrap();
                status.keyspaces.iter().any(|it| it.name == "shop")
            })
            .await;
        }

        // The follower ends without an error only if all keyspaces are complete up to that moment.
        cluster.succeed("us-1", "put late 1");
        until("a segment has the new keyspace", async || {
            for node in SURVIVORS {
                assert_eq!(cluster.http(node, "GET /readyz", "").status, 200);
            }
            let restore = cluster.run("us-1", "restore backups -k shop --as default --replace");
            restore.status.success()
        })
        .await;
        cluster.stop("follower").await;

        if cluster_version < CLUSTER_VERSION {
            assert_has(&cluster.expect(2, "us-1", "upgrade finish"), &["us-3"]);
        }
        cluster.rejoin(&["us-3"]).await;
        cluster.retry("us-3", "put k v -k shop").await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_out_is_not_needed_and_can_be_removed() {
    let text = format!("out_after_s = 10\n{}", topology("out", &[("us", 4)]));
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.retry("us-1", "put early 1").await;

    cluster.kill(&["us-4"]);
    until("the node is out", async || {
        printed_by(&cluster.run("us-1", "topology history")).contains("put node us-4 out")
    })
    .await;

    for line in [
        "keyspace create plain",
        "keyspace create locks --strong",
        "put k v -k plain",
        "put k v -k locks",
    ] {
        cluster.succeed("us-1", line);
    }

    apply(&cluster, |text| without(text, "us-4"));
    cluster.succeed("us-1", "verify");
}
