//! The audit log: who has done what, as one JSON object in each line.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::Serialize;

use crate::metrics::AuditHealth;

use super::secrets::hide_tokens;

/// Above this size the log is rotated: `FILE` becomes `FILE.part-000001`, the next time `FILE.part-000002`, and so on.
const FILE_BYTES_MAX: u64 = 64 << 20;
/// How many rotated files are kept.
const OLD_FILES_MAX: usize = 4;
/// It follows the name of the log in those of rotated files, and precedes their number. logrotate makes names such as `FILE.1` and
/// `FILE-20270108`, and overwrites and deletes those, so ours must differ from both.
const PART: &str = ".part-";

/// An open audit log. Its clones write to the same file.
#[derive(Clone, Debug)]
pub struct AuditLog {
    writer: Arc<Mutex<Writer>>,
    /// Whether to log all requests, not only rejected ones and those of administrators.
    pub(crate) has_all: bool,
}

/// An entry of the audit log. Each protocol describes its requests with its own `R`.
#[derive(Serialize)]
pub(crate) struct Entry<'a, R> {
    pub(crate) at: String,
    /// The name of the token or the administrator.
    pub(crate) who: &'a str,
    /// The address of the client.
    pub(crate) from: String,
    #[serde(flatten)]
    pub(crate) request: R,
}

#[derive(Debug)]
struct Writer {
    path: PathBuf,
    file: OpenFile,
    /// Why no new file could be begun at `path`. Lines still go to the old one.
    open_error: Option<io::Error>,
    /// Why the last line is lost.
    write_error: Option<io::Error>,
    lost_lines: u64,
}

#[derive(Debug)]
struct OpenFile {
    file: File,
    /// Its device and inode.
    id: (u64, u64),
    /// The disk has filled up in the middle of a line.
    is_torn: bool,
}

impl AuditLog {
    /// Opens a file, or creates it.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn open(path: &Path, has_all: bool) -> io::Result<Self> {
        let writer = Writer {
            path: path.to_owned(),
            file: OpenFile::open(path)?,
            open_error: None,
            write_error: None,
            lost_lines: 0,
        };
        Ok(Self {
            writer: Arc::new(Mutex::new(writer)),
            has_all,
        })
    }

    /// Begins a new file now if the present one was renamed or deleted. The next entry would do that, too. Blocks.
    pub fn reopen(&self) {
        self.lock().follow_path();
    }

    /// What the operator must know, if lines are lost or go to the wrong file.
    pub fn warning(&self) -> Option<String> {
        let writer = self.lock();
        let path = writer.path.display();

        if let Some(error) = &writer.write_error {
            return Some(format!(
                "cannot write the audit log {path}: {error}. Requests go on, but leave no line until that is repaired"
            ));
        }
        let error = writer.open_error.as_ref()?;
        Some(format!(
            "cannot begin a new audit log at {path}: {error}. Lines go to the old file until that is repaired"
        ))
    }

    pub(crate) fn health(&self) -> AuditHealth {
        let writer = self.lock();
        AuditHealth {
            is_failing: writer.write_error.is_some() || writer.open_error.is_some(),
            lost_lines: writer.lost_lines,
        }
    }

    /// Appends an entry. A failure is counted, and the request goes on.
    pub(crate) fn add(&self, entry: &Entry<'_, impl Serialize>) {
        // A path has a whole token if somebody gives that for its name.
        let line = serde_json::to_string(entry).map(|json| hide_tokens(&json) + "\n");

        let mut writer = self.lock();
        writer.follow_path();
        let written = match line {
            Ok(line) => writer.file.append(line.as_bytes()),
            Err(error) => Err(error.into()),
        };

        if let Err(error) = &written {
            // The node's own log is often on the same disk, so it gets one line, and not one for each request.
            if writer.write_error.is_none() {
                tracing::error!(%error, "cannot write the audit log");
            }
            writer.lost_lines += 1;
        }
        writer.write_error = written.err();
    }

    fn lock(&self) -> MutexGuard<'_, Writer> {
        self.writer.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Writer {
    /// Makes sure that the open file is the one at the path, and is not too large.
    fn follow_path(&mut self) {
        self.open_error = self.begin_file_if_due().err();
    }

    fn begin_file_if_due(&mut self) -> io::Result<()> {
        // If the path cannot be read, opening it creates the file, or tells the reason.
        if let Ok(present) = fs::metadata(&self.path)
            && file_id(&present) == self.file.id
        {
            if present.len() <= FILE_BYTES_MAX {
                return Ok(());
            }
            self.rotate()?;
        }

        self.file = OpenFile::open(&self.path)?;
        Ok(())
    }

    /// Gives the log a name that no file has, and deletes the oldest files that earlier rotations have made.
    fn rotate(&self) -> io::Result<()> {
        let parts = self.rotated_files()?;
        let last = parts.last_key_value().map_or(0, |(number, _)| *number);

        for old in parts.values().rev().skip(OLD_FILES_MAX - 1) {
            fs::remove_file(old)?;
        }

        let mut next = self.path.clone().into_os_string();
        next.push(format!("{PART}{:06}", u64::from(last) + 1));
        fs::rename(&self.path, next)
    }

    /// The files that [`Self::rotate`] has made, by their numbers.
    fn rotated_files(&self) -> io::Result<BTreeMap<u32, PathBuf>> {
        let name = self.path.file_name().unwrap_or_default();
        let prefix = format!("{}{PART}", name.display());

        let mut parts = BTreeMap::new();
        for entry in fs::read_dir(self.path.with_file_name("."))? {
            let entry = entry?;
            let name = entry.file_name().display().to_string();

            if let Some(Ok(number)) = name.strip_prefix(&prefix).map(str::parse) {
                parts.insert(number, entry.path());
            }
        }
        Ok(parts)
    }
}

