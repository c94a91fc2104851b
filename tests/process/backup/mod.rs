//! Backups under load, restored into another cluster, and a reader of the change feed that is killed again and again.

mod confined;
mod counts;
mod deleting;
mod encrypted;
mod erased;
mod failures;
mod flushes;
mod follow;
mod large_changes;
mod large_values;
mod last_backup;
mod last_writes;
mod object_storage;
mod partitions;
mod real_buckets;
mod rebuild;
mod revocations;
mod table_switch;
mod tables;
mod temporary_files;
mod transactions;
mod twice;
mod undo;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};

use std::path::Path;
use std::process::{Output, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;
use sterna_redis_comparison::Contents;

use crate::harness::{
    HttpClient, MANY_NODES, ProcessCluster, RedisClient, local_topology, printed_by, seeded_rng,
    topology, until, with_ports,
};

const MORE: &str = "[[keyspace]]\nname = \"carts\"\nmerge = \"siblings\"\nreplication = 1\n\
    [[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\n";
const KEYSPACES: [&str; 3] = ["default", "carts", "redis"];
/// Backups that are made while clients write.
const BACKUPS: usize = 10;
/// How often the reader of the feed is killed.
const KILLS: usize = 50;
/// The time between two writes of a client, while the feed is read.
const PACE: Duration = Duration::from_millis(40);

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

/// Starts a cluster with [`KEYSPACES`], whose nodes all serve Redis clients.
async fn start(name: &str, regions: &[(&str, usize)], partitions: u16) -> ProcessCluster {
    let text = with_ports(&topology(name, regions), &["redis"]) + MORE;
    let text = text.replace("partitions = 4", &format!("partitions = {partitions}"));
    ProcessCluster::launch(&text).await
}

async fn one_node(name: &str) -> ProcessCluster {
    start(name, &[("us", 1)], 1).await
}

/// Clients that write until they are stopped, each to keys of its own.
struct Writers {
    is_over: Arc<AtomicBool>,
    /// For each client, the number that it writes, and the last one that was acknowledged.
    progress: Vec<Arc<(AtomicU64, AtomicU64)>>,
    threads: Vec<thread::JoinHandle<()>>,
}

impl Writers {
    fn start(cluster: &ProcessCluster, pace: Duration) -> Self {
        let mut writers = Self {
            is_over: Arc::default(),
            progress: Vec::new(),
            threads: Vec::new(),
        };
        for (key, write) in WRITES {
            let progress: Arc<(AtomicU64, AtomicU64)> = Arc::default();
            let (is_over, shared) = (Arc::clone(&writers.is_over), Arc::clone(&progress));
            let mut http = HttpClient::connect(&cluster.endpoint("us-1")).unwrap();
            let mut redis = cluster.redis("us-1");
            let key = key.replace(' ', "-");
            writers.progress.push(progress);
            writers.threads.push(thread::spawn(move || {
                while !is_over.load(Ordering::Relaxed) {
                    let n = shared.0.fetch_add(1, Ordering::SeqCst) + 1;
                    let write = write.replace("{key}", &key).replace("{n}", &n.to_string());
                    let is_acknowledged = if write.contains("/v1/") {
                        write_http(&mut http, &write)
                    } else {
                        write_redis(&mut redis, &write)
                    };
                    if is_acknowledged {
                        shared.1.store(n, Ordering::SeqCst);
                    }
                    thread::park_timeout(pace);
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

/// Returns whether a write over HTTP was acknowledged. While a leader is replaced, it may fail.
fn write_http(client: &mut HttpClient, write: &str) -> bool {
    let (head, body) = write.rsplit_once(' ').unwrap();
    let status = client
        .send(&format!("{head}\nsterna-timeout: 30s"), body)
        .status;
    assert!(status / 100 == 2 || status == 503, "{write}: {status}");
    status != 503
}

/// Returns whether a Redis command was acknowledged. While a leader is replaced, it may fail.
fn write_redis(client: &mut RedisClient, write: &str) -> bool {
    let reply = client.call(write);
    let errors = ["-LOADING", "-UNKNOWN", "-TRYAGAIN", "-ERR nothing happened"];
    let has_failed = errors.iter().any(|error| reply.starts_with(error));
    assert!(has_failed || !reply.starts_with('-'), "{write}: {reply}");
    !has_failed
}

/// All lines of a cluster.
fn lines(cluster: &ProcessCluster, node: &str) -> Vec<Value> {
    let mut lines = Vec::new();
    for keyspace in KEYSPACES {
        let output = cluster.run(node, &format!("export --all --keyspace {keyspace} -"));
        assert!(output.status.success(), "{}", printed_by(&output));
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
    let mut old = start("old", &[("us", 1), ("eu", 1)], 16).await;
    // Without pauses, keys change while a backup reads them.
    let writers = Writers::start(&old, Duration::ZERO);
    let mut backups = Vec::new();
    for _ in 0..BACKUPS {
        let (low, _) = writers.numbers();
        old.succeed("eu-1", "backup backups");
        let (_, high) = writers.numbers();
        let list = old.succeed("eu-1", "backup list backups");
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
    let new = start("new", &[("asia", 1)], 3).await;
    fs::rename(old.path("backups"), new.path("backups")).unwrap();
    new.succeed("asia-1", "backup verify backups");
    new.succeed("asia-1", "restore backups");
    check(&lines(&new, "asia-1"), &backups.last().unwrap().1);
    let mut rng = seeded_rng();
    rng.shuffle(&mut backups);
    for (ended, numbers) in &backups {
        new.succeed("asia-1", &format!("restore backups --replace --at {ended}"));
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
    let nodes = ["us-1", "us-2", "us-3", "eu-1", "eu-2", "eu-3"];
    let mut cluster = start("feed", &[("us", 3), ("eu", 3)], 4).await;
    let writers = Writers::start(&cluster, PACE);
    let mut rng = seeded_rng();
    let watch = |cluster: &ProcessCluster, node: &str, keyspace: &str| {
        let path = cluster.path(&format!("{keyspace}.lines"));
        let output = File::options().create(true).append(true).open(path);
        let position = format!("{keyspace}.position");
        let mut command = cluster.command(node, &format!("watch {keyspace} --after start"));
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
    until("the copies are equal to the data", async || {
        let mut copy = Copy::default();
        for keyspace in KEYSPACES {
            let text = cluster.read(&format!("{keyspace}.lines"));
            let lines = text
                .lines()
                .filter_map(|line| serde_json::from_str(line).ok());
            lines.for_each(|line: Value| {
                let key = line["key"].as_str().unwrap();
                assert_eq!(key.split('-').next(), Some(keyspace));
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
    let mut cluster = start("expiry", &[("us", 1), ("eu", 1)], 1).await;
    let mut client = cluster.redis("us-1");
    until("it is written", async || {
        write_redis(&mut client, "SET k v PX 1000")
    })
    .await;
    cluster.spawn("watch", cluster.command("us-1", "watch redis"));
    cluster.wait_for_log("watch", "\"deleted\"").await;
}

/// Such as the visitors of a day, whose time to live each request renews.
#[tokio::test(flavor = "multi_thread")]
async fn a_large_key_whose_time_to_live_is_renewed_is_backed_up_and_restored() {
    const MEMBERS: usize = 2_000;
    let cluster = start("renewed", &[("us", 1)], 1).await;
    let mut client = cluster.redis("us-1");
    // Together they do not fit into a page of the feed.
    let add = "EVAL \"for n = 1, 500 do redis.call('sadd', 'k', ARGV[1] .. n .. ('x'):rep(7000)) end return 1\" 0";
    for part in 0..MEMBERS / 500 {
        let add = format!("{add} {part}-");
        until("it is written", async || write_redis(&mut client, &add)).await;
    }
    let lifetime = Duration::from_secs(10);
    let expire = format!("EXPIRE k {}", lifetime.as_secs());
    assert!(write_redis(&mut client, &expire));
    let mut backup = cluster.command("us-1", "backup backups").spawn().unwrap();
    while backup.try_wait().unwrap().is_none() {
        write_redis(&mut client, &expire);
    }
    let expired = tokio::time::sleep(lifetime);
    assert!(backup.wait().unwrap().success());
    assert!(write_redis(&mut client, "EXPIRE k 1000"));
    let report = cluster.succeed("us-1", "backup backups");
    assert!(report.contains("changes, 3 keyspaces, 1 lines"), "{report}");
    // All times in the full backup must have passed.
    expired.await;
    cluster.succeed("us-1", "restore backups --replace");
    let lines = lines(&cluster, "us-1");
    assert_eq!(lines.len(), MEMBERS);
    assert!(lines.iter().all(|line| line["expires"].is_string()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trimmed_stream_comes_back_with_its_count_of_entries() {
    let cluster = one_node("trimmed").await;
    let mut client = cluster.redis("us-1");
    let add = "EVAL \"for id = 1, 4 do redis.call('xadd', 'k', 'maxlen', 2, id, 'f', 'v') end return 1\" 0";
    until("it is written", async || write_redis(&mut client, add)).await;
    cluster.succeed("us-1", "backup backups");
    assert!(write_redis(&mut client, "DEL k"));
    cluster.succeed("us-1", "restore backups --replace");
    let lines = lines(&cluster, "us-1");
    let numbers = Vec::from_iter(lines.iter().filter_map(|line| line["number"].as_u64()));
    assert_eq!(numbers, [3, 4]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_empty_key_and_times_to_live_come_back_from_a_backup_and_an_export() {
    let old = one_node("old").await;
    let mut client = old.redis("us-1");
    for write in [
        "SET \"\" empty",
        "SET k far",
        "EXPIRE k 9999999999999",
        "SET session near EX 900",
    ] {
        until(write, async || write_redis(&mut client, write)).await;
    }
    let expected = Contents::read(&old.redis_address("us-1")).unwrap();
    let paths = ["backups", "all.ndjson"].map(|name| old.path(name).display().to_string());
    let [backups, file] = paths.each_ref().map(String::as_str);
    old.succeed("us-1", &format!("backup {backups}"));
    old.succeed("us-1", &format!("export --all --keyspace redis {file}"));
    assert_eq!(fs::read_to_string(file).unwrap().lines().count(), 3);
    for command in &[
        format!("restore {backups}"),
        format!("import --keyspace redis {file}"),
    ] {
        let new = one_node("new").await;
        new.succeed("us-1", command);
        let found = Contents::read(&new.redis_address("us-1")).unwrap();
        assert_eq!(found.difference(&expected, 0), None, "{command:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_line_is_reported_with_its_key() {
    let cluster = one_node("refused").await;
    let refused = [
        ("no-time", r#""value":"v","expires":"soon""#),
        ("no-database", r#""value":"v","database":16"#),
        ("no-score", r#""member":"m","score":"high""#),
        ("no-number", r#""value":"v","database":"first""#),
    ];
    let all = [("good", r#""value":"v""#)].into_iter().chain(refused);
    let all = all.map(|(key, rest)| format!("{{\"key\":\"{key}\",{rest}}}\n"));
    cluster.write("all.ndjson", all.collect::<Vec<_>>().concat());
    let output = cluster.run("us-1", "import --keyspace redis all.ndjson");
    let report = printed_by(&output);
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
    let _turn = MANY_NODES.lock().await;
    let local = local_topology();
    let mut cluster = ProcessCluster::new(&local);
    cluster.write("regions/local.toml", local);
    // The manual writes its own `dev.log`.
    cluster.spawn("cluster", cluster.dev("--port-offset 2500"));
    cluster.wait_for_log("cluster", "\nready").await;
    let mut printed = String::new();
    for block in manual_blocks() {
        let output = shell(&cluster, "127.0.0.1:9601", &block);
        assert!(output.status.success(), "{block}\n{}", printed_by(&output));
        printed += &printed_by(&output);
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
    let cluster = one_node("schedule").await;
    let blocks = manual_blocks();
    let [schedule, alert] = ["backup prune", "--max-age"].map(|word| {
        let block = blocks.iter().find(|block| block.contains(word)).unwrap();
        || shell(&cluster, &cluster.endpoint("us-1"), block)
    });
    cluster.succeed("us-1", "put k v");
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
            assert!(output.status.success(), "{}", printed_by(&output));
        }
        let entries = fs::read_dir(cluster.path("backups")).unwrap();
        let folders = entries.map(|entry| entry.unwrap().path());
        damage(&folders.filter(|path| path.is_dir()).min().unwrap());
        assert_eq!(alert().status.code(), Some(1));
        let output = schedule();
        assert_eq!(output.status.code(), Some(1));
        assert!(
            printed_by(&output).contains(": full"),
            "{}",
            printed_by(&output)
        );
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
    // If a command fails, one in the background would keep the pipes open.
    let script = format!("set -uo pipefail; trap 'jobs -p | xargs -r kill' EXIT\n{script}");
    let mut shell = cluster.script("bash", &script);
    shell.env("STERNA_ENDPOINT", format!("http://{endpoint}"));
    // The manual starts a second cluster, which needs threads like the first: see `ProcessCluster::dev`.
    shell.env("STERNA_TEST_CORES", "8");
    shell.output().unwrap()
}
