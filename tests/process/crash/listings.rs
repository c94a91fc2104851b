//! Listings and the change feed have all that their consistency level promises, or they fail.

use std::fmt::Write as _;

use crate::harness::{ProcessCluster, assert_has, printed_by, topology, until};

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

/// The routes that list a keyspace, in which `NAME` stands for it.
const LISTINGS: [&str; 7] = [
    "kv/NAME",
    "counter/NAME",
    "set/NAME",
    "map/NAME",
    "conflicts/NAME",
    "keys/NAME",
    "changes/NAME",
];

/// The entry of a keyspace with this default level. It has the name of the level.
fn keyspace_at(level: &str, replication: u8) -> String {
    format!(
        "[[keyspace]]\nname = '{level}'\nmerge = 'lww'\nreplication = {replication}\nconsistency = '{level}'\n"
    )
}

/// The status of a `GET` request, which has the consistency level of its keyspace unless `level` names one.
fn status_of(cluster: &ProcessCluster, node: &str, path: &str, level: Option<&str>) -> u16 {
    let mut head = format!("GET /v1/{path}\nSterna-Timeout: 500ms");
    if let Some(level) = level {
        write!(head, "\nSterna-Consistency: {level}").unwrap();
    }
    cluster.http(node, &head, "").status
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_a_majority_serves_listings_and_the_feed_only_at_eventual() {
    let text = topology("minority", &[("eu", 3)]) + &keyspace_at("eventual", 3);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.retry("eu-1", "put early v").await;
    cluster
        .retry("eu-3", "get early --consistency eventual")
        .await;
    cluster.stop("eu-3").await;
    cluster.retry("eu-1", "put late v").await;

    cluster.kill(&["eu-1", "eu-2"]);
    cluster.start("eu-3");
    cluster.retry("eu-3", "ls --consistency eventual").await;

    for listing in LISTINGS {
        let path = listing.replace("NAME", "default");
        assert_eq!(status_of(&cluster, "eu-3", &path, None), 503, "{path}");

        let lenient = listing.replace("NAME", "eventual");
        until(listing, async || {
            status_of(&cluster, "eu-3", &path, Some("eventual")) == 200
                && status_of(&cluster, "eu-3", &lenient, None) == 200
        })
        .await;
    }

    // Exit code 0 would say that a listing is complete, whatever the level of its keyspace is.
    cluster.expect(2, "eu-3", "ls -k eventual --timeout 200ms");

    // A level that the keyspace does not have is not replaced by another.
    let refused = cluster.expect(2, "eu-3", "ls --consistency strong");
    assert_has(&refused, &["is not strong"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn listings_and_the_feed_of_a_keyspace_at_all_regions_need_all_regions() {
    let text = topology("everywhere", &[("us", 1), ("eu", 1)]) + &keyspace_at("all_regions", 1);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster
        .retry("us-1", "put far v -k all_regions --consistency regional")
        .await;

    for listing in ["kv/all_regions", "changes/all_regions"] {
        assert_eq!(cluster.get("eu-1", listing)["items"][0]["key"], "far");
    }
    assert_has(&cluster.succeed("eu-1", "ls -k all_regions"), &["far"]);

    cluster.kill(&["us-1"]);
    for listing in LISTINGS {
        let path = listing.replace("NAME", "all_regions");
        assert_eq!(status_of(&cluster, "eu-1", &path, None), 503, "{path}");
    }
    cluster.expect(2, "eu-1", "ls -k all_regions --timeout 200ms");

    let listed = cluster.succeed("eu-1", "ls -k all_regions --consistency regional");
    assert_has(&listed, &["far"]);
}
