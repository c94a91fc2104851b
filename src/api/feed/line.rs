//! Items of the feed as lines.

use sterna_core::{Collection, LiveValue, Part, RecordKey, Shown, Wall};
use sterna_wire::line::{Deleted, Line};
use sterna_wire::{Blob, Utc};

use crate::api::region_name;
use crate::placement::Topology;

/// The line for what a part of a key has, in a keyspace that is not for Redis clients. `None` if clients do not see it.
pub(super) fn of(topology: &Topology, key: &RecordKey, shown: Shown) -> Option<Line> {
    let mut line = Line {
        key: Blob(key.key.clone()),
        ..Line::default()
    };
    if let Part::Field(field) | Part::FieldCounter(field) = &key.part {
        line.field = Some(Blob(field.clone()));
    } else if let Part::Member(member) = &key.part {
        line.member = Some(Blob(member.clone()));
    }
    match shown {
        Shown::Nothing => line.deleted = Some(deleted(&key.part)?),
        Shown::Counter(sum) => line.counter = Some(sum),
        Shown::Values(values) => set_values(&mut line, topology, &key.part, &values),
        Shown::Object { .. } => return None,
    }
    Some(line)
}

fn set_values(line: &mut Line, topology: &Topology, part: &Part, values: &[LiveValue]) {
    let Some(latest) = values.first() else { return };
    line.timestamp = Some(latest.timestamp.to_string());
    line.region = Some(region_name(topology, latest.region).to_owned());
    // As long as one of them is there, the line counts.
    let expires: Option<Vec<Wall>> = values.iter().map(|value| value.expires).collect();
    let expires = expires.and_then(|expires| expires.into_iter().max());
    line.expires = expires.map(|at| Utc(at).to_string());
    let texts = values.iter().map(|value| Blob(value.value.clone()));
    if values.len() > 1 {
        line.siblings = Some(texts.collect());
    } else if !matches!(part, Part::Member(_)) {
        line.value = texts.last();
    }
}

fn deleted(part: &Part) -> Option<Deleted> {
    Some(match part {
        Part::Clear(Collection::Set) => Deleted::Set,
        Part::Clear(Collection::Map) => Deleted::Map,
        Part::Value | Part::Field(_) => Deleted::Value,
        Part::Counter | Part::FieldCounter(_) => Deleted::Counter,
        Part::Member(_) => Deleted::Member,
        Part::Conflict(_) | Part::Expiry | Part::AddedScore(_) | Part::Score(_) | Part::Item(_) => {
            return None;
        }
    })
}
