//! Sends steps to both servers, and compares the replies.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crate::allowed;
use crate::connection::Connection;
use crate::contents::{Contents, compare_dumps};
use crate::generator::{CONNECTIONS, Command, Step};
use crate::notifications::Listeners;
use crate::replies::{Reply, Rule};

/// The addresses of both servers. Their data is deleted.
#[derive(Clone, Debug)]
pub struct Servers {
    /// The server to test, as `host:port`.
    pub ours: String,
    /// The one that is right.
    pub theirs: String,
    /// A node of another region than `ours`. It is only read.
    pub second_region: Option<String>,
}

/// Errors of a server that has too much to do. It may not know whether it did a command.
const SLOW: [&str; 4] = ["UNKNOWN ", "LOADING ", "TRYAGAIN ", "ERR nothing happened"];
/// With such a server, this is tried so often.
const ATTEMPTS: usize = 10;
/// The second region is read so often, with a pause, until it has all changes.
const READS: usize = 400;
const READ_PAUSE: Duration = Duration::from_millis(25);
/// Each server adds a time to live to its own clock, when it gets the command.
const EXPIRY_TOLERANCE_MILLIS: i64 = 5_000;

/// Where replies differ.
#[derive(Clone, Debug)]
pub(crate) struct Difference {
    /// The number of the step.
    pub(crate) step: usize,
    pub(crate) ours: String,
    pub(crate) theirs: String,
}

/// The same connection to both servers.
pub(crate) struct Pair {
    pub(crate) ours: Connection,
    pub(crate) theirs: Connection,
    /// The commands of a transaction that has begun.
    queued: Vec<Command>,
    /// Both replies to each `DUMP` outside of a transaction.
    dumps: Vec<[Vec<u8>; 2]>,
    /// See [`allowed::ends_seed`].
    pub(crate) has_ended: bool,
}

impl Pair {
    pub(crate) fn open(servers: &Servers) -> io::Result<Self> {
        Ok(Self {
            ours: Connection::open(&servers.ours)?,
            theirs: Connection::open(&servers.theirs)?,
            queued: Vec::new(),
            dumps: Vec::new(),
            has_ended: false,
        })
    }

    pub(crate) fn send(&mut self, commands: &[&Command]) -> io::Result<()> {
        let words = || commands.iter().map(|command| command.words.as_slice());
        self.theirs.send(words())?;
        // If this fails, no reply comes.
        let _failed = self.ours.send(words());
        Ok(())
    }

    /// Whether replies are missing.
    pub(crate) fn is_open(&self) -> bool {
        self.theirs.missing > 0
    }

    /// Receives the replies to a command: `None` if they are equal. Otherwise it also waits for the other replies, so that no command is
    /// done later.
    pub(crate) fn receive(&mut self, command: &Command) -> io::Result<Option<(String, String)>> {
        let theirs = self.theirs.receive()?;
        let ours = match self.receive_ours(command) {
            Ok(ours) => ours,
            Err(error) => return Ok(Some((format!("no reply: {error}"), theirs.to_string()))),
        };
        if SLOW.iter().any(|start| ours.starts_with(start)) {
            self.ours.drain();
            return Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("{}: {ours}", command.line(0)),
            ));
        }
        let name = command.words.first().map(|name| name.to_ascii_uppercase());
        let mut is_equal = |command: &Command, ours: &Reply, theirs: &Reply| {
            self.has_ended |= allowed::ends_seed(command, ours, theirs);
            self.has_ended
                || command.rule.accepts(ours, theirs)
                || allowed::is_allowed(command, ours, theirs)
        };
        let is_equal = match (name.as_deref(), &ours, &theirs) {
            (
                Some(b"EXEC"),
                Reply::Many { kind, items },
                Reply::Many {
                    kind: other_kind,
                    items: others,
                },
            ) => {
                let queued = std::mem::take(&mut self.queued);
                kind == other_kind
                    && items.len() == others.len()
                    && queued.len() == items.len()
                    && queued
                        .iter()
                        .zip(items.iter().zip(others))
                        .all(|(command, (ours, theirs))| is_equal(command, ours, theirs))
            }
            _ => is_equal(command, &ours, &theirs),
        };
        if theirs.starts_with("QUEUED") {
            self.queued.push(command.clone());
        } else if matches!(name.as_deref(), Some(b"EXEC" | b"DISCARD")) {
            self.queued.clear();
        }
        if let (Rule::Dump, Reply::One { kind: b'$', text }, Reply::One { text: other, .. }) =
            (command.rule, &ours, &theirs)
        {
            self.dumps.push([text.clone(), other.clone()]);
        }
        if is_equal || self.has_ended {
            return Ok(None);
        }
        self.ours.drain();
        Ok(Some((ours.to_string(), theirs.to_string())))
    }

    /// The next reply of the server to test. If `SCAN` ends a pipeline, it goes on through all partitions, and joins the pages.
    fn receive_ours(&mut self, command: &Command) -> io::Result<Reply> {
        let (mut reply, mut earlier) = (self.ours.receive()?, Vec::new());
        while command.is_scan()
            && self.ours.missing == 0
            && let Reply::Many { items, .. } = &mut reply
            && let [
                Reply::One { text: cursor, .. },
                Reply::Many { items: keys, .. },
            ] = items.as_mut_slice()
        {
            keys.append(&mut earlier);
            if cursor == b"0" {
                break;
            }
            earlier = std::mem::take(keys);
            let mut words = command.words.clone();
            words.splice(1..2, [cursor.clone()]);
            self.ours.send([words.as_slice()].into_iter())?;
            reply = self.ours.receive()?;
        }
        Ok(reply)
    }
}

