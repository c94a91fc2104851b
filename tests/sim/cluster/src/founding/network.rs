//! Connections and their greetings. Each end moves at its own pace, so greetings are late, and a dead connection overlaps the next.

use std::collections::VecDeque;

use sterna_placement::membership::{Greeting, Verdict};

use super::machine::Origin;
use super::plan::MACHINES;
use super::{Checked, World};

pub(super) struct Connection {
    number: u64,
    /// Nothing more is sent. What has arrived may still be read.
    is_broken: bool,
    ends: [End; 2],
}

pub(super) struct End {
    at: usize,
    pub(super) is_open: bool,
    /// `sent` and `verdict` are those of the node's durable state.
    pub(super) has_answered: bool,
    sent: Option<Greeting>,
    verdict: Verdict,
    inbox: VecDeque<(Greeting, Option<Origin>)>,
}

impl End {
    fn new(at: usize) -> Self {
        Self {
            at,
            is_open: true,
            has_answered: false,
            sent: None,
            verdict: Verdict::Wait,
            inbox: VecDeque::new(),
        }
    }
}

impl Connection {
    fn peer_of(&self, at: usize) -> Option<usize> {
        let side = self.ends.iter().position(|it| it.at == at)?;
        Some(self.ends[1 - side].at)
    }

    fn is_alive(&self) -> bool {
        !self.is_broken && self.ends.iter().all(|it| it.is_open)
    }

    fn has_lanes(&self) -> bool {
        let replicates = |end: &End| end.has_answered && end.verdict == Verdict::Replicate;
        self.is_alive() && self.ends.iter().all(replicates)
    }
}

