//! A region of an earlier release could send a batch that the others refused to decode. All later writes waited behind it.

use sterna_core::evaluation::Reply;

use super::{launch_old, old_program, with_redis};
use crate::harness::{topology, until};

const IDS: i64 = 100_000;
/// The cluster version of the release that is known to get stuck. With others, the set only has to survive the upgrade.
const STUCK_VERSION: u16 = 9;

#[tokio::test(flavor = "multi_thread")]
async fn a_stuck_cluster_goes_on_before_its_upgrade_is_finished() {
    let Some(program) = old_program() else {
        return;
    };
    let text = with_redis(&topology("stuck", &[("eu", 1), ("us", 1)]));
    let mut cluster = launch_old(&text, &program).await;
    let old_version = cluster.cluster_version("eu-1").await;

    let mut us = cluster.redis("us-1");
    assert_eq!(us.call("SET earlier 1|STERNA.WAIT 0"), "OK|1");
    let mut command = vec!["SADD".to_owned(), "ids".to_owned()];
    command.extend((0..IDS).map(|id| format!("{id:036}")));

    // The old program is not optimised, so on a busy machine this write and the next can outlast its timeout.
    let reply = us.call_args(&command);
    assert!(
        reply == Reply::Integer(IDS) || reply.is_error("UNKNOWN"),
        "{reply:?}"
    );
    until("the old release has the set", async || {
        let mut count = us.call_args(&["SCARD", "ids"]);
        if count == Reply::Integer(0) {
            count = us.call_args(&command);
        }
        count == Reply::Integer(IDS)
    })
    .await;
    until("it takes a later write", async || {
        us.call("SET later 1") == "OK"
    })
    .await;

    // The old release reports nothing, so only a timeout shows that it is stuck.
    if old_version == STUCK_VERSION {
        assert_eq!(us.call("STERNA.WAIT 5000"), "0", "the cluster is not stuck");
    }

    for node in ["us-1", "eu-1"] {
        cluster.stop(node).await;
        cluster.rejoin(&[node]).await;
    }

    // Unlike a read, this wait cannot be satisfied by anti-entropy.
    until("eu acknowledges the writes of us", async || {
        let regions = cluster.try_redis("us-1", "SET upgraded 1|STERNA.WAIT 10000");
        regions.is_ok_and(|count| count == "1")
    })
    .await;
    cluster.succeed("eu-1", "verify --wait 60s");
    assert_eq!(
        cluster
            .redis("eu-1")
            .call("SCARD ids|EXISTS later upgraded"),
        format!("{IDS}|2")
    );
    assert_eq!(cluster.cluster_version("eu-1").await, old_version);
}
