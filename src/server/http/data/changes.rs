//! The change feed: all data of a keyspace, then its changes. Clients can also write change records back.

use std::time::Duration;

use axum::body::Body;
use axum::http::Uri;
use axum::response::Response;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use sterna_core::{FeedExpiry, FeedPosition, KeyspaceId};
use sterna_placement::Keyspace;
use sterna_wire::Blob;
use sterna_wire::change_record::{Change, ChangeRecord, ChangeRecordJson, Changes, Content};
use sterna_wire::feed::{
    BulkDeletion, FillStep, KeyspacePosition, WHOLE_KEYS_RECORDS_MAX, decode_position,
    encode_position,
};
use sterna_wire::json::Results;

use crate::api::{
    ChangesPage, ChangesQuery, ErrorKind, MissingExpiry, NodeHandle, Progress, RequestContext,
    TIMEOUT_MAX,
};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, Problem, Reason};
use crate::http::request::body::BodyLimit;
use crate::http::request::bounded_list::BoundedList;
use crate::http::request::options::parse_long_duration;
use crate::http::request::path::{bad_query, parse_limit, query_bytes};
use crate::http::response::json;
use crate::node::{Permit, Tasks};

use super::batch::{ITEMS_MAX, check_count, read_batch};

/// Limit of a request body. One record may hold three siblings of maximum size, or a stream entry with every byte escaped.
const BODY_BYTES_MAX: usize = 80 << 20;
/// Limit of a body with a position. That is enough for 4,096 partitions with 200 origins each.
const POSITION_BYTES_MAX: usize = 16 << 20;
/// Default number of records in a page.
const LIMIT: usize = 1000;
/// A page with more records is encoded on another thread, so that the requests of other clients do not wait for that.
const SMALL_PAGE_RECORDS_MAX: usize = 200;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RecordsJson<const MAX: usize> {
    items: BoundedList<ChangeRecordJson, MAX>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct PositionJson {
    after: Option<String>,
    /// Asks for the last writes before this deletion, instead of a page.
    before: Option<BulkDeletion>,
    /// Whether the answer to `before` has the records.
    records: Option<bool>,
}

#[derive(Serialize)]
struct RecordResult {
    key: Blob,
    status: u16,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

struct ReadOptions {
    query: ChangesQuery,
    /// Whether the entries of streams keep their numbers.
    has_numbers: bool,
}

/// Answers with a page of the feed.
pub(crate) async fn read<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
    request: RequestContext<'_>,
) -> Result<Response, Problem> {
    let partitions = http.api.partition_count(request.keyspace);
    let options = parse_query(uri, request.keyspace, partitions)?;
    answer(http, options, &request).await
}

/// Like [`read`], with the position in the body. That of many partitions does not fit into a URL.
///
/// The body may name a flush or a deleted table instead, to get the last writes before it.
pub(crate) async fn read_after_body<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
    request: RequestContext<'_>,
    body: Body,
) -> Result<Response, Problem> {
    if query_bytes(uri)?
        .into_iter()
        .any(|(name, _)| name == "after")
    {
        return Err(bad_query(
            "this route takes `after` in its body: remove it from the query",
        ));
    }
    let partitions = http.api.partition_count(request.keyspace);
    let mut options = parse_query(uri, request.keyspace, partitions)?;
    request.caller.check_key(&options.query.prefix)?;

    let budget = http.api.budget_for(&request);
    let limit = BodyLimit::new(POSITION_BYTES_MAX, "position");
    let (position, _permit): (PositionJson, _) = limit.read_json(body, &budget).await?;

    match (position.after, position.before, position.records) {
        (Some(after), None, None) => {
            options.query.position =
                parse_position(after.as_bytes(), request.keyspace, partitions)?;
            answer(http, options, &request).await
        }
        (None, Some(deletion), records) => {
            let found = http
                .api
                .last_writes(&deletion, records.unwrap_or(true), &request);
            let (last_writes, _permit) = Box::pin(found).await?;
            json_on_other_thread(last_writes).await
        }
        _ => Err(Problem::new(
            Code::BadBody,
            "the body needs either `after` alone, or `before` and perhaps `records`",
        )),
    }
}

