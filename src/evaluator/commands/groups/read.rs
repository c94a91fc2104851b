//! `XREADGROUP`.

use std::collections::BTreeSet;

use bytes::Bytes;
use sterna_core::evaluation::{Reply, Wanted};

use super::lag::Counts;
use super::{
    DeliverySize, consumer_name, count_consumers, emit_consumer_change, existing, find,
    load_pending, no_key_or_group,
};
use crate::commands::arguments::Arguments;
use crate::commands::streams::{by_stream, check_timeout, count, entry, keys_and_ids};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::{Pending, Progress, Record};
use crate::types::stream::Stream;

/// A consumer that gets no entry counts as seen at most once in this time.
const SEEN_EVERY_MS: u64 = 1_000;

/// The options and progress of one `XREADGROUP`.
struct Reader<'a> {
    group: &'a Bytes,
    consumer: Bytes,
    /// The limit on entries from each stream.
    limit: usize,
    /// False with `NOACK`: delivered entries do not become pending.
    acknowledges: bool,
    delivered: DeliverySize,
}

pub(super) fn xreadgroup(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (mut names, mut limit, mut waits, mut acknowledges) = (None, 0, false, true);
    while arguments.len() < 2 || !arguments.accept("streams") {
        let has_value = arguments.len() > 1;
        if has_value && arguments.accept("block") {
            check_timeout(db, arguments.next()?)?;
            waits = true;
        } else if has_value && arguments.accept("count") {
            limit = count(&mut arguments)?;
        } else if arguments.len() > 2 && arguments.accept("group") {
            names = Some((arguments.next()?, arguments.next()?));
        } else if arguments.accept("noack") {
            acknowledges = false;
        } else {
            return Err(Error::SYNTAX);
        }
    }
    let (keys, ids) = keys_and_ids(arguments.rest())?;
    let (group, consumer) = names.ok_or(Error::new("ERR Missing GROUP option for XREADGROUP"))?;
    let mut after = Vec::with_capacity(ids.len());
    for (key, id) in keys.iter().zip(ids) {
        if find(db, key, group)?.is_none() {
            let context = " in XREADGROUP with GROUP option";
            return Err(no_key_or_group(key, group, context));
        }
        after.push(parse_id(id)?);
    }
    let mut reader = Reader {
        group,
        consumer: consumer_name(consumer)?,
        limit: if limit == 0 { usize::MAX } else { limit },
        acknowledges,
        delivered: DeliverySize::default(),
    };
    let mut found = Vec::new();
    for (key, after) in keys.iter().zip(after) {
        let consumers = count_consumers(db, key, group)?;
        let entries = match after.next() {
            Some(from) => Some(reader.read_again(db, key, from)?),
            None => Some(reader.read_new(db, key)?).filter(|entries| !entries.is_empty()),
        };
        emit_consumer_change(db, key, group, consumers)?;
        found.extend(entries.map(|entries| (Reply::Bulk(key.clone()), Reply::Array(entries))));
    }
    if !found.is_empty() {
        Ok(by_stream(db, found))
    } else if waits {
        db.wait(keys, Wanted::Group(group.clone()), Reply::NullArray)
    } else {
        Ok(Reply::NullArray)
    }
}

/// The id after which pending entries are read. As in Redis, the greatest one stands for `>`.
fn parse_id(text: &[u8]) -> Result<EntryId> {
    match text {
        b">" => Ok(EntryId::MAX),
        [sign @ (b'$' | b'+')] => Err(format!(
            "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID would just return an empty result set.",
            char::from(*sign)
        ).into()),
        id => EntryId::parse(id, 0),
    }
}

