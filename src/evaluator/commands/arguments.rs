//! The arguments of a command, read from left to right.

use bytes::Bytes;

use crate::databases::DATABASES;
use crate::error::{Error, Result};
use crate::number::{parse_float, parse_integer};

/// The arguments that are left.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Arguments<'a>(&'a [Bytes]);

impl<'a> Arguments<'a> {
    pub(crate) fn new(arguments: &'a [Bytes]) -> Self {
        Self(arguments)
    }

    pub(crate) fn next(&mut self) -> Result<&'a Bytes> {
        self.0.split_off_first().ok_or(Error::SYNTAX)
    }

    pub(crate) fn integer(&mut self) -> Result<i64> {
        parse_integer(self.next()?).ok_or(Error::NOT_INTEGER)
    }

    /// Reads an integer of at least `min`, or fails with `error`.
    pub(crate) fn at_least(&mut self, min: usize, error: &'static str) -> Result<usize> {
        let number = parse_integer(self.next()?).and_then(|number| usize::try_from(number).ok());
        number.filter(|it| *it >= min).ok_or(Error::new(error))
    }

    /// Reads the number of elements to pop.
    pub(crate) fn pop_count(&mut self) -> Result<usize> {
        self.at_least(0, "ERR value is out of range, must be positive")
    }

    /// Takes the next `count` arguments.
    pub(crate) fn take(&mut self, count: usize) -> Result<&'a [Bytes]> {
        self.0.split_off(..count).ok_or(Error::SYNTAX)
    }

    pub(crate) fn float(&mut self) -> Result<f64> {
        parse_float(self.next()?).ok_or(Error::NOT_FLOAT)
    }

    /// The number of a database.
    pub(crate) fn database(&mut self) -> Result<u8> {
        let number = i32::try_from(self.integer()?).map_err(|_too_large| {
            Error::new("ERR value is out of range, value must between -2147483648 and 2147483647")
        })?;
        let database = u8::try_from(number).ok();
        let database = database.filter(|number| *number < DATABASES);
        database.ok_or(Error::new("ERR DB index is out of range"))
    }

    /// Takes the next argument if it is this word, ignoring case.
    pub(crate) fn accept(&mut self, word: &str) -> bool {
        let is_next = self
            .0
            .first()
            .is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        if is_next {
            _ = self.next();
        }
        is_next
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// The remaining arguments.
    pub(crate) fn rest(&self) -> &'a [Bytes] {
        self.0
    }

    /// The remaining arguments, as pairs.
    pub(crate) fn pairs(&self) -> impl Iterator<Item = (&'a Bytes, &'a Bytes)> + use<'a> {
        let (pairs, _) = self.0.as_chunks();
        pairs.iter().map(|[first, second]| (first, second))
    }

    /// Fails if an argument is left.
    pub(crate) fn end(&self) -> Result<()> {
        if self.is_empty() {
            Ok(())
        } else {
            Err(Error::SYNTAX)
        }
    }
}
