//! Evaluates the command batches of Redis clients.

use bytes::Bytes;
use sterna_core::Operation;
use sterna_core::evaluation::{Access, CommandBatch, Reply, Task};
use sterna_dispatch::replies_of;
use sterna_placement::{Keyspace, Permission};

use crate::metrics::Op;

use super::{Api, Caller, Error, ErrorKind, NodeHandle, Privilege, RequestContext};

impl<N: NodeHandle> Api<N> {
    /// The Redis keyspace of a caller: that of its token, or else the default one.
    pub(crate) fn find_redis_keyspace(&self, caller: &Caller) -> Option<&Keyspace> {
        match caller.token() {
            Some(token) => {
                let name = token.redis_keyspace(&self.topology)?;
                self.topology
                    .redis_keyspace(name)
                    .filter(|_| token.allows(name))
            }
            None => self.topology.default_keyspace(),
        }
    }

    /// The Redis keyspace of a caller, or an error that explains why it has none.
    pub(crate) fn redis_keyspace(&self, caller: &Caller) -> Result<&Keyspace, Error> {
        self.find_redis_keyspace(caller).ok_or_else(|| {
            let name = caller.token().and_then(|token| token.redis_keyspace(&self.topology));
            if name.is_some() && let Err(refusal) = caller.check(Privilege::Authenticated, name) {
                return refusal;
            }

            let message = match name {
                Some(name) if self.topology.keyspace_named(name).is_none() => format!("keyspace `{name}` was dropped"),
                Some(name) => format!("the token is for keyspace `{name}`, which is not for Redis clients"),
                None => "the cluster has no keyspace for Redis clients: type `sterna keyspace create NAME --redis`".to_owned(),
            };
            self.unless_behind(Error::new(ErrorKind::NoKeyspace, message))
        })
    }

    /// Sends a batch once to a partition's leader. The replies may cover only its first statements; the rest must be sent again.
    pub(super) async fn evaluate(
        &self,
        partition: u16,
        batch: CommandBatch,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Reply>, Error> {
        let operation = Operation::Task(partition, Box::new(Task::commands(batch)));
        self.replies(operation, request).await
    }

    /// Executes a command batch, given as [`Operation::Task`], and returns its replies.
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
            writes: self.write_access(),
        }
    }
}
