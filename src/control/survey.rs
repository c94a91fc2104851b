//! What each node has seen of its neighbours, and the survey that collects it; see [`sterna_placement::healing`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures_util::future::join_all;
use sterna_core::{Duration, NodeId};
use sterna_placement::healing::{Census, OBSERVE_EVERY, Testimony};

use crate::cluster::{Cluster, Current};
use crate::question::Brief;

/// How long a node may take to answer. Long round trips extend it.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How often a survey is repeated. Each new access token makes a revision, too, so without a limit it might never end.
const REPEATS_MAX: usize = 2;

/// The testimonies of the nodes that have answered.
#[derive(Debug)]
pub struct Survey {
    /// The revision whose nodes were asked.
    pub(crate) current: Current,
    /// When they were asked, in milliseconds since 1970.
    pub(crate) at_ms: u64,
    testimonies: BTreeMap<NodeId, Testimony>,
}

impl Survey {
    /// Asks all nodes, and again if the topology has changed meanwhile. A node may have become a voter while a silent one was awaited.
    pub async fn take(cluster: &dyn Cluster) -> Self {
        let mut survey = Self::ask_all(cluster).await;

        for _ in 0..REPEATS_MAX {
            if survey.current.revision.epoch == cluster.revision().epoch {
                break;
            }
            survey = Self::ask_all(cluster).await;
        }
        survey
    }

    async fn ask_all(cluster: &dyn Cluster) -> Self {
        let (current, at_ms) = (cluster.current(), cluster.now_ms());
        let nodes = Vec::from_iter(current.topology.nodes().map(|it| it.id));

        let questions = nodes.iter();
        let questions = questions.map(|it| Brief::ask(cluster, *it, ANSWER_TIMEOUT));
        let answers = join_all(Vec::from_iter(questions)).await;

        let answers = nodes.into_iter().zip(answers);
        let testimonies = answers.filter_map(|(node, it)| Some((node, it.ok()?.testimony?)));
        Self {
            current,
            at_ms,
            testimonies: testimonies.collect(),
        }
    }

    /// Puts their testimonies together.
    pub fn census(&self) -> Census<'_> {
        let testimonies = self.testimonies.iter();
        Census::new(
            Arc::clone(&self.current.revision),
            &self.current.topology,
            &self.current.layout,
            testimonies.map(|(node, it)| (*node, it)).collect(),
        )
    }
}

/// What this node says for a census.
pub fn testimony(cluster: &dyn Cluster) -> Testimony {
    let (current, state, process) = (cluster.current(), cluster.state(), cluster.process());
    let epoch = current.revision.epoch;
    let observed = state
        .observer()
        .testimony(epoch, &current.topology, &cluster.view());

    Testimony {
        stop_tickets: state.stops().queue.tickets(cluster.time()),
        is_stopping: process.is_stopping,
        files_differ: cluster.membership().files_differ(),
        free_bytes: process.free_bytes,
        stored_bytes: cluster.stored_bytes(),
        ..observed
    }
}

/// Watches which neighbours and regions this node hears, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(crate) async fn observe(cluster: &dyn Cluster) {
    loop {
        cluster.tick(OBSERVE_EVERY).await;
        observe_once(cluster);
    }
}

fn observe_once(cluster: &dyn Cluster) {
    let Current {
        revision, topology, ..
    } = cluster.current();

    let mut observer = cluster.state().observer();
    observer.observe(cluster.time(), &topology, cluster.me(), &cluster.view());
    if observer.has_met_regions(&topology) {
        return;
    }

    // The connections are listed first, so that the greetings of all of them are known below.
    let nodes = cluster.connected().into_iter();
    let regions = Vec::from_iter(nodes.filter_map(|it| Some(topology.region_of(it)?.id)));

    let membership = cluster.membership();
    let ahead = membership.node_ahead_of(revision.epoch, &BTreeSet::new());
    if ahead.is_none() {
        observer.on_regions(regions);
    }
}
