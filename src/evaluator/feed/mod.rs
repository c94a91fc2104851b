//! Translates the keys of a `redis` keyspace to change records, and change records to the commands that restore them.

pub mod compaction;
pub(crate) mod elements;

use bytes::Bytes;
use sterna_core::{Added, Element, RecordKey, VisibleValue, Wall};
use sterna_wire::change_record::{
    Change, ChangeRecord, ChangeRecordError, Content, Deletion, EntryId, GroupPart,
};
use sterna_wire::rdb::set_expiring_field;

use crate::databases::{DATABASES, client_key};
use crate::types::groups::split_position;
use crate::types::long_names;
use elements::{ElementView, entry_id_text, entry_origin, position_text};

/// The change record for an element of a key. `None` if clients do not see the element.
///
/// The deletion of a member or field with a long name has its alias.
pub fn change_record_of(key: &RecordKey, mut visible: VisibleValue) -> Option<ChangeRecord> {
    let mut stored = key.element.clone();
    let (database, key) = client_key(&key.key);
    // The notification setting is not a client's key.
    if database >= DATABASES {
        return None;
    }
    if let Some(name) = long_names::name_of(&mut stored).filter(|it| long_names::is_alias(it))
        && let VisibleValue::Object {
            written: Some(value),
            ..
        }
        | VisibleValue::ExpiringField {
            written: Some(value),
            ..
        } = &mut visible
    {
        (*name, *value) = long_names::split(value.clone())?;
    }
    let element = deletion_of(&stored)?;
    let put = |written, added, expires| {
        Some(Change::Put {
            content: content_of(element.clone(), ElementView::new(&stored, written, added)?)?,
            expires,
            version: None,
        })
    };
    let change = match visible {
        VisibleValue::Object { expires, .. } if element == Deletion::Expiry => {
            expires.map_or(Change::Delete(element), Change::Expire)
        }
        VisibleValue::Object {
            written,
            added,
            expires,
        } => put(written, added.map(Added::whole), expires)?,
        VisibleValue::Extended {
            written,
            added,
            expires,
        } => put(written, Some(added), expires)?,
        VisibleValue::ExpiringField {
            written,
            added,
            expires,
            field_expires,
        } => {
            let ElementView::Text(text) = ElementView::new(&stored, written, added)? else {
                return None;
            };
            Change::Put {
                content: Content::ExpiringField(stored.field()?.clone(), text, field_expires),
                expires,
                version: None,
            }
        }
        VisibleValue::Nothing | VisibleValue::Values(_) | VisibleValue::Counter(_) => {
            Change::Delete(element)
        }
    };
    Some(ChangeRecord {
        key,
        database,
        change,
    })
}

fn deletion_of(element: &Element) -> Option<Deletion> {
    Some(match element {
        Element::Value => Deletion::Value,
        Element::Clear(_) => Deletion::Key,
        Element::Expiry => Deletion::Expiry,
        Element::Field(field) => Deletion::Field(field.clone()),
        Element::Member(member) | Element::Score(member) => Deletion::Member(member.clone()),
        Element::Item(position) => match entry_id_text(position) {
            Some(id) => {
                let origin = entry_origin(position).map(|region| region.0);
                Deletion::Entry(EntryId { id, origin })
            }
            None => match split_position(position) {
                Some((group, part)) => Deletion::Group(GroupPart { group, part }),
                None => Deletion::Item(position_text(position)),
            },
        },
        Element::Counter
        | Element::FieldCounter(_)
        | Element::FieldDeadline(_)
        | Element::AddedScore(_)
        | Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::TableItem(_)
        | Element::Floor
        | Element::Birth(_) => {
            return None;
        }
    })
}

fn content_of(element: Deletion, view: ElementView) -> Option<Content> {
    Some(match (element, view) {
        (Deletion::Value, ElementView::Text(text)) => Content::Value(text),
        (Deletion::Field(name), ElementView::Text(text)) => Content::Field(name, text),
        (Deletion::Item(at), ElementView::Text(text)) => Content::Item(at, text),
        (Deletion::Member(member), ElementView::Member) => Content::Member(member),
        (Deletion::Member(member), ElementView::Score(score)) => Content::Score(member, score),
        (Deletion::Entry(id), ElementView::Entry(number, fields)) => {
            Content::Entry(id, fields, Some(number))
        }
        (Deletion::Entry(id), ElementView::Record(fields)) => Content::Entry(id, fields, None),
        (Deletion::Group(part), ElementView::Record(fields)) => Content::Group(part, fields),
        _ => return None,
    })
}

