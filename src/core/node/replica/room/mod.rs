//! Keeps a copy from filling the disk. [`rules`] says when it pauses, is deleted and goes on, and this module does that.
//!
//! The receiver fetches a snapshot, so it pauses by asking for no further chunk. A part of a snapshot is of no use to the group, and can
//! always be deleted. The term, the vote and any log of the replica stay.
//!
//! A voter's snapshot goes on until the space is scarce. It takes the place of the state that the voter has just deleted, and the group may
//! need this voter to commit the very deletions that would free space.
//!
//! Log entries are pushed by the leader, which may also make the replica a voter at any moment. So a learner neither refuses them nor
//! deletes them on its own. It asks whether it is still a member, as a leaving replica does, and for as long as it asks, the leader leaves
//! it out of the group. It deletes its data only after the leader has confirmed that. A voter is never left out, and so never deleted.
//!
//! The members of a region that is being filled, and those of a growth's copy, are voters from the beginning. They ask the same question,
//! so that their leader knows who lacks room.

mod rules;

use crate::node::cluster::{METADATA, node_of, replica_id};
use crate::node::context::Context;
use crate::node::protocol::{DiskSpace, Message, Report};
use crate::node::services::{Room, StepContext};
use crate::node::status::CopyPause;
use crate::{Duration, NodeId, Time};

use super::Replica;
use super::snapshot::fetch::SnapshotFetch;
use rules::{Content, CopyFacts, CopyState, MARGIN_BYTES};

/// How often a replica that lacks room says so.
const ASK_EVERY: Duration = Duration::from_secs(1);
/// A member hears its leader several times a second. So an answer that comes this long after the last entry or heartbeat is not one from
/// before the replica was added again. It also counts only for this long.
const LEFT_OUT_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct CopyRoom {
    state: CopyState,
    deletions: u32,
    /// The size of the whole copy, as far as it is known. It outlasts a deletion.
    size_bytes: u64,
    /// Whether all data of the replica has been copied in this process. Other data has not taken the space that is missing, and may be
    /// what a group without a quorum is recovered from.
    is_fresh: bool,
    /// Whether the log that it has deleted for a snapshot showed it as a voter.
    was_voter: bool,
    /// Whether the snapshot that it fetches has been paused.
    was_paused: bool,
    /// The value of [`Replica::is_filling_paused`] at the last tick.
    is_filling_paused: bool,
    /// When it last said that it lacks room, and who led then.
    asked: Option<(Time, Option<NodeId>)>,
    leader_heard_at: Time,
    /// When a leader last answered that it is no member, unless one has sent it something since.
    left_out_at: Option<Time>,
    /// The last value of [`Report::CopyPaused`].
    reported: Option<CopyPause>,
}

impl CopyRoom {
    pub(super) fn on_cleared(&mut self) {
        self.is_fresh = true;
    }

    /// Whether a pause explains why the snapshot must begin again. Nobody keeps the entries for a learner that is left out.
    pub(super) fn excuses_restart(&mut self) -> bool {
        std::mem::take(&mut self.was_paused)
    }

    pub(super) fn on_leader_heard(&mut self, now: Time) {
        self.leader_heard_at = now;
        self.left_out_at = None;
    }

    pub(super) fn on_removed(&mut self, now: Time) {
        if self.is_paused() {
            self.left_out_at = Some(now);
            self.was_voter = false;
        }
    }

    /// Whether it may request a chunk. While it is no member, nobody would keep the entries that follow the snapshot.
    pub(super) fn may_fetch(&self) -> bool {
        !self.is_paused() && self.left_out_at.is_none()
    }

    fn is_paused(&self) -> bool {
        self.state != CopyState::Running
    }

    fn is_surely_left_out(&self, now: Time) -> bool {
        self.left_out_at.is_some_and(|at| {
            at.since(self.leader_heard_at) >= LEFT_OUT_WITHIN && now.since(at) < LEFT_OUT_WITHIN
        })
    }
}

