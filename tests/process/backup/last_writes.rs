//! The undo of a flush or a deleted table brings back the last writes before it, or exits with 1.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use rustix::process::Signal;
use serde_json::{Value, json};

use super::encrypted::{RECIPIENT, assert_hidden, restore_command};
use super::flushes::{fill, listed, start};
use super::follow::follow;
use crate::harness::{ProcessCluster, RedisClient, assert_has, printed_by, send_signal, until};

/// A client that writes the keys `w0`, `w1` and so on.
struct Writer {
    written: Arc<AtomicUsize>,
    is_over: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    /// Returns when some writes are acknowledged. The client ends by itself after `count_max`.
    async fn start(mut client: RedisClient, count_max: usize) -> Self {
        let written = Arc::new(AtomicUsize::new(0));
        let is_over = Arc::new(AtomicBool::new(false));

        let (count, stop) = (Arc::clone(&written), Arc::clone(&is_over));
        let thread = thread::spawn(move || {
            for number in (0..count_max).take_while(|_| !stop.load(Ordering::SeqCst)) {
                client.ok(&format!("SET w{number} 1"));
                count.store(number + 1, Ordering::SeqCst);
            }
        });

        until("it writes", async || written.load(Ordering::SeqCst) >= 20).await;
        Self {
            written,
            is_over,
            thread,
        }
    }

    /// Returns the acknowledged keys.
    fn stop(self) -> Vec<String> {
        self.is_over.store(true, Ordering::SeqCst);
        self.thread.join().unwrap();

        let numbers = 0..self.written.load(Ordering::SeqCst);
        numbers.map(|number| format!("w{number}")).collect()
    }
}

fn count_missing(client: &mut RedisClient, keys: &[String]) -> usize {
    let existing = client.call(&format!("EXISTS {}", keys.join(" ")));
    keys.len() - existing.parse::<usize>().unwrap()
}

/// The options that undo the last deletion with this text. On a busy machine, the follower may truly have a gap there.
fn undoing(cluster: &ProcessCluster, text: &str) -> String {
    let time = listed(cluster, text).pop().unwrap();
    format!("--before {time} --missing --allow-gap")
}

