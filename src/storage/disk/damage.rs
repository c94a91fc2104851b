//! Classifies errors as damage, records damage in a marker file (the mark) for the next start, and moves a damaged store aside.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::error::{Error, file_error};
use super::file::{self, STORE};
use super::release;

/// The mark: a file in the data directory.
const MARK: &str = "damage";
/// Begins the last line of a mark if the store belongs to another build than the one that has found the damage.
const FOUND_BY: &str = "\nfound by ";
/// Damaged stores that are kept for analysis.
const KEPT_MAX: usize = 3;

/// What an error means for the stored data.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DataState {
    /// Some data is wrong or missing.
    Damaged,
    /// The data may be damaged: the next start must verify all of it.
    Suspect,
    /// The data is fine, or only a later release can read it. The cause is the machine or its configuration.
    Intact,
}

impl Error {
    /// Whether some of the stored data is wrong or missing.
    pub fn is_damage(&self) -> bool {
        self.data_state() == DataState::Damaged
    }

    pub(crate) fn data_state(&self) -> DataState {
        match self {
            Self::Corrupt { .. } | Self::Lost { .. } | Self::Panicked { .. } => DataState::Damaged,
            Self::Engine { action, cause } => engine_data_state(action, cause),
            Self::Foreign { .. }
            | Self::OtherNode(_)
            | Self::InUse
            | Self::Newer { .. }
            | Self::Unreadable { .. }
            | Self::File { .. }
            | Self::Thread(_)
            | Self::Timeout { .. }
            | Self::Damaged { .. } => DataState::Intact,
        }
    }
}

/// The `action` of errors from writes and syncs.
///
/// Its I/O errors never count as damage: nobody relies on data that was not synced. After a failed sync, the kernel may treat pages as
/// written that are not on the disk, so the next start writes the ends of all logs again, and syncs them.
pub(crate) const COMMIT: &str = "commit to the database";

fn engine_data_state(action: &str, cause: &fjall::Error) -> DataState {
    if let Some(cause) = system_error(cause) {
        return if action != COMMIT && is_loss(cause) {
            DataState::Damaged
        } else {
            DataState::Intact
        };
    }
    match cause {
        fjall::Error::Storage(_)
        | fjall::Error::JournalRecovery(_)
        | fjall::Error::InvalidVersion(_)
        | fjall::Error::Decompress(_)
        | fjall::Error::InvalidTrailer
        | fjall::Error::InvalidTag(_)
        | fjall::Error::Unrecoverable => DataState::Damaged,
        fjall::Error::Locked => DataState::Intact,
        // A flush or compaction failed earlier, for an unknown reason: a full disk or a bad block. The `_` is for variants that
        // later versions of the engine may add.
        fjall::Error::Io(_) | fjall::Error::Poisoned | fjall::Error::KeyspaceDeleted | _ => {
            DataState::Suspect
        }
    }
}

/// The I/O error that caused an error of the engine, if any.
fn system_error(cause: &fjall::Error) -> Option<&io::Error> {
    let mut next: Option<&(dyn std::error::Error + 'static)> = Some(cause);
    while let Some(error) = next {
        if let Some(found) = error.downcast_ref::<io::Error>() {
            return Some(found);
        }
        next = error.source();
    }
    None
}

/// Whether a failed read means that data is wrong or missing. Most errors are transient: no memory, file descriptors or network.
fn is_loss(cause: &io::Error) -> bool {
    // A file of the store is missing, truncated, or malformed.
    let kinds = [
        ErrorKind::NotFound,
        ErrorKind::UnexpectedEof,
        ErrorKind::InvalidData,
        ErrorKind::InvalidInput,
        ErrorKind::AlreadyExists,
        ErrorKind::IsADirectory,
        ErrorKind::NotADirectory,
    ];
    file::is_medium_error(cause) || kinds.contains(&cause.kind())
}

/// The content of the mark.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Mark {
    /// Damaged or suspect.
    pub(crate) state: DataState,
    /// The error message.
    pub(crate) reason: String,
}

