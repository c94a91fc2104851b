//! `sterna export`: writes the values of a keyspace to a file.

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use indicatif::ProgressBar;
use serde::{Deserialize, Serialize};
use serde_json::json;
use sterna_client::Error;
use sterna_client::internal::{Page, keyspace_path};
use sterna_command::backoff::{Backoff, interrupted};
use sterna_command::listing::{Listing, ListingArgs};
use sterna_command::merge_policy::policy_of;
use sterna_command::options::{KeyspaceName, NodeArgs, duration};
use sterna_command::table::scaled;
use sterna_command::{CommandError, Exit, Result, RunningCommand, cluster_version};
use sterna_wire::json::{Item, Status};
use sterna_wire::{Blob, RawJson};
use tokio::time::Instant;

use crate::checkpoint::{is_regular_file, open_at, with_suffix};
use crate::confined::check_is_inside;
use crate::feed::{Feed, START, find_keyspace};
use crate::format::{Fields, Format};
use crate::migrate::{EndpointArgs, Target};
use crate::tables::has_tables;
use crate::tables::scan::scan;
use crate::{checkpoint, migrate, other_data, tables};

/// Values per request.
const PAGE_ROWS: usize = 500;
const CHECKPOINT_EVERY: Duration = Duration::from_secs(1);
/// How many skipped rows the report names.
const PRINTED_MAX: usize = 20;

/// Write the values of a keyspace to a file, or all its data.
///
/// NDJSON lines are {"key":…,"value":…}, with {"b64":…} for bytes that are not UTF-8. CSV and TSV have the columns key
/// and value. With --records, only the values are written, as the import of whole records had them.
///
/// The file has all that the region had acknowledged before the export began. Without --all, changes during
/// the export may be missing. Such a file cannot hold counters, collections, other databases of Redis clients, or
/// times to live. Of several concurrent values it has only the last written.
///
/// With --all, the file has everything that the keyspace had at the end of the export. Counters, members and fields have lines
/// of their own. What changes during the export has a further line, and the last one counts.
///
/// With --table, each line is an item of that table, as DynamoDB imports it from S3 in the format DYNAMODB_JSON.
///
/// After an interruption, continue with --resume. The progress is in FILE.sterna-export. If anything had to be left out,
/// the command says what, and the exit code is 1.
///
/// A FILE that ends with .rdb gets all of a keyspace for Redis clients: the token's, or the default one. Redis 7.0 or later and Valkey
/// start from it. Changes during the export may be missing.
///
/// A confined keyspace needs an endpoint in one of its regions.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna export all.ndjson --all
  sterna export plain.ndjson
  sterna export - --keyspace users --records | jq .name
  sterna export cities.csv --keyspace cities --records
  sterna export orders.json --table orders
  sterna export plain.ndjson --resume
  sterna export dump.rdb")]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub struct ExportArgs {
    #[command(flatten)]
    node: NodeArgs,
    #[command(flatten)]
    listing: ListingArgs,
    #[command(flatten)]
    keyspace: KeyspaceName,
    /// The file; `-` is standard output
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Export all types of data, with the times at which they expire. `sterna import` reads such a file without --key
    #[arg(long, conflicts_with_all = ["records", "expiring"])]
    all: bool,
    /// Export the items of this table in DynamoDB's JSON. The keyspace is then `tables` by default
    #[arg(long, conflicts_with_all = ["all", "records", "expiring", "consistency"], value_name = "NAME")]
    table: Option<String>,
    /// The format [default: by the name of the file; ndjson for standard output]
    #[arg(long, value_enum)]
    format: Option<Format>,
    /// The values are JSON objects: write them without their keys, in CSV and TSV one column for each field
    #[arg(long)]
    records: bool,
    /// Also export values with a time to live. After an import they never expire
    #[arg(long)]
    expiring: bool,
    /// In CSV and TSV, put ' before cells that a spreadsheet would run as formulas, such as =1+1. An import keeps the '
    #[arg(long, conflicts_with_all = ["all", "table"])]
    escape_formulas: bool,
    /// Continue where an earlier export to this file stopped
    #[arg(long)]
    resume: bool,
    /// Give up if the cluster does not respond for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    redis_endpoint: EndpointArgs,
    /// Print the report as JSON
    #[arg(long)]
    json: bool,
}

