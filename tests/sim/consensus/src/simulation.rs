//! The simulation: replicas with their disks, the links between them, and clients.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;

use bytes::Bytes;
use fastrand::Rng;
use sterna_consensus::{
    Body, Config, LeaderClaim, LogIndex, LogSegment, LogStart, Message, PendingRead, Position,
    Progress, ProgressState, Raft, ReadState, ReplicaId, Saved, Term,
};

use crate::check::{History, SimResult, check_logs, is_durable};
use crate::disk::Disk;
use crate::faults::{Event, EventMix};

/// How often each kind of event happened in all runs.
#[derive(Default)]
pub(crate) struct Counts(BTreeMap<&'static str, u64>);

impl Counts {
    pub(crate) fn count(&mut self, what: &'static str) {
        *self.0.entry(what).or_default() += 1;
    }

    pub(crate) fn get(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, other: &Self) {
        for (what, count) in &other.0 {
            *self.0.entry(what).or_default() += count;
        }
    }
}

impl fmt::Display for Counts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts: Vec<String> = self
            .0
            .iter()
            .map(|(what, count)| format!("{count} {what}"))
            .collect();
        f.write_str(&counts.join(", "))
    }
}

/// One replica: a process that may be down, and a disk.
pub(crate) struct Replica {
    pub(crate) raft: Option<Raft>,
    pub(crate) disk: Disk,
    /// The last applied entry.
    pub(crate) applied: LogIndex,
    /// Commands that clients are waiting for.
    commands: Vec<Position>,
    /// Reads that clients are waiting for.
    reads: Vec<Read>,
    /// A snapshot that is being fetched.
    snapshot: Option<(LogStart, Term)>,
    /// Compacted entries, the oldest first.
    archive: VecDeque<LogSegment>,
}

/// A read on a leader.
struct Read {
    id: PendingRead,
    /// The log index that it must see.
    started: LogIndex,
    /// The follower that must confirm the result, if any.
    claim: Option<(ReplicaId, LeaderClaim)>,
}

/// One direction between two replicas.
#[derive(Default)]
pub(crate) struct Link {
    pub(crate) messages: VecDeque<Message>,
    pub(crate) is_cut: bool,
}

pub(crate) struct Simulation<'a> {
    pub(crate) rng: Rng,
    pub(crate) replicas: BTreeMap<ReplicaId, Replica>,
    pub(crate) links: BTreeMap<(ReplicaId, ReplicaId), Link>,
    pub(crate) history: History,
    pub(crate) counts: &'a mut Counts,
    pub(crate) mix: EventMix,
    /// The number of ticks so far in the trials, and how many ticks a sync takes.
    pub(crate) rounds: u64,
    pub(crate) sync_every: u64,
    next_command: u64,
    is_traced: bool,
}

pub(crate) fn config() -> Config {
    Config {
        heartbeat_ticks: 2,
        election_ticks: 8,
        max_message_bytes: 320,
        max_in_flight_bytes: 1_100,
        max_uncommitted_bytes: 6_000,
        seed: 0,
        now: 0,
    }
}

/// Runs one seed: first with random faults, then the final checks of `trials.rs`.
pub(crate) fn run_seed(seed: u64, is_traced: bool, counts: &mut Counts) -> SimResult {
    let mut simulation = Simulation::new(seed, is_traced, counts);
    for id in simulation.ids() {
        simulation.restart(id)?;
    }
    for step in 0..simulation.mix.steps {
        let event = simulation.mix.next(&mut simulation.rng);
        simulation.step(event)?;
        if step % 128 == 0 {
            simulation.check_all_logs()?;
        }
    }
    simulation.check_recovery()?;
    simulation.check_all_logs()
}

