//! Sessions, staleness, and waits for other regions.

use std::sync::atomic::Ordering;

use serde_json::json;
use sterna_core::{
    Data, Duration, Observation, Operation, Outcome, RegionId, Session, Timestamp, Unavailable,
    VersionVector, Wall, WhenBehind,
};

use super::client::Server;
use crate::api::SessionTokens;

const PATH: &str = "/v1/kv/default/k";

#[tokio::test]
async fn a_session_passes_from_response_to_request() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let never = client.get(PATH).await;
    assert_eq!(never.header("sterna-session"), None);
    let put = client.put(PATH, b"v").await;
    let token = put.header("sterna-session").unwrap().to_owned();
    let (request, _) = server.fake.take_call();
    assert!(request.session.is_empty());

    let headers = [("Sterna-Session", token.as_str())];
    let got = client.request("GET", PATH, &headers, b"").await;
    assert_eq!(got.header("sterna-session"), Some(token.as_str()));
    let (request, timeout) = server.fake.take_call();
    let us = RegionId::of("us");
    let seen = request.session.dependencies().next().unwrap();
    assert_eq!(
        put.header("sterna-timestamp"),
        Some(seen.timestamp.to_string().as_str())
    );
    assert_eq!([seen.origin, seen.at], [us, us]);
    assert_eq!(
        (request.when_behind, request.wait, timeout),
        (
            WhenBehind::Forward,
            Duration::from_secs(1),
            Duration::from_secs(3)
        )
    );
    // The next write of the session is later.
    let next = client.request("PUT", PATH, &headers, b"w").await;
    let timestamp = |text| super::client::timestamp(text);
    let (next, put) = (
        next.header("sterna-timestamp"),
        put.header("sterna-timestamp"),
    );
    assert!(timestamp(next) > timestamp(put));
}

#[tokio::test]
async fn two_sessions_can_be_joined() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut tokens = Vec::new();
    for _ in 0..2 {
        let put = client.put(PATH, b"v").await;
        tokens.push(put.header("sterna-session").unwrap().to_owned());
        server.fake.take_call();
    }
    let (older, later) = (tokens[0].as_str(), tokens[1].as_str());
    let list = format!("{later}, {older}");
    for headers in [
        &[("Sterna-Session", list.as_str())][..],
        &[("Sterna-Session", older), ("Sterna-Session", later)],
    ] {
        let got = client.request("GET", PATH, headers, b"").await;
        assert_eq!(got.header("sterna-session"), Some(later));
        let (request, _) = server.fake.take_call();
        let seen = request.session.latest().to_string();
        assert_eq!(got.header("sterna-timestamp"), Some(seen.as_str()));
    }
}

#[tokio::test]
async fn a_client_learns_how_to_go_on_without_a_region() {
    let server = Server::start().await;
    let eu = RegionId::of("eu");
    let mut session = Session::default();
    session.see(
        eu,
        [(
            eu,
            Timestamp {
                micros: 1,
                logical: 0,
            },
        )],
    );
    let token = SessionTokens::new("test").encode(&session);
    server.fake.script(Outcome::NotYet);
    let headers = [("sterna-session", str::from_utf8(&token).unwrap())];
    let answer = server.get_with(PATH, &headers).await;
    assert_eq!(answer.refusal(), "503 not_yet");
    for part in ["us has not yet", "go on without Sterna-Session"] {
        assert!(answer.text().contains(part), "{}", answer.text());
    }
}

#[tokio::test]
async fn every_response_about_keys_has_a_session() {
    let server = Server::start().await;
    let mut client = server.client().await;
    client.put(PATH, b"v").await;
    let counter = "/v1/counter/default/k";
    client.post(counter, b"{\"add\":1}").await;
    client.post("/v1/set/default/k", b"{\"add\":[\"a\"]}").await;
    client
        .post("/v1/map/default/k", b"{\"put\":{\"a\":\"1\"}}")
        .await;
    for (method, path, body) in [
        ("GET", PATH, ""),
        ("HEAD", PATH, ""),
        ("GET", "/v1/kv/default", ""),
        ("POST", "/v1/batch/default/get", "{\"keys\":[\"k\"]}"),
        ("GET", counter, ""),
        ("GET", "/v1/set/default/k", ""),
        ("GET", "/v1/set/default/k?member=a", ""),
        ("GET", "/v1/map/default/k", ""),
        ("GET", "/v1/map/default/k?field=a", ""),
        (
            "POST",
            "/v1/batch/default/put",
            "{\"items\":[{\"key\":\"k\",\"value\":\"\"}]}",
        ),
        ("DELETE", counter, ""),
        ("DELETE", "/v1/set/default/k", ""),
        ("DELETE", "/v1/map/default/k", ""),
        ("DELETE", PATH, ""),
        ("GET", PATH, ""),
    ] {
        let answer = client.request(method, path, &[], body).await;
        let token = answer.header("sterna-session");
        assert!(
            token.is_some_and(|token| token.len() < 60),
            "{method} {path}"
        );
    }
}

