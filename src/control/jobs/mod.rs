//! The jobs of the controller, one in each file.
//!
//! A job has a variant of [`Job`], and a function `run` that never returns. That finds its work in the revision or beside it, stores each
//! step there, and notes what it waits for. It need not check which node runs it.

pub(crate) mod change;
pub mod growth;
mod healing;
pub mod purge;
pub(crate) mod removal;

use futures_util::future::{BoxFuture, FutureExt as _};

use crate::cluster::Cluster;
use crate::topology::TopologyChangeError;
use crate::wait::{Job, Wait};

/// The author in the history of the steps that end a change or a stage.
const CLUSTER_AUTHOR: &str = "the cluster";

/// Does the work of a job whenever it has any, for as long as it is polled.
pub(crate) fn run(cluster: &dyn Cluster, job: Job) -> BoxFuture<'_, ()> {
    match job {
        Job::Removal => removal::run(cluster).boxed(),
        Job::Healing => healing::run(cluster).boxed(),
        Job::Change => change::run(cluster).boxed(),
        Job::Growth => growth::run(cluster).boxed(),
        Job::Purge => purge::run(cluster).boxed(),
    }
}

/// Cancels a job that an earlier one has waited for in this epoch.
///
/// That fails if the topology has changed since, as when an operator has just held the dead node. The earlier job then decides again.
pub(crate) async fn cancel(cluster: &dyn Cluster, job: Job, epoch: u64, why: String) {
    match job {
        Job::Growth => growth::cancel(cluster, epoch, why).await,
        // Only an operator can undo a change, and a purge holds up no other job.
        Job::Removal | Job::Healing | Job::Change | Job::Purge => {
            tracing::error!("a job waits for the {job}, which cannot be cancelled: {why}");
        }
    }
}

/// The wait of a job whose next step the home region has not stored.
fn unstored_step(cluster: &dyn Cluster, error: &TopologyChangeError) -> Wait {
    let revision = cluster.revision();
    let home = &revision.home;

    let message = format!("the home region {home} has yet to store the next step: {error}");
    Wait::Region(revision.home(), message)
}