/// Options that must not change when an export is resumed.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
struct Job {
    keyspace: String,
    format: Format,
    records: bool,
    expiring: bool,
    #[serde(default)]
    all: bool,
    #[serde(default)]
    table: Option<String>,
    #[serde(default)]
    escape_formulas: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Progress {
    #[serde(skip)]
    job: Job,
    cursor: Option<String>,
    bytes: u64,
    rows: u64,
    skipped: u64,
    /// Values with a time to live, which were left out unless the job includes them.
    expiring: u64,
    /// Cells that were written as they are, although they look like formulas.
    #[serde(default)]
    formulas: u64,
    /// The columns of a table, known after the first row.
    header: Option<Vec<String>>,
    /// Rows that were left out, with the reasons.
    #[serde(skip)]
    skipped_rows: Vec<String>,
}

impl ExportArgs {
    async fn run_redis(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        if self.records || self.resume {
            return Err(CommandError::usage(
                "an RDB file is written as a whole: leave out --records and --resume",
            ));
        }
        self.check_escaping(false)?;

        let start = Instant::now();
        let (client, endpoint) = (self.node.regional_client()?, &self.redis_endpoint);
        let target = Target::find(&client, &self.keyspace, endpoint, self.patience).await?;
        let (keys, exit) = migrate::export(&target, &self.file, notes).await?;
        let (name, seconds) = (&target.keyspace.name, start.elapsed().as_secs_f64());
        if self.json {
            writeln!(out, "{}", json!({"keys": keys, "seconds": seconds}))?;
        } else {
            writeln!(
                out,
                "{keys} keys of the keyspace `{name}` exported, {seconds:.1} s"
            )?;
        }
        Ok(exit)
    }

