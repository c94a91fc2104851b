//! `XCLAIM` and `XAUTOCLAIM`: a consumer takes over pending entries, also those of other regions.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::lag::integer;
use super::{
    DeliverySize, consumer_name, count_consumers, emit_consumer_change, existing, load_pending,
};
use crate::commands::arguments::Arguments;
use crate::commands::streams::{entry, first_id};
use crate::db::Db;
use crate::db::groups::Arrivals;
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::{Name, Pending, Progress, Record};
use crate::types::stream::{EntryKey, Stream};
use crate::{REPLY_BYTES_MAX, REPLY_TOO_LARGE};

/// How many entries `XAUTOCLAIM` takes without `COUNT`.
const COUNT_DEFAULT: usize = 100;
/// The greatest `COUNT` that Redis accepts.
const COUNT_MAX: i64 = i64::MAX / 16;
/// `XAUTOCLAIM` examines at most `COUNT` times this many pending entries.
const ATTEMPTS_FACTOR: usize = 10;

/// The options and results of one `XCLAIM` or `XAUTOCLAIM`.
struct Claim<'a> {
    group: &'a Bytes,
    consumer: Bytes,
    arrivals: Arrivals<'a>,
    now: u64,
    idle_min: i64,
    /// The new delivery time of claimed entries, and their new delivery count if `RETRYCOUNT` is given.
    time: u64,
    deliveries: Option<i64>,
    /// `FORCE`: also claim entries that are not pending.
    is_forced: bool,
    /// `JUSTID`: the claim does not count as a delivery.
    is_just_id: bool,
    /// The replies for the claimed entries, and for the deleted ones.
    claimed: Vec<Reply>,
    deleted: Vec<Reply>,
    delivered: DeliverySize,
}

impl<'a> Claim<'a> {
    fn new<'d: 'a>(db: &Db<'d>, key: &Bytes, group: &'a Bytes, consumer: &Bytes) -> Result<Self> {
        Ok(Self {
            group,
            consumer: consumer_name(consumer)?,
            arrivals: db.arrivals(key)?,
            now: db.now,
            idle_min: 0,
            time: db.now,
            deliveries: None,
            is_forced: false,
            is_just_id: false,
            claimed: Vec::new(),
            deleted: Vec::new(),
            delivered: DeliverySize::default(),
        })
    }

    /// Claims an entry if it is idle. If it was deleted, it is no longer pending.
    fn take(&mut self, stream: &mut Stream, place: EntryKey) -> Result<()> {
        let Some(group) = stream.groups.get(self.group) else {
            return Ok(());
        };
        let generation = group.generation();
        let (pending, id) = (group.pending().get(&place), Reply::Bulk(place.0.into()));
        let Some(stored) = stream.get(place) else {
            if pending.is_some() && self.arrivals.is_deleted(stream, self.group, place)? {
                stream
                    .groups
                    .remove(self.group, &Name::Pending(place, generation));
                self.deleted.push(id);
                self.delivered.add(None, self.group, &self.consumer);
            }
            return Ok(());
        };
        let is_idle = |it: &Pending| integer(self.now.saturating_sub(it.time)) >= self.idle_min;
        if !pending.map_or(self.is_forced, is_idle) {
            return Ok(());
        }
        let before = pending.map_or(1, |pending| pending.deliveries);
        let counted = before.saturating_add(i64::from(!self.is_just_id));
        let pending = Pending {
            consumer: self.consumer.clone(),
            time: self.time,
            deliveries: self.deliveries.unwrap_or(counted),
        };
        let sent = (!self.is_just_id).then_some(stored);
        self.delivered.add(sent, self.group, &self.consumer);
        self.claimed.push(if self.is_just_id {
            id
        } else {
            entry((place.0, stored))
        });
        let groups = &mut stream.groups;
        groups.put(self.group, Record::Pending(place, generation, pending));
        if self.claimed.len() == 1 {
            groups.put(
                self.group,
                Record::Consumer(self.consumer.clone(), self.now),
            );
        }
        Ok(())
    }

    /// Reads the options of `XCLAIM`. Returns `LASTID`.
    fn read_options(&mut self, mut arguments: Arguments<'_>) -> Result<EntryId> {
        let (mut last, mut time) = (EntryId::ZERO, -1);
        while let Ok(option) = arguments.next() {
            let has_value = !arguments.is_empty();
            let mut value = |what| number(&mut arguments, what, "XCLAIM");
            match option.to_ascii_lowercase().as_slice() {
                b"force" => self.is_forced = true,
                b"justid" => self.is_just_id = true,
                b"idle" if has_value => {
                    time = integer(self.now).saturating_sub(value("IDLE option")?);
                }
                b"time" if has_value => time = value("TIME option")?,
                b"retrycount" if has_value => {
                    self.deliveries = Some(value("RETRYCOUNT option")?).filter(|count| *count >= 0);
                }
                b"lastid" if has_value => last = EntryId::parse(arguments.next()?, 0)?,
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(format!("ERR Unrecognized XCLAIM option '{option}'").into());
                }
            }
        }
        self.time = u64::try_from(time).map_or(self.now, |time| time.min(self.now));
        Ok(last)
    }
}

