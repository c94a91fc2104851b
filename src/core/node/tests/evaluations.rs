//! Command batches on the leader. The tests play the evaluator: they decide when a round ends, and with what.

use super::*;
use crate::COMMAND_MICROS_MAX;
use crate::evaluation::{
    Access, Awaited, CommandBatch, Evaluated, Job, Jobs, Statement, Task, TaskOutcome,
    TrackingHints, Wanted,
};
use crate::model::time::micros;
use crate::node::requests::SEND_AGAIN;

pub(super) const TASKS: PartitionId = PartitionId {
    index: PartitionId::ONLY,
    ..PARTITION
};
/// The counter to which command batches add, and the key for which they wait.
const KEY: Bytes = Bytes::from_static(b"n");
const REPLY: TaskOutcome = TaskOutcome::Resp(Bytes::from_static(b"+OK\r\n"));
pub(super) const DONE: Outcome = Outcome::Evaluated(REPLY);
const FAILED: Outcome = Outcome::Unavailable(Unavailable::NoLeader);

/// Starts nodes with a keyspace for command batches. The first of each region leads.
pub(super) fn start(us: &[NodeId], eu: &[NodeId]) -> Cluster {
    let mut cluster = Cluster::down(us);
    cluster.layout.nodes.extend(eu.iter().map(|id| (*id, EU)));
    let mut regions = BTreeMap::from([(US, us.to_vec()), (EU, eu.to_vec())]);
    regions.retain(|_, nodes| !nodes.is_empty());
    let keyspace = cluster.layout.keyspaces.get_mut(&TASKS.keyspace);
    keyspace.unwrap().replicas = BTreeMap::from([(TASKS.index, regions)]);
    us.iter().chain(eu).for_each(|id| cluster.start(*id));
    cluster.advance(5 * SECOND);
    assert!(cluster.machine(A).node.replicas[&TASKS].is_leader());
    cluster
}

pub(super) fn batch() -> CommandBatch {
    let statement = Statement {
        database: 0,
        watched: None,
        commands: vec![vec![KEY]],
    };
    CommandBatch {
        protocol: 2,
        access: Access::default(),
        may_wait: false,
        statements: [statement].into(),
    }
}

fn commands(batch: CommandBatch) -> Operation {
    Operation::Task(0, Box::new(Task::commands(batch)))
}

/// How long a leader may work on a command batch after its deadline, in microseconds.
pub(super) fn grace() -> u64 {
    micros(commands(batch()).grace())
}

/// This many command batches have only read.
pub(super) fn reads(count: usize) -> Evaluation {
    with_results(vec![Evaluated::Done(REPLY); count])
}

pub(super) fn blocks_on(key: Bytes) -> Evaluation {
    with_results(vec![Evaluated::Blocked(vec![key], Wanted::Element)])
}

pub(super) fn with_results(results: Vec<Evaluated>) -> Evaluation {
    Evaluation {
        results,
        ..Evaluation::default()
    }
}

/// This many command batches have each added 1 to the counter.
pub(super) fn adds(count: usize) -> Evaluation {
    Evaluation {
        writes: vec![Write::new(KEY, WriteOp::Add(1)); count],
        ..reads(count)
    }
}

impl Cluster {
    pub(super) fn send_batch(&mut self, id: NodeId) -> RequestId {
        self.request(id, commands(batch()))
    }

    /// Sends a command batch that may wait.
    pub(super) fn send_blocking(&mut self, id: NodeId) -> RequestId {
        let batch = CommandBatch {
            may_wait: true,
            ..batch()
        };
        self.request(id, commands(batch))
    }

    /// Sends a command batch that finds nothing to take from a key.
    fn wait_for(&mut self, key: Bytes) -> RequestId {
        let request = self.send_blocking(A);
        self.evaluate(A, blocks_on(key));
        request
    }

    /// Ends the round that a node is evaluating, and returns it.
    fn end_round(&mut self, id: NodeId, outcome: RoundOutcome) -> EvalRound {
        let (number, round) = self.machine(id).rounds.pop_front().expect("a batch");
        self.input(id, Input::Evaluated(number, TASKS, outcome));
        self.deliver_messages();
        round
    }

    pub(super) fn evaluate(&mut self, id: NodeId, evaluation: Evaluation) -> EvalRound {
        self.end_round(id, RoundOutcome::Evaluated(evaluation))
    }

    fn resume_writer(&mut self, id: NodeId) {
        self.apply(id);
        self.deliver_messages();
    }

    /// Cuts off the leader, and returns its successor.
    fn replace_leader(&mut self) -> NodeId {
        self.cut(A, &[B, C]);
        self.advance(2 * SECOND);
        self.leader().filter(|id| *id != A).expect("a new leader")
    }

