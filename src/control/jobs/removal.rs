//! Gives up the regions that a forced change has left running, as soon as they are stuck. Its state is [`Revision::forced_removal`].
//!
//! It never gives up a node for being silent: the operator has vouched only for those that were down at the time of the command. It ends
//! with the change, and so also when an operator takes that back.

use std::collections::BTreeSet;

use sterna_core::Duration;
use sterna_placement::{ChangeError, LostNodes, MetadataChange, Revision};

use crate::cluster::Cluster;
use crate::handover::stuck_nodes;
use crate::topology::{TopologyChangeError, try_change};

/// The pause between two searches for a stuck region.
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(super) async fn run(cluster: &dyn Cluster) {
    loop {
        let current = cluster.current();
        let work = async {
            while let Some(removal) = &current.revision.forced_removal {
                search(cluster, &current.revision, removal.by.clone()).await;
            }
        };
        cluster.during(&current, work).await;
    }
}

/// Below cluster version 12, a revision cannot name a forced removal. The node that was asked for it then sees to it, until it stops.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(crate) async fn run_unstored(cluster: &dyn Cluster) {
    loop {
        let current = cluster.current();
        let revision = &*current.revision;

        let work = async {
            loop {
                let removal = {
                    let mut known = cluster.state().unstored_removal();
                    known.take_if(|it| it.holds_in(revision) != Ok(true));
                    known.clone()
                };

                match removal {
                    Some(removal) => search(cluster, revision, removal.by).await,
                    None if revision.unfinished.is_empty() => return,
                    None => cluster.tick(SEARCH_PAUSE).await,
                }
            }
        };
        cluster.during(&current, work).await;
    }
}

/// Searches once, and pauses.
async fn search(cluster: &dyn Cluster, revision: &Revision, by: String) {
    if let Err(error) = give_up_stuck(cluster, revision, by).await {
        tracing::warn!(%error, "cannot give up a region that is stuck: trying again");
    }
    cluster.sleep(SEARCH_PAUSE).await;
}

async fn give_up_stuck(
    cluster: &dyn Cluster,
    revision: &Revision,
    by: String,
) -> Result<(), TopologyChangeError> {
    let leaving = revision.leaving().map_err(ChangeError::from)?;
    let leaving = BTreeSet::from_iter(leaving.map(|node| node.id));

    let running = stuck_nodes(cluster, revision, &leaving).await?;
    if running.is_empty() {
        return Ok(());
    }

    let give_up = MetadataChange::GiveUp {
        epoch: revision.epoch,
        lost: LostNodes {
            running,
            ..LostNodes::default()
        },
    };
    try_change(cluster, give_up, by).await.map(drop)
}
