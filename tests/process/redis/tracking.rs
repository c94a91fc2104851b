//! Clients that cache keys.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use super::subscribers::token;
use super::{call, start};

type Client = BufReader<TcpStream>;

/// The push that invalidates everything.
const ALL: &str = ">2|$10|invalidate|_|";

pub(super) fn connect(address: &str) -> Client {
    let client = super::subscribers::connect(address);
    let timeout = Some(Duration::from_secs(90));
    client.get_ref().set_read_timeout(timeout).unwrap();
    client
}

/// Reads until this text has arrived, and returns all that came before.
pub(super) fn read_until(client: &mut Client, end: &str) -> String {
    let mut text = String::new();
    while !text.replace("\r\n", "|").ends_with(end) {
        let count = client.read_line(&mut text);
        assert!(matches!(count, Ok(1..)), "no {end} in {text}: {count:?}");
    }
    let text = text.replace("\r\n", "|");
    text.strip_suffix(end).unwrap().to_owned()
}

pub(super) fn send(client: &mut Client, commands: &str) {
    let sent = format!("{commands}|").replace('|', "\r\n");
    client.get_mut().write_all(sent.as_bytes()).unwrap();
}

pub(super) fn id(client: &mut Client) -> String {
    call(client, "CLIENT ID").replace([':', '|'], "")
}

fn tracker(address: &str, options: &str) -> Client {
    let mut client = connect(address);
    let replies = call(
        &mut client,
        &format!("HELLO 3|CLIENT TRACKING ON {options}"),
    );
    assert!(replies.ends_with("+OK|"), "{replies}");
    client
}

fn stale(key: &str) -> String {
    format!(">2|$10|invalidate|*1|${}|{key}|", key.len())
}

/// Reads until a push has invalidated this key, or everything. Returns whether it was everything.
fn await_stale(client: &mut Client, key: &str) -> bool {
    let mut pushes = String::new();
    while !pushes.ends_with(ALL) && !pushes.ends_with(&stale(key)) {
        pushes += &format!("{}|", read_until(client, "|"));
    }
    pushes.ends_with(ALL)
}

/// The log has the command by which `call` finds the end of replies.
fn slow_log(client: &mut Client) -> String {
    send(client, "SLOWLOG GET -1|PING");
    read_until(client, "+PONG|")
}

