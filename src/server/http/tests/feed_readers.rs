//! Readers of the feed, against a real HTTP server with a node in memory.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use serde_json::{Value, json};
use sterna_client::internal::Failure;
use sterna_client::{Client, Error};
use sterna_transfer::feed::{Feed, START, is_of_replaced_keyspace};
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use crate::api::fake::Fake;
use crate::http::{Options, serve};

/// Serves a node until the returned tasks are dropped.
async fn start(fake: &Arc<Fake>) -> (Client, JoinSet<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::new(&listener.local_addr().unwrap().to_string()).unwrap();
    let mut options = Options::default();
    let api = options.api(Arc::clone(fake)).unwrap();
    let mut server = JoinSet::new();
    server.spawn(serve(listener, api, options, CancellationToken::new()));
    (client.with_timeout(Some(Duration::from_mins(1))), server)
}

async fn write(client: &Client, keys: &BTreeSet<String>) {
    let records = Vec::from_iter(keys.iter().map(|key| json!({"key": key, "value": ""})));
    for items in records.chunks(1_000) {
        let body = json!({ "items": items });
        client
            .post_json::<Value>("/v1/changes/default", &body)
            .await
            .unwrap();
    }
}

/// Reads with a new feed until it is current. Returns the keys, and the feed.
async fn read(client: &Client, position: &str) -> (BTreeSet<String>, Feed) {
    let status = client.status().await.unwrap();
    let mut feed = Feed::new(client, &status, "default", position, Duration::ZERO).unwrap();
    let mut keys = BTreeSet::new();
    loop {
        let page = feed.next().await.unwrap();
        for text in page.items {
            let record: Value = serde_json::from_str(text.get()).unwrap();
            keys.insert(record["key"].as_str().unwrap().to_owned());
        }
        if page.is_current {
            return (keys, feed);
        }
    }
}

#[tokio::test]
async fn the_most_partitions_are_read_with_few_queries() {
    let fake = Fake::with_default(|keyspace| keyspace.own_partitions = Some(4_096));
    let (client, _server) = start(&fake).await;
    let keys = BTreeSet::from_iter((0..5_000).map(|n| format!("key {n}")));
    write(&client, &keys).await;

    fake.calls.lock().unwrap().clear();
    let (found, feed) = read(&client, START).await;
    assert_eq!(found, keys);
    assert!(fake.calls.lock().unwrap().len() < 3 * 4_096);
    let length = feed.position.len();
    assert!(length > 40 << 10, "{length} bytes would fit into a URL");

    let later = BTreeSet::from_iter((0..50).map(|n| format!("later {n}")));
    write(&client, &later).await;
    let (found, mut feed) = read(&client, &feed.position).await;
    assert_eq!(found, later);

    tokio::time::pause();
    assert!(feed.is_resting(1));
    tokio::time::advance(Duration::from_secs(5)).await;
    assert!(!feed.is_resting(1));
    assert!(feed.is_resting(5_000));
    feed.catch_up(sterna_core::Consistency::Regional);
    assert!(!feed.is_resting(5_000));
}

#[test]
fn only_the_reason_says_that_a_keyspace_was_replaced() {
    for (reason, message, expected) in [
        (Some("keyspace_replaced"), "other words", true),
        (Some("keyspace_grown"), "not from a dropped keyspace", false),
        (
            None,
            "perhaps from a dropped keyspace of the same name",
            false,
        ),
        (None, "perhaps from before the keyspace grew", false),
    ] {
        let failure = Failure {
            error: Error::Server {
                status: 410,
                code: "position_lost".to_owned(),
                message: message.to_owned(),
            },
            reason: reason.map(str::to_owned),
        };
        assert_eq!(is_of_replaced_keyspace(&failure), expected, "{message}");
    }
}
