//! What a revision stores about the nodes that are out or held, and the changes of that.
//!
//! These changes leave the text of the topology alone, and are complete at once. A node that is out stays in the cluster, so nothing has
//! to wait until its replicas have moved, and a region that is away holds nothing up.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::{Duration, NodeId};

use crate::assignment::spread::keeps_spread;
use crate::{ChangeEntry, ChangeError, Revision, Topology, TopologyError};

/// The author of each step of self-healing in the history.
pub const HEALING_AUTHOR: &str = "the cluster (self-healing)";
/// The longest hold. A forgotten one must not turn self-healing off for good.
pub const HOLD_MAX: Duration = Duration::from_hours(7 * 24);
/// The first probation is the wait divided by this, and each further one is so many times as long as the one before.
const PROBATION_FACTOR: u32 = 10;
/// When self-healing is turned off, no further node goes out. Those that are out still come back in when they return.
const PROBATION_WHILE_OFF: Duration = Duration::from_mins(1);

/// What the cluster remembers about a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRecord {
    /// Whether the placement leaves it out.
    pub is_out: bool,
    /// When it last went out or came in, in milliseconds since 1970.
    pub since_ms: u64,
    /// How often it has gone out, without a week in between.
    pub times_out: u32,
    /// Until then it neither goes out nor comes in. In milliseconds since 1970.
    pub held_until_ms: u64,
}

impl NodeRecord {
    /// How long the node must be up before it comes back in. `out_after` is [`Topology::out_after`].
    ///
    /// Each round of going out and coming in copies the node's data twice. So the probation grows steeply, and a node that keeps failing
    /// soon stays out.
    pub fn probation(&self, out_after: Option<Duration>) -> Duration {
        let factor = PROBATION_FACTOR.saturating_pow(self.times_out.saturating_sub(1));
        first_probation(out_after).saturating_mul(factor)
    }

    /// The rest of its hold, if it has one.
    pub fn held_for(&self, now_ms: u64) -> Option<Duration> {
        let left_ms = self.held_until_ms.saturating_sub(now_ms);
        (left_ms > 0).then(|| Duration::from_millis(left_ms))
    }
}

/// After a node has been up for so long, it has really returned.
pub(crate) fn first_probation(out_after: Option<Duration>) -> Duration {
    out_after.map_or(PROBATION_WHILE_OFF, |it| it / PROBATION_FACTOR)
}

impl Topology {
    /// Takes the nodes with these names out of the placement. Those that the topology lacks are ignored.
    pub fn leave_out<'a>(&mut self, names: impl IntoIterator<Item = &'a str>) {
        let names = BTreeSet::from_iter(names);
        for node in self.regions.iter_mut().flat_map(|it| &mut it.nodes) {
            if names.contains(node.name.as_str()) {
                node.weight = 0;
                self.out.insert(node.id);
            }
        }
    }

    /// Those of the nodes that are out which this topology cannot do without.
    pub fn needed_among<'a>(&self, out: impl IntoIterator<Item = &'a str>) -> Vec<&'a str> {
        let (mut spared, mut needed) = (BTreeSet::new(), Vec::new());
        for name in out {
            let node = NodeId::of(name);
            let Some(region) = self.region_of(node) else {
                continue;
            };

            spared.insert(node);
            if !keeps_spread(self, region, &spared) {
                spared.remove(&node);
                needed.push(name);
            }
        }
        needed
    }
}

impl Revision {
    /// The record of a node, or an empty one.
    pub fn record(&self, name: &str) -> NodeRecord {
        self.healing.get(name).copied().unwrap_or_default()
    }

    /// The names of the nodes that are out.
    pub fn out_names(&self) -> impl Iterator<Item = &str> {
        let out = self.healing.iter().filter(|(_, record)| record.is_out);
        out.map(|(name, _)| name.as_str())
    }

    /// The next revision, in which a node stays in or out, as it is, for this time from now on.
    ///
    /// # Errors
    /// The topology lacks the node, or the time is not allowed.
    pub fn hold(
        &self,
        name: &str,
        time: Duration,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        self.check_holdable(name)?;
        if time < Duration::from_secs(1) || time > HOLD_MAX {
            return Err(ChangeError::Impossible(format!(
                "a hold cannot last {} s: use 1 s to 7 days, and repeat it for longer work",
                time.as_secs()
            )));
        }

        let record = NodeRecord {
            held_until_ms: entry.at_ms + time.as_secs() * 1_000,
            ..self.record(name)
        };
        let changes = vec![format!("hold node {name} for {}s", time.as_secs())];
        Ok(self.with_record(name, record, ChangeEntry { changes, ..entry }))
    }

    /// The next revision, in which a node is not held, and its earlier failures no longer count. It is this one if they do not already.
    ///
    /// # Errors
    /// The topology lacks the node.
    pub fn release(&self, name: &str, entry: ChangeEntry) -> Result<Self, ChangeError> {
        self.check_holdable(name)?;

        let before = self.record(name);
        let record = NodeRecord {
            held_until_ms: 0,
            times_out: u32::from(before.is_out),
            ..before
        };
        if record == before {
            return Ok(self.clone());
        }

        let changes = vec![format!("release node {name}")];
        Ok(self.with_record(name, record, ChangeEntry { changes, ..entry }))
    }

    /// Whether all changes after an epoch are steps of self-healing. They are no conflict for an operator who has seen that epoch.
    pub fn has_only_healed_since(&self, epoch: u64) -> bool {
        let later = self.history.iter().filter(|entry| entry.epoch > epoch);
        let steps = later.filter(|entry| entry.by == HEALING_AUTHOR);
        self.epoch.checked_sub(epoch) == Some(steps.count() as u64)
    }

    /// The records after a change to another text. Appends what that changes to `changes`.
    ///
    /// A node stays out only if the new topology can do without it. Otherwise an operator who removes its last neighbour in a zone would
    /// silently lose replicas or their spread. The node then counts again, and the change waits for it, as for any node that is down.
    pub(crate) fn records_after(
        &self,
        next: &Topology,
        changes: &mut Vec<String>,
    ) -> Result<BTreeMap<String, NodeRecord>, TopologyError> {
        // A node that is added under an earlier name begins afresh. One that leaves keeps its record, in case the change is aborted.
        let present = self.topology()?;
        let mut records = self.healing.clone();
        records.retain(|name, _| present.node_named(name).is_some());

        let out = self
            .out_names()
            .filter(|it| present.node_named(it).is_some());
        for name in next.needed_among(out) {
            if let Some(record) = records.get_mut(name) {
                record.is_out = false;
                changes.push(format!("take node {name} back in"));
            }
        }
        Ok(records)
    }

    fn check_holdable(&self, name: &str) -> Result<(), ChangeError> {
        let topology = Topology::parse("topology", &self.text)?;
        if topology.node_named(name).is_none() {
            return Err(ChangeError::Impossible(format!(
                "there is no node `{}`: see `sterna node list`",
                name.escape_debug()
            )));
        }
        Ok(())
    }

    fn with_record(&self, name: &str, record: NodeRecord, entry: ChangeEntry) -> Self {
        let mut next = self.clone();
        next.epoch += 1;
        next.healing.insert(name.to_owned(), record);
        next.with_entry(entry)
    }
}
