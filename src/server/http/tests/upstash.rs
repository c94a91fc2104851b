//! Redis commands over HTTP.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use sterna_core::evaluation::{Reply, TaskOutcome};
use sterna_core::{Limits, Outcome, RegionId, Session, Timestamp, Unavailable};
use sterna_dispatch::COMMAND_BYTES_MAX;
use sterna_placement::Permission::{Read, WriteData};
use sterna_placement::{AccessToken, Keyspace, MergePolicy};

use super::super::{HttpLimits, Options, Security};
use super::access::{self, token};
use super::client::{Response, Server};
use crate::api::fake::Fake;
use crate::api::{AuditLog, SessionTokens};

const SINGLE: &str = "/v1/redis/redis";
const PIPELINE: &str = "/v1/redis/redis/pipeline";
const TRANSACTION: &str = "/v1/redis/redis/multi-exec";
const NO_LEADER: Outcome = Outcome::Unavailable(Unavailable::NoLeader);

/// A server in a single region, whose keyspace `redis` is as `change` leaves it.
async fn start_alone(change: impl FnOnce(&mut Keyspace)) -> Server {
    let fake = Fake::with_default(|keyspace| {
        keyspace.name = "redis".to_owned();
        keyspace.merge = MergePolicy::Redis;
        change(keyspace);
    });
    Server::start_for(fake, Options::default()).await
}

/// The body for commands that are separated by `|`.
fn body(path: &str, commands: &str) -> String {
    let words = |command| Vec::from_iter(str::split(command, ' '));
    let commands = json!(Vec::from_iter(commands.split('|').map(words)));

    if path == SINGLE {
        commands[0].to_string()
    } else {
        commands.to_string()
    }
}

async fn send_with(server: &Server, path: &str, header: (&str, &str), commands: &str) -> Response {
    let mut client = server.client().await;
    client
        .request("POST", path, &[header], body(path, commands))
        .await
}

async fn send(server: &Server, path: &str, commands: &str) -> Response {
    server.post(path, body(path, commands)).await
}

/// Each result as JSON, or the first word of its error.
fn brief(response: &Response) -> String {
    let brief = |reply: &Value| match reply["error"].as_str() {
        Some(error) => error.split(' ').next().unwrap().to_owned(),
        None => reply.get("result").unwrap().to_string(),
    };

    let replies = response.json();
    match replies.as_array() {
        Some(replies) => Vec::from_iter(replies.iter().map(brief)).join("|"),
        None => brief(&replies),
    }
}

async fn run(server: &Server, path: &str, commands: &str) -> String {
    brief(&send(server, path, commands).await)
}

/// The status and the code of a refused request. The clients expect a string in `error`.
fn refusal(response: &Response) -> String {
    let body = response.json();
    assert!(body["error"].is_string(), "{body}");
    format!("{} {}", response.status, body["code"].as_str().unwrap())
}

fn call_count(server: &Server) -> usize {
    server.fake.calls.lock().unwrap().len()
}

#[tokio::test]
async fn replies_have_the_types_of_resp2() {
    let server = Server::start().await;

    for (command, expected) in [
        ("PING", json!("PONG")),
        ("SET k \"ü\"", json!("OK")),
        ("get k", json!("\"ü\"")),
        ("GET missing", json!(null)),
        ("HSET h f 1", json!(1)),
        ("HGETALL h", json!(["f", "1"])),
        ("ZINCRBY z 1.5 m", json!("1.5")),
        ("EVAL return{1,{'a',false}} 0", json!([1, ["a", null]])),
        ("PUBLISH channel message", json!(0)),
        ("DBSIZE", json!(3)),
        ("KEYS h*", json!(["h"])),
        ("SCAN 0 MATCH z", json!(["0", ["z"]])),
        ("FLUSHDB", json!("OK")),
        ("RANDOMKEY", json!(null)),
    ] {
        let response = send(&server, SINGLE, command).await;
        assert_eq!(response.json(), json!({ "result": expected }), "{command}");
        assert_eq!(response.status, 200);
    }
}

#[tokio::test]
async fn arguments_keep_their_text_and_a_wrong_one_fails_only_its_command() {
    let server = Server::start().await;
    let commands = r#"[
        ["RPUSH", "l", 12345678901234567890123, -1.50, true, "\u00fc\n"],
        ["SET", "half", "\ud83d"],
        ["SET", "k", null], ["SET", "k", {}], ["SET", "k", []], [],
        ["LRANGE", "l", 0, -1], ["STRLEN", "half"], ["EXISTS", "k"]
    ]"#;

    assert_eq!(
        brief(&server.post(PIPELINE, commands).await),
        r#"4|"OK"|ERR|ERR|ERR|ERR|["12345678901234567890123","-1.50","true","ü\n"]|3|0"#
    );
}

