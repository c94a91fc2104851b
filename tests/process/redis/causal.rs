//! Posts in us, their replies in eu, and what ap shows while it has a backlog of both.

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, assert_has, seeded_rng, topology_with, until, with_ports,
};

const POSTS: usize = 40;

async fn launch() -> ProcessCluster {
    let regions = [("us", 1), ("eu", 1), ("ap", 1)];
    let text = topology_with("causal", &regions, "", REDIS_KEYSPACE);

    // The replies cross this link at once, and the posts take several seconds.
    let text = text.replace("\"ap\"]\n", "\"ap\"]\nbandwidth_mbit = 1\n");
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

fn write_backlog(cluster: &ProcessCluster) {
    let mut us = cluster.redis("us-1");
    let mut eu = cluster.redis("eu-1");
    us.ok("SET ready 1|STERNA.WAIT 0");
    cluster.link("cut ap");

    let mut rng = seeded_rng();
    let mut post = vec![0; 30_000];
    for number in 0..POSTS {
        rng.fill(&mut post);
        us.call_with(&format!("SET post:{number} $"), &post);
    }
    us.ok("STERNA.WAIT 0 eu");

    for number in 0..POSTS {
        let replies = eu.call(&format!("EXISTS post:{number}|SET reply:{number} yes"));
        assert_eq!(replies, "1|OK");
    }
    cluster.link("heal");
}

/// How many keys of a kind ap shows. `None` while it does not answer.
fn shown(cluster: &ProcessCluster, kind: &str) -> Option<usize> {
    let keys = Vec::from_iter((0..POSTS).map(|number| format!("{kind}:{number}")));
    let count = cluster.try_redis("ap-1", &format!("EXISTS {}", keys.join(" ")));
    Some(count.ok()?.parse().unwrap())
}

/// Waits for the first reply in ap, and returns how many posts that region shows then.
async fn posts_at_first_reply(cluster: &ProcessCluster) -> usize {
    until("ap shows a reply", async || {
        shown(cluster, "reply") > Some(0)
    })
    .await;
    shown(cluster, "post").unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn no_reply_comes_before_its_post() {
    let cluster = launch().await;

    write_backlog(&cluster);
    assert_eq!(posts_at_first_reply(&cluster).await, POSTS);

    let keyspaces = cluster.succeed("ap-1", "keyspace list --json");
    assert_has(&keyspaces, &[r#""causal":true"#]);
    assert_has(
        &cluster.expect(2, "us-1", "keyspace set redis --partitions 2"),
        &["use `sterna keyspace grow"],
    );
    assert_has(
        &cluster.succeed("us-1", "keyspace grow redis --partitions 2 --dry-run"),
        &["causal order holds only between keys with a common {tag}"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_order_outlasts_a_restart_and_the_loss_of_the_posting_region() {
    let mut cluster = launch().await;

    write_backlog(&cluster);
    until("the replies have arrived", async || {
        cluster.metric("ap-1", "sterna_replication_staged_bytes") > 0.0
            || shown(&cluster, "reply") > Some(0)
    })
    .await;

    cluster.kill(&["us-1", "ap-1"]);
    cluster.start("ap-1");
    assert_eq!(posts_at_first_reply(&cluster).await, POSTS);
}
