//! Ends the incarnations of regions that are removed, and bounds what a cache keeps for those that are away.
//!
//! When tombstones take too much space, the other regions *give up* such a region: they end its incarnation, and collect once without it.
//! When it learns of that, it empties its copy, and is filled like a new region.

use std::collections::BTreeMap;

use crate::state::{Command, State};
use crate::{Duration, Origin, RegionId, VersionVector, Wall};

use super::{Effect, RegionMessage, ReplicationContext, Replicator};

/// A region must be silent for this long before it is given up.
const SILENCE_MIN: Duration = Duration::from_secs(10);

/// What a leader remembers of a region that it has given up, until the next collection.
#[derive(Debug)]
pub(super) struct GivenUp {
    /// The incarnation that has ended the region's old one.
    incarnation: u32,
    /// The changes that all present regions had then.
    applied: VersionVector,
}

impl GivenUp {
    /// If the next collection need not wait for a region: the changes that it may cover. The region may be back before this leader hears
    /// of it, and then needs the tombstones of later changes.
    pub(super) fn collectable_without(
        &self,
        region: RegionId,
        state: &State,
    ) -> Option<&VersionVector> {
        let is_ended = state.coverage.incarnations.get(&region) == Some(&self.incarnation);
        is_ended.then_some(&self.applied)
    }
}

impl Replicator {
    pub(super) fn may_be_emptied(&self, state: &State) -> bool {
        state.cache.was_cache() || self.settings.garbage_bytes_max.is_some()
    }

    /// A region that no longer holds the partition gets a new incarnation, in which it makes no changes. Once all regions
    /// know it, they ignore late messages of the old one.
    pub(super) fn retire_regions(&mut self, wall: Wall, state: &State, effects: &mut Vec<Effect>) {
        let coverage = &state.coverage;
        for (&region, &incarnation) in &coverage.incarnations {
            let old = Origin {
                region,
                incarnation,
            };
            let is_removed = region != self.region && !self.peers.contains_key(&region);
            if is_removed && state.received(old) > 0 && self.retired.insert(region) {
                let next = coverage.new_origin(region, wall).incarnation;
                let incarnations = BTreeMap::from([(region, next)]);
                effects.push(Effect::Propose(Command::Incarnations(incarnations)));
            }
        }
    }

    /// Gives up the silent regions once tombstones exceed their limit. Only the reachable region with the lowest id does this.
    pub(super) fn give_up_regions(
        &mut self,
        moment: ReplicationContext,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let known = &state.coverage.incarnations;
        // Forget the regions that have started a new incarnation since.
        self.given_up
            .retain(|region, ended| known.get(region) <= Some(&ended.incarnation));
        let is_full = self
            .settings
            .garbage_bytes_max
            .is_some_and(|limit| state.cache.garbage_bytes() > limit);
        let peers = self.peers.iter();
        let (away, present): (Vec<_>, Vec<_>) = peers
            .filter(|_| is_full)
            .partition(|(_, it)| moment.time.since(it.heard_at) > SILENCE_MIN);
        if present.iter().any(|(region, _)| **region < self.region) {
            return;
        }
        // An even number ends an incarnation, and the odd one after it begins the next. So a region that is given up again, before its
        // return is known, always notices that.
        let next = |region| {
            let least = state.coverage.new_origin(region, moment.wall).incarnation;
            least.saturating_add(least % 2)
        };
        let away = away.into_iter().map(|(region, _)| *region);
        let ended: BTreeMap<_, _> = away
            .filter(|it| !self.given_up.contains_key(it))
            .map(|region| (region, next(region)))
            .collect();
        if !ended.is_empty() {
            // Any of the present regions may be the one that fills a returning region.
            let statuses = present.iter().filter_map(|(_, peer)| peer.status.as_ref());
            let own = state.coverage.applied.clone();
            let all_have = statuses.fold(own, |all, it| all.meet(&it.coverage.applied));

            for (&region, &incarnation) in &ended {
                let applied = all_have.clone();
                self.given_up.insert(
                    region,
                    GivenUp {
                        incarnation,
                        applied,
                    },
                );
            }

            effects.extend(ended.keys().copied().map(Effect::GivenUp));
            effects.push(Effect::Propose(Command::Incarnations(ended)));
        }
    }

    /// Whether a message must be dropped because this region was given up. If so, proposes to empty the partition.
    pub(super) fn is_given_up(
        &self,
        message: &RegionMessage,
        state: &State,
        effects: &mut Vec<Effect>,
    ) -> bool {
        if state.cache.is_emptying() {
            return true;
        }
        let of_status = message.status().map(|status| &status.coverage);
        let Some(sender) = of_status.or_else(|| message.visit_records(|_| {})) else {
            return false;
        };

        let is_given_up = self.may_be_emptied(state) && state.is_given_up_by(sender);
        if is_given_up {
            // Not by the clock: that might skip the number with which the others give it up next.
            let origin = sender.new_origin(self.region, Wall(0));
            let sender = sender.clone();
            effects.push(Effect::Propose(Command::Empty { origin, sender }));
        }
        is_given_up
    }

    /// Resets the replicator when the partition of a cache gets a new origin.
    pub(super) fn follow_origin(
        &mut self,
        moment: ReplicationContext,
        state: &State,
        effects: &mut Vec<Effect>,
    ) {
        let before = std::mem::replace(&mut self.origin, state.origin);
        let is_new = before.is_some() && before != state.origin;
        self.has_new_origin |= is_new;

        if is_new && self.may_be_emptied(state) {
            if state.cache.is_emptying() {
                effects.push(Effect::GivenUp(self.region));
            }
            let others = self.peers.keys().copied();
            *self = Self {
                origin: state.origin,
                collector: std::mem::take(&mut self.collector).for_new_origin(),
                ..Self::new(
                    moment.time,
                    self.region,
                    self.term,
                    others,
                    self.rules,
                    self.settings.clone(),
                )
            };
        }
    }
}
