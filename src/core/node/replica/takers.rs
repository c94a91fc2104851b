//! Programs that wait for something to take, such as `BLPOP`. Those that have waited longest are served first.
//!
//! A program that is woken, or has waited for a while, goes back to its client's node, which sends it again if the client is still there.
//! Until it is back, it keeps its place in the line.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::evaluation::{ProgramOutcome, Task};
use crate::node::event::Output;
use crate::node::pending::Pending;
use crate::request::{Operation, Outcome};
use crate::{Duration, Time, Wall};

/// A program waits at most this long. Then its client must ask again, because it may have left.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a program keeps its place while it is away.
const AWAY_MAX: Duration = Duration::from_millis(100);

/// The answer to a program that was woken, has waited for long enough, or has done a part of its work.
pub(super) const SEND_AGAIN: Outcome = Outcome::Evaluated(ProgramOutcome::SendAgain);

/// A program that has found nothing to take.
#[derive(Debug)]
struct Waiting {
    program: Pending,
    keys: Vec<Bytes>,
    until: Time,
}

/// The programs of a partition that wait.
#[derive(Debug, Default)]
pub(super) struct Takers {
    /// In the order of [`since`].
    waiting: Vec<Waiting>,
    /// The places of those that are away, and until when they are kept.
    away: BTreeMap<Wall, Time>,
    /// Those that are back before earlier ones, in order.
    back: Vec<Pending>,
}

/// Since when the client of a program waits. Nodes of earlier releases do not say.
fn since(program: &Pending) -> Option<Wall> {
    let Operation::Task(_, task) = &program.request.operation else {
        return None;
    };
    let Task::Commands { since, .. } = &**task else {
        return None;
    };
    *since
}

impl Takers {
    /// A program has found nothing in these keys.
    pub(super) fn wait(&mut self, program: Pending, keys: Vec<Bytes>, now: Time) {
        let until = now.after(WAIT_MAX.min(program.request.wait));
        let own = since(&program);
        let place = self.waiting.partition_point(|it| since(&it.program) <= own);
        self.waiting.insert(
            place,
            Waiting {
                program,
                keys,
                until,
            },
        );
    }

    /// Lets clients ask again that wait for this key: as many as it has things to take.
    pub(super) fn wake(&mut self, key: &Bytes, count: usize, now: Time, outputs: &mut Vec<Output>) {
        self.send_away(|waiting| waiting.keys.contains(key), count, now, outputs);
    }

    /// Lets those ask again that have waited for long enough.
    pub(super) fn expire(&mut self, now: Time, outputs: &mut Vec<Output>) {
        let is_over = |waiting: &mut Waiting| waiting.until.min(waiting.program.deadline) <= now;
        self.send_away(is_over, usize::MAX, now, outputs);
    }

    fn send_away(
        &mut self,
        is_meant: impl FnMut(&mut Waiting) -> bool,
        most: usize,
        now: Time,
        outputs: &mut Vec<Output>,
    ) {
        for Waiting { program, .. } in self.waiting.extract_if(.., is_meant).take(most) {
            self.away
                .extend(since(&program).zip(Some(now.after(AWAY_MAX))));
            program.reply(SEND_AGAIN, outputs);
        }
    }

    /// Keeps a program that was away until it is its turn. Returns any other.
    pub(super) fn admit(&mut self, program: Pending) -> Option<Pending> {
        let own = since(&program);
        if own.and_then(|own| self.away.remove(&own)).is_none() {
            return Some(program);
        }
        let place = self.back.partition_point(|other| since(other) <= own);
        self.back.insert(place, program);
        None
    }

    /// Takes the programs whose turn it is.
    pub(super) fn take_due(&mut self, now: Time) -> impl Iterator<Item = Pending> {
        while let Some(first) = self.away.first_entry()
            && *first.get() <= now
        {
            first.remove();
        }
        let first = self.away.keys().next().copied();
        let is_due = |program: &Pending| first.is_none() || since(program) < first;
        self.back.drain(..self.back.partition_point(is_due))
    }

    /// Takes all programs.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Pending> {
        let Self { waiting, back, .. } = std::mem::take(self);
        let waiting = waiting.into_iter().map(|waiting| waiting.program);
        back.into_iter().chain(waiting)
    }
}
