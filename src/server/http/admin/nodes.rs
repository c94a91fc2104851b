//! Says whether this node may stop, and holds nodes in place.

use axum::body::Body;
use axum::http::Uri;
use axum::response::Response;
use serde::Deserialize;
use sterna_control::stop;
use sterna_core::Duration;
use sterna_placement::healing::{Need, Refusal};
use sterna_placement::{MetadataChange, units};

use super::status::{plain, unavailable};
use super::topology::apply;
use crate::api::{Api, Caller, NodeHandle};
use crate::http::http_api::HttpApi;
use crate::http::problem::Problem;
use crate::http::request::body::BodyLimit;
use crate::http::request::path::{bad_query, decode_name, query_pairs};

const BODY_BYTES_MAX: usize = 1 << 10;
/// Anybody may ask, and the request takes a connection while it waits.
const WAIT_MAX: Duration = Duration::from_hours(1);
const DELAY_MAX: Duration = Duration::from_mins(1);

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Hold {
    for_s: u64,
}

#[derive(Default)]
struct StopQuery {
    /// Passes before the node asks. A pod has only one hook before its stop, which must also give its services time to drop it.
    delay: Duration,
    /// How long the node then waits until it may stop.
    wait: Duration,
}

/// Answers 200 if all partitions go on without this node and no other one has asked first, otherwise 503.
pub(crate) async fn may_stop<N: NodeHandle>(
    http: &HttpApi<N>,
    uri: &Uri,
) -> Result<Response, Problem> {
    let StopQuery { delay, wait } = parse_query(uri)?;
    tokio::time::sleep(delay).await;

    let why = match stop::refusal(http.api.node.cluster(), wait).await {
        None => return Ok(plain("may stop\n")),
        Some(Refusal::Queued) => {
            "another node has asked first, and may be about to stop".to_owned()
        }
        Some(Refusal::Needed(need, 1)) => format!("1 partition {}", consequence(need)),
        Some(Refusal::Needed(need, count)) => format!("{count} partitions {}", consequence(need)),
        Some(Refusal::Unreplicated(1)) => "1 partition has fewer than three replicas".to_owned(),
        Some(Refusal::Unreplicated(count)) => {
            format!("{count} partitions have fewer than three replicas")
        }
    };
    Ok(unavailable(format!(
        "may not stop: {why}. See `sterna node list`\n"
    )))
}

fn consequence(need: Need) -> &'static str {
    match need {
        Need::Majority | Need::OtherStop => "would have no majority",
        Need::Links => "would have no majority, because other nodes cannot reach each other",
        Need::Space => "would refuse writes, because other nodes lack disk space",
    }
}

fn parse_query(uri: &Uri) -> Result<StopQuery, Problem> {
    let mut query = StopQuery::default();
    for (name, text) in query_pairs(uri)? {
        let (field, max, limit) = match name.as_str() {
            "wait" => (&mut query.wait, WAIT_MAX, "1h"),
            "delay" => (&mut query.delay, DELAY_MAX, "1m"),
            _ => {
                return Err(bad_query(
                    "this route takes only the parameters wait and delay",
                ));
            }
        };

        let time = units::duration(&text).ok().filter(|it| *it <= max);
        let advice = || format!("`{name}` must be a time of at most {limit}, such as 30s");
        *field = time.ok_or_else(|| bad_query(advice()))?;
    }
    Ok(query)
}

pub(crate) async fn hold<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    node: &str,
    body: Body,
) -> Result<Response, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "hold");
    let (Hold { for_s }, _) = limit.read_json(body, &api.budget).await?;

    let name = decode_name(node)?.into_owned();
    let change = MetadataChange::Hold(name, Duration::from_secs(for_s));
    apply(api, caller, change).await
}

pub(crate) async fn release<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    node: &str,
) -> Result<Response, Problem> {
    let name = decode_name(node)?.into_owned();
    apply(api, caller, MetadataChange::Release(name)).await
}
