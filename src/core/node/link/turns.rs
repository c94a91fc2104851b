//! Divides the link to one region among the keyspaces, by start-time fair queueing (Goyal et al., 1996).
//!
//! Each keyspace has a virtual clock that advances with the bytes that it sends, and the earliest goes next. So one that sends little
//! waits for one segment of the others at most.

use std::collections::BTreeMap;

use crate::node::cluster::METADATA;
use crate::replicate::{LinkLoad, LinkState};
use crate::{KeyspaceId, NodeId, Priority, Time, TrafficPolicy};

use super::LinkMessage;
use super::cap::Cap;
use super::sender::Sender;
use super::window::Window;

const WEIGHT_MAX: u8 = 16;

/// This node's side of the link to a region.
#[derive(Debug, Default)]
pub(super) struct RegionLink {
    pub(super) senders: BTreeMap<NodeId, Sender>,
    pub(super) cap: Option<Cap>,
    /// See [`LinkState::inbound_cap`].
    pub(super) inbound_cap: Option<u64>,
    /// See [`LinkState::is_outline_memory_full`].
    pub(super) is_outline_memory_full: bool,
    /// The virtual time at which the last segment began.
    clock: u64,
    /// The virtual time at which the last segment of each keyspace ended, if that is later.
    clocks: BTreeMap<KeyspaceId, u64>,
    segments: u64,
}

/// A segment whose turn it is.
pub(super) struct Turn {
    pub(super) to: NodeId,
    pub(super) keyspace: KeyspaceId,
    pub(super) message: LinkMessage,
    pub(super) bytes: u64,
}

impl RegionLink {
    pub(super) fn next(&mut self, now: Time, policy: &TrafficPolicy) -> Option<Turn> {
        let start_of = |keyspace| self.clocks.get(&keyspace).copied().unwrap_or(self.clock);
        let waiting = self.senders.iter().flat_map(|(&node, sender)| {
            let flows = sender.sendable();
            flows.map(move |(keyspace, served)| (start_of(keyspace), served, node, keyspace))
        });

        // The topology is exempt, so that a cap that is too low can be lifted.
        let has_room = self.cap.as_ref().is_none_or(Cap::has_room);
        let allowed = waiting.filter(|(.., keyspace)| has_room || *keyspace == METADATA);
        let (start, _, to, keyspace) = allowed.min()?;

        self.segments += 1;
        let (message, bytes) = self
            .senders
            .get_mut(&to)?
            .pop(now, keyspace, self.segments)?;

        let weight = weight(keyspace, policy);
        self.clock = start;
        self.clocks.retain(|_, end| *end > start);
        self.clocks
            .insert(keyspace, start + bytes * u64::from(WEIGHT_MAX / weight));
        if let Some(cap) = &mut self.cap {
            cap.on_sent(bytes, weight);
        }

        Some(Turn {
            to,
            keyspace,
            message,
            bytes,
        })
    }

    pub(super) fn state(&self) -> LinkState {
        let windows = self.senders.values().map(|sender| &sender.window);
        let rates = windows.clone().filter_map(Window::full_rate);
        let load = match rates.reduce(u64::saturating_add) {
            _ if self.cap.is_some() => LinkLoad::Capped,
            Some(rate) => LinkLoad::Full(rate),
            None => LinkLoad::Spare,
        };

        LinkState {
            round_trip: windows.filter_map(Window::round_trip).min(),
            load,
            inbound_cap: self.inbound_cap,
            is_outline_memory_full: self.is_outline_memory_full,
        }
    }
}

fn weight(keyspace: KeyspaceId, policy: &TrafficPolicy) -> u8 {
    match policy
        .priorities
        .get(&keyspace)
        .copied()
        .unwrap_or_default()
    {
        _ if keyspace == METADATA => WEIGHT_MAX,
        Priority::High => WEIGHT_MAX,
        Priority::Normal => 4,
        Priority::Low => 1,
    }
}
