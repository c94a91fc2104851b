//! What clients, proxies and browsers expect of HTTP.

use futures_util::future::join_all;
use sterna_core::{Limits, Outcome, Unavailable};

use super::super::{AllowedHosts, Options};
use super::client::Server;
use crate::api::Connections;

const KEY: &str = "/v1/kv/default/k";

#[tokio::test]
async fn no_response_may_be_stored() {
    let options = Options {
        connections: Connections::new(1),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    let mut client = server.client().await;
    for (method, path, status) in [
        ("GET", KEY, 404),
        ("PUT", KEY, 204),
        ("GET", KEY, 200),
        ("HEAD", KEY, 200),
        ("GET", "/v1/kv/default", 200),
        ("GET", "/v1/counter/default/k", 200),
        ("GET", "/healthz", 200),
        ("GET", "/readyz", 200),
        ("GET", "/metrics", 200),
        ("GET", "/openapi.json", 200),
        ("GET", "/nowhere", 404),
        ("PATCH", KEY, 405),
    ] {
        let answer = client.request(method, path, &[], b"").await;
        let found = (answer.status, answer.header("cache-control"));
        assert_eq!(found, (status, Some("no-store")), "{method} {path}");
    }
    let refused = server.get(KEY).await;
    let found = (refused.status, refused.header("cache-control"));
    assert_eq!(found, (429, Some("no-store")));
}

#[tokio::test]
async fn web_pages_of_others_cannot_use_a_node_without_tokens() {
    let options = Options {
        allowed_hosts: AllowedHosts {
            names: ["www.shop.example".to_owned()].into(),
            serves_any: false,
        },
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    let delete = br#"{"items":[{"key":"mine","delete":true}]}"#;
    for (method, path, body) in [
        ("POST", "/v1/batch/default/put", &delete[..]),
        ("POST", "/v1/topology", b"{}"),
        ("POST", "/v1/counter/default/k", b"{\"add\":1}"),
        ("PUT", KEY, b"v"),
        ("GET", KEY, b""),
        ("GET", "/v1/status", b""),
        ("GET", "/metrics", b""),
    ] {
        let mut client = server.client().await;
        let headers = [("origin", "http://shop.example")];
        let answer = client.request(method, path, &headers, body).await;
        assert_eq!(answer.refusal(), "403 forbidden", "{method} {path}");
        assert!(answer.text().contains("`--allow-host shop.example`"));
    }
    assert!(server.fake.calls.lock().unwrap().is_empty());
    for (path, origin, status) in [
        ("/readyz", "http://shop.example", 200),
        (KEY, "http://test", 404),
        (KEY, "https://www.shop.example", 404),
    ] {
        let answer = server.get_with(path, &[("origin", origin)]).await;
        assert_eq!(answer.status, status, "{path} {origin}");
    }
    // The page's host name points to this node.
    let mut client = server.client().await;
    client
        .send(b"GET /v1/kv/default HTTP/1.1\r\nhost: shop.example:7101\r\n\r\n")
        .await;
    assert_eq!(client.read_response("GET").await.status, 403);
}

#[tokio::test]
async fn a_plus_in_a_query_is_a_space() {
    let server = Server::start().await;
    let set = "/v1/set/default/s";
    let add = br#"{"add":["a b","c+d"]}"#;
    assert_eq!(server.post(set, add).await.status, 204);
    for (query, is_member) in [
        ("a+b", true),
        ("a%20b", true),
        ("c%2Bd", true),
        ("c+d", false),
        ("c%20d", false),
        ("a%2Bb", false),
    ] {
        let path = format!("{set}?member={query}");
        let answer = server.get(&path).await;
        assert_eq!(answer.json()["is_member"], is_member, "{query}");
    }
    let map = "/v1/map/default/m";
    let put = br#"{"put":{"a b":"1","a+b":"2","c+d e":"3"},"add":{"n+":4}}"#;
    assert_eq!(server.post(map, put).await.status, 204);
    for (query, field) in [("a+b", "a b"), ("c%2Bd+e", "c+d e"), ("n%2B", "n+")] {
        let answer = server.get(&format!("{map}?field={query}")).await;
        assert_eq!(answer.json()["field"], field, "{query}");
    }
    assert_eq!(server.get(&format!("{map}?field=n+")).await.status, 404);
}

#[tokio::test]
async fn encoded_and_partial_bodies_are_refused() {
    let server = Server::start().await;
    let body = b"{\"add\":1}";
    for (header, value, status) in [
        ("content-encoding", "gzip", 415),
        ("content-encoding", "br, identity", 415),
        ("transfer-encoding", "gzip, chunked", 415),
        ("content-encoding", "Identity", 204),
        ("content-range", "bytes 0-3/8", 400),
    ] {
        for (method, path) in [("PUT", KEY), ("POST", "/v1/counter/default/k")] {
            let mut client = server.client().await;
            let answer = client.request(method, path, &[(header, value)], body).await;
            let status = if status == 204 && method == "POST" {
                200
            } else {
                status
            };
            assert_eq!(answer.status, status, "{method} {header}: {value}");
            let accepted = (status == 415).then_some("identity");
            assert_eq!(answer.header("accept-encoding"), accepted);
        }
    }
}

#[tokio::test]
async fn clients_learn_how_to_go_on() {
    let server = Server::start().await;
    for (outcome, wanted) in [
        (Outcome::Unavailable(Unavailable::NoLeader), Some("1")),
        (Outcome::Unavailable(Unavailable::Stopping), Some("1")),
        (Outcome::NotYet, Some("1")),
        (Outcome::Unknown, None),
    ] {
        server.fake.script(outcome.clone());
        let answer = server.put(KEY, b"v").await;
        let found = (answer.status, answer.header("retry-after"));
        assert_eq!(found, (503, wanted), "{outcome:?}");
    }
    assert_eq!(server.put(KEY, b"").await.status, 204);
    let empty = server.request("HEAD", KEY, b"").await;
    assert_eq!(empty.header("content-length"), Some("0"));
    for (path, allowed) in [
        (KEY, "GET, HEAD, PUT, DELETE"),
        ("/v1/kv/default", "GET,HEAD"),
    ] {
        let answer = server.request("PATCH", path, b"").await;
        assert_eq!(
            (answer.status, answer.header("allow")),
            (405, Some(allowed))
        );
    }
}

#[tokio::test]
async fn a_stopping_server_answers_every_request() {
    let server = Server::start().await;
    let busy = (0..50).map(|_| async {
        let mut client = server.client().await;
        loop {
            // Panics if the connection closes without an answer.
            let answer = client.put(KEY, b"v").await;
            assert_eq!(answer.status, 204);
            if answer.header("connection") == Some("close") {
                return client.read_to_end().await;
            }
        }
    });
    let stop = async {
        while server.fake.calls.lock().unwrap().len() < 500 {
            tokio::task::yield_now().await;
        }
        server.stop.cancel();
        // This client connects within the grace period.
        server.client().await.get("/readyz").await
    };
    let (rest, last) = tokio::join!(join_all(busy), stop);
    assert!(rest.iter().all(Vec::is_empty));
    assert_eq!(last.header("connection"), Some("close"));
    server.task.await.unwrap();
}