    /// Runs the command. `out` gets its results, and `notes` its warnings.
    pub fn start<'a>(
        &'a self,
        out: &'a mut dyn Write,
        notes: &'a mut dyn Write,
    ) -> RunningCommand<'a> {
        Box::pin(self.run(out, notes))
    }

    async fn run(&self, out: &mut dyn Write, notes: &mut dyn Write) -> Result<Exit> {
        if self.format.is_none()
            && self.table.is_none()
            && self.file.extension().is_some_and(|it| it == "rdb")
        {
            return Box::pin(self.run_redis(out, notes)).await;
        }
        if self.table.is_some() && self.file.extension().is_some_and(|it| it == "gz") {
            return Err(CommandError::usage(
                "an export is not compressed: type `sterna export - --table NAME | gzip > FILE`",
            ));
        }

        let start = Instant::now();
        let has_checkpoint = is_regular_file(&self.file);
        let is_output = self.file == Path::new("-");
        let format = self.format.or(is_output.then_some(Format::Ndjson));
        let path = with_suffix(&self.file, ".sterna-export");
        let mut progress = self.progress(Format::of(format, &self.file)?, &path)?;
        let client = self.node.regional_client()?;
        // Unlike the pages, this request is not retried: the export fails at once if no node responds.
        let status = cluster_version::status(&client).await?;
        let begin = progress.cursor.as_deref().unwrap_or(START);
        let keyspace = self.keyspace();
        let listing = self.listing.listing_of(&client, keyspace).await?;
        check_is_inside(&status, keyspace)?;
        let is_plain = !self.all && self.table.is_none();
        if is_plain && has_tables(&status, keyspace) {
            return Err(CommandError::usage(format!(
                "keyspace `{keyspace}` has tables instead of values: export them with --all, or one with --table NAME"
            )));
        }
        let mut feed = if self.all {
            let feed = Feed::new(&listing.client, &status, keyspace, begin, self.patience)?;
            Some(feed.within_region().with_numbers())
        } else {
            None
        };
        let bytes = progress.bytes;
        // Read the first page before an older file is overwritten.
        let mut text = self.next(&listing, &mut feed, &mut progress).await?;
        let opened = (!is_output).then(|| open_at(&self.file, bytes));
        let mut file = opened.transpose()?;
        let bar = match &file {
            Some(_) => ProgressBar::new_spinner(),
            None => ProgressBar::hidden(),
        };
        let mut saved: Option<Instant> = None;
        let mut interrupt = Box::pin(interrupted(has_checkpoint));
        loop {
            match &mut file {
                Some(file) => file
                    .write_all(&text)
                    .map_err(CommandError::file("write", &self.file))?,
                None => out.write_all(&text)?,
            }
            bar.set_message(format!("{} rows", progress.rows));
            let is_last = progress.cursor.is_none();
            let is_due = is_last || saved.is_none_or(|at| at.elapsed() > CHECKPOINT_EVERY);
            if let Some(file) = file.as_ref().filter(|_| has_checkpoint && is_due) {
                file.sync_data()
                    .map_err(CommandError::file("write", &self.file))?;
                checkpoint::save(&path, &progress.job, &progress)?;
                saved = Some(Instant::now());
            }
            if is_last {
                break;
            }
            let next = tokio::select! {
                text = self.next(&listing, &mut feed, &mut progress) => text.map_err(|error| error.to_string()),
                () = &mut interrupt => Err("interrupted".to_owned()),
            };
            let how = if has_checkpoint {
                "\ncontinue with --resume"
            } else {
                ""
            };
            text = next.map_err(|reason| CommandError::Stopped(format!("{reason}{how}")))?;
        }

        let mut omission = None;
        if is_plain {
            bar.set_message(format!("{} rows; looking for other data", progress.rows));
            omission = tokio::select! {
                omission = Box::pin(self.omission(&listing, &status)) => omission,
                () = &mut interrupt => Some("the search for data other than values was interrupted".to_owned()),
            };
        }

        bar.finish_and_clear();
        if has_checkpoint {
            checkpoint::remove(&path)?;
            progress.report(out, start.elapsed(), self.json)?;
        } else if progress.skipped > 0 {
            progress.report(notes, start.elapsed(), self.json)?;
        }

        progress.write_notes(notes)?;
        if let Some(omission) = &omission {
            writeln!(notes, "{omission}")?;
        }
        Ok(Exit::success_if(
            progress.has_all_values() && omission.is_none(),
        ))
    }

    /// Says what the keyspace has beside its values, or why that is not known.
    async fn omission(&self, listing: &Listing, status: &Status) -> Option<String> {
        let keyspace = self.keyspace();
        let search = async {
            let policy = policy_of(find_keyspace(status, keyspace)?);
            let feed = Feed::new(&listing.client, status, keyspace, START, self.patience)?;
            other_data::find(feed.within_region(), policy).await
        };

        match search.await {
            Ok(found) => found.map(|example| {
                format!(
                    "the export has only the plain values of `{keyspace}`, but {example}. All such data was left out: --all exports everything"
                )
            }),
            Err(error) => Some(format!(
                "the export has only the plain values of `{keyspace}`, and to find out whether it has other data has failed: {error}"
            )),
        }
    }

    fn keyspace(&self) -> &str {
        match (&self.keyspace.given, &self.table) {
            (None, Some(_)) => tables::DEFAULT_KEYSPACE,
            _ => self.keyspace.name(),
        }
    }

    fn check_escaping(&self, has_cells: bool) -> Result<()> {
        if self.escape_formulas && !has_cells {
            let reason = "--escape-formulas needs CSV or TSV: name the file as values.csv, or add --format csv";
            return Err(CommandError::usage(reason));
        }
        Ok(())
    }

    /// The progress of the export to resume, or of a new one.
    fn progress(&self, format: Format, path: &Path) -> Result<Progress> {
        if self.all && format != Format::Ndjson {
            let reason = "--all needs NDJSON: name the file as all.ndjson, or add --format ndjson";
            return Err(CommandError::usage(reason));
        }
        if self.table.is_some() && format != Format::Ndjson {
            let reason = "--table writes DynamoDB's JSON, because CSV would lose the types: name the file as items.json";
            return Err(CommandError::usage(reason));
        }
        self.check_escaping(format != Format::Ndjson)?;

        let job = Job {
            keyspace: self.keyspace().to_owned(),
            table: self.table.clone(),
            format,
            records: self.records,
            expiring: self.expiring,
            all: self.all,
            escape_formulas: self.escape_formulas,
        };
        let found = checkpoint::resume(path, &self.file, self.resume, &job)?;
        Ok(Progress {
            job,
            ..found.unwrap_or_default()
        })
    }

    /// Reads the next page, and returns it as text in the format of the file.
    async fn next(
        &self,
        listing: &Listing,
        feed: &mut Option<Feed>,
        progress: &mut Progress,
    ) -> Result<Vec<u8>> {
        if let Some(table) = &self.table {
            let page = scan(
                &listing.client,
                self.keyspace(),
                table,
                progress.cursor.as_deref(),
                self.patience,
            )
            .await?;
            let text = page.lines.concat().into_bytes();
            progress.rows += page.lines.len() as u64;
            progress.bytes += text.len() as u64;
            progress.cursor = page.next;
            return Ok(text);
        }

        let Some(feed) = feed else {
            return progress.add(&self.page(listing, progress).await?);
        };
        let page = feed.next().await?;
        let text = page.text().into_bytes();
        progress.rows += u64::try_from(page.items.len()).unwrap_or_default();
        progress.bytes += u64::try_from(text.len()).unwrap_or_default();
        progress.cursor = (!page.is_current).then(|| feed.position.clone());
        Ok(text)
    }

    /// Reads the next page of values, with retries.
    async fn page(&self, listing: &Listing, progress: &Progress) -> Result<Page<Item>, Error> {
        let path = keyspace_path("kv", self.keyspace.name()) + "?values=true";
        let mut backoff = Backoff::new(self.patience);
        loop {
            match listing
                .page(&path, PAGE_ROWS, progress.cursor.as_deref())
                .await
            {
                Ok(page) => return Ok(page),
                Err(error) => backoff.pause(error).await?,
            }
        }
    }
}

