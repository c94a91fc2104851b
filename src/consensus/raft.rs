//! [`Raft`], one replica: its state and its interface.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::follower::Follower;
use crate::leader::{Leader, Transfer};
use crate::log::Log;
use crate::{
    Body, ElectionPhase, Entry, Error, HardState, LogIndex, LogStart, LogWrite, Membership,
    Message, Payload, Position, Progress, Refused, ReplicaId, Term,
};

/// The most that one message may raise the term, so that a faulty peer cannot use up all terms.
const MAX_TERM_STEP: Term = 1 << 40;

/// The most messages that may wait until the hard state is on disk.
const MAX_OUTBOX_MESSAGES: usize = 64;

/// A step of an election may wait for a sync that is under way, and then for its own. The third is a margin.
const SYNCS_PER_STEP: u64 = 3;
/// A leader waits this long for its own write, which may be a large one. An election would not be over much sooner.
const SYNCS_UNTIL_HUNG: u64 = 8;

/// Times and limits. A tick is the interval at which the caller calls [`Raft::tick`].
#[derive(Clone, Debug)]
pub struct Config {
    /// The interval of heartbeats, in ticks.
    pub heartbeat_ticks: u64,
    /// The election timeout, in ticks. Followers wait up to a quarter longer, candidates up to half. A leader steps down if a
    /// majority is silent for longer, or if one sync takes longer. See [`Raft::set_sync_ticks`] for slow disks.
    pub election_ticks: u64,
    /// The most bytes of entries in one message. A larger entry is sent alone.
    pub max_message_bytes: u64,
    /// The most bytes of entries that a follower has not synced yet.
    pub max_in_flight_bytes: u64,
    /// The most bytes of uncommitted entries. Beyond that, the leader refuses commands.
    pub max_uncommitted_bytes: u64,
    /// Seeds the election timeouts. It is equal on all replicas of a partition, and different for each partition, so that after a node
    /// fails, its partitions elect leaders on different nodes.
    pub seed: u64,
    /// The tick at which the replica starts. With a common count of ticks, all groups on a node send their heartbeats together.
    pub now: u64,
}

/// The default of [`Config::election_ticks`].
pub const ELECTION_TICKS: u64 = 5;

impl Default for Config {
    /// For ticks of 100 ms: heartbeats every 200 ms, elections after 0.4 to 0.5 s.
    fn default() -> Self {
        Self {
            heartbeat_ticks: 2,
            election_ticks: ELECTION_TICKS,
            max_message_bytes: 1 << 20,
            max_in_flight_bytes: 4 << 20,
            max_uncommitted_bytes: 16 << 20,
            seed: 0,
            now: 0,
        }
    }
}

/// The sequence number of a write to the disk.
pub type WriteId = u64;

/// The state of a replica on disk. The default is an empty disk: a replica that joins a group starts with that.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Saved {
    /// Term and vote.
    pub hard_state: HardState,
    /// Where the log begins.
    pub log_start: LogStart,
    /// The entries after [`Saved::log_start`].
    pub entries: Vec<Entry>,
    /// The last entry that the state machine has applied.
    pub applied: LogIndex,
}

impl Saved {
    /// The initial state of the first voters of a new group, the same on all of them. Write it to disk before [`Raft::new`]:
    /// no [`Persist`] contains it.
    pub fn bootstrap(voters: impl IntoIterator<Item = ReplicaId>) -> Self {
        let payload = Payload::Membership(Membership::of(voters));
        Self {
            entries: vec![Entry { term: 0, payload }],
            ..Self::default()
        }
    }

    /// Whether the replica has no log, as after [`Raft::forget_log`].
    pub fn has_no_log(&self) -> bool {
        self.entries.is_empty() && self.log_start == LogStart::default()
    }

    /// Applies a write.
    pub fn write(&mut self, persist: Persist) {
        self.hard_state = persist.hard_state.unwrap_or(self.hard_state);
        let length = |from: LogIndex, to: LogIndex| {
            usize::try_from(to.saturating_sub(from)).unwrap_or(usize::MAX)
        };
        if let Some(start) = persist.log_start {
            let (before, after) = (self.log_start.position.index, start.position.index);
            if after < before {
                self.entries.clear();
            }
            let compacted = length(before, after).min(self.entries.len());
            self.entries.drain(..compacted);
            self.log_start = start;
        }
        if let Some(log) = persist.log {
            let kept = length(self.log_start.position.index, log.after);
            self.entries.truncate(kept);
            self.entries.extend(log.entries);
        }
    }
}

