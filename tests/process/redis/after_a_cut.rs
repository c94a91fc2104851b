//! What a chat and a bus of events find in their list and stream after a cut.

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, topology_with, with_ports};

async fn launch() -> ProcessCluster {
    let text = topology_with("after-a-cut", &[("us", 1), ("eu", 1)], "", REDIS_KEYSPACE);
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_pushes_stay_whole_and_in_order() {
    let mut cluster = launch().await;

    cluster.link("cut us eu");
    cluster.redis("us-1").ok("RPUSH chat q1 a1");
    cluster.redis("eu-1").ok("RPUSH chat q2 a2");
    cluster.redis("us-1").ok("RPUSH chat q3 a3");
    cluster.link("heal");
    cluster.retry("us-1", "verify").await;

    cluster.kill(&["eu-1"]);
    cluster.rejoin(&["eu-1"]).await;
    for node in ["us-1", "eu-1"] {
        let chat = cluster.redis(node).call("LRANGE chat 0 -1");
        assert_eq!(chat, "q1 a1 q2 a2 q3 a3");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn entries_that_regions_add_in_the_same_millisecond_get_different_ids() {
    let cluster = launch().await;
    let (mut us, mut eu) = (cluster.redis("us-1"), cluster.redis("eu-1"));

    // After an id from the future, both regions count on within its millisecond.
    us.ok("XADD log 99999999999999-0 from us|STERNA.WAIT 0");
    cluster.link("cut us eu");
    let ids = [&mut us, &mut eu].map(|it| it.call("XADD log * from here"));
    cluster.link("heal");
    cluster.retry("us-1", "verify").await;

    assert_ne!(ids[0], ids[1]);
    assert_eq!(us.call(&format!("XDEL log {}|XLEN log", ids[1])), "1|2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_trim_up_to_the_last_delivered_id_loses_no_event() {
    const READ: &str = "XREADGROUP GROUP g c STREAMS events >";
    let cluster = launch().await;
    let (mut us, mut eu) = (cluster.redis("us-1"), cluster.redis("eu-1"));
    us.ok("XGROUP CREATE events g $ MKSTREAM|STERNA.WAIT 0");

    cluster.link("cut us eu");
    eu.ok("XADD events 1-1 from eu");
    us.ok("XADD events 2-1 from us");
    assert_eq!(us.call(READ), "events 2-1 from us");
    cluster.link("heal");
    eu.ok("STERNA.WAIT 0");

    assert_eq!(us.call("XTRIM events MINID 2-1"), "0");
    assert_eq!(us.call(READ), "events 1-1 from eu");
    assert_eq!(us.call("XTRIM events MINID 2-1"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_reader_gets_an_entry_with_a_smaller_id_once() {
    let mut cluster = launch().await;
    let (mut us, mut eu) = (cluster.redis("us-1"), cluster.redis("eu-1"));

    cluster.link("cut us eu");
    eu.ok("XADD log 1 from eu");
    us.ok("XADD log 2 from us");
    us.send("XREAD BLOCK 0 STREAMS log 2-0").unwrap();
    cluster.link("heal");
    assert_eq!(us.receive(), "log 1-0 from eu");

    cluster.kill(&["us-1"]);
    cluster.rejoin(&["us-1"]).await;
    let mut us = cluster.redis("us-1");
    assert_eq!(us.call("XREAD STREAMS log 2-0"), "log 1-0 from eu");

    let nothing = us.call("XREAD STREAMS missing 0");
    for last in ["1-0", "$"] {
        let read = format!("XREAD BLOCK 100 STREAMS log {last}");
        assert_eq!(us.call(&read), nothing);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bits_of_both_regions_stay() {
    let mut cluster = launch().await;

    cluster.link("cut us eu");
    for (first, node) in ["us-1", "eu-1"].into_iter().enumerate() {
        let offsets = (first..400).step_by(2);
        let commands = Vec::from_iter(offsets.map(|it| format!("SETBIT visitors {it} 1")));
        cluster.redis(node).ok(&commands.join("|"));
    }
    cluster.link("heal");
    cluster.retry("us-1", "verify").await;

    cluster.kill(&["eu-1"]);
    cluster.rejoin(&["eu-1"]).await;
    for node in ["us-1", "eu-1"] {
        assert_eq!(cluster.redis(node).call("BITCOUNT visitors"), "400");
    }
}
