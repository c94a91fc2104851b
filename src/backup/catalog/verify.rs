//! Finds what is damaged or missing in backups.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write;

use indicatif::ProgressBar;
use sterna_command::{Exit, Result, terminal};

use super::{Catalog, load};
use crate::format::encryption;
use crate::format::erasures::{self, ErasureFile, Watermarks};
use crate::format::files::{RECORDS_SUFFIX, SUMS, TOPOLOGY, sum, sums_text};
use crate::format::manifest::{Manifest, ancestors, chain};
use crate::format::reader::{Reader, check_records};
use crate::format::series::Series;
use crate::store::names::{MANIFEST, is_name};
use crate::store::{Store, unless_archived};

/// `sterna backup verify`.
pub(crate) fn verify(
    reader: Reader<'_>,
    skips_archived: bool,
    out: &mut dyn Write,
    notes: &mut dyn Write,
) -> Result<Exit> {
    let Catalog {
        backups,
        names,
        archived,
        ..
    } = load(reader, notes)?;
    reader.check_any_secret(&backups)?;

    let bar = ProgressBar::new_spinner();
    let mut wrong = 0;
    let mut unchecked = BTreeSet::new();
    for name in &names {
        bar.set_message(terminal::escape(name.as_bytes()));
        let manifest = backups.iter().find(|backup| backup.name == *name);
        let needed = manifest.and_then(|it| it.previous.as_ref()).into_iter();
        let is_archived = needed
            .chain([name])
            .any(|it| archived.contains(it) || unchecked.contains(it));
        let found = if is_archived {
            None
        } else {
            unless_archived(problems(reader, name, &backups, &bar))?
        };

        let Some(found) = found else {
            unchecked.insert(name.clone());
            // Old chains may be archived on purpose, so only the newest counts as a problem: a recovery must not wait for it.
            wrong += usize::from(names.last() == Some(name));
            bar.suspend(|| {
                writeln!(
                    out,
                    "{name}: not checked, because it needs archived objects"
                )
            })?;
            continue;
        };
        for problem in found {
            wrong += 1;
            bar.suspend(|| writeln!(out, "{name}: {problem}"))?;
        }
    }
    bar.finish_and_clear();
    for problem in erasure_problems(reader.store, backups.last())? {
        wrong += 1;
        writeln!(out, "{problem}")?;
    }

    let mut checked = backups.iter().filter(|one| !unchecked.contains(&one.name));
    let locked = checked.rfind(|one| !reader.can_read(one));
    match (names.len(), wrong) {
        (0, _) => writeln!(out, "there are no backups")?,
        (count, 0) if locked.is_some() => {
            writeln!(
                out,
                "{} backups match their checksums",
                count - unchecked.len()
            )?;
        }
        (count, 0) => writeln!(out, "{} backups can be restored", count - unchecked.len())?,
        (_, count) => {
            writeln!(out, "{count} problems")?;
            writeln!(
                notes,
                "note: the backups after a damaged one need it, up to the next full one. Bring it back from a copy, or make a new \
                 backup and delete those named here"
            )?;
        }
    }

    if let Some(backup) = locked
        && let Some(problem) = reader.identities.problem_with(&backup.recipients)
    {
        writeln!(
            notes,
            "note: not all content was checked, because backup {} {problem}",
            backup.name
        )?;
    }

    let has_newest = names.last().is_some_and(|it| !unchecked.contains(it));
    let has_all_backups = unchecked.is_empty() || skips_archived && has_newest;

    // Whoever gives a secret asks for a check of the content.
    let is_all_checked = has_all_backups && (locked.is_none() || reader.identities.is_empty());
    Ok(Exit::success_if(
        wrong == 0 && !names.is_empty() && is_all_checked,
    ))
}

/// Reads all files of a backup and its ancestors. Describes the problem if one is damaged, missing or archived.
pub(crate) fn damage(
    store: &dyn Store,
    backups: &[Manifest],
    last: &Manifest,
) -> Result<Option<String>> {
    let mut problem = missing_link(backups, last);
    let mut all = ancestors(backups, last).into_iter();
    while problem.is_none()
        && let Some(backup) = all.next()
    {
        let changed = match &backup.series {
            Some(series) => changed_segment(store, series, &backup.name),
            None => changed_files(store, &backup.name)
                .map(|all| all.first().map(|file| format!("{}/{file}", backup.name))),
        };
        problem = unless_archived(changed)?
            .unwrap_or_else(|| Some(format!("{} has archived objects", backup.name)));
    }
    Ok(problem.map(|problem| format!("backup {} cannot be restored: {problem}", last.name)))
}

/// Describes the problem if a backup needs another one, or a segment, that is missing. This reads no files.
pub(crate) fn missing_link(backups: &[Manifest], last: &Manifest) -> Option<String> {
    let mut keyspaces = last.keyspaces.keys();
    let broken = keyspaces.find_map(|keyspace| chain(backups, last, keyspace).err());
    broken.or_else(|| {
        ancestors(backups, last).into_iter().find_map(|backup| {
            let mut segments = backup
                .series
                .as_ref()?
                .up_to(&backup.name)
                .iter()
                .enumerate();
            let (number, _) = segments.find(|(number, one)| one.number != *number)?;
            Some(format!(
                "segment {number} of {} is missing",
                backup.folder()
            ))
        })
    })
}

