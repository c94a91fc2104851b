//! Carries out the decisions of [`sterna_placement::healing`]. Its state is [`Revision::healing`], and `sterna node hold` suspends it.
//!
//! [`Revision::healing`]: sterna_placement::Revision::healing

use sterna_core::{Duration, NodeId};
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
    let awaited = census.node_awaited_by_growth(survey.at_ms).map(|dead| {
        let name = name_of(topology, dead);
        let why = format!("node {name} is down, and its replicas must be replaced");
        Wait::Job(Job::Growth, why)
    });
    cluster.note_waits(Job::Healing, awaited);

    if let Some(step) = census.next_step(survey.at_ms) {
        take_step(cluster, topology, epoch, step).await;
    }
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