    /// Heals all links. Too little time passes for the preferred leader to take over.
    fn heal(&mut self) {
        self.cuts.clear();
        self.advance(SECOND);
    }

    /// The other region has all changes that this one had made by then.
    fn complete_as_of(&mut self) -> u64 {
        let replica = &self.machine(D).node.replicas[&TASKS];
        replica.replicator().expect("a leader").as_of(US).0
    }
}

#[test]
fn a_batch_is_answered_when_its_effects_are_applied() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.pause_writer(A);
    let request = cluster.send_batch(A);
    let mut evaluation = adds(1);
    evaluation.published.push((KEY, KEY));
    cluster.evaluate(A, evaluation);
    assert_eq!(
        (cluster.outcome(request), cluster.published.len()),
        (None, 0)
    );
    cluster.resume_writer(A);
    assert_eq!(cluster.outcome(request), Some(DONE));
    assert_eq!((cluster.counter(B), cluster.published.len()), (1, 1));
}

#[test]
fn a_batch_that_has_read_unapplied_effects_is_answered_after_them() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.pause_writer(A);
    cluster.send_batch(A);
    let (number, _) = cluster.machine(A).rounds[0];
    cluster.evaluate(A, adds(1));
    let read = cluster.send_batch(A);
    let round = cluster.evaluate(A, reads(1));
    assert!(round.changed.is_some() && round.applied < number);
    assert_eq!(cluster.outcome(read), None);
    cluster.resume_writer(A);
    assert_eq!(cluster.outcome(read), Some(DONE));
    cluster.send_batch(A);
    assert_eq!(cluster.evaluate(A, reads(1)).applied, number);
}

#[test]
fn tasks_gather_while_an_entry_for_followers_is_written() {
    for (nodes, queued, begins_at_once) in [
        (&[A, B, C][..], 255, false),
        (&[A, B, C], 256, true),
        (&[A], 1, true),
    ] {
        let mut cluster = start(nodes, &[]);
        cluster.machine(A).is_hung = true;
        cluster.send_batch(A);
        cluster.evaluate(A, adds(1));
        for _ in 0..queued {
            cluster.send_batch(A);
        }
        assert_eq!(cluster.machine(A).rounds.len(), begins_at_once.into());
        cluster.machine(A).is_hung = false;
        cluster.advance(10 * MILLISECOND);
        assert_eq!(cluster.evaluate(A, reads(1)).tasks.len(), queued);
    }
}

#[test]
fn a_large_round_does_not_wait_for_more_tasks() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.machine(A).is_hung = true;
    cluster.send_batch(A);
    cluster.evaluate(A, adds(1));
    let statement = Statement {
        commands: vec![vec![vec![0; 1 << 20].into()]],
        ..batch().statements[0].clone()
    };
    let statements = [statement].into();
    let large = CommandBatch {
        statements,
        ..batch()
    };
    cluster.request(A, commands(large));
    assert_eq!(cluster.machine(A).rounds.len(), 1);
}

#[test]
fn tasks_that_were_not_evaluated_begin_the_next_round() {
    let mut cluster = start(&[A], &[]);
    let requests = [(); 3].map(|()| cluster.send_batch(A));
    assert_eq!(cluster.evaluate(A, adds(1)).tasks.len(), 1);
    assert_eq!(cluster.evaluate(A, adds(1)).tasks.len(), 2);
    let outcomes = requests.map(|request| cluster.outcome(request));
    assert_eq!(outcomes, [Some(DONE), Some(DONE), None]);
    cluster.evaluate(A, adds(1));
    assert_eq!(cluster.outcome(requests[2]), Some(DONE));
}

#[test]
fn a_postponed_round_begins_again_when_the_store_has_all_effects() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.pause_writer(A);
    cluster.send_batch(A);
    cluster.evaluate(A, adds(1));
    let request = cluster.send_batch(A);
    cluster.end_round(A, RoundOutcome::Postponed);
    cluster.advance(100 * MILLISECOND);
    assert!(cluster.machine(A).rounds.is_empty());
    cluster.resume_writer(A);
    assert_eq!(cluster.evaluate(A, adds(1)).changed, Some(Vec::new()));
    assert_eq!(cluster.outcome(request), Some(DONE));
    assert_eq!(cluster.counter(A), 2);
}

