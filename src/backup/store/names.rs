//! The names by which a store tells backups from other folders, and finished ones from unfinished ones.

use sterna_core::Wall;
use sterna_wire::Utc;

pub(crate) const MANIFEST: &str = "manifest.json";

/// Parses a time as the names of backups and segments spell it, without colons.
pub(crate) fn time_in_name(name: &str) -> Option<Wall> {
    let (day, time) = name.split_once('T')?;
    let Utc(time) = format!("{day}T{}", time.replace('-', ":")).parse().ok()?;
    Some(time)
}

/// Whether a name is like `2026-11-23T06-38-27.042Z`.
pub(crate) fn is_name(name: &str) -> bool {
    name.len() == 24 && name.ends_with('Z') && name.get(10..11) == Some("T") && !name.contains(':')
}
