//! `sterna import` of an RDB file or a running server: first the check, then the snapshot, then the later writes.

use std::fs::File;
use std::io::{self, BufReader, Read, Seek as _, Write};
use std::ops::ControlFlow;
use std::path::Path;

use clap::Args;
use futures_util::FutureExt as _;
use futures_util::future::{join_all, try_join_all};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use serde::Serialize;
use serde_json::json;
use sterna_command::{CommandError, Exit, Result};
use tokio::sync::{Mutex, mpsc, oneshot};
use tokio::task::spawn_blocking;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::check::{CheckResult, check};
use super::cluster::Shard;
use super::deadlines::Deadlines;
use super::follow::{Follower, Link, Output, WriteStream};
use super::load::{LoadResult, load};
use super::monitor::Monitor;
use super::source::{Source, SourceTlsArgs};
use super::target::Batch;
use super::{Target, now_ms};
use crate::temporary;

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
    #[command(flatten)]
    tls: SourceTlsArgs,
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
    /// Imports `file`, which has the plain content of `path`. Without a file, `path` is the URL of a server.
    pub(crate) async fn run(
        &self,
        path: &Path,
        file: Option<File>,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Exit> {
        let (start, mut report) = (Instant::now(), Report::default());
        let lines: &mut dyn Write = if self.is_json { notes } else { out };
        let name = match path.to_string_lossy() {
            name if name == "-" => "standard input".to_owned(),
            name => name.into_owned(),
        };
        match file {
            Some(file) => {
                self.file(Snapshot { file, name }, &mut report, lines)
                    .await?;
            }
            None => Box::pin(self.server(&name, &mut report, lines)).await?,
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

    async fn file(
        &self,
        snapshot: Snapshot,
        report: &mut Report,
        lines: &mut dyn Write,
    ) -> Result<()> {
        let result = self.check(&snapshot, report, lines).await?;
        if !self.args.check {
            let id = self.prepare(report).await?;
            let loaded = self.load(&snapshot, result, None).await;
            let loaded = loaded.map_err(incomplete("repeat it"))?;
            (report.written, report.expired) = (loaded.keys, loaded.expired);
            self.confirm_keyspace(id).await?;
        }
        Ok(())
    }

    async fn server(&self, url: &str, report: &mut Report, lines: &mut dyn Write) -> Result<()> {
        let source = Source::parse(url, &self.args.tls)?;
        let needs_empty = !self.args.check && !self.args.flush;
        if needs_empty && self.target.open().await?.has_keys().await? {
            return Err(CommandError::usage(format!(
                "the keyspace `{}` has keys, and the writes of the source would mix with them: use an empty one, or delete them with --flush",
                self.target.keyspace.name
            )));
        }
        let shards = Shard::find_all(&source).await;
        let shards = shards.map_err(|error| source.explain(&error))?;
        let links: io::Result<Vec<_>> = shards.iter().map(|_| Link::new()).collect();
        let links = links.map_err(|error| source.error(error))?;
        let bar = byte_bar("receiving", ProgressBar::no_length());
        let (mut replicas, mut snapshots) = (Vec::new(), Vec::new());
        for (shard, link) in shards.iter().zip(&links) {
            let (sender, receiver) = oneshot::channel();
            replicas.push(replicate(shard, link, &bar, sender));
            snapshots
                .push(async move { receiver.await.map_err(|error| shard.source.error(error))? });
        }
        let copy = async {
            let snapshots = try_join_all(snapshots).await;
            bar.finish_and_clear();
            let mut checked = Vec::new();
            for snapshot in snapshots? {
                let result = self.check(&snapshot, report, lines).await?;
                checked.push((snapshot, result));
            }
            if self.args.check {
                // The check itself needs neither the Redis endpoint nor the right to read.
                let has_keys = async { self.target.open().await?.has_keys().await };
                if has_keys.await.unwrap_or(false) {
                    writeln!(
                        lines,
                        "note: the keyspace has keys, so the move needs --flush or an empty one"
                    )?;
                }
                return Ok(());
            }
            let id = self.prepare(report).await?;
            let output = Output::new(lines);
            let monitor = Monitor::new(&shards, &links, &output);
            let copied = self.copy(links.iter().zip(checked), monitor, report).await;
            report.followed = links.iter().map(|link| link.writes.get()).sum();
            copied.map_err(incomplete("repeat it with --flush"))?;
            self.confirm_keyspace(id).await
        };
        tokio::select! {
            never = join_all(replicas).then(|_| std::future::pending()) => never,
            result = copy => result,
        }
    }

    /// Loads the snapshots one at a time, and follows each shard from then on, until the monitor or an error ends them all.
    async fn copy(
        &self,
        shards: impl ExactSizeIterator<Item = (&Link, (Snapshot, CheckResult))>,
        mut monitor: Monitor<'_, '_>,
        report: &mut Report,
    ) -> Result<()> {
        let (end, turn) = (&CancellationToken::new(), &Mutex::new(()));
        let (output, has_siblings) = (monitor.output, shards.len() > 1);
        let copies = shards.map(|(link, (snapshot, result))| async move {
            let _ends_all = end.clone().drop_guard();
            let database = result.selected;
            let load = async move {
                let _turn = turn.lock().await;
                self.load(&snapshot, result, Some(Deadlines::new(now_ms())))
                    .await
            };
            let Some(loaded) = end.run_until_cancelled(Box::pin(load)).await.transpose()? else {
                return Ok((0, 0));
            };
            let deadlines = loaded.deadlines.unwrap_or_else(|| Deadlines::new(now_ms()));
            let has_slots = self.target.has_slots();
            let mut stream = WriteStream::new(link.applied.get(), database, deadlines, has_slots);
            stream.has_siblings = has_siblings;
            let mut follower = Follower {
                link,
                client: self.target.client(),
                stream,
                allows_losses: self.args.partial,
                output,
            };
            follower.run(end).await?;
            Ok::<_, CommandError>((loaded.keys, follower.stream.losses))
        });
        let watch = async {
            let _ends_all = end.clone().drop_guard();
            end.run_until_cancelled(monitor.run()).await
        };
        let (verdict, copies) = tokio::join!(watch, join_all(copies));
        for copy in copies {
            let (keys, losses) = copy?;
            report.written += keys;
            report.errors += losses;
        }
        report.errors += u64::from(verdict.transpose()? == Some(false));
        monitor.confirm().await
    }

    /// Checks a snapshot, and prints its problems.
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
        report.keys += result.keys;
        report.errors += result.losses;
        Ok(result)
    }

    /// Fails if the check forbids the import. Otherwise empties the keyspace, if the user has asked for that, and returns its id.
    async fn prepare(&self, report: &Report) -> Result<u32> {
        if report.errors > 0 && !self.args.partial {
            return Err(CommandError::Negative(format!(
                "{} problems, so nothing was written. Solve them in the source, or accept them with --partial",
                report.errors
            )));
        }
        let mut client = self.target.open().await?;
        if self.args.flush {
            let mut batch = Batch::default();
            batch.push(0, &["FLUSHALL".into()]);
            client
                .write(&batch)
                .await
                .map_err(incomplete("repeat it"))?;
        }
        client.keyspace_id().await
    }

    /// Fails if the keyspace no longer has this id. A connection that was opened again may have led to a new one with its name.
    async fn confirm_keyspace(&self, id: u32) -> Result<()> {
        let now = self.target.client().keyspace_id().await?;
        if now != id {
            return Err(CommandError::Stopped(format!(
                "the keyspace `{}` was dropped during the import: repeat it with --flush",
                self.target.keyspace.name
            )));
        }
        Ok(())
    }

    async fn load(
        &self,
        snapshot: &Snapshot,
        result: CheckResult,
        deadlines: Option<Deadlines>,
    ) -> Result<LoadResult> {
        let (reader, _bar) = snapshot.open("importing")?;
        load(reader, &self.target, result.rejected, deadlines).await
    }
}

/// Becomes a replica of a shard: hands over its snapshot, and then spools its writes until the link fails.
async fn replicate(
    shard: &Shard,
    link: &Link,
    bar: &ProgressBar,
    snapshots: oneshot::Sender<Result<Snapshot>>,
) {
    let source = &shard.source;
    let sync = async {
        let verify = async { shard.verify(&mut source.connect().await?).await };
        verify.await.map_err(|error| source.explain(&error))?;
        let file = temporary::file().map_err(temporary::explain);
        let mut file = file.map_err(|error| source.error(error))?;
        let synced = source.sync(&mut file, bar).await;
        Ok((synced.map_err(|error| source.error(error))?, file))
    };
    // The receiver is gone only if the import has ended.
    match sync.await {
        Ok(((connection, start), file)) => {
            let name = format!("the snapshot of {}", source.address);
            drop(snapshots.send(Ok(Snapshot { file, name })));
            link.run(connection, start).await;
        }
        Err(error) => drop(snapshots.send(Err(error))),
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