impl<'a> Simulation<'a> {
    fn new(seed: u64, is_traced: bool, counts: &'a mut Counts) -> Self {
        let mut rng = Rng::with_seed(seed);
        let mix = EventMix::draw(&mut rng);
        let ids: Vec<ReplicaId> = (1..=mix.replicas).map(ReplicaId).collect();
        let founders = ids
            .iter()
            .copied()
            .take(usize::try_from(mix.founders).unwrap_or(1));
        let founders: BTreeSet<ReplicaId> = founders.collect();
        let mut links = BTreeMap::new();
        let mut replicas = BTreeMap::new();
        for &id in &ids {
            links.extend(
                ids.iter()
                    .filter(|&&to| to != id)
                    .map(|&to| ((id, to), Link::default())),
            );
            let saved = if founders.contains(&id) {
                Saved::bootstrap(founders.iter().copied())
            } else {
                Saved::default()
            };
            let replica = Replica {
                raft: None,
                disk: Disk::new(saved),
                applied: 0,
                commands: Vec::new(),
                reads: Vec::new(),
                snapshot: None,
                archive: VecDeque::new(),
            };
            replicas.insert(id, replica);
        }
        Self {
            rng,
            replicas,
            links,
            history: History::default(),
            counts,
            mix,
            rounds: 0,
            sync_every: 1,
            next_command: 0,
            is_traced,
        }
    }

    pub(crate) fn trace(&self, what: impl FnOnce() -> String) {
        if self.is_traced {
            println!("  {}", what());
        }
    }

    pub(crate) fn raft(&mut self, id: ReplicaId) -> Option<&mut Raft> {
        self.replicas.get_mut(&id)?.raft.as_mut()
    }

    fn any_replica(&mut self, is_leader: bool) -> ReplicaId {
        let mut id = ReplicaId(self.rng.u64(1..=self.mix.replicas));
        // Clients usually find a leader, but it may be a deposed one.
        for _ in 0..4 {
            if !is_leader || self.raft(id).is_some_and(|raft| raft.is_leader()) {
                break;
            }
            id = ReplicaId(id.0 % self.mix.replicas + 1);
        }
        id
    }

    fn step(&mut self, event: Event) -> SimResult {
        let id = self.any_replica(event.is_for_leaders());
        let other = self.any_replica(false);
        match event {
            Event::Deliver => return self.deliver_any(),
            Event::BeginSync => {
                if let Some(replica) = self.replicas.get_mut(&id) {
                    replica.disk.begin_sync();
                }
            }
            Event::EndSync => return self.end_sync(id),
            Event::Tick => {
                let is_patient = self.rng.bool();
                if let Some(raft) = self.raft(id) {
                    raft.set_patient(is_patient);
                    raft.tick();
                }
            }
            Event::Propose => drop(self.propose(id)),
            Event::Read if self.rng.u8(..3) == 0 => self.read_for(id, other),
            Event::Read => self.read(id),
            Event::Compact => self.compact(id),
            Event::Crash => self.crash(id),
            Event::Restart => return self.restart(id),
            Event::CutLink => self.cut_links(id, other),
            Event::Heal => {
                for (_, link) in self
                    .links
                    .iter_mut()
                    .filter(|((from, to), _)| *from == id || *to == id)
                {
                    link.is_cut = false;
                }
                if let Some(replica) = self.replicas.get_mut(&id) {
                    replica.disk.hangs = false;
                }
            }
            Event::Disconnect => self.disconnect(id, other),
            Event::HangDisk => {
                if let Some(replica) = self.replicas.get_mut(&id) {
                    replica.disk.hangs = true;
                    self.counts.count("hung disks");
                }
            }
            Event::Transfer => {
                if let Some(raft) = self.raft(id)
                    && raft
                        .transfer_leadership((other != id).then_some(other))
                        .is_ok()
                {
                    self.counts.count("transfers");
                }
            }
            Event::ChangeMembers => self.change_members(id)?,
            Event::FetchSnapshot => self.install_snapshot(id),
            Event::ReadSegment => self.read_segment(id),
        }
        // Sometimes several events are processed together.
        if self.rng.bool() {
            self.handle_ready(id)
        } else {
            Ok(())
        }
    }

