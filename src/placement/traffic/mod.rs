//! Caps of links and priorities of keyspaces.
//!
//! They move no data, so a change of them alone is complete at once. Any other change waits until the regions have caught up, and
//! operators need these two exactly when the regions cannot.

use std::ops::RangeInclusive;

use sterna_core::{Priority, RegionId, TrafficPolicy};

use super::document::Document;
use super::{ChangeEntry, ChangeError, Keyspace, Revision, Topology, TopologyError};

/// Follows the author of a change by `sterna cap`.
pub(super) const BY_CAP_COMMAND: &str = " (cap command)";
/// The topology crosses the same links, so the lowest cap must still let its own removal through.
const CAP_MBIT: RangeInclusive<f64> = 0.1..=1_000_000.0;
const BYTES_PER_MEGABIT: f64 = 125_000.0;

/// The highest rate at which one region replicates to another, after compression.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cap {
    bytes_per_second: u64,
}

/// A change of the cap on one direction of a link.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CapChange {
    /// The name of the sending region.
    pub from: String,
    /// The name of the receiving region.
    pub to: String,
    /// The new cap. `None` removes it.
    pub cap: Option<Cap>,
}

impl Cap {
    /// A cap of so many megabits per second.
    ///
    /// # Errors
    /// The rate is out of range.
    pub fn from_mbit(mbit: f64) -> Result<Self, String> {
        if !CAP_MBIT.contains(&mbit) {
            return Err(format!(
                "a cap cannot be {mbit} Mbit/s: use {} to {}, or remove it for no limit",
                CAP_MBIT.start(),
                CAP_MBIT.end()
            ));
        }

        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "the range was checked"
        )]
        let bytes_per_second = (mbit * BYTES_PER_MEGABIT).round() as u64;
        Ok(Self { bytes_per_second })
    }

    /// The rate in megabits per second.
    pub fn mbit(self) -> f64 {
        self.bytes_per_second as f64 / BYTES_PER_MEGABIT
    }

    /// The rate in bytes per second.
    pub fn bytes_per_second(self) -> u64 {
        self.bytes_per_second
    }
}

impl Keyspace {
    /// Its priority, as the topology file spells it.
    pub fn priority_name(&self) -> &'static str {
        match self.priority.unwrap_or_default() {
            Priority::Low => "low",
            Priority::Normal => "normal",
            Priority::High => "high",
        }
    }

    /// Whether two regions send each other its changes. A strong keyspace uses its Raft log instead.
    pub fn replicates_between(&self, a: RegionId, b: RegionId) -> bool {
        !self.is_strong && self.regions.contains(&a) && self.regions.contains(&b)
    }
}

impl Topology {
    /// The cap from one region to another.
    pub fn cap(&self, from: RegionId, to: RegionId) -> Option<Cap> {
        self.caps.get(&(from, to)).copied()
    }

    /// Whether another topology is the same, apart from caps and priorities.
    pub fn differs_only_in_traffic(&self, other: &Self) -> bool {
        self.without_traffic() == other.without_traffic()
    }

    /// The caps and priorities for the nodes of a region.
    pub(super) fn traffic_policy(&self, region: RegionId) -> TrafficPolicy {
        let outgoing = self.caps.iter().filter(|((from, _), _)| *from == region);
        let incoming = self.caps.iter().filter(|((_, to), _)| *to == region);
        let priorities = self
            .keyspaces
            .iter()
            .filter_map(|it| Some((it.id, it.priority?)));
        TrafficPolicy {
            caps: outgoing
                .map(|((_, to), cap)| (*to, cap.bytes_per_second))
                .collect(),
            inbound_caps: incoming
                .map(|((from, _), cap)| (*from, cap.bytes_per_second))
                .collect(),
            priorities: priorities.collect(),
        }
    }

    /// The caps that differ in another topology, between its regions.
    pub(super) fn changed_caps(&self, next: &Self) -> Vec<CapChange> {
        let mut changes = Vec::new();
        for from in &next.regions {
            for to in &next.regions {
                let cap = next.cap(from.id, to.id);
                if cap != self.cap(from.id, to.id) {
                    changes.push(CapChange {
                        from: from.name.clone(),
                        to: to.name.clone(),
                        cap,
                    });
                }
            }
        }
        changes
    }

    fn without_traffic(&self) -> Self {
        let mut topology = self.clone();
        topology.caps.clear();
        for keyspace in &mut topology.keyspaces {
            keyspace.priority = None;
        }
        topology
    }

    fn has_region_named(&self, name: &str) -> bool {
        self.regions.iter().any(|region| region.name == name)
    }
}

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
    pub(super) fn with_traffic(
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
