//! Answers the questions of other nodes.

use bytes::Bytes;
use sterna_core::RegionId;
use sterna_core::node::RegionView;
use sterna_wire::json_tree;

use crate::cluster::Cluster;
use crate::jobs::purge;
use crate::question::{Brief, BriefBacklog, BriefFlow, BriefRegion, BriefState, Question};
use crate::survey::testimony;

/// The answer of this node as JSON.
///
/// # Errors
/// Why it has none.
pub async fn answer(cluster: &dyn Cluster, question: &[u8]) -> Result<Bytes, String> {
    let question: Question = serde_json::from_slice(question)
        .map_err(|error| format!("its release does not know the question: {error}"))?;

    match question {
        Question::Brief | Question::Report { .. } => Ok(json_tree::encode(&brief(cluster)).into()),
        Question::Purge(question) => purge::answer(cluster, question).await,
    }
}

fn brief(cluster: &dyn Cluster) -> Brief {
    let (current, view) = (cluster.current(), cluster.view());

    let strong_leading = view.leaders.iter().filter(|(partition, leader)| {
        let keyspace = current.topology.keyspace(partition.keyspace);
        **leader == cluster.me() && keyspace.is_some_and(|it| it.is_strong)
    });
    let regions = view.regions.iter();

    Brief {
        state: BriefState {
            epoch: current.revision.epoch,
            leading: view.leading,
        },
        regions: regions.map(|(id, it)| brief_region(*id, it)).collect(),
        strong_leading: strong_leading
            .map(|(it, _)| (it.keyspace, it.index))
            .collect(),
        testimony: Some(testimony(cluster)),
    }
}

fn brief_region(region: RegionId, view: &RegionView) -> BriefRegion {
    let behind = view.keyspaces.iter().filter(|(_, it)| it.backlog > 0);
    let keyspaces = behind.map(|(keyspace, flow)| {
        let changes = flow.backlog;
        let backlog = Some(BriefBacklog { changes });
        (*keyspace, BriefFlow { backlog })
    });

    BriefRegion {
        region,
        backlog: view.backlog,
        keyspaces: keyspaces.collect(),
    }
}
