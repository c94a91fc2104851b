//! What Redis clients can ask about their region, and about others.

use super::start;
use super::tracking::id;
use crate::harness::{RedisClient, until};

/// The text of a reply that is a string.
fn text(reply: &str) -> &str {
    reply.split('|').nth(1).unwrap()
}

#[tokio::test]
async fn clients_wait_for_regions_and_take_their_sessions_along() {
    let nodes = ["us-1", "eu-1", "ap-1"];
    let (mut cluster, addresses) = start(&[("us", 1), ("eu", 1), ("ap", 1)], nodes).await;
    let [mut us, mut eu, mut ap] = addresses
        .each_ref()
        .map(|address| RedisClient::connect(address));
    assert_eq!(us.call_raw("SET k 1|STERNA.WAIT 0"), "+OK|:2|");
    assert_eq!(eu.call_raw("GET k") + &ap.call_raw("GET k"), "$1|1|$1|1|");
    assert!(
        us.call_raw("STERNA.WAIT 0 mars")
            .starts_with("-ERR the keyspace is in no region")
    );
    assert!(
        us.call_raw("STERNA.SESSION nonsense")
            .starts_with("-ERR the session token")
    );
    for number in 0..20 {
        us.call_raw(&format!("SET k {number}"));
        let token = us.call_raw("STERNA.SESSION");
        let read = eu.call_raw(&format!("STERNA.SESSION {} 0|GET k", text(&token)));
        assert!(
            read.starts_with("+OK|") && read.ends_with(&format!("|{number}|")),
            "{read}"
        );
    }

    // From Redis to HTTP, and back.
    us.call_raw("SET k redis");
    let token = us.call_raw("STERNA.SESSION");
    let options = format!("--keyspace redis --session {}", text(&token));
    let read = cluster.succeed("eu-1", &format!("get k {options}"));
    assert!(read.starts_with("redis"), "{read}");
    let put = format!("put k http --json {options}");
    let written: serde_json::Value =
        serde_json::from_slice(&cluster.run("eu-1", &put).stdout).unwrap();
    let go_on = format!(
        "STERNA.SESSION {} 0|GET k",
        written["session"].as_str().unwrap()
    );
    assert_eq!(ap.call_raw(&go_on), "+OK|$4|http|");
    until("the lag is known", async || {
        let info = us.call_raw("INFO regions");
        info.contains("|region:us|") && info.matches("state=reachable").count() == 2
    })
    .await;

    assert_eq!(ap.call_raw("STERNA.WAIT 0"), ":2|");
    assert_eq!(eu.call_raw("STERNA.WAIT 0"), ":2|");
    cluster.kill(&["ap-1"]);
    let waits = "SET k last|STERNA.WAIT 0 eu|STERNA.WAIT 300 ap";
    assert_eq!(us.call_raw(waits), "+OK|:1|:0|");
    until("the region is missed", async || {
        us.call_raw("INFO regions")
            .contains("name=ap,state=unreachable")
    })
    .await;
    let token = us.call_raw("STERNA.SESSION");
    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("ap-1");
    cluster.ready("ap-1", 0).await;
    let go_on = format!("STERNA.SESSION {} 300", text(&token));
    assert!(
        RedisClient::connect(&addresses[2])
            .call_raw(&go_on)
            .starts_with("-NOTYET ")
    );
}

#[tokio::test]
async fn connections_are_listed_unblocked_and_ended_at_any_node() {
    let (_cluster, addresses) = start(&[("us", 3)], ["us-1", "us-2", "us-3"]).await;
    let [mut first, mut worker, mut third] = addresses
        .each_ref()
        .map(|address| RedisClient::connect(address));
    worker.call_raw("CLIENT SETNAME worker");
    third.call_raw("CLIENT SETNAME third");
    let list = first.call_raw("CLIENT LIST");
    assert_eq!(list.matches("id=").count(), 3, "{list}");
    assert!(list.contains("name=worker") && list.contains("name=third"));

    let id = id(&mut worker);
    assert_eq!(first.call_raw(&format!("CLIENT UNBLOCK {id}")), ":0|");
    for (how, reply) in [("TIMEOUT", "*-1|"), ("ERROR", "CLIENT UNBLOCK|")] {
        worker.send("BLPOP jobs 0").unwrap();
        until("the worker waits", async || {
            first
                .call_raw(&format!("CLIENT LIST ID {id}"))
                .contains("flags=b")
        })
        .await;
        assert_eq!(first.call_raw(&format!("CLIENT UNBLOCK {id} {how}")), ":1|");
        worker.read_until(reply);
    }
    assert_eq!(first.call_raw("CLIENT KILL TYPE normal"), ":2|");
    assert_eq!(worker.read_to_end(), "");
}

#[tokio::test]
async fn tools_find_what_they_ask_for() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = RedisClient::connect(&address);
    for (commands, part) in [
        ("MULTI|SET k 1|INFO keyspace|GET k|EXEC", "db0:keys=1,"),
        ("MULTI|SPUBLISH c m|PUBSUB NUMPAT|EXEC", "*2|:0|:0|"),
        ("MODULE LIST", "*0|"),
        ("CLIENT HELP", "|+UNBLOCK id [TIMEOUT|ERROR]|"),
        ("CONFIG HELP more", "for 'config|help' command"),
        (
            "COMMAND LIST FILTERBY PATTERN CLI*HELP",
            "*1|$11|client|help|",
        ),
        ("COMMAND LIST FILTERBY ACLCAT hyperloglog", "*3|$5|pfadd|"),
        ("COMMAND LIST FILTERBY MODULE json", "*0|"),
        ("COMMAND DOCS get", "|group|$6|string|$9|arguments|*1|"),
        ("COMMAND GETKEYS EVAL text 1 k v", "*1|$1|k|"),
        ("COMMAND GETKEYS CLIENT ID", "no key arguments"),
        (
            "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 2",
            "+OK|",
        ),
        ("GET k|GET k|GET k|SLOWLOG LEN", ":2|"),
        ("GET slow|SLOWLOG GET 1", "|*2|$3|GET|$4|slow|"),
    ] {
        let replies = client.call_raw(commands);
        assert!(replies.contains(part), "{commands}: {replies}");
    }
}
