//! Lists, creates, changes, grows and drops keyspaces.

use axum::body::Body;
use axum::response::Response;
use serde::Deserialize;
use serde_json::Value;
use sterna_control::TopologyChangeError;
use sterna_core::{Duration, Feature};
use sterna_placement::{
    ChangeEntry, Keyspace, KeyspaceChange, KeyspaceOptions, MergePolicy, MetadataChange,
};
use sterna_wire::json::{KeyspaceList, KeyspaceSettings};
use tokio::time::{Instant, sleep};

use super::topology::apply;
use crate::api::{Api, Caller, NodeHandle};
use crate::console::{check_space_for_growth, growth_plan};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, Problem};
use crate::http::request::body::BodyLimit;
use crate::http::response::json;

const BODY_BYTES_MAX: usize = 16 << 10;
/// How long a growth waits for the last change. One that moves no data, such as the creation of the keyspace, takes less.
const COMPLETION_WAIT: Duration = Duration::from_secs(10);
const COMPLETION_POLL: Duration = Duration::from_millis(50);

pub(crate) fn list<N: NodeHandle>(api: &Api<N>) -> Response {
    let (topology, revision) = (api.node.topology(), api.node.revision());
    let settings = |keyspace: &Keyspace| {
        let name = keyspace.name.as_str();
        let regions = keyspace
            .regions
            .iter()
            .filter_map(|id| topology.region(*id));
        let tokens = revision.tokens.iter().filter(|(_, token)| {
            let mut named = token.keyspaces().chain(token.redis_keyspace(&topology));
            named.any(|it| it == name) && token.allows(name)
        });
        let orders_lists = keyspace.merge == MergePolicy::Redis
            && Feature::OrderedLists.is_in(revision.cluster_version);

        KeyspaceSettings {
            name: name.to_owned(),
            merge: keyspace.merge.to_string(),
            strong: keyspace.is_strong,
            partitions: keyspace.partition_count(topology.partitions),
            regions: regions.map(|region| region.name.clone()).collect(),
            confined: keyspace.is_confined(),
            replication: keyspace.replication,
            consistency: keyspace.consistency.to_string(),
            split_transactions: keyspace.splits_transactions,
            max_bytes: keyspace.capacity.map(|it| it.bytes_max),
            eviction: keyspace.capacity.map(|it| it.eviction.to_string()),
            whole_sets: keyspace.whole_sets.unwrap_or_default(),
            causal: keyspace.is_causal(),
            ordered_lists: orders_lists || keyspace.ordered_lists.unwrap_or_default(),
            refuse_after_s: keyspace.refuse_after.map(|it| it.as_secs()),
            ttl_s: keyspace.ttl.map(|it| it.as_secs()),
            conflicts_kept_s: keyspace.conflicts_kept.map(|it| it.as_secs()),
            priority: (!keyspace.is_strong).then(|| keyspace.priority_name().to_owned()),
            default: topology.default_keyspace() == Some(keyspace),
            tokens: tokens.map(|(name, _)| name.clone()).collect(),
        }
    };
    json(&KeyspaceList {
        keyspaces: topology.keyspaces.iter().map(settings).collect(),
    })
}

pub(crate) async fn create<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    body: Body,
) -> Result<Response, Problem> {
    let mut options = read_options(api, body).await?;
    let Some(Value::String(name)) = options.remove("name") else {
        return Err(Problem::new(
            Code::BadBody,
            "the keyspace has no `name`: add it as a string",
        ));
    };
    change(api, caller, &name, KeyspaceChange::Create(options)).await
}

pub(crate) async fn set<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    name: &str,
    body: Body,
) -> Result<Response, Problem> {
    let options = read_options(api, body).await?;
    change(api, caller, name, KeyspaceChange::Set(options)).await
}

pub(crate) async fn remove<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    name: &str,
) -> Result<Response, Problem> {
    change(api, caller, name, KeyspaceChange::Drop).await
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Grow {
    partitions: u16,
    #[serde(default)]
    dry_run: bool,
}

pub(crate) async fn grow<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    name: &str,
    body: Body,
) -> Result<Response, Problem> {
    let (api, limit) = (&http.api, BodyLimit::new(BODY_BYTES_MAX, "growth"));
    let (
        Grow {
            partitions,
            dry_run,
        },
        _,
    ) = limit.read_json(body, &api.budget).await?;
    let keyspace = api.keyspace(name)?;
    await_last_change(&api.node).await;

    // Refuses at once, even if the home region is the one that is away.
    let begun = api.node.revision().begin_growth(
        name,
        partitions,
        &api.node.cluster().absent_nodes(),
        ChangeEntry::default(),
    );
    let growing = begun.map_err(TopologyChangeError::from)?;
    check_space_for_growth(&http.console, &growing)
        .await
        .map_err(TopologyChangeError::from)?;

    if dry_run {
        return Ok(json(&growth_plan(&http.console, keyspace).await));
    }
    apply(
        api,
        caller,
        MetadataChange::Grow(name.to_owned(), partitions),
    )
    .await
}

/// Gives the last change of the topology time to complete, unless absent nodes rule out a growth anyway.
async fn await_last_change(node: &impl NodeHandle) {
    let deadline = Instant::now() + COMPLETION_WAIT;
    while !node.revision().unfinished.is_empty()
        && node.cluster().absent_nodes().is_empty()
        && Instant::now() < deadline
    {
        sleep(COMPLETION_POLL).await;
    }
}

pub(crate) async fn abort_growth<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    name: &str,
) -> Result<Response, Problem> {
    let count = api.partition_count(api.keyspace(name)?);
    let Some(growth) = api
        .node
        .revision()
        .growth
        .clone()
        .filter(|it| it.keyspace == name)
    else {
        return Err(Problem::new(
            Code::BadTopology,
            format!("keyspace `{name}` is not growing: its number of partitions is {count}"),
        ));
    };
    apply(
        api,
        caller,
        MetadataChange::AbortGrowth(growth.began, "on request".to_owned()),
    )
    .await
}

async fn read_options<N: NodeHandle>(api: &Api<N>, body: Body) -> Result<KeyspaceOptions, Problem> {
    let limit = BodyLimit::new(BODY_BYTES_MAX, "keyspace");
    Ok(limit.read_json(body, &api.budget).await?.0)
}

async fn change<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    name: &str,
    change: KeyspaceChange,
) -> Result<Response, Problem> {
    if !matches!(change, KeyspaceChange::Create(_)) {
        api.keyspace(name)?;
    }
    apply(
        api,
        caller,
        MetadataChange::Keyspace(name.to_owned(), change),
    )
    .await
}
