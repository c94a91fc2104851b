//! A key's map of registers and counters: changes and reads.

use std::collections::BTreeSet;
use std::fmt;
use std::marker::PhantomData;

use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use serde::de::value::SeqAccessDeserializer;
use serde::de::{Deserializer, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Serialize};
use sterna_core::{Data, FieldValue, ReadWhat, WriteOp};
use sterna_evaluator::parse_integer;
use sterna_placement::MergePolicy;
use sterna_wire::Blob;
use sterna_wire::json::Field;

use crate::api::{ClientWrite, Error, NodeHandle, RequestContext, too_many_elements};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, Problem};
use crate::http::request::bounded_list::BoundedList;
use crate::http::request::options::OptionHeader;
use crate::http::request::path::bad_query;
use crate::http::request::unread_body::RequestBody;
use crate::http::response::json;

use super::collection_query::{PageQuery, encode_cursor};
use super::key::put_expires;
use super::key_request::KeyRequest;
use super::set::{ELEMENTS_KEPT_MAX, NameList, unique_names};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ChangeJson {
    #[serde(default, deserialize_with = "field_list")]
    put: FieldList<Blob>,
    #[serde(default, deserialize_with = "field_list")]
    add: FieldList<i64>,
    #[serde(default)]
    remove: NameList,
}

/// Names of fields with their values or additions.
type FieldList<T> = BoundedList<(Bytes, T), ELEMENTS_KEPT_MAX>;

#[derive(Serialize)]
struct PageJson {
    fields: Vec<Field>,
    next: Option<String>,
}

pub(super) async fn change<N: NodeHandle>(
    key_request: &KeyRequest<'_, N>,
    body: RequestBody,
) -> Result<Response, Problem> {
    let request = key_request.context(&[
        OptionHeader::Session,
        OptionHeader::Ttl,
        OptionHeader::IdempotencyKey,
    ])?;
    let key = key_request.key()?;
    let ttl = key_request.options.ttl()?;
    let idempotency_key = key_request.options.idempotency_key()?;
    let limit = key_request.elements_limit("change of a map");
    let (change, _permit) = key_request
        .json::<ChangeJson>(&request, body, limit)
        .await?;
    if ttl.is_some() && !change.add.items.is_empty() {
        let message = "counters never expire: leave out Sterna-TTL, or change registers and counters in two requests";
        return Err(Problem::new(Code::BadHeader, message));
    }
    if change.put.is_truncated() || change.add.is_truncated() || change.remove.is_truncated() {
        return Err(too_many_elements(&key_request.http.api.topology.limits).into());
    }
    let remove = unique_names(change.remove);
    refuse_repeated(&change.put.items, &remove)?;
    refuse_repeated(&change.add.items, &remove)?;
    let put = change.put.items.into_iter();
    let op = WriteOp::ChangeMap {
        put: put.map(|(name, value)| (name, value.0)).collect(),
        add: change.add.items,
        remove,
    };
    let write = ClientWrite {
        ttl,
        idempotency_key,
        ..ClientWrite::new(key, op)
    };
    key_request.write(write, &request).await
}

/// Refuses a field that is named twice, because the result would be ambiguous.
fn refuse_repeated<T>(fields: &[(Bytes, T)], remove: &[Bytes]) -> Result<(), Problem> {
    let mut known: BTreeSet<&Bytes> = remove.iter().collect();
    for (name, _) in fields {
        if !known.insert(name) {
            let message = format!("the field `{}` is named twice", name.escape_ascii());
            return Err(Problem::new(Code::BadBody, message));
        }
    }
    Ok(())
}

pub(super) async fn page<N: NodeHandle>(
    http: &HttpApi<N>,
    key: Bytes,
    query: PageQuery,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let bytes_max = http.api.topology.limits.batch_bytes_max;
    let _permit = http.api.budget_for(&request).reserve(bytes_max)?;
    let what = ReadWhat::Fields {
        after: query.after,
        limit: query.limit,
        bytes_max,
    };
    let read = http.api.read_key(key.clone(), what, &request);
    let (Data::Fields(page), session) = read.await? else {
        return Err(Error::wrong_answer().into());
    };
    // The last value may exceed the page's size. Reserving the largest possible value up front would admit few readers.
    let last_bytes = match page.items.last() {
        Some((_, FieldValue::Value(entry))) => entry.value.len(),
        Some((_, FieldValue::Counter(_))) | None => 0,
    };
    let _last_permit = http.api.budget_for(&request).reserve(last_bytes)?;
    let is_redis = request.keyspace.merge == MergePolicy::Redis;
    let field_json = |(name, value): (Bytes, FieldValue)| {
        let (value, counter) = match value {
            // In Redis, each field that is an integer is also a counter.
            FieldValue::Value(entry) => {
                let number = is_redis.then(|| parse_integer(&entry.value)).flatten();
                (Some(Blob(entry.value)), number.map(i128::from))
            }
            FieldValue::Counter(value) => (None, Some(value)),
        };
        Field {
            field: Blob(name),
            value,
            counter,
        }
    };
    let next = page.next;
    let json = PageJson {
        fields: page.items.into_iter().map(field_json).collect(),
        next: next.map(|element| encode_cursor(&element, request.keyspace.first_id, &key)),
    };
    Ok(http.json(&json, &session))
}

