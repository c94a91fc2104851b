//! The protocols that a plan can measure, and what each of them offers.

use clap::ValueEnum;
use serde::Serialize;
use sterna_command::options::DEFAULT_KEYSPACE;
use sterna_core::Consistency::{self, AllRegions, Eventual, Regional};

#[derive(Clone, Copy, PartialEq, Debug, Serialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(super) enum Protocol {
    /// GET and PUT
    Http,
    /// GET and SET, also with STERNA.WAIT and STERNA.SESSION
    Redis,
    /// Reads and writes of items in a table
    #[value(alias = "tables")]
    Dynamodb,
}

impl Protocol {
    /// The keyspace that is not strong.
    pub(super) fn keyspace(self) -> &'static str {
        match self {
            Self::Http => DEFAULT_KEYSPACE,
            Self::Redis => "redis",
            Self::Dynamodb => "tables",
        }
    }

    /// The merge rule of its keyspaces.
    pub(super) fn merge(self) -> &'static str {
        match self {
            Self::Http => "lww",
            Self::Redis => "redis",
            Self::Dynamodb => "tables",
        }
    }

    /// Whether a client can read at this level in a keyspace that is not strong.
    pub(super) fn reads_at(self, level: Consistency) -> bool {
        self == Self::Http || level == Regional
    }

    /// Whether a client can write at this level in such a keyspace. A Redis client gets `all_regions` with `STERNA.WAIT`.
    pub(super) fn writes_at(self, level: Consistency) -> bool {
        self.reads_at(level) || (self, level) == (Self::Redis, AllRegions)
    }

    pub(super) fn has_sessions(self) -> bool {
        self != Self::Dynamodb
    }

    /// The level of the reads that look for a write of another region: the cheapest one.
    pub(super) fn lag_level(self) -> Consistency {
        if self.reads_at(Eventual) {
            Eventual
        } else {
            Regional
        }
    }
}
