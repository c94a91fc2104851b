//! Internal to the Sterna server, without a stable interface: Raft for one partition, as a deterministic library without I/O.
//!
//! This is the algorithm of *In Search of an Understandable Consensus Algorithm* (Ongaro and Ousterhout, extended
//! version), and section numbers such as §5.4 refer to that paper. Pre-votes, leadership transfer and reads without log
//! entries come from Ongaro's dissertation (§9.6, §3.10 and §6.4 there).
//!
//! A [`Raft`] is one replica. It has no clock, no randomness, no disk and no network. Its caller
//!
//! 1. calls [`Raft::tick`] at a fixed interval, [`Raft::on_message`] for each message, and [`Raft::propose`];
//! 2. then calls [`Raft::take_ready`], writes [`Persist`] to disk, sends the messages, and applies the entries up to
//!    [`Ready::committed`];
//! 3. calls [`Raft::on_synced`] once a write is synced, then [`Raft::take_ready`] again.
//!
//! The caller may send the messages of a [`Ready`] before its write is synced. A message that depends on the disk (a vote,
//! an acknowledgement) appears only after [`Raft::on_synced`].
//!
//! **How a command commits.** [`Raft::propose`] appends it to the leader's log. [`Raft::take_ready`] gives it to the
//! leader's disk and to the followers at the same time. Each follower appends it (`Log::accept`) and acknowledges it after
//! its own sync (`Raft::acknowledge_durable`). When a majority has it on disk, the leader raises the commit index
//! (`Raft::update_commit`). It tells the followers at once.
//!
//! **How a read is confirmed (ReadIndex).** [`Raft::read`] records the commit index and starts a new *round*, a number that
//! the leader puts into its messages and the followers return. When a majority has returned it, the leader knows that it was
//! still the leader when the read began. The read is linearizable if it sees the state at the recorded index, or a later one.
//! [`Raft::read_thrifty`] and [`Raft::read_for`] get that majority with fewer messages.
//!
//! **How entries are replaced.** A follower with entries of an older leader truncates its log in memory and appends the new
//! ones (`Log::accept`). The next [`LogWrite`] deletes the old ones from the disk and writes the new ones, in one step. If an
//! earlier write is synced meanwhile, the replaced entries do not count as durable (`Log::truncate`).
//!
//! Where this differs from the paper:
//!
//! - One message, [`Body::AppendEntries`], replicates entries, serves as heartbeat, reveals lost messages, announces the
//!   commit index, and confirms reads.
//! - The leader sends entries while its own disk is still writing them. No replica commits an entry before its own disk has
//!   it, so the state machine is never ahead of the log.
//! - A replica sends no message before its term and vote are on disk.
//! - A replica that refuses its vote sends no reply. It replies to every message of an old term with [`Body::NewerTerm`].
//! - A replica asks for pre-votes before it starts an election. This replaces the rule of §6 that replicas refuse real votes
//!   while they hear from a leader.
//! - A leader steps down if a majority is silent, or if its own disk hangs.

mod archive;
mod election;
mod error;
mod follower;
mod leader;
mod log;
mod membership;
mod message;
mod progress;
mod raft;
mod read;
#[cfg(test)]
mod tests;

pub use archive::LogSegment;
pub use error::{Error, Refused};
pub use log::{LogStart, LogWrite};
pub use membership::Membership;
pub use message::{
    Body, ElectionPhase, Entry, HardState, LogIndex, Message, Payload, Position, ReplicaId, Term,
};
pub use progress::{Progress, ProgressState};
pub use raft::{Config, ELECTION_TICKS, Persist, Raft, Ready, Saved, WriteId};
pub use read::{LeaderClaim, PendingRead, ReadState};
