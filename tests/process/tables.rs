//! Tables on real nodes, while leaders are killed and regions are cut off.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use serde_json::{Value, json};

use crate::harness::{HttpClient, ProcessCluster, assert_has, expect_exit, topology, until};

/// `wide` loses a partition with any node.
const KEYSPACES: &str = r#"
[[keyspace]]
name = "tables"
merge = "tables"

[[keyspace]]
name = "wide"
merge = "tables"
partitions = 4
replication = 1
"#;

fn declaration() -> Value {
    json!({
        "BillingMode": "PAY_PER_REQUEST",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
    })
}

/// A client of the table `orders`, which has the key `id`.
#[derive(Clone)]
struct Orders {
    address: String,
    keyspace: &'static str,
}

impl Orders {
    fn at(cluster: &ProcessCluster, node: &str, keyspace: &'static str) -> Self {
        Self {
            address: cluster.endpoint(node),
            keyspace,
        }
    }

    fn attempt(&self, attempt: (u64, u32), operation: &str, body: Value) -> (u16, Value) {
        self.try_attempt(attempt, operation, body).unwrap()
    }

    /// `None` if the node is down, or dies.
    fn try_attempt(
        &self,
        (id, number): (u64, u32),
        operation: &str,
        mut body: Value,
    ) -> Option<(u16, Value)> {
        body["TableName"] = json!("orders");
        let head = format!(
            "POST /v1/dynamodb/{}\nx-amz-target: DynamoDB_20120810.{operation}\namz-sdk-invocation-id: {id}\namz-sdk-request: attempt={number}",
            self.keyspace
        );
        let mut client = HttpClient::connect(&self.address).ok()?;
        let response = client.try_send(&head, &body.to_string()).ok()?;
        Some((response.status, response.body.parse().ok()?))
    }

    /// Retries as an SDK does, after this many earlier attempts.
    async fn retry(&self, (id, mut attempts): (u64, u32), operation: &str, body: Value) -> Value {
        let mut last = (0, Value::Null);
        until(operation, async || {
            attempts += 1;
            last = self.attempt((id, attempts), operation, body.clone());
            last.0 < 500
        })
        .await;
        last.1
    }

    /// Makes a call that must succeed.
    async fn call(&self, operation: &str, body: Value) -> Value {
        let reply = self.retry((fastrand::u64(..), 0), operation, body).await;
        assert!(reply["__type"].is_null(), "{operation}: {reply}");
        reply
    }

    async fn create(&self) {
        self.call("CreateTable", declaration()).await;
    }

    async fn create_index(&self) {
        let index = json!({"IndexName": "by-shop", "KeySchema": [{"AttributeName": "shop", "KeyType": "HASH"}], "Projection": {"ProjectionType": "ALL"}});
        let change = json!({
            "AttributeDefinitions": [{"AttributeName": "shop", "AttributeType": "S"}],
            "GlobalSecondaryIndexUpdates": [{"Create": index}],
        });
        self.call("UpdateTable", change).await;
    }

    /// Writes an item for each character.
    async fn put(&self, ids: &str, mut item: Value) {
        for id in ids.chars() {
            item["id"] = json!({"S": id});
            self.call("PutItem", json!({"Item": item})).await;
        }
    }

    fn query(&self) -> (u16, Value) {
        let query = json!({"IndexName": "by-shop", "KeyConditionExpression": "shop = :s", "ExpressionAttributeValues": {":s": {"S": "x"}}});
        self.attempt((0, 1), "Query", query)
    }

    /// Waits until the index has exactly these items for the shop `x`.
    async fn finds(&self, ids: &str) {
        until(&format!("the index has {ids}"), async || {
            let (_, page) = self.query();
            let items = page["Items"].as_array().into_iter().flatten();
            let mut found = Vec::from_iter(items.filter_map(|item| item["id"]["S"].as_str()));
            found.sort_unstable();
            found.concat() == ids
        })
        .await;
    }

