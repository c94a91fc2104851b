//! Clients that count in a keyspace while it grows, and the keys that it has before.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use crate::harness::{HttpClient, ProcessCluster, RedisClient, until};

/// Each client has this many counters.
const COUNTERS: usize = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    Redis,
    Tables,
    Strong,
}

/// What the clients share.
#[derive(Default)]
pub(super) struct Shared {
    pub(super) is_over: AtomicBool,
    pub(super) writes: AtomicU64,
    /// The highest acknowledged value of the counter that all clients of a strong keyspace have.
    total: AtomicU64,
}

/// What a client has seen.
#[derive(Default, Debug)]
pub(super) struct Seen {
    pub(super) counters: BTreeMap<String, u64>,
    pub(super) longest_wait: Duration,
    pub(super) errors: BTreeMap<String, usize>,
}

/// A client of one node.
pub(super) struct Client {
    kind: Kind,
    node: String,
    http: String,
    redis: String,
    pub(super) seen: Seen,
}

impl Kind {
    pub(super) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

impl Client {
    pub(super) fn new(cluster: &ProcessCluster, node: &str, kind: Kind) -> Self {
        Self {
            kind,
            node: node.to_owned(),
            http: cluster.endpoint(node),
            redis: cluster.redis_address(node),
            seen: Seen::default(),
        }
    }

    /// Repeats a request after the errors that allow it. Returns the reply, and whether an earlier attempt may have had an effect.
    async fn retry(&mut self, attempt: impl Fn(&Self) -> Result<String, String>) -> (String, bool) {
        let (start, mut reply, mut is_unsure) = (Instant::now(), None, false);
        until("a request succeeds", async || {
            let result = attempt(self).map_err(|why| {
                let code = why.split([' ', ':']).next().unwrap();
                assert!(
                    ["-LOADING", "-TRYAGAIN", "-UNKNOWN"].contains(&code)
                        || !code.starts_with(['-', '4']),
                    "{why}"
                );
                is_unsure |= !["-LOADING", "-TRYAGAIN"].contains(&code);
                *self
                    .seen
                    .errors
                    .entry(why.chars().take(140).collect())
                    .or_default() += 1;
            });
            reply = result.ok();
            reply.is_some()
        })
        .await;
        self.seen.longest_wait = self.seen.longest_wait.max(start.elapsed());
        (reply.unwrap(), is_unsure)
    }

    async fn command(&mut self, line: &str) -> (String, bool) {
        self.retry(|it| RedisClient::try_call(&it.redis, line).map_err(|why| why.to_string()))
            .await
    }

    async fn request(&mut self, head: &str, body: &str) -> Value {
        let attempt = |it: &Self| match HttpClient::connect(&it.http)
            .and_then(|mut it| it.try_send(head, body))
        {
            Ok(response) if response.status == 200 => Ok(response.body),
            Ok(response) => Err(format!("{} {}", response.status, response.body)),
            Err(why) => Err(why.to_string()),
        };
        self.retry(attempt).await.0.parse().unwrap()
    }

    async fn call(&mut self, operation: &str, id: u64, mut body: Value) -> Value {
        body["TableName"] = json!("orders");
        let head = format!(
            "POST /v1/dynamodb/tables\nx-amz-target: DynamoDB_20120810.{operation}\namz-sdk-invocation-id: {id}"
        );
        self.request(&head, &body.to_string()).await
    }

    pub(super) async fn create_table(&mut self) {
        let key = |name| json!([{"AttributeName": name, "KeyType": "HASH"}]);
        let table = json!({
            "BillingMode": "PAY_PER_REQUEST",
            "KeySchema": key("id"),
            "AttributeDefinitions": (["id", "shop"].map(|it| json!({"AttributeName": it, "AttributeType": "S"}))),
            "GlobalSecondaryIndexes": [{"IndexName": "by-shop", "KeySchema": key("shop"), "Projection": {"ProjectionType": "ALL"}}],
        });
        self.call("CreateTable", 0, table).await;
    }

    /// Writes keys with 100 bytes. Those of Redis expire in a day.
    pub(super) async fn fill(&mut self, numbers: Range<usize>) {
        let (keys, value) = (
            Vec::from_iter(numbers.map(|it| format!("k{it}"))),
            "v".repeat(100),
        );
        for chunk in keys.chunks(if self.kind == Kind::Tables { 25 } else { 250 }) {
            let keys = chunk.iter();
            until("a batch is written", async || match self.kind {
                Kind::Redis => {
                    let script = format!("for _, key in ipairs(KEYS) do redis.call('SET', key, '{value}', 'EX', 86400) end");
                    self.command(&format!("EVAL \"{script}\" {} {}", chunk.len(), chunk.join(" "))).await.0 == "nil"
                }
                Kind::Tables => {
                    let puts = keys.clone().map(|it| json!({"PutRequest": {"Item": {"id": {"S": it}, "shop": {"S": it.get(it.len() - 2..)}, "v": {"S": value}}}}));
                    self.call("BatchWriteItem", 0, json!({"RequestItems": {"orders": Vec::from_iter(puts)}})).await["UnprocessedItems"] == json!({})
                }
                Kind::Strong => {
                    let body = json!({"items": Vec::from_iter(keys.clone().map(|it| json!({"key": it, "value": value})))});
                    !self.request("POST /v1/batch/strong/put", &body.to_string()).await.to_string().contains("error")
                }
            })
            .await;
        }
    }

