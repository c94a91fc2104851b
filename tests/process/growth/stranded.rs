//! A region loses all its disks after a growth, and serves clients before it reaches another one.

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, printed_by, topology, until, with_ports};

const US: [&str; 3] = ["us-1", "us-2", "us-3"];
const EU: [&str; 3] = ["eu-1", "eu-2", "eu-3"];

async fn begin_alone(cluster: &mut ProcessCluster, file: &str) {
    cluster.retry("us-1", "verify").await;
    cluster.kill(&cluster.nodes());
    EU.iter().for_each(|node| cluster.wipe(node));
    cluster.set_topology(file);
    cluster.begin_alone(&EU).await;
    cluster.retry("eu-1", "put alone Lisbon").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_that_begins_alone_keeps_its_writes_with_a_file_of_any_age() {
    // Nodes copy to partitions of `default` of which they have no replica.
    let text =
        topology("growth", &[("us", 3), ("eu", 3)]).replace("replication = 3", "replication = 1");
    let first_file = with_ports(&text, &["redis"]) + REDIS_KEYSPACE;
    let mut cluster = ProcessCluster::launch(&first_file).await;
    cluster.succeed("eu-1", "put before growth");
    cluster.redis("us-1").ok("INCR visits");
    let mut files = vec![first_file];
    for count in [8, 16] {
        for name in ["default", "redis"] {
            cluster.succeed(
                "us-1",
                &format!("keyspace grow {name} --partitions {count} --yes"),
            );
        }
        files.push(cluster.succeed("us-1", "topology get"));
    }
    for (file, round) in files.iter().zip(1..) {
        begin_alone(&mut cluster, file).await;
        cluster.retry("eu-2", &format!("put round {round}")).await;
        cluster.retry("eu-2", "put deleted early").await;
        let mut client = cluster.redis("eu-3");
        client.ok(&format!(
            "INCR visits|SET lease {round} EX 1000|SADD rounds {round}"
        ));
        let fill = "for i = 1, 3000 do redis.call('HSET', KEYS[1], i, string.rep('v', 500)) end";
        client.call_args(&["EVAL", fill, "1", &format!("large{round}")]);

        cluster.kill(&EU);
        cluster.start_each(&US);
        cluster.retry("us-1", "delete deleted").await;
        cluster.start_each(&EU);
        until("eu has the topology", async || {
            printed_by(&cluster.run("eu-1", "topology history")).contains("grow")
        })
        .await;
        cluster.kill(&["eu-1"]);
        cluster.rejoin(&["eu-1"]).await;

        let wanted = format!("{}|{round}|{round}|3000", round + 1);
        let reads = format!("GET visits|GET lease|SCARD rounds|HLEN large{round}");
        for node in ["eu-2", "us-1"] {
            until(&format!("{node} has {wanted}"), async || {
                cluster.redis(node).call(&reads) == wanted
            })
            .await;
        }
        cluster.retry("us-1", "verify").await;
        for node in ["eu-2", "us-1"] {
            let values = ["before", "round"].map(|key| {
                cluster
                    .http(node, &format!("GET /v1/kv/default/{key}"), "")
                    .body
            });
            assert_eq!(values, ["growth".to_owned(), round.to_string()]);
            cluster.expect(1, node, "get deleted");
            assert!(
                cluster
                    .redis(node)
                    .call("TTL lease")
                    .parse::<i32>()
                    .unwrap()
                    > 0
            );
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_home_that_begins_alone_does_not_undo_a_growth() {
    let mut cluster = ProcessCluster::launch(&topology("growth", &[("us", 1), ("eu", 1)])).await;
    cluster.succeed("eu-1", "put before growth");
    cluster.succeed("us-1", "keyspace grow default --partitions 8 --yes");
    cluster.retry("us-1", "verify").await;

    // With fewer changes than the cluster has had, with more, and with none.
    for changes in [1, 6, 0] {
        cluster.kill(&["us-1", "eu-1"]);
        cluster.wipe("us-1");
        cluster.start_empty("us-1");
        cluster.retry("us-1", "put alone Boston").await;
        for number in 0..changes {
            cluster.token(&format!("--name app{number} --read"));
        }

        cluster.start("eu-1");
        if changes > 0 {
            cluster.apart("us-1").await;
        } else {
            cluster.retry("eu-1", "get alone").await;
            cluster.retry("us-1", "get before").await;
        }

        cluster.retry("eu-1", "get before").await;
        let keyspaces = cluster.get("eu-1", "keyspaces");
        assert_eq!(keyspaces["keyspaces"][0]["partitions"], 8);
    }
}