impl Replica {
    /// Pauses, deletes or continues this replica's copy, and tells its group if it lacks room.
    pub(super) fn follow_room(&mut self, step: &mut StepContext<'_>) {
        // The metadata is small, and has the limits. A limit that is too high could otherwise never be corrected.
        if self.partition.keyspace == METADATA {
            return;
        }

        if self.is_fetching() || self.is_joining_group(step.context) {
            self.steer_copy(step);
        } else {
            self.end_copy();
        }

        self.room.is_filling_paused = self.is_filling_paused(step.context, &step.services.room);

        self.announce_lack(step);
        self.report_pause(step);
    }

    /// Lets the snapshot that replaces this log go on until the space is scarce.
    pub(crate) fn on_voter_log_deleted(&mut self) {
        self.room.was_voter = true;
    }

    /// What this replica's running copy has yet to write.
    pub(crate) fn claimed_bytes(&self) -> u64 {
        if self.room.is_paused() {
            0
        } else {
            self.rest_bytes()
        }
    }

    /// Whether the data of other regions must wait, because no majority of the voters has room for it. The partition serves nobody
    /// until it is filled, so a minority does not stop that.
    pub(crate) fn is_filling_paused(&self, context: &Context, room: &Room) -> bool {
        let Some(raft) = self.raft.as_ref().filter(|_| self.is_filling()) else {
            return false;
        };
        let lacks_room = |node| {
            if node == context.config.layout.me {
                context.lacks_room_for(self.partition)
            } else {
                room.is_lacking(self.partition, node)
            }
        };

        let voters = &raft.membership().voters;
        let lacking = voters.iter().filter(|id| lacks_room(node_of(**id))).count();
        lacking > 0 && lacking * 2 >= voters.len()
    }

    /// Whether the disk is below the level at which this replica's copy pauses.
    pub(super) fn is_short_of_room(&self, context: &Context) -> bool {
        let may_go_lower = self.fetches_as_voter(context) && context.disk_space < DiskSpace::Scarce;
        context.lacks_room_for(self.partition) && !may_go_lower
    }

    /// Whether its log shows it as a voter.
    pub(super) fn is_voter_by_log(&self, context: &Context) -> bool {
        let me = replica_id(context.config.layout.me, context.config.disk);
        let raft = self.raft.as_ref();
        raft.is_some_and(|it| it.membership().is_voter(me))
    }

    /// `None` unless this replica's copy really stands still. An empty replica that lacks room may turn out to be a founder of its group.
    pub(super) fn copy_pause(&self, context: &Context) -> Option<CopyPause> {
        let is_deleted = matches!(self.room.state, CopyState::Deleted(_));
        let has_stopped = is_deleted || self.is_fetching() || self.room.left_out_at.is_some();

        if self.room.is_paused() && has_stopped {
            return Some(CopyPause {
                needed_bytes: self.needed_bytes(context),
                is_deleted,
            });
        }

        let is_held = self.room.is_filling_paused && context.lacks_room_for(self.partition);
        is_held.then_some(CopyPause {
            needed_bytes: context.room.low_bytes,
            is_deleted: false,
        })
    }

    /// Whether its region has yet to get the data of the others.
    fn is_filling(&self) -> bool {
        self.readiness.is_new() && self.partition.keyspace != METADATA
    }

    fn fetches_as_voter(&self, context: &Context) -> bool {
        self.snapshot_fetch.is_some() && (self.room.was_voter || self.is_voter_by_log(context))
    }

    /// The free bytes with which a paused copy goes on.
    fn needed_bytes(&self, context: &Context) -> u64 {
        let level = if self.fetches_as_voter(context) {
            context.room.scarce_bytes
        } else {
            context.room.low_bytes
        };
        level
            .saturating_add(self.rest_bytes())
            .saturating_add(MARGIN_BYTES)
    }

    fn is_fetching(&self) -> bool {
        let fetch = self.snapshot_fetch.as_ref();
        fetch.is_some_and(|it| !it.is_complete())
    }

    fn has_chunks(&self) -> bool {
        let fetch = self.snapshot_fetch.as_ref();
        fetch.is_some_and(SnapshotFetch::has_chunks)
    }

    fn has_log(&self) -> bool {
        self.raft.as_ref().is_some_and(|raft| raft.last().index > 0)
    }

    /// Whether the layout wants this replica, and its log does not show it as a voter yet.
    fn is_joining_group(&self, context: &Context) -> bool {
        let has_diverged = self.raft.is_none() && !self.is_uninitialized;
        !has_diverged
            && !self.is_voter_by_log(context)
            && context.config.layout.is_own(self.partition)
    }

