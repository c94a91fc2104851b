//! Conditional writes, expiry, and conflicts.

use std::sync::atomic::Ordering;

use bytes::Bytes;
use serde_json::json;
use sterna_core::{
    Conflict, Data, Denied, Dot, ListPage, Observation, Operation, Origin, Outcome, RegionId,
    Timestamp, Version, Wall,
};

use super::client::Server;

const PATH: &str = "/v1/kv/default/k";

#[tokio::test]
async fn writes_check_their_conditions() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let absent = [("If-None-Match", "*")];
    let made = client.request("PUT", PATH, &absent, b"1").await;
    assert_eq!(made.status, 204);
    let tag = made.header("etag").unwrap().to_owned();
    let again = client.request("PUT", PATH, &absent, b"2").await;
    assert_eq!(again.refusal(), "412 condition_failed");
    assert_eq!(again.header("etag"), Some(tag.as_str()));

    let same = [("If-Match", tag.as_str())];
    let changed = client.request("PUT", PATH, &same, b"2").await;
    assert_eq!(changed.status, 204);
    let stale = client.request("DELETE", PATH, &same, b"").await;
    assert_eq!(stale.status, 412);
    let tag = changed.header("etag").unwrap().to_owned();
    assert_eq!(stale.header("etag"), Some(tag.as_str()));
    let got = client.get(PATH).await;
    assert_eq!(
        (got.body.as_slice(), got.header("etag")),
        (&b"2"[..], Some(tag.as_str()))
    );
    let same = [("If-Match", tag.as_str())];
    assert_eq!(client.request("DELETE", PATH, &same, b"").await.status, 204);
    let gone = client.request("PUT", PATH, &same, b"3").await;
    assert_eq!((gone.status, gone.header("etag")), (412, None));
}

#[tokio::test]
async fn invalid_conditions_are_refused() {
    let server = Server::start().await;
    for headers in [
        vec![("if-match", "*")],
        vec![("if-match", "W/\"0000000000000001\"")],
        vec![("if-match", "\"0000000000000001\", \"0000000000000002\"")],
        vec![("if-match", "\"1\"")],
        vec![("if-none-match", "\"0000000000000001\"")],
        vec![("if-none-match", "*"), ("if-match", "\"0000000000000001\"")],
    ] {
        let mut client = server.client().await;
        let answer = client.request("PUT", PATH, &headers, b"v").await;
        assert_eq!(answer.refusal(), "400 bad_header", "{headers:?}");
    }
}

#[tokio::test]
async fn denied_writes_have_their_codes() {
    let server = Server::start().await;
    for (denial, refusal) in [
        (Denied::Condition(None), "412 condition_failed"),
        (Denied::Siblings, "409 too_many_siblings"),
        (Denied::CounterRange, "409 counter_range"),
    ] {
        server.fake.script(Outcome::Denied(denial));
        let answer = server.put(PATH, b"v").await;
        assert_eq!(answer.refusal(), refusal, "{denial:?}");
    }
}

#[tokio::test]
async fn values_expire() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let ttl = [("Sterna-TTL", "90s")];
    assert_eq!(client.request("PUT", PATH, &ttl, b"v").await.status, 204);
    let member = "/v1/set/default/k";
    let field = "/v1/map/default/k";
    client
        .request("POST", member, &ttl, b"{\"add\":[\"a\"]}")
        .await;
    client
        .request("POST", field, &ttl, b"{\"put\":{\"a\":\"1\"}}")
        .await;
    let (is_member, one) = (format!("{member}?member=a"), format!("{field}?field=a"));
    for path in [PATH, &is_member, &one] {
        let got = client.get(path).await;
        assert_eq!(
            got.header("sterna-expires"),
            Some("1970-01-01T00:01:31.000Z"),
            "{path}"
        );
    }
    let page = client.get("/v1/kv/default").await.json();
    assert_eq!(page["items"][0]["expires"], "1970-01-01T00:01:31.000Z");

    server.fake.wall.store(91_000_000, Ordering::SeqCst);
    let gone = client.get(PATH).await;
    assert_eq!((gone.status, gone.header("sterna-expires")), (404, None));
    let page = client.get("/v1/kv/default").await.json();
    assert_eq!(page["items"], json!([]));
    let set = client.get(&is_member).await;
    assert_eq!(set.json(), json!({"is_member": false}));
    assert_eq!(client.get(&one).await.status, 404);
    let batch = client
        .post("/v1/batch/default/get", b"{\"keys\":[\"k\"]}")
        .await;
    assert_eq!(batch.json()["results"][0]["status"], 404);
}

/// A version of region `us` that lost to one of `eu`.
fn lost(number: u64, value: Option<&'static str>) -> (Bytes, Conflict) {
    let version = |region, number| {
        let origin = Origin {
            region: RegionId::of(region),
            incarnation: 1,
        };
        let timestamp = Timestamp {
            micros: 500 + number,
            logical: 0,
        };
        (timestamp, Dot { origin, number })
    };
    let (timestamp, dot) = version("us", number);
    let conflict = Conflict {
        dot,
        winner: version("eu", number + 10),
        loser: Version {
            birth: Timestamp::ZERO,
            kind: sterna_core::WriteKind::Plain,
            supersedes: false,
            provenance: None,
            condition: None,
            timestamp,
            dot,
            replaced: Timestamp::ZERO,
            expires: None,
            value: value.map(Bytes::from),
        },
        expires: Wall(2_000_000),
    };
    (Bytes::from_static(b"a"), conflict)
}

#[tokio::test]
async fn lost_versions_are_listed() {
    let server = Server::start().await;
    let page = |items| {
        let page = ListPage { items, next: None };
        Outcome::Read(Data::Conflicts(page), Observation::default())
    };
    let fake = &server.fake;
    fake.script(page(vec![lost(1, Some("milk")), lost(2, None)]));
    let found = server.get("/v1/conflicts/default").await.json();
    let expected = |number: u64, value| {
        json!({
            "key": "a", "value": value, "region": "us", "timestamp": format!("{}.0", 500 + number),
            "winner_region": "eu", "winner_timestamp": format!("{}.0", 510 + number),
            "expires": "1970-01-01T00:00:02.000Z",
        })
    };
    let all =
        json!({"conflicts": [expected(1, json!("milk")), expected(2, json!(null))], "next": null});
    assert_eq!(found, all);
    let (request, _) = fake.take_call();
    assert!(matches!(request.operation, Operation::ListConflicts { .. }));
    for query in ["values=true", "limit=0", "x=1"] {
        let path = format!("/v1/conflicts/default?{query}");
        assert_eq!(server.get(&path).await.code(), "bad_query");
    }
}
