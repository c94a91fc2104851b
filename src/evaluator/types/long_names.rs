//! Members and fields that are too long for the name of a record.
//!
//! The record is named by an *alias*, which has the SHA-256 of the name, and its value begins with the name. A counter has no such value,
//! so these members and fields have none: an addition writes the sum.

use aws_lc_rs::digest::{SHA256, SHA256_OUTPUT_LEN, digest};
use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use sterna_core::Element;

/// The longest name that is stored as it is. Stored data depends on it, so it cannot change.
const SHORT_BYTES_MAX: usize = 8 << 10;
/// An alias begins with these random bytes.
const MARK: &[u8; 16] = b"\xff\x8e\x1b\xd4\x67\x00\xa9\x3c\xf2\x55\x91\x0d\xc8\x7a\xe3\x26";
const ALIAS_BYTES: usize = MARK.len() + SHA256_OUTPUT_LEN;

/// Whether a name is stored under an alias: it is too long, or looks like an alias itself.
pub(crate) fn is_long(name: &[u8]) -> bool {
    name.len() > SHORT_BYTES_MAX || is_alias(name)
}

/// Whether a stored name is an alias.
pub(crate) fn is_alias(stored: &[u8]) -> bool {
    stored.len() == ALIAS_BYTES && stored.starts_with(MARK)
}

/// The length of a name in the store.
pub(crate) fn stored_bytes(name: &[u8]) -> usize {
    if is_long(name) {
        ALIAS_BYTES
    } else {
        name.len()
    }
}

/// A name as it is stored.
pub(crate) fn stored(name: &Bytes) -> Bytes {
    if is_long(name) {
        [MARK, digest(&SHA256, name).as_ref()].concat().into()
    } else {
        name.clone()
    }
}

/// The name of a member or field. The deadline of a field always has the stored name.
pub(crate) fn name_of(element: &mut Element) -> Option<&mut Bytes> {
    match element {
        Element::Field(name)
        | Element::FieldCounter(name)
        | Element::Member(name)
        | Element::Score(name)
        | Element::AddedScore(name) => Some(name),
        Element::Value
        | Element::Clear(_)
        | Element::Counter
        | Element::Conflict(_)
        | Element::IdempotencyKey(_)
        | Element::Expiry
        | Element::FieldDeadline(_)
        | Element::TableItem(_)
        | Element::Floor
        | Element::Birth(_)
        | Element::Item(_) => None,
    }
}

/// Replaces a long name with its alias, and returns the alias and the name.
pub(crate) fn shorten(element: &mut Element) -> Option<(Bytes, Bytes)> {
    let name = name_of(element).filter(|name| is_long(name))?;
    let alias = stored(name);
    Some((alias.clone(), std::mem::replace(name, alias)))
}

/// The stored value of a member or field with a long name.
pub(crate) fn join(name: &[u8], value: &[u8]) -> Bytes {
    let mut stored = BytesMut::with_capacity(4 + name.len() + value.len());
    stored.put_u32(u32::try_from(name.len()).unwrap_or(u32::MAX));
    stored.put_slice(name);
    stored.put_slice(value);
    stored.freeze()
}

/// The inverse of [`join`].
pub(crate) fn split(mut stored: Bytes) -> Option<(Bytes, Bytes)> {
    let length = usize::try_from(stored.try_get_u32().ok()?).ok()?;
    (length <= stored.len()).then(|| (stored.split_to(length), stored))
}
