//! The keys that a restore brings back.

use bytes::Bytes;
use clap::Args;
use sterna_client::internal::segment;
use sterna_command::Result;
use sterna_command::options::parse_name;
use sterna_wire::change_record::ChangeRecord;

/// The nodes scan the whole keyspace for each feed. So for more keys, one feed with all data is less work.
const FEEDS_MAX: usize = 10;

#[derive(Args, Clone, Debug)]
pub(crate) struct SelectionArgs {
    /// Make only this key as it was, of all types. What it has now is deleted. May be repeated
    #[arg(long, group = "some", value_name = "KEY")]
    key: Vec<String>,
    /// Make only the keys that begin with this string as they were. Those that the backup lacks are deleted
    #[arg(long, group = "some", value_parser = clap::builder::NonEmptyStringValueParser::new(), value_name = "TEXT")]
    prefix: Option<String>,
    /// The database of Redis clients that has these keys [default: 0]
    #[arg(long, requires = "some", value_parser = clap::value_parser!(u8).range(..16), value_name = "NUMBER")]
    pub(crate) database: Option<u8>,
    /// The keys or the prefix are written as hex digits, such as 00ff
    #[arg(long, requires = "some")]
    hex: bool,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Selection {
    All,
    /// All keys of a database, as a `FLUSHDB` has deleted them.
    Database(u8),
    /// These keys of a database.
    Keys(u8, Vec<Bytes>),
    /// The keys of a database that begin with these bytes.
    Prefix(u8, Bytes),
}

impl SelectionArgs {
    /// The selected keys. They are in `database` unless the user has named another.
    pub(crate) fn selection(&self, database: u8) -> Result<Selection> {
        let database = self.database.unwrap_or(database);
        let parse = |text: &String| parse_name(text, self.hex);
        Ok(match &self.prefix {
            Some(prefix) => Selection::Prefix(database, parse(prefix)?),
            None if self.key.is_empty() => Selection::All,
            None => Selection::Keys(
                database,
                self.key.iter().map(parse).collect::<Result<_, _>>()?,
            ),
        })
    }
}

impl Selection {
    /// Whether the user has named the keys, and so allowed to delete them.
    pub(crate) fn is_named(&self) -> bool {
        match self {
            Self::All | Self::Database(_) => false,
            Self::Keys(..) | Self::Prefix(..) => true,
        }
    }

    /// The only database with selected keys.
    pub(crate) fn database(&self) -> Option<u8> {
        match self {
            Self::All => None,
            Self::Database(it) | Self::Keys(it, _) | Self::Prefix(it, _) => Some(*it),
        }
    }

    pub(crate) fn contains(&self, record: &ChangeRecord) -> bool {
        self.has_key(record.database, &record.key)
    }

    pub(crate) fn has_key(&self, database: u8, key: &[u8]) -> bool {
        match self {
            Self::All => true,
            Self::Database(selected) => database == *selected,
            Self::Keys(selected, keys) => {
                database == *selected && keys.iter().any(|it| **it == *key)
            }
            Self::Prefix(selected, prefix) => database == *selected && key.starts_with(prefix),
        }
    }

    /// The parameters of feeds that together have these keys, and few others. A feed can only select in database 0.
    pub(crate) fn feed_parameters(&self) -> Vec<String> {
        let only = |prefix: &Bytes| format!("&prefix={}", segment(prefix));
        match self {
            Self::Prefix(0, prefix) => vec![only(prefix)],
            Self::Keys(0, keys) if keys.len() <= FEEDS_MAX => keys.iter().map(only).collect(),
            Self::All | Self::Database(_) | Self::Keys(..) | Self::Prefix(..) => {
                vec![String::new()]
            }
        }
    }
}
