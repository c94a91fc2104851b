//! Compares the OpenAPI document and the manual with the routes and error codes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::super::problem::Code;
use super::super::routes::{OPENAPI, ROUTES, Verb};
use super::client::Server;
use crate::api::ErrorKind;

/// All codes with names of their own.
const CODES: [Code; 35] = [
    Code::NotFound,
    Code::NoLink,
    Code::NoRoute,
    Code::BadMethod,
    Code::BadTimeout,
    Code::BadHeader,
    Code::BadKey,
    Code::BadContext,
    Code::BadBody,
    Code::BadQuery,
    Code::BadTopology,
    Code::TopologyChanged,
    Code::Api(ErrorKind::Unauthorized),
    Code::Api(ErrorKind::Forbidden),
    Code::Api(ErrorKind::NoKeyspace),
    Code::Api(ErrorKind::KeyspaceElsewhere),
    Code::Api(ErrorKind::KeySize),
    Code::Api(ErrorKind::ValueSize),
    Code::Api(ErrorKind::BadLevel),
    Code::Api(ErrorKind::BadCursor),
    Code::Api(ErrorKind::BadSession),
    Code::Api(ErrorKind::ConditionFailed),
    Code::Api(ErrorKind::TooManySiblings),
    Code::Api(ErrorKind::CounterRange),
    Code::Api(ErrorKind::StillWritten),
    Code::Api(ErrorKind::IdempotencyKeyReused),
    Code::Api(ErrorKind::TooManyParts),
    Code::Api(ErrorKind::WrongType),
    Code::Api(ErrorKind::PositionLost),
    Code::Api(ErrorKind::Unsupported),
    Code::Api(ErrorKind::NotYet),
    Code::Api(ErrorKind::Overloaded),
    Code::Api(ErrorKind::Unavailable),
    Code::Api(ErrorKind::UnknownOutcome),
    Code::Api(ErrorKind::Internal),
];

fn document() -> Value {
    serde_json::from_str(OPENAPI).unwrap()
}

fn name(verb: Verb) -> String {
    format!("{verb:?}").to_lowercase()
}

fn code_name(code: Code) -> String {
    let name = serde_json::to_value(code).unwrap();
    name.as_str().unwrap().to_owned()
}

#[test]
fn document_and_table_have_the_same_routes() {
    let document = document();
    let routes: BTreeSet<(String, String)> = ROUTES
        .iter()
        .map(|route| (route.path.to_owned(), name(route.verb)))
        .collect();
    let mut documented = BTreeSet::new();
    for (path, item) in document["paths"].as_object().unwrap() {
        for verb in item.as_object().unwrap().keys() {
            if verb != "parameters" {
                documented.insert((path.clone(), verb.clone()));
            }
        }
    }
    assert_eq!(routes, documented);
}

/// Generated clients take parameters by position. So the lines of the fixture may only grow at their ends.
#[test]
fn new_parameters_go_last() {
    let document = document();
    let describe = |parameter: &Value| {
        let parameter = match parameter["$ref"].as_str() {
            Some(target) => document.pointer(target.trim_start_matches('#')).unwrap(),
            None => parameter,
        };
        ["in", "name"]
            .map(|field| parameter[field].as_str().unwrap())
            .join(":")
    };

    let recorded = include_str!("../../../../tests/fixtures/openapi-parameters.txt");
    for route in &ROUTES {
        let verb = name(route.verb);
        let item = &document["paths"][route.path];
        let lists = [item, &item[&verb]].map(|it| it["parameters"].as_array());
        let present = Vec::from_iter(lists.into_iter().flatten().flatten().map(describe)).join(" ");

        let operation = format!("{verb} {} ", route.path);
        let earlier = recorded
            .lines()
            .find_map(|line| line.strip_prefix(&operation))
            .unwrap_or_default();
        assert!(
            present.starts_with(earlier),
            "{operation}must begin with `{earlier}`: put new parameters last"
        );
        assert_eq!(
            present, earlier,
            "add the new parameters of {operation}to tests/fixtures/openapi-parameters.txt"
        );
    }
}

#[test]
fn document_and_code_have_the_same_error_codes() {
    let document = document();
    let codes = BTreeSet::from(CODES.map(code_name));
    assert_eq!(codes.len(), CODES.len());
    let schema = document["components"]["schemas"]["Code"]["enum"].clone();
    let listed: BTreeSet<String> = serde_json::from_value(schema).unwrap();
    assert_eq!(codes, listed);

    let mut shown = BTreeSet::new();
    for (status, response) in document["components"]["responses"].as_object().unwrap() {
        let examples = &response["content"]["application/json"]["examples"];
        for (title, example) in examples.as_object().unwrap() {
            let code = example["value"]["error"]["code"].as_str().unwrap();
            let known = CODES.into_iter().find(|known| code_name(*known) == code);
            let expected = if title == "key_empty" {
                400
            } else {
                known.unwrap().status().as_u16()
            };
            assert_eq!(*status, expected.to_string(), "{title}");
            shown.insert(code.to_owned());
        }
    }
    assert_eq!(codes, shown);
}

#[test]
fn document_names_every_header() {
    let document = document();
    let components = &document["components"];
    let parameters = components["parameters"].as_object().unwrap().values();
    let names: BTreeSet<&str> = parameters
        .filter(|parameter| parameter["in"] == "header")
        .filter_map(|parameter| parameter["name"].as_str())
        .collect();
    for name in [
        "Sterna-Consistency",
        "Sterna-Timeout",
        "Sterna-Session",
        "Sterna-Max-Staleness",
        "Sterna-Wait",
        "Sterna-When-Behind",
        "Sterna-TTL",
        "Sterna-Context",
        "If-Match",
        "If-None-Match",
        "Idempotency-Key",
    ] {
        assert!(names.contains(name), "{name}");
    }
    for name in [
        "Sterna-Timestamp",
        "Sterna-Region",
        "ETag",
        "Sterna-Session",
        "Sterna-Context",
        "Sterna-Expires",
    ] {
        assert!(components["headers"].get(name).is_some(), "{name}");
    }
}