impl OpenFile {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::options().create(true).append(true).open(path)?;
        Ok(Self {
            id: file_id(&file.metadata()?),
            file,
            is_torn: false,
        })
    }

    fn append(&mut self, line: &[u8]) -> io::Result<()> {
        // The start of a lost line must not spoil this one.
        if self.is_torn {
            self.file.write_all(b"\n")?;
            self.is_torn = false;
        }

        let count = self.file.write(line)?;
        let rest = self.file.write_all(line.get(count..).unwrap_or_default());
        self.is_torn = rest.is_err();
        rest
    }
}

fn file_id(metadata: &Metadata) -> (u64, u64) {
    (metadata.dev(), metadata.ino())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};
    use tempfile::TempDir;

    use super::*;

    fn open() -> (TempDir, PathBuf, AuditLog) {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit.log");
        let log = AuditLog::open(&path, false).unwrap();
        (dir, path, log)
    }

    fn add(log: &AuditLog, who: &str) {
        log.add(&Entry {
            at: String::new(),
            who,
            from: String::new(),
            request: json!({}),
        });
    }

    /// The `who` of each line.
    fn names(path: &Path) -> Vec<Value> {
        let text = fs::read_to_string(path).unwrap();
        let entries = text.lines().map(serde_json::from_str::<Value>);
        entries.map(|it| it.unwrap()["who"].take()).collect()
    }

    fn set_len(path: &Path, bytes: u64) {
        let file = File::options().write(true).open(path).unwrap();
        file.set_len(bytes).unwrap();
    }

    #[test]
    fn a_new_file_begins_after_a_rename_or_a_deletion() {
        let (dir, path, log) = open();
        let renamed = dir.path().join("yesterday");
        add(&log, "a");

        fs::rename(&path, &renamed).unwrap();
        add(&log, "b");
        assert_eq!(
            (names(&renamed), names(&path)),
            (vec![json!("a")], vec![json!("b")])
        );

        // The default of logrotate is to put an empty file in its place.
        fs::rename(&path, &renamed).unwrap();
        fs::write(&path, "").unwrap();
        add(&log, "c");
        assert_eq!(names(&path), ["c"]);

        fs::remove_file(&path).unwrap();
        log.reopen();
        assert!(names(&path).is_empty() && log.warning().is_none());
    }

    #[test]
    fn lines_go_to_the_old_file_while_no_new_one_can_begin() {
        let (dir, path, log) = open();
        let renamed = dir.path().join("yesterday");
        fs::rename(&path, &renamed).unwrap();
        fs::create_dir(&path).unwrap();

        add(&log, "a");
        assert_eq!(names(&renamed), ["a"]);
        assert!(log.warning().unwrap().contains("cannot begin a new"));
        assert!(log.health().is_failing && log.health().lost_lines == 0);

        fs::remove_dir(&path).unwrap();
        log.reopen();
        assert!(!log.health().is_failing);
    }

    #[test]
    fn a_torn_line_is_ended_before_the_next() {
        let (_dir, path, log) = open();
        fs::write(&path, "{\"at\":").unwrap();
        log.lock().file.is_torn = true;
        add(&log, "a");
        add(&log, "b");

        let text = fs::read_to_string(&path).unwrap();
        fs::write(&path, text.strip_prefix("{\"at\":\n").unwrap()).unwrap();
        assert_eq!(names(&path), ["a", "b"]);
    }

    #[test]
    fn a_large_file_is_rotated_and_four_are_kept() {
        let (dir, path, log) = open();
        let old = |number: u32| dir.path().join(format!("audit.log.part-{number:06}"));
        set_len(&path, FILE_BYTES_MAX);
        log.reopen();
        assert!(!old(1).exists());

        for round in 1..=6 {
            set_len(&path, FILE_BYTES_MAX + round);
            add(&log, "a");
            assert_eq!(names(&path), ["a"]);
        }
        let rounds = [3, 4, 5, 6].map(|it| old(it).metadata().unwrap().len() - FILE_BYTES_MAX);
        assert_eq!(rounds, [3, 4, 5, 6]);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1 + OLD_FILES_MAX);
    }
}