#[test]
fn a_leader_that_resigns_passes_on_what_it_is_evaluating() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.send_batch(A);
    let leader = cluster.replace_leader();
    cluster.heal();
    cluster.evaluate(leader, adds(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
    // It leads again, and its evaluator ends the old round while the next one waits.
    cluster.advance(5 * SECOND);
    let next = cluster.send_batch(A);
    assert_eq!(cluster.machine(A).rounds.len(), 2);
    cluster.evaluate(A, adds(1));
    assert_eq!((cluster.outcome(next), cluster.counter(A)), (None, 1));
}

#[test]
fn a_round_that_cannot_be_proposed_is_evaluated_by_the_next_leader() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.send_batch(A);
    // While it transfers its leadership, a leader appends nothing.
    cluster.input(A, Input::Stopping);
    cluster.evaluate(A, adds(1));
    cluster.advance(SECOND);
    assert_eq!(cluster.outcome(request), None);
    let leader = cluster.leader().unwrap();
    cluster.evaluate(leader, adds(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
    assert_eq!(cluster.counter(leader), 1);
}

#[test]
fn effects_that_fit_into_no_message_are_refused() {
    let mut cluster = start(&[A], &[]);
    let request = cluster.send_batch(A);
    let (value, context) = (Bytes::from(vec![0; 19 << 20]), None);
    let writes = vec![Write::new(KEY, WriteOp::Put { value, context })];
    cluster.evaluate(A, Evaluation { writes, ..reads(1) });
    let refused = Outcome::Unavailable(Unavailable::Overloaded);
    assert_eq!(cluster.outcome(request), Some(refused));
    assert_eq!(cluster.value(A, "n"), None);
}

#[test]
fn a_deposed_leader_answers_no_batch_that_only_reads() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.cut(A, &[B, C]);
    let request = cluster.send_batch(A);
    cluster.evaluate(A, reads(1));
    let leader = cluster.replace_leader();
    cluster.heal();
    assert_eq!(cluster.outcome(request), None);
    cluster.evaluate(leader, reads(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
}

#[test]
fn rounds_that_were_replaced_in_the_log_are_evaluated_again() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.cut(A, &[B, C]);
    let requests = [adds(1), reads(1), adds(1)].map(|evaluation| {
        let request = cluster.send_batch(A);
        cluster.evaluate(A, evaluation);
        request
    });
    let leader = cluster.replace_leader();
    cluster.heal();
    assert_eq!(requests.map(|one| cluster.outcome(one)), [None, None, None]);
    cluster.evaluate(leader, adds(1));
    assert_eq!(cluster.outcome(requests[0]), Some(DONE));
    assert_eq!(cluster.evaluate(leader, adds(2)).tasks.len(), 2);
    assert_eq!(
        requests.map(|one| cluster.outcome(one)),
        [DONE; 3].map(Some)
    );
    assert_eq!(cluster.counter(leader), 3);
}

#[test]
fn a_round_that_the_next_leader_commits_is_not_evaluated_again() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.send_batch(A);
    // The followers get the entry, and the leader hears no more of them.
    cluster.cuts.extend([(B, A), (C, A)]);
    cluster.evaluate(A, adds(1));
    let leader = cluster.replace_leader();
    cluster.heal();
    assert!(cluster.machine(leader).rounds.is_empty());
    assert_eq!(cluster.outcome(request), Some(DONE));
    assert_eq!(cluster.counter(leader), 1);
}

#[test]
fn a_leader_of_a_new_term_does_not_trust_its_cache() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.replace_leader();
    cluster.heal();
    // Otherwise a sweep would be its first round.
    cluster.pause_writer(A);
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.leader(), Some(A));
    cluster.send_batch(A);
    assert!(cluster.machine(A).rounds.is_empty());
    cluster.resume_writer(A);
    assert_eq!(cluster.evaluate(A, reads(1)).changed, None);
}

#[test]
fn a_round_below_an_installed_snapshot_is_unknown() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.cut(A, &[B, C]);
    let request = cluster.send_batch(A);
    cluster.evaluate(A, adds(1));
    let leader = cluster.replace_leader();
    cluster.limit_archives(0);
    for number in 0..20_u8 {
        let (value, context) = (Bytes::from(vec![0; 1_000_000]), None);
        let put = WriteOp::Put { value, context };
        let writes = vec![Write::new(vec![number].into(), put)];
        cluster.send_batch(leader);
        cluster.evaluate(leader, Evaluation { writes, ..reads(1) });
    }
    cluster.advance(300 * MILLISECOND);
    cluster.heal();
    cluster.advance(SECOND);
    assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
}

#[test]
fn a_proposed_batch_that_times_out_is_unknown() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.pause_writer(A);
    cluster.timeout = 100 * MILLISECOND;
    let request = cluster.send_batch(A);
    cluster.evaluate(A, adds(1));
    cluster.advance(grace() + 200 * MILLISECOND);
    assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
    cluster.resume_writer(A);
    assert_eq!(cluster.counter(A), 1);
}

/// Its leader never learns what became of the rounds, as if it was removed from its group.
#[test]
fn a_batch_without_effects_between_proposed_ones_times_out_too() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.cut(A, &[B, C]);
    cluster.timeout = SECOND;
    let requests = [adds(1), reads(1), adds(1)].map(|evaluation| {
        let request = cluster.send_batch(A);
        cluster.evaluate(A, evaluation);
        request
    });
    cluster.advance(3 * SECOND);
    for request in requests {
        assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
    }
}

