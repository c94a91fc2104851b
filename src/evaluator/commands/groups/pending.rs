//! `XACK` and `XPENDING`.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::lag::integer;
use super::{existing, find};
use crate::commands::arguments::Arguments;
use crate::commands::streams::{count, first_id, last_id};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::{Group, Name};
use crate::types::stream::Stream;

/// If regions have given an id to several entries, each needs an acknowledgement of its own.
pub(super) fn xack(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name) = (arguments.next()?, arguments.next()?);
    if find(db, key, name)?.is_none() {
        return Ok(Reply::ZERO);
    }
    let ids = arguments.rest().iter().map(|id| EntryId::parse(id, 0));
    let ids: Vec<EntryId> = ids.collect::<Result<_>>()?;
    let (groups, mut count) = (&mut db.write_ends::<Stream>(key, 0)?.groups, 0);
    for id in ids {
        if let Some(group) = groups.get(name)
            && let Some(first) = first_pending(group, id)
        {
            groups.remove(name, &first);
            count += 1;
        }
    }
    Ok(Reply::count(count))
}

fn first_pending(group: &Group, id: EntryId) -> Option<Name> {
    let (place, _) = group.pending_in(id..=id, None).next()?;
    Some(Name::Pending(place, group.generation()))
}

pub(super) fn xpending(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (key, name) = (arguments.next()?, arguments.next()?);
    if arguments.is_empty() {
        return Ok(summary(existing(db, key, name)?.1));
    }
    if !(3..=6).contains(&arguments.len()) {
        return Err(Error::SYNTAX);
    }
    let mut idle_min = 0;
    if arguments.accept("idle") {
        idle_min = arguments.integer()?;
    }
    let (from, to, limit) = (arguments.next()?, arguments.next()?, count(&mut arguments)?);
    let (ids, now) = (first_id(from)?..=last_id(to)?, db.now);
    let (_, group) = existing(db, key, name)?;
    let found = group.pending_in(ids, arguments.rest().first());
    let replies = found.filter_map(|((id, _), pending)| {
        let idle = integer(now.saturating_sub(pending.time));
        (idle >= idle_min).then(|| {
            Reply::Array(vec![
                Reply::Bulk(id.into()),
                Reply::Bulk(pending.consumer.clone()),
                Reply::Integer(idle),
                Reply::Integer(pending.deliveries),
            ])
        })
    });
    Ok(Reply::Array(replies.take(limit).collect()))
}

fn summary(group: &Group) -> Reply {
    let pending = group.pending();
    let ends = [pending.keys().next(), pending.keys().next_back()];
    let [first, last] = ends.map(|end| Reply::bulk_or_null(end.map(|(id, _)| Bytes::from(*id))));
    let owners = group.consumers().into_keys().filter_map(|name| {
        let count = group.owned_count(name);
        (count > 0).then(|| Reply::bulks([name.clone(), count.to_string().into()]))
    });
    let owners = if pending.is_empty() {
        Reply::NullArray
    } else {
        Reply::Array(owners.collect())
    };
    Reply::Array(vec![Reply::count(pending.len()), first, last, owners])
}
