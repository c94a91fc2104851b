//! The public interface of `sterna-client`. Like an application, these tests use only its root exports.

use std::fmt::Debug;
use std::io::ErrorKind;
use std::time::Duration;

use sterna_client::{
    Bytes, Client, Consistency, Credentials, Error, Metadata, Outcome, RedisConnection, Reply,
    ScrubState, Status, StoredValue,
};
use tokio::io::AsyncReadExt as _;
use tokio::net::{TcpListener, TcpStream};

use crate::harness::{
    KEYSPACE, ProcessCluster, REDIS_KEYSPACE, assert_has, free_port, topology, topology_with,
    until, with_ports,
};

const SIBLINGS: &str = "[[keyspace]]\nname = \"carts\"\nmerge = \"siblings\"\nreplication = 1\n";

async fn one_node(keyspaces: &str) -> (ProcessCluster, Client) {
    let text = topology("client", &[("us", 1)]) + keyspaces;
    let cluster = ProcessCluster::launch(&text).await;
    let client = cluster.client("us-1");
    (cluster, client)
}

fn with_header(client: &Client, name: &'static str, value: &str) -> Client {
    client.clone().with_header(name, Some(value)).unwrap()
}

async fn put(client: &Client, value: &'static str) -> Result<Metadata, Error> {
    client.put(KEYSPACE, b"k", Bytes::from(value)).await
}

async fn get(client: &Client) -> Result<Option<Bytes>, Error> {
    Ok(client.get(KEYSPACE, b"k").await?.map(|stored| stored.value))
}

/// The error of a call that must fail with this outcome.
#[track_caller]
fn error_of(result: Result<impl Debug, Error>, outcome: Outcome) -> Error {
    let error = result.unwrap_err();
    assert_eq!(error.outcome(), outcome, "{error:?}");
    error
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, Error>, expected: (u16, &str)) {
    let error = error_of(result, Outcome::Refused);
    let Error::Server {
        status,
        code,
        message,
    } = &error
    else {
        panic!("{error:?}");
    };
    assert_eq!((*status, code.as_str()), expected, "{message}");
    assert!(error.is_code(code) && !error.is_code("another"));
}

