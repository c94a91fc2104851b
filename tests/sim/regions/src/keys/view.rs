//! What clients see of a key, found out with their commands.

use std::collections::BTreeSet;
use std::fmt;

use bytes::Bytes;

use crate::network::SimResult;

/// A command with its arguments.
pub(super) type Words = Vec<String>;

/// The types, in the order in which one hides the others.
const TYPES: [&str; 6] = ["string", "hash", "set", "zset", "stream", "list"];

/// The commands that read everything of a key. Those for other types fail.
const READS: [&str; 8] = [
    "TYPE k",
    "PEXPIRETIME k",
    "GET k",
    "HGETALL k",
    "SMEMBERS k",
    "ZRANGE k 0 -1 WITHSCORES",
    "XRANGE k - +",
    "LRANGE k 0 -1",
];

#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct View {
    /// The index in [`TYPES`]. `None` if the key does not exist.
    pub(super) key_type: Option<usize>,
    /// In milliseconds since 1970.
    pub(super) deadline: Option<u64>,
    /// Names and values. A member of a set has no value; a string and an item have no name.
    pub(super) parts: Vec<(String, String)>,
}

/// Something that one command has written. Every command writes another value, or another digit of a number in base 4.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Item {
    pub(super) key_type: usize,
    pub(super) name: String,
    pub(super) token: String,
}

pub(super) fn words(command: &str) -> Words {
    command.split(' ').map(str::to_owned).collect()
}

impl View {
    /// The commands whose replies [`View::parse`] takes.
    pub(super) fn commands(key: &str) -> impl Iterator<Item = Words> {
        READS.into_iter().map(move |read| {
            let words = read.split(' ');
            let words = words.map(|word| if word == "k" { key } else { word });
            words.map(str::to_owned).collect()
        })
    }

    /// Takes the replies to [`View::commands`].
    pub(super) fn parse(replies: &mut Replies<'_>) -> SimResult<Self> {
        let (name, deadline) = (replies.next()?.concat(), replies.next()?.concat());
        let mut view = Self {
            key_type: TYPES.iter().position(|known| *known == name),
            deadline: deadline.parse().ok(),
            parts: Vec::new(),
        };
        for kind in TYPES {
            let texts = replies.next()?;
            if kind != name {
                continue;
            }
            let width = match kind {
                "hash" | "zset" => 2,
                "stream" => 3,
                _ => 1,
            };
            for part in texts.chunks(width) {
                let text = |text: Option<&&str>| text.copied().unwrap_or_default().to_owned();
                view.parts.push(match kind {
                    "string" | "list" => (String::new(), text(part.last())),
                    "set" => (text(part.first()), String::new()),
                    _ => (text(part.first()), text(part.last())),
                });
            }
            if matches!(kind, "hash" | "set") {
                view.parts.sort_unstable();
            }
        }
        Ok(view)
    }

    pub(super) fn type_name(&self) -> &'static str {
        let name = self.key_type.and_then(|index| TYPES.get(index));
        name.copied().unwrap_or("none")
    }

    /// What is left of it at a later time, in microseconds.
    pub(super) fn aged(self, now: u64) -> Self {
        let has_expired = self.deadline.is_some_and(|at| at <= now / 1000);
        if has_expired { Self::default() } else { self }
    }

    pub(super) fn elements(&self) -> BTreeSet<Item> {
        let mut elements = BTreeSet::new();
        for (name, value) in &self.parts {
            let tokens = match value.parse::<u64>() {
                Ok(number) => (0..32)
                    .filter(|digit| number >> (2 * digit) & 3 != 0)
                    .map(|digit| (1_u64 << (2 * digit)).to_string())
                    .collect(),
                Err(_) => vec![value.clone()],
            };
            elements.extend(tokens.into_iter().map(|token| Item {
                key_type: self.key_type.unwrap_or(0),
                name: name.clone(),
                token,
            }));
        }
        elements
    }
}

impl fmt::Display for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.type_name())?;
        let texts = self.parts.iter().flat_map(|(name, value)| [name, value]);
        for text in texts.filter(|text| !text.is_empty()) {
            write!(f, " {text}")?;
        }
        self.deadline.map_or(Ok(()), |at| write!(f, " until {at}"))
    }
}

/// Replies in version 2 of the protocol. No text in them has a line break.
pub(super) struct Replies<'a>(std::str::Lines<'a>);

impl<'a> Replies<'a> {
    pub(super) fn new(replies: &'a Bytes) -> Self {
        Self(std::str::from_utf8(replies).unwrap_or_default().lines())
    }

    /// Passes over the head of an array, such as that of a transaction.
    pub(super) fn enter(&mut self) {
        self.0.next();
    }

    /// All texts and numbers in the next reply.
    pub(super) fn next(&mut self) -> SimResult<Vec<&'a str>> {
        let (mut texts, mut missing) = (Vec::new(), 1);
        while missing > 0 {
            missing -= 1;
            let line = self.0.next().and_then(|line| line.split_at_checked(1));
            match line.ok_or("a reply is missing")? {
                ("$" | "*", "-1") => {}
                ("*", count) => missing += count.parse().unwrap_or(0),
                ("$", _) => texts.extend(self.0.next()),
                (_, text) => texts.push(text),
            }
        }
        Ok(texts)
    }
}
