//! Runs cases on data of one size, and times them and another client.

use std::io;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use crate::cases::{Case, Data, fill_in};
use crate::client::Client;
use crate::node::Node;

/// A warm command is repeated this often, or for [`REPEAT_FOR`]. The median counts.
const REPETITIONS: usize = 9;
const REPEAT_FOR: Duration = Duration::from_millis(100);
/// The pause between two reads of the other client.
const READ_EVERY: Duration = Duration::from_millis(1);
/// The other client reads on for this long after a destructive command, whose work may outlast its reply.
const AFTERMATH: Duration = Duration::from_millis(100);

#[derive(Clone, Default)]
pub(crate) struct Timing {
    pub(crate) time: Duration,
    /// The longest wait of the other client.
    pub(crate) wait: Duration,
    /// An error that either client got.
    pub(crate) error: Option<String>,
}

/// One case at one size.
#[derive(Clone, Default)]
pub(crate) struct Timings {
    pub(crate) warm: Timing,
    pub(crate) cold: Timing,
    pub(crate) redis: Timing,
}

/// Cases with their results.
type Rows<'a> = Vec<(&'a Case, &'a mut Timings)>;

pub(crate) struct Run {
    size: usize,
    /// Counts the commands; see [`fill_in`].
    serial: usize,
    began: Instant,
}

impl Run {
    pub(crate) fn new(size: usize, began: Instant) -> Self {
        Self {
            size,
            serial: 0,
            began,
        }
    }

    /// Measures cases on an empty node and on a redis-server.
    pub(crate) fn measure(
        &mut self,
        mut rows: Rows<'_>,
        node: &mut Node,
        redis: &str,
    ) -> io::Result<()> {
        let mut redis_client = Client::open(redis)?;
        redis_client.require(&["FLUSHALL"])?;
        for data in Data::ALL {
            if rows.iter().any(|(case, _)| case.data == data) {
                self.progress(&format!("loading {}", data.name()));
                data.load(&mut Client::open(&node.address)?, self.size)?;
                data.load(&mut redis_client, self.size)?;
            }
        }
        node.save()?;
        self.progress("measuring Redis");
        for (case, timings) in &mut rows {
            timings.redis = self.time(redis, case, REPETITIONS)?;
            if case.is_destructive {
                case.data.load(&mut redis_client, self.size)?;
            }
        }
        redis_client.require(&["FLUSHALL"])?;
        while !rows.is_empty() {
            self.progress(&format!("{} cases left", rows.len()));
            self.measure_round(next_round(&mut rows), node)?;
        }
        Ok(())
    }

    fn measure_round(&mut self, mut round: Rows<'_>, node: &mut Node) -> io::Result<()> {
        if round.iter().any(|(case, _)| case.is_destructive) {
            node.restore()?;
            for (case, timings) in &mut round {
                timings.cold = self.time(&node.address, case, 1)?;
            }
            node.restore()?;
            for (case, timings) in &mut round {
                Client::open(&node.address)?.call(&fill_in(case.data.warm_up(), self.size, 0))?;
                timings.warm = self.time(&node.address, case, 1)?;
            }
        } else {
            node.restart()?;
            for (case, timings) in round {
                timings.cold = self.time(&node.address, case, 1)?;
                timings.warm = self.time(&node.address, case, REPETITIONS)?;
            }
        }
        Ok(())
    }

    fn time(&mut self, address: &str, case: &Case, repetitions: usize) -> io::Result<Timing> {
        let (mut client, other) = (Client::open(address)?, Client::open(address)?);
        std::thread::scope(|scope| {
            let (running, ended) = mpsc::channel();
            let reader = scope.spawn(move || read_small_key(other, &ended));
            let (mut times, mut error, began) = (Vec::new(), None, Instant::now());
            while times.len() < repetitions && (times.is_empty() || began.elapsed() < REPEAT_FOR) {
                self.serial += 1;
                let command = fill_in(case.command, self.size, self.serial);
                let sent = Instant::now();
                let reply = client.call(&command);
                times.push(sent.elapsed());
                error = reply.unwrap_or_else(|error| Some(format!("no reply: {error}")));
                if error.is_some() {
                    break;
                }
                if case.is_destructive {
                    std::thread::park_timeout(AFTERMATH);
                    break;
                }
            }
            drop(running);
            let broke = |_| io::Error::other("the other client has panicked");
            let (wait, others_error) = reader.join().map_err(broke)?;
            times.sort();
            Ok(Timing {
                time: times.get(times.len() / 2).copied().unwrap_or_default(),
                wait,
                error: error.or(others_error.map(|error| format!("the other client: {error}"))),
            })
        })
    }

    fn progress(&self, what: &str) {
        let seconds = self.began.elapsed().as_secs();
        eprintln!("{seconds:>4} s  size {}: {what}", self.size);
    }
}

/// Takes the cases that share a restart: the next one of each key. The destructive ones come last.
fn next_round<'a>(rows: &mut Rows<'a>) -> Rows<'a> {
    let is_destructive = rows.iter().all(|(case, _)| case.is_destructive);
    let take = |data| {
        let is_next = |case: &Case| case.data == data && case.is_destructive == is_destructive;
        let index = rows.iter().position(|(case, _)| is_next(case))?;
        Some(rows.remove(index))
    };
    Data::ALL.into_iter().filter_map(take).collect()
}

/// Reads until the sender of `ended` is dropped. Returns the longest wait, and the first error.
fn read_small_key(mut client: Client, ended: &Receiver<()>) -> (Duration, Option<String>) {
    let (mut wait, mut error) = (Duration::ZERO, None);
    loop {
        let sent = Instant::now();
        let reply = client.call("GET small");
        wait = wait.max(sent.elapsed());
        error = error.or(reply.unwrap_or_else(|error| Some(error.to_string())));
        if ended.recv_timeout(READ_EVERY) != Err(RecvTimeoutError::Timeout) {
            return (wait, error);
        }
    }
}
