//! Names the confined keyspaces that backups have left out.

use std::collections::BTreeMap;
use std::io::{self, Write};

use crate::format::manifest::Manifest;

/// Names each keyspace that some backups have left out.
pub(crate) fn note_left_out(backups: &[Manifest], notes: &mut dyn Write) -> io::Result<()> {
    let mut by_keyspace = BTreeMap::<&str, (usize, &str)>::new();
    for backup in backups {
        for keyspace in &backup.left_out {
            let (count, last) = by_keyspace.entry(keyspace).or_default();
            *count += 1;
            *last = &backup.name;
        }
    }

    for (keyspace, (count, last)) in by_keyspace {
        writeln!(
            notes,
            "note: {count} backups up to {last} leave out the confined keyspace `{keyspace}`"
        )?;
    }
    Ok(())
}

/// Prints a line for each keyspace that a backup has left out.
pub(crate) fn print_left_out(backup: &Manifest, out: &mut dyn Write) -> io::Result<()> {
    for keyspace in &backup.left_out {
        writeln!(
            out,
            "  left out of the backup: keyspace {keyspace}, which is confined to other regions"
        )?;
    }
    Ok(())
}