#[tokio::test]
async fn reads_return_the_version_of_the_last_write_or_delete() {
    // A tombstone is collected as soon as all regions have it, so one of them must be away.
    let text = topology("versions", &[("us", 1), ("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.kill(&["eu-1"]);

    let client = cluster.client("us-1");
    let version = |it: &Metadata| [&it.timestamp, &it.region, &it.etag].map(String::clone);
    let (key, bytes) = (b"a/b?c %\xff", Bytes::from_static(b"\0\xff"));
    let (value, metadata) = client.get_version(KEYSPACE, key).await.unwrap();
    assert_eq!(
        (value, version(&metadata)),
        (None, version(&Metadata::default()))
    );

    let written = client.put(KEYSPACE, key, bytes.clone()).await.unwrap();
    let (micros, logical) = written.timestamp.split_once('.').unwrap();
    assert!(micros.parse::<u64>().is_ok() && logical.parse::<u64>().is_ok());
    assert_eq!((written.region.as_str(), written.etag.len()), ("us", 16));
    let StoredValue { value, metadata } = client.get(KEYSPACE, key).await.unwrap().unwrap();
    assert_eq!((value, version(&metadata)), (bytes, version(&written)));
    assert_eq!((metadata.expires, metadata.context), (None, None));

    let deleted = client.delete(KEYSPACE, key).await.unwrap();
    assert_ne!(deleted.etag, written.etag);
    assert_eq!(client.get(KEYSPACE, key).await, Ok(None));
    let (value, metadata) = client.get_version(KEYSPACE, key).await.unwrap();
    assert_eq!((value, version(&metadata)), (None, version(&deleted)));
    client.delete(KEYSPACE, b"absent").await.unwrap();

    put(&with_header(&client, "sterna-ttl", "1h"), "v")
        .await
        .unwrap();
    let (_, metadata) = client.get_version(KEYSPACE, b"k").await.unwrap();
    let shape = metadata.expires.unwrap().replace(char::is_numeric, "0");
    assert_eq!(shape, "0000-00-00T00:00:00.000Z");
}

#[tokio::test]
async fn only_one_attempt_of_a_conditional_write_succeeds() {
    const FAILED: (u16, &str) = (412, "condition_failed");
    let (_cluster, client) = one_node("").await;
    let if_match = |it: &Metadata| with_header(&client, "if-match", &format!("\"{}\"", it.etag));
    let if_absent = with_header(&client, "if-none-match", "*");
    let first = put(&if_absent, "first").await.unwrap();
    assert_refused(put(&if_absent, "again").await, FAILED);
    let second = put(&if_match(&first), "second").await.unwrap();
    assert_refused(put(&if_match(&first), "again").await, FAILED);
    assert_refused(if_match(&first).delete(KEYSPACE, b"k").await, FAILED);
    assert_eq!(get(&client).await, Ok(Some(Bytes::from("second"))));
    if_match(&second).delete(KEYSPACE, b"k").await.unwrap();
    assert_eq!(get(&client).await, Ok(None));
}

#[tokio::test]
async fn an_addition_with_an_idempotency_key_counts_once() {
    let (_cluster, client) = one_node("").await;
    let once = with_header(&client, "idempotency-key", "visit");
    let always = client.with_header("idempotency-key", None::<&str>).unwrap();
    for (client, sum) in [(&once, -3), (&once, -3), (&always, -6), (&always, -9)] {
        assert_eq!(client.add(KEYSPACE, b"n", -3).await, Ok(sum));
    }
    let reused = once.add(KEYSPACE, b"n", 1).await;
    assert_refused(reused, (422, "idempotency_key_reused"));
}

#[tokio::test]
async fn a_write_without_the_context_makes_siblings_which_are_an_error() {
    let (_cluster, client) = one_node(SIBLINGS).await;
    client.put("carts", b"k", "tea".into()).await.unwrap();
    let (_, metadata) = client.get_version("carts", b"k").await.unwrap();
    let replacing = with_header(&client, "sterna-context", &metadata.context.unwrap());
    replacing.put("carts", b"k", "milk".into()).await.unwrap();
    let stored = client.get("carts", b"k").await.unwrap().unwrap();
    assert_eq!(stored.value, "milk");

    client.put("carts", b"k", "rice".into()).await.unwrap();
    let error = error_of(client.get("carts", b"k").await, Outcome::Refused);
    assert!(matches!(error, Error::InvalidResponse { .. }), "{error:?}");
    assert_eq!(client.get_version("carts", b"k").await, Err(error));
}

#[tokio::test]
async fn a_session_never_misses_its_write_in_another_region() {
    let text = topology("session", &[("us", 1), ("eu", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    let [us, eu] = ["us-1", "eu-1"].map(|node| cluster.client(node));
    cluster
        .retry("us-1", "put k old --consistency all_regions")
        .await;
    cluster.link("cut us eu");
    let token = put(&us, "new").await.unwrap().session.unwrap();
    assert_eq!(get(&eu).await, Ok(Some(Bytes::from("old"))));
    let session = with_header(&eu, "sterna-session", &token);
    let session = with_header(&session, "sterna-when-behind", "refuse");
    let impatient = with_header(&session, "sterna-wait", "0ms");
    let error = error_of(get(&impatient).await, Outcome::Failed);
    assert!(error.is_code("not_yet"), "{error:?}");
    cluster.link("heal");
    let patient = with_header(&session, "sterna-wait", "60s").with_timeout(None);
    assert_eq!(get(&patient).await, Ok(Some(Bytes::from("new"))));
}

#[tokio::test]
async fn a_slow_region_leaves_the_outcome_unknown_and_a_stopped_one_fails_the_write() {
    let text = topology("outcomes", &[("us", 1), ("eu", 1)]).replace("rtt_ms = 4", "rtt_ms = 400");
    let mut cluster = ProcessCluster::launch_with(&text, "--emulate-links").await;
    let client = cluster
        .client("us-1")
        .with_consistency(Some(Consistency::AllRegions))
        .with_timeout(Some(Duration::from_millis(100)));
    let fails_with = async |code: &str, outcome: Outcome| {
        let result = put(&client, "v").await;
        result.is_err_and(|error| error.is_code(code) && error.outcome() == outcome)
    };
    let is_unknown = async || fails_with("unknown_outcome", Outcome::Unknown).await;
    until("the outcome is unknown", is_unknown).await;
    cluster.stop("eu-1").await;
    let has_failed = async || fails_with("unavailable", Outcome::Failed).await;
    until("the write fails", has_failed).await;
}

#[tokio::test]
async fn invalid_arguments_are_refused() {
    let (_cluster, client) = one_node("").await;
    let error = error_of(Client::new("no-port"), Outcome::Refused);
    assert_eq!(error, Error::Endpoint("no-port".to_owned()));
    let spaced = client.clone().with_header("if-match", Some("a b"));
    assert_eq!(
        error_of(spaced, Outcome::Refused),
        Error::Header("a b".to_owned())
    );
    assert_refused(client.get("absent", b"k").await, (404, "no_keyspace"));

    let client = client.with_consistency(Some(Consistency::Strong));
    assert_refused(get(&client).await, (400, "bad_level"));
    let client = client.with_consistency(None);
    let client = client.with_timeout(Some(Duration::from_secs(61)));
    assert_refused(get(&client).await, (400, "bad_timeout"));
    assert_eq!(get(&client.with_timeout(None)).await, Ok(None));
}

#[tokio::test]
async fn credentials_decide_what_a_client_may_do() {
    let cluster = ProcessCluster::launch_with(&topology("secure", &[("us", 1)]), "--secure").await;
    let endpoint = format!("https://{}", cluster.endpoint("us-1"));
    let connect = |credentials: &Credentials| Client::with_credentials(&endpoint, credentials);
    let error = error_of(get(&Client::new(&endpoint).unwrap()).await, Outcome::Failed);
    assert!(matches!(error, Error::Tls { .. }), "{error:?}");

    let mut credentials = Credentials {
        ca: Some(cluster.path("certs/ca.pem")),
        token: None,
        client_cert: Some(cluster.path("certs/ada.pem")),
    };
    put(&connect(&credentials).unwrap(), "v").await.unwrap();
    credentials.client_cert = None;
    let anonymous = connect(&credentials).unwrap();
    assert_refused(get(&anonymous).await, (401, "unauthorized"));

    credentials.token = Some(format!("@{}", cluster.path("token").display()));
    let error = error_of(connect(&credentials), Outcome::Refused);
    assert!(matches!(error, Error::Credentials(_)), "{error:?}");
    let token = cluster.token("--name reader --read");
    cluster.write("token", format!("{token}\n"));
    let reader = connect(&credentials).unwrap();
    assert_eq!(get(&reader).await, Ok(Some(Bytes::from("v"))));
    assert_refused(put(&reader, "w").await, (403, "forbidden"));
    assert!(!format!("{reader:?}").contains(&token));
}

/// Accepts a connection, and waits until the client has sent something.
async fn accept(listener: &TcpListener) -> TcpStream {
    let (mut stream, _) = listener.accept().await.unwrap();
    stream.read_u8().await.unwrap();
    stream
}

/// A listener stands in for the node, so that the connection fails at a known moment.
#[tokio::test]
async fn a_failed_connection_leaves_the_outcome_unknown_once_the_request_is_sent() {
    let address = format!("127.0.0.1:{}", free_port());
    let client = Client::new(&address).unwrap();
    let error = error_of(put(&client, "v").await, Outcome::Failed);
    assert!(
        matches!(&error, Error::Refused { authority } if *authority == address),
        "{error:?}"
    );

    let listener = TcpListener::bind(&address).await.unwrap();
    let close = async || drop(accept(&listener).await);
    let secure = Client::new(&format!("https://{address}")).unwrap();
    let (result, ()) = tokio::join!(put(&secure, "v"), close());
    let error = error_of(result, Outcome::Failed);
    assert!(matches!(error, Error::Unreachable { .. }), "{error:?}");

    let (result, ()) = tokio::join!(put(&client, "v"), close());
    let error = error_of(result, Outcome::Unknown);
    assert!(matches!(error, Error::ConnectionLost { .. }), "{error:?}");

    let (result, _stream) = tokio::join!(put(&client, "v"), async {
        let stream = accept(&listener).await;
        // The clock of this runtime now jumps to the client's deadline.
        tokio::time::pause();
        stream
    });
    let (authority, after) = (address, Duration::from_secs(65));
    assert_eq!(
        error_of(result, Outcome::Unknown),
        Error::TimedOut { authority, after }
    );
}

#[tokio::test]
async fn the_status_describes_the_node_and_its_cluster() {
    let limits = "key_bytes_max = 100\nvalue_bytes_max = 1000\n";
    let text = topology_with("status", &[("eu", 1), ("us", 1)], limits, "");
    let cluster = ProcessCluster::launch(&text).await;
    cluster
        .retry("eu-1", "put k v --consistency all_regions")
        .await;
    let status: Status = cluster.client("eu-1").status().await.unwrap();
    assert_eq!(
        [&status.cluster, &status.region, &status.node],
        ["status", "eu", "eu-1"]
    );
    assert!(status.ready && status.not_ready.is_empty(), "{status:?}");
    assert_eq!(
        (status.partitions, status.available, status.leading),
        (4, 4, 4)
    );
    assert_eq!(status.level.unwrap(), status.level_known.unwrap());
    assert_eq!(
        (status.limits.key_bytes_max, status.limits.value_bytes_max),
        (100, 1000)
    );
    assert_eq!(status.region_names(), ["eu", "us"]);
    assert!(status.counters["fsyncs_total"] > 0);
    assert!(status.sent_bytes["us-1"] > 0 && status.received_bytes["us-1"] > 0);

    let ([peer], [_, node], [keyspace]) = (&*status.peers, &*status.nodes, &*status.keyspaces)
    else {
        panic!("{status:?}");
    };
    assert_eq!([&peer.node, &peer.region], ["us-1", "us"]);
    assert!(peer.up && peer.rtt_ms > 0.0, "{peer:?}");
    assert_eq!(peer.level, status.level_known);
    assert_eq!([&node.node, &node.region, &node.zone], ["us-1", "us", "1"]);
    let entry = cluster.topology.node_named("us-1").unwrap();
    assert_eq!((&node.http, &node.peer), (&entry.http, &entry.peer));
    let names = [&keyspace.name, &keyspace.merge, &keyspace.consistency];
    assert_eq!(names, [KEYSPACE, "lww", "regional"]);
    assert_eq!((keyspace.regions.len(), keyspace.replication), (2, 1));
    assert_eq!((keyspace.partitions, keyspace.partition_count), (None, 4));
    assert!(!keyspace.strong && keyspace.evicts.is_none());
}

#[tokio::test]
async fn a_scrub_returns_the_state_before_the_call() {
    let (_cluster, client) = one_node("").await;
    let fields = |it: ScrubState| (it.running, it.passes, it.partitions_done);
    assert_eq!(client.scrub().await.map(fields), Ok((false, 0, 0)));
    until("the scrub has ended", async || {
        let counters = client.status().await.unwrap().counters;
        counters["scrub_passes_total"] == 1 && counters["scrub_running"] == 0
    })
    .await;
    // Four partitions have data, and one has the cluster's metadata.
    assert_eq!(client.scrub().await.map(fields), Ok((false, 1, 5)));
}

#[tokio::test]
async fn a_redis_connection_tells_errors_of_commands_from_its_own() {
    let text = with_ports(&topology("redis", &[("us", 1)]), &["redis"]) + REDIS_KEYSPACE;
    let mut cluster = ProcessCluster::launch(&text).await;
    let address = cluster.redis_address("us-1");
    let mut redis = RedisConnection::open(&address).await.unwrap();
    let values = vec![Reply::Bulk("a b".into()), Reply::Null];
    let no_integer = "ERR value is not an integer or out of range";
    for (line, reply) in [
        ("SET k \"a b\"", Reply::Status("OK".into())),
        ("MGET k absent", Reply::Array(values)),
        ("INCR k", Reply::Error(no_integer.into())),
        ("SETRANGE large 4000000 x", Reply::Integer(4_000_001)),
        (
            "GETRANGE large 1 500000",
            Reply::Bulk(vec![0_u8; 500_000].into()),
        ),
    ] {
        assert_eq!(redis.call(line).await.unwrap(), reply, "{line}");
    }
    let mut other = RedisConnection::open(&address).await.unwrap();
    let error = other.call("GET large").await.unwrap_err();
    assert_has(&error.to_string(), &["more than 1 MiB"]);

    cluster.kill(&["us-1"]);
    redis.call("PING").await.unwrap_err();
    let error = RedisConnection::open(&address).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}
