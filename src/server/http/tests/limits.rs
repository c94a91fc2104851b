//! Limits of connections, bytes and time, and the shutdown of the server.

use std::sync::atomic::Ordering;

use sterna_core::{Duration, Limits};
use tokio::io::AsyncWriteExt;
use tokio::net::TcpStream;

use super::super::{HttpLimits, Options};
use super::client::Server;
use crate::api::Connections;

pub(super) async fn with_budget(bytes_in_flight_max: usize) -> Server {
    bounded(HttpLimits {
        bytes_in_flight_max,
        ..HttpLimits::default()
    })
    .await
}

async fn bounded(limits: HttpLimits) -> Server {
    let options = Options {
        limits,
        ..Options::default()
    };
    Server::start_with(Limits::default(), options).await
}

#[tokio::test]
async fn silent_connections_beyond_the_limit_make_room_for_probes() {
    let options = Options {
        connections: Connections::new(0),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    let mut silent = Vec::new();
    for _ in 0..2 * crate::api::REFUSALS_MAX {
        silent.push(server.client().await);
        assert_eq!(server.get("/readyz").await.status, 200);
    }
}

#[tokio::test]
async fn connections_beyond_the_limit_get_429_unless_they_probe() {
    let options = Options {
        connections: Connections::new(2),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    let mut first = server.client().await;
    let mut second = server.client().await;
    assert_eq!(first.get("/healthz").await.status, 200);
    assert_eq!(second.get("/healthz").await.status, 200);
    for probe in ["/healthz", "/readyz", "/servingz", "/metrics", "/v1/status"] {
        let mut spare = server.client().await;
        assert_eq!(spare.get(probe).await.status, 200, "{probe}");
        assert_eq!(spare.read_to_end().await, b"");
    }

    let silent = server.client().await.read_to_end().await;
    assert!(silent.starts_with(b"HTTP/1.1 429"));

    let mut third = server.client().await;
    let refused = third.get("/v1/kv/default").await;
    assert_eq!(refused.refusal(), "429 overloaded");
    assert_eq!(refused.header("retry-after"), Some("1"));
    assert_eq!(third.read_to_end().await, b"");
    let metrics = first.get("/metrics").await;
    assert!(metrics.text().contains("\nsterna_connections 2\n"));
    assert!(
        metrics
            .text()
            .contains("\nsterna_connections_refused_total 2\n")
    );

    // A closed connection makes room for another once the server has closed it, too.
    second.stream.get_mut().shutdown().await.unwrap();
    assert_eq!(second.read_to_end().await, b"");
    let mut status = 429;
    while status == 429 {
        status = server.get("/v1/kv/default").await.status;
    }
    assert_eq!(status, 200);
}

#[tokio::test]
async fn an_overloaded_node_refuses_bodies_before_reading_them() {
    let server = Server::start().await;
    assert_eq!(server.put("/v1/kv/default/a", b"1").await.status, 204);
    server.fake.is_full.store(true, Ordering::SeqCst);
    for (method, path, body) in [
        ("PUT", "/v1/kv/default/a", &b"2"[..]),
        ("POST", "/v1/counter/default/a", b"{\"add\": 1}"),
        ("POST", "/v1/set/default/a", b"{\"add\": [\"m\"]}"),
        ("POST", "/v1/batch/default/put", b"{\"items\": []}"),
    ] {
        let refused = server.request(method, path, body).await;
        assert_eq!(refused.refusal(), "429 overloaded", "{path}");
        assert_eq!(refused.header("retry-after"), Some("1"));
    }
    assert!(
        server.fake.calls.lock().unwrap().len() == 1,
        "nothing reached the node"
    );
    // Reads have no body and reach the node.
    assert_eq!(server.get("/v1/kv/default/a").await.status, 200);
    assert_eq!(server.get("/healthz").await.status, 200);
}

#[tokio::test]
async fn bytes_in_flight_have_a_limit() {
    let server = with_budget(1_000_000).await;
    let value = vec![1; 600_000];
    server.fake.is_blocked.store(true, Ordering::SeqCst);
    let mut client = server.client().await;
    let held = client.put("/v1/kv/default/a", &value);
    let other = async {
        server.fake.entered.acquire().await.unwrap().forget();
        let refused = server.put("/v1/kv/default/b", &value).await;
        assert_eq!(refused.refusal(), "429 overloaded");
        assert_eq!(refused.header("retry-after"), Some("1"));
        server.fake.is_blocked.store(false, Ordering::SeqCst);
        server.fake.gate.add_permits(1);
    };
    let (held, ()) = tokio::join!(held, other);
    assert_eq!(held.status, 204);

    // Requests and responses release their memory.
    let mut client = server.client().await;
    for _ in 0..5 {
        assert_eq!(client.put("/v1/kv/default/b", &value).await.status, 204);
        assert_eq!(client.get("/v1/kv/default/b").await.body, value);
    }
    let metrics = client.get("/metrics").await;
    assert!(metrics.text().contains("\nsterna_bytes_in_flight 0\n"));
}

#[tokio::test]
async fn random_bytes_do_no_harm() {
    let server = Server::start().await;
    let seed = fastrand::u64(..);
    println!("seed {seed}");
    let mut rng = fastrand::Rng::with_seed(seed);
    for round in 0..60 {
        let mut bytes = vec![0; rng.usize(1..20_000)];
        rng.fill(&mut bytes);
        if round % 3 == 0 {
            bytes.splice(..0, b"PUT /v1/kv/default/k HTTP/1.1\r\n".iter().copied());
        }
        let mut client = server.client().await;
        client.send(&bytes).await;
        // The server may have closed first.
        drop(client.stream.get_mut().shutdown().await);
        client.read_to_end().await;
    }
    assert_eq!(server.get("/healthz").await.status, 200);
}

#[tokio::test]
async fn request_headers_have_a_limit() {
    let server = Server::start().await;
    let path = format!("/v1/kv/default/{}", "%61".repeat(8192));
    assert_eq!(server.put(&path, b"v").await.status, 204);
    let long = "x".repeat(100_000);
    let answer = server.get_with("/healthz", &[("x", &long)]).await;
    assert_eq!(answer.status, 431);
    let many: Vec<_> = (0..100).map(|_| ("x", "y")).collect();
    let answer = server.get_with("/healthz", &many).await;
    assert_eq!(answer.status, 431);
}

#[tokio::test]
async fn silent_connections_are_closed() {
    let server = bounded(HttpLimits {
        idle_max: Duration::from_millis(100),
        ..HttpLimits::default()
    })
    .await;
    let mut served = server.client().await;
    let answer = served.get("/healthz").await;
    assert_eq!(answer.status, 200);
    served.read_to_end().await;
}

#[tokio::test]
async fn an_idle_connection_may_be_older_than_a_slow_request() {
    let head_max = Duration::from_millis(300);
    let server = bounded(HttpLimits {
        head_max,
        ..HttpLimits::default()
    })
    .await;
    let mut idle = server.client().await;
    let mut half = server.client().await;
    half.send(b"GET /healthz HTTP/1.1\r\nhost:").await;
    let mut served = server.client().await;
    let answer = served.get("/healthz").await;
    assert_eq!(answer.status, 200);
    let mut slow = server.client().await;
    let answer = slow.get("/healthz").await;
    assert_eq!(answer.status, 200);
    tokio::join!(idle.read_to_end(), half.read_to_end());
    slow.send(b"GET").await;
    slow.read_to_end().await;
    let answer = served.get("/healthz").await;
    assert_eq!(answer.status, 200);
}

#[tokio::test]
async fn a_stopping_server_finishes_requests_in_flight() {
    let server = Server::start().await;
    let mut idle = server.client().await;
    assert_eq!(idle.get("/healthz").await.status, 200);
    server.fake.is_blocked.store(true, Ordering::SeqCst);
    let mut client = server.client().await;
    let held = client.put("/v1/kv/default/k", b"v");
    let other = async {
        server.fake.entered.acquire().await.unwrap().forget();
        server.stop.cancel();
        assert_eq!(idle.read_to_end().await, b"");
        while TcpStream::connect(server.address).await.is_ok() {}
        server.fake.gate.add_permits(1);
    };
    let (held, ()) = tokio::join!(held, other);
    assert_eq!(held.status, 204);
    assert_eq!(client.read_to_end().await, b"");
    server.task.await.unwrap();
}

#[tokio::test]
async fn a_stopping_server_waits_only_for_stop_max() {
    let server = bounded(HttpLimits {
        stop_max: Duration::from_millis(50),
        ..HttpLimits::default()
    })
    .await;
    server.fake.is_blocked.store(true, Ordering::SeqCst);
    let mut client = server.client().await;
    client
        .send(b"GET /v1/kv/default/k HTTP/1.1\r\nhost: t\r\nsterna-timeout: 60s\r\n\r\n")
        .await;
    server.fake.entered.acquire().await.unwrap().forget();
    server.stop.cancel();
    server.task.await.unwrap();
    assert_eq!(client.read_to_end().await, b"");
}

#[tokio::test]
async fn slow_uploads_do_not_block_others() {
    let server = with_budget(4 << 20).await;
    // Each declares a value of the greatest size and sends little of it.
    let head = b"PUT /v1/kv/default/slow HTTP/1.1\r\nhost: t\r\ncontent-length: 1048576\r\n\r\n";
    let mut slow = Vec::new();
    for _ in 0..256 {
        let mut client = server.client().await;
        client.send(&[&head[..], &[b'v'; 4000]].concat()).await;
        slow.push(client);
    }
    for n in 0..20 {
        let value = vec![1; 1 << 20];
        let path = format!("/v1/kv/default/{n}");
        assert_eq!(server.put(&path, &value).await.status, 204);
    }
    drop(slow);
}

#[tokio::test]
async fn a_stalled_upload_releases_its_memory() {
    let server = with_budget(1 << 20).await;
    let head = b"PUT /v1/kv/default/slow HTTP/1.1\r\nhost: t\r\ncontent-length: 1048576\r\n\r\n";
    let mut slow = server.client().await;
    slow.send(&[&head[..], &vec![b'v'; 900_000]].concat()).await;
    let answer = slow.read_response("PUT").await;
    assert_eq!(answer.refusal(), "429 overloaded");
    assert!(
        answer.text().contains("slower than 64 KiB"),
        "{}",
        answer.text()
    );
    let value = vec![1; 1 << 20];
    let path = "/v1/kv/default/k";
    assert_eq!(server.put(path, &value).await.status, 204);

    // While the budget is not scarce, an upload may be slower.
    let mut slow = server.client().await;
    let head = b"PUT /v1/kv/default/slow HTTP/1.1\r\nhost: t\r\ncontent-length: 200000\r\n\r\n";
    slow.send(&[&head[..], &vec![b'v'; 100_000]].concat()).await;
    let answer = slow.read_response("PUT").await;
    assert_eq!(answer.refusal(), "400 bad_body");
}

#[tokio::test]
async fn error_messages_have_a_limit() {
    let server = Server::start().await;
    let body = format!("{{\"{}\":1}}", "ü".repeat(500_000));
    for path in ["/v1/set/default/s", "/v1/batch/default/get"] {
        let answer = server.post(path, &body).await;
        assert_eq!(answer.refusal(), "400 bad_body");
        assert!(answer.body.len() < 3000, "{} bytes", answer.body.len());
    }
}

/// Refusals before the body was read, with short, long and chunked bodies.
#[tokio::test]
async fn after_an_early_response_the_connection_is_reusable_or_closes() {
    let server = Server::start().await;
    for (method, path, header, status) in [
        ("PUT", "/v1/kv/default/k", "x: y", 413),
        ("PUT", "/v1/kv/default/k?x", "x: y", 400),
        ("PUT", "/v1/kv/default/k", "sterna-ttl: never", 400),
        ("PUT", "/v1/kv/default/k", "sterna-consistency: none", 400),
        ("PUT", "/v1/kv/nowhere/k", "x: y", 404),
        ("PUT", "/no/such/path", "x: y", 404),
        ("PATCH", "/v1/kv/default/k", "x: y", 405),
        ("POST", "/v1/status", "x: y", 405),
        ("POST", "/v1/batch/nowhere/put", "x: y", 404),
        ("POST", "/v1/set/default/k?x", "x: y", 400),
        ("DELETE", "/v1/kv/default/k", "x: y", 204),
        ("GET", "/healthz", "x: y", 200),
    ] {
        for (length, is_chunked) in [(10, false), (10, true), (3 << 20, false), (3 << 20, true)] {
            // A short body is a valid value.
            let status = if status == 413 && length == 10 {
                204
            } else {
                status
            };
            let mut client = server.client().await;
            let framing = if is_chunked {
                format!("transfer-encoding: chunked\r\n\r\n{length:x}")
            } else {
                format!("content-length: {length}\r\n")
            };
            let head = format!("{method} {path} HTTP/1.1\r\nhost: t\r\n{header}\r\n{framing}\r\n");
            let end: &[u8] = if is_chunked { b"\r\n0\r\n\r\n" } else { b"" };
            let case = format!("{head} {length}");
            // Many clients send the body separately, after the headers.
            client.send(head.as_bytes()).await;
            client.send(&[&vec![b'v'; length], end].concat()).await;
            let answer = client.read_response(method).await;
            assert_eq!(answer.status, status, "{case}");
            if answer.header("connection") == Some("close") {
                assert!(length > 10, "a short body is read: {case}");
                assert_eq!(client.read_to_end().await, b"", "{case}");
            } else {
                let next = client.get("/healthz").await;
                assert_eq!(next.status, 200, "{case}");
            }
        }
    }
}

#[tokio::test]
async fn a_refused_body_with_expect_continue_closes_the_connection() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let head = "PUT /v1/kv/nowhere/k HTTP/1.1\r\nhost: t\r\nexpect: 100-continue\r\ncontent-length: 10\r\n\r\n";
    client.send(head.as_bytes()).await;
    let answer = client.read_response("PUT").await;
    assert_eq!(
        (answer.status, answer.header("connection")),
        (404, Some("close"))
    );
}
