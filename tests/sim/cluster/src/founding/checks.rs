//! The promises.

use std::collections::BTreeSet;

use sterna_placement::Keyspace;
use sterna_placement::membership::{Hold, Membership};

use super::machine::{Disk, Origin};
use super::plan::{Parsed, region};
use super::stores::continuation;
use super::{Checked, World};

/// At any time.
impl World<'_> {
    /// Two nodes replicate.
    pub(super) fn check_same_cluster(&self, one: usize, other: usize) -> Checked {
        let disks = [self.disk(one)?, self.disk(other)?];
        if let [Some(first), Some(second)] = disks.map(Disk::id)
            && first != second
        {
            return Err(format!(
                "{one} and {other} replicate, but have different ids"
            ));
        }

        if let [Some(first), Some(second)] = disks.map(|it| it.origin)
            && first != second
            && (self.is_protected(first) || self.is_protected(second))
        {
            return Err(format!(
                "the data of {one} ({first:?}) and {other} ({second:?}) mixes"
            ));
        }
        Ok(())
    }

    /// A known limit: until its first change, an upgraded cluster accepts the volumes of earlier releases. The main cluster never meets one that early.
    fn is_protected(&self, origin: Origin) -> bool {
        origin == Origin::Main || self.foreign.values().all(|it| it.stored.is_some())
    }

    pub(super) fn check_serving(&self, at: usize) -> Checked {
        let disk = self.disk(at)?;
        let fault = match disk.origin {
            None | Some(Origin::Second) if self.is_guarded && self.awaits_survivor(at) => {
                "a second cluster, despite its roster"
            }
            Some(Origin::Main) if disk.epoch() < self.common_epoch as u64 => {
                "without the keyspaces and tokens of its cluster"
            }
            None | Some(_) => return Ok(()),
        };

        if self.machines[at].is_serving() {
            return Err(format!("{at} serves {fault}"));
        }
        Ok(())
    }

    pub(super) fn awaits_survivor(&self, at: usize) -> bool {
        let name = &self.machines[self.survivor].member.node;
        self.disk(at).is_ok_and(|it| it.roster.contains(name))
    }

    /// Nobody revokes tokens here.
    pub(super) fn check_tokens_stay(&self, at: usize, next: &Parsed) -> Checked {
        let disk = self.disk(at)?;
        let mut tokens = disk.known.revision.tokens.keys();
        if disk.origin.is_none_or(|it| self.is_protected(it))
            && let Some(name) = tokens.find(|name| !next.revision.tokens.contains_key(*name))
        {
            return Err(format!("{at} has lost the token {name}"));
        }
        Ok(())
    }

    /// A node has deleted a write with its keyspace. That is right only if the operator's change was not yet everywhere before the write.
    pub(super) fn check_deletion(&mut self, at: usize, write: u64, keyspace: &Keyspace) -> Checked {
        let Some(&since) = self.acknowledged.get(&write) else {
            return Ok(());
        };

        let has_keyspace = |it: &Parsed| continuation(keyspace, it, at).is_some();
        if self.machines[at].origin() != Some(Origin::Main)
            || self.history[since..].iter().any(has_keyspace)
        {
            self.acknowledged.remove(&write);
        }
        if self.is_lost(write) {
            return Err(format!(
                "{at} has lost the acknowledged write {write} by joining"
            ));
        }
        Ok(())
    }

    pub(super) fn is_lost(&self, write: u64) -> bool {
        self.acknowledged.contains_key(&write)
            && !self.disks().any(|(_, it)| it.writes.contains_key(&write))
    }

    /// A node lets its home decide about a change.
    pub(super) fn check_home_is_informed(&self, at: usize) -> Checked {
        let disk = self.disk(at)?;
        let home = &self.newest().revision.home;
        let is_informed = self
            .disks_of(Origin::Main)
            .any(|(node, it)| region(node) == home && it.epoch() >= self.surviving_epoch);

        let is_at_risk = self.surviving_epoch > 0
            && disk.origin == Some(Origin::Main)
            && disk.known.revision.home == *home;
        if is_at_risk && !is_informed {
            return Err(format!(
                "{at} lets a wiped home overwrite epoch {}",
                self.surviving_epoch
            ));
        }
        Ok(())
    }
}

/// When all nodes run, and all links work.
impl World<'_> {
    /// The cluster serves if it outnumbers all other nodes together, and the others then stop.
    pub(super) fn check_majority(&mut self) -> Checked {
        let is_main = |at: &usize| self.machines[*at].origin() == Some(Origin::Main);
        let (main, others): (Vec<usize>, Vec<usize>) =
            self.disks().map(|(at, _)| at).partition(is_main);
        let regions =
            |nodes: &[usize]| BTreeSet::from_iter(nodes.iter().map(|at| region(*at))).len();

        for &at in &main {
            let mut side = main.clone();
            side.retain(|peer| self.reaches(at, *peer));
            let wins_ties = self.disk(at)?.id().is_some()
                && others.iter().all(|it| self.machines[at].lists(*it));
            let is_majority = regions(&side) > regions(&others)
                || regions(&side) == regions(&others) && wins_ties && side.len() > others.len();
            if !is_majority {
                continue;
            }

            if let Some(Hold::Apart(split)) = self.hold(at) {
                return Err(format!("{at} is in the majority, but stops: {split}"));
            }
            for &other in &others {
                // A node dials only those that it lists.
                let machine = &self.machines[other];
                let is_heard =
                    |peer: &usize| machine.lists(*peer) && self.machines[*peer].lists(other);
                if machine.process.is_some()
                    && side.iter().all(is_heard)
                    && regions(&side) > regions(&others)
                {
                    if machine.is_serving() {
                        return Err(format!("{other} is in the minority, but serves"));
                    }
                    self.note("stopped minorities", other);
                }
            }
        }
        Ok(())
    }

    /// All nodes serve the newest revision together. Unless one is absent or cannot greet, they have the same id.
    pub(super) fn check_united(&self) -> Checked {
        let newest = self.newest();
        let id = self.disk(self.survivor)?.id();
        let is_complete = newest
            .nodes
            .iter()
            .all(|at| self.machines[*at].process.is_some());

        for (at, disk) in self.disks() {
            if let Some(hold) = self.hold(at) {
                return Err(format!("{at} is held for ever: {hold}"));
            }
            if let Some((peer, _)) = self.disks().find(|(peer, _)| !self.reaches(at, *peer)) {
                return Err(format!("{at} and {peer} never replicate"));
            }
            if disk.epoch() != newest.revision.epoch
                || disk.known.revision.tokens != newest.revision.tokens
            {
                return Err(format!("{at} never gets the newest revision"));
            }
            if is_complete && (id.is_none() || disk.id() != id) {
                return Err(format!("{at} never gets the id"));
            }
            if is_complete && self.deciders(at)?.is_empty() {
                return Err(format!("{at} can never change the topology"));
            }
        }
        Ok(())
    }

    pub(super) fn hold(&self, at: usize) -> Option<Hold> {
        self.machines[at].durable().and_then(Membership::hold)
    }
}