/// Deletes all data and scripts of both servers, and turns their notifications off.
pub(crate) fn flush(servers: &Servers) -> io::Result<()> {
    for address in [&servers.ours, &servers.theirs] {
        let mut connection = Connection::open(address)?;
        for command in [
            "CONFIG SET notify-keyspace-events ",
            "FLUSHALL",
            "SCRIPT FLUSH",
        ] {
            connection.prepare(command)?;
        }
    }
    Ok(())
}

/// Repeats what begins with [`flush`] if a server is too slow.
pub(crate) fn patiently<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 1..ATTEMPTS {
        match attempt() {
            // The second one is a read without an answer in time.
            Err(error)
                if [io::ErrorKind::TimedOut, io::ErrorKind::WouldBlock].contains(&error.kind()) => {
            }
            result => return result,
        }
    }
    attempt()
}

/// Deletes all data, and sends the steps until replies differ. An error means that a server cannot be reached.
pub(crate) fn run(
    servers: &Servers,
    steps: &[Step],
    restart: &mut dyn FnMut(),
) -> io::Result<Option<Difference>> {
    patiently(|| attempt(servers, steps, restart))
}

fn open_pairs(servers: &Servers) -> io::Result<BTreeMap<usize, Pair>> {
    let pairs = (0..CONNECTIONS).map(|index| Ok((index, Pair::open(servers)?)));
    pairs.collect()
}

/// Waits until the second region has the keys that it should have after so many steps.
#[expect(
    clippy::disallowed_methods,
    reason = "a region does not tell Redis clients when it has all changes"
)]
fn compare_second_region(servers: &Servers, done: usize) -> io::Result<Option<Difference>> {
    let Some(address) = &servers.second_region else {
        return Ok(None);
    };
    let expected = Contents::read(&servers.theirs)?;
    let mut difference = None;
    for _ in 0..READS {
        difference = Contents::read(address)?.difference(&expected, EXPIRY_TOLERANCE_MILLIS);
        if difference.is_none() {
            break;
        }
        std::thread::sleep(READ_PAUSE);
    }
    Ok(difference.map(|(ours, theirs)| Difference {
        step: done.saturating_sub(1),
        ours: format!("in the second region, {ours}"),
        theirs,
    }))
}

fn attempt(
    servers: &Servers,
    steps: &[Step],
    restart: &mut dyn FnMut(),
) -> io::Result<Option<Difference>> {
    flush(servers)?;
    let mut pairs = open_pairs(servers)?;
    let mut done = 0;
    let mut listeners = None;
    let is_read_before = |step: &Step| servers.second_region.is_some() && step.flushes();
    for pipeline in steps.chunk_by(|a, b| a.pipeline == b.pipeline && !is_read_before(b)) {
        if pipeline.iter().any(Step::is_restart) {
            restart();
            // The other server loses its connections and scripts, too.
            Connection::open(&servers.theirs)?.call("SCRIPT FLUSH")?;
            pairs = open_pairs(servers)?;
        }
        if pipeline.iter().any(Step::is_listen) {
            listeners = Some(Listeners::open(servers)?);
        }
        if pipeline.iter().any(is_read_before)
            && let Some(difference) = compare_second_region(servers, done)?
        {
            return Ok(Some(difference));
        }
        let connection = pipeline.first().map(|step| step.connection);
        let Some(pair) = connection.and_then(|connection| pairs.get_mut(&connection)) else {
            continue;
        };
        let commands: Vec<&Command> = pipeline.iter().flat_map(|step| &step.commands).collect();
        pair.send(&commands)?;
        for step in pipeline {
            for command in &step.commands {
                if let Some((ours, theirs)) = pair.receive(command)? {
                    return Ok(Some(Difference {
                        step: done,
                        ours,
                        theirs,
                    }));
                }
            }
            done += 1;
        }
        if pair.has_ended {
            return Ok(None);
        }
    }
    if let Some(difference) = compare_second_region(servers, done)? {
        return Ok(Some(difference));
    }
    let mut found = match &mut listeners {
        Some(listeners) => listeners.difference(servers)?,
        None => None,
    };
    for [ours, theirs] in pairs.values().flat_map(|pair| &pair.dumps) {
        found = found.or(compare_dumps(&servers.theirs, [ours, theirs])?);
    }
    Ok(found.map(|(ours, theirs)| Difference {
        step: done.saturating_sub(1),
        ours,
        theirs,
    }))
}

/// Leaves out steps as long as there is still a difference.
pub(crate) fn shrink(
    servers: &Servers,
    mut steps: Vec<Step>,
    mut difference: Difference,
    restart: &mut dyn FnMut(),
) -> io::Result<(Vec<Step>, Difference)> {
    steps.truncate(difference.step + 1);
    // Shrinking a difference that does not come back would end at an unrelated one.
    if run(servers, &steps, restart)?.is_none() {
        return Ok((steps, difference));
    }
    let mut size = steps.len().div_ceil(2);
    loop {
        let mut start = 0;
        let mut is_shorter = false;
        while start < steps.len() {
            let end = (start + size).min(steps.len());
            let mut fewer = steps.clone();
            fewer.drain(start..end);
            // Without its `EXEC`, a transaction gets the keys of other slots. That is another difference.
            let crosses = |one: &Difference| one.ours.contains("CROSSSLOT");
            let found = run(servers, &fewer, restart)?;
            match found.filter(|found| crosses(found) == crosses(&difference)) {
                Some(found) => {
                    fewer.truncate(found.step + 1);
                    (steps, difference, is_shorter) = (fewer, found, true);
                }
                None => start = end,
            }
        }
        if size == 1 && !is_shorter {
            return Ok((steps, difference));
        }
        size = size.div_ceil(2);
    }
}
