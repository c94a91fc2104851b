//! Expiring fields over HTTP and in the feed, and what else Redis 7.4 has added outside the evaluator.

use serde_json::json;

use super::start;
use crate::harness::{assert_has, until};

#[tokio::test]
async fn http_and_the_feed_have_the_deadlines_of_fields() {
    const DEADLINE: &str = "2096-10-02T07:06:40.000Z";
    let (cluster, _) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = cluster.redis("us-1");
    client.ok("HSETEX k EXAT 4000000000 FIELDS 1 f x|HSETEX k PX 1 FIELDS 1 gone y");
    until("the field expires", async || client.call("HLEN k") == "1").await;

    let map = cluster.get("us-1", "map/redis/k");
    assert_eq!(map["fields"], json!([{"field": "f", "value": "x"}]));
    let field = cluster.http("us-1", "GET /v1/map/redis/k?field=f", "");
    assert_eq!(field.header("sterna-expires"), Some(DEADLINE));

    let items = &cluster.get("us-1", "changes/redis")["items"];
    let record = json!({"key": "k", "field": "f", "value": "x", "field_expires": DEADLINE});
    assert_eq!(*items, json!([record]));

    client.ok("DEL k");
    cluster
        .post("us-1", "changes/redis", &json!({"items": items}))
        .success();
    assert_eq!(client.call("HEXPIRETIME k FIELDS 1 f"), "4000000000");
}

#[tokio::test]
async fn the_endpoint_has_the_version_and_the_commands_of_redis_7_4() {
    let (cluster, _) = start(&[("us", 1)], ["us-1"]).await;
    let (mut old, mut client) = (cluster.redis("us-1"), cluster.redis("us-1"));
    for command in ["INFO server", "HELLO", "EVAL return(redis.REDIS_VERSION) 0"] {
        assert_has(&old.call(command), &["7.4.0"]);
    }
    assert_eq!(client.call("WAITAOF 1 0 0"), "1 0");

    assert_eq!(client.call("CLIENT KILL MAXAGE 1000"), "0");
    until("a connection is old", async || {
        client.call("CLIENT KILL MAXAGE 1") != "0"
    })
    .await;
    assert_eq!(old.read_to_end(), "");
}
