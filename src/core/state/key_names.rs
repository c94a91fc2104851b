//! Finds the keys of a `redis` keyspace: all that exist, and those whose deadlines have passed.

use std::ops::{ControlFlow, RangeInclusive};

use bytes::Bytes;

use crate::part::split_stored;
use crate::record::Record;
use crate::store::{ColumnFamily, Span, StoreError, decode_value};
use crate::{KeyspaceId, Part, PartitionId, Read, RecordKey, Token, VersionVector, Wall};

use super::garbage::names_in;
use super::key_view::{Clears, KeyTime, KeyType, KeyView, expiry, latest};
use super::merge::partition_span;
use super::names;

/// After so many records that a listing does not need, it seeks the next one that it may need.
const STEPS_MAX: usize = 32;

/// A key in a listing.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct KeyName {
    /// Its hash. Keys are listed in the order of these.
    pub token: Token,
    /// The key.
    pub key: Bytes,
    /// Its type. `None` if all that it has is expired.
    pub key_type: Option<KeyType>,
}

/// Up to `most` keys of a partition, of `partitions` in its keyspace, from a token on. Keys with equal upper 52 bits of their tokens
/// are never separated.
pub fn key_names(
    partition: PartitionId,
    partitions: u16,
    (from, most): (Token, usize),
    time: KeyTime,
    store: &(impl Read + ?Sized),
) -> Result<Vec<KeyName>, StoreError> {
    let mut found: Vec<KeyName> = Vec::new();
    let mut clears = Clears::default();
    // The stored key of the current client key.
    let mut current: Vec<u8> = Vec::new();
    let mut needed = partition.keyspace.0.to_be_bytes().to_vec();
    needed.extend(from.0.to_be_bytes());
    let mut visit = |name: &[u8], stored: &Bytes, needed: &mut Vec<u8>| {
        let (Some((prefix, _)), Some(key)) = (split_stored(name), RecordKey::of_stored(name))
        else {
            return Ok(ControlFlow::Continue(()));
        };
        let token = Token::of(&key.key);
        if prefix != current {
            let is_apart = |last: &KeyName| last.token.0 >> 12 != token.0 >> 12;
            if found.len() >= most && found.last().is_some_and(is_apart) {
                return Ok(ControlFlow::Break(()));
            }
            (current, clears) = (prefix.to_vec(), Clears::default());
        }
        let record = decode_value(ColumnFamily::Records, name, stored)?;
        if let Some((first, record)) = clears.live(&key.part, record) {
            let view = KeyView::open(partition.keyspace, &key.key, time, store)?;
            let key_type = match view.show(record).value {
                Some(_) => Some(first),
                None => view.first(store)?.key_type,
            };
            let key = key.key;
            found.push(KeyName {
                token,
                key,
                key_type,
            });
            *needed = view.span().to.unwrap_or_default();
        }
        Ok(ControlFlow::Continue(()))
    };
    let mut span = partition_span(partition, partitions);
    let mut failed = Ok(());
    loop {
        span = span.starting_at(&needed);
        let mut steps = 0;
        store.range(ColumnFamily::Records, &span, &mut |name, stored| {
            if name < needed.as_slice() {
                steps += 1;
                return if steps < STEPS_MAX {
                    ControlFlow::Continue(())
                } else {
                    ControlFlow::Break(())
                };
            }
            steps = 0;
            visit(name, stored, &mut needed).unwrap_or_else(|error| {
                failed = Err(error);
                ControlFlow::Break(())
            })
        })?;
        if steps < STEPS_MAX {
            return failed.map(|()| found);
        }
    }
}

/// The tokens of all keys that have any records, from one token to another. `None` if there are more than `most` records.
pub fn key_tokens(
    keyspace: KeyspaceId,
    (first, last): (Token, Token),
    most: usize,
    store: &(impl Read + ?Sized),
) -> Result<Option<Vec<Token>>, StoreError> {
    let name = |token: Token| [&keyspace.0.to_be_bytes()[..], &token.0.to_be_bytes()].concat();
    let span = Span {
        from: name(first),
        to: Span::prefix(&name(last)).to,
    };
    let names = names_in(ColumnFamily::Records, &span, most + 1, store)?;
    if names.len() > most {
        return Ok(None);
    }
    let tokens = names.iter().filter_map(|name| {
        let (_, rest) = name.split_first_chunk::<4>()?;
        Some(Token(u64::from_be_bytes(*rest.first_chunk()?)))
    });
    let mut tokens: Vec<Token> = tokens.collect();
    tokens.dedup();
    Ok(Some(tokens))
}

/// Which expired keys can be deleted.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Sweepable {
    /// Their deadlines.
    pub deadlines: RangeInclusive<Wall>,
    /// The changes that all regions have. The expiry must be among them.
    pub stable: VersionVector,
}

/// Keys that can be deleted. It looks at up to `most`.
pub fn expired_keys(
    partition: PartitionId,
    Sweepable { deadlines, stable }: &Sweepable,
    most: usize,
    store: &(impl Read + ?Sized),
) -> Result<Vec<Bytes>, StoreError> {
    let span = names::deadlines(partition, *deadlines.start(), *deadlines.end());
    let names = names_in(ColumnFamily::Meta, &span, most, store)?;
    let mut keys = Vec::new();
    for (_, key) in names.iter().filter_map(|name| names::key_of_deadline(name)) {
        let key = Bytes::copy_from_slice(key);
        let expiry = latest(partition.keyspace, &key, Part::Expiry, store)?;
        if expiry.is_some_and(|expiry| stable.covers(expiry.dot)) {
            keys.push(key);
        }
    }
    Ok(keys)
}

/// The first deadline of any key from a time on.
pub(super) fn first_deadline(
    partition: PartitionId,
    from: Wall,
    store: &impl Read,
) -> Result<Option<Wall>, StoreError> {
    let span = names::deadlines(partition, from, Wall(u64::MAX));
    let first = names_in(ColumnFamily::Meta, &span, 1, store)?.pop();
    Ok(first.and_then(|name| Some(names::key_of_deadline(&name)?.0)))
}

/// The deadline in a stored [`Part::Expiry`].
pub(super) fn stored_expiry(name: &[u8], stored: Option<&Bytes>) -> Option<Wall> {
    match decode_value(ColumnFamily::Records, name, stored?) {
        // Up to level 6, the expiry of a swept key stays for a while. The key is swept once.
        Ok(Record::Latest(version)) if version.expires.is_none() => expiry(&version.value?),
        Ok(_) | Err(_) => None,
    }
}
