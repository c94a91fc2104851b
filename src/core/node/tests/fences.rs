//! Requests that come late, and answers that do.

use super::evaluations::{
    DEFERRED, adds, blocks_on, grace, loading, reads, send_blocking_since, start, with_results,
};
use super::*;
use crate::evaluation::TaskOutcome;

impl Cluster {
    /// The link between B and the leader A loses its packets, until B has given up what it has sent. Returns those messages.
    fn stall(
        &mut self,
        send: impl FnOnce(&mut Self) -> RequestId,
    ) -> VecDeque<(NodeId, NodeId, Message)> {
        // The deadline comes before B can ask through C.
        let usual = std::mem::replace(&mut self.timeout, 500 * MILLISECOND);
        self.is_held = is_forward;
        let request = send(self);
        self.timeout = usual;
        self.deliver_messages();
        self.is_held = |_| false;
        self.cuts.extend([(A, B), (B, A)]);
        self.advance(1_500 * MILLISECOND);
        assert_eq!(self.outcomes.get(&request), Some(&Outcome::Unknown));
        std::mem::take(&mut self.held)
    }
}

#[test]
fn a_write_that_was_given_up_does_not_follow_a_later_one() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.must_put(B, "k", "first");
        let late = cluster.stall(|cluster| cluster.put(B, "k", "old"));
        if restarts {
            cluster.restart(B);
            cluster.advance(2 * SECOND);
        }
        // It goes through C.
        cluster.must_put(B, "k", "new");
        cluster.cuts.clear();
        cluster.held = late;
        cluster.release();
        assert_eq!(cluster.value(C, "k"), Some("new".into()));
    }
}

#[test]
fn a_blocking_command_or_flush_on_its_way_is_unknown_and_a_read_settles_it() {
    let mut cluster = start(&[A, B, C], &[]);
    let late = cluster.stall(|cluster| cluster.send_blocking(B));
    cluster.send_batch(B);
    cluster.deliver_messages();
    cluster.evaluate(A, reads(1));
    cluster.cuts.clear();
    cluster.held = late;
    cluster.release();
    assert!(cluster.machine(A).rounds.is_empty());
}

#[test]
fn a_deferred_command_that_was_given_up_is_not_begun_after_a_later_one() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.send_batch(B);
    cluster.deliver_messages();
    cluster.input(B, Input::Disconnected(A));
    cluster.cuts.extend([(A, B), (B, A)]);
    cluster.machine(A).runs_jobs = true;
    cluster.evaluate(A, loading(vec![DEFERRED]));
    cluster.stall(|_| request);
    cluster.send_batch(B);
    cluster.deliver_messages();
    cluster.evaluate(A, loading(Vec::new()));
    cluster.machine(A).runs_jobs = false;
    cluster.evaluate(A, reads(1));
    assert!(cluster.machine(A).rounds.is_empty());
}

#[test]
fn a_client_that_only_waits_does_not_hear_that_its_leader_has_failed() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.send_blocking(B);
    cluster.deliver_messages();
    cluster.evaluate(A, blocks_on("k".into()));
    cluster.stop(A);
    let send_again = Outcome::Evaluated(TaskOutcome::SendAgain);
    assert_eq!(cluster.outcomes.get(&request), Some(&send_again));
}

#[test]
fn a_blocking_command_on_a_busy_leader_gets_what_it_has_taken() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.timeout = 100 * MILLISECOND;
    let request = send_blocking_since(&mut cluster, B, 1);
    cluster.advance(5 * SECOND);
    cluster.evaluate(A, adds(1));
    let outcome = cluster.outcomes.get(&request);
    assert!(
        matches!(outcome, Some(Outcome::Evaluated(TaskOutcome::Resp(_)))),
        "{outcome:?}"
    );
}

/// D has no replica, and handles the last message of the only one when its next process has got a write.
#[test]
fn a_late_goodbye_repeats_nothing_that_the_next_process_has_got() {
    let mut cluster = Cluster::down(&[A]);
    cluster.layout.nodes.insert(D, US);
    cluster.start_all(&[A, D]);
    cluster.advance(3 * SECOND);
    cluster.must_put(D, "k", "v");
    cluster.is_held = |message| {
        matches!(
            message,
            Message::ProcessEnds { .. } | Message::Response { .. }
        )
    };
    cluster.machine(A).node.say_goodbye();
    cluster.input(A, Input::Tick);
    cluster.deliver_messages();
    let goodbye = std::mem::take(&mut cluster.held);
    cluster.is_held = |it| matches!(it, Message::Response { answer, .. } if matches!(**answer, Answer::Timed(..)));
    cluster.restart(A);
    cluster.advance(3 * SECOND);
    let add = Write::new("n".into(), WriteOp::Add(1));
    let request = cluster.request(D, Operation::Write(Box::new(add)));
    cluster.advance(100 * MILLISECOND);
    assert_eq!((goodbye.len(), cluster.held.len()), (1, 1));
    cluster.sent.extend(goodbye);
    cluster.release();
    cluster.advance(SECOND);
    let outcome = cluster.outcomes.get(&request);
    assert!(
        matches!(
            outcome,
            Some(Outcome::Written(Written {
                counter: Some(1),
                ..
            }))
        ),
        "{outcome:?}"
    );
}

