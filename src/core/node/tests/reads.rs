//! How linearizable reads are confirmed.

use super::evaluations::{adds, reads, start};
use super::*;

fn is_consensus(message: &Message) -> bool {
    matches!(message, Message::Consensus(_))
}

#[test]
fn a_forwarded_read_needs_no_heartbeats() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.is_held = is_consensus;
    let request = cluster.request(B, get("k"));
    cluster.deliver_messages();

    assert_eq!(cluster.held.len(), 0);
    assert!(matches!(cluster.outcome(request), Some(Outcome::Read(..))));
}

#[test]
fn a_follower_that_has_left_the_term_reads_again() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.timeout = 10 * SECOND;
    cluster.must_put(B, "k", "old");

    cluster.is_held = |it| matches!(it, Message::Response { .. });
    let request = cluster.request(B, get("k"));
    cluster.deliver_messages();
    let (_, _, late) = cluster.held.pop_front().expect("an answer");

    // The nodes stay connected, but their replicas hear nothing until they elect a leader again.
    cluster.is_held = is_consensus;
    cluster.advance(2 * SECOND);
    cluster.held.clear();
    cluster.release();
    cluster.advance(2 * SECOND);
    cluster.must_put(C, "k", "new");
    assert_eq!(cluster.outcome(request), None);

    cluster.input(B, Input::Message(A, late));
    cluster.advance(SECOND);
    let Some(Outcome::Read(Data::Value(value), _)) = cluster.outcome(request) else {
        panic!("{:?}", cluster.outcome(request));
    };
    assert_eq!(value.live[0].value, "new");
}

#[test]
fn the_follower_that_confirms_a_read_learns_its_time() {
    let mut cluster = Cluster::new(&[A, B, C]);
    let clocks = present(cluster.now, 0);
    let ahead = Timestamp::at(Wall(cluster.now + 100 * MILLISECOND));
    cluster
        .machine(A)
        .node
        .services
        .see_timestamp(clocks, ahead);

    cluster.is_held = is_consensus;
    cluster.request(B, get("k"));
    cluster.deliver_messages();
    assert!(cluster.machine(B).node.services.timestamp(clocks) > ahead);
}

#[test]
fn a_silent_follower_delays_a_read_only_until_the_next_tick_or_read() {
    let nudges: [fn(&mut Cluster); 2] = [
        |it| it.advance(100 * MILLISECOND),
        |it| _ = it.request(A, get("k")),
    ];
    // Every second tick has heartbeats.
    for (nudge, ticks) in nudges.into_iter().flat_map(|it| [(it, 0), (it, 1)]) {
        let mut cluster = Cluster::new(&[A, B, C]);
        cluster.advance(ticks * 100 * MILLISECOND);
        cluster.is_held = is_consensus;
        let request = cluster.request(A, get("k"));
        cluster.deliver_messages();

        let (_, asked, _) = cluster.held.pop_front().expect("a heartbeat");
        cluster.cuts.insert((A, asked));
        cluster.release();
        assert_eq!(cluster.outcome(request), None);

        nudge(&mut cluster);
        cluster.deliver_messages();
        assert!(matches!(cluster.outcome(request), Some(Outcome::Read(..))));
    }
}

#[test]
fn only_a_round_without_effects_is_confirmed_by_its_sender() {
    let mut publishes = reads(1);
    publishes
        .published
        .push(("channel".into(), "message".into()));

    // A read may publish a notification. Other commands that publish get a log entry, for traces.
    for (evaluation, is_read, messages) in [
        (reads(1), false, 0),
        (publishes.clone(), true, 1),
        (publishes, false, 2),
        (adds(1), false, 2),
    ] {
        let mut cluster = start(&[A, B, C], &[]);
        if is_read {
            cluster.machine(A).node.context.config.may_write = |_| false;
        }
        cluster.is_held = is_consensus;
        let request = cluster.send_batch(B);
        cluster.deliver_messages();
        cluster.evaluate(A, evaluation);

        assert_eq!(cluster.held.len(), messages);
        assert_eq!(cluster.outcome(request).is_some(), messages == 0);
        assert!(cluster.published.is_empty());
    }
}