impl World<'_> {
    /// Each node dials the peers that it has no connection to.
    pub(super) fn dial_all(&mut self) -> Checked {
        for from in 0..MACHINES {
            if !self.machines[from].is_running {
                continue;
            }
            let peers = self.disk(from)?.known.nodes.to_vec();
            for to in peers {
                let connects = |it: &Connection| it.peer_of(from) == Some(to) && it.is_alive();
                if !self.connections.iter().any(connects) && self.is_due() {
                    self.dial(from, to);
                }
            }
        }
        Ok(())
    }

    pub(super) fn dial(&mut self, from: usize, to: usize) {
        let [caller, callee] = [from, to].map(|at| &self.machines[at]);
        let is_reachable =
            caller.is_running && callee.is_running && !self.cuts.contains(&(from, to));
        if from == to || !is_reachable || !caller.lists(to) {
            return;
        }

        // A release without greetings has no protocol in common with this one, and accepts only the nodes of its topology.
        let is_accepted = match (&caller.process, &callee.process) {
            (Some(_), Some(_)) => true,
            (None, None) => callee.lists(from),
            (Some(_), None) | (None, Some(_)) => false,
        };
        if !is_accepted {
            return;
        }

        self.next_connection += 1;
        self.connections.push(Connection {
            number: self.next_connection,
            is_broken: false,
            ends: [from, to].map(End::new),
        });
    }

    pub(super) fn cut(&mut self, one: usize, other: usize) {
        self.cuts.extend([(one, other), (other, one)]);
        for connection in &mut self.connections {
            connection.is_broken |= connection.peer_of(one) == Some(other);
        }
    }

    /// Handshakes time out.
    pub(super) fn break_waiting_connections(&mut self) {
        for connection in &mut self.connections {
            connection.is_broken |= connection.ends.iter().any(|it| it.verdict == Verdict::Wait);
        }
    }

    pub(super) fn ends_at(&mut self, at: usize) -> impl Iterator<Item = &mut End> {
        let ends = self.connections.iter_mut().flat_map(|it| &mut it.ends);
        ends.filter(move |it| it.at == at)
    }

    /// Whether a node can send requests to another, or is that node.
    pub(super) fn reaches(&self, from: usize, to: usize) -> bool {
        let connects = |it: &Connection| it.peer_of(from) == Some(to) && it.has_lanes();
        from == to || self.connections.iter().any(connects)
    }

    /// Gives each connection, client and disk the chance of a step. Returns whether any work was waiting.
    pub(super) fn round(&mut self) -> Checked<bool> {
        let mut is_busy = false;

        self.rng.shuffle(&mut self.connections);
        for index in 0..self.connections.len() {
            for side in 0..2 {
                if self.connections[index].ends[side].is_open && self.is_due() {
                    is_busy |= self.answer(index, side);
                    is_busy |= self.receive(index, side);
                }
            }
        }
        self.connections
            .retain(|it| it.ends.iter().any(|end| end.is_open));

        for index in 0..self.connections.len() {
            // Replication in the background is slower than a greeting. Only the requests of clients overtake one.
            let connection = &self.connections[index];
            let is_quiet = |end: &End| end.inbox.is_empty() && !self.machines[end.at].is_changed();
            let [one, other] = connection.ends.each_ref().map(|it| it.at);
            if connection.has_lanes() {
                self.check_same_cluster(one, other)?;
                if connection.ends.iter().all(is_quiet) && self.is_due() {
                    is_busy |= self.replicate(one, other)?;
                    is_busy |= self.replicate(other, one)?;
                }
            }
        }

        for at in 0..MACHINES {
            is_busy |= self.adopt_missed_revision(at)?;
            self.serve(at)?;
        }
        for at in 0..MACHINES {
            if self.machines[at].is_changed() && self.is_due() {
                is_busy = true;
                self.publish(at)?;
            }
        }
        Ok(is_busy)
    }

    /// Sends the node's greeting if that is new, and acts on its verdict.
    fn answer(&mut self, index: usize, side: usize) -> bool {
        let Connection {
            number,
            is_broken,
            ends,
        } = &mut self.connections[index];
        if std::mem::replace(&mut ends[side].has_answered, true) {
            return false;
        }
        let at = ends[side].at;
        let peer = ends[1 - side].at;
        let machine = &self.machines[at];

        if let Some(membership) = machine.durable().filter(|_| !*is_broken) {
            let greeting = membership.greeting_on(*number);
            if ends[side].sent.as_ref() != Some(&greeting) {
                ends[1 - side]
                    .inbox
                    .push_back((greeting.clone(), machine.origin()));
                ends[side].sent = Some(greeting);
            }
        }

        let verdict = machine
            .durable()
            .map_or(Verdict::Replicate, |it| it.verdict(*number));
        let before = std::mem::replace(&mut ends[side].verdict, verdict);
        let goes_on = match verdict {
            Verdict::Replicate => machine.lists(peer),
            Verdict::Wait => before == Verdict::Wait,
            Verdict::NotNow | Verdict::Apart => false,
        };
        if !goes_on {
            self.note("refusals", (at, peer, verdict));
            self.close(index, side);
        }
        true
    }

    /// Reads a greeting, or notices that the connection has ended.
    fn receive(&mut self, index: usize, side: usize) -> bool {
        let connection = &mut self.connections[index];
        let number = connection.number;
        let peer = connection.ends[1 - side].at;
        let end = &mut connection.ends[side];
        let at = end.at;
        if !end.is_open {
            return false;
        }

        let Some((greeting, origin)) = end.inbox.pop_front() else {
            let has_ended = !connection.is_alive();
            if has_ended && self.is_due() {
                self.close(index, side);
            }
            return has_ended;
        };

        let member = self.machines[peer].member.clone();
        self.machines[at].update(|it| it.on_greeting(number, member, greeting));
        if let Some(process) = &mut self.machines[at].process
            && process.origin.is_none()
            && (process.latest.verdict(number) == Verdict::Replicate
                || process.latest.stored().restart_with.is_some())
        {
            process.origin = origin;
        }
        true
    }

    fn close(&mut self, index: usize, side: usize) {
        let Connection { number, ends, .. } = &mut self.connections[index];
        ends[side].is_open = false;
        self.machines[ends[side].at].update(|it| it.on_closed(*number));
    }
}
