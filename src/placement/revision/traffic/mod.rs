//! Changes of the caps of links, and of the priorities of keyspaces.
//!
//! They move no data, so a change of them alone is complete at once. Any other change waits until the regions have caught up, and
//! operators need these two exactly when the regions cannot.

use crate::file::document::Document;
use crate::{Cap, CapChange, ChangeEntry, ChangeError, Revision, Topology, TopologyError};

/// Follows the author of a change by `sterna cap`.
pub(crate) const BY_CAP_COMMAND: &str = " (cap command)";

impl Revision {
    /// The next revision, in which a cap is set or removed. This revision if nothing changes.
    ///
    /// # Errors
    /// The regions are wrong.
    pub fn change_cap(
        &self,
        change: &CapChange,
        mut entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let before = Topology::parse("topology", &self.text)?;
        for name in [&change.from, &change.to] {
            if !before.has_region_named(name) {
                let known: Vec<&str> = before.regions.iter().map(|it| it.name.as_str()).collect();
                let message = format!(
                    "no region `{}`: use one of {}",
                    name.escape_debug(),
                    known.join(", ")
                );
                return Err(ChangeError::Impossible(message));
            }
        }

        let mut document = Document::parse(&self.text)?;
        document.set_cap(&change.from, &change.to, change.cap.map(Cap::mbit));
        entry.by += BY_CAP_COMMAND;
        self.after_command(self.change_to("the cap", document.to_string(), entry))
    }

    /// The next revision, with the text of `next`, which differs from `before` only in caps and priorities.
    pub(crate) fn with_traffic(
        &self,
        text: String,
        before: &Topology,
        next: &Topology,
    ) -> Result<Self, TopologyError> {
        // An abort goes back to an earlier text. It must undo only the change that is unfinished, and not this one.
        let unfinished = self
            .unfinished
            .iter()
            .map(|earlier| repeat_change(earlier, before, next));
        Ok(Self {
            epoch: self.epoch + 1,
            text,
            unfinished: unfinished.collect::<Result<_, _>>()?,
            ..self.clone()
        })
    }
}

/// Repeats the change from `before` to `next` in an earlier text, for the regions and keyspaces that this text has.
fn repeat_change(text: &str, before: &Topology, next: &Topology) -> Result<String, TopologyError> {
    let earlier = Topology::parse("topology", text)?;
    let mut document = Document::parse(text)?;

    for CapChange { from, to, cap } in before.changed_caps(next) {
        if earlier.has_region_named(&from) && earlier.has_region_named(&to) {
            document.set_cap(&from, &to, cap.map(Cap::mbit));
        }
    }

    for (old, new) in before.keyspaces.iter().zip(&next.keyspaces) {
        if old.priority != new.priority && earlier.keyspace(new.id).is_some() {
            let value = new.priority.is_some().then(|| new.priority_name().into());
            document.set(&new.name, "priority", value);
        }
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests;
