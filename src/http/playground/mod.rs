//! The playground of `sterna dev`: starts and stops nodes and a load generator, and has a prompt for Redis commands.

mod control;
mod prompt;

use axum::body::Body;
use axum::response::Response;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use sterna_core::{NodeId, RegionId};
use sterna_wire::json::LinkState;

use crate::api::{ErrorKind, NodeHandle};
use crate::placement::Region;

use super::body::BodyLimit;
use super::http_api::HttpApi;
use super::json::json;
use super::key_request::read_object;
use super::path::decode_name;
use super::problem::{Code, Problem};

pub(crate) use control::NodeOrder;
pub use control::Playground;

/// Less than the limit of an inline command in Redis.
const BODY_BYTES_MAX: usize = 60 << 10;

#[derive(Serialize)]
struct State<'a> {
    /// The node that answers.
    node: &'a str,
    load: bool,
    nodes: Vec<NodeState<'a>>,
    links: Vec<Link>,
}

#[derive(Serialize)]
struct NodeState<'a> {
    name: &'a str,
    region: &'a str,
    running: bool,
    redis: bool,
}

#[derive(Serialize)]
struct Link {
    #[serde(flatten)]
    state: LinkState,
    /// The round-trip time that the topology specifies.
    normal_rtt_ms: Option<f64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Switch {
    running: bool,
}

/// What the playground does for a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Action {
    Show,
    SwitchNode,
    SwitchRegion,
    SwitchLoad,
    Prompt,
}

/// `name` is the node or region in the path.
pub(super) async fn answer<N: NodeHandle>(
    http: &HttpApi<N>,
    action: Action,
    name: &str,
    body: Body,
) -> Result<Response, Problem> {
    let Some(playground) = http.settings.playground.as_deref() else {
        let message = "only `sterna dev` has a playground";
        return Err(Problem::new(Code::NoRoute, message));
    };
    let name = decode_name(name)?;
    match action {
        Action::Show => {}
        Action::SwitchNode => {
            let node = http.api.topology.node_named(&name);
            let node = node.ok_or_else(|| not_found("node", &name))?;
            switch_nodes(http, playground, vec![node.id], body).await?;
        }
        Action::SwitchRegion => {
            let nodes = region(http, &name)?.nodes.iter().map(|node| node.id);
            switch_nodes(http, playground, nodes.collect(), body).await?;
        }
        Action::SwitchLoad => {
            let Switch { running } = read(http, body).await?;
            playground.load().send_replace(running);
        }
        Action::Prompt => {
            let region = region(http, &name)?;
            let typed = read(http, body).await?;
            return prompt::answer(playground, &http.api.topology, region, typed).await;
        }
    }
    Ok(json(&state(http, playground)))
}

async fn switch_nodes<N: NodeHandle>(
    http: &HttpApi<N>,
    playground: &Playground,
    nodes: Vec<NodeId>,
    body: Body,
) -> Result<(), Problem> {
    let Switch { running } = read(http, body).await?;
    if !running && nodes.contains(&http.api.node.node()) {
        let mut others = http.api.topology.nodes();
        let other =
            others.find(|node| !nodes.contains(&node.id) && playground.node(node.id).is_some());
        let advice = other.map_or_else(
            || "no other node runs".to_owned(),
            |other| format!("do it at http://{}/ui", other.http),
        );
        let message = format!("this would stop the node that you are talking to: {advice}");
        return Err(Problem::new(Code::BadBody, message));
    }
    let done = playground.order(nodes, running).await;
    done.map_err(|why| Problem::new(ErrorKind::Unavailable, why))
}

fn state<'a, N: NodeHandle>(http: &'a HttpApi<N>, playground: &Playground) -> State<'a> {
    let topology = &http.api.topology;
    let nodes = topology.regions.iter().flat_map(|region| {
        region.nodes.iter().map(|node| NodeState {
            name: &node.name,
            region: &region.name,
            running: playground.node(node.id).is_some(),
            redis: node.redis.is_some(),
        })
    });
    let links = http.settings.links.iter().flat_map(|all| all.links());
    let links = links.map(|state| {
        let normal = topology.link(RegionId::of(&state.a), RegionId::of(&state.b));
        Link {
            normal_rtt_ms: normal.map(|shape| shape.rtt.as_secs_f64() * 1e3),
            state,
        }
    });
    let own = topology.node(http.api.node.node());
    State {
        node: own.map_or("", |node| &node.name),
        load: *playground.load().borrow(),
        nodes: nodes.collect(),
        links: links.collect(),
    }
}

fn region<'a, N>(http: &'a HttpApi<N>, name: &str) -> Result<&'a Region, Problem> {
    let mut regions = http.api.topology.regions.iter();
    let found = regions.find(|region| region.name == name);
    found.ok_or_else(|| not_found("region", name))
}

fn not_found(what: &str, name: &str) -> Problem {
    let message = format!("no {what} `{name}`: GET /v1/dev/playground lists all");
    Problem::new(Code::NotFound, message)
}

async fn read<N, T: DeserializeOwned>(http: &HttpApi<N>, body: Body) -> Result<T, Problem> {
    let limit = BodyLimit {
        bytes_max: BODY_BYTES_MAX,
        what: "request to the playground",
    };
    Ok(read_object(limit, body, &http.api.budget).await?.0)
}
