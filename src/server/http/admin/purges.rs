//! Begins, shows and cancels purges.

use axum::response::Response;
use sterna_control::jobs::purge::{self, PurgeError};

use crate::api::{Api, ErrorKind, NodeHandle};
use crate::http::problem::Problem;
use crate::http::response::json;

pub(crate) async fn status<N: NodeHandle>(api: &Api<N>) -> Result<Response, Problem> {
    Ok(json(&purge::status(api.node.cluster()).await?))
}

pub(crate) async fn request<N: NodeHandle>(api: &Api<N>) -> Result<Response, Problem> {
    api.require_cluster_id()?;

    let cluster = api.node.cluster();
    if cluster.process().is_export_only {
        let message = "nothing happened: this node runs with --export-only, and so leaves its files as they are. Ask another node";
        return Err(Problem::new(ErrorKind::Unavailable, message));
    }
    Ok(json(&purge::request(cluster).await?))
}

pub(crate) async fn cancel<N: NodeHandle>(api: &Api<N>) -> Result<Response, Problem> {
    api.require_cluster_id()?;
    Ok(json(&purge::cancel(api.node.cluster()).await?))
}

impl From<PurgeError> for Problem {
    fn from(error: PurgeError) -> Self {
        let kind = match error {
            PurgeError::Unavailable(_) => ErrorKind::Unavailable,
            PurgeError::Unknown => ErrorKind::UnknownOutcome,
            PurgeError::Damaged(_) => ErrorKind::Internal,
        };
        Self::new(kind, error.to_string())
    }
}
