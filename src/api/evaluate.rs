//! Evaluates the command batches of Redis clients.

use bytes::Bytes;
use sterna_core::evaluation::{Access, CommandBatch, Reply, Task};
use sterna_core::{Feature, Operation};
use sterna_dispatch::replies_of;

use crate::metrics::Op;
use crate::placement::{Keyspace, MergePolicy, Permission};

use super::{Api, Caller, Error, ErrorKind, NodeHandle, RequestContext};

impl<N: NodeHandle> Api<N> {
    /// The Redis keyspace of a caller: the one that its token names, or else the first in the topology.
    pub(crate) fn find_redis_keyspace(&self, caller: &Caller) -> Option<&Keyspace> {
        let name = caller.token_keyspace();
        self.topology.keyspaces.iter().find(|keyspace| {
            keyspace.merge == MergePolicy::Redis && name.is_none_or(|name| name == keyspace.name)
        })
    }

    /// The Redis keyspace of a caller, or an error that explains why it has none.
    pub(crate) fn redis_keyspace(&self, caller: &Caller) -> Result<&Keyspace, Error> {
        self.find_redis_keyspace(caller).ok_or_else(|| {
            let message = match caller.token_keyspace() {
                Some(name) => format!("the token is for keyspace `{name}`, which is not for Redis clients"),
                None if !self.supports(Feature::Redis) => "the cluster has no keyspace for Redis clients, and its cluster version allows none: type `sterna upgrade finish`".to_owned(),
                None => "the cluster has no keyspace for Redis clients: add one with merge = \"redis\" to its topology".to_owned(),
            };
            Error::new(ErrorKind::NoKeyspace, message)
        })
    }

    /// Sends a batch once to a partition's leader. The replies may cover only its first statements; the rest must be sent again.
    pub(super) async fn evaluate(
        &self,
        partition: u16,
        batch: CommandBatch,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Reply>, Error> {
        let operation = if self.supports(Feature::Tasks) {
            Operation::Task(partition, Box::new(Task::commands(batch)))
        } else {
            Operation::Evaluate(Box::new(batch))
        };
        self.replies(operation, request).await
    }

    /// Executes a command batch, given as [`Operation::Task`] or [`Operation::Evaluate`], and returns its replies.
    pub(crate) async fn replies(
        &self,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Reply>, Error> {
        let op = if operation.may_wait() {
            Op::Block
        } else {
            Op::Evaluate
        };
        let outcome = self.call(op, operation, request).await;
        replies_of(outcome).map_err(|outcome| self.error(&outcome, request))
    }
}

impl Caller {
    fn token_keyspace(&self) -> Option<&str> {
        match self {
            Self::Token(_, token) => token.keyspace.as_deref(),
            Self::Anybody | Self::Unauthenticated(_) | Self::Admin(_) => None,
        }
    }

    /// The permissions of the commands that restore this caller's change records. They may read: the caller gets none of their data.
    pub(super) fn restore_access(&self) -> Access {
        Access {
            is_write_only: false,
            ..self.command_access()
        }
    }

    /// The permissions of the commands that this caller sends.
    pub(crate) fn command_access(&self) -> Access {
        let Self::Token(_, token) = self else {
            return Access::default();
        };
        let has = |permission| {
            token.permissions.contains(&permission)
                || token.permissions.contains(&Permission::Admin)
        };
        Access {
            prefix: token.prefix.clone().map(Bytes::from),
            is_write_only: !has(Permission::Read),
            is_read_only: !has(Permission::Write),
        }
    }
}
