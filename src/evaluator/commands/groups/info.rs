//! `XINFO`.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::lag::{Lags, integer};
use super::{no_group, wrong_subcommand};
use crate::commands::arguments::Arguments;
use crate::commands::streams::entry;
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::entry_id::EntryId;
use crate::types::groups::Group;
use crate::types::stream::Stream;

/// How many entries `FULL` shows of each list without `COUNT`.
const COUNT_DEFAULT: usize = 10;

type Pairs = Vec<(&'static str, Reply)>;

pub(super) fn xinfo(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let (subcommand, key, now) = (arguments.next()?, arguments.next()?, db.now);
    // Some clients of RESP2, such as go-redis 8, refuse a reply with more items than they know.
    let has_activity = db.protocol >= 3;

    // The lag of a group depends on all entries.
    let is_about_consumers = subcommand.eq_ignore_ascii_case(b"consumers");
    let depth = if is_about_consumers { 0 } else { usize::MAX };
    let stream = db
        .read_ends::<Stream>(key, depth)?
        .ok_or(Error::NO_SUCH_KEY)?;

    if subcommand.eq_ignore_ascii_case(b"groups") {
        let (groups, lags) = (stream.groups.iter(), Lags::of(stream));
        return Ok(maps(groups.map(|(name, it)| group(&lags, name, it))));
    }
    if is_about_consumers {
        let name = arguments.next()?;
        let group = stream.groups.get(name).ok_or_else(|| no_group(key, name))?;
        return Ok(maps(group.consumers().into_iter().map(|(name, seen)| {
            let idle = Reply::Integer(integer(now.saturating_sub(seen)));
            let mut info = vec![
                ("name", Reply::Bulk(name.clone())),
                ("pending", Reply::count(group.owned_count(name))),
                ("idle", idle.clone()),
            ];
            info.extend(has_activity.then_some(("inactive", idle)));
            info
        })));
    }
    let mut info = head(stream);
    let mut entries = stream.range(EntryId::ZERO, EntryId::MAX).map(entry);
    if arguments.is_empty() {
        info.push(("groups", Reply::count(stream.groups.iter().count())));
        info.push(("first-entry", entries.next().unwrap_or(Reply::Null)));
        info.push(("last-entry", stream.last().map_or(Reply::Null, entry)));
        return Ok(map(info));
    }
    let has_count = arguments.len() == 3;
    let is_right = has_count || arguments.len() == 1;
    if !is_right || !arguments.accept("full") || has_count && !arguments.accept("count") {
        return Err(wrong_subcommand("XINFO", subcommand));
    }
    let count = has_count.then(|| arguments.integer()).transpose()?;
    let limit = match count.and_then(|count| usize::try_from(count).ok()) {
        Some(0) => usize::MAX,
        count => count.unwrap_or(COUNT_DEFAULT),
    };
    let (groups, lags) = (stream.groups.iter(), Lags::of(stream));
    let groups = groups.map(|(name, group)| full_group(&lags, name, group, limit, has_activity));
    info.push(("entries", Reply::Array(entries.take(limit).collect())));
    info.push(("groups", maps(groups)));
    Ok(map(info))
}

fn head(stream: &Stream) -> Pairs {
    let (history, blocks) = (stream.history(), stream.blocks());
    let first = stream.range(EntryId::ZERO, EntryId::MAX).next();
    let first = first.map_or(EntryId::ZERO, |(id, _)| id);
    vec![
        ("length", Reply::count(stream.len())),
        ("radix-tree-keys", Reply::count(blocks)),
        ("radix-tree-nodes", Reply::count(blocks + 1)),
        ("last-generated-id", Reply::Bulk(history.last.into())),
        ("max-deleted-entry-id", Reply::Bulk(history.deleted.into())),
        ("entries-added", Reply::Integer(integer(history.added))),
        ("recorded-first-entry-id", Reply::Bulk(first.into())),
    ]
}

fn group(lags: &Lags<'_>, name: &Bytes, group: &Group) -> Pairs {
    let mut info = vec![
        ("name", Reply::Bulk(name.clone())),
        ("consumers", Reply::count(group.consumer_count())),
        ("pending", Reply::count(group.pending().len())),
    ];
    info.extend(progress(lags, group));
    info
}

fn full_group(
    lags: &Lags<'_>,
    name: &Bytes,
    group: &Group,
    limit: usize,
    has_activity: bool,
) -> Pairs {
    let consumers = group.consumers().into_iter().map(|(name, seen)| {
        let mut info = vec![
            ("name", Reply::Bulk(name.clone())),
            ("seen-time", Reply::Integer(integer(seen))),
            ("pel-count", Reply::count(group.owned_count(name))),
            ("pending", pending(group, Some(name), limit)),
        ];
        // It comes last, because programs may read the others by position.
        info.extend(has_activity.then_some(("active-time", Reply::Integer(integer(seen)))));
        info
    });
    let mut info = vec![("name", Reply::Bulk(name.clone()))];
    info.extend(progress(lags, group));
    info.push(("pel-count", Reply::count(group.pending().len())));
    info.push(("pending", pending(group, None, limit)));
    info.push(("consumers", maps(consumers)));
    info
}

fn progress(lags: &Lags<'_>, group: &Group) -> Pairs {
    let (read, lag) = lags.read_and_lag(group.progress());
    vec![
        (
            "last-delivered-id",
            Reply::Bulk(group.progress().last.into()),
        ),
        ("entries-read", read.map_or(Reply::Null, Reply::Integer)),
        ("lag", lag.map_or(Reply::Null, Reply::Integer)),
    ]
}

/// The first pending entries of one consumer, or of all consumers with their names.
fn pending(group: &Group, consumer: Option<&Bytes>, limit: usize) -> Reply {
    let entries = group.pending_in(EntryId::ZERO..=EntryId::MAX, consumer);
    let entries = entries.take(limit).map(|((id, _), pending)| {
        let mut replies = vec![Reply::Bulk(id.into())];
        if consumer.is_none() {
            replies.push(Reply::Bulk(pending.consumer.clone()));
        }
        replies.extend([integer(pending.time), pending.deliveries].map(Reply::Integer));
        Reply::Array(replies)
    });
    Reply::Array(entries.collect())
}

fn map(pairs: Pairs) -> Reply {
    let named = |(name, value): (&'static str, Reply)| (Reply::Bulk(name.into()), value);
    Reply::Map(pairs.into_iter().map(named).collect())
}

fn maps(all: impl Iterator<Item = Pairs>) -> Reply {
    Reply::Array(all.map(map).collect())
}
