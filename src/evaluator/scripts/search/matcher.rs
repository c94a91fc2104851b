//! Matches a pattern of Lua 5.1 at one place of a text, by backtracking.

use std::ops::Range;

use mlua::Lua;

use crate::scripts::error::failure;
use crate::scripts::meter::Meter;

/// Each repetition and each bracket of a capture is one level of recursion.
const DEPTH_MAX: usize = 1000;
/// As in Lua.
const CAPTURES_MAX: usize = 32;

/// What a pair of round brackets has matched.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Capture {
    /// The start of a capture that is not closed yet.
    Open(usize),
    Text(Range<usize>),
    /// The position that `()` captures.
    Position(usize),
}

/// A backtracking matcher for one text.
pub(super) struct Matcher<'a> {
    lua: &'a Lua,
    pub(super) meter: Meter<'a>,
    pub(super) text: &'a [u8],
    /// The captures of the last match.
    pub(super) captures: Vec<Capture>,
    depth: usize,
}

/// Where a match ends, if there is one.
type End = mlua::Result<Option<usize>>;

impl<'a> Matcher<'a> {
    pub(super) fn new(lua: &'a Lua, text: &'a [u8]) -> Self {
        Self {
            lua,
            meter: Meter::new(lua),
            text,
            captures: Vec::new(),
            depth: 0,
        }
    }

    /// Matches a whole pattern from this place on.
    pub(super) fn match_at(&mut self, at: usize, pattern: &[u8]) -> End {
        self.captures.clear();
        self.rest(at, pattern)
    }

    /// Matches the rest of a pattern. If that fails, the captures are as before.
    fn rest(&mut self, at: usize, pattern: &[u8]) -> End {
        if self.depth >= DEPTH_MAX {
            return Err(failure(self.lua, "pattern too complex"));
        }
        self.depth += 1;
        let end = self.items(at, pattern);
        self.depth -= 1;
        end
    }

