//! Caps of links and priorities of keyspaces.

use std::ops::RangeInclusive;

use sterna_core::{Priority, RegionId, TrafficPolicy};

use crate::{Keyspace, Topology};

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
    pub(crate) fn traffic_policy(&self, region: RegionId) -> TrafficPolicy {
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
    pub(crate) fn changed_caps(&self, next: &Self) -> Vec<CapChange> {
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

    pub(crate) fn has_region_named(&self, name: &str) -> bool {
        self.regions.iter().any(|region| region.name == name)
    }
}