#[test]
fn sessions_work_after_most_clocks_were_ahead() {
    let mut cluster = Cluster::new(&[A, B, C]);
    for skew in [7_200 * SECOND.cast_signed(), 0] {
        [A, B]
            .into_iter()
            .for_each(|id| cluster.machine(id).skew = skew);
        cluster.advance(3 * SECOND);
        cluster.must_put(A, "k", "v");
    }
    let written = cluster.must_put(C, "k", "last");
    assert!(written.timestamp.micros > cluster.now + 3_600 * SECOND);
    let mut session = Session::default();
    session.see(US, [(US, written.timestamp)]);
    // A token that is further ahead moves no timestamp.
    let mut forged = session.clone();
    let further = Timestamp::at(Wall(2 * written.timestamp.micros));
    forged.see(US, [(US, further)]);
    for session in [session, forged] {
        let add = Write::new("n".into(), WriteOp::Add(1));
        let request = cluster.request_in_session(C, Operation::Write(Box::new(add)), session);
        cluster.advance(100 * MILLISECOND);
        let Some(Outcome::Written(later)) = cluster.outcomes.get(&request) else {
            panic!("{:?}", cluster.outcomes.get(&request));
        };
        assert!(
            later.timestamp > written.timestamp
                && later.timestamp.micros == written.timestamp.micros
        );
    }
}

#[test]
fn a_session_of_another_region_that_is_far_ahead_is_refused() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    let mut session = Session::default();
    let micros = cluster.now + 2 * SECOND;
    session.see(EU, [(EU, Timestamp { micros, logical: 0 })]);
    let request = cluster.request_in_session(A, get("k"), session);
    let refused = Outcome::Refused(crate::Refusal::SessionAhead);
    assert_eq!(cluster.outcomes.get(&request), Some(&refused));
}

/// The first survivor was down while the others wrote. If it does not know the new disk of B, it takes B for lost.
#[test]
fn the_survivor_with_the_newest_log_recovers_a_group() {
    recover_with_one_behind(DiskId(B.0));
    recover_with_one_behind(DiskId(50));
}

fn recover_with_one_behind(disk_of_b: DiskId) {
    let all = [A, B, C, D, E];
    let mut cluster = Cluster::down(&all);
    all.into_iter().for_each(|id| cluster.start(id));
    cluster.advance(4 * SECOND);
    let behind = cluster.stop(A);
    let (disk, store) = cluster.stop(B);
    let kept = (disk == disk_of_b).then_some(store);
    cluster.start_on(B, disk_of_b, kept.unwrap_or_default());
    cluster.advance(10 * SECOND);
    cluster.must_put(B, "k", "v");
    let [current, ..] = [B, C, D, E].map(|id| cluster.stop(id));
    cluster.recovers_without_quorum = true;
    for (id, (disk, store)) in [(A, behind), (B, current)] {
        cluster.start_on(id, disk, store);
    }
    for id in [C, D, E] {
        cluster.start_on(id, DiskId(100 + id.0), Memory::default());
    }
    cluster.advance(20 * SECOND);
    assert_eq!(cluster.count(|it| matches!(it, Report::Recovered(_))), 1);
    assert_eq!(cluster.value(A, "k"), Some("v".into()));
}

/// Its caller has given it up while the process was paused, and has sent the next one.
#[test]
fn a_command_that_was_evaluated_during_a_pause_is_not_begun_again() {
    let mut cluster = start(&[A], &[]);
    cluster.timeout = SECOND;
    let request = cluster.send_batch(A);
    cluster.now += grace() + 3 * SECOND;
    cluster.send_batch(A);
    cluster.evaluate(A, with_results(vec![DEFERRED]));
    assert_eq!(cluster.evaluate(A, reads(1)).tasks.len(), 1);
    let failed = Outcome::Unavailable(Unavailable::NoLeader);
    assert_eq!(cluster.outcomes.get(&request), Some(&failed));
}
