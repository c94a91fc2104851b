//! Items of the feed as lines.

use sterna_core::{Collection, LiveValue, Part, RecordKey, Shown, Wall};
use sterna_wire::line::{Change, Content, Deletion, Line, Version};

use crate::api::region_name;
use crate::placement::Topology;

/// The line for what a part of a key has, in a keyspace that is not for Redis clients. `None` if clients do not see it.
pub(super) fn of(topology: &Topology, key: &RecordKey, shown: Shown) -> Option<Line> {
    let change = match shown {
        Shown::Nothing => Change::Delete(deletion(&key.part)?),
        Shown::Counter(sum) => Change::Put {
            content: if let Part::FieldCounter(name) = &key.part {
                Content::FieldCounter(name.clone(), sum)
            } else {
                Content::Counter(sum)
            },
            expires: None,
            version: None,
        },
        Shown::Values(values) => put(topology, &key.part, &values)?,
        Shown::Object { .. } | Shown::Extended { .. } => return None,
    };
    Some(Line {
        key: key.key.clone(),
        database: 0,
        change,
    })
}

fn put(topology: &Topology, part: &Part, values: &[LiveValue]) -> Option<Change> {
    let latest = values.first()?;
    let content = if let Part::Field(name) = part {
        Content::Field(name.clone(), latest.value.clone())
    } else if let Part::Member(member) = part {
        Content::Member(member.clone())
    } else if values.len() > 1 {
        Content::Siblings(values.iter().map(|value| value.value.clone()).collect())
    } else {
        Content::Value(latest.value.clone())
    };
    // As long as one of them is there, the line counts.
    let expires: Option<Vec<Wall>> = values.iter().map(|value| value.expires).collect();
    Some(Change::Put {
        content,
        expires: expires.and_then(|expires| expires.into_iter().max()),
        version: Some(Version {
            timestamp: latest.timestamp.to_string(),
            region: region_name(topology, latest.region).to_owned(),
        }),
    })
}

fn deletion(part: &Part) -> Option<Deletion> {
    Some(match part {
        Part::Clear(Collection::Set) => Deletion::Set,
        Part::Clear(Collection::Map) => Deletion::Map,
        Part::Value => Deletion::Value,
        Part::Field(name) => Deletion::Field(name.clone()),
        Part::Counter => Deletion::Counter,
        Part::FieldCounter(name) => Deletion::FieldCounter(name.clone()),
        Part::Member(member) => Deletion::Member(member.clone()),
        Part::Conflict(_)
        | Part::Expiry
        | Part::Floor
        | Part::Birth(_)
        | Part::AddedScore(_)
        | Part::Score(_)
        | Part::Item(_) => {
            return None;
        }
    })
}
