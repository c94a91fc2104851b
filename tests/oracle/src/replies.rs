//! Replies in RESP2 and RESP3, and when two of them are equal.

use std::fmt;

use crate::allowed::without_activity;

/// Each server takes the time from its own clock, when it gets the command.
pub(crate) const TOLERANCE_MILLIS: i64 = 5_000;

/// A reply. `kind` is the character with which it begins.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Reply {
    /// A line or a text.
    One { kind: u8, text: Vec<u8> },
    /// An array, a map, a set or a push message. A map has two items for each pair.
    Many { kind: u8, items: Vec<Self> },
    /// `$-1` or `*-1`.
    Null { kind: u8 },
}

/// How replies are compared. Errors must always be equal.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Rule {
    Equal,
    AnyOrder,
    Pairs,
    Scan,
    ScanPairs,
    /// Numbers may differ by so much.
    Near(i64),
    /// The times of consumers and of pending entries may differ by a few seconds.
    Times,
    /// As `Form`. At the end, Redis restores both replies.
    Dump,
    Form,
    /// As `Form`; then the key is deleted.
    Pop,
    Success,
}

impl Rule {
    /// The rule with this name in `commands.txt`.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Some(match name {
            "any order" => Self::AnyOrder,
            "pairs" => Self::Pairs,
            "scan" => Self::Scan,
            "scan pairs" => Self::ScanPairs,
            "seconds" => Self::Near(5),
            "millis" => Self::Near(TOLERANCE_MILLIS),
            "times" => Self::Times,
            "dump" => Self::Dump,
            "form" => Self::Form,
            "pop" => Self::Pop,
            "success" => Self::Success,
            _ => return None,
        })
    }

    /// Whether two replies are equal for a client.
    pub(crate) fn accepts(self, ours: &Reply, theirs: &Reply) -> bool {
        if ours == theirs {
            return true;
        }
        if ours.is_error() || theirs.is_error() {
            return false;
        }
        match self {
            Self::Equal => false,
            Self::AnyOrder => ours.sorted(1) == theirs.sorted(1),
            Self::Pairs => ours.sorted(2) == theirs.sorted(2),
            Self::Scan => ours.is_same_page(theirs, Self::AnyOrder),
            Self::ScanPairs => ours.is_same_page(theirs, Self::Pairs),
            Self::Near(distance) => ours.is_near(theirs, distance),
            Self::Times => without_activity(ours).is_same_but_for_times(&without_activity(theirs)),
            Self::Dump | Self::Form | Self::Pop => ours.form() == theirs.form(),
            Self::Success => true,
        }
    }
}

impl Reply {
    pub(crate) fn is_error(&self) -> bool {
        matches!(self, Self::One { kind: b'-', .. })
    }

    /// Whether the text begins so.
    pub(crate) fn starts_with(&self, start: &str) -> bool {
        matches!(self, Self::One { text, .. } if text.starts_with(start.as_bytes()))
    }

    /// The items in order, taken in groups of this size. In RESP3 pairs may be arrays; they stay whole.
    fn sorted(&self, size: usize) -> Option<(u8, Vec<Vec<Self>>)> {
        let Self::Many { kind, items } = self else {
            return None;
        };
        let is_nested = matches!(items.first(), Some(Self::Many { .. }));
        let groups = items.chunks(if is_nested { 1 } else { size });
        let mut groups: Vec<Vec<Self>> = groups.map(<[Self]>::to_vec).collect();
        groups.sort();
        Some((*kind, groups))
    }

    fn is_same_page(&self, other: &Self, rule: Rule) -> bool {
        let (Self::Many { items, .. }, Self::Many { items: others, .. }) = (self, other) else {
            return false;
        };
        match (items.as_slice(), others.as_slice()) {
            ([cursor, page], [other_cursor, other_page]) => {
                cursor == other_cursor && rule.accepts(page, other_page)
            }
            _ => false,
        }
    }

    fn is_near(&self, other: &Self, distance: i64) -> bool {
        if let (Self::Many { items, .. }, Self::Many { items: others, .. }) = (self, other) {
            let mut pairs = items.iter().zip(others);
            return self.form() == other.form() && pairs.all(|(a, b)| a.is_near(b, distance));
        }
        match (self.positive(), other.positive()) {
            (Some(one), Some(other)) => (one - other).abs() <= distance,
            _ => self == other,
        }
    }

