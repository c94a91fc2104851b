//! Queries of sets and maps: a page, one member or field, or the size. Also the cursors of their pages.

use axum::http::Uri;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use sterna_core::{Collection, Element, KeyspaceId, codec};
use xxhash_rust::xxh3::Xxh3;

use crate::api::ErrorKind;
use crate::http::problem::Problem;
use crate::http::request::path::{PAGE_LIMIT, bad_query, parse_limit, query_bytes};

/// The version of the cursor format: base64url of a 4-byte checksum and the [`Element`] in postcard.
const VERSION: u8 = 2;
const CHECKSUM_BYTES: usize = 4;

/// What a GET of a set or map returns.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum CollectionQuery {
    Page(PageQuery),
    /// One member or field.
    One(Bytes),
    Size,
}

/// Asks for a page of members or fields.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct PageQuery {
    pub(super) limit: usize,
    /// The last member or field of the previous page.
    pub(super) after: Option<Element>,
}

impl CollectionQuery {
    pub(super) fn parse(
        uri: &Uri,
        keyspace: KeyspaceId,
        key: &[u8],
        collection: Collection,
    ) -> Result<Self, Problem> {
        let one = match collection {
            Collection::Set => "member",
            Collection::Map => "field",
        };
        let (mut limit, mut after, mut others) = (None, None, Vec::new());
        for (name, value) in query_bytes(uri)? {
            match (name.as_str(), value.as_slice()) {
                ("limit", text) => limit = Some(parse_limit(text)?),
                ("after", text) => after = Some(decode_cursor(text, keyspace, key, collection)?),
                ("size", b"true") => others.push(Self::Size),
                ("size", _) => return Err(bad_query("size must be true")),
                (name, _) if name == one => others.push(Self::One(value.into())),
                (name, _) => {
                    return Err(bad_query(format!(
                        "unknown parameter `{name}`: this route takes limit and after, or {one}, or size"
                    )));
                }
            }
        }
        match others.pop() {
            None => Ok(Self::Page(PageQuery {
                limit: limit.unwrap_or(PAGE_LIMIT),
                after,
            })),
            Some(query) if others.is_empty() && limit.is_none() && after.is_none() => Ok(query),
            Some(_) => Err(bad_query(format!(
                "{one} and size cannot be combined with other parameters"
            ))),
        }
    }
}

/// The cursor of the page after this member or field.
pub(super) fn encode_cursor(after: &Element, keyspace: KeyspaceId, key: &[u8]) -> String {
    let payload = codec::encode(VERSION, after);
    let raw = [checksum(&payload, keyspace, key).as_slice(), &payload].concat();
    URL_SAFE_NO_PAD.encode(raw)
}

fn decode_cursor(
    text: &[u8],
    keyspace: KeyspaceId,
    key: &[u8],
    collection: Collection,
) -> Result<Element, Problem> {
    let parse = || {
        let raw = URL_SAFE_NO_PAD.decode(text).ok()?;
        let (found, payload) = raw.split_first_chunk::<CHECKSUM_BYTES>()?;
        let element: Element = codec::decode(VERSION, payload).ok()?;
        let is_in_collection = match collection {
            Collection::Set => matches!(element, Element::Member(_)),
            Collection::Map => matches!(element, Element::Field(_) | Element::FieldCounter(_)),
        };
        (is_in_collection && *found == checksum(payload, keyspace, key)).then_some(element)
    };
    parse().ok_or_else(|| {
        Problem::new(
            ErrorKind::BadCursor,
            "the cursor is not from this set or map: use `next` of the previous page, or none",
        )
    })
}

fn checksum(payload: &[u8], keyspace: KeyspaceId, key: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = Xxh3::with_seed(u64::from(keyspace.0));
    hasher.update(key);
    hasher.update(payload);
    let [a, b, c, d, ..] = hasher.digest().to_be_bytes();
    [a, b, c, d]
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::http::problem::Code;

    const KEYSPACE: KeyspaceId = KeyspaceId(7);

    fn parse(query: &str) -> Result<CollectionQuery, Code> {
        let uri: Uri = format!("/v1/set/default/cart?{query}").parse().unwrap();
        CollectionQuery::parse(&uri, KEYSPACE, b"cart", Collection::Set)
            .map_err(|problem| problem.code)
    }

    #[test]
    fn a_query_asks_for_one_thing() {
        let page = |limit| Ok(CollectionQuery::Page(PageQuery { limit, after: None }));
        assert_eq!(parse(""), page(100));
        assert_eq!(parse("limit=3"), page(3));
        assert_eq!(parse("size=true"), Ok(CollectionQuery::Size));
        let member = Bytes::from_static(b"\xff/");
        assert_eq!(parse("member=%FF%2F"), Ok(CollectionQuery::One(member)));
        for query in [
            "limit=0",
            "limit=+3",
            "limit=10001",
            "limit=%FF",
            "limit=1&limit=1",
            "size=yes",
            "size=true&limit=1",
            "size=true&member=a",
            "member=a&limit=1",
            "field=a",
            "member=%",
        ] {
            assert_eq!(parse(query), Err(Code::BadQuery), "{query}");
        }
        assert_eq!(parse("after="), Err(ErrorKind::BadCursor.into()));
        assert_eq!(parse("after=AQAAAABt"), Err(ErrorKind::BadCursor.into()));
    }

    #[test]
    fn a_cursor_belongs_to_one_collection() {
        let element = Element::Member(Bytes::from_static(b"\0milk"));
        let text = encode_cursor(&element, KEYSPACE, b"cart");
        let read =
            |key: &[u8], collection| decode_cursor(text.as_bytes(), KEYSPACE, key, collection).ok();
        assert_eq!(read(b"cart", Collection::Set), Some(element));
        assert_eq!(read(b"cart", Collection::Map), None);
        assert_eq!(read(b"car", Collection::Set), None);
    }
}
