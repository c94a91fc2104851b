//! Keyspaces with the data types of Redis: HTTP and Redis clients see the same data.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde_json::json;
use sterna_core::evaluation::{Access, CommandBatch, Statement, Task, TaskOutcome};
use sterna_core::{
    Duration, KeyspaceId, Operation, Outcome, Request, Session, Unavailable, WhenBehind,
};
use sterna_wire::resp::encode_all;

use super::client::{Response, Server};
use crate::api::NodeHandle as _;

/// Runs a command as a Redis client, and returns the reply with spaces for line breaks.
pub(super) async fn redis(server: &Server, command: &str) -> String {
    let words = command.split(' ').map(|word| Bytes::from(word.to_owned()));
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![words.collect()],
    };
    let batch = CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [statement].into(),
    };
    let request = Request {
        region: None,
        keyspace: KeyspaceId::of("redis"),
        operation: Operation::Task(0, Box::new(Task::commands(batch))),
        consistency: None,
        session: Session::default(),
        fresh_as_of: None,
        wait: Duration::ZERO,
        when_behind: WhenBehind::Refuse,
    };
    let outcome = server.fake.call(request, Duration::from_secs(1)).await;
    let Outcome::Evaluated(TaskOutcome::Replies(replies)) = outcome else {
        panic!("{outcome:?}");
    };
    let reply = String::from_utf8(encode_all(&replies, 2).to_vec()).unwrap();
    reply.trim_end().replace("\r\n", " ")
}

async fn send(server: &Server, line: &str, headers: &[(&str, &str)]) -> Response {
    let mut words = line.splitn(3, ' ');
    let (method, path) = (words.next().unwrap(), words.next().unwrap());
    let body = words.next().unwrap_or_default();
    let mut client = server.client().await;
    client.request(method, path, headers, body).await
}

/// Sends a request whose answer has to be 200 or 204, and returns its body.
async fn ok(server: &Server, line: &str) -> String {
    let answer = send(server, line, &[]).await;
    assert!([200, 204].contains(&answer.status), "{line}: {answer:?}");
    String::from_utf8(answer.body).unwrap()
}

#[tokio::test]
async fn values_are_strings() {
    let server = Server::start().await;
    let path = "/v1/kv/redis/k";
    assert_eq!(server.get(path).await.refusal(), "404 not_found");
    ok(&server, "PUT /v1/kv/redis/k 41").await;
    assert_eq!(redis(&server, "INCR k").await, ":42");
    let got = server.get(path).await;
    assert_eq!((got.status, got.text()), (200, "42"));
    assert_eq!(got.header("sterna-timestamp"), None);
    let head = server.request("HEAD", path, b"").await;
    assert_eq!(head.header("content-length"), Some("2"));
    assert_eq!(head.header("etag"), got.header("etag"));

    ok(&server, "DELETE /v1/kv/redis/k").await;
    assert_eq!(redis(&server, "GET k").await, "$-1");

    let put = send(&server, "PUT /v1/kv/redis/k v", &[("sterna-ttl", "10s")]).await;
    assert_eq!(put.status, 204);
    assert_eq!(redis(&server, "PTTL k").await, ":10000");
    let expires = server.get(path).await;
    assert_eq!(
        expires.header("sterna-expires"),
        Some("1970-01-01T00:00:11.000Z")
    );
    server.fake.wall.store(12_000_000, Ordering::SeqCst);
    assert_eq!(server.get(path).await.refusal(), "404 not_found");
    // A write of any type replaces the key, as SET does.
    redis(&server, "RPUSH k a").await;
    ok(&server, "PUT /v1/kv/redis/k v").await;
    assert_eq!(redis(&server, "GET k").await, "$1 v");
}