    /// A time stands after its name, or before the count of deliveries that ends a pending entry.
    fn is_same_but_for_times(&self, other: &Self) -> bool {
        let (
            Self::Many { kind, items },
            Self::Many {
                kind: other_kind,
                items: others,
            },
        ) = (self, other)
        else {
            return self == other;
        };
        let is_name = |item: &Self| item.starts_with("idle") || item.starts_with("seen-time");
        let time = match items.as_slice() {
            [
                Self::One { kind: b'$', .. },
                ..,
                Self::One { kind: b':', .. },
                Self::One { kind: b':', .. },
            ] => Some(items.len() - 2),
            _ => items.iter().position(is_name).map(|name| name + 1),
        };
        let is_same =
            |(index, (one, other)): (usize, (&Self, &Self))| match (one.integer(), other.integer())
            {
                (Some(one), Some(other)) if time == Some(index) => {
                    (one - other).abs() <= TOLERANCE_MILLIS
                }
                _ => one.is_same_but_for_times(other),
            };
        kind == other_kind
            && items.len() == others.len()
            && items.iter().zip(others).enumerate().all(is_same)
    }

    /// Whether it tells a client to drop keys from its cache.
    pub(crate) fn is_invalidation(&self) -> bool {
        matches!(self, Self::Many { kind: b'>', items } if items.first().is_some_and(|item| item.starts_with("invalidate")))
    }

    fn positive(&self) -> Option<i64> {
        self.integer().filter(|number| *number > 0)
    }

    fn integer(&self) -> Option<i64> {
        let Self::One { kind: b':', text } = self else {
            return None;
        };
        std::str::from_utf8(text).ok()?.parse().ok()
    }

    /// The type, and the number and types of items.
    fn form(&self) -> (u8, Option<Vec<u8>>) {
        match self {
            Self::One { kind, .. } => (*kind, None),
            Self::Null { kind } => (*kind, Some(Vec::new())),
            Self::Many { kind, items } => (
                *kind,
                Some(items.iter().map(|item| item.form().0).collect()),
            ),
        }
    }

    /// Reads a reply from the start of a buffer: `None` if it is not complete yet, otherwise also its length.
    pub(crate) fn read(buffer: &[u8]) -> Result<Option<(Self, usize)>, String> {
        let Some(end) = buffer.windows(2).position(|pair| pair == b"\r\n") else {
            return Ok(None);
        };
        let (line, rest) = buffer.split_at(end);
        let rest = rest.get(2..).unwrap_or_default();
        let Some((&kind, line)) = line.split_first() else {
            return Err("an empty line instead of a reply".to_owned());
        };
        let mut used = end + 2;
        let length = || -> Result<Option<usize>, String> {
            let text = String::from_utf8_lossy(line);
            if text == "-1" {
                return Ok(None);
            }
            let length = text.parse();
            length
                .map(Some)
                .map_err(|error| format!("no length: {text}: {error}"))
        };
        let reply = match kind {
            b'+' | b'-' | b':' | b',' | b'#' | b'_' | b'(' => Self::One {
                kind,
                text: line.to_vec(),
            },
            b'$' | b'=' | b'!' => {
                let Some(length) = length()? else {
                    return Ok(Some((Self::Null { kind }, used)));
                };
                let (Some(text), Some(after)) = (rest.get(..length), rest.get(length..length + 2))
                else {
                    return Ok(None);
                };
                if after != b"\r\n" {
                    return Err("a text that is longer than it says".to_owned());
                }
                used += length + 2;
                Self::One {
                    kind,
                    text: text.to_vec(),
                }
            }
            b'*' | b'%' | b'~' | b'>' => {
                let Some(length) = length()? else {
                    return Ok(Some((Self::Null { kind }, used)));
                };
                let count = if kind == b'%' { length * 2 } else { length };
                let mut items = Vec::new();
                for _ in 0..count {
                    let Some((item, length)) = Self::read(buffer.get(used..).unwrap_or_default())?
                    else {
                        return Ok(None);
                    };
                    items.push(item);
                    used += length;
                }
                Self::Many { kind, items }
            }
            other => return Err(format!("a reply that begins with byte {other}")),
        };
        Ok(Some((reply, used)))
    }
}

/// Bytes as `redis-cli` takes them.
pub(crate) struct Quoted<'a>(pub(crate) &'a [u8]);

impl fmt::Display for Quoted<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"'\\".contains(byte);
        if !self.0.is_empty() && self.0.iter().all(is_plain) {
            return f.write_str(&String::from_utf8_lossy(self.0));
        }
        write!(
            f,
            "\"{}\"",
            self.0.escape_ascii().to_string().replace("\\'", "'")
        )
    }
}

/// One line: the kind, then the content.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::One { kind, text } if b"$=".contains(kind) => {
                write!(f, "{}{}", char::from(*kind), Quoted(text))
            }
            Self::One { kind, text } => write!(f, "{}{}", char::from(*kind), text.escape_ascii()),
            Self::Null { kind } => write!(f, "{}-1", char::from(*kind)),
            Self::Many { kind, items } => {
                write!(f, "{}[", char::from(*kind))?;
                for (index, item) in items.iter().enumerate() {
                    let space = if index == 0 { "" } else { " " };
                    write!(f, "{space}{item}")?;
                }
                f.write_str("]")
            }
        }
    }
}
