//! The record that says whose store this is.

use sterna_core::node::DiskId;
use sterna_core::{ColumnFamily, NodeId};

use super::options::StoreOptions;
use crate::database::{Change, Engine};
use crate::disk::{Error, Tail, strip_checksum};

/// The key of the [`StoreIdent`].
pub(crate) const IDENTITY: &[u8] = b"i";

/// The node and disk that a store belongs to. Every checkpoint updates this record.
pub(crate) struct StoreIdent {
    pub(super) node: NodeId,
    pub(super) partitions: u16,
    pub(crate) disk: DiskId,
    /// The number of the last batch.
    pub(crate) number: u64,
}

impl StoreIdent {
    /// Writes the first batch of a new database. It is synced before any other node learns the disk id.
    pub(super) fn create(
        engine: &Engine,
        options: &StoreOptions,
        disk: DiskId,
    ) -> Result<Self, Error> {
        let identity = Self {
            node: options.node,
            partitions: options.partitions,
            disk,
            number: 1,
        };
        engine.commit([identity.change()], identity.tail())?;
        Ok(identity)
    }

    fn to_bytes(&self) -> Vec<u8> {
        let mut out = self.node.0.to_be_bytes().to_vec();
        out.extend(self.partitions.to_be_bytes());
        out.extend(self.disk.0.to_be_bytes());
        out.extend(self.number.to_be_bytes());
        let sum = xxhash_rust::xxh3::xxh3_64(&out);
        out.extend(sum.to_be_bytes());
        out
    }

    pub(crate) fn change(&self) -> (ColumnFamily, Change) {
        (
            ColumnFamily::Meta,
            (IDENTITY.into(), Some(self.to_bytes().into())),
        )
    }

    pub(crate) fn tail(&self) -> Tail {
        Tail {
            source: u64::from(self.disk.0),
            position: self.number,
        }
    }

    pub(super) fn parse(bytes: &[u8]) -> Result<Self, Error> {
        let what = "the identity of the store fails its checksum";
        let fields = strip_checksum(bytes).ok_or(Error::Corrupt { what })?;
        Self::parse_fields(fields).ok_or_else(|| Error::Newer {
            what: format!(
                "the identity of the store has {} bytes, and this release reads 18",
                fields.len()
            ),
        })
    }

    fn parse_fields(fields: &[u8]) -> Option<Self> {
        let (node, rest) = fields.split_first_chunk::<4>()?;
        let (partitions, rest) = rest.split_first_chunk::<2>()?;
        let (disk, rest) = rest.split_first_chunk::<4>()?;
        Some(Self {
            node: NodeId(u32::from_be_bytes(*node)),
            partitions: u16::from_be_bytes(*partitions),
            disk: DiskId(u32::from_be_bytes(*disk)),
            number: u64::from_be_bytes(rest.try_into().ok()?),
        })
    }
}
