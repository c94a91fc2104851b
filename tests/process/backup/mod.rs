//! Backups under load, restored into another cluster, and a reader of the change feed that is killed again and again.

mod failures;
mod large_values;
mod partitions;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::topology::{free_port, topology};
use crate::harness::wait::until;
use fastrand::Rng;
use serde_json::Value;
use sterna_redis_comparison::Contents;

const MORE: &str = "[[keyspace]]\nname = \"carts\"\nmerge = \"siblings\"\nreplication = 1\n\
    [[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";
const KEYSPACES: [&str; 3] = ["default", "carts", "redis"];
/// Backups that are made while clients write.
const BACKUPS: usize = 10;
/// How often the reader of the feed is killed.
const KILLS: usize = 50;

/// What a client does for the n-th time: a request over HTTP, or a Redis command. Afterwards its key has the number n, or
/// all numbers from 1 to n.
const WRITES: [(&str, &str); 11] = [
    ("default value", "PUT /v1/kv/default/{key} {n}"),
    (
        "default counter",
        "POST /v1/counter/default/{key} {\"add\":1}",
    ),
    (
        "default set",
        "POST /v1/set/default/{key} {\"add\":[\"{n}\"]}",
    ),
    (
        "default map",
        "POST /v1/map/default/{key} {\"put\":{\"f\":\"{n}\"}}",
    ),
    (
        "carts value",
        "POST /v1/changes/carts {\"items\":[{\"key\":\"{key}\",\"value\":\"{n}\"}]}",
    ),
    ("redis string", "SET {key} {n}"),
    ("redis counter", "INCR {key}"),
    ("redis list", "RPUSH {key} {n}"),
    ("redis set", "SADD {key} {n}"),
    ("redis sorted set", "ZADD {key} {n} {n}"),
    ("redis stream", "XADD {key} {n}-1 n {n}"),
];

/// A topology with one node in each region, of which the first serves Redis clients.
fn cluster(name: &str, regions: &[(&str, usize)], partitions: u16) -> (ProcessCluster, String) {
    let redis = format!("127.0.0.1:{}", free_port());
    let text = topology(name, regions, "", MORE)
        .replacen("partitions = 4", &format!("partitions = {partitions}"), 1)
        .replacen("\npeer = ", &format!("\nredis = \"{redis}\"\npeer = "), 1);
    (ProcessCluster::new(&text), redis)
}

/// Clients that write until they are stopped, each to keys of its own.
struct Writers {
    is_over: Arc<AtomicBool>,
    /// For each client, the number that it writes, and the last one that was acknowledged.
    progress: Vec<Arc<(AtomicU64, AtomicU64)>>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Writers {
    fn start(http: &str, redis: &str) -> Self {
        let mut writers = Self {
            is_over: Arc::default(),
            progress: Vec::new(),
            threads: Vec::new(),
        };
        for (key, write) in WRITES {
            let progress: Arc<(AtomicU64, AtomicU64)> = Arc::default();
            let (is_over, shared) = (Arc::clone(&writers.is_over), Arc::clone(&progress));
            let is_http = write.contains("/v1/");
            let mut client = Connection::new(if is_http { http } else { redis });
            let key = key.replace(' ', "-");
            writers.progress.push(progress);
            writers.threads.push(thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let n = shared.0.fetch_add(1, Ordering::SeqCst) + 1;
                    let write = write.replace("{key}", &key).replace("{n}", &n.to_string());
                    if client.write(&write, is_http) {
                        shared.1.store(n, Ordering::SeqCst);
                    }
                }
            }));
        }
        writers
    }

    /// The numbers that were acknowledged, and those that may have been written.
    fn numbers(&self) -> (Vec<u64>, Vec<u64>) {
        let of = |number: fn(&(AtomicU64, AtomicU64)) -> &AtomicU64| {
            let all = self.progress.iter();
            all.map(|one| number(one).load(Ordering::SeqCst)).collect()
        };
        (of(|one| &one.1), of(|one| &one.0))
    }

    fn stop(self) {
        self.is_over.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().unwrap();
        }
    }
}

