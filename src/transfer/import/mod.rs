//! `sterna import`: writes the records of a file to a keyspace.
//!
//! Records are written in rounds. A round is complete before the next one is read, so that the last record of a key wins,
//! and a checkpoint is one number. If a round has several records of a key, only the last is sent.

mod brackets;
mod csv_items;
mod document_table;
mod documents;
mod dynamodb;
mod escapes;
mod hints;
mod input;
mod item_reader;
#[cfg(test)]
mod item_tests;
mod json;
mod json_items;
mod layout;
mod manifest;
mod plain_json;
mod quote_check;
mod repeated_keys;
mod source;
mod table;
mod table_records;
mod target_table;
mod workbench;

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde::{Deserialize, Serialize};
use serde_json::json;
use sterna_client::Client;
use sterna_client::internal::keyspace_path;
use sterna_command::backoff::interrupted;
use sterna_command::cluster_version;
use sterna_command::merge_policy::policy_of;
use sterna_command::options::{KeyspaceArgs, duration};
use sterna_command::table::scaled;
use sterna_command::{CommandError, Exit, Result, RunningCommand};
use sterna_placement::MergePolicy;
use sterna_wire::change_record::ChangeRecord;
use sterna_wire::json::{Limits, PutItem, Status};
use sterna_wire::{Blob, millis};
use tokio::time::Instant;

use crate::checkpoint::{is_regular_file, open_at, with_suffix};
use crate::confined::check_is_inside;
use crate::eviction_check::EvictionCheck;
use crate::feed::{Feed, START, find_keyspace, nearest, request_timeout};
use crate::migrate::{EndpointArgs, MigrateArgs, Target};
use crate::sender::{RecordError, Row, Sender};
use crate::tables::has_tables;
use crate::{checkpoint, migrate, tables};
use input::Input;
use json::IF_PLAIN;
use layout::Layout;
use manifest::DataFile;
use source::{Record, Source};
use target_table::TargetTable;

/// The HTTP API's limit on records per request.
const BATCH_MAX: i64 = 1000;
/// How many errors are printed when a file lists them all.
const PRINTED_MAX: u64 = 20;
const ONLY_REDIS: &str = "--check, --partial, --flush, --source-ca and --source-cert are for an RDB file or a redis:// URL";

/// Write the records of a file, or the data of Redis, to a keyspace.
///
/// Reads NDJSON, JSON arrays, CSV (RFC 4180) or TSV (tabs, no quotes), in UTF-8 or in UTF-16 with a byte order mark. One column is
/// the key. The value is another column, or the whole record as JSON. If several records have the same key, the last one wins.
///
/// Without --key, it reads what `sterna export --all` wrote: data of all types, which becomes as it was. Such an import can
/// be repeated.
///
/// With --table, it reads items, which may be compressed with gzip: the directory of a full or incremental export of DynamoDB to S3,
/// one of its files, the output of `aws dynamodb scan`, a file for `aws dynamodb batch-write-item`, a model of NoSQL Workbench, plain
/// JSON without type tags, or CSV whose columns have the names of attributes.
///
/// Failed writes are tried again. Other clients should not write the same keys during the import. In a keyspace with
/// `merge = "siblings"` every record adds a value, and a retry may add it twice.
///
/// After an interruption, continue with --resume. The progress is in FILE.sterna-import. Records that cannot be imported
/// are listed in FILE.errors.ndjson, or on the error stream if the input is a pipe, and the exit code is 1.
///
/// An RDB file of Redis or Valkey goes into a keyspace for Redis clients: the token's, or the default one. All of it is checked before
/// anything is written. With `redis://[[USER]:PASSWORD@]HOST[:PORT]`, or `rediss://` for TLS, it copies a running server as its replica,
/// and follows its writes until you press Ctrl-C. Any node of a Redis Cluster stands for all its shards. The password may also be in
/// REDISCLI_AUTH.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna import users.ndjson --key id
  sterna import cities.csv --keyspace cities --key code --value name
  sterna import cities.csv --keyspace cities --key code --value name --resume
  sterna import excel.csv --key id --delimiter ';'
  sterna import mysqldump.txt --format tsv --columns id,name --key id --escapes backslash
  mongoexport -c users | sterna import - --format ndjson --key '_id.$oid'
  consul kv export | sterna import - --format ndjson --key key --value value
  sterna import plain.ndjson --key key --value value      what `sterna export` wrote
  sterna import all.ndjson                                what `sterna export --all` wrote
  sterna import AWSDynamoDB/0169-2d87 --table orders      an export of DynamoDB
  sterna import orders.csv --table orders --types price=N
  sterna import model.json --table orders                 a model of NoSQL Workbench
  sterna import dump.rdb --check                          does a snapshot of Redis fit?
  sterna import dump.rdb.gz                               a snapshot may be compressed with gzip
  redis-cli --rdb - | sterna import -                     or come from a pipe
  sterna import redis://10.0.0.5:6379                     a running Redis, and its further writes")]
