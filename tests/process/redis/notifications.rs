//! Keyspace notifications of real processes: compared with those of the real server, and in two regions.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use super::start;
use crate::harness::{
    ProcessCluster, REDIS_KEYSPACE, RedisClient, skip, topology_with, until, with_ports,
};
use sterna_redis_comparison::{COMMANDS_PER_SEED, Comparison, RedisServer, Servers};

/// `the_endpoint_replies_as_redis_does` compares earlier ones.
const SEEDS: Range<u64> = 100..144;
/// Far less than the 40 seconds for which the deletion of an expired key waits.
const TIMEOUT: Duration = Duration::from_secs(20);

/// What random commands reach seldom or never. `new` and `keymiss` are compared only here.
const RARE: &str = "GET a|MGET a b|EXISTS a|TTL a|TYPE a|OBJECT ENCODING a|WATCH a|UNWATCH|SET a 1 GET|GETDEL a|GETDEL a|GETEX a|\
    GETSET a 1|COPY b c|COPY a c DB 3|SUNIONSTORE d e f|ZUNIONSTORE a 1 e|BITOP OR a e|BITFIELD a GET u8 0|SORT a STORE b|\
    PFCOUNT p|PFMERGE p q|PFADD p|PFADD p 1|PFADD p 1|DUMP a|GEOPOS g m|GEOADD g 1 1 m|GEOADD g 1 1 m|\
    GEORADIUS g 1 1 1 km STORE h|GEOSEARCHSTORE h g FROMMEMBER m BYBOX 1 1 km|GEORADIUS g 9 9 1 km STOREDIST h|\
    RESTORE r 0 \"\\x00\\xc0\\x0a\\x09\\x00\\xbem\\x06\\x89Z(\\x00\\n\"|\
    RESTORE r 0 \"\\x00\\xc0\\x0a\\x09\\x00\\xbem\\x06\\x89Z(\\x00\\n\" REPLACE|\
    RESTORE r 1 \"\\x00\\xc0\\x0a\\x09\\x00\\xbem\\x06\\x89Z(\\x00\\n\" REPLACE ABSTTL|\
    XGROUP CREATE x g 0 MKSTREAM|XADD x 1 f v|XGROUP CREATECONSUMER x g c|XGROUP CREATECONSUMER x g c|\
    XREADGROUP GROUP g d STREAMS x >|XCLAIM x g e 0 1|XAUTOCLAIM x g f 0 0|XACK x g 1|XGROUP DELCONSUMER x g c|\
    XGROUP DELCONSUMER x g c|XGROUP SETID x g 0|XGROUP DESTROY x g|XGROUP DESTROY x g|MSET k 1 l 2 k 3|RENAME k l|COPY l k|\
    COPY l k REPLACE|MOVE k 2|RPUSH list a|LMOVE list other LEFT RIGHT|SADD set m|SMOVE set members m|SUNIONSTORE l members|\
    ZADD z XX 1 m|ZINCRBY z 1 m|HSETNX hash f v|SETEX t 99 v|SETBIT bits 0 0|SETRANGE range 0 a|INCR number|\
    BITFIELD bits OVERFLOW FAIL SET u8 99 -3|HEXPIRE hash 99 FIELDS 1 f|HPERSIST hash FIELDS 1 f|HEXPIRE hash 0 FIELDS 1 f|HTTL hash FIELDS 1 f";

impl RedisClient {
    fn subscriber(address: &str, pattern: &str) -> Self {
        let mut client = Self::connect(address).with_timeout(TIMEOUT);
        client.ok(&format!("PSUBSCRIBE {pattern}"));
        client
    }

    /// The channel and the text of the next message.
    fn event(&mut self) -> String {
        self.receive().splitn(3, ' ').last().unwrap().to_owned()
    }

    /// The messages before this one.
    fn events_until(&mut self, last: &str) -> Vec<String> {
        let events = std::iter::repeat_with(|| self.event());
        events.take_while(|event| event != last).collect()
    }
}

/// A server with a subscriber of all events.
struct Observed {
    client: RedisClient,
    subscriber: RedisClient,
}

impl Observed {
    fn new(address: &str) -> Self {
        Self {
            client: RedisClient::connect(address),
            subscriber: RedisClient::subscriber(address, "__key*"),
        }
    }

    /// The events since the last call.
    fn events(&mut self) -> Vec<String> {
        self.client.ok("SET end 1|DEL end");
        self.subscriber.events_until("__keyevent@0__:del end")
    }
}

fn check_equal([ours, theirs]: &mut [Observed; 2], what: &str) {
    let (ours, theirs) = (ours.events(), theirs.events());
    let same = ours.iter().zip(&theirs).take_while(|(a, b)| a == b).count();
    let shown =
        |events: &[String]| events[same.saturating_sub(6)..events.len().min(same + 6)].join("\n");
    assert!(
        ours == theirs,
        "{what}\nours:\n{}\ntheirs:\n{}",
        shown(&ours),
        shown(&theirs)
    );
}

