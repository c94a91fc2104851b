//! Writes. Whatever can fail is done before the first change.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::{KeyAnswer, KeyError, KeyWrite};
use sterna_core::{Collection, Condition, Denied, WriteOp};

use super::{Result, check_type, counter, etag, text};
use crate::db::{Class, Db};
use crate::types::hash::Hash;
use crate::types::set::Set;
use crate::types::text::Text;

const OVERFLOW: KeyError = KeyError::Denied(Denied::CounterRange);

/// Evaluates a write, and publishes the events of the equivalent commands.
pub(super) fn write(db: &mut Db<'_>, write: &KeyWrite) -> Result<KeyAnswer> {
    if !db.notifies() {
        return apply(db, write);
    }
    let key = &write.key;
    db.catch_up_on(key)?;
    let existing = db.begin_events(&[key])?;
    let answer = apply(db, write)?;
    db.end_command();
    if db.has_changed(key) {
        db.publish_events(&[key], existing)?;
    }
    Ok(answer)
}

fn apply(db: &mut Db<'_>, write: &KeyWrite) -> Result<KeyAnswer> {
    let KeyWrite { key, op, .. } = write;
    db.needs_space = !op.frees_space();
    if db.needs_space && db.is_space_low {
        return Err(KeyError::DiskFull.into());
    }
    if db.needs_space
        && let Some(eviction) = db.await_write_budget()?
    {
        return Err(KeyError::Full(eviction).into());
    }
    if let Some(condition) = write.condition {
        check(db, key, condition)?;
    }
    let (mut new_etag, mut sum) = (None, None);
    match op {
        WriteOp::Put { value, .. } => {
            if matches!(write.condition, Some(Condition::Matches(_))) {
                db.set_existing_text(key, detach(value), false)?;
            } else {
                db.set_text(key, detach(value), false)?;
            }

            let millis = write
                .ttl
                .map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
            db.set_expires(key, millis.map(|millis| db.now.saturating_add(millis)))?;
            new_etag = Some(etag(value));
            db.emit(Class::String, "set", key);
            if millis.is_some() {
                db.emit(Class::Generic, "expire", key);
            }
        }
        WriteOp::Delete { .. } => drop(db.delete(key)?),
        WriteOp::Add(delta) => {
            counter(text(db, key)?)?
                .checked_add(*delta)
                .ok_or(OVERFLOW)?;
            sum = db.write::<Text>(key)?.add(*delta);
            db.emit(Class::String, "incrby", key);
        }
        WriteOp::ResetCounter => {
            counter(text(db, key)?)?;
            db.delete(key)?;
            sum = Some(0);
        }
        WriteOp::Clear(collection) => {
            match collection {
                Collection::Set => check_type::<Set>(db, key)?,
                Collection::Map => check_type::<Hash>(db, key)?,
            }
            db.delete(key)?;
        }
        WriteOp::ChangeSet { add, remove } => {
            check_type::<Set>(db, key)?;
            add.iter().try_for_each(|member| db.check_name(member))?;
            let set = db.write_named::<Set>(key, add.iter().chain(remove))?;
            for member in remove {
                set.remove(member);
            }
            for member in add {
                set.add(&detach(member));
            }
            db.note_added(key, add);
            db.emit_counted(Class::Set, "srem", key, remove.len());
            db.emit_counted(Class::Set, "sadd", key, add.len());
        }
        WriteOp::ChangeMap { put, add, remove } => change_map(db, key, put, add, remove)?,
        WriteOp::Change(_)
        | WriteOp::Update(_)
        | WriteOp::LifecycleUpdate(..)
        | WriteOp::CausalUpdate(..)
        | WriteOp::DependentUpdate(..)
        | WriteOp::PatchedUpdate(..)
        | WriteOp::Edit(_)
        | WriteOp::Tables(_)
        | WriteOp::SetCounter(..)
        | WriteOp::PutSiblings { .. }
        | WriteOp::Flush(_) => {
            return Err(KeyError::Invalid.into());
        }
    }
    Ok(KeyAnswer::Written {
        etag: new_etag,
        counter: sum.map(i128::from),
    })
}

fn check(db: &mut Db<'_>, key: &Bytes, condition: Condition) -> Result<()> {
    let current = text(db, key)?.map(|text| etag(&text));
    let wanted = match condition {
        Condition::Absent => None,
        Condition::Matches(etag) => Some(etag),
    };
    if current != wanted {
        return Err(KeyError::Denied(Denied::Condition(current)).into());
    }
    Ok(())
}

fn change_map(
    db: &mut Db<'_>,
    key: &Bytes,
    put: &[(Bytes, Bytes)],
    add: &[(Bytes, i64)],
    remove: &[Bytes],
) -> Result<()> {
    check_type::<Hash>(db, key)?;
    let added = add.iter().map(|(name, _)| name);
    let written = put.iter().map(|(name, _)| name).chain(added.clone());
    written.clone().try_for_each(|name| db.check_name(name))?;
    put.iter()
        .try_for_each(|(_, value)| db.check_length(value.len()))?;
    let (hash, mut sums) = (db.read_named::<Hash>(key, added)?, BTreeMap::new());
    for (name, delta) in add {
        let stored = counter(hash.and_then(|hash| hash.get(name)))?;
        let sum = sums.entry(name).or_insert(stored);
        *sum = sum.checked_add(*delta).ok_or(OVERFLOW)?;
    }
    let hash = db.write_named::<Hash>(key, written.chain(remove))?;
    for (name, delta) in add {
        hash.add(&detach(name), *delta);
    }
    for (name, value) in put {
        hash.set(&detach(name), detach(value));
    }
    for name in remove {
        hash.remove(name);
    }
    db.note_independent(key, put.iter().map(|(name, _)| name));
    db.emit_counted(Class::Hash, "hincrby", key, add.len());
    db.emit_counted(Class::Hash, "hset", key, put.len());
    db.emit_counted(Class::Hash, "hdel", key, remove.len());
    Ok(())
}

/// A copy that does not keep the whole request in memory.
fn detach(bytes: &Bytes) -> Bytes {
    Bytes::copy_from_slice(bytes)
}
