//! Waits until the other nodes use a change of the topology or the tokens, so that the caller may turn to any of them next.

use futures_util::future::join_all;
use sterna_core::{Duration, NodeId};
use sterna_wire::json::Unconfirmed;
use tokio::time::{sleep, timeout};

use crate::api::NodeHandle;

use super::questions::{Question, encode};
use super::report::Report;
use super::survey::ANSWER_TIMEOUT;

/// A node may answer and still not get the change, for example if its region has no majority.
const WAIT_MAX: Duration = Duration::from_secs(3);
/// The pause before a node that is behind is asked again.
const ASK_PAUSE: Duration = Duration::from_millis(50);

/// Returns when all nodes that answer use this epoch or a later one, or after [`WAIT_MAX`]. Names those that have not confirmed it.
///
/// It asks for their reports, because that question reaches a node behind a cut link through a third one, as the change does.
pub(crate) async fn await_adoption(node: &impl NodeHandle, epoch: u64) -> Unconfirmed {
    await_nodes(node, epoch, 1).await
}

/// Like [`await_adoption`], for a change that fails if it is unconfirmed. One late answer of a busy node must not cause that.
pub(crate) async fn await_confirmation(node: &impl NodeHandle, epoch: u64) -> Unconfirmed {
    await_nodes(node, epoch, 2).await
}

/// Gives a node up when it has left `misses_max` questions unanswered.
async fn await_nodes(node: &impl NodeHandle, epoch: u64, misses_max: u32) -> Unconfirmed {
    let topology = node.topology();

    let others = topology.nodes().filter(|it| it.id != node.node());
    let waits = others.map(|other| async move {
        let waited = timeout(WAIT_MAX, await_node(node, other.id, epoch, misses_max)).await;
        if waited.is_err() {
            tracing::info!(epoch, "some nodes that answer do not use this change yet");
        }
        (other, waited == Ok(true))
    });

    let mut unconfirmed = Unconfirmed::default();
    for (other, has_confirmed) in join_all(waits).await {
        if let Some(region) = topology.region_of(other.id).filter(|_| !has_confirmed) {
            let of_region = unconfirmed.regions.entry(region.name.clone()).or_default();
            of_region.push(other.name.clone());
            unconfirmed.nodes.push(other.name.clone());
        }
    }
    unconfirmed
}

/// Whether a node confirms the epoch.
async fn await_node(node: &impl NodeHandle, other: NodeId, epoch: u64, misses_max: u32) -> bool {
    let Ok(question) = encode(&Question::Report { after_ms: u64::MAX }) else {
        return false;
    };

    let mut misses = 0;
    loop {
        let answer = node.ask(other, question.clone(), ANSWER_TIMEOUT).await.ok();
        match answer.and_then(|it| serde_json::from_slice::<Report>(&it.value).ok()) {
            Some(report) if report.state.epoch >= epoch => return true,
            Some(_) => {}
            None => misses += 1,
        }

        if misses >= misses_max {
            return false;
        }
        sleep(ASK_PAUSE).await;
    }
}
