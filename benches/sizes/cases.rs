//! The cases of `cases.txt`, and their data.

use std::io;

use crate::client::Client;

/// Elements in one command that loads them.
const ELEMENTS_PER_COMMAND: usize = 1000;

/// What a case runs on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Data {
    Hash,
    Set,
    SortedSet,
    List,
    Stream,
    /// Many small keys.
    Keys,
}

pub(crate) struct Case {
    pub(crate) data: Data,
    pub(crate) command: &'static str,
    pub(crate) is_linear: bool,
    /// It removes or writes so much that the data cannot be used again.
    pub(crate) is_destructive: bool,
}

/// The cases, and the commands for which the file says why they have none.
pub(crate) fn read() -> io::Result<(Vec<Case>, Vec<&'static str>)> {
    let (mut cases, mut excused, mut section) = (Vec::new(), Vec::new(), None);
    let lines = include_str!("cases.txt").lines();
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let wrong = || io::Error::other(format!("cases.txt: cannot read `{line}`"));
        if line.starts_with('[') {
            let is_named = |data: &Data| line.trim_matches(['[', ']']) == data.name();
            section = Data::ALL.into_iter().find(is_named);
        } else if let Some(data) = section {
            let (marks, command) = line.split_once(' ').ok_or_else(wrong)?;
            cases.push(Case {
                data,
                command: command.trim(),
                is_linear: marks.starts_with('n'),
                is_destructive: marks.ends_with('!'),
            });
        } else {
            let (_reason, names) = line.split_once(": ").ok_or_else(wrong)?;
            excused.extend(names.split(' '));
        }
    }
    Ok((cases, excused))
}

impl Case {
    pub(crate) fn is_of(&self, name: &str) -> bool {
        let first = self.command.split(' ').next();
        first.is_some_and(|first| first.eq_ignore_ascii_case(name))
    }
}

/// Replaces the placeholders in a command. `serial` moves the position, so that a repeated removal finds an element.
pub(crate) fn fill_in(command: &str, size: usize, serial: usize) -> String {
    let (middle, most) = (size / 2 + serial % (size / 4), size * 99 / 100);
    command
        .replace("{i}", &middle.to_string())
        .replace("{member}", &member(middle))
        .replace("{most}", &most.to_string())
        .replace("{most-member}", &member(most))
}

/// Names sort like their positions.
fn member(position: usize) -> String {
    format!("m{position:08}")
}

impl Data {
    pub(crate) const ALL: [Self; 6] = [
        Self::Hash,
        Self::Set,
        Self::SortedSet,
        Self::List,
        Self::Stream,
        Self::Keys,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::List => "list",
            Self::Stream => "stream",
            Self::Keys => "keys",
        }
    }

    /// A read that brings the data into memory, before a case that can run only once.
    pub(crate) fn warm_up(self) -> &'static str {
        match self {
            Self::Hash => "HRANDFIELD hash",
            Self::Set => "SRANDMEMBER set",
            Self::SortedSet => "ZRANK zset {member}",
            Self::List => "LPOS list none",
            Self::Stream => "XINFO STREAM stream",
            Self::Keys => "KEYS none*",
        }
    }

    /// Writes the data, in place of what earlier cases have left.
    pub(crate) fn load(self, client: &mut Client, size: usize) -> io::Result<()> {
        let key = self.name();
        client.require(&[format!("DEL {key} {key}-few {key}-new")])?;
        client.require(&self.writes(&format!("{key}-few"), &[1000, 1001, 1002]))?;
        let positions: Vec<usize> = (0..size).collect();
        let mut chunks = positions.chunks(ELEMENTS_PER_COMMAND);
        chunks.try_for_each(|chunk| client.require(&self.writes(key, chunk)))
    }

    fn writes(self, key: &str, positions: &[usize]) -> Vec<String> {
        let one = |start: String, element: fn(usize) -> String| {
            let elements: Vec<String> = positions.iter().copied().map(element).collect();
            vec![format!("{start} {}", elements.join(" "))]
        };
        match self {
            Self::Hash => one(format!("HSET {key}"), |at| format!("{} 1", member(at))),
            Self::Set => one(format!("SADD {key}"), member),
            Self::SortedSet => one(format!("ZADD {key}"), |at| format!("{at} {}", member(at))),
            Self::List => one(format!("RPUSH {key}"), member),
            Self::Keys => one("MSET".to_owned(), |at| format!("{} 1", member(at))),
            Self::Stream => (positions.iter())
                .map(|at| format!("XADD {key} {at}-1 field 1"))
                .collect(),
        }
    }
}