fn parse_query(uri: &Uri, keyspace: &Keyspace, partitions: u16) -> Result<ReadOptions, Problem> {
    let mut query = ChangesQuery {
        position: KeyspacePosition::new(partitions, &FeedPosition::START),
        limit: LIMIT,
        prefix: Bytes::new(),
        expiry: FeedExpiry::Element,
        wait: Duration::ZERO,
        may_rewind: false,
        wants_whole_transactions: false,
        wants_bulk_deletions: false,
    };
    let mut has_numbers = false;
    for (name, value) in query_bytes(uri)? {
        match (name.as_str(), value.as_slice()) {
            ("after", text) => query.position = parse_position(text, keyspace, partitions)?,
            ("limit", text) => query.limit = parse_limit(text)?,
            ("prefix", _) => query.prefix = value.into(),
            ("expiry", b"part") => query.expiry = FeedExpiry::Element,
            ("expiry", b"key") => query.expiry = FeedExpiry::Key,
            ("expiry", _) => return Err(bad_query("expiry must be `part` or `key`")),
            ("entries", b"plain") => has_numbers = false,
            ("entries", b"numbered") => has_numbers = true,
            ("entries", _) => return Err(bad_query("entries must be `plain` or `numbered`")),
            ("behind", b"wait") => query.may_rewind = false,
            ("behind", b"rewind") => query.may_rewind = true,
            ("behind", _) => return Err(bad_query("behind must be `wait` or `rewind`")),
            ("transactions", b"partial") => query.wants_whole_transactions = false,
            ("transactions", b"whole") => query.wants_whole_transactions = true,
            ("transactions", _) => {
                return Err(bad_query("transactions must be `partial` or `whole`"));
            }
            ("bulk_deletions", b"true" | b"false") => query.wants_bulk_deletions = value == b"true",
            ("bulk_deletions", _) => {
                return Err(bad_query("bulk_deletions must be `true` or `false`"));
            }
            ("wait", text) => {
                let wait = std::str::from_utf8(text).ok().and_then(parse_long_duration);
                query.wait = wait
                    .filter(|wait| *wait <= TIMEOUT_MAX)
                    .ok_or_else(|| bad_query("wait must be a time from 1ms to 60s"))?;
            }
            (name, _) => {
                return Err(bad_query(format!(
                    "unknown parameter `{name}`: this feed takes after, limit, prefix, expiry, entries, behind, transactions, bulk_deletions, wait"
                )));
            }
        }
    }

    // They tell of all keys and tables, which the access token of such a reader may not see.
    if query.wants_bulk_deletions && !query.prefix.is_empty() {
        return Err(bad_query(
            "bulk_deletions is for whole keyspaces: leave out the prefix",
        ));
    }
    Ok(ReadOptions { query, has_numbers })
}

fn parse_position(
    text: &[u8],
    keyspace: &Keyspace,
    partitions: u16,
) -> Result<KeyspacePosition, Problem> {
    match text {
        b"start" => Ok(KeyspacePosition::new(partitions, &FeedPosition::START)),
        b"now" => Ok(KeyspacePosition::new(partitions, &FeedPosition::NOW)),
        _ => decode(text, keyspace.id, partitions).ok_or_else(|| foreign_position(keyspace)),
    }
}

/// The error for a position that is not from the keyspace's feed.
fn foreign_position(keyspace: &Keyspace) -> Problem {
    if keyspace.has_grown() {
        let why = "`after` is not from this feed, perhaps from before the keyspace grew: begin again with `after=start`";
        return Problem::new(ErrorKind::PositionLost, why).with_reason(Reason::KeyspaceGrown);
    }
    if keyspace.generation.is_some() {
        let why = "`after` is not from this feed, perhaps from a dropped keyspace of the same name: begin again with `after=start`";
        return Problem::new(ErrorKind::PositionLost, why).with_reason(Reason::KeyspaceReplaced);
    }
    bad_query("`after` is not from this feed: use `next` of the previous page, `start` or `now`")
}

async fn answer<N: NodeHandle>(
    http: &HttpApi<N>,
    ReadOptions { query, has_numbers }: ReadOptions,
    request: &RequestContext<'_>,
) -> Result<Response, Problem> {
    let ChangesPage {
        mut records,
        bulk_deletions,
        next,
        progress,
        session,
        permit: _permit,
    } = http.api.changes(query, request).await?;
    if !has_numbers {
        records.iter_mut().for_each(remove_number);
    }
    let page = Changes {
        items: records,
        next: encode_position(&next, request.keyspace.id),
        is_current: progress == Progress::Current,
        is_behind: progress == Progress::Behind,
        bulk_deletions,
    };
    if page.items.len() <= SMALL_PAGE_RECORDS_MAX {
        return Ok(http.json(&page, &session));
    }

    let mut response = json_on_other_thread(page).await?;
    http.put_session(response.headers_mut(), &session);
    Ok(response)
}

async fn json_on_other_thread(value: impl Serialize + Send + 'static) -> Result<Response, Problem> {
    let encoded = Tasks::blocking(move || json(&value)).await;
    encoded.ok_or_else(|| {
        Problem::new(
            ErrorKind::Unavailable,
            "the node is stopping: ask another one",
        )
    })
}

