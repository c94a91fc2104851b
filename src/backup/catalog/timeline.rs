//! The times that the segments of followers can restore.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use sterna_command::Result;
use sterna_core::Wall;
use sterna_wire::Utc;

use super::verify::missing_link;
use crate::format::manifest::{Manifest, chain};
use crate::format::segment::SegmentFile;
use crate::format::series::Segment;
use crate::format::time::{PRECISION_MICROS, time_of};
use crate::store::{Store, unless_archived};

/// What to restore. The default is the newest state of all keyspaces.
#[derive(Clone, Copy, Default)]
pub(crate) struct Query<'a> {
    pub(crate) time: Option<Wall>,
    pub(crate) keyspace: Option<&'a str>,
}

/// The state that followers have saved for a time.
pub(crate) struct Moment {
    pub(crate) backup: Manifest,
    /// When each keyspace was last read for it.
    read_at: BTreeMap<String, Wall>,
    /// The time before which its segment has all writes.
    pub(crate) complete: Wall,
    /// Describes each keyspace whose state may be more than two seconds older.
    pub(crate) gaps: Vec<String>,
}

/// The state at a time, or the last one, in a backup of segments. `None` if it is no such backup, or began later.
pub(crate) fn moment(
    store: &dyn Store,
    backup: &Manifest,
    Query { time, keyspace }: Query<'_>,
) -> Result<Option<Moment>> {
    let Some(series) = &backup.series else {
        return Ok(None);
    };
    let (segments, time) = (
        series.up_to(&backup.name),
        time.unwrap_or(time_of(&backup.ended)),
    );
    let Some(segment) = segments
        .iter()
        .find(|one| one.ended >= time)
        .or(segments.last())
    else {
        return Ok(None);
    };
    let file = series.read(store, segment);
    let header = file.map_err(store.error("read", ""))?.header;
    if time < header.began {
        return Ok(None);
    }
    let (mut gaps, mut read_at) = (Vec::new(), BTreeMap::new());
    // If the keyspace is unknown, it may have been created during a gap of the others.
    let only = keyspace.filter(|name| header.tracks_at(time).any(|(_, track)| track.name == *name));
    for (_, track) in header.tracks_at(time) {
        let (name, point) = (&track.name, track.point_at(time));
        read_at.extend(point.map(|point| (name.clone(), point.at.max(point.complete))));
        match point.filter(|point| point.complete > Wall(0)) {
            _ if only.is_some_and(|only| only != name) => {}
            Some(point) if time <= point.valid_until() => {}
            Some(point) => gaps.push(format!(
                "`{name}` is complete only up to {}",
                Utc(point.complete)
            )),
            None => gaps.push(format!("`{name}` was not yet read from all its regions")),
        }
    }
    Ok(Some(Moment {
        backup: header.manifest(series, Some(time)),
        read_at,
        complete: header.complete(),
        gaps,
    }))
}

/// If a follower was the last to read a keyspace, leaves out the lines after its last restore point. They may have a part of a transaction,
/// or of a large key.
pub(crate) fn end_at_restore_point(
    store: &dyn Store,
    backups: &mut [Manifest],
    keyspace: &str,
) -> Result<()> {
    let mut all = backups.iter_mut();
    if let Some(last) = all.rfind(|one| one.keyspaces.contains_key(keyspace))
        && let Some(mut found) = moment(store, last, Query::default())?
    {
        let entry = found.backup.keyspaces.remove_entry(keyspace);
        last.keyspaces.extend(entry);
    }
    Ok(())
}

