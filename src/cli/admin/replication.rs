//! The part of `sterna status` about replication, by link and keyspace.

use std::io::Write;

use indicatif::{DecimalBytes, HumanDuration};
use serde::{Deserialize, Serialize};
use sterna_command::Result;
use sterna_command::table::{or_dash, scaled, write};
use sterna_core::Duration;
use sterna_server::console::{Flow, Progress, Trend};

const HEADERS: [&str; 10] = [
    "from",
    "to",
    "of",
    ">lag ms",
    ">backlog",
    ">bytes",
    ">sending",
    ">scans",
    "time left",
    "policy",
];

/// A link in `GET /v1/cluster`.
#[derive(Deserialize)]
pub(super) struct Link {
    a: String,
    b: String,
    replicates: bool,
    a_to_b: Flow,
    b_to_a: Flow,
}

/// One direction of a link.
#[derive(Serialize)]
pub(super) struct Direction<'a> {
    from: &'a str,
    to: &'a str,
    #[serde(flatten)]
    flow: &'a Flow,
}

/// Both directions of each link that replicates a keyspace.
pub(super) fn directions(links: &[Link]) -> Vec<Direction<'_>> {
    let mut directions = Vec::new();
    for link in links.iter().filter(|link| link.replicates) {
        directions.push(Direction {
            from: &link.a,
            to: &link.b,
            flow: &link.a_to_b,
        });
        directions.push(Direction {
            from: &link.b,
            to: &link.a,
            flow: &link.b_to_a,
        });
    }
    directions
}

/// Prints the links of one region, and all others that are behind. Ten regions would otherwise take 90 rows.
pub(super) fn print(out: &mut dyn Write, links: &[Link], region: &str) -> Result<()> {
    let mut rows = Vec::new();
    for direction @ Direction { from, to, flow } in directions(links) {
        let is_behind = flow.total.trend.is_some_and(|it| it != Trend::CaughtUp);
        if from != region && to != region && !is_behind {
            continue;
        }

        let cap = flow.cap_mbit.map(|mbit| format!("cap {mbit} Mbit/s"));
        rows.push(direction.row("*", &flow.total, cap));
        for keyspace in &flow.keyspaces {
            let priority =
                (keyspace.priority != "normal").then(|| format!("{} priority", keyspace.priority));
            rows.push(direction.row(&keyspace.name, &keyspace.progress, priority));
        }
    }

    if rows.is_empty() {
        return Ok(());
    }
    writeln!(out)?;
    write(out, &HEADERS, rows)
}

impl Direction<'_> {
    fn row(&self, keyspace: &str, progress: &Progress, policy: Option<String>) -> Vec<String> {
        let rate = progress.record_bytes_per_second;
        vec![
            self.from.to_owned(),
            self.to.to_owned(),
            keyspace.to_owned(),
            or_dash(progress.lag_ms),
            or_dash(progress.backlog),
            or_dash(progress.backlog_bytes.map(DecimalBytes)),
            or_dash(rate.map(|rate| format!("{}B/s", scaled(rate)))),
            or_dash(progress.scans),
            or_dash(time_left(progress)),
            policy.unwrap_or_default(),
        ]
    }
}

fn time_left(progress: &Progress) -> Option<String> {
    Some(match progress.trend? {
        Trend::CaughtUp => "none".to_owned(),
        Trend::Shrinking => HumanDuration(Duration::from_millis(progress.catch_up_ms?)).to_string(),
        Trend::NotShrinking => "not shrinking".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn rows(region: &str) -> Vec<String> {
        let keyspace = json!({"name": "logs", "priority": "low", "trend": "not_shrinking"});
        let behind = json!({
            "lag_ms": 9000, "backlog": 7, "backlog_bytes": 2_000_000, "record_bytes_per_second": 5e4, "scans": 1,
            "trend": "shrinking", "catch_up_ms": 40_000, "cap_mbit": 0.5, "keyspaces": [keyspace],
        });
        let current = json!({"lag_ms": 40, "backlog": 0, "bytes_per_second": 1.5, "keyspaces": []});
        let link =
            json!({"a": "us", "b": "eu", "replicates": true, "a_to_b": behind, "b_to_a": current});

        let mut out = Vec::new();
        print(&mut out, &[serde_json::from_value(link).unwrap()], region).unwrap();
        let text = String::from_utf8(out).unwrap();
        let rows = text.lines().skip(2);
        rows.map(|row| Vec::from_iter(row.split_whitespace()).join(" "))
            .collect()
    }

    #[test]
    fn the_table_has_the_links_of_the_region_and_those_that_are_behind() {
        let expected = [
            "us eu * 9000 7 2.00 MB 50.0 kB/s 1 40 seconds cap 0.5 Mbit/s",
            "us eu logs - - - - - not shrinking low priority",
            "eu us * 40 0 - - - -",
        ];
        assert_eq!(rows("eu"), expected);
        assert_eq!(rows("ap"), expected[..2]);
    }
}
