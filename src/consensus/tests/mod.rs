//! Scenarios for known pitfalls of Raft implementations. The simulator in `tests/sim/consensus` looks for unknown ones.

mod durability;
mod elections;
mod members;
mod reads;
mod replication;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::{
    Body, Config, LogIndex, Membership, Message, Position, Raft, ReplicaId, Saved, WriteId,
};

const A: ReplicaId = ReplicaId(1);
const B: ReplicaId = ReplicaId(2);
const C: ReplicaId = ReplicaId(3);
const D: ReplicaId = ReplicaId(4);

fn config() -> Config {
    Config {
        heartbeat_ticks: 2,
        election_ticks: 10,
        max_message_bytes: 1_000,
        max_in_flight_bytes: 4_000,
        max_uncommitted_bytes: 100_000,
        seed: 0,
        now: 0,
    }
}

/// Replicas. The test decides when messages arrive and writes are synced.
struct Cluster {
    replicas: BTreeMap<ReplicaId, Raft>,
    /// Messages in flight: from, to, message.
    sent: Vec<(ReplicaId, ReplicaId, Message)>,
    /// The last unsynced write of each replica.
    unsynced: BTreeMap<ReplicaId, WriteId>,
    /// Replicas that receive no messages.
    deaf: BTreeSet<ReplicaId>,
    /// Replicas whose disk never finishes.
    hung: BTreeSet<ReplicaId>,
}

impl Cluster {
    /// A group of these voters, led by `A`. The others are not members yet.
    fn new(voters: &[ReplicaId], others: &[ReplicaId]) -> Self {
        let initial = Saved::bootstrap(voters.iter().copied());
        let voters = voters.iter().map(|&id| (id, initial.clone()));
        let others = others.iter().map(|&id| (id, Saved::default()));
        let replicas = voters.chain(others).map(|(id, saved)| {
            let replica = Raft::new(id, config(), saved).expect("a valid state");
            (id, replica)
        });
        let mut cluster = Self {
            replicas: replicas.collect(),
            sent: Vec::new(),
            unsynced: BTreeMap::new(),
            deaf: BTreeSet::new(),
            hung: BTreeSet::new(),
        };
        cluster.lead(A);
        cluster
    }

    fn replica(&mut self, id: ReplicaId) -> &mut Raft {
        self.replicas.get_mut(&id).expect("a replica")
    }

    /// Lets time pass for one replica until it leads.
    fn lead(&mut self, id: ReplicaId) {
        while !self.replica(id).is_leader() {
            self.replica(id).tick();
            self.settle();
        }
    }

    /// Sends a replica's messages, and starts its write. Returns the messages.
    fn take(&mut self, id: ReplicaId) -> Vec<(ReplicaId, Message)> {
        let ready = self.replica(id).take_ready();
        if let Some(persist) = ready.persist {
            self.unsynced.insert(id, persist.id);
        }
        let messages = ready.messages.clone();
        let sent = ready.messages.into_iter();
        self.sent
            .extend(sent.map(|(to, message)| (id, to, message)));
        messages
    }

    fn sync(&mut self, id: ReplicaId) {
        if let Some(write_id) = self.unsynced.remove(&id) {
            self.replica(id).on_synced(write_id);
        }
    }

    /// Delivers all messages in flight.
    fn deliver(&mut self) {
        for (from, to, message) in std::mem::take(&mut self.sent) {
            if !self.deaf.contains(&to) && self.replicas.contains_key(&to) {
                self.receive(to, from, message);
            }
        }
    }

    fn receive(&mut self, id: ReplicaId, from: ReplicaId, message: Message) {
        let result = self.replica(id).on_message(from, message);
        result.expect("a valid message");
    }

    /// Ends the process of a replica. The others notice at once.
    fn kill(&mut self, id: ReplicaId) {
        self.replicas.remove(&id);
        let others = self.replicas.values_mut();
        others.for_each(|replica| replica.on_disconnected(id));
        self.settle();
    }

    /// Delivers messages and syncs writes until nothing is left to do.
    fn settle(&mut self) {
        let ids: Vec<ReplicaId> = self.replicas.keys().copied().collect();
        loop {
            for &id in &ids {
                self.take(id);
            }
            let syncs: Vec<ReplicaId> = self
                .unsynced
                .keys()
                .copied()
                .filter(|id| !self.hung.contains(id))
                .collect();
            if self.sent.is_empty() && syncs.is_empty() {
                return;
            }
            for id in syncs {
                self.sync(id);
            }
            self.deliver();
        }
    }

    fn tick(&mut self, ticks: u64) {
        for _ in 0..ticks {
            self.replicas.values_mut().for_each(Raft::tick);
            self.settle();
        }
    }

    fn propose(&mut self, id: ReplicaId) -> Position {
        self.replica(id)
            .propose(Bytes::from_static(b"command"))
            .expect("a leader")
    }

    fn committed(&mut self, id: ReplicaId) -> LogIndex {
        let ready = self.replica(id).take_ready();
        assert!(
            ready.persist.is_none() && ready.messages.is_empty(),
            "settle first"
        );
        ready.committed
    }

    fn leader(&self) -> Option<ReplicaId> {
        let leaders = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.is_leader());
        leaders
            .max_by_key(|(_, replica)| replica.term())
            .map(|(id, _)| *id)
    }
}

fn message(term: u64, body: Body) -> Message {
    Message { term, body }
}

/// The greatest acknowledged index in these messages.
fn acknowledged(messages: &[(ReplicaId, Message)]) -> Option<LogIndex> {
    let answers = messages
        .iter()
        .filter_map(|(_, message)| match message.body {
            Body::Accepted { durable, .. } | Body::AcceptedPatiently { durable, .. } => {
                Some(durable)
            }
            Body::RequestVote { .. }
            | Body::VoteGranted { .. }
            | Body::AppendEntries { .. }
            | Body::Rejected { .. }
            | Body::SnapshotNeeded { .. }
            | Body::TimeoutNow
            | Body::NewerTerm => None,
        });
    answers.max()
}

fn voters(ids: &[ReplicaId]) -> BTreeSet<ReplicaId> {
    ids.iter().copied().collect()
}

#[test]
fn a_majority_of_an_even_number_is_more_than_half() {
    let four = Membership::of([A, B, C, D]);
    assert!(!four.is_majority(&voters(&[A, B])));
    assert!(four.is_majority(&voters(&[A, B, C])));
    let reached = |id: ReplicaId| id.0 * 10;
    assert_eq!(four.reached_by_majority(reached), 20);
}

#[test]
fn during_a_change_both_majorities_count() {
    let joint = Membership {
        voters: voters(&[A, D]),
        old_voters: voters(&[A, B, C]),
        learners: BTreeSet::new(),
    };
    assert!(!joint.is_majority(&voters(&[A, D])));
    assert!(!joint.is_majority(&voters(&[A, B, C])));
    assert!(joint.is_majority(&voters(&[A, B, D])));
}