#[tokio::test]
async fn conditions_compare_values() {
    let server = Server::start().await;
    let absent = [("if-none-match", "*")];
    let put = send(&server, "PUT /v1/kv/redis/k one", &absent).await;
    assert_eq!(put.status, 204);
    let tag = put.header("etag").unwrap().to_owned();
    let denied = send(&server, "PUT /v1/kv/redis/k two", &absent).await;
    assert_eq!(denied.refusal(), "412 condition_failed");
    assert_eq!(denied.header("etag"), Some(tag.as_str()));
    let denied = send(&server, "DELETE /v1/kv/redis/k", &absent).await;
    assert_eq!(denied.refusal(), "412 condition_failed");

    let same = [("if-match", tag.as_str())];
    let put = send(&server, "PUT /v1/kv/redis/k two", &same).await;
    assert_eq!(put.status, 204);
    assert_eq!(redis(&server, "GET k").await, "$3 two");
    for line in ["PUT /v1/kv/redis/k three", "DELETE /v1/kv/redis/k"] {
        let denied = send(&server, line, &same).await;
        assert_eq!(denied.refusal(), "412 condition_failed", "{line}");
        assert_eq!(denied.header("etag"), put.header("etag"));
    }
    let current = [("if-match", put.header("etag").unwrap())];
    let deleted = send(&server, "DELETE /v1/kv/redis/k", &current).await;
    assert_eq!(deleted.status, 204);
    let denied = send(&server, "DELETE /v1/kv/redis/k", &current).await;
    assert_eq!(denied.refusal(), "412 condition_failed");
    assert_eq!(denied.header("etag"), None);
    assert_eq!(
        send(&server, "DELETE /v1/kv/redis/k", &absent).await.status,
        204
    );
}

