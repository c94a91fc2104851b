//! The keys of a `redis` keyspace as lines of the change feed, and the commands with which these lines come back.

use bytes::Bytes;
use sterna_core::{Part, RecordKey, Shown, Wall};
use sterna_wire::line::{Deleted, Line, LineError};
use sterna_wire::{Blob, Utc};

use crate::db::DATABASES;
use crate::parts::{PartView, client_key, entry_id_text, entry_origin, position_text};

/// The line for what a part of a key has. `None` if clients do not see it.
pub fn line_of(key: &RecordKey, shown: Shown) -> Option<Line> {
    let (database, name) = client_key(&key.key);
    let mut line = Line {
        key: Blob(name),
        database: Some(database).filter(|database| *database > 0),
        ..Line::default()
    };
    let deleted = match &key.part {
        Part::Value => Deleted::Value,
        Part::Clear(_) => Deleted::Key,
        Part::Expiry => Deleted::Expiry,
        Part::Field(field) => {
            line.field = Some(Blob(field.clone()));
            Deleted::Value
        }
        Part::Member(member) | Part::Score(member) => {
            line.member = Some(Blob(member.clone()));
            Deleted::Member
        }
        Part::Item(position) => {
            line.id = entry_id_text(position);
            if line.id.is_some() {
                line.origin = entry_origin(position).map(|region| region.0);
                Deleted::Entry
            } else {
                line.at = Some(position_text(position));
                Deleted::Item
            }
        }
        Part::Counter | Part::FieldCounter(_) | Part::AddedScore(_) | Part::Conflict(_) => {
            return None;
        }
    };
    let Shown::Object {
        written,
        added,
        expires,
    } = shown
    else {
        line.deleted = Some(deleted);
        return Some(line);
    };
    line.expires = expires.map(|at| Utc(at).to_string());
    if key.part != Part::Expiry {
        match PartView::new(&key.part, written, added)? {
            PartView::Text(text) => line.value = Some(Blob(text)),
            PartView::Member => {}
            PartView::Score(score) => line.score = Some(score),
            PartView::Entry(entry) => line.entry = Some(entry.into_iter().map(Blob).collect()),
        }
    }
    Some(line)
}

/// The commands that write a line at this time. If the line deletes something, a key of another type is no error.
///
/// # Errors
/// No key can have what the line says.
pub fn commands_of(line: &Line, now: Wall) -> Result<Vec<Vec<Bytes>>, LineError> {
    let key = &line.key.0;
    if line.database.is_some_and(|database| database >= DATABASES) {
        return Err(LineError::Database);
    }
    let command = |name: &'static str, arguments: &[&Bytes]| {
        let arguments = arguments.iter().copied().cloned();
        let start = [Bytes::from_static(name.as_bytes()), key.clone()];
        start.into_iter().chain(arguments).collect::<Vec<Bytes>>()
    };
    let expires = line.expiry()?;
    if expires.is_some_and(|at| at <= now) {
        // What was there before must go, too.
        return Ok(vec![command("DEL", &[])]);
    }
    let text = |text: &Option<String>| text.clone().map(Bytes::from);
    let item = Bytes::from_static(b"ITEM");
    let (member, field) = (line.member.as_ref(), line.field.as_ref());
    let (at, id) = (text(&line.at), text(&line.id));
    let place_entry = |id: &Bytes, fields: &[Blob]| {
        let origin = line
            .origin
            .map(|origin| ["ORIGIN".into(), origin.to_string().into()]);
        let mut command = command("PLACE", &[]);
        command.extend(origin.into_iter().flatten());
        command.extend(["ENTRY".into(), id.clone()]);
        command.extend(fields.iter().map(|Blob(text)| text.clone()));
        command
    };
    if let Some(deleted) = line.deleted {
        return Ok(match (deleted, member, field) {
            (Deleted::Member, Some(Blob(member)), _) => {
                vec![command("SREM", &[member]), command("ZREM", &[member])]
            }
            (Deleted::Value | Deleted::Counter, _, Some(Blob(field))) => {
                vec![command("HDEL", &[field])]
            }
            // It deletes only strings.
            (Deleted::Value | Deleted::Counter, _, None) => vec![command("GETDEL", &[])],
            (Deleted::Item, ..) => {
                vec![command("PLACE", &[&item, &at.ok_or(LineError::Unclear)?])]
            }
            (Deleted::Entry, ..) => vec![place_entry(&id.ok_or(LineError::Unclear)?, &[])],
            (Deleted::Expiry, ..) => vec![command("PERSIST", &[])],
            (Deleted::Key | Deleted::Set | Deleted::Map, ..) => vec![command("DEL", &[])],
            (Deleted::Member, None, _) => return Err(LineError::Unclear),
        });
    }
    let counter = line.counter.map(|sum| Bytes::from(sum.to_string()));
    let value = line.value.as_ref().map(|Blob(value)| value.clone());
    let sibling = line.siblings.as_ref().and_then(|siblings| siblings.first());
    let value = value
        .or(counter)
        .or(sibling.map(|Blob(value)| value.clone()));
    let expires = expires.map(|at| Bytes::from((at.0 / 1000).to_string()));
    let mut commands = match (&value, member, field) {
        (Some(value), None, None) => match &at {
            Some(at) => vec![command("PLACE", &[&item, at, value])],
            None => vec![command("SET", &[value])],
        },
        (Some(value), None, Some(Blob(field))) => vec![command("HSET", &[field, value])],
        (None, Some(Blob(member)), None) => match text(&line.score) {
            Some(score) => vec![command("ZADD", &[&score, member])],
            None => vec![command("SADD", &[member])],
        },
        (None, None, None) => match (&line.entry, &id) {
            (Some(fields), Some(id)) => vec![place_entry(id, fields)],
            _ if expires.is_some() => Vec::new(),
            _ => return Err(LineError::Unclear),
        },
        _ => return Err(LineError::Unclear),
    };
    if let Some(expires) = &expires {
        commands.push(command("PEXPIREAT", &[expires]));
    }
    Ok(commands)
}
