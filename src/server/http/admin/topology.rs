//! Shows and changes the topology of the running cluster.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use sterna_control::jobs::growth;
use sterna_control::{ChangeProgress, TopologyChangeError, change_progress};
use sterna_placement::membership::Hold;
use sterna_placement::{
    ChangeEntry, DroppedKeyspace, Keyspace, MetadataChange, Revision, Topology,
};
use sterna_wire::json::{GrowthState, TopologyState};

use crate::api::{Api, Caller, ErrorKind, NodeHandle};
use crate::console::{await_adoption, await_confirmation, check_space_for_limits};
use crate::http::http_api::HttpApi;
use crate::http::problem::{Code, Problem};
use crate::http::request::body::BodyLimit;
use crate::http::response::json;
use crate::node::NotReady;

/// Enough for thousands of nodes.
const BODY_BYTES_MAX: usize = 1 << 20;
/// Limit of characters in the name of a change's author.
const NAME_MAX: usize = 100;

/// Changes the topology or the cluster version. With neither, completes the last change by removing what was leaving.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Change {
    /// The epoch that the caller has seen. If there is a later one, nothing changes.
    epoch: u64,
    text: Option<String>,
    #[serde(rename = "level")]
    cluster_version: Option<u16>,
    /// Who makes the change, if access is not controlled.
    by: String,
    /// The nodes and regions that are removed are lost, and the others decide without them.
    #[serde(default)]
    force: bool,
}

/// `GET /v1/topology`.
#[derive(Serialize)]
struct Shown<'a> {
    #[serde(flatten)]
    state: TopologyState<&'a [ChangeEntry]>,
    undoable_drops: BTreeMap<String, Vec<DroppedKeyspace>>,
}

/// Refuses to show a topology, keyspaces or tokens that may not be those of the cluster.
pub(crate) fn refuse_if_held(node: &impl NodeHandle) -> Result<(), Problem> {
    for reason in node.not_ready() {
        // A leaving node shows the progress of its own removal to the end.
        if let NotReady::Held(
            Hold::Apart(_) | Hold::Joining | Hold::Unanswered(_) | Hold::AllEmpty,
        ) = reason
        {
            return Err(Problem::new(ErrorKind::Unavailable, reason.to_string()));
        }
    }
    Ok(())
}

pub(crate) async fn show<N: NodeHandle>(api: &Api<N>, caller: &Caller) -> Response {
    let revision = api.node.revision();
    let progress = if revision.unfinished.is_empty() {
        None
    } else {
        change_progress(api.node.cluster()).await
    };
    let mut state = state(api, caller, &revision, progress);
    if let Some(growing) = &mut state.growth {
        growing.percent = growth::copied_percent(api.node.cluster()).await;
    }

    json(&Shown {
        state,
        undoable_drops: revision.undoable_drops(api.node.now().0 / 1_000),
    })
}

/// Makes the change of a command, which applies to any epoch.
pub(super) async fn apply<N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    change: MetadataChange,
) -> Result<Response, Problem> {
    let by = caller.name().unwrap_or("somebody").to_owned();
    let revision = api.node.change_metadata(change, by, false).await?;
    Ok(answer(api, caller, &revision).await)
}

/// The answer to a change, once the nodes that can be reached use it.
async fn answer<N: NodeHandle>(api: &Api<N>, caller: &Caller, revision: &Revision) -> Response {
    // A command that confines a keyspace fails if that is unconfirmed, also when it is repeated, and so changes nothing.
    let topology = revision.topology();
    let unconfirmed = if topology.is_ok_and(|it| it.keyspaces.iter().any(Keyspace::is_confined)) {
        await_confirmation(&api.node, revision.epoch).await
    } else {
        await_adoption(&api.node, revision.epoch).await
    };

    json(&TopologyState {
        unconfirmed: Some(unconfirmed),
        ..state(api, caller, revision, None)
    })
}

