//! One command that changes more than a page of the feed can hold.

use std::collections::BTreeSet;

use sterna_core::evaluation::Reply;

use super::{one_node, start};
use crate::harness::{ProcessCluster, assert_has, until};

/// With a long key, so few members take as many bytes in the feed as 110,000 ids.
const MEMBERS: usize = 13_000;

fn key() -> String {
    "k".repeat(1_000)
}

fn add_members(cluster: &ProcessCluster) {
    let mut command = vec!["SADD".to_owned(), key()];
    command.extend((0..MEMBERS).map(|number| number.to_string()));
    let added = cluster.redis("us-1").call_args(&command);
    assert_eq!(added, Reply::Integer(MEMBERS.try_into().unwrap()));
}

fn has_members(cluster: &ProcessCluster, node: &str) -> bool {
    cluster.redis(node).call(&format!("SCARD {}", key())) == MEMBERS.to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_and_followers_save_a_large_command() {
    let mut cluster = one_node("large").await;
    cluster.succeed("us-1", "backup backups");
    cluster.spawn(
        "follower",
        cluster.command("us-1", "backup followed --follow"),
    );
    cluster.wait_for_log("follower", "following").await;

    add_members(&cluster);
    let increment = cluster.succeed("us-1", "backup backups");
    assert_has(
        &increment,
        &[&format!("changes, 3 keyspaces, {MEMBERS} lines")],
    );

    let target = one_node("target").await;
    let restore = format!("restore {}", cluster.path("followed").display());
    until("a restore point has the command", async || {
        !target.succeed("us-1", &restore).contains("redis: 0 lines")
    })
    .await;
    assert!(has_members(&target, "us-1"));
    assert_eq!(cluster.log("follower").matches("following").count(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_changes_its_region_within_a_large_command() {
    let mut cluster = start("moving", &[("us", 1), ("eu", 1)], 1).await;
    let mut next = "now".to_owned();
    let mut members = BTreeSet::new();
    let mut read = |cluster: &ProcessCluster, node: &str| {
        let page = cluster.get(node, &format!("changes/redis?behind=rewind&after={next}"));
        page["next"].as_str().unwrap().clone_into(&mut next);
        let items = page["items"].as_array().unwrap().iter();
        members.extend(items.map(|item| item["member"].to_string()));
        page["is_current"] == true
    };
    assert!(read(&cluster, "us-1"));

    cluster.kill(&["eu-1"]);
    add_members(&cluster);
    for _ in 0..2 {
        assert!(!read(&cluster, "us-1"));
    }

    // This region lacks the command, so the reader goes back to before it.
    cluster.kill(&["us-1"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 0).await;
    assert!(read(&cluster, "eu-1"));

    cluster.start("us-1");
    cluster.ready("us-1", 1).await;
    until("eu has the set", async || has_members(&cluster, "eu-1")).await;
    let mut turns = ["us-1", "eu-1"].into_iter().cycle().take(10);
    assert!(turns.any(|node| read(&cluster, node)));
    assert_eq!(members.len(), MEMBERS);
}