    /// Counts the keys of [`Self::fill`]: those that expire, those in the index, or those with a value.
    pub(super) async fn filled(&mut self) -> usize {
        if self.kind == Kind::Redis {
            let info = self.command("INFO keyspace").await.0;
            return info
                .split(',')
                .find_map(|it| it.strip_prefix("expires=")?.parse().ok())
                .unwrap_or(0);
        }
        let (mut count, mut next) = (0, Value::Null);
        loop {
            if self.kind == Kind::Tables {
                let mut page = self.call("Scan", 0, json!({"IndexName": "by-shop", "Select": "COUNT", "ExclusiveStartKey": next})).await;
                count += usize::try_from(page["Count"].as_u64().unwrap()).unwrap();
                next = page["LastEvaluatedKey"].take();
            } else {
                let cursor = next
                    .as_str()
                    .map(|it| format!("&cursor={it}"))
                    .unwrap_or_default();
                let mut page = self
                    .request(&format!("GET /v1/kv/strong?limit=1000{cursor}"), "")
                    .await;
                count += page["items"].as_array().unwrap().len();
                next = page["next"].take();
            }
            if next.is_null() {
                return count;
            }
        }
    }

    /// Adds 1 to a counter. Returns the sum, and whether it may have added more. Except in Redis, requests with the same `id` count once.
    pub(super) async fn add(&mut self, key: &str, id: u64) -> (u64, bool) {
        let sum = match self.kind {
            Kind::Redis => {
                let (sum, is_unsure) = self.command(&format!("INCR {key}")).await;
                return (sum.parse().unwrap(), is_unsure);
            }
            Kind::Tables => {
                let update = json!({"Key": {"id": {"S": key}}, "UpdateExpression": "ADD n :n", "ExpressionAttributeValues": {":n": {"N": "1"}}, "ReturnValues": "ALL_NEW"});
                self.call("UpdateItem", id, update).await["Attributes"]["n"]["N"].take()
            }
            Kind::Strong => {
                let head = format!(
                    "POST /v1/counter/strong/{key}\nidempotency-key: {}-{key}-{id}",
                    self.node
                );
                self.request(&head, r#"{"add": 1}"#).await["value"].take()
            }
        };
        (number(&sum), false)
    }

    pub(super) async fn read(&mut self, key: &str) -> u64 {
        number(&match self.kind {
            Kind::Redis => self.command(&format!("GET {key}")).await.0.into(),
            Kind::Tables => self
                .call(
                    "GetItem",
                    0,
                    json!({"Key": {"id": {"S": key}}, "ConsistentRead": true}),
                )
                .await["Item"]["n"]["N"]
                .take(),
            Kind::Strong => self
                .request(&format!("GET /v1/counter/strong/{key}"), "")
                .await["value"]
                .take(),
        })
    }

    /// Adds to its counters in turn, and checks each sum, until the run is over.
    pub(super) async fn count(mut self, shared: &Shared) -> Self {
        let mut pace = tokio::time::interval(Duration::from_millis(10));
        for turn in (0..).take_while(|_| !shared.is_over.load(SeqCst)) {
            pace.tick().await;
            let key = format!("{}-{}", self.node, turn % COUNTERS);
            let before = self.seen.counters.get(&key).copied().unwrap_or(0);
            let (sum, is_unsure) = self.add(&key, before).await;
            assert!(
                sum == before + 1 || is_unsure && sum > before,
                "{key} went from {before} to {sum}"
            );
            assert_eq!(self.read(&key).await, sum, "{key}");
            self.seen.counters.insert(key, sum);
            if self.kind == Kind::Strong {
                shared
                    .total
                    .fetch_max(self.add("total", turn as u64).await.0, SeqCst);
                assert!(
                    shared.total.load(SeqCst) <= self.read("total").await,
                    "a stale read"
                );
            }
            shared.writes.fetch_add(1, SeqCst);
        }
        self
    }
}

fn number(value: &Value) -> u64 {
    value
        .as_u64()
        .or_else(|| value.as_str()?.parse().ok())
        .unwrap_or(0)
}
