//! Clients that are blocked in a command such as `BLPOP`. The longest waiter is served first.
//!
//! A blocked command batch never consumes anything here. When it is woken, or has waited for a while, it goes back to its client's node,
//! which resends it if the client is still connected. Until it is back, it keeps its place in the queue.
//!
//! Each new element wakes one client. If that client does not consume the element, the wake-up passes to the next.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::evaluation::{Task, Wanted};
use crate::node::requests::{Effect, Pending, Reason, RequestStage, SEND_AGAIN, Ticket};
use crate::node::services::StepContext;
use crate::request::Operation;
use crate::{Duration, Time, Wall};

use super::renewals::{Renewal, Renewals};

/// A command batch waits at most this long. Then its client must ask again, because it may have left.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// How long a command batch keeps its place while its node resends it.
const RESEND_MAX: Duration = Duration::from_millis(100);
/// If a command batch that was woken is not back after this long, its node may have failed. More than a round trip between regions.
const WAKE_UP_MAX: Duration = Duration::from_millis(500);

/// A place in a queue: when the client began to wait, and a number that breaks ties.
type Place = (Option<Wall>, u64);

/// A blocked command batch.
#[derive(Debug)]
struct BlockedBatch {
    batch: Ticket,
    keys: Vec<Bytes>,
    wanted: Wanted,
    until: Time,
    /// How often it has been [renewed](super::renewals) since its last round. `None` if it needs a round.
    renewed: Option<u8>,
}

/// The command batches that compete for the same elements of a key.
#[derive(Debug, Default)]
struct WaitQueue {
    waiting: BTreeSet<Place>,
    /// How many batches were woken, and have not been resent yet.
    woken: usize,
}

/// A wake-up that its command batch has not used yet.
#[derive(Debug)]
struct WakeUp {
    key: Bytes,
    wanted: Wanted,
    until: Time,
}

/// The blocked clients of a partition.
#[derive(Debug, Default)]
pub(super) struct BlockedClients {
    waiting: BTreeMap<Place, BlockedBatch>,
    last_place: u64,
    queues: BTreeMap<Bytes, BTreeMap<Wanted, WaitQueue>>,
    woken: BTreeMap<Place, WakeUp>,
    /// The batches that are being resent, by the start of their wait, and until when each keeps its place.
    resending: BTreeMap<Wall, Time>,
    /// Resent batches that have overtaken earlier ones, by the start of their wait.
    resent: Vec<(Option<Wall>, Ticket)>,
    renewals: Renewals,
}

/// When the client of a command batch began to wait. `None` if it has no blocking command.
pub(super) fn since(batch: &Pending) -> Option<Wall> {
    let Operation::Task(_, task) = &batch.request.operation else {
        return None;
    };
    let (Task::Commands { since, .. } | Task::LoggedCommands { since, .. }) = &**task else {
        return None;
    };
    *since
}

impl BlockedClients {
    /// Blocks a command batch on these keys.
    pub(super) fn wait(
        &mut self,
        batch: Ticket,
        keys: &[Bytes],
        wanted: &Wanted,
        step: &mut StepContext<'_>,
    ) {
        let renewed = (*wanted == Wanted::Element).then_some(0);
        self.block(batch, keys.to_vec(), wanted, renewed, step);
    }

    /// Blocks a resent command batch again without a round, if that would only do the same. Returns whether it has.
    pub(super) fn renew(&mut self, ticket: Ticket, step: &mut StepContext<'_>) -> bool {
        let pending = step.request(ticket);
        let (Some(since), Some(batch)) = (since(pending), pending.request.operation.batch()) else {
            return false;
        };
        let Some(Renewal { keys, count, .. }) = self.renewals.take(since, batch) else {
            return false;
        };

        self.resending.remove(&since);
        self.block(ticket, keys, &Wanted::Element, Some(count + 1), step);
        true
    }

