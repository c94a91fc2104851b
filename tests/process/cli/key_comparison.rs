//! One key in every region, and the search for keys.

use serde_json::{Value, json};

use super::access::curl;
use super::playground::{playground, post, redis};
use crate::harness::{ProcessCluster, REDIS_KEYSPACE, lacks, topology, until};

/// Waits until the regions agree. Returns what `eu` has.
async fn agreed(cluster: &ProcessCluster, key: &str) -> Value {
    let path = format!("keys/{key}");
    until(key, async || {
        cluster.get("us-1", &path)["agreement"] == "same"
    })
    .await;
    cluster.get("us-1", &path)["regions"][1].take()
}

/// One field of each part.
fn each(region: &Value, field: &str) -> Value {
    let parts = region["parts"].as_array().unwrap().iter();
    parts.map(|part| part[field].clone()).collect()
}

/// The keys with their types, sorted.
fn search(cluster: &ProcessCluster, query: &str) -> Vec<String> {
    let (mut found, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = cluster.get("us-1", &format!("keys/{query}&limit=2{cursor}"));
        let items = page["items"].as_array().unwrap().iter();
        found.extend(items.map(|it| format!("{} {}", it["key"], it["type"]).replace('"', "")));
        let Some(next) = page["next"].as_str() else {
            found.sort();
            return found;
        };
        cursor = format!("&cursor={next}");
    }
}

fn write(cluster: &ProcessCluster, node: &str, keyspace: &str, lines: &Value) {
    let path = format!("changes/{keyspace}");
    let answer = cluster.post(node, &path, &json!({"items": lines}));
    let answer = answer.success().body;
    assert!(!answer.contains("error"), "{answer}");
}

#[tokio::test]
async fn keys_differ_during_a_cut_and_agree_after_it() {
    let cluster = playground("cut", 1).await;
    post(&cluster, "dev/links/us/eu", &json!({"cut": true}));
    for region in ["us", "eu"] {
        redis(&cluster, region, "INCR k");
        for keyspace in ["siblings", "kept"] {
            let line = json!([{"key": "k", "value": region}]);
            write(&cluster, &format!("{region}-1"), keyspace, &line);
        }
    }
    let during = cluster.get("us-1", "keys/redis/k");
    assert_eq!(during["agreement"], "different", "{during}");
    for number in [0, 1] {
        assert_eq!(each(&during["regions"][number], "value"), json!(["1"]));
        assert_eq!(during["regions"][number]["variant"], number);
    }
    post(&cluster, "dev/links/us/eu", &json!({"cut": false}));
    let sum = agreed(&cluster, "redis/k").await;
    assert_eq!(each(&sum, "value"), json!(["2"]));
    assert_eq!(sum["parts"][0]["shares"].as_array().unwrap().len(), 2);
    let siblings = agreed(&cluster, "siblings/k").await;
    assert_eq!(each(&siblings, "region"), json!(["eu", "us"]));
    until("the lost version is shown", async || {
        agreed(&cluster, "kept/k").await["conflicts"][0]["value"] == "us"
    })
    .await;
    assert_eq!(agreed(&cluster, "home/k").await["state"], "not_stored");
}

#[tokio::test]
async fn all_types_are_found_and_shown_until_they_are_deleted_or_expire() {
    let cluster = playground("types", 1).await;
    for command in [
        r#"SET string "\xff" EX 600"#,
        "HSET hash a 1 b x",
        "HINCRBY hash a 2",
        "SADD set m",
        "ZADD zset 1.5 m",
        "ZINCRBY zset 2 m",
        "RPUSH list b a",
        "XADD stream 1-1 f v",
        "XADD stream 2-1 f w",
        "XDEL stream 2-1",
        "SADD gone m",
        "DEL gone",
        "SADD brief m",
        "PEXPIRE brief 50",
    ] {
        redis(&cluster, "us", command);
    }
    let other = json!([{"key": "set", "database": 3, "value": "3"}]);
    write(&cluster, "us-1", "redis", &other);
    for (key, field, expected) in [
        ("string", "value", json!([{"b64": "/w=="}])),
        ("hash", "value", json!(["3", "x"])),
        ("set", "member", json!(["m"])),
        ("zset", "score", json!(["3.5"])),
        ("list", "value", json!(["b", "a"])),
        ("stream", "entry", json!([["f", "v"]])),
    ] {
        let found = agreed(&cluster, &format!("redis/{key}")).await;
        assert_eq!(each(&found, field), expected, "{found}");
        assert_eq!(found["size"], expected.as_array().unwrap().len());
        assert_eq!(found["type"], key);
        assert_eq!(found["parts"][0]["region"], "us");
        assert_eq!(found["expires"].is_string(), key == "string");
    }
    let other = agreed(&cluster, "redis/set?database=3").await;
    assert_eq!(each(&other, "value"), json!(["3"]));
    until("it expires", async || {
        agreed(&cluster, "redis/brief").await["size"] == 0
    })
    .await;
    let all = ["hash", "list", "set", "stream", "string", "zset"].map(|it| format!("{it} {it}"));
    assert_eq!(search(&cluster, "redis?prefix="), all);
    assert_eq!(search(&cluster, "redis?prefix=st"), all[3..5]);
    assert_eq!(search(&cluster, "redis?database=3"), ["set string"]);

    let lines = json!([
        {"key": "all", "value": "v"}, {"key": "all", "counter": 2}, {"key": "all", "member": "m"},
        {"key": "all", "field": "f", "value": "w"}, {"key": "all", "field": "f", "counter": 3},
        {"key": "map", "field": "f", "counter": 3},
        {"key": "gone", "member": "m"}, {"key": "gone", "deleted": "set"},
    ]);
    write(&cluster, "us-1", "default", &lines);
    let found = agreed(&cluster, "default/all").await;
    assert_eq!(each(&found, "value"), json!(["v", null, null, "w", null]));
    assert_eq!(each(&found, "counter"), json!([null, 2, 3, null, null]));
    let found = search(&cluster, "default?prefix=");
    assert_eq!(found, ["all value", "map map"]);
}

