//! An in-memory cluster that speaks the HTTP API, for tests of commands that need faults, delays or unusual responses.
//! All regions share one store; a region sees the writes of others after a delay.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::State as Shared;
use axum::http::{HeaderMap, Method, Request, Response, StatusCode};
use bytes::Bytes;
use http_body_util::BodyExt as _;
use percent_encoding::percent_decode_str;
use serde_json::{Value, json};
use sterna_core::{CLUSTER_VERSION, FeedPosition, KeyspaceId, Token};
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, Changes, Content, Deletion};
use sterna_wire::erasure::Erasure;
use sterna_wire::feed::{BulkDeletion, KeyspacePosition, decode_position, encode_position};
use tokio::net::TcpListener;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;

/// Partitions of the keyspace `default`.
const PARTITIONS: u32 = 2;

struct Version {
    /// `None` is a delete.
    value: Option<Bytes>,
    micros: u64,
    region: String,
    at: Instant,
}

#[derive(Default)]
pub struct State {
    /// All versions of each key, by keyspace and hash.
    keys: BTreeMap<(String, Token, Vec<u8>), Vec<Version>>,
    clock: u64,
    /// All changes in their order, with their keyspaces. A position is a number of changes.
    changes: Vec<(String, ChangeRecord)>,
    /// Positions that the change log no longer has.
    pub lost_positions: Range<usize>,
    /// Whether positions have the format of real nodes. Then those of pages that are not current contain a key, as within a scan.
    pub has_real_positions: bool,
    /// What each page of a feed reports.
    pub bulk_deletions: Vec<BulkDeletion>,
    pub erasures: Vec<Erasure>,
    /// The error code with which the route for erasures fails.
    pub erasures_fault: Option<&'static str>,
    /// Keyspaces besides `default`, with their merge policies.
    pub keyspaces: Vec<(&'static str, &'static str)>,
    /// The keyspaces that are confined, each with its only region.
    pub confined: BTreeMap<&'static str, &'static str>,
    /// Whether the last node answers at all addresses.
    pub is_failed_over: bool,
    /// The replication delay between regions.
    pub delay: Duration,
    /// Error codes with which the next writes, batch items and waits fail.
    pub faults: VecDeque<&'static str>,
    /// A node that has another digest for partition 0 than the others.
    pub damaged: Option<String>,
    /// The longest page, whatever limit a request has. With 0, pages lead back to themselves.
    pub page_items_max: Option<usize>,
    pub conflicts: Vec<Value>,
    /// What listings of counters, sets and maps return.
    pub collections: Vec<Value>,
    /// The paths and queries of all listings.
    pub listings: Vec<String>,
    /// The cluster version, and the highest that the nodes support. `None` stands for those of this release.
    pub cluster_versions: Option<(u16, u16)>,
    pub cluster_id: Option<&'static str>,
    pub epoch: u64,
    /// The headers of all requests.
    pub headers: Vec<HeaderMap>,
    nodes: Vec<Node>,
}

#[derive(Clone)]
struct Node {
    name: String,
    region: String,
    address: String,
}

pub struct Fake {
    state: Arc<Mutex<State>>,
    servers: Vec<(String, AbortHandle)>,
    _tasks: JoinSet<()>,
}

impl Fake {
    /// Starts a cluster, given the names of its regions and how many nodes each has.
    pub async fn start(regions: &[(&str, usize)]) -> Self {
        let state = Arc::new(Mutex::new(State::default()));
        let mut tasks = JoinSet::new();
        let mut servers = Vec::new();
        for (region, count) in regions {
            for number in 1..=*count {
                let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
                let node = Node {
                    name: format!("{region}-{number}"),
                    region: (*region).to_owned(),
                    address: listener.local_addr().unwrap().to_string(),
                };
                lock(&state).nodes.push(node.clone());
                let name = node.name.clone();
                let router = Router::new().fallback(serve);
                let router = router.with_state((Arc::clone(&state), node));
                let server = tasks.spawn(async move {
                    axum::serve(listener, router).await.unwrap();
                });
                servers.push((name, server));
            }
        }
        Self {
            state,
            servers,
            _tasks: tasks,
        }
    }

