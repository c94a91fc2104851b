//! Command batches: commands whose effect depends on what is stored.
//!
//! The leader of a partition passes them to its evaluator one after another, and proposes what they change as one log entry. So the log
//! does not depend on the commands, and this crate does not know them.

mod eviction;
mod jobs;
mod key_request;
mod rank;
mod reply;
mod watched;

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::codec::Retired;
use crate::model::tables::{TableOutcome, TableTask};
use crate::state::{Bucket, KeyTime, Sweepable, Unmerged};
use crate::{
    COMMAND_MICROS_MAX, Duration, NodeId, Observation, RecordKey, RegionId, StoreError, Wall, Write,
};

pub use crate::state::KeyCount;
pub use eviction::{EvictionReport, EvictionWork, Victim, WriteBudget};
pub use jobs::{Awaited, Job, Jobs};
pub use key_request::{KeyAnswer, KeyError, KeyRequest, KeyWrite};
pub use rank::RegionRank;
pub use reply::Reply;
pub use watched::{WatchPoint, WatchTableId, WatchedKey};

/// The most bytes that a command, a transaction or a script may change. Its log entry must fit into a message.
pub const EFFECTS_BYTES_MAX: usize = 12 << 20;
/// The time limit for all scripts of a command batch together.
pub const SCRIPTS_TIME_MAX: Duration = Duration::from_secs(20);
/// Within this time from its start, the evaluator may restart a round without a statement that it has aborted.
pub const RESTART_TIME_MAX: Duration = Duration::from_secs(10);
/// A node stops if its writer needs longer for one batch.
pub const WRITER_TIME_MAX: Duration = Duration::from_secs(30);
/// The time that a leader may work on [`Task::Commands`] beyond the request's deadline. A large key takes seconds to load or write.
pub const LEADER_GRACE: Duration = Duration::from_secs(28);

// Neither a client's scripts nor a slow writer alone may stop the status messages of a region.
const _: () = {
    let command = COMMAND_MICROS_MAX as u128;
    assert!(RESTART_TIME_MAX.as_micros() + SCRIPTS_TIME_MAX.as_micros() < command);
    assert!(WRITER_TIME_MAX.as_micros() < command);
};

/// A request for the evaluator of a partition's leader.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Task {
    /// The first statements of a command batch, as many as fit into a round. They get [`TaskOutcome::Replies`].
    Commands {
        /// The command batch.
        batch: CommandBatch,
        /// For a blocking command: when its client began to wait. The longest waiter is served first.
        since: Option<Wall>,
        /// How the effects are reported to clients that cache keys.
        hints: TrackingHints,
    },
    /// A placeholder.
    Legacy(Retired),
    /// A typed request. It gets [`TaskOutcome::Key`].
    Key(KeyRequest),
    /// A change of tables. It gets [`TaskOutcome::Table`].
    Table(TableTask),
    /// [`Task::Commands`] whose replies may be the only copy of what they remove. If another node has forwarded them, the log entry with
    /// their effects also has their replies, so that these outlast the leader. Since cluster version 12.
    LoggedCommands {
        /// The command batch.
        batch: CommandBatch,
        /// As in [`Task::Commands`].
        since: Option<Wall>,
        /// As in [`Task::Commands`].
        hints: TrackingHints,
        /// How long after its timeout the client's node still waits, if the batch may have run and no leader answers. It is not sent.
        #[serde(skip)]
        patience: Duration,
    },
}

impl Task {
    /// A task for non-blocking commands.
    pub fn commands(batch: CommandBatch) -> Self {
        Self::Commands {
            batch,
            since: None,
            hints: TrackingHints::default(),
        }
    }
}

/// How the leader reports the effects of a command batch to clients that cache keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct TrackingHints {
    /// The client that wants no invalidations for these effects (`NOLOOP`). The batch gets a round of its own, to keep its effects apart.
    pub noloop_client: Option<ClientId>,
    /// The command batch deletes all keys, so everything is invalidated.
    pub is_flush: bool,
}

/// A connection of a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ClientId {
    /// The node that the client is connected to.
    pub node: NodeId,
    /// The connection's number on that node.
    pub number: u64,
}

