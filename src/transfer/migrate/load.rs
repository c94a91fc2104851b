//! Writes the keys of a snapshot. A thread reads it, and distributes its keys over several connections.

use std::collections::BTreeSet;
use std::io::Read;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::try_join_all;
use sterna_command::{CommandError, Result};
use sterna_wire::json::Evicts;
use sterna_wire::rdb::{self, Element, Event, Key, Rebuild};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use xxhash_rust::xxh3::xxh3_64;

use super::deadlines::Deadlines;
use super::target::{BATCH_BYTES_FULL, Batch};
use super::{Target, now_ms, text};

/// The leader evaluates the batch of one connection while it writes those of others.
const CONNECTIONS: usize = 4;
/// Batches begin with this size, and grow while they take less than this time. So a slow cluster does not run into its timeouts.
const BATCH_BYTES_MIN: usize = 8 << 10;
const BATCH_TIME: Duration = Duration::from_secs(1);
/// Deletes a key of which a cache has evicted the first elements before the last were written.
const DELETE_INCOMPLETE: &str = "local count = redis.call(ARGV[1], KEYS[1]) \
    if count > 0 and count < tonumber(ARGV[2]) then redis.call('DEL', KEYS[1]) end";

/// A field that expires sooner may be gone before its key is counted.
const COUNTED_WITHIN_MS: u64 = 600_000;

pub(super) struct LoadResult {
    pub(super) keys: u64,
    /// Keys that were skipped because they had expired.
    pub(super) expired: u64,
    /// `Some` in a live migration.
    pub(super) deadlines: Option<Deadlines>,
}