impl Reader<'_> {
    /// Delivers entries that are new to the group. If there are none, it changes nothing, because a change would wake other readers.
    fn read_new(&mut self, db: &mut Db<'_>, key: &Bytes) -> Result<Vec<Reply>> {
        let (arrivals, now, region) = (db.arrivals(key)?, db.now, db.region);
        let len = db.load_undelivered(key, self.group, self.limit, &arrivals)?;

        let (stream, group) = existing(db, key, self.group)?;
        let (before, counts) = (group.progress(), Counts::of(stream, len));
        let mut delivered = Progress {
            last: before.last,
            read: before.read,
            ..Progress::default()
        };
        let first = |origin, after| Some((stream.ids_after(origin, after).next()?, origin));
        // The next entry of each region.
        let mut next: BTreeSet<_> = (stream.origins())
            .filter_map(|(origin, _)| first(origin, before.of(origin)))
            .collect();
        let (mut places, mut replies) = (Vec::new(), Vec::new());
        while replies.len() < self.limit
            && self.delivered.has_capacity()
            && let Some((id, origin)) = next.pop_first()
        {
            if !arrivals.is_entry_early((id, origin))?
                && let Some(stored) = stream.get((id, origin))
            {
                next.extend(first(origin, id));
                delivered.origins.insert(origin, id);
                if id > delivered.last {
                    (delivered.last, delivered.read) = (id, counts.with(id, &delivered));
                }
                self.delivered.add(Some(stored), self.group, &self.consumer);
                if self.acknowledges {
                    places.push((id, origin));
                }
                replies.push(entry((id, stored)));
            }
        }
        if replies.is_empty() {
            return Ok(replies);
        }
        let generation = group.generation();
        let groups = &mut db.write_ends::<Stream>(key, 0)?.groups;
        groups.advance(self.group, region, &delivered);
        groups.put(self.group, Record::Consumer(self.consumer.clone(), now));
        for place in places {
            groups.put(
                self.group,
                Record::Pending(place, generation, self.pending(now, 1)),
            );
        }
        Ok(replies)
    }

    /// Delivers the consumer's pending entries from an id on.
    fn read_again(&mut self, db: &mut Db<'_>, key: &Bytes, from: EntryId) -> Result<Vec<Reply>> {
        let (arrivals, now) = (db.arrivals(key)?, db.now);
        let ids = from..=EntryId::MAX;
        load_pending(
            db,
            (key, self.group),
            ids.clone(),
            Some(&self.consumer),
            self.limit,
        )?;

        let (stream, group) = existing(db, key, self.group)?;
        let mut records = vec![Record::Consumer(self.consumer.clone(), now)];
        let mut replies = Vec::new();
        for (place, pending) in group.pending_in(ids, Some(&self.consumer)) {
            // An empty reply would say that nothing is pending.
            if replies.len() == self.limit || !replies.is_empty() && !self.delivered.has_capacity()
            {
                break;
            }
            self.delivered
                .add(stream.get(place), self.group, &self.consumer);
            if let Some(stored) = stream.get(place) {
                let again = self.pending(now, pending.deliveries.saturating_add(1));
                records.push(Record::Pending(place, group.generation(), again));
                replies.push(entry((place.0, stored)));
            } else if arrivals.is_deleted(stream, self.group, place)? {
                let id = Reply::Bulk(place.0.into());
                replies.push(Reply::Array(vec![id, Reply::NullArray]));
            }
        }

        // Workers ask this in a loop, and each note of their time would be a replicated write.
        let seen_at = group.seen_at(&self.consumer);
        if records.len() == 1 && seen_at.is_some_and(|at| now.abs_diff(at) < SEEN_EVERY_MS) {
            return Ok(replies);
        }

        db.needs_space = !group.has_consumer(&self.consumer);
        let groups = &mut db.write_ends::<Stream>(key, 0)?.groups;
        for record in records {
            groups.put(self.group, record);
        }
        Ok(replies)
    }

    fn pending(&self, time: u64, deliveries: i64) -> Pending {
        Pending {
            consumer: self.consumer.clone(),
            time,
            deliveries,
        }
    }
}