#[test]
fn a_queued_batch_that_times_out_is_never_evaluated() {
    let mut cluster = start(&[A], &[]);
    cluster.timeout = 100 * MILLISECOND;
    let (slow, queued) = (cluster.send_batch(A), cluster.send_batch(A));
    cluster.advance(grace() + 200 * MILLISECOND);
    assert_eq!(cluster.outcome(queued), Some(FAILED));
    cluster.evaluate(A, adds(1));
    assert_eq!(cluster.outcome(slow), Some(DONE));
    assert!(cluster.machine(A).rounds.is_empty());
}

#[test]
fn as_many_tasks_are_woken_as_there_are_things_to_take() {
    let mut cluster = start(&[A], &[]);
    let requests = [Bytes::from("other"), KEY, KEY, KEY].map(|key| cluster.wait_for(key));
    cluster.send_batch(A);
    let ready = vec![(KEY, 2)];
    cluster.evaluate(A, Evaluation { ready, ..adds(1) });
    let outcomes = requests.map(|request| cluster.outcome(request));
    assert_eq!(outcomes, [None, Some(SEND_AGAIN), Some(SEND_AGAIN), None]);
}

#[test]
fn a_change_of_another_region_wakes_tasks_and_reaches_the_evaluator() {
    let mut cluster = start(&[A], &[D]);
    let request = cluster.wait_for(KEY);
    cluster.send_batch(D);
    cluster.evaluate(D, adds(1));
    assert_eq!(cluster.outcome(request), Some(SEND_AGAIN));
    cluster.send_batch(A);
    let changed = cluster.evaluate(A, reads(1)).changed.unwrap();
    assert!(changed.iter().any(|record| record.key == KEY));
}

#[test]
fn a_record_of_another_region_wakes_one_batch() {
    let mut cluster = start(&[A], &[D]);
    let requests = [KEY; 3].map(|key| cluster.wait_for(key));
    cluster.send_batch(D);
    cluster.evaluate(D, adds(1));
    let outcomes = requests.map(|request| cluster.outcome(request));
    assert_eq!(outcomes, [Some(SEND_AGAIN), None, None]);
}

#[test]
fn a_client_that_has_left_passes_its_wake_up_on() {
    let mut cluster = start(&[A], &[]);
    let requests = [1, 2, 3].map(|since| {
        let request = send_blocking_since(&mut cluster, A, since);
        cluster.evaluate(A, blocks_on(KEY));
        request
    });
    cluster.send_batch(A);
    let ready = vec![(KEY, 1)];
    cluster.evaluate(A, Evaluation { ready, ..adds(1) });
    cluster.request(A, Operation::StopWaiting(0, Wall(1)));
    let outcomes = requests.map(|request| cluster.outcome(request));
    assert_eq!(outcomes, [Some(SEND_AGAIN), Some(SEND_AGAIN), None]);
}

#[test]
fn a_batch_waits_only_as_long_as_its_request_says() {
    let mut cluster = start(&[A], &[]);
    let request = cluster.wait_for(KEY);
    cluster.advance(400 * MILLISECOND);
    assert_eq!(cluster.outcome(request), None);
    cluster.advance(200 * MILLISECOND);
    assert_eq!(cluster.outcome(request), Some(SEND_AGAIN));
}

