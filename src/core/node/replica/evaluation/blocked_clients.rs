//! Command batches that wait for something to take, such as `BLPOP`. Those that have waited longest are served first.
//!
//! A command batch that waits here is finished: it never takes anything. When it is woken, or has waited for a while, it goes back to its
//! client's node, which sends it again if the client is still there. Until it is back, it keeps its place in the line.
//!
//! Each new element wakes one command batch. If that does not take it, the wake-up passes to the next.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::evaluation::{Task, TaskOutcome, Wanted};
use crate::node::event::Output;
use crate::node::pending::Pending;
use crate::request::{Operation, Outcome};
use crate::{Duration, Time, Wall};

/// A command batch waits at most this long. Then its client must ask again, because it may have left.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a command batch keeps its place while it is away.
const AWAY_MAX: Duration = Duration::from_millis(100);
/// If a command batch that was woken is not back after so long, its node may have failed. More than a round trip between regions.
const WOKEN_MAX: Duration = Duration::from_millis(500);

/// The answer to a command batch that was woken, has waited for long enough, or has done an element of its work.
pub(crate) const SEND_AGAIN: Outcome = Outcome::Evaluated(TaskOutcome::SendAgain);

/// The place of a command batch: since when its client waits, and a number that makes it unique.
type Place = (Option<Wall>, u64);

/// A command batch that has found nothing to take.
#[derive(Debug)]
struct Waiting {
    batch: Pending,
    keys: Vec<Bytes>,
    wanted: Wanted,
    until: Time,
}

/// The command batches that compete for the same elements of a key.
#[derive(Debug, Default)]
struct Line {
    waiting: BTreeSet<Place>,
    /// How many were woken, and are not back.
    woken: usize,
}

/// A wake-up that its command batch has not used yet.
#[derive(Debug)]
struct Woken {
    key: Bytes,
    wanted: Wanted,
    until: Time,
}

/// The command batches of a partition that wait.
#[derive(Debug, Default)]
pub(crate) struct BlockedClients {
    waiting: BTreeMap<Place, Waiting>,
    last_place: u64,
    lines: BTreeMap<Bytes, BTreeMap<Wanted, Line>>,
    woken: BTreeMap<Place, Woken>,
    /// The places of those that are away, and until when they are kept.
    away: BTreeMap<Wall, Time>,
    /// Those that are back before earlier ones, in order.
    back: Vec<Pending>,
}

/// Since when the client of a command batch waits. Nodes of earlier releases do not say.
pub(crate) fn since(batch: &Pending) -> Option<Wall> {
    let Operation::Task(_, task) = &batch.request.operation else {
        return None;
    };
    let Task::Commands { since, .. } = &**task else {
        return None;
    };
    *since
}

impl BlockedClients {
    /// A command batch has found nothing in these keys.
    pub(crate) fn wait(&mut self, batch: Pending, keys: Vec<Bytes>, wanted: Wanted, now: Time) {
        self.last_place += 1;
        let place = (since(&batch), self.last_place);
        for key in &keys {
            let lines = self.lines.entry(key.clone()).or_default();
            lines
                .entry(wanted.clone())
                .or_default()
                .waiting
                .insert(place);
        }
        let until = now
            .after(WAIT_MAX.min(batch.request.wait))
            .min(batch.deadline);
        self.waiting.insert(
            place,
            Waiting {
                batch,
                keys,
                wanted,
                until,
            },
        );
    }

    /// Wakes one command batch for each element added to a key. If none was added, wakes one anyway, unless one is awake: elements may be left.
    pub(crate) fn wake(&mut self, key: &Bytes, added: usize, now: Time, outputs: &mut Vec<Output>) {
        let Some(lines) = self.lines.get(key) else {
            return;
        };
        let count = |(wanted, line): (&Wanted, &Line)| match wanted {
            Wanted::Entries => (Wanted::Entries, usize::MAX),
            Wanted::Element | Wanted::Group(_) => {
                (wanted.clone(), added.max(usize::from(line.woken == 0)))
            }
        };
        for (wanted, count) in Vec::from_iter(lines.iter().map(count)) {
            self.wake_line(key, &wanted, count, now, outputs);
        }
    }

    /// The command batch of a client that waits since then was evaluated again. Its wake-up is used if `is_used` says so of the key.
    pub(crate) fn on_evaluated(
        &mut self,
        since: Wall,
        is_used: impl Fn(&Bytes) -> bool,
        now: Time,
        outputs: &mut Vec<Output>,
    ) {
        let own = (Some(since), 0)..=(Some(since), u64::MAX);
        let first = self.woken.extract_if(own, |_, _| true).next();
        if let Some((_, woken)) = first {
            let passed_on = usize::from(!is_used(&woken.key));
            self.end_wake_up(&woken, passed_on, now, outputs);
        }
    }

