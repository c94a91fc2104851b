//! `sterna import` of an RDB file or a running server: first the check, then the snapshot, then the later writes.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::pin::pin;

use clap::Args;
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use sterna_wire::rdb;
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use super::check::{CheckResult, check};
use super::deadlines::Deadlines;
use super::follow::{Follower, Link, WriteStream};
use super::load::{LoadResult, load};
use super::source::{Source, temporary_file};
use super::target::Batch;
use super::{Target, now_ms};
use crate::cli::signals::stop_signal;
use crate::cli::transfer::checkpoint::is_regular_file;
use crate::cli::{CommandError, Exit, Result};

/// Options for data of Redis.
#[derive(Args, Clone, PartialEq, Eq, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "flags of a command line")]
pub(crate) struct MigrateArgs {
    /// For data of Redis: name all that would not fit, and write nothing
    #[arg(long)]
    check: bool,
    /// For data of Redis: import what fits, and name the rest
    #[arg(long, conflicts_with = "check")]
    partial: bool,
    /// For data of Redis: first delete all keys of the keyspace, in all databases and regions
    #[arg(long, conflicts_with = "check")]
    flush: bool,
    /// The CA of a rediss:// source [default: the CAs of this system]
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
}

/// Whether this is the URL of a server, or a file of Redis by its name or its first bytes.
pub(crate) fn is_redis(path: &Path) -> bool {
    let has_header = || {
        let mut start = [0; 9];
        let read = File::open(path).and_then(|mut file| file.read_exact(&mut start));
        read.is_ok() && rdb::is_snapshot(&start)
    };
    let has_ending = path
        .extension()
        .is_some_and(|it| it == "rdb" || it == "aof");
    url_of(path).is_some() || has_ending || is_regular_file(path) && has_header()
}

pub(crate) fn url_of(path: &Path) -> Option<&str> {
    // Accept any scheme: if the URL were taken for a file name, the error would show the password.
    path.to_str()
        .filter(|text| text.contains("://") && !path.exists())
}

/// An import of an RDB file, or from a running server.
pub(crate) struct Import<'a> {
    pub(crate) args: &'a MigrateArgs,
    pub(crate) target: Target,
    pub(crate) is_json: bool,
}

#[derive(Default, Serialize)]
struct Report {
    /// Keys of the snapshot.
    keys: u64,
    written: u64,
    expired: u64,
    /// How many keys and other things were reported because they cannot be imported as they are.
    errors: u64,
    /// Writes that have followed the snapshot.
    followed: u64,
    seconds: f64,
}

