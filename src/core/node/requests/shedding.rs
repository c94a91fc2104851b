//! Load shedding: which of the requests that wait for [admission](super::admission) are refused.
//!
//! Nothing is refused until a request has waited in vain for its whole timeout. That shows clients who do not slow down, and a long queue
//! would make all of them late. So from then on, the queue of that keyspace holds only what can be served well in time. It loses its
//! oldest requests, whose clients are the most likely to have gone.
//!
//! Redis clients do not say their timeouts. For them, [hang-ups](super::hang_ups) show the overload.

use std::collections::{BTreeMap, VecDeque};

use super::hang_ups::Patience;
use super::pending::{Outlook, Pending, Ticket};
use super::table::Requests;
use crate::node::timing::TICK;
use crate::{Duration, KeyspaceId, Time};

/// The queue may take this share of the timeout to drain.
const TIMEOUT_SHARE: f64 = 0.3;
/// What is left of earlier measurements after a tick. A rate is that of about five seconds.
const DECAY: f64 = 0.98;
/// A keyspace is no longer overloaded when nothing has waited for this long.
const FORGET_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Shedding {
    queues: BTreeMap<KeyspaceId, Queue>,
    /// The number of requests that were refused.
    pub(crate) refused: u64,
    /// The time of the last refusal. It is cleared after [`FORGET_AFTER`].
    refused_at: Option<Time>,
}

/// The waiting requests of a keyspace, in all partitions that the node leads.
#[derive(Debug, Default)]
struct Queue {
    bytes: usize,
    waited_at: Time,
    /// So many bytes were lately admitted in so many seconds.
    admitted: f64,
    seconds: f64,
    /// The longest timeout that has passed in the queue. A request with more time is left alone.
    missed_timeout: Duration,
    patience: Patience,
}

impl Shedding {
    pub(crate) fn is_active(&self) -> bool {
        self.refused_at.is_some()
    }

    pub(super) fn on_admitted(&mut self, keyspace: KeyspaceId, bytes: usize) {
        if let Some(queue) = self.queues.get_mut(&keyspace) {
            queue.admitted += bytes as f64;
        }
    }

    /// `waiting` has the queued bytes of each partition that waits.
    pub(crate) fn on_tick(
        &mut self,
        now: Time,
        waiting: impl Iterator<Item = (KeyspaceId, usize)>,
    ) {
        self.refused_at.take_if(|at| now.since(*at) > FORGET_AFTER);

        for queue in self.queues.values_mut() {
            queue.bytes = 0;
            queue.admitted *= DECAY;
            queue.seconds = (queue.seconds + TICK.as_secs_f64()) * DECAY;
            queue.patience.on_tick(now);
        }

        for (keyspace, bytes) in waiting {
            let queue = self.queues.entry(keyspace).or_default();
            queue.bytes += bytes;
            queue.waited_at = now;
        }
        self.queues
            .retain(|_, it| now.since(it.waited_at) < FORGET_AFTER);
    }

    /// Takes the requests to refuse out of a partition's queue.
    pub(crate) fn shed(
        &mut self,
        now: Time,
        keyspace: KeyspaceId,
        tickets: &mut VecDeque<Ticket>,
        requests: &Requests,
    ) -> Vec<Ticket> {
        // If nothing moves at all, the cause is not the load.
        let queue = self.queues.get_mut(&keyspace);
        let Some(queue) = queue.filter(|it| it.admitted > 0.0) else {
            return Vec::new();
        };

        let mut refused = queue.patience.triage(now, tickets, requests);

        let own_bytes: usize = requests.get_all(&*tickets).map(Pending::size).sum();
        let mut excess = own_bytes as f64 * queue.excess_share();

        for ticket in std::mem::take(tickets) {
            let pending = requests.get(ticket);
            let deadline = pending.deadline(Outlook::Served);
            let size = pending.size() as f64;
            let timeout = deadline.since(pending.arrived);
            let is_late = deadline <= now;
            let is_excess = size < excess && timeout <= queue.missed_timeout;

            // The end of a transaction frees its items for others.
            if !is_late && !is_excess || pending.ends_transaction(true) {
                tickets.push_back(ticket);
                continue;
            }

            if is_late {
                // Forwarding makes equal timeouts differ a little.
                queue.missed_timeout = queue.missed_timeout.max(timeout + TICK);
            }
            excess -= size;
            refused.push(ticket);
        }

        if !refused.is_empty() {
            self.refused_at = Some(now);
        }
        self.refused += refused.len() as u64;
        refused
    }
}

impl Queue {
    /// The share of the bytes that cannot be served well within the missed timeout.
    fn excess_share(&self) -> f64 {
        let rate = self.admitted / self.seconds.max(TICK.as_secs_f64());
        let bytes_max = rate * self.missed_timeout.as_secs_f64() * TIMEOUT_SHARE;
        1.0 - bytes_max / self.bytes.max(1) as f64
    }
}