    /// Does what the replica requests, and checks the invariants.
    pub(crate) fn handle_ready(&mut self, id: ReplicaId) -> SimResult {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return Ok(());
        };
        let Some(raft) = &mut replica.raft else {
            return Ok(());
        };
        let ready = raft.take_ready();
        if let Some(persist) = ready.persist {
            replica.disk.write(persist, replica.applied);
        }
        let Some(replica) = self.replicas.get(&id) else {
            return Ok(());
        };
        let Some(raft) = &replica.raft else {
            return Ok(());
        };
        if raft.is_leader() && self.history.on_leader(id, raft)? {
            self.counts.count("elections");
        }
        self.history.on_commit(id, ready.committed, raft)?;
        let mut applied = replica.applied;
        while applied < ready.committed {
            applied += 1;
            let disk = |voter| {
                self.replicas
                    .get(&voter)
                    .map(|voter| is_durable(&voter.disk, applied, raft))
            };
            self.history.on_apply(id, applied, raft, disk)?;
        }
        let snapshot_from = ready
            .snapshot_from
            .and_then(|from| self.replicas.get(&from));
        let snapshot = snapshot_from.and_then(|from| {
            let raft = from.raft.as_ref()?;
            Some((raft.snapshot_at(from.applied)?, raft.term()))
        });
        let Some(replica) = self.replicas.get_mut(&id) else {
            return Ok(());
        };
        replica.applied = applied;
        if let (None, Some(snapshot), Some(raft)) = (&replica.snapshot, snapshot, &mut replica.raft)
        {
            replica.snapshot = Some(snapshot);
            replica.applied = 0;
            replica.archive.clear();
            replica.disk.write(raft.forget_log(), 0);
        }
        self.answer_clients(id)?;
        for (to, message) in ready.messages {
            if let Body::AppendEntries { entries, .. } = &message.body {
                entries
                    .iter()
                    .for_each(|_| self.counts.count("entries sent"));
            }
            self.trace(|| format!("{} -> {}: {message:?}", id.0, to.0));
            if let Some(link) = self.links.get_mut(&(id, to))
                && !link.is_cut
                && self.rng.u8(..) >= self.mix.lost
            {
                link.messages.push_back(message);
            }
        }
        Ok(())
    }

    fn answer_clients(&mut self, id: ReplicaId) -> SimResult {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return Ok(());
        };
        let Some(raft) = &replica.raft else {
            return Ok(());
        };
        let applied = replica.applied;
        for position in replica
            .commands
            .extract_if(.., |position| position.index <= applied)
        {
            let is_done = self.history.on_answer(position);
            self.counts.count(if is_done {
                "commands"
            } else {
                "replaced commands"
            });
        }

        let mut results = Vec::new();
        replica
            .reads
            .retain(|read| match raft.read_state(&read.id) {
                ReadState::ReadAt(index) if index <= applied => {
                    results.push((read.started, index, read.claim));
                    false
                }
                ReadState::Waiting | ReadState::ReadAt(_) => true,
                ReadState::Lost => false,
            });

        for (started, index, claim) in results {
            if let Some((follower, claim)) = claim {
                if !self.raft(follower).is_some_and(|raft| raft.confirms(claim)) {
                    continue;
                }
                self.counts.count("reads that a follower confirms");
            }
            self.history.on_read(started, index, applied)?;
            self.counts.count("reads");
        }
        Ok(())
    }

    fn deliver_any(&mut self) -> SimResult {
        // The next link with messages after a random one.
        let skip = self.rng.usize(0..=self.links.len());
        let links = self
            .links
            .iter()
            .skip(skip)
            .chain(self.links.iter().take(skip));
        let busy = links
            .filter(|(_, link)| !link.messages.is_empty())
            .map(|(&ends, _)| ends)
            .next();
        let Some((from, to)) = busy else {
            return Ok(());
        };
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return Ok(());
        };
        let is_early = self.rng.u8(..) < self.mix.reordered;
        let index = if is_early {
            self.rng.usize(0..=link.messages.len())
        } else {
            0
        };
        let is_repeated = self.rng.u8(..) < self.mix.repeated;
        let message = if is_repeated {
            link.messages.get(index).cloned()
        } else {
            link.messages.remove(index)
        };
        let Some(message) = message else {
            return Ok(());
        };
        self.receive(from, to, message)?;
        if self.rng.u8(0..4) > 0 {
            self.handle_ready(to)
        } else {
            Ok(())
        }
    }

    pub(crate) fn receive(
        &mut self,
        from: ReplicaId,
        to: ReplicaId,
        message: Message,
    ) -> SimResult {
        let Some(raft) = self.raft(to) else {
            return Ok(());
        };
        raft.on_message(from, message)
            .map_err(|error| format!("{} refuses a message of {}: {error}", to.0, from.0))
    }

    pub(crate) fn end_sync(&mut self, id: ReplicaId) -> SimResult {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return Ok(());
        };
        if let Some(ticket) = replica.disk.end_sync()
            && let Some(raft) = &mut replica.raft
        {
            raft.on_synced(ticket);
            return self.handle_ready(id);
        }
        Ok(())
    }

    /// Sends a command. Returns whether this replica leads and accepts it.
    pub(crate) fn propose(&mut self, id: ReplicaId) -> bool {
        let command = Bytes::copy_from_slice(&self.next_command.to_be_bytes());
        let Some(replica) = self.replicas.get_mut(&id) else {
            return false;
        };
        let position = replica
            .raft
            .as_mut()
            .and_then(|raft| raft.propose(command).ok());
        replica.commands.extend(position);
        self.next_command += u64::from(position.is_some());
        position.is_some()
    }

    /// Starts a read, if this replica leads.
    pub(crate) fn read(&mut self, id: ReplicaId) {
        let started = self.history.seen();
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        let begin = if self.rng.bool() {
            Raft::read
        } else {
            Raft::read_thrifty
        };
        if let Some(Ok(id)) = replica.raft.as_mut().map(begin) {
            replica.reads.push(Read {
                id,
                started,
                claim: None,
            });
        }
    }

    /// Starts a read that a follower has forwarded, if that can confirm it.
    pub(crate) fn read_for(&mut self, leader: ReplicaId, follower: ReplicaId) {
        let started = self.history.seen();
        if let Some(replica) = self.replicas.get_mut(&leader)
            && let Some((id, claim)) = replica.raft.as_mut().and_then(|it| it.read_for(follower))
        {
            let claim = Some((follower, claim));
            replica.reads.push(Read { id, started, claim });
        }
    }

    fn compact(&mut self, id: ReplicaId) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if let Some(raft) = &mut replica.raft {
            let first = raft.log_start().index;
            let end = self.rng.u64(first..=replica.applied.max(first));

            let mut after = first;
            while let Some(segment) = raft.segment(after, end, self.rng.u64(..2_000)) {
                after = segment.last().index;
                replica.archive.push_back(segment);
            }
            match self.rng.u8(..4) {
                0 => replica.archive.clear(),
                1 => drop(replica.archive.pop_front()),
                _ => {}
            }

            raft.set_archive_start(replica.archive.front().map(|it| it.prev.index));
            raft.compact(end);
        }
    }

    pub(crate) fn read_segment(&mut self, id: ReplicaId) {
        if let Some(replica) = self.replicas.get_mut(&id)
            && let Some(raft) = &mut replica.raft
            && let Some(wanted) = raft.wanted_from_archive()
            && let Some(segment) = replica.archive.iter().find(|it| wanted <= it.last().index)
        {
            raft.on_segment_read(segment.clone());
            self.counts.count("archived segments");
        }
    }

    /// Compacts the log up to the last applied entry, unless a follower fetches a snapshot.
    pub(crate) fn compact_all(&mut self, id: ReplicaId) {
        let is_fetching = |progress: &Progress| progress.state == ProgressState::Snapshot;
        if let Some(replica) = self.replicas.get_mut(&id)
            && let Some(raft) = &mut replica.raft
            && !raft.followers().any(|(_, progress)| is_fetching(progress))
        {
            replica.archive.clear();
            raft.set_archive_start(None);
            raft.compact(replica.applied);
        }
    }

    pub(crate) fn install_snapshot(&mut self, id: ReplicaId) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if let Some(raft) = &mut replica.raft
            && let Some((start, term)) = replica.snapshot.take()
        {
            let index = start.position.index;
            if raft.install_snapshot(start, term) {
                replica.applied = index;
                replica.archive.clear();
                raft.set_archive_start(None);
                self.counts.count("snapshots");
            }
        }
    }

    pub(crate) fn crash(&mut self, id: ReplicaId) {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return;
        };
        if replica.raft.take().is_none() {
            return;
        }
        replica.disk.crash(&mut self.rng);
        replica.commands.clear();
        replica.reads.clear();
        replica.snapshot = None;
        replica.archive.clear();
        self.trace(|| format!("{} crashes", id.0));
        self.counts.count("crashes");
        for other in (1..=self.mix.replicas).map(ReplicaId) {
            self.disconnect(id, other);
        }
    }

    pub(crate) fn restart(&mut self, id: ReplicaId) -> SimResult {
        let Some(replica) = self.replicas.get_mut(&id) else {
            return Ok(());
        };
        if replica.raft.is_some() {
            return Ok(());
        }
        let saved = replica.disk.saved()?;
        replica.applied = saved.applied.max(saved.log_start.position.index);
        let raft = Raft::new(id, config(), saved);
        replica.raft = Some(raft.map_err(|error| format!("{} does not start: {error}", id.0))?);
        self.trace(|| format!("{} starts", id.0));
        Ok(())
    }

    /// Breaks a connection: messages in flight may be lost from some message on, and both sides may notice it.
    fn disconnect(&mut self, a: ReplicaId, b: ReplicaId) {
        for (from, to) in [(a, b), (b, a)] {
            if let Some(link) = self.links.get_mut(&(from, to)) {
                let arrive = self.rng.usize(0..=link.messages.len());
                link.messages.truncate(arrive);
                if self.rng.bool()
                    && let Some(raft) = self.raft(from)
                {
                    raft.on_disconnected(to);
                }
            }
        }
    }

    /// Cuts one link in one direction, or all links of a replica in one or both directions.
    fn cut_links(&mut self, id: ReplicaId, other: ReplicaId) {
        let kind = self.rng.u8(0..4);
        for (&(from, to), link) in &mut self.links {
            link.is_cut |= match kind {
                0 => (from, to) == (id, other),
                1 => from == id,
                2 => to == id,
                _ => from == id || to == id,
            };
        }
        self.counts.count("cuts");
    }

    fn change_members(&mut self, id: ReplicaId) -> SimResult {
        self.handle_ready(id)?;
        let mut voters = BTreeSet::new();
        let mut learners = BTreeSet::new();
        for other in (1..=self.mix.replicas).map(ReplicaId) {
            match self.rng.u8(0..8) {
                0 => {}
                1 => {
                    learners.insert(other);
                }
                2.. => {
                    voters.insert(other);
                }
            }
        }
        if let Some(raft) = self.raft(id)
            && raft.change_membership(voters, learners).is_ok()
        {
            self.counts.count("membership changes");
        }
        Ok(())
    }

    pub(crate) fn check_all_logs(&self) -> SimResult {
        let groups: Vec<&Raft> = self
            .replicas
            .values()
            .filter_map(|replica| replica.raft.as_ref())
            .collect();
        for (position, a) in groups.iter().enumerate() {
            for b in groups.iter().skip(position + 1) {
                check_logs(a, b)?;
            }
        }
        Ok(())
    }
}
