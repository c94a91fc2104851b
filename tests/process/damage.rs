//! Nodes with damaged data directories or full disks. They never return a wrong value, and their peers repair them.
//! `STERNA_DAMAGE_ROUNDS` sets how often each kind of file is damaged.

use std::fs;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use rustix::fs::OFlags;
use sterna_client::{Client, Outcome};
use sterna_core::Consistency;

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, printed_by, seeded_rng, setting, topology, topology_with,
    until,
};

const NODES: [&str; 3] = ["eu-1", "eu-2", "eu-3"];
/// The node whose directory is damaged.
const DAMAGED: &str = "eu-2";
/// Enough data that the store writes tables.
const ROWS: usize = 30;
const ROW_BYTES: usize = 900 << 10;

fn value(row: usize) -> Bytes {
    let mut bytes = vec![0; ROW_BYTES];
    fastrand::Rng::with_seed(u64::try_from(row).unwrap()).fill(&mut bytes);
    Bytes::from(bytes)
}

async fn fill(client: &Client) {
    for row in 0..ROWS {
        let key = format!("row-{row}");
        // On a busy machine, the outcome may be unknown.
        until(&format!("{key} is written"), async || {
            let written = client.put(KEYSPACE, key.as_bytes(), value(row)).await;
            written.is_ok()
        })
        .await;
    }
}

/// Checks that a read returns the right value or an error.
async fn check(client: &Client, consistency: Consistency) {
    let client = client.clone().with_consistency(Some(consistency));
    for row in 0..ROWS {
        let key = format!("row-{row}");
        if let Ok(found) = client.get(KEYSPACE, key.as_bytes()).await {
            let found = found.unwrap_or_else(|| panic!("{key} is lost at {consistency:?}"));
            assert!(
                found.value == value(row),
                "{key} is wrong at {consistency:?}"
            );
        }
    }
}

/// The files of this kind in a directory.
fn files(directory: &Path, kind: &str) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_name().unwrap().to_str().unwrap().to_owned();
        if name.contains(".damaged-") {
            continue;
        }
        if path.is_dir() {
            found.extend(files(&path, kind));
            continue;
        }
        let is_table = path.parent().unwrap().ends_with("tables");
        let is_manifest = name.starts_with('v') && name != "version";
        let is_kind = match kind {
            "journal" => name.ends_with(".jnl"),
            "table" => is_table,
            "manifest" => is_manifest && !is_table,
            other => name == other,
        };
        if is_kind {
            found.push(path);
        }
    }
    found
}

/// Flips a random bit in a random file of this kind, before the zeros at its end.
fn flip(data: &Path, kind: &str, random: &mut fastrand::Rng) {
    let mut files = files(data, kind);
    files.sort();
    assert!(!files.is_empty(), "there is no {kind}");
    let path = &files[random.usize(..files.len())];
    let bytes = fs::read(path).unwrap();
    let used = bytes
        .iter()
        .rposition(|byte| *byte != 0)
        .map_or(0, |at| at + 1);
    let at = random.usize(..used);
    println!("flip {} at {at} of {used}", path.display());
    let file = fs::OpenOptions::new().write(true).open(path).unwrap();
    let byte = bytes[at] ^ (1 << random.u8(..8));
    file.write_all_at(&[byte], u64::try_from(at).unwrap())
        .unwrap();
}

fn process_ended(cluster: &mut ProcessCluster) -> bool {
    let process = cluster.running.get_mut(DAMAGED).unwrap();
    process.try_wait().unwrap().is_some()
}