    /// Adds 1 to a counter, and returns the sum.
    async fn add(&self, counter: &str, attempts: (u64, u32)) -> u64 {
        let update = json!({"Key": {"id": {"S": counter}}, "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": "1"}}, "ReturnValues": "ALL_NEW"});
        let reply = self.retry(attempts, "UpdateItem", update).await;
        reply["Attributes"]["n"]["N"]
            .as_str()
            .unwrap()
            .parse()
            .unwrap()
    }
}

/// Kills the leader of `tables` while a client of another node counts. Returns both nodes.
async fn count_while_the_leader_dies(
    cluster: &mut ProcessCluster,
    counter: &'static str,
) -> [String; 2] {
    let mut leader = None;
    until("there is a leader", async || {
        leader = cluster.get("us-1", "leaders/tables")["leaders"][0]
            .as_str()
            .map(str::to_owned);
        leader.is_some()
    })
    .await;
    let (leader, others): (Vec<_>, Vec<_>) = cluster
        .nodes()
        .into_iter()
        .partition(|node| Some(cluster.endpoint(node)) == leader);
    let (sum, is_killed) = (
        Arc::new(AtomicU64::new(0)),
        Arc::new(AtomicBool::new(false)),
    );
    let (orders, shared) = (
        Orders::at(cluster, &others[0], "tables"),
        (Arc::clone(&sum), Arc::clone(&is_killed)),
    );
    let runtime = tokio::runtime::Handle::current();
    let client = std::thread::spawn(move || {
        let (sum, is_killed) = shared;
        while !is_killed.load(Relaxed) {
            let next = sum.fetch_add(1, Relaxed) + 1;
            assert_eq!(runtime.block_on(orders.add(counter, (next, 0))), next);
        }
    });
    until("the client counts", async || sum.load(Relaxed) > 10).await;
    cluster.kill(&leader);
    is_killed.store(true, Relaxed);
    client.join().unwrap();
    let orders = Orders::at(cluster, &others[1], "tables");
    assert_eq!(orders.add(counter, (5, 1)).await, 5, "a late retry");
    assert_eq!(orders.add(counter, (0, 0)).await, sum.load(Relaxed) + 1);
    [leader[0].clone(), others[0].clone()]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_counts_once_and_gives_no_short_pages_while_nodes_die() {
    let text = topology("tables", &[("us", 3)]) + KEYSPACES;
    let mut cluster = ProcessCluster::launch(&text).await;
    let wide = Orders::at(&cluster, "us-1", "wide");
    wide.create().await;
    wide.create_index().await;
    wide.put("abcdefgh", json!({"shop": {"S": "x"}})).await;
    let now_ms = cluster.get("us-1", "cluster")["at_ms"].as_u64().unwrap();
    wide.put(
        "z",
        json!({"shop": {"S": "x"}, "ends": {"N": (now_ms / 1000 - 600).to_string()}}),
    )
    .await;
    wide.finds("abcdefghz").await;
    wide.call(
        "UpdateTimeToLive",
        json!({"TimeToLiveSpecification": {"Enabled": true, "AttributeName": "ends"}}),
    )
    .await;
    Orders::at(&cluster, "us-2", "tables").create().await;

    let [dead, _] = count_while_the_leader_dies(&mut cluster, "first").await;
    cluster.rejoin(&[dead]).await;
    let [dead, alive] = count_while_the_leader_dies(&mut cluster, "second").await;
    let (status, page) = Orders::at(&cluster, &alive, "wide").query();
    assert_eq!(status, 503, "{page}");

    // With one partition, a keyspace for Redis clients would have the same id.
    cluster.write(
        "redis.toml",
        text.replacen("merge = \"tables\"", "merge = \"redis\"\npartitions = 1", 1),
    );
    assert_has(
        &expect_exit(2, &mut cluster.serve_with(&dead, "redis.toml", "certs")),
        &["`tables` has data", "`merge`"],
    );
    cluster.rejoin(&[dead]).await;
    wide.finds("abcdefgh").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn regions_share_a_lock_and_an_index_from_the_time_of_a_cut_also_after_a_restart() {
    let mut cluster =
        ProcessCluster::launch_dev(&topology("tables", &[("us", 1), ("eu", 1), ("ap", 1)])).await;
    assert_has(
        &cluster.succeed("us-1", "keyspace create shop --tables --partitions 2"),
        &["/v1/dynamodb/shop"],
    );
    cluster.succeed("us-1", "keyspace create locks --tables --strong");
    for command in ["get a", "put a b", "ls", "bench"] {
        assert_has(
            &cluster.expect(2, "us-1", &format!("{command} --keyspace shop")),
            &["DynamoDB"],
        );
    }

    let [us, eu] = ["us-1", "eu-1"].map(|node| Orders::at(&cluster, node, "locks"));
    eu.create().await;
    let lock =
        json!({"Item": {"id": {"S": "lock"}}, "ConditionExpression": "attribute_not_exists(id)"});
    eu.call("PutItem", lock.clone()).await;
    assert_has(
        &us.retry((1, 0), "PutItem", lock).await.to_string(),
        &["ConditionalCheckFailed"],
    );

    let [us, eu] = ["us-1", "eu-1"].map(|node| Orders::at(&cluster, node, "shop"));
    eu.create().await;
    cluster.succeed("us-1", "link cut eu");
    us.put("abc", json!({"shop": {"S": "x"}})).await;
    us.create_index().await;
    eu.put("def", json!({"shop": {"S": "x"}})).await;
    // This region does not know yet that the attribute must be a string.
    eu.put("c", json!({"shop": {"N": "1"}})).await;
    us.finds("abc").await;
    cluster.succeed("us-1", "link heal");
    eu.finds("abdef").await;

    cluster.kill(&["dev"]);
    cluster.start_dev();
    cluster.ready_all(&cluster.nodes()).await;
    for node in cluster.nodes() {
        let orders = Orders::at(&cluster, &node, "shop");
        orders.finds("abdef").await;
        assert_eq!(orders.call("Scan", json!({})).await["Count"], 6);
    }
    cluster.retry("us-1", "verify").await;
    until("the items are counted", async || {
        cluster.get("eu-1", "cluster/keyspaces")["keyspaces"][1]["keys"] == 6
    })
    .await;
}

impl Orders {
    /// Waits until the index `by-place` has exactly these items in this order, for the shop `x` in Oslo and the year 2026.
    async fn finds_by_place(&self, ids: &str) {
        let query = json!({
            "IndexName": "by-place",
            "KeyConditionExpression": "shop = :s AND city = :c AND placed = :y AND price > :p",
            "ExpressionAttributeValues": {":s": {"S": "x"}, ":c": {"S": "Oslo"}, ":y": {"N": "2026"}, ":p": {"N": "0"}},
        });
        until(&format!("the index has {ids}"), async || {
            let (_, page) = self.attempt((0, 1), "Query", query.clone());
            let items = page["Items"].as_array().into_iter().flatten();
            String::from_iter(items.filter_map(|item| item["id"]["S"].as_str())) == ids
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_multi_attribute_index_follows_a_cut_a_growth_a_restart_an_erasure_and_a_restore() {
    let mut cluster =
        ProcessCluster::launch_dev(&topology("tables", &[("us", 1), ("eu", 1)])).await;
    cluster.succeed("us-1", "keyspace create shop --tables");
    let [us, eu] = ["us-1", "eu-1"].map(|node| Orders::at(&cluster, node, "shop"));
    let order = |city: &str, year: &str, price: &str| json!({"shop": {"S": "x"}, "city": {"S": city}, "placed": {"N": year}, "price": {"N": price}});

    eu.create().await;
    cluster.succeed("us-1", "link cut eu");
    us.put("a", order("Oslo", "2026", "100")).await;
    us.put("b", order("Oslo", "2025", "50")).await;
    us.put("c", order("Bergen", "2026", "50")).await;
    us.put("d", order("Oslo", "2026", "9")).await;

    let attributes = [
        ("shop", "S", "HASH"),
        ("city", "S", "HASH"),
        ("placed", "N", "RANGE"),
        ("price", "N", "RANGE"),
    ];
    let key = attributes.map(|(name, _, role)| json!({"AttributeName": name, "KeyType": role}));
    let index =
        json!({"IndexName": "by-place", "KeySchema": key, "Projection": {"ProjectionType": "ALL"}});
    let types =
        attributes.map(|(name, kind, _)| json!({"AttributeName": name, "AttributeType": kind}));
    let change =
        json!({"AttributeDefinitions": types, "GlobalSecondaryIndexUpdates": [{"Create": index}]});
    us.call("UpdateTable", change).await;
    us.finds_by_place("da").await;

    // This region does not know yet that `shop` and `city` share a limit, which the second item exceeds by one byte.
    eu.put("e", order("Oslo", "2026", "20")).await;
    eu.put("f", order(&"o".repeat(2_048), "2026", "20")).await;
    cluster.succeed("us-1", "link heal");
    us.finds_by_place("dea").await;
    eu.finds_by_place("dea").await;

    cluster.succeed("us-1", "keyspace grow shop --partitions 4 --yes");
    cluster.kill(&["dev"]);
    cluster.start_dev();
    cluster.ready_all(&cluster.nodes()).await;
    for orders in [&us, &eu] {
        orders.finds_by_place("dea").await;
        let all = orders.call("Scan", json!({"IndexName": "by-place"})).await;
        assert_eq!(all["Count"], 5);
    }

    cluster.succeed("us-1", "erase -k shop --table orders e");
    eu.finds_by_place("da").await;

    cluster.succeed("eu-1", "backup backups");
    us.call("DeleteTable", json!({})).await;
    cluster.succeed("eu-1", "restore backups -k shop");
    for orders in [&us, &eu] {
        orders.finds_by_place("da").await;
        let table = orders.call("DescribeTable", json!({})).await["Table"].take();
        assert_eq!(table["GlobalSecondaryIndexes"][0]["KeySchema"], json!(key));
    }
    cluster.retry("us-1", "verify").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_without_its_disks_changes_no_table_before_it_has_heard_from_the_others() {
    let text = topology("tables", &[("us", 1), ("eu", 1)]) + KEYSPACES;
    let mut cluster = ProcessCluster::launch(&text).await;
    let [us, eu] = ["us-1", "eu-1"].map(|node| Orders::at(&cluster, node, "tables"));
    us.create().await;
    us.call("DeleteTable", json!({})).await;
    cluster.kill(&["us-1", "eu-1"]);
    cluster.wipe("us-1");
    cluster.begin_alone(&["us-1"]).await;
    // The table would get the generation of the dropped one.
    until("the creation is refused", async || {
        let (status, reply) = us.attempt((1, 1), "CreateTable", declaration());
        assert_eq!(status, 503, "{reply}");
        reply.to_string().contains("must first reach all regions")
    })
    .await;
    cluster.rejoin(&["eu-1"]).await;
    us.create().await;
    us.create_index().await;
    us.put("ab", json!({"shop": {"S": "x"}})).await;
    eu.finds("ab").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_may_have_missed_a_growth_creates_no_table_in_several_partitions() {
    let text = topology("tables", &[("us", 1), ("eu", 1)]) + KEYSPACES + "regions = [\"eu\"]\n";
    let mut cluster = ProcessCluster::launch(&text).await;
    let eu = Orders::at(&cluster, "eu-1", "wide");
    cluster.kill(&["us-1", "eu-1"]);
    cluster.wipe("eu-1");
    cluster.begin_alone(&["eu-1"]).await;
    until("the creation is refused", async || {
        let (status, reply) = eu.attempt((1, 1), "CreateTable", declaration());
        assert_eq!(status, 503, "{reply}");
        reply.to_string().contains("must reach all regions once")
    })
    .await;
    cluster.rejoin(&["us-1"]).await;
    eu.create().await;
}

const ACCOUNTS: usize = 12;

impl Orders {
    /// Moves 1 between two accounts. `None` if the outcome is not known yet.
    fn transfer(&self, attempt: (u64, u32), [from, to]: [usize; 2]) -> Option<bool> {
        let updates = [(from, "-1"), (to, "1")].map(|(account, amount)| {
            let key = json!({"id": {"S": account.to_string()}});
            json!({"Update": {"TableName": "orders", "Key": key, "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": amount}}}})
        });
        let (status, reply) = self.try_attempt(
            attempt,
            "TransactWriteItems",
            json!({"TransactItems": updates}),
        )?;
        (status == 200 || reply["CancellationReasons"].is_array()).then_some(status == 200)
    }

    /// Reads all accounts in a transaction, and checks their sum.
    fn balances(&self) -> Option<Vec<i64>> {
        let gets = (0..ACCOUNTS).map(
            |it| json!({"Get": {"TableName": "orders", "Key": {"id": {"S": it.to_string()}}}}),
        );
        let (_, reply) = self.try_attempt(
            (0, 1),
            "TransactGetItems",
            json!({"TransactItems": Vec::from_iter(gets)}),
        )?;
        let balance = |it: &Value| {
            it["Item"]["n"]["N"]
                .as_str()
                .map_or(0, |it| it.parse().unwrap())
        };
        let balances = Vec::from_iter(reply["Responses"].as_array()?.iter().map(balance));
        assert_eq!(balances.iter().sum::<i64>(), 0, "{balances:?}");
        Some(balances)
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transfers_over_16_partitions_count_once_while_leaders_and_coordinators_die() {
    let text = topology("tables", &[("us", 3)])
        + "[[keyspace]]\nname = \"bank\"\nmerge = \"tables\"\npartitions = 16\n";
    let mut cluster = ProcessCluster::launch(&text).await;
    let nodes = ["us-1", "us-2", "us-3"].map(|node| Orders::at(&cluster, node, "bank"));
    nodes[0].create().await;
    let seed = fastrand::u64(..u64::MAX / 2);
    println!("seed {seed}");
    let (done, is_over) = (
        Arc::new(Mutex::new(Vec::new())),
        Arc::new(AtomicBool::new(false)),
    );
    let clients = [0, 1, 2].map(|number| {
        let (nodes, done, is_over) = (nodes.clone(), Arc::clone(&done), Arc::clone(&is_over));
        let (runtime, mut rng) = (
            tokio::runtime::Handle::current(),
            fastrand::Rng::with_seed(seed + number),
        );
        std::thread::spawn(move || {
            while !is_over.load(Relaxed) {
                let (id, from, mut attempts) = (rng.u64(..), rng.usize(..ACCOUNTS), 0);
                let accounts = [from, (from + rng.usize(1..ACCOUNTS)) % ACCOUNTS];
                runtime.block_on(until("a transfer has an outcome", async || {
                    attempts += 1;
                    let outcome = nodes[rng.usize(..3)].transfer((id, attempts), accounts);
                    done.lock()
                        .unwrap()
                        .extend((outcome == Some(true)).then_some(accounts));
                    outcome.is_some()
                }));
                nodes[rng.usize(..3)].balances();
            }
        })
    });
    let more_transfers = async || {
        let before = done.lock().unwrap().len();
        until("transfers succeed", async || {
            done.lock().unwrap().len() > before + 8
        })
        .await;
    };
    for node in ["us-1", "us-2"] {
        more_transfers().await;
        cluster.kill(&[node]);
        more_transfers().await;
        cluster.rejoin(&[node]).await;
    }
    is_over.store(true, Relaxed);
    for client in clients {
        client.join().unwrap();
    }
    let mut expected = vec![0; ACCOUNTS];
    for [from, to] in done.lock().unwrap().iter() {
        expected[*from] -= 1;
        expected[*to] += 1;
    }
    until("no intent stays", async || {
        nodes[0]
            .balances()
            .inspect(|found| assert_eq!(*found, expected))
            .is_some()
    })
    .await;
}
