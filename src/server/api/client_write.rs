//! Writes as clients ask for them.

use std::time::Duration;

use bytes::Bytes;
use sterna_core::{Collection, Condition, IdempotencyKey, Limits, Wall, Write, WriteOp};
use sterna_placement::Keyspace;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

use crate::metrics::Op;

use super::request::{RequestContext, micros};

/// A write of one key, with its options.
#[derive(Debug)]
pub(crate) struct ClientWrite {
    pub(crate) key: Bytes,
    pub(crate) op: WriteOp,
    pub(crate) condition: Option<Condition>,
    /// Time to live. The default is the keyspace's.
    pub(crate) ttl: Option<Duration>,
    /// Lets the client retry an addition without counting it twice.
    pub(crate) idempotency_key: Option<Bytes>,
}

impl ClientWrite {
    /// A write without options.
    pub(crate) fn new(key: Bytes, op: WriteOp) -> Self {
        Self {
            key,
            op,
            condition: None,
            ttl: None,
            idempotency_key: None,
        }
    }

    /// The time to live of the written data.
    pub(super) fn ttl(&self, keyspace: &Keyspace) -> Option<Duration> {
        match self.op {
            WriteOp::Put { .. } | WriteOp::ChangeSet { .. } | WriteOp::ChangeMap { .. } => {
                self.ttl.or(keyspace.ttl)
            }
            WriteOp::Edit(_) => self.ttl,
            WriteOp::Delete { .. }
            | WriteOp::Add(_)
            | WriteOp::ResetCounter
            | WriteOp::Clear(_)
            | WriteOp::Change(_)
            | WriteOp::Update(_)
            | WriteOp::LifecycleUpdate(..)
            | WriteOp::CausalUpdate(..)
            | WriteOp::DependentUpdate(..)
            | WriteOp::PatchedUpdate(..)
            | WriteOp::Tables(_)
            | WriteOp::SetCounter(..)
            | WriteOp::PutSiblings { .. }
            | WriteOp::Flush(_) => None,
        }
    }

    pub(super) fn into_write(
        self,
        request: &RequestContext<'_>,
        limits: &Limits,
        now: impl Fn() -> Wall,
    ) -> Write {
        let ttl = self.ttl(request.keyspace);
        let after = |duration| Wall(now().0.saturating_add(micros(duration)));
        let idempotency = self.idempotency_key.map(|client_key| IdempotencyKey {
            id: idempotency_id(&client_key, &self.op, &self.key),
            expires: after(limits.operation_window),
        });
        Write {
            expires: ttl.map(after),
            condition: self.condition,
            idempotency,
            ..Write::new(self.key, self.op)
        }
    }
}

/// Hashes an idempotency key together with the written key and its data type, which are its scope.
fn idempotency_id(client_key: &[u8], op: &WriteOp, key: &[u8]) -> u128 {
    let data_type = match op {
        WriteOp::Put { .. }
        | WriteOp::Delete { .. }
        | WriteOp::Change(_)
        | WriteOp::Update(_)
        | WriteOp::LifecycleUpdate(..)
        | WriteOp::CausalUpdate(..)
        | WriteOp::DependentUpdate(..)
        | WriteOp::PatchedUpdate(..)
        | WriteOp::Edit(_)
        | WriteOp::Tables(_)
        | WriteOp::SetCounter(..)
        | WriteOp::PutSiblings { .. }
        | WriteOp::Flush(_) => 0,
        WriteOp::Add(_) | WriteOp::ResetCounter => 1,
        WriteOp::ChangeSet { .. } | WriteOp::Clear(Collection::Set) => 2,
        WriteOp::ChangeMap { .. } | WriteOp::Clear(Collection::Map) => 3,
    };
    let mut hash = Xxh3::new();
    hash.update(&xxh3_128(client_key).to_be_bytes());
    hash.update(&[data_type]);
    hash.update(key);
    hash.digest128()
}

/// The label in metrics.
pub(super) fn write_label(op: &WriteOp) -> Op {
    match op {
        WriteOp::Put { .. }
        | WriteOp::Change(_)
        | WriteOp::Update(_)
        | WriteOp::LifecycleUpdate(..)
        | WriteOp::CausalUpdate(..)
        | WriteOp::DependentUpdate(..)
        | WriteOp::PatchedUpdate(..)
        | WriteOp::Edit(_)
        | WriteOp::Tables(_)
        | WriteOp::SetCounter(..)
        | WriteOp::PutSiblings { .. }
        | WriteOp::Flush(_) => Op::Put,
        WriteOp::Delete { .. } => Op::Delete,
        WriteOp::Add(_) | WriteOp::ResetCounter => Op::CounterWrite,
        WriteOp::ChangeSet { .. } | WriteOp::Clear(Collection::Set) => Op::SetWrite,
        WriteOp::ChangeMap { .. } | WriteOp::Clear(Collection::Map) => Op::MapWrite,
    }
}