/// A client that has cached a key at each of these addresses.
fn caching(addresses: &[String], key: &str) -> Vec<Client> {
    let clients = addresses.iter().map(|address| {
        loop {
            let mut client = tracker(address, "");
            // While a leader hands over, nothing may be cached.
            let replies = call(&mut client, &format!("GET {key}")) + &call(&mut client, "PING");
            if !replies.contains("invalidate") {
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
        call(&mut connect(address), &format!("SET {key} new"));
        for mut client in clients {
            if !await_stale(&mut client, key) {
                assert!(call(&mut client, &format!("GET {key}")).contains("|new|"));
                by_key += 1;
            }
        }
    }
    // Each region may have changed its leader once.
    assert!(by_key >= 30, "{by_key}");

    // With several regions, the sweep comes 40 seconds later.
    let set = "SET brief 1 PX 5000|STERNA.WAIT 0";
    assert_eq!(call(&mut connect(&addresses[0]), set), "+OK|:1|");
    for mut client in caching(&addresses, "brief") {
        let timeout = Some(Duration::from_secs(20));
        client.get_ref().set_read_timeout(timeout).unwrap();
        await_stale(&mut client, "brief");
    }

    // One of these nodes leads. Whichever is killed, a later write of the other region invalidates.
    let mut has_dropped_all = false;
    for (at, node) in nodes.iter().enumerate().take(3) {
        let other = &addresses[(at + 1) % 3..][..1];
        let mut client = caching(other, "k").remove(0);
        cluster.kill(&[node]);
        call(&mut connect(&addresses[3]), "INCR k");
        has_dropped_all |= await_stale(&mut client, "k");
        let mut client = caching(other, "later").remove(0);
        call(&mut connect(&addresses[3]), "INCR later");
        await_stale(&mut client, "later");
        cluster.start(node);
        cluster.ready_all(&nodes).await;
    }
    assert!(has_dropped_all);
}

#[tokio::test]
async fn options_choose_what_is_invalidated() {
    let (_cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let mut writer = connect(&address);

    let mut client = tracker(&address, "OPTIN");
    let reads = "GET a|CLIENT CACHING YES|MULTI|PTTL b|GET b|EXEC|GET c";
    assert!(call(&mut client, reads).ends_with("*2|:-2|_|_|"));
    call(&mut writer, "MSET a 1 b 1 c 1|SET b 2");
    assert_eq!(call(&mut client, "PING"), stale("b") + "+PONG|");

    let mut client = tracker(&address, "OPTOUT NOLOOP");
    call(&mut client, "CLIENT CACHING NO|GET a|GET b|SET b 3|GET b");
    assert_eq!(call(&mut client, "PING"), "+PONG|");
    call(&mut writer, "MSET a 4 b 4");
    assert_eq!(call(&mut client, "PING"), stale("b") + "+PONG|");

    // A reply comes before its invalidation, and a blocked client gets invalidations, too.
    let mut client = tracker(&address, "");
    assert_eq!(call(&mut client, "GET b|INCR b"), "$1|4|:5|");
    assert_eq!(read_until(&mut client, &stale("b")), "");
    call(&mut client, "GET a");
    send(&mut client, "BLPOP list 0");
    call(&mut writer, "DEL a");
    assert_eq!(read_until(&mut client, &stale("a")), "");

    // What it has read before counts no longer.
    let mut client = tracker(&address, "");
    let again = "CLIENT TRACKING OFF|CLIENT TRACKING ON BCAST PREFIX p: PREFIX q:";
    call(&mut client, &format!("GET r:1|{again}"));
    call(&mut writer, "SELECT 3|MSET p:1 1 r:1 1|FLUSHALL");
    assert_eq!(read_until(&mut client, ALL), stale("p:1"));
    assert!(call(&mut client, "CLIENT TRACKING ON BCAST PREFIX p").contains("-ERR Prefix 'p' "));

    let mut client = tracker(&address, "");
    call(&mut client, "MGET a b");
    call(&mut writer, "CONFIG SET tracking-table-max-keys 1");
    assert_eq!(call(&mut client, "PING"), stale("a") + "+PONG|");
}

#[tokio::test]
async fn invalidations_are_redirected_within_a_node() {
    let (_cluster, addresses) = start(&[("us", 3)], ["us-1", "us-2", "us-3"]).await;
    let mut target = connect(&addresses[0]);
    let id = id(&mut target);
    send(&mut target, "SUBSCRIBE __redis__:invalidate");
    read_until(&mut target, ":1|");
    let redirect = format!("CLIENT TRACKING ON REDIRECT {id}");
    assert!(call(&mut connect(&addresses[1]), &redirect).contains("is at another node"));
    let mut client = tracker(&addresses[0], &format!("BCAST REDIRECT {id}"));
    // Prefixes of other clients stand between the empty one and the key.
    let _other = tracker(&addresses[0], "BCAST PREFIX a PREFIX ka PREFIX kez");
    assert_eq!(call(&mut client, "CLIENT GETREDIR"), format!(":{id}|"));
    call(&mut client, "SET key 1");
    read_until(&mut target, "*3|$7|message|$20|__redis__:invalidate|");
    assert_eq!(call(&mut client, &format!("CLIENT KILL ID {id}")), ":1|");
    target.read_to_end(&mut Vec::new()).unwrap();
    while !call(&mut client, "SET key 2").contains("tracking-redir-broken") {}
    assert!(call(&mut client, "CLIENT TRACKINGINFO").contains("broken_redirect"));
}

#[tokio::test]
async fn a_token_learns_only_of_its_own_keys() {
    let (cluster, [address]) = start(&[("us", 1)], ["us-1"]).await;
    let secret = token(&cluster, "shop", "shop:");
    let mut writer = connect(&address);
    let set = "CONFIG SET notify-keyspace-events KE$ slowlog-log-slower-than 0";
    assert_eq!(call(&mut writer, set), "+OK|");
    let flags = call(&mut writer, "CONFIG GET notify-*");
    assert!(flags.ends_with("$3|$KE|"), "{flags}");

    let mut client = connect(&address);
    call(&mut client, &format!("HELLO 3 AUTH shop {secret}"));
    let redirect = format!("CLIENT TRACKING ON REDIRECT {}", id(&mut writer));
    assert!(call(&mut client, &redirect).starts_with("-ERR The client ID"));
    call(&mut client, "CLIENT TRACKING ON BCAST|PSUBSCRIBE __key*");
    call(&mut writer, "SET secret 1|PUBLISH __keys secret");
    call(&mut writer, "SET shop:1 1");
    let mut seen = read_until(&mut client, "__keyevent@0__:set|$6|shop:1|");
    seen += &call(&mut client, "GET shop:1");
    seen += &slow_log(&mut client);
    for part in [&stale("shop:1"), "__keyspace@0__:shop:1", "|GET|$6|shop:1|"] {
        assert!(seen.contains(part), "{part}: {seen}");
    }
    assert!(!seen.contains("secret"), "{seen}");
    let log = slow_log(&mut writer);
    assert!(log.contains("|GET|") && !log.contains(&secret), "{log}");

    let mut client = connect(&address);
    call(&mut client, &format!("AUTH {secret}|CLIENT TRACKING ON"));
    cluster.succeed("us-1", &["token", "revoke", "shop"]);
    assert_eq!(client.read_to_end(&mut Vec::new()).unwrap(), 0);
}
