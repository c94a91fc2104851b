//! Overload that shows only in clients who hang up.
//!
//! A Redis client does not say its timeout. It closes the connection, and sends the command again on a new one. A leader that served its
//! queue in order would then work only for clients that have gone, and the queue would never get shorter.
//!
//! So the client's node watches the connection of each command that takes long, and reports a [`ClientStatus`]. The reports follow the way
//! of the request to the leader, and are repeated at each tick, so it does no harm if one is lost or the leader changes. When many clients
//! have hung up, the leader's [`Patience`] drops their commands, and serves new ones before those that would probably be too late.
//! Nobody who still waits is refused, and a request without a report is never dropped or overtaken.

use std::cmp::Reverse;
use std::collections::VecDeque;

use super::pending::Ticket;
use super::table::Requests;
use crate::node::protocol::ClientStatus;
use crate::{Duration, Time};

/// So many waiting requests of a keyspace without a client show overload. Fewer cost little, and are executed, as Redis would.
pub(crate) const HANG_UPS_MIN: usize = 8;
/// The overload is over when no client has hung up for this long.
const FORGET_AFTER: Duration = Duration::from_secs(2);
/// A client that has waited this many times as long as any that hung up has a longer timeout than those.
const PATIENT_FACTOR: f64 = 1.5;
/// No request is overtaken for longer, so that it is still served well before its deadline at the leader.
const OVERTAKEN_MAX: Duration = Duration::from_secs(20);

/// How long the clients of a keyspace wait before they hang up.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// The requests without a client that this tick has found, in all partitions.
    hang_ups: usize,
    /// The last time at which such requests were dropped. `None` if the keyspace is not overloaded.
    dropped_at: Option<Time>,
    /// The longest that one of them had waited.
    longest_wait: Duration,
}

impl Patience {
    pub(crate) fn on_tick(&mut self, now: Time) {
        self.hang_ups = 0;

        let is_over = |at| now.since(at) > FORGET_AFTER;
        if self.dropped_at.is_some_and(is_over) {
            *self = Self::default();
        }
    }

    /// Under overload, takes the requests without a client out of a partition's queue, and moves those to its end whose clients will
    /// probably hang up. They return to the front once their clients have proved to be patient.
    pub(super) fn triage(
        &mut self,
        now: Time,
        tickets: &mut VecDeque<Ticket>,
        requests: &Requests,
    ) -> Vec<Ticket> {
        let has_hung_up = |ticket: &Ticket| requests.get(*ticket).client == ClientStatus::HungUp;
        self.hang_ups += tickets.iter().filter(|it| has_hung_up(it)).count();
        if self.dropped_at.is_none() && self.hang_ups < HANG_UPS_MIN {
            return Vec::new();
        }

        let all = std::mem::take(tickets).into_iter();
        let (dropped, mut kept): (Vec<_>, Vec<_>) = all.partition(has_hung_up);
        for pending in requests.get_all(&dropped) {
            self.longest_wait = self.longest_wait.max(now.since(pending.arrived));
            self.dropped_at = Some(now);
        }

        // The sort is stable, so the other requests keep their order. Among those at the end, the newest has the most time left.
        let patient_after = self.longest_wait.mul_f64(PATIENT_FACTOR).min(OVERTAKEN_MAX);
        kept.sort_by_key(|ticket| {
            let it = requests.get(*ticket);
            let is_waiting = it.client == ClientStatus::Waiting;
            let may_hang_up = is_waiting && now.since(it.arrived) < patient_after;
            may_hang_up.then_some(Reverse(it.arrived))
        });

        *tickets = kept.into();
        dropped
    }
}
