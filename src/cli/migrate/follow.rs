//! Applies the writes that a source sends after its snapshot, in their order and over one connection.

use std::cell::{Cell, OnceCell, RefCell};
use std::convert::Infallible;
use std::io::{self, Write};
use std::pin::Pin;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use indicatif::{HumanBytes, ProgressBar};
use sterna_core::evaluation::Reply;
use sterna_wire::resp;
use tokio::sync::Notify;
use tokio::time::{Instant, interval, timeout};

use super::connection::{Connection, MESSAGE_BYTES_MAX, SILENCE_MAX};
use super::deadlines::{Change, Deadlines};
use super::slots::is_one_slot;
use super::source::{self, Source, temporary_file};
use super::spool::Spool;
use super::target::{Batch, Target, TargetClient};
use super::translate::Translator;
use super::{DATABASES, now_ms, parse, text};
use crate::cli::signals::stop_signal;
use crate::cli::{CommandError, Result};

/// How often to acknowledge the applied offset, and to ask the source for its own.
const REPORT_EVERY: Duration = Duration::from_millis(250);
/// Sterna counts as current when its lag falls below `CURRENT_LAG`, and as behind when it exceeds `BEHIND_LAG`.
const CURRENT_LAG: Duration = Duration::from_secs(1);
const BEHIND_LAG: Duration = Duration::from_secs(3);
/// A larger transaction is applied in parts, because it might exceed the limit of a write.
const TRANSACTION_BYTES_MAX: usize = 1 << 20;
const CROSS_SLOT_ADVICE: &str = "The keyspace has several partitions, so your application would get this error, too: give the keys of \
    such commands a common {tag}, or use a keyspace without `partitions`\n";

/// What the connection to the source shares with the [`Follower`].
pub(super) struct Link {
    spool: RefCell<Spool>,
    has_received: Notify,
    /// Sterna has the writes before this offset.
    applied: Cell<u64>,
    /// Why the replication stream has ended.
    failure: OnceCell<io::Error>,
}

impl Link {
    pub(super) fn new(offset: u64) -> io::Result<Self> {
        Ok(Self {
            spool: RefCell::new(Spool::new().map_err(temporary_file)?),
            has_received: Notify::new(),
            applied: Cell::new(offset),
            failure: OnceCell::new(),
        })
    }

    /// Spools what the source sends, and acknowledges what Sterna has applied.
    pub(super) async fn run(&self, connection: Connection) -> Infallible {
        let Err(error) = self.receive(connection).await;
        self.failure.get_or_init(|| error);
        std::future::pending().await
    }

