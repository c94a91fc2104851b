//! A node that was away fetches what it has missed, and a copy survives a pause, also one for lack of disk space.

use std::time::Duration;

use rustix::process::Signal;

use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, assert_has, node_entry, printed_by, seeded_rng, send_signal,
    topology_with, until, with_ports,
};

const COPY_BEGINS: &str = "fetches a snapshot";
const ARCHIVE: &str = "sterna_raft_archive_bytes";

/// Three nodes with so many megabytes of random values in one partition.
async fn launch_with_data(megabytes: usize, limits: &str) -> ProcessCluster {
    let text = topology_with("behind", &[("us", 3)], limits, REDIS_KEYSPACE);
    let cluster = ProcessCluster::launch(&with_ports(&text, &["redis"])).await;

    let mut rng = seeded_rng();
    let mut redis = cluster.redis("us-1");
    let mut value = vec![0; 20_000];
    for number in 0..megabytes * 50 {
        rng.fill(&mut value);
        redis.call_with(&format!("SET key-{number} $"), &value);
    }

    cluster.retry("us-1", "verify").await;
    cluster
}

fn received_bytes(cluster: &ProcessCluster) -> f64 {
    let from = |peer| {
        cluster.metric(
            "us-3",
            &format!("sterna_received_bytes_total{{peer=\"{peer}\"}}"),
        )
    };
    from("us-1") + from("us-2")
}

#[tokio::test]
async fn a_short_absence_costs_only_what_was_missed() {
    let mut cluster = launch_with_data(20, "").await;
    cluster.stop("us-3").await;

    // Each increment is a log entry of about 100 bytes.
    let mut redis = cluster.redis("us-1");
    for _ in 0..5_000 {
        redis.call("INCR counter");
    }

    // The next leader has only its files.
    for node in ["us-1", "us-2"] {
        until("the entries are archived", async || {
            cluster.path(&format!("data-{node}/store/archive")).exists()
        })
        .await;
        cluster.stop(node).await;
        cluster.start(node);
    }
    cluster.rejoin(&["us-3"]).await;

    let received = received_bytes(&cluster);
    assert!(received < 1_000_000.0, "{received}");
    assert!(!cluster.log("us-3").contains(COPY_BEGINS));
    cluster.retry("us-1", "verify").await;

    for node in ["us-1", "us-2"] {
        let files = || {
            cluster
                .path(&format!("data-{node}/store/archive"))
                .read_dir()
                .unwrap()
                .count()
        };
        until("the archive is deleted", async || {
            files() == 0 && cluster.metric(node, ARCHIVE) == 0.0
        })
        .await;
    }
}

#[tokio::test]
async fn a_copy_is_shown_and_goes_on_after_a_pause() {
    let mut cluster = launch_with_data(30, "copy_bytes_per_second = 2000000\n").await;
    cluster.kill(&["us-3"]);
    cluster.wipe("us-3");
    cluster.start("us-3");
    cluster.wait_for_log("us-3", COPY_BEGINS).await;

    let mut status = String::new();
    until("the status has the time left", async || {
        status = printed_by(&cluster.run("us-2", "status"));
        status.contains("MB of redis/0, and needs about")
    })
    .await;
    assert_has(&status, &["Node us-3 has copied"]);
    until("the alert can tell it from a lost leader", async || {
        cluster.metric("us-3", "sterna_catching_up_partitions") > 0.0
    })
    .await;
    until("70 % have arrived", async || {
        received_bytes(&cluster) > 21e6
    })
    .await;

    // The length of the pause is what is tested.
    send_signal(&cluster.running["us-3"], Signal::STOP);
    tokio::time::sleep(Duration::from_secs(4)).await;
    send_signal(&cluster.running["us-3"], Signal::CONT);

    cluster.ready("us-3", 2).await;
    let received = received_bytes(&cluster);
    println!("{received} bytes were received");
    assert!(received < 33e6, "{received}");
    cluster.retry("us-1", "verify").await;
}

#[tokio::test]
async fn copies_to_a_low_disk_are_shown_as_paused_and_go_on_by_themselves() {
    const PAUSED: &str = "Node us-4 has paused the cop";

    let text = topology_with("low", &[("us", 3)], "", "");
    let mut cluster = ProcessCluster::launch_dev(&text).await;
    cluster.succeed("us-1", "put k v");

    let roomy = text.replace("[[keyspace]]", &(node_entry("us", 4) + "[[keyspace]]"));
    let low = roomy.replace("[limits]", "[limits]\ndisk_low_bytes = \"1000TB\"");
    cluster.write("roomy.toml", roomy);
    cluster.write("low.toml", low);

    let apply = cluster.command("us-1", "topology apply low.toml");
    cluster.spawn("apply", apply);
    cluster.wait_for_log("apply", PAUSED).await;
    cluster.kill(&["apply"]);

    for line in ["status", "topology status"] {
        until(&format!("`{line}` shows the pause"), async || {
            printed_by(&cluster.run("us-2", line)).contains(PAUSED)
        })
        .await;
    }

    cluster.succeed("us-1", "topology apply roomy.toml");
    cluster.retry("us-1", "verify").await;
}

#[tokio::test]
async fn the_status_warns_of_a_partition_whose_copy_takes_over_an_hour() {
    let cluster = launch_with_data(1, "copy_bytes_per_second = 100\n").await;

    let mut status = String::new();
    until("the size is known", async || {
        status = printed_by(&cluster.run("us-2", "status"));
        status.contains("would take 3 hours")
    })
    .await;
    assert_has(&status, &["`sterna keyspace grow redis --partitions N`"]);
}
