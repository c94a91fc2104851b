//! Clients that cache keys.

use std::time::Duration;

use super::start;
use super::subscribers::token;
use crate::harness::RedisClient;

/// The push that invalidates everything.
const ALL: &str = ">2|$10|invalidate|_|";

pub(super) fn id(client: &mut RedisClient) -> String {
    client.call_raw("CLIENT ID").replace([':', '|'], "")
}

fn tracker(address: &str, options: &str) -> RedisClient {
    let mut client = RedisClient::connect(address);
    let replies = client.call_raw(&format!("HELLO 3|CLIENT TRACKING ON {options}"));
    assert!(replies.ends_with("+OK|"), "{replies}");
    client
}

fn stale(key: &str) -> String {
    format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
}

/// Reads until a push has invalidated this key, or everything. Returns whether it was everything.
fn await_stale(client: &mut RedisClient, key: &str) -> bool {
    let mut pushes = String::new();
    while !pushes.ends_with(ALL) && !pushes.ends_with(&stale(key)) {
        pushes += &format!("{}|", client.read_until("|"));
    }
    pushes.ends_with(ALL)
}

/// The log has the command by which `call_raw` finds the end of replies.
fn slow_log(client: &mut RedisClient) -> String {
    client.send("SLOWLOG GET -1|PING").unwrap();
    client.read_until("+PONG|")
}

/// A client that has cached a key at each of these addresses.
fn caching(addresses: &[String], key: &str) -> Vec<RedisClient> {
    let clients = addresses.iter().map(|address| {
        loop {
            let mut client = tracker(address, "");
            // While a leader hands over, nothing may be cached. An election may also outlast the read, which then fails.
            let replies = client.call_raw(&format!("GET {key}")) + &client.call_raw("PING");
            if !replies.starts_with('-') && !replies.contains("invalidate") {
                return client;
            }
        }
    });
    clients.collect()
}

#[tokio::test]
async fn writes_of_all_regions_expiry_and_new_leaders_invalidate() {
    let nodes = ["us-1", "us-2", "us-3", "eu-1", "eu-2", "eu-3"];
    let (mut cluster, addresses) = start(&[("us", 3), ("eu", 3)], nodes).await;
    let mut by_key = 0;
    for (address, key) in addresses.iter().zip(nodes) {
        let clients = caching(&addresses, key);
        RedisClient::connect(address).call_raw(&format!("SET {key} new"));
        for mut client in clients {
            if !await_stale(&mut client, key) {
                assert!(client.call_raw(&format!("GET {key}")).contains("|new|"));
                by_key += 1;
            }
        }
    }
    // Each region may have changed its leader once.
    assert!(by_key >= 30, "{by_key}");

    // With several regions, the sweep comes 40 seconds later.
    let set = "SET brief 1 PX 5000|STERNA.WAIT 0";
    assert_eq!(RedisClient::connect(&addresses[0]).call_raw(set), "+OK|:1|");
    for client in caching(&addresses, "brief") {
        let mut client = client.with_timeout(Duration::from_secs(20));
        await_stale(&mut client, "brief");
    }

    // One of these nodes leads. Whichever is killed, a later write of the other region invalidates.
    let mut has_dropped_all = false;
    for (at, node) in nodes.iter().enumerate().take(3) {
        let other = &addresses[(at + 1) % 3..][..1];
        let mut client = caching(other, "k").remove(0);
        cluster.kill(&[node]);
        RedisClient::connect(&addresses[3]).call_raw("INCR k");
        has_dropped_all |= await_stale(&mut client, "k");
        let mut client = caching(other, "later").remove(0);
        RedisClient::connect(&addresses[3]).call_raw("INCR later");
        await_stale(&mut client, "later");
        cluster.start(node);
        cluster.ready_all(&nodes).await;
    }
    assert!(has_dropped_all);
}