/// Commands that a client has sent together.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct CommandBatch {
    /// The version of the protocol that the client reads.
    pub protocol: u8,
    /// What the client may do.
    pub access: Access,
    /// Whether a blocking command may wait for data.
    pub may_wait: bool,
    /// The statements, in order. They are shared with the sender, which may have to retry.
    #[serde(with = "shared")]
    pub statements: Arc<[Statement]>,
}

/// A command, or a transaction.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Statement {
    /// The number of the database.
    pub database: u8,
    /// For a transaction: the keys that must not have changed.
    #[serde(with = "watched")]
    pub watched: Option<Vec<WatchedKey>>,
    /// The commands with their arguments. Without a transaction there is one.
    pub commands: Vec<Vec<Bytes>>,
}

/// What a command batch may do.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Access {
    /// The batch may use only keys with this prefix.
    pub prefix: Option<Bytes>,
    /// The batch may not read.
    pub is_write_only: bool,
    /// What the batch may change.
    pub writes: WriteAccess,
}

/// What a client may change. The first two are encoded like the flag of cluster version 8.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum WriteAccess {
    /// Keys and items, and also tables and whole databases.
    #[default]
    All,
    /// Nothing.
    None,
    /// Only keys and items that it names.
    Data,
}

/// Encodes the shared statements like a `Vec`.
mod shared {
    use std::sync::Arc;

    use serde::{Deserialize as _, Deserializer, Serialize as _, Serializer};

    use super::Statement;

    pub(super) fn serialize<S: Serializer>(
        statements: &[Statement],
        to: S,
    ) -> Result<S::Ok, S::Error> {
        statements.serialize(to)
    }

    pub(super) fn deserialize<'a, D: Deserializer<'a>>(
        from: D,
    ) -> Result<Arc<[Statement]>, D::Error> {
        Vec::deserialize(from).map(Arc::from)
    }
}

impl CommandBatch {
    /// The approximate size of the commands, in bytes.
    pub fn size(&self) -> usize {
        let commands = self
            .statements
            .iter()
            .flat_map(|statement| &statement.commands);
        let arguments = commands.flatten().map(|argument| argument.len() + 8);
        arguments.sum::<usize>() + 64
    }
}

/// Command batches that are evaluated together.
#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct EvalRound {
    /// The leader's region, or [`RegionId::ALL`] in a strong keyspace.
    pub region: RegionId,
    /// The command batches, in order.
    pub tasks: Vec<Task>,
    /// The cluster version of the partition.
    pub cluster_version: u16,
    /// The time that all tasks of the round see.
    pub time: KeyTime,
    /// What other regions have changed since the last round of this partition. `None`: anything may have changed.
    pub changed: Option<Vec<RecordKey>>,
    /// If anything may have changed: the records that other regions are known to have changed, for notifications.
    pub merged: Vec<RecordKey>,
    /// While a backlog is revealed: the keys that no command may use yet.
    pub unmerged: Option<Unmerged>,
    /// The store has the effects of the rounds up to this number. Only the evaluator knows later ones.
    pub applied: u64,
    /// Loads that no command batch waits for any more.
    pub cancelled: Vec<Job>,
    /// No key in the store has an earlier deadline, unless later rounds than [`EvalRound::applied`] have written it.
    pub earliest_expiry: Wall,
    /// Delete these expired keys.
    pub sweep: Option<Sweepable>,
    /// Whether no other region has the partition.
    pub is_single_region: bool,
    /// The leader's place among the regions.
    pub rank: RegionRank,
    /// The keyspace's `ordered_lists`, which cluster version 11 needs in place of [`Feature::OrderedLists`](crate::Feature::OrderedLists).
    pub has_ordered_lists: bool,
    /// Only accept what frees disk space.
    pub is_space_low: bool,
    /// The longest key or member, in bytes.
    pub key_bytes_max: usize,
    /// The longest value, in bytes.
    pub value_bytes_max: usize,
    /// A statement with larger effects is refused, in bytes. At most [`EFFECTS_BYTES_MAX`].
    pub effects_bytes_max: usize,
    /// The write budget, the victims and the default time to live of a cache.
    pub cache: EvictionWork,
}

