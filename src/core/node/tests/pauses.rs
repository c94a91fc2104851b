//! Forwarded requests during pauses and one-way cuts.

use super::evaluations::{reads, start};
use super::*;

/// A stopped process, and the messages that wait for it.
struct Paused {
    id: NodeId,
    machine: Machine,
    inbox: VecDeque<(NodeId, NodeId, Message)>,
}

impl Cluster {
    fn freeze(&mut self, id: NodeId) -> Paused {
        Paused {
            id,
            machine: self.machines.remove(&id).unwrap(),
            inbox: self.sent.iter().filter(|it| it.1 == id).cloned().collect(),
        }
    }

    fn thaw(&mut self, paused: Paused) {
        self.machines.insert(paused.id, paused.machine);
        self.sent.extend(paused.inbox);
        self.advance(SECOND);
    }

    fn increment(&mut self, id: NodeId) -> RequestId {
        let add = Write::new("n".into(), WriteOp::Add(1));
        self.request(id, Operation::Write(Box::new(add)))
    }

    #[track_caller]
    fn assert_written(&self, request: RequestId) {
        let outcome = self.outcome(request);
        assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
    }
}

/// D has no replica.
fn with_four_nodes() -> Cluster {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.layout.nodes.insert(D, US);
    cluster.start_all(&[A, B, C, D]);
    cluster.advance(4 * SECOND);
    cluster.must_put(D, "k", "v");
    cluster
}

#[test]
fn the_next_leader_runs_what_a_paused_one_has_not_and_only_once() {
    let mut cluster = with_four_nodes();
    let writes = [B, B, C, D].map(|id| cluster.increment(id));
    let paused = cluster.freeze(A);

    cluster.advance(700 * MILLISECOND);
    writes.into_iter().for_each(|it| cluster.assert_written(it));

    cluster.thaw(paused);
    assert_eq!(cluster.counter(B), 4);
}

#[test]
fn the_next_leader_runs_what_a_crashed_one_has_not() {
    let mut cluster = with_four_nodes();
    let writes = [B, C, D].map(|id| cluster.increment(id));
    cluster.stop(A);

    cluster.advance(300 * MILLISECOND);
    writes.into_iter().for_each(|it| cluster.assert_written(it));
}

#[test]
fn a_write_that_has_run_waits_for_its_paused_leader() {
    for returns in [true, false] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.timeout = 5 * SECOND;
        cluster.pause_writer(A);
        let write = cluster.increment(B);
        cluster.deliver_messages();

        let paused = cluster.freeze(A);
        cluster.advance(2 * SECOND);
        assert_eq!(cluster.outcome(write), None);

        if returns {
            cluster.thaw(paused);
            cluster.apply(A);
            cluster.deliver_messages();
            cluster.assert_written(write);
        } else {
            cluster.input(B, Input::Disconnected(A));
            assert_eq!(cluster.outcome(write), Some(Outcome::Unknown));
        }
        assert_eq!(cluster.counter(C), 1);
    }
}

#[test]
fn a_sender_whose_clock_is_ahead_repeats_nothing_that_has_run() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let clocks = present(cluster.now, 0);
    let ahead = Timestamp::at(Wall(cluster.now + 400 * MILLISECOND));
    cluster
        .machine(B)
        .node
        .services
        .see_timestamp(clocks, ahead);

    cluster.pause_writer(A);
    let write = cluster.increment(B);
    cluster.deliver_messages();
    cluster.stop(A);

    cluster.advance(SECOND);
    assert_eq!(cluster.outcome(write), Some(Outcome::Unknown));
    assert_eq!(cluster.counter(C), 1);
}

#[test]
fn a_leader_that_wakes_up_deposed_passes_all_its_writes_on() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let paused = cluster.freeze(A);
    cluster.advance(SECOND);

    // These take more log entries than the new leader has.
    cluster.machines.insert(A, paused.machine);
    let writes = [(); 9].map(|()| {
        cluster.now += 10 * MILLISECOND;
        cluster.increment(A)
    });

    cluster.advance(300 * MILLISECOND);
    writes.into_iter().for_each(|it| cluster.assert_written(it));
    assert_eq!(cluster.counter(B), 9);
}

#[test]
fn a_node_does_not_take_its_own_pause_for_silence_of_the_others() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let write = cluster.increment(B);

    cluster.now += 2 * SECOND;
    cluster.input(B, Input::Tick);
    let requests = &cluster.machine(B).node.services.requests;
    assert_eq!(requests.find_forwarded(|_, it| it.doubt.is_none()).len(), 1);

    cluster.deliver_messages();
    cluster.assert_written(write);
}

#[test]
fn a_follower_that_the_leader_does_not_hear_goes_through_another() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cuts.insert((B, A));

    for count in 1..=5 {
        let write = cluster.increment(B);
        cluster.advance(700 * MILLISECOND);
        cluster.assert_written(write);
        assert_eq!(cluster.counter(B), count);
    }
}

#[test]
fn a_write_whose_answer_is_cut_off_is_not_repeated() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.timeout = 3 * SECOND;
    cluster.cuts.insert((A, B));
    let write = cluster.increment(B);

    cluster.advance(4 * SECOND);
    assert_eq!(cluster.outcome(write), Some(Outcome::Unknown));
    assert_eq!(cluster.counter(C), 1);

    // B still serves, so it passes its health checks. That ends with its last link.
    assert!(cluster.view_of(B).relayed.contains(&PARTITION));
    cluster.cut(B, &[C]);
    assert!(cluster.view_of(B).relayed.is_empty());
}

#[test]
fn a_redis_read_is_repeated_and_a_script_that_has_only_published_is_not() {
    for is_read in [true, false] {
        let mut cluster = start(&[A, B, C], &[]);
        if is_read {
            cluster.machine(B).node.context.config.may_write = |_| false;
        }
        cluster.is_held = |it| matches!(it, Message::Response { .. });
        let request = cluster.send_batch(B);
        cluster.deliver_messages();

        let mut evaluation = reads(1);
        evaluation.published.push(("news".into(), "hello".into()));
        cluster.evaluate(A, evaluation);
        cluster.is_held = |_| false;
        cluster.stop(A);
        cluster.advance(SECOND);

        let leader = cluster.leader().unwrap();
        assert_eq!(cluster.machine(leader).rounds.len(), usize::from(is_read));
        assert_eq!(
            cluster.outcome(request),
            (!is_read).then_some(Outcome::Unknown)
        );
    }
}