impl Import<'_> {
    pub(crate) async fn run(
        &self,
        path: &Path,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        let (start, mut report) = (Instant::now(), Report::default());
        let lines: &mut dyn Write = if self.is_json { notes } else { out };
        match url_of(path) {
            Some(url) => Box::pin(self.server(url, &mut report, lines)).await?,
            None => self.file(path, &mut report, lines).await?,
        }
        report.seconds = start.elapsed().as_secs_f64();
        let Report {
            keys,
            written,
            expired,
            errors,
            followed,
            seconds,
        } = report;
        let name = &self.target.keyspace.name;
        if self.is_json {
            writeln!(out, "{}", json!(report))?;
        } else if self.args.check {
            writeln!(
                out,
                "{keys} keys checked for the keyspace `{name}`, {errors} problems; nothing was written"
            )?;
        } else {
            let more = match url_of(path) {
                Some(_) => format!("{followed} later writes"),
                None => format!("{expired} had expired"),
            };
            writeln!(
                out,
                "{written} keys written to the keyspace `{name}`, {more}, {errors} problems, {seconds:.1} s"
            )?;
        }
        Ok(Exit::success_if(errors == 0))
    }

    async fn file(&self, path: &Path, report: &mut Report, lines: &mut dyn Write) -> Result<()> {
        if path.exists() && !path.is_file() {
            return Err(CommandError::usage(
                "a snapshot is read twice, so it must be a regular file",
            ));
        }
        let file = File::open(path).map_err(CommandError::file("open", path))?;
        let snapshot = Snapshot {
            file,
            name: path.display().to_string(),
        };
        let result = self.check(&snapshot, report, lines).await?;
        if !self.args.check {
            let loaded = self.load(&snapshot, result, None).await;
            let loaded = loaded.map_err(incomplete("repeat it"))?;
            (report.written, report.expired) = (loaded.keys, loaded.expired);
        }
        Ok(())
    }

    async fn server(&self, url: &str, report: &mut Report, lines: &mut dyn Write) -> Result<()> {
        let source = Source::parse(url, self.args.source_ca.as_deref())?;
        let failed =
            |error| CommandError::Stopped(format!("the source {}: {error}", source.address));
        let needs_empty = !self.args.check && !self.args.flush;
        if needs_empty && self.target.open().await?.has_keys().await? {
            return Err(CommandError::usage(format!(
                "the keyspace `{}` has keys, and the writes of the source would mix with them: use an empty one, or delete them with --flush",
                self.target.keyspace.name
            )));
        }
        let file = tempfile::tempfile().map_err(temporary_file);
        let mut snapshot = Snapshot {
            file: file.map_err(failed)?,
            name: format!("the snapshot of {}", source.address),
        };
        let bar = byte_bar("receiving", ProgressBar::no_length());
        let synced = source.sync(&mut snapshot.file, &bar).await;
        drop(bar);
        let (connection, offset) = synced.map_err(failed)?;
        let link = Link::new(offset).map_err(failed)?;
        let copy = async {
            let result = self.check(&snapshot, report, lines).await?;
            if self.args.check {
                return Ok(());
            }
            let database = result.selected;
            let mut stop = pin!(stop_signal()?);
            let loaded = tokio::select! {
                loaded = self.load(&snapshot, result, Some(Deadlines::new(now_ms()))) => loaded,
                () = &mut stop => Err(CommandError::Stopped("interrupted".to_owned())),
            };
            let again = "repeat it with --flush";
            let loaded = loaded.map_err(incomplete(again))?;
            drop(snapshot);
            report.written = loaded.keys;
            let deadlines = loaded.deadlines.unwrap_or_else(|| Deadlines::new(now_ms()));
            let mut follower = Follower {
                link: &link,
                source: &source,
                client: self.target.open().await.map_err(incomplete(again))?,
                stream: WriteStream::new(offset, database, deadlines, &self.target),
                allows_losses: self.args.partial,
                bar: ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear),
                out: lines,
            };
            follower.run(stop).await.map_err(incomplete(again))?;
            report.followed = follower.stream.writes;
            report.errors += follower.stream.losses;
            Ok(())
        };
        tokio::select! {
            result = copy => result,
            never = link.run(connection) => match never {},
        }
    }

    /// Checks the snapshot, and prints its problems. Fails if the import must not continue.
    async fn check(
        &self,
        snapshot: &Snapshot,
        report: &mut Report,
        lines: &mut dyn Write,
    ) -> Result<CheckResult> {
        let (mut reader, bar) = snapshot.open("checking")?;
        let target = self.target.clone();
        let (sender, mut findings) = mpsc::channel(100);
        let checked = spawn_blocking(move || {
            let mut send = |line| match sender.blocking_send(line) {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            };
            check(&mut reader, &target, &mut send)
        });
        while let Some(line) = findings.recv().await {
            bar.suspend(|| writeln!(lines, "{line}"))?;
        }
        let checked = checked.await;
        let checked = checked.map_err(|error| CommandError::Stopped(error.to_string()))?;
        let result = checked.map_err(|error| {
            CommandError::usage(format!("{}, {error}\nNothing was written", snapshot.name))
        })?;
        (report.keys, report.errors) = (result.keys, result.losses);
        if result.losses > 0 && !self.args.check && !self.args.partial {
            return Err(CommandError::Negative(format!(
                "{} problems, so nothing was written. Solve them in the source, or accept them with --partial",
                result.losses
            )));
        }
        Ok(result)
    }

    async fn load(
        &self,
        snapshot: &Snapshot,
        result: CheckResult,
        deadlines: Option<Deadlines>,
    ) -> Result<LoadResult> {
        if self.args.flush {
            let mut batch = Batch::default();
            batch.push(0, &["FLUSHALL".into()]);
            self.target.open().await?.write(&batch).await?;
        }
        let (reader, _bar) = snapshot.open("importing")?;
        load(reader, &self.target, result.rejected, deadlines).await
    }
}

struct Snapshot {
    file: File,
    /// For messages.
    name: String,
}

impl Snapshot {
    /// Opens the snapshot at its start, with a progress bar.
    fn open(&self, activity: &'static str) -> Result<(impl Read + Send + use<>, ProgressBar)> {
        let open = || {
            let mut file = self.file.try_clone()?;
            file.rewind()?;
            let bar = byte_bar(activity, ProgressBar::new(file.metadata()?.len()));
            io::Result::Ok((BufReader::with_capacity(64 << 10, bar.wrap_read(file)), bar))
        };
        open().map_err(CommandError::file("read", Path::new(&self.name)))
    }
}

fn byte_bar(activity: &'static str, bar: ProgressBar) -> ProgressBar {
    let template = match bar.length() {
        Some(_) => "{msg} {bar:30} {bytes} of {total_bytes}, {eta} left",
        None => "{msg} {bytes}",
    };
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.with_message(activity)
        .with_finish(ProgressFinish::AndClear)
}

/// Adds to an error what the user can do.
fn incomplete(advice: &str) -> impl FnOnce(CommandError) -> CommandError {
    move |error| CommandError::Stopped(format!("{error}\nThe import is not complete: {advice}"))
}