pub struct ImportArgs {
    #[command(flatten)]
    target: KeyspaceArgs,
    /// The file, or the URL of a Redis server; `-` is standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    #[command(flatten)]
    layout: Layout,
    /// Let the values expire after this time, such as 12h or 30d [default: as the topology file says for the keyspace]
    #[arg(long, requires = "key", conflicts_with = "table", value_parser = duration, value_name = "TIME")]
    ttl: Option<Duration>,
    /// Requests that are sent at the same time
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..=1024), value_name = "N")]
    concurrency: u16,
    /// Records in one request. Small records of the same key may exceed this
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=BATCH_MAX), value_name = "N")]
    batch: u16,
    /// Continue where an earlier import of this file stopped
    #[arg(long)]
    resume: bool,
    /// Give up if the cluster accepts nothing for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    from_redis: MigrateArgs,
    #[command(flatten)]
    redis_endpoint: EndpointArgs,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// Options that must not change when an import is resumed.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
struct Job {
    keyspace: String,
    layout: Layout,
    ttl: Option<Duration>,
    file_bytes: u64,
}

/// The progress of an import, over all its runs.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
struct Progress {
    /// The sum of `written`, `replaced` and `errors`.
    records: u64,
    written: u64,
    /// Not written, because a later record has the same key.
    replaced: u64,
    errors: u64,
    /// Length of the list of errors.
    errors_bytes: u64,
    /// Whether `records` leaves out the repeated headers in a file of items. Release 0.4.0 counted them.
    #[serde(default)]
    skips_headers: bool,
}

/// Files beside the input. A pipe has none.
struct Files {
    checkpoint: PathBuf,
    errors_path: PathBuf,
    errors: File,
}

/// Counts finished records, and keeps the checkpoint and the list of errors.
struct Tracker<'a> {
    job: Job,
    progress: Progress,
    files: Option<Files>,
    /// The files of an import with --table.
    data_files: Vec<DataFile>,
    bar: ProgressBar,
    notes: &'a mut dyn Write,
}