/// A client that sends one write after the other.
struct Connection(BufReader<TcpStream>);

impl Connection {
    fn new(address: &str) -> Self {
        Self(BufReader::new(TcpStream::connect(address).unwrap()))
    }

    /// Returns whether the write was acknowledged. While a leader is replaced, it may fail.
    fn write(&mut self, write: &str, is_http: bool) -> bool {
        let stream = self.0.get_mut();
        let mut line = String::new();
        if is_http {
            let mut parts = write.splitn(3, ' ');
            let [method, path, body] = [0; 3].map(|_| parts.next().unwrap());
            let length = body.len();
            write!(
                stream,
                "{method} {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}"
            )
            .unwrap();
            self.0.read_line(&mut line).unwrap();
            let is_acknowledged = line.contains(" 20");
            assert!(is_acknowledged || line.contains(" 503"), "{write}: {line}");
            let mut length = 0;
            loop {
                line.clear();
                self.0.read_line(&mut line).unwrap();
                if let Some(text) = line.strip_prefix("content-length:") {
                    length = text.trim().parse().unwrap();
                }
                if line == "\r\n" {
                    break;
                }
            }
            let mut body = vec![0; length];
            std::io::Read::read_exact(&mut self.0, &mut body).unwrap();
            is_acknowledged
        } else {
            write!(stream, "{write}\r\n").unwrap();
            self.0.read_line(&mut line).unwrap();
            let is_acknowledged = !line.starts_with('-');
            let may_fail = ["-LOADING", "-UNKNOWN", "-TRYAGAIN", "-ERR nothing happened"];
            let may_fail = may_fail.iter().any(|word| line.starts_with(word));
            assert!(is_acknowledged || may_fail, "{write}: {line}");
            if line.starts_with('$') {
                self.0.read_line(&mut line).unwrap();
            }
            is_acknowledged
        }
    }
}

/// All lines of a cluster.
fn lines(cluster: &ProcessCluster, node: &str) -> Vec<Value> {
    let mut lines = Vec::new();
    for keyspace in KEYSPACES {
        let output = cluster.run(node, &["export", "--all", "--keyspace", keyspace, "-"]);
        assert!(output.status.success(), "{}", words(&output));
        let text = String::from_utf8(output.stdout).unwrap();
        lines.extend(
            text.lines()
                .map(|line| serde_json::from_str::<Value>(line).unwrap()),
        );
    }
    lines
}

