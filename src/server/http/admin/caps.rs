//! Sets and removes the caps of links.

use axum::body::Body;
use axum::response::Response;
use serde::Deserialize;
use sterna_placement::{Cap, CapChange, MetadataChange};

use super::topology::apply;
use crate::api::{Api, Caller, NodeHandle};
use crate::http::problem::{Code, Problem};
use crate::http::request::body::BodyLimit;
use crate::http::request::path::decode_name;

const BODY_BYTES_MAX: usize = 1 << 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Rate {
    mbit: f64,
}

pub(crate) async fn set<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    regions: [&str; 2],
    body: Body,
) -> Result<Response, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "cap");
    let (Rate { mbit }, _) = limit.read_json(body, &api.budget).await?;
    let cap = Cap::from_mbit(mbit).map_err(|why| Problem::new(Code::BadBody, why))?;
    apply(api, caller, change_to(regions, Some(cap))?).await
}

pub(crate) async fn remove<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    regions: [&str; 2],
) -> Result<Response, Problem> {
    apply(api, caller, change_to(regions, None)?).await
}

fn change_to([from, to]: [&str; 2], cap: Option<Cap>) -> Result<MetadataChange, Problem> {
    Ok(MetadataChange::Cap(CapChange {
        from: decode_name(from)?.into_owned(),
        to: decode_name(to)?.into_owned(),
        cap,
    }))
}