#[test]
fn a_batch_that_waits_follows_the_leader() {
    let mut cluster = start(&[A, B, C], &[]);
    let request = cluster.wait_for(KEY);
    cluster.input(A, Input::Stopping);
    cluster.advance(200 * MILLISECOND);
    let leader = cluster.leader().unwrap();
    cluster.evaluate(leader, adds(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
}

#[test]
fn a_batch_that_is_partly_done_is_sent_again() {
    let mut cluster = start(&[A], &[]);
    let request = cluster.send_blocking(A);
    let results = vec![Evaluated::Done(TaskOutcome::SendAgain)];
    cluster.evaluate(A, Evaluation { results, ..adds(1) });
    assert_eq!(cluster.outcome(request), Some(SEND_AGAIN));
    assert_eq!(cluster.counter(A), 1);
}

#[test]
fn changes_of_other_regions_wait_while_a_round_is_evaluated() {
    let mut cluster = start(&[A], &[D]);
    cluster.send_batch(A);
    cluster.send_batch(D);
    cluster.evaluate(D, adds(1));
    assert_eq!(cluster.counter(A), 0);
    cluster.evaluate(A, adds(1));
    cluster.advance(100 * MILLISECOND);
    assert_eq!(cluster.counter(A), 2);
}

#[test]
fn a_round_waits_until_changes_of_other_regions_are_applied() {
    let mut cluster = start(&[A], &[D]);
    cluster.pause_writer(A);
    cluster.send_batch(D);
    cluster.evaluate(D, adds(1));
    cluster.send_batch(A);
    assert!(cluster.machine(A).rounds.is_empty());
    cluster.resume_writer(A);
    assert_eq!(cluster.machine(A).rounds.len(), 1);
}

/// The command may give a key more time, so the other region must not delete it.
#[test]
fn no_status_overtakes_a_slow_script_with_a_slow_writer() {
    let mut cluster = start(&[A], &[D]);
    cluster.send_batch(A);
    cluster.advance(19 * SECOND);
    cluster.pause_writer(A);
    let limit = cluster.evaluate(A, adds(1)).time.now.0 + COMMAND_MICROS_MAX;
    cluster.advance(29 * SECOND);
    assert!(cluster.complete_as_of() < limit);
    cluster.resume_writer(A);
    cluster.advance(2 * SECOND);
    assert!(cluster.complete_as_of() > limit);
    assert_eq!(cluster.counter(D), 1);
}

#[test]
fn no_status_overtakes_a_command_of_an_earlier_leader() {
    let mut cluster = start(&[A, B, C], &[D]);
    cluster.send_batch(A);
    cluster.cuts.extend([(B, A), (C, A)]);
    let limit = cluster.evaluate(A, adds(1)).time.now.0 + COMMAND_MICROS_MAX;
    cluster.stop(A);
    cluster.cut(B, &[C]);
    cluster.advance(COMMAND_MICROS_MAX + SECOND);
    cluster.pause_writer(B);
    cluster.pause_writer(C);
    cluster.heal();
    cluster.advance(3 * SECOND);
    assert!(cluster.complete_as_of() < limit);
    cluster.resume_writer(B);
    cluster.resume_writer(C);
    cluster.advance(2 * SECOND);
    assert!(cluster.complete_as_of() > limit);
    assert_eq!(cluster.counter(D), 1);
}

/// A round that removes a slice. Unless that is the last one, it leaves the removal of the round with this number.
fn slice(left: Option<u64>) -> Evaluation {
    Evaluation {
        results: Vec::new(),
        jobs: Jobs(left.map(Job::Removal).into_iter().collect()),
        ..adds(1)
    }
}

const LOAD: Job = Job::Load(1);
pub(super) const DEFERRED: Evaluated = Evaluated::Deferred(Awaited::Job(LOAD));

/// A round that leaves a key to be loaded.
pub(super) fn loading(results: Vec<Evaluated>) -> Evaluation {
    Evaluation {
        results,
        jobs: Jobs([LOAD].into()),
        ..Evaluation::default()
    }
}

/// Sends a command batch that leaves elements to be removed, and also returns the number of its round.
fn trim(cluster: &mut Cluster) -> (RequestId, u64) {
    cluster.machine(A).runs_jobs = true;
    let request = cluster.send_batch(A);
    let (number, _) = cluster.machine(A).rounds[0];
    let mut evaluation = slice(Some(number));
    evaluation.results.push(Evaluated::Removing(REPLY));
    cluster.evaluate(A, evaluation);
    (request, number)
}

#[test]
fn a_deferred_batch_waits_for_its_key_and_others_do_not() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.machine(A).runs_jobs = true;
    let deferred = cluster.send_batch(A);
    cluster.evaluate(A, loading(vec![DEFERRED]));
    let other = cluster.send_batch(A);
    assert!(cluster.evaluate(A, loading(Vec::new())).tasks.is_empty());
    let round = cluster.evaluate(A, loading(vec![Evaluated::Done(REPLY)]));
    assert_eq!(round.tasks.len(), 1);
    assert_eq!(
        (cluster.outcome(deferred), cluster.outcome(other)),
        (None, Some(DONE))
    );
    cluster.evaluate(A, Evaluation::default());
    cluster.evaluate(A, reads(1));
    assert_eq!(cluster.outcome(deferred), Some(DONE));
}

#[test]
fn a_batch_waits_for_its_own_rows_without_further_rounds() {
    let mut cluster = start(&[A, B, C], &[]);
    let cold = cluster.send_batch(A);
    let deferral = Evaluation {
        results: vec![Evaluated::Deferred(Awaited::Prefetch(7))],
        ..Evaluation::default()
    };
    cluster.evaluate(A, deferral);

    cluster.input(A, Input::Prefetched(6, TASKS));
    let cached = cluster.send_batch(A);
    assert_eq!(cluster.evaluate(A, reads(1)).tasks.len(), 1);
    assert_eq!(cluster.outcome(cached), Some(DONE));
    assert!(cluster.machine(A).rounds.is_empty());

    cluster.input(A, Input::Prefetched(7, TASKS));
    cluster.evaluate(A, reads(1));
    assert_eq!(cluster.outcome(cold), Some(DONE));
}

#[test]
fn a_load_ends_when_the_last_of_its_tasks_has_timed_out() {
    let mut cluster = start(&[A], &[]);
    cluster.machine(A).runs_jobs = true;
    cluster.timeout = SECOND;
    let first = cluster.send_batch(A);
    cluster.timeout = 3 * SECOND;
    let second = cluster.send_batch(A);
    cluster.evaluate(A, loading(vec![DEFERRED]));
    cluster.evaluate(A, loading(vec![DEFERRED]));
    cluster.advance(grace());
    for (request, cancelled) in [(first, vec![]), (second, vec![LOAD])] {
        cluster.advance(2 * SECOND);
        assert_eq!(
            cluster.outcome(request),
            Some(Outcome::Unavailable(Unavailable::Overloaded))
        );
        cluster.evaluate(A, loading(Vec::new()));
        assert_eq!(cluster.machine(A).rounds[0].1.cancelled, cancelled);
    }
}

#[test]
fn a_removal_is_acknowledged_when_its_last_slice_is_applied() {
    let mut cluster = start(&[A, B, C], &[]);
    let (request, number) = trim(&mut cluster);
    cluster.evaluate(A, slice(Some(number)));
    cluster.pause_writer(A);
    cluster.evaluate(A, slice(None));
    assert_eq!(cluster.outcome(request), None);
    cluster.resume_writer(A);
    assert_eq!(cluster.outcome(request), Some(DONE));
}

#[test]
fn a_removal_that_the_evaluator_has_forgotten_is_not_acknowledged() {
    let mut cluster = start(&[A, B, C], &[]);
    let (request, _) = trim(&mut cluster);
    cluster.end_round(A, RoundOutcome::Outdated);
    cluster.send_batch(A);
    assert_eq!(cluster.evaluate(A, adds(1)).changed, None);
    cluster.advance(100 * MILLISECOND);
    assert_eq!(cluster.outcome(request), Some(Outcome::Unknown));
}

#[test]
fn sweeps_follow_each_other_and_no_round_waits_for_them() {
    let mut cluster = start(&[A], &[]);
    let members = WriteOp::ChangeSet {
        add: (0..2_000).map(|it| it.to_string().into()).collect(),
        remove: Vec::new(),
    };
    let writes = [members, WriteOp::Clear(crate::Collection::Set)];
    let writes = writes.map(|op| Write::new(KEY, op)).into();
    cluster.pause_writer(A);
    cluster.send_batch(A);
    cluster.evaluate(A, Evaluation { writes, ..reads(1) });
    let machine = cluster.machine(A);
    let ops = machine.unapplied.take().unwrap();
    let applied = machine.write(ops);
    cluster.pause_writer(A);
    cluster.input(A, Input::Applied(applied));
    assert_eq!(cluster.machine(A).unapplied.as_ref().unwrap().len(), 1);
    cluster.send_batch(A);
    cluster.evaluate(A, reads(1));
    cluster.resume_writer(A);
    let applied = cluster.machine(A).node.replicas[&TASKS].applied();
    assert_eq!(applied.sweeps.sweeps, 4);
}

#[test]
fn a_round_follows_at_once_while_expired_keys_are_left() {
    let mut cluster = start(&[A], &[]);
    cluster.send_batch(A);
    let (first, _) = cluster.machine(A).rounds[0];
    let evaluation = Evaluation {
        jobs: Jobs([Job::Sweep].into()),
        ..adds(1)
    };
    cluster.evaluate(A, evaluation);
    cluster.send_batch(A);
    assert_eq!(cluster.machine(A).rounds[0].0, first + 2);
}

/// Sends a command batch that may block, for a client that has waited since this time.
pub(super) fn send_blocking_since(cluster: &mut Cluster, id: NodeId, since: u64) -> RequestId {
    let batch = CommandBatch {
        may_wait: true,
        ..batch()
    };
    let task = Task::Commands {
        batch,
        since: Some(Wall(since)),
        hints: TrackingHints::default(),
    };
    cluster.request(id, Operation::Task(0, Box::new(task)))
}

#[test]
fn those_that_have_waited_longest_are_woken_first_and_keep_their_places() {
    let mut cluster = start(&[A], &[]);
    let requests = [3, 1, 2].map(|since| {
        let request = send_blocking_since(&mut cluster, A, since);
        cluster.evaluate(A, blocks_on(KEY));
        request
    });
    cluster.send_batch(A);
    let ready = vec![(KEY, 2)];
    cluster.evaluate(A, Evaluation { ready, ..adds(1) });
    let outcomes = requests.map(|request| cluster.outcome(request));
    assert_eq!(outcomes, [None, Some(SEND_AGAIN), Some(SEND_AGAIN)]);
    let second = send_blocking_since(&mut cluster, A, 2);
    assert!(cluster.machine(A).rounds.is_empty());
    let first = send_blocking_since(&mut cluster, A, 1);
    cluster.evaluate(A, adds(1));
    assert_eq!(
        (cluster.outcome(first), cluster.outcome(second)),
        (Some(DONE), None)
    );
}

#[test]
fn a_leader_that_works_on_commands_has_more_time_than_their_request_allows() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.timeout = 2 * SECOND;
    let slow = cluster.send_batch(B);
    cluster.pause_writer(A);
    cluster.deliver_messages();
    cluster.evaluate(A, adds(1));

    cluster.advance(20 * SECOND);
    assert_eq!(cluster.outcome(slow), None);
    cluster.resume_writer(A);
    assert_eq!(cluster.outcome(slow), Some(DONE));
}

