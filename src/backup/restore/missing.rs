//! `restore --missing`: writes the saved keys that a Redis keyspace lacks, and leaves all others as they are.
//!
//! The cluster creates such a key in one transaction, so all its records must be in one request. A backup has them in any order. So they
//! are first sorted by key, in piles that each fit into memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write};
use std::{env, mem};

use bytes::Bytes;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use indicatif::ProgressBar;
use serde_json::json;
use sterna_client::internal::keyspace_path;
use sterna_client::{Error, Outcome};
use sterna_command::backoff::Backoff;
use sterna_command::{CommandError, Result, clock};
use sterna_transfer::sender::Row;
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord};
use sterna_wire::feed::WHOLE_KEYS_RECORDS_MAX;
use sterna_wire::json::ErrorDetails;

use super::Job;
use super::write::print_erased;
use crate::catalog::summary::Summary;
use crate::format::encryption::{Encrypting, Identities, Recipients};
use crate::format::reader::Reader;

/// About how much of a backup is in memory at a time.
const PILE_BYTES: usize = 128 << 20;
/// A request takes no further key once it has so many records, or so many bytes.
const REQUEST_RECORDS_FULL: usize = 500;
const REQUEST_BYTES_FULL: usize = 1 << 20;
/// The JSON of one key must fit into a request, of which the HTTP API takes 80 MiB.
const KEY_BYTES_MAX: usize = 64 << 20;
/// Requests that are sent at the same time.
const CONCURRENCY: usize = 8;
/// How many of the kept keys the report names. The operator has to look at each, so it names all that a person would read.
const NAMED_MAX: usize = 1000;

/// Records in JSON, divided by the hashes of their keys.
enum Piles {
    InMemory(Vec<String>),
    /// The files have no names, so they vanish with the process. The secret key is there if they are encrypted.
    InFiles(Vec<Encrypting<BufWriter<File>>>, Option<Identities>),
}

/// A key with all its records.
struct SavedKey {
    database: u8,
    key: Bytes,
    records: Vec<String>,
}

/// What has become of a key.
enum Fate {
    Restored,
    /// The key exists.
    Kept,
    Refused(String),
}

#[derive(Default)]
struct Report {
    restored: u64,
    kept: u64,
    expired: u64,
    /// The first of the kept keys.
    named: Vec<String>,
    refused: Vec<String>,
}

impl Job<'_> {
    /// Writes the keys that are missing, and prints how many. Returns a reason for each one that was not restored.
    ///
    /// `flushed_keys` is how many keys an undone flush has deleted, unless its last writes are known to be complete.
    pub(super) async fn write_missing(
        &self,
        reader: Reader<'_>,
        summary: &Summary,
        flushed_keys: Option<u64>,
        bar: &ProgressBar,
        out: &mut dyn Write,
    ) -> Result<Vec<String>> {
        let name = &self.target.keyspace.name;
        let count = summary.bytes.div_ceil(PILE_BYTES);
        // The blocks of deleted files stay on the disk, so what was encrypted must not get there as plain text.
        let piles = if reader.identities.is_empty() {
            Piles::plain(count)
        } else {
            Piles::encrypted(count)
        };
        let mut piles = piles.map_err(temporary_files)?;
        let add = async |rows: Vec<Row>| {
            piles.add(rows).map_err(temporary_files)?;
            Ok(Vec::new())
        };
        let written = self.send_records(reader, summary, bar, add).await?;

        let mut report = Report::default();
        while let Some(pile) = piles.pop().map_err(temporary_files)? {
            let requests = requests(by_key(pile)?, &mut report);
            let mut sent = stream::iter(requests)
                .map(|keys| self.send_keys(keys))
                .buffer_unordered(CONCURRENCY);

            let stopped = |error| {
                CommandError::Stopped(format!(
                    "the restore has stopped, and each key of `{name}` is either restored or as it was. Its last request failed: \
                     {error}\nto go on, repeat the command"
                ))
            };
            while let Some(fates) = sent.try_next().await.map_err(stopped)? {
                fates
                    .into_iter()
                    .for_each(|(key, fate)| report.add(&key, fate));
            }
        }

        report.print(name, out)?;
        print_erased(written.erased, out)?;

        // The report lacks erased keys, although the backup has them, so with any of these the numbers say nothing.
        let saved = report.total();
        if let Some(flushed) = flushed_keys
            && flushed > saved
            && written.erased == 0
        {
            let reason =
                format!("the flush has deleted {flushed} keys, and the backup has only {saved}");
            report.refused.insert(0, reason);
        }
        Ok(report.refused)
    }

    /// Sends keys until the cluster has decided about each. If a lost reply leads to a second attempt, a restored key counts as kept.
    async fn send_keys(&self, mut keys: Vec<SavedKey>) -> Result<Vec<(SavedKey, Fate)>, Error> {
        let path = keyspace_path("changes", &self.target.keyspace.name) + "?existing=keep";
        let mut fates = Vec::new();
        let mut backoff = Backoff::new(self.sender.patience);

        while !keys.is_empty() {
            let records = keys.iter().flat_map(|key| &key.records);
            let records = Vec::from_iter(records.map(String::as_str));
            let mut results = match self.sender.client.post_items(&path, &records).await {
                Ok(results) => results.into_iter(),
                Err(error) => {
                    backoff.pause(error).await?;
                    continue;
                }
            };

            let mut failure = None;
            for key in mem::take(&mut keys) {
                // All records of a key have the same result.
                let result = results.by_ref().take(key.records.len()).last();
                let error = result.and_then(|it| Some((it.status, it.error?)));
                let Some((status, ErrorDetails { code, message })) = error else {
                    fates.push((key, Fate::Restored));
                    continue;
                };

                if code == "condition_failed" {
                    fates.push((key, Fate::Kept));
                } else if Outcome::of_code(&code) == Outcome::Refused {
                    fates.push((key, Fate::Refused(message)));
                } else {
                    keys.push(key);
                    failure = Some(Error::Server {
                        status,
                        code,
                        message,
                    });
                }
            }
            if let Some(failure) = failure {
                backoff.pause(failure).await?;
            }
        }
        Ok(fates)
    }
}

