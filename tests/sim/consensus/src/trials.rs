//! The end of each run. All faults stop, and the group must agree within a bounded time. Then comes one more fault that
//! a group of three or more must tolerate, and it must agree again.

use std::collections::BTreeSet;

use sterna_consensus::{LogIndex, Raft, Refused, ReplicaId};

use crate::check::SimResult;
use crate::simulation::{Simulation, config};

/// More rounds of messages than should ever be needed within one tick.
const EXCHANGES: usize = 1_000;

#[derive(Clone, Copy, Debug)]
enum Trial {
    LeaderDies,
    LeaderFreezes,
    LeaderIsDeaf,
    LeaderDiskHangs,
    FollowerReturns,
    FollowerIsDeaf,
    LastMessagesLost,
    LeaderHandsOver,
    LeaderIsRemoved,
    MinorityDies,
    MinorityPauses,
    LinksAreCut,
    DisksAreSlow,
    LeaderCompacts,
}

const TRIALS: [Trial; 14] = [
    Trial::LeaderDies,
    Trial::LeaderFreezes,
    Trial::LeaderIsDeaf,
    Trial::LeaderDiskHangs,
    Trial::FollowerReturns,
    Trial::FollowerIsDeaf,
    Trial::LastMessagesLost,
    Trial::LeaderHandsOver,
    Trial::LeaderIsRemoved,
    Trial::MinorityDies,
    Trial::MinorityPauses,
    Trial::LinksAreCut,
    Trial::DisksAreSlow,
    Trial::LeaderCompacts,
];