#[tokio::test]
async fn options_choose_what_is_invalidated() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut writer = RedisClient::connect(&address);

    let mut client = tracker(&address, "OPTIN");
    let reads = "GET a|CLIENT CACHING YES|MULTI|PTTL b|GET b|EXEC|GET c";
    assert!(client.call_raw(reads).ends_with("*2|:-2|_|_|"));
    writer.call_raw("MSET a 1 b 1 c 1|SET b 2");
    assert_eq!(client.call_raw("PING"), stale("b") + "+PONG|");

    let mut client = tracker(&address, "OPTOUT NOLOOP");
    client.call_raw("CLIENT CACHING NO|GET a|GET b|SET b 3|GET b");
    assert_eq!(client.call_raw("PING"), "+PONG|");
    writer.call_raw("MSET a 4 b 4");
    assert_eq!(client.call_raw("PING"), stale("b") + "+PONG|");

    // A reply comes before its invalidation, and a blocked client gets invalidations, too.
    let mut client = tracker(&address, "");
    assert_eq!(client.call_raw("GET b|INCR b"), "$1|4|:5|");
    assert_eq!(client.read_until(&stale("b")), "");
    client.call_raw("GET a");
    client.send("BLPOP list 0").unwrap();
    writer.call_raw("DEL a");
    assert_eq!(client.read_until(&stale("a")), "");

    // What it has read before counts no longer.
    let mut client = tracker(&address, "");
    let again = "CLIENT TRACKING OFF|CLIENT TRACKING ON BCAST PREFIX p: PREFIX q:";
    client.call_raw(&format!("GET r:1|{again}"));
    writer.call_raw("SELECT 3|MSET p:1 1 r:1 1|FLUSHALL");
    assert_eq!(client.read_until(ALL), stale("p:1"));
    assert!(
        client
            .call_raw("CLIENT TRACKING ON BCAST PREFIX p")
            .contains("-ERR Prefix 'p' ")
    );

    let mut client = tracker(&address, "");
    client.call_raw("MGET a b");
    writer.call_raw("CONFIG SET tracking-table-max-keys 1");
    assert_eq!(client.call_raw("PING"), stale("a") + "+PONG|");
}

#[tokio::test]
async fn invalidations_are_redirected_within_a_node() {
    let (_cluster, addresses) = start(&[("us", 3)], ["us-1", "us-2", "us-3"]).await;
    let mut target = RedisClient::connect(&addresses[0]);
    let id = id(&mut target);
    target.send("SUBSCRIBE __redis__:invalidate").unwrap();
    target.read_until(":1|");
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    assert!(
        RedisClient::connect(&addresses[1])
            .call_raw(&redirect)
            .contains("is at another node")
    );
    let mut client = tracker(&addresses[0], &format!("BCAST REDIRECT {id}"));
    // Prefixes of other clients stand between the empty one and the key.
    let _other = tracker(&addresses[0], "BCAST PREFIX a PREFIX ka PREFIX kez");
    assert_eq!(client.call_raw("CLIENT GETREDIR"), format!(":{id}|"));
    client.call_raw("SET key 1");
    target.read_until("*3|$7|message|$20|__redis__:invalidate|");
    assert_eq!(client.call_raw(&format!("CLIENT KILL ID {id}")), ":1|");
    target.read_to_end();
    while !client
        .call_raw("SET key 2")
        .contains("tracking-redir-broken")
    {}
    assert!(
        client
            .call_raw("CLIENT TRACKINGINFO")
            .contains("broken_redirect")
    );
}

#[tokio::test]
async fn a_token_learns_only_of_its_own_keys() {
    let (cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let secret = token(&cluster, "shop", "shop:");
    let mut writer = RedisClient::connect(&address);
    let set = "CONFIG SET notify-keyspace-events KE$ slowlog-log-slower-than 0";
    assert_eq!(writer.call_raw(set), "+OK|");
    let flags = writer.call_raw("CONFIG GET notify-*");
    assert!(flags.ends_with("$3|$KE|"), "{flags}");

    let mut client = RedisClient::connect(&address);
    client.call_raw(&format!("HELLO 3 AUTH shop {secret}"));
    let redirect = format!("CLIENT TRACKING ON REDIRECT {}", id(&mut writer));
    assert!(client.call_raw(&redirect).starts_with("-ERR The client ID"));
    client.call_raw("CLIENT TRACKING ON BCAST|PSUBSCRIBE __key*");
    writer.call_raw("SET secret 1|PUBLISH __keys secret");
    writer.call_raw("SET shop:1 1");
    let mut seen = client.read_until("__keyevent@0__:set|$6|shop:1|");
    seen += &client.call_raw("GET shop:1");
    seen += &slow_log(&mut client);
    for part in [&stale("shop:1"), "__keyspace@0__:shop:1", "|GET|$6|shop:1|"] {
        assert!(seen.contains(part), "{part}: {seen}");
    }
    assert!(!seen.contains("secret"), "{seen}");
    let log = slow_log(&mut writer);
    assert!(log.contains("|GET|") && !log.contains(&secret), "{log}");

    let mut client = RedisClient::connect(&address);
    client.call_raw(&format!("AUTH {secret}|CLIENT TRACKING ON"));
    cluster.succeed("us-1", "token revoke shop");
    assert_eq!(client.read_to_end(), "");
}
