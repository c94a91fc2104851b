//! All keys of a server, as its clients see them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use crate::allowed::{with_plain_scores, without_count};
use crate::connection::Connection;
use crate::replies::{Reply, Rule, TOLERANCE_MILLIS};

const DATABASES: u8 = 16;

/// The keys of all databases, with their types, values and times of expiry.
#[derive(Debug)]
pub struct Contents(BTreeMap<(u8, Vec<u8>), Key>);

#[derive(Debug)]
struct Key {
    kind: Reply,
    value: Reply,
    /// How the value is compared.
    rule: Rule,
    /// The deadline of the key, and those of its fields.
    expiry: Reply,
}

impl Contents {
    /// Reads a server. An error as a reply means that it is not ready, and has the kind `TimedOut`.
    pub fn read(address: &str) -> io::Result<Self> {
        let mut connection = Connection::open(address)?;
        let mut keys = BTreeMap::new();
        for database in 0..DATABASES {
            ask(&mut connection, "SELECT", database.to_string().as_bytes())?;
            for name in scan(&mut connection)? {
                let key = Key::read(&mut connection, &name)?;
                keys.insert((database, name), key);
            }
        }
        Ok(Self(keys))
    }

    /// The first key that differs, as each side has it. Times of expiry may differ by so many milliseconds.
    pub fn difference(&self, other: &Self, tolerance: i64) -> Option<(String, String)> {
        let mut names = self.0.keys().chain(other.0.keys());
        let name = names.find(|name| match (self.0.get(name), other.0.get(name)) {
            (Some(one), Some(other)) => !one.is_like(other, tolerance),
            _ => true,
        })?;
        Some((self.describe(name), other.describe(name)))
    }

    fn describe(&self, name: &(u8, Vec<u8>)) -> String {
        let found = self.0.get(name).map_or("missing".to_owned(), |key| {
            format!("{} {}, PEXPIRETIME {}", key.kind, key.value, key.expiry)
        });
        let (database, name) = (name.0, name.1.escape_ascii());
        format!("\"{name}\" in database {database}: {found}")
    }
}

impl Key {
    fn read(connection: &mut Connection, name: &[u8]) -> io::Result<Self> {
        let kind = ask(connection, "TYPE", name)?;
        let reads = [
            ("string", "GET", Rule::Equal),
            ("hash", "HGETALL", Rule::Pairs),
            ("list", "LRANGE 0 -1", Rule::Equal),
            ("set", "SMEMBERS", Rule::AnyOrder),
            ("zset", "ZRANGE 0 -1 WITHSCORES", Rule::Equal),
            ("stream", "XINFO STREAM FULL COUNT 0", Rule::Times),
        ];
        let read = reads.into_iter().find(|(of, ..)| kind.starts_with(of));
        let (_, command, rule) = read.unwrap_or(("none", "EXISTS", Rule::Equal));
        let mut value = without_count(&ask(connection, command, name)?);
        if kind.starts_with("zset") {
            value = with_plain_scores(&value);
        }
        let mut items = vec![ask(connection, "PEXPIRETIME", name)?];
        if kind.starts_with("hash") {
            items.extend(field_deadlines(connection, name, &value)?);
        }
        Ok(Self {
            kind,
            value,
            rule,
            expiry: Reply::Many { kind: b'*', items },
        })
    }

    fn is_like(&self, other: &Self, tolerance: i64) -> bool {
        self.kind == other.kind
            && self.rule.accepts(&self.value, &other.value)
            && Rule::Near(tolerance).accepts(&self.expiry, &other.expiry)
    }
}

/// The deadlines of the fields in a reply to `HGETALL`, in the order of their names. `None` if no field has one.
fn field_deadlines(
    connection: &mut Connection,
    key: &[u8],
    hash: &Reply,
) -> io::Result<Option<Reply>> {
    let Reply::Many { items, .. } = hash else {
        return Ok(None);
    };
    let mut names = BTreeSet::new();
    for item in items.iter().step_by(2) {
        if let Reply::One { text, .. } = item {
            names.insert(text.clone());
        }
    }

    let count = names.len().to_string();
    let start = [b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()].map(Vec::from);
    let words: Vec<Vec<u8>> = start.into_iter().chain(names).collect();
    connection.send([words.as_slice()].into_iter())?;

    // A server without deadlines of fields replies with an error.
    let reply = connection.receive()?;
    let has_deadline =
        matches!(&reply, Reply::Many { items, .. } if items.iter().any(|it| !it.starts_with("-")));
    Ok(has_deadline.then_some(reply))
}

/// Restores two replies to `DUMP` in a server, and returns their values if these differ.
pub(crate) fn compare_dumps(
    address: &str,
    dumps: [&[u8]; 2],
) -> io::Result<Option<(String, String)>> {
    let mut connection = Connection::open(address)?;
    let [ours, theirs] = dumps.map(|dump| {
        let words = [b"RESTORE", &b"restored"[..], b"0", dump].map(Vec::from);
        connection.send([words.as_slice()].into_iter())?;
        let reply = connection.receive()?;
        let key = Key::read(&mut connection, b"restored")?;
        connection.call("DEL restored")?;
        io::Result::Ok((
            format!("RESTORE in Redis: {reply}, {} {}", key.kind, key.value),
            key,
        ))
    });
    let (ours, theirs) = (ours?, theirs?);
    Ok((!ours.1.is_like(&theirs.1, TOLERANCE_MILLIS)).then_some((ours.0, theirs.0)))
}

/// Sends a command, with `first` after its name.
fn ask(connection: &mut Connection, command: &str, first: &[u8]) -> io::Result<Reply> {
    let mut words: Vec<Vec<u8>> = command.split(' ').map(Vec::from).collect();
    words.insert(
        1 + usize::from(command.starts_with("XINFO")),
        first.to_vec(),
    );
    connection.send([words.as_slice()].into_iter())?;
    let reply = connection.receive()?;
    // A key may get another type between two commands.
    if reply.is_error() && !reply.starts_with("WRONGTYPE") {
        let text = format!("{command}: {reply}");
        return Err(io::Error::new(io::ErrorKind::TimedOut, text));
    }
    Ok(reply)
}

/// The names in the selected database.
fn scan(connection: &mut Connection) -> io::Result<BTreeSet<Vec<u8>>> {
    let (mut names, mut cursor) = (BTreeSet::new(), b"0".to_vec());
    loop {
        let reply = ask(connection, "SCAN COUNT 1000", &cursor)?;
        let wrong = || io::Error::other(format!("SCAN: {reply}"));
        let Reply::Many { items, .. } = &reply else {
            return Err(wrong());
        };
        let [Reply::One { text: next, .. }, Reply::Many { items, .. }] = items.as_slice() else {
            return Err(wrong());
        };
        for item in items {
            let Reply::One { text, .. } = item else {
                return Err(wrong());
            };
            names.insert(text.clone());
        }
        if next == b"0" {
            return Ok(names);
        }
        cursor.clone_from(next);
    }
}