/// The states for a time, or the newest ones, given the index of the last ordinary backup before it. The best comes last.
///
/// A follower may be stuck in one keyspace. So a state lacks the keyspaces that the backup or an earlier state has read later.
pub(crate) fn best(
    store: &dyn Store,
    backups: &[Manifest],
    index: usize,
    query: Query<'_>,
) -> Result<Vec<Moment>> {
    let Some((earlier, [last, later @ ..])) = backups.split_at_checked(index) else {
        return Ok(Vec::new());
    };
    let (time, ended) = (query.time, time_of(&last.ended));
    if time == Some(ended) {
        return Ok(Vec::new());
    }
    let overlapping = earlier
        .iter()
        .filter(|one| one.ended > last.ended && !one.is_in_future());
    let (mut moments, mut failure) = (Vec::new(), None);
    for backup in overlapping.chain(later) {
        match moment(store, backup, query) {
            Ok(found) => moments.extend(found),
            Err(error) => failure = Some(error),
        }
    }
    let is_exact = |one: &Moment| time.is_some() && one.gaps.is_empty();
    // A segment that cannot be read matters only if no other has the time.
    if let Some(error) = failure.filter(|_| !moments.iter().any(is_exact)) {
        return Err(error);
    }
    let read_at = |one: &Moment| one.read_at.values().max().copied();
    moments.retain(|one| is_exact(one) || read_at(one) >= Some(ended));
    moments.sort_by_cached_key(|one| {
        let is_whole = is_exact(one).then(|| missing_link(backups, &one.backup).is_none());
        (is_whole, read_at(one))
    });
    let began = time_of(&last.began);
    let mut newest = BTreeMap::from_iter(last.keyspaces.keys().map(|name| (name.clone(), began)));
    for one in moments.iter_mut().filter(|one| !is_exact(one)) {
        for (name, at) in &one.read_at {
            if newest.get(name) <= Some(at) {
                newest.insert(name.clone(), *at);
            } else if one.backup.keyspaces.remove(name).is_some() {
                one.backup.missing.push(name.clone());
            }
        }
    }
    // Once a follower has begun, a time no longer stands for the last backup before it.
    let mut series = backups.iter().filter_map(|one| one.series.as_ref());
    let was_followed = series.any(|series| later.iter().all(|one| one.name != series.base));
    if was_followed && moments.is_empty() && time > Some(Wall(ended.0 + PRECISION_MICROS)) {
        moments.push(Moment {
            backup: last.clone(),
            read_at: newest,
            complete: began,
            gaps: vec![format!("the last backup before it ended at {}", last.ended)],
        });
    }
    Ok(moments)
}

/// Prints the spans in which any second can be restored, and the gaps between them.
pub(crate) fn print_spans(
    store: &dyn Store,
    backups: &[Manifest],
    out: &mut dyn Write,
) -> Result<()> {
    let (mut spans, mut folders) = (Vec::new(), BTreeSet::new());
    for backup in backups.iter().filter(|one| folders.insert(one.folder())) {
        let is_whole = || {
            backup
                .keyspaces
                .keys()
                .all(|name| chain(backups, backup, name).is_ok())
        };
        let Some(series) = backup.series.as_ref().filter(|_| is_whole()) else {
            continue;
        };
        let mut from = Wall(0);
        let segments = series.segments.iter().enumerate();
        for (number, segment) in segments.take_while(|(number, one)| one.number == *number) {
            let Segment {
                ended, has_gaps, ..
            } = *segment;
            if number == 0 || has_gaps {
                let read = unless_archived(store.available(series.read(store, segment)))?;
                let Some(Ok(SegmentFile { header, .. })) = read else {
                    break;
                };
                from = header.began;
                for (start, end) in header.gaps() {
                    spans.push((from, start));
                    from = from.max(end);
                }
            }
            spans.push((from, ended));
            from = ended;
        }
    }
    spans.retain(|(from, to)| from < to);
    spans.sort();
    spans.dedup_by(|next, span| {
        let touches = next.0 <= span.1;
        if touches {
            span.1 = span.1.max(next.1);
        }
        touches
    });
    let mut last = None;
    for (from, to) in spans {
        if let Some(last) = last.replace(to) {
            writeln!(out, "gap        from {} to {}", Utc(last), Utc(from))?;
        }
        writeln!(out, "restorable from {} to {}", Utc(from), Utc(to))?;
    }
    Ok(())
}
