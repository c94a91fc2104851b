//! The defaults that depend on the cluster version: `out_after_s`, and a keyspace's `confined`, `causal`, `replication` and placement.
//!
//! A file is always parsed with the newest defaults. Nodes of the previous release compute the placement from the same text, so a cluster keeps
//! its defaults until its upgrade is finished ([`Topology::at_version`]).

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::{CLUSTER_VERSION, Duration, Eviction, Feature, KeyspaceKind, RegionId};

use super::describe::describe;
use crate::{Keyspace, Topology};

/// Longer than a reboot, so that one begins no copies.
const OUT_AFTER_DEFAULT: Duration = Duration::from_mins(10);

/// What holds for a keyspace where its entry in the file is silent.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct KeyspaceDefaults {
    /// The default of `confined`.
    pub(crate) is_confined: bool,
    /// The default of `causal`, unless it is a cache.
    pub(crate) is_causal: bool,
    /// Whether it is placed evenly without `even_placement`. That matters only if it [shares the partitions](Keyspace::has_shared_partitions).
    pub(crate) is_even: bool,
    /// The replicas in each region. Empty if the file sets `replication`, or the keyspace is strong.
    pub(crate) replicas: BTreeMap<RegionId, u16>,
}

impl Keyspace {
    /// Whether it keeps causal order within each partition. A cache cannot, because it may evict a post and keep its reply.
    pub fn is_causal(&self) -> bool {
        let is_cache = self
            .capacity
            .is_some_and(|it| it.eviction != Eviction::Never);
        self.causal.unwrap_or(self.defaults.is_causal && !is_cache)
    }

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

    /// Whether it has the `partitions` at the top of the file. Any other keyspace is placed evenly, or has only one partition.
    pub(crate) fn has_shared_partitions(&self) -> bool {
        self.own_partitions.is_none() && self.merge.kind() == KeyspaceKind::Http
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

        if !Feature::CausalByDefault.is_in(cluster_version) {
            self.defaults.is_causal = false;
        }

        if !Feature::EvenByDefault.is_in(cluster_version) {
            self.defaults.is_even = false;
        }

        // The smallest region decided for all.
        if !Feature::RegionalReplication.is_in(cluster_version) {
            self.replication = self.default_counts().min().unwrap_or(self.replication);
            for count in self.defaults.replicas.values_mut() {
                *count = self.replication;
            }
        }
    }

    /// Describes the options in `next` that only take effect with the upgrade, because they state today's defaults. Without such a line,
    /// the change would count as none, and an operator could not keep a keyspace as it is.
    pub(crate) fn describe_kept_defaults(&self, next: &Self) -> Option<String> {
        let has_earlier_defaults = |it: &Self| it.defaults != it.newest_defaults;
        if !has_earlier_defaults(self) && !has_earlier_defaults(next) {
            return None;
        }

        let option = |name, is_stated: bool, is_on: fn(&Self) -> bool| {
            let is_due = is_stated && is_on(self) == is_on(next);
            let later = if is_due { next } else { self };

            let [old, new] = [self, later].map(|it| is_on(&it.upgraded()).to_string());
            (name, old, new)
        };
        let options = [
            option(
                "confined after the upgrade",
                self.confined != next.confined,
                Self::is_confined,
            ),
            option(
                "causal after the upgrade",
                self.causal != next.causal,
                Self::is_causal,
            ),
        ];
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
        self.out_after = out_after_at(cluster_version, self.stated_out_after);
        self
    }

    /// This topology, in which the keyspaces with these ids are older than cluster version 12, and stay where they were placed then.
    #[must_use]
    pub fn with_uneven(mut self, ids: &BTreeSet<u32>) -> Self {
        for keyspace in &mut self.keyspaces {
            keyspace.defaults.is_even &= !ids.contains(&keyspace.id.0);
        }
        self
    }

    /// Whether a keyspace gets the even placement, instead of rendezvous hashing.
    pub(crate) fn is_even(&self, keyspace: &Keyspace) -> bool {
        if keyspace.has_shared_partitions() {
            keyspace.defaults.is_even || self.even_placement == Some(true)
        } else {
            keyspace.own_partitions.is_some()
        }
    }

    /// The value of `out_after_s` in the description of a change.
    pub(crate) fn out_after_text(&self) -> String {
        match (self.stated_out_after, self.out_after) {
            (Some(_), Some(time)) => format!("{}s", time.as_secs()),
            (Some(_), None) => "off".to_owned(),
            (None, Some(time)) => format!("default({}s)", time.as_secs()),
            (None, None) => "none".to_owned(),
        }
    }

    /// This topology with the newest defaults.
    #[must_use]
    pub fn upgraded(&self) -> Self {
        let mut upgraded = self.clone();
        let copy = upgraded.growth.as_mut().map(|(_, copy)| copy);
        for keyspace in upgraded.keyspaces.iter_mut().chain(copy) {
            *keyspace = keyspace.upgraded();
        }
        upgraded.out_after = out_after_at(CLUSTER_VERSION, self.stated_out_after);
        upgraded
    }
}

/// [`Topology::out_after`] at a cluster version, for what a file states.
pub(super) fn out_after_at(cluster_version: u16, stated: Option<Duration>) -> Option<Duration> {
    let has_default = Feature::HealingByDefault.is_in(cluster_version);
    let time = stated.or(has_default.then_some(OUT_AFTER_DEFAULT));
    time.filter(|it| !it.is_zero())
}