#[tokio::test]
async fn commands_have_the_events_that_they_have_in_redis() {
    let Some(redis) = RedisServer::start().unwrap() else {
        return skip(RedisServer::PROGRAM);
    };
    let (_cluster, [ours]) = start(&[("us", 1)], ["us-1"]).await;
    let mut both = [&ours, &redis.address].map(|address| Observed::new(address));
    let call = |both: &mut [Observed; 2], command: &str| {
        let replies = both
            .each_mut()
            .map(|server| server.client.call_raw(command));
        for reply in &replies {
            assert!(!format!("|{reply}").contains("|-"), "{command}: {reply}");
        }
        replies
    };
    for classes in ["KEAnm", "Eg$z", "KEglsht"] {
        let setting = "notify-keyspace-events";
        let set = format!("FLUSHALL|CONFIG SET {setting} {classes}|CONFIG GET {setting}");
        let [ours, theirs] = call(&mut both, &set);
        assert_eq!(ours, theirs);
        for command in RARE.split('|') {
            call(&mut both, command);
            check_equal(&mut both, command);
        }
    }
    let servers = Servers {
        ours,
        theirs: redis.address.clone(),
        second_region: None,
    };
    let comparison = Comparison::new(servers, &[]).unwrap();
    drop(both);
    let run = |seed| comparison.run_notified(seed, COMMANDS_PER_SEED).unwrap();
    let mismatches: Vec<String> = SEEDS.filter_map(run).map(|it| it.to_string()).collect();
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[tokio::test]
async fn two_regions_share_the_setting_and_each_has_its_own_events() {
    let (mut cluster, [us, eu]) = start(&[("us", 1), ("eu", 1)], ["us-1", "eu-1"]).await;
    let [mut in_us, mut in_eu] =
        [&us, &eu].map(|at| RedisClient::subscriber(at, "__keyevent@0__:*"));
    let mut client = RedisClient::connect(&us);
    client.ok("CONFIG SET notify-keyspace-events Eghx|FLUSHALL");
    let get = "CONFIG GET notify-keyspace-events";
    let mut remote = RedisClient::connect(&eu);
    until(get, async || remote.strings(get)[1] == "ghxE").await;
    assert_eq!(remote.call("DBSIZE"), "0");
    for (command, local, merged) in [
        ("HSET h f v", "hset h", "set h"),
        ("DEL h", "del h", "del h"),
        ("SET session v EX 3", "expire session", "expired session"),
    ] {
        client.ok(command);
        assert_eq!(in_us.event(), format!("__keyevent@0__:{local}"));
        assert_eq!(in_eu.event(), format!("__keyevent@0__:{merged}"));
    }
    assert_eq!(in_us.event(), "__keyevent@0__:expired session");

    // Neither the setting nor `expired` needs the other region.
    cluster.kill(&["us-1"]);
    remote.ok("SET alone v PX 50");
    let events = in_eu.events_until("__keyevent@0__:expired alone");
    assert_eq!(events, ["__keyevent@0__:expire alone"]);
    cluster.start("us-1");
    cluster.ready_all(&["us-1", "eu-1"]).await;
    let mut in_us = RedisClient::subscriber(&us, "__keyevent@0__:*");
    RedisClient::connect(&us).ok("SET later v PX 50");
    let events = in_us.events_until("__keyevent@0__:expired later");
    assert!(events.contains(&"__keyevent@0__:expire later".to_owned()));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_keys_of_a_staged_scan_have_their_events() {
    let keyspace = format!("{REDIS_KEYSPACE}partitions = 2\n");
    let text = topology_with(
        "scan",
        &[("us", 1), ("eu", 1)],
        "log_bytes_max = 65536\n",
        &keyspace,
    );
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await;
    let mut us = cluster.redis("us-1");
    us.ok("CONFIG SET notify-keyspace-events E$|SET {a}first 1|STERNA.WAIT 0");

    cluster.link("cut us eu");
    cluster.retry("us-1", "topology lost eu").await;
    let mut subscriber = RedisClient::subscriber(&cluster.redis_address("eu-1"), "__keyevent*");

    // The log has the names of keys, so long ones fill it.
    let mut missing = BTreeSet::from_iter((0..3_000).map(|number| format!("{{a}}{number:0900}")));
    for keys in Vec::from_iter(missing.iter().map(String::as_str)).chunks(50) {
        us.ok(&format!("MSET {} v", keys.join(" v ")));
    }

    cluster.link("heal");
    while !missing.is_empty() {
        missing.remove(subscriber.event().trim_start_matches("__keyevent@0__:set "));
    }
}
