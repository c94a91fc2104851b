//! `LCS`: the longest common subsequence of two strings.

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::value::{Kind as _, Text};

/// The limit on the product of the two lengths. Each cell of the table takes four bytes.
const CELLS_MAX: usize = 16 << 20;

pub(super) const COMMANDS: &[Command] = &[Command::read("lcs", -3, Keys::FIRST_TWO, lcs)];

/// The LCS length for each pair of prefixes of two strings.
struct Table {
    width: usize,
    cells: Vec<u32>,
}

impl Table {
    fn new(a: &[u8], b: &[u8]) -> Self {
        let width = b.len() + 1;
        let mut cells = vec![0; width];
        let mut above = cells.clone();
        for byte in a {
            let mut row = Vec::with_capacity(width);
            let mut left = 0;
            row.push(left);
            for (other, pair) in b.iter().zip(above.windows(2)) {
                let (diagonal, up) = match pair {
                    [diagonal, up] => (*diagonal, *up),
                    _ => (0, 0),
                };
                left = if byte == other {
                    diagonal + 1
                } else {
                    up.max(left)
                };
                row.push(left);
            }
            cells.extend_from_slice(&row);
            above = row;
        }
        Self { width, cells }
    }

    fn get(&self, a: usize, b: usize) -> u32 {
        let cell = self.cells.get(a * self.width + b);
        cell.copied().unwrap_or(0)
    }
}

/// A part that both strings have: where it begins in each of them, and its length.
struct Match {
    a: usize,
    b: usize,
    length: usize,
}

/// The parts of the longest common subsequence, the last one first.
fn matches(a: &[u8], b: &[u8], table: &Table) -> Vec<Match> {
    let (mut i, mut j) = (a.len(), b.len());
    let mut found: Vec<Match> = Vec::new();
    while i > 0 && j > 0 {
        if a.get(i - 1) == b.get(j - 1) {
            match found.last_mut() {
                Some(last) if (last.a, last.b) == (i, j) => {
                    (last.a, last.b) = (i - 1, j - 1);
                    last.length += 1;
                }
                _ => found.push(Match {
                    a: i - 1,
                    b: j - 1,
                    length: 1,
                }),
            }
            (i, j) = (i - 1, j - 1);
        } else if table.get(i - 1, j) > table.get(i, j - 1) {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    found
}

fn lcs(db: &mut Db<'_>, mut arguments: Arguments<'_>) -> Result<Reply> {
    let mut next_text = || {
        let Some(value) = db.value(arguments.next()?)? else {
            return Ok(Bytes::new());
        };
        Text::of(value).map(Text::get).ok_or(Error::new(
            "ERR The specified keys must contain string values",
        ))
    };
    let (a, b) = (next_text()?, next_text()?);
    let (mut wants_length, mut wants_matches) = (false, false);
    let (mut has_lengths, mut least) = (false, 0);
    while !arguments.is_empty() {
        if arguments.accept("len") {
            wants_length = true;
        } else if arguments.accept("idx") {
            wants_matches = true;
        } else if arguments.accept("withmatchlen") {
            has_lengths = true;
        } else if arguments.accept("minmatchlen") && !arguments.is_empty() {
            least = usize::try_from(arguments.integer()?).unwrap_or(0);
        } else {
            return Err(Error::SYNTAX);
        }
    }
    if wants_length && wants_matches {
        return Err(Error::new(
            "ERR If you want both the length and indexes, please just use IDX.",
        ));
    }
    if a.len().saturating_mul(b.len()) > CELLS_MAX {
        return Err(Error::new(
            "ERR Insufficient memory, failed allocating transient memory for LCS",
        ));
    }
    let table = Table::new(&a, &b);
    let length = Reply::Integer(i64::from(table.get(a.len(), b.len())));
    if wants_length {
        return Ok(length);
    }
    let found = matches(&a, &b, &table);
    if !wants_matches {
        let parts = found.iter().rev();
        let parts = parts.filter_map(|part| a.get(part.a..part.a + part.length));
        return Ok(Reply::Bulk(Bytes::from(parts.collect::<Vec<_>>().concat())));
    }
    let found = found.into_iter().filter(|part| part.length >= least);
    let found = found.map(|part| {
        let range = |start: usize| {
            let end = start + part.length - 1;
            Reply::Array(vec![Reply::count(start), Reply::count(end)])
        };
        let mut reply = vec![range(part.a), range(part.b)];
        if has_lengths {
            reply.push(Reply::count(part.length));
        }
        Reply::Array(reply)
    });
    let found = Reply::Array(found.collect());
    Ok(Reply::Map(vec![
        (Reply::Bulk("matches".into()), found),
        (Reply::Bulk("len".into()), length),
    ]))
}
