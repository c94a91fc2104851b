//! Reads JSON.

use mlua::{Lua, Value};

use super::Settings;
use crate::scripts::error::failure;

pub(super) fn read(lua: &Lua, text: &[u8], settings: Settings) -> mlua::Result<Value> {
    if text.len() >= 2 && text.iter().take(2).any(|byte| *byte == 0) {
        return Err(failure(
            lua,
            "JSON parser does not support UTF-16 or UTF-32",
        ));
    }
    let mut reader = Reader {
        lua,
        settings,
        text,
        at: 0,
        start: 0,
        depth: 0,
    };
    let first = reader.next();
    let value = reader.value(first)?;
    match reader.next() {
        Token::End => Ok(value),
        other => Err(reader.wrong("the end", &other)),
    }
}

#[derive(PartialEq, Debug)]
enum Token {
    ObjectBegin,
    ObjectEnd,
    ArrayBegin,
    ArrayEnd,
    String(Vec<u8>),
    Number(f64),
    Boolean(bool),
    Null,
    Colon,
    Comma,
    End,
    Wrong(&'static str),
}

impl Token {
    /// The token's name in error messages.
    fn name(&self) -> &'static str {
        match self {
            Self::ObjectBegin => "T_OBJ_BEGIN",
            Self::ObjectEnd => "T_OBJ_END",
            Self::ArrayBegin => "T_ARR_BEGIN",
            Self::ArrayEnd => "T_ARR_END",
            Self::String(_) => "T_STRING",
            Self::Number(_) => "T_NUMBER",
            Self::Boolean(_) => "T_BOOLEAN",
            Self::Null => "T_NULL",
            Self::Colon => "T_COLON",
            Self::Comma => "T_COMMA",
            Self::End => "T_END",
            Self::Wrong(reason) => reason,
        }
    }
}

struct Reader<'a> {
    lua: &'a Lua,
    settings: Settings,
    text: &'a [u8],
    /// The next byte to read.
    at: usize,
    /// The offset of the last token, or of the error in it.
    start: usize,
    depth: i32,
}

