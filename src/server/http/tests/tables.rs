//! The endpoint for clients of DynamoDB: keyspaces, tokens, retries and limits.

use serde_json::{Value, json};
use sterna_placement::{AccessToken, Permission};

use super::super::{HttpLimits, Options, Security};
use super::access::{add, token};
use super::client::{Response, Server};
use crate::api::AuditLog;
use crate::api::fake::Fake;

const WIDE: &str = "/v1/dynamodb/wide";
const SIGNED: (&str, &str) = (
    "authorization",
    "AWS4-HMAC-SHA256 Credential=x/20260101/us/dynamodb/aws4_request, Signature=0",
);

async fn start(options: Options) -> Server {
    Server::start_for(Fake::with_tables(), options).await
}

/// A client of the table `orders`, with its path and further headers.
struct Sdk<'a>(&'a Server, &'a str, &'a [(&'a str, &'a str)]);

impl Sdk<'_> {
    async fn call(&self, operation: &str, mut body: Value) -> Response {
        body["TableName"] = json!("orders");
        let target = format!("DynamoDB_20120810.{operation}");
        let headers = [self.2, &[("x-amz-target", &target)]].concat();
        self.0
            .client()
            .await
            .request("POST", self.1, &headers, body.to_string())
            .await
    }

    async fn create(&self) {
        let table = json!({
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
            "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        });
        assert_eq!(outcome(&self.call("CreateTable", table).await), "ok");
    }

    async fn put(&self, id: &str, value: Value) -> String {
        outcome(
            &self
                .call("PutItem", json!({"Item": {"id": {"S": id}, "v": value}}))
                .await,
        )
    }

    async fn scan(&self) -> String {
        outcome(&self.call("Scan", json!({})).await)
    }

    /// Adds to a number, and returns the sum.
    async fn add(&self, amount: &str) -> Value {
        let update = json!({
            "Key": {"id": {"S": "a"}},
            "UpdateExpression": "ADD n :n",
            "ExpressionAttributeValues": {":n": {"N": amount}},
            "ReturnValues": "ALL_NEW",
        });
        self.call("UpdateItem", update).await.json()["Attributes"]["n"]["N"].take()
    }
}

/// `ok`, or the type of an error with status 400, without `Exception`.
fn outcome(response: &Response) -> String {
    assert_eq!(
        response.header("content-type"),
        Some("application/x-amz-json-1.0")
    );
    assert!(response.header("x-amzn-requestid").is_some());
    let body = response.json();
    let kind = body["__type"]
        .as_str()
        .map(|it| it.split_once('#').unwrap().1);
    assert_eq!(response.status, kind.map_or(200, |_| 400), "{body}");
    kind.unwrap_or("ok").replace("Exception", "")
}

#[tokio::test]
async fn a_hot_item_is_among_the_busiest_keys() {
    let server = start(Options::default()).await;
    let sdk = Sdk(&server, WIDE, &[SIGNED]);
    sdk.create().await;

    for id in ["cold", "cold", "hot"] {
        assert_eq!(sdk.put(id, json!({"N": "1"})).await, "ok");
    }
    for _ in 0..2 {
        let read = json!({"Key": {"id": {"S": "hot"}}});
        assert_eq!(outcome(&sdk.call("GetItem", read).await), "ok");
    }

    let all = server.get("/v1/cluster/keyspaces").await.json();
    let mut keyspaces = all["keyspaces"].as_array().unwrap().iter();
    let busiest = &keyspaces.find(|it| it["name"] == "wide").unwrap()["busiest"];
    let named = |index: usize| json!([busiest[index]["table"], busiest[index]["key"]]);
    assert_eq!(named(0), json!(["orders", "hot"]));
    assert_eq!(named(1), json!(["orders", "cold"]));
}

#[tokio::test]
async fn the_path_chooses_the_keyspace_and_calls_are_counted_once() {
    let server = start(Options::default()).await;
    Sdk(&server, WIDE, &[SIGNED]).create().await;
    assert_eq!(Sdk(&server, "/v1/dynamodb/wide/", &[]).scan().await, "ok");
    assert_eq!(Sdk(&server, "/", &[]).scan().await, "ResourceNotFound");
    Sdk(&server, "/", &[]).create().await;
    assert_eq!(Sdk(&server, "/v1/dynamodb/tables", &[]).scan().await, "ok");
    for path in [
        "/wide",
        "/v1/dynamodb/",
        "/v1/dynamodb/none",
        "/v1/dynamodb/default",
    ] {
        assert_eq!(
            Sdk(&server, path, &[]).scan().await,
            "ResourceNotFound",
            "{path}"
        );
    }
    assert_eq!(outcome(&server.post(WIDE, "{}").await), "UnknownOperation");
    assert_eq!(server.post("/", "{}").await.refusal(), "404 no_route");
    assert_eq!(server.get("/").await.text(), "healthy: test\n");
    let metrics = server.get("/metrics").await;
    for line in [
        r#"sterna_dynamodb_calls_total{operation="Scan",outcome="ok"} 2"#,
        r#"sterna_dynamodb_calls_total{operation="other",outcome="UnknownOperationException"} 1"#,
        r#"sterna_request_seconds_count{op="list",outcome="ok"} 2"#,
    ] {
        assert!(metrics.text().contains(line), "{line}");
    }
}

#[tokio::test]
async fn routes_for_keys_refuse_tables_and_other_sites_cannot_call() {
    let server = start(Options::default()).await;
    for route in [
        "GET kv/wide/a",
        "PUT kv/wide/a",
        "GET map/wide/a",
        "GET kv/wide",
        "GET keys/wide",
        "GET keys/wide/a",
        "POST keys/wide",
        "POST batch/wide/get",
    ] {
        let (method, path) = route.split_once(' ').unwrap();
        let response = server.request(method, &format!("/v1/{path}"), "").await;
        assert_eq!(response.refusal(), "400 unsupported", "{route}");
        assert!(response.text().contains(WIDE));
    }
    let page = [("origin", "https://other.example"), SIGNED];
    assert_eq!(Sdk(&server, "/", &page).scan().await, "AccessDenied");
}

#[tokio::test]
async fn a_retry_counts_once_but_another_body_or_id_is_another_write() {
    let server = start(Options::default()).await;
    Sdk(&server, "/", &[]).create().await;
    for (id, attempt, amount, sum) in [
        ("a", ("amz-sdk-request", "attempt=1; max=10"), "1", "1"),
        ("a", ("amz-sdk-request", "ttl=0; attempt=10"), "1", "1"),
        ("a", ("amz-sdk-retry", "1/25/500"), "1", "1"),
        ("a", SIGNED, "1", "1"),
        ("a", SIGNED, "2", "3"),
        ("b", SIGNED, "1", "4"),
        ("", SIGNED, "1", "5"),
        ("", SIGNED, "1", "6"),
    ] {
        let headers = [("amz-sdk-invocation-id", id), attempt];
        assert_eq!(
            Sdk(&server, "/", &headers).add(amount).await,
            sum,
            "{headers:?}"
        );
    }
}

#[tokio::test]
async fn tokens_restrict_calls_and_the_audit_log_has_refusals_and_changes_of_tables() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let security = Some(Security {
        is_controlled: true,
        audit: AuditLog::open(file.path(), false).ok(),
        ..Security::default()
    });
    let server = start(Options {
        security,
        ..Options::default()
    })
    .await;
    let shop = || AccessToken {
        keyspace: Some("wide".to_owned()),
        ..token(&[Permission::Read, Permission::Write])
    };
    add(&server, "shop", shop()).await;
    add(&server, "reader", token(&[Permission::Read])).await;
    add(&server, "writer", token(&[Permission::Write])).await;
    add(
        &server,
        "users",
        AccessToken {
            prefix: Some("users".to_owned()),
            ..shop()
        },
    )
    .await;
    add(
        &server,
        "slow",
        AccessToken {
            bytes_per_second: Some(1),
            ..shop()
        },
    )
    .await;

    let session = |token| {
        [
            SIGNED,
            ("x-amz-security-token", token),
            ("amz-sdk-invocation-id", "same"),
        ]
    };
    Sdk(&server, "/", &session("sterna.shop.1")).create().await;
    let key_id = SIGNED.1.replace("=x/", "=sterna.shop.1/");
    for authorization in [&key_id, "Bearer sterna.shop.1"] {
        let headers = [
            ("authorization", authorization),
            ("x-amz-security-token", "foreign"),
        ];
        assert_eq!(Sdk(&server, WIDE, &headers).scan().await, "ok");
    }
    for (token, sum) in [("sterna.shop.1", "1"), ("sterna.slow.1", "2")] {
        assert_eq!(Sdk(&server, "/", &session(token)).add("1").await, sum);
    }
    assert_eq!(
        Sdk(&server, "/v1/dynamodb/none", &[]).scan().await,
        "UnrecognizedClient"
    );
    for (token, path, outcomes) in [
        ("", WIDE, ["UnrecognizedClient"; 2]),
        ("sterna.shop.2", WIDE, ["UnrecognizedClient"; 2]),
        ("sterna.shop.1", "/v1/dynamodb/tables", ["AccessDenied"; 2]),
        ("sterna.users.1", WIDE, ["AccessDenied"; 2]),
        ("sterna.reader.1", WIDE, ["ok", "AccessDenied"]),
        ("sterna.writer.1", WIDE, ["AccessDenied", "ok"]),
        ("sterna.slow.1", WIDE, ["Throttling"; 2]),
    ] {
        let sdk = Sdk(&server, path, &session(token));
        assert_eq!(
            [sdk.scan().await, sdk.put("a", json!({"S": ""})).await],
            outcomes,
            "{token}"
        );
    }
    let log = std::fs::read_to_string(file.path()).unwrap();
    assert!(
        log.contains(r#""keyspace":"wide","operation":"CreateTable","table":"orders""#)
            && !log.contains("sterna."),
        "{log}"
    );
    assert_eq!(log.lines().count(), 12, "{log}");
}

#[tokio::test]
async fn bodies_and_responses_count_for_the_memory_budget() {
    let limits = HttpLimits {
        bytes_in_flight_max: 800_000,
        ..HttpLimits::default()
    };
    let server = start(Options {
        limits,
        ..Options::default()
    })
    .await;
    let sdk = Sdk(&server, "/", &[]);
    sdk.create().await;
    for id in 0..9 {
        assert_eq!(
            sdk.put(&id.to_string(), json!({"S": "x".repeat(100_000)}))
                .await,
            "ok"
        );
    }
    assert_eq!(sdk.scan().await, "Throttling");
    for (length, status, kind) in [
        (16 << 20, 400, "#Throttling"),
        ((16 << 20) + 1, 413, "#Validation"),
    ] {
        let mut client = server.client().await;
        let head = format!(
            "POST / HTTP/1.1\r\nhost: test\r\nx-amz-target: DynamoDB_20120810.PutItem\r\ncontent-length: {length}\r\n\r\n"
        );
        client.send(head.as_bytes()).await;
        let response = client.read_response("POST").await;
        assert_eq!(
            (response.status, response.text().contains(kind)),
            (status, true)
        );
    }
}

#[tokio::test]
async fn a_token_for_data_finds_its_tables_and_drops_none_through_the_feed() {
    let security = Some(Security {
        is_controlled: true,
        ..Security::default()
    });
    let server = start(Options {
        security,
        ..Options::default()
    })
    .await;
    let application = AccessToken {
        keyspace: Some("redis".to_owned()),
        other_keyspaces: vec!["wide".to_owned(), "default".to_owned()],
        ..token(&[Permission::WriteData])
    };
    add(&server, "app", application).await;
    add(&server, "owner", token(&[Permission::Write])).await;
    Sdk(&server, WIDE, &[("authorization", "Bearer sterna.owner.1")])
        .create()
        .await;

    let headers = [("authorization", "Bearer sterna.app.1")];
    for (path, body) in [
        (
            "/v1/changes/wide",
            r#"{"items":[{"key":"orders","generation":1,"deleted":"table"}]}"#,
        ),
        (
            "/v1/changes/wide?fill=a&step=begin",
            r#"{"items":[{"key":"orders","definition":{}}]}"#,
        ),
    ] {
        let reply = server
            .client()
            .await
            .request("POST", path, &headers, body)
            .await
            .json();
        assert!(
            reply.to_string().contains("needs the permission"),
            "{path}: {reply}"
        );
    }
    assert_eq!(
        Sdk(&server, "/", &headers)
            .put("a", json!({"N": "1"}))
            .await,
        "ok"
    );
}

#[tokio::test]
async fn a_request_may_be_compressed_within_the_usual_limit() {
    let server = start(Options::default()).await;
    let gzip = |text: &str| {
        let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
        std::io::Write::write_all(&mut encoder, text.as_bytes()).unwrap();
        encoder.finish().unwrap()
    };

    let headers = [
        ("x-amz-target", "DynamoDBStreams_20120810.ListStreams"),
        ("content-encoding", "gzip"),
    ];
    for (body, expected) in [
        (gzip("{}"), "Streams"),
        (b"{}".to_vec(), "leave out Content-Encoding"),
        // The slices end at each place within a member.
        ([gzip(" ").repeat(20_000), gzip("{}")].concat(), "Streams"),
        ([gzip("").repeat(20_000), gzip("{}")].concat(), "Streams"),
        (gzip("{}")[..14].to_vec(), "Cannot decompress"),
        (
            gzip(&" ".repeat(1 << 20)).repeat(100),
            "decompressed request cannot exceed",
        ),
    ] {
        let reply = server
            .client()
            .await
            .request("POST", WIDE, &headers, body)
            .await
            .json();
        assert!(reply.to_string().contains(expected), "{reply}");
    }
}

#[tokio::test]
async fn only_the_header_says_whether_a_request_is_compressed() {
    let server = start(Options::default()).await;

    for (encoding, status) in [("identity", 200), ("deflate", 400), ("br", 400)] {
        let headers = [
            ("x-amz-target", "DynamoDB_20120810.ListTables"),
            ("content-encoding", encoding),
        ];
        let mut client = server.client().await;
        let response = client.request("POST", WIDE, &headers, "{}").await;
        assert_eq!(response.status, status, "{encoding}");
    }
}

#[tokio::test]
async fn a_response_names_the_parameters_that_had_no_effect() {
    let server = start(Options::default()).await;
    let sdk = Sdk(&server, WIDE, &[]);
    sdk.create().await;

    let response = sdk
        .call("UpdateTable", json!({"Size": 2, "Colour\n": 1}))
        .await;
    assert_eq!(response.header("sterna-ignored"), Some(r"Colour\n, Size"));
}