/// What the caller has to do now.
#[derive(Debug, Default)]
pub struct Ready {
    /// Write this and sync it, then call [`Raft::on_synced`]. Writes must reach the disk in the order of their ids.
    pub persist: Option<Persist>,
    /// Send these, even before `persist` is synced.
    pub messages: Vec<(ReplicaId, Message)>,
    /// The commit index. Apply all entries up to it, in order.
    pub committed: LogIndex,
    /// The leader has compacted entries that this replica lacks. Fetch a snapshot of the state machine from the named replica,
    /// then call [`Raft::install_snapshot`]. Repeated with every heartbeat until then.
    pub snapshot_from: Option<ReplicaId>,
}

/// An atomic write to the disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Persist {
    /// Pass this to [`Raft::on_synced`].
    pub id: WriteId,
    /// Replaces [`Saved::hard_state`].
    pub hard_state: Option<HardState>,
    /// Replaces [`Saved::log_start`]. Delete all entries up to its position.
    pub log_start: Option<LogStart>,
    /// Changes [`Saved::entries`].
    pub log: Option<LogWrite>,
}

/// One replica of one partition.
#[derive(Debug)]
pub struct Raft {
    pub(crate) me: ReplicaId,
    pub(crate) config: Config,
    pub(crate) role: Role,
    pub(crate) log: Log,
    pub(crate) commit: LogIndex,
    /// Ticks since the start.
    pub(crate) now: u64,
    /// The tick at which a follower or candidate starts an election.
    pub(crate) election_at: u64,
    /// How often the election timer was reset. Each time the timeout is slightly different.
    pub(crate) timer_resets: u64,
    /// The elections in which this replica has stood without a result, since it last knew a leader.
    pub(crate) failed_elections: u64,
    /// See [`Raft::set_sync_ticks`].
    sync_ticks: u64,
    /// See [`Raft::set_patient`].
    pub(crate) is_patient: bool,
    pub(crate) snapshot_from: Option<ReplicaId>,
    /// The term that follows term 0.
    first_term: Term,
    hard_state: HardState,
    /// The write that contains the current hard state. `None` before [`Raft::take_ready`] has returned it.
    hard_state_write: Option<WriteId>,
    last_write: WriteId,
    synced_write: WriteId,
    /// Messages to send once the current hard state is on disk.
    outbox: Vec<(ReplicaId, Message)>,
}

#[derive(Debug)]
pub(crate) enum Role {
    Follower(Follower),
    Candidate {
        phase: ElectionPhase,
        /// The tick at which the replica became a candidate.
        since: u64,
        votes: BTreeSet<ReplicaId>,
    },
    Leader(Leader),
}

impl Raft {
    /// Starts a replica from the state on its disk.
    pub fn new(me: ReplicaId, config: Config, saved: Saved) -> Result<Self, Error> {
        let Saved {
            hard_state,
            log_start,
            entries,
            applied,
        } = saved;
        let commit = applied.max(log_start.position.index);
        if commit > log_start.position.index + entries.len() as u64 {
            return Err(Error::Damaged("the state machine is ahead of the log"));
        }
        let terms = [log_start.position.term]
            .into_iter()
            .chain(entries.iter().map(|entry| entry.term));
        if !terms.chain([hard_state.term]).is_sorted() {
            return Err(Error::Damaged("terms decrease"));
        }
        let mut raft = Self {
            me,
            now: config.now,
            config,
            role: Role::Follower(Follower::new(commit)),
            log: Log::new(log_start, entries),
            commit,
            election_at: 0,
            timer_resets: 0,
            failed_elections: 0,
            sync_ticks: 0,
            is_patient: false,
            snapshot_from: None,
            first_term: 1,
            hard_state,
            hard_state_write: Some(0),
            last_write: 0,
            synced_write: 0,
            outbox: Vec::new(),
        };
        raft.reset_election_timer();
        Ok(raft)
    }

