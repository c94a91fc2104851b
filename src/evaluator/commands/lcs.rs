//! `LCS`: the longest common subsequence of two strings.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::Reply;

use super::arguments::Arguments;
use super::{Command, Keys};
use crate::db::Db;
use crate::error::{Error, Result};
use crate::types::text::Text;
use crate::types::value::Kind as _;

/// The limit on the product of the two lengths. Each cell of the table takes a bit.
const CELLS_MAX: usize = 16 << 20;

pub(super) const COMMANDS: &[Command] = &[Command::read("lcs", -3, Keys::FIRST_TWO, lcs)];

/// The LCS length for each pair of prefixes of two strings, computed for 64 cells at a time.
///
/// Each prefix of `a` has a row, with a bit for each byte of `b`. The bit is 0 if that byte makes the LCS longer.
struct Table {
    /// The number of words in a row.
    width: usize,
    words: Vec<u64>,
    /// The LCS length of the whole strings.
    length: u32,
}

impl Table {
    fn new(a: &[u8], b: &[u8]) -> Self {
        let width = b.len().div_ceil(64);
        let (mut row, mut words) = (vec![u64::MAX; width], Vec::with_capacity(a.len() * width));
        let mut masks = BTreeMap::new();
        for byte in a {
            let mask = masks.entry(byte).or_insert_with(|| positions(*byte, b));
            let mut carry = false;
            for (word, &equal) in row.iter_mut().zip(&*mask) {
                let (sum, first) = word.overflowing_add(*word & equal);
                let (sum, second) = sum.overflowing_add(carry.into());
                (*word, carry) = (sum | (*word & !equal), first || second);
            }
            words.extend_from_slice(&row);
        }
        let length = row.iter().map(|word| word.count_zeros()).sum();
        Self {
            width,
            words,
            length,
        }
    }

    /// Whether the LCS of the prefixes that end at these indexes would be shorter without the last byte of the second.
    fn grows_at(&self, a: usize, b: usize) -> bool {
        let word = self.words.get(a * self.width + b / 64);
        word.is_some_and(|word| (word >> (b % 64)) & 1 == 0)
    }
}

/// A bitmap of the positions at which a text has this byte.
fn positions(byte: u8, text: &[u8]) -> Vec<u64> {
    let push = |word: u64, other: &u8| (word << 1) | u64::from(*other == byte);
    let parts = text.chunks(64);
    parts.map(|part| part.iter().rfold(0, push)).collect()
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
        } else if table.grows_at(i - 1, j - 1) {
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
    let length = Reply::Integer(i64::from(table.length));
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

#[cfg(test)]
mod tests {
    use super::Table;

    #[test]
    fn the_table_agrees_with_the_textbook_algorithm() {
        for seed in 0..100 {
            let mut rng = fastrand::Rng::with_seed(seed);
            let letters = rng.u8(1..100);
            let [a, b] = [(); 2].map(|()| {
                (0..rng.usize(..260))
                    .map(|_| rng.u8(..letters))
                    .collect::<Vec<_>>()
            });
            let (table, mut row) = (Table::new(&a, &b), vec![0; b.len() + 1]);
            for (i, byte) in a.iter().enumerate() {
                let above = row.clone();
                for (j, other) in b.iter().enumerate() {
                    row[j + 1] = (above[j] + u32::from(byte == other))
                        .max(above[j + 1])
                        .max(row[j]);
                    assert_eq!(table.grows_at(i, j), row[j + 1] > row[j], "seed {seed}");
                }
            }
            assert_eq!(table.length, row[b.len()], "seed {seed}");
        }
    }
}
