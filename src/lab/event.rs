//! The events of an experiment, such as a cut or a killed node.

use std::collections::BTreeMap;
use std::num::NonZeroU32;

use serde::de::Error as _;
use serde::{Deserialize, Deserializer};
use serde_json::{Value, json};

/// The keys of all actions, in the order in which those of one `[[event]]` happen. So `kill` and `start` together restart a node.
const ACTIONS: [&str; 9] = [
    "heal", "link", "cut", "disk", "kill", "start", "join", "rate", "pause",
];

/// Something that happens during a run.
#[derive(Clone, Debug)]
pub(super) struct Event {
    /// Seconds after the warm-up.
    pub(super) at_s: u64,
    pub(super) action: Action,
}

#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Action {
    /// Cut all links of a region, or the link between two.
    Cut(Vec<String>),
    /// End the cuts of a region, or the one between two.
    Heal(Vec<String>),
    /// Change the link between two regions. The rest is as in `POST /v1/dev/links`.
    Link(BTreeMap<String, Value>),
    /// Kill the process of a node, or those of a region.
    Kill(String),
    /// Restart a killed node, or the killed nodes of a region.
    Start(String),
    /// Add a region of the topology to the cluster, which starts without it.
    Join(String),
    /// Change the requests per second of all loads.
    Rate(f64),
    /// Stop the process of a node, or those of a region, for a while.
    Pause(Pause),
    /// Change the speed of a node's disk, or of those of a region.
    Disk(Disk),
}

#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields, expecting = "a table with `of` and `ms`")]
pub(super) struct Pause {
    pub(super) of: String,
    pub(super) ms: u16,
}

/// Without numbers, the disk has its own speed again.
#[derive(Clone, Debug, Deserialize)]
#[serde(
    deny_unknown_fields,
    expecting = "a table with `of`, and perhaps `sync_ms` and `mb_per_s`"
)]
pub(super) struct Disk {
    pub(super) of: String,
    #[serde(default)]
    pub(super) sync_ms: u16,
    pub(super) mb_per_s: Option<NonZeroU32>,
}

impl Action {
    /// The regions of a link, and the change to send to all nodes. `None` if it concerns no link.
    pub(super) fn link_change(&self) -> Option<(&str, &str, Value)> {
        let (regions, change) = match self {
            Self::Cut(regions) => (regions.as_slice(), json!({"cut": true})),
            Self::Heal(regions) => (regions.as_slice(), json!({"cut": false})),
            Self::Link(fields) => {
                let between = fields.get("between")?.as_array()?;
                let [a, b] = between.as_slice() else {
                    return None;
                };
                let mut change = fields.clone();
                change.remove("between");
                return Some((a.as_str()?, b.as_str()?, json!(change)));
            }
            Self::Kill(_)
            | Self::Start(_)
            | Self::Join(_)
            | Self::Rate(_)
            | Self::Pause(_)
            | Self::Disk(_) => return None,
        };
        let other = regions.get(1).map_or("*", String::as_str);
        Some((regions.first()?, other, change))
    }
}

impl std::fmt::Display for Action {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Cut(regions) => write!(f, "cut {}", regions.join(" - ")),
            Self::Heal(regions) => write!(f, "heal {}", regions.join(" - ")),
            Self::Link(fields) => write!(f, "link {}", json!(fields)),
            Self::Kill(node) => write!(f, "kill {node}"),
            Self::Start(node) => write!(f, "start {node}"),
            Self::Join(region) => write!(f, "join {region}"),
            Self::Rate(rate) => write!(f, "rate {rate}"),
            Self::Pause(Pause { of, ms }) => write!(f, "pause {of} for {ms} ms"),
            Self::Disk(Disk {
                of,
                sync_ms: 0,
                mb_per_s: None,
            }) => write!(f, "disk of {of}: quick again"),
            Self::Disk(Disk {
                of,
                sync_ms: 0,
                mb_per_s: Some(rate),
            }) => write!(f, "disk of {of}: {rate} MB/s"),
            Self::Disk(Disk {
                of,
                sync_ms,
                mb_per_s,
            }) => {
                write!(f, "disk of {of}: {sync_ms} ms")?;
                mb_per_s.map_or(Ok(()), |rate| write!(f, ", {rate} MB/s"))
            }
        }
    }
}

/// One `[[event]]` of a file.
#[derive(Deserialize)]
struct Entry {
    at_s: u64,
    #[serde(flatten)]
    keys: toml::Table,
}

/// Reads the entries of a file, as one event for each of their actions.
pub(super) fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Vec<Event>, D::Error> {
    let mut events = Vec::new();

    for Entry { at_s, mut keys } in Vec::deserialize(from)? {
        let refuse =
            |problem: String| D::Error::custom(format!("the event at second {at_s}: {problem}"));

        let actions: Vec<_> = ACTIONS
            .iter()
            .filter_map(|it| keys.remove_entry(*it))
            .collect();
        if actions.is_empty() {
            return Err(refuse(format!("give it one of {}", ACTIONS.join(", "))));
        }

        if let Some(key) = keys.keys().next() {
            let known = ACTIONS.join(", ");
            return Err(refuse(format!("`{key}` is none of the actions {known}")));
        }

        for action in actions {
            let action = toml::Value::Table([action].into_iter().collect()).try_into();
            let action = action.map_err(|error| refuse(error.to_string()))?;
            events.push(Event { at_s, action });
        }
    }
    Ok(events)
}

#[cfg(test)]
mod tests {
    fn actions(entry: &str) -> Result<Vec<String>, toml::de::Error> {
        let events: toml::Value = format!("[{{ at_s = 3, {entry} }}]").parse().unwrap();
        let events = super::deserialize(events)?;
        Ok(events.iter().map(|it| it.action.to_string()).collect())
    }

    #[test]
    fn all_actions_of_an_event_happen() {
        let found = actions("start = 'b-1', kill = 'b-1', cut = ['a'], rate = 5");
        assert_eq!(found.unwrap(), ["cut a", "kill b-1", "start b-1", "rate 5"]);
    }

    #[test]
    fn a_misspelt_action_is_refused_beside_a_right_one() {
        let error = actions("rate = 5, kil = 'b-1'").unwrap_err().to_string();
        assert!(error.contains("`kil` is none of the actions"), "{error}");
    }

    #[test]
    fn an_event_without_an_action_is_refused() {
        let error = actions("kil = 'b-1'").unwrap_err().to_string();
        assert!(error.contains("second 3: give it one of heal"), "{error}");
    }
}