    pub fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }

    /// The host and port of the first node.
    pub fn address(&self) -> String {
        self.state().nodes[0].address.clone()
    }

    /// The option that sends a command to the first node.
    pub fn endpoint_option(&self) -> String {
        format!("--endpoint=http://{}", self.address())
    }

    /// Makes a node refuse new connections.
    pub fn stop(&self, node: &str) {
        for (name, server) in &self.servers {
            if name == node {
                server.abort();
            }
        }
    }

    /// Writes or deletes a key without a request.
    pub fn put(&self, region: &str, keyspace: &str, key: &[u8], value: Option<&[u8]>) {
        let value = value.map(Bytes::copy_from_slice);
        self.state().write(region, keyspace, key, value);
    }

    /// Loses the last write of the first key, and all writes of the last key.
    pub fn lose_writes(&self) {
        let mut state = self.state();
        let mut keys = state.keys.values_mut();
        keys.next().unwrap().pop();
        keys.next_back().unwrap().clear();
    }

    /// The values of a header in all requests, without repetitions.
    pub fn headers(&self, name: &str) -> Vec<String> {
        let state = self.state();
        let values = state.headers.iter().filter_map(|headers| headers.get(name));
        let mut values: Vec<String> = values.map(|v| v.to_str().unwrap().to_owned()).collect();
        values.dedup();
        values
    }

    /// Applies change records, one JSON object in each line.
    pub fn change(&self, keyspace: &str, lines: &str) {
        let lines = lines.lines().map(serde_json::from_str);
        let lines = lines.map(|line| (keyspace.to_owned(), line.unwrap()));
        self.state().changes.extend(lines);
    }

    /// The state of a keyspace: the last change record of each element of each key.
    pub fn lines(&self, keyspace: &str) -> Vec<ChangeRecord> {
        let mut found: Vec<ChangeRecord> = Vec::new();
        for (_, line) in self.state().changes.iter().filter(|(k, _)| k == keyspace) {
            let replaced = match &line.change {
                Change::Put { content, .. } => content.deletion(),
                Change::Delete(deletion) => deletion.clone(),
                Change::Expire(_) | Change::Table(..) => continue,
            };
            found.retain(|old| {
                let is_replaced = match (&replaced, old.content().unwrap().deletion()) {
                    (Deletion::Key, _)
                    | (Deletion::Set, Deletion::Member(_))
                    | (Deletion::Map, Deletion::Field(_) | Deletion::FieldCounter(_)) => true,
                    (replaced, element) => *replaced == element,
                };
                old.key != line.key || !is_replaced
            });
            found.extend(line.content().map(|_| line.clone()));
        }
        found.sort_by_key(|line| format!("{line:?}"));
        found
    }

    /// The last values of all keys of a keyspace.
    pub fn values(&self, keyspace: &str) -> BTreeMap<Vec<u8>, Bytes> {
        let state = self.state();
        let keys = state.keys.iter().filter(|((k, _, _), _)| k == keyspace);
        keys.filter_map(|((_, _, key), versions)| {
            let value = versions.last()?.value.clone()?;
            Some((key.clone(), value))
        })
        .collect()
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

impl State {
    /// Returns the timestamp of the new version.
    fn write(&mut self, region: &str, keyspace: &str, key: &[u8], value: Option<Bytes>) -> u64 {
        self.clock += 1;
        let line = ChangeRecord {
            key: Bytes::copy_from_slice(key),
            database: 0,
            change: value
                .clone()
                .map_or(Change::Delete(Deletion::Value), |value| Change::Put {
                    content: Content::Value(value),
                    expires: None,
                    version: None,
                }),
        };
        self.changes.push((keyspace.to_owned(), line));
        let name = (keyspace.to_owned(), Token::of(key), key.to_vec());
        self.keys.entry(name).or_default().push(Version {
            value,
            micros: self.clock,
            region: region.to_owned(),
            at: Instant::now(),
        });
        self.clock
    }

    /// The last version that a region has received, unless that is a delete.
    fn read(&self, region: &str, keyspace: &str, key: &[u8]) -> Option<(&Version, Bytes)> {
        let name = (keyspace.to_owned(), Token::of(key), key.to_vec());
        self.latest(self.keys.get(&name)?, region)
    }

    fn latest<'a>(&self, versions: &'a [Version], region: &str) -> Option<(&'a Version, Bytes)> {
        let now = Instant::now();
        let mut versions = versions.iter().rev();
        let version = versions.find(|v| v.region == region || v.at + self.delay <= now)?;
        Some((version, version.value.clone()?))
    }

    fn status(&self, node: &Node) -> Value {
        let nodes = self.nodes.iter().map(|node| {
            json!({"node": node.name, "region": node.region, "zone": "a", "http": node.address})
        });
        let peers = self.nodes.iter().filter(|peer| peer.name != node.name);
        let (cluster_version, known) = self.versions();
        let peers = peers.map(|peer| json!({"node": peer.name, "up": true, "level": known}));
        let keyspaces = [("default", "lww")].iter().chain(&self.keyspaces);
        let keyspaces = keyspaces.map(|(name, merge)| {
            let only = self.confined.get(name);
            let regions = only.map_or(json!(self.regions()), |region| json!([region]));
            json!({"name": name, "merge": merge, "regions": regions, "replication": 3, "consistency": "regional",
                "partition_count": PARTITIONS, "confined": only.is_some()})
        });
        let options = self.confined.iter();
        let options =
            options.map(|(name, region)| (name, json!({"regions": [region], "confined": true})));
        json!({"cluster": "fake", "region": node.region, "node": node.name, "ready": true, "not_ready": [],
            "partitions": PARTITIONS, "available": PARTITIONS, "leading": 1, "level": cluster_version, "level_known": known,
            "peers": peers.collect::<Vec<_>>(), "nodes": nodes.collect::<Vec<_>>(),
            "keyspaces": keyspaces.collect::<Vec<_>>(), "cluster_id": self.cluster_id, "epoch": self.epoch,
            "keyspace_options": BTreeMap::from_iter(options), "unavailable_strong": 0, "is_disk_low": false, "is_export_only": false,
            "first_ids": {}, "founders": [], "silent_ms": {}, "split": [],
            "limits": {"key_bytes_max": 8192, "value_bytes_max": 1 << 20}, "counters": {}})
    }

    fn versions(&self) -> (u16, u16) {
        self.cluster_versions
            .unwrap_or((CLUSTER_VERSION, CLUSTER_VERSION))
    }

    fn regions(&self) -> Vec<&String> {
        let mut regions: Vec<&String> = self.nodes.iter().map(|node| &node.region).collect();
        regions.dedup();
        regions
    }

    fn replication(&self, node: &Node) -> Value {
        let others = self
            .regions()
            .into_iter()
            .filter(|region| **region != node.region);
        let pairs = others.flat_map(|other| {
            [
                json!({"from": other, "to": node.region, "lag_ms": 12, "backlog": 0, "divergence": 1}),
                json!({"from": node.region, "to": other, "lag_ms": null, "backlog": 7, "divergence": 0}),
            ]
        });
        json!({"region": node.region, "pairs": pairs.collect::<Vec<_>>()})
    }

    fn digests(&self, node: &Node) -> Value {
        let digest = |partition| {
            let is_damaged = partition == 0 && self.damaged.as_ref() == Some(&node.name);
            let root = if is_damaged { "damaged" } else { "good" };
            json!({"keyspace": "default", "partition": partition, "root": root})
        };
        let digests: Vec<Value> = (0..PARTITIONS).map(digest).collect();
        json!({"node": node.name, "partitions": digests})
    }

    fn list(&self, node: &Node, keyspace: &str, query: &BTreeMap<&str, &str>) -> Vec<Value> {
        let has_values = query.get("values") == Some(&"true");
        let keys = self.keys.iter().filter(|((k, _, _), _)| k == keyspace);
        keys.filter_map(|((_, _, key), versions)| {
            let (version, value) = self.latest(versions, &node.region)?;
            let mut item = json!({"key": Blob(Bytes::copy_from_slice(key)),
                    "timestamp": format!("{}.0", version.micros), "region": version.region});
            if has_values {
                item["value"] = json!(Blob(value));
            }
            Some(item)
        })
        .collect()
    }

    fn page(&self, name: &str, all: &[Value], query: &BTreeMap<&str, &str>) -> Value {
        let limit = query.get("limit").map_or(100, |text| text.parse().unwrap());
        let limit = self.page_items_max.map_or(limit, |max| max.min(limit));
        let after: usize = query.get("cursor").map_or(0, |text| text.parse().unwrap());
        let items: Vec<&Value> = all.iter().skip(after).take(limit).collect();
        let next = (after + limit < all.len()).then(|| (after + limit).to_string());
        json!({name: items, "next": next})
    }

    /// A page of the changes of a keyspace.
    fn feed(&self, keyspace: &str, query: &BTreeMap<&str, &str>) -> Response<Body> {
        let after = match query["after"] {
            "start" => 0,
            "now" => self.changes.len(),
            position => match decode_position(position.as_bytes()) {
                Some((_, position)) => position.next_partition.into(),
                None => position.parse().unwrap(),
            },
        };
        if query["after"] != "start" && self.lost_positions.contains(&after) {
            return error("position_lost");
        }
        let limit = query.get("limit").map(|text| text.parse().unwrap());
        let limit = self.page_items_max.or(limit).unwrap_or(usize::MAX);
        let page = self.changes.iter().skip(after).take(limit);
        let next = after + page.len();
        let prefix = query.get("prefix").unwrap_or(&"").as_bytes();
        let items = page.filter(|(k, line)| k == keyspace && line.key.starts_with(prefix));
        let page = Changes {
            items: items.map(|(_, line)| line.clone()).collect(),
            next: self.position(next),
            is_current: next == self.changes.len(),
            is_behind: false,
            bulk_deletions: self.bulk_deletions.clone(),
        };
        respond(200, serde_json::to_vec(&page).unwrap())
    }

    /// A page with one erasure.
    fn erasures(&self, query: &BTreeMap<&str, &str>) -> Response<Body> {
        if let Some(code) = self.erasures_fault {
            return error(code);
        }

        let all = &self.erasures;
        let after = query.get("after").copied().unwrap_or_default();
        let mut items = Vec::from_iter(all.iter().filter(|it| *it.id > *after));
        items.sort_by_key(|it| &it.id);

        let next = (items.len() > 1).then(|| &items[0].id);
        items.truncate(1);
        ok(&json!({"items": items, "next": next, "total": all.len()}))
    }

    /// The position after so many changes.
    fn position(&self, count: usize) -> String {
        if !self.has_real_positions {
            return count.to_string();
        }

        let scan = self.changes.get(count).map(|(_, next)| next.key.clone());
        let position = KeyspacePosition {
            next_partition: count.try_into().unwrap(),
            ..KeyspacePosition::new(1, &FeedPosition { since: None, scan })
        };
        encode_position(&position, KeyspaceId(0))
    }

    fn add_changes(&mut self, keyspace: &str, body: &[u8]) -> Value {
        let lines: BTreeMap<String, Vec<ChangeRecord>> = serde_json::from_slice(body).unwrap();
        let results = lines.into_values().flatten().map(|line| {
            let key = Blob(line.key.clone());
            if let Some(code) = self.faults.pop_front() {
                return json!({"key": key, "status": 503, "error": {"code": code, "message": "fake"}});
            }
            self.changes.push((keyspace.to_owned(), line));
            json!({"key": key, "status": 204})
        });
        json!({"results": results.collect::<Vec<_>>()})
    }

    fn put_batch(&mut self, node: &Node, keyspace: &str, body: &Value) -> Value {
        let mut put = |item: &Value| {
            let key: Blob = serde_json::from_value(item["key"].clone()).unwrap();
            let value: Blob = serde_json::from_value(item["value"].clone()).unwrap();
            if let Some(code) = self.faults.pop_front() {
                return json!({"key": key, "status": 503, "error": {"code": code, "message": "fake"}});
            }
            self.write(&node.region, keyspace, &key.0, Some(value.0));
            json!({"key": key, "status": 204})
        };
        let items = body["items"].as_array().unwrap().iter();
        let results: Vec<Value> = items.map(&mut put).collect();
        json!({"results": results})
    }

    fn get_batch(&self, node: &Node, keyspace: &str, body: &Value) -> Value {
        let get = |key: &Value| {
            let key: Blob = serde_json::from_value(key.clone()).unwrap();
            match self.read(&node.region, keyspace, &key.0) {
                Some((_, value)) => json!({"key": key, "status": 200, "value": Blob(value)}),
                None => json!({"key": key, "status": 404}),
            }
        };
        let keys = body["keys"].as_array().unwrap().iter();
        json!({"results": keys.map(get).collect::<Vec<_>>()})
    }
}