impl ImportArgs {
    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        if let Some(table) = &self.layout.table {
            let mut args = self.clone();
            args.target
                .keyspace
                .given
                .get_or_insert_with(|| tables::DEFAULT_KEYSPACE.to_owned());
            // The progress of a directory is kept beside its manifest.
            args.file = manifest::find(&self.file).unwrap_or(args.file);
            return Box::pin(args.run_dynamodb(table, out, notes)).await;
        }
        let input = match migrate::url_of(&self.file) {
            Some(_) => None,
            None => Some(Input::open(&self.file)?),
        };
        let input = match input {
            Some(input) if self.layout.format.is_some() || !input.is_redis() => input,
            snapshot => return Box::pin(self.run_redis(snapshot, out, notes)).await,
        };
        if self.from_redis != MigrateArgs::default() {
            input.refuse_binary()?;
            return Err(CommandError::usage(ONLY_REDIS));
        }
        let bar = progress_bar([self.file.as_path()]);
        let client = self.target.client()?;
        // A problem with the file is reported first.
        let status = cluster_version::status(&client).await;
        let (source, definitions) = match &status {
            Ok(status) if has_tables(status, self.target.keyspace.name()) => {
                table_records::open(input, &self.layout, &bar)?
            }
            Ok(_) | Err(_) => (Source::open(input, self.layout.clone(), &bar)?, Vec::new()),
        };
        let status = status?;
        let (sender, tracker) = (self.sender(&client, &status)?, self.tracker(bar, notes)?);
        if let Some((line, reason)) = sender.send(definitions).await?.into_iter().min() {
            return Err(CommandError::Stopped(format!(
                "no item was written: line {line}: {reason}"
            )));
        }
        self.import(source, (sender, &status), tracker, out).await
    }

    async fn run_dynamodb(
        &self,
        table: &str,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        if self.from_redis != MigrateArgs::default() {
            return Err(CommandError::usage(ONLY_REDIS));
        }
        let data_files = manifest::data_files(&self.file)?;
        let bar = progress_bar(data_files.iter().map(|file| file.path.as_path()));
        let client = self.target.client()?;
        let status = cluster_version::status(&client).await?;
        let keyspace = self.target.keyspace.name();
        if !has_tables(&status, keyspace) {
            return Err(CommandError::usage(format!(
                "`{keyspace}` is no keyspace for tables: choose one with -k, or make one with `sterna keyspace create NAME --tables`"
            )));
        }
        let sender = self.sender(&client, &status)?;
        let table = TargetTable::find(&sender.client, keyspace, table).await?;
        let source = dynamodb::source(table, data_files.clone(), &self.layout, &bar)?;

        let tracker = Tracker {
            data_files,
            ..self.tracker(bar, notes)?
        };
        self.import(source, (sender, &status), tracker, out).await
    }

    fn sender(&self, client: &Client, status: &Status) -> Result<Sender> {
        let name = self.target.keyspace.name();
        let (_, client) = nearest(client, status, name)?;
        Ok(Sender {
            // Large values may take longer than the node's default. To write them again would make the cluster slower still.
            client: client.or_timeout(request_timeout(self.patience)),
            path: if self.layout.has_change_records() {
                keyspace_path("changes", name)
            } else {
                keyspace_path("batch", name) + "/put"
            },
            batch: self.batch,
            concurrency: self.concurrency,
            patience: self.patience,
        })
    }

    /// Writes all records of the source, cleans up, and reports.
    async fn import(
        &self,
        mut source: Source,
        (sender, status): (Sender, &Status),
        mut tracker: Tracker<'_>,
        out: &mut dyn Write,
    ) -> Result<Exit> {
        let name = self.target.keyspace.name();
        let evicts = find_keyspace(status, name)?
            .evicts
            .filter(|_| self.layout.has_change_records());
        // The search for evicted parts reads the whole keyspace.
        if evicts.is_some() {
            check_is_inside(status, name)?;
        }

        let mut eviction_check = EvictionCheck::new(evicts);
        let (start, written_before) = (Instant::now(), tracker.progress.written);
        let result = self
            .copy(
                &sender,
                status,
                &mut source,
                &mut tracker,
                &mut eviction_check,
            )
            .await;
        tracker.bar.finish_and_clear();
        let notes = &mut tracker.notes;
        if let Err(error) = result {
            let how = tracker.files.map_or("", |_| ": continue with --resume");
            let done = tracker.progress.records;
            let message = format!("{error}\n{done} records are done{how}");
            return Err(CommandError::Stopped(message));
        }

        let mut shortfall = None;
        if evicts.is_some() {
            let feed = Feed::new(&sender.client, status, name, START, self.patience)?;
            let missing = eviction_check.delete_incomplete(feed.within_region(), &sender);

            shortfall = match missing.await {
                Ok(0) => None,
                Ok(count) => Some(format!(
                    "{count} collections are missing: the cache had no room for them, or they have expired meanwhile"
                )),
                // A token that may only write gets here.
                Err(error) => Some(format!(
                    "if the cache was full, collections may lack parts. To find out has failed: {error}"
                )),
            };
        }
        if let Some(shortfall) = &shortfall {
            writeln!(notes, "{shortfall}")?;
        }

        if let Some(files) = &tracker.files {
            if tracker.progress.errors == 0 {
                checkpoint::remove(&files.errors_path)?;
            }
            checkpoint::remove(&files.checkpoint)?;
        }
        let expiry = (source.notes.expiry)
            .filter(|_| self.ttl.is_none() && !self.layout.has_change_records());
        if let Some(name) = expiry {
            let how = "give --ttl TIME to let all values expire after the same time";
            writeln!(
                notes,
                "note: `{name}` in the file does not make values expire: {how}"
            )?;
        }
        if source.notes.base64 > 0 {
            writeln!(
                notes,
                "note: {} values were read as base64, as Consul writes them. {IF_PLAIN}",
                source.notes.base64
            )?;
        }
        for note in source.notes.texts {
            writeln!(notes, "note: {note}")?;
        }

        self.report(out, &tracker, written_before, start.elapsed())?;
        Ok(Exit::success_if(
            tracker.progress.errors == 0 && shortfall.is_none(),
        ))
    }

    /// Imports a snapshot, or else from the server that the argument names.
    async fn run_redis(
        &self,
        snapshot: Option<Input<'_>>,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        if !self.layout.key.is_empty() || self.resume {
            return Err(CommandError::usage(
                "data of Redis has its own keys and times of expiry, so leave out --key and --ttl. Instead of --resume, repeat the import",
            ));
        }
        let (client, endpoint) = (self.target.client()?, &self.redis_endpoint);
        let import = migrate::Import {
            args: &self.from_redis,
            target: Target::find(&client, &self.target.keyspace, endpoint, self.patience).await?,
            is_json: self.json,
        };
        let file = snapshot.map(Input::into_file).transpose()?;
        import.run(&self.file, file, out, notes).await
    }

    fn job(&self, bar: &ProgressBar) -> Job {
        Job {
            keyspace: self.target.keyspace.name().to_owned(),
            layout: self.layout.clone(),
            ttl: self.ttl,
            file_bytes: bar.length().unwrap_or_default(),
        }
    }

    fn checkpoint_path(&self) -> PathBuf {
        with_suffix(&self.file, ".sterna-import")
    }

    /// The progress of the import to resume, or of a new one.
    fn progress(&self, job: &Job) -> Result<Progress> {
        let found: Option<Progress> =
            checkpoint::resume(&self.checkpoint_path(), &self.file, self.resume, job)?;

        match found {
            Some(progress) if self.layout.table.is_some() && !progress.skips_headers => {
                Err(CommandError::usage(
                    "nothing was written: release 0.4.0 or an earlier one has begun this import, and counted its records otherwise: \
                     start again without --resume",
                ))
            }
            Some(progress) => Ok(progress),
            None => Ok(Progress {
                skips_headers: true,
                ..Progress::default()
            }),
        }
    }

    /// Loads the progress, and creates the files beside the input.
    fn tracker<'a>(&self, bar: ProgressBar, notes: &'a mut dyn Write) -> Result<Tracker<'a>> {
        let job = self.job(&bar);
        let path = self.checkpoint_path();
        let progress = self.progress(&job)?;

        let mut files = None;
        if is_regular_file(&self.file) {
            let errors_path = with_suffix(&self.file, ".errors.ndjson");
            let create = || {
                let errors = open_at(&errors_path, progress.errors_bytes)?;
                checkpoint::save(&path, &job, &progress)?;
                Ok(errors)
            };
            let errors = create().map_err(|error: CommandError| {
                CommandError::usage(format!(
                    "{error}\nAn import keeps its progress and its errors beside the file. Copy the file to a \
                     directory that you can write to, or import it as standard input: `-` with --format"
                ))
            })?;
            files = Some(Files {
                checkpoint: path,
                errors_path,
                errors,
            });
        }
        Ok(Tracker {
            job,
            progress,
            files,
            data_files: Vec::new(),
            bar,
            notes,
        })
    }

    /// Writes all records of the source.
    async fn copy(
        &self,
        sender: &Sender,
        status: &Status,
        source: &mut Source,
        tracker: &mut Tracker<'_>,
        eviction_check: &mut EvictionCheck,
    ) -> Result<()> {
        let merge = policy_of(find_keyspace(status, self.target.keyspace.name())?);
        let has_siblings = merge == Some(MergePolicy::Siblings);
        for _ in 0..tracker.progress.records {
            let done = source
                .next()
                .map_err(CommandError::file("read", &self.file))?;
            // After errors, it is unknown which of the skipped records were written.
            if let Some(Record {
                line,
                content: Ok((key, item)),
            }) = done
                && self.layout.has_change_records()
                && tracker.progress.errors == 0
            {
                let (key, item) = (Blob(key), String::from_utf8_lossy(&item).into_owned());
                eviction_check.add(&[Row { line, key, item }]);
            }
        }
        let mut interrupt = Box::pin(interrupted(tracker.files.is_some()));
        loop {
            let round = self.read_round(sender, source, status.limits);
            let (mut rows, mut errors) = round.map_err(CommandError::file("read", &self.file))?;
            let records = rows.len() + errors.len();
            if records == 0 {
                return Ok(());
            }
            if !has_siblings && !self.layout.has_change_records() {
                // Reversed, so that the last record of a key is the first of its equals and stays.
                rows.reverse();
                rows.sort_by(|a, b| a.key.cmp(&b.key));
                rows.dedup_by(|a, b| a.key == b.key);
            }
            eviction_check.add(&rows);
            let sent = rows.len();
            let refused = tokio::select! {
                refused = sender.send(rows) => refused?,
                () = &mut interrupt => return Err(CommandError::Stopped("interrupted".to_owned())),
            };
            eviction_check.exempt(&refused);
            let written = sent - refused.len();
            errors.extend(refused);
            tracker.add(records, written, errors)?;
        }
    }

    /// Reads the records of the next round. Records that are too long for the cluster are refused here, so that they are
    /// reported even if the same round has a later record of their key.
    fn read_round(
        &self,
        sender: &Sender,
        source: &mut Source,
        limits: Limits,
    ) -> io::Result<(Vec<Row>, Vec<RecordError>)> {
        let (mut rows, mut errors, mut bytes) = (Vec::new(), Vec::new(), 0);
        while !sender.is_full(rows.len() + errors.len(), bytes)
            && let Some(Record { line, content }) = source.next()?
        {
            let item = content.and_then(|(key, value)| {
                bytes += key.len() + value.len();
                Ok((Blob(key.clone()), self.item(key, value, limits)?))
            });
            match item {
                Ok((key, item)) => rows.push(Row { line, key, item }),
                Err(reason) => errors.push((line, reason)),
            }
        }
        Ok((rows, errors))
    }

    /// What to send for a record, or why it is refused.
    fn item(&self, key: Bytes, value: Bytes, limits: Limits) -> Result<String, String> {
        let (key_bytes, value_bytes) = (key.len(), value.len());
        if self.layout.has_change_records() {
            let text = String::from_utf8_lossy(&value).into_owned();
            let line: Result<ChangeRecord, _> = serde_json::from_str(&text);
            let refuse = |error| format!("key {}: {error}", json!(Blob(key)));
            return line.map(|_| text).map_err(refuse);
        }
        if key_bytes == 0 {
            return Err("the key is empty".to_owned());
        }
        if key_bytes > limits.key_bytes_max || value_bytes > limits.value_bytes_max {
            let (key, value) = (limits.key_bytes_max, limits.value_bytes_max);
            return Err(format!(
                "{key_bytes} bytes of key and {value_bytes} of value: the cluster takes {key} and {value}"
            ));
        }
        let put = PutItem {
            key: Blob(key),
            value: Some(Blob(value)),
            ttl: self.ttl.map(millis),
            ..PutItem::default()
        };
        Ok(json!(put).to_string())
    }

    fn report(
        &self,
        out: &mut dyn Write,
        tracker: &Tracker<'_>,
        written_before: u64,
        elapsed: Duration,
    ) -> Result<()> {
        let Progress {
            written,
            replaced,
            errors,
            ..
        } = tracker.progress;
        let seconds = elapsed.as_secs_f64();
        let rate = (written - written_before) as f64 / seconds.max(1e-6);
        if self.json {
            let line = json!({"written": written, "replaced": replaced, "errors": errors,
                "seconds": seconds, "records_per_second": rate});
            writeln!(out, "{line}")?;
        } else {
            let rate = scaled(rate);
            writeln!(
                out,
                "{written} records written, {errors} errors, {seconds:.1} s, {rate}records/s"
            )?;
            if replaced > 0 {
                writeln!(
                    out,
                    "{replaced} records not written, as a later one has the same key"
                )?;
            }
            if let Some(files) = tracker.files.as_ref().filter(|_| errors > 0) {
                writeln!(out, "errors are listed in {}", files.errors_path.display())?;
            }
        }
        Ok(())
    }
}

