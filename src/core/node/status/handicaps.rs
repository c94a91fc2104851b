//! Why the clients of a keyspace would be better off in another region, although it has leaders here. Only those know, so they tell
//! their neighbours. Health checks use this.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::node::timing::GREETING_LIFE;
use crate::{Duration, KeyspaceId, NodeId, Time};

/// A return is over when no keyspace has been behind for this long.
const RETURN_ENDS_AFTER: Duration = Duration::from_secs(10);

/// A longer pause of the process counts as an absence.
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// What is wrong with at least one partition of a keyspace. The worst comes last.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Handicap {
    /// The region was away, and still lacks much of what others wrote meanwhile.
    Behind,
    /// Its leader refuses writes for lack of disk space.
    NoSpace,
    /// The region is new or has lost its disks, and waits for the data of others.
    Filling,
}

/// What a node knows about the partitions that it leads.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct HandicapReport {
    /// Whether its region may be catching up after an absence. Any other lag comes from load, which would follow the clients.
    is_returning: bool,
    keyspaces: BTreeMap<KeyspaceId, Handicap>,
}

#[derive(Debug)]
pub(crate) struct Handicaps {
    own: HandicapReport,
    reported: BTreeMap<NodeId, (Time, HandicapReport)>,
    /// When the region was last away or behind.
    behind_at: Time,
    /// When the last long pause has ended.
    resumed_at: Option<Time>,
}

impl Handicaps {
    pub(crate) fn new(now: Time) -> Self {
        let own = HandicapReport {
            is_returning: true,
            keyspaces: BTreeMap::new(),
        };
        Self {
            own,
            reported: BTreeMap::new(),
            behind_at: now,
            resumed_at: None,
        }
    }

    pub(crate) fn is_returning(&self) -> bool {
        self.own.is_returning
    }

    /// What to tell the neighbours, if anything.
    pub(crate) fn report(&self) -> Option<HandicapReport> {
        (self.own != HandicapReport::default()).then(|| self.own.clone())
    }

    pub(crate) fn on_pause(&mut self, now: Time, length: Duration) {
        if length > PAUSE_MAX {
            self.resumed_at = Some(now);
        }
    }

    pub(crate) fn on_report(&mut self, now: Time, from: NodeId, report: HandicapReport) {
        self.reported.insert(from, (now, report));
    }

    /// `neighbours` are those that are alive. A node `is_away` if it hears no majority of its region, or no other region.
    pub(crate) fn update(
        &mut self,
        now: Time,
        own: impl Iterator<Item = (KeyspaceId, Handicap)>,
        mut neighbours: impl Iterator<Item = NodeId>,
        is_away: bool,
    ) {
        self.reported
            .retain(|_, (at, _)| now.since(*at) < GREETING_LIFE);
        self.own.keyspaces = worst(own);

        // The neighbours need a moment to say whether they were paused, too.
        let is_away = is_away
            || self
                .resumed_at
                .is_some_and(|at| now.since(at) < GREETING_LIFE);
        if is_away || self.of_region().values().any(|it| *it == Handicap::Behind) {
            self.behind_at = now;
        }

        // Then only this node was away, and not its region.
        let has_steady_neighbour = neighbours.any(|node| {
            self.reported
                .get(&node)
                .is_none_or(|(_, it)| !it.is_returning)
        });
        let has_returned = has_steady_neighbour || now.since(self.behind_at) > RETURN_ENDS_AFTER;
        self.own.is_returning = is_away || self.own.is_returning && !has_returned;
    }

    pub(crate) fn of_region(&self) -> BTreeMap<KeyspaceId, Handicap> {
        let reports = self.reported.values().map(|(_, it)| it).chain([&self.own]);
        let all = reports.flat_map(|it| &it.keyspaces);
        worst(all.map(|(keyspace, handicap)| (*keyspace, *handicap)))
    }
}

fn worst(all: impl Iterator<Item = (KeyspaceId, Handicap)>) -> BTreeMap<KeyspaceId, Handicap> {
    let mut found = BTreeMap::new();
    for (keyspace, handicap) in all {
        let known = found.entry(keyspace).or_insert(handicap);
        *known = handicap.max(*known);
    }
    found
}