#[test]
fn committed_commands_are_answered_by_a_former_leader_that_applies_them_slowly() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.timeout = 2 * SECOND;
    let request = cluster.send_batch(A);
    cluster.pause_writer(A);
    cluster.evaluate(A, adds(1));
    cluster.replace_leader();
    cluster.advance(5 * SECOND);
    cluster.resume_writer(A);
    assert_eq!(cluster.outcome(request), Some(DONE));
}

#[test]
fn a_node_that_may_have_missed_a_change_invalidates_everything() {
    let is_tracking = |message: &Message| matches!(message, Message::Tracking(_));
    let after = |cluster: &mut Cluster, micros| {
        cluster.advance(micros);
        let invalidations = cluster.invalidations.drain(..);
        invalidations.map(|(_, what)| what).collect::<Vec<_>>()
    };
    let write = |cluster: &mut Cluster| {
        cluster.send_batch(A);
        cluster.evaluate(A, adds(1));
    };
    let mut cluster = start(&[A, B, C], &[]);
    cluster.is_held = is_tracking;
    write(&mut cluster);
    assert_eq!(after(&mut cluster, SECOND), []);
    assert!(cluster.held.is_empty(), "nobody tracks");

    cluster.is_held = |_| false;
    cluster.input(B, Input::Tracked([TASKS.keyspace].into()));
    assert_eq!(after(&mut cluster, SECOND), [Invalidation::Resumed]);
    write(&mut cluster);
    let changed = Invalidation::Changed(Changed::Keys(vec![KEY], None));
    assert_eq!(after(&mut cluster, 10 * SECOND), [changed]);

    cluster.is_held = is_tracking;
    write(&mut cluster);
    assert_eq!(after(&mut cluster, 100 * MILLISECOND), []);
    cluster.held.clear();
    cluster.is_held = |_| false;
    assert_eq!(after(&mut cluster, SECOND), [Invalidation::Resumed]);

    cluster.is_held = is_tracking;
    assert_eq!(after(&mut cluster, 7 * SECOND), [Invalidation::Suspended]);
    cluster.held.clear();
    cluster.is_held = |_| false;
    assert_eq!(after(&mut cluster, SECOND), [Invalidation::Resumed]);

    cluster.stop(A);
    let expected = [Invalidation::Suspended, Invalidation::Resumed];
    assert_eq!(after(&mut cluster, 5 * SECOND), expected);
}

