//! Decodes paths and queries as bytes, because keys are any bytes and the router only supports UTF-8.

use std::borrow::Cow;

use axum::http::Uri;
use percent_encoding::percent_decode_str;
use sterna_evaluator::DATABASES;
use sterna_placement::{Keyspace, MergePolicy};

use crate::api::Error;
use crate::http::problem::{Code, Problem};

/// Default number of items on a page.
pub(crate) const PAGE_LIMIT: usize = 100;
const PAGE_LIMIT_MAX: usize = 10_000;

/// The data types of a key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum DataType {
    Value,
    Counter,
    Set,
    Map,
}

/// A path of the form `/v1/kv/{keyspace}/{key}`, or `counter`, `set` or `map` for `kv`, still percent-encoded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct KeyPath<'a> {
    pub(crate) data_type: DataType,
    pub(crate) keyspace: &'a str,
    /// [`KeyPath::key`] refuses a key with a raw `/`.
    pub(crate) key: &'a str,
}

impl<'a> KeyPath<'a> {
    pub(crate) fn parse(path: &'a str) -> Option<Self> {
        let (data_type, rest) = path.strip_prefix("/v1/")?.split_once('/')?;
        let data_type = match data_type {
            "kv" => DataType::Value,
            "counter" => DataType::Counter,
            "set" => DataType::Set,
            "map" => DataType::Map,
            _ => return None,
        };
        let (keyspace, key) = rest.split_once('/')?;
        Some(Self {
            data_type,
            keyspace,
            key,
        })
    }

    /// Decodes the key.
    pub(crate) fn key(self) -> Result<Cow<'a, [u8]>, Problem> {
        if self.key.contains('/') {
            return Err(Problem::new(
                Code::NoRoute,
                "the path has too many segments: write a / in a key as %2F",
            ));
        }
        let key = decode(self.key)?;
        if key.is_empty() {
            return Err(Error::key_empty().into());
        }
        Ok(key)
    }
}

/// Decodes a percent-encoded segment.
pub(crate) fn decode(segment: &str) -> Result<Cow<'_, [u8]>, Problem> {
    let is_hex = |byte: Option<u8>| byte.is_some_and(|byte| byte.is_ascii_hexdigit());
    let mut bytes = segment.bytes();
    while let Some(byte) = bytes.next() {
        if byte == b'%' && !(is_hex(bytes.next()) && is_hex(bytes.next())) {
            return Err(Problem::new(
                Code::BadKey,
                "a % is not followed by two hex digits: write % itself as %25",
            ));
        }
    }
    Ok(Cow::from(percent_decode_str(segment)))
}

/// Decodes a percent-encoded name, which must be UTF-8.
pub(crate) fn decode_name(segment: &str) -> Result<Cow<'_, str>, Problem> {
    let name = match decode(segment)? {
        Cow::Borrowed(bytes) => str::from_utf8(bytes).ok().map(Cow::Borrowed),
        Cow::Owned(bytes) => String::from_utf8(bytes).ok().map(Cow::Owned),
    };
    name.ok_or_else(|| Problem::new(Code::BadKey, "a name is not UTF-8"))
}

/// Decodes the parameters of a query as text.
pub(crate) fn query_pairs(uri: &Uri) -> Result<Vec<(String, String)>, Problem> {
    let text = |(name, value): (String, Vec<u8>)| {
        let problem = |_| bad_query(format!("`{name}` is not UTF-8"));
        let value = String::from_utf8(value).map_err(problem)?;
        Ok((name, value))
    };
    query_bytes(uri)?.into_iter().map(text).collect()
}

/// Decodes the parameters of a query. Values are any bytes.
pub(crate) fn query_bytes(uri: &Uri) -> Result<Vec<(String, Vec<u8>)>, Problem> {
    // In a query, unlike in a path, a `+` is a space.
    let query = uri.query().unwrap_or_default().replace('+', " ");

    let mut pairs: Vec<(String, Vec<u8>)> = Vec::new();
    for pair in query.split('&').filter(|pair| !pair.is_empty()) {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        let name = decode_name(name).map_err(query_problem)?.into_owned();
        let value = decode(value).map_err(query_problem)?.into_owned();
        if pairs.iter().any(|(known, _)| *known == name) {
            let message = format!("the parameter `{name}` is repeated: send it once");
            return Err(bad_query(message));
        }
        pairs.push((name, value));
    }
    Ok(pairs)
}

/// Parses the parameter `limit` of a page.
pub(crate) fn parse_limit(text: &[u8]) -> Result<usize, Problem> {
    let text = std::str::from_utf8(text).ok();
    let number = text.and_then(|text| text.parse().ok());
    number
        .filter(|number| (1..=PAGE_LIMIT_MAX).contains(number))
        .ok_or_else(|| bad_query(format!("limit must be a number from 1 to {PAGE_LIMIT_MAX}")))
}

/// Parses the parameter `database`.
pub(crate) fn parse_database(text: &[u8], keyspace: &Keyspace) -> Result<u8, Problem> {
    let number = std::str::from_utf8(text).ok();
    match number.and_then(|text| text.parse().ok()) {
        Some(0) => Ok(0),
        Some(number @ ..DATABASES) if keyspace.merge == MergePolicy::Redis => Ok(number),
        Some(_) | None => Err(bad_query(
            "database must be 0, or up to 15 in a keyspace for Redis clients",
        )),
    }
}

fn query_problem(problem: Problem) -> Problem {
    bad_query(problem.message)
}

/// Refuses a query on a route that takes none.
pub(crate) fn refuse_query(uri: &Uri) -> Result<(), Problem> {
    match uri.query() {
        None | Some("") => Ok(()),
        Some(_) => Err(bad_query(
            "this route takes no query parameters; write a ? in a key as %3F",
        )),
    }
}

pub(crate) fn bad_query(message: impl Into<Cow<'static, str>>) -> Problem {
    Problem::new(Code::BadQuery, message)
}

#[cfg(test)]
mod tests {
    use crate::api::ErrorKind;

    use super::*;

    #[test]
    fn keys_are_any_bytes() {
        let path = KeyPath::parse("/v1/kv/default/%00%2f%FFa+b").unwrap();
        assert_eq!(
            (path.data_type, path.keyspace),
            (DataType::Value, "default")
        );
        assert_eq!(path.key().unwrap().as_ref(), b"\0/\xffa+b");
    }

    #[test]
    fn invalid_paths_are_refused() {
        for (path, code) in [
            ("/v1/kv/k/%", Code::BadKey),
            ("/v1/kv/k/%4", Code::BadKey),
            ("/v1/kv/k/a%zz", Code::BadKey),
            ("/v1/kv/k/%%41", Code::BadKey),
            ("/v1/kv/k/a/b", Code::NoRoute),
            ("/v1/kv/k/", ErrorKind::KeyEmpty.into()),
        ] {
            let key = KeyPath::parse(path).unwrap().key();
            assert_eq!(key.unwrap_err().code, code, "{path}");
        }
        for path in ["/v1/kv/k", "/v1/kv", "/", "", "/v2/kv/a/b", "/v1/bag/a/b"] {
            assert_eq!(KeyPath::parse(path), None, "{path}");
        }
    }
}