/// All last writes that the cluster keeps of the deletions in a keyspace, as text.
fn kept(cluster: &ProcessCluster, keyspace: &str) -> String {
    let page = cluster.get("us-1", &format!("changes/{keyspace}?bulk_deletions=true"));
    let deletions = page["bulk_deletions"].as_array().unwrap().iter();

    let head = format!("POST /v1/changes/{keyspace}/read");
    let bodies = deletions.map(|it| json!({"before": it}).to_string());
    let answers = bodies.map(|body| cluster.http("us-1", &head, &body).json());
    Value::from_iter(answers).to_string()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_writes_before_a_flush_come_back_from_any_region() {
    let mut cluster = start("last", &[("us", 1), ("eu", 1)]).await;

    for (follower, node) in [("first", "us-1"), ("second", "eu-1")] {
        let mut client = cluster.redis(node);
        client.ok(
            "FLUSHALL|MSET changed old deleted old|RPUSH list a b|HSET hash old 1|SET visits 5",
        );
        follow(&mut cluster, follower).await;

        // One pipeline leaves the follower no time to read, and the writer shares rounds with the flush.
        let writer = Writer::start(cluster.redis(node), 4_000).await;
        let last = "SET changed new|DEL deleted|RPUSH list c|LPOP list|HSET hash new 2|INCR visits|SET timed 1 EX 900";
        client.pipeline(&format!("{last}|FLUSHALL")).unwrap();
        let written = writer.stop();

        // The backup waits for all regions, so the follower's region has the flush afterwards.
        cluster.succeed("us-1", "backup elsewhere");
        cluster.stop(follower).await;

        let undo = format!("restore backups {}", undoing(&cluster, "FLUSHALL"));
        cluster.succeed("us-1", &undo);

        assert_eq!(count_missing(&mut client, &written), 0);
        assert_eq!(
            client.call("GET changed|EXISTS deleted|LLEN list|LINDEX list -1|HLEN hash|GET visits"),
            "new|0|2|c|2|6"
        );
        assert!(client.call("TTL timed").parse::<i64>().unwrap() > 0);
    }
    cluster.succeed("us-1", "backup verify backups");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_is_deleted_in_the_round_of_a_flush_stays_deleted() {
    let mut cluster = start("deleted", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.ok("MSET session old kept old");
    follow(&mut cluster, "follower").await;

    client.pipeline("DEL session|FLUSHALL").unwrap();
    cluster.stop("follower").await;

    let undo = format!("restore backups {}", undoing(&cluster, "FLUSHALL"));
    cluster.succeed("us-1", &undo);
    assert_eq!(client.call("EXISTS session|GET kept"), "0|old");
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_during_a_long_flush_come_back_or_fail_its_undo() {
    let mut cluster = start("during", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    fill(&mut client, 24_000);
    follow(&mut cluster, "follower").await;

    let writer = Writer::start(cluster.redis("us-1"), 20_000).await;
    client.ok("SET last 1|FLUSHALL");
    let written = writer.stop();
    cluster.stop("follower").await;

    let undo = format!("restore backups {}", undoing(&cluster, "FLUSHALL"));
    let output = cluster.run("us-1", &undo);
    assert_eq!(client.call("GET last"), "1");

    if count_missing(&mut client, &written) > 0 {
        assert_eq!(output.status.code(), Some(1));
        assert_has(&printed_by(&output), &["wrote while the flush ran"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn last_writes_that_are_too_large_to_keep_fail_the_undo() {
    let mut cluster = start("large", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    follow(&mut cluster, "follower").await;

    send_signal(&cluster.running["follower"], Signal::STOP);
    // They are in one partition, and together exceed its 8 MiB.
    for number in 0..10 {
        client.ok(&format!("SETRANGE {{a}}{number} 1000000 x"));
    }
    client.ok("FLUSHALL");
    send_signal(&cluster.running["follower"], Signal::CONT);
    cluster.stop("follower").await;

    let undo = format!("restore backups {}", undoing(&cluster, "deleted 10 keys"));
    let report = cluster.expect(1, "us-1", &undo);
    assert_has(&report, &["not restored: the last changes before"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_items_of_a_deleted_table_come_back_from_all_regions_and_are_encrypted() {
    let mut cluster = start("items", &[("us", 1), ("eu", 1)]).await;
    cluster.create_table("us-1", "tables", "orders").await;
    let put = |cluster: &ProcessCluster, node, id: &str| {
        let body = json!({"TableName": "orders", "Item": {"id": {"S": id}}});
        cluster.call_tables(node, "PutItem", &body).success();
    };
    put(&cluster, "us-1", "deleted");

    let command = format!("backup backups --follow --recipient {RECIPIENT}");
    cluster.spawn("follower", cluster.command("us-1", &command));
    cluster.wait_for_log("follower", "following").await;

    send_signal(&cluster.running["follower"], Signal::STOP);
    for number in 0..4 {
        put(&cluster, "us-1", &format!("secret-us-{number}"));
        put(&cluster, "eu-1", &format!("secret-eu-{number}"));
    }
    let item = json!({"TableName": "orders", "Key": {"id": {"S": "deleted"}}});
    cluster.call_tables("us-1", "DeleteItem", &item).success();

    let table = json!({"TableName": "orders"});
    cluster.call_tables("us-1", "DeleteTable", &table).success();
    send_signal(&cluster.running["follower"], Signal::CONT);
    cluster.stop("follower").await;
    assert_hidden(&cluster, &["secret-", "orders"]);

    let undo = restore_command(&cluster) + " " + &undoing(&cluster, "DeleteTable");
    cluster.succeed("us-1", &undo);

    let items = cluster.call_tables("us-1", "Scan", &table).json();
    assert_eq!(items["Count"], 8, "{items}");
    assert!(!items.to_string().contains("deleted"), "{items}");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_follower_the_undo_of_a_deleted_table_fails_only_if_that_table_has_later_writes()
{
    let cluster = start("tables", &[("us", 1)]).await;
    for table in ["busy", "quiet"] {
        cluster.create_table("us-1", "tables", table).await;
    }
    cluster.succeed("us-1", "backup backups");

    let item = json!({"TableName": "busy", "Item": {"id": {"S": "a"}}});
    cluster.call_tables("us-1", "PutItem", &item).success();
    for table in ["quiet", "busy"] {
        let body = json!({"TableName": table});
        cluster.call_tables("us-1", "DeleteTable", &body).success();
    }
    cluster.succeed("us-1", "backup backups");

    for (table, code) in [("quiet", 0), ("busy", 1)] {
        let undo = format!("restore backups --key {table} {}", undoing(&cluster, table));
        cluster.expect(code, "us-1", &undo);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn erasures_and_purges_reach_the_last_writes() {
    let mut cluster = start("erased", &[("us", 1), ("eu", 1)]).await;
    follow(&mut cluster, "follower").await;

    cluster
        .redis("eu-1")
        .ok("MSET ada secret bo other|FLUSHALL");
    cluster.succeed("us-1", "backup elsewhere");
    cluster.stop("follower").await;

    // The values outlast a crash, like any other state.
    cluster.kill(&["eu-1"]);
    cluster.rejoin(&["eu-1"]).await;
    until("eu answers", async || {
        kept(&cluster, "redis").contains("secret")
    })
    .await;

    cluster.succeed("us-1", "erase -k redis ada");
    assert!(!kept(&cluster, "redis").contains("secret"));

    let undo = format!("restore backups {}", undoing(&cluster, "FLUSHALL"));
    cluster.succeed("us-1", &undo);
    let mut client = cluster.redis("us-1");
    assert_eq!(client.call("EXISTS ada|GET bo"), "0|other");

    client.ok("SET cy private|FLUSHALL");
    assert_has(&kept(&cluster, "redis"), &["private"]);
    cluster.succeed("us-1", "purge");
    assert!(!kept(&cluster, "redis").contains("private"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feed_refuses_a_question_for_last_writes_that_it_cannot_answer() {
    let cluster = start("asked", &[("us", 1)]).await;
    let deletion = |partition| json!({"command": "FLUSHALL", "region": "us", "partition": partition, "began_ms": 1, "ended_ms": 1, "keys": 1});
    let ask = |body: Value| cluster.http("us-1", "POST /v1/changes/redis/read", &body.to_string());

    assert_eq!(
        ask(json!({"before": deletion(1)})).json()["state"],
        "unknown"
    );
    for body in [
        json!({"before": deletion(2)}),
        json!({"before": deletion(0), "after": "start"}),
        json!({"records": true}),
    ] {
        assert_eq!(ask(body).status, 400);
    }
}
