//! What a region shows while a backlog of transactions comes over a slow link.

use serde_json::{Value, json};
use sterna_evaluator::parse_integer;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, RedisClient, TABLES_KEYSPACE, assert_has, leaves, seeded_rng,
    topology_with, until, with_ports,
};

const TRANSACTIONS: i64 = 150;

/// Two regions with a link of 4 Mbit/s.
async fn launch(limits: &str, keyspace: &str) -> ProcessCluster {
    let text = topology_with("whole", &[("us", 1), ("eu", 1)], limits, keyspace);
    let text = text.replace("rtt_ms = 4", "rtt_ms = 4\nbandwidth_mbit = 4");
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

async fn cut(cluster: &ProcessCluster) {
    cluster.link("cut us eu");
    until("the link is down", async || {
        cluster.run("eu-1", "topology lost us").status.success()
    })
    .await;
}

/// The backlog of `us` has just begun to flow, and takes the link three seconds.
async fn catching_up(limits: &str) -> ProcessCluster {
    let cluster = launch(limits, REDIS_KEYSPACE).await;
    send_backlog(&cluster, "PING").await;
    cluster
}

/// Makes a backlog, and lets it flow. Its first transaction includes the commands `first`.
async fn send_backlog(cluster: &ProcessCluster, first: &str) {
    let mut us = cluster.redis("us-1");
    us.ok("MSET bank 0 newest 0 account:0 0 post:0 first|STERNA.WAIT 0");
    cut(cluster).await;

    let mut rng = seeded_rng();
    let mut post = [0; 10_000];
    for number in 1..=TRANSACTIONS {
        rng.fill(&mut post);
        us.ok(&format!(
            "MULTI|DECR bank|INCR account:{number}|SET newest {number}"
        ));
        us.call_with(&format!("SET post:{number} $"), &post);
        if number == 1 {
            us.ok(first);
        }
        us.ok("EXEC");
    }

    cluster.link("heal");
}

/// Cuts the link when `eu` has a part of the backlog.
async fn interrupt(cluster: &ProcessCluster) {
    let mut eu = cluster.redis("eu-1");
    until("a part is staged or shown", async || {
        let metrics = cluster.http("eu-1", "GET /metrics", "").body;
        let staged = metrics
            .lines()
            .find_map(|line| line.strip_prefix("sterna_replication_staged_bytes "));
        staged.is_some_and(|bytes| bytes != "0") || eu.call("EXISTS post:1") == "1"
    })
    .await;

    cluster.link("cut us eu");
}

/// Checks that the accounts add up to 0, and that the newest post exists. Returns its number.
fn check(client: &mut RedisClient) -> i64 {
    let accounts = (0..=TRANSACTIONS).map(|number| format!("account:{number}"));
    let reply = client.ok(&format!(
        "MGET newest bank {}",
        Vec::from_iter(accounts).join(" ")
    ));
    let numbers = Vec::from_iter(leaves(&reply).iter().filter_map(|it| parse_integer(it)));

    let (newest, balances) = numbers.split_first().unwrap();
    assert_eq!(balances.iter().sum::<i64>(), 0);
    assert_eq!(client.call_raw(&format!("EXISTS post:{newest}")), ":1|");
    *newest
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_stay_whole_through_a_backlog_a_lost_sender_and_a_restart() {
    let mut cluster = catching_up("").await;
    let mut eu = cluster.redis("eu-1");
    until("a part has arrived", async || {
        check(&mut eu);
        cluster.metric("eu-1", "sterna_replication_staged_bytes") > 0.0
    })
    .await;

    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("eu-1");
    cluster.ready("eu-1", 0).await;
    let mut eu = cluster.redis("eu-1");
    check(&mut eu);

    cluster.start("us-1");
    until("all is shown", async || check(&mut eu) == TRANSACTIONS).await;
    cluster.retry("eu-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn single_keys_are_served_whole_while_a_large_backlog_is_merged() {
    const GROUPS: i64 = 60;
    const KEYS_PER_GROUP: i64 = 500;

    let text = topology_with("large", &[("us", 1), ("eu", 1)], "", REDIS_KEYSPACE);
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;
    let mut us = cluster.redis("us-1");
    us.ok("SET groups 0|STERNA.WAIT 0");
    cut(&cluster).await;

    for group in 0..GROUPS {
        let pairs = (0..KEYS_PER_GROUP).map(|key| format!(" {group}:{key} 1"));
        us.ok(&format!(
            "MULTI|INCR groups|MSET{}|EXEC",
            String::from_iter(pairs)
        ));
    }
    cluster.link("heal");

    let mut rng = seeded_rng();
    let mut eu = cluster.redis("eu-1");
    let mut early_answers = 0;
    until("all is merged", async || {
        let (group, key) = (rng.i64(0..GROUPS), rng.i64(0..KEYS_PER_GROUP));
        let reply = eu.ok(&format!("MGET groups {group}:{key}"));
        let numbers = Vec::from_iter(leaves(&reply).iter().filter_map(|it| parse_integer(it)));
        assert_eq!(numbers.len() == 2, group < numbers[0], "{group}:{key}");

        let is_shown = numbers[0] == GROUPS;
        let is_merging = cluster.metric("eu-1", "sterna_replication_staged_bytes") > 0.0;
        if is_shown && is_merging {
            early_answers += 1;
            assert_eq!(eu.call(&format!("SET {group}:{key} 2 XX")), "OK");
        }
        is_shown && !is_merging
    })
    .await;

    assert!(early_answers > 1, "{early_answers}");
    assert_eq!(eu.call("DBSIZE"), (GROUPS * KEYS_PER_GROUP + 1).to_string());
    cluster.retry("eu-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backlog_above_the_limit_is_reported() {
    let mut cluster = catching_up("staged_bytes_max = 20000\n").await;
    until("eu warns", async || {
        let warnings = cluster.client("eu-1").status().await.unwrap().warnings;
        warnings
            .concat()
            .contains("`redis` show some later writes of us")
    })
    .await;

    cluster.kill(&["us-1"]);
    cluster.retry("eu-1", "topology lost us").await;
    assert_has(
        &cluster.succeed("eu-1", "topology lost us"),
        &["check their transactions: redis/0"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_and_exports_have_a_whole_state_while_a_backlog_is_staged() {
    let cluster = catching_up("").await;
    interrupt(&cluster).await;
    cluster.succeed("eu-1", "backup backups --consistency regional");
    let exported = cluster.succeed("eu-1", "export - -k redis");

    let text = topology_with("restored", &[("us", 1)], "", REDIS_KEYSPACE);
    let target = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;
    let restore = format!("restore {} --replace", cluster.path("backups").display());
    target.succeed("us-1", &restore);
    assert_eq!(check(&mut target.redis("us-1")), 0);
    assert_eq!(exported.matches("account:").count(), 1);

    // The next backup continues the first, so the position of that must not include what was staged.
    cluster.link("heal");
    let mut eu = cluster.redis("eu-1");
    until("all is shown", async || check(&mut eu) == TRANSACTIONS).await;
    cluster.succeed("eu-1", "backup backups --consistency regional");
    target.succeed("us-1", &restore);
    assert_eq!(check(&mut target.redis("us-1")), TRANSACTIONS);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_expires_while_it_is_staged_is_never_shown() {
    let cluster = launch("", REDIS_KEYSPACE).await;
    let mut us = cluster.redis("us-1");
    us.ok("SET offer old");
    send_backlog(
        &cluster,
        "SET offer new EX 4|HSET cart item 1|EXPIRE cart 4",
    )
    .await;
    interrupt(&cluster).await;

    let mut eu = cluster.redis("eu-1");
    until("the keys expire in us", async || {
        us.call("EXISTS offer cart") == "0"
    })
    .await;
    assert_eq!(eu.call("GET offer|TTL offer|EXISTS cart"), "old|-1|0");

    cluster.link("heal");
    until("all is shown", async || check(&mut eu) == TRANSACTIONS).await;
    assert_eq!(eu.call("EXISTS offer cart"), "0");
    until("the keys are not counted", async || {
        eu.call("DBSIZE") == (2 * TRANSACTIONS + 4).to_string()
    })
    .await;
    cluster.retry("eu-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_of_tables_stay_whole_through_a_backlog() {
    // All items fit into one page of a scan, which is read from one snapshot.
    const TRANSFERS: usize = 80;

    let cluster = launch("", TABLES_KEYSPACE).await;
    cluster.create_table("eu-1", "tables", "accounts").await;
    cut(&cluster).await;

    let mut rng = seeded_rng();
    for number in 1..=TRANSFERS {
        let note = String::from_iter((0..10_000).map(|_| rng.alphanumeric()));
        let bank = json!({"id": {"S": "bank"}, "n": {"N": format!("-{number}")}});
        let account =
            json!({"id": {"S": number.to_string()}, "n": {"N": "1"}, "note": {"S": note}});
        let puts =
            [bank, account].map(|item| json!({"Put": {"TableName": "accounts", "Item": item}}));
        cluster
            .call_tables(
                "us-1",
                "TransactWriteItems",
                &json!({"TransactItems": puts}),
            )
            .success();
    }
    cluster.link("heal");

    let scan = json!({"TableName": "accounts", "ProjectionExpression": "n"});
    let balance = |item: &Value| item["n"]["N"].as_str().unwrap().parse::<i64>().unwrap();
    let get = |id: &str| {
        let request =
            json!({"TableName": "accounts", "Key": {"id": {"S": id}}, "ConsistentRead": true});
        let found = cluster.call_tables("eu-1", "GetItem", &request).success();
        found.json().get("Item").map(balance)
    };

    until("all is shown", async || {
        if let Some(debt) = get("bank") {
            assert_eq!(get(&(-debt).to_string()), Some(1));
        }

        let page = cluster.call_tables("eu-1", "Scan", &scan).success().json();
        let items = page["Items"].as_array().unwrap();
        assert_eq!(items.iter().map(balance).sum::<i64>(), 0);
        items.len() == TRANSFERS + 1
    })
    .await;
}
