//! The commands that are done together, and their replies in order.

use bytes::{Bytes, BytesMut};
use sterna_core::evaluation::{Reply, Statement};
use sterna_core::node::Publication;
use sterna_wire::resp::encode;

use crate::redis::commands::remote::Remote;
use crate::redis::routing::all_keys::OnAllKeys;

/// The most commands in a pipeline.
const COMMANDS_MAX: usize = 1000;
/// A pipeline of this size, in bytes, gets no further commands.
const BYTES_FULL: usize = 1 << 20;

/// What follows the replies of a pipeline.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Next {
    #[default]
    Pipeline,
    /// The connection ends.
    Close,
    /// The next command waits until the rate of its token allows it.
    Throttle,
}

/// How the last statement of a pipeline differs from others.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) enum Special {
    #[default]
    Nothing,
    /// Its reply has the versions of these keys, which the client gets as `OK`.
    Watch(Vec<Bytes>),
    /// It is a transaction. If that is done, this database is selected.
    Select(u8),
    /// It is the only statement, and may wait until there is something to take.
    Block,
    /// It is the only statement, and deletes all keys page by page.
    Flush,
    /// It is the only statement, and the endpoint does it in parts.
    OnAllKeys(OnAllKeys),
    /// It is the only statement, and the endpoint does it with other nodes.
    Remote(Remote),
}

/// The reply to a command that needs no data.
#[derive(Debug)]
struct LocalReply {
    /// The number of statements before it.
    statements: usize,
    reply: Bytes,
    /// A message to publish when those statements are done. Then the reply is the number of its receivers.
    publication: Option<Box<Publication>>,
}

/// See the module.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    /// For the leader of the data.
    pub(crate) statements: Vec<Statement>,
    replies: Vec<LocalReply>,
    bytes: usize,
    pub(crate) special: Special,
    /// If its last statement is a transaction: the commands that the endpoint does after it, such as `INFO`, with their places.
    pub(crate) postponed: Vec<(usize, Vec<Bytes>)>,
    /// The keys that its statements read, and that the client caches.
    pub(crate) cached: Vec<Bytes>,
    pub(crate) next: Next,
    /// One of its commands publishes a message from this node.
    pub(crate) has_published: bool,
    /// The client wants no replies.
    pub(crate) is_silent: bool,
    /// What it gets all the same: that its subscriptions have changed.
    pub(crate) pushes: BytesMut,
}

impl Pipeline {
    pub(crate) fn new(is_silent: bool) -> Self {
        Self {
            is_silent,
            ..Self::default()
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.statements.is_empty() && self.replies.is_empty() && self.next != Next::Close
    }

    /// Whether no other command may be added.
    pub(crate) fn is_full(&self) -> bool {
        self.statements.len() + self.replies.len() >= COMMANDS_MAX
            || self.bytes >= BYTES_FULL
            || self.special != Special::Nothing
            || !self.postponed.is_empty()
            || self.next != Next::Pipeline
    }

    pub(crate) fn push(&mut self, statement: Statement) {
        self.bytes += size(statement.commands.iter().flatten());
        self.statements.push(statement);
    }

    pub(crate) fn reply(&mut self, reply: Bytes) {
        self.bytes += reply.len();
        let statements = self.statements.len();
        self.replies.push(LocalReply {
            statements,
            reply,
            publication: None,
        });
    }

    /// Publishes a message after the statements so far. Until then, the command counts as successful.
    pub(crate) fn publish_later(&mut self, publication: Publication) {
        self.bytes += publication.channel.len() + publication.message.len();
        self.has_published = true;
        self.replies.push(LocalReply {
            statements: self.statements.len(),
            reply: Bytes::from_static(b":0\r\n"),
            publication: Some(Box::new(publication)),
        });
    }

    /// Whether [`Pipeline::publish_later`] was called.
    pub(crate) fn has_unpublished(&self) -> bool {
        self.has_published && self.replies.iter().any(|it| it.publication.is_some())
    }

    /// The reply to the last command, unless that is a statement.
    pub(crate) fn last_reply(&self) -> Option<&Bytes> {
        let last = self.replies.last()?;
        (last.statements == self.statements.len()).then_some(&last.reply)
    }

    /// Puts the replies to the first statements between the others, and publishes what has waited for them. What comes after them stays.
    pub(crate) fn join(
        &mut self,
        evaluated: &[Reply],
        protocol: u8,
        publish: impl Fn(Publication) -> usize,
    ) -> Bytes {
        let mut out =
            BytesMut::with_capacity(evaluated.iter().map(Reply::size).sum::<usize>() + 32);
        let due = self
            .replies
            .partition_point(|it| it.statements <= evaluated.len());
        let mut own = self.replies.drain(..due).peekable();
        for done in 0..=evaluated.len() {
            while let Some(local) = own.next_if(|it| it.statements == done) {
                match local.publication {
                    Some(message) => encode(&Reply::count(publish(*message)), protocol, &mut out),
                    None => out.extend_from_slice(&local.reply),
                }
            }
            if let Some(reply) = evaluated.get(done) {
                encode(reply, protocol, &mut out);
            }
        }
        drop(own);
        for local in &mut self.replies {
            local.statements -= evaluated.len();
        }
        out.freeze()
    }
}

/// The memory that arguments need, in bytes.
pub(crate) fn size<'a>(arguments: impl Iterator<Item = &'a Bytes>) -> usize {
    let sizes = arguments.map(|argument| argument.len() + size_of::<Bytes>());
    sizes.sum()
}