    fn items(&mut self, mut at: usize, mut pattern: &[u8]) -> End {
        loop {
            self.meter.work(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.begin(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.begin(Capture::Open(at), at, rest),
                [b')', rest @ ..] => return self.end(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(failure(self.lua, "unbalanced pattern")),
                [b'%', b'f', rest @ ..] => self.frontier(at, rest)?,
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated(at, *digit)?, rest),
                _ => match self.split_class(pattern)? {
                    (class, [b'?', rest @ ..]) => {
                        if self.is_at(at, class)?
                            && let Some(end) = self.rest(at + 1, rest)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (class, [b'*', rest @ ..]) => return self.longest(at, 0, class, rest),
                    (class, [b'+', rest @ ..]) => return self.longest(at, 1, class, rest),
                    (class, [b'-', rest @ ..]) => return self.shortest(at, class, rest),
                    (class, rest) => (self.is_at(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn longest(&mut self, at: usize, least: usize, class: &[u8], rest: &[u8]) -> End {
        let mut count = 0;
        while self.is_at(at + count, class)? {
            count += 1;
        }
        for count in (least..=count).rev() {
            if let Some(end) = self.rest(at + count, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: &[u8], rest: &[u8]) -> End {
        loop {
            let end = self.rest(at, rest)?;
            if end.is_some() || !self.is_at(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn begin(&mut self, capture: Capture, at: usize, rest: &[u8]) -> End {
        if self.captures.len() >= CAPTURES_MAX {
            return Err(failure(self.lua, "too many captures"));
        }
        self.captures.push(capture);
        let end = self.rest(at, rest)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn end(&mut self, at: usize, rest: &[u8]) -> End {
        let mut captures = self.captures.iter().enumerate().rev();
        let open = captures.find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            Capture::Text(_) | Capture::Position(_) => None,
        });
        let (index, start) = open.ok_or_else(|| failure(self.lua, "invalid pattern capture"))?;
        self.set(index, Capture::Text(start..at));
        let end = self.rest(at, rest)?;
        if end.is_none() {
            self.set(index, Capture::Open(start));
        }
        Ok(end)
    }

    fn set(&mut self, index: usize, capture: Capture) {
        if let Some(place) = self.captures.get_mut(index) {
            *place = capture;
        }
    }

    /// `%b()`.
    fn balanced(&mut self, at: usize, open: u8, close: u8) -> End {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut depth = 1_usize;
        for (place, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.meter.work(1)?;
            if *byte == close {
                depth -= 1;
            } else if *byte == open {
                depth += 1;
            }
            if depth == 0 {
                return Ok(Some(place + 1));
            }
        }
        Ok(None)
    }

    /// `%f[set]`. Also returns the pattern after the set.
    fn frontier<'p>(
        &mut self,
        at: usize,
        pattern: &'p [u8],
    ) -> mlua::Result<(Option<usize>, &'p [u8])> {
        if !pattern.starts_with(b"[") {
            return Err(failure(self.lua, "missing '[' after '%f' in pattern"));
        }
        let (set, rest) = self.split_class(pattern)?;
        let has = |at: Option<usize>| {
            let byte = at.and_then(|at| self.text.get(at));
            is_in_class(byte.copied().unwrap_or(0), set)
        };
        Ok((
            (!has(at.checked_sub(1)) && has(Some(at))).then_some(at),
            rest,
        ))
    }

    /// `%1` to `%9`: the text of an earlier capture.
    fn repeated(&mut self, at: usize, digit: u8) -> End {
        let index = digit.checked_sub(b'1').map(usize::from);
        let range = match index.and_then(|index| self.captures.get(index)) {
            Some(Capture::Text(range)) => range.clone(),
            Some(Capture::Position(_)) => return Ok(None),
            Some(Capture::Open(_)) | None => {
                return Err(failure(self.lua, "invalid capture index"));
            }
        };
        self.meter.work(range.len())?;
        let end = at + range.len();
        Ok((self.text.get(at..end) == self.text.get(range)).then_some(end))
    }

    /// Splits a pattern after its first character, class such as `%d`, or set.
    fn split_class<'p>(&mut self, pattern: &'p [u8]) -> mlua::Result<(&'p [u8], &'p [u8])> {
        let length = match pattern {
            [b'%'] => return Err(failure(self.lua, "malformed pattern (ends with '%')")),
            [b'%', ..] => 2,
            [b'[', ..] => set_length(pattern)
                .ok_or_else(|| failure(self.lua, "malformed pattern (missing ']')"))?,
            _ => 1,
        };
        self.meter.work(length)?;
        Ok(pattern.split_at_checked(length).unwrap_or_default())
    }

    fn is_at(&mut self, at: usize, class: &[u8]) -> mlua::Result<bool> {
        self.meter.work(class.len())?;
        Ok(self
            .text
            .get(at)
            .is_some_and(|byte| is_in_class(*byte, class)))
    }
}

/// The length of the set with which a pattern begins. The first character in it may be `]`.
fn set_length(pattern: &[u8]) -> Option<usize> {
    let mut length = if pattern.starts_with(b"[^") { 2 } else { 1 };
    loop {
        length += if *pattern.get(length)? == b'%' { 2 } else { 1 };
        if *pattern.get(length)? == b']' {
            return Some(length + 1);
        }
    }
}

fn is_in_class(byte: u8, class: &[u8]) -> bool {
    match class {
        [b'.'] => true,
        [b'%', name] => is_in_named_class(byte, *name),
        [b'[', b'^', set @ .., b']'] => !is_in_set(byte, set),
        [b'[', set @ .., b']'] => is_in_set(byte, set),
        _ => class == [byte],
    }
}

fn is_in_set(byte: u8, mut set: &[u8]) -> bool {
    loop {
        let (is_in, rest) = match set {
            [] => return false,
            [b'%', name, rest @ ..] => (is_in_named_class(byte, *name), rest),
            // A range has ended at the `%` before this one, which then escapes the end of the set.
            [b'%'] => return byte == b']',
            [first, b'-', last, rest @ ..] => ((*first..=*last).contains(&byte), rest),
            [only, rest @ ..] => (*only == byte, rest),
        };
        if is_in {
            return true;
        }
        set = rest;
    }
}

/// An uppercase letter negates its class. A character that names no class matches itself.
fn is_in_named_class(byte: u8, name: u8) -> bool {
    let is_in = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return byte == name,
    };
    is_in == name.is_ascii_lowercase()
}
