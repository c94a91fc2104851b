//! A write as the log carries it, and its result.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::model::tables::Effect;
use crate::{Collection, Dot, Element, Limits, Timestamp, TrimRange, VersionVector, Wall};

use super::{Edit, KeyChange, KeyUpdate, Life, Patch};

/// An atomic write of one key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Write {
    /// The key.
    pub key: Bytes,
    /// What to do.
    pub op: WriteOp,
    /// The latest timestamp that the client's session has seen. The write gets a later one.
    pub after: Timestamp,
    /// When the written data expires.
    pub expires: Option<Wall>,
    /// The write has no effect unless this holds.
    pub condition: Option<Condition>,
    /// Retries with the same idempotency key have no further effect.
    pub idempotency: Option<IdempotencyKey>,
}

impl Write {
    /// A write without options.
    pub fn new(key: Bytes, op: WriteOp) -> Self {
        Self {
            key,
            op,
            after: Timestamp::ZERO,
            expires: None,
            condition: None,
            idempotency: None,
        }
    }
}

/// A change of a key.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum WriteOp {
    /// Sets the value. In a `siblings` keyspace, this replaces the versions in the context. Without a context, it
    /// replaces none, or all if the write has a condition.
    Put {
        /// The value.
        value: Bytes,
        /// The causal context of the client's last read.
        context: Option<VersionVector>,
    },
    /// Deletes the value. In a `siblings` keyspace, this deletes the versions in the context. Without a context, it deletes all.
    Delete {
        /// The causal context of the client's last read.
        context: Option<VersionVector>,
    },
    /// Adds to the counter.
    Add(i64),
    /// Sets the counter to zero.
    ResetCounter,
    /// Changes the set. Members in both lists are added.
    ChangeSet {
        /// Members to add.
        add: Vec<Bytes>,
        /// Members to remove.
        remove: Vec<Bytes>,
    },
    /// Changes the map.
    ChangeMap {
        /// Value fields to set.
        put: Vec<(Bytes, Bytes)>,
        /// Counter fields to add to.
        add: Vec<(Bytes, i64)>,
        /// Fields to remove, both the value and the counter of that name.
        remove: Vec<Bytes>,
    },
    /// Removes all members or fields.
    Clear(Collection),
    /// Changes elements of a key. Imports delete fields with it. Up to cluster version 6, it was the effect of command batches.
    Change(Box<KeyChange>),
    /// The effect of command batches at cluster version 7. It is only replayed.
    Update(Box<KeyUpdate>),
    /// The effect of command batches at cluster version 8. It is only replayed.
    LifecycleUpdate(Box<KeyUpdate>, Life, Vec<TrimRange>),
    /// Flushes one database of a cache, or all: older keys are deleted when they arrive from other regions.
    Flush(Option<u8>),
    /// A compare-and-set of any element.
    Edit(Box<Edit>),
    /// Changes tables. The effects name their own keys.
    Tables(Vec<Effect>),
    /// Resets the counter or a counter field, and gives it a [base](crate::Sum::is_base).
    SetCounter(Element, i64),
    /// Like a [`WriteOp::Put`] of each value in a `siblings` keyspace, with the higher limits of a restore.
    PutSiblings {
        /// The values, the latest last.
        values: Vec<Bytes>,
        /// The versions that they replace.
        context: VersionVector,
    },
    /// The effect of command batches.
    CausalUpdate(
        #[serde(with = "crate::state::whole_update")] Box<KeyUpdate>,
        Life,
    ),
    /// Like [`WriteOp::CausalUpdate`], with [`Intent::dependent`](super::Intent::dependent).
    DependentUpdate(
        #[serde(with = "crate::state::whole_update")] Box<KeyUpdate>,
        Life,
        usize,
    ),
    /// Like [`WriteOp::DependentUpdate`]. The new string of the update is empty, and stands for the stored one with this patch.
    PatchedUpdate(
        #[serde(with = "crate::state::whole_update")] Box<KeyUpdate>,
        Life,
        usize,
        Box<Patch>,
    ),
}

