//! Commands that list a keyspace have all that the region had acknowledged before they began.

use std::fmt::Write as _;

use crate::harness::{ProcessCluster, printed_by, topology, until};

const ROWS: usize = 3_000;

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_was_away_lists_everything_or_fails() {
    let mut cluster = ProcessCluster::launch(&topology("away", &[("eu", 3)])).await;
    cluster.stop("eu-3").await;
    let mut rows = String::new();
    for id in 0..ROWS {
        writeln!(rows, "{{\"id\":\"{id}\"}}").unwrap();
    }
    cluster.write("rows.ndjson", rows);
    cluster.succeed("eu-1", "import rows.ndjson --key id");

    // Alone, it cannot catch up.
    cluster.kill(&["eu-1", "eu-2"]);
    cluster.start("eu-3");
    until("it lists what it has", async || {
        let stale = cluster.run("eu-3", "ls --consistency eventual");
        stale.status.success() && stale.stdout.is_empty()
    })
    .await;
    for command in ["ls", "conflicts", "export - --patience 1ms"] {
        let output = cluster.run("eu-3", &format!("{command} --timeout 200ms"));
        let text = printed_by(&output);
        assert!(
            !output.status.success() && text.contains("[unavailable]"),
            "{command}: {text}"
        );
    }

    cluster.start("eu-1");
    for arguments in ["export -", "ls --timeout 30s"] {
        let output = cluster.run("eu-3", arguments);
        assert!(output.status.success(), "{}", printed_by(&output));
        let lines = String::from_utf8(output.stdout).unwrap().lines().count();
        assert_eq!(lines, ROWS, "{arguments:?}");
    }
}
