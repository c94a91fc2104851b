//! The model of the stores: how writes are accepted, replicated and deleted.

use sterna_core::node::METADATA;
use sterna_core::{CLUSTER_VERSION, KeyspaceId, RegionId};
use sterna_placement::Keyspace;
use sterna_placement::membership::Membership;

use super::changes::Change;
use super::machine::Origin;
use super::plan::{Parsed, region};
use super::{Checked, World};

/// What a client waits for.
#[derive(Clone, Copy, Debug)]
pub(super) enum Request {
    Write(KeyspaceId),
    Change(Change),
}

impl World<'_> {
    /// Takes the request at a node one step further.
    pub(super) fn serve(&mut self, at: usize) -> Checked {
        let Some(request) = self.machines[at].request else {
            return Ok(());
        };
        if !self.machines[at].is_serving() {
            return Ok(());
        }

        let keyspace = match request {
            Request::Write(keyspace) => keyspace,
            Request::Change(_) if self.deciders(at)?.is_empty() => return Ok(()),
            Request::Change(_) => METADATA,
        };
        self.choose_version(at)?;
        if !self.admit(at, keyspace) {
            return Ok(());
        }

        self.machines[at].request = None;
        match request {
            Request::Write(keyspace) => self.write(at, keyspace),
            Request::Change(change) => self.change(at, change),
        }
    }

    /// The cluster version is the newest if all nodes are connected and new. Otherwise, it is that of the file until a peer has a later one.
    fn choose_version(&mut self, at: usize) -> Checked {
        let known = &self.disk(at)?.known;
        let is_new = |peer: &usize| {
            self.disk(*peer).is_ok_and(|it| !it.has_version) && self.reaches(at, *peer)
        };
        if known.nodes.iter().all(is_new) {
            let raised = known.with_version(CLUSTER_VERSION);
            self.machines[at].use_revision(raised);
        }
        self.disk_mut(at)?.has_version = true;
        Ok(())
    }

    fn admit(&mut self, at: usize, keyspace: KeyspaceId) -> bool {
        self.is_guarded &= self.machines[at].origin().is_some() || self.awaits_survivor(at);
        let Some(process) = &mut self.machines[at].process else {
            return true;
        };
        if process.durable.may_write(keyspace) {
            return process.durable.is_announced(keyspace);
        }

        if process.latest.hold().is_none() {
            process.latest.on_write(keyspace);
            process.is_changed = true;
            if keyspace == METADATA {
                process.origin.get_or_insert(Origin::Second);
            }
        }
        false
    }

    /// The nodes of a region that a node reaches, if they are a majority in its topology. Otherwise none.
    pub(super) fn quorum(&self, at: usize, region: &str) -> Checked<Vec<usize>> {
        let mut nodes = self.disk(at)?.known.nodes_in(region);
        let needed = nodes.len() / 2 + 1;
        nodes.retain(|peer| self.reaches(at, *peer));
        if nodes.len() < needed {
            nodes.clear();
        }
        Ok(nodes)
    }

    /// One node stores the write. It is in another region only if the client's region lacks the keyspace.
    fn write(&mut self, at: usize, keyspace: KeyspaceId) -> Checked {
        let stores = |known: &Parsed, node| known.keyspaces_at(node).any(|it| it.id == keyspace);
        let known = &self.disk(at)?.known;
        let mut candidates = [at].into_iter().chain(known.nodes.iter().copied());
        let Some(nearest) = candidates.find(|node| stores(known, *node)) else {
            return Ok(());
        };

        let quorum = self.quorum(at, region(nearest))?;
        if let Some(replica) = self.rng.choice(quorum)
            && stores(&self.disk(replica)?.known, replica)
        {
            let write = self.rng.u64(..);
            self.disk_mut(replica)?.writes.insert(write, keyspace);
            self.acknowledged.insert(write, self.common_epoch);
            self.note("acknowledged writes", (at, replica, keyspace, write));
        }
        Ok(())
    }

    /// Returns whether the receiver has a new revision.
    pub(super) fn replicate(&mut self, from: usize, to: usize) -> Checked<bool> {
        let sender = self.disk(from)?;
        let receiver = self.disk(to)?;

        let is_stored = |id| receiver.known.keyspaces_at(to).any(|it| it.id == id);
        let writes = sender.writes.iter().map(|(write, id)| (*write, *id));
        let missing = Vec::from_iter(
            writes.filter(|(write, id)| !receiver.writes.contains_key(write) && is_stored(*id)),
        );

        let next = if sender.epoch() > receiver.epoch() {
            // Another region sends to the leader of this one. With only its file, a node needs a majority by that file to have one.
            let arrives = receiver.epoch() > 0
                || region(from) == region(to)
                || !self.quorum(to, region(to))?.is_empty();
            let waits = receiver.epoch() == 0
                && sender
                    .known
                    .revision
                    .may_switch_without(RegionId::of(region(to)));
            (arrives && !waits && sender.known.nodes.contains(&to)).then(|| sender.known.clone())
        } else {
            let has_missed_version = receiver.epoch() == 0 && sender.version() > receiver.version();
            has_missed_version.then(|| receiver.known.with_version(sender.version()))
        };

        let has_version = sender.has_version;
        let receiver = self.disk_mut(to)?;
        receiver.has_version |= has_version;
        receiver.writes.extend(missing);

        let Some(next) = next else {
            return Ok(false);
        };
        self.adopt(to, next)?;
        Ok(true)
    }

    /// Returns whether a greeting has brought the node a new revision.
    pub(super) fn adopt_missed_revision(&mut self, at: usize) -> Checked<bool> {
        let Some(missed) = self.machines[at]
            .durable()
            .and_then(Membership::missed_revision)
        else {
            return Ok(false);
        };

        let epoch = self.disk(at)?.epoch();
        let waits = epoch == 0 && missed.may_switch_without(RegionId::of(region(at)));
        if waits || missed.epoch <= epoch {
            return Ok(false);
        }

        self.note("revisions from added nodes", at);
        self.adopt(at, Parsed::new(missed)?)?;
        Ok(true)
    }

    /// A node uses another revision, and deletes the keyspaces that this does not give it.
    pub(super) fn adopt(&mut self, at: usize, mut next: Parsed) -> Checked {
        self.note("adopted revisions", (at, next.revision.epoch));
        self.check_tokens_stay(at, &next)?;

        let disk = self.disk_mut(at)?;
        let known = disk.known.clone();
        disk.has_version = true;
        if disk.version() > next.revision.cluster_version {
            next = next.with_version(disk.version());
        }

        for (write, id) in std::mem::take(&mut disk.writes) {
            let old = known
                .topology
                .keyspace(id)
                .ok_or("a write has no keyspace")?;
            if let Some(id) = continuation(old, &next, at) {
                self.disk_mut(at)?.writes.insert(write, id);
            } else {
                self.check_deletion(at, write, old)?;
            }
        }
        self.machines[at].use_revision(next);
        Ok(())
    }

    pub(super) fn set_store_aside(&mut self, at: usize, next: Parsed) -> Checked {
        self.note("stores set aside", (at, next.revision.epoch));
        self.check_tokens_stay(at, &next)?;

        let disk = self.disk_mut(at)?;
        disk.known = next;
        disk.has_version = true;
        let writes = std::mem::take(&mut disk.writes);
        match writes.keys().find(|write| self.is_lost(**write)) {
            Some(write) => Err(format!("{at} has set the acknowledged write {write} aside")),
            None => Ok(()),
        }
    }
}

/// The keyspace that takes over the records of an old one at a machine.
pub(super) fn continuation(old: &Keyspace, next: &Parsed, at: usize) -> Option<KeyspaceId> {
    let grown = next.topology.grown_from(old).map(|it| it.id);
    let mut stored = next.keyspaces_at(at).map(|it| it.id);
    stored.find(|id| *id == old.id || Some(*id) == grown)
}