impl Piles {
    fn plain(count: usize) -> io::Result<Self> {
        Self::new(count, &Recipients::default(), None)
    }

    /// Encrypts the files with a key that only this process has.
    fn encrypted(count: usize) -> io::Result<Self> {
        let (secret, recipients) = Identities::generate();
        Self::new(count, &recipients, Some(secret))
    }

    fn new(count: usize, recipients: &Recipients, secret: Option<Identities>) -> io::Result<Self> {
        if count <= 1 {
            return Ok(Self::InMemory(Vec::new()));
        }
        let files = (0..count).map(|_| recipients.writer(BufWriter::new(tempfile::tempfile()?)));
        Ok(Self::InFiles(files.collect::<io::Result<_>>()?, secret))
    }

    fn add(&mut self, rows: Vec<Row>) -> io::Result<()> {
        let files = match self {
            Self::InMemory(records) => {
                records.extend(rows.into_iter().map(|row| row.item));
                return Ok(());
            }
            Self::InFiles(files, _) => files,
        };

        for Row { key, item, .. } in rows {
            let mut hasher = DefaultHasher::new();
            key.0.hash(&mut hasher);
            let index = usize::try_from(hasher.finish() % files.len() as u64).unwrap_or(0);

            if let Some(file) = files.get_mut(index) {
                writeln!(file, "{item}")?;
            }
        }
        Ok(())
    }

    /// Takes the records of one pile, in the order in which they were added.
    fn pop(&mut self) -> io::Result<Option<Vec<String>>> {
        match self {
            Self::InMemory(records) => Ok(Some(mem::take(records)).filter(|it| !it.is_empty())),
            Self::InFiles(files, secret) => {
                let Some(writer) = files.pop() else {
                    return Ok(None);
                };
                let mut file = writer.finish()?.into_inner()?;
                file.rewind()?;

                let plain: Box<dyn Read> = match secret {
                    Some(secret) => Box::new(secret.reader(file)?),
                    None => Box::new(file),
                };
                BufReader::new(plain)
                    .lines()
                    .collect::<Result<_, _>>()
                    .map(Some)
            }
        }
    }
}

impl Report {
    fn add(&mut self, key: &SavedKey, fate: Fate) {
        let name = || match key.database {
            0 => json!(Blob(key.key.clone())).to_string(),
            database => format!("{} in database {database}", json!(Blob(key.key.clone()))),
        };
        match fate {
            Fate::Restored => self.restored += 1,
            Fate::Kept => {
                self.kept += 1;
                if self.named.len() < NAMED_MAX {
                    self.named.push(name());
                }
            }
            Fate::Refused(reason) => self.refused.push(format!(
                "key {}: {reason}. If it is too large for --missing, restore it with --key instead",
                name()
            )),
        }
    }

    fn total(&self) -> u64 {
        self.restored + self.kept + self.expired + self.refused.len() as u64
    }

    fn print(&self, keyspace: &str, out: &mut dyn Write) -> io::Result<()> {
        // The names come first, so that the counts stay on the screen.
        for name in &self.named {
            writeln!(out, "{keyspace}: kept {name}")?;
        }
        let unnamed = self.kept - self.named.len() as u64;
        if unnamed > 0 {
            writeln!(out, "{keyspace}: kept {unnamed} more")?;
        }

        writeln!(out, "{keyspace}: {} keys restored", self.restored)?;
        if self.kept > 0 {
            writeln!(out, "  {} kept, because they exist", self.kept)?;
        }
        if self.expired > 0 {
            writeln!(
                out,
                "  {} left out, because they have expired",
                self.expired
            )?;
        }
        Ok(())
    }
}