    fn block(
        &mut self,
        batch: Ticket,
        keys: Vec<Bytes>,
        wanted: &Wanted,
        renewed: Option<u8>,
        step: &mut StepContext<'_>,
    ) {
        let requests = &mut step.services.requests;
        requests.set_stage(batch, RequestStage::Queued(Reason::Element));
        let pending = requests.get(batch);
        pending.announce_waiting(&mut step.services.outputs);

        self.last_place += 1;
        let place = (since(pending), self.last_place);
        for key in &keys {
            let queues = self.queues.entry(key.clone()).or_default();
            let queue = queues.entry(wanted.clone()).or_default();
            queue.waiting.insert(place);
        }
        let until = step.clocks.time.after(WAIT_MAX.min(pending.request.wait));
        let until = until.min(pending.timeout_at);
        let blocked = BlockedBatch {
            batch,
            keys,
            wanted: wanted.clone(),
            until,
            renewed,
        };
        self.waiting.insert(place, blocked);
    }

    /// Wakes one command batch for each element added to a key. If none was added, wakes one anyway, unless one is awake: elements may be
    /// left.
    pub(super) fn wake(&mut self, key: &Bytes, added: usize, step: &mut StepContext<'_>) {
        self.renewals.on_changed(key);

        let Some(queues) = self.queues.get(key) else {
            return;
        };
        let count = |(wanted, queue): (&Wanted, &WaitQueue)| match wanted {
            Wanted::Entries => (Wanted::Entries, usize::MAX),
            Wanted::Element | Wanted::Group(_) => {
                (wanted.clone(), added.max(usize::from(queue.woken == 0)))
            }
        };
        for (wanted, count) in Vec::from_iter(queues.iter().map(count)) {
            self.wake_queue(key, &wanted, count, step);
        }
    }

    /// Ends the wake-up of the client that blocked at `since`, after its batch was evaluated again. An unused wake-up passes on.
    pub(super) fn on_evaluated(
        &mut self,
        since: Wall,
        is_used: impl Fn(&Bytes) -> bool,
        step: &mut StepContext<'_>,
    ) {
        let own = (Some(since), 0)..=(Some(since), u64::MAX);
        let first = self.woken.extract_if(own, |_, _| true).next();
        if let Some((_, woken)) = first {
            let passed_on = usize::from(!is_used(&woken.key));
            self.end_wake_up(&woken, passed_on, step);
        }
    }

    /// Forgets the client that blocked at `since`, and passes its wake-up on.
    pub(super) fn on_client_gone(&mut self, since: Wall, step: &mut StepContext<'_>) {
        self.resending.remove(&since);
        self.on_evaluated(since, |_| false, step);
    }

    /// Returns the batches that have waited long enough to their nodes, and passes on the wake-ups of those that were not resent.
    pub(super) fn expire(&mut self, step: &mut StepContext<'_>) {
        let now = step.clocks.time;
        let lost = Vec::from_iter(self.woken.extract_if(.., |_, woken| woken.until <= now));
        for (_, woken) in lost {
            self.end_wake_up(&woken, 1, step);
        }

        self.renewals = Renewals::default();
        let over = self.waiting.iter().filter(|(_, it)| it.until <= now);
        for place in Vec::from_iter(over.map(|(place, _)| *place)) {
            self.offer_renewal(place, step);
            self.return_to_sender(place, step);
        }
    }

    fn offer_renewal(&mut self, place: Place, step: &StepContext<'_>) {
        let Some(blocked) = self.waiting.get(&place) else {
            return;
        };
        let batch = step.request(blocked.batch).request.operation.batch();

        // An earlier client that was woken may leave its element, and would then find nobody to pass its wake-up to.
        let has_woken = |key| {
            let queue = self.queues.get(key).and_then(|it| it.get(&blocked.wanted));
            queue.is_some_and(|it| it.woken > 0)
        };

        if let (Some(since), Some(count), Some(batch)) = (place.0, blocked.renewed, batch)
            && !blocked.keys.iter().any(has_woken)
        {
            let (batch, keys) = (batch.clone(), blocked.keys.clone());
            self.renewals.offer(since, Renewal { batch, keys, count });
        }
    }

    /// Makes all clients retry at the next tick, because the state that blocked them may never be committed.
    pub(super) fn wake_all(&mut self) {
        self.renewals = Renewals::default();
        for waiting in self.waiting.values_mut() {
            (waiting.until, waiting.renewed) = (Time(0), None);
        }
    }

