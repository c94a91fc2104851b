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
