//! Tests of keyspaces with their own `partitions`: their options, changes and replicas.

use std::fmt::Write as _;

use sterna_core::{Capacity, Duration, Eviction, NodeId, RegionId};

use super::tests::change;
use super::{Placement, Revision, Topology, layout};

const REDIS: &str = "merge = 'redis'\npartitions = 16";

/// The regions `r0` to `r2` with `nodes` nodes each, the keyspace `default`, and last the keyspace `cache` with these options.
fn text(nodes: usize, options: &str) -> String {
    let mut text = "cluster = 'test'\npartitions = 4\n".to_owned();
    for region in 0..3 {
        writeln!(text, "[[region]]\nname = 'r{region}'").unwrap();
        for node in 0..nodes {
            let at = format!("127.0.0.1:1{region}{node}");
            let addresses = format!("http = '{at}1'\npeer = '{at}2'\nredis = '{at}3'");
            let name = format!("id = 'n{region}{node}'\nzone = 'z{node}'");
            writeln!(text, "[[region.node]]\n{name}\n{addresses}").unwrap();
        }
    }
    text + "[[keyspace]]\nname = 'default'\nmerge = 'lww'\n[[keyspace]]\nname = 'cache'\n" + options
}

fn parse(nodes: usize, options: &str) -> Topology {
    Topology::parse("file", &text(nodes, options)).unwrap()
}

fn with_cluster_port(text: &str) -> String {
    text.replace("id = 'n00'", "id = 'n00'\nredis_cluster = '127.0.0.1:9'")
}

fn first(text: &str) -> Revision {
    Revision::first("file", text).unwrap()
}

#[test]
fn the_options_are_read() {
    let cache = |more: &str| parse(1, &format!("{REDIS}\n{more}")).keyspaces.remove(1);
    let all = cache(
        "max_bytes = 262144\neviction = 'volatile-lru'\nsplit_transactions = true\nttl_s = 9",
    );
    let capacity = |eviction| Capacity {
        bytes_max: 262_144,
        eviction,
    };
    assert_eq!(all.own_partitions, Some(16));
    assert_eq!(all.capacity, Some(capacity(Eviction::Volatile)));
    assert!(all.splits_transactions && all.ttl == Some(Duration::from_secs(9)));
    let limited = cache("max_bytes = 262144");
    assert_eq!(limited.capacity, Some(capacity(Eviction::Never)));
    assert!(cache("").capacity.is_none() && !cache("").splits_transactions);
}

#[test]
fn only_a_cache_and_a_strong_keyspace_go_without_causal_order_by_default() {
    for (options, is_causal) in [
        ("", true),
        ("max_bytes = 262144", true),
        ("causal = false", false),
        ("max_bytes = 262144\neviction = 'allkeys-lru'", false),
        ("strong = true\nregions = ['r0', 'r1', 'r2']", false),
    ] {
        let keyspace = parse(1, &format!("{REDIS}\n{options}")).keyspaces.remove(1);
        assert_eq!(keyspace.is_causal(), is_causal, "{options}");
    }
}

#[test]
fn mistakes_are_refused_at_their_line() {
    let needs = "needs a keyspace with `merge = \"redis\"` and `partitions`";
    let limited = format!("{REDIS}\nmax_bytes = 262144");
    let cache = format!("{limited}\neviction = 'allkeys-lru'");
    let strong = "merge = 'redis'\nstrong = true\nregions = ['r0', 'r1', 'r2']";
    for (correct, mistake, words) in [
        (cache.as_str(), "causal = true", "has no causal order"),
        (strong, "causal = true", "in one order already"),
        ("merge = 'lww'", "ordered_lists = true", "has lists"),
        ("merge = 'tables'", "refuse_after_s = 2", "Redis commands"),
        (REDIS, "refuse_after_s = 1", "2 to 30"),
        (REDIS, "refuse_after_s = 31", "2 to 30"),
        ("merge = 'lww'", "partitions = 0", "1 to 4096"),
        ("merge = 'lww'", "partitions = 8192", "1 to 4096"),
        ("merge = 'redis'", "partitions = 12", "use 8 or 16"),
        ("merge = 'redis'", "max_bytes = 262144", needs),
        ("merge = 'redis'", "split_transactions = true", needs),
        ("merge = 'redis'", "ttl_s = 9", "with `partitions`"),
        ("merge = 'lww'\npartitions = 2", "max_bytes = 262144", needs),
        (REDIS, "max_bytes = 262143", "262144 to"),
        (REDIS, "eviction = 'allkeys-lru'", "add `max_bytes`"),
        (&limited, "eviction = 'allkeys-lfu'", "\"allkeys-lru\""),
    ] {
        let text = text(1, &format!("{correct}\n{mistake}"));
        let error = Topology::parse("file", &text).unwrap_err();
        assert!(error.message.contains(words), "{mistake}: {error}");
        assert_eq!(error.line, text.lines().count(), "{mistake}: {error}");
    }
}

