//! Reads and listings.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::{KeyAnswer, KeyCount, KeyError};
use sterna_core::state::{KeyName, KeyType};
use sterna_core::{
    Collection, Data, Element, FieldValue, KeyPage, KeyQuery, ListItem, Listed, LiveValue,
    MembersPage, ReadWhat, Timestamp, Token, Value, Wall,
};

use super::{PagePosition, Result, check_type, counter, etag, text};
use crate::commands::scan_count;
use crate::databases::client_key;
use crate::db::Db;
use crate::parse_integer;
use crate::types::hash::Hash;
use crate::types::hash_ordered::CURSOR_SHIFT;
use crate::types::set::Set;

/// The size limit of a page of members.
const MEMBERS_BYTES_MAX: usize = 4 << 20;
/// How many keys one request counts.
const COUNTED_STEP: usize = 1_000;
/// A listing reads this many keys per step, and has a limited number of steps, so that other clients need not wait.
const LISTED_STEP: usize = 10;
const LISTED_STEPS_MAX: usize = 100;

pub(super) fn read(db: &mut Db<'_>, key: &Bytes, what: &ReadWhat) -> Result<Data> {
    let live = live(db, key)?;
    match what {
        ReadWhat::Value | ReadWhat::Counter => {}
        ReadWhat::Members { .. } | ReadWhat::Member(_) | ReadWhat::Size(Collection::Set) => {
            check_type::<Set>(db, key)?;
        }
        ReadWhat::Fields { .. } | ReadWhat::Field(_) | ReadWhat::Size(Collection::Map) => {
            check_type::<Hash>(db, key)?;
        }
    }
    let position =
        |after: &Option<Element>| PagePosition::of(after.as_ref()).ok_or(KeyError::Invalid);
    Ok(match what {
        ReadWhat::Value => Data::Value(text(db, key)?.map(live).map(value).unwrap_or_default()),
        ReadWhat::Counter => Data::Counter(counter(text(db, key)?)?.into()),
        ReadWhat::Member(name) => {
            let set = db.read_named::<Set>(key, [name])?;
            Data::Member(
                set.filter(|set| set.contains(name))
                    .map(|_| live(Bytes::new())),
            )
        }
        ReadWhat::Field(name) => {
            let hash = db.read_named::<Hash>(key, [name])?;
            let text = hash.and_then(|hash| hash.get(name));
            let number = text.as_deref().and_then(parse_integer);
            let value = text.map(|text| with_deadline(live(text), hash, name));
            Data::Field(value, number.map(i128::from))
        }
        ReadWhat::Size(_) => Data::Size(db.value(key)?.map_or(0, |value| value.len() as u64)),
        ReadWhat::Members { after, limit } => {
            let (position, count) = (position(after)?, PagePosition::count(*limit));
            let set = db.read::<Set>(key)?;
            let scan = set.map(|set| set.scan(position.cursor, scan_count(set.len(), count)));
            let (found, next) = scan.unwrap_or_default();
            let found = found.into_iter().map(|name| (name.clone(), Bytes::new()));
            let mut items = found.collect();
            let next = position.page(&mut items, next, *limit, MEMBERS_BYTES_MAX);
            Data::Members(MembersPage {
                items: items.into_iter().map(|(name, _)| name).collect(),
                next: next.map(Element::Member),
            })
        }
        ReadWhat::Fields {
            after,
            limit,
            bytes_max,
        } => {
            let (position, count) = (position(after)?, PagePosition::count(*limit));
            let hash = db.read::<Hash>(key)?;
            let scan = hash.map(|hash| hash.scan(position.cursor, scan_count(hash.len(), count)));
            let (found, next) = scan.unwrap_or_default();
            let found = found.into_iter().map(|(name, text)| (name.clone(), text));
            let mut items = found.collect();
            let next = position.page(&mut items, next, *limit, *bytes_max);
            let field = |(name, text)| {
                let value = with_deadline(live(text), hash, &name);
                (name, FieldValue::Value(value))
            };
            Data::Fields(MembersPage {
                items: items.into_iter().map(field).collect(),
                next: next.map(Element::Field),
            })
        }
    })
}

