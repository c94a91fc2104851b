//! The endpoint for clients of DynamoDB, described in `docs/reference/dynamodb.md`.
//!
//! It finds the keyspace of a call, limits its memory, and passes its JSON to [`sterna_tables::execute`]. Every error has DynamoDB's form,
//! because SDKs decide by the type whether to retry.

mod compression;
mod headers;

use axum::body::Body;
use axum::http::request::Parts;
use axum::http::{Method, Request, StatusCode};
use axum::response::Response;
use hyper::body::Body as _;
use serde::Serialize;
use sterna_placement::{Keyspace, MergePolicy};
use sterna_tables::{Call, Error, ErrorKind, ITEM_BYTES_MAX, Operation};
use tokio::time::Instant;

use crate::api::{self, Api, Budget, Caller, NodeHandle, Privilege, RequestOptions, region_name};
use crate::metrics::{Op, OutcomeLabel};
use crate::node::Permit;

use super::problem::{Code, Problem};
use super::request::body::{BodyLimit, BufferedBody, SMALL_BYTES, with_permit};
use super::request::unread_body::RequestBody;
use super::request::web_pages::target;
use super::response::with_type;

pub(super) use headers::token;

/// The path of an endpoint URL that names its keyspace, without that name.
pub const PATH: &str = "/v1/dynamodb/";
/// The keyspace of clients that choose none. The name is fixed, so that no change of the topology redirects them.
const DEFAULT_KEYSPACE: &str = "tables";
const BODY_BYTES_MAX: usize = 16 << 20;
const BODY_LIMIT: BodyLimit = BodyLimit::new(BODY_BYTES_MAX, "request");

/// What the audit log says about a call.
#[derive(Default, Serialize)]
pub(super) struct CallSummary<'a> {
    keyspace: Option<&'a str>,
    operation: Option<&'static str>,
    table: Option<String>,
    error: Option<&'static str>,
    /// Whether access was denied, or the call changes a table's definition.
    #[serde(skip)]
    pub(super) is_notable: bool,
}

/// A response with its share of the memory budget.
type Reply = (sterna_tables::Response, Option<Permit>);

/// Whether a request is meant for this endpoint, even if its path or operation is wrong.
pub(super) fn is_call<B>(request: &Request<B>) -> bool {
    request.method() == Method::POST
        && (request.headers().contains_key(&headers::TARGET)
            || request.uri().path().starts_with(PATH))
}

/// Answers `GET /` as DynamoDB does, if the cluster has a keyspace for tables. `None` for any other request.
///
/// The request names no keyspace, so the node is healthy while it can serve any tables.
pub(super) fn health<N: NodeHandle>(api: &Api<N>, request: &Parts) -> Option<Response> {
    if request.uri.path() != "/" || request.method != Method::GET {
        return None;
    }
    let keyspaces = api.topology.keyspaces.iter();
    let mut with_tables = keyspaces
        .filter(|it| it.merge == MergePolicy::Tables)
        .peekable();
    with_tables.peek()?;

    let served_here = with_tables.filter(|it| it.is_served_in(api.own_region));
    let outages: Option<Vec<_>> = served_here.map(|it| api.node.outage(it.id)).collect();
    if let Some([outage, ..]) = outages.as_deref() {
        let mut response = with_type(Body::from(format!("unavailable: {outage}\n")), "text/plain");
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        return Some(response);
    }

    let host = target(&request.uri, &request.headers).unwrap_or_default();
    Some(with_type(
        Body::from(format!("healthy: {host}\n")),
        "text/plain",
    ))
}

/// Refuses to treat a keyspace for tables as one with keys and values.
pub(super) fn refuse_tables(keyspace: &Keyspace) -> Result<(), Problem> {
    if keyspace.merge != MergePolicy::Tables {
        return Ok(());
    }
    let name = &keyspace.name;
    let message = format!(
        "keyspace `{name}` has tables instead of keys: use a client of DynamoDB, and end its endpoint URL with {PATH}{name}. See docs/tables.md"
    );
    Err(Problem::new(api::ErrorKind::Unsupported, message))
}

