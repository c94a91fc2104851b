//! Takes the names and values of confined keyspaces out of the answers to [questions](super::questions).
//!
//! Answers cross the network as JSON, so the exit of the node cannot look into them. Each kind is taken apart here without `..`, so that
//! whoever adds a field must decide whether it has such data.

use std::collections::BTreeSet;

use serde::Serialize;
use sterna_core::KeyspaceId;

use super::disk_space::DiskReport;
use super::report::{KeyspaceReport, Report};

/// An answer to a question that names no key. It may be about several keyspaces.
pub(super) trait Answer: Serialize {
    /// Removes all names and values of these keyspaces. Numbers stay.
    fn hide(&mut self, keyspaces: &BTreeSet<KeyspaceId>);
}

impl Answer for Report {
    fn hide(&mut self, keyspaces: &BTreeSet<KeyspaceId>) {
        let Self {
            contended_keys,
            short_streams,
            state: _,
            warnings: _,
            peers: _,
            regions: _,
            sent: _,
            samples: _,
            strong_leading: _,
            stages: _,
            fill_percent: _,
            apart_from: _,
            contention: _,
            stalls: _,
            revealing: _,
            slowdown: _,
            catching_up: _,
            large_partitions: _,
            testimony: _,
            expiring_tokens: _,
        } = self;
        contended_keys.retain(|(id, ..)| !keyspaces.contains(id));
        short_streams.retain(|(id, _)| !keyspaces.contains(id));
    }
}

impl Answer for Vec<KeyspaceReport> {
    fn hide(&mut self, keyspaces: &BTreeSet<KeyspaceId>) {
        for report in self.iter_mut().filter(|it| keyspaces.contains(&it.id)) {
            let KeyspaceReport {
                busiest,
                slow_commands,
                id: _,
                leading: _,
                size: _,
                cache: _,
                requests_per_second: _,
                cross_slot_commands: _,
            } = report;
            busiest.clear();
            slow_commands.clear();
        }
    }
}

impl Answer for DiskReport {
    /// It has only sizes.
    fn hide(&mut self, _: &BTreeSet<KeyspaceId>) {}
}

#[cfg(test)]
mod tests {
    use sterna_core::node::Harm;
    use sterna_wire::Blob;

    use super::*;

    #[test]
    fn a_report_loses_the_keys_and_tables_of_hidden_keyspaces() {
        let keyspaces = [(KeyspaceId(1), "hidden"), (KeyspaceId(2), "shown")];
        let key = |(id, name): (_, &'static str)| (id, Harm::Overwritten, Blob(name.into()));
        let mut report = Report {
            contended_keys: keyspaces.map(key).into(),
            short_streams: keyspaces.map(|(id, name)| (id, name.to_owned())).into(),
            ..Report::default()
        };

        report.hide(&[KeyspaceId(1)].into());
        let json = serde_json::to_string(&report).unwrap();
        assert_eq!(json.matches("shown").count(), 2, "{json}");
        assert!(!json.contains("hidden"), "{json}");
    }
}
