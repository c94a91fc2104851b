//! The commands for [consumer groups](crate::types::groups).

mod claim;
mod info;
mod lag;
mod manage;
mod pending;
mod read;

use std::cmp::Ordering;
use std::ops::RangeInclusive;

use bytes::Bytes;

use super::{Blocks, Command, Keys};
use crate::db::{Class, Db};
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::{Group, check_name};
use crate::types::stream::Stream;

// Consumers must be able to drain a stream when the disk is nearly full, so their commands count as removals.
pub(super) const COMMANDS: &[Command] = &[
    Command::write("xgroup", -2, Keys::SECOND, manage::xgroup),
    Command::remove("xreadgroup", -7, Keys::Streams, read::xreadgroup)
        .reading()
        .blocking(Blocks::ForOption),
    Command::remove("xack", -4, Keys::FIRST, pending::xack),
    Command::read("xpending", -3, Keys::FIRST, pending::xpending),
    Command::remove("xclaim", -6, Keys::FIRST, claim::xclaim).reading(),
    Command::remove("xautoclaim", -6, Keys::FIRST, claim::xautoclaim).reading(),
    Command::read("xinfo", -2, Keys::SECOND, info::xinfo),
];

/// A stream and one of its groups, if both exist. The stream may lack entries that the command has not loaded.
fn find<'a>(
    db: &'a mut Db<'_>,
    key: &Bytes,
    name: &Bytes,
) -> Result<Option<(&'a Stream, &'a Group)>> {
    let stream = db.read_ends::<Stream>(key, 0)?;
    Ok(stream.and_then(|stream| Some((stream, stream.groups.get(name)?))))
}

/// A stream and one of its groups, or the error `NOGROUP`.
fn existing<'a>(db: &'a mut Db<'_>, key: &Bytes, name: &Bytes) -> Result<(&'a Stream, &'a Group)> {
    find(db, key, name)?.ok_or_else(|| no_key_or_group(key, name, ""))
}

/// Loads up to `count` pending entries with these ids: those of one consumer, or all.
fn load_pending(
    db: &mut Db<'_>,
    (key, name): (&Bytes, &Bytes),
    ids: RangeInclusive<EntryId>,
    consumer: Option<&Bytes>,
    count: usize,
) -> Result<()> {
    let (_, group) = existing(db, key, name)?;
    let pending = group.pending_in(ids, consumer).take(count);
    let places = Vec::from_iter(pending.map(|(place, _)| place));
    db.load_entries(key, &places)
}

/// The number of consumers in a group, for [`emit_consumer_change`]. 0 while stream events are off.
fn count_consumers(db: &mut Db<'_>, key: &Bytes, name: &Bytes) -> Result<usize> {
    if !db.notifies() || !db.notifies_of(Class::Stream) {
        return Ok(0);
    }
    Ok(existing(db, key, name)?.1.consumer_count())
}

/// Emits the event of a delivery, which may create its consumer, or take the last entry of one that another region deleted.
fn emit_consumer_change(db: &mut Db<'_>, key: &Bytes, name: &Bytes, before: usize) -> Result<()> {
    match count_consumers(db, key, name)?.cmp(&before) {
        Ordering::Greater => db.emit(Class::Stream, "xgroup-createconsumer", key),
        Ordering::Less => db.emit(Class::Stream, "xgroup-delconsumer", key),
        Ordering::Equal => {}
    }
    Ok(())
}

fn no_key_or_group(key: &Bytes, name: &Bytes, context: &str) -> Error {
    let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
    format!("NOGROUP No such key '{key}' or consumer group '{name}'{context}").into()
}

fn no_group(key: &Bytes, name: &Bytes) -> Error {
    let (key, name) = (String::from_utf8_lossy(key), String::from_utf8_lossy(name));
    format!("NOGROUP No such consumer group '{name}' for key name '{key}'").into()
}

fn wrong_subcommand(command: &str, name: &Bytes) -> Error {
    let name = String::from_utf8_lossy(name);
    format!("ERR unknown subcommand or wrong number of arguments for '{name}'. Try {command} HELP.")
        .into()
}

/// Checks the name of a consumer, and copies it out of the request buffer.
fn consumer_name(name: &Bytes) -> Result<Bytes> {
    check_name(name)?;
    Ok(Bytes::copy_from_slice(name))
}

/// The size of what a command has delivered. The command stops before it gets too large, because each retry would be refused, too.
#[derive(Default)]
struct DeliverySize {
    reply_bytes: usize,
    pending_bytes: usize,
}

impl DeliverySize {
    const REPLY_BYTES_FULL: usize = 4 << 20;
    /// The records of pending entries must fit into a statement of a strong keyspace.
    const PENDING_BYTES_FULL: usize = 3 << 19;
    /// The approximate size of a pending entry's record, without the names of its group and consumer.
    const PENDING_BYTES: usize = 150;

    fn has_capacity(&self) -> bool {
        self.reply_bytes < Self::REPLY_BYTES_FULL && self.pending_bytes < Self::PENDING_BYTES_FULL
    }

    fn add(&mut self, entry: Option<&Bytes>, group: &Bytes, consumer: &Bytes) {
        self.reply_bytes += entry.map_or(0, Bytes::len);
        self.pending_bytes += Self::PENDING_BYTES + group.len() + consumer.len();
    }
}