#[tokio::test]
async fn invalid_sessions_are_refused() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let put = client.put(PATH, b"v").await;
    let token = put.header("sterna-session").unwrap().to_owned();
    for broken in [
        "",
        "x",
        "AQ",
        token.split_at(1).1,
        &format!("{token}A"),
        "????",
    ] {
        for (method, path) in [("GET", PATH), ("PUT", PATH), ("GET", "/v1/wait")] {
            let headers = [("sterna-session", broken)];
            let mut client = server.client().await;
            let answer = client.request(method, path, &headers, b"").await;
            assert_eq!(answer.refusal(), "400 bad_session", "{method} {broken}");
            assert!(answer.text().contains("start a new one"));
        }
    }
    // The node's clock is far behind the session, but its region has given that out.
    server.fake.wall.store(400_000, Ordering::SeqCst);
    let headers = [("sterna-session", token.as_str())];
    assert_eq!(client.request("GET", PATH, &headers, b"").await.status, 200);
}

#[tokio::test]
async fn staleness_and_wait_reach_the_node() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let headers = [
        ("sterna-max-staleness", "200ms"),
        ("sterna-wait", "1500ms"),
        ("sterna-when-behind", "refuse"),
        ("sterna-timeout", "1s"),
    ];
    client
        .request("GET", "/v1/counter/default/k", &headers, b"")
        .await;
    let (request, timeout) = server.fake.take_call();
    assert_eq!(request.fresh_as_of, Some(Wall(800_000)));
    let wait = Duration::from_millis(1500);
    assert_eq!(
        (request.when_behind, request.wait),
        (WhenBehind::Refuse, wait)
    );
    assert_eq!(timeout, Duration::from_millis(2500));

    server.fake.script(Outcome::NotYet);
    let answer = client.request("GET", PATH, &headers, b"").await;
    assert_eq!(answer.refusal(), "503 not_yet");
    // Without a session or a staleness limit, the wait does not extend the timeout.
    client
        .request("GET", PATH, &[("sterna-wait", "5s")], b"")
        .await;
    let (_, timeout) = server.fake.take_call();
    assert_eq!(timeout, Duration::from_secs(2));
}

#[tokio::test]
async fn a_wait_asks_every_partition() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let put = client.put(PATH, b"v").await;
    let token = put.header("sterna-session").unwrap().to_owned();
    let headers = [("sterna-session", token.as_str()), ("sterna-timeout", "3s")];
    let eu = vec![RegionId::of("eu")];
    for path in ["/v1/wait", "/v1/wait?region=all", "/v1/wait?region=eu"] {
        for _ in 0..=3 * 8 {
            let has = VersionVector::default();
            server.fake.script(Outcome::Replicated(has));
        }
        let answer = client.request("GET", path, &headers, b"").await;
        assert_eq!(
            (answer.status, answer.json()),
            (200, json!({"reached": true}))
        );
        assert_eq!(answer.header("sterna-session"), Some(token.as_str()));
        let calls = std::mem::take(&mut *server.fake.calls.lock().unwrap());
        let of_default = calls.iter().filter(|(request, _)| {
            matches!(&request.operation, Operation::AwaitReplication { regions, .. } if *regions == eu)
        });
        assert_eq!(of_default.count(), 2 * 8 + 1, "{path}");
        assert!(
            calls
                .iter()
                .all(|(_, timeout)| *timeout <= Duration::from_secs(3))
        );
    }
    for (outcome, refusal) in [
        (Outcome::NotYet, "503 not_yet"),
        (
            Outcome::Unavailable(Unavailable::Stopping),
            "503 unavailable",
        ),
        (
            Outcome::Read(Data::Size(1), Observation::default()),
            "500 internal_error",
        ),
    ] {
        server.fake.script(outcome);
        let answer = client.request("GET", "/v1/wait", &headers, b"").await;
        assert_eq!(answer.refusal(), refusal);
    }
    for query in ["region=mars", "region=eu&region=us", "to=eu"] {
        let path = format!("/v1/wait?{query}");
        assert_eq!(
            client.request("GET", &path, &headers, b"").await.code(),
            "bad_query"
        );
    }
    let level = [
        ("sterna-session", token.as_str()),
        ("sterna-consistency", "all_regions"),
    ];
    assert_eq!(
        client.request("GET", "/v1/wait", &level, b"").await.code(),
        "bad_level"
    );
}
