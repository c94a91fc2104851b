//! Confined keyspaces: what a node refuses, and what may leave it.

use super::*;
use crate::Refusal;
use crate::evaluation::TaskOutcome;
use crate::growth::{CopyPosition, GrowthData, Progress, Scan};

const AP: RegionId = RegionId(3);
/// It is not confined.
const OPEN: KeyspaceId = KeyspaceId(2);
const SECRET: KeyspaceId = PARTITION.keyspace;
const ELSEWHERE: Outcome = Outcome::Refused(Refusal::KeyspaceElsewhere);

/// The layout of `A`. [`SECRET`] is confined to the regions of `A` and `B`, and `C` is outside.
fn layout() -> Layout {
    Layout {
        nodes: [(A, US), (B, EU), (C, AP)].into(),
        confined: [(SECRET, [US, EU].into())].into(),
        ..Cluster::down(&[A]).layout
    }
}

fn response(outcome: Outcome) -> Message {
    Message::Response {
        id: 1,
        answer: Box::new(Answer::Done(outcome)),
        keyspace: Some(SECRET),
    }
}

fn publication(keyspace: KeyspaceId) -> Publication {
    Publication {
        keyspace,
        is_sharded: false,
        channel: "channel".into(),
        message: "message".into(),
    }
}

/// The gateway of `A`, whose link to `B` is cut while `C` reaches both.
fn gateway_behind_a_cut(layout: &Layout) -> Gateway {
    let mut gateway = Gateway::new(A, ProcessId(1));
    gateway.on_connected(Time(0), C, layout);
    gateway.on_message(Time(0), C, Message::Connections([A, B].into()), layout);
    gateway.take_actions();
    gateway
}

#[test]
fn a_strong_keyspace_refuses_a_node_outside_even_if_that_does_not_know() {
    let mut cluster = Cluster::down(&[]);
    cluster.layout = Layout {
        confined: BTreeMap::new(),
        ..layout()
    };
    let strong = BTreeMap::from([(RegionId::ALL, vec![A])]);
    let keyspace = cluster.layout.keyspaces.get_mut(&SECRET).unwrap();
    keyspace.replicas = [(0, strong)].into();
    cluster.start_all(&[A, B, C]);
    cluster.advance(8 * SECOND);
    cluster.must_put(C, "k", "v");

    cluster.layout.confined = layout().confined;
    let known = Box::new(cluster.layout_of(A));
    cluster.input(A, Input::Layout(known));
    let write = cluster.put(C, "k", "from outside");
    cluster.advance(SECOND);
    assert_eq!(cluster.outcome(write), Some(ELSEWHERE));
    assert_eq!(cluster.value(B, "k"), Some("v".into()));

    cluster.announce();
    let read = cluster.request(C, get("k"));
    assert_eq!(cluster.outcome(read), Some(ELSEWHERE));
}

#[test]
fn a_late_answer_keeps_only_what_it_says_about_the_effect() {
    let read = Outcome::Read(Data::Counter(7), crate::Observation::default());
    let evaluated = Outcome::Evaluated(TaskOutcome::Resp("secret".into()));
    let send_again = Outcome::Evaluated(TaskOutcome::SendAgain);

    for (outcome, outside) in [
        (read, ELSEWHERE),
        (evaluated, Outcome::Unknown),
        (send_again.clone(), send_again),
    ] {
        let message = response(outcome);
        assert_eq!(layout().screen(B, message.clone()), Some(message.clone()));
        assert_eq!(layout().screen(C, message), Some(response(outside)));
    }
}

#[test]
fn a_home_region_outside_sees_how_far_a_growth_is_but_not_at_which_key() {
    let survey = |scan| {
        let progress = Progress {
            position: CopyPosition {
                journal: None,
                scan,
            },
            percent: 40,
            ..Progress::default()
        };
        let data = Data::Growth(Box::new(GrowthData::Progress(progress)));
        response(Outcome::Read(data, crate::Observation::default()))
    };

    let screened = layout().screen(C, survey(Scan::Records(b"secret".into())));
    assert_eq!(screened, Some(survey(Scan::Start)));
}

#[test]
fn a_batch_of_raft_messages_loses_only_the_confined_entries() {
    let append = |keyspace| {
        let body = Body::AppendEntries {
            prev: sterna_consensus::Position::default(),
            entries: vec![sterna_consensus::Entry {
                term: 1,
                payload: sterna_consensus::Payload::Command("secret".into()),
            }],
            commit: 0,
            round: 0,
            acknowledged: 0,
        };
        let message = sterna_consensus::Message { term: 1, body };
        (PartitionId { keyspace, index: 0 }, message)
    };
    let batch = |keyspaces: &[KeyspaceId]| {
        Message::Consensus(ConsensusMessages {
            messages: keyspaces.iter().copied().map(append).collect(),
            ..ConsensusMessages::default()
        })
    };

    let screened = layout().screen(C, batch(&[SECRET, OPEN]));
    assert_eq!(screened, Some(batch(&[OPEN])));
    assert_eq!(layout().screen(C, batch(&[SECRET])), None);
}

#[test]
fn a_question_about_a_key_needs_its_target_and_its_relay_inside() {
    let passes = |to, target| {
        let question = Inquiry {
            id: 1,
            asker: A,
            target,
            body: InquiryBody::Question("secret".into()),
            keyspace: Some(SECRET),
        };
        let message = Message::Inquiry(Box::new(question));
        layout().screen(to, message).is_some()
    };
    assert_eq!(
        [passes(B, B), passes(C, B), passes(B, C)],
        [true, false, false]
    );
}

#[test]
fn a_relay_outside_carries_only_the_messages_of_other_keyspaces() {
    let layout = layout();
    let mut gateway = gateway_behind_a_cut(&layout);

    gateway.publish(Time(0), publication(SECRET), [B].into(), false, &layout);
    assert_eq!(gateway.take_actions(), []);

    gateway.publish(Time(0), publication(OPEN), [B].into(), false, &layout);
    let actions = gateway.take_actions();
    assert!(
        matches!(actions[..], [GatewayAction::Send(C, _)]),
        "{actions:?}"
    );
}

#[test]
fn withheld_channels_are_told_when_the_confinement_ends() {
    let mut layout = layout();
    let mut gateway = gateway_behind_a_cut(&layout);
    let topic = Topic {
        keyspace: SECRET,
        kind: TopicKind::Channel,
        name: "channel".into(),
    };
    let mut subscriptions = Subscriptions::new(A);
    subscriptions.set_own(topic.clone(), 1);

    subscriptions.on_peer(C, PeerChange::Uninformed);
    subscriptions.withhold_confined(C, &gateway, &layout);
    assert_eq!(subscriptions.next_counts(C), None);

    layout.confined.clear();
    gateway.tick(Time(0), &layout);
    for action in gateway.take_actions() {
        if let GatewayAction::Peer(peer, change) = action {
            subscriptions.on_peer(peer, change);
        }
    }
    subscriptions.withhold_confined(C, &gateway, &layout);
    assert_eq!(subscriptions.next_counts(C), Some(vec![(topic, 1)]));
}

#[test]
fn a_dropped_keyspace_stays_confined_but_one_that_is_opened_does_not() {
    let mut opened = layout();
    opened.confined.clear();
    let mut dropped = opened.clone();
    dropped.keyspaces.clear();

    opened.inherit_confinement(&layout());
    dropped.inherit_confinement(&layout());
    assert!(opened.may_see(C, SECRET) && !dropped.may_see(C, SECRET));
}
