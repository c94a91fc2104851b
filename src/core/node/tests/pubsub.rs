//! Publish/subscribe.

use super::*;

fn layout(me: NodeId) -> Layout {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.layout.nodes.extend([(D, EU), (E, EU)]);
    cluster.layout_of(me)
}

fn topic(kind: TopicKind, name: &'static str) -> Topic {
    Topic {
        keyspace: PARTITION.keyspace,
        kind,
        name: Bytes::from(name),
    }
}

fn channel(name: &'static str) -> Topic {
    topic(TopicKind::Channel, name)
}

fn message(channel: &'static str) -> Publication {
    Publication {
        keyspace: PARTITION.keyspace,
        is_sharded: false,
        channel: Bytes::from(channel),
        message: Bytes::from("m"),
    }
}

/// Tells a node everything about the subscribers of another.
fn tell(from: &mut Subscriptions, layout: &Layout, to: &mut Subscriptions, id: NodeId) {
    while from.uninformed().contains(&id) {
        let counts = from.next_counts(id).unwrap();
        to.on_counts(layout.me, counts);
    }
}

#[test]
fn messages_go_to_the_own_region_and_to_subscribers_in_others() {
    let (ours, theirs) = (layout(A), layout(D));
    let (mut a, mut d) = (Subscriptions::new(A), Subscriptions::new(D));
    let near = BTreeSet::from([B, C]);
    let nobody = Audience {
        nodes: near.clone(),
        ..Audience::default()
    };
    d.set_own(channel("news"), 2);
    d.set_own(topic(TopicKind::Pattern, "n*"), 1);
    d.set_own(topic(TopicKind::ShardChannel, "news"), 7);
    assert_eq!(a.audience(&message("news"), &ours), nobody);
    d.on_connected(A);
    tell(&mut d, &theirs, &mut a, A);
    a.set_own(channel("news"), 1);
    let found = a.audience(&message("news"), &ours);
    assert_eq!(found.topics, [channel("news")]);
    assert_eq!(found.subscribers, 4);
    assert_eq!(found.nodes, BTreeSet::from([B, C, D]));
    assert_eq!(a.audience(&message("other"), &ours), nobody);
    let sharded = Publication {
        is_sharded: true,
        ..message("news")
    };
    assert_eq!(a.audience(&sharded, &ours).subscribers, 7);
    assert_eq!(a.count(&channel("news")), 3);
    // Changes are told, too, and a node that was away begins with nothing.
    d.set_own(channel("news"), 0);
    tell(&mut d, &theirs, &mut a, A);
    assert_eq!(a.count(&channel("news")), 1);
    a.on_disconnected(D);
    assert_eq!(a.audience(&message("now"), &ours), nobody);
}

#[test]
fn what_could_not_be_sent_is_sent_later() {
    let theirs = layout(D);
    let (mut a, mut d) = (Subscriptions::new(A), Subscriptions::new(D));
    d.on_connected(A);
    let names: Vec<Bytes> = (0..10_000).map(|n| format!("channel-{n}").into()).collect();
    for name in &names {
        let mut topic = channel("");
        topic.name = name.clone();
        d.set_own(topic, 1);
    }
    let lost = d.next_counts(A).unwrap();
    assert!(lost.len() < names.len(), "in several messages");
    d.on_unsent(A, lost);
    tell(&mut d, &theirs, &mut a, A);
    let known = a.names(PARTITION.keyspace, TopicKind::Channel);
    assert_eq!(known.count(), names.len());
}

#[test]
fn subscribers_count_while_their_node_sends_all_counts_again() {
    let [kept, gone] = ["kept", "gone"].map(|name| Topic {
        keyspace: PARTITION.keyspace,
        kind: TopicKind::Channel,
        name: name.into(),
    });
    let mut here = Subscriptions::new(A);
    here.on_counts(D, vec![(kept.clone(), 1), (gone.clone(), 1)]);

    let mut there = Subscriptions::new(D);
    there.set_own(kept.clone(), 1);
    there.on_peer(A, PeerChange::AwaitsAll);
    here.on_peer(D, PeerChange::Reset);
    while let Some(counts) = there.next_counts(A) {
        assert_eq!(here.count(&kept), 1);
        here.on_counts(D, counts);
    }
    assert_eq!([here.count(&kept), here.count(&gone)], [1, 0]);
}

#[test]
fn a_message_right_after_an_upgrade_is_sent() {
    let mut cluster = Cluster::down(&[A]);
    cluster.place(EU, &[D]);
    let mut layout = Layout {
        cluster_version: CLUSTER_VERSION_MIN,
        ..cluster.layout_of(A)
    };
    let mut gateway = Gateway::new(A, ProcessId(1));
    gateway.on_connected(Time(0), D, &layout);
    gateway.take_actions();

    layout.cluster_version = CLUSTER_VERSION;
    let publication = Publication {
        keyspace: PARTITION.keyspace,
        is_sharded: false,
        channel: "c".into(),
        message: "m".into(),
    };
    gateway.publish(Time(0), publication, [D].into(), false, &layout);
    assert!(matches!(
        gateway.take_actions()[..],
        [GatewayAction::Send(D, _)]
    ));
}