pub(super) fn xclaim(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name, consumer) = (arguments.next()?, arguments.next()?, arguments.next()?);
    let before = existing(db, key, name)?.1.progress().clone();
    let (mut claim, region) = (Claim::new(db, key, name, consumer)?, db.region);
    claim.idle_min = number(&mut arguments, "min-idle-time", "XCLAIM")?;
    let rest = arguments.rest();
    let ids: Vec<EntryId> = (rest.iter().map_while(|id| EntryId::parse(id, 0).ok())).collect();
    let last = claim.read_options(Arguments::new(rest.get(ids.len()..).unwrap_or_default()))?;

    if claim.is_forced {
        db.read::<Stream>(key)?;
    }
    for id in &ids {
        load_pending(db, (key, name), *id..=*id, None, usize::MAX)?;
    }

    let consumers = count_consumers(db, key, name)?;
    let stream = db.write_ends::<Stream>(key, 0)?;
    if last > before.last {
        let passed = Progress {
            last,
            floor: last,
            read: before.read,
            ..Progress::default()
        };
        stream.groups.advance(name, region, &passed);
    }
    let mut bytes = 0;
    for id in ids {
        let earlier = claim.claimed.len();
        let group = stream.groups.get(name).into_iter();
        let pending = group.flat_map(|group| group.pending_in(id..=id, None));
        let places = pending.map(|(place, _)| place).chain(stream.places_of(id));
        for place in places.collect::<BTreeSet<EntryKey>>() {
            claim.take(stream, place)?;
        }
        // A command may name the same entry many times.
        bytes += claim
            .claimed
            .iter()
            .skip(earlier)
            .map(Reply::size)
            .sum::<usize>();
        if bytes > REPLY_BYTES_MAX {
            return Err(REPLY_TOO_LARGE);
        }
    }
    emit_consumer_change(db, key, name, consumers)?;
    Ok(Reply::Array(claim.claimed))
}

pub(super) fn xautoclaim(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name, consumer) = (arguments.next()?, arguments.next()?, arguments.next()?);
    let mut claim = Claim::new(db, key, name, consumer)?;
    claim.idle_min = number(&mut arguments, "min-idle-time", "XAUTOCLAIM")?;
    let (from, mut limit) = (first_id(arguments.next()?)?, COUNT_DEFAULT);
    while !arguments.is_empty() {
        if arguments.len() > 1 && arguments.accept("count") {
            let error = "ERR COUNT must be > 0";
            limit = arguments.at_least(1, error)?;
            if integer(limit) > COUNT_MAX {
                return Err(Error::new(error));
            }
        } else if arguments.accept("justid") {
            claim.is_just_id = true;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let attempts = limit.saturating_mul(ATTEMPTS_FACTOR);
    load_pending(
        db,
        (key, name),
        from..=EntryId::MAX,
        None,
        attempts.saturating_add(1),
    )?;

    let (stream, group) = existing(db, key, name)?;
    // Entries that may not have arrived yet must not use up the attempts.
    let mut places = Vec::new();
    for (place, _) in group.pending_in(from..=EntryId::MAX, None) {
        if places.len() > attempts {
            break;
        }
        if stream.get(place).is_some() || claim.arrivals.is_deleted(stream, name, place)? {
            places.push(place);
        }
    }
    let consumers = count_consumers(db, key, name)?;
    let (stream, mut next) = (db.write_ends::<Stream>(key, 0)?, EntryId::ZERO);
    for (attempt, place) in places.into_iter().enumerate() {
        let is_full =
            claim.claimed.len() + claim.deleted.len() == limit || !claim.delivered.has_capacity();
        if attempt == attempts || is_full {
            next = place.0;
            break;
        }
        claim.take(stream, place)?;
    }
    emit_consumer_change(db, key, name, consumers)?;
    Ok(Reply::Array(vec![
        Reply::Bulk(next.into()),
        Reply::Array(claim.claimed),
        Reply::Array(claim.deleted),
    ]))
}

fn number(arguments: &mut Arguments<'_>, what: &str, command: &str) -> Result<i64> {
    let invalid = || format!("ERR Invalid {what} argument for {command}").into();
    arguments.integer().ok().ok_or_else(invalid)
}
