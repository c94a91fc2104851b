//! Changes of the topology and of tokens.

use sterna_core::growth::Decision;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN};
use sterna_placement::{AccessToken, Facts, MetadataChange, Permission, Revision};

use super::machine::Origin;
use super::plan::{KEYSPACES, MACHINES, Parsed, Plan};
use super::{Checked, World};

/// The time between two changes. After it, a dropped keyspace no longer comes back with its data.
const PAUSE_MS: u64 = 30 * 24 * 3_600_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Change {
    Token,
    Nodes,
    Keyspaces,
    Grow,
    /// `sterna upgrade finish`.
    Raise,
    /// What the cluster does by itself: it completes a change, or takes the next step of a growth.
    Advance,
}

impl World<'_> {
    /// The nodes of the home that would store a change which a node makes now. None if it cannot make one.
    pub(super) fn deciders(&self, at: usize) -> Checked<Vec<usize>> {
        let disk = self.disk(at)?;
        let home = &disk.known.revision.home;
        let quorum = self.quorum(at, home)?;
        let is_refused = self.machines[at]
            .durable()
            .is_some_and(|it| it.may_lack_changes(home));
        if quorum.is_empty() || is_refused {
            return Ok(Vec::new());
        }
        self.check_home_is_informed(at)?;

        // This stands for the compare-and-set.
        let origin = disk.origin.unwrap_or(Origin::Second);
        let is_newest = self
            .disks_of(origin)
            .all(|(_, it)| it.epoch() <= disk.epoch());
        let agrees = |peer: &usize| {
            self.disk(*peer)
                .is_ok_and(|it| it.known.revision.text == disk.known.revision.text)
        };
        let succeeds = origin != Origin::Foreign && is_newest && quorum.iter().all(agrees);
        Ok(if succeeds { quorum } else { Vec::new() })
    }

    pub(super) fn change(&mut self, at: usize, change: Change) -> Checked {
        let is_main = self.machines[at].origin() == Some(Origin::Main);
        let change = if is_main { change } else { Change::Token };
        let base = self.disk(at)?.known.clone();
        let Some(next) = self.next_revision(at, &base, change) else {
            return Ok(());
        };

        let next = Parsed::new(next)?;
        let event = match change {
            Change::Token if !is_main => "tokens of a second cluster",
            Change::Token => "tokens",
            Change::Nodes => "changes of nodes",
            Change::Keyspaces => "changes of keyspaces",
            Change::Grow => "growths",
            Change::Raise => "finished upgrades",
            Change::Advance => "steps of changes",
        };
        self.note(event, (at, &next.nodes, next.revision.history.last()));

        if is_main {
            self.history.push(next.clone());
        }
        for decider in self.deciders(at)? {
            self.adopt(decider, next.clone())?;
        }

        for machine in 0..MACHINES {
            match [&base, &next].map(|it| it.nodes.contains(&machine)) {
                [false, true] => self.wipe(machine, Parsed::file(&next.revision.text)?),
                [true, false] => self.mount(machine, None),
                _ => {}
            }
        }
        Ok(())
    }

    /// `None` if the cluster refuses the change.
    pub(super) fn next_revision(
        &mut self,
        at: usize,
        base: &Parsed,
        change: Change,
    ) -> Option<Revision> {
        let revision = &base.revision;
        // No two changes have the same time.
        let at_ms = revision.epoch * PAUSE_MS + self.rng.get_seed() % (PAUSE_MS / 2);
        let facts = Facts::with_all_nodes(&base.topology, String::new(), at_ms);

        let mut plan = self.plan.clone();
        let change = self.draw_change(at, base, change, &mut plan)?;
        let next = revision.apply(change, &facts).ok()?;

        self.plan = plan;
        Some(next)
    }

    /// `None` if it is not the time for this kind of change. A change of the file also edits `plan`.
    fn draw_change(
        &mut self,
        at: usize,
        base: &Parsed,
        change: Change,
        plan: &mut Plan,
    ) -> Option<MetadataChange> {
        let (revision, epoch) = (&base.revision, base.revision.epoch);
        let is_level = |peer: &usize| {
            self.reaches(at, *peer) && self.disk(*peer).is_ok_and(|it| it.epoch() == epoch)
        };
        let are_all_level = base.nodes.iter().all(is_level);

        match change {
            Change::Token => {
                let number = self.rng.u64(..);
                let token = AccessToken {
                    hash: format!("{number:064x}"),
                    permissions: [Permission::Admin].into(),
                    ..AccessToken::default()
                };
                Some(MetadataChange::CreateToken(format!("t{number}"), token))
            }
            Change::Nodes
                if revision.unfinished.is_empty()
                    && base.nodes.iter().all(|it| self.disk(*it).is_ok()) =>
            {
                plan.edit_nodes(&mut self.rng);
                plan.nodes.insert(self.survivor);
                let text = plan.text();
                Some(MetadataChange::Topology { epoch, text })
            }
            Change::Keyspaces if revision.unfinished.len() < 2 => {
                plan.edit_keyspaces(&mut self.rng);
                let text = plan.text();
                Some(MetadataChange::Topology { epoch, text })
            }
            Change::Grow if are_all_level => {
                let keyspace = base.topology.keyspace_named(self.rng.choice(KEYSPACES)?)?;
                let partitions = 2 * keyspace.partition_count(base.topology.partitions);
                Some(MetadataChange::Grow(keyspace.name.clone(), partitions))
            }
            Change::Raise if are_all_level && revision.cluster_version == CLUSTER_VERSION_MIN => {
                let mut nodes = base.nodes.iter();
                let are_upgraded = nodes.all(|it| self.machines[*it].process.is_some());
                are_upgraded.then_some(MetadataChange::Raise {
                    epoch,
                    cluster_version: CLUSTER_VERSION,
                })
            }
            Change::Advance if revision.growth.is_some() => {
                let growth = revision.growth.as_ref()?;
                let decision = match (growth.is_closed, are_all_level) {
                    (false, false) => return None,
                    (false, true) => Decision::Close,
                    (true, false) => Decision::Reopen,
                    (true, true) => Decision::Switch,
                };
                Some(MetadataChange::AdvanceGrowth(growth.stage, decision))
            }
            Change::Advance if are_all_level && !revision.unfinished.is_empty() => {
                // A volume that has missed a whole change does not come back.
                for machine in &mut self.machines {
                    machine.unmounted = None;
                }
                Some(MetadataChange::Finish { epoch })
            }
            Change::Nodes | Change::Keyspaces | Change::Grow | Change::Raise | Change::Advance => {
                None
            }
        }
    }
}