impl Progress {
    /// Counts the values of a page, and returns them as text in the format of the file.
    fn add(&mut self, page: &Page<Item>) -> Result<Vec<u8>> {
        let mut table = csv::WriterBuilder::new();
        if self.job.format != Format::Csv {
            table.delimiter(b'\t').quote_style(csv::QuoteStyle::Never);
        }
        let mut table = table.from_writer(Vec::new());
        for item in &page.items {
            self.expiring += u64::from(item.expires.is_some());
            if item.expires.is_some() && !self.job.expiring {
                continue;
            }
            let (names, cells) = match self.row(item) {
                Ok(row) => row,
                Err(reason) => {
                    self.skip(item, 1, &reason);
                    continue;
                }
            };
            if self.header.is_none() && !names.is_empty() {
                let header = self.check_formulas(names.clone());
                table.write_record(&header).map_err(io::Error::from)?;
                self.header = Some(names);
            }

            let cells = self.check_formulas(cells);
            table.write_record(&cells).map_err(io::Error::from)?;
            self.rows += 1;
            let others = item.sibling_count.unwrap_or(1).saturating_sub(1);
            if others > 0 {
                let reason = format!("{others} older siblings: see `sterna get`");
                self.skip(item, others, &reason);
            }
        }
        let text = table
            .into_inner()
            .map_err(csv::IntoInnerError::into_error)?;
        self.bytes += u64::try_from(text.len()).unwrap_or_default();
        self.cursor.clone_from(&page.next);
        Ok(text)
    }

