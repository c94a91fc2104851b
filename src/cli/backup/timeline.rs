//! The times that the segments of followers can restore.

use std::io::Write;

use sterna_core::Wall;
use sterna_wire::Utc;

use super::catalog::{Manifest, chain, time_of};
use super::segment::{PRECISION_MICROS, Segment};
use super::store::Store;
use crate::cli::Result;

/// The state that followers have saved for a time.
pub(super) struct Moment {
    pub(super) backup: Manifest,
    /// The latest time at which a keyspace was read for it.
    pub(super) read_at: Wall,
    /// The time before which its segment has all writes.
    pub(super) complete: Wall,
    /// Describes each keyspace whose state may be more than two seconds older.
    pub(super) gaps: Vec<String>,
}

/// The state at a time, or the last one, in a backup of segments. `None` if it is no such backup, or began later.
pub(super) fn moment(
    store: &dyn Store,
    backup: &Manifest,
    time: Option<Wall>,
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
    let (header, _) = series
        .read(store, segment)
        .map_err(store.error("read", ""))?;
    if time < header.began {
        return Ok(None);
    }
    let (mut gaps, mut read_at) = (Vec::new(), Wall(0));
    for (_, track) in header.tracks_at(time) {
        let (name, point) = (&track.name, track.point_at(time));
        read_at = read_at.max(point.map_or(Wall(0), |point| point.at.max(point.complete)));
        match point.filter(|point| point.complete > Wall(0)) {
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

/// The best state for a time, or the newest, given the index of the last ordinary backup before it.
pub(super) fn best(
    store: &dyn Store,
    backups: &[Manifest],
    index: usize,
    time: Option<Wall>,
) -> Result<Option<Moment>> {
    let Some((earlier, [last, later @ ..])) = backups.split_at_checked(index) else {
        return Ok(None);
    };
    let ended = time_of(&last.ended);
    if time == Some(ended) {
        return Ok(None);
    }
    let overlapping = earlier
        .iter()
        .filter(|one| one.ended > last.ended && !one.is_in_future());
    let (mut moments, mut failure) = (Vec::new(), None);
    for backup in overlapping.chain(later) {
        match moment(store, backup, time) {
            Ok(found) => moments.extend(found),
            Err(error) => failure = Some(error),
        }
    }
    let is_exact = |one: &Moment| time.is_some() && one.gaps.is_empty();
    // A segment that cannot be read matters only if no other has the time.
    if let Some(error) = failure.filter(|_| !moments.iter().any(is_exact)) {
        return Err(error);
    }
    moments.retain(|one| is_exact(one) || one.read_at >= ended);
    let best = moments
        .into_iter()
        .max_by_key(|one| (is_exact(one), one.read_at));
    let is_followed = |part: &[Manifest]| part.iter().any(|one| one.series.is_some());
    let has_own =
        |one: &Manifest| one.series.is_some() && one.previous.as_ref() == Some(&last.name);
    let is_gap = time > Some(Wall(ended.0 + PRECISION_MICROS))
        && (is_followed(earlier) && is_followed(later) || later.iter().any(has_own));
    Ok(best.or_else(|| {
        is_gap.then(|| Moment {
            backup: last.clone(),
            read_at: ended,
            complete: time_of(&last.began),
            gaps: vec![format!("the last backup before it ended at {}", last.ended)],
        })
    }))
}

/// Prints the spans in which any second can be restored, and the gaps between them.
pub(super) fn print_spans(
    store: &dyn Store,
    backups: &[Manifest],
    out: &mut dyn Write,
) -> Result<()> {
    let mut spans = Vec::new();
    for backup in backups {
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
                let Ok((header, _)) = store.available(series.read(store, segment))? else {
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
