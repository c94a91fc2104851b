//! Forwarded requests.

use super::*;
use crate::node::requests::{Effect, Reason, RequestStage, SEND_AGAIN, Ticket};
use crate::request::Refusal;
use crate::state::Condition;

fn add(cluster: &mut Cluster, id: NodeId) -> RequestId {
    let write = Write::new(Bytes::from("n"), WriteOp::Add(1));
    cluster.request(id, Operation::Write(Box::new(write)))
}

/// The leader has replicated the write, and dies before it answers.
#[test]
fn a_write_is_not_repeated_when_its_leader_dies() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.is_held = |message| matches!(message, Message::Response { .. });
    let request = add(&mut cluster, B);
    cluster.deliver_messages();
    assert_eq!(cluster.held.len(), 1);
    cluster.is_held = |_| false;
    cluster.stop(A);
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.outcomes.get(&request), Some(&Outcome::Unknown));
    assert_eq!(cluster.counter(B), 1);
}

/// The old leader does not know the outcome until another entry is committed at the same index.
#[test]
fn a_write_that_was_replaced_in_the_log_is_done_again() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B, C]);
    let request = add(&mut cluster, A);
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.outcomes.get(&request), None);
    add(&mut cluster, B);
    cluster.advance(SECOND);
    cluster.cuts.clear();
    cluster.advance(2 * SECOND);
    let outcome = cluster.outcomes.get(&request);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
    assert_eq!(cluster.counter(A), 2);
}

/// Some writes were in the log at their deadline, the others were still queued.
#[test]
fn a_write_that_failed_is_never_seen() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B, C]);
    cluster.timeout = 200 * MILLISECOND;
    let mut requests = Vec::new();
    for number in 0..20 {
        let key = format!("large-{number}");
        requests.push((key.clone(), cluster.put(A, &key, vec![0; 1_000_000])));
    }
    cluster.advance(300 * MILLISECOND);
    cluster.cuts.clear();
    cluster.timeout = 60 * SECOND;
    cluster.advance(3 * SECOND);
    let mut failed = 0;
    for (key, request) in requests {
        let outcome = cluster.outcomes.remove(&request);
        if outcome != Some(Outcome::Unknown) {
            let refused = Outcome::Unavailable(Unavailable::NoLeader);
            assert_eq!(outcome, Some(refused));
            assert_eq!(cluster.value(A, &key), None);
            failed += 1;
        }
    }
    assert!(failed > 0 && failed < 20, "{failed}");
}

/// The link between a client's node and the leader is cut. The third node reaches both.
#[test]
fn a_request_goes_round_a_cut_link() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B]);
    cluster.advance(2 * SECOND);
    for id in [A, B, C] {
        cluster.must_put(id, "k", id.0.to_string());
        assert_eq!(cluster.value(id, "k"), Some(Bytes::from(id.0.to_string())));
    }
}

/// Nothing is written after the new leader's first, empty entry.
#[test]
fn a_write_that_was_replaced_by_an_empty_entry_is_done_again() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B, C]);
    let request = add(&mut cluster, A);
    cluster.advance(2 * SECOND);
    cluster.cuts.clear();
    cluster.advance(2 * SECOND);
    let outcome = cluster.outcomes.get(&request);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

/// The leader's log is full of uncommitted writes, so later ones are queued.
#[test]
fn a_queued_write_does_not_wait_for_one_with_a_later_deadline() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B, C]);
    for number in 0..20 {
        cluster.put(A, &format!("large-{number}"), vec![0; 1_000_000]);
    }
    cluster.timeout = 100 * MILLISECOND;
    let request = cluster.put(A, "late", "v");
    cluster.advance(200 * MILLISECOND);
    let failed = Outcome::Unavailable(Unavailable::NoLeader);
    assert_eq!(cluster.outcomes.get(&request), Some(&failed));
}

/// The removal changes nothing here, but the other region still has the member.
#[test]
fn a_write_without_effect_waits_for_all_regions_too() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    let member = vec![Bytes::from("m")];
    let change = |add: &[Bytes], remove: &[Bytes]| {
        let (add, remove) = (add.to_vec(), remove.to_vec());
        let write = Write::new(Bytes::from("set"), WriteOp::ChangeSet { add, remove });
        Operation::Write(Box::new(write))
    };
    cluster.request(A, change(&member, &[]));
    cluster.advance(SECOND);
    cluster.cut(D, &[A, B, C]);
    cluster.request(A, change(&[], &member));
    cluster.consistency = Some(Consistency::AllRegions);
    let request = cluster.request(A, change(&[], &member));
    cluster.advance(SECOND);
    assert_eq!(cluster.outcomes.get(&request), None);
    cluster.cuts.clear();
    cluster.advance(3 * SECOND);
    let outcome = cluster.outcomes.get(&request);
    assert!(matches!(outcome, Some(Outcome::Written(_))), "{outcome:?}");
}

#[test]
fn conditions_are_refused_at_all_regions() {
    let mut cluster = Cluster::down(&[A]);
    for keyspace in cluster.layout.keyspaces.values_mut() {
        keyspace.consistency = Consistency::AllRegions;
    }
    cluster.start(A);
    let op = WriteOp::Delete { context: None };
    let write = Write {
        condition: Some(Condition::Absent),
        ..Write::new(Bytes::from("k"), op)
    };
    let request = cluster.request(A, Operation::Write(Box::new(write)));
    let refused = Outcome::Refused(Refusal::Consistency);
    assert_eq!(cluster.outcomes.get(&request), Some(&refused));
}

