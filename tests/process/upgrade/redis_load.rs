//! Redis clients that write all types of data, and remember what was acknowledged.

use std::collections::BTreeSet;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::harness::{ProcessCluster, RedisClient, until};

/// The time between two commands of a client.
const PACE: Duration = Duration::from_millis(100);
/// Writes that succeed between two steps of a test.
const WRITES: u64 = 15;
/// Commands that add the item `*`, and those that read all items. All clients use the same keys.
const COLLECTIONS: [(&str, &str); 5] = [
    ("SADD set *", "SMEMBERS set"),
    ("RPUSH list *", "LRANGE list 0 -1"),
    ("HSET hash * v", "HKEYS hash"),
    ("ZADD sorted 1 *", "ZRANGE sorted 0 -1"),
    ("SET * v EX 3600", "KEYS *"),
];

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
            let (address, name) = (cluster.redis_address(node), (*node).to_owned());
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

    pub(crate) fn stop(mut self) -> Written {
        self.progress.is_stopping.store(true, Ordering::Relaxed);
        let mut all = Written::default();
        for client in self.clients.drain(..) {
            let written = client.join().unwrap();
            all.items.extend(written.items);
            all.increments_acknowledged += written.increments_acknowledged;
            all.increments_sent += written.increments_sent;
        }
        all
    }
}

/// Also a test that fails must stop its clients, because other tests go on in this process.
impl Drop for RedisLoad {
    fn drop(&mut self) {
        self.progress.is_stopping.store(true, Ordering::Relaxed);
    }
}

fn write(address: &str, name: &str, progress: &Progress) -> Written {
    let mut written = Written::default();
    for (number, (add, read)) in COLLECTIONS.into_iter().cycle().enumerate() {
        if progress.is_stopping.load(Ordering::Relaxed) {
            break;
        }
        let item = format!("{name}:{number}");
        if RedisClient::try_call(address, &add.replace('*', &item)).is_ok() {
            written.items.push((read, item));
            progress.succeeded.fetch_add(1, Ordering::Relaxed);
            written.increments_sent += 1;
            written.increments_acknowledged +=
                u64::from(RedisClient::try_call(address, "INCR counter").is_ok());
        }
        thread::park_timeout(PACE);
    }
    written
}

impl Written {
    /// Waits until these nodes show all that was acknowledged.
    pub(crate) async fn check(&self, cluster: &ProcessCluster, nodes: &[String]) {
        println!("{} items were acknowledged", self.items.len());
        for node in nodes {
            for (_, read) in COLLECTIONS {
                until(&format!("`{read}` has all items at {node}"), async || {
                    let found = cluster.try_redis(node, read).unwrap_or_default();
                    let found = BTreeSet::from_iter(found.split(' '));
                    let mut wanted = self.items.iter().filter(|(of, _)| *of == read);
                    wanted.all(|(_, item)| found.contains(item.as_str()))
                })
                .await;
            }
            let range = self.increments_acknowledged..=self.increments_sent;
            until(
                &format!("the counter is in {range:?} at {node}"),
                async || {
                    let reply = cluster.try_redis(node, "GET counter");
                    reply.is_ok_and(|count| range.contains(&count.parse().unwrap()))
                },
            )
            .await;
        }
    }
}