/// Compares the segments of a backup with their checksums, up to the first that differs.
fn changed_segment(store: &dyn Store, series: &Series, name: &str) -> Result<Option<String>> {
    for (segment, file) in series.up_to(name).iter().zip(series.files(store)) {
        let checked = store.available(file)?.and_then(|file| file.check_frames());
        if let Err(error) = checked {
            return Ok(Some(format!(
                "segment {} after {} cannot be used: {error}",
                segment.number, series.base
            )));
        }
    }
    Ok(None)
}

/// What is wrong with one backup. An empty list means that no byte has changed, and that all lines can be read unless their secret
/// is missing.
fn problems(
    reader: Reader<'_>,
    name: &str,
    backups: &[Manifest],
    bar: &ProgressBar,
) -> Result<Vec<String>> {
    let store = reader.store;
    let manifest = backups.iter().find(|backup| backup.name == name);
    let mut problems = match manifest.and_then(|manifest| manifest.series.as_ref()) {
        Some(series) => Vec::from_iter(changed_segment(store, series, name)?),
        None if is_name(name) => changed_files(store, name)?,
        None => vec!["its last segment cannot be read".to_owned()],
    };
    if !problems.is_empty() {
        return Ok(problems);
    }
    let Some(manifest) = manifest else {
        return Ok(vec![format!("this release cannot read {MANIFEST}")]);
    };
    for (keyspace, entry) in &manifest.keyspaces {
        problems.extend(chain(backups, manifest, keyspace).err());
        if reader.can_read(manifest)
            && let Err(error) = store.available(check_records(reader, name, entry, bar, drop))?
        {
            problems.push(format!("keyspace {keyspace}: {error}"));
        }
    }
    Ok(problems)
}

/// The saved erasures that are damaged, and those that the newest backup has known and that are gone.
fn erasure_problems(store: &dyn Store, newest: Option<&Manifest>) -> Result<Vec<String>> {
    let files = erasures::list(store)?;
    let mut problems = Vec::new();
    for (file, erasure) in ErasureFile::read_all(store, &Vec::from_iter(&files)) {
        if let Err(error) = store.available(erasure)? {
            problems.push(format!("{}: {error}", file.path()));
        }
    }

    let saved = Watermarks::of(&files);
    for (name, entry) in newest.into_iter().flat_map(|one| &one.keyspaces) {
        let wanted = entry.erasures.unwrap_or_default().count;
        let missing = wanted.saturating_sub(saved.get(name).count);
        if missing > 0 {
            problems.push(format!(
                "{}: {missing} erasures of keyspace {name} are missing: bring them back from a copy",
                erasures::FOLDER
            ));
        }
    }
    Ok(problems)
}

/// Compares the files of a backup with their checksums.
fn changed_files(store: &dyn Store, folder: &str) -> Result<Vec<String>> {
    let files = store.available(store.list(folder))?.unwrap_or_default();
    // Other programs leave files such as `.DS_Store` and `._default.0001.ndjson.zst`.
    let is_ours = |file: &&String| {
        let file = file.strip_suffix(encryption::SUFFIX).unwrap_or(file);
        [MANIFEST, TOPOLOGY].contains(&file)
            || file.ends_with(RECORDS_SUFFIX) && !file.starts_with("._")
    };
    let mut sums = BTreeMap::new();
    for file in files.iter().filter(is_ours) {
        let sum = store.available(store.open(&format!("{folder}/{file}")).and_then(sum))?;
        // An unreadable file gets an empty checksum, which never matches.
        sums.insert(file.clone(), sum.unwrap_or_default());
    }
    let found = sums_text(&sums);
    let wanted = store
        .available(store.read(&format!("{folder}/{SUMS}")))?
        .unwrap_or_default();
    let wanted = String::from_utf8_lossy(&wanted);
    if found == wanted {
        return Ok(Vec::new());
    }
    let [found, wanted] = [&*found, &*wanted].map(|text| BTreeSet::from_iter(text.lines()));
    let lines = found.symmetric_difference(&wanted);
    let changed = lines.filter_map(|line| Some(line.split_once("  ")?.1));
    let mut changed: BTreeSet<&str> = changed.collect();
    if changed.is_empty() {
        changed.insert(SUMS);
    }
    let is_wanted = |file: &str| wanted.iter().any(|line| line.ends_with(file));
    let problem = |file: &str| match (files.iter().any(|one| one == file), is_wanted(file)) {
        (false, _) => format!("{file} is missing"),
        (true, false) if file != SUMS => format!("{file} is not in {SUMS}"),
        (true, _) => format!("{file} has changed"),
    };
    Ok(changed.into_iter().map(problem).collect())
}