#[tokio::test]
async fn base64_covers_all_strings_but_errors_and_a_plain_ok() {
    let server = Server::start().await;
    server.put("/v1/kv/redis/bytes", b"\xff\x00").await;
    let commands =
        "SET k OK|GET k|MGET k bytes none|EVAL return{{redis.status_reply('OK')},7} 0|INCR k";

    let encoded = send_with(&server, PIPELINE, ("upstash-encoding", "base64"), commands).await;
    assert_eq!(
        brief(&encoded),
        r#""OK"|"T0s="|["T0s=","/wA=",null]|[["T0s="],7]|ERR"#
    );

    let plain = send(&server, SINGLE, "GET bytes").await;
    assert_eq!(plain.json()["result"], "\u{fffd}\0");
}

#[tokio::test]
async fn a_pipeline_keeps_its_order_and_goes_on_after_errors() {
    let commands =
        "SET a x|INCR a|NOSUCH|GET|SET b 1|DBSIZE|PUBLISH c m|INCR b|MGET a b|FLUSHDB|EXISTS b";

    for partitions in [None, Some(4)] {
        let server = start_alone(|keyspace| keyspace.own_partitions = partitions).await;
        let response = send(&server, PIPELINE, commands).await;

        assert_eq!(response.status, 200);
        assert_eq!(
            brief(&response),
            r#""OK"|ERR|ERR|ERR|"OK"|2|0|2|["x","2"]|"OK"|0"#
        );
        assert_eq!(server.post(PIPELINE, "[]").await.text(), "[]");
    }
}