/// Writes the mark for the next start. Keeps an older mark that says damaged. Failures are only logged, because the next start will
/// probably find the same damage.
///
/// If the store belongs to another build, that build must verify it: the error may be a bug of this one.
pub(crate) fn mark(data: &Path, state: DataState, reason: &str) {
    let content = match state {
        DataState::Damaged if release::is_own(data) => format!("damaged\n{reason}\n"),
        DataState::Damaged => format!("suspect\n{reason}{FOUND_BY}{}\n", release::current()),
        DataState::Suspect => format!("suspect\n{reason}\n"),
        DataState::Intact => return,
    };
    match read_mark(data) {
        Ok(Some(mark)) if mark.state == DataState::Damaged => return,
        Ok(_) => {}
        Err(error) => return tracing::error!(%error, "the file `{MARK}` is left as it is"),
    }
    if let Err(error) = file::replace(data, MARK, content.as_bytes()) {
        tracing::error!(%error, "cannot write the file `{MARK}`");
    }
}

/// Reads the mark.
///
/// # Errors
/// The mark cannot be read, or was written by a later release.
pub(crate) fn read_mark(data: &Path) -> Result<Option<Mark>, Error> {
    let Some(content) = file::read(data, MARK)? else {
        return Ok(None);
    };
    let text = String::from_utf8_lossy(&content);
    // If the first line is incomplete, the process was killed while it wrote the mark.
    let (first, reason) = text.split_once('\n').unwrap_or(("suspect", "unknown"));
    let (reason, found_by) = match reason.trim_end().rsplit_once(FOUND_BY) {
        Some((reason, build)) => (reason, Some(build)),
        None => (reason.trim_end(), None),
    };
    let state = match first {
        "damaged" => DataState::Damaged,
        "suspect" if found_by == Some(release::current()) => DataState::Damaged,
        "suspect" => DataState::Suspect,
        _ => {
            return Err(Error::Newer {
                what: format!("the file `{MARK}` says `{first}`, which this release does not know"),
            });
        }
    };
    let reason = reason.to_owned();
    Ok(Some(Mark { state, reason }))
}

/// Removes the mark, after the damaged store was moved aside or verified.
pub(crate) fn remove_mark(data: &Path) -> Result<(), Error> {
    file::remove(data, MARK)
}