/// Lists keys. Its positions are the cursors of `SCAN`.
pub(super) fn list(db: &mut Db<'_>, query: &KeyQuery) -> Result<Data> {
    let key_type = match query.listed {
        Listed::Values | Listed::Counters => KeyType::String,
        Listed::Collections(Collection::Set) => KeyType::Set,
        Listed::Collections(Collection::Map) => KeyType::Hash,
        Listed::Conflicts | Listed::Keys => return Err(KeyError::Invalid.into()),
    };
    let cursor = u64::try_from(counter(
        Some(query.from.clone()).filter(|it| !it.is_empty()),
    )?);
    let from = cursor.ok().and_then(|it| it.checked_mul(1 << CURSOR_SHIFT));
    let (mut next, mut items, mut bytes) = (from.map(Token), Vec::new(), 0);
    for _ in 0..LISTED_STEPS_MAX {
        let Some(from) = next.filter(|_| items.len() < query.limit && bytes < query.bytes_max)
        else {
            break;
        };
        let names;
        (names, next) = db.names(from, LISTED_STEP.min(query.limit - items.len()))?;
        let is_selected =
            |it: &KeyName| it.key_type == Some(key_type) && it.key.starts_with(&query.prefix);
        let mut last_cursor = None;
        for KeyName { token, key, .. } in names.into_iter().filter(is_selected) {
            let cursor = token.0 >> CURSOR_SHIFT;
            if bytes >= query.bytes_max && last_cursor != Some(cursor) {
                next = Some(token);
                break;
            }
            last_cursor = Some(cursor);
            let text = if key_type == KeyType::String {
                text(db, &key)?
            } else {
                None
            };
            bytes += key.len() + text.as_ref().map_or(0, Bytes::len);
            let item = match (query.listed, text) {
                (Listed::Values, Some(text)) => Some(ListItem::Value(value(live(db, &key)?(text)))),
                (_, Some(text)) => parse_integer(&text).map(|sum| ListItem::Counter(sum.into())),
                (_, None) => Some(ListItem::Collection),
            };
            items.extend(item.map(|item| (key, item)));
        }
    }
    let next = next.map(|next| (next.0 >> CURSOR_SHIFT).to_string().into());
    Ok(Data::Keys(KeyPage { items, next }))
}

pub(super) fn count(db: &mut Db<'_>, from: Token) -> Result<KeyAnswer> {
    if from == Token(0)
        && let Some(census) = db.census()?
    {
        return Ok(KeyAnswer::Counted(census.databases, None));
    }
    let (names, next) = db.all_names(from, COUNTED_STEP)?;
    let mut counts: BTreeMap<u8, KeyCount> = BTreeMap::new();
    for name in names {
        let count = counts.entry(client_key(&name.key).0).or_default();
        count.keys += 1;
        count.expiring += u64::from(name.expires);
    }
    Ok(KeyAnswer::Counted(counts, next))
}

/// Returns a constructor for the values of a key. The time and region of their writes are unknown.
fn live(db: &mut Db<'_>, key: &Bytes) -> Result<impl Fn(Bytes) -> LiveValue + use<>> {
    let expires = db.expires(key)?.map(|at| Wall(at.saturating_mul(1000)));
    let region = db.region;
    Ok(move |value| LiveValue {
        value,
        timestamp: Timestamp::ZERO,
        region,
        expires,
    })
}

/// A field expires at its own deadline or with its key, whichever comes first.
fn with_deadline(mut value: LiveValue, hash: Option<&Hash>, name: &Bytes) -> LiveValue {
    let own = hash.and_then(|hash| hash.deadline(name));
    let own = own.map(|at| Wall(at.saturating_mul(1000)));
    value.expires = value.expires.into_iter().chain(own).min();
    value
}

fn value(live: LiveValue) -> Value {
    Value {
        etag: Some(etag(&live.value)),
        live: vec![live],
        ..Value::default()
    }
}
