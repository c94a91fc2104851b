//! Subscribers whose tokens end, and those that read slowly.

use std::io::{BufReader, Read as _};
use std::net::TcpStream;
use std::time::Duration;

use super::{call, start};
use crate::harness::process::ProcessCluster;
use crate::harness::wait::until;

pub(super) fn connect(address: &str) -> BufReader<TcpStream> {
    BufReader::new(TcpStream::connect(address).unwrap())
}

pub(super) fn token(cluster: &ProcessCluster, name: &str, prefix: &str) -> String {
    let create = [
        "token",
        "create",
        "--name",
        name,
        "--read",
        "--keyspace",
        "redis",
        "--prefix",
        prefix,
    ];
    let printed = cluster.succeed("us-1", &create);
    printed.lines().next().unwrap().to_owned()
}

#[tokio::test]
async fn a_subscription_ends_with_its_token() {
    let (cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let [first, same, other] = [("first", "[a]"), ("same", "[a]"), ("other", "b")]
        .map(|(name, prefix)| token(&cluster, name, prefix));
    let mut publisher = connect(&address);
    let subscribe = |topic: &str| {
        let mut client = connect(&address);
        let replies = call(&mut client, &format!("HELLO 3 AUTH first {first}|{topic}"));
        assert!(replies.ends_with(":1|"), "{replies}");
        client
    };

    let mut client = subscribe(r"PSUBSCRIBE \[a]*");
    assert_eq!(call(&mut client, &format!("AUTH {same}")), "+OK|");
    assert_eq!(call(&mut publisher, "PUBLISH [a]x m"), ":1|");
    let mut stranger = connect(&address);
    assert_eq!(
        call(&mut stranger, &format!("AUTH {other}|PUBSUB NUMPAT")),
        "+OK|:0|"
    );
    assert!(call(&mut client, &format!("AUTH {other}")).contains("+OK|>3|$12|punsubscribe|"));
    assert_eq!(call(&mut publisher, "PUBLISH [a]x m"), ":0|");

    let clients = ["SUBSCRIBE [a]busy", "SUBSCRIBE [a]quiet"].map(subscribe);
    cluster.succeed("us-1", &["token", "revoke", "first"]);
    until("the node knows that the token is revoked", async || {
        call(&mut stranger, &format!("AUTH {first}")).starts_with("-WRONGPASS")
    })
    .await;
    call(&mut publisher, "PUBLISH [a]busy secret");
    for mut client in clients {
        let mut rest = String::new();
        client.read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "");
    }
}

#[tokio::test]
async fn a_subscriber_may_read_nothing_for_long() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let (mut client, mut publisher) = (connect(&address), connect(&address));
    call(&mut client, "HELLO 3|SUBSCRIBE c");
    // More than the buffers of the sockets take.
    let publish = format!("PUBLISH c {}", "m".repeat(50_000));
    for _ in 0..400 {
        assert_eq!(call(&mut publisher, &publish), ":1|");
    }
    // The kernel ends a connection for HTTP after 30 seconds. No event says that it has not.
    tokio::time::sleep(Duration::from_secs(35)).await;
    assert_eq!(call(&mut client, "PING").matches("|message|").count(), 400);
}