    fn has_all_values(&self) -> bool {
        self.skipped == 0 && (self.expiring == 0 || self.job.expiring)
    }

    /// Escapes or counts the cells that a spreadsheet would run.
    fn check_formulas(&mut self, mut cells: Vec<String>) -> Vec<String> {
        for cell in cells.iter_mut().filter(|cell| is_formula(cell)) {
            if self.job.escape_formulas {
                cell.insert(0, '\'');
            } else {
                self.formulas += 1;
            }
        }
        cells
    }

    /// Says what the file has in another way than its user may expect.
    fn write_notes(&self, notes: &mut dyn Write) -> io::Result<()> {
        if self.expiring > 0 {
            let what = if self.job.expiring {
                "exported without it"
            } else {
                "left out: --expiring exports them, too, and --all also keeps their times"
            };
            writeln!(
                notes,
                "values with a time to live: {} {what}",
                self.expiring
            )?;
        }

        if self.formulas > 0 {
            writeln!(
                notes,
                "note: cells that a spreadsheet would run as formulas: {}. --escape-formulas writes them as text",
                self.formulas
            )?;
        }
        Ok(())
    }

    fn skip(&mut self, item: &Item, count: u64, reason: &str) {
        self.skipped += count;
        if self.skipped_rows.len() < PRINTED_MAX {
            let key = json!(item.key);
            self.skipped_rows.push(format!("key {key}: {reason}"));
        }
    }

    /// The names and the cells of the columns. A line of JSON is one column without a name.
    fn row(&self, item: &Item) -> Result<(Vec<String>, Vec<String>), String> {
        let is_table = self.job.format != Format::Ndjson;
        if !is_table && !self.job.records {
            let line = json!({"key": item.key, "value": item.value});
            return Ok((Vec::new(), vec![line.to_string()]));
        }
        let text = |blob: &Blob| {
            let text = str::from_utf8(&blob.0).map(str::to_owned);
            text.map_err(|error| format!("{error}: bytes need NDJSON, without --records"))
        };
        let value = text(&item.value.clone().unwrap_or_default())?;
        let (names, cells) = if self.job.records {
            self.record(&value)?
        } else {
            let names = vec!["key".to_owned(), "value".to_owned()];
            (names, vec![text(&item.key)?, value])
        };
        let breaks = |cell: &String| cell.contains(['\t', '\n', '\r']);
        if self.job.format == Format::Tsv && names.iter().chain(&cells).any(breaks) {
            return Err("TSV cannot hold tabs or line ends".to_owned());
        }
        Ok((names, cells))
    }

    /// The column names and cells of a value that is a JSON object: one column for each field.
    fn record(&self, value: &str) -> Result<(Vec<String>, Vec<String>), String> {
        // JSON strings have no raw line ends, so these are only white space.
        let value = value.replace(['\n', '\r'], " ");
        let fields = Fields::read(&value)?;
        if self.job.format == Format::Ndjson {
            return Ok((Vec::new(), vec![value.clone()]));
        }
        let own_names = fields.0.iter().map(|(name, _)| name.clone());
        let names = self.header.clone().unwrap_or_else(|| own_names.collect());
        if let Some((name, _)) = fields.0.iter().find(|(name, _)| !names.contains(name)) {
            return Err(format!("column `{name}` is not in the first record"));
        }
        let cell = |name| match fields.find(name)?.map(RawJson::get) {
            None | Some("null") => Ok(String::new()),
            Some(text) if text.starts_with('"') => {
                serde_json::from_str(text).map_err(|error| error.to_string())
            }
            Some(text) => Ok(text.to_owned()),
        };
        let cells = (names.iter().map(|name| cell(name))).collect::<Result<_, String>>()?;
        Ok((names, cells))
    }