#[test]
fn a_goodbye_with_an_impossible_number_does_no_harm() {
    let (process, last) = (ProcessId(3), u64::MAX);

    for goodbye in [
        Message::Goodbye { last },
        Message::ProcessEnds { process, last },
    ] {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.cut(A, &[B]);
        cluster.put(B, "k", "v");
        cluster.input(B, Input::Message(C, goodbye));
    }
}

/// Its own region works. That another one does not answer must not look like a missing leader.
#[test]
fn a_session_whose_region_is_lost_gets_not_yet() {
    let mut cluster = Cluster::in_two_regions(&[A, B, C], &[D]);
    cluster.timeout = 2 * SECOND;
    cluster.must_put(D, "k", "old");
    cluster.cut(D, &[A, B, C]);
    let written = cluster.must_put(D, "k", "new");
    let mut session = Session::default();
    session.see(EU, [(EU, written.timestamp)]);
    let request = cluster.request_in_session(A, get("k"), session);
    cluster.advance(4 * SECOND);
    assert_eq!(cluster.outcomes.get(&request), Some(&Outcome::NotYet));
}

/// A write of a client, whose timeout has passed.
fn late_write(id: u64) -> Pending {
    let operation = Operation::Write(Box::new(put("k", "v")));
    let request = Request::new(PARTITION.keyspace, operation, Consistency::Regional);
    Pending::new(
        ReplyTo::Client(RequestId(id)),
        request,
        Time(0)..Time(1),
        US,
    )
}

#[test]
fn the_stage_alone_decides_what_a_late_request_is_told() {
    let mut cluster = Cluster::new(&[A]);
    let now = present(cluster.now, 0).time;
    let node = &mut cluster.machine(A).node;
    let failed = |cause| Some(Outcome::Unavailable(cause));

    for (stage, wanted) in [
        (RequestStage::Unsent, failed(Unavailable::NoLeader)),
        (
            RequestStage::Queued(Reason::Turn),
            failed(Unavailable::NoLeader),
        ),
        (
            RequestStage::Queued(Reason::Successor),
            failed(Unavailable::NoLeader),
        ),
        (
            RequestStage::Queued(Reason::Job),
            failed(Unavailable::Overloaded),
        ),
        (RequestStage::Queued(Reason::Regions), Some(Outcome::NotYet)),
        (RequestStage::Queued(Reason::Reveal), Some(Outcome::NotYet)),
        (RequestStage::Queued(Reason::Element), Some(SEND_AGAIN)),
        (
            RequestStage::Proposed(PARTITION, Some(9)),
            Some(Outcome::Unknown),
        ),
        (
            RequestStage::Proposed(PARTITION, None),
            Some(Outcome::Unknown),
        ),
        (RequestStage::Queued(Reason::Thread), None),
    ] {
        let name = format!("{stage:?}");
        let requests = &mut node.services.requests;
        let ticket = requests.insert(late_write(1), stage);

        let mut outputs = Vec::new();
        requests.expire(now, &node.context, |_, _| true, &mut outputs);

        let found = outputs.pop().map(|output| {
            let Output::Reply(_, outcome) = output else {
                panic!("{name}: {output:?}");
            };
            outcome
        });
        assert_eq!(requests.contains(ticket), wanted.is_none(), "{name}");
        assert_eq!(found, wanted, "{name}");
    }
}

#[test]
fn the_invariant_notices_a_request_in_no_queue_in_two_or_at_the_wrong_stage() {
    let mut cluster = Cluster::new(&[A]);
    let requests = &mut cluster.machine(A).node.services.requests;
    let ticket = requests.queue(late_write(1), Reason::Turn);
    let holds = |queued: &[(Ticket, Effect)]| {
        let check = std::panic::AssertUnwindSafe(|| requests.assert_homes(queued.to_vec()));
        std::panic::catch_unwind(check).is_ok()
    };

    assert!(holds(&[(ticket, Effect::None)]));
    assert!(!holds(&[]));
    assert!(!holds(&[(ticket, Effect::None); 2]));
    assert!(!holds(&[(ticket, Effect::Possible)]));
}

#[test]
fn a_former_leader_keeps_no_queue() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.cut(A, &[B, C]);
    cluster.timeout = 5 * SECOND;
    let read = cluster.request(A, get("k"));

    let is_queued = |it: &RequestStage| matches!(it, RequestStage::Queued(_));
    while cluster.machine(A).node.leads(PARTITION) {
        assert!(
            cluster
                .machine(A)
                .node
                .services
                .requests
                .stages()
                .all(is_queued)
        );
        cluster.advance(100 * MILLISECOND);
    }

    let node = &cluster.machine(A).node;
    let stages = Vec::from_iter(node.services.requests.stages());
    assert!(matches!(stages[..], [RequestStage::Unsent]), "{stages:?}");

    cluster.advance(10 * SECOND);
    let failed = Outcome::Unavailable(Unavailable::NoLeader);
    assert_eq!(cluster.outcome(read), Some(failed));
}