    async fn receive(&self, mut connection: Connection) -> io::Result<Infallible> {
        let (mut reports, mut received_at) = (interval(REPORT_EVERY), Instant::now());
        loop {
            let bytes = std::mem::take(&mut connection.received);
            if !bytes.is_empty() {
                let pushed = self.spool.borrow_mut().push(&bytes);
                pushed.map_err(temporary_file)?;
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

/// Applies the source's replication stream to Sterna.
pub(super) struct Follower<'a> {
    pub(super) link: &'a Link,
    pub(super) source: &'a Source,
    pub(super) client: TargetClient<'a>,
    pub(super) stream: WriteStream,
    /// Whether to go on after something was left out.
    pub(super) allows_losses: bool,
    pub(super) bar: ProgressBar,
    /// Gets a line for each loss, and whenever Sterna becomes current or falls behind.
    pub(super) out: &'a mut dyn Write,
}

impl Follower<'_> {
    /// Follows until Sterna has all that the source had when `stop` resolved, or until an error. Then restores the true deadlines.
    pub(super) async fn run(&mut self, stop: Pin<&mut impl Future<Output = ()>>) -> Result<()> {
        let followed = self.follow(stop).await;
        let mut commands = self.stream.deadlines.release();
        followed.and(write_all(&mut self.client, &mut commands).await)
    }

    async fn follow(&mut self, mut stop: Pin<&mut impl Future<Output = ()>>) -> Result<()> {
        let link = self.link;
        let mut lag = Lag::default();
        let mut is_stopping = false;
        let mut second_stop = None;
        let failure = loop {
            if !is_stopping && stop.as_mut().now_or_never().is_some() {
                (is_stopping, lag.mark, lag.polled_at) = (true, None, None);
                second_stop = Some(Box::pin(stop_signal()?));
                self.say("ending: Sterna gets the last writes of the source")?;
            }
            if second_stop
                .as_mut()
                .is_some_and(|it| it.now_or_never().is_some())
            {
                let why =
                    || io::Error::other("the move was stopped before Sterna had the last writes");
                break Some(link.failure.get_or_init(why));
            }
            if let Err(error) = lag.ask(self.source).await {
                link.failure.get_or_init(|| error);
            }
            let is_idle = self.apply().await?;
            let (has_mark, change) = lag.update(link.applied.get());
            if is_stopping && has_mark {
                break None;
            }
            if let Some(line) = change.filter(|_| !is_stopping) {
                self.say(line)?;
            }
            let writes = self.stream.writes;
            let behind = lag.describe(link.applied.get());
            self.bar.set_message(format!("{writes} writes; {behind}"));
            if is_idle && let Some(failure) = link.failure.get() {
                break Some(failure);
            }
            if is_idle {
                _ = timeout(REPORT_EVERY, link.has_received.notified()).await;
            }
        };
        failure.map_or(Ok(()), |failure| {
            Err(CommandError::Stopped(format!(
                "the source {}: {failure}\nSterna has all {} writes that have arrived, but the source may have had later ones",
                self.source.address, self.stream.writes
            )))
        })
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
            if !self.stream.next(&mut batch, &mut losses) {
                let more = self.link.spool.borrow_mut().take();
                let more =
                    more.map_err(|it| CommandError::Stopped(temporary_file(it).to_string()))?;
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
            self.say(&loss)?;
        }
        if self.stream.transaction.is_none() {
            self.link.applied.set(self.stream.offset);
        }
        Ok(is_idle)
    }

    fn say(&mut self, line: &str) -> io::Result<()> {
        self.bar.suspend(|| writeln!(self.out, "{line}"))?;
        self.out.flush()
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
    /// See [`Target::has_slots`].
    has_slots: bool,
    pub(super) writes: u64,
    pub(super) losses: u64,
}

impl WriteStream {
    pub(super) fn new(offset: u64, database: u64, deadlines: Deadlines, target: &Target) -> Self {
        Self {
            unread: Bytes::new(),
            offset,
            database,
            transaction: None,
            deadlines,
            has_slots: target.has_slots(),
            writes: 0,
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
    fn next(&mut self, batch: &mut Batch, losses: &mut Vec<String>) -> bool {
        let before = self.unread.len();
        let Some(message) = resp::decode(&mut self.unread) else {
            return false;
        };
        self.offset += (before - self.unread.len()) as u64;
        let words = words_of(message).unwrap_or_default();
        let Some((name, arguments)) = words.split_first() else {
            losses.push("the source has sent something that is no command".to_owned());
            return true;
        };
        match (name.to_ascii_uppercase().as_slice(), arguments) {
            (b"SELECT", [number]) => self.database = parse(number).unwrap_or(u64::MAX),
            (b"MULTI", _) => self.transaction = Some((Vec::new(), self.offset)),
            (b"EXEC", _) => self.commit(batch),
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
        true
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

/// Measures how long a write of the source takes to reach Sterna, by asking the source for its offset.
#[derive(Default)]
struct Lag {
    connection: Option<Connection>,
    /// An offset that Sterna has not reached yet, and when the source had it.
    mark: Option<(u64, Instant)>,
    polled_at: Option<Instant>,
    is_current: bool,
}

impl Lag {
    async fn ask(&mut self, source: &Source) -> io::Result<()> {
        if self.mark.is_some() || self.polled_at.is_some_and(|at| at.elapsed() < REPORT_EVERY) {
            return Ok(());
        }
        let now = *self.polled_at.insert(Instant::now());
        // The source may have closed an idle connection; then reconnect.
        if let Some(connection) = &mut self.connection
            && let Ok(offset) = source::offset(connection).await
        {
            self.mark = offset.map(|it| (it, now));
            return Ok(());
        }
        let mut connection = source.connect().await?;
        self.mark = source::offset(&mut connection).await?.map(|it| (it, now));
        self.connection = Some(connection);
        Ok(())
    }

    /// Returns whether the mark is reached, and a line if Sterna has become current or has fallen behind.
    fn update(&mut self, applied: u64) -> (bool, Option<&'static str>) {
        let Some((offset, since)) = self.mark else {
            return (false, None);
        };
        let is_reached = self.mark.take_if(|_| applied >= offset).is_some();
        let line = if !self.is_current && is_reached && since.elapsed() < CURRENT_LAG {
            Some("current: to switch, stop the writers of the source, and then press Ctrl-C")
        } else if self.is_current && since.elapsed() > BEHIND_LAG {
            Some("behind: the source writes faster than Sterna takes it")
        } else {
            None
        };
        self.is_current ^= line.is_some();
        (is_reached, line)
    }

    fn describe(&self, applied: u64) -> String {
        match self.mark.filter(|_| !self.is_current) {
            Some((offset, _)) => {
                format!(
                    "at least {} behind",
                    HumanBytes(offset.saturating_sub(applied))
                )
            }
            None if self.is_current => "current".to_owned(),
            None => "catching up".to_owned(),
        }
    }
}