    /// Uses other times and limits from now on.
    pub fn reconfigure(&mut self, config: Config) {
        self.config = config;
    }

    /// Says how long a majority of the voters needs for a sync. Votes, transfers and the leader's own disk get more time by that.
    /// Heartbeats need no disk, so a silent leader is noticed as quickly as ever.
    pub fn set_sync_ticks(&mut self, ticks: u64) {
        self.sync_ticks = ticks;
    }

    /// What a timeout gets on top if it waits for disks, in ticks.
    pub(crate) fn disk_allowance(&self) -> u64 {
        SYNCS_PER_STEP * self.sync_ticks
    }

    /// The log entry with the current membership. A replica that has applied it has everything from before it joined.
    pub fn membership_index(&self) -> LogIndex {
        self.log.membership().0
    }

    /// Asks for pre-votes at the next tick, unless a leader is heard first. If a group starts together, this replica wins.
    pub fn campaign_early(&mut self) {
        self.election_at = self.now + 1;
    }

    /// Sets the term of a new group's first election, which is 1 otherwise. Terms must rise, but they may have gaps.
    pub fn set_first_term(&mut self, term: Term) {
        self.first_term = term.clamp(1, MAX_TERM_STEP);
    }

    /// The term in which this replica would stand for election.
    pub fn next_term(&self) -> Term {
        match self.term() {
            0 => self.first_term,
            term => term + 1,
        }
    }

    /// Advances the time by one tick.
    pub fn tick(&mut self) {
        self.now += 1;
        let Role::Leader(leader) = &mut self.role else {
            return self.tick_election();
        };
        if self.now.is_multiple_of(self.config.heartbeat_ticks) {
            leader.begin_round();
        }
        leader.widen_round(self.log.membership().1);
        leader
            .transfer
            .take_if(|transfer| transfer.deadline <= self.now);
        // Without a majority, or with a hung disk, this leader cannot commit. Let another replica take over.
        let (_, membership) = self.log.membership();
        let timeout = self.config.election_ticks;
        let has_no_majority =
            self.now - leader.last_majority_contact(membership, self.now) > timeout;
        let writing_since = self.log.writing_since().unwrap_or(self.now);
        let disk_hangs = self.now - writing_since > timeout + SYNCS_UNTIL_HUNG * self.sync_ticks;
        if has_no_majority || disk_hangs {
            self.step_down();
        }
    }

    /// Handles a message from another replica. After an error, the log is as it was before.
    pub fn on_message(&mut self, from: ReplicaId, message: Message) -> Result<(), Error> {
        let Message { term, body } = message;
        if from == self.me || term.saturating_sub(self.term()) > MAX_TERM_STEP {
            return Err(Error::Invalid("impossible sender or term"));
        }
        if term < self.term() {
            // Replies to replies would never end.
            if body != Body::NewerTerm {
                self.send(from, Body::NewerTerm);
            }
            return Ok(());
        }
        self.adopt_term(term);
        match body {
            Body::RequestVote { phase, last } => self.on_request_vote(from, phase, last),
            Body::VoteGranted { phase } => self.on_vote_granted(from, phase),
            Body::AppendEntries {
                prev,
                entries,
                commit,
                round,
                acknowledged,
            } => {
                // An empty log is fine: the replica joins, or fetches a snapshot.
                if (1..acknowledged).contains(&self.last().index) {
                    return Err(Error::Damaged("the log lacks acknowledged entries"));
                }
                self.on_append_entries(from, prev, entries, commit, round)?;
            }
            Body::SnapshotNeeded { round, log_start } => {
                self.on_snapshot_needed(from, round, log_start)?;
            }
            Body::Accepted {
                accepted,
                durable,
                round,
            } => {
                self.note_patience(from, false);
                self.on_accepted(from, accepted, durable, round)?;
            }
            Body::AcceptedPatiently {
                accepted,
                durable,
                round,
            } => {
                self.note_patience(from, true);
                self.on_accepted(from, accepted, durable, round)?;
            }
            Body::Rejected {
                prev,
                retry_prev,
                round,
            } => self.on_rejected(from, prev, retry_prev, round)?,
            Body::TimeoutNow => self.on_timeout_now(),
            Body::NewerTerm => {}
        }
        Ok(())
    }