impl Simulation<'_> {
    /// Checks that the group recovers from all faults, and from one more.
    pub(crate) fn check_recovery(&mut self) -> SimResult {
        let leader = self.wait_until_agreed()?;
        let voters = self
            .raft(leader)
            .map(|raft| raft.membership().voters.clone())
            .unwrap_or_default();
        let others: Vec<ReplicaId> = voters.iter().copied().filter(|&id| id != leader).collect();
        if let (Some(&follower), Some(&trial), true) = (
            self.rng.choice(&others),
            self.rng.choice(&TRIALS),
            others.len() >= 2,
        ) {
            self.trace(|| {
                format!(
                    "trial: {trial:?}, leader {}, follower {}",
                    leader.0, follower.0
                )
            });
            self.run_trial(trial, leader, follower)
                .map_err(|why| format!("{trial:?}: {why}"))?;
            self.counts.count("trials");
        }
        self.wait_until_agreed().map(drop)
    }

    fn run_trial(&mut self, trial: Trial, leader: ReplicaId, follower: ReplicaId) -> SimResult {
        let election = config().election_ticks;
        let term = self.history.last_term();
        // A timeout takes up to twice `election_ticks`, and a split vote needs another one.
        let failover = 6 * election;
        match trial {
            Trial::LeaderDies => {
                self.crash(leader);
                for id in self.ids() {
                    if let Some(raft) = self.raft(id) {
                        raft.on_disconnected(leader);
                    }
                }
                // The broken connections start an election at once.
                self.commit_within(election, Some(leader))
            }
            Trial::LeaderFreezes => {
                self.cut(leader, |_| true);
                self.commit_within(failover, Some(leader))
            }
            Trial::LeaderIsDeaf => {
                self.cut(leader, |(_, to)| to == leader);
                self.commit_within(failover, Some(leader))
            }
            Trial::LeaderDiskHangs => {
                if let Some(replica) = self.replicas.get_mut(&leader) {
                    replica.disk.hangs = true;
                }
                // A leadership transfer may still be in progress.
                for _ in 0..failover {
                    if self.propose(leader) {
                        break;
                    }
                    self.round()?;
                }
                self.commit_within(failover, Some(leader))
            }
            Trial::FollowerReturns | Trial::FollowerIsDeaf => {
                self.cut(follower, |(_, to)| {
                    to == follower || matches!(trial, Trial::FollowerReturns)
                });
                for _ in 0..4 * election {
                    self.round()?;
                }
                self.heal()?;
                for _ in 0..2 * election {
                    self.round()?;
                }
                if self.history.last_term() == term {
                    Ok(())
                } else {
                    Err("a follower has disturbed the leader".to_owned())
                }
            }
            Trial::LastMessagesLost => self.lose_messages(leader),
            Trial::MinorityDies => {
                let voters = self.voters(leader);
                for id in voters.iter().take((voters.len() - 1) / 2) {
                    self.crash(*id);
                }
                self.commit_within(failover, None)
            }
            Trial::MinorityPauses => self.read_after_pause(leader, failover),
            Trial::LinksAreCut => {
                // All replicas reach one of them, but perhaps not each other.
                let others = self.voters(leader);
                for (&(from, to), link) in &mut self.links {
                    if from != follower
                        && to != follower
                        && others.contains(&from)
                        && self.rng.u8(0..4) > 0
                    {
                        link.is_cut = true;
                        link.messages.clear();
                    }
                }
                self.commit_within(4 * failover, None)
            }
            Trial::DisksAreSlow => {
                self.sync_every = election / 3;
                for _ in 0..10 * election {
                    self.propose(leader);
                    self.round()?;
                }
                self.sync_every = 1;
                if self.history.last_term() == term {
                    Ok(())
                } else {
                    Err("slow disks have cost the group its leader".to_owned())
                }
            }
            Trial::LeaderCompacts => {
                self.cut(follower, |_| true);
                for _ in 0..8 * election {
                    self.propose(leader);
                    self.round()?;
                    self.compact_all(leader);
                }
                self.heal()?;
                for _ in 0..2 * election {
                    self.propose(leader);
                    self.round()?;
                    self.compact_all(leader);
                }
                let applied = |id| self.replicas.get(&id).map_or(0, |replica| replica.applied);
                if applied(follower) + 4 * election >= applied(leader) {
                    Ok(())
                } else {
                    Err(format!(
                        "{} does not catch up: {}",
                        follower.0,
                        self.describe()
                    ))
                }
            }
            Trial::LeaderIsRemoved => {
                if let Some(raft) = self.raft(leader) {
                    let mut voters = raft.membership().voters.clone();
                    voters.remove(&leader);
                    let changed = raft.change_membership(voters, BTreeSet::new());
                    if changed == Err(Refused::Transferring) {
                        return Ok(()); // It leaves anyway.
                    }
                    changed.map_err(|refused| refused.to_string())?;
                }
                self.commit_within(election, Some(leader))
            }
            Trial::LeaderHandsOver => {
                if let Some(raft) = self.raft(leader) {
                    raft.transfer_leadership(Some(follower))
                        .map_err(|refused| refused.to_string())?;
                }
                self.round()?;
                self.round()?;
                if self.raft(follower).is_some_and(|raft| raft.is_leader()) {
                    Ok(())
                } else {
                    Err("the successor does not lead".to_owned())
                }
            }
        }
    }

    /// The leader and the rest of a minority stand still, with their clocks, while the others commit. Then it gets reads of all kinds.
    fn read_after_pause(&mut self, leader: ReplicaId, failover: u64) -> SimResult {
        let voters = self.voters(leader);
        let mut paused = Vec::new();
        for &id in voters.iter().rev().take((voters.len() - 1) / 2) {
            let raft = self.replicas.get_mut(&id).and_then(|it| it.raft.take());
            paused.push((id, raft));
        }

        self.commit_within(failover, Some(leader))?;
        for (id, raft) in paused {
            if let Some(replica) = self.replicas.get_mut(&id) {
                replica.raft = raft;
            }
        }

        self.read(leader);
        for follower in self.ids() {
            self.read_for(leader, follower);
        }
        self.handle_ready(leader)
    }

    /// All voters, the leader last.
    fn voters(&self, leader: ReplicaId) -> Vec<ReplicaId> {
        let raft = self
            .replicas
            .get(&leader)
            .and_then(|replica| replica.raft.as_ref());
        let voters = raft.map(|raft| raft.membership().voters.clone());
        let mut voters: Vec<ReplicaId> = voters.into_iter().flatten().collect();
        voters.sort_by_key(|id| *id == leader);
        voters
    }

    /// Loses the first or the last of some messages, and then clients pause. All entries must still arrive, without
    /// many repetitions.
    fn lose_messages(&mut self, leader: ReplicaId) -> SimResult {
        let last_is_lost = self.rng.bool();
        for _ in 0..8 {
            self.propose(leader);
            self.handle_ready(leader)?;
        }
        for ((from, _), link) in &mut self.links {
            if *from == leader {
                if last_is_lost {
                    link.messages.pop_back()
                } else {
                    link.messages.pop_front()
                };
            }
        }
        let before = self.counts.get("entries sent");
        for _ in 0..6 * config().heartbeat_ticks {
            self.round()?;
        }
        if !self.is_agreed(leader) {
            return Err(format!("not all have applied it: {}", self.describe()));
        }
        let sent = self.counts.get("entries sent") - before;
        let limit = 4 * 8 * self.members(leader).len() as u64;
        if sent <= limit {
            Ok(())
        } else {
            Err(format!(
                "{sent} entries were sent, and {limit} should be enough"
            ))
        }
    }

    pub(crate) fn ids(&self) -> Vec<ReplicaId> {
        self.replicas.keys().copied().collect()
    }

    /// Cuts the links of a replica that match a condition.
    fn cut(&mut self, id: ReplicaId, is_cut: impl Fn((ReplicaId, ReplicaId)) -> bool) {
        for (&(from, to), link) in &mut self.links {
            if (from == id || to == id) && is_cut((from, to)) {
                link.is_cut = true;
                link.messages.clear();
            }
        }
    }

    fn heal(&mut self) -> SimResult {
        for link in self.links.values_mut() {
            link.is_cut = false;
        }
        for id in self.ids() {
            if let Some(replica) = self.replicas.get_mut(&id) {
                replica.disk.hangs = false;
            }
            self.restart(id)?;
        }
        Ok(())
    }

    /// One tick for every replica, with time for all messages and syncs.
    fn round(&mut self) -> SimResult {
        self.rounds += 1;
        let syncs = self.rounds.is_multiple_of(self.sync_every);
        for id in self.ids() {
            if let Some(raft) = self.raft(id) {
                raft.tick();
            }
            self.install_snapshot(id);
            self.read_segment(id);
            self.handle_ready(id)?;
        }
        for _ in 0..EXCHANGES {
            let links: Vec<_> = self
                .links
                .iter()
                .filter(|(_, link)| !link.messages.is_empty())
                .map(|(&ends, _)| ends)
                .collect();
            for (from, to) in &links {
                let messages = self
                    .links
                    .get_mut(&(*from, *to))
                    .map(|link| std::mem::take(&mut link.messages));
                for message in messages.into_iter().flatten() {
                    self.receive(*from, *to, message)?;
                }
            }
            let mut is_quiet = links.is_empty();
            for id in self.ids() {
                self.handle_ready(id)?;
                if let Some(replica) = self.replicas.get_mut(&id) {
                    is_quiet &= !replica.disk.is_busy() || !syncs;
                    replica.disk.begin_sync();
                }
                if syncs {
                    self.end_sync(id)?;
                }
            }
            if is_quiet {
                return Ok(());
            }
        }
        Err("messages go round for ever".to_owned())
    }

    /// The leader of the latest term.
    fn leader(&self, except: Option<ReplicaId>) -> Option<ReplicaId> {
        let groups = self
            .replicas
            .iter()
            .filter_map(|(&id, replica)| Some((id, replica.raft.as_ref()?)));
        let leaders = groups.filter(|(id, raft)| raft.is_leader() && Some(*id) != except);
        leaders
            .max_by_key(|(_, raft)| raft.term())
            .map(|(id, _)| id)
    }

    /// Sends a command in each tick until one is committed. Fails after `ticks`.
    fn commit_within(&mut self, ticks: u64, except: Option<ReplicaId>) -> SimResult {
        let before = self.counts.get("commands");
        for _ in 0..ticks {
            if let Some(leader) = self.leader(except) {
                self.propose(leader);
                self.read(leader);
            }
            self.round()?;
            if self.counts.get("commands") > before {
                return Ok(());
            }
        }
        Err(format!("no command was committed within {ticks} ticks"))
    }

    /// Ends all faults, and waits until all members have the same state. Returns the leader.
    fn wait_until_agreed(&mut self) -> SimResult<ReplicaId> {
        self.mix.stop();
        self.heal()?;
        self.commit_within(12 * config().election_ticks, None)?;
        for _ in 0..12 * config().election_ticks {
            self.round()?;
            if let Some(leader) = self.leader(None)
                && self.is_agreed(leader)
            {
                for (&id, replica) in &self.replicas {
                    if let Some(raft) = &replica.raft
                        && self.members(leader).contains(&id)
                    {
                        self.history.check_acknowledged(id, raft, replica.applied)?;
                    }
                }
                return Ok(leader);
            }
        }
        Err(format!(
            "no agreement after the faults: {}",
            self.describe()
        ))
    }

    fn members(&self, leader: ReplicaId) -> Vec<ReplicaId> {
        let raft = self
            .replicas
            .get(&leader)
            .and_then(|replica| replica.raft.as_ref());
        raft.map(|raft| raft.membership().replicas().into_iter().collect())
            .unwrap_or_default()
    }

    fn is_agreed(&self, leader: ReplicaId) -> bool {
        let end = self.history.last_committed();
        let is_equal = |raft: &Raft, applied: LogIndex| applied == end && raft.last().index == end;
        !self
            .replicas
            .get(&leader)
            .and_then(|replica| replica.raft.as_ref())
            .is_some_and(|raft| raft.membership().is_joint())
            && self.members(leader).iter().all(|id| {
                self.replicas.get(id).is_some_and(|replica| {
                    replica
                        .raft
                        .as_ref()
                        .is_some_and(|raft| is_equal(raft, replica.applied))
                })
            })
    }

    fn describe(&self) -> String {
        let replicas = self
            .replicas
            .iter()
            .map(|(id, replica)| match &replica.raft {
                Some(raft) => format!(
                    "{}: term {}, leader {:?}, last {:?}, applied {}, voters {:?}, followers {:?}",
                    id.0,
                    raft.term(),
                    raft.leader(),
                    raft.last(),
                    replica.applied,
                    raft.membership(),
                    raft.followers().collect::<Vec<_>>()
                ),
                None => format!("{}: down", id.0),
            });
        replicas.collect::<Vec<_>>().join("; ")
    }
}