/// Answers a call. `caller` is an error if its token is invalid or has exceeded its rate.
pub(super) async fn answer<N: NodeHandle>(
    api: &Api<N>,
    request: Request<RequestBody>,
    caller: Result<Caller, api::Error>,
) -> (Response, CallSummary<'_>) {
    let (parts, body) = request.into_parts();
    let is_too_long = body.size_hint().lower() > BODY_BYTES_MAX as u64;
    let mut summary = CallSummary::default();
    let result = async {
        let operation = headers::operation(&parts.headers);
        summary.operation = operation.as_ref().ok().map(|it| it.name());
        let caller = caller?;
        let keyspace = keyspace(api, &caller, parts.uri.path())?;
        summary.keyspace = Some(&keyspace.name);
        let operation = operation?;
        summary.is_notable = operation.changes_table();
        Endpoint {
            api,
            caller: &caller,
            keyspace,
        }
        .call(operation, &parts, body)
        .await
    };
    let (reply, permit) = result.await.unwrap_or_else(|error| (error.into(), None));
    (summary.table, summary.error) = (reply.table, reply.error.map(ErrorKind::name));
    summary.is_notable |= matches!(
        reply.error,
        Some(ErrorKind::AccessDenied | ErrorKind::UnrecognizedClient)
    );
    api.metrics.on_dynamodb_call(
        summary.operation.unwrap_or("other"),
        summary.error.unwrap_or("ok"),
    );

    let headers = headers::of_response(&reply.body);
    let mut response = with_type(
        Body::from(with_permit(reply.body.into(), permit)),
        "application/x-amz-json-1.0",
    );
    response.headers_mut().extend(headers);
    if let Some((name, parameters)) = headers::ignored(&reply.ignored) {
        // Tools that declare tables show no headers.
        if summary.is_notable {
            tracing::warn!(
                table = summary.table,
                ?parameters,
                "these parameters have no effect in Sterna: see docs/reference/dynamodb.md"
            );
        }
        response.headers_mut().insert(name, parameters);
    }

    if is_too_long && reply.error == Some(ErrorKind::Validation) {
        *response.status_mut() = StatusCode::PAYLOAD_TOO_LARGE;
    } else if let Some(kind) = reply.error {
        *response.status_mut() =
            StatusCode::from_u16(kind.status()).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    }
    (response, summary)
}

/// The keyspace in the path, or else the token's first one for tables, or else the default one.
fn keyspace<'a, N: NodeHandle>(
    api: &'a Api<N>,
    caller: &Caller,
    path: &str,
) -> Result<&'a Keyspace, Error> {
    let not_found = |cause: &str| {
        let message = format!(
            "{cause}: end the endpoint URL with {PATH}NAME, where NAME is a keyspace for tables. `sterna keyspace create NAME --tables` makes one"
        );
        Error::new(ErrorKind::ResourceNotFound, message)
    };
    let name = match path.trim_end_matches('/') {
        "" => caller
            .token()
            .and_then(|token| token.tables_keyspace(&api.topology))
            .unwrap_or(DEFAULT_KEYSPACE),
        path => path
            .strip_prefix(PATH)
            .ok_or_else(|| not_found("No such path"))?,
    };
    caller.check(Privilege::Authenticated, Some(name))?;
    match api.keyspace(name) {
        Ok(keyspace) if keyspace.merge == MergePolicy::Tables => Ok(keyspace),
        Ok(_) => Err(not_found(&format!("Keyspace `{name}` is not for tables"))),
        Err(error) if error.kind == api::ErrorKind::NoKeyspace => {
            Err(not_found(&format!("There is no keyspace `{name}`")))
        }
        Err(error) => Err(error.into()),
    }
}

/// A keyspace for tables, and a caller who may use it.
struct Endpoint<'a, N> {
    api: &'a Api<N>,
    caller: &'a Caller,
    keyspace: &'a Keyspace,
}

