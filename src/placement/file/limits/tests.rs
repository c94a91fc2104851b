//! Tests of the declaration of limits, and of what follows from it.

use crate::file::limits::{LIMITS, Range};
use crate::{Topology, TopologyError};

const MANUAL: &str = include_str!("../../../../docs/reference/topology-file.md");

/// A topology of two nodes with these lines in `[limits]`.
fn parse(limits: &str) -> Result<Topology, TopologyError> {
    let text = format!(
        r#"cluster = "c"
partitions = 1
[limits]
{limits}
[[region]]
name = "us"
node = [
  {{ id = "us-1", zone = "a", http = "127.0.0.1:1", peer = "127.0.0.1:11" }},
  {{ id = "us-2", zone = "b", http = "127.0.0.1:2", peer = "127.0.0.1:12" }},
]
[[keyspace]]
name = "default"
merge = "lww"
"#
    );
    Topology::parse("x.toml", &text)
}

fn with(limits: &str) -> Topology {
    parse(limits).unwrap()
}

#[test]
fn each_limit_has_its_extremes_and_nothing_beyond() {
    for limit in &LIMITS {
        let name = limit.name;
        let [min, max] = limit.extremes();
        let lowest = with(&format!("{name} = {min}"));
        let highest = with(&format!("{name} = {max}"));

        let change = format!("change limits: {name} {min} -> {max}");
        assert_eq!(lowest.describe_change(&highest), [change]);

        if let Range::Number(min, max, _) = limit.range {
            for beyond in [min.cast_signed() - 1, max.cast_signed() + 1] {
                let error = parse(&format!("{name} = {beyond}")).unwrap_err();
                let wanted = format!("`{name}` is {beyond}: use {min} to {max}");
                assert_eq!(error.message, wanted);
            }
        }
    }
}

#[test]
fn the_manual_has_the_default_the_range_and_the_time_of_effect_of_each_limit() {
    let (_, table) = MANUAL.split_once("| name | default | range |").unwrap();
    let rows = table.lines().skip(2).take_while(|line| !line.is_empty());
    let rows: Vec<&str> = rows.collect();
    assert_eq!(rows.len(), LIMITS.len());

    for (row, limit) in rows.iter().zip(&LIMITS) {
        let default = match (limit.get)(&with("")).number() {
            u64::MAX => "none".to_owned(),
            number => limit.text_of(number),
        };
        let [min, max] = limit.extremes();

        // The manual may write large numbers with the units that a file allows.
        let cells: Vec<&str> = row.split(" | ").collect();
        let plain = |text: &str| {
            if !text.starts_with('"') {
                return text.to_owned();
            }
            let topology = with(&format!("{} = {text}", limit.name));
            limit.text_of((limit.get)(&topology).number())
        };
        let (from, to) = cells[2].split_once(" to ").unwrap();

        assert_eq!(cells[0], format!("| `{}`", limit.name));
        assert_eq!(
            [cells[1], from, to].map(plain),
            [default, min, max],
            "{row}"
        );
        assert_eq!(cells[3], limit.acts.to_string(), "{row}");
    }
}

#[test]
fn a_plan_names_each_changed_limit_its_harm_and_when_it_acts() {
    let before = with("");
    let next = with("key_bytes_max = 100\nvalue_bytes_max = \"1MiB\"\nscrub_every_ms = \"1d\"");

    assert_eq!(
        before.describe_change(&next),
        [
            "change limits: key_bytes_max 8192 -> 100, value_bytes_max 8388608 -> 1048576, scrub_every_ms 72000000 -> 86400000"
        ]
    );
    assert_eq!(
        before.consequences(&next),
        [
            "key_bytes_max acts at once: writes that add data to a longer key, member or field are refused. Stored ones can still be read and deleted",
            "value_bytes_max acts at once: writes of longer values are refused, also in a restore. Stored ones can still be read",
            "scrub_every_ms acts when a node restarts: damaged data is found later",
        ]
    );
    assert!(next.describe_change(&next).is_empty());
}

#[test]
fn only_a_rise_of_disk_full_bytes_above_the_free_space_is_refused() {
    let check = |before: u64, after: u64, other: Option<u64>| {
        let [before, after] = [before, after].map(|it| with(&format!("disk_full_bytes = {it}")));
        before.check_disk_limits(&after, |node| {
            if node.name == "us-1" {
                Some(1_000)
            } else {
                other
            }
        })
    };

    assert_eq!(check(10, 1_000, Some(5_000)), Ok(Vec::new()));
    assert_eq!(
        check(10, 1_001, Some(5_000)).unwrap_err(),
        "`disk_full_bytes` = 1001 would stop the nodes that have less free disk space: `us-1` has 1000 free bytes. Choose a lower \
         limit, or free some space first"
    );

    // A node that is full already may stay so, but must not get further from its limit.
    assert_eq!(check(9_000, 9_000, None), Ok(Vec::new()));
    assert_eq!(check(9_000, 8_000, None), Ok(Vec::new()));
    check(9_000, 9_001, None).unwrap_err();

    assert_eq!(
        check(10, 20, None).unwrap(),
        ["us-2 does not report its free disk space, so the new limits are not checked for it"]
    );
}

#[test]
fn a_rise_of_disk_low_bytes_warns_of_the_nodes_that_it_hits() {
    let (before, next) = (with("disk_low_bytes = 10"), with("disk_low_bytes = 1001"));
    let free = |node: &crate::NodeDescriptor| Some(if node.name == "us-1" { 1_000 } else { 1_001 });

    assert_eq!(
        before.check_disk_limits(&next, free).unwrap(),
        [
            "us-1 has only 1000 free bytes, fewer than the new disk_low_bytes: it will accept only deletions"
        ]
    );
}
