//! Converts stored elements into change records, in keyspaces without an evaluator.

use sterna_core::{Collection, Element, LiveValue, RecordKey, VisibleValue, Wall};
use sterna_placement::Topology;
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion, Version};

use crate::api::region_name;

/// The change record for an element's value. `None` if clients do not see the element.
pub(super) fn of(
    topology: &Topology,
    key: &RecordKey,
    visible: VisibleValue,
) -> Option<ChangeRecord> {
    let change = match visible {
        VisibleValue::Nothing => Change::Delete(deletion(&key.element)?),
        VisibleValue::Counter(sum) => Change::Put {
            content: if let Element::FieldCounter(name) = &key.element {
                Content::FieldCounter(name.clone(), sum)
            } else {
                Content::Counter(sum)
            },
            expires: None,
            version: None,
        },
        VisibleValue::Values(values) => put(topology, &key.element, &values)?,
        VisibleValue::Object { .. }
        | VisibleValue::Extended { .. }
        | VisibleValue::ExpiringField { .. } => return None,
    };
    Some(ChangeRecord {
        key: key.key.clone(),
        database: 0,
        change,
    })
}

fn put(topology: &Topology, element: &Element, values: &[LiveValue]) -> Option<Change> {
    let latest = values.first()?;
    let content = if let Element::Field(name) = element {
        Content::Field(name.clone(), latest.value.clone())
    } else if let Element::Member(member) = element {
        Content::Member(member.clone())
    } else if values.len() > 1 {
        Content::Siblings(values.iter().map(|value| value.value.clone()).collect())
    } else {
        Content::Value(latest.value.clone())
    };
    // The record expires with its last sibling.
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

fn deletion(element: &Element) -> Option<Deletion> {
    Some(match element {
        Element::Clear(Collection::Set) => Deletion::Set,
        Element::Clear(Collection::Map) => Deletion::Map,
        Element::Value => Deletion::Value,
        Element::Field(name) => Deletion::Field(name.clone()),
        Element::Counter => Deletion::Counter,
        Element::FieldCounter(name) => Deletion::FieldCounter(name.clone()),
        Element::Member(member) => Deletion::Member(member.clone()),
        Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::Expiry
        | Element::TableItem(_)
        | Element::FieldDeadline(_)
        | Element::Floor
        | Element::Birth(_)
        | Element::AddedScore(_)
        | Element::Score(_)
        | Element::Item(_) => {
            return None;
        }
    })
}