impl<N: NodeHandle> Endpoint<'_, N> {
    async fn call(
        self,
        operation: Operation,
        parts: &Parts,
        body: RequestBody,
    ) -> Result<Reply, Error> {
        let Self {
            api,
            caller,
            keyspace,
        } = self;
        // The operation checks the permissions, which depend on its parameters.
        let request = api.request(
            caller,
            Privilege::Authenticated,
            keyspace,
            RequestOptions::for_tables(),
        )?;
        let budget = api.budget_for(&request);
        let body = read_body(body, parts, &budget).await?;
        // A call of PartiQL is admitted, retried and measured as the operation that its statements stand for.
        let equivalent = operation.equivalent(&body.bytes);
        let _read = if equivalent.is_write() {
            // A write may return an item, and can only be throttled before it happens.
            budget.check(ITEM_BYTES_MAX)?;
            None
        } else {
            Some(
                budget
                    .admit_read(read_bytes_max(operation, &body.bytes))
                    .await?,
            )
        };
        let call = Call {
            operation,
            body: &body.bytes,
            access: &caller.command_access(),
            region: region_name(&api.topology, api.own_region),
            client_region: headers::client_region(&parts.headers),
            caller: caller.name().unwrap_or_default(),
        };
        let (attempt, start) = (
            headers::attempt(&parts.headers, &call, equivalent),
            Instant::now(),
        );
        let reply = api.execute_call(call, attempt, &request).await;
        api.metrics.observe(
            op_label(equivalent),
            outcome_label(reply.error),
            start.elapsed(),
        );
        drop(body);
        let permit = (reply.body.len() > SMALL_BYTES).then(|| budget.reserve(reply.body.len()));
        match permit.transpose() {
            Ok(permit) => Ok((reply, permit)),
            Err(full) if equivalent.is_write() => Err(Error::new(
                ErrorKind::InternalServerError,
                format!("The write may have happened, but {}", full.message),
            )),
            Err(full) => Err(full.into()),
        }
    }
}

/// Reads a body. Its permit also covers the encoded items and their task. Operations limit the memory for parsing themselves.
async fn read_body(
    body: RequestBody,
    parts: &Parts,
    budget: &Budget,
) -> Result<BufferedBody, Error> {
    let body = BODY_LIMIT.read(body, budget).await.map_err(|problem| {
        let Code::Api(kind) = problem.code else {
            // The body was slow or cut off, which another attempt may not be.
            return Error::new(ErrorKind::ServiceUnavailable, problem.message);
        };
        api::Error::new(kind, problem.message).into()
    })?;

    let mut body = compression::decompress(body, &parts.headers, budget).await?;
    if let Some(permit) = &mut body.permit {
        permit.merge(budget.reserve(2 * body.bytes.len())?);
    }
    Ok(body)
}

/// About the most bytes of items that a read fetches.
fn read_bytes_max(operation: Operation, body: &[u8]) -> usize {
    if matches!(
        operation,
        Operation::Query | Operation::Scan | Operation::GetRecords | Operation::ExecuteStatement
    ) {
        return 1 << 20;
    }

    // Each key takes at least two JSON objects, and each statement one.
    let objects_per_key = if operation.has_statements() { 1 } else { 2 };
    let keys = body.iter().filter(|byte| **byte == b'{').count() / objects_per_key;
    keys.saturating_mul(ITEM_BYTES_MAX).min(BODY_BYTES_MAX)
}

fn op_label(operation: Operation) -> Op {
    if matches!(
        operation,
        Operation::Query | Operation::Scan | Operation::GetRecords
    ) {
        Op::List
    } else if operation == Operation::DeleteItem {
        Op::Delete
    } else if operation.is_write() {
        Op::Put
    } else {
        Op::Get
    }
}

fn outcome_label(error: Option<ErrorKind>) -> OutcomeLabel {
    match error {
        None => OutcomeLabel::Ok,
        Some(ErrorKind::Throttling) => OutcomeLabel::Overloaded,
        Some(ErrorKind::ServiceUnavailable) => OutcomeLabel::Unavailable,
        Some(ErrorKind::InternalServerError) => OutcomeLabel::Unknown,
        Some(_) => OutcomeLabel::Refused,
    }
}
