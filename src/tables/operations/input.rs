//! Parses requests, and checks the constraints of their parameters.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::ops::RangeInclusive;

use serde::Deserialize;
use sterna_core::tables::ItemKey;
use sterna_wire::{RawJson, json_tree};

use crate::parameters::{Json, Object, array, boolean, get, object, string};
use crate::{Attribute, Error, ErrorKind, Freshness, Item, Table};

/// The most items in a transaction.
pub(super) const TRANSACTION_ITEMS_MAX: usize = 100;
/// The most memory for a parsed request, without its strings. That suffices for the worst valid item, a list of 200,000 booleans.
const TREE_BYTES_MAX: usize = 160 << 20;
/// The memory that a parsed JSON object takes at least.
const OBJECT_BYTES: usize = 640;
/// About the memory for each further member of an object or array.
const MEMBER_BYTES: usize = 128;

/// Parses a request, or one write of several. The result may be much larger than the text, so callers drop it before they wait for items.
pub fn parse(text: &[u8]) -> Result<Object, Error> {
    if text.len() > TREE_BYTES_MAX / OBJECT_BYTES && tree_bytes(text) > TREE_BYTES_MAX {
        return Err(Error::validation(
            "Item size has exceeded the maximum allowed size: the request has too many values",
        ));
    }
    json_tree::parse_object(text).map_err(|cause| unparsable(&cause))
}

/// Deserializes a request or a part of it, and also returns it as a raw value.
pub(super) fn deserialize<'a, T: Deserialize<'a>>(
    text: &'a [u8],
) -> Result<(T, RawJson<'a>), Error> {
    let text = str::from_utf8(text).map_err(|cause| unparsable(&cause))?;
    RawJson::parse_as(text).map_err(|cause| unparsable(&cause))
}

fn unparsable(cause: &dyn Display) -> Error {
    if cause.to_string().starts_with("recursion limit") {
        return Error::validation("The request has nested levels beyond the supported limit");
    }

    Error::new(
        ErrorKind::Serialization,
        format!("Cannot parse the JSON of the request: {cause}"),
    )
}

/// Estimates the memory for parsed JSON.
fn tree_bytes(text: &[u8]) -> usize {
    let (mut bytes, mut is_in_string, mut total) = (text.iter(), false, 0);
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => drop(bytes.next()),
            b'{' if !is_in_string => total += OBJECT_BYTES,
            b'[' | b',' if !is_in_string => total += MEMBER_BYTES,
            _ => {}
        }
    }
    total
}

pub(super) fn optional<'a, T>(
    request: &'a Object,
    name: &str,
    read: fn(&'a Json) -> Result<T, Error>,
) -> Result<Option<T>, Error> {
    get(request, name).map(read).transpose()
}

pub(super) fn required<'a, T>(
    request: &'a Object,
    name: &str,
    read: fn(&'a Json) -> Result<T, Error>,
) -> Result<T, Error> {
    read(get(request, name).ok_or_else(|| missing(name))?)
}

pub(super) fn strings(json: &Json) -> Result<Vec<String>, Error> {
    array(json)?
        .iter()
        .map(|it| string(it).map(str::to_owned))
        .collect()
}

pub(super) fn integer(
    request: &Object,
    name: &str,
    range: RangeInclusive<u32>,
) -> Result<Option<u32>, Error> {
    let Some(json) = get(request, name) else {
        return Ok(None);
    };
    let no_integer = || {
        Error::new(
            ErrorKind::Serialization,
            format!("{name} must be an integer"),
        )
    };
    match u32::try_from(json.as_i64().ok_or_else(no_integer)?) {
        Ok(number) if range.contains(&number) => Ok(Some(number)),
        _ => Err(violation(
            name,
            &format_args!("have a value from {} to {}", range.start(), range.end()),
        )),
    }
}

/// A parameter that has one of a few values.
pub(super) fn choice<'a>(
    request: &'a Object,
    name: &str,
    allowed: &[&str],
) -> Result<Option<&'a str>, Error> {
    check_choice(name, optional(request, name, string)?, allowed)
}

pub(super) fn check_choice<'a>(
    name: &str,
    value: Option<&'a str>,
    allowed: &[&str],
) -> Result<Option<&'a str>, Error> {
    match value.filter(|it| !allowed.contains(it)) {
        Some(other) => Err(violation(
            name,
            &format_args!("be one of {}, not {other}", allowed.join(", ")),
        )),
        None => Ok(value),
    }
}

/// The only one of several members that an entry has, with the meaning of its name.
pub(super) fn variant<'a, T: Copy>(
    entry: &'a Object,
    variants: &[(&str, T)],
) -> Result<(T, &'a Object), Error> {
    let mut present = variants
        .iter()
        .filter_map(|(name, meaning)| Some((*meaning, get(entry, name)?)));
    let (Some((meaning, json)), None) = (present.next(), present.next()) else {
        let names = Vec::from_iter(variants.iter().map(|(name, _)| *name)).join(", ");
        return Err(Error::validation(format!(
            "Each entry must have exactly one of {names}"
        )));
    };
    Ok((meaning, object(json)?))
}

pub(super) fn check_length(
    name: &str,
    length: usize,
    range: RangeInclusive<usize>,
) -> Result<(), Error> {
    let (relation, limit) = match range.into_inner() {
        (min, _) if length < min => ("greater", min),
        (_, max) if length > max => ("less", max),
        _ => return Ok(()),
    };
    Err(violation(
        name,
        &format_args!("have length {relation} than or equal to {limit}"),
    ))
}

pub(super) fn first_duplicate<T: Ord>(values: impl IntoIterator<Item = T>) -> Option<T> {
    let mut distinct = BTreeSet::new();
    values.into_iter().find_map(|value| distinct.replace(value))
}

/// Refuses a batch or transaction that names an item twice.
pub(super) fn check_distinct<T: Ord>(keys: impl IntoIterator<Item = T>) -> Result<(), Error> {
    let message = "Provided list of item keys contains duplicates: a request cannot include multiple operations on one item";
    first_duplicate(keys).map_or(Ok(()), |_| Err(Error::validation(message)))
}

/// Encodes a primary key, which must have no other attributes.
pub(super) fn primary_key(table: &Table, key: &Item) -> Result<ItemKey, Error> {
    let schema = &table.description.key;
    let is_present = |it: &Attribute| {
        key.get(&it.name)
            .is_some_and(|value| value.scalar_type() == Some(it.kind))
    };
    if key.len() != schema.attributes().count() || !schema.attributes().all(is_present) {
        return Err(Error::validation(
            "The provided key element does not match the schema",
        ));
    }
    schema.of_item(key)
}

pub(super) fn freshness(request: &Object) -> Result<Freshness, Error> {
    Ok(match optional(request, "ConsistentRead", boolean)? {
        Some(true) => Freshness::Consistent,
        Some(false) | None => Freshness::Default,
    })
}

pub(super) fn missing(name: &str) -> Error {
    violation(name, &"not be null")
}

pub(super) fn violation(name: &str, constraint: &dyn Display) -> Error {
    Error::validation(format!(
        "Value at '{name}' failed to satisfy constraint: Member must {constraint}"
    ))
}