    /// The connection to a replica broke, so its process has probably ended. If it was the leader, starts an election at once.
    pub fn on_disconnected(&mut self, peer: ReplicaId) {
        match &mut self.role {
            Role::Leader(leader) => {
                if let Some(follower) = leader.followers.get_mut(&peer) {
                    follower.probe_after(follower.durable);
                }
                leader.widen_round(self.log.membership().1);
            }
            Role::Follower(follower) if follower.leader == Some(peer) => {
                follower.leader = None;
                self.campaign(ElectionPhase::PreVote);
            }
            Role::Follower(_) | Role::Candidate { .. } => {}
        }
    }

    /// Whether [`Raft::on_synced`] has yet to be called for a write.
    pub fn has_unsynced_writes(&self) -> bool {
        self.synced_write < self.last_write
    }

    /// All writes up to this one are on disk.
    pub fn on_synced(&mut self, id: WriteId) {
        self.synced_write = self.synced_write.max(id);
        self.log.on_synced(id, self.now);
        // A candidate's own vote counts once it is on disk.
        if self.is_hard_state_durable() {
            self.on_vote_granted(self.me, ElectionPhase::Vote);
        }
        self.update_commit();
        self.acknowledge_durable();
    }

    /// Appends a command. Once [`Ready::committed`] reaches the returned index, compare the term of the entry there: if it is
    /// the returned one, the command is committed. Otherwise another entry has replaced it, and it never takes effect.
    pub fn propose(&mut self, command: Bytes) -> Result<Position, Refused> {
        let Role::Leader(leader) = &self.role else {
            return Err(Refused::NotLeader);
        };
        // A leader that removes itself never learns what becomes of entries after its removal.
        if leader.transfer.is_some() || !self.membership().is_voter(self.me) {
            return Err(Refused::Transferring);
        }
        if self.log.bytes_between(self.commit, self.log.last().index)
            >= self.config.max_uncommitted_bytes
        {
            return Err(Refused::Overloaded);
        }
        Ok(self.append(Payload::Command(command)))
    }

    /// Hands over to this voter, or by default to the one with the longest log. Refuses commands until that one has taken
    /// over, or the election timeout has passed.
    pub fn transfer_leadership(&mut self, to: Option<ReplicaId>) -> Result<(), Refused> {
        if self.is_leader() && self.is_changing() {
            // The successor may not have the new members yet.
            return Err(Refused::ChangeInProgress);
        }

        let deadline = self.now + self.config.election_ticks + self.disk_allowance();
        let Role::Leader(leader) = &mut self.role else {
            return Err(Refused::NotLeader);
        };
        let membership = self.log.membership().1;
        let to = to
            .or_else(|| leader.best_successor(membership))
            .ok_or(Refused::InvalidTarget)?;
        if to == self.me || !membership.voters.contains(&to) {
            return Err(Refused::InvalidTarget);
        }
        leader.transfer = Some(Transfer {
            to,
            deadline,
            is_sent: false,
        });
        Ok(())
    }

    /// Changes the members, by joint consensus (§6).
    ///
    /// To add a voter, first add it as a learner, and wait until it has caught up ([`Raft::followers`]): a voter that lacks
    /// most of the log delays every commit that needs it. A removed replica must keep running until [`Raft::is_removed`]. Stop
    /// it then: it does not notice by itself.
    pub fn change_membership(
        &mut self,
        voters: BTreeSet<ReplicaId>,
        learners: BTreeSet<ReplicaId>,
    ) -> Result<Position, Refused> {
        let Role::Leader(leader) = &self.role else {
            return Err(Refused::NotLeader);
        };
        if leader.transfer.is_some() {
            return Err(Refused::Transferring);
        }
        if self.is_changing() {
            return Err(Refused::ChangeInProgress);
        }
        let next = self.membership().change_to(voters, learners)?;
        Ok(self.append(Payload::Membership(next)))
    }