pub(super) async fn field<N: NodeHandle>(
    http: &HttpApi<N>,
    key: Bytes,
    name: Bytes,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    if name.is_empty() {
        return Err(bad_query("the field is empty: use at least one byte"));
    }
    let read = http
        .api
        .read_key(key, ReadWhat::Field(name.clone()), &request);
    let (Data::Field(entry, counter), session) = read.await? else {
        return Err(Error::wrong_answer().into());
    };
    let expires = entry.as_ref().and_then(|entry| entry.expires);
    let mut response = if entry.is_none() && counter.is_none() {
        Problem::new(Code::NotFound, "the map has no such field").into_response()
    } else {
        json(&Field {
            field: Blob(name),
            value: entry.map(|entry| Blob(entry.value)),
            counter,
        })
    };
    let headers = response.headers_mut();
    put_expires(headers, expires);
    http.put_session(headers, &session);
    Ok(response)
}

/// Parses fields: an object, or a list of pairs if names are not UTF-8.
fn field_list<'de, D: Deserializer<'de>, T: Deserialize<'de>>(
    deserializer: D,
) -> Result<FieldList<T>, D::Error> {
    deserializer.deserialize_any(FieldListVisitor(PhantomData))
}

struct FieldListVisitor<T>(PhantomData<T>);

impl<'de, T: Deserialize<'de>> Visitor<'de> for FieldListVisitor<T> {
    type Value = FieldList<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object of fields, or a list of pairs [field, …]")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<FieldList<T>, A::Error> {
        let mut items = Vec::new();
        while items.len() < ELEMENTS_KEPT_MAX
            && let Some((name, value)) = map.next_entry::<String, T>()?
        {
            items.push((Bytes::from(name), value));
        }
        let mut count = items.len();
        while count >= ELEMENTS_KEPT_MAX && map.next_entry::<IgnoredAny, IgnoredAny>()?.is_some() {
            count += 1;
        }
        Ok(FieldList { items, count })
    }

    fn visit_seq<A: SeqAccess<'de>>(self, seq: A) -> Result<FieldList<T>, A::Error> {
        let deserializer = SeqAccessDeserializer::new(seq);
        let pairs = BoundedList::<(Blob, T), ELEMENTS_KEPT_MAX>::deserialize(deserializer)?;
        let items = pairs.items.into_iter();
        Ok(FieldList {
            items: items.map(|(name, value)| (name.0, value)).collect(),
            count: pairs.count,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_an_object_or_pairs() {
        let parse = |text: &str| serde_json::from_str::<ChangeJson>(text);
        let object = r#"{"put":{"a":"1","b":{"b64":"/w=="}},"add":{"n":-3},"remove":["x"]}"#;
        let change = parse(object).unwrap();
        assert_eq!(change.put.items.len(), 2);
        assert_eq!(change.put.items[1].1.0, &b"\xff"[..]);
        assert_eq!(change.add.items, [(Bytes::from_static(b"n"), -3)]);
        let pairs = r#"{"put":[["a","1"],[{"b64":"/w=="},""]],"add":[["n",9223372036854775807]]}"#;
        let change = parse(pairs).unwrap();
        assert_eq!(change.put.items[1].0, &b"\xff"[..]);
        assert_eq!(change.add.items[0].1, i64::MAX);
        for text in [
            r#"{"add":{"n":1.0}}"#,
            r#"{"add":{"n":"1"}}"#,
            r#"{"add":{"n":9223372036854775808}}"#,
            r#"{"add":[["n"]]}"#,
            r#"{"add":[["n",1,2]]}"#,
            r#"{"add":["n",1]}"#,
            r#"{"put":null}"#,
            r#"{"put":{"a":1}}"#,
            r#"{"put":{"a":{"b64":"%"}}}"#,
            r#"{"set":{}}"#,
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
