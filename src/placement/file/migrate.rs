//! The names that the first release had in its topology files. They are replaced in stored texts, and refused in an operator's file.

use std::borrow::Cow;

use sterna_core::Consistency;
use toml_edit::visit_mut::{VisitMut, visit_table_like_mut};
use toml_edit::{DocumentMut, TableLike};

use crate::KeyspaceOptions;

/// Limits that no longer exist.
const OLD_LIMITS: [&str; 6] = [
    "heartbeat_every_ms",
    "recent_bytes_max",
    "reconcile_bytes_per_second",
    "silence_max_ms",
    "upkeep_every_ms",
    "window_bytes_max",
];

const CONSISTENCY: &str = "consistency";

/// A stored topology text with today's names. One without old names stays as it is, and so does one that is no TOML.
pub fn lift_text(text: &str) -> Cow<'_, str> {
    let Ok(mut document) = text.parse::<DocumentMut>() else {
        return Cow::Borrowed(text);
    };

    let mut renaming = Renaming { has_changed: false };
    renaming.visit_document_mut(&mut document);

    if renaming.has_changed {
        Cow::Owned(document.to_string())
    } else {
        Cow::Borrowed(text)
    }
}

/// Gives the stored options of a keyspace today's names.
pub fn lift_options(options: &mut KeyspaceOptions) {
    if let Some(value) = options.get_mut(CONSISTENCY)
        && let Some(level) = value.as_str().and_then(Consistency::renamed)
    {
        *value = level.to_string().into();
    }
}

/// What an operator must do if a file has this option, and it is an old limit. [`Consistency`] refuses its old names itself.
pub(crate) fn refusal_of(option: &str) -> Option<String> {
    let is_old = OLD_LIMITS.contains(&option);
    is_old.then(|| format!("`{option}` no longer exists: remove it"))
}

struct Renaming {
    has_changed: bool,
}

impl VisitMut for Renaming {
    fn visit_table_like_mut(&mut self, table: &mut dyn TableLike) {
        for limit in OLD_LIMITS {
            self.has_changed |= table.remove(limit).is_some();
        }

        if let Some(item) = table.get_mut(CONSISTENCY)
            && let Some(level) = item.as_str().and_then(Consistency::renamed)
        {
            *item = toml_edit::value(level.to_string());
            self.has_changed = true;
        }

        visit_table_like_mut(self, table);
    }
}