    /// Whether this replica leads and has committed the removal of the other one, which may then be stopped.
    pub fn is_removed(&self, id: ReplicaId) -> bool {
        self.is_leader() && !self.is_changing() && !self.membership().replicas().contains(&id)
    }

    fn is_changing(&self) -> bool {
        let (since, membership) = self.log.membership();
        since > self.commit || membership.is_joint()
    }

    /// Deletes entries up to this one from the log. The state machine must have applied and synced them. Does nothing if the
    /// entry is not committed. A follower that still needs a deleted entry has to fetch a snapshot, unless the entry is
    /// [archived](Raft::set_archive_start). Until it has, keep the entries after that snapshot.
    pub fn compact(&mut self, to: LogIndex) {
        if to > self.log.start_position().index
            && let Some(start) = self.snapshot_at(to)
        {
            self.log.move_start(start);
        }
    }

    /// Deletes the whole log to make way for a snapshot. Write the result to disk before you clear the state machine. From
    /// then on this replica is like one that joins: a leader that still has the whole log may send that instead.
    #[must_use]
    pub fn forget_log(&mut self) -> Persist {
        let forgotten = self.log.last().max(self.forgotten());
        let log = std::mem::replace(&mut self.log, Log::new(LogStart::default(), Vec::new()));
        self.commit = 0;
        match &mut self.role {
            // It still refuses pre-votes while it hears from its leader.
            Role::Follower(follower) => follower.forget_log(),
            // Votes that it has received were for the deleted log.
            Role::Candidate { .. } | Role::Leader(_) => self.become_follower(),
        }
        self.set_hard_state(HardState {
            forgotten,
            ..self.hard_state
        });
        self.last_write += 1;
        self.hard_state_write = Some(self.last_write);
        Persist {
            id: self.last_write,
            hard_state: Some(self.hard_state),
            log_start: Some(LogStart::default()),
            log: Some(log.delete()),
        }
    }

    /// Installs a snapshot of the state machine that another replica took at `start`, when it was in `term`. Returns `false` if
    /// this replica no longer needs it. The snapshot must be synced before.
    pub fn install_snapshot(&mut self, start: LogStart, term: Term) -> bool {
        let index = start.position.index;
        if index <= self.commit || self.is_leader() {
            return false;
        }
        self.adopt_term(term);
        self.log.move_start(start);
        self.commit = index;
        self.snapshot_from = None;
        if let Role::Follower(follower) = &mut self.role {
            follower.accepted = follower.accepted.max(index);
        }
        true
    }

    /// Takes all entries of the log as committed, although a majority may lack the last ones. That breaks the guarantees of Raft, so it is
    /// only for saving the data of a replica that never takes part again.
    pub fn commit_whole_log(&mut self) {
        self.commit = self.log.last().index;
    }

    /// Returns what the caller has to do now.
    pub fn take_ready(&mut self) -> Ready {
        if let Role::Leader(leader) = &mut self.role {
            for (to, body) in leader.take_messages(&self.log, self.commit, &self.config) {
                self.send(to, body);
            }
        }
        let id = self.last_write + 1;
        let (log_start, log) = self.log.take_write(id, self.now);
        let hard_state = self.hard_state_write.is_none().then_some(self.hard_state);
        let is_write = hard_state.is_some() || log_start.is_some() || log.is_some();
        if is_write {
            self.last_write = id;
        }
        self.hard_state_write.get_or_insert(id);
        Ready {
            persist: is_write.then_some(Persist {
                id,
                hard_state,
                log_start,
                log,
            }),
            // Send no message before the current term and vote are synced.
            messages: if self.is_hard_state_durable() {
                std::mem::take(&mut self.outbox)
            } else {
                Vec::new()
            },
            committed: self.commit,
            snapshot_from: self.snapshot_from.take(),
        }
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.hard_state.term
    }

    /// Whether this replica leads, as far as it knows.
    pub fn is_leader(&self) -> bool {
        matches!(self.role, Role::Leader(_))
    }

    /// Whether this replica leads, but is handing over.
    pub fn is_transferring(&self) -> bool {
        matches!(&self.role, Role::Leader(leader) if leader.transfer.is_some())
    }

