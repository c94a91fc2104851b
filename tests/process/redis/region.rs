//! What Redis clients can ask about their region, and about others.

use std::io::Read as _;

use super::tracking::{connect, id, read_until, send};
use super::{call, start};
use crate::harness::wait::until;

/// The text of a reply that is a string.
fn text(reply: &str) -> &str {
    reply.split('|').nth(1).unwrap()
}

#[tokio::test]
async fn clients_wait_for_regions_and_take_their_sessions_along() {
    let nodes = ["us-1", "eu-1", "ap-1"];
    let (mut cluster, addresses) = start(&[("us", 1), ("eu", 1), ("ap", 1)], nodes).await;
    let [mut us, mut eu, mut ap] = addresses.each_ref().map(|address| connect(address));
    assert_eq!(call(&mut us, "SET k 1|STERNA.WAIT 0"), "+OK|:2|");
    assert_eq!(
        call(&mut eu, "GET k") + &call(&mut ap, "GET k"),
        "$1|1|$1|1|"
    );
    assert!(call(&mut us, "STERNA.WAIT 0 mars").starts_with("-ERR the keyspace is in no region"));
    assert!(call(&mut us, "STERNA.SESSION nonsense").starts_with("-ERR the session token"));
    for number in 0..20 {
        call(&mut us, &format!("SET k {number}"));
        let token = call(&mut us, "STERNA.SESSION");
        let read = call(&mut eu, &format!("STERNA.SESSION {} 0|GET k", text(&token)));
        assert!(
            read.starts_with("+OK|") && read.ends_with(&format!("|{number}|")),
            "{read}"
        );
    }

    // From Redis to HTTP, and back.
    call(&mut us, "SET k redis");
    let token = call(&mut us, "STERNA.SESSION");
    let options = ["--keyspace", "redis", "--session", text(&token)];
    let read = cluster.succeed("eu-1", &[&["get", "k"], &options[..]].concat());
    assert!(read.starts_with("redis"), "{read}");
    let put = [&["put", "k", "http", "--json"], &options[..]].concat();
    let written: serde_json::Value =
        serde_json::from_slice(&cluster.run("eu-1", &put).stdout).unwrap();
    let go_on = format!(
        "STERNA.SESSION {} 0|GET k",
        written["session"].as_str().unwrap()
    );
    assert_eq!(call(&mut ap, &go_on), "+OK|$4|http|");
    until("the lag is known", async || {
        let info = call(&mut us, "INFO regions");
        info.contains("|region:us|") && info.matches("state=reachable").count() == 2
    })
    .await;

    assert_eq!(call(&mut ap, "STERNA.WAIT 0"), ":2|");
    assert_eq!(call(&mut eu, "STERNA.WAIT 0"), ":2|");
    cluster.kill(&["ap-1"]);
    let waits = "SET k last|STERNA.WAIT 0 eu|STERNA.WAIT 300 ap";
    assert_eq!(call(&mut us, waits), "+OK|:1|:0|");
    until("the region is missed", async || {
        call(&mut us, "INFO regions").contains("name=ap,state=unreachable")
    })
    .await;
    let token = call(&mut us, "STERNA.SESSION");
    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("ap-1");
    cluster.ready("ap-1", 0).await;
    let go_on = format!("STERNA.SESSION {} 300", text(&token));
    assert!(call(&mut connect(&addresses[2]), &go_on).starts_with("-NOTYET "));
}

#[tokio::test]
async fn connections_are_listed_unblocked_and_ended_at_any_node() {
    let (_cluster, addresses) = start(&[("us", 3)], ["us-1", "us-2", "us-3"]).await;
    let [mut first, mut worker, mut third] = addresses.each_ref().map(|address| connect(address));
    call(&mut worker, "CLIENT SETNAME worker");
    call(&mut third, "CLIENT SETNAME third");
    let list = call(&mut first, "CLIENT LIST");
    assert_eq!(list.matches("id=").count(), 3, "{list}");
    assert!(list.contains("name=worker") && list.contains("name=third"));

    let id = id(&mut worker);
    assert_eq!(call(&mut first, &format!("CLIENT UNBLOCK {id}")), ":0|");
    for (how, reply) in [("TIMEOUT", "*-1|"), ("ERROR", "CLIENT UNBLOCK|")] {
        send(&mut worker, "BLPOP jobs 0");
        until("the worker waits", async || {
            call(&mut first, &format!("CLIENT LIST ID {id}")).contains("flags=b")
        })
        .await;
        assert_eq!(
            call(&mut first, &format!("CLIENT UNBLOCK {id} {how}")),
            ":1|"
        );
        read_until(&mut worker, reply);
    }
    assert_eq!(call(&mut first, "CLIENT KILL TYPE normal"), ":2|");
    assert_eq!(worker.read_to_end(&mut Vec::new()).unwrap(), 0);
}

#[tokio::test]
async fn tools_find_what_they_ask_for() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut client = connect(&address);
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
        let replies = call(&mut client, commands);
        assert!(replies.contains(part), "{commands}: {replies}");
    }
}
