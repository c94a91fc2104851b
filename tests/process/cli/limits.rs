//! No value of a limit in the topology file blocks its own correction.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use serde_json::json;
use sterna_placement::{Acts, LIMITS, Limit};

use crate::harness::{
    KEYSPACE, MANY_NODES, ProcessCluster, REDIS_KEYSPACE, assert_has, topology, until, with_ports,
};

/// How long the requests under an extreme limit may take. They need not succeed.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// A topology file whose `[limits]` has only this line.
fn with_limit(text: &str, line: &str) -> String {
    let (head, rest) = text.split_once("[limits]\n").unwrap();
    let (_, tail) = rest.split_once("\n\n").unwrap();
    format!("{head}[limits]\n{line}\n\n{tail}")
}

/// Changes the topology through `us-1`, without waiting until the change is complete. Returns the status and the body of the response.
fn post_topology(cluster: &ProcessCluster, text: &str) -> (u16, String) {
    let epoch = cluster.get("us-1", "topology")["epoch"].clone();
    let change = json!({ "epoch": epoch, "text": text, "by": "ada" });
    let response = cluster.post("us-1", "topology", &change);
    (response.status, response.json().to_string())
}

/// Runs `topology apply`, and waits until the change is complete. Returns what the command has printed.
async fn apply(cluster: &mut ProcessCluster, text: &str) -> String {
    cluster.write("next.toml", text);
    cluster.write("apply.log", "");
    cluster.spawn("apply", cluster.command("us-1", "topology apply next.toml"));

    let status = cluster.ended("apply").await;
    let printed = cluster.log("apply");
    assert!(status.success(), "{printed}");
    printed
}

async fn restart_all(cluster: &mut ProcessCluster) {
    let nodes = cluster.nodes();
    cluster.kill(&nodes);
    cluster.start_each(&nodes);

    // With some limits, nodes never become ready.
    for node in &nodes {
        let client = cluster.client(node);
        until("the node has all its peers", async || {
            let status = client.status().await;
            status.is_ok_and(|it| it.available == it.partitions && it.peers.iter().all(|it| it.up))
        })
        .await;
    }
}

/// Gives each node work, so that a limit can leave its traces. The limit may refuse all of it.
async fn attempt_work(cluster: &ProcessCluster) {
    let attempts = cluster.nodes().into_iter().map(async |node| {
        let client = cluster.client(&node).with_timeout(Some(ATTEMPT_TIMEOUT));
        for (key, value) in [("k", "v"), ("longer key", "longer value")] {
            _ = client.put(KEYSPACE, key.as_bytes(), value.into()).await;
            _ = client.get(KEYSPACE, key.as_bytes()).await;
        }
    });
    join_all(attempts).await;
    _ = cluster.try_redis("us-2", "SET k v|HSET h f v|DEL h|GET k");
}

/// Waits until each region has a new write of the other, and a Redis client is served.
async fn await_service(cluster: &ProcessCluster, case: &str) {
    let value = Bytes::from(case.to_owned());

    for (writer, reader) in [("us-2", "eu-1"), ("eu-1", "us-3")] {
        let (key, writer, reader) = (
            writer.as_bytes(),
            cluster.client(writer),
            cluster.client(reader),
        );
        until(&format!("a write succeeds after {case}"), async || {
            writer.put(KEYSPACE, key, value.clone()).await.is_ok()
        })
        .await;
        until(&format!("it is replicated after {case}"), async || {
            let found = reader.get(KEYSPACE, key).await;
            found.is_ok_and(|found| found.is_some_and(|it| it.value == value))
        })
        .await;
    }

    until(
        &format!("Redis clients are served after {case}"),
        async || cluster.try_redis("us-3", "HSET hash field value").is_ok(),
    )
    .await;
}

/// Sets each limit to one of its extremes and back, on a cluster of its own.
async fn try_extremes(extreme: impl Fn(&Limit) -> String) {
    let redis = format!("{REDIS_KEYSPACE}regions = [\"us\"]\nreplication = 3\n");
    let text = topology("limits", &[("us", 3), ("eu", 1)]) + &redis;
    let text = with_limit(&with_ports(&text, &["redis"]), "");
    let mut cluster = ProcessCluster::launch(&text).await;

    // A value that needs a restart stays in effect until the next one, so those limits come last.
    let mut limits: Vec<&Limit> = LIMITS.iter().collect();
    limits.sort_by_key(|it| it.acts != Acts::AtOnce);

    for limit in limits {
        let case = format!("{} = {}", limit.name, extreme(limit));
        let changed = with_limit(&text, &case);
        println!("{case}");

        let (status, body) = post_topology(&cluster, &changed);
        if case == format!("disk_full_bytes = {}", 1_u64 << 50) {
            assert_has(&body, &["bad_topology", "`eu-1` has", "free bytes"]);
        } else if body.contains("already has this topology") {
            // The default is this extreme.
            assert_eq!(status, 400, "{case}: {body}");
        } else {
            assert_eq!(status, 200, "{case}: {body}");
            if limit.acts != Acts::AtOnce {
                restart_all(&mut cluster).await;
            }
            attempt_work(&cluster).await;

            let plan = apply(&mut cluster, &text).await;
            assert_has(&plan, &[&format!("change limits: {}", limit.name)]);
        }
        await_service(&cluster, &case).await;
    }

    restart_all(&mut cluster).await;
    await_service(&cluster, "the last restart").await;
    cluster.ready_all(&cluster.nodes()).await;
    cluster.retry("us-1", "verify").await;
}

