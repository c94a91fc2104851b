//! Reads as commands.

use bytes::{BufMut as _, Bytes, BytesMut};
use sterna_core::{
    Collection, Consistency, Data, FieldValue, KeyPage, KeyQuery, ListItem, Listed, LiveValue,
    MembersPage, Operation, Part, ReadWhat, Session, Timestamp, Unavailable, Value, Wall,
};

use super::answer::Answer;
use super::page::Position;
use super::{Command, etag, expiry, integer, no_integer, unsupported};
use crate::api::error::{Error, ErrorKind};
use crate::api::node_handle::NodeHandle;
use crate::api::operations::Api;
use crate::api::outcome::unavailable;
use crate::api::request::RequestContext;

/// The most bytes of members in a page.
const MEMBERS_BYTES_MAX: usize = 4 << 20;

/// Lists keys of a type that match a pattern, with the texts of strings, and when they expire. The arguments are a cursor, the type,
/// the pattern, the most keys, and the bytes after which to stop. It visits at most 1000 keys, so that others need not wait.
const LIST: &str = "
local cursor, keys, bytes = ARGV[1], {}, 0
local most, bytes_max = tonumber(ARGV[4]), tonumber(ARGV[5])
for _ = 1, 100 do
  local count = math.min(most - #keys, 10)
  local page = redis.call('SCAN', cursor, 'TYPE', ARGV[2], 'MATCH', ARGV[3], 'COUNT', count)
  cursor = page[1]
  for _, key in ipairs(page[2]) do
    local text = ARGV[2] == 'string' and redis.call('GET', key)
    bytes = bytes + #key + #(text or '')
    keys[#keys + 1] = { key, text, redis.call('PEXPIRETIME', key) }
  end
  if cursor == '0' or #keys >= most or bytes >= bytes_max then break end
end
return { cursor, keys }";

impl<N: NodeHandle> Api<N> {
    /// Executes a read in a keyspace with the data types of Redis.
    pub(in crate::api) async fn read_object(
        &self,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Result<(Data, Session), Error> {
        let read = async {
            let level = request.consistency.unwrap_or(request.keyspace.consistency);
            if level == Consistency::AllRegions {
                self.current_session(level, request).await?;
            }
            let data = match operation {
                Operation::Read { key, what } => self.read_part(&key, what, request).await?,
                Operation::ListKeys { query, .. } => self.list_objects(&query, request).await?,
                Operation::List { .. }
                | Operation::ListConflicts { .. }
                | Operation::Feed { .. }
                | Operation::FeedWithKeyExpiry(_)
                | Operation::AwaitReplication { .. }
                | Operation::Write(_)
                | Operation::Evaluate(_) => return Err(Error::wrong_answer()),
            };
            Ok((
                data,
                self.current_session(Consistency::Regional, request).await?,
            ))
        };
        read.await.map_err(|why: Error| {
            if why.kind == ErrorKind::UnknownOutcome {
                // It was evaluated together with writes.
                return unavailable(Unavailable::NoLeader);
            }
            why
        })
    }

    async fn read_part(
        &self,
        key: &Bytes,
        what: ReadWhat,
        request: &RequestContext<'_>,
    ) -> Result<Data, Error> {
        let about_key = |name: &'static str| vec![name.into(), key.clone()];
        let command: Command = match &what {
            ReadWhat::Value | ReadWhat::Counter => about_key("GET"),
            ReadWhat::Members { after, most } => {
                Position::of(after.as_ref()).command(Collection::Set, key, *most)
            }
            ReadWhat::Fields { after, most, .. } => {
                Position::of(after.as_ref()).command(Collection::Map, key, *most)
            }
            ReadWhat::Member(name) => vec!["SISMEMBER".into(), key.clone(), name.clone()],
            ReadWhat::Field(name) => vec!["HGET".into(), key.clone(), name.clone()],
            ReadWhat::Size(Collection::Set) => about_key("SCARD"),
            ReadWhat::Size(Collection::Map) => about_key("HLEN"),
        };
        let (answer, expires) = self.command(key, command, request).await?;
        let live = |value| self.live(value, expires);
        let data = match (what, answer) {
            (ReadWhat::Value, Answer::Null) => Some(Data::Value(Value::default())),
            (ReadWhat::Value, Answer::Text(text)) => Some(Data::Value(self.value(text, expires))),
            (ReadWhat::Counter, Answer::Null) => Some(Data::Counter(0)),
            (ReadWhat::Counter, Answer::Text(text)) => {
                let number = integer(&text).ok_or_else(no_integer)?;
                Some(Data::Counter(number.into()))
            }
            (ReadWhat::Member(_), Answer::Number(count)) => {
                Some(Data::Member((count > 0).then(|| live(Bytes::new()))))
            }
            (ReadWhat::Field(_), Answer::Null) => Some(Data::Field(None, None)),
            (ReadWhat::Field(_), Answer::Text(text)) => {
                let number = integer(&text).map(i128::from);
                Some(Data::Field(Some(live(text)), number))
            }
            (ReadWhat::Size(_), Answer::Number(size)) => u64::try_from(size).ok().map(Data::Size),
            (ReadWhat::Members { after, most }, answer) => Position::of(after.as_ref())
                .page(answer, Collection::Set, (most, MEMBERS_BYTES_MAX))
                .map(|(items, next)| {
                    Data::Members(MembersPage {
                        items: items.into_iter().map(|(name, _)| name).collect(),
                        next: next.map(Part::Member),
                    })
                }),
            (
                ReadWhat::Fields {
                    after,
                    most,
                    bytes_max,
                },
                answer,
            ) => Position::of(after.as_ref())
                .page(answer, Collection::Map, (most, bytes_max))
                .map(|(items, next)| {
                    let items = items.into_iter();
                    let field = |(name, text)| (name, FieldValue::Value(live(text)));
                    Data::Fields(MembersPage {
                        items: items.map(field).collect(),
                        next: next.map(Part::Field),
                    })
                }),
            _ => None,
        };
        data.ok_or_else(Error::wrong_answer)
    }

    async fn list_objects(
        &self,
        query: &KeyQuery,
        request: &RequestContext<'_>,
    ) -> Result<Data, Error> {
        let key_type = match query.listed {
            Listed::Values | Listed::Counters => "string",
            Listed::Collections(Collection::Set) => "set",
            Listed::Collections(Collection::Map) => "hash",
            Listed::Conflicts => {
                return Err(unsupported(
                    "a keyspace for Redis clients keeps no conflicts: see its merge rules",
                ));
            }
        };
        let from = Some(query.from.clone()).filter(|from| !from.is_empty());
        let command = vec![
            "EVAL".into(),
            LIST.into(),
            "0".into(),
            from.unwrap_or_else(|| "0".into()),
            key_type.into(),
            pattern(&query.prefix),
            query.most.to_string().into(),
            query.bytes_max.to_string().into(),
        ];
        let answer = self.commands(vec![command], request).await?.pop();
        let page = answer.and_then(Answer::into_list);
        let Some([Answer::Text(cursor), Answer::List(found)]) = page else {
            return Err(Error::wrong_answer());
        };
        let item = |answer: Answer| {
            let [Answer::Text(key), text, Answer::Number(expires)] = answer.into_list()? else {
                return None;
            };
            let expires = expiry(expires);
            let item = match query.listed {
                Listed::Values => ListItem::Value(self.value(text.into_text()?, expires)),
                Listed::Counters => ListItem::Counter(integer(&text.into_text()?)?.into()),
                Listed::Collections(_) | Listed::Conflicts => ListItem::Collection,
            };
            Some((key, item))
        };
        Ok(Data::Keys(KeyPage {
            items: found.into_iter().filter_map(item).collect(),
            next: Some(cursor).filter(|cursor| cursor != "0"),
        }))
    }

    /// A value. Redis does not know when it was written, or where.
    fn live(&self, value: Bytes, expires: Option<Wall>) -> LiveValue {
        LiveValue {
            value,
            timestamp: Timestamp::ZERO,
            region: self.own_region,
            expires,
        }
    }

    fn value(&self, text: Bytes, expires: Option<Wall>) -> Value {
        Value {
            etag: Some(etag(&text)),
            live: vec![self.live(text, expires)],
            ..Value::default()
        }
    }
}

/// The pattern for all keys that begin with these bytes.
fn pattern(prefix: &[u8]) -> Bytes {
    let mut pattern = BytesMut::with_capacity(prefix.len() + 1);
    for byte in prefix {
        if br"*?[]\".contains(byte) {
            pattern.put_u8(b'\\');
        }
        pattern.put_u8(*byte);
    }
    pattern.put_u8(b'*');
    pattern.freeze()
}