    /// The leader, as far as this replica knows.
    pub fn leader(&self) -> Option<ReplicaId> {
        match &self.role {
            Role::Leader(_) => Some(self.me),
            Role::Follower(follower) => follower.leader,
            Role::Candidate { .. } => None,
        }
    }

    /// The other members, if this replica leads.
    pub fn followers(&self) -> impl Iterator<Item = (ReplicaId, &Progress)> {
        let followers = match &self.role {
            Role::Leader(leader) => Some(&leader.followers),
            Role::Follower(_) | Role::Candidate { .. } => None,
        };
        let followers = followers.into_iter().flatten();
        followers.map(|(&id, progress)| (id, progress))
    }

    /// The latest members in the log, committed or not.
    pub fn membership(&self) -> &Membership {
        self.log.membership().1
    }

    /// The last entry that is known to be committed.
    pub fn commit_index(&self) -> LogIndex {
        self.commit
    }

    /// The last entry that is on this replica's own disk.
    pub fn durable_index(&self) -> LogIndex {
        self.log.durable()
    }

    /// The entry at this index, if the log has one.
    pub fn entry(&self, index: LogIndex) -> Option<&Entry> {
        self.log.get(index)
    }

    /// The position of the last entry that was compacted.
    pub fn log_start(&self) -> Position {
        self.log.start_position()
    }

    /// The size of the log, in bytes.
    pub fn log_bytes(&self) -> u64 {
        self.bytes_between(self.log_start().index, self.last().index)
    }

    /// The size of the entries from `after + 1` to `to`, in bytes.
    pub fn bytes_between(&self, after: LogIndex, to: LogIndex) -> u64 {
        self.log.bytes_between(after, to)
    }

    /// The position of the last entry.
    pub fn last(&self) -> Position {
        self.log.last()
    }

    /// What a replica needs to continue after a snapshot of the state machine at this entry. `None` if the entry is not
    /// committed, or was compacted.
    pub fn snapshot_at(&self, applied: LogIndex) -> Option<LogStart> {
        self.log
            .start_at(applied)
            .filter(|_| applied <= self.commit)
    }

    pub(crate) fn append(&mut self, payload: Payload) -> Position {
        let changes_members = matches!(payload, Payload::Membership(_));
        let position = self.log.append(Entry {
            term: self.term(),
            payload,
        });
        if changes_members {
            self.update_followers(position.index);
        }
        position
    }

    /// Starts to send to new members, from entry `next` on, and stops for removed ones.
    pub(crate) fn update_followers(&mut self, next: LogIndex) {
        if let Role::Leader(leader) = &mut self.role {
            leader.set_members(self.log.membership().1, next, self.now);
        }
    }

    pub(crate) fn send(&mut self, to: ReplicaId, body: Body) {
        // Drop messages while a slow disk holds back too many: any message may be lost.
        if self.is_hard_state_durable() || self.outbox.len() < MAX_OUTBOX_MESSAGES {
            let term = self.term();
            self.outbox.push((to, Message { term, body }));
        }
    }

    pub(crate) fn voted_for(&self) -> Option<ReplicaId> {
        self.hard_state.voted_for
    }

    /// Adopts a later term, and becomes a follower.
    fn adopt_term(&mut self, term: Term) {
        if term > self.term() {
            self.set_term_and_vote(term, None);
            self.become_follower();
        }
    }

    /// The end of the log that this replica deleted to make way for a snapshot.
    pub(crate) fn forgotten(&self) -> Position {
        self.hard_state.forgotten
    }

    pub(crate) fn set_term_and_vote(&mut self, term: Term, voted_for: Option<ReplicaId>) {
        self.set_hard_state(HardState {
            term,
            voted_for,
            ..self.hard_state
        });
    }

    /// Holds back all messages until the new state is on disk.
    fn set_hard_state(&mut self, hard_state: HardState) {
        if hard_state != self.hard_state {
            // Unsent messages are of the old term or vote.
            self.outbox.clear();
            self.hard_state = hard_state;
            self.hard_state_write = None;
        }
    }

    pub(crate) fn is_hard_state_durable(&self) -> bool {
        self.hard_state_write
            .is_some_and(|id| id <= self.synced_write)
    }
}
