//! What Redis connections remember across a growth.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use crate::harness::{ProcessCluster, REDIS_KEYSPACE, assert_has, topology, until, with_ports};

#[tokio::test(flavor = "multi_thread")]
async fn connections_go_on_after_two_growths() {
    let cluster = ProcessCluster::launch(
        &(with_ports(&topology("growth", &[("us", 1)]), &["redis"]) + REDIS_KEYSPACE),
    )
    .await;
    let token = cluster.token("--name app --read --write");
    let [
        mut client,
        mut subscriber,
        mut blocked,
        mut caching,
        mut counting,
    ] = [(); 5].map(|()| cluster.redis("us-1"));
    client.ok(&format!("CONFIG SET notify-keyspace-events Ex|AUTH {token}|SET a 1|RENAME a b|MULTI|GET a|GET b|EXEC|MGET a b"));
    client.script("for i = 1, 200 do redis.call('SET', 'k' .. i, i) end for i = 1, 10000 do redis.call('HSET', 'large', i, i) end");
    let script = client.call("SCRIPT LOAD \"return redis.call('PUBLISH', 'news', 'hello')\"");
    subscriber.call("SUBSCRIBE news|SUBSCRIBE __keyevent@0__:expired");
    caching.call_raw("HELLO 3|CLIENT TRACKING ON");
    let mut worker = cluster.redis("us-1");
    worker.send("BLPOP high low 0").unwrap();
    until("the commands are reported", async || {
        cluster
            .succeed("us-1", "keyspace grow redis --partitions 4 --dry-run")
            .contains("CROSSSLOT: BLPOP, EXEC, RENAME")
    })
    .await;

    let is_over = Arc::new(AtomicBool::new(false));
    let ends = Arc::clone(&is_over);
    let pipelines = std::thread::spawn(move || {
        for n in (1..).take_while(|_| !ends.load(SeqCst)) {
            assert_eq!(
                counting.call("INCR c|INCR d|INCR e|MGET c d e"),
                format!("{n}|{n}|{n}|{n} {n} {n}")
            );
        }
    });
    for count in [4, 16] {
        blocked.send("BLPOP jobs 0").unwrap();
        caching.call_raw("GET b");
        // The new partitions lack the change log in which a write after `WATCH` would be.
        client.ok("WATCH b|SET {b}other 1|DEL {b}other");
        let mut page = client.strings("SCAN 0 MATCH k* COUNT 100");
        cluster.succeed(
            "us-1",
            &format!("keyspace grow redis --partitions {count} --yes"),
        );

        assert_eq!(
            client.call_brief("MULTI|SET b 2|EXEC|RENAME b a|HLEN large"),
            "OK|QUEUED|EXECABORT|CROSSSLOT|10000"
        );
        assert_has(
            &client.call("INFO server"),
            &[&format!("sterna_partitions:{count}")],
        );
        let mut keys = BTreeSet::from_iter(page.split_off(1));
        while page[0] != "0" {
            page = client.strings(&format!(
                "SCAN {} MATCH k* COUNT 20",
                page[0].escape_ascii()
            ));
            keys.extend(page.split_off(1));
        }
        assert_eq!(keys.len(), 200);
        client.ok(&format!(
            "RPUSH jobs one|EVALSHA {script} 0|PEXPIRE k{count} 1"
        ));
        assert_eq!(blocked.receive(), "jobs one");
        assert_eq!(subscriber.receive(), "message news hello");
        assert_eq!(
            subscriber.receive(),
            format!("message __keyevent@0__:expired k{count}")
        );
        caching.read_until("invalidate|_|");
        until("the client may cache again", async || {
            !(caching.call_raw("GET b") + &caching.call_raw("PING")).contains("invalidate")
        })
        .await;
        client.ok(&format!("SET b 1|SET k{count} 1"));
        caching.read_until("invalidate|*1|$1|b|");
    }
    is_over.store(true, SeqCst);
    pipelines.join().unwrap();
    assert_has(&worker.receive(), &["CROSSSLOT"]);

    cluster.succeed("us-1", "keyspace create small --redis --max-size 1MB");
    cluster
        .log_in("us-1", "small")
        .call_with("RPUSH queue $", &vec![0; 300_000]);
    assert_has(
        &cluster.expect(1, "us-1", "keyspace grow small --partitions 8 --yes"),
        &["its share of the size limit"],
    );
}
