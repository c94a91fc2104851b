//! Carries out the decisions of [`sterna_placement::healing`]. Its state is [`Revision::healing`], and `sterna node hold` suspends it.
//!
//! [`Revision::healing`]: sterna_placement::Revision::healing

use sterna_core::{Duration, Feature, NodeId};
use sterna_placement::healing::{HEALING_AUTHOR, Step};
use sterna_placement::{MetadataChange, Topology};

use crate::cluster::Cluster;
use crate::survey::Survey;
use crate::topology::try_change;
use crate::wait::{Job, Wait};

/// So many surveys fit into the wait of a dead node, within the bounds below.
const SURVEYS_PER_WAIT: u32 = 20;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(5);

#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run(cluster: &dyn Cluster) {
    loop {
        let out_after = cluster.current().topology.out_after;
        let pause = out_after.map_or(PAUSE_MAX, |it| it / SURVEYS_PER_WAIT);
        cluster.sleep(pause.clamp(PAUSE_MIN, PAUSE_MAX)).await;

        let topology = cluster.current().topology;
        if topology.out_after.is_some() || !topology.out.is_empty() {
            look_after_nodes(cluster).await;
        }
    }
}

async fn look_after_nodes(cluster: &dyn Cluster) {
    let survey = Survey::take(cluster).await;
    let (epoch, topology) = (survey.current.revision.epoch, &*survey.current.topology);
    if cluster.revision().epoch != epoch {
        return;
    }

    let census = survey.census();
    let to_replace = census.node_awaited_by_growth(survey.at_ms);
    let to_replace = to_replace.map(|it| (it, "its replicas must be replaced"));
    let to_leave_out = census.long_dead_node(survey.at_ms);
    let to_leave_out = to_leave_out.filter(|_| is_purge_behind_growth(cluster));
    let to_leave_out = to_leave_out.map(|it| (it, "a purge must go on without it"));

    let awaited = to_replace.or(to_leave_out).map(|(dead, need)| {
        let name = name_of(topology, dead);
        Wait::Job(Job::Growth, format!("node {name} is down, and {need}"))
    });
    cluster.note_waits(Job::Healing, awaited);

    if let Some(step) = census.next_step(survey.at_ms) {
        take_step(cluster, topology, epoch, step).await;
    }
}

/// Whether a purge waits for a growth. Unlike the growth, it could end without a dead node.
fn is_purge_behind_growth(cluster: &dyn Cluster) -> bool {
    let waits = cluster.state().waits_of(Job::Purge);
    let awaits_growth = waits
        .iter()
        .any(|it| matches!(it, Wait::Job(Job::Growth, _)));

    awaits_growth && cluster.revision().growth.is_some() && cluster.supports(Feature::PartialPurges)
}

/// A step that fails is not repeated: the next survey decides again, with what is true then.
async fn take_step(cluster: &dyn Cluster, topology: &Topology, epoch: u64, step: Step) {
    let change = MetadataChange::Heal(epoch, step);
    let changed = try_change(cluster, change, HEALING_AUTHOR.to_owned()).await;

    let name = name_of(topology, step.node());
    match (changed, step) {
        (Ok(_), Step::PutOut(_)) => tracing::warn!("node {name} is out: others get its replicas"),
        (Ok(_), Step::Exchange(_, dead)) => {
            let dead = name_of(topology, dead);
            tracing::warn!("node {dead} is out, and {name} is back in");
        }
        (Ok(_), Step::TakeIn(_)) => tracing::info!("node {name} is back in, and gets its replicas"),
        (Err(error), _) => tracing::info!(%error, "cannot move the replicas of node {name} yet"),
    }
}

fn name_of(topology: &Topology, node: NodeId) -> &str {
    topology.node(node).map_or("?", |it| it.name.as_str())
}
