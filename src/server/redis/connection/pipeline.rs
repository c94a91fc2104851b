//! Collects the commands that run together, and keeps their replies in order.

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::{Reply, Statement};
use sterna_core::node::Publication;
use sterna_wire::resp::encode;

use crate::api::commands::{BATCH_BYTES_FULL, BATCH_COMMANDS_MAX, size};
use crate::redis::commands::all_keys::AllKeysCommand;
use crate::redis::commands::distributed::DistributedCommand;

/// What the connection does after it has written the replies of a pipeline.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum NextAction {
    #[default]
    Continue,
    Close,
    /// Delay the next command until the token's rate limit allows it.
    Throttle,
}

/// The kind of a pipeline's last statement. Every kind but `Plain` ends the pipeline.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) enum StatementKind {
    #[default]
    Plain,
    /// `WATCH` with these keys. The leader replies with their versions, and the client gets `OK`.
    Watch(Vec<Bytes>),
    /// A transaction that selects this database if it succeeds.
    Select(u8),
    /// A blocking command. It is the only statement.
    Blocking,
    /// `FLUSHDB` or `FLUSHALL`. It is the only statement.
    Flush,
    /// A command for which the endpoint pages through all keys. It is the only statement.
    AllKeys(AllKeysCommand),
    /// A command that the endpoint runs with other nodes. It is the only statement.
    Distributed(DistributedCommand),
}

impl StatementKind {
    /// Whether the purpose of the command is to wait.
    pub(super) fn waits(&self) -> bool {
        use DistributedCommand::{Session, Wait};
        matches!(self, Self::Blocking | Self::Distributed(Wait | Session))
    }
}

/// The reply to a command that needs no data.
#[derive(Debug)]
struct LocalReply {
    /// The number of statements that precede this reply.
    statements: usize,
    reply: Bytes,
    /// A message to publish after the preceding statements. The reply is then the number of receivers.
    publication: Option<Box<Publication>>,
}

/// Consecutive commands of a client: statements for the leaders, interleaved with the replies to local commands.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) statements: Vec<Statement>,
    replies: Vec<LocalReply>,
    bytes: usize,
    pub(super) last_kind: StatementKind,
    /// The local commands, such as `INFO`, in the transaction that ends the pipeline, with their positions. They run after the transaction.
    pub(super) after_exec: Vec<(usize, Vec<Bytes>)>,
    /// The keys that the statements read and the client caches.
    pub(crate) tracked_keys: Vec<Bytes>,
    pub(super) next: NextAction,
    /// Whether any command publishes a message from this node.
    pub(super) has_published: bool,
    /// Whether `CLIENT REPLY` suppresses the replies.
    pub(super) suppresses_replies: bool,
    /// Confirmations of changed subscriptions, which are sent even if replies are suppressed.
    pub(super) pushes: BytesMut,
}

impl Pipeline {
    pub(super) fn new(suppresses_replies: bool) -> Self {
        Self {
            suppresses_replies,
            ..Self::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.statements.is_empty() && self.replies.is_empty() && self.next != NextAction::Close
    }

    /// The memory that its commands and local replies take.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether no other command may be added.
    pub(super) fn is_full(&self) -> bool {
        self.statements.len() + self.replies.len() >= BATCH_COMMANDS_MAX
            || self.bytes >= BATCH_BYTES_FULL
            || self.last_kind != StatementKind::Plain
            || !self.after_exec.is_empty()
            || self.next != NextAction::Continue
    }

    pub(super) fn push(&mut self, statement: Statement) {
        self.bytes += size(statement.commands.iter().flatten());
        self.statements.push(statement);
    }

    pub(super) fn reply(&mut self, reply: Bytes) {
        self.bytes += reply.len();
        let statements = self.statements.len();
        self.replies.push(LocalReply {
            statements,
            reply,
            publication: None,
        });
    }

    /// Publishes a message after the statements so far. Until then, the command counts as successful.
    pub(super) fn publish_later(&mut self, publication: Publication) {
        self.bytes += publication.channel.len() + publication.message.len();
        self.has_published = true;
        self.replies.push(LocalReply {
            statements: self.statements.len(),
            reply: Bytes::from_static(b":0\r\n"),
            publication: Some(Box::new(publication)),
        });
    }

    /// Whether a message from [`Pipeline::publish_later`] is still pending.
    pub(super) fn has_unpublished(&self) -> bool {
        self.has_published && self.replies.iter().any(|it| it.publication.is_some())
    }

    /// The reply to the last command, unless that is a statement.
    pub(super) fn last_reply(&self) -> Option<&Bytes> {
        let last = self.replies.last()?;
        (last.statements == self.statements.len()).then_some(&last.reply)
    }

    /// Encodes the replies to a prefix of the statements, interleaved with local replies, and publishes the messages that are due.
    pub(super) fn join(
        &mut self,
        evaluated: &[Reply],
        protocol: u8,
        mut publish: impl FnMut(Publication) -> usize,
    ) -> Bytes {
        let mut out =
            BytesMut::with_capacity(evaluated.iter().map(Reply::size).sum::<usize>() + 32);
        let due = self
            .replies
            .partition_point(|it| it.statements <= evaluated.len());
        let mut local_replies = self.replies.drain(..due).peekable();
        for done in 0..=evaluated.len() {
            while let Some(local) = local_replies.next_if(|it| it.statements == done) {
                match local.publication {
                    Some(message) => encode(&Reply::count(publish(*message)), protocol, &mut out),
                    None => out.extend_from_slice(&local.reply),
                }
            }
            if let Some(reply) = evaluated.get(done) {
                encode(reply, protocol, &mut out);
            }
        }
        drop(local_replies);
        for local in &mut self.replies {
            local.statements -= evaluated.len();
        }
        out.freeze()
    }
}