#[tokio::test]
async fn a_transaction_runs_whole_or_not_at_all() {
    let server = start_alone(|keyspace| keyspace.own_partitions = Some(4)).await;

    for (commands, expected) in [
        ("INCR {a}n|LPOP {a}n|INCR {a}n", "1|WRONGTYPE|2"),
        ("INCR {a}n|NOSUCH", "EXECABORT|EXECABORT"),
        ("INCR {a}n|GET", "EXECABORT|EXECABORT"),
        ("INCR {a}n|INCR {b}n", "CROSSSLOT|CROSSSLOT"),
        ("GET {a}n|BLPOP {a}l 0", r#""2"|null"#),
    ] {
        assert_eq!(run(&server, TRANSACTION, commands).await, expected);
    }
    assert_eq!(server.post(TRANSACTION, "[]").await.text(), "[]");
}

#[tokio::test]
async fn scripts_may_allow_key_locking_and_outlast_their_request() {
    let server = Server::start().await;
    let load = async |flag: &str| {
        let script = format!("#!lua flags={flag}\nreturn redis.call('INCR', KEYS[1])");
        let command = json!(["SCRIPT", "LOAD", script]);
        server.post(SINGLE, command.to_string()).await
    };
    assert_eq!(brief(&load("allow-anything").await), "ERR");

    let loaded = load("allow-key-locking").await.json();
    let sha = loaded["result"].as_str().unwrap();
    let commands = format!("EVALSHA {sha} 1 n|EVALSHA {} 1 n", "0".repeat(40));
    assert_eq!(run(&server, PIPELINE, &commands).await, "1|NOSCRIPT");
}

#[tokio::test]
async fn commands_that_need_a_connection_are_refused() {
    let server = Server::start().await;
    let commands = "SELECT 1|WATCH k|MULTI|SUBSCRIBE c|AUTH secret|CONFIG GET hz|BLPOP l 0|XREAD BLOCK 0 STREAMS s $";

    for command in commands.split('|') {
        let response = send(&server, SINGLE, command).await;
        assert_eq!(response.status, 400, "{command}");
        assert!(response.text().contains("Redis connection"), "{command}");
    }
    assert_eq!(call_count(&server), 0);
}

#[tokio::test]
async fn only_a_post_with_a_body_runs_commands() {
    let server = Server::start().await;
    let command = body(SINGLE, "INCR n");

    for method in ["GET", "PUT", "DELETE", "OPTIONS"] {
        for path in [SINGLE, PIPELINE, "/v1/redis/redis/incr/n"] {
            let response = server.request(method, path, &command).await;
            assert_eq!(refusal(&response), "405 bad_method", "{method} {path}");
            assert_eq!(response.header("allow"), Some("POST"));
        }
    }
    for (path, body, expected) in [
        ("/v1/redis/redis/incr/n", "", "404 no_route"),
        ("/v1/redis/", &command, "404 no_route"),
        ("/pipeline", &command, "404 no_route"),
        ("/v1/redis/redis?_token=t", &command, "400 bad_query"),
        ("/v1/redis/missing", &command, "404 no_keyspace"),
        ("/v1/redis/default", &command, "400 unsupported"),
        (SINGLE, "INCR n", "400 bad_body"),
        (SINGLE, "{}", "400 bad_body"),
        (PIPELINE, r#"[["INCR", "n"], "GET"]"#, "400 bad_body"),
    ] {
        assert_eq!(refusal(&server.post(path, body).await), expected, "{path}");
    }
    for (header, expected) in [
        (("origin", "https://other.example"), "403 forbidden"),
        (("upstash-encoding", "hex"), "400 bad_header"),
        (("upstash-response-format", "resp2"), "400 bad_header"),
        (("idempotency-key", "once"), "400 bad_header"),
        (("upstash-sync-token", "damaged"), "400 bad_session"),
    ] {
        let response = send_with(&server, SINGLE, header, "INCR n").await;
        assert_eq!(refusal(&response), expected, "{header:?}");
    }
    assert_eq!(call_count(&server), 0);

    // The client for Python doubles the slash at the end of a URL.
    assert_eq!(
        run(&server, "/v1/redis/redis//pipeline", "INCR n").await,
        "1"
    );
}

#[tokio::test]
async fn an_unknown_outcome_is_an_error_in_json_and_the_command_is_sent_once() {
    let server = start_alone(|_| {}).await;

    for (path, commands, status, expected) in [
        (SINGLE, "INCR n", 400, "UNKNOWN"),
        (PIPELINE, "INCR n|INCR m", 200, "UNKNOWN|UNKNOWN"),
        (TRANSACTION, "INCR n|INCR m", 200, "UNKNOWN|UNKNOWN"),
    ] {
        let calls_before = call_count(&server);
        server.fake.script(Outcome::Unknown);
        let response = send(&server, path, commands).await;

        assert_eq!(
            (response.status, brief(&response).as_str()),
            (status, expected)
        );
        assert!(response.text().contains("read through this node"));
        assert_eq!(call_count(&server), calls_before + 1);
    }
}

#[tokio::test]
async fn the_node_repeats_attempts_that_had_no_effect() {
    let server = start_alone(|_| {}).await;

    server.fake.script(NO_LEADER);
    server.fake.script(NO_LEADER);
    assert_eq!(run(&server, SINGLE, "INCR n").await, "1");

    server.fake.script(Outcome::Unknown);
    assert_eq!(run(&server, SINGLE, "GET n").await, r#""1""#);
}

#[tokio::test]
async fn refuse_after_ends_the_retries_of_the_whole_request() {
    // The last attempt must end within the limit, so this one leaves no time for 20 of them.
    let limit = Some(Duration::from_secs(2));
    let server = start_alone(|keyspace| keyspace.refuse_after = limit).await;
    (0..20).for_each(|_| server.fake.script(NO_LEADER));

    // The refused command in the middle divides the pipeline into two batches.
    let replies = send(&server, PIPELINE, "INCR n|NOSUCH|INCR n").await.json();
    for reply in [&replies[0], &replies[2]] {
        let error = reply["error"].as_str().unwrap();
        assert!(error.starts_with("ERR nothing happened"), "{error}");
    }

    server.fake.scripted.lock().unwrap().clear();
    assert_eq!(run(&server, SINGLE, "GET n").await, "null");
}

#[tokio::test]
async fn the_sync_token_is_a_session_token_with_the_writes() {
    let server = Server::start().await;
    let first = send_with(&server, SINGLE, ("upstash-sync-token", ""), "GET k").await;
    assert_eq!(
        (first.status, first.header("upstash-sync-token")),
        (200, None)
    );

    let written = send(&server, SINGLE, "SET k v").await;
    let token = written.header("upstash-sync-token").unwrap();
    let read = server
        .get_with("/v1/kv/redis/k", &[("sterna-session", token)])
        .await;
    assert_eq!(read.text(), "v");

    // The client for JavaScript would forget a token that a response does not repeat.
    let read = send_with(&server, PIPELINE, ("upstash-sync-token", token), "GET k").await;
    assert_eq!(read.header("upstash-sync-token"), Some(token));
}

#[tokio::test]
async fn a_write_is_confirmed_with_a_token_even_if_its_leader_fails_just_after_it() {
    let server = Server::start().await;
    let written = TaskOutcome::Replies(vec![Reply::OK]);
    server.fake.script(Outcome::Evaluated(written));
    (0..1000).for_each(|_| server.fake.script(NO_LEADER));

    let response = send(&server, SINGLE, "SET k v").await;
    assert_eq!(brief(&response), r#""OK""#);

    let token = response.header("upstash-sync-token").unwrap();
    let mut session = Session::default();
    SessionTokens::new("test")
        .join(token.as_bytes(), &mut session)
        .unwrap();
    let seen = Vec::from_iter(
        session
            .dependencies()
            .map(|it| (it.origin, it.timestamp.micros)),
    );
    assert_eq!(seen, [(RegionId::of("us"), 1_000_000)]);
}

#[tokio::test]
async fn no_command_runs_before_the_region_has_caught_up() {
    let server = Server::start().await;
    let eu = RegionId::of("eu");
    let mut session = Session::default();
    session.see(
        eu,
        [(
            eu,
            Timestamp {
                micros: 900_000,
                logical: 0,
            },
        )],
    );
    let token = SessionTokens::new("test").encode(&session);
    let header = ("upstash-sync-token", str::from_utf8(&token).unwrap());

    let response = send_with(&server, PIPELINE, header, "INCR n|GET n").await;
    assert_eq!(brief(&response), "NOTYET|NOTYET");
    assert_eq!(response.header(header.0), Some(header.1));
    assert_eq!(run(&server, SINGLE, "GET n").await, "null");
}

#[tokio::test]
async fn commands_keep_to_the_access_token() {
    let server = access::server().await;
    let both = || token(&[Read, WriteData]);
    let prefixed = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..both()
    };
    let elsewhere = AccessToken {
        keyspace: Some("default".to_owned()),
        ..both()
    };
    access::add(&server, "app", both()).await;
    access::add(&server, "reader", token(&[Read])).await;
    access::add(&server, "prefixed", prefixed).await;
    access::add(&server, "elsewhere", elsewhere).await;

    let send_as = async |name: &str, path: &str, commands: &str| {
        let bearer = format!("Bearer sterna.{name}.1");
        send_with(&server, path, ("authorization", &bearer), commands).await
    };
    for (name, path, commands, expected) in [
        (
            "app",
            PIPELINE,
            "INCR n|FLUSHDB|SCRIPT FLUSH|PUBLISH c m",
            "1|NOPERM|NOPERM|0",
        ),
        (
            "reader",
            PIPELINE,
            "EXISTS n|DEL n|PUBLISH c m",
            "1|NOPERM|NOPERM",
        ),
        (
            "reader",
            TRANSACTION,
            "EXISTS n|DEL n",
            "EXECABORT|EXECABORT",
        ),
        (
            "prefixed",
            PIPELINE,
            "INCR cart:n|GET n|KEYS *|PUBLISH c m",
            "1|NOPERM|NOPERM|NOPERM",
        ),
    ] {
        assert_eq!(
            brief(&send_as(name, path, commands).await),
            expected,
            "{name}"
        );
    }

    assert_eq!(
        refusal(&send_as("elsewhere", SINGLE, "GET n").await),
        "403 forbidden"
    );
    assert_eq!(
        refusal(&send_as("nobody", SINGLE, "GET n").await),
        "401 unauthorized"
    );
    assert_eq!(
        refusal(&send(&server, SINGLE, "GET n").await),
        "401 unauthorized"
    );
}

#[tokio::test]
async fn each_command_counts_for_the_rate() {
    let server = access::server().await;
    let limited = AccessToken {
        requests_per_second: Some(10),
        ..token(&[Read])
    };
    access::add(&server, "limited", limited).await;
    let bearer = ("authorization", "Bearer sterna.limited.1");

    for count in [2, 1000] {
        let commands = vec!["GET k"; count].join("|");
        assert_eq!(
            send_with(&server, PIPELINE, bearer, &commands).await.status,
            200
        );
    }
    assert_eq!(
        refusal(&send_with(&server, SINGLE, bearer, "GET k").await),
        "429 overloaded"
    );
}

#[tokio::test]
async fn refused_commands_and_flushes_are_audited_without_their_arguments() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let security = Security {
        is_controlled: true,
        audit: Some(AuditLog::open(&path, false).unwrap()),
        ..Security::default()
    };
    let options = Options {
        security: Some(security),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    access::add(&server, "app", token(&[Read, WriteData])).await;

    let bearer = ("authorization", "Bearer sterna.app.1");
    send_with(
        &server,
        PIPELINE,
        bearer,
        "SET k secret|FLUSHDB|AUTH secret",
    )
    .await;

    let text = std::fs::read_to_string(path).unwrap();
    let line: Value = serde_json::from_str(&text).unwrap();
    assert_eq!(
        [&line["who"], &line["command"], &line["reply"]],
        ["app", "FLUSHDB", "NOPERM"]
    );
}

#[tokio::test]
async fn a_flush_ends_and_is_audited_although_its_client_hangs_up() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("audit.log");
    let security = Security {
        audit: Some(AuditLog::open(&path, false).unwrap()),
        ..Security::default()
    };
    let options = Options {
        security: Some(security),
        ..Options::default()
    };
    let server = Server::start_with(Limits::default(), options).await;
    run(&server, SINGLE, "SET k v").await;

    server.fake.is_blocked.store(true, Ordering::SeqCst);
    tokio::select! {
        _ = send(&server, SINGLE, "FLUSHDB") => panic!("the node is blocked"),
        entered = server.fake.entered.acquire() => entered.unwrap().forget(),
    }

    // While this one is answered, the server notices that the other connection is closed.
    server.fake.is_blocked.store(false, Ordering::SeqCst);
    assert_eq!(run(&server, SINGLE, "GET k").await, r#""v""#);
    server.fake.gate.add_permits(100);

    let audited = async {
        while !std::fs::read_to_string(&path).unwrap().contains("FLUSHDB") {
            run(&server, SINGLE, "GET k").await;
        }
    };
    let patience = Duration::from_secs(30);
    tokio::time::timeout(patience, audited).await.unwrap();
    assert_eq!(run(&server, SINGLE, "GET k").await, "null");
}

#[tokio::test]
async fn a_long_error_is_cut_short_and_never_says_that_a_command_has_run() {
    let server = Server::start().await;
    let commands = format!("XGROUP {}{}", "x".repeat(1 << 20), "|SET k v".repeat(99));

    let response = send(&server, TRANSACTION, &commands).await;
    assert_eq!(brief(&response), ["EXECABORT"; 100].join("|"));
    assert_eq!(run(&server, SINGLE, "GET k").await, "null");
}

#[tokio::test]
async fn a_request_has_at_most_10000_commands() {
    let server = Server::start().await;
    let commands = |count| vec!["INCR n"; count].join("|");

    let refused = send(&server, PIPELINE, &commands(10_001)).await;
    assert_eq!(refusal(&refused), "413 too_many_parts");

    let replies = send(&server, PIPELINE, &commands(10_000)).await.json();
    let expected = Vec::from_iter((1..=10_000).map(|count| json!({ "result": count })));
    assert_eq!(replies, json!(expected));
}

#[tokio::test]
async fn the_commands_of_a_request_take_at_most_16_mib() {
    let server = Server::start().await;
    // Each of the two arguments counts with 32 more bytes.
    let longest = COMMAND_BYTES_MAX - "NOSUCH".len() - 64;
    let command = |bytes| format!("NOSUCH {}", "v".repeat(bytes));

    let accepted = send(&server, PIPELINE, &command(longest)).await;
    assert_eq!(accepted.status, 200);

    let refused = send(&server, PIPELINE, &command(longest + 1)).await;
    assert_eq!(refusal(&refused), "413 value_size");
}

#[tokio::test]
async fn long_replies_are_left_out_of_a_full_response_but_short_ones_are_not() {
    for (bytes_in_flight_max, reads, sent, reason) in [
        (1 << 30, 65, 63, "more than 64 MiB"),
        (16 << 20, 20, 1, "no memory"),
    ] {
        let options = Options {
            limits: HttpLimits {
                bytes_in_flight_max,
                ..HttpLimits::default()
            },
            ..Options::default()
        };
        let server = Server::start_with(Limits::default(), options).await;
        let value = "v".repeat((1 << 20) - 1);
        assert_eq!(
            run(&server, SINGLE, &format!("SET k {value}")).await,
            r#""OK""#
        );

        let commands = "GET k|".repeat(reads) + "INCR n";
        let replies = send(&server, PIPELINE, &commands).await.json();

        assert!(replies[sent - 1]["result"] == value);
        assert!(
            replies[reads - 2]["error"]
                .as_str()
                .unwrap()
                .contains(reason)
        );
        assert_eq!(replies[reads]["result"], 1);
    }
}

#[tokio::test]
async fn a_node_that_cannot_serve_refuses_the_request() {
    let overloaded = Server::start().await;
    overloaded.fake.is_full.store(true, Ordering::SeqCst);
    assert_eq!(
        refusal(&send(&overloaded, SINGLE, "INCR n").await),
        "429 overloaded"
    );

    assert_eq!(call_count(&overloaded), 0);
}