#[tokio::test]
async fn large_keys_are_cut_but_compared_as_a_whole() {
    let cluster = playground("large", 1).await;
    let fill = "for i = 1, 6000 do redis.call('SADD', KEYS[1], i) end";
    redis(&cluster, "us", &format!("EVAL \"{fill}\" 1 set"));
    let set = agreed(&cluster, "redis/set").await;
    assert_eq!(set["is_whole"], false);
    assert_eq!(set["parts"].as_array().unwrap().len(), 100);
    let text = json!([{"key": "text", "value": "€".repeat(100_000)}]);
    write(&cluster, "us-1", "default", &text);
    let text = agreed(&cluster, "default/text").await;
    assert_eq!(each(&text, "value"), json!(["€".repeat(341)]));
    assert_eq!(each(&text, "bytes"), json!([300_000]));
    assert_eq!(each(&text, "is_cut"), json!([true]));
    let members = (0..200).map(|n| json!({"key": "set", "member": n.to_string()}));
    write(&cluster, "us-1", "default", &members.collect());
    assert_eq!(agreed(&cluster, "default/set").await["size"], 200);

    // These members come after all that is shown.
    post(&cluster, "dev/links/us/eu", &json!({"cut": true}));
    for keyspace in ["default", "redis"] {
        let last = json!([{"key": "set", "member": "z"}]);
        write(&cluster, "eu-1", keyspace, &last);
    }
    assert_eq!(
        cluster.get("us-1", "keys/default/set")["agreement"],
        "different"
    );
    assert_eq!(
        cluster.get("us-1", "keys/redis/set")["agreement"],
        "unknown"
    );
}

#[tokio::test]
async fn a_region_without_a_majority_shows_a_replica_and_a_stopped_one_says_so() {
    let cluster = playground("outage", 3).await;
    redis(&cluster, "eu", "SET k v");
    agreed(&cluster, "redis/k").await;
    let stop = json!({"running": false});
    post(&cluster, "dev/nodes/eu-1", &stop);
    // Now both others have it.
    redis(&cluster, "eu", "SET later v");
    post(&cluster, "dev/nodes/eu-2", &stop);
    let found = agreed(&cluster, "redis/k").await;
    assert_eq!(each(&found, "value"), json!(["v"]));
    post(&cluster, "dev/nodes/eu-3", &stop);
    let found = cluster.get("us-1", "keys/redis/k");
    assert_eq!(found["agreement"], "unknown");
    assert_eq!(found["regions"][1]["state"], "no_answer");
}

#[tokio::test]
async fn separate_nodes_ask_each_other_for_the_keys_that_a_token_allows() {
    if lacks("curl") {
        return;
    }
    let text = topology("ask", &[("us", 1), ("eu", 1)]) + REDIS_KEYSPACE;
    let cluster = ProcessCluster::launch_with(&text, "--secure --emulate-links").await;
    let ask = |node: &str, path: &str, arguments: &[&str]| {
        let url = format!("https://{}/{path}", cluster.endpoint(node));
        let (status, body) = curl(&cluster, &url, arguments);
        (status, body.parse::<Value>().unwrap_or_default())
    };
    let token = cluster.token("--name shop --read --keyspace redis --prefix shop:");
    let header = format!("Authorization: Bearer {token}");
    let shop = |path: &str| ask("us-1", &format!("v1/{path}"), &["-H", &header]);
    let as_admin = |path: &str, body: Value| {
        let [cert, key] = ["certs/ada.pem", "certs/ada.key"];
        let arguments = ["--cert", cert, "--key", key, "-d", &body.to_string()];
        ask("us-1", &format!("v1/{path}"), &arguments).0
    };
    let lines = ["shop:1", "secret"].map(|key| json!({"key": key, "database": 2, "value": "v"}));
    assert_eq!(as_admin("changes/redis", json!({"items": lines})), 200);

    let key = "keys/redis/shop:1?database=2";
    until("they agree", async || shop(key).1["agreement"] == "same").await;
    assert_eq!(each(&shop(key).1["regions"][1], "value"), json!(["v"]));
    let found = shop("keys/redis?database=2").1;
    assert_eq!(found["items"], json!([{"key": "shop:1", "type": "string"}]));
    for path in [
        "keys/redis/secret?database=2",
        "keys/redis?prefix=sec",
        "keys/default/shop:1",
        "keys/default",
    ] {
        assert_eq!(shop(path).0, 403, "{path}");
    }
    assert_eq!(ask("us-1", &format!("v1/{key}"), &[]).0, 401);
    assert_eq!(as_admin("dev/load", json!({"running": true})), 404);
    assert_eq!(as_admin("dev/links/us/eu", json!({"cut": true})), 200);
    let cut = shop(key).1;
    assert_eq!(cut["agreement"], "unknown");
    assert_eq!(cut["regions"][1]["state"], "no_answer");
}
