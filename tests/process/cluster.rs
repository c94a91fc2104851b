//! Clusters of real nodes in this process, with QUIC, TLS and disks. They test that the modules work together.
//!
//! Each node needs a thread. If all share two on a busy machine, they fall silent for so long that they give up each other's requests.

use std::time::Duration;

use bytes::Bytes;
use sterna_core::node::{METADATA, Publication, Topic, TopicKind};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Consistency, KeyspaceId, Operation, Outcome, Refusal,
    Unavailable, Write, WriteOp,
};
use sterna_placement::{METADATA_KEY, MetadataChange};
use sterna_server::node::{ClientWrites, Handle, NotReady, Subscriber, stored_revision};
use tokio::time::{Instant, interval, timeout};

use crate::harness::in_process::{Cluster, request};
use crate::harness::{KEYSPACE, topology, topology_with, until};

/// A response this fast has not waited for another region.
const AT_ONCE: Duration = Duration::from_secs(1);

/// Three regions with one node each.
async fn three(name: &str, limits: &str) -> Cluster {
    let regions = [("us", 1), ("eu", 1), ("ap", 1)];
    Cluster::start(&topology_with(name, &regions, limits, "")).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_write_in_one_region_is_read_in_all() {
    let regions = [("us", 3), ("eu", 3), ("ap", 3)];
    let cluster = Cluster::start(&topology("all", &regions)).await;
    for (node, value) in [("us-1", "u"), ("eu-2", "e"), ("ap-3", "a")] {
        cluster.put(node, value, value).await;
        for other in ["us-3", "eu-1", "ap-2"] {
            cluster.seen(other, value, Some(value)).await;
        }
    }
    cluster.delete("us-2", "e").await;
    cluster.seen("eu-3", "e", None).await;
    cluster.put("us-1", "x", "each").await;
    let each = cluster
        .write("ap-1", "each", "1", Some(Consistency::AllRegions))
        .await;
    assert!(matches!(each, Outcome::Written(_)), "{each:?}");
    let all = cluster.get("eu-2", "each", Consistency::AllRegions).await;
    assert_eq!(all, Some(Bytes::from("1")));
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_cut_link_is_gone_round_through_the_third_region() {
    let cluster = three("cut", "").await;
    cluster.set_cut("us", "eu", true);
    for n in 0..20 {
        cluster.put("us-1", &format!("u{n}"), "u").await;
        cluster.put("eu-1", &format!("e{n}"), "e").await;
        cluster.put("ap-1", &format!("a{n}"), "a").await;
    }
    cluster.seen("eu-1", "u19", Some("u")).await;
    cluster.seen("us-1", "e19", Some("e")).await;
    cluster.equal().await;
    cluster.set_cut("us", "eu", false);
    cluster.put("us-1", "after", "1").await;
    cluster.ready().await;
    cluster.seen("eu-1", "after", Some("1")).await;
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_node_that_was_away_catches_up_by_the_log() {
    let mut cluster = three("away", "").await;
    cluster.put("eu-1", "before", "1").await;
    cluster.stop("eu-1").await;
    for n in 0..200 {
        cluster.put("us-1", &format!("k{n}"), "u").await;
    }
    cluster.start_node("eu-1").await;
    cluster.ready().await;
    cluster.seen("eu-1", "k199", Some("u")).await;
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_wiped_node_comes_back_as_another_and_is_refilled() {
    let regions = [("us", 3), ("eu", 3)];
    let mut cluster = Cluster::start(&topology("wiped", &regions)).await;
    for n in 0..100 {
        let node = ["us-1", "us-3", "eu-1"][n % 3];
        cluster.put(node, &format!("k{n}"), "v").await;
    }
    cluster.stop("us-3").await;
    cluster.wipe("us-3");
    cluster.put("us-1", "meanwhile", "1").await;
    cluster.start_node("us-3").await;
    cluster.ready().await;
    cluster.equal().await;
    // Now every majority needs the node that was wiped.
    cluster.stop("us-1").await;
    until("us-2 notices that us-1 is down", async || {
        !cluster.is_connected("us-2", "us-1")
    })
    .await;
    for n in 0..100 {
        let found = cluster
            .get("us-2", &format!("k{n}"), Consistency::Regional)
            .await;
        assert_eq!(found, Some(Bytes::from("v")), "k{n}");
    }
    cluster.put("us-3", "again", "1").await;
    cluster.seen("eu-1", "again", Some("1")).await;
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_region_away_for_longer_than_the_log_is_reconciled_by_digest() {
    let limits = "log_bytes_max = 65536\n";
    let cluster = three("trimmed", limits).await;
    cluster.put("eu-1", "before", "1").await;
    cluster.equal().await;
    cluster.set_cut("eu", "us", true);
    cluster.set_cut("eu", "ap", true);
    // Writes many times more than the log keeps.
    let until = Instant::now() + Duration::from_secs(3);
    let mut pace = interval(Duration::from_millis(5));
    let mut count = 0;
    while count < 400 || Instant::now() < until {
        pace.tick().await;
        cluster
            .put("us-1", &format!("k{}", count % 1000), vec![b'u'; 300])
            .await;
        count += 1;
    }
    cluster.delete("us-1", "before").await;
    cluster.put("eu-1", "own", "e").await;
    cluster.set_cut("eu", "us", false);
    cluster.set_cut("eu", "ap", false);
    cluster.ready().await;
    cluster.seen("eu-1", "k399", Some(UUU)).await;
    cluster.seen("us-1", "own", Some("e")).await;
    cluster.seen("eu-1", "before", None).await;
    cluster.equal().await;
}

/// 300 times `u`.
const UUU: &str = match std::str::from_utf8(&[b'u'; 300]) {
    Ok(text) => text,
    Err(_) => "",
};

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_region_needs_a_majority_and_no_other_region() {
    let regions = [("us", 3), ("eu", 3)];
    let mut cluster = Cluster::start(&topology("majority", &regions)).await;
    let all = Some(Consistency::AllRegions);
    let written = cluster.write("us-1", "k", "1", all).await;
    assert!(matches!(written, Outcome::Written(_)), "{written:?}");
    assert_eq!(
        cluster.get("eu-1", "k", Consistency::Regional).await,
        Some(Bytes::from("1"))
    );
    cluster.set_cut("us", "eu", true);
    cluster.put("us-1", "k", "2").await;
    cluster.put("eu-1", "other", "2").await;
    until("the cut is noticed", async || {
        let began = Instant::now();
        let refused = cluster.write("us-1", "k", "3", all).await;
        refused == Outcome::Unavailable(Unavailable::Region) && began.elapsed() < AT_ONCE
    })
    .await;
    cluster.set_cut("us", "eu", false);
    cluster.stop("us-3").await;
    cluster.put("us-1", "k", "4").await;
    cluster.stop("us-2").await;
    let refused = cluster.write("us-1", "k", "5", None).await;
    assert!(
        matches!(
            refused,
            Outcome::Unavailable(Unavailable::NoLeader) | Outcome::Unknown
        ),
        "{refused:?}"
    );
    cluster.get("us-1", "k", Consistency::Eventual).await;
    cluster.put("eu-1", "k", "6").await;
    for node in ["us-2", "us-3"] {
        cluster.start_node(node).await;
    }
    cluster.ready().await;
    cluster.put("us-1", "again", "1").await;
    cluster.equal().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_keyspace_of_another_region_is_refused() {
    let regions = [("us", 1), ("eu", 2)];
    let text = topology("home", &regions)
        .replace("merge = \"lww\"", "merge = \"lww\"\nregions = [\"eu\"]");
    let cluster = Cluster::start(&text).await;
    let outcome = cluster.write("us-1", "k", "v", None).await;
    assert_eq!(outcome, Outcome::Refused(Refusal::KeyspaceElsewhere));
    // Only one of the two stores the key. The other forwards the request.
    for node in ["eu-1", "eu-2"] {
        cluster.put(node, "k", "v").await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn an_upgrade_is_finished_only_when_all_nodes_are_there() {
    let text = topology("upgrade", &[("us", 1), ("eu", 1), ("ap", 1)]);
    let mut cluster = Cluster::start_at(&text, Some(CLUSTER_VERSION_MIN)).await;
    let raise = async |cluster: &Cluster, epoch| {
        let cluster_version = CLUSTER_VERSION;
        let change = MetadataChange::Raise {
            epoch,
            cluster_version,
        };
        let node = cluster.handle("us-1");
        sterna_control::change_metadata(&node, change, "ada".to_owned(), false).await
    };
    cluster.stop("eu-1").await;
    until("us-1 notices that eu-1 is down", async || {
        !cluster.is_connected("us-1", "eu-1")
    })
    .await;
    let refused = raise(&cluster, 0).await.unwrap_err().to_string();
    assert!(refused.contains("`eu-1` is not connected"), "{refused}");
    cluster.start_node("eu-1").await;
    cluster.ready().await;
    let raised = raise(&cluster, 0).await.unwrap();
    assert_eq!((raised.epoch, raised.cluster_version), (1, CLUSTER_VERSION));
    assert_eq!(raised.history.len(), 1);
    assert_eq!(
        raise(&cluster, 1).await.unwrap(),
        raised,
        "it is idempotent"
    );
    for node in ["us-1", "eu-1", "ap-1"] {
        until(&format!("{node} has stored the level"), async || {
            stored_revision(&cluster.data_of(node)).unwrap() == Some(raised.clone())
        })
        .await;
    }
    cluster.ready().await;
}

/// Otherwise revoked tokens would go on working there without a word.
#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn a_node_that_cannot_read_the_topology_is_not_ready() {
    let cluster = three("unreadable", "").await;
    let op = WriteOp::Put {
        value: Bytes::from_static(b"{\"surprise\":1}"),
        context: None,
    };
    let write = Write::new(Bytes::from_static(METADATA_KEY), op);
    let mut request = request(Operation::Write(Box::new(write)), None);
    request.keyspace = METADATA;
    let written = cluster.handle("us-1").call(request, AT_ONCE * 20).await;
    assert!(matches!(written, Outcome::Written(_)), "{written:?}");
    for node in ["us-1", "eu-1"] {
        until(&format!("{node} says so"), async || {
            cluster.handle(node).not_ready() == [NotReady::Topology]
        })
        .await;
    }
}

fn publish(node: &Handle, message: String) -> usize {
    let publication = Publication {
        keyspace: KeyspaceId::of(KEYSPACE),
        is_sharded: false,
        channel: Bytes::from_static(b"news"),
        message: message.into(),
    };
    node.publish(publication, &mut ClientWrites::default())
}

/// The next messages of a subscriber.
async fn received(subscriber: &Subscriber, count: usize) -> Vec<String> {
    let mut messages = Vec::new();
    while messages.len() < count {
        let next = timeout(AT_ONCE * 20, subscriber.receive()).await;
        let next = next.unwrap_or_else(|_| panic!("{} of {count}", messages.len()));
        let texts = next.unwrap().into_iter();
        messages.extend(texts.map(|one| String::from_utf8_lossy(&one.publication.message).into()));
    }
    messages
}

#[tokio::test(flavor = "multi_thread", worker_threads = 9)]
async fn subscribers_at_all_nodes_get_each_message_once_and_in_order() {
    const COUNT: usize = 10_000;
    let regions = [("us", 3), ("eu", 2), ("ap", 1)];
    let mut cluster = Cluster::start(&topology("pubsub", &regions)).await;
    let names = ["us-1", "us-2", "us-3", "eu-1", "eu-2", "ap-1"];
    let topic = Topic {
        keyspace: KeyspaceId::of(KEYSPACE),
        kind: TopicKind::Channel,
        name: Bytes::from_static(b"news"),
    };
    let known = async |cluster: &Cluster, nodes: &[&str], count| {
        for node in nodes {
            until(&format!("{node} knows {count} subscribers"), async || {
                cluster.handle(node).subscriber_count(&topic) == count
            })
            .await;
        }
    };
    let subscribe = |cluster: &Cluster, node| {
        let mut subscriber = cluster.handle(node).add_subscriber(topic.keyspace);
        subscriber.subscribe(TopicKind::Channel, topic.name.clone());
        subscriber
    };
    let early = subscribe(&cluster, "us-1");
    known(&cluster, &names, 1).await;
    drop(early);
    let subscribers = names.map(|node| subscribe(&cluster, node));
    known(&cluster, &names, names.len()).await;
    let publishers = ["us-2", "ap-1"];
    for n in 0..COUNT {
        for node in publishers {
            let count = publish(&cluster.handle(node), format!("{node} {n}"));
            assert_eq!(count, names.len());
        }
    }
    for subscriber in &subscribers {
        let messages = received(subscriber, 2 * COUNT).await;
        for node in publishers {
            let from = messages.iter().filter(|text| text.starts_with(node));
            assert!(
                from.eq((0..COUNT)
                    .map(|n| format!("{node} {n}"))
                    .collect::<Vec<_>>()
                    .iter())
            );
        }
    }
    // What is published while no relay reaches a region is lost for that region.
    cluster.set_cut("us", "ap", true);
    cluster.set_cut("eu", "ap", true);
    known(&cluster, &["us-1", "us-2", "us-3"], 5).await;
    assert_eq!(publish(&cluster.handle("us-1"), "lost".to_owned()), 5);
    cluster.set_cut("us", "ap", false);
    cluster.set_cut("eu", "ap", false);
    known(&cluster, &names, names.len()).await;
    publish(&cluster.handle("us-1"), "after".to_owned());
    for (node, subscriber) in names.iter().zip(&subscribers) {
        let all = ["lost", "after"];
        let expected = if *node == "ap-1" { &all[1..] } else { &all };
        assert_eq!(received(subscriber, expected.len()).await, expected);
    }
    let [_, _, _, stopped, ..] = subscribers;
    drop(stopped);
    cluster.stop("eu-1").await;
    known(&cluster, &["us-1", "eu-2", "ap-1"], names.len() - 1).await;
}
