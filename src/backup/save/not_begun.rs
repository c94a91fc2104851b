//! Finds out that a new keyspace is empty, although it has no leader that could say so.
//!
//! A keyspace may have to wait for a node that is down. Without this, the continuous backup would have a gap for all that time.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use sterna_client::Client;
use sterna_command::replicas::replicas_among;
use sterna_transfer::feed::find_keyspace;
use sterna_wire::json::{KeyspaceEntry, NodeEntry, Status};
use tokio::time::timeout;

/// A node that takes longer counts as silent. This and the pause between two polls must be shorter than a restore point is valid.
const ANSWER_MAX: Duration = Duration::from_secs(1);

/// Whether no partition of a keyspace can have accepted a write so far. `status` is from the node of `client`.
pub(super) async fn has_not_begun(client: &Client, status: &Status, name: &str) -> bool {
    let keyspace = find_keyspace(status, name).ok();
    let Some(keyspace) = keyspace.filter(|it| it.not_begun_here) else {
        return false;
    };

    let is_up = |node: &&NodeEntry| {
        let mut peers = status.peers.iter();
        node.node == status.node || peers.any(|it| it.node == node.node && it.up)
    };
    let questions = status.nodes.iter().filter(is_up).map(async |node| {
        let client = if node.node == status.node {
            client.clone()
        } else {
            client.at(&node.http)
        };
        timeout(ANSWER_MAX, client.status()).await.ok()?.ok()
    });

    let mut witnesses = BTreeSet::new();
    for answer in join_all(questions).await.into_iter().flatten() {
        let Ok(entry) = find_keyspace(&answer, name) else {
            continue;
        };
        if !entry.not_begun_here {
            return false;
        }

        // A node that is not ready may have lost its disk, and its votes with it.
        if answer.ready {
            witnesses.insert(answer.node);
        }
    }
    !may_have_majority_without(&witnesses, keyspace, &status.nodes)
}

/// Whether the nodes other than `witnesses` could be a majority of one of the keyspace's Raft groups.
fn may_have_majority_without(
    witnesses: &BTreeSet<String>,
    keyspace: &KeyspaceEntry,
    nodes: &[NodeEntry],
) -> bool {
    // For each region: how many replicas a partition has there, and how many of them may be on other nodes.
    let mut regions = keyspace.regions.iter().map(|region| {
        let all = nodes.iter().filter(|it| it.region == *region);
        let others = all.clone().filter(|it| !witnesses.contains(&it.node));
        let replicas = replicas_among(keyspace, all.count());
        [replicas, others.count().min(replicas)]
    });

    let is_majority = |[all, others]: [usize; 2]| others * 2 > all;
    if keyspace.strong {
        is_majority(regions.fold([0, 0], |[a, b], [all, others]| [a + all, b + others]))
    } else {
        regions.any(is_majority)
    }
}
