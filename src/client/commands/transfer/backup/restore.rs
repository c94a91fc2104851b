//! `sterna restore`: writes the data of a backup to a cluster.

use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use serde_json::json;
use sterna_core::Consistency;
use sterna_wire::Blob;
use sterna_wire::json::{Limits, Status};
use sterna_wire::line::{Change, Content, Deletion, Line};
use tokio::time::Instant;

use crate::http::{Client, keyspace_path};

use super::super::super::options::{NodeArgs, duration};
use super::super::super::{CommandError, Exit};
use super::super::feed::{Feed, START, check_feed_level, nearest};
use super::super::sender::{RecordError, Row, Sender};
use super::catalog::{Backups, Keyspace, chain, check_lines, is_name, lines, load};
use super::survey::Survey;

/// Requests that are sent at the same time.
const CONCURRENCY: u16 = 64;
/// Lines in one request.
const BATCH: u16 = 50;
/// Of each request. If the cluster is busy, to write again would make it slower.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Refused lines that are named in the report.
const SHOWN_MAX: usize = 20;

/// Write the data of a backup to a cluster.
///
/// The cluster may have other regions, nodes and partitions than before. Its keyspaces must exist, with the same `merge` policy,
/// and be empty. The whole backup is checked before anything is written.
///
/// If a restore was interrupted, repeat it with --replace.
#[derive(Args, Clone, Debug)]
#[command(after_help = "\
Examples:
  sterna restore /backups
  sterna restore /backups --at 2026-11-23T09:30
  sterna restore /backups --keyspace users --as users-old     beside the present data
  sterna restore /backups --keyspace users --replace          instead of the present data")]
pub struct RestoreArgs {
    /// The directory of the backups
    dir: PathBuf,
    /// Take the last backup that ended before this time, in UTC, or the one with this name [default: the newest]
    #[arg(long, value_parser = time, value_name = "TIME")]
    at: Option<String>,
    /// Restore only this keyspace
    #[arg(long, short = 'k', value_name = "NAME")]
    keyspace: Option<String>,
    /// Write it to this keyspace
    #[arg(long = "as", requires = "keyspace", value_name = "NAME")]
    target: Option<String>,
    /// First delete everything that the keyspaces have
    #[arg(long)]
    replace: bool,
    /// Give up if the cluster accepts nothing for this long
    #[arg(long, default_value = "60s", value_parser = duration, value_name = "TIME")]
    patience: Duration,
    #[command(flatten)]
    node: NodeArgs,
}

/// A keyspace to restore.
struct Job<'a> {
    target: &'a str,
    /// Its merge policy.
    merge: String,
    /// Where its lines are, the oldest first.
    chain: Vec<(&'a str, &'a Keyspace)>,
    sender: Sender,
}

