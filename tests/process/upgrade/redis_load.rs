//! Redis clients that write all types of data, and remember what was acknowledged.

use std::collections::BTreeSet;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::harness::process::ProcessCluster;
use crate::harness::wait::until;

/// The time between two commands of a client.
const PACE: Duration = Duration::from_millis(5);
/// Writes that succeed between two steps of a test.
const WRITES: u64 = 300;
/// Commands that add the item `*`, and those that read all items. All clients use the same keys.
const COLLECTIONS: [(&str, &str); 5] = [
    ("SADD set *", "SMEMBERS set"),
    ("RPUSH list *", "LRANGE list 0 -1"),
    ("HSET hash * v", "HKEYS hash"),
    ("ZADD sorted 1 *", "ZRANGE sorted 0 -1"),
    ("SET * v EX 3600", "KEYS *"),
];

/// Sends a command to a node. Returns the lines of the reply, without those that only have a length.
pub(crate) fn call(cluster: &ProcessCluster, node: &str, command: &str) -> io::Result<Vec<String>> {
    call_at(&address(cluster, node), command)
}

fn address(cluster: &ProcessCluster, node: &str) -> String {
    let node = cluster.topology.node_named(node).unwrap();
    node.redis.clone().unwrap()
}

fn call_at(address: &str, command: &str) -> io::Result<Vec<String>> {
    let mut stream = BufReader::new(TcpStream::connect(address)?);
    stream
        .get_mut()
        .write_all(format!("{command}\r\n").as_bytes())?;
    let (mut lines, mut left) = (Vec::new(), 1);
    while left > 0 {
        let mut line = String::new();
        if stream.read_line(&mut line)? == 0 || line.starts_with('-') {
            return Err(io::Error::other(line));
        }
        let line = line.trim_end();
        left -= 1;
        if let Some(count) = line.strip_prefix('*') {
            left += count.parse::<usize>().unwrap();
        } else if line.starts_with('$') {
            left += usize::from(line != "$-1");
        } else {
            lines.push(line.to_owned());
        }
    }
    Ok(lines)
}

/// One client for each node.
pub(crate) struct RedisLoad {
    progress: Arc<Progress>,
    clients: Vec<JoinHandle<Written>>,
}

#[derive(Default)]
struct Progress {
    is_stopping: AtomicBool,
    succeeded: AtomicU64,
}

/// What clients have written.
#[derive(Default)]
pub(crate) struct Written {
    /// The acknowledged items, with the command that reads each.
    items: Vec<(&'static str, String)>,
    increments_acknowledged: u64,
    increments_sent: u64,
}

impl RedisLoad {
    pub(crate) fn start(cluster: &ProcessCluster, nodes: &[&str]) -> Self {
        let progress = Arc::<Progress>::default();
        let clients = nodes.iter().map(|node| {
            let (address, name) = (address(cluster, node), (*node).to_owned());
            let progress = Arc::clone(&progress);
            thread::spawn(move || write(&address, &name, &progress))
        });
        let clients = clients.collect();
        Self { progress, clients }
    }

    pub(crate) async fn wait_for_writes(&self) {
        let succeeded = || self.progress.succeeded.load(Ordering::Relaxed);
        let wanted = succeeded() + WRITES;
        until("Redis writes succeed", async || succeeded() >= wanted).await;
    }

    pub(crate) fn stop(self) -> Written {
        self.progress.is_stopping.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for client in self.clients {
            let written = client.join().unwrap();
            all.items.extend(written.items);
            all.increments_acknowledged += written.increments_acknowledged;
            all.increments_sent += written.increments_sent;
        }
        all
    }
}

fn write(address: &str, name: &str, progress: &Progress) -> Written {
    let mut written = Written::default();
    for (number, (add, read)) in COLLECTIONS.into_iter().cycle().enumerate() {
        if progress.is_stopping.load(Ordering::Relaxed) {
            break;
        }
        let item = format!("{name}:{number}");
        if call_at(address, &add.replace('*', &item)).is_ok() {
            written.items.push((read, item));
            progress.succeeded.fetch_add(1, Ordering::Relaxed);
            written.increments_sent += 1;
            written.increments_acknowledged += u64::from(call_at(address, "INCR counter").is_ok());
        }
        thread::park_timeout(PACE);
    }
    written
}

impl Written {
    /// Waits until these nodes show all that was acknowledged.
    pub(crate) async fn check(&self, cluster: &ProcessCluster, nodes: &[&str]) {
        println!("{} items were acknowledged", self.items.len());
        for node in nodes {
            for (_, read) in COLLECTIONS {
                until(&format!("`{read}` has all items at {node}"), async || {
                    let found = call(cluster, node, read).unwrap_or_default();
                    let found = BTreeSet::from_iter(found);
                    let mut wanted = self.items.iter().filter(|(of, _)| *of == read);
                    wanted.all(|(_, item)| found.contains(item))
                })
                .await;
            }
            let range = self.increments_acknowledged..=self.increments_sent;
            until(
                &format!("the counter is in {range:?} at {node}"),
                async || {
                    let reply = call(cluster, node, "GET counter");
                    reply.is_ok_and(|lines| range.contains(&lines.concat().parse().unwrap()))
                },
            )
            .await;
        }
    }
}
