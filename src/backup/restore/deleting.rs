//! Keeps a restore from doing nothing but delete, unless the user has given `--replace`.
//!
//! A mistyped name, a wrong time or a forgotten `-k` would otherwise delete the very data that the user wants to save.

use std::io::Write;

use indicatif::ProgressBar;
use sterna_command::options::DEFAULT_KEYSPACE;
use sterna_command::{CommandError, Result, clock};

use super::{Job, RestoreArgs, tables};
use crate::catalog::summary::Summary;
use crate::format::manifest::Manifest;
use crate::format::reader::{Reader, records};

impl RestoreArgs {
    /// Fails if the backup has none of the keys that the user has named, or lacks one of the selected tables.
    pub(super) async fn check_not_only_deleting(
        &self,
        reader: Reader<'_>,
        backup: &Manifest,
        (job, summary): (&Job<'_>, &Summary),
        notes: &mut dyn Write,
    ) -> Result<()> {
        if !job.keys.is_named() || self.as_table.is_some() {
            return Ok(());
        }

        if !job.restores_anything(reader, summary)? {
            if summary.erased > 0 {
                writeln!(
                    notes,
                    "note: what the backup has of these keys was erased, and is never restored"
                )?;
            }
            return self.report_no_match(backup, notes);
        }

        // Each table is a restore of its own, so the others do not excuse one that is only deleted.
        if job.target.has_tables() && !self.replace {
            let unsaved = tables::unsaved(&job.target, job.keys, &summary.tables).await?;
            if !unsaved.is_empty() {
                return Err(CommandError::Negative(format!(
                    "nothing was changed: backup {} lacks these tables: {}\nleave them out, or give a time at which they existed with \
                     --at. To delete them, add --replace",
                    backup.name,
                    Vec::from_iter(unsaved).join(", ")
                )));
            }
        }
        Ok(())
    }

    /// The backup has none of the selected keys. To delete them takes `--replace`, and also `--keyspace`, which is easily forgotten.
    fn report_no_match(&self, backup: &Manifest, notes: &mut dyn Write) -> Result<()> {
        let chosen = self.keyspace.as_deref().unwrap_or(DEFAULT_KEYSPACE);
        let mut problem = format!("backup {} has no such key in `{chosen}`", backup.name);

        let others = backup.keyspaces.keys().chain(&backup.missing);
        let others = Vec::from_iter(others.map(String::as_str).filter(|name| *name != chosen));
        if !others.is_empty() {
            problem += &format!(
                ". Choose another of its keyspaces with -k: {}",
                others.join(", ")
            );
        }

        if self.missing {
            return Err(CommandError::Negative(format!(
                "nothing was changed: {problem}"
            )));
        }
        if self.keyspace.is_none() || self.is_keyspace_implied || !self.replace {
            return Err(CommandError::Negative(format!(
                "nothing was changed: {problem}\nto delete these keys from `{chosen}`, repeat the command with -k {chosen} --replace"
            )));
        }
        Ok(writeln!(
            notes,
            "note: these keys are only deleted, because {problem}"
        )?)
    }
}

impl Job<'_> {
    /// Whether some selected key exists in the restored state. A chain also has records of keys that were deleted, or have expired.
    fn restores_anything(&self, reader: Reader<'_>, summary: &Summary) -> Result<bool> {
        if self.target.has_tables() {
            return Ok(!tables::saved_names(&summary.tables).is_empty());
        }
        if summary.records == summary.erased {
            return Ok(false);
        }

        let bar = ProgressBar::hidden();
        let mut number = 0;
        for (folder, entry) in &self.chain {
            for record in records(reader, folder, entry, &bar) {
                let record = record.map_err(reader.store.error("read", ""))?;
                let Some(record) = record.filter(|it| self.keys.contains(it)) else {
                    continue;
                };

                number += 1;
                if let Some(record) = summary.surviving(number, record)?
                    && record.content().is_some()
                    && !record.change.has_expired(clock::wall())
                    && !self.is_erased(&record)
                {
                    return Ok(true);
                }
            }
        }
        Ok(false)
    }
}
