//! Opens the store of a data directory. A damaged store is moved aside if other replicas have all its data. Otherwise the node refuses
//! to start. If its write-ahead log is intact, the new store [goes on with that](super::kept_log).

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::Path;

use sterna_core::Duration;
use sterna_core::state::audit;

use super::files::StoreFiles;
use super::kept_log::KeptLog;
use super::lost;
use super::options::{StoreOptions, WhenDamaged};
use crate::disk::{
    DataState, Error, STORE, Tail, check_database, damage, file, real_path, release, tail,
};
use crate::threads::supervise;

/// Time limit for opening. It includes reading the journal.
const OPEN_MAX: Duration = Duration::from_mins(10);

/// Time limit for reading all data, after a failure that may have been damage.
const VERIFY_MAX: Duration = Duration::from_hours(24);

/// Opens a store. The process may be killed meanwhile: the next start begins again.
pub(crate) fn open(data: &Path, options: &StoreOptions) -> Result<StoreFiles, Error> {
    check_database(data)?;
    tail::restore_from_store(data)?;
    lost::repair(data, &options.own_partitions)?;
    if !options.when_damaged.is_loss_accepted() && is_store_gone(data)? {
        tracing::error!(
            directory = %real_path(data).display(),
            "the store is gone: this node starts empty and copies the data from its peers"
        );
        lost::add(data, &options.own_partitions)?;
    }
    let mut opened = match damage::read_mark(data)? {
        Some(mark) if mark.state == DataState::Damaged => replace(data, options, &mark.reason)?,
        Some(mark) => {
            tracing::warn!(
                directory = %real_path(data).display(),
                found = mark.reason,
                "the store may be damaged: all data is verified before it is used"
            );
            let verified = try_open(data, options).and_then(|opened| verify(data, options, opened));
            verified.or_else(|error| replace_if_damaged(data, options, error))?
        }
        None => {
            try_open(data, options).or_else(|error| replace_if_damaged(data, options, error))?
        }
    };
    opened.lost = match options.when_damaged {
        WhenDamaged::StartEmpty { .. } => lost::remove(data).map(|()| BTreeSet::new()),
        WhenDamaged::Refuse | WhenDamaged::Replace => {
            lost::retain(data, |partition| !opened.has_data(*partition))
        }
    }?;
    damage::remove_mark(data)?;
    // The first release counts interrupted starts in this file, and then replaces the store.
    file::remove(data, "opening")?;
    supervise::watch_engine(data);
    Ok(opened)
}

/// Whether there is no store although there was one.
fn is_store_gone(data: &Path) -> Result<bool, Error> {
    let exists = file::exists(&data.join(STORE))?;
    Ok(!exists && Tail::read(data)?.is_some_and(|tail| tail.position > 0))
}

fn try_open(data: &Path, options: &StoreOptions) -> Result<StoreFiles, Error> {
    let (directory, options) = (data.to_owned(), options.clone());
    supervise::run(data, "open the store", OPEN_MAX, move || {
        StoreFiles::open(&directory, &options)
    })
}

/// Reads all data and compares it with its checksums.
fn verify(data: &Path, options: &StoreOptions, opened: StoreFiles) -> Result<StoreFiles, Error> {
    let (own_partitions, partitions) = (options.own_partitions.clone(), options.partitions);
    supervise::run(data, "read all of the store", VERIFY_MAX, move || {
        for partition in own_partitions {
            let on_bytes = &mut |_| ControlFlow::Continue(());
            audit(partition, partitions, &opened, on_bytes)?;
        }
        Ok(opened)
    })
}

/// Replaces the store if this error means that it is damaged.
fn replace_if_damaged(
    data: &Path,
    options: &StoreOptions,
    error: Error,
) -> Result<StoreFiles, Error> {
    match error.data_state() {
        DataState::Intact => Err(error),
        DataState::Damaged | DataState::Suspect => replace(data, options, &error.to_string()),
    }
}

/// Moves the damaged store aside and opens an empty one, or refuses.
fn replace(data: &Path, options: &StoreOptions, reason: &str) -> Result<StoreFiles, Error> {
    let refusal = match options.when_damaged {
        WhenDamaged::StartEmpty { .. } => None,
        WhenDamaged::Replace | WhenDamaged::Refuse if is_of_other_build(data) => Some(format!(
            "it belongs to another build of Sterna ({}) than this one ({}), which may be mistaken, so it is not replaced \
             automatically. Start that build again. If it is damaged there, too, or the upgrade is finished, start once with \
             --start-empty to set the store aside: this node then copies what other nodes have",
            release::of(data).as_deref().unwrap_or("0.1.0 or earlier"),
            release::current(),
        )),
        WhenDamaged::Refuse => Some(format!(
            "no other node of its region has all of its partitions, so it is not replaced automatically. Start once with --start-empty \
             to set the store aside and lose what only this node had. If memory or a cable was to blame, remove {}/damage to try again",
            real_path(data).display()
        )),
        WhenDamaged::Replace => {
            lost::add(data, &options.own_partitions)?;
            None
        }
    };
    if let Some(advice) = refusal {
        // The disk may not show the same damage again, so remember it.
        damage::mark(data, DataState::Damaged, reason);
        let reason = reason.to_owned();
        return Err(Error::Damaged { reason, advice });
    }

    let (directory, copy, found) = (data.to_owned(), options.clone(), reason.to_owned());
    supervise::run(data, "set the store aside", OPEN_MAX, move || {
        set_aside(&directory, &copy, &found)
    })?;
    try_open(data, options)
}

/// Moves the damaged store aside. If its log can be kept, also creates the new store around that.
fn set_aside(data: &Path, options: &StoreOptions, reason: &str) -> Result<(), Error> {
    let kept_log = if options.when_damaged.keeps_log() {
        KeptLog::take(data, options.node)?
    } else {
        None
    };
    if kept_log.is_some() {
        tail::save_in_store(data)?;
    }

    let aside = damage::set_aside(data, reason)?;
    let how = if let Some(log) = &kept_log {
        StoreFiles::create_around(log, &aside, data, options)?;
        "keeps its Raft log and its votes,"
    } else {
        "starts empty"
    };

    tracing::error!(
        found = reason,
        aside = %real_path(&aside).display(),
        "the store is damaged: it was set aside, and this node {how} and copies the data from its peers. Keep the old store until \
         `sterna verify` succeeds"
    );
    Ok(())
}

fn is_of_other_build(data: &Path) -> bool {
    data.join(STORE).exists() && !release::is_own(data)
}
