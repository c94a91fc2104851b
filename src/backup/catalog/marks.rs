//! The last mark of each subject in a chain of backups. When they are many, they move to a temporary database, if one can be written.

use std::collections::BTreeMap;
use std::{env, io};

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use fjall::config::PartitioningPolicy;
use fjall::{Database, Keyspace, KeyspaceCreateOptions};
use sterna_command::{CommandError, Result};
use sterna_core::Wall;
use sterna_evaluator::compaction::{Mark, Subject};
use tempfile::TempDir;

/// So many marks take about 5 MB.
const IN_MEMORY_MAX: usize = 100_000;
/// The size of the database's cache, and of its memtable.
const BUFFER_BYTES: u64 = 8 << 20;

#[derive(Default)]
pub(crate) struct Marks {
    recent: BTreeMap<Subject, Mark>,
    older: Option<Spilled>,
    /// Whether the database could not be written. All further marks then stay in memory.
    has_spill_failed: bool,
}

/// The temporary database. The fields are in the order in which they must be dropped.
struct Spilled {
    marks: Keyspace,
    _database: Database,
    _folder: TempDir,
    /// Hides the subjects. They are hashes of keys, and would confirm guessed keys if an interrupted restore left them behind.
    secret: hmac::Key,
}

impl Marks {
    pub(crate) fn insert(&mut self, (subject, mark): (Subject, Mark)) {
        if self.recent.len() >= IN_MEMORY_MAX
            && !self.has_spill_failed
            && let Err(error) = self.spill()
        {
            self.has_spill_failed = true;
            tracing::warn!(
                "cannot write to {}: {}. The restore goes on, with about 100 bytes of memory for each changed element. If that is too \
                 much, set TMPDIR to a writable directory",
                env::temp_dir().display(),
                cause(error)
            );
        }
        self.recent.insert(subject, mark);
    }

    pub(crate) fn last(&self, subject: Subject) -> Result<Option<Mark>> {
        let recent = self.recent.get(&subject).copied();
        let (None, Some(older)) = (recent, &self.older) else {
            return Ok(recent);
        };
        let stored = older.marks.get(older.name_of(subject)).map_err(failed)?;
        Ok(stored.and_then(|bytes| {
            let mut numbers = bytes.as_chunks().0.iter().copied().map(u64::from_le_bytes);
            Some(Mark {
                number: numbers.next()?,
                expires: numbers.next().map(Wall),
            })
        }))
    }

    fn spill(&mut self) -> fjall::Result<()> {
        let older = match &self.older {
            Some(older) => older,
            None => self.older.insert(open()?),
        };
        for (&subject, mark) in &self.recent {
            let numbers = [mark.number].into_iter().chain(mark.expires.map(|at| at.0));
            older.marks.insert(
                older.name_of(subject),
                Vec::from_iter(numbers.flat_map(u64::to_le_bytes)),
            )?;
        }

        // Only now, so that a full disk loses no mark.
        self.recent.clear();
        Ok(())
    }
}

impl Spilled {
    fn name_of(&self, subject: Subject) -> Subject {
        let tag = hmac::sign(&self.secret, &subject);
        tag.as_ref().first_chunk().copied().unwrap_or_default()
    }
}

fn open() -> fjall::Result<Spilled> {
    let secret = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
    let secret = secret.map_err(|_unspecified| io::Error::other("no random numbers"))?;

    let folder = TempDir::with_prefix("sterna-restore-")?;
    let database = Database::builder(&folder)
        .cache_size(BUFFER_BYTES)
        .worker_threads(2)
        .open()?;
    let marks = database.keyspace("marks", || {
        let in_parts = PartitioningPolicy::new([false, true]);
        KeyspaceCreateOptions::default()
            .max_memtable_size(BUFFER_BYTES)
            .manual_journal_persist(true)
            .index_block_partitioning_policy(in_parts.clone())
            .filter_block_partitioning_policy(in_parts)
    })?;
    Ok(Spilled {
        marks,
        _database: database,
        _folder: folder,
        secret,
    })
}

fn failed(error: fjall::Error) -> CommandError {
    CommandError::file("use temporary files (TMPDIR) in", &env::temp_dir())(cause(error))
}

/// The error of the operating system, if there is one: fjall prints only its debug form.
fn cause(error: fjall::Error) -> io::Error {
    if let fjall::Error::Io(cause) = error {
        return cause;
    }
    io::Error::other(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_last_mark_is_found_in_memory_and_on_disk() {
        let subjects = IN_MEMORY_MAX as u64 + 10;
        let entry = |number: u64| {
            let expires = number.is_multiple_of(2).then_some(Wall(number));
            (
                u128::from(number % subjects).to_be_bytes(),
                Mark { number, expires },
            )
        };
        let mut marks = Marks::default();
        for number in 0..subjects + 5 {
            marks.insert(entry(number));
        }
        assert_eq!(marks.recent.len(), 15);
        for (subject, mark) in [5, 6, subjects - 1, subjects + 4].map(entry) {
            assert_eq!(marks.last(subject).unwrap(), Some(mark));
        }
        assert_eq!(marks.last([0xff; 16]).unwrap(), None);
    }
}