impl WriteOp {
    /// The size of its names and values, in bytes.
    pub fn size(&self) -> usize {
        let all = |names: &[Bytes]| names.iter().map(Bytes::len).sum::<usize>();
        match self {
            Self::Put { value, .. } => value.len(),
            Self::ChangeSet { add, remove } => all(add) + all(remove),
            Self::ChangeMap { put, add, remove } => {
                let pairs = put.iter().map(|(name, value)| name.len() + value.len());
                let counters = add.iter().map(|(name, _)| name.len());
                pairs.chain(counters).sum::<usize>() + all(remove)
            }
            Self::Change(change) => change.size(),
            Self::PutSiblings { values, .. } => all(values),
            Self::SetCounter(counter, _) => counter.name().len(),
            Self::Edit(edit) => edit.size(),
            Self::Tables(effects) => effects.iter().map(Effect::size).sum(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _)
            | Self::DependentUpdate(update, ..) => update.elements.size(),
            Self::PatchedUpdate(update, .., patch) => update.elements.size() + patch.size(),
            Self::Delete { .. }
            | Self::Add(_)
            | Self::ResetCounter
            | Self::Clear(_)
            | Self::Flush(_) => 0,
        }
    }

    /// The number of members or fields that it changes.
    pub fn elements(&self) -> usize {
        match self {
            Self::ChangeSet { add, remove } => add.len() + remove.len(),
            Self::ChangeMap { put, add, remove } => put.len() + add.len() + remove.len(),
            Self::Change(change) => change.elements(),
            Self::Tables(effects) => effects.len(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _)
            | Self::DependentUpdate(update, ..)
            | Self::PatchedUpdate(update, ..) => update.elements.elements(),
            Self::Put { .. }
            | Self::Delete { .. }
            | Self::Add(_)
            | Self::ResetCounter
            | Self::Clear(_)
            | Self::Edit(_)
            | Self::SetCounter(..)
            | Self::PutSiblings { .. }
            | Self::Flush(_) => 1,
        }
    }

    /// The longest key, member or field that it may name, under a limit of `key_bytes_max`. What was stored under a higher limit can
    /// still be removed.
    pub fn name_bytes_max(&self, key_bytes_max: usize) -> usize {
        if self.frees_space() {
            key_bytes_max.max(Limits::KEY_BYTES_MAX)
        } else {
            key_bytes_max
        }
    }

    /// Whether it only removes data. Such a write is allowed when the disk is nearly full.
    pub fn frees_space(&self) -> bool {
        match self {
            Self::Delete { .. } | Self::ResetCounter | Self::Clear(_) | Self::Flush(_) => true,
            Self::ChangeSet { add, .. } => add.is_empty(),
            Self::ChangeMap { put, add, .. } => put.is_empty() && add.is_empty(),
            Self::Change(change) => change.put.is_empty() && change.add.is_empty(),
            Self::Update(update)
            | Self::LifecycleUpdate(update, ..)
            | Self::CausalUpdate(update, _)
            | Self::DependentUpdate(update, ..)
            | Self::PatchedUpdate(update, ..) => {
                update.elements.put.is_empty() && update.elements.add.is_empty()
            }
            Self::Edit(edit) => !matches!(**edit, Edit::Element { new: Some(_), .. }),
            Self::Put { .. }
            | Self::Add(_)
            | Self::SetCounter(..)
            | Self::PutSiblings { .. }
            | Self::Tables(_) => false,
        }
    }
}

/// A condition on a key's value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Condition {
    /// There is no value.
    Absent,
    /// The value has this ETag.
    Matches(Etag),
}

/// Identifies a state of a key's value: reads with equal ETags have seen the same versions.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Etag(pub u64);

/// An idempotency key, with which a client can safely retry a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct IdempotencyKey {
    /// The hash of the written key and the client's idempotency key.
    pub id: u128,
    /// Retries after this time may take effect again.
    pub expires: Wall,
}

/// The result of a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Written {
    /// Its timestamp. Later writes of the same partition and region have greater ones.
    pub timestamp: Timestamp,
    /// Identifies the change. `None` if the write changed nothing.
    pub dot: Option<Dot>,
    /// The new ETag of the value.
    pub etag: Option<Etag>,
    /// The new value of the counter, for [`WriteOp::Add`] and [`WriteOp::ResetCounter`].
    pub counter: Option<i128>,
}

/// Why the stored data does not allow a write.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Denied {
    /// The condition does not hold. Contains the ETag of the value, if there is one.
    Condition(Option<Etag>),
    /// The key would have too many siblings, or too large ones. Read it, then write with the causal context.
    Siblings,
    /// The region's share of the counter would overflow 64 bits.
    CounterRange,
    /// Another write had the same idempotency key.
    OtherWrite,
}