#[tokio::test]
async fn counters_are_integers() {
    let server = Server::start().await;
    let path = "/v1/counter/redis/n";
    assert_eq!(server.get(path).await.json(), json!({"value": 0}));
    redis(&server, "SET n 40").await;
    let sum = ok(&server, r#"POST /v1/counter/redis/n {"add":2}"#).await;
    assert_eq!(sum, r#"{"value":42}"#);
    assert_eq!(redis(&server, "GET n").await, "$2 42");
    assert_eq!(server.get(path).await.json(), json!({"value": 42}));
    let overflow = format!(r#"POST /v1/counter/redis/n {{"add":{}}}"#, i64::MAX);
    let over = send(&server, &overflow, &[]).await;
    assert_eq!(over.refusal(), "409 counter_range");
    ok(&server, "DELETE /v1/counter/redis/n").await;
    assert_eq!(redis(&server, "EXISTS n").await, ":0");

    redis(&server, "SET n milk").await;
    for line in [
        "GET /v1/counter/redis/n",
        r#"POST /v1/counter/redis/n {"add":2}"#,
        "DELETE /v1/counter/redis/n",
    ] {
        let answer = send(&server, line, &[]).await;
        assert_eq!(answer.refusal(), "409 wrong_type", "{line}");
    }
    assert_eq!(redis(&server, "GET n").await, "$4 milk");
}

#[tokio::test]
async fn sets_have_members() {
    let server = Server::start().await;
    ok(&server, r#"POST /v1/set/redis/s {"add":["a","b","c"]}"#).await;
    ok(
        &server,
        r#"POST /v1/set/redis/s {"add":["a"],"remove":["a","b"]}"#,
    )
    .await;
    redis(&server, "SADD s d").await;
    assert_eq!(redis(&server, "SCARD s").await, ":3");
    assert_eq!(
        ok(&server, "GET /v1/set/redis/s?size=true").await,
        r#"{"size":3}"#
    );
    for (member, is_member) in [("b", false), ("d", true)] {
        let found = server
            .get(&format!("/v1/set/redis/s?member={member}"))
            .await;
        assert_eq!(found.json(), json!({"is_member": is_member}));
    }
    assert_eq!(pages(&server, "set", "members", 2).await, ["a", "c", "d"]);
    ok(&server, "DELETE /v1/set/redis/s").await;
    assert_eq!(redis(&server, "EXISTS s").await, ":0");

    // A set of this size is read with several commands.
    let names: Vec<String> = (0..1000).map(|number| format!("m{number:03}")).collect();
    let body = json!({"add": names});
    ok(&server, &format!("POST /v1/set/redis/s {body}")).await;
    let mut found = pages(&server, "set", "members", 300).await;
    found.sort_unstable();
    assert_eq!(found, names);
}

/// Reads a set or map page by page, and returns the names.
async fn pages(server: &Server, kind: &str, items: &str, limit: usize) -> Vec<String> {
    let key = kind.chars().next().unwrap();
    let path = format!("/v1/{kind}/redis/{key}?limit={limit}");
    let (mut found, mut after) = (Vec::new(), String::new());
    loop {
        let answer = server.get(&format!("{path}{after}")).await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let page = answer.json();
        let names = page[items].as_array().unwrap();
        assert!(names.len() <= limit);
        let name = |item: &serde_json::Value| {
            let name = item.as_str().or_else(|| item["field"].as_str());
            name.unwrap().to_owned()
        };
        found.extend(names.iter().map(name));
        match page["next"].as_str() {
            Some(next) => after = format!("&after={next}"),
            None => return found,
        }
    }
}

#[tokio::test]
async fn maps_are_hashes() {
    let server = Server::start().await;
    let change = r#"POST /v1/map/redis/m {"put":{"name":"Ada","city":"x"},"add":{"visits":1}}"#;
    ok(&server, change).await;
    assert_eq!(redis(&server, "HINCRBY m visits 4").await, ":5");
    assert_eq!(redis(&server, "HGET m name").await, "$3 Ada");
    ok(
        &server,
        r#"POST /v1/map/redis/m {"add":{"visits":-2},"remove":["city"]}"#,
    )
    .await;
    let visits = json!({"field": "visits", "value": "3", "counter": 3});
    assert_eq!(
        server.get("/v1/map/redis/m?field=visits").await.json(),
        visits
    );
    let fields = server.get("/v1/map/redis/m").await.json();
    let name = json!({"field": "name", "value": "Ada"});
    assert_eq!(fields, json!({"fields": [name, visits], "next": null}));
    assert_eq!(server.get("/v1/map/redis/m?field=city").await.status, 404);
    assert_eq!(pages(&server, "map", "fields", 1).await, ["name", "visits"]);

    // All or none.
    let change = r#"{"put":{"x":"1"},"add":{"a":1,"visits":1,"name":1},"remove":["b"]}"#;
    let answer = send(&server, &format!("POST /v1/map/redis/m {change}"), &[]).await;
    assert_eq!(answer.refusal(), "409 wrong_type");
    assert_eq!(server.get("/v1/map/redis/m").await.json(), fields);

    ok(&server, "DELETE /v1/map/redis/m").await;
    assert_eq!(redis(&server, "EXISTS m").await, ":0");
}

#[tokio::test]
async fn keys_of_other_types_are_refused_with_their_command() {
    let server = Server::start().await;
    for command in [
        "ZADD z 1 a",
        "RPUSH l a",
        "SADD s a",
        "HSET h a 1",
        "SET t a",
    ] {
        redis(&server, command).await;
    }
    for (line, command) in [
        ("GET /v1/kv/redis/z", "ZRANGE"),
        ("GET /v1/kv/redis/l", "LRANGE"),
        ("GET /v1/kv/redis/s", "SMEMBERS"),
        ("GET /v1/set/redis/h", "HGETALL"),
        ("GET /v1/map/redis/t?size=true", "GET"),
        ("GET /v1/counter/redis/z", "ZRANGE"),
        (r#"POST /v1/counter/redis/z {"add":1}"#, "ZRANGE"),
        (r#"POST /v1/set/redis/z {"add":["a"]}"#, "ZRANGE"),
        (r#"POST /v1/map/redis/s {"put":{"a":"1"}}"#, "SMEMBERS"),
        ("DELETE /v1/set/redis/z", "ZRANGE"),
        ("DELETE /v1/map/redis/l", "LRANGE"),
    ] {
        let answer = send(&server, line, &[]).await;
        assert_eq!(answer.refusal(), "409 wrong_type", "{line}");
        assert!(answer.text().contains(command), "{line}: {}", answer.text());
    }
    assert_eq!(redis(&server, "EXISTS z l s h t").await, ":5");
    ok(&server, "DELETE /v1/kv/redis/z").await;
    assert_eq!(redis(&server, "EXISTS z").await, ":0");
}

#[tokio::test]
async fn what_has_no_meaning_is_refused() {
    let server = Server::start().await;
    for (line, header, refusal) in [
        (
            "PUT /v1/kv/redis/k v",
            "sterna-context: AQ",
            "400 bad_context",
        ),
        (
            "PUT /v1/kv/redis/k v",
            "sterna-consistency: all_regions",
            "400 bad_level",
        ),
        (
            r#"POST /v1/counter/redis/k {"add":1}"#,
            "idempotency-key: a",
            "400 unsupported",
        ),
        (
            r#"POST /v1/set/redis/k {"add":["a"]}"#,
            "sterna-ttl: 1s",
            "400 unsupported",
        ),
        (
            "GET /v1/conflicts/redis",
            "sterna-timeout: 1s",
            "400 unsupported",
        ),
    ] {
        let answer = send(&server, line, &[header.split_once(": ").unwrap()]).await;
        assert_eq!(answer.refusal(), refusal, "{line} {header}");
    }
    let full = Outcome::Unavailable(Unavailable::DiskFull);
    for (outcome, read, write) in [
        (Outcome::Unknown, "503 unavailable", "503 unknown_outcome"),
        (full, "503 unavailable", "503 unavailable"),
    ] {
        server.fake.script(outcome.clone());
        assert_eq!(server.get("/v1/kv/redis/k").await.refusal(), read);
        server.fake.script(outcome);
        let answer = server.put("/v1/kv/redis/k", b"v").await;
        assert_eq!(answer.refusal(), write);
    }
    assert_eq!(server.get("/v1/kv/redis/k").await.status, 404);
}

#[tokio::test]
async fn batches_have_the_same_values() {
    let server = Server::start().await;
    redis(&server, "RPUSH list a").await;
    redis(&server, "INCR n").await;
    let items =
        r#"{"items":[{"key":"a","value":"1"},{"key":"n","delete":true},{"key":"a","value":"2"}]}"#;
    ok(&server, &format!("POST /v1/batch/redis/put {items}")).await;
    assert_eq!(redis(&server, "MGET a n").await, "*2 $1 2 $-1");
    let keys = r#"{"keys":["a","n","list"]}"#;
    let answer = server.post("/v1/batch/redis/get", keys).await;
    let results = answer.json()["results"].clone();
    assert_eq!(results[0]["value"], json!("2"));
    assert_eq!(answer.statuses(), [200, 404, 409]);
}

#[tokio::test]
async fn listings_show_what_exists() {
    let server = Server::start().await;
    for number in 0..25 {
        redis(&server, &format!("SET user:{number} v{number}")).await;
    }
    for command in [
        "SET n 41",
        "INCR n",
        "SET [x]* 1",
        "SET gone v PX 500",
        "SADD s a",
        "HSET h a 1",
        "RPUSH l a",
    ] {
        redis(&server, command).await;
    }
    server.fake.wall.store(2_000_000, Ordering::SeqCst);
    let mut users: Vec<String> = (0..25).map(|number| format!("user:{number}")).collect();
    users.sort();
    assert_eq!(list(&server, "kv", "limit=4&prefix=user%3A").await, users);
    users.extend(["[x]*".to_owned(), "n".to_owned()]);
    users.sort();
    assert_eq!(list(&server, "kv", "limit=10").await, users);
    assert_eq!(list(&server, "kv", "prefix=%5Bx%5D*").await, ["[x]*"]);
    assert_eq!(list(&server, "counter", "limit=1").await, ["[x]*", "n"]);
    assert_eq!(list(&server, "set", "limit=1").await, ["s"]);
    assert_eq!(list(&server, "map", "limit=1").await, ["h"]);
    let item = server.get("/v1/kv/redis?prefix=n&values=true").await.json()["items"][0].clone();
    assert_eq!(item["value"], json!("42"));
    assert_eq!(item.get("timestamp"), None);
    let tag = server.get("/v1/kv/redis/n").await;
    assert_eq!(tag.header("etag").unwrap().trim_matches('"'), item["etag"]);
    let counter = server.get("/v1/counter/redis?prefix=n").await.json();
    assert_eq!(counter["items"], json!([{"key": "n", "counter": 42}]));
}

/// Lists all keys page by page, and returns them in order.
async fn list(server: &Server, kind: &str, query: &str) -> Vec<String> {
    let (mut keys, mut cursor) = (Vec::new(), String::new());
    loop {
        let answer = server
            .get(&format!("/v1/{kind}/redis?{query}{cursor}"))
            .await;
        assert_eq!(answer.status, 200, "{answer:?}");
        let page = answer.json();
        let items = page["items"].as_array().unwrap();
        keys.extend(
            items
                .iter()
                .map(|item| item["key"].as_str().unwrap().to_owned()),
        );
        match page["next"].as_str() {
            Some(next) => cursor = format!("&cursor={next}"),
            None => break,
        }
    }
    keys.sort();
    keys
}