#[test]
fn references_in_the_document_resolve() {
    fn walk<'a>(value: &'a Value, found: &mut Vec<&'a str>) {
        match value {
            Value::Object(fields) => {
                found.extend(fields.get("$ref").and_then(Value::as_str));
                fields.values().for_each(|value| walk(value, found));
            }
            Value::Array(items) => items.iter().for_each(|value| walk(value, found)),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => {}
        }
    }
    let document = document();
    let mut found = Vec::new();
    walk(&document, &mut found);
    assert!(found.len() > 50);
    for reference in found {
        let pointer = reference.strip_prefix('#').unwrap();
        assert!(document.pointer(pointer).is_some(), "{reference}");
    }
}

#[test]
fn documentation_names_every_route_and_code() {
    let docs =
        std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference")).unwrap();
    let text: String = docs
        .map(|entry| entry.unwrap().path())
        .filter(|path| {
            path.to_string_lossy().ends_with("api.md") || path.ends_with("change-feed.md")
        })
        .map(|path| std::fs::read_to_string(path).unwrap())
        .collect();
    for route in &ROUTES {
        assert!(text.contains(route.path), "{}", route.path);
    }
    for code in CODES {
        let row = format!("| `{}` |", code_name(code));
        assert!(text.contains(&row), "{row}");
    }
}

#[tokio::test]
async fn every_route_is_reached() {
    let server = Server::start().await;
    let put = server.put("/v1/kv/default/k", b"v").await;
    let session = put.header("sterna-session").unwrap().to_owned();
    for route in &ROUTES {
        let path = route
            .path
            .replace("redis/{keyspace}", "redis/redis")
            .replace("{keyspace}", "default")
            .replace("{key}", "k")
            .replace("{region}", "eu")
            .replace("{from}/{to}", "us-east/eu-west")
            .replace("{node}/hold", "us-east-1/hold")
            .replace("{node}", "eu-1")
            .replace("{id}", "name:bo")
            .replace("{token}", "shop");
        let method = name(route.verb).to_ascii_uppercase();
        let body: &[u8] = match route.path {
            "/v1/counter/{keyspace}/{key}" => b"{\"add\":1}",
            "/v1/set/{keyspace}/{key}" => b"{\"add\":[\"a\"]}",
            "/v1/map/{keyspace}/{key}" => b"{\"put\":{\"a\":\"1\"}}",
            "/v1/batch/{keyspace}/get" => b"{\"keys\":[]}",
            "/v1/batch/{keyspace}/put" => b"{\"items\":[]}",
            "/v1/changes/{keyspace}" if method == "POST" => b"{\"items\":[]}",
            "/v1/redis/{keyspace}" => br#"["GET","k"]"#,
            "/v1/redis/{keyspace}/pipeline" | "/v1/redis/{keyspace}/multi-exec" => {
                br#"[["GET","k"]]"#
            }
            "/v1/cluster/backup" => br#"{"age_ms":0}"#,
            "/v1/changes/{keyspace}/read" => br#"{"after":"start"}"#,
            "/v1/keys/{keyspace}" if method == "POST" => br#"{"key":"new","part":"value"}"#,
            "/v1/topology" if method == "POST" => b"{\"epoch\":0,\"by\":\"ada\"}",
            "/v1/keyspaces" if method == "POST" => b"{\"name\":\"more\"}",
            "/v1/keyspaces/{keyspace}" if method == "POST" => b"{\"ttl_s\":\"1h\"}",
            "/v1/keyspaces/{keyspace}/growth" if method == "POST" => b"{\"partitions\":64}",
            "/v1/caps/{from}/{to}" if method == "POST" => b"{\"mbit\":5}",
            "/v1/nodes/{node}/hold" if method == "POST" => b"{\"for_s\":60}",
            "/v1/erasures/{keyspace}" => br#"{"keys":["k"]}"#,
            "/v1/revocations" if method == "POST" => br#"{"id":"name:bo","holder":"bo"}"#,
            "/v1/tokens" if method == "POST" => {
                b"{\"name\":\"shop\",\"token\":{\"hash\":\"\",\"permissions\":[\"read\"]}}"
            }
            _ => b"",
        };
        let session: &[_] = match route.path {
            "/v1/wait" => &[("sterna-session", session.as_str())],
            _ => &[],
        };
        let mut client = server.client().await;
        let answer = client.request(&method, &path, session, body).await;
        let is_dev = route.path.starts_with("/v1/dev");
        let is_key = route.path.ends_with("{key}");
        let expected: &[u16] = match (is_dev, is_key) {
            (true, _) => &[404],
            _ if route.path == "/v1/cluster/backup" => &[204],
            // No other node answers.
            _ if route.path == "/stopz" => &[503],
            // A node in memory has no cluster id.
            _ if route.path == "/v1/erasures/{keyspace}" => &[503],
            _ if route.path == "/v1/purges" && method != "GET" => &[503],
            (_, true) => &[200, 204, 404],
            // The other region is not there.
            _ if route.path == "/v1/wait" => &[503],
            _ if route.path == "/v1/tokens/{token}" => &[202],
            _ if route.path.starts_with("/v1/tokens") => &[200, 204],
            _ => &[200],
        };
        assert!(
            expected.contains(&answer.status),
            "{method} {path}: {answer:?}"
        );
    }
    let served = server.get("/openapi.json").await;
    assert_eq!(served.text(), OPENAPI);
}
