//! No fault of one disk stops a region, or loses a write: neither a flipped bit, nor a call that never returns.
#![cfg(target_os = "linux")]

mod random;
mod region;

use std::fs;
use std::path::Path;
use std::time::Duration;

use tokio::time::Instant;

use crate::harness::{RedisClient, assert_has, printed_by, seeded_rng, text_of, until};
use region::{NODES, Region, large_value};

/// Flips a bit in the middle of the first place where a file has these bytes. Returns whether it has them.
fn flip_within(path: &Path, wanted: &[u8]) -> bool {
    let mut bytes = fs::read(path).unwrap();
    let Some(at) = bytes.windows(wanted.len()).position(|it| it == wanted) else {
        return false;
    };

    bytes[at + wanted.len() / 2] ^= 1;
    fs::write(path, bytes).unwrap();
    true
}

/// The same for all files of a directory.
fn flip_in_all(directory: &Path, wanted: &[u8]) {
    let files = fs::read_dir(directory).unwrap();
    let flipped = files.filter(|file| flip_within(&file.as_ref().unwrap().path(), wanted));
    assert!(flipped.count() > 0, "{}", directory.display());
}

async fn set(region: &Region, key: &str, value: &[u8]) {
    until(&format!("{key} is set"), async || {
        let mut client = region.cluster.redis(NODES[0]);
        text_of(&client.call_with(&format!("SET {key} $"), value)) == "OK"
    })
    .await;
}