    fn report(&self, out: &mut dyn Write, elapsed: Duration, as_json: bool) -> Result<()> {
        let (rows, skipped, seconds) = (self.rows, self.skipped, elapsed.as_secs_f64());
        if as_json {
            let line = json!({"rows": rows, "bytes": self.bytes, "skipped": skipped,
                "expiring": self.expiring, "seconds": seconds});
            writeln!(out, "{line}")?;
            return Ok(());
        }
        for reason in &self.skipped_rows {
            writeln!(out, "  left out: {reason}")?;
        }
        let size = scaled(self.bytes as f64);
        writeln!(
            out,
            "{rows} rows written, {size}B, {skipped} left out, {seconds:.1} s"
        )?;
        Ok(())
    }
}

/// Spreadsheets may skip white space, and they take the quotes off a cell of TSV. No line of NDJSON is a formula.
fn is_formula(cell: &str) -> bool {
    let start = cell.trim_start_matches(|it: char| it.is_whitespace() || it == '"');
    start.starts_with(['=', '+', '-', '@']) && !cell.parse().is_ok_and(f64::is_finite)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page of records, and how many values each has.
    fn page(values: &[(&str, u64)]) -> Page<Item> {
        let items = values.iter();
        let items = items.map(|(v, n)| json!({"key": "k", "value": v, "timestamp": "1.0", "region": "eu", "sibling_count": n}));
        serde_json::from_value(json!({"items": items.collect::<Vec<_>>(), "next": null})).unwrap()
    }

    #[test]
    fn siblings_that_are_not_written_are_counted() {
        let mut progress = Progress::default();
        progress.add(&page(&[("a", 1), ("b", 3)])).unwrap();
        let counts = (progress.rows, progress.skipped, progress.skipped_rows.len());
        assert_eq!(counts, (2, 2, 1));
    }

    #[test]
    fn formulas_get_a_note_unless_they_are_escaped() {
        for (is_escaped, rows) in [
            (false, "k,=1+1\nk, @A1\nk,-1.5\nk,a=b\n"),
            (true, "k,'=1+1\nk,' @A1\nk,-1.5\nk,a=b\n"),
        ] {
            let mut progress = Progress::default();
            progress.job.format = Format::Csv;
            progress.job.escape_formulas = is_escaped;
            let values = ["=1+1", " @A1", "-1.5", "a=b"].map(|value| (value, 1));
            let text = progress.add(&page(&values)).unwrap();
            assert_eq!(text, format!("key,value\n{rows}").as_bytes());

            let mut notes = Vec::new();
            progress.write_notes(&mut notes).unwrap();
            assert_eq!(
                String::from_utf8(notes).unwrap().contains("formulas: 2"),
                !is_escaped
            );
        }
    }

    #[test]
    fn records_keep_the_digits_of_their_numbers() {
        let values = [
            ("{\"n\":94.59469765489223,\"m\":\n[1.50]}", 1),
            ("{\"m\":null,\"n\":18446744073709551616}", 1),
            ("{\"m\":\"-0\",\"n\":1e400}", 1),
            ("{\"m\":1,\"m\":2}", 1),
        ];
        let text = |format| {
            let mut progress = Progress::default();
            (progress.job.format, progress.job.records) = (format, true);
            let text = progress.add(&page(&values)).unwrap();
            (String::from_utf8(text).unwrap(), progress.skipped)
        };
        let table = "n,m\n94.59469765489223,[1.50]\n18446744073709551616,\n1e400,-0\n";
        assert_eq!(text(Format::Csv), (table.to_owned(), 1));
        assert_eq!(text(Format::Tsv), (table.replace(',', "\t"), 1));
        let lines = values.map(|(value, _)| value.replace('\n', " ") + "\n");
        assert_eq!(text(Format::Ndjson), (lines.concat(), 0));
    }
}
