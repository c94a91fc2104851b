//! Subscribers whose tokens end, and those that read slowly.

use std::time::Duration;

use super::start;
use crate::harness::{ProcessCluster, RedisClient, until};

pub(super) fn token(cluster: &ProcessCluster, name: &str, prefix: &str) -> String {
    let scope = format!("--keyspace redis --prefix {prefix}");
    cluster.token(&format!("--name {name} --read {scope}"))
}

#[tokio::test]
async fn a_subscription_ends_with_its_token() {
    let (cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let [first, same, other] = [("first", "[a]"), ("same", "[a]"), ("other", "b")]
        .map(|(name, prefix)| token(&cluster, name, prefix));
    let mut publisher = RedisClient::connect(&address);
    let subscribe = |topic: &str| {
        let mut client = RedisClient::connect(&address);
        let replies = client.call_raw(&format!("HELLO 3 AUTH first {first}|{topic}"));
        assert!(replies.ends_with(":1|"), "{replies}");
        client
    };

    let mut client = subscribe(r"PSUBSCRIBE \[a]*");
    assert_eq!(client.call_raw(&format!("AUTH {same}")), "+OK|");
    assert_eq!(publisher.call_raw("PUBLISH [a]x m"), ":1|");
    let mut outsider = RedisClient::connect(&address);
    assert_eq!(
        outsider.call_raw(&format!("AUTH {other}|PUBSUB NUMPAT")),
        "+OK|:0|"
    );
    assert!(
        client
            .call_raw(&format!("AUTH {other}"))
            .contains("+OK|>3|$12|punsubscribe|")
    );
    assert_eq!(publisher.call_raw("PUBLISH [a]x m"), ":0|");

    let clients = ["SUBSCRIBE [a]busy", "SUBSCRIBE [a]quiet"].map(subscribe);
    cluster.succeed("us-1", "token revoke first");
    until("the node knows that the token is revoked", async || {
        outsider
            .call_raw(&format!("AUTH {first}"))
            .starts_with("-WRONGPASS")
    })
    .await;
    publisher.call_raw("PUBLISH [a]busy secret");
    for mut client in clients {
        assert_eq!(client.read_to_end(), "");
    }
}

#[tokio::test]
async fn a_subscriber_may_read_nothing_for_long() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = RedisClient::connect(&address);
    let mut publisher = RedisClient::connect(&address);
    client.call_raw("HELLO 3|SUBSCRIBE c");
    // More than the buffers of the sockets take.
    let publish = format!("PUBLISH c {}", "m".repeat(50_000));
    for _ in 0..400 {
        assert_eq!(publisher.call_raw(&publish), ":1|");
    }
    // The kernel ends a connection for HTTP after 30 seconds. No event says that it has not.
    tokio::time::sleep(Duration::from_secs(35)).await;
    assert_eq!(client.call_raw("PING").matches("|message|").count(), 400);
}
