//! A cluster that the previous release has stopped by `disk_full_bytes` is corrected before its upgrade is finished.

use sterna_core::CLUSTER_VERSION;

use super::{launch_old, old_program, start_old};
use crate::harness::{assert_has, topology};

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_its_disk_limit_has_stopped_is_corrected_after_the_upgrade() {
    let Some(program) = old_program() else {
        return;
    };
    let text = topology("stuck", &[("eu", 3), ("us", 1)]);
    let mut cluster = launch_old(&text, &program).await;
    cluster.retry("eu-1", "put k v").await;

    let full = text.replace("[limits]", "[limits]\ndisk_full_bytes = 1000000000000000");
    cluster.write("full.toml", &full);
    let refusal = cluster.expect(2, "eu-1", "topology apply full.toml");
    assert_has(&refusal, &["`eu-2` has", "`us-1` has"]);

    // The last release refuses such a change, too. But until the first change, its nodes take the limits from their file.
    cluster.write("good.toml", &text);
    cluster.set_topology(&full);
    for node in cluster.nodes() {
        cluster.stop(&node).await;
        start_old(&mut cluster, &node, &program);
    }

    for node in cluster.nodes() {
        cluster
            .wait_for_log(&node, "fewer than `disk_full_bytes`")
            .await;
        cluster.stop(&node).await;
        cluster.start(&node);
    }
    cluster.retry("us-1", "topology apply good.toml").await;

    cluster.ready_all(&cluster.nodes()).await;
    cluster
        .retry("us-1", "put other v --consistency all_regions")
        .await;
    assert_eq!(cluster.succeed("eu-2", "get k").trim(), "v");
    assert!(cluster.cluster_version("eu-1").await < CLUSTER_VERSION);
}
