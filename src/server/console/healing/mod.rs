//! Carries out the decisions of [`sterna_placement::healing`], and shows them. It is here because it needs the survey of all nodes.

mod list;
mod stop;
mod wording;

use std::convert::Infallible;
use std::sync::Arc;

use sterna_core::Duration;
use sterna_placement::Revision;
use sterna_placement::healing::{HEALING_AUTHOR, Step};
use tokio::time::sleep;

use crate::api::NodeHandle;
use crate::node::MetadataChange;

use super::{Console, survey};

pub(crate) use list::node_list;
pub use list::{NodeHealth, NodeList, Spares};
pub(super) use list::{node_health, spares};
pub(super) use stop::StopCallers;
pub(crate) use stop::{Refusal, refusal_to_stop};
#[cfg(test)]
pub(super) use wording::region_warnings;
pub(super) use wording::{outlook, stranded_keyspaces};

/// So many surveys fit into the wait of a dead node, within the bounds below.
const SURVEYS_PER_WAIT: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Takes the steps of self-healing, while this node leads the topology in the home region. It keeps no state, so any successor can go on.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run<N: NodeHandle>(first: &Console<N>) -> Infallible {
    let mut console = first.with_api(first.api.clone());
    loop {
        let out_after = console.api.topology.out_after;
        let pause = out_after.map_or(PAUSE_MAX, |it| it / SURVEYS_PER_WAIT);
        sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;

        // In this order, the topology is not older than the revision. If it is newer, the step is refused.
        let revision = console.api.node.revision();
        console = console.refreshed().unwrap_or(console);

        let topology = &console.api.topology;
        let may_have_work = topology.out_after.is_some() || !topology.out.is_empty();
        if may_have_work && console.api.node.leads_metadata(&revision) {
            take_step(&console, revision).await;
        }
    }
}

async fn take_step<N: NodeHandle>(console: &Console<N>, revision: Arc<Revision>) {
    let (api, epoch) = (&console.api, revision.epoch);
    let step = {
        let survey = survey::current(console).await;
        let census = survey.census(revision, &api.topology, console.layout());
        census.next_step(survey.at_ms)
    };
    let Some(step) = step else {
        return;
    };

    let name_of = |node| api.topology.node(node).map_or("?", |it| it.name.as_str());
    let name = name_of(step.node());
    let change = MetadataChange::Heal(epoch, step);
    let changed = api
        .node
        .change_metadata(change, HEALING_AUTHOR.to_owned(), false);
    match (changed.await, step) {
        (Ok(_), Step::AbortGrowth(_)) => {
            tracing::warn!("the growth of a keyspace is aborted, because node {name} is down");
        }
        (Ok(_), Step::PutOut(_)) => tracing::warn!("node {name} is out: others get its replicas"),
        (Ok(_), Step::Exchange(_, dead)) => {
            tracing::warn!("node {} is out, and {name} is back in", name_of(dead));
        }
        (Ok(_), Step::TakeIn(_)) => tracing::info!("node {name} is back in, and gets its replicas"),
        (Err(error), _) => tracing::info!(%error, "cannot move the replicas of node {name} yet"),
    }
}