impl Cluster {
    /// Lets A begin to hand over to B. The messages that `is_held` names keep that from ending.
    fn begin_handover(&mut self, is_held: fn(&Message) -> bool) {
        self.place(US, &[B, A, C]);
        self.is_held = is_held;
        self.announce();
        self.advance(200 * MILLISECOND);
        assert!(!self.held.is_empty());
    }
}

pub(super) fn has_body(message: &Message, is_wanted: fn(&Body) -> bool) -> bool {
    matches!(message, Message::Consensus(all) if all.messages.iter().any(|(_, it)| is_wanted(&it.body)))
}

#[test]
fn a_removal_in_slices_does_not_begin_during_a_handover() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.begin_handover(|it| has_body(it, |body| matches!(body, Body::TimeoutNow)));
    let request = cluster.send_batch(A);
    let begun = Evaluation {
        results: vec![Evaluated::Removing(REPLY)],
        jobs: Jobs([Job::Removal(1)].into()),
        ..Evaluation::default()
    };
    cluster.evaluate(A, begun);
    cluster.release();
    cluster.advance(100 * MILLISECOND);
    cluster.evaluate(B, adds(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
}

#[test]
fn a_command_that_has_waited_at_the_leader_follows_a_handover() {
    for asked in [A, B, C] {
        let mut cluster = start(&[A, B, C], &[]);
        cluster.timeout = SECOND;
        let request = cluster.send_batch(asked);
        cluster.deliver_messages();
        cluster.machine(A).runs_jobs = true;
        cluster.evaluate(A, loading(vec![DEFERRED]));
        cluster.advance(2 * SECOND);
        cluster.begin_handover(|it| has_body(it, |body| matches!(body, Body::VoteGranted { .. })));
        cluster.release();
        cluster.advance(100 * MILLISECOND);
        assert_eq!(cluster.outcome(request), None);
        cluster.evaluate(B, adds(1));
        assert_eq!(cluster.outcome(request), Some(DONE));
    }
}

#[test]
fn a_read_does_not_wait_for_the_round_of_a_former_leader_whose_store_stalls() {
    let mut cluster = start(&[A, B, C], &[]);
    cluster.machine(A).node.context.config.may_write = |_| false;
    let read = cluster.send_batch(A);
    cluster.pause_writer(A);
    cluster.evaluate(A, adds(1));
    cluster.deliver_messages();

    cluster.stall_store(A);
    cluster.advance(100 * MILLISECOND);
    cluster.evaluate(cluster.leader().unwrap(), reads(1));
    assert_eq!(cluster.outcome(read), Some(DONE));
}

#[test]
fn a_command_that_has_waited_at_a_busy_leader_is_still_repeated_when_that_ends() {
    for is_read in [true, false] {
        let mut cluster = start(&[A, B, C], &[]);
        if is_read {
            cluster.machine(B).node.context.config.may_write = |_| false;
        }
        cluster.timeout = 2 * SECOND;
        let request = cluster.send_batch(B);
        cluster.advance(5 * SECOND);

        cluster.machines.remove(&A);
        cluster.advance(SECOND);
        cluster.evaluate(cluster.leader().unwrap(), adds(1));
        assert_eq!(cluster.outcome(request), Some(DONE));
    }
}

#[test]
fn a_former_leader_waits_longer_for_the_fate_of_its_commands_if_syncs_are_slow() {
    for (millis, early) in [(1, Some(Outcome::Unknown)), (250, None)] {
        let mut cluster = start(&[A, B, C], &[]);
        cluster.timeout = 2 * SECOND;
        let latency = Duration::from_millis(millis);
        let reading = DiskReading {
            syncs: 1,
            sync_time: latency,
            latency,
            busy_for: Duration::ZERO,
        };
        cluster.input(A, Input::DiskReading(reading));

        let write = cluster.send_batch(A);
        cluster.cut(A, &[B, C]);
        cluster.evaluate(A, adds(1));

        cluster.advance(3 * SECOND);
        assert_eq!(cluster.outcome(write), early);
        cluster.advance(2 * SECOND);
        assert_eq!(cluster.outcome(write), Some(Outcome::Unknown));
    }
}

#[test]
fn a_wait_is_renewed_without_a_round_four_times_in_a_row() {
    let mut cluster = start(&[A], &[]);

    for attempt in 0..11 {
        let request = send_blocking_since(&mut cluster, A, 1);
        let has_round = !cluster.machine(A).rounds.is_empty();
        assert_eq!(has_round, attempt % 5 == 0, "attempt {attempt}");

        if has_round {
            cluster.evaluate(A, blocks_on(KEY));
        }
        cluster.advance(500 * MILLISECOND);
        assert_eq!(cluster.outcome(request), Some(SEND_AGAIN));
    }
}

#[test]
fn a_renewed_wait_misses_no_element() {
    for is_pushed_before in [true, false] {
        let mut cluster = start(&[A], &[]);
        send_blocking_since(&mut cluster, A, 1);
        cluster.evaluate(A, blocks_on(KEY));
        cluster.advance(500 * MILLISECOND);

        let push = |cluster: &mut Cluster| {
            cluster.send_batch(A);
            let ready = vec![(KEY, 1)];
            cluster.evaluate(A, Evaluation { ready, ..adds(1) });
        };

        if is_pushed_before {
            push(&mut cluster);
            send_blocking_since(&mut cluster, A, 1);
            assert_eq!(cluster.machine(A).rounds.len(), 1);
        } else {
            let request = send_blocking_since(&mut cluster, A, 1);
            push(&mut cluster);
            assert_eq!(cluster.outcome(request), Some(SEND_AGAIN));
        }
    }
}

#[test]
fn a_merge_whose_beat_has_met_a_round_follows_that_round() {
    let mut cluster = start(&[A], &[D]);
    cluster
        .machine(D)
        .node
        .context
        .config
        .regions
        .beat_entries_min = 0;
    cluster.advance(100 * MILLISECOND);

    cluster.send_batch(D);
    cluster.send_batch(A);
    cluster.evaluate(A, adds(1));
    cluster.advance(20 * MILLISECOND);
    assert_eq!(cluster.machine(D).node.services.merges.counts(), (0, 1));

    // The round writes nothing, and the next one is waiting.
    cluster.send_batch(D);
    cluster.evaluate(D, reads(1));
    assert_eq!(cluster.machine(D).node.services.merges.counts(), (0, 0));
}
