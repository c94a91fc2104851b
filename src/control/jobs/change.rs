//! Completes a change of the topology when all replicas are where they belong. Its state is [`Revision::unfinished`].
//!
//! The leaders of the partitions move the replicas by themselves. An operator takes a change back by applying the earlier file.
//!
//! [`Revision::unfinished`]: sterna_placement::Revision::unfinished

use sterna_core::Duration;
use sterna_placement::MetadataChange;

use super::{CLUSTER_AUTHOR, unstored_step};
use crate::cluster::Cluster;
use crate::settling::change_progress;
use crate::topology::store_change;
use crate::wait::Job;

/// How often the reports of the nodes are read.
const READ_EVERY: Duration = Duration::from_millis(250);

#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run(cluster: &dyn Cluster) {
    loop {
        let current = cluster.current();
        let work = async {
            if current.revision.unfinished.is_empty() {
                return cluster.note_waits(Job::Change, []);
            }
            while !try_to_finish(cluster).await {
                cluster.tick(READ_EVERY).await;
            }
        };
        cluster.during(&current, work).await;
    }
}

/// Returns whether the change is complete.
async fn try_to_finish(cluster: &dyn Cluster) -> bool {
    let Some(progress) = change_progress(cluster).await else {
        return false;
    };

    if !progress.unsettled.is_empty() {
        cluster.note_waits(Job::Change, progress.waits);
        return false;
    }

    let epoch = progress.epoch;
    let finish = MetadataChange::Finish { epoch };
    let finished = store_change(cluster, finish, CLUSTER_AUTHOR.to_owned()).await;

    let refusal = finished.as_ref().err().map(|it| unstored_step(cluster, it));
    cluster.note_waits(Job::Change, refusal);
    finished.is_ok()
}
