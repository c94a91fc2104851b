//! Batches of reads and writes.

use serde_json::json;
use sterna_core::{Outcome, Unavailable};

use super::client::Server;
use super::limits::with_budget;

const GET: &str = "/v1/batch/default/get";
const PUT: &str = "/v1/batch/default/put";

#[tokio::test]
async fn results_are_in_the_order_of_the_items() {
    let server = Server::start().await;
    let items = json!({"items": [
        {"key": "a", "value": "1"},
        {"key": {"b64": "/wA="}, "value": {"b64": "/v8="}},
        {"key": "gone", "value": "x"},
        {"key": "gone", "delete": true},
        {"key": {"b64": "Yg=="}, "value": ""},
    ]});
    let answer = server.post(PUT, items.to_string()).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let results = answer.results();
    assert_eq!(results.len(), 5);
    assert!(results.iter().all(|result| result["status"] == 204));
    assert_eq!(results[1]["key"], json!({"b64": "/wA="}));
    assert_eq!(results[4]["key"], json!("b"));
    assert!(
        results[0]["timestamp"]
            .as_str()
            .unwrap()
            .starts_with("1000")
    );

    let keys = json!({"keys": ["gone", "b", {"b64": "/wA="}, "never", "a", ""]});
    let answer = server.post(GET, keys.to_string()).await;
    let results = answer.results();
    assert_eq!(
        (&results[0]["status"], results[0].get("value")),
        (&json!(404), None)
    );
    assert_eq!(
        (&results[1]["status"], &results[1]["value"]),
        (&json!(200), &json!(""))
    );
    assert_eq!(results[2]["value"], json!({"b64": "/v8="}));
    assert_eq!(results[3], json!({"key": "never", "status": 404}));
    assert_eq!(
        (&results[4]["value"], &results[4]["region"]),
        (&json!("1"), &json!("us"))
    );
    assert_eq!(results[4]["etag"].as_str().unwrap().len(), 16);
    assert_eq!(results[5]["error"]["code"], "key_size");
    assert_eq!(results[5]["status"], 400);
}

#[tokio::test]
async fn each_item_has_its_own_status() {
    let server = Server::start().await;
    server
        .fake
        .script(Outcome::Unavailable(Unavailable::NoLeader));
    server.fake.script(Outcome::Unknown);
    let items = json!({"items": [
        {"key": "a", "value": "1"}, {"key": "b", "value": "1"}, {"key": "c", "value": "1"},
    ]});
    let answer = server.post(PUT, items.to_string()).await;
    let results = answer.results();
    let codes = answer.error_codes();
    assert_eq!(codes[..2], ["unavailable", "unknown_outcome"]);
    assert_eq!(results[1]["status"], 503);
    assert_eq!(results[2]["status"], 204);
}

#[tokio::test]
async fn invalid_batches_are_refused() {
    let server = Server::start().await;
    let keys: Vec<_> = (0..1001).map(|n| n.to_string()).collect();
    let many = json!({ "keys": keys }).to_string();
    for (path, body, refusal) in [
        (GET, many.as_str(), "400 bad_body"),
        (GET, "", "400 bad_body"),
        (GET, "{\"keys\":[1]}", "400 bad_body"),
        (GET, "{\"keys\":[],\"more\":1}", "400 bad_body"),
        (PUT, "{\"items\":[{\"key\":\"a\"}]}", "400 bad_body"),
        (
            PUT,
            "{\"items\":[{\"key\":\"a\",\"value\":\"\",\"delete\":true}]}",
            "400 bad_body",
        ),
        (
            PUT,
            "{\"items\":[{\"key\":\"a\",\"value\":\"\",\"more\":1}]}",
            "400 bad_body",
        ),
        ("/v1/batch/nowhere/get", "{\"keys\":[]}", "404 no_keyspace"),
        ("/v1/batch/default/list", "{}", "404 no_route"),
    ] {
        let answer = server.post(path, body).await;
        assert_eq!(answer.refusal(), refusal, "{path} {body:.40}");
    }
    let mut client = server.client().await;
    let head = format!("POST {GET} HTTP/1.1\r\ncontent-length: 33554433\r\n\r\n");
    client.send(head.as_bytes()).await;
    assert_eq!(client.read_response("POST").await.code(), "value_size");
}

#[tokio::test]
async fn a_batch_with_an_invalid_item_writes_nothing() {
    let server = Server::start().await;
    let long_key = "k".repeat(9 << 10);
    let long_value = "v".repeat((1 << 20) + 1);
    for (item, refusal) in [
        (json!({"key": "", "value": "1"}), "400 key_size"),
        (json!({"key": "", "delete": true}), "400 key_size"),
        (json!({"key": long_key, "value": "1"}), "413 key_size"),
        (json!({"key": "b", "value": long_value}), "413 value_size"),
        (json!({"key": "b"}), "400 bad_body"),
        (
            json!({"key": "b", "value": "1", "ttl": "soon"}),
            "400 bad_body",
        ),
        (
            json!({"key": "b", "delete": true, "ttl": "1s"}),
            "400 bad_body",
        ),
        (
            json!({"key": "b", "value": "1", "context": "x"}),
            "400 bad_context",
        ),
    ] {
        let items = json!({"items": [{"key": "a", "value": "1"}, item]});
        let answer = server.post(PUT, items.to_string()).await;
        assert_eq!(answer.refusal(), refusal, "{item:.60}");
        assert!(answer.text().contains("item 1"), "{}", answer.text());
        assert!(server.fake.calls.lock().unwrap().is_empty());
    }
}

#[tokio::test]
async fn values_beyond_the_memory_budget_have_status_429() {
    let server = with_budget(1 << 20).await;
    for key in ["a", "b", "c"] {
        let path = format!("/v1/kv/default/{key}");
        let put = server.put(&path, &vec![b'x'; 400 << 10]).await;
        assert_eq!(put.status, 204);
    }
    let body = b"{\"keys\":[\"a\",\"b\",\"c\"]}";
    let answer = server.post(GET, body).await;
    let results = answer.results();
    assert_eq!(answer.statuses(), [200, 200, 429]);
    assert_eq!(results[2]["error"]["code"], "overloaded");
}

#[tokio::test]
async fn a_byte_order_mark_selects_the_encoding_of_a_body() {
    let server = Server::start().await;
    let marked = "\u{feff}{\"keys\":[\"é\"]}";
    let utf16 = Vec::from_iter(marked.encode_utf16().flat_map(u16::to_le_bytes));

    for body in [marked.as_bytes(), &utf16] {
        assert_eq!(server.post(GET, body).await.results()[0]["key"], "é");
    }

    let invalid = server.post(GET, b"{\"keys\":[\"\xe9\"]}").await;
    assert_eq!(invalid.refusal(), "400 bad_body");
}
