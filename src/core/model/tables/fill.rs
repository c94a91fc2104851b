//! A *fill* is a hidden generation of a table, which a restore writes and then switches to.
//!
//! Its state is in [records](FillRecord) that are stored, copied and merged like definitions, under names that no table can have.

use serde::{Deserialize, Serialize};

use super::{Definition, TableRef, TableVersion};

/// Begins the names of all [`FillRecord`]s. It sorts after the characters in the names of tables.
const RESERVED: u8 = b'~';

/// Identifies a fill.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FillId<'a> {
    /// The name of the table.
    pub table: &'a str,
    /// The generation that is filled.
    pub generation: u64,
}

/// The records of a fill in each partition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FillRecord {
    /// Has the future schema and description. It is live while the fill is open, and its `created` is the start of its lease.
    State,
    /// The filling region writes this before the first item. Its dot names the incarnation of the partition that gets the items.
    Start,
    /// The filling region writes this after the last item, and only replication spreads it. So a partition that has it has all items.
    Seal,
    /// Written with the generation's first definition. In the change log, it stands for all items, which the feed has hidden so far.
    Switch,
}

/// A task for the deciding partition. The numbers are the ids of restores, which have at most one fill for each table.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum FillTask {
    /// Opens a fill for the restore in [`Definition::request`], and abandons any other fill of the table. Gets its state.
    Begin(Definition),
    /// Renews the lease. Gets the state.
    Renew(String, u128),
    /// Makes the fill the table, if this is its generation, which the sender has sealed. Gets the table's definition.
    Switch(String, u128, Option<u64>),
    /// Abandons the fill, unless it has ended. Gets the state.
    Abandon(String, u128),
    /// Abandons fills whose leases have ended.
    Expire,
}

impl<'a> FillId<'a> {
    /// The generations of fills are the multiples of this. So `CreateTable`, which adds 1, never meets the items of a fill, and a region
    /// that has nothing but an item knows that it belongs to one.
    pub const GENERATION_STEP: u64 = 1_000_000_000;
    /// The revision of the state after the fill has become the table.
    pub const SWITCHED: u32 = TableVersion::DROPPING;
    /// The revision of the state if the fill will never become the table.
    pub const ABANDONED: u32 = TableVersion::DROPPED;

    /// The fill that makes or has made a generation, unless `CreateTable` has.
    pub fn of(table: &'a str, generation: u64) -> Option<Self> {
        let is_fill = generation > 0
            && generation.is_multiple_of(Self::GENERATION_STEP)
            && !FillRecord::is_reserved(table.as_bytes());
        is_fill.then_some(Self { table, generation })
    }

    /// The name of one of its records.
    pub fn name(self, record: FillRecord) -> String {
        format!("{}{}/{}", record.prefix(), self.table, self.generation)
    }

    /// One of its records, with nothing but a version.
    pub fn record(self, record: FillRecord, revision: u32) -> Definition {
        let mut definition = Definition::missing(&self.name(record));
        definition.table.version = TableVersion {
            generation: self.generation,
            revision,
        };
        definition
    }

    /// How writes name the hidden table: with revision 0, which no definition has.
    pub fn hidden_table(self) -> TableRef {
        TableRef {
            name: self.table.to_owned(),
            version: TableVersion {
                generation: self.generation,
                revision: 0,
            },
        }
    }
}

impl FillRecord {
    /// Whether a name is that of such a record, and not of a table.
    pub fn is_reserved(name: &[u8]) -> bool {
        name.first() == Some(&RESERVED)
    }

    /// What the names of these records begin with.
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::State => "~fill/",
            Self::Start => "~start/",
            Self::Seal => "~seal/",
            Self::Switch => "~switch/",
        }
    }

    /// The fill, if this is the name of such a record.
    pub fn parse(self, name: &str) -> Option<FillId<'_>> {
        let (table, generation) = name.strip_prefix(self.prefix())?.split_once('/')?;
        FillId::of(table, generation.parse().ok()?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_names_of_records_lead_back_to_their_fill() {
        let fill = FillId::of("orders", 2_000_000_000).unwrap();
        for (record, name) in [
            (FillRecord::State, "~fill/orders/2000000000"),
            (FillRecord::Start, "~start/orders/2000000000"),
            (FillRecord::Seal, "~seal/orders/2000000000"),
            (FillRecord::Switch, "~switch/orders/2000000000"),
        ] {
            assert_eq!(fill.name(record), name);
            assert_eq!(record.parse(name), Some(fill));
            assert_eq!(FillId::of(name, fill.generation), None);
        }

        for generation in [0, 1, 2_000_000_001] {
            assert_eq!(FillId::of("orders", generation), None);
        }
    }
}
