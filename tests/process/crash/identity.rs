//! Wiped disks, foreign disks and old files: a second cluster never damages the first.

use std::fs;

use crate::harness::{ProcessCluster, assert_has, printed_by, topology, until, without};
use crate::upgrade::with_redis;

const BOTH: [&str; 2] = ["us-1", "eu-1"];
const WAITING: &str = "is empty, and waits for eu-1";
const LOCKS: &str =
    "[[keyspace]]\nname = \"locks\"\nmerge = \"lww\"\nstrong = true\nreplication = 1\n";

impl ProcessCluster {
    /// Waits until a node warns of another cluster, and returns the warning.
    pub(crate) async fn apart(&self, node: &str) -> String {
        let mut found = None;
        until(&format!("{node} meets another cluster"), async || {
            let status = self.client(node).status().await;
            let mut warnings = status.into_iter().flat_map(|it| it.warnings);
            found = warnings.find(|it| it.contains("exchange nothing"));
            found.is_some()
        })
        .await;
        found.unwrap()
    }

    /// Waits until a node has stored the id of its cluster.
    pub(crate) async fn stored_id(&self, node: &str) -> String {
        let mut id = None;
        until(&format!("{node} has an id"), async || {
            let text = self.read(&format!("data-{node}/cluster.json"));
            let stored: serde_json::Value = serde_json::from_str(&text).unwrap();
            id = stored["lineage"]["id"].as_u64();
            id.is_some()
        })
        .await;
        format!("{:016x}", id.unwrap())
    }

    async fn start_listening(&mut self, node: &str) {
        self.start(node);
        until("it listens", async || {
            self.client(node).status().await.is_ok()
        })
        .await;
    }
}

/// A cluster that began with `us` alone. Returns it with that first file in place.
async fn with_added_regions(options: &'static str, added: &[&str]) -> ProcessCluster {
    let regions = Vec::from_iter(["us"].iter().chain(added).map(|name| (*name, 1)));
    let mut text = topology("grown", &regions);
    let mut first = added
        .iter()
        .fold(text.clone(), |it, name| without(&it, name));

    // A strong keyspace outlives one of three regions, but not one of two.
    if added.len() > 1 {
        first += &format!("{LOCKS}regions = [\"us\"]\n");
        text += &format!("{LOCKS}regions = {:?}\n", [&["us"], added].concat());
    }

    let mut cluster = ProcessCluster::launch_with(&first, options).await;
    cluster.succeed("us-1", "put city Boston");

    cluster.options = "";
    cluster.set_topology(&text);
    cluster.certify("topology.toml", "certs");
    cluster.start_each(&cluster.nodes()[1..]);
    cluster.succeed("us-1", "topology apply topology.toml");
    cluster.retry("eu-1", "get city").await;

    cluster.write("all.toml", text);
    cluster.write("topology.toml", first);
    cluster
}

