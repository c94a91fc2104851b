//! A path whose backups have different recipients, or none: what the commands refuse there, and what they say.

use std::io::Write;

use sterna_command::{CommandError, Result};

use super::Catalog;
use crate::format::encryption::{self, PublicKeys};
use crate::format::manifest::Manifest;
use crate::store::Store;
use crate::store::names::is_name;

/// Fails if the store has an encrypted backup, even a damaged or archived one. A plain one would then be a forgotten option.
pub(crate) fn check_none_is_encrypted(store: &dyn Store, catalog: &Catalog) -> Result<()> {
    for name in catalog.names.iter().rev().filter(|name| is_name(name)) {
        let is_encrypted = match catalog.backups.iter().find(|one| one.name == *name) {
            Some(backup) => backup.is_encrypted(),
            None => {
                let files = store.available(store.list(name))?.unwrap_or_default();
                files.iter().any(|it| it.ends_with(encryption::SUFFIX))
            }
        };
        if is_encrypted {
            return Err(CommandError::usage(format!(
                "nothing was saved: backup {name} is encrypted, and this one would be plain text. Give --recipient or \
                 --recipients-file, or else --unencrypted"
            )));
        }
    }
    Ok(())
}

/// Says how the recipients differ from those of the last backup, if they do.
pub(crate) fn changed_recipients(last: &Manifest, new: &PublicKeys) -> Option<String> {
    let name = &last.name;
    let removed = last.recipients.without(new);

    if last.recipients == *new {
        None
    } else if !last.is_encrypted() {
        Some(format!(
            "the backups up to {name} are not encrypted, and stay readable until `prune` deletes them"
        ))
    } else if removed.is_empty() {
        Some(format!(
            "the new recipients cannot read the backups up to {name}"
        ))
    } else {
        Some(format!(
            "backups are no longer encrypted for {removed}. Keep the old secret until `prune` has deleted backup {name}"
        ))
    }
}

/// If any backup is encrypted, says which keys can read which backups.
pub(crate) fn note_encryption(backups: &[Manifest], notes: &mut dyn Write) -> Result<()> {
    if !backups.iter().any(Manifest::is_encrypted) {
        return Ok(());
    }

    for alike in backups.chunk_by(|a, b| a.recipients == b.recipients) {
        let Some(last) = alike.last() else {
            continue;
        };
        let state = if last.is_encrypted() {
            format!("encrypted for {}", last.recipients)
        } else {
            "not encrypted".to_owned()
        };
        writeln!(
            notes,
            "note: {} backups up to {} are {state}",
            alike.len(),
            last.name
        )?;
    }
    Ok(())
}