/// Writes all keys except those whose indexes are in `rejected`. Existing keys with the same names are replaced.
pub(super) async fn load(
    mut snapshot: impl Read + Send + 'static,
    target: &Target,
    rejected: BTreeSet<u64>,
    deadlines: Option<Deadlines>,
) -> Result<LoadResult> {
    let (mut queues, mut writers) = (Vec::new(), Vec::new());
    for _ in 0..CONNECTIONS {
        let (sender, mut receiver) = mpsc::channel::<Batch>(1);
        let bytes_full = Arc::new(AtomicUsize::new(BATCH_BYTES_MIN));
        queues.push(Queue {
            sender,
            batch: Batch::default(),
            bytes_full: Arc::clone(&bytes_full),
            has_key_start: false,
        });
        let mut client = target.open().await?;
        writers.push(async move {
            while let Some(batch) = receiver.recv().await {
                let start = Instant::now();
                client.write(&batch).await?;
                let next = if start.elapsed() < BATCH_TIME {
                    batch.bytes() * 2
                } else {
                    batch.bytes() / 2
                };
                let next = next.clamp(BATCH_BYTES_MIN, BATCH_BYTES_FULL);
                bytes_full.store(next, Ordering::Relaxed);
            }
            Ok::<(), CommandError>(())
        });
    }
    let mut distributor = Distributor {
        queues: Queues(queues),
        evicts: target.keyspace.evicts == Some(Evicts::All),
        rejected,
        number: 0,
        current: None,
        loaded: LoadResult {
            keys: 0,
            expired: 0,
            deadlines,
        },
    };
    let reader = spawn_blocking(move || {
        let mut failure = None;
        let read = rdb::read_file(&mut snapshot, &mut |event| {
            failure = distributor.take(event).err();
            if failure.is_some() || distributor.queues.is_closed() {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        });
        let stopped = |error| CommandError::Stopped(format!("read the snapshot again: {error}"));
        read.map_err(|error| failure.unwrap_or_else(|| stopped(error)))?;
        distributor.queues.send_all();
        Ok(distributor.loaded)
    });
    try_join_all(writers).await?;
    let joined = reader.await;
    joined.map_err(|error| CommandError::Stopped(error.to_string()))?
}

/// Turns the events of a snapshot into commands.
struct Distributor {
    queues: Queues,
    /// Whether the target may evict a key before it has its deadline.
    evicts: bool,
    rejected: BTreeSet<u64>,
    /// The index of the next key in the snapshot.
    number: u64,
    /// `None` while a key is skipped.
    current: Option<CurrentKey>,
    loaded: LoadResult,
}

struct CurrentKey {
    key: Key,
    /// `None` before its first element.
    rebuild: Option<Rebuild>,
    /// The command that counts its elements, and how many it has.
    elements: (&'static str, u64),
    /// Whether writing the key takes more than one command.
    is_chunked: bool,
    has_expired_fields: bool,
}

impl Distributor {
    fn take(&mut self, event: Event) -> Result<()> {
        match event {
            Event::Key(key) => self.begin(key),
            Event::Element(Element::ExpiringField(name, value, at)) => {
                self.add_expiring(name, value, at);
            }
            Event::Element(element) => self.add(element),
            Event::KeyEnd => self.end(),
            Event::Omitted(_) | Event::Selected(_) => {}
        }
        if let Some(deadlines) = &mut self.loaded.deadlines
            && let Some(commands) = deadlines.review(now_ms())?
        {
            for (database, command) in commands {
                if let Some(key) = command.get(1) {
                    self.queues.push(database, key, &command);
                }
            }
            self.queues.send_all();
        }
        Ok(())
    }

    fn begin(&mut self, key: Key) {
        let fits = !self.rejected.contains(&self.number);
        self.number += 1;
        // A running source may have extended the key's time to live since the snapshot.
        let has_expired =
            self.loaded.deadlines.is_none() && key.expires.is_some_and(|at| at <= now_ms());
        self.loaded.expired += u64::from(fits && has_expired);
        self.loaded.keys += u64::from(fits && !has_expired);
        self.current = (fits && !has_expired).then_some(CurrentKey {
            key,
            rebuild: None,
            elements: ("XLEN", 0),
            is_chunked: false,
            has_expired_fields: false,
        });
    }

    fn add_expiring(&mut self, name: Bytes, value: Bytes, mut at: u64) {
        let Some(current) = &mut self.current else {
            return;
        };
        // A running source may have given the field more time, and sends a delete when it expires.
        if self.loaded.deadlines.is_none() && at <= now_ms() {
            current.has_expired_fields = true;
            return;
        }

        if let Some(deadlines) = &mut self.loaded.deadlines {
            let db_key = (current.key.database, current.key.name.clone());
            at = deadlines.set_fields(&db_key, [&name], at, now_ms());
        }
        self.add(Element::ExpiringField(name, value, at));
    }

    fn add(&mut self, element: Element) {
        let Some(CurrentKey {
            key,
            rebuild,
            elements,
            is_chunked,
            ..
        }) = &mut self.current
        else {
            return;
        };
        let mut push = |command: &[Bytes]| self.queues.push(key.database, &key.name, command);
        if let Element::Text(value) = element {
            let mut command = vec!["SET".into(), key.name.clone(), value];
            if let Some(deadline) = self.loaded.deadline_of(key) {
                command.extend(["PXAT".into(), deadline]);
            }
            return push(&command);
        }
        let rebuild = rebuild.get_or_insert_with(|| {
            push(&["DEL".into(), key.name.clone()]);
            Rebuild::new(key.name.clone())
        });
        if let Some(counter) = counter_of(&element) {
            *elements = (counter, elements.1 + 1);
        }
        rebuild.add(element, &mut |command| {
            *is_chunked = true;
            push(&command);
        });
    }

    fn end(&mut self) {
        // A hash has expired if all its fields have.
        if let Some(current) = &self.current
            && current.has_expired_fields
            && current.rebuild.is_none()
        {
            self.loaded.keys -= 1;
            self.loaded.expired += 1;
        }

        let Some(CurrentKey {
            key,
            rebuild: Some(mut rebuild),
            elements: (counter, count),
            is_chunked,
            ..
        }) = self.current.take()
        else {
            return;
        };
        let mut push = |command: &[Bytes]| self.queues.push(key.database, &key.name, command);
        rebuild.flush(&mut |command| push(&command));
        if self.evicts && is_chunked && count > 0 {
            let script = ["EVAL", DELETE_INCOMPLETE, "1"].map(Bytes::from);
            let arguments = [key.name.clone(), counter.into(), text(count)];
            push(&[script, arguments].concat());
        }
        if let Some(deadline) = self.loaded.deadline_of(&key) {
            push(&["PEXPIREAT".into(), key.name.clone(), deadline]);
        }
    }
}

/// The command that counts such elements.
fn counter_of(element: &Element) -> Option<&'static str> {
    match element {
        Element::Item(_) => Some("LLEN"),
        Element::Member(_) => Some("SCARD"),
        Element::Field(..) => Some("HLEN"),
        Element::Scored(..) => Some("ZCARD"),
        Element::Entry(..) => Some("XLEN"),
        Element::ExpiringField(_, _, at) if *at > now_ms() + COUNTED_WITHIN_MS => Some("HLEN"),
        Element::ExpiringField(..)
        | Element::Text(_)
        | Element::History(_)
        | Element::Group(_)
        | Element::Omitted(_) => None,
    }
}

impl LoadResult {
    /// When a key expires in Sterna.
    fn deadline_of(&mut self, key: &Key) -> Option<Bytes> {
        let mut at = key.expires?;
        if let Some(deadlines) = &mut self.deadlines {
            at = deadlines.set(key.database, &key.name, at, now_ms());
        }
        Some(text(at))
    }
}

/// One queue per connection. All commands for a key use the same queue, which keeps their order.
struct Queues(Vec<Queue>);

struct Queue {
    sender: mpsc::Sender<Batch>,
    batch: Batch,
    bytes_full: Arc<AtomicUsize>,
    /// Whether the batch has the `DEL` with which its last collection begins.
    has_key_start: bool,
}

impl Queues {
    fn push(&mut self, database: u64, key: &Bytes, command: &[Bytes]) {
        let [hash, ..] = xxh3_64(key).to_le_bytes();
        let Some(queue) = self.0.get_mut(usize::from(hash) % CONNECTIONS) else {
            return;
        };
        match command.first().map(Bytes::as_ref) {
            Some(b"DEL") => queue.has_key_start = true,
            Some(
                b"SET" | b"SADD" | b"HSET" | b"HSETEX" | b"ZADD" | b"PEXPIREAT" | b"HPEXPIREAT"
                | b"EVAL",
            ) => {}
            _ => queue.batch.is_once_only |= !queue.has_key_start,
        }
        queue.batch.push(database, command);
        if queue.batch.is_full() || queue.batch.bytes() >= queue.bytes_full.load(Ordering::Relaxed)
        {
            queue.send();
        }
    }

    fn send_all(&mut self) {
        self.0.iter_mut().for_each(Queue::send);
    }

    /// Whether a connection has failed. That ends all of them.
    fn is_closed(&self) -> bool {
        self.0.first().is_none_or(|queue| queue.sender.is_closed())
    }
}

impl Queue {
    fn send(&mut self) {
        self.has_key_start = false;
        if !self.batch.is_empty() {
            // If the receiver is gone, its connection reports the error.
            drop(self.sender.blocking_send(std::mem::take(&mut self.batch)));
        }
    }
}
