//! Changes of the topology after the home region, or its disks, are lost.

use crate::harness::{
    ProcessCluster, assert_has, expect_exit, printed_by, topology, until, without,
};

/// The home `us` and `eu` are down. They have revoked a token and created a keyspace, which `ap` has missed.
async fn with_a_stale_region() -> ProcessCluster {
    let text = topology("stale", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.token("--name leaked --read");
    until("ap has the token", async || {
        cluster.succeed("ap-1", "token list").contains("leaked")
    })
    .await;

    cluster.stop("ap-1").await;
    cluster.succeed("us-1", "token revoke leaked");
    cluster.succeed("us-1", "keyspace create carts --replication 1");
    until("eu has the keyspace", async || {
        cluster.succeed("eu-1", "keyspace list").contains("carts")
    })
    .await;

    cluster.kill(&["us-1", "eu-1"]);
    cluster.start_all(&["ap-1"]).await;
    cluster
}

fn assert_is_current(cluster: &ProcessCluster, node: &str) {
    assert_has(&cluster.succeed(node, "keyspace list"), &["carts"]);
    assert!(!cluster.succeed(node, "token list").contains("leaked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn force_builds_on_the_newest_revision_of_all_survivors() {
    let mut cluster = with_a_stale_region().await;
    let force = "topology apply next.toml --force --yes";
    cluster.write(
        "next.toml",
        without(&cluster.succeed("ap-1", "topology get"), "us"),
    );
    assert_has(&cluster.expect(2, "ap-1", force), &["`eu` does not answer"]);

    cluster.start("eu-1");
    until("ap finds the file outdated", async || {
        let refused = cluster.run("ap-1", force);
        assert!(!refused.status.success());
        String::from_utf8_lossy(&refused.stderr).contains("lacks a keyspace")
    })
    .await;

    cluster.write(
        "next.toml",
        without(&cluster.succeed("ap-1", "topology get"), "us"),
    );
    cluster.succeed("ap-1", force);
    assert_is_current(&cluster, "ap-1");
    assert_is_current(&cluster, "eu-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_with_new_disks_changes_nothing_before_it_has_heard_all_regions() {
    let mut cluster = with_a_stale_region().await;
    cluster.wipe("us-1");
    cluster.start("us-1");
    cluster.ready_all(&["us-1", "ap-1"]).await;

    let create = "token create --name app --read";
    assert_has(&cluster.expect(2, "ap-1", create), &["has new disks"]);

    cluster.start("eu-1");
    cluster.retry("ap-1", create).await;
    assert_is_current(&cluster, "ap-1");
}

#[tokio::test(flavor = "multi_thread")]
async fn force_ends_right_after_a_region_has_died() {
    let text = topology("died", &[("us", 1), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "put city Boston --consistency all_regions");
    cluster.write("next.toml", without(&text, "us"));

    cluster.kill(&["us-1"]);
    cluster.spawn(
        "force",
        cluster.command("eu-1", "topology apply next.toml --force"),
    );
    assert!(cluster.ended("force").await.success());
    cluster.succeed("eu-1", "put city Lisbon --consistency all_regions");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_learns_of_one_that_the_lost_home_has_added() {
    let text = topology("added", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = ProcessCluster::launch(&without(&text, "ap")).await;
    cluster.token("--name leaked --read");
    cluster.stop("eu-1").await;

    cluster.set_topology(&text);
    cluster.certify("topology.toml", "certs");
    cluster.spawn(
        "apply",
        cluster.command("us-1", "topology apply topology.toml"),
    );
    cluster.start("ap-1");
    cluster.ready("us-1", 1).await;
    cluster.succeed("us-1", "token revoke leaked");
    until("ap has that change", async || {
        printed_by(&cluster.run("ap-1", "topology history")).contains("revoke")
    })
    .await;

    cluster.kill(&["us-1", "apply"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 1).await;
    cluster.write("next.toml", without(&text, "us"));
    cluster.succeed("eu-1", "topology apply next.toml --force --yes");
    assert!(!cluster.succeed("ap-1", "token list").contains("leaked"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_living_region_that_is_removed_exports_the_keyspace_that_only_it_had() {
    let text = topology("living", &[("us", 1), ("eu", 1)]);
    let carts = "[[keyspace]]\nname = 'carts'\nmerge = 'lww'\nreplication = 1\nregions = ['eu']\n";
    let mut cluster = ProcessCluster::launch(&format!("{text}{carts}")).await;
    cluster.succeed("eu-1", "put ada milk --keyspace carts");

    cluster.write("next.toml", without(&text, "eu"));
    let applied = cluster.succeed("us-1", "topology apply next.toml --yes");
    assert_has(&applied, &["no file brings it back"]);
    cluster.ended("eu-1").await;
    assert_has(&cluster.log("eu-1"), &["--export-only"]);

    cluster.options = "--export-only";
    cluster.start("eu-1");
    cluster
        .retry("eu-1", "export kept.ndjson --keyspace carts")
        .await;
    assert_has(&cluster.read("kept.ndjson"), &["milk"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_that_have_removed_each_other_warn() {
    let text = topology("halves", &[("us", 1), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "put city Boston --consistency all_regions");

    cluster.stop("eu-1").await;
    cluster.write("next.toml", without(&text, "eu"));
    cluster.succeed("us-1", "topology apply next.toml --force");
    cluster.stop("us-1").await;

    cluster.start_all(&["eu-1"]).await;
    cluster.write("next.toml", without(&text, "us"));
    cluster.succeed("eu-1", "topology apply next.toml --force");
    cluster.start("us-1");
    for node in ["us-1", "eu-1"] {
        assert_has(&cluster.apart(node).await, &["They were one cluster"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn force_says_that_a_region_answers_and_asks_at_a_terminal() {
    let text = topology("healthy", &[("us", 1), ("eu", 1)]);
    let local =
        "[[keyspace]]\nname = \"local\"\nmerge = \"lww\"\nregions = [\"eu\"]\nreplication = 1\n";
    let cluster = ProcessCluster::launch(&(text.clone() + local)).await;
    cluster.write("next.toml", without(&text, "eu"));
    let force = "topology apply next.toml --force";
    let warning = ["region eu is not lost", "all data of keyspace local"];

    if cfg!(target_os = "linux") {
        let endpoint = cluster.endpoint("us-1");
        let typed =
            format!("echo n | script -qec 'sterna {force} --endpoint {endpoint}' /dev/null");
        let asked = expect_exit(1, &mut cluster.script("sh", &typed));
        assert_has(&asked, &[warning[0], "[y/N]", "nothing was changed"]);
    }

    assert_has(&cluster.succeed("us-1", force), &warning);
}