    fn rest_bytes(&self) -> u64 {
        match &self.snapshot_fetch {
            Some(fetch) => self.room.size_bytes.saturating_sub(fetch.copied_bytes()),
            None if self.has_log() => 0,
            None => self.room.size_bytes,
        }
    }

    fn content(&self, now: Time) -> Content {
        if self.disk.is_clearing() {
            return Content::Kept;
        }

        let is_left_out = self.room.is_fresh && self.room.is_surely_left_out(now);
        if self.is_fetching() && self.has_chunks() {
            Content::PartialSnapshot
        } else if self.snapshot_fetch.is_none() && self.has_log() && is_left_out {
            Content::LeftOut
        } else {
            Content::Kept
        }
    }

    fn steer_copy(&mut self, step: &mut StepContext<'_>) {
        let now = step.clocks.time;
        self.room.size_bytes = self.room.size_bytes.max(self.known_bytes(step.context));

        let facts = CopyFacts {
            space: step.context.disk_space,
            is_short: self.is_short_of_room(step.context),
            unclaimed_bytes: step.services.room.unclaimed_bytes,
            needed_bytes: self.needed_bytes(step.context),
            content: self.content(now),
        };
        let next = self.room.state.next(now, self.room.deletions, facts);
        if std::mem::replace(&mut self.room.state, next) == next {
            return;
        }

        match next {
            CopyState::Running => {
                step.services.room.unclaimed_bytes -= self.rest_bytes();
                self.room.was_paused = self.has_chunks();
            }
            CopyState::Paused(_) => {}
            CopyState::Deleted(_) => self.delete_copy(step),
        }
    }

    /// The least size of the whole copy, by what is known now.
    fn known_bytes(&self, context: &Context) -> u64 {
        let Some(fetch) = &self.snapshot_fetch else {
            return self.snapshot_bytes().unwrap_or(0);
        };

        let estimate = self.estimate_of_sender(fetch, context);
        fetch.copied_bytes().max(estimate.unwrap_or(0))
    }

    fn delete_copy(&mut self, step: &mut StepContext<'_>) {
        self.room.deletions = self.room.deletions.saturating_add(1);

        let leader = self.leader();
        if let Some(fetch) = &mut self.snapshot_fetch {
            fetch.restart(leader);
            self.clear(None, step);
        } else if let Some(raft) = &mut self.raft {
            let deletion = raft.forget_log();
            self.clear(Some(deletion), step);
            self.catch_up.on_copy_begun();
        }
    }

    fn end_copy(&mut self) {
        self.room = CopyRoom {
            asked: self.room.asked,
            leader_heard_at: self.room.leader_heard_at,
            reported: self.room.reported,
            ..CopyRoom::default()
        };
    }

    /// Tells all that may lead the group that this replica wants no further entries of a copy.
    fn announce_lack(&mut self, step: &mut StepContext<'_>) {
        let (now, layout) = (step.clocks.time, step.layout());

        let is_filled_as_voter = step.context.lacks_room_for(self.partition)
            && (self.is_filling() || layout.is_copy(self.partition));
        if !(self.room.is_paused() || is_filled_as_voter) || !layout.is_own(self.partition) {
            return;
        }

        let leader = self.leader();
        let is_known = |(at, told): (Time, _)| now.since(at) < ASK_EVERY && told == leader;
        if self.room.asked.is_some_and(is_known) {
            return;
        }
        self.room.asked = Some((now, leader));

        let members = layout.members(self.partition);
        let leaving_leader = leader.filter(|it| !members.contains(it));
        let receivers = members.iter().copied().chain(leaving_leader);
        for node in receivers.filter(|it| *it != layout.me) {
            let message = Message::IsMember {
                partition: self.partition,
                disk: step.context.config.disk,
            };
            step.send(node, message);
        }
    }

    fn report_pause(&mut self, step: &mut StepContext<'_>) {
        let pause = self.copy_pause(step.context);
        let before = std::mem::replace(&mut self.room.reported, pause);

        if before.map(|it| it.is_deleted) != pause.map(|it| it.is_deleted) {
            step.report(Report::CopyPaused(self.partition, pause));
        }
    }
}