fn respond(status: u16, body: impl Into<Body>) -> Response<Body> {
    let mut response = Response::new(body.into());
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    response
}

fn ok(body: &Value) -> Response<Body> {
    respond(200, body.to_string())
}

fn error(code: &str) -> Response<Body> {
    let status = match code {
        "not_found" | "no_route" => 404,
        "position_lost" => 410,
        "condition_failed" => 412,
        "overloaded" => 429,
        _ => 503,
    };
    let body = json!({"error": {"code": code, "message": format!("fake {code}")}});
    respond(status, body.to_string())
}

fn versioned(mut response: Response<Body>, micros: u64, region: &str) -> Response<Body> {
    let headers = response.headers_mut();
    headers.insert("sterna-timestamp", format!("{micros}.0").parse().unwrap());
    headers.insert("sterna-region", region.parse().unwrap());
    headers.insert("etag", format!("\"{micros:x}\"").parse().unwrap());
    response
}

async fn serve(
    Shared((state, node)): Shared<(Arc<Mutex<State>>, Node)>,
    request: Request<Body>,
) -> Response<Body> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.unwrap().to_bytes();
    let segments = head.uri.path().split('/').skip(1);
    let path: Vec<Vec<u8>> = segments.map(|s| percent_decode_str(s).collect()).collect();
    let text = path
        .iter()
        .map(|segment| str::from_utf8(segment).unwrap_or("?"));
    let text: Vec<&str> = text.collect();
    let query = head.uri.query().unwrap_or_default().split('&');
    let query: BTreeMap<&str, &str> = query.filter_map(|pair| pair.split_once('=')).collect();
    let mut state = lock(&state);
    state.headers.push(head.headers.clone());
    let stand_in = state.nodes.last().filter(|_| state.is_failed_over);
    let node = stand_in.cloned().unwrap_or(node);
    let json = || serde_json::from_slice::<Value>(&body).unwrap();
    let mut response = match (&head.method, &text[..]) {
        (&Method::GET, ["metrics"]) => respond(200, "sterna_conflicts_total 2\n"),
        (&Method::POST, ["v1", "dev", "links", _, _]) => ok(&json()),
        (&Method::GET, ["v1", "status"]) => ok(&state.status(&node)),
        (&Method::GET, ["v1", "regions"]) => ok(&state.replication(&node)),
        (&Method::GET, ["v1", "digests"]) => ok(&state.digests(&node)),
        (&Method::GET, ["v1", "conflicts", _]) => {
            ok(&state.page("conflicts", &state.conflicts, &query))
        }
        (&Method::GET, ["v1", "counter" | "set" | "map", _]) => {
            state.listings.push(head.uri.to_string());
            ok(&state.page("items", &state.collections, &query))
        }
        (&Method::GET, ["v1", "changes", keyspace]) => state.feed(keyspace, &query),
        (&Method::POST, ["v1", "changes", keyspace]) => ok(&state.add_changes(keyspace, &body)),
        (&Method::GET, ["v1", "erasures"]) => state.erasures(&query),
        (&Method::GET, ["v1", "cluster"]) => {
            ok(&json!({"findings": [], "regions": [], "links": []}))
        }
        (&Method::GET, ["v1", "revocations"]) => ok(&json!({"revocations": {}})),
        (&Method::GET, ["v1", "tokens"]) => ok(&json!({"tokens": {}})),
        (&Method::GET, ["v1", "topology"]) => ok(
            &json!({"epoch": 1, "home": "eu", "text": "cluster = \"fake\"",
            "unfinished": 0, "last_complete": null, "caller": null, "history": [], "unsettled": {}, "moving": 0, "waiting_for": [],
            "level": state.versions().0}),
        ),
        (&Method::GET, ["v1", "kv", keyspace]) => {
            state.listings.push(head.uri.to_string());
            let all = state.list(&node, keyspace, &query);
            ok(&state.page("items", &all, &query))
        }
        (&Method::POST, ["v1", "batch", keyspace, "put"]) => {
            ok(&state.put_batch(&node, keyspace, &json()))
        }
        (&Method::POST, ["v1", "batch", keyspace, "get"]) => {
            ok(&state.get_batch(&node, keyspace, &json()))
        }
        (&Method::GET, ["v1", "kv", keyspace, _]) => {
            match state.read(&node.region, keyspace, &path[3]) {
                Some((found, value)) => versioned(respond(200, value), found.micros, &found.region),
                None => error("not_found"),
            }
        }
        (method, ["v1", "kv" | "wait", rest @ ..]) => match (state.faults.pop_front(), rest) {
            (Some(code), _) => error(code),
            (None, [keyspace, _]) => {
                let value = (*method == Method::PUT).then_some(body);
                let micros = state.write(&node.region, keyspace, &path[3], value);
                versioned(respond(204, ""), micros, &node.region)
            }
            (None, _) => ok(&json!({"reached": true})),
        },
        _ => error("no_route"),
    };
    let session = format!("seen-{}", state.clock).parse().unwrap();
    response.headers_mut().insert("sterna-session", session);
    response
}
