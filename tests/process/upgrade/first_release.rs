//! `tests/fixtures/level-1-data.tar.gz` is the data directory of a `dev` cluster of the first release. It has no stored topology.

use std::fs;
use std::process::Command;

use sterna_core::CLUSTER_VERSION_MIN;

use super::{stored_version, with_redis};
use crate::harness::{ProcessCluster, free_port, printed_by, until};

/// The topology of the recorded data.
fn version_1_topology() -> String {
    let (http, peer) = (free_port(), free_port());
    format!(
        "cluster = \"fixture\"\npartitions = 2\n\n[[region]]\nname = \"eu\"\n\n[[region.node]]\nid = \"eu-1\"\nzone = \"a\"\n\
         http = \"127.0.0.1:{http}\"\npeer = \"127.0.0.1:{peer}\"\n\n\
         [[keyspace]]\nname = \"default\"\nmerge = \"lww\"\nreplication = 1\n\n\
         [[keyspace]]\nname = \"carts\"\nmerge = \"siblings\"\nreplication = 1\n"
    )
}

/// A cluster with the recorded data in `data/eu-1`. Its file also has options that the first release did not know.
fn with_version_1_data() -> ProcessCluster {
    let cluster = ProcessCluster::new(&with_redis(&version_1_topology()));
    let unpacked = Command::new("tar")
        .args(["-xzf", "tests/fixtures/level-1-data.tar.gz", "-C"])
        .arg(cluster.path(""))
        .status();
    assert!(unpacked.unwrap().success());
    cluster
}

fn assert_recorded_data(cluster: &ProcessCluster) {
    for (command, wanted) in [
        ("get text", "hello"),
        ("get empty", ""),
        ("get long", &"x".repeat(5_000)),
        ("get kept", "value"),
        ("get over", "new"),
        ("counter get likes", "42\n"),
        ("set members tags", "blue\nred\n"),
        ("set members cleared", "d\n"),
        ("map fields user", "visits\t3\nname\tAda\n"),
    ] {
        let output = cluster.run("eu-1", command);
        assert!(
            output.status.success(),
            "{command}: {}",
            printed_by(&output)
        );
        assert_eq!(
            String::from_utf8(output.stdout).unwrap(),
            wanted,
            "{command}"
        );
    }
    assert_eq!(cluster.run("eu-1", "get gone").status.code(), Some(1));
    let cart = printed_by(&cluster.run("eu-1", "get cart --keyspace carts"));
    assert!(cart.contains("milk") && cart.contains("tea"), "{cart}");
}

#[tokio::test(flavor = "multi_thread")]
async fn data_of_version_1_rises_to_the_previous_version() {
    for (process, directory) in [("eu-1", "data-eu-1"), ("dev", "data/eu-1")] {
        let mut cluster = with_version_1_data();
        fs::rename(cluster.path("data/eu-1"), cluster.path(directory)).unwrap();

        // The first start converts the data.
        for _ in 0..2 {
            if process == "dev" {
                cluster.start_dev();
            } else {
                cluster.start(process);
            }
            cluster.ready("eu-1", 0).await;

            assert_eq!(cluster.cluster_version("eu-1").await, CLUSTER_VERSION_MIN);
            assert_eq!(stored_version(&cluster, directory), CLUSTER_VERSION_MIN);
            assert_recorded_data(&cluster);
            until("Redis clients are served", async || {
                cluster.try_redis("eu-1", "SET k v").is_ok()
            })
            .await;

            cluster.stop(process).await;
        }
    }
}
