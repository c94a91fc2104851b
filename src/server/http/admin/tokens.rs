//! Lists, creates, replaces and revokes access tokens.

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::{IntoResponse as _, Response};
use serde::Deserialize;
use sterna_placement::{AccessToken, MetadataChange, Permission};
use sterna_wire::json::Tokens;

use crate::api::{Api, Caller, NodeHandle};
use crate::console::{await_adoption, await_confirmation};
use crate::http::problem::{Code, Problem};
use crate::http::request::body::BodyLimit;
use crate::http::request::path::decode_name;
use crate::http::response::json;

const BODY_BYTES_MAX: usize = 16 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewToken {
    name: String,
    token: AccessToken,
    /// The present token of this name, as the caller has seen it.
    replaces: Option<AccessToken>,
}

pub(crate) fn list<N: NodeHandle>(api: &Api<N>) -> Response {
    let revision = api.node.revision();
    json(&Tokens {
        tokens: &revision.tokens,
    })
}

pub(crate) async fn create<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    body: Body,
) -> Result<Response, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "token");
    let (new, _): (NewToken, _) = limit.read_json(body, &api.budget).await?;
    let (name, token) = (new.name, new.token);
    let bad = |why: String| Problem::new(Code::BadBody, why);
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
    if !(1..=63).contains(&name.len()) || !name.bytes().all(is_plain) {
        let why = "the name has other characters than letters, digits, - and _, or more than 63";
        return Err(bad(why.to_owned()));
    }
    let is_limited = token.keyspace.is_some() || token.prefix.is_some();
    if is_limited && token.permissions.contains(&Permission::Admin) {
        let why = "an administrator may do everything: leave out the keyspace and the prefix";
        return Err(bad(why.to_owned()));
    }
    // A token keeps the names of dropped keyspaces.
    let kept = Vec::from_iter(new.replaces.iter().flat_map(AccessToken::keyspaces));
    for keyspace in token.keyspaces().filter(|name| !kept.contains(name)) {
        api.keyspace(keyspace)?;
    }
    let what = match new.replaces {
        Some(old) => MetadataChange::ReplaceToken(name, Box::new([old, token])),
        None => MetadataChange::CreateToken(name, token),
    };
    change(api, caller, what).await
}

pub(crate) async fn revoke<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    segment: &str,
) -> Result<Response, Problem> {
    let name = decode_name(segment)?.into_owned();
    change(api, caller, MetadataChange::RevokeToken(name)).await
}

/// Answers 204, or 202 with the nodes that may still grant what the change has taken away.
async fn change<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    change: MetadataChange,
) -> Result<Response, Problem> {
    let by = caller.name().unwrap_or("-").to_owned();
    let revision = api.node.change_metadata(change, by, false).await?;

    if revision
        .last_restriction()
        .is_none_or(|it| it.epoch < revision.epoch)
    {
        await_adoption(&api.node, revision.epoch).await;
        return Ok(StatusCode::NO_CONTENT.into_response());
    }

    let unconfirmed = await_confirmation(&api.node, revision.epoch).await;
    if unconfirmed.nodes.is_empty() {
        return Ok(StatusCode::NO_CONTENT.into_response());
    }
    Ok((StatusCode::ACCEPTED, json(&unconfirmed)).into_response())
}