    /// The client that has waited since then has left.
    pub(crate) fn on_left(&mut self, since: Wall, now: Time, outputs: &mut Vec<Output>) {
        self.away.remove(&since);
        self.on_evaluated(since, |_| false, now, outputs);
    }

    /// Lets those ask again that have waited for long enough, and passes on the wake-ups of those that are not back.
    pub(crate) fn expire(&mut self, now: Time, outputs: &mut Vec<Output>) {
        let lost = Vec::from_iter(self.woken.extract_if(.., |_, woken| woken.until <= now));
        for (_, woken) in lost {
            self.end_wake_up(&woken, 1, now, outputs);
        }
        let over = self
            .waiting
            .iter()
            .filter(|(_, waiting)| waiting.until <= now);
        for place in Vec::from_iter(over.map(|(place, _)| *place)) {
            self.send_away(place, now, outputs);
        }
    }

    /// Lets all ask again at the next tick, because what they have found may never be committed.
    pub(crate) fn wake_all(&mut self) {
        self.waiting
            .values_mut()
            .for_each(|waiting| waiting.until = Time(0));
    }

    fn end_wake_up(
        &mut self,
        woken: &Woken,
        passed_on: usize,
        now: Time,
        outputs: &mut Vec<Output>,
    ) {
        self.change_line(&woken.key, &woken.wanted, |line| line.woken -= 1);
        self.wake_line(&woken.key, &woken.wanted, passed_on, now, outputs);
    }

    fn wake_line(
        &mut self,
        key: &Bytes,
        wanted: &Wanted,
        count: usize,
        now: Time,
        outputs: &mut Vec<Output>,
    ) {
        let line = self.lines.get(key).and_then(|lines| lines.get(wanted));
        let first = line.into_iter().flat_map(|line| &line.waiting).take(count);
        for place in Vec::from_iter(first.copied()) {
            if *wanted != Wanted::Entries {
                self.change_line(key, wanted, |line| line.woken += 1);
                let (key, wanted, until) = (key.clone(), wanted.clone(), now.after(WOKEN_MAX));
                self.woken.insert(place, Woken { key, wanted, until });
            }
            self.send_away(place, now, outputs);
        }
    }

    fn send_away(&mut self, place: Place, now: Time, outputs: &mut Vec<Output>) {
        let Some(waiting) = self.waiting.remove(&place) else {
            return;
        };
        for key in &waiting.keys {
            self.change_line(key, &waiting.wanted, |line| _ = line.waiting.remove(&place));
        }
        self.away.extend(place.0.zip(Some(now.after(AWAY_MAX))));
        waiting.batch.reply(SEND_AGAIN, outputs);
    }

    /// Forgets the line if it is empty afterwards.
    fn change_line(&mut self, key: &Bytes, wanted: &Wanted, change: impl FnOnce(&mut Line)) {
        let Some(lines) = self.lines.get_mut(key) else {
            return;
        };
        if let Some(line) = lines.get_mut(wanted) {
            change(line);
            if line.waiting.is_empty() && line.woken == 0 {
                lines.remove(wanted);
            }
        }
        if lines.is_empty() {
            self.lines.remove(key);
        }
    }

    /// Keeps a command batch that was away until it is its turn. Returns any other.
    pub(crate) fn admit(&mut self, batch: Pending) -> Option<Pending> {
        let own = since(&batch);
        if own.and_then(|own| self.away.remove(&own)).is_none() {
            return Some(batch);
        }
        let place = self.back.partition_point(|other| since(other) <= own);
        self.back.insert(place, batch);
        None
    }

    /// Takes the command batches whose turn it is.
    pub(crate) fn take_due(&mut self, now: Time) -> impl Iterator<Item = Pending> {
        while let Some(first) = self.away.first_entry()
            && *first.get() <= now
        {
            first.remove();
        }
        let first = self.away.keys().next().copied();
        let is_due = |batch: &Pending| first.is_none() || since(batch) < first;
        self.back.drain(..self.back.partition_point(is_due))
    }

    /// Takes all command batches. The next leader refuses their old fences, so their nodes must send them again.
    pub(crate) fn take_all(&mut self) -> impl Iterator<Item = Pending> {
        let Self { waiting, back, .. } = std::mem::take(self);
        let waiting = waiting.into_values().map(|waiting| waiting.batch);
        back.into_iter().chain(waiting)
    }
}