    fn end_wake_up(&mut self, woken: &WakeUp, passed_on: usize, step: &mut StepContext<'_>) {
        self.update_queue(&woken.key, &woken.wanted, |queue| queue.woken -= 1);
        self.wake_queue(&woken.key, &woken.wanted, passed_on, step);
    }

    fn wake_queue(
        &mut self,
        key: &Bytes,
        wanted: &Wanted,
        count: usize,
        step: &mut StepContext<'_>,
    ) {
        let queue = self.queues.get(key).and_then(|queues| queues.get(wanted));
        let first = queue
            .into_iter()
            .flat_map(|queue| &queue.waiting)
            .take(count);
        for place in Vec::from_iter(first.copied()) {
            if *wanted != Wanted::Entries {
                self.update_queue(key, wanted, |queue| queue.woken += 1);
                let (key, wanted, until) = (
                    key.clone(),
                    wanted.clone(),
                    step.clocks.time.after(WAKE_UP_MAX),
                );
                self.woken.insert(place, WakeUp { key, wanted, until });
            }
            self.return_to_sender(place, step);
        }
    }

    fn return_to_sender(&mut self, place: Place, step: &mut StepContext<'_>) {
        if let Some(batch) = self.remove(place) {
            let until = step.clocks.time.after(RESEND_MAX);
            self.resending.extend(place.0.zip(Some(until)));
            step.reply(batch, SEND_AGAIN);
        }
    }

    fn remove(&mut self, place: Place) -> Option<Ticket> {
        let waiting = self.waiting.remove(&place)?;
        for key in &waiting.keys {
            self.update_queue(key, &waiting.wanted, |queue| {
                _ = queue.waiting.remove(&place);
            });
        }
        Some(waiting.batch)
    }

    pub(super) fn retain_requests(&mut self, keep: &mut impl FnMut(Ticket, Effect) -> bool) {
        self.resent.retain(|(_, batch)| keep(*batch, Effect::None));

        let waiting = self.waiting.iter();
        let gone = waiting.filter(|(_, it)| !keep(it.batch, Effect::Blocked));
        for place in Vec::from_iter(gone.map(|(place, _)| *place)) {
            self.remove(place);
        }
    }

    /// Updates a queue, and drops it if it becomes empty.
    fn update_queue(&mut self, key: &Bytes, wanted: &Wanted, change: impl FnOnce(&mut WaitQueue)) {
        let Some(queues) = self.queues.get_mut(key) else {
            return;
        };
        if let Some(queue) = queues.get_mut(wanted) {
            change(queue);
            if queue.waiting.is_empty() && queue.woken == 0 {
                queues.remove(wanted);
            }
        }
        if queues.is_empty() {
            self.queues.remove(key);
        }
    }

    /// Holds a resent command batch until its turn. Returns any other batch.
    pub(super) fn admit(&mut self, batch: Ticket, own: Option<Wall>) -> Option<Ticket> {
        if own.and_then(|own| self.resending.remove(&own)).is_none() {
            return Some(batch);
        }
        let place = self.resent.partition_point(|(other, _)| *other <= own);
        self.resent.insert(place, (own, batch));
        None
    }

    /// Takes the command batches whose turn it is.
    pub(super) fn take_due(&mut self, now: Time) -> impl Iterator<Item = Ticket> {
        while let Some(first) = self.resending.first_entry()
            && *first.get() <= now
        {
            first.remove();
        }
        let first = self.resending.keys().next().copied();
        let is_due = |(since, _): &(Option<Wall>, _)| first.is_none() || *since < first;
        let due = self.resent.drain(..self.resent.partition_point(is_due));
        due.map(|(_, batch)| batch)
    }

    /// Takes all command batches.
    pub(super) fn take_all(&mut self) -> impl Iterator<Item = Ticket> {
        let all = std::mem::take(self);
        let resent = all.resent.into_iter().map(|(_, batch)| batch);
        resent.chain(all.waiting.into_values().map(|it| it.batch))
    }
}