/// The commands that apply a change record at `now`. If the record is a deletion, a key of another type is not an error.
///
/// # Errors
/// No key can have what the change record says.
pub fn commands_of(record: &ChangeRecord, now: Wall) -> Result<Vec<Vec<Bytes>>, ChangeRecordError> {
    if record.database >= DATABASES {
        return Err(ChangeRecordError::Database);
    }
    let key = &record.key;
    let expire = |at: Wall| command("PEXPIREAT", key, &[&text(&(at.0 / 1000))]);
    Ok(match &record.change {
        // The record has expired, so the previous value must go, too.
        Change::Put {
            expires: Some(at), ..
        }
        | Change::Expire(at)
            if *at <= now =>
        {
            vec![command("DEL", key, &[])]
        }
        Change::Put {
            content, expires, ..
        } => {
            let commands = [Some(put(key, content)?), expires.map(expire)];
            commands.into_iter().flatten().collect()
        }
        Change::Expire(at) => vec![expire(*at)],
        Change::Delete(deletion) => delete(key, deletion),
        Change::Table(..) => return Err(ChangeRecordError::OnlyTables),
    })
}

fn put(key: &Bytes, content: &Content) -> Result<Vec<Bytes>, ChangeRecordError> {
    Ok(match content {
        Content::Value(value) => command("SET", key, &[value]),
        Content::Siblings(values) => command(
            "SET",
            key,
            &[values.first().ok_or(ChangeRecordError::Unclear)?],
        ),
        Content::Counter(sum) => command("SET", key, &[&text(sum)]),
        Content::Field(name, value) => command("HSET", key, &[name, value]),
        Content::ExpiringField(name, value, at) => {
            set_expiring_field(key, name.clone(), value.clone(), at.0 / 1000)
        }
        Content::FieldCounter(name, sum) => command("HSET", key, &[name, &text(sum)]),
        Content::Member(member) => command("SADD", key, &[member]),
        Content::Score(member, score) => command("ZADD", key, &[&text(score), member]),
        Content::Item(at, value) => command("PLACE", key, &[&"ITEM".into(), &text(at), value]),
        Content::Entry(id, fields, number) => place_entry(key, id, *number, fields),
        Content::Group(part, fields) => place_in_group(key, part, fields),
    })
}

fn delete(key: &Bytes, deletion: &Deletion) -> Vec<Vec<Bytes>> {
    vec![match deletion {
        Deletion::Member(name) | Deletion::Field(name) if long_names::is_alias(name) => {
            command("PLACE", key, &[&"ALIAS".into(), name])
        }
        Deletion::Member(member) => {
            return ["SREM", "ZREM"]
                .map(|name| command(name, key, &[member]))
                .into();
        }
        Deletion::Field(name) | Deletion::FieldCounter(name) => command("HDEL", key, &[name]),
        // `GETDEL` deletes only strings.
        Deletion::Value | Deletion::Counter => command("GETDEL", key, &[]),
        Deletion::Item(at) => command("PLACE", key, &[&"ITEM".into(), &text(at)]),
        Deletion::Entry(id) => place_entry(key, id, None, &[]),
        Deletion::Group(part) => place_in_group(key, part, &[]),
        Deletion::Expiry => command("PERSIST", key, &[]),
        Deletion::Key | Deletion::Set | Deletion::Map => command("DEL", key, &[]),
    }]
}

fn place_entry(
    key: &Bytes,
    EntryId { id, origin }: &EntryId,
    number: Option<u64>,
    fields: &[Bytes],
) -> Vec<Bytes> {
    let mut command = command("PLACE", key, &[]);
    command.extend(origin.iter().flat_map(|it| ["ORIGIN".into(), text(it)]));
    command.extend(number.iter().flat_map(|it| ["NUMBER".into(), text(it)]));
    command.extend(["ENTRY".into(), text(id)]);
    command.extend_from_slice(fields);
    command
}

fn place_in_group(key: &Bytes, name: &GroupPart, fields: &[Bytes]) -> Vec<Bytes> {
    let mut command = command("PLACE", key, &[&"GROUP".into(), &name.group, &name.part]);
    command.extend_from_slice(fields);
    command
}

fn command(name: &'static str, key: &Bytes, arguments: &[&Bytes]) -> Vec<Bytes> {
    let start = [name.into(), key.clone()].into_iter();
    start.chain(arguments.iter().copied().cloned()).collect()
}

fn text(value: &impl ToString) -> Bytes {
    value.to_string().into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::databases::NOTIFY_SETTING;

    #[test]
    fn the_setting_of_notifications_is_not_in_the_feed() {
        let record =
            |key| change_record_of(&RecordKey::new(key, Element::Value), VisibleValue::Nothing);
        assert!(record("key".into()).is_some() && record(NOTIFY_SETTING).is_none());
    }
}