/// Moves the damaged store aside, so that an empty one can be created. Returns its new path.
pub(crate) fn set_aside(data: &Path, reason: &str) -> Result<PathBuf, Error> {
    let paths = || (1..=KEPT_MAX).map(|n| data.join(format!("{STORE}.damaged-{n}")));
    let Some(aside) = paths().find(|path| !path.exists()) else {
        let names: Vec<String> = paths()
            .map(|path| crate::real_path(&path).display().to_string())
            .collect();
        return Err(Error::Damaged {
            reason: reason.to_owned(),
            advice: format!(
                "{KEPT_MAX} damaged stores were set aside before, so check the disk and the memory of this machine. \
                 When both are fine, remove the stores that you no longer need ({}), and start again",
                names.join(", ")
            ),
        });
    };
    let store = data.join(STORE);
    let moved = file::ignore_missing(fs::rename(&store, &aside));
    moved.map_err(file_error("set aside the damaged store", &store))?;
    remove_mark(data)?;
    Ok(aside)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn engine(action: &'static str, cause: fjall::Error) -> DataState {
        Error::Engine { action, cause }.data_state()
    }

    #[test]
    fn only_bad_media_and_nonsense_are_damage() {
        let io = |number| fjall::Error::Io(io::Error::from_raw_os_error(number));
        let hidden = |number| {
            fjall::Error::Storage(fjall::LsmError::Io(io::Error::from_raw_os_error(number)))
        };
        // EINTR, EAGAIN, ENOMEM, EACCES, ENFILE, EMFILE, ENOSPC, EROFS, ETIMEDOUT, ESTALE, EDQUOT.
        let transient =
            [4, 11, 12, 13, 23, 24, 28, 30, 110, 116, 122].map(|it| (it, DataState::Intact));
        let medium = file::MEDIUM_ERRORS.map(|it| (it, DataState::Damaged));
        for (number, state) in transient.into_iter().chain(medium) {
            assert_eq!(engine("read", io(number)), state, "{number}");
            assert_eq!(engine("read", hidden(number)), state, "{number}");
            assert_eq!(engine(COMMIT, io(number)), DataState::Intact, "{number}");
        }
        // ENOENT.
        assert_eq!(engine("read", io(2)), DataState::Damaged);
        assert_eq!(engine(COMMIT, fjall::Error::Poisoned), DataState::Suspect);
        assert_eq!(engine("open", fjall::Error::Locked), DataState::Intact);
    }

    #[test]
    fn a_mark_is_read_again_and_what_is_damaged_stays_so() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        fs::create_dir(data.join(STORE)).unwrap();
        release::claim(&data.join(STORE)).unwrap();
        assert_eq!(read_mark(data).unwrap(), None);
        mark(data, DataState::Intact, "nothing");
        assert_eq!(read_mark(data).unwrap(), None);
        mark(data, DataState::Suspect, "a flush failed");
        let found = read_mark(data).unwrap().unwrap();
        assert_eq!(found.state, DataState::Suspect);
        mark(data, DataState::Damaged, "a row is bad");
        mark(data, DataState::Suspect, "later");
        let found = read_mark(data).unwrap().unwrap();
        assert_eq!(
            (found.state, found.reason.as_str()),
            (DataState::Damaged, "a row is bad")
        );
        remove_mark(data).unwrap();
        remove_mark(data).unwrap();
        assert_eq!(read_mark(data).unwrap(), None);
    }

    #[test]
    fn what_one_build_condemns_another_verifies() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        mark(data, DataState::Damaged, "a row is bad");
        let found = read_mark(data).unwrap().unwrap();
        assert_eq!(
            (found.state, found.reason.as_str()),
            (DataState::Damaged, "a row is bad")
        );
        let text = fs::read_to_string(data.join(MARK)).unwrap();
        fs::write(data.join(MARK), text.replace(release::current(), "0.2.0-1")).unwrap();
        assert_eq!(read_mark(data).unwrap().unwrap().state, DataState::Suspect);
    }

    #[test]
    fn an_unknown_mark_is_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        fs::write(data.join(MARK), "halved\nby a later release\n").unwrap();
        mark(data, DataState::Damaged, "a row is bad");
        let error = read_mark(data).unwrap_err();
        assert!(matches!(error, Error::Newer { .. }), "{error}");
        // A process was killed while it wrote the mark.
        fs::write(data.join(MARK), "dam").unwrap();
        assert_eq!(read_mark(data).unwrap().unwrap().state, DataState::Suspect);
    }

    #[test]
    fn only_a_few_damaged_stores_are_kept() {
        let directory = tempfile::tempdir().unwrap();
        let data = directory.path();
        for n in 1..=KEPT_MAX {
            fs::create_dir(data.join(STORE)).unwrap();
            let aside = set_aside(data, "a row is bad").unwrap();
            assert_eq!(aside, data.join(format!("store.damaged-{n}")));
        }
        fs::create_dir(data.join(STORE)).unwrap();
        let error = set_aside(data, "a row is bad").unwrap_err().to_string();
        assert!(error.contains("a row is bad"), "{error}");
        assert!(error.contains("store.damaged-2"), "{error}");
        fs::remove_dir(data.join("store.damaged-2")).unwrap();
        assert_eq!(set_aside(data, "").unwrap(), data.join("store.damaged-2"));
    }
}
