//! Takes the reports of backups.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::http::StatusCode;
use axum::response::Response;
use serde::Deserialize;

use crate::api::{Api, Caller, NodeHandle};
use crate::http::problem::Problem;
use crate::http::request::body::BodyLimit;
use crate::http::response::empty;

/// Room for the names of about a thousand keyspaces.
const BODY_BYTES_MAX: usize = 64 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Report {
    age_ms: u64,
    /// With these keyspaces, the report is of a follower that has saved a segment of them, and not of a backup of everything.
    follows: Option<BTreeSet<String>>,
}

pub(crate) async fn report<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    body: Body,
) -> Result<Response, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "report");
    let read = limit.read_json::<Report>(body, &api.budget).await;

    // A follower needs only the keyspaces that it names.
    if let Ok((report, _)) = &read
        && let Some(keyspaces) = &report.follows
    {
        api.note_follower(caller, keyspaces, report.age_ms).await?;
        return Ok(empty(StatusCode::NO_CONTENT));
    }

    api.check_may_report_backup(caller)?;
    let (report, _) = read?;

    api.note_backup(report.age_ms).await?;
    Ok(empty(StatusCode::NO_CONTENT))
}