#[test]
fn each_limit_is_set_to_both_extremes_and_back() {
    let _turn = MANY_NODES.blocking_lock();

    // The two clusters mostly wait, so they do that side by side.
    std::thread::scope(|scope| {
        for side in 0..2 {
            scope.spawn(move || {
                let runtime = tokio::runtime::Builder::new_current_thread()
                    .enable_all()
                    .build();
                let extreme = |limit: &Limit| limit.extremes()[side].clone();
                runtime.unwrap().block_on(try_extremes(extreme));
            });
        }
    });
}

#[tokio::test]
async fn a_disk_limit_above_the_free_space_is_refused_while_a_node_is_down() {
    let text = topology("full", &[("us", 3)]);
    let mut cluster = ProcessCluster::launch(&text).await;
    cluster.kill(&["us-3"]);

    cluster.write(
        "full.toml",
        with_limit(&text, "disk_full_bytes = \"1000TB\""),
    );
    for command in ["plan", "apply", "apply --force --yes"] {
        let printed = cluster.expect(2, "us-1", &format!("topology {command} full.toml"));
        assert_has(
            &printed,
            &[
                "`us-1` has",
                "`us-2` has",
                "free bytes",
                "Choose a lower limit",
            ],
        );
    }
    cluster.retry("us-2", "put k v").await;

    cluster.write("low.toml", with_limit(&text, "disk_low_bytes = \"1000TB\""));
    assert_has(
        &cluster.succeed("us-1", "topology plan low.toml"),
        &[
            "disk_low_bytes 1073741824 -> 1000000000000000",
            "note: disk_low_bytes acts at once",
            "note: us-2 has only",
            "note: us-3 does not report its free disk space",
        ],
    );
}

#[tokio::test]
async fn nodes_that_their_limit_makes_full_accept_tokens_and_the_correction() {
    let text = topology("stuck", &[("us", 3), ("eu", 1)]);
    let mut cluster = ProcessCluster::new(&with_limit(&text, "disk_full_bytes = \"1000TB\""));
    let nodes = cluster.nodes();
    cluster.start_each(&nodes);
    for node in &nodes {
        cluster
            .wait_for_log(node, "fewer than `disk_full_bytes`")
            .await;
    }

    cluster
        .retry("eu-1", "token create --name shop --read")
        .await;
    apply(&mut cluster, &text).await;

    cluster.ready_all(&nodes).await;
    cluster
        .retry("us-2", "put k v --consistency all_regions")
        .await;
}

#[tokio::test]
async fn clients_that_use_up_requests_max_do_not_keep_its_correction_out() {
    let text = topology("busy", &[("us", 3)]).replace("replication = 3", "replication = 1");
    let mut cluster = ProcessCluster::launch(&with_limit(&text, "requests_max = 1")).await;
    cluster.kill(&["us-3"]);

    // The first request for a partition of the dead node holds the only place until its timeout.
    let client = cluster
        .client("us-1")
        .with_timeout(Some(Duration::from_mins(1)));
    let holder = client.clone();
    let mut holding = tokio::task::JoinSet::new();
    holding.spawn(async move {
        for number in 0..=u32::MAX {
            _ = holder.get(KEYSPACE, &number.to_be_bytes()).await;
        }
    });
    let mut refusals = 0;
    until("clients are refused again and again", async || {
        let is_refused = client
            .get(KEYSPACE, b"k")
            .await
            .is_err_and(|it| it.is_code("overloaded"));
        refusals = if is_refused { refusals + 1 } else { 0 };
        refusals == 20
    })
    .await;

    let (status, body) = post_topology(&cluster, &text);
    assert_eq!(status, 200, "{body}");
    holding.abort_all();

    // The new limit holds without a restart of this node.
    cluster.rejoin(&["us-3"]).await;
    let keys: Vec<[u8; 4]> = (0..300_u32).map(u32::to_be_bytes).collect();
    for result in join_all(keys.iter().map(|key| client.get(KEYSPACE, key))).await {
        result.unwrap();
    }
}

#[tokio::test]
async fn stored_keys_are_read_and_deleted_under_a_lower_key_bytes_max() {
    let text = topology("keys", &[("us", 1)]) + REDIS_KEYSPACE;
    let text = with_ports(&text, &["redis"]);
    let mut cluster = ProcessCluster::launch(&text).await;
    for line in [
        "put long v",
        "put longer v",
        "set add s member",
        "put long v -k redis",
    ] {
        cluster.succeed("us-1", line);
    }
    let mut redis = cluster.redis("us-1");
    redis.ok("SET longer v|SET longest v");

    let plan = apply(&mut cluster, &with_limit(&text, "key_bytes_max = 3")).await;
    assert_has(
        &plan,
        &["key_bytes_max 8192 -> 3", "key_bytes_max acts at once"],
    );

    for keyspace in ["default", "redis"] {
        let line = |command: &str| format!("{command} -k {keyspace}");
        assert_has(
            &cluster.expect(2, "us-1", &line("put long w")),
            &["longer than 3 bytes"],
        );
        assert_eq!(cluster.succeed("us-1", &line("get long")).trim(), "v");
        cluster.succeed("us-1", &line("delete long"));
        cluster.expect(1, "us-1", &line("get long"));
    }
    cluster.succeed("us-1", "set remove s member");
    assert_eq!(cluster.succeed("us-1", "set size s").trim(), "0");

    assert_eq!(
        redis.call_brief("SET longer w|GET longer|DEL longer|DBSIZE|FLUSHALL|DBSIZE"),
        "ERR|v|1|1|OK|0"
    );
}
