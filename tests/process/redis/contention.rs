//! `sterna status` names the keyspaces in which two regions compete.

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, assert_has, topology, until, with_ports};

#[tokio::test(flavor = "multi_thread")]
async fn a_shared_queue_and_a_shared_value_cause_warnings() {
    let text = topology("contention", &[("us", 1), ("eu", 1)]) + REDIS_KEYSPACE;
    let cluster = ProcessCluster::launch_dev(&with_ports(&text, &["redis"])).await;
    cluster.succeed("us-1", "keyspace create jobs --redis");
    cluster.succeed("us-1", "link set us eu --rtt 400");

    let mut workers = ["us-1", "eu-1"].map(|node| cluster.log_in(node, "jobs"));
    let mut writers = ["us-1", "eu-1"].map(|node| cluster.log_in(node, "redis"));
    let mut status = String::new();

    until("both keyspaces have a warning", async || {
        workers[0].ok("RPUSH queue a b c d e");
        until("the jobs arrive", async || {
            workers[1].call("LLEN queue") != "0"
        })
        .await;

        for worker in &mut workers {
            worker.ok("LPOP queue 5");
        }
        for (writer, value) in writers.iter_mut().zip(["us", "eu"]) {
            writer.ok(&"MSET a # b # c # d # e #".replace('#', value));
        }

        status = cluster.succeed("eu-1", "status");
        status.matches("warning: Regions keep").count() == 2
    })
    .await;

    assert_has(
        &status,
        &[
            "the same items from lists or sets in keyspace `jobs`",
            "each other's keys or fields in keyspace `redis`",
            "for example in \"queue\"",
            "need a strong keyspace",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_single_job_that_is_lost_in_a_cut_causes_a_warning() {
    let text = topology("numbered-jobs", &[("us", 1), ("eu", 1)]) + REDIS_KEYSPACE;
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;

    cluster.link("cut us eu");
    for node in ["us-1", "eu-1"] {
        let mut client = cluster.redis(node);
        let number = client.call("INCR job:id");
        client.ok(&format!("HSET job:{number} from {node}"));
    }
    cluster.link("heal");
    cluster.retry("us-1", "verify").await;

    until("the status names the job", async || {
        let status = cluster.succeed("eu-1", "status");
        status.contains("at least once in the last minute, for example in \"job:1\"")
    })
    .await;
}