/// Starts the damaged node and scrubs its disk. If it finds damage it stops, and is started again.
async fn repair(cluster: &mut ProcessCluster) {
    for _attempt in 0..4 {
        cluster.start(DAMAGED);
        let client = cluster.client(DAMAGED);
        let mut has_ended = false;
        until("the node is ready, or ends", async || {
            has_ended = process_ended(cluster);
            has_ended || client.status().await.is_ok_and(|status| status.ready)
        })
        .await;
        if !has_ended {
            check(&client, Consistency::Eventual).await;
            let _started_or_stopped = client.scrub().await;
            until("everything is read, or the node ends", async || {
                has_ended = process_ended(cluster);
                let status = client.status().await;
                has_ended
                    || status
                        .is_ok_and(|status| status.counters.get("scrub_passes_total") >= Some(&1))
            })
            .await;
        }
        if !has_ended {
            return;
        }
        cluster.ended(DAMAGED).await;
    }
    panic!("the node does not come back:\n{}", cluster.log(DAMAGED));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_folder_is_never_believed_and_the_peers_heal_it() {
    let mut random = seeded_rng();
    let rounds = setting("STERNA_DAMAGE_ROUNDS").unwrap_or(1);
    let mut cluster = ProcessCluster::launch(&topology_with(
        "damage",
        &[("eu", 3)],
        "scrub_bytes_per_second = 1000000000\n",
        "",
    ))
    .await;
    fill(&cluster.client(NODES[0])).await;
    let data = cluster.path(&format!("data-{DAMAGED}"));
    for round in 0..rounds {
        for kind in ["journal", "table", "manifest", "current", "version", "tail"] {
            println!("round {round}: {kind}");
            if random.bool() {
                cluster.kill(&[DAMAGED]);
            } else {
                cluster.stop(DAMAGED).await;
            }
            flip(&data, kind, &mut random);
            repair(&mut cluster).await;
            cluster.ready(DAMAGED, 2).await;
            for consistency in [Consistency::Eventual, Consistency::Regional] {
                check(&cluster.client(DAMAGED), consistency).await;
            }
            cluster.succeed(NODES[0], "verify --wait 60s");
            // With three such directories the node would not start again.
            for n in 1..=3 {
                let aside = data.join(format!("store.damaged-{n}"));
                if aside.exists() {
                    fs::remove_dir_all(aside).unwrap();
                }
            }
            // Makes sure that there are tables again.
            fill(&cluster.client(NODES[0])).await;
        }
    }
    assert!(cluster.log(DAMAGED).contains("it was set aside"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_without_peers_refuses_a_damaged_folder_and_names_the_way_out() {
    let mut cluster = ProcessCluster::launch(&topology("alone", &[("eu", 1)])).await;
    let client = cluster.client(NODES[0]);
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    cluster.stop(NODES[0]).await;
    let data = cluster.path(&format!("data-{}", NODES[0]));
    fs::write(data.join("store/version"), b"nonsense").unwrap();
    for _ in 0..2 {
        cluster.start(NODES[0]);
        assert!(!cluster.ended(NODES[0]).await.success());
    }
    assert!(cluster.log(NODES[0]).contains("--start-empty"));
    let mut command = cluster.serve(NODES[0]);
    command.arg("--start-empty");
    cluster.spawn(NODES[0], command);
    cluster.ready(NODES[0], 0).await;
    assert!(client.get(KEYSPACE, b"k").await.unwrap().is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_is_nearly_full_takes_deletes_only() {
    let limits = "disk_low_bytes = 1125899906842624\n";
    let mut cluster = ProcessCluster::new(&topology_with("full", &[("eu", 3)], limits, ""));
    cluster.start_each(&NODES);
    let client = cluster.client(NODES[0]);
    until("only the disk is not ready", async || {
        client.status().await.is_ok_and(
            |status| matches!(&status.not_ready[..], [reason] if reason.contains("disk_low_bytes")),
        )
    })
    .await;
    let error = client
        .put(KEYSPACE, b"k", Bytes::from("v"))
        .await
        .unwrap_err();
    assert_eq!(error.outcome(), Outcome::Failed);
    assert!(error.to_string().contains("disk_low_bytes"), "{error}");
    client.delete(KEYSPACE, b"k").await.unwrap();
    client.get(KEYSPACE, b"k").await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_process_in_the_same_folder_changes_nothing() {
    let text = || topology("twice", &[("eu", 1)]);
    let mut cluster = ProcessCluster::launch(&text()).await;
    let client = cluster.client(NODES[0]);
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    // Whoever reads this mark before it has the lock gives up a store that is in use.
    let mark = cluster.path("data-eu-1/damage");
    fs::write(&mark, "damaged\nby hand\n").unwrap();
    // With other ports, as in another container.
    cluster.write("other.toml", text());
    let mut command = cluster.serve_with(NODES[0], "other.toml", "certs");
    let refused = command.output().unwrap();
    let found = printed_by(&refused);
    assert!(!refused.status.success(), "{found}");
    assert_has(&found, &["another process has this data directory open"]);
    fs::remove_file(&mark).unwrap();
    client.put(KEYSPACE, b"l", Bytes::from("w")).await.unwrap();
    cluster.kill(&[NODES[0]]);
    cluster.start_all(&[NODES[0]]).await;
    for (key, value) in [(b"k", "v"), (b"l", "w")] {
        let found = client.get(KEYSPACE, key).await.unwrap().unwrap();
        assert_eq!(found.value, value);
    }
}

/// A start that takes long ends at once when it is asked to, and is not taken for damage.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_can_be_interrupted() {
    let mut cluster = ProcessCluster::launch(&topology("slow", &[("eu", 1)])).await;
    let client = cluster.client(NODES[0]);
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    cluster.stop(NODES[0]).await;
    // Whoever reads a pipe waits until somebody writes.
    let file = cluster.path("data-eu-1/store/version");
    let content = fs::read(&file).unwrap();
    fs::remove_file(&file).unwrap();
    let made = Command::new("mkfifo").arg(&file).status().unwrap();
    assert!(made.success());
    for is_asked in [true, false, true, false] {
        cluster.start(NODES[0]);
        let mut pipe = None;
        until("the node opens its store", async || {
            let mut options = fs::OpenOptions::new();
            let no_wait = i32::try_from(OFlags::NONBLOCK.bits()).unwrap();
            pipe = options.write(true).custom_flags(no_wait).open(&file).ok();
            pipe.is_some()
        })
        .await;
        if is_asked {
            cluster.stop(NODES[0]).await;
            assert!(cluster.log(NODES[0]).ends_with("stopped\n"));
        } else {
            cluster.kill(&[NODES[0]]);
        }
    }
    fs::remove_file(&file).unwrap();
    fs::write(&file, content).unwrap();
    cluster.start_all(&[NODES[0]]).await;
    let found = client.get(KEYSPACE, b"k").await.unwrap().unwrap();
    assert_eq!(found.value, "v");
}

/// All nodes of a region have set their stores aside by mistake.
#[tokio::test(flavor = "multi_thread")]
async fn a_region_gets_its_old_stores_back() {
    let mut cluster = ProcessCluster::launch(&topology("mistake", &[("eu", 3)])).await;
    let client = cluster.client(NODES[0]);
    client.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    let data = |node: &str| cluster.path(&format!("data-{node}"));
    let data = NODES.map(data);
    for (node, data) in NODES.iter().zip(&data) {
        cluster.stop(node).await;
        fs::write(data.join("damage"), "damaged\nby mistake\n").unwrap();
    }
    cluster.start_each(&NODES);
    let client = cluster.client(NODES[0]);
    until("the nodes run with new stores", async || {
        client.status().await.is_ok()
            && data
                .iter()
                .all(|data| data.join("store/consensus").exists())
    })
    .await;
    for (node, data) in NODES.iter().zip(&data) {
        cluster.stop(node).await;
        fs::remove_dir_all(data.join("store")).unwrap();
        fs::rename(data.join("store.damaged-1"), data.join("store")).unwrap();
    }
    cluster.start_all(&NODES).await;
    let found = client.get(KEYSPACE, b"k").await.unwrap().unwrap();
    assert_eq!(found.value, "v");
    assert!(!data[0].join("lost").exists());
}
