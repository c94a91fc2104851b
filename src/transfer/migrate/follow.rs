//! Applies the writes that a shard sends after its snapshot, in their order and over one connection.

use std::cell::{Cell, OnceCell, RefCell};
use std::convert::Infallible;
use std::io::{self, Write};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use indicatif::{ProgressBar, ProgressFinish};
use sterna_client::internal::redis::{Connection, MESSAGE_BYTES_MAX, SILENCE_MAX};
use sterna_command::{CommandError, Result};
use sterna_core::evaluation::Reply;
use sterna_wire::resp;
use tokio::sync::Notify;
use tokio::time::{Instant, interval, timeout};
use tokio_util::sync::CancellationToken;

use super::cluster::SLOTS_MOVE;
use super::deadlines::{Change, Deadlines};
use super::heartbeats::Heartbeats;
use super::slots::is_one_slot;
use super::source::Position;
use super::spool::Spool;
use super::target::{Batch, TargetClient};
use super::translate::Translator;
use super::{DATABASES, now_ms, parse, text};
use crate::temporary;

/// How often to acknowledge the applied offset, and to ask the source for its own.
pub(super) const REPORT_EVERY: Duration = Duration::from_millis(250);
/// A larger transaction is applied in parts, because it might exceed the limit of a write.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;
const CROSS_SLOT_ADVICE: &str = "The keyspace has several partitions, so your application would get this error, too: give the keys of \
    such commands a common {tag}, or use a keyspace without `partitions`\n";

/// What the connection to a shard, its [`Follower`] and the monitor share.
pub(super) struct Link {
    spool: RefCell<Spool>,
    has_received: Notify,
    /// The replication id to which the offsets belong.
    pub(super) id: OnceCell<String>,
    /// Once the snapshot is loaded, Sterna has the writes before this offset.
    pub(super) applied: Cell<u64>,
    pub(super) writes: Cell<u64>,
    pub(super) heartbeats: Cell<Heartbeats>,
    pub(super) phase: Cell<Phase>,
    /// Why the replication stream has ended, or cannot be trusted to be complete.
    pub(super) failure: OnceCell<io::Error>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Loading,
    Following,
    /// The link has failed, and Sterna has all writes that have arrived.
    Drained,
}

impl Link {
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self {
            spool: RefCell::new(Spool::new().map_err(temporary::explain)?),
            has_received: Notify::new(),
            id: OnceCell::new(),
            applied: Cell::new(0),
            writes: Cell::new(0),
            heartbeats: Cell::default(),
            phase: Cell::new(Phase::Loading),
            failure: OnceCell::new(),
        })
    }

    /// Spools what the shard sends from `start` on, and acknowledges what Sterna has applied.
    pub(super) async fn run(&self, connection: Connection, start: Position) {
        self.id.get_or_init(|| start.id);
        self.applied.set(start.offset);
        let Err(error) = self.receive(connection).await;
        self.fail(error);
    }

    pub(super) fn fail(&self, error: io::Error) {
        self.failure.get_or_init(|| error);
    }

    async fn receive(&self, mut connection: Connection) -> io::Result<Infallible> {
        let (mut reports, mut received_at) = (interval(REPORT_EVERY), Instant::now());
        loop {
            let bytes = std::mem::take(&mut connection.received);
            if !bytes.is_empty() {
                let pushed = self.spool.borrow_mut().push(&bytes);
                pushed.map_err(temporary::explain)?;
                self.has_received.notify_one();
                received_at = Instant::now();
            }
            tokio::select! {
                received = connection.receive() => received?,
                _ = reports.tick() => {
                    if received_at.elapsed() > SILENCE_MAX {
                        return Err(io::ErrorKind::TimedOut.into());
                    }
                    let ack = ["REPLCONF".into(), "ACK".into(), text(self.applied.get())];
                    connection.send_command(&ack).await?;
                }
            }
        }
    }
}

/// The lines and the status that all shards print.
pub(super) struct Output<'a> {
    lines: RefCell<&'a mut dyn Write>,
    pub(super) bar: ProgressBar,
}

impl<'a> Output<'a> {
    pub(super) fn new(lines: &'a mut dyn Write) -> Self {
        Self {
            lines: RefCell::new(lines),
            bar: ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
        }
    }

    pub(super) fn say(&self, line: &str) -> io::Result<()> {
        let mut lines = self.lines.borrow_mut();
        self.bar.suspend(|| writeln!(lines, "{line}"))?;
        lines.flush()
    }
}