#[test]
fn the_number_cannot_change_even_if_the_keyspace_is_dropped_in_between() {
    let before = first(&text(1, REDIS));
    let dropped = change(&before, &text(1, REDIS).replace("cache", "other")).unwrap();
    for options in ["merge = 'redis'", "merge = 'redis'\npartitions = 32"] {
        let refusal = |from| change(from, &text(1, options)).unwrap_err().to_string();
        for (from, words) in [
            (&before, "is `redis with partitions = 16`"),
            (&before, "`sterna restore --as`"),
            (&dropped, "must be `redis with partitions = 16`"),
        ] {
            assert!(refusal(from).contains(words), "{}", refusal(from));
        }
        // By this, a node finds that its file was edited.
        let (old, new) = (parse(1, REDIS), parse(1, options));
        for (one, other) in [(&old, &new), (&new, &old)] {
            let mut ids = one.keyspaces[1].other_ids();
            assert!(ids.any(|id| id == other.keyspaces[1].id));
        }
    }
    change(&dropped, &text(1, REDIS)).unwrap();
}

#[test]
fn changes_of_the_options_are_described() {
    let options = "max_bytes = 262144\neviction = 'allkeys-lru'\nsplit_transactions = true";
    let (before, after) = (parse(1, REDIS), parse(1, &format!("{REDIS}\n{options}")));
    assert_eq!(
        before.describe_change(&after),
        [
            "change keyspace cache: max_bytes none -> 262144, eviction none -> allkeys-lru, split_transactions false -> true, causal true -> false"
        ]
    );
    assert!(before.consequences(&after)[0].contains("keys are deleted in all regions"));
    assert!(after.consequences(&before).is_empty() && after.consequences(&after).is_empty());
}

#[test]
fn a_node_that_works_can_get_a_cluster_port() {
    let before = text(1, REDIS);
    let after = change(&first(&before), &with_cluster_port(&before)).unwrap();
    assert_eq!(
        after.history[0].changes,
        ["change node n00: redis_cluster none -> 127.0.0.1:9"]
    );
}

#[test]
fn the_nodes_that_stay_share_replicas_and_leaders_in_every_kind_of_keyspace() {
    let strong = format!("{REDIS}\nstrong = true\nregions = ['r1', 'r0', 'r2']");
    for options in [REDIS, "merge = 'lww'\npartitions = 16", &strong] {
        let revision = change(&first(&text(5, options)), &text(4, options)).unwrap();
        let topology = revision.topology().unwrap();
        let cache = &topology.keyspaces[1];
        let layout = layout(&topology, 1, revision.cluster_version, NodeId::of("n10"));
        let groups = (0..16).map(|number| layout.members(cache.partition(number)));
        for (node, wanted) in [(0, (12, 4)), (3, (12, 4)), (4, (0, 0))] {
            let node = NodeId::of(&format!("n1{node}"));
            let held = groups.clone().filter(|it| it.contains(&node));
            let led = held.clone().filter(|it| it[0] == node);
            assert_eq!((held.count(), led.count()), wanted, "{options}");
        }
    }
}

#[test]
fn other_keyspaces_stay_where_they_are() {
    let topologies = [parse(5, REDIS), parse(5, "merge = 'lww'")];
    let [with, without] = topologies.map(|topology| {
        let (placement, region) = (Placement::new(&topology), RegionId::of("r0"));
        let partitions = (0..4).map(|number| topology.keyspaces[0].partition(number));
        let replicas = partitions.map(|partition| placement.leader_first(partition, region));
        replicas.collect::<Vec<_>>()
    });
    assert_eq!(with, without);
}