impl RestoreArgs {
    pub(crate) async fn run(&self, out: &mut dyn Write) -> Result<Exit, CommandError> {
        let client = self.node.client()?;
        let status = client.status().await?;
        // Before the backups are read, which may take long.
        check_feed_level(&status)?;
        let (backups, start) = (load(&self.dir)?, Instant::now());
        let mut by_then = backups
            .iter()
            .filter(|(name, backup)| match self.at.as_deref() {
                None => true,
                Some(at) if is_name(at) => at == *name,
                Some(at) => backup.ended.trim_end_matches('Z') <= at,
            });
        let Some((name, backup)) = by_then.next_back() else {
            let dir = self.dir.display();
            let reason = if backups.is_empty() {
                format!(
                    "{dir} has no backups: give the directory that `sterna backup` got, and choose one with --at"
                )
            } else {
                format!(
                    "no backup had ended by then, or has that name: see `sterna backup list {dir}`"
                )
            };
            return Err(CommandError::Negative(reason));
        };
        let jobs = self.jobs((&client, &status), &backups, name)?;
        let bytes = jobs
            .iter()
            .flat_map(|job| &job.chain)
            .map(|(_, part)| part.bytes);
        // Everything is read twice.
        let bar = ProgressBar::new(2 * bytes.sum::<u64>());
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {percent} %") {
            bar.set_style(style);
        }
        let surveys = jobs.iter().map(|job| self.check(job, status.limits, &bar));
        let surveys = surveys.collect::<Result<Vec<_>, _>>()?;
        // Other replicas may lack what was written just before.
        let exact = client.with_consistency(Some(Consistency::Regional));
        for job in &jobs {
            let mut feed = Feed::new((&exact, &status), job.target, START, self.patience)?;
            self.make_empty(job, &mut feed).await?;
        }
        let mut refused = Vec::new();
        for (job, survey) in jobs.iter().zip(&surveys) {
            let (count, errors) = self.write(job, survey, &bar).await?;
            writeln!(out, "{}: {count} lines", job.target)?;
            refused.extend(errors);
        }
        bar.finish_and_clear();
        for (_, reason) in refused.iter().take(SHOWN_MAX) {
            writeln!(out, "  not restored: {reason}")?;
        }
        let (count, seconds) = (refused.len(), start.elapsed().as_secs_f64());
        writeln!(
            out,
            "restored {name}, which ended at {}: {seconds:.1} s, {count} errors",
            backup.ended
        )?;
        Ok(Exit::success_if(refused.is_empty()))
    }

    /// The keyspaces to restore. It is an error if the cluster does not have them.
    fn jobs<'a>(
        &'a self,
        (client, status): (&Client, &Status),
        backups: &'a Backups,
        name: &'a str,
    ) -> Result<Vec<Job<'a>>, CommandError> {
        let (mut jobs, mut missing) = (Vec::new(), String::new());
        let keyspaces = backups
            .get(name)
            .into_iter()
            .flat_map(|backup| &backup.keyspaces);
        for (source, Keyspace { merge, .. }) in keyspaces {
            if self.keyspace.as_ref().is_some_and(|only| only != source) {
                continue;
            }
            let target = self.target.as_ref().unwrap_or(source);
            let mut known = status.keyspaces.iter();
            let Some(found) = known.find(|keyspace| keyspace.name == *target) else {
                missing += &format!("\n[[keyspace]]\nname = \"{target}\"\nmerge = \"{merge}\"\n");
                continue;
            };
            if found.merge != *merge {
                return Err(CommandError::usage(format!(
                    "keyspace `{target}` merges by \"{}\", and the data of `{source}` needs \"{merge}\": restore it to another \
                     keyspace, with --keyspace {source} --as NAME",
                    found.merge
                )));
            }
            jobs.push(Job {
                target,
                merge: merge.clone(),
                chain: chain(backups, name, source).map_err(CommandError::Stopped)?,
                sender: Sender {
                    client: nearest((client, status), target)?.with_timeout(Some(TIMEOUT)),
                    path: keyspace_path("changes", target),
                    batch: BATCH,
                    concurrency: CONCURRENCY,
                    patience: self.patience,
                },
            });
        }
        if !missing.is_empty() {
            return Err(CommandError::usage(format!(
                "the cluster lacks keyspaces. Add these lines to its topology file, run `sterna topology apply FILE`, and repeat \
                 this command:\n{missing}"
            )));
        }
        if jobs.is_empty() {
            let keyspace = self.keyspace.as_deref().unwrap_or_default();
            let reason = format!("backup {name} has no keyspace `{keyspace}`");
            return Err(CommandError::Negative(reason));
        }
        Ok(jobs)
    }

    /// Reads all files of a keyspace, and compares what they have with the limits of the cluster.
    fn check(
        &self,
        job: &Job<'_>,
        limits: Limits,
        bar: &ProgressBar,
    ) -> Result<Survey, CommandError> {
        let mut survey = Survey::default();
        for (folder, part) in &job.chain {
            let folder = self.dir.join(folder);
            let checked = check_lines(folder.clone(), part, bar, |line| survey.add(&line));
            checked.map_err(CommandError::file("read", &folder))?;
        }
        for (name, found, most) in [
            ("key_bytes_max", survey.key_bytes, limits.key_bytes_max),
            (
                "value_bytes_max",
                survey.value_bytes,
                limits.value_bytes_max,
            ),
        ] {
            if found > most {
                return Err(CommandError::usage(format!(
                    "`{}` has {found} bytes where the cluster takes {most}: set `{name} = {found}` in `[limits]` of its topology \
                     file, apply it, and restart the nodes",
                    job.target
                )));
            }
        }
        Ok(survey)
    }

    /// Deletes what a keyspace has, if that is wanted. Otherwise it is an error if it has anything.
    async fn make_empty(&self, job: &Job<'_>, feed: &mut Feed) -> Result<(), CommandError> {
        loop {
            let page = feed.next().await?;
            let mut rows = Vec::new();
            for text in &page.items {
                let line: Line = serde_json::from_str(text.get()).map_err(io::Error::from)?;
                let Some(content) = line.content() else {
                    continue;
                };
                if !self.replace {
                    return Err(CommandError::usage(format!(
                        "keyspace `{}` has data: restore to another one, with --keyspace NAME --as NAME, or delete all that it has, \
                         with --replace",
                        job.target
                    )));
                }
                let (key, change) = (
                    Blob(line.key.clone()),
                    Change::Delete(deletion(content, &job.merge)),
                );
                let item = json!(Line { change, ..line }).to_string();
                if rows.last().is_none_or(|last: &Row| last.item != item) {
                    rows.push(Row { line: 0, key, item });
                }
            }
            if let Some((_, reason)) = job.sender.send(rows).await?.pop() {
                return Err(CommandError::Stopped(reason));
            }
            if page.is_current {
                return Ok(());
            }
        }
    }

    /// Writes all lines of a keyspace. Returns how many there are, and which were refused.
    async fn write(
        &self,
        job: &Job<'_>,
        survey: &Survey,
        bar: &ProgressBar,
    ) -> Result<(u64, Vec<RecordError>), CommandError> {
        let parts = job.chain.iter();
        let mut all = parts.flat_map(|(folder, part)| lines(self.dir.join(folder), part, bar));
        let (mut count, mut refused) = (0, Vec::new());
        loop {
            let (mut rows, mut bytes) = (Vec::new(), 0);
            while !job.sender.is_full(rows.len(), bytes)
                && let Some(line) = all.next()
            {
                let Some(line) = line.map_err(CommandError::file("read", &self.dir))? else {
                    continue;
                };
                count += 1;
                let Some(line) = survey.renewals.renewed(count, line) else {
                    continue;
                };
                let item = serde_json::to_string(&line).map_err(io::Error::from)?;
                bytes += item.len();
                rows.push(Row {
                    line: count,
                    key: Blob(line.key),
                    item,
                });
            }
            if rows.is_empty() {
                return Ok((count, refused));
            }
            let sent = job.sender.send(rows).await;
            refused.extend(sent.map_err(|error| {
                CommandError::Stopped(format!("{error}\nto begin again, add --replace"))
            })?);
        }
    }
}

/// What deletes a part, or the whole set, map or key that it belongs to.
fn deletion(content: &Content, merge: &str) -> Deletion {
    match content {
        _ if merge == "redis" => Deletion::Key,
        Content::Value(_) | Content::Siblings(_) => Deletion::Value,
        Content::Counter(_) => Deletion::Counter,
        Content::Member(_) => Deletion::Set,
        Content::Field(..) | Content::FieldCounter(..) => Deletion::Map,
        Content::Score(..) | Content::Item(..) | Content::Entry(..) => Deletion::Key,
    }
}

/// Parses the beginning of a time such as `2026-11-23T09:30:00.000Z`, or the name of a backup.
fn time(text: &str) -> Result<String, String> {
    if is_name(text) {
        return Ok(text.to_owned());
    }
    const FORM: &str = "0000-00-00T00:00:00.000";
    let time = text.trim_end_matches('Z').replace(' ', "T");
    let is_so = |(c, form): (char, char)| c == form || form == '0' && c.is_ascii_digit();
    if (10..=FORM.len()).contains(&time.len()) && time.chars().zip(FORM.chars()).all(is_so) {
        Ok(time)
    } else {
        Err("write a time in UTC as 2026-11-23T09:30, or the name of a backup".to_owned())
    }
}
