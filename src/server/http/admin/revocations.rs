//! Revokes certificates, lists the revocations, and takes them back.

use axum::body::Body;
use axum::response::Response;
use serde::Deserialize;
use serde_json::json;
use sterna_placement::{MetadataChange, RevocationId};

use crate::api::{Api, Caller, NodeHandle};
use crate::console::{await_confirmation, node_covered_by};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, Problem};
use crate::http::request::body::BodyLimit;
use crate::http::request::path::decode_name;
use crate::http::response::json;

const BODY_BYTES_MAX: usize = 4 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewRevocation {
    id: RevocationId,
    holder: String,
    /// Revoke the certificate even if a node uses it.
    #[serde(default)]
    force: bool,
}

pub(crate) fn list<N: NodeHandle>(api: &Api<N>) -> Response {
    json(&json!({"revocations": api.node.revision().revocations}))
}

pub(crate) async fn revoke<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    body: Body,
) -> Result<Response, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "revocation");
    let (new, _): (NewRevocation, _) = limit.read_json(body, &http.api.budget).await?;

    // Whoever revokes keeps a way in, so that a mistake can be taken back.
    if caller.is_covered_by(&new.id) {
        let why = "nothing was changed: that would revoke the certificate of this request, and lock you out. Use another certificate, \
                   from `sterna cert client`, or an access token with the permission `admin`";
        return Err(Problem::new(Code::BadTopology, why));
    }
    if !new.force
        && let Some(node) = node_covered_by(&http.console, &new.id).await
    {
        let why = format!(
            "nothing was changed: node `{node}` uses this certificate, and would be cut off. First give it a new one, from \
             `sterna cert node`. To cut it off, add --force"
        );
        return Err(Problem::new(Code::BadTopology, why));
    }

    let what = MetadataChange::RevokeCertificate(new.id, new.holder);
    change(http, caller, what).await
}

pub(crate) async fn unrevoke<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    segment: &str,
) -> Result<Response, Problem> {
    let id = decode_name(segment)?.parse::<RevocationId>();
    let id = id.map_err(|error| Problem::new(Code::BadTopology, error.to_string()))?;
    change(http, caller, MetadataChange::UnrevokeCertificate(id)).await
}

/// Answers with the nodes that may not know the change yet.
async fn change<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    change: MetadataChange,
) -> Result<Response, Problem> {
    let (node, by) = (&http.api.node, caller.name().unwrap_or("-").to_owned());
    let revision = node.change_metadata(change, by, false).await?;

    Ok(json(&await_confirmation(node, revision.epoch).await))
}
