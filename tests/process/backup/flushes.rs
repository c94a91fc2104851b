//! Flushes and deleted tables are listed, and undone with `restore --before`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use serde_json::{Value, json};
use sterna_core::Wall;
use sterna_wire::Utc;

use super::follow::follow;
use super::write_redis;
use crate::harness::{
    ProcessCluster, RedisClient, assert_has, printed_by, topology, until, with_ports,
};

/// Enough for two pages of a flush in each partition.
const KEYS: usize = 12_000;

pub(super) async fn start(name: &str, regions: &[(&str, usize)]) -> ProcessCluster {
    let keyspaces = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\npartitions = 2\n\
        [[keyspace]]\nname = \"tables\"\nmerge = \"tables\"\npartitions = 2\n";
    let text = with_ports(&topology(name, regions), &["redis"]) + keyspaces;
    let cluster = ProcessCluster::launch(&text).await;

    for (region, _) in regions {
        let mut client = cluster.redis(&format!("{region}-1"));
        until("both partitions serve", async || {
            write_redis(&mut client, "DEL a b")
        })
        .await;
    }
    cluster
}

pub(super) fn fill(client: &mut RedisClient, count: usize) {
    let numbers = Vec::from_iter(0..count);
    for some in numbers.chunks(1_000) {
        let pairs = some.iter().map(|number| format!("key{number} old"));
        client.ok(&format!("MSET {}", Vec::from_iter(pairs).join(" ")));
    }
}

/// The times of the lines of `backup list` that have a text.
pub(super) fn listed(cluster: &ProcessCluster, text: &str) -> Vec<String> {
    let output = cluster.run("us-1", "backup list backups");
    assert!(!String::from_utf8(output.stdout).unwrap().contains("delete"));

    let notes = String::from_utf8(output.stderr).unwrap();
    let lines = notes.lines().filter(|line| line.contains(text));
    let times = lines.map(|line| line.strip_prefix("note: at ").unwrap().split(',').next());
    times.map(|time| time.unwrap().to_owned()).collect()
}

/// The commands and times that the console shows.
fn activity(cluster: &ProcessCluster, node: &str) -> Vec<(String, Utc)> {
    let answer = cluster.get(node, "cluster/deletions");
    let all = answer["deletions"].as_array().unwrap().iter();
    all.map(|one| {
        let time = Utc(Wall(one["at_ms"].as_u64().unwrap() * 1000));
        (one["command"].as_str().unwrap().to_owned(), time)
    })
    .collect()
}

