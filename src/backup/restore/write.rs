//! Deletes what a restore replaces, writes the saved records, and waits until all regions have them.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::mem;
use std::time::Duration;

use futures_util::future::try_join_all;
use indicatif::ProgressBar;
use serde_json::json;
use sterna_command::{CommandError, Result, clock};
use sterna_core::Consistency;
use sterna_placement::MergePolicy;
use sterna_transfer::eviction_check::EvictionCheck;
use sterna_transfer::feed::START;
use sterna_transfer::sender::{RecordError, Row};
use sterna_transfer::tables::{definitions, row_key};
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, Content, Deletion};

use super::fill::Fills;
use super::selection::Selection;
use super::{Job, RestoreArgs, tables};
use crate::catalog::summary::Summary;
use crate::format::reader::{Reader, records};

/// The records of a keyspace that were sent.
#[derive(Default)]
pub(super) struct Written {
    count: u64,
    expired: u64,
    /// These were not sent, and are not in `count`.
    pub(super) erased: u64,
    refused: Vec<RecordError>,
}

impl RestoreArgs {
    /// Deletes the selected keys, unless one of the selected tables cannot be replaced. The tables stay until their fills are complete.
    pub(super) async fn make_all_empty(
        &self,
        jobs: &[Job<'_>],
        summaries: &[Summary],
    ) -> Result<()> {
        let mut others = Vec::new();
        for (job, summary) in jobs.iter().zip(summaries) {
            if !job.target.has_tables() {
                others.push(job);
            } else if let Some(name) = &self.as_table {
                if !self.replace {
                    tables::check_unused(&job.target, name).await?;
                }
            } else if self.may_delete(job.keys) {
                let unchanged = |why: CommandError| {
                    CommandError::Stopped(format!("nothing was changed: {why}"))
                };
                let (target, saved) = (&job.target, &summary.tables);
                tables::check_creatable(target, saved)
                    .await
                    .map_err(unchanged)?;
                tables::check_unprotected(target, job.keys, saved)
                    .await
                    .map_err(unchanged)?;
            } else if !job.target.is_empty().await? {
                return Err(job.has_data());
            }
        }
        for job in others {
            self.make_empty(job).await?;
        }
        Ok(())
    }

    /// Deletes the selected keys. Fails instead if a whole keyspace has data and --replace is not given.
    async fn make_empty(&self, job: &Job<'_>) -> Result<()> {
        // Deletes wait for a full round, so that a few keys are not missing during the whole scan.
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for parameters in job.keys.feed_parameters() {
            let mut feed = job.target.feed(START)?;
            feed.parameters = parameters;
            loop {
                let page = feed.next().await?;
                for text in &page.items {
                    let record: ChangeRecord =
                        serde_json::from_str(text.get()).map_err(io::Error::from)?;
                    let Some(content) = record.content().filter(|_| job.keys.contains(&record))
                    else {
                        continue;
                    };
                    if !self.may_delete(job.keys) {
                        return Err(job.has_data());
                    }
                    let key = Blob(record.key.clone());
                    let change = Change::Delete(deletion(content, job.target.merge));
                    let item = json!(ChangeRecord { change, ..record }).to_string();
                    if rows.last().is_none_or(|last: &Row| last.item != item) {
                        bytes += item.len();
                        rows.push(Row { line: 0, key, item });
                    }
                }
                if job.sender.is_full(rows.len(), bytes) {
                    job.send_all(mem::take(&mut rows)).await?;
                    bytes = 0;
                }
                if page.is_current {
                    break;
                }
            }
        }
        job.send_all(rows).await
    }

    /// Writes a keyspace, and prints how much it got. Returns a reason for each thing that was not restored.
    pub(super) async fn write_keyspace(
        &self,
        reader: Reader<'_>,
        job: &Job<'_>,
        summary: &Summary,
        bar: &ProgressBar,
        out: &mut dyn Write,
        notes: &mut dyn Write,
    ) -> Result<Vec<String>> {
        if let Err(why) = tables::check_creatable(&job.target, &summary.tables).await {
            let name = &job.target.keyspace.name;
            return Ok(vec![format!("keyspace {name}: {why}")]);
        }

        let mut eviction_check = EvictionCheck::new(job.target.keyspace.evicts);
        let Written {
            count,
            expired,
            erased,
            refused,
        } = if job.target.has_tables() {
            Box::pin(self.replace_tables(reader, job, summary, bar)).await?
        } else {
            Self::write(reader, job, summary, &mut eviction_check, bar).await?
        };
        writeln!(out, "{}: {count} lines", job.target.keyspace.name)?;
        print_erased(erased, out)?;
        if expired > 0 {
            writeln!(
                notes,
                "note: {expired} of these lines have expired, and are not restored"
            )?;
        }

        let evicted = eviction_check
            .delete_incomplete(job.target.feed(START)?, &job.sender)
            .await?;
        let mut errors = Vec::new();
        if evicted > 0 {
            errors.push(format!(
                "{evicted} collections are missing: the cache had no room for them, or they have expired during the restore"
            ));
        }

        errors.extend(refused.into_iter().map(|(_, reason)| reason));
        write!(
            notes,
            "{}",
            tables::expiry_notes(&summary.tables, self.as_table.as_deref())
        )?;
        errors.extend(tables::undefined(&summary.tables));
        Ok(errors)
    }

    /// Writes what the selected keys have at the end of the chain.
    async fn write(
        reader: Reader<'_>,
        job: &Job<'_>,
        summary: &Summary,
        eviction_check: &mut EvictionCheck,
        bar: &ProgressBar,
    ) -> Result<Written> {
        let send = async |rows: Vec<Row>| {
            eviction_check.add(&rows);
            let errors = job.sender.send(rows).await?;
            eviction_check.mark_incomplete(&errors);
            Ok(errors)
        };
        let written = job.send_records(reader, summary, bar, send).await;
        written.map_err(|error| job.stopped(&error.to_string()))
    }

    /// Fills the saved tables unseen, drops those that the backup lacks, and switches to the filled ones.
    async fn replace_tables(
        &self,
        reader: Reader<'_>,
        job: &Job<'_>,
        summary: &Summary,
        bar: &ProgressBar,
    ) -> Result<Written> {
        let fills = Fills::new(&job.sender, &summary.tables, job.new_name.clone());
        let mut progress = "no table was changed";

        let steps = async {
            let send = async |rows| fills.send_items(rows).await;
            let written = fills
                .fill(job.send_records(reader, summary, bar, send))
                .await?;

            // A region that has the switch before the items cannot serve the table until they arrive.
            if let Some(session) = job.target.session().await? {
                let patience = self.patience_with_regions();
                job.target.lacking_regions(session, patience).await?;
            }

            let new_name = self.as_table.as_deref();
            if !self.replace && (new_name.is_some() || *job.keys == Selection::All) {
                tables::check_still_empty(&job.target, &summary.tables, new_name).await?;
            }

            progress = "each table is either restored or as it was";
            if self.as_table.is_none() && self.may_delete(job.keys) {
                tables::drop_unsaved(&job.target, job.keys, &summary.tables).await?;
            }
            fills.switch().await.map(|()| written)
        };
        let error = match steps.await {
            Ok(written) => return Ok(written),
            Err(error) => error,
        };

        fills.abandon().await;
        Err(CommandError::Stopped(format!(
            "the restore has stopped, and in `{}`, {progress}: {error}\nto begin again, repeat the command{}",
            job.target.keyspace.name,
            job.repeat_option()
        )))
    }

    fn patience_with_regions(&self) -> Duration {
        if self.consistency == Consistency::AllRegions {
            self.patience
        } else {
            Duration::ZERO
        }
    }

    /// Waits until all regions have the data, and names those that do not. Returns whether all have it.
    pub(super) async fn await_regions(
        &self,
        jobs: &[Job<'_>],
        out: &mut dyn Write,
    ) -> Result<bool> {
        let patience = self.patience_with_regions();

        // A wait covers all keyspaces of a region, so those with the same route share one.
        let mut written = Vec::new();
        let mut waits = BTreeMap::new();
        for job in jobs {
            if let Some(session) = job.target.session().await? {
                waits.insert(
                    job.target.route(),
                    job.target.lacking_regions(session, patience),
                );
                written.push(job);
            }
        }

        let routes = Vec::from_iter(waits.keys().cloned());
        let answers = try_join_all(waits.into_values()).await?;
        let lacking = BTreeMap::from_iter(routes.into_iter().zip(answers));

        for job in written {
            for (region, error) in lacking.get(&job.target.route()).into_iter().flatten() {
                // The node's advice is for clients of its route.
                let why = if error.is_code("not_yet") {
                    "it has not confirmed the data in time [not_yet]".to_owned()
                } else {
                    error.to_string()
                };
                writeln!(
                    out,
                    "  {region} lacks `{}` so far: {why}",
                    job.target.keyspace.name
                )?;
            }
        }
        let mut is_everywhere = lacking.values().all(Vec::is_empty);
        for Job { target, keys, .. } in jobs {
            for region in target.skipped() {
                let name = &target.keyspace.name;
                if self.may_delete(keys) {
                    writeln!(out, "  not replaced: what only {region} has of `{name}`")?;
                } else {
                    writeln!(out, "  {region} lacks `{name}` so far: it is cut off")?;
                }
                is_everywhere = false;
            }
        }
        if !is_everywhere {
            writeln!(out, "  The data arrives by itself")?;
        }
        Ok(is_everywhere)
    }
}

impl Job<'_> {
    /// Passes the surviving records to `send`, a round at a time. Definitions of tables are only counted.
    pub(super) async fn send_records(
        &self,
        reader: Reader<'_>,
        summary: &Summary,
        bar: &ProgressBar,
        mut send: impl AsyncFnMut(Vec<Row>) -> Result<Vec<RecordError>>,
    ) -> Result<Written> {
        let entries = self.chain.iter();
        let mut all = entries.flat_map(|(folder, entry)| records(reader, folder, entry, bar));
        let mut number = 0;
        let mut written = Written::default();
        written.count += definitions(&summary.tables).len() as u64;

        loop {
            let mut rows = Vec::new();
            let mut bytes = 0;
            while !self.sender.is_full(rows.len(), bytes)
                && let Some(record) = all.next()
            {
                let record = record.map_err(reader.store.error("read", ""))?;
                let Some(record) = record.filter(|record| self.keys.contains(record)) else {
                    continue;
                };
                number += 1;
                let Some(mut record) = summary.surviving(number, record)? else {
                    continue;
                };
                if self.is_erased(&record) {
                    written.erased += 1;
                    continue;
                }
                if let Some(name) = &self.new_name {
                    record.key = name.clone();
                }

                written.count += 1;
                written.expired += u64::from(record.change.has_expired(clock::wall()));
                let item = serde_json::to_string(&record).map_err(io::Error::from)?;
                bytes += item.len();
                rows.push(Row {
                    line: number,
                    key: Blob(row_key(&record)),
                    item,
                });
            }

            if rows.is_empty() {
                return Ok(written);
            }
            written.refused.extend(send(rows).await?);
        }
    }

    /// Stops the restore if a row is refused.
    async fn send_all(&self, rows: Vec<Row>) -> Result<()> {
        let sent = self.sender.send(rows).await;
        let refused = sent
            .map_err(|error| self.stopped(&error.to_string()))?
            .pop();
        refused.map_or(Ok(()), |(_, reason)| Err(self.stopped(&reason)))
    }

    fn has_data(&self) -> CommandError {
        let fill_in = if self.target.merge == Some(MergePolicy::Redis) {
            "add only the keys that it lacks, with --missing, "
        } else {
            ""
        };
        CommandError::usage(format!(
            "keyspace `{}` has data: {fill_in}restore to another one, with --keyspace NAME --as NAME, or delete all that it has, \
             with --replace. For some keys only, give --key or --prefix",
            self.target.keyspace.name
        ))
    }

    fn repeat_option(&self) -> &'static str {
        if self.keys.is_named() {
            ""
        } else {
            ", with --replace"
        }
    }

    fn stopped(&self, reason: &str) -> CommandError {
        let how = self.repeat_option();
        CommandError::Stopped(format!(
            "the restore has stopped, and `{}` may have only a part of its data. Its last request failed: {reason}\n\
             to begin again, repeat the command in the same region{how}",
            self.target.keyspace.name
        ))
    }
}

pub(super) fn print_erased(lines: u64, out: &mut dyn Write) -> io::Result<()> {
    if lines > 0 {
        writeln!(out, "  {lines} lines left out, because they were erased")?;
    }
    Ok(())
}

/// The deletion of the whole value, counter, set, map or Redis key that `content` belongs to.
fn deletion(content: &Content, merge: Option<MergePolicy>) -> Deletion {
    match content {
        _ if merge == Some(MergePolicy::Redis) => Deletion::Key,
        Content::Value(_) | Content::Siblings(_) => Deletion::Value,
        Content::Counter(_) => Deletion::Counter,
        Content::Member(_) => Deletion::Set,
        Content::Field(..) | Content::FieldCounter(..) => Deletion::Map,
        Content::ExpiringField(..)
        | Content::Score(..)
        | Content::Item(..)
        | Content::Entry(..)
        | Content::Group(..) => Deletion::Key,
    }
}