impl Tracker<'_> {
    /// Records a finished round.
    fn add(&mut self, records: usize, written: usize, mut errors: Vec<RecordError>) -> Result<()> {
        errors.sort();
        let printed_max = self.files.as_ref().map_or(u64::MAX, |_| PRINTED_MAX);
        let mut text = String::new();
        for (line, error) in &errors {
            let (file, line) = dynamodb::locate(&self.data_files, *line);
            let error = file.map_or_else(|| error.clone(), |file| format!("{file}: {error}"));
            self.progress.errors += 1;
            if self.progress.errors <= printed_max {
                let print = || writeln!(self.notes, "line {line}: {error}");
                self.bar.suspend(print)?;
            }
            text += &format!("{{\"line\":{line},\"error\":{}}}\n", json!(error));
        }
        let count = |n: usize| u64::try_from(n).unwrap_or(u64::MAX);
        self.progress.records += count(records);
        self.progress.written += count(written);
        self.progress.replaced += count(records - written - errors.len());
        self.progress.errors_bytes += count(text.len());
        let Some(files) = &mut self.files else {
            return Ok(());
        };
        if !text.is_empty() {
            let written = files.errors.write_all(text.as_bytes());
            written
                .and_then(|()| files.errors.sync_data())
                .map_err(CommandError::file("write", &files.errors_path))?;
        }
        checkpoint::save(&files.checkpoint, &self.job, &self.progress)
    }
}

/// A bar for the bytes of some files. With a pipe, it has no length.
fn progress_bar<'a>(paths: impl IntoIterator<Item = &'a Path>) -> ProgressBar {
    let length = |path: &Path| Some(path.metadata().ok().filter(Metadata::is_file)?.len());
    let bytes: Option<u64> = paths.into_iter().map(length).sum();
    let bar = bytes.map_or_else(ProgressBar::no_length, ProgressBar::new);
    if let Ok(style) = ProgressStyle::with_template("{bar:30} {bytes} of {total_bytes}") {
        bar.set_style(style);
    }
    bar
}