/// Applies a shard's replication stream to Sterna.
pub(super) struct Follower<'a, 'o> {
    pub(super) link: &'a Link,
    pub(super) client: TargetClient<'a>,
    pub(super) stream: WriteStream,
    /// Whether to go on after something was left out.
    pub(super) allows_losses: bool,
    /// Gets a line for each loss.
    pub(super) output: &'a Output<'o>,
}

impl Follower<'_, '_> {
    /// Follows until `end`, or until an error. Then restores the true deadlines.
    pub(super) async fn run(&mut self, end: &CancellationToken) -> Result<()> {
        let followed = self.follow(end).await;
        end.cancel();
        let mut commands = self.stream.deadlines.release();
        followed.and(write_all(&mut self.client, &mut commands).await)
    }

    async fn follow(&mut self, end: &CancellationToken) -> Result<()> {
        let link = self.link;
        link.phase.set(Phase::Following);
        while !end.is_cancelled() {
            if self.apply().await? {
                if link.failure.get().is_some() {
                    link.phase.set(Phase::Drained);
                }
                let received = timeout(REPORT_EVERY, link.has_received.notified());
                end.run_until_cancelled(received).await;
            }
        }
        Ok(())
    }

    /// Writes the next batch. Returns whether there was nothing to do.
    async fn apply(&mut self) -> Result<bool> {
        // A command that waits for its `EXEC` would undo a postponement.
        if self.stream.transaction.is_none()
            && let Some(postponed) = self.stream.deadlines.review(now_ms())?
        {
            write_all(&mut self.client, &mut postponed.into_iter()).await?;
        }
        let mut batch = Batch::default();
        batch.is_once_only = true;
        let (mut losses, mut is_idle) = (Vec::new(), true);
        while !batch.is_full() && losses.is_empty() {
            if !self.stream.next(&mut batch, &mut losses)? {
                let more = self.link.spool.borrow_mut().take();
                let more =
                    more.map_err(|it| CommandError::Stopped(temporary::explain(it).to_string()))?;
                if more.is_empty() {
                    break;
                }
                self.stream.extend(&more)?;
            }
            // One refused command would undo the others of its transaction, and their `SELECT`s.
            if self.allows_losses {
                self.stream.transaction = None;
            }
            is_idle = false;
        }
        if !batch.is_empty() {
            losses.extend(batch.refusals(&self.client.call(&batch).await?));
        }
        for loss in losses {
            if !self.allows_losses {
                let advice = "--partial goes on without what Sterna cannot take";
                let cause = if loss.contains(": CROSSSLOT") {
                    CROSS_SLOT_ADVICE
                } else {
                    ""
                };
                return Err(CommandError::Stopped(format!("{loss}\n{cause}{advice}")));
            }
            self.stream.losses += 1;
            self.output.say(&loss)?;
        }
        if self.stream.transaction.is_none() {
            self.link.applied.set(self.stream.offset);
        }
        self.link.writes.set(self.stream.writes);
        self.link.heartbeats.set(self.stream.heartbeats);
        Ok(is_idle)
    }
}

async fn write_all(
    client: &mut TargetClient<'_>,
    commands: &mut impl Iterator<Item = Change>,
) -> Result<()> {
    let mut commands = commands.peekable();
    while commands.peek().is_some() {
        let mut batch = Batch::default();
        while let Some((database, command)) = commands.next_if(|_| !batch.is_full()) {
            batch.push(database, &command);
        }
        client.write(&batch).await?;
    }
    Ok(())
}

/// A command of a transaction, and its database.
type QueuedCommand = (u64, Vec<Bytes>);

/// Parses the replication stream, and tracks its state: the selected database, an open transaction, and deadlines.
pub(super) struct WriteStream {
    unread: Bytes,
    /// The offset of `unread`.
    offset: u64,
    database: u64,
    /// The commands since `MULTI`, and the offset at which they began.
    transaction: Option<(Vec<QueuedCommand>, u64)>,
    deadlines: Deadlines,
    /// See [`super::Target::has_slots`].
    has_slots: bool,
    /// Whether other shards write to the same keyspace.
    pub(super) has_siblings: bool,
    writes: u64,
    heartbeats: Heartbeats,
    pub(super) losses: u64,
}