fn start_eu(cluster: &mut ProcessCluster) {
    cluster.options = "";
    cluster.spawn("eu-1", cluster.serve_with("eu-1", "all.toml", "certs"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_region_joins_with_new_disks_and_its_first_file() {
    let mut cluster = with_added_regions("--roster us.roster", &["eu", "ap"]).await;
    cluster.retry("eu-1", "put lock eu --keyspace locks").await;
    let id = cluster.stored_id("eu-1").await;

    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.options = "--roster us.roster";
    cluster.start("us-1");

    // Exit code 1 would deny the key, and 0 would give out the lock.
    until("us has the data", async || {
        let read = cluster.run("us-1", "get city").status.code();
        let locking = cluster.run("us-1", "put lock us --keyspace locks --if-none-match");
        assert_ne!(read, Some(1));
        assert!(!locking.status.success());
        read == Some(0) && locking.status.code() == Some(1)
    })
    .await;
    assert_eq!(cluster.stored_id("us-1").await, id);
    cluster.retry("us-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_cluster_joins_the_first_or_stops_serving() {
    let mut cluster = with_added_regions("", &["eu"]).await;
    let id = cluster.stored_id("eu-1").await;

    cluster.kill(&BOTH);
    cluster.wipe("us-1");
    cluster.start("us-1");
    cluster.retry("us-1", "put city Second").await;
    let second = cluster.stored_id("us-1").await;
    start_eu(&mut cluster);

    for node in BOTH {
        assert_has(&cluster.apart(node).await, &[&id, &second]);
    }
    assert_has(&cluster.expect(2, "us-1", "get city"), &[&id, &second]);
    cluster.retry("eu-1", "get city").await;
    assert_has(&cluster.succeed("eu-1", "get city"), &["Boston"]);

    // Without writes, it has nothing to lose.
    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.start("us-1");
    cluster.retry("us-1", "get city").await;
    assert_has(&cluster.succeed("us-1", "get city"), &["Boston"]);
    assert_eq!(cluster.stored_id("us-1").await, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_foreign_volume_exchanges_nothing() {
    let text = topology("shop", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut staging = ProcessCluster::launch(&text).await;
    staging.succeed("us-1", "put test data");
    for name in ["a", "b", "c"] {
        staging.token(&format!("--name staging-{name} --read"));
    }
    let foreign = staging.stored_id("us-1").await;
    staging.kill(&staging.nodes());

    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.token("--name production --read");
    cluster.succeed("us-1", "put city Boston --consistency all_regions");
    let id = cluster.stored_id("us-1").await;
    cluster.kill(&["us-1"]);
    fs::rename(cluster.path("data-us-1"), cluster.path("right")).unwrap();
    fs::rename(staging.path("data-us-1"), cluster.path("data-us-1")).unwrap();
    cluster.start("us-1");

    for node in cluster.nodes() {
        assert_has(&cluster.apart(&node).await, &[&id, &foreign]);
    }
    for line in [
        "get test",
        "put k v",
        "token create --name more --read",
        "token list",
        "topology get",
        "backup backups",
    ] {
        assert_has(&cluster.expect(2, "us-1", line), &[&id, &foreign]);
    }
    let status = printed_by(&cluster.run("us-1", "status"));
    assert_eq!(
        status.matches("this node has the data of").count(),
        1,
        "{status}"
    );
    cluster.succeed("eu-1", "put meanwhile Lisbon");

    // The same volume, as an earlier release would have left it.
    cluster.kill(&["us-1"]);
    fs::remove_file(cluster.path("data-us-1/cluster.json")).unwrap();
    cluster.start("us-1");
    assert_has(&cluster.apart("us-1").await, &[&id, "without an id"]);

    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    fs::rename(cluster.path("right"), cluster.path("data-us-1")).unwrap();
    cluster.rejoin(&["us-1"]).await;
    cluster.retry("us-1", "get meanwhile").await;
    cluster.retry("eu-1", "verify").await;
    cluster.expect(1, "eu-1", "get test");
    let tokens = cluster.succeed("eu-1", "token list");
    assert!(tokens.contains("production") && !tokens.contains("staging"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lone_region_keeps_what_the_cluster_cannot_take() {
    let carts = "[[keyspace]]\nname = \"carts\"\nmerge = \"lww\"\nreplication = 1\n";
    let text = topology("lone", &[("us", 1), ("eu", 1)]) + carts;
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "keyspace drop carts --yes");
    cluster.succeed("us-1", "keyspace create carts --replication 1");

    cluster.kill(&BOTH);
    cluster.wipe("eu-1");
    cluster.start_empty("eu-1");
    cluster.retry("eu-1", "put ada milk --keyspace carts").await;
    cluster.start("us-1");
    for node in BOTH {
        assert_has(&cluster.apart(node).await, &["has served a keyspace"]);
    }
    cluster.expect(2, "eu-1", "put bob tea --keyspace carts");
    cluster.retry("us-1", "put k v").await;

    cluster.stop("eu-1").await;
    cluster.options = "--export-only";
    cluster.start("eu-1");
    cluster
        .retry("eu-1", "export kept.ndjson --keyspace carts")
        .await;
    assert_has(&cluster.read("kept.ndjson"), &["milk"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_with_a_hand_written_file_begins_again_only_with_all_its_nodes() {
    let mut cluster = ProcessCluster::launch(&topology("founded", &[("us", 1), ("eu", 1)])).await;
    cluster.succeed("us-1", "put city Boston --consistency all_regions");
    let foundings =
        |cluster: &ProcessCluster| cluster.log("us-1").matches("found a new cluster").count();
    let at_first_start = foundings(&cluster);

    for is_all_lost in [false, true] {
        cluster.kill(&BOTH);
        cluster.wipe("us-1");
        cluster.start_listening("us-1").await;
        for line in ["get city", "put k v", "token create --name app --read"] {
            assert_has(&cluster.expect(2, "us-1", line), &[WAITING]);
        }
        assert_has(&cluster.log("us-1"), &[WAITING]);

        if is_all_lost {
            let doctor = "doctor --dir . --node us-1 --data data-us-1 --wait 1s";
            assert_has(&printed_by(&cluster.run("us-1", doctor)), &[WAITING]);
            cluster.wipe("eu-1");
        }
        cluster.rejoin(&["eu-1"]).await;
        cluster.retry("us-1", "put k v").await;
        cluster.expect(i32::from(is_all_lost), "us-1", "get city");
        assert_eq!(foundings(&cluster) > at_first_start, is_all_lost);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_on_its_old_volume_undoes_no_change() {
    let mut cluster = ProcessCluster::launch(&topology("forked", &[("us", 1), ("eu", 1)])).await;
    cluster.token("--name leaked --read");
    cluster.kill(&["us-1"]);
    fs::rename(cluster.path("data-us-1"), cluster.path("old")).unwrap();
    cluster.rejoin(&["us-1"]).await;
    // Exit code 1 says that the change is stored, too.
    until("the token is revoked", async || {
        matches!(
            cluster.run("us-1", "token revoke leaked").status.code(),
            Some(0 | 1)
        )
    })
    .await;

    cluster.kill(&BOTH);
    cluster.wipe("us-1");
    fs::rename(cluster.path("old"), cluster.path("data-us-1")).unwrap();
    cluster.start("us-1");
    cluster
        .retry("us-1", "token create --name late --read")
        .await;
    cluster.start("eu-1");
    for node in BOTH {
        assert_has(&cluster.apart(node).await, &["They were one cluster"]);
    }
    assert_has(&cluster.expect(1, "eu-1", "verify"), &["exchange nothing"]);

    cluster.kill(&["us-1"]);
    cluster.wipe("us-1");
    cluster.rejoin(&["us-1"]).await;
    assert!(!cluster.succeed("us-1", "token list").contains("leaked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_begins_with_one_region_notes_no_reads_and_gets_the_present_defaults() {
    let shop = "[[keyspace]]\nname = \"shop\"\nmerge = \"redis\"\nreplication = 1\n";
    let text = with_redis(&topology("early", &[("us", 1), ("eu", 1)])) + shop;
    let mut cluster = ProcessCluster::new(&text);
    cluster.begin_alone(&["us-1"]).await;

    // A noted keyspace would keep the node out of a cluster that has dropped it.
    for (command, is_noted) in [("GET k", false), ("SET k v", true)] {
        cluster.redis("us-1").ok(command);
        let stored = cluster.read("data-us-1/cluster.json");
        assert_eq!(!stored.contains("\"written\":[]"), is_noted, "{stored}");
    }

    cluster.rejoin(&["eu-1"]).await;
    assert_has(&cluster.succeed("us-1", "upgrade finish"), &["already"]);
    let created = printed_by(&cluster.run("us-1", "token create --name shop --read"));
    assert_has(&created, &["get keyspace `shop`"]);
}
