//! Pops whose leader fails before their reply has arrived. A leads at first, and the client is at B.

use super::evaluations::{DONE, TASKS, adds, batch, reads, start};
use super::*;
use crate::evaluation::{CommandBatch, Evaluated, Task, TaskOutcome, TrackingHints};
use crate::node::requests::SEND_AGAIN;

fn is_response(message: &Message) -> bool {
    matches!(message, Message::Response { .. })
}

impl Cluster {
    /// Sends a pop with the timeout of Redis commands.
    fn pop(&mut self, id: NodeId, may_wait: bool) -> RequestId {
        let task = Task::LoggedCommands {
            batch: CommandBatch {
                may_wait,
                ..batch()
            },
            since: None,
            hints: TrackingHints::default(),
            patience: Duration::from_secs(30),
        };

        self.timeout = 2 * SECOND;
        let request = self.request(id, Operation::Task(0, Box::new(task)));
        self.deliver_messages();
        request
    }

    /// A commits a round, and its answers are lost.
    fn commit_silently(&mut self, evaluation: Evaluation) {
        self.is_held = is_response;
        self.evaluate(A, evaluation);
        self.held.clear();
        self.is_held = |_| false;
    }

    /// Whether the node that leads now was asked to run anything.
    fn has_repeated(&mut self) -> bool {
        let leader = self.leader().expect("a leader");
        !self.machine(leader).rounds.is_empty()
    }
}

#[test]
fn the_next_leader_returns_the_reply_of_a_pop() {
    for may_wait in [false, true] {
        let mut cluster = start(&[A, B, C], &[]);
        let requests = [B, C].map(|id| {
            let request = cluster.pop(id, may_wait);
            cluster.commit_silently(adds(1));
            request
        });

        cluster.stop(A);
        cluster.advance(2 * SECOND);

        assert_eq!(
            requests.map(|it| cluster.outcome(it)),
            [Some(DONE), Some(DONE)]
        );
        assert!(!cluster.has_repeated());
    }
}

#[test]
fn a_pop_that_is_not_in_the_log_is_repeated_although_later_ones_are() {
    for may_wait in [false, true] {
        let mut cluster = start(&[A, B, C], &[]);
        cluster.is_held = |it| matches!(it, Message::Traceable(..));
        let lost = cluster.pop(B, may_wait);
        cluster.is_held = |_| false;
        cluster.advance(100 * MILLISECOND);
        cluster.pop(C, may_wait);
        cluster.evaluate(A, adds(1));

        cluster.stop(A);
        cluster.advance(1_500 * MILLISECOND);

        // A blocking pop goes back to its connection first.
        assert_eq!(cluster.outcome(lost), may_wait.then_some(SEND_AGAIN));
        assert_eq!(cluster.has_repeated(), !may_wait);
    }
}

#[test]
fn a_pop_outwaits_a_long_time_without_a_leader() {
    for (seconds, expected) in [(20, DONE), (35, Outcome::Unknown)] {
        let mut cluster = start(&[A, B, C], &[]);
        let request = cluster.pop(B, true);
        cluster.commit_silently(adds(1));

        cluster.stop(A);
        let (disk, store) = cluster.stop(C);
        cluster.advance(seconds * SECOND);
        cluster.start_on(C, disk, store);
        cluster.advance(5 * SECOND);

        assert_eq!(cluster.outcome(request), Some(expected));
    }
}

#[test]
fn a_leader_that_is_asked_through_another_node_first_ends_its_round() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.pop(B, false);

    cluster.cut(A, &[B]);
    cluster.advance(3 * SECOND);
    assert_eq!(
        (cluster.leader(), cluster.outcome(request)),
        (Some(A), None)
    );

    cluster.evaluate(A, adds(1));
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.outcome(request), Some(DONE));
    assert!(!cluster.has_repeated());
}

#[test]
fn a_pop_whose_reply_is_not_logged_is_unknown_and_not_repeated() {
    let huge = TaskOutcome::Resp(vec![0; 19 << 20].into());
    let partial = TaskOutcome::Resp(Bytes::new());

    for result in [Evaluated::Done(huge), Evaluated::Removing(partial)] {
        let mut cluster = start(&[A, B, C], &[]);
        let request = cluster.pop(B, false);
        let results = vec![result];
        cluster.commit_silently(Evaluation { results, ..adds(1) });

        cluster.stop(A);
        cluster.advance(2 * SECOND);

        assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
        assert!(!cluster.has_repeated());
    }
}

#[test]
fn a_purge_of_the_log_takes_the_reply_with_it() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.pop(B, false);
    cluster.commit_silently(adds(1));
    cluster.advance(500 * MILLISECOND);

    for id in [B, C] {
        let raft = cluster.machine(id).node.replicas[&TASKS].raft().unwrap();
        let last = raft.last().index;
        cluster.purge_logs(id, &[(TASKS, last)]);
    }
    cluster.advance(500 * MILLISECOND);
    cluster.stop(A);
    cluster.advance(2 * SECOND);

    assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
    assert!(!cluster.has_repeated());
}

#[test]
fn only_forwarded_pops_that_change_something_take_room_in_the_log() {
    let log_bytes = |send: fn(&mut Cluster) -> RequestId, unchanged| {
        let mut cluster = start(&[A, B, C], &[]);
        let before = cluster.machine(A).log_bytes;
        send(&mut cluster);
        cluster.deliver_messages();

        let writes = adds(1).writes;
        cluster.evaluate(
            A,
            Evaluation {
                unchanged,
                writes,
                ..reads(1)
            },
        );
        cluster.machine(A).log_bytes - before
    };

    let plain = log_bytes(|it| it.send_batch(B), Vec::new());
    assert!(log_bytes(|it| it.pop(B, false), Vec::new()) > plain);
    assert_eq!(log_bytes(|it| it.pop(B, false), vec![0]), plain);
    assert_eq!(log_bytes(|it| it.pop(A, false), Vec::new()), plain);
}
