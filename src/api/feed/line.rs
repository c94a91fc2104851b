//! Items of the feed as lines.

use sterna_core::{LiveValue, Part, RecordKey, Shown, Wall};
use sterna_evaluator::{PartView, client_key, entry_id_text, entry_origin, position_text};
use sterna_wire::line::{Deleted, Line};
use sterna_wire::{Blob, Utc};

use crate::api::region_name;
use crate::placement::Topology;

/// The line for what a part of a key has. `None` if clients do not see it. `has_objects`: in a keyspace for Redis clients.
pub(super) fn of(
    topology: &Topology,
    has_objects: bool,
    key: &RecordKey,
    shown: Shown,
) -> Option<Line> {
    let mut line = Line {
        key: Blob(key.key.clone()),
        ..Line::default()
    };
    if has_objects {
        let (database, name) = client_key(&key.key);
        line.key = Blob(name);
        line.database = Some(database).filter(|database| *database > 0);
    }
    let name = |name: &bytes::Bytes| Some(Blob(name.clone()));
    match &key.part {
        Part::Field(field) | Part::FieldCounter(field) => line.field = name(field),
        Part::Member(member) | Part::Score(member) => line.member = name(member),
        Part::Item(position) => match entry_id_text(position) {
            Some(id) => {
                line.id = Some(id);
                line.origin = entry_origin(position).map(|region| region.0);
            }
            None => line.at = Some(position_text(position)),
        },
        Part::Value
        | Part::Clear(_)
        | Part::Counter
        | Part::Conflict(_)
        | Part::Expiry
        | Part::AddedScore(_) => {}
    }
    match shown {
        Shown::Nothing => line.deleted = Some(deleted(&key.part, has_objects)?),
        Shown::Counter(sum) => line.counter = Some(sum),
        Shown::Values(values) => set_values(&mut line, topology, &key.part, &values),
        Shown::Object { expires, .. } if key.part == Part::Expiry => line.expires = time(expires),
        Shown::Object {
            written,
            added,
            expires,
        } => {
            line.expires = time(expires);
            match PartView::new(&key.part, written, added)? {
                PartView::Text(text) => line.value = Some(Blob(text)),
                PartView::Member => {}
                PartView::Score(score) => line.score = Some(score),
                PartView::Entry(entry) => {
                    line.entry = Some(entry.into_iter().map(Blob).collect());
                }
            }
        }
    }
    Some(line)
}

fn time(expires: Option<Wall>) -> Option<String> {
    expires.map(|at| Utc(at).to_string())
}

fn set_values(line: &mut Line, topology: &Topology, part: &Part, values: &[LiveValue]) {
    let Some(latest) = values.first() else { return };
    line.timestamp = Some(latest.timestamp.to_string());
    line.region = Some(region_name(topology, latest.region).to_owned());
    // As long as one of them is there, the line counts.
    let expires: Option<Vec<Wall>> = values.iter().map(|value| value.expires).collect();
    line.expires = time(expires.and_then(|expires| expires.into_iter().max()));
    let texts = values.iter().map(|value| Blob(value.value.clone()));
    if values.len() > 1 {
        line.siblings = Some(texts.collect());
    } else if !matches!(part, Part::Member(_)) {
        line.value = texts.last();
    }
}

fn deleted(part: &Part, has_objects: bool) -> Option<Deleted> {
    Some(match part {
        Part::Clear(_) if has_objects => Deleted::Key,
        Part::Clear(sterna_core::Collection::Set) => Deleted::Set,
        Part::Clear(sterna_core::Collection::Map) => Deleted::Map,
        Part::Value | Part::Field(_) => Deleted::Value,
        Part::Counter | Part::FieldCounter(_) => Deleted::Counter,
        Part::Member(_) | Part::Score(_) => Deleted::Member,
        Part::Item(position) if entry_id_text(position).is_some() => Deleted::Entry,
        Part::Item(_) => Deleted::Item,
        Part::Expiry => Deleted::Expiry,
        Part::Conflict(_) | Part::AddedScore(_) => return None,
    })
}