impl Reader<'_> {
    fn wrong(&self, expected: &str, found: &Token) -> mlua::Error {
        let (found, place) = (found.name(), self.start + 1);
        let text = format!("Expected {expected} but found {found} at character {place}");
        failure(self.lua, text)
    }

    fn value(&mut self, token: Token) -> mlua::Result<Value> {
        Ok(match token {
            Token::String(text) => Value::String(self.lua.create_string(text)?),
            Token::Number(number) => Value::Number(number),
            Token::Boolean(value) => Value::Boolean(value),
            Token::Null => Value::NULL,
            Token::ObjectBegin => self.nested(Self::object)?,
            Token::ArrayBegin => self.nested(Self::array)?,
            other => return Err(self.wrong("value", &other)),
        })
    }

    fn nested(&mut self, read: fn(&mut Self) -> mlua::Result<Value>) -> mlua::Result<Value> {
        self.depth += 1;
        if self.depth > self.settings.read_depth_max.min(super::DEPTH_MAX) {
            let text = format!(
                "Found too many nested data structures ({}) at character {}",
                self.depth, self.at
            );
            return Err(failure(self.lua, text));
        }
        let value = read(self)?;
        self.depth -= 1;
        Ok(value)
    }

    fn object(&mut self) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::ObjectEnd {
            return Ok(Value::Table(table));
        }
        loop {
            let Token::String(key) = token else {
                return Err(self.wrong("object key string", &token));
            };
            let key = self.lua.create_string(key)?;
            match self.next() {
                Token::Colon => {}
                other => return Err(self.wrong("colon", &other)),
            }
            let first = self.next();
            table.raw_set(key, self.value(first)?)?;
            match self.next() {
                Token::ObjectEnd => return Ok(Value::Table(table)),
                Token::Comma => token = self.next(),
                other => return Err(self.wrong("comma or object end", &other)),
            }
        }
    }

    fn array(&mut self) -> mlua::Result<Value> {
        let table = self.lua.create_table()?;
        let mut token = self.next();
        if token == Token::ArrayEnd {
            return Ok(Value::Table(table));
        }
        for index in 1.. {
            table.raw_set(index, self.value(token)?)?;
            match self.next() {
                Token::ArrayEnd => break,
                Token::Comma => token = self.next(),
                other => return Err(self.wrong("comma or array end", &other)),
            }
        }
        Ok(Value::Table(table))
    }

    /// The next token. A zero byte ends the text.
    fn next(&mut self) -> Token {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let is_space = |byte: &&u8| matches!(byte, b' ' | b'\t' | b'\n' | b'\r');
        self.at += rest.iter().take_while(is_space).count();
        self.start = self.at;
        let rest = self.text.get(self.at..).unwrap_or_default();
        let words = [
            (&b"{"[..], Token::ObjectBegin),
            (b"}", Token::ObjectEnd),
            (b"[", Token::ArrayBegin),
            (b"]", Token::ArrayEnd),
            (b",", Token::Comma),
            (b":", Token::Colon),
            (b"true", Token::Boolean(true)),
            (b"false", Token::Boolean(false)),
            (b"null", Token::Null),
        ];
        match rest.first() {
            None | Some(0) => return Token::End,
            Some(b'"') => return self.string(),
            Some(b'-' | b'0'..=b'9' | b'+' | b'i' | b'I' | b'N') => return self.number(),
            Some(_) => {}
        }
        for (word, token) in words {
            if rest.starts_with(word) {
                self.at += word.len();
                return token;
            }
        }
        if rest.starts_with(b"n") {
            return self.number();
        }
        Token::Wrong("invalid token")
    }

    /// Reads a string, starting at its opening quote.
    fn string(&mut self) -> Token {
        self.at += 1;
        let mut text = Vec::new();
        loop {
            let rest = self.text.get(self.at..).unwrap_or_default();
            let is_plain = |byte: &&u8| !matches!(byte, b'"' | b'\\' | 0);
            let length = rest.iter().take_while(is_plain).count();
            let (plain, rest) = rest.split_at(length);
            text.extend(plain);
            self.at += length;
            let escaped = match rest {
                [b'"', ..] => {
                    self.at += 1;
                    return Token::String(text);
                }
                [b'\\', escaped, ..] => *escaped,
                [b'\\'] => 0,
                _ => return self.wrong_here("unexpected end of string"),
            };
            self.at += 2;
            text.push(match escaped {
                b'"' | b'\\' | b'/' => escaped,
                b'b' => 8,
                b't' => b'\t',
                b'n' => b'\n',
                b'f' => 12,
                b'r' => b'\r',
                b'u' => {
                    let Some(character) = self.character() else {
                        self.at -= 2;
                        return self.wrong_here("invalid unicode escape code");
                    };
                    text.extend(character.encode_utf8(&mut [0; 4]).as_bytes());
                    continue;
                }
                _ => {
                    self.at -= 2;
                    return self.wrong_here("invalid escape code");
                }
            });
        }
    }

    fn wrong_here(&mut self, reason: &'static str) -> Token {
        self.start = self.at;
        Token::Wrong(reason)
    }

    /// Reads the hexadecimal digits of a `\u` escape, or of a surrogate pair.
    fn character(&mut self) -> Option<char> {
        let rest = self.text.get(self.at..)?;
        let first = hexadecimal(rest.get(..4)?)?;
        if let Some(character) = char::from_u32(first) {
            self.at += 4;
            return Some(character);
        }
        let second = rest.get(4..10)?.strip_prefix(b"\\u")?;
        let both = [first, hexadecimal(second)?].map(u16::try_from);
        let [Ok(first), Ok(second)] = both else {
            return None;
        };
        self.at += 10;
        char::decode_utf16([first, second]).next()?.ok()
    }

    /// A number as C reads it.
    fn number(&mut self) -> Token {
        let rest = self.text.get(self.at..).unwrap_or_default();
        let digits = rest.strip_prefix(b"-").unwrap_or(rest);
        let is_hexadecimal = matches!(digits, [b'0', b'x' | b'X', ..]);
        let is_ordinary = matches!(digits, [b'0'..=b'9', ..]);
        let is_strict =
            is_ordinary && !is_hexadecimal && !matches!(digits, [b'0', b'0'..=b'9', ..]);
        if !is_strict && !self.settings.reads_invalid_numbers {
            let is_number = matches!(rest, [b'-' | b'0'..=b'9', ..]);
            return Token::Wrong(if is_number {
                "invalid number"
            } else {
                "invalid token"
            });
        }
        let found = if is_hexadecimal {
            self.hexadecimal_number(rest)
        } else {
            decimal_number(rest)
        };
        match found {
            Some((number, length)) => {
                self.at += length;
                Token::Number(number)
            }
            None if matches!(rest, [b'-' | b'+', ..]) => Token::Wrong("invalid number"),
            None => Token::Wrong("invalid token"),
        }
    }

    fn hexadecimal_number(&self, text: &[u8]) -> Option<(f64, usize)> {
        let is_part = |byte: &&u8| byte.is_ascii_hexdigit() || matches!(byte, b'-' | b'x' | b'X');
        let length = text.iter().take_while(is_part).count();
        let text = self.lua.create_string(text.get(..length)?).ok()?;
        let number = self.lua.coerce_number(Value::String(text)).ok()??;
        Some((number, length))
    }
}

fn hexadecimal(digits: &[u8]) -> Option<u32> {
    let is_valid = digits.len() == 4 && digits.iter().all(u8::is_ascii_hexdigit);
    let digits = std::str::from_utf8(digits).ok().filter(|_| is_valid)?;
    u32::from_str_radix(digits, 16).ok()
}

/// Reads a decimal number, `inf` or `nan`, and counts its bytes.
fn decimal_number(text: &[u8]) -> Option<(f64, usize)> {
    let digits = |from: usize| {
        let rest = text.get(from..).unwrap_or_default();
        rest.iter().take_while(|byte| byte.is_ascii_digit()).count()
    };
    let sign = usize::from(matches!(text, [b'-' | b'+', ..]));
    let unsigned = text.get(sign..)?;
    for word in ["infinity", "inf", "nan"] {
        let length = word.len();
        if unsigned
            .get(..length)
            .is_some_and(|start| start.eq_ignore_ascii_case(word.as_bytes()))
        {
            let value: f64 = word.parse().ok()?;
            let is_negative = text.starts_with(b"-");
            return Some((if is_negative { -value } else { value }, sign + length));
        }
    }
    let mut end = sign + digits(sign);
    if text.get(end) == Some(&b'.') {
        end += 1 + digits(end + 1);
    }
    if matches!(text.get(end), Some(b'e' | b'E')) {
        let sign = usize::from(matches!(text.get(end + 1), Some(b'-' | b'+')));
        let length = digits(end + 1 + sign);
        if length > 0 {
            end += 1 + sign + length;
        }
    }
    let number = std::str::from_utf8(text.get(..end)?).ok()?.parse().ok()?;
    Some((number, end))
}
