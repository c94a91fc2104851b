//! Changes of the topology after the home region, or its disks, are lost.

use std::collections::BTreeMap;

use futures_util::future::join_all;
use sterna_core::node::METADATA;
use sterna_core::{CLUSTER_VERSION, Duration, KeyspaceId, NodeId, RegionId};
use sterna_placement::layout;

use crate::harness::lossy_links::LossyLinks;
use crate::harness::{
    ProcessCluster, assert_has, expect_exit, printed_by, seeded_rng, topology, until, with_ports,
    without,
};

/// Makes the writes of [`write_backlog`] take about 20 seconds to leave `eu`.
const SLOW_LINK: &str = "[[cap]]\nfrom = \"eu\"\nto = \"us\"\nmbit = 0.4\n";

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
    cluster.expect(1, "us-1", "token revoke leaked");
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
    cluster.expect(1, "us-1", "token revoke leaked");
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

    // The first write makes one node draw the id of the cluster. If the other stopped before it had heard that, it would draw its own.
    let id = cluster.stored_id("us-1").await;
    assert_eq!(cluster.stored_id("eu-1").await, id);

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
    let warning = ["region eu last answered", "all data of keyspace local"];

    if cfg!(target_os = "linux") {
        let endpoint = cluster.endpoint("us-1");
        let typed =
            format!("echo n | script -qec 'sterna {force} --endpoint {endpoint}' /dev/null");
        let asked = expect_exit(1, &mut cluster.script("sh", &typed));
        assert_has(
            &asked,
            &[warning[0], "Type n and Enter", "nothing was changed"],
        );
    }

    assert_has(&cluster.succeed("us-1", force), &warning);
}

/// `script` gives the command a pseudo-terminal. Nobody types there: its input either stays open, or ends at once.
#[cfg(target_os = "linux")]
#[tokio::test(flavor = "multi_thread")]
async fn force_goes_on_if_nobody_answers_at_the_terminal() {
    let observe = async |input: &str| {
        let text = topology("unattended", &[("us", 1), ("eu", 1)]);
        let mut cluster = ProcessCluster::launch(&text).await;
        cluster.write("next.toml", without(&text, "eu"));

        let endpoint = cluster.endpoint("us-1");
        let force = format!("sterna topology apply next.toml --force --endpoint {endpoint}");
        let typed = format!("mkfifo silent; exec script -qec '{force}' /dev/null {input}");
        cluster.spawn("force", cluster.script("sh", &typed));

        // The region dies only now, so that the question does not depend on the speed of this machine.
        cluster.wait_for_log("force", "Ctrl-C, to stop").await;
        cluster.kill(&["eu-1"]);
        cluster.wait_for_log("force", "no answer: going on").await;
        assert!(cluster.ended("force").await.success());

        assert_has(&cluster.log("force"), &["eu last answered", " s ago"]);
        assert!(!cluster.succeed("us-1", "topology get").contains("eu-1"));
    };
    tokio::join!(observe("<> silent"), observe("< /dev/null"));
}