/// The restore warns only if the follower has a restore point from during the flush, or from just after it.
#[tokio::test(flavor = "multi_thread")]
async fn timed_a_flush_in_another_region_is_undone_and_later_writes_stay() {
    let mut cluster = start("flush", &[("us", 1), ("eu", 1)]).await;
    let (mut us, mut eu) = (cluster.redis("us-1"), cluster.redis("eu-1"));
    fill(&mut us, KEYS);
    let items = Vec::from_iter((0..2_500).map(|number| number.to_string())).join(" ");
    us.ok(&format!(
        "RPUSH list {items}|EXPIRE list 1000|RPUSH jobs a b|ZADD board 1 x"
    ));
    us.ok("XADD log 1-1 n 1|XGROUP CREATE log workers 0|SELECT 3|HSET key0 f 1|SELECT 0");
    until("eu has all", async || {
        eu.call("DBSIZE|SELECT 3|DBSIZE|SELECT 0") == "12004|OK|1|OK"
    })
    .await;
    follow(&mut cluster, "follower").await;

    eu.ok("FLUSHALL");
    let reply_time = Utc(sterna_command::clock::wall());
    until("us is empty", async || us.call("DBSIZE") == "0").await;
    us.ok("RPUSH jobs later");
    // At the time of the reply, the deletions may not have reached this region yet.
    let arrival_time = Utc(sterna_command::clock::wall());
    cluster.stop("follower").await;

    let times = listed(&cluster, "FLUSHALL in eu deleted 12005 keys of `redis`");
    assert_eq!(times.len(), 1);
    assert_eq!(activity(&cluster, "us-1")[0].0, "FLUSHALL");

    // On a busy machine, the follower may truly have a gap. Its base has all keys.
    cluster.succeed("us-1", "keyspace create copy --redis");
    let inside = format!("restore backups -k redis --as copy --allow-gap --at {arrival_time}");
    let report = cluster.succeed("us-1", &inside);
    assert_has(&report, &["warning: ", &format!("--before {}", times[0])]);

    // A client writes keys while they are restored.
    let is_over = Arc::new(AtomicBool::new(false));
    let mut client = cluster.redis("us-1");
    let stop = Arc::clone(&is_over);
    let writer = thread::spawn(move || {
        let numbers = (0..KEYS).take_while(|it| *it == 0 || !stop.load(Ordering::Relaxed));
        numbers
            .map(|it| client.ok(&format!("SET key{it} new")))
            .count()
    });
    let undo = format!("restore backups --before {reply_time} --missing --allow-gap");
    let report = cluster.succeed("us-1", &undo);
    is_over.store(true, Ordering::Relaxed);
    let written = writer.join().unwrap();
    assert!(!report.contains("warning"), "{report}");

    let gets = Vec::from_iter((0..KEYS).map(|it| format!("key{it}"))).join(" ");
    for (number, value) in us.strings(&format!("MGET {gets}")).iter().enumerate() {
        assert_eq!(
            value,
            if number < written { "new" } else { "old" },
            "key{number}"
        );
    }
    assert_eq!(
        eu.call("DBSIZE|LLEN list|LINDEX list -1|LRANGE jobs 0 -1"),
        "12004|2500|2499|later"
    );
    assert_eq!(
        eu.call("TTL board|ZSCORE board x|XLEN log|XPENDING log workers - + 1"),
        "-1|1|1|"
    );
    assert!((1..=1000).contains(&eu.call("TTL list").parse::<i64>().unwrap()));
    assert_eq!(eu.call("SELECT 3|HGET key0 f"), "OK|1");

    assert_has(
        &cluster.succeed("us-1", &undo),
        &[
            "redis: kept 11005 more",
            "redis: 0 keys restored",
            "12005 kept",
        ],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_follower_an_undo_fails_if_clients_have_written_since_the_backup() {
    let cluster = start("fewer", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");

    for (last_write, deleted) in [("SET key0 new", 5), ("SET unsaved 1", 6)] {
        fill(&mut client, 5);
        cluster.succeed("us-1", "backup backups");
        client.ok(&format!("{last_write}|FLUSHALL"));
        cluster.succeed("us-1", "backup backups");

        let time = listed(&cluster, &format!("deleted {deleted} keys"))
            .pop()
            .unwrap();
        let undo = format!("restore backups --before {time}");
        let report = cluster.expect(1, "us-1", &format!("{undo} --missing"));
        assert_has(
            &report,
            &["5 keys restored", "not restored: the last changes before"],
        );
        let shortfall = format!("the flush has deleted {deleted} keys, and the backup has only 5");
        assert_eq!(report.contains(&shortfall), deleted > 5, "{report}");

        let report = cluster.expect(1, "us-1", &format!("{undo} --missing --key key0"));
        assert!(!report.contains("the backup has only"), "{report}");
    }

    // The backup has all five keys of the first flush, although an erased one is not restored.
    cluster.succeed("us-1", "erase -k redis key0");
    let time = &listed(&cluster, "deleted 5 keys")[0];
    let undo = format!("restore backups --before {time} --missing");

    let report = cluster.expect(1, "us-1", &undo);
    assert!(report.contains("they were erased"), "{report}");
    assert!(!report.contains("the backup has only"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_that_only_the_follower_has_saved_comes_back() {
    let mut cluster = start("followed", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");

    // On a busy machine, the follower may truly have a gap at the flush. Then all is done again.
    for follower in ["first", "second", "third"] {
        follow(&mut cluster, follower).await;
        client.ok(&format!("SET a {follower}"));
        until("a segment has the key", async || {
            let output = cluster.run("us-1", "restore backups -k redis --key a --missing");
            output.status.success()
        })
        .await;

        client.ok("FLUSHALL");
        cluster.stop(follower).await;
        let time = listed(&cluster, "deleted 1 keys").pop().unwrap();

        let report = cluster.succeed("us-1", "restore backups -k redis --missing");
        let advice = format!("add --before {time}");
        assert_has(&report, &["0 keys restored", "saves mistakes", &advice]);

        let undo = format!("restore backups --before {time} --missing");
        let output = cluster.run("us-1", &undo);
        let report = printed_by(&output);
        if !report.contains("--allow-gap") {
            assert!(output.status.success(), "{report}");
            assert_eq!(client.call("GET a"), follower);
            return;
        }
    }
    panic!("each follower has had a gap at the flush");
}

#[tokio::test(flavor = "multi_thread")]
async fn before_deletes_a_key_that_the_backup_lacks_only_with_its_keyspace_and_replace() {
    let cluster = start("guard", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.ok("SELECT 3|SET visits old");
    cluster.succeed("us-1", "backup backups");
    client.ok("FLUSHALL|SET visits new|SELECT 0|SET visits live");
    cluster.succeed("us-1", "backup backups");

    let time = listed(&cluster, "FLUSHALL").remove(0);
    let undo = format!("restore backups --before {time}");
    for keys in [
        "--key visits",
        "--prefix vis",
        "--key visits -k redis",
        "--key visits --replace",
    ] {
        let report = cluster.expect(1, "us-1", &format!("{undo} {keys}"));
        assert_has(&report, &["nothing was changed", "with -k redis --replace"]);
    }

    cluster.succeed("us-1", &format!("{undo} --key visits --database 3"));
    let both = "SELECT 3|GET visits|SELECT 0|EXISTS visits";
    assert_eq!(client.call(both), "OK|old|OK|1");

    cluster.succeed("us-1", &format!("{undo} --key visits -k redis --replace"));
    assert_eq!(client.call(both), "OK|old|OK|0");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_console_shows_a_flush_only_if_some_partition_has_lost_keys() {
    let cluster = start("empty", &[("us", 1)]).await;

    // The key `a` is in the second partition.
    let mut client = cluster.redis("us-1");
    client.ok("FLUSHDB|SET a 1|FLUSHALL|FLUSHDB");

    let commands = activity(&cluster, "us-1").into_iter().map(|it| it.0);
    assert_eq!(Vec::from_iter(commands), ["FLUSHALL"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_while_the_follower_is_down_restores_only_its_database() {
    let mut cluster = start("down", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.ok("SET gone 1|SELECT 3|MSET a 1 b 2");
    follow(&mut cluster, "first").await;
    cluster.stop("first").await;

    // The gap begins two seconds after the follower's last read.
    let gap_begins = Wall(sterna_command::clock::wall().0 + 2_000_000);
    until("the gap begins", async || {
        sterna_command::clock::wall() > gap_begins
    })
    .await;
    client.ok("SET unsaved 3|FLUSHDB|SELECT 0|DEL gone|SET later 1");
    cluster.kill(&["us-1"]);
    cluster.rejoin(&["us-1"]).await;
    follow(&mut cluster, "second").await;

    let times = listed(
        &cluster,
        "FLUSHDB in us deleted 3 keys in database 3 of `redis`",
    );
    assert_eq!(times.len(), 1);
    let undo = format!("restore backups --before {} --replace", times[0]);
    assert_has(
        &cluster.expect(1, "us-1", &undo),
        &["nothing was changed", "--allow-gap"],
    );

    let report = cluster.expect(1, "us-1", &format!("{undo} --allow-gap"));
    assert_has(&report, &["not restored: the last changes before"]);
    let mut client = cluster.redis("us-1");
    assert_eq!(client.call("KEYS *|SELECT 3|DBSIZE|GET b"), "later|OK|2|2");

    let report = cluster.expect(1, "us-1", "restore backups --before 2020-01-01 --missing");
    assert_has(&report, &["no such flush"]);
    let report = cluster.expect(2, "us-1", "restore backups --missing");
    assert_has(&report, &["--missing is for keyspaces of Redis clients"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_deleted_table_is_listed_and_restored_although_its_name_was_taken_again() {
    let cluster = start("deleted", &[("us", 1), ("eu", 1)]).await;
    let call =
        |operation: &str, body: Value| cluster.call_tables("eu-1", operation, &body).success();
    let count = |table: &str| call("Scan", json!({"TableName": table})).json()["Count"].take();
    for table in ["orders", "other"] {
        cluster.create_table("eu-1", "tables", table).await;
        call(
            "PutItem",
            json!({"TableName": table, "Item": {"id": {"S": "a"}}}),
        );
    }
    cluster.succeed("us-1", "backup backups");

    call("DeleteTable", json!({"TableName": "orders"}));
    call(
        "PutItem",
        json!({"TableName": "other", "Item": {"id": {"S": "b"}}}),
    );
    cluster.create_table("eu-1", "tables", "orders").await;
    // The second backup has the same entry.
    for backup in ["backup backups", "backup backups --full"] {
        cluster.succeed("us-1", backup);
    }

    let times = listed(&cluster, "deleted the table `orders` of `tables`");
    for node in ["us-1", "eu-1"] {
        until("the console shows it", async || {
            !activity(&cluster, node).is_empty()
        })
        .await;
        let (command, time) = activity(&cluster, node).remove(0);
        assert_eq!(
            (&*command, vec![time.to_string()]),
            ("DeleteTable", times.clone())
        );
    }

    let undo = format!("restore backups --before {} --missing", times[0]);
    assert_has(
        &cluster.expect(2, "us-1", &undo),
        &["table `orders` exists"],
    );
    call("DeleteTable", json!({"TableName": "orders"}));
    cluster.succeed("us-1", &undo);
    assert_eq!((count("orders"), count("other")), (json!(1), json!(2)));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_feed_reports_flushes_only_on_request_and_creates_keys_whole_or_not_at_all() {
    let cluster = start("feed", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    client.ok("SET a 1|FLUSHALL|SET taken 1");

    assert_eq!(
        cluster.get("us-1", "changes/redis").get("bulk_deletions"),
        None
    );
    let page = cluster.get("us-1", "changes/redis?bulk_deletions=true");
    assert_eq!(page["items"], json!([{"key": "taken", "value": "1"}]));
    assert_eq!(page["bulk_deletions"].as_array().unwrap().len(), 2);
    let with_prefix = "GET /v1/changes/redis?bulk_deletions=true&prefix=a";
    assert_eq!(cluster.http("us-1", with_prefix, "").status, 400);

    let items = json!({"items": [
        {"key": "new", "member": "x"},
        {"key": "taken", "value": "2"},
        {"key": "spoilt", "member": "x"},
        {"key": "new", "member": "y"},
        {"key": "spoilt", "deleted": "key"},
    ]});
    let reply = cluster
        .post("us-1", "changes/redis?existing=keep", &items)
        .json();
    let statuses = reply["results"].as_array().unwrap().iter();
    let statuses = statuses.map(|it| it["status"].as_u64().unwrap());
    assert_eq!(Vec::from_iter(statuses), [204, 412, 400, 204, 400]);
    assert_eq!(client.call("SCARD new|GET taken|EXISTS spoilt"), "2|1|0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_in_a_transaction_of_a_strong_keyspace_is_shown_and_undone() {
    let cluster = start("strong", &[("us", 1)]).await;
    cluster.succeed(
        "us-1",
        "keyspace create locks --redis --strong --regions us",
    );
    let mut client = cluster.log_in("us-1", "locks");
    until("it is written", async || {
        write_redis(&mut client, "MSET a old b old")
    })
    .await;
    cluster.succeed("us-1", "backup backups");

    client.ok("MULTI|FLUSHALL|SET b new|EXEC");
    cluster.succeed("us-1", "backup backups");

    assert_eq!(
        listed(&cluster, "FLUSHALL deleted 2 keys of `locks`").len(),
        1
    );
    let (_, time) = activity(&cluster, "us-1").remove(0);
    cluster.succeed(
        "us-1",
        &format!("restore backups --before {time} --missing"),
    );
    assert_eq!(client.call("GET a|GET b"), "old|new");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_is_listed_once_after_its_keyspace_has_grown() {
    let cluster = start("grown", &[("us", 1)]).await;
    let mut client = cluster.redis("us-1");
    fill(&mut client, 20);
    cluster.succeed("us-1", "backup backups");

    client.ok("FLUSHALL");
    cluster.succeed("us-1", "backup backups");
    cluster.succeed("us-1", "keyspace grow redis --partitions 4 --yes");
    cluster.succeed("us-1", "backup backups --full");

    let times = listed(&cluster, "FLUSHALL");
    assert_eq!(times, listed(&cluster, "deleted 20 keys"));
    assert_eq!((times.len(), activity(&cluster, "us-1").len()), (1, 1));

    let undo = format!("restore backups --before {} --missing", times[0]);
    assert_has(
        &cluster.succeed("us-1", &undo),
        &["redis: 20 keys restored"],
    );
}
