//! Change records with `existing=keep`.

use std::sync::atomic::Ordering;

use serde_json::{Value, json};

use super::client::Server;
use super::objects::redis;

/// Sends records, and returns the status of each.
async fn create(server: &Server, items: &Value) -> Vec<u64> {
    let body = json!({"items": items}).to_string();
    let answer = server.post("/v1/changes/redis?existing=keep", body).await;
    assert_eq!(answer.status, 200, "{}", answer.text());

    let answer = answer.json();
    let results = answer["results"].as_array().unwrap().iter();
    results.map(|it| it["status"].as_u64().unwrap()).collect()
}

#[tokio::test]
async fn a_key_that_is_created_between_the_check_and_the_transaction_stays() {
    let server = Server::start().await;
    let fake = &server.fake;
    let items = json!([{"key": "raced", "value": "old"}, {"key": "other", "value": "old"}]);

    fake.is_blocked.store(true, Ordering::SeqCst);
    let client = async {
        // The gate serves its waiters in order. So its only permit lets the check pass, and comes here before the transaction gets it.
        fake.entered.acquire().await.unwrap().forget();
        let (permit, ()) = tokio::join!(fake.gate.acquire(), async { fake.gate.add_permits(1) });
        fake.entered.acquire().await.unwrap().forget();

        fake.is_blocked.store(false, Ordering::SeqCst);
        assert_eq!(redis(&server, "SET raced new").await, "+OK");
        drop(permit);
    };
    let (statuses, ()) = tokio::join!(create(&server, &items), client);

    assert_eq!(statuses, [503, 204]);
    assert_eq!(create(&server, &items).await, [412, 412]);
    assert_eq!(redis(&server, "MGET raced other").await, "*2 $3 new $3 old");
}

#[tokio::test]
async fn a_key_with_records_of_several_types_is_not_created() {
    let server = Server::start().await;
    let member = json!({"key": "k", "member": "m"});

    for other in [
        json!({"key": "k", "field": "f", "value": "v"}),
        json!({"key": "k", "member": "n", "score": "1"}),
        json!({"key": "k", "value": "v"}),
    ] {
        assert_eq!(create(&server, &json!([other, member])).await, [400, 400]);
        assert_eq!(create(&server, &json!([member, other])).await, [400, 400]);
        assert_eq!(redis(&server, "EXISTS k").await, ":0", "{other}");

        assert_eq!(create(&server, &json!([other, other])).await, [204, 204]);
        assert_eq!(redis(&server, "DEL k").await, ":1");
    }
}
