//! `sterna backup list`: shows the backups, and checks the age of the newest.

use std::io::Write;
use std::time::Duration;

use sterna_command::table::{scaled, write};
use sterna_command::{Exit, Result};
use sterna_wire::Utc;

use crate::catalog::left_out::note_left_out;
use crate::catalog::verify::damage;
use crate::catalog::{
    clusters, deletions, load, rekeying, timeline, unreadable, unreadable_newest,
};
use crate::format::reader::Reader;
use crate::format::time::ago;

pub(super) fn list(
    reader: Reader<'_>,
    max_age: Option<Duration>,
    cluster_id: Option<&str>,
    out: &mut dyn Write,
    notes: &mut dyn Write,
) -> Result<Exit> {
    let store = reader.store;
    let mut catalog = load(reader, notes)?;
    reader.check_any_secret(&catalog.backups)?;
    let is_all_readable = unreadable(&catalog).next().is_none();
    match cluster_id {
        Some(id) => clusters::select(&mut catalog, id)?,
        None => clusters::note_several(&catalog.backups, "Choose one with --cluster-id:", notes)?,
    }

    let backups = &catalog.backups;
    let listed = backups
        .iter()
        .filter(|one| catalog.names.contains(&one.name));
    let rows = listed.map(|one| {
        let size = format!("{}B", scaled(one.bytes() as f64));
        let (kind, lines) = (one.kind().to_owned(), one.lines().to_string());
        vec![one.name.clone(), kind, one.ended.clone(), lines, size]
    });
    write(out, &["backup", "kind", "ended", ">lines", ">size"], rows)?;
    timeline::print_spans(store, backups, out)?;
    out.flush()?;
    deletions::note_all(backups, notes)?;
    rekeying::note_encryption(backups, notes)?;
    note_left_out(backups, notes)?;
    for one in backups.iter().filter(|one| !one.missing.is_empty()) {
        writeln!(
            notes,
            "note: backup {} lacks {}",
            one.name,
            one.missing.join(", ")
        )?;
    }
    let Some(max_age) = max_age else {
        return Ok(Exit::success_if(is_all_readable));
    };
    let newest = backups
        .last()
        .filter(|one| one.ended >= ago(max_age) && !one.is_in_future());
    let problem = match (unreadable_newest(&catalog), newest) {
        (Some(problem), _) => Some(problem),
        (None, None) => Some("no backup is as recent as --max-age demands".to_owned()),
        (None, Some(one)) if !one.missing.is_empty() => {
            Some("the newest backup lacks keyspaces".to_owned())
        }
        (None, Some(one)) => match timeline::moment(store, one, timeline::Query::default())? {
            Some(last) if Utc(last.complete).to_string() < ago(max_age) => {
                Some("the follower is further behind than --max-age allows".to_owned())
            }
            Some(_) | None => damage(store, backups, one)?,
        },
    };
    if let Some(problem) = &problem {
        writeln!(notes, "note: {problem}")?;
    }
    Ok(Exit::success_if(problem.is_none()))
}