fn state<'a, N: NodeHandle>(
    api: &Api<N>,
    caller: &Caller,
    revision: &'a Revision,
    progress: Option<ChangeProgress>,
) -> TopologyState<&'a [ChangeEntry]> {
    let progress = progress
        .filter(|known| known.epoch == revision.epoch)
        .unwrap_or_default();

    let topology = api.node.topology();
    let waits = match revision.growth {
        Some(_) => growth::waits(api.node.cluster()),
        None => progress.waits,
    };
    TopologyState {
        waits: waits.iter().map(|it| it.to_json(&topology)).collect(),
        unsettled: progress.unsettled,
        waiting_for: progress.silent,
        caller: caller.name().map(str::to_owned),
        epoch: revision.epoch,
        home: revision.home.clone(),
        text: revision.text.clone(),
        unfinished: revision.unfinished.len(),
        out: revision.out_names().map(str::to_owned).collect(),
        uneven: revision.uneven_keyspaces().clone(),
        last_complete: revision.unfinished.first().cloned(),
        moving: api.node.view().moving,
        history: &revision.history,
        cluster_version: revision.cluster_version,
        unconfirmed: None,
        growth: revision.growth.as_ref().map(|it| GrowthState {
            keyspace: it.keyspace.clone(),
            partitions: it.partitions,
            is_closed: it.is_closed,
            closings: it.closings,
            percent: None,
            waiting_for: api.node.cluster().absent_nodes(),
        }),
    }
}

pub(crate) async fn change<N: NodeHandle>(
    http: &HttpApi<N>,
    caller: &Caller,
    body: Body,
) -> Result<Response, Problem> {
    let api = &http.api;
    let limit = BodyLimit::new(BODY_BYTES_MAX, "topology change");
    let (change, _): (Change, _) = limit.read_json(body, &api.budget).await?;
    let by = caller.name().map_or(change.by, str::to_owned);
    if by.chars().count() > NAME_MAX || by.chars().any(char::is_control) {
        let why = format!("`by` has control characters, or more than {NAME_MAX} characters");
        return Err(Problem::new(Code::BadBody, why));
    }
    let epoch = change.epoch;
    let what = match (change.text, change.cluster_version) {
        (Some(_), Some(_)) => {
            let why = "`text` and `level` cannot change together: send one after the other";
            return Err(Problem::new(Code::BadBody, why));
        }
        (Some(text), None) => MetadataChange::Topology { epoch, text },
        (None, Some(cluster_version)) => MetadataChange::Raise {
            epoch,
            cluster_version,
        },
        (None, None) => MetadataChange::Finish { epoch },
    };

    // A text that cannot be parsed is refused by the change itself.
    if let MetadataChange::Topology { text, .. } = &what
        && let Ok(next) = Topology::parse("topology", text)
    {
        let checked = check_space_for_limits(&http.console, &next).await;
        checked.map_err(TopologyChangeError::from)?;
    }

    let revision = api.node.change_metadata(what, by, change.force).await?;
    Ok(answer(api, caller, &revision).await)
}

impl From<TopologyChangeError> for Problem {
    fn from(error: TopologyChangeError) -> Self {
        let code: Code = match &error {
            TopologyChangeError::Change(_) => Code::BadTopology,
            TopologyChangeError::Conflict { .. }
            | TopologyChangeError::Overtaken
            | TopologyChangeError::Moving => Code::TopologyChanged,
            TopologyChangeError::Unreachable { .. }
            | TopologyChangeError::SurvivorSilent { .. }
            | TopologyChangeError::Behind { .. }
            | TopologyChangeError::HomeIsNew { .. }
            | TopologyChangeError::NewRevocation
            | TopologyChangeError::NotReady(_) => ErrorKind::Unavailable.into(),
            TopologyChangeError::Unknown => ErrorKind::UnknownOutcome.into(),
            TopologyChangeError::Damaged(_) => ErrorKind::Internal.into(),
        };
        Self::new(code, error.to_string())
    }
}