/// Groups records by key. Each key comes with whether it has expired, which its last record decides.
fn by_key(pile: Vec<String>) -> io::Result<impl Iterator<Item = (SavedKey, bool)>> {
    let now = clock::wall();
    let mut keys: BTreeMap<(u8, Bytes), (Vec<String>, bool)> = BTreeMap::new();
    for text in pile {
        let record: ChangeRecord = serde_json::from_str(&text)?;
        let (records, has_expired) = keys.entry((record.database, record.key)).or_default();

        records.push(text);
        *has_expired = matches!(record.change, Change::Put { expires: Some(at), .. } if at <= now);
    }

    Ok(keys
        .into_iter()
        .map(|((database, key), (records, has_expired))| {
            let key = SavedKey {
                database,
                key,
                records,
            };
            (key, has_expired)
        }))
}

/// Divides keys among requests. Those that cannot be sent go into the report.
fn requests(
    keys: impl Iterator<Item = (SavedKey, bool)>,
    report: &mut Report,
) -> Vec<Vec<SavedKey>> {
    let mut requests: Vec<Vec<SavedKey>> = Vec::new();
    let mut records = 0;
    let mut bytes = 0;

    for (key, has_expired) in keys {
        let key_bytes: usize = key.records.iter().map(String::len).sum();
        if has_expired {
            report.expired += 1;
            continue;
        }
        if key.records.len() > WHOLE_KEYS_RECORDS_MAX || key_bytes > KEY_BYTES_MAX {
            let reason = format!(
                "its {} elements do not fit into one request",
                key.records.len()
            );
            report.add(&key, Fate::Refused(reason));
            continue;
        }

        records += key.records.len();
        bytes += key_bytes;
        match requests.last_mut() {
            Some(request) if records <= REQUEST_RECORDS_FULL && bytes <= REQUEST_BYTES_FULL => {
                request.push(key);
            }
            Some(_) | None => {
                records = key.records.len();
                bytes = key_bytes;
                requests.push(vec![key]);
            }
        }
    }
    requests
}

fn temporary_files(error: io::Error) -> CommandError {
    CommandError::file("use temporary files (TMPDIR) in", &env::temp_dir())(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(key: &str, member: usize) -> Row {
        Row {
            line: 0,
            key: Blob(key.to_owned().into()),
            item: json!({"key": key, "member": member.to_string()}).to_string(),
        }
    }

    #[test]
    fn the_records_of_a_key_end_in_one_request_and_in_order() {
        for piles in [Piles::plain(1), Piles::plain(7), Piles::encrypted(2)] {
            let mut piles = piles.unwrap();
            for member in 0..30 {
                let rows = (0..100).map(|key| row(&key.to_string(), member));
                piles.add(rows.collect()).unwrap();
            }

            let mut keys = Vec::new();
            while let Some(pile) = piles.pop().unwrap() {
                let requests = requests(by_key(pile).unwrap(), &mut Report::default());
                keys.extend(requests.into_iter().flatten());
            }

            assert_eq!(keys.len(), 100);
            for SavedKey { key, records, .. } in keys {
                let wanted = (0..30).map(|member| row(str::from_utf8(&key).unwrap(), member).item);
                assert_eq!(records, Vec::from_iter(wanted));
            }
        }
    }

    #[test]
    fn encrypted_piles_write_no_plain_text() {
        let mut piles = Piles::encrypted(2).unwrap();
        piles.add(vec![row("ann@example.com", 1)]).unwrap();

        let Piles::InFiles(writers, _) = piles else {
            panic!("no files");
        };
        for writer in writers {
            let mut file = writer.finish().unwrap().into_inner().unwrap();
            let mut bytes = Vec::new();
            file.rewind().unwrap();
            file.read_to_end(&mut bytes).unwrap();

            let text = String::from_utf8_lossy(&bytes);
            assert!(text.starts_with("age-encryption.org") && !text.contains("example.com"));
        }
    }

    #[test]
    fn a_key_that_fits_into_no_request_is_reported() {
        for (members, sent) in [(WHOLE_KEYS_RECORDS_MAX, 1), (WHOLE_KEYS_RECORDS_MAX + 1, 0)] {
            let key = SavedKey {
                database: 0,
                key: "k".into(),
                records: vec![String::new(); members],
            };
            let mut report = Report::default();

            assert_eq!(
                requests([(key, false)].into_iter(), &mut report).len(),
                sent
            );
            assert_eq!(report.refused.len(), 1 - sent);
        }
    }
}