/// What the evaluator has done with an [`EvalRound`].
#[derive(Clone, PartialEq, Debug)]
#[expect(clippy::large_enum_variant, reason = "nearly all rounds are evaluated")]
pub enum RoundOutcome {
    /// The round was evaluated.
    Evaluated(Evaluation),
    /// Nothing was evaluated. The leader must resubmit the tasks once the store has the effects of all earlier rounds.
    Postponed,
    /// The clock was set back. The leader must resubmit the tasks, and make the evaluator drop its cache.
    Outdated,
}

impl RoundOutcome {
    /// The result, unless the round was postponed.
    pub fn evaluation(self) -> Option<Evaluation> {
        match self {
            Self::Evaluated(evaluation) => Some(evaluation),
            Self::Postponed | Self::Outdated => None,
        }
    }
}

/// The result of an [`EvalRound`].
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Evaluation {
    /// The results of the first tasks, in order. The remaining tasks were not evaluated.
    pub results: Vec<Evaluated>,
    /// The indices of the [`Task::LoggedCommands`] that have changed nothing. They may run again, so their replies need not be logged.
    pub unchanged: Vec<usize>,
    /// What the command batches change.
    pub writes: Vec<Write>,
    /// The changed keys that can serve blocked clients, each with the number of its new elements.
    pub ready: Vec<(Bytes, usize)>,
    /// Messages for the subscribers of channels.
    pub published: Vec<(Bytes, Bytes)>,
    /// Messages for the subscribers of shard channels (`SPUBLISH`).
    pub shard_published: Vec<(Bytes, Bytes)>,
    /// What another region must not tell its clients, too.
    pub claimed: Vec<crate::state::Claim>,
    /// What the deferred command batches need of a reveal, beside what they wait for.
    pub wanted: Vec<Bucket>,
    /// The jobs that are left for the next rounds.
    pub jobs: Jobs,
    /// What the leader needs to enforce the size limit of a cache.
    pub cache: EvictionReport,
}

/// The result of a command batch.
#[derive(Clone, PartialEq, Debug)]
pub enum Evaluated {
    /// The task is complete, with this outcome.
    Done(TaskOutcome),
    /// The task will have this outcome once the [`Job::Removal`] of its round is finished.
    Removing(TaskOutcome),
    /// The task had no effect, and must be evaluated again.
    Deferred(Awaited),
    /// The task blocks until one of these keys has data.
    Blocked(Vec<Bytes>, Wanted),
}

/// What a blocked client waits for in a key. Clients that want the same thing compete for it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Wanted {
    /// An element of a list or sorted set.
    Element,
    /// An entry that is new to this consumer group.
    Group(Bytes),
    /// New entries of a stream. Reading does not consume them, so all waiters get them.
    Entries,
}

/// The outcome of a task. The first two variants are encoded like an `Option<Bytes>`.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum TaskOutcome {
    /// Resend the batch: it has waited for data or for a large key, or has done only part of its work.
    SendAgain,
    /// The replies to all statements, in the client's protocol. Only a leader of the previous release answers like that, to
    /// [`Operation::Evaluate`](crate::Operation::Evaluate).
    Resp(Bytes),
    /// The replies to the first statements. The others were not executed.
    Replies(#[serde(with = "reply")] Vec<Reply>),
    /// The answer, and for each region the timestamp of the latest change that it may depend on or have made.
    Key(Box<KeyAnswer>, Observation),
    /// The outcome of [`Task::Table`].
    Table(Box<TableOutcome>),
}

/// Evaluates rounds. An implementation may cache what it has read.
pub trait Evaluate {
    /// Evaluates a round on the applied state of a partition.
    fn evaluate(
        &mut self,
        partition: crate::PartitionId,
        number: u64,
        round: EvalRound,
        store: &dyn crate::Read,
    ) -> Result<RoundOutcome, StoreError>;
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::model::codec::encode;

    #[test]
    fn outcomes_have_the_bytes_that_earlier_releases_send() {
        let replies = Bytes::from_static(b"ok");
        for (outcome, earlier) in [
            (TaskOutcome::SendAgain, None),
            (TaskOutcome::Resp(replies.clone()), Some(replies)),
        ] {
            assert_eq!(encode(1, &outcome), encode(1, &earlier));
        }
    }
}