fn remove_number(record: &mut ChangeRecord) {
    if let Change::Put {
        content: Content::Entry(_, _, number),
        ..
    } = &mut record.change
    {
        *number = None;
    }
}

/// Writes change records, and answers with the status of each.
pub(crate) async fn write<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
    request: RequestContext<'_>,
    body: Body,
) -> Result<Response, Problem> {
    let query = WriteQuery::parse(uri)?;

    let (records, _permit) = read_records(http, &request, body, &query).await?;
    let keys: Vec<Blob> = records.iter().map(|record| record.key.clone()).collect();
    let parse = |records: Vec<_>| records.into_iter().map(ChangeRecord::try_from).collect();
    let outcomes = match query {
        WriteQuery::Visible {
            missing_expiry,
            is_mirror,
        } => {
            http.api
                .write_changes(parse(records), missing_expiry, is_mirror, &request)
                .await?
        }
        WriteQuery::Fill(id, step) => {
            http.api
                .fill_tables(parse(records), &id, step, &request)
                .await?
        }
        WriteQuery::MissingKeys => http.api.write_missing_keys(records, &request).await?,
    };
    let results = keys.into_iter().zip(outcomes).map(|(key, outcome)| {
        let error = outcome.err().map(Problem::from);
        let status = error
            .as_ref()
            .map_or(204, |error| error.code.status().as_u16());
        RecordResult { key, status, error }
    });
    Ok(json(&Results {
        results: results.collect(),
    }))
}

/// Reads the records in a body, and fails if they are too many.
async fn read_records<N: NodeHandle>(
    http: &HttpApi<N>,
    request: &RequestContext<'_>,
    body: Body,
    query: &WriteQuery,
) -> Result<(Vec<ChangeRecordJson>, Option<Permit>), Problem> {
    if !matches!(query, WriteQuery::MissingKeys) {
        let (records, permit): (RecordsJson<ITEMS_MAX>, _) =
            read_batch(http, request, body, BODY_BYTES_MAX).await?;
        check_count(records.items.count)?;
        return Ok((records.items.items, permit));
    }

    let (records, permit): (RecordsJson<WHOLE_KEYS_RECORDS_MAX>, _) =
        read_batch(http, request, body, BODY_BYTES_MAX).await?;
    if records.items.is_truncated() {
        let message = format!(
            "with `existing=keep`, a request has at most {WHOLE_KEYS_RECORDS_MAX} records: split it between two keys"
        );
        return Err(Problem::new(Code::BadBody, message));
    }
    Ok((records.items.items, permit))
}

/// Where a request writes its records.
enum WriteQuery {
    Visible {
        missing_expiry: MissingExpiry,
        is_mirror: bool,
    },
    /// To the hidden tables of the restore with this id.
    Fill(Vec<u8>, FillStep),
    /// To the Redis keys that do not exist.
    MissingKeys,
}

impl WriteQuery {
    fn parse(uri: &Uri) -> Result<Self, Problem> {
        let invalid = || {
            let steps = FillStep::ALL.map(FillStep::name).join(", ");
            bad_query(format!(
                "this route takes only `ttl=default` or `ttl=none`, and either `mirror=true` or `fill=ID` together with a `step`: {steps}. Or it takes `existing=keep` alone"
            ))
        };

        let parameters = query_bytes(uri)?;
        if matches!(&parameters[..], [(name, value)] if name == "existing" && value == b"keep") {
            return Ok(Self::MissingKeys);
        }

        let mut missing_expiry = MissingExpiry::Default;
        let mut is_mirror = false;
        let mut id = None;
        let mut step = None;
        for (name, value) in parameters {
            match (name.as_str(), value.as_slice()) {
                ("ttl", b"default") => missing_expiry = MissingExpiry::Default,
                ("ttl", b"none") => missing_expiry = MissingExpiry::Never,
                ("mirror", b"true" | b"false") => is_mirror = value == b"true",
                ("fill", [_, ..]) => id = Some(value),
                ("step", _) => {
                    let mut all = FillStep::ALL.into_iter();
                    step = Some(
                        all.find(|it| it.name().as_bytes() == value)
                            .ok_or_else(invalid)?,
                    );
                }
                _ => return Err(invalid()),
            }
        }

        match (id, step) {
            (None, None) => Ok(Self::Visible {
                missing_expiry,
                is_mirror,
            }),
            (Some(id), Some(step)) if !is_mirror => Ok(Self::Fill(id, step)),
            _ => Err(invalid()),
        }
    }
}

fn decode(text: &[u8], keyspace: KeyspaceId, partitions: u16) -> Option<KeyspacePosition> {
    let (found, position) = decode_position(text)?;
    let is_valid = found == keyspace
        && position.partitions.len() == usize::from(partitions)
        && position.next_partition < partitions;
    is_valid.then_some(position)
}