/// The node that leads the only partition of the Redis keyspace: it evaluates the commands.
fn redis_leader(region: &Region) -> Option<&'static str> {
    let rounds = |node: &&str| {
        region
            .cluster
            .metric(node, "sterna_evaluation_rounds_total")
    };
    let before = NODES.map(|node| rounds(&node));

    let mut client = RedisClient::try_connect(&region.cluster.redis_address(NODES[0])).ok()?;
    (0..20).try_for_each(|_| client.try_last("GET nothing").map(drop).ok())?;

    let mut nodes = NODES.into_iter().zip(before);
    let leader = nodes.find(|(node, before)| rounds(node) >= before + 20.0);
    leader.map(|(node, _)| node)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_whose_read_hangs_hands_over_and_names_its_disk() {
    // More than the block cache holds.
    const KEYS: usize = 40;

    let mut rng = seeded_rng();
    let mut region = Region::launch().await;
    for key in 0..KEYS {
        set(&region, &format!("cold-{key}"), &large_value(&mut rng)).await;
    }

    // This empties the cache of Redis keys.
    region.cluster.kill(&NODES);
    NODES.iter().for_each(|node| region.start(node));
    region.await_all().await;

    let mut leader = None;
    until("a node leads", async || {
        leader = redis_leader(&region);
        leader.is_some()
    })
    .await;
    let leader = leader.unwrap();
    let other = NODES.into_iter().find(|node| *node != leader).unwrap();

    let calls = region.hanging_calls(leader);
    fs::write(calls.join("pread"), "").unwrap();
    let began = Instant::now();

    let mut reader = region.cluster.redis(other);
    let reads = Vec::from_iter((0..KEYS).map(|key| format!("GETRANGE cold-{key} 0 -900000")));
    reader.send(&reads.join("|")).unwrap();
    until("a read hangs", async || calls.join("hit").exists()).await;

    until("commands are answered", async || {
        let client = region.cluster.redis(other);
        let mut client = client.with_timeout(Duration::from_secs(1));
        client.try_last("STRLEN cold-0|SET new v").is_ok()
    })
    .await;
    println!("commands were answered after {:?}", began.elapsed());

    // The node has not ended yet, so it has handed over by itself.
    until("status names the disk", async || {
        let status = printed_by(&region.cluster.run(other, "status"));
        status.contains(&format!("data-{leader} does not answer"))
    })
    .await;

    fs::remove_file(calls.join("pread")).unwrap();
    until("the warning ends", async || {
        !printed_by(&region.cluster.run(other, "status")).contains("does not answer")
    })
    .await;
    region.check(leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_table_is_survived_while_another_node_has_a_new_disk() {
    let [damaged, healthy, new] = NODES;
    let mut rng = seeded_rng();
    let mut region = Region::launch().await;
    region.write(damaged, 20).await;

    // No lookup needs this value, so only a copy or a scrub meets the damage.
    let value = large_value(&mut rng);
    set(&region, "old", &value).await;
    for _ in 0..20 {
        set(&region, "later", &large_value(&mut rng)).await;
    }

    region.cluster.stop(damaged).await;
    let tables = region.data(damaged).join("store/keyspaces/1/tables");
    flip_in_all(&tables, &value[1_000..1_016]);

    region.cluster.kill(&[new]);
    region.cluster.wipe(new);
    region.start(damaged);
    region.scrub(damaged).await;
    region.start(new);

    region.check(healthy).await;
    region.await_all().await;
    assert_has(&region.cluster.log(damaged), &["keeps its Raft log"]);
    region.cluster.succeed(healthy, "verify --wait 60s");
}

/// Just after an upgrade, the store still belongs to the earlier build, so only `--start-empty` sets it aside.
#[tokio::test(flavor = "multi_thread")]
async fn starting_a_damaged_node_empty_does_not_cost_the_majority() {
    let [damaged, healthy, new] = NODES;
    let mut region = Region::launch().await;
    region.write(damaged, 20).await;
    region.compact_a_log(damaged, &mut seeded_rng()).await;

    region.cluster.kill(&[damaged, new]);
    region.cluster.wipe(new);
    let store = region.data(damaged).join("store");
    fs::write(store.join("release"), "0.5.0-1").unwrap();
    fs::write(store.join("version"), "nonsense").unwrap();

    region.start(new);
    region.cluster.options = "--start-empty";
    region.start(damaged);

    region.check(healthy).await;
    region.await_all().await;
    assert_has(&region.cluster.log(damaged), &["keeps its Raft log"]);
    region.cluster.succeed(healthy, "verify --wait 60s");
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_after_a_power_failure_does_not_pass_for_a_torn_write() {
    let [a, b, c] = NODES;
    let mut region = Region::launch().await;
    region.write(a, 8).await;
    region.cluster.kill(&[c]);

    // The power failure takes back all that is not synced: the file `tail` of the log. No checkpoint has these writes, either.
    fs::write(region.hanging_calls(b).join("write"), "").unwrap();
    let log = region.data(b).join("store/consensus");
    let old_tail = fs::read(log.join("tail")).unwrap();
    region.write(a, 200).await;

    region.cluster.kill(&[a, b]);
    fs::remove_file(region.hanging_calls(b).join("write")).unwrap();
    fs::write(log.join("tail"), old_tail).unwrap();
    flip_in_all(&log, b"key-58");

    // These two would elect a leader that lacks the writes.
    region.start(b);
    region.start(c);
    until("they have a leader, or know of the damage", async || {
        let status = region.cluster.client(c).status().await;
        status.is_ok_and(|it| it.ready) || region.cluster.log(b).contains("it was set aside")
    })
    .await;

    region.start(a);
    region.check(a).await;
    assert_has(&region.cluster.log(b), &["although it was synced"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_starts_on_a_disk_that_has_no_free_byte() {
    let [full, other, dead] = NODES;
    let mut region = Region::launch().await;
    region.write(full, 8).await;

    let reserve = region.data(full).join("reserve");
    until("the node has its reserve", async || reserve.exists()).await;
    region.cluster.kill(&[full, dead]);

    fs::write(region.hanging_calls(full).join("full"), "").unwrap();
    region.start(full);
    region.check(other).await;
    until("it has a reserve again", async || reserve.exists()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_epoch_does_not_stop_changes_of_the_topology() {
    let [node, other, _] = NODES;
    let mut region = Region::launch().await;
    region.cluster.succeed(node, "keyspace create first");

    region.cluster.stop(node).await;
    let path = region.data(node).join("topology.json");
    let stored = fs::read_to_string(&path).unwrap();
    let epoch = region.cluster.get(other, "topology")["epoch"].to_string();
    let flipped = char::from(epoch.as_bytes()[0] ^ 4);
    let damaged = stored.replacen(&format!(":{epoch},"), &format!(":{flipped},"), 1);
    assert_ne!(damaged, stored);
    fs::write(&path, damaged).unwrap();

    region.start(node);
    region.await_all().await;
    region.cluster.succeed(node, "keyspace create second");
    region
        .cluster
        .retry(node, "put k v --keyspace second")
        .await;
    assert_has(&region.cluster.log(node), &["`topology.json` is damaged"]);
}
