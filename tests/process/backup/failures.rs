//! Backups, restores and readers of the feed while nodes, regions and disks fail.

use std::fs;
use std::io::Read as _;
use std::process::Stdio;

use crate::harness::{
    ProcessCluster, assert_has, printed_by, topology, topology_with, until, without,
};

/// The regions `eu` and `us`, with one node each. The keyspace `local` is only in `eu`.
async fn two_regions(name: &str) -> ProcessCluster {
    let local = "[[keyspace]]\nname = \"local\"\nmerge = \"lww\"\nreplication = 1\nregions = [\"eu\"]\nconfined = false\n";
    let cluster =
        ProcessCluster::launch(&topology_with(name, &[("eu", 1), ("us", 1)], "", local)).await;
    cluster.succeed("us-1", "upgrade finish");
    // Both regions then have the cluster version.
    cluster.retry("us-1", "backup first").await;
    cluster
}

/// Writes 2000 values, more than a pipe holds.
fn fill(cluster: &ProcessCluster, node: &str) {
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":\"{key:0100}\"}}\n");
    cluster.write("all.ndjson", (0..2000).map(line).collect::<String>());
    cluster.succeed(node, "import all.ndjson");
}

/// Kills `eu-1`, and lets `us-1` go on. The latter lacks what `change` does.
async fn lose_eu_after(
    cluster: &mut ProcessCluster,
    change: impl AsyncFnOnce(&mut ProcessCluster),
) {
    cluster.kill(&["us-1"]);
    change(cluster).await;
    cluster.kill(&["eu-1"]);
    cluster.start_all(&["us-1"]).await;
    // It first waits for another region to confirm its clock.
    cluster.retry("us-1", "ls").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_saves_the_keyspaces_of_the_regions_that_are_up() {
    const BACKUP: &str = "backup backups --consistency regional --patience 2s";
    let mut cluster = two_regions("partial").await;
    cluster.succeed("eu-1", "put k here -k local");
    lose_eu_after(&mut cluster, async |cluster| {
        cluster.succeed("eu-1", "put lost 1");
        cluster.succeed("eu-1", BACKUP);
    })
    .await;
    cluster.succeed("us-1", "put k saved");
    for options in ["", " --full"] {
        let report = cluster.expect(1, "us-1", &format!("{BACKUP}{options}"));
        assert_has(
            &report,
            &["1 keyspaces, 1 lines", "not saved: keyspace local"],
        );
    }
    cluster.expect(1, "us-1", "backup list backups --max-age 1h");
    cluster.succeed("us-1", "backup prune backups --keep 1ms");
    cluster.succeed("us-1", "backup verify backups");
    cluster.start("eu-1");
    cluster.ready_all(&["eu-1", "us-1"]).await;
    cluster.succeed("eu-1", "delete k -k local");
    cluster.succeed("us-1", "delete k");
    let report = cluster.expect(1, "us-1", "restore backups --replace");
    assert_has(&report, &["not restored: keyspace local: its writes after"]);
    assert!(cluster.succeed("eu-1", "get k -k local").contains("here"));
    assert!(cluster.succeed("eu-1", "get k").contains("saved"));
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "backup list backups --max-age 1h");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_goes_on_when_its_endpoint_dies() {
    let mut cluster = ProcessCluster::launch(&topology("endpoint", &[("us", 3)])).await;
    cluster.succeed("us-1", "upgrade finish");
    fill(&cluster, "us-1");
    let backup = cluster.command("us-1", "backup backups --rate 0.1");
    cluster.spawn("backup", backup);
    until("it has begun", async || {
        let mut folders = fs::read_dir(cluster.path("backups")).into_iter().flatten();
        folders.any(|folder| {
            folder
                .unwrap()
                .path()
                .join("default.0001.ndjson.zst")
                .exists()
        })
    })
    .await;
    cluster.kill(&["us-1"]);
    assert!(
        cluster.ended("backup").await.success(),
        "{}",
        cluster.log("backup")
    );
    assert_has(&cluster.log("backup"), &["2000 lines"]);
    cluster.succeed("us-2", "backup verify backups");
}

/// The other region may lack what the first one has acknowledged.
#[tokio::test(flavor = "multi_thread")]
async fn an_export_does_not_go_on_in_another_region() {
    let mut cluster = two_regions("export").await;
    fill(&cluster, "eu-1");
    cluster.succeed("us-1", "backup backups");
    let mut export = cluster.command("eu-1", "export - --all --patience 1s");
    let mut export = export
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    export
        .stdout
        .as_mut()
        .unwrap()
        .read_exact(&mut [0])
        .unwrap();
    cluster.kill(&["eu-1"]);
    let output = export.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{}", printed_by(&output));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_in_a_region_that_lacks_its_changes() {
    let mut cluster = two_regions("watch").await;
    lose_eu_after(&mut cluster, async |cluster| {
        let watch = cluster.command("eu-1", "watch --after start");
        cluster.spawn("watch", watch);
        cluster.succeed("eu-1", "counter add n 100");
        cluster.wait_for_log("watch", "\"counter\":100").await;
    })
    .await;
    cluster.succeed("us-1", "counter add n 2");
    cluster.wait_for_log("watch", "\"counter\":2").await;
    cluster.start("eu-1");
    cluster.wait_for_log("watch", "\"counter\":102").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_leaves_a_node_whose_region_has_no_quorum() {
    let mut cluster = ProcessCluster::new(&topology("quorum", &[("eu", 3), ("us", 3)]));
    let nodes = ["eu-1", "eu-2", "eu-3", "us-1", "us-2", "us-3"];
    cluster.start_all(&nodes).await;
    cluster.succeed("us-1", "upgrade finish");
    cluster.retry("eu-1", "backup first").await;
    let watch = cluster.command("eu-1", "watch --after start --timeout 1s");
    cluster.spawn("watch", watch);
    for (key, lost) in [("before", &[][..]), ("afterwards", &["eu-2", "eu-3"])] {
        cluster.kill(lost);
        cluster.succeed("us-1", &format!("put {key} 1"));
        until(key, async || cluster.log("watch").contains(key)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_learns_that_its_changes_were_lost_with_their_region() {
    let mut cluster = two_regions("removed").await;
    lose_eu_after(&mut cluster, async |cluster| {
        let watch = cluster.command("eu-1", "watch --after start --position-file position");
        cluster.succeed("eu-1", "put lost 1");
        cluster.spawn("watch", watch);
        until("it is printed", async || cluster.path("position").exists()).await;
        assert!(cluster.log("watch").contains("lost"));
        fs::copy(cluster.path("position"), cluster.path("early")).unwrap();
    })
    .await;
    cluster.succeed("us-1", "put later 1");
    cluster.wait_for_log("watch", "later").await;
    let text = cluster.read("topology.toml");
    cluster.write("next.toml", without(&text, "eu"));
    cluster.succeed("us-1", "topology apply next.toml --force --yes");
    assert_eq!(
        cluster.ended("watch").await.code(),
        Some(1),
        "{}",
        cluster.log("watch")
    );
    let report = cluster.expect(1, "us-1", "watch --position-file early");
    assert!(report.contains("position_lost"), "{report}");
    let watch = cluster.command("us-1", "watch --position-file early --restart");
    cluster.spawn("again", watch);
    cluster.wait_for_log("again", "later").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_a_region_that_is_cut_off() {
    const RESTORE: &str = "restore backups -k default --replace --patience 2s";
    let mut cluster = two_regions("cut").await;
    cluster.succeed("us-1", "counter add n 5");
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "counter add n 2");
    cluster.kill(&["eu-1"]);
    cluster.ready("us-1", 0).await;
    let report = cluster.expect(2, "us-1", RESTORE);
    assert_has(&report, &["nothing was changed: us cannot reach eu"]);
    assert_eq!(cluster.succeed("us-1", "counter get n").trim(), "7");
    let report = cluster.expect(1, "us-1", &format!("{RESTORE} --consistency regional"));
    assert!(report.contains("eu lacks `default`"), "{report}");
    cluster.start("eu-1");
    until("it has the data", async || {
        printed_by(&cluster.run("eu-1", "counter get n")).trim() == "5"
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_into_an_empty_keyspace_goes_on_without_a_region() {
    let mut cluster = two_regions("empty").await;
    for command in ["put k saved", "backup backups", "delete k"] {
        cluster.succeed("us-1", command);
    }
    cluster.kill(&["eu-1"]);
    for options in ["-k default --replace", "--key k"] {
        let report = cluster.expect(1, "us-1", &format!("restore backups {options}"));
        assert_has(
            &report,
            &["not replaced: what only eu has", "default: 1 lines"],
        );
        cluster.succeed("us-1", "delete k");
    }
    let report = cluster.expect(1, "us-1", "restore backups -k default");
    assert_has(&report, &["us cannot reach eu", "default: 1 lines"]);
    cluster.start("eu-1");
    until("it has the data", async || {
        printed_by(&cluster.run("eu-1", "get k")).contains("saved")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_deletes_nothing_if_the_disk_has_no_room() {
    let text = topology("disk", &[("us", 1)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    for command in ["upgrade finish", "put k 1", "backup backups", "put k 2"] {
        cluster.succeed("us-1", command);
    }
    let low = text.replace(
        "[limits]",
        &format!("[limits]\ndisk_low_bytes = {}", 1_u64 << 50),
    );
    cluster.write("topology.toml", low);
    cluster.succeed("us-1", "topology apply topology.toml");
    cluster.kill(&["us-1"]);
    cluster.start("us-1");
    until("the disk is low", async || {
        let status = cluster.client("us-1").status().await;
        status.is_ok_and(|status| status.not_ready.concat().contains("disk_low_bytes"))
    })
    .await;
    let report = cluster.expect(2, "us-1", "restore backups --replace --patience 2s");
    assert_has(&report, &["nothing was changed: us has no room"]);
    assert_eq!(cluster.succeed("us-1", "get k").trim(), "2");
}