/// Checks that every key has a state that it had between two moments.
fn check(lines: &[Value], (low, high): &(Vec<u64>, Vec<u64>)) {
    let mut found: BTreeMap<String, BTreeSet<u64>> = BTreeMap::new();
    for line in lines {
        let fields = ["value", "counter", "member"]
            .iter()
            .map(|name| &line[name]);
        let numbers = fields.chain([&line["entry"][1]]).filter_map(|field| {
            let text = field.as_str().map(str::to_owned);
            text.or_else(|| field.as_u64().map(|n| n.to_string()))
        });
        let key = line["key"].as_str().unwrap().to_owned();
        found
            .entry(key)
            .or_default()
            .extend(numbers.map(|n| n.parse::<u64>().unwrap()));
    }
    for (index, (name, _)) in WRITES.iter().enumerate() {
        let numbers = found.remove(&name.replace(' ', "-")).unwrap_or_default();
        let last = numbers.last().copied().unwrap_or(0);
        assert!(
            (low[index]..=high[index]).contains(&last),
            "{name}: {last} is not in {low:?}, {high:?}"
        );
        let has_all = ["set", "list", "stream"]
            .iter()
            .any(|kind| name.ends_with(kind));
        let count = u64::try_from(numbers.len()).unwrap();
        assert_eq!(
            count,
            if has_all { last } else { last.min(1) },
            "{name}: {numbers:?}"
        );
    }
    assert!(found.is_empty(), "{found:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn backups_are_restored_into_another_cluster() {
    let (mut old, redis) = cluster("old", &[("us", 1), ("eu", 1)], 16);
    old.start_all(&["us-1", "eu-1"]).await;
    old.succeed("us-1", &["upgrade", "finish"]);
    let writers = Writers::start(&old.endpoint("us-1"), &redis);
    let mut backups = Vec::new();
    for _ in 0..BACKUPS {
        let (low, _) = writers.numbers();
        old.succeed("eu-1", &["backup", "backups"]);
        let (_, high) = writers.numbers();
        let list = old.succeed("eu-1", &["backup", "list", "backups"]);
        let newest = list.lines().rfind(|line| line.contains('T'));
        let ended = newest
            .unwrap()
            .split_whitespace()
            .find(|word| word.contains(':'));
        backups.push((ended.unwrap().to_owned(), (low, high)));
    }
    writers.stop();
    // The backups are all that is left.
    old.kill(&["us-1", "eu-1"]);
    let (mut new, _) = cluster("new", &[("asia", 1)], 3);
    new.start_all(&["asia-1"]).await;
    new.succeed("asia-1", &["upgrade", "finish"]);
    fs::rename(old.path("backups"), new.path("backups")).unwrap();
    new.succeed("asia-1", &["backup", "verify", "backups"]);
    new.succeed("asia-1", &["restore", "backups"]);
    check(&lines(&new, "asia-1"), &backups.last().unwrap().1);
    let mut rng = Rng::new();
    rng.shuffle(&mut backups);
    for (ended, numbers) in &backups {
        new.succeed(
            "asia-1",
            &["restore", "backups", "--replace", "--at", ended],
        );
        check(&lines(&new, "asia-1"), numbers);
    }
}

/// What a reader of the feed has: lines by what they are about.
#[derive(Default)]
struct Copy(BTreeMap<String, Value>);

impl Copy {
    fn add(&mut self, line: Value) {
        let deleted = line["deleted"].as_str();
        let is_counter = deleted == Some("counter") || line.get("counter").is_some();
        let names = ["key", "database", "field", "member", "at", "id"].map(|name| &line[name]);
        let about = format!("{names:?} {is_counter}");
        match deleted {
            Some("key") => self.0.retain(|_, other| other["key"] != line["key"]),
            Some(_) => drop(self.0.remove(&about)),
            None => drop(self.0.insert(about, line)),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_of_the_feed_may_be_killed() {
    let (mut cluster, redis) = cluster("feed", &[("us", 3), ("eu", 3)], 4);
    let nodes = ["us-1", "us-2", "us-3", "eu-1", "eu-2", "eu-3"];
    cluster.start_all(&nodes).await;
    cluster.succeed("us-1", &["upgrade", "finish"]);
    let writers = Writers::start(&cluster.endpoint("us-1"), &redis);
    let mut rng = Rng::new();
    let watch = |cluster: &ProcessCluster, node: &str, keyspace: &str| {
        let path = cluster.path(&format!("{keyspace}.lines"));
        let output = File::options().create(true).append(true).open(path);
        let position = format!("{keyspace}.position");
        let mut command = cluster.command(node, &["watch", keyspace, "--after", "start"]);
        command.args(["--position-file", &position]);
        command.stdout(output.unwrap()).stderr(Stdio::null());
        command.spawn().unwrap()
    };
    for kill in 0..KILLS {
        // Its leaders move to other nodes.
        if kill % 10 == 5 {
            let node = ["us-2", "eu-2"][kill / 10 % 2];
            cluster.kill(&[node]);
            cluster.start(node);
        }
        let node = rng.choice(["us-1", "us-3", "eu-1", "eu-3"]).unwrap();
        let mut readers = KEYSPACES.map(|keyspace| watch(&cluster, node, keyspace));
        tokio::time::sleep(Duration::from_millis(rng.u64(50..400))).await;
        for reader in &mut readers {
            reader.kill().unwrap();
            reader.wait().unwrap();
        }
    }
    writers.stop();
    cluster.ready_all(&nodes).await;
    let mut readers = KEYSPACES.map(|keyspace| watch(&cluster, "eu-3", keyspace));
    let keyspace_of = |line: &Value| {
        line["key"]
            .as_str()
            .unwrap()
            .split('-')
            .next()
            .unwrap()
            .to_owned()
    };
    until("the copies are equal to the data", async || {
        let mut copy = Copy::default();
        for keyspace in KEYSPACES {
            let text = fs::read_to_string(cluster.path(&format!("{keyspace}.lines"))).unwrap();
            let lines = text
                .lines()
                .filter_map(|line| serde_json::from_str(line).ok());
            lines.for_each(|line: Value| {
                assert_eq!(keyspace_of(&line), keyspace);
                copy.add(line);
            });
        }
        let mut data = Copy::default();
        for mut line in lines(&cluster, "us-1") {
            // Only an export asks for the numbers of entries.
            line.as_object_mut().unwrap().remove("number");
            data.add(line);
        }
        copy.0 == data.0 && data.0.len() > WRITES.len()
    })
    .await;
    for reader in &mut readers {
        reader.kill().unwrap();
        reader.wait().unwrap();
    }
}

/// The feed says when a key is deleted. The other region must first have confirmed that it has not given the key more time.
#[tokio::test(flavor = "multi_thread")]
async fn an_expired_key_is_deleted_although_the_other_region_never_writes() {
    let (mut cluster, redis) = cluster("expiry", &[("us", 1), ("eu", 1)], 1);
    cluster.start_all(&["us-1", "eu-1"]).await;
    cluster.succeed("us-1", &["upgrade", "finish"]);
    let mut client = Connection::new(&redis);
    until("it is written", async || {
        client.write("SET k v PX 1000", false)
    })
    .await;
    let output = cluster.path("lines");
    let mut watch = cluster.command("us-1", &["watch", "redis"]);
    let mut reader = watch
        .stdout(File::create(&output).unwrap())
        .spawn()
        .unwrap();
    until("it is deleted", async || {
        fs::read_to_string(&output).unwrap().contains("\"deleted\"")
    })
    .await;
    reader.kill().unwrap();
    reader.wait().unwrap();
}

/// Such as the visitors of a day, whose time to live each request renews.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_key_whose_time_to_live_is_renewed_is_backed_up_and_restored() {
    const MEMBERS: usize = 2_000;
    let (mut cluster, redis) = cluster("renewed", &[("us", 1)], 1);
    cluster.start_all(&["us-1"]).await;
    cluster.succeed("us-1", &["upgrade", "finish"]);
    let mut client = Connection::new(&redis);
    // Together they do not fit into a page of the feed.
    let add = "EVAL \"for n = 1, 500 do redis.call('sadd', 'k', ARGV[1] .. n .. ('x'):rep(7000)) end return 1\" 0";
    for part in 0..MEMBERS / 500 {
        let add = format!("{add} {part}-");
        until("it is written", async || client.write(&add, false)).await;
    }
    let lifetime = Duration::from_secs(10);
    let expire = format!("EXPIRE k {}", lifetime.as_secs());
    assert!(client.write(&expire, false));
    let mut backup = cluster
        .command("us-1", &["backup", "backups"])
        .spawn()
        .unwrap();
    while backup.try_wait().unwrap().is_none() {
        client.write(&expire, false);
    }
    assert!(backup.wait().unwrap().success());
    assert!(client.write("EXPIRE k 1000", false));
    let report = cluster.succeed("us-1", &["backup", "backups"]);
    assert!(report.contains("changes, 3 keyspaces, 1 line,"), "{report}");
    // All times in the full backup must have passed.
    tokio::time::sleep(lifetime).await;
    cluster.succeed("us-1", &["restore", "backups", "--replace"]);
    let lines = lines(&cluster, "us-1");
    assert_eq!(lines.len(), MEMBERS);
    assert!(lines.iter().all(|line| line["expires"].is_string()));
}

/// A running cluster of one node, and its address for Redis clients.
async fn one_node(name: &str) -> (ProcessCluster, String) {
    let (mut cluster, redis) = cluster(name, &[("us", 1)], 1);
    cluster.start_all(&["us-1"]).await;
    cluster.succeed("us-1", &["upgrade", "finish"]);
    (cluster, redis)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_stream_comes_back_with_its_count_of_entries() {
    let (cluster, redis) = one_node("trimmed").await;
    let mut client = Connection::new(&redis);
    let add = "EVAL \"for id = 1, 4 do redis.call('xadd', 'k', 'maxlen', 2, id, 'f', 'v') end return 1\" 0";
    until("it is written", async || client.write(add, false)).await;
    cluster.succeed("us-1", &["backup", "backups"]);
    assert!(client.write("DEL k", false));
    cluster.succeed("us-1", &["restore", "backups", "--replace"]);
    let lines = lines(&cluster, "us-1");
    let numbers = Vec::from_iter(lines.iter().filter_map(|line| line["number"].as_u64()));
    assert_eq!(numbers, [3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_empty_key_and_times_to_live_come_back_from_a_backup_and_an_export() {
    let (old, redis) = one_node("old").await;
    let mut client = Connection::new(&redis);
    for write in [
        "SET \"\" empty",
        "SET k far",
        "EXPIRE k 9999999999999",
        "SET session near EX 900",
    ] {
        until(write, async || client.write(write, false)).await;
    }
    let expected = Contents::read(&redis).unwrap();
    let paths = ["backups", "all.ndjson"].map(|name| old.path(name).display().to_string());
    let [backups, file] = paths.each_ref().map(String::as_str);
    old.succeed("us-1", &["backup", backups]);
    old.succeed("us-1", &["export", "--all", "--keyspace", "redis", file]);
    assert_eq!(fs::read_to_string(file).unwrap().lines().count(), 3);
    for command in [
        &["restore", backups][..],
        &["import", "--keyspace", "redis", file],
    ] {
        let (new, redis) = one_node("new").await;
        new.succeed("us-1", command);
        let found = Contents::read(&redis).unwrap();
        assert_eq!(found.difference(&expected, 0), None, "{command:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_line_is_reported_with_its_key() {
    let (cluster, _) = one_node("refused").await;
    let refused = [
        ("no-time", r#""value":"v","expires":"soon""#),
        ("no-database", r#""value":"v","database":16"#),
        ("no-score", r#""member":"m","score":"high""#),
        ("no-number", r#""value":"v","database":"first""#),
    ];
    let all = [("good", r#""value":"v""#)].into_iter().chain(refused);
    let all = all.map(|(key, rest)| format!("{{\"key\":\"{key}\",{rest}}}\n"));
    fs::write(cluster.path("all.ndjson"), all.collect::<Vec<_>>().concat()).unwrap();
    let output = cluster.run("us-1", &["import", "--keyspace", "redis", "all.ndjson"]);
    let report = words(&output);
    assert!(!output.status.success(), "{report}");
    for (line, (key, _)) in (2..).zip(refused) {
        let start = format!("line {line}: key \"{key}\": ");
        assert!(report.contains(&start), "{start}\n{report}");
    }
    let written = lines(&cluster, "us-1");
    assert_eq!(written.len(), 1, "{written:?}");
    assert_eq!(written[0]["key"], "good");
}

/// Types what docs/backup.md says.
#[tokio::test(flavor = "multi_thread")]
async fn the_commands_of_the_manual_work() {
    let local = fs::read_to_string("regions/local.toml").unwrap();
    let mut cluster = ProcessCluster::new(&local);
    fs::create_dir(cluster.path("regions")).unwrap();
    fs::write(cluster.path("regions/local.toml"), local).unwrap();
    let mut dev = sterna();
    dev.args(["dev", "--plain", "--port-offset", "2500"]);
    dev.current_dir(cluster.path(""));
    cluster.spawn("cluster", dev);
    until("the cluster is ready", async || {
        fs::read_to_string(cluster.log_path("cluster")).is_ok_and(|log| log.contains("\nready"))
    })
    .await;
    let mut printed = String::new();
    for block in manual_blocks() {
        let output = shell(&cluster, "127.0.0.1:9601", &block);
        assert!(output.status.success(), "{block}\n{}", words(&output));
        printed += &words(&output);
    }
    assert_eq!(printed.matches("Bo").count(), 2, "{printed}");
    assert!(printed.contains("Lisbon"), "{printed}");
    assert!(
        printed.contains("tea") && !printed.contains("poison"),
        "{printed}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_schedule_of_the_manual_notices_a_damaged_or_deleted_backup() {
    let (cluster, _) = one_node("schedule").await;
    let blocks = manual_blocks();
    let [schedule, alert] = ["backup prune", "--max-age"].map(|word| {
        let block = blocks.iter().find(|block| block.contains(word)).unwrap();
        || shell(&cluster, &cluster.endpoint("us-1"), block)
    });
    cluster.succeed("us-1", &["put", "k", "v"]);
    let damages: [fn(&Path); 2] = [
        |full| {
            let file = full.join("default.0001.ndjson.zst");
            let mut bytes = fs::read(&file).unwrap();
            bytes[20] ^= 1;
            fs::write(file, bytes).unwrap();
        },
        |full| fs::remove_dir_all(full).unwrap(),
    ];
    for damage in damages {
        for output in [schedule(), schedule(), alert()] {
            assert!(output.status.success(), "{}", words(&output));
        }
        let entries = fs::read_dir(cluster.path("backups")).unwrap();
        let folders = entries.map(|entry| entry.unwrap().path());
        damage(&folders.filter(|path| path.is_dir()).min().unwrap());
        assert_eq!(alert().status.code(), Some(1));
        let output = schedule();
        assert_eq!(output.status.code(), Some(1));
        assert!(words(&output).contains(": full"), "{}", words(&output));
        assert!(alert().status.success());
        fs::remove_dir_all(cluster.path("backups")).unwrap();
    }
}

/// The shell commands in docs/backup.md.
fn manual_blocks() -> Vec<String> {
    let manual = fs::read_to_string("docs/backup.md").unwrap();
    let blocks = manual
        .split("\n```")
        .filter_map(|block| block.strip_prefix("sh\n"));
    blocks.map(str::to_owned).collect()
}

fn shell(cluster: &ProcessCluster, endpoint: &str, script: &str) -> Output {
    let program = sterna().get_program().to_owned();
    let folder = Path::new(&program).parent().unwrap();
    let mut shell = Command::new("bash");
    // If a command fails, one in the background would keep the pipes open.
    let script = format!("trap 'jobs -p | xargs -r kill' EXIT\n{script}");
    shell.args(["-euo", "pipefail", "-c", &script]);
    shell.env(
        "PATH",
        format!("{}:{}", folder.display(), std::env::var("PATH").unwrap()),
    );
    shell.env("STERNA_ENDPOINT", format!("http://{endpoint}"));
    shell.current_dir(cluster.path("")).output().unwrap()
}

impl ProcessCluster {
    /// Runs a command whose words are separated by spaces, and checks its exit code. Returns what it has printed.
    fn expect(&self, code: i32, node: &str, command: &str) -> String {
        let output = self.run(node, &command.split(' ').collect::<Vec<_>>());
        assert_eq!(
            output.status.code(),
            Some(code),
            "{command}: {}",
            words(&output)
        );
        words(&output)
    }
}
