//! The defaults of a keyspace that depend on the cluster version: `confined` and `replication`.
//!
//! A file is always parsed with the newest defaults. Nodes of the previous release compute the placement from the same text, so a cluster keeps
//! its defaults until its upgrade is finished ([`Topology::at_version`]).

use std::collections::BTreeMap;

use sterna_core::{Feature, RegionId};

use super::describe::describe;
use crate::{Keyspace, Topology};

/// What holds for a keyspace where its entry in the file is silent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyspaceDefaults {
    /// The default of `confined`.
    pub(crate) is_confined: bool,
    /// The replicas in each region. Empty if the file sets `replication`, or the keyspace is strong.
    pub(crate) replicas: BTreeMap<RegionId, u16>,
}

impl Keyspace {
    /// The replicas of each partition in a region. A strong keyspace has fewer if the region has fewer nodes.
    pub fn replication_in(&self, region: RegionId) -> u16 {
        let own = self.defaults.replicas.get(&region);
        own.copied().unwrap_or(self.replication)
    }

    /// The replicas in each region for people: `3`, or `1-3` if the regions differ.
    pub fn replication_text(&self) -> String {
        let counts = self.regions.iter().map(|it| self.replication_in(*it));
        match counts.min().filter(|least| *least < self.replication) {
            Some(least) => format!("{least}-{}", self.replication),
            None => self.replication.to_string(),
        }
    }

    /// Whether it has as many replicas as `other` in each of its regions.
    pub fn has_replication_of(&self, other: &Self) -> bool {
        let mut regions = self.regions.iter();
        regions.all(|it| self.replication_in(*it) == other.replication_in(*it))
    }

    /// This keyspace with the newest defaults.
    #[must_use]
    pub fn upgraded(&self) -> Self {
        let mut upgraded = self.clone();
        upgraded.defaults = self.newest_defaults.clone();
        upgraded.replication = upgraded.default_counts().max().unwrap_or(self.replication);
        upgraded
    }

    /// The default numbers of replicas in the regions that it is not leaving.
    fn default_counts(&self) -> impl Iterator<Item = u16> {
        let regions = self.defaults.replicas.iter();
        let staying = regions.filter(|(region, _)| !self.closing.contains(region));
        staying.map(|(_, count)| *count)
    }

    pub(crate) fn take_defaults_of(&mut self, cluster_version: u16) {
        if !Feature::ConfinedByDefault.is_in(cluster_version) {
            self.defaults.is_confined = false;
        }

        // The smallest region decided for all.
        if !Feature::RegionalReplication.is_in(cluster_version) {
            self.replication = self.default_counts().min().unwrap_or(self.replication);
            for count in self.defaults.replicas.values_mut() {
                *count = self.replication;
            }
        }
    }

    /// Describes a `confined` in `next` that only takes effect with the upgrade, because it states today's default. Without such a line,
    /// the change would count as none, and an operator could not keep a keyspace open.
    pub(crate) fn describe_kept_defaults(&self, next: &Self) -> Option<String> {
        let has_earlier_defaults = |it: &Self| it.defaults != it.newest_defaults;
        let is_due = has_earlier_defaults(self) || has_earlier_defaults(next);
        let is_stated = self.confined != next.confined && self.is_confined() == next.is_confined();
        if !is_due || !is_stated {
            return None;
        }

        let [old, new] = [self, next].map(|it| it.upgraded().is_confined().to_string());
        let options = [("confined after the upgrade", old, new)];
        describe(&format!("change keyspace {}", self.name), options)
    }
}

impl Topology {
    /// This topology with the defaults of a cluster version.
    #[must_use]
    pub fn at_version(mut self, cluster_version: u16) -> Self {
        let copy = self.growth.as_mut().map(|(_, copy)| copy);
        for keyspace in self.keyspaces.iter_mut().chain(copy) {
            keyspace.take_defaults_of(cluster_version);
        }
        self
    }

    /// This topology with the newest defaults.
    #[must_use]
    pub fn upgraded(&self) -> Self {
        let mut upgraded = self.clone();
        let copy = upgraded.growth.as_mut().map(|(_, copy)| copy);
        for keyspace in upgraded.keyspaces.iter_mut().chain(copy) {
            *keyspace = keyspace.upgraded();
        }
        upgraded
    }
}
