//! The `FailoverClient` of `sterna-client`.
#![expect(
    clippy::disallowed_methods,
    reason = "the tasks end with the runtime of their test"
)]

use std::time::Duration;

use sterna_client::{Bytes, Client, Consistency, Error, FailoverClient, Outcome, Session};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{KEYSPACE, ProcessCluster, topology, until};

async fn two_regions() -> (ProcessCluster, FailoverClient) {
    let text = topology("failover", &[("us", 1), ("eu", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    cluster
        .retry("us-1", "put k old --consistency all_regions")
        .await;

    let regions = ["us-1", "eu-1"].map(|node| {
        // The probes of the client must leave this option out.
        [cluster
            .client(node)
            .with_consistency(Some(Consistency::Regional))]
    });
    (cluster, FailoverClient::new(regions).unwrap())
}

/// Returns the region that has accepted the write.
async fn put(
    client: &FailoverClient,
    session: &mut Session,
    value: &'static str,
) -> Result<String, Error> {
    let metadata = client.put(session, KEYSPACE, b"k", value.into()).await?;
    Ok(metadata.region)
}

async fn get(client: &FailoverClient, session: &mut Session) -> Result<Bytes, Error> {
    let stored = client.get(session, KEYSPACE, b"k").await?;
    Ok(stored.unwrap().value)
}

/// A proxy that passes one request to a node, loses the response, and ends.
async fn lossy_proxy(node: String) -> Client {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    tokio::spawn(async move {
        let (mut incoming, _) = listener.accept().await.unwrap();
        drop(listener);

        let (mut responses, mut requests) = TcpStream::connect(node).await.unwrap().into_split();
        tokio::select! {
            _ = tokio::io::copy(&mut incoming, &mut requests) => {}
            _ = responses.read_u8() => {}
        }
    });
    Client::new(&address)
        .unwrap()
        .with_timeout(Some(Duration::from_secs(60)))
}

#[tokio::test]
async fn a_session_moves_to_another_region_and_back() {
    let (mut cluster, client) = two_regions().await;
    let mut session = Session::default();
    assert_eq!(put(&client, &mut session, "first").await.unwrap(), "us");
    let wait = format!("GET /v1/wait\nsterna-session: {}", session.token().unwrap());
    cluster.http("us-1", &wait, "").success();

    cluster.kill(&["us-1"]);
    assert_eq!(get(&client, &mut session).await.unwrap(), "first");
    assert_eq!(put(&client, &mut session, "second").await.unwrap(), "eu");

    cluster.start("us-1");
    until("the client is back", async || {
        let written = client.delete(&mut session, KEYSPACE, b"other").await;
        written.is_ok_and(|it| it.region == "us")
    })
    .await;

    // Applications need futures that can move between threads.
    let read = tokio::spawn(async move { get(&client, &mut session).await });
    assert_eq!(read.await.unwrap().unwrap(), "second");
}

#[tokio::test]
async fn a_session_whose_write_is_in_the_lost_region_is_kept_and_refused() {
    let (mut cluster, client) = two_regions().await;
    let mut session = Session::default();
    cluster.link("cut us eu");
    put(&client, &mut session, "new").await.unwrap();
    let saved = Session::from_token(session.token().unwrap());

    cluster.kill(&["us-1"]);
    let error = get(&client, &mut session).await.unwrap_err();
    assert!(error.is_code("not_yet"), "{error:?}");
    assert_eq!(session, saved);
    assert_eq!(get(&client, &mut Session::default()).await.unwrap(), "old");

    cluster.start("us-1");
    until("the session goes on", async || {
        let read = get(&client, &mut session).await;
        read.inspect(|value| assert_eq!(value, "new")).is_ok()
    })
    .await;
}

#[tokio::test]
async fn a_write_leaves_a_region_that_has_no_majority() {
    let mut cluster = ProcessCluster::launch(&topology("failover", &[("us", 3), ("eu", 3)])).await;
    let us = ["us-1", "us-2", "us-3"].map(|node| cluster.client(node).with_timeout(None));
    let client = FailoverClient::new([us.to_vec(), vec![cluster.client("eu-1")]]).unwrap();

    cluster.kill(&["us-2", "us-3"]);
    until("us-1 has no leaders", async || {
        us[0].status().await.is_ok_and(|it| it.available == 0)
    })
    .await;
    assert_eq!(
        put(&client, &mut Session::default(), "v").await.unwrap(),
        "eu"
    );
}

#[tokio::test]
async fn only_a_read_is_repeated_after_an_unknown_outcome() {
    let (cluster, _) = two_regions().await;
    cluster.link("cut us eu");
    let connect = async || {
        let us = lossy_proxy(cluster.endpoint("us-1")).await;
        FailoverClient::new([[us], [cluster.client("eu-1")]]).unwrap()
    };
    let mut session = Session::default();

    let error = put(&connect().await, &mut session, "new")
        .await
        .unwrap_err();
    assert_eq!(error.outcome(), Outcome::Unknown);
    assert_eq!(get(&connect().await, &mut session).await.unwrap(), "old");
}

#[tokio::test]
async fn an_idempotency_key_stays_in_the_region_of_its_first_attempt() {
    let (mut cluster, _) = two_regions().await;
    cluster.link("cut us eu");
    let us = vec![
        lossy_proxy(cluster.endpoint("us-1")).await,
        cluster.client("us-1"),
    ];
    let client = FailoverClient::new([us, vec![cluster.client("eu-1")]]).unwrap();
    let add = async |key: &str| {
        let client = client
            .clone()
            .with_header("idempotency-key", Some(key))
            .unwrap();
        let sum = client.add(&mut Session::default(), KEYSPACE, b"n", 1).await;
        sum.map_err(|error| error.outcome())
    };

    assert_eq!(add("first").await, Err(Outcome::Unknown));
    assert_eq!(add("first").await, Ok(1));

    cluster.kill(&["us-1"]);
    until("the retry fails", async || {
        add("first").await.unwrap_err() == Outcome::Failed
    })
    .await;
    assert_eq!(add("second").await, Ok(1));
}

#[test]
fn a_client_needs_a_node() {
    let error = FailoverClient::new([Vec::new()]).unwrap_err();
    assert!(matches!(error, Error::Endpoint(_)), "{error:?}");
}