impl WriteStream {
    pub(super) fn new(offset: u64, database: u64, deadlines: Deadlines, has_slots: bool) -> Self {
        Self {
            unread: Bytes::new(),
            offset,
            database,
            transaction: None,
            deadlines,
            has_slots,
            has_siblings: false,
            writes: 0,
            heartbeats: Heartbeats::default(),
            losses: 0,
        }
    }

    fn extend(&mut self, more: &[u8]) -> Result<()> {
        if self.unread.len() > MESSAGE_BYTES_MAX {
            let start = self.unread.slice(..200);
            return Err(CommandError::Stopped(format!(
                "the source has sent a command that is too large for Sterna: {}",
                start.escape_ascii()
            )));
        }
        let mut unread = BytesMut::from(std::mem::take(&mut self.unread));
        unread.extend_from_slice(more);
        self.unread = unread.freeze();
        Ok(())
    }

    /// Adds the next command to a batch. Returns whether there was one.
    fn next(&mut self, batch: &mut Batch, losses: &mut Vec<String>) -> Result<bool> {
        let before = self.unread.len();
        let Some(message) = resp::decode(&mut self.unread) else {
            return Ok(false);
        };
        self.offset += (before - self.unread.len()) as u64;
        let words = words_of(message).unwrap_or_default();
        let Some((name, arguments)) = words.split_first() else {
            losses.push("the source has sent something that is no command".to_owned());
            return Ok(true);
        };
        let name = name.to_ascii_uppercase();
        self.heartbeats.on_command(&name, self.offset);

        match (name.as_slice(), arguments) {
            (b"SELECT", [number]) => self.database = parse(number).unwrap_or(u64::MAX),
            (b"MULTI", _) => self.transaction = Some((Vec::new(), self.offset)),
            (b"EXEC", _) => self.commit(batch),
            (b"PING", _) => {}
            // The slot may be back in its place before the monitor looks again. An atomic migration sends `CLUSTER SYNCSLOTS`.
            (b"RESTORE-ASKING" | b"CLUSTER", _) if self.has_siblings => {
                return Err(CommandError::Stopped(format!("the source: {SLOTS_MOVE}")));
            }
            (b"FLUSHALL" | b"FLUSHDB", _) if self.has_siblings => {
                losses.push(
                    "a shard was flushed, and Sterna cannot flush only the keys of that shard"
                        .to_owned(),
                );
            }
            (name, _) => {
                let mut translator = Translator {
                    deadlines: &mut self.deadlines,
                    database: self.database,
                    now_ms: now_ms(),
                };
                let translation = translator.translate(name, arguments);
                losses.extend(translation.loss);
                for command in translation.commands {
                    self.add(command, batch);
                }
            }
        }
        Ok(true)
    }

    fn add(&mut self, command: Vec<Bytes>, batch: &mut Batch) {
        self.writes += 1;
        // Only FLUSHALL gets here from another database.
        let database = self.database.min(DATABASES - 1);
        let Some((commands, start)) = &mut self.transaction else {
            return batch.push(database, &command);
        };
        commands.push((database, command));
        if self.offset - *start > TRANSACTION_BYTES_MAX as u64 {
            for (database, command) in commands.drain(..) {
                batch.push(database, &command);
            }
        }
    }

    fn commit(&mut self, batch: &mut Batch) {
        let (commands, _) = self.transaction.take().unwrap_or_default();
        let (Some((first, _)), Some((last, _))) = (commands.first(), commands.last()) else {
            return;
        };
        let words = commands.iter().map(|(_, command)| command.as_slice());
        let is_atomic = commands.len() > 1 && (!self.has_slots || is_one_slot(words));
        if is_atomic {
            batch.push(*first, &["MULTI".into()]);
        }
        for (database, command) in &commands {
            batch.push(*database, command);
        }
        if is_atomic {
            batch.push(*last, &["EXEC".into()]);
        }
    }
}

fn words_of(message: Reply) -> Option<Vec<Bytes>> {
    let Reply::Array(words) = message else {
        return None;
    };
    let words = words.into_iter().map(|word| {
        let Reply::Bulk(word) = word else {
            return None;
        };
        Some(word)
    });
    words.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_atomic_slot_migration_stops_the_move() {
        let mut stream = WriteStream::new(0, 0, Deadlines::new(0), false);
        stream.has_siblings = true;
        stream.unread = "*2\r\n$7\r\nCLUSTER\r\n$9\r\nSYNCSLOTS\r\n".into();
        let next = stream.next(&mut Batch::default(), &mut Vec::new());
        assert!(next.unwrap_err().to_string().contains(SLOTS_MOVE));
    }
}