/// Removes what `next.toml` lacks. The command may not hang, and these nodes must stop by themselves.
async fn remove_by_force(cluster: &mut ProcessCluster, at: &str, survivors: &[&str]) {
    let force = cluster.command(at, "topology apply next.toml --force --yes");
    cluster.spawn("force", force);
    let status = cluster.ended("force").await;
    assert!(status.success(), "{}", cluster.log("force"));

    for node in survivors {
        cluster.ended(node).await;
        assert_has(&cluster.log(node), &["was removed"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_of_the_home_does_not_block_force_even_with_a_later_change() {
    let text = topology("survivor", &[("us", 3), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.token("--name kept --read");
    until("eu has the token", async || {
        cluster.succeed("eu-1", "token list").contains("kept")
    })
    .await;

    cluster.stop("eu-1").await;
    cluster.token("--name unsent --read");
    cluster.kill(&["us-2", "us-3"]);
    until("us has no leader", async || {
        cluster.http("us-1", "GET /servingz", "").status == 503
    })
    .await;
    cluster.start("eu-1");
    cluster.ready("eu-1", 1).await;

    // The command goes to the survivor, whose region must not stay the home.
    cluster.write("next.toml", without(&text, "us"));
    remove_by_force(&mut cluster, "us-1", &["us-1"]).await;

    assert_has(&cluster.succeed("eu-1", "token list"), &["kept"]);
    cluster.succeed("eu-1", "keyspace create later");
}

#[tokio::test(flavor = "multi_thread")]
async fn force_ends_a_removal_that_a_survivor_holds_up() {
    let text = topology("stuck", &[("us", 1), ("eu", 3)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.kill(&["eu-2", "eu-3"]);

    // The forced change of an earlier release has left the same state.
    cluster.write("next.toml", without(&text, "eu"));
    cluster.spawn("apply", cluster.command("us-1", "topology apply next.toml"));
    cluster.wait_for_log("apply", "in progress; ").await;

    remove_by_force(&mut cluster, "us-1", &["eu-1"]).await;
    assert!(cluster.ended("apply").await.success());
    assert_has(&cluster.log("force"), &["gave up eu-1,", "--export-only"]);
    cluster.succeed("us-1", "keyspace create later");
}

/// Writes a megabyte to those partitions of a keyspace that still work in the region of a node. Returns the keys.
async fn write_backlog(cluster: &ProcessCluster, node: &str, keyspace: &str) -> Vec<String> {
    let client = cluster.client(node);
    let client = client.with_timeout(Some(Duration::from_secs(2)));
    let mut keys = Vec::new();
    until("some partitions accept writes", async || {
        let writes = (0..40).map(async |number| {
            let key = format!("k{number}");
            let written = client.put(keyspace, key.as_bytes(), "".into()).await;
            written.ok().map(|_| key)
        });
        keys = join_all(writes).await.into_iter().flatten().collect();
        !keys.is_empty()
    })
    .await;

    let mut rng = seeded_rng();
    for key in &keys {
        let mut value = vec![0; 1_000_000 / keys.len()];
        rng.fill(&mut value);
        let client = cluster.client(node);
        client
            .put(keyspace, key.as_bytes(), value.into())
            .await
            .unwrap();
    }
    keys
}

async fn assert_has_backlog(cluster: &ProcessCluster, node: &str, keyspace: &str, keys: &[String]) {
    for key in keys {
        let found = cluster.client(node).get(keyspace, key.as_bytes()).await;
        let bytes = found.unwrap().map(|it| it.value.len());
        assert_eq!(bytes, Some(1_000_000 / keys.len()), "{key}");
    }
}

/// Two nodes of `eu` that are a majority of a partition of `shared`, but of no partition of the metadata.
fn majority_of_a_partition(cluster: &ProcessCluster) -> Vec<String> {
    let layout = layout(&cluster.topology, 0, CLUSTER_VERSION, NodeId::of("eu-1"));
    let groups = |keyspace| {
        let partitions = layout.keyspaces[&keyspace].replicas.values();
        partitions.filter_map(|regions| regions.get(&RegionId::of("eu")))
    };
    let spares_metadata = |pair: &[NodeId; 2]| {
        groups(METADATA).all(|members| {
            let rest = members.iter().filter(|it| !pair.contains(it));
            rest.count() * 2 > members.len()
        })
    };

    let groups = groups(KeyspaceId::of("shared"));
    let mut pairs = groups.flat_map(|it| [[it[0], it[1]], [it[0], it[2]], [it[1], it[2]]]);
    let pair = pairs.find(spares_metadata).unwrap();
    Vec::from(pair.map(|id| cluster.topology.node(id).unwrap().name.clone()))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_hands_over_what_it_can_before_force_gives_it_up() {
    let text = topology("mixed", &[("us", 3), ("eu", 5), ("ap", 1)]);
    let shared = |regions: &str| {
        format!(
            "[[keyspace]]\nname = 'shared'\nmerge = 'lww'\nreplication = 3\nregions = [{regions}]\n"
        )
    };
    let first = text.clone() + &shared("'us', 'eu'") + SLOW_LINK;
    let mut cluster = ProcessCluster::launch(&first).await;

    let dead = majority_of_a_partition(&cluster);
    let mut running = cluster.nodes();
    running.retain(|node| node.starts_with("eu") && !dead.contains(node));
    let running = Vec::from_iter(running.iter().map(String::as_str));
    cluster.kill(&dead);
    cluster.kill(&["ap-1"]);
    let keys = write_backlog(&cluster, running[0], "shared").await;

    let next = without(&without(&text, "eu"), "ap") + &shared("'us'");
    cluster.write("next.toml", next);
    remove_by_force(&mut cluster, "us-1", &running).await;

    assert_has_backlog(&cluster, "us-1", "shared", &keys).await;
    let given_up = format!("gave up {},", running.join(", "));
    assert_has(&cluster.log("force"), &[&given_up, "--export-only"]);

    // The region has stopped accepting writes before it was given up.
    assert_has(
        &cluster.log(running[0]),
        &["the cluster has a new topology"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_node_of_a_region_sends_its_backlog_before_force_gives_it_up() {
    let text = topology("last", &[("us", 1), ("eu", 3)]);
    let mut cluster = ProcessCluster::launch(&(text.clone() + SLOW_LINK)).await;
    cluster.kill(&["eu-2", "eu-3"]);
    let keys = write_backlog(&cluster, "eu-1", "default").await;

    cluster.write("next.toml", without(&text, "eu"));
    remove_by_force(&mut cluster, "us-1", &["eu-1"]).await;

    assert_has_backlog(&cluster, "us-1", "default", &keys).await;
    let history = cluster.succeed("us-1", "topology history");
    assert_has(&history, &["give up eu-2, eu-3", "give up running eu-1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_removal_goes_on_without_its_command_after_a_restart() {
    let text = topology("restart", &[("us", 1), ("eu", 3)]);
    let mut cluster = ProcessCluster::launch(&(text.clone() + SLOW_LINK)).await;
    cluster.kill(&["eu-2", "eu-3"]);
    let keys = write_backlog(&cluster, "eu-1", "default").await;

    // The backlog keeps the region from being given up before the restart.
    cluster.write("next.toml", without(&text, "eu"));
    let force = cluster.command("us-1", "topology apply next.toml --force --yes");
    cluster.spawn("force", force);
    cluster.wait_for_log("force", "in progress; ").await;
    let history = cluster.succeed("us-1", "topology history");
    assert!(!history.contains("give up running"), "{history}");
    cluster.kill(&["force", "us-1"]);

    cluster.start("us-1");
    cluster.ended("eu-1").await;
    assert_has(&cluster.log("eu-1"), &["was removed"]);
    assert_has_backlog(&cluster, "us-1", "default", &keys).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn force_gives_up_no_node_that_answers_through_another() {
    let text = topology("partial", &[("us", 1), ("eu", 3)]);
    let text = with_ports(&text, &["peer_listen"]);
    let mut cluster = ProcessCluster::new(&text);
    let (mut links, mut ports) = (LossyLinks::default(), BTreeMap::new());
    let port = |address: &str| address.rsplit_once(':').unwrap().1.parse::<u16>().unwrap();
    for node in cluster.topology.nodes() {
        links
            .relay(port(&node.peer), port(node.peer_listen()))
            .await;
        ports.insert(node.name.clone(), port(node.peer_listen()));
    }
    cluster.rejoin(&cluster.nodes()).await;

    links.cut(["eu-2", "eu-3"].map(|node| (ports["us-1"], ports[node])));
    let client = cluster.client("us-1");
    until("us reaches only eu-1", async || {
        let peers = client.status().await.unwrap().peers;
        peers.iter().filter(|peer| peer.up).count() == 1
    })
    .await;

    cluster.write("next.toml", without(&text, "eu"));
    let force = cluster.command("us-1", "topology apply next.toml --force --yes");
    cluster.spawn("force", force);
    until("the change is made", async || {
        cluster
            .succeed("us-1", "topology history")
            .contains("remove")
    })
    .await;
    links.cut([]);

    assert!(cluster.ended("force").await.success());
    let history = cluster.succeed("us-1", "topology history");
    assert!(!history.contains("give up"), "{history}");
    for node in ["eu-1", "eu-2", "eu-3"] {
        assert_has(&cluster.log(node), &["the cluster has a new topology"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn force_removes_a_region_whose_nodes_answer_but_elect_no_leader() {
    let text = topology("wiped", &[("us", 1), ("eu", 3)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.succeed("us-1", "put city Boston --consistency all_regions");

    cluster.kill(&["eu-2", "eu-3"]);
    for node in ["eu-2", "eu-3"] {
        cluster.wipe(node);
        cluster.start(node);
    }
    let client = cluster.client("us-1");
    until("the empty nodes are connected", async || {
        let peers = client.status().await.unwrap().peers;
        peers.iter().all(|peer| peer.up)
    })
    .await;

    cluster.write("next.toml", without(&text, "eu"));
    remove_by_force(&mut cluster, "us-1", &["eu-1"]).await;
}
