//! Asks all nodes for their reports, once for all open consoles, and keeps the last report of a node that does not answer.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures_util::future::join_all;
use sterna_control::{ChangeProgress, NoAnswer, change_progress};
use sterna_core::node::Layout;
use sterna_core::{Duration, NodeId};
use sterna_placement::healing::Census;
use sterna_placement::{Region, Revision, Topology};
use tokio::sync::MutexGuard;
use tokio::time::{Instant, timeout};

use crate::api::NodeHandle;
use crate::node::PeerAnswer;

use super::Console;
use super::questions::{Question, ask};
use super::recorder::{Sample, Samples};
use super::report::Report;

/// How long a node may take to answer: enough for a relayed round trip around the world.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// How long answers are cached.
pub(super) const CACHE_TTL: Duration = Duration::from_millis(500);

/// What this node knows about all nodes.
#[derive(Debug, Default)]
pub(super) struct Survey {
    /// When the nodes were asked.
    pub(super) at_ms: u64,
    began: Option<Instant>,
    ended: Option<Instant>,
    nodes: BTreeMap<NodeId, NodeRecord>,
    /// What delays the topology change in progress, if there is one and this region can read its state.
    pub(super) change: Option<ChangeProgress>,
}

/// What is known about one node.
#[derive(Debug)]
pub(super) struct NodeRecord {
    /// The node that relayed the latest answer, if any, or why no answer came.
    pub(super) contact: Result<Option<NodeId>, NoAnswer>,
    /// The node's last report, with the [`Survey::at_ms`] of the survey that got it.
    pub(super) last: Option<(Report, u64)>,
    pub(super) samples: Samples,
}

/// Returns the cached survey, or asks all nodes again if it is stale.
pub(super) async fn current<N: NodeHandle>(console: &Console<N>) -> MutexGuard<'_, Survey> {
    let is_recent = |survey: &Survey| survey.ended.is_some_and(|it| it.elapsed() < CACHE_TTL);
    cached_if(console, is_recent).await
}

/// Returns a survey that has begun after this call. Callers that wait at the same time share one.
pub(super) async fn fresh<N: NodeHandle>(console: &Console<N>) -> MutexGuard<'_, Survey> {
    let now = Instant::now();
    cached_if(console, |survey| survey.began >= Some(now)).await
}

async fn cached_if<N: NodeHandle>(
    console: &Console<N>,
    is_usable: impl FnOnce(&Survey) -> bool,
) -> MutexGuard<'_, Survey> {
    let mut survey = console.state.survey.lock().await;
    let (node, topology) = (&console.api.node, &console.api.topology);
    let is_complete = topology.nodes().all(|node| survey.node(node.id).is_some());
    if is_complete && is_usable(&survey) {
        return survey;
    }

    let began = Instant::now();
    let at_ms = node.now().0 / 1000;
    let reports = join_all(topology.nodes().map(|node| {
        let last = survey.node(node.id).and_then(|known| known.samples.last());
        let after_ms = last.map_or(0, |sample| sample.at_ms.min(at_ms));
        let question = Question::Report { after_ms };
        async move {
            (
                node.id,
                ask(console, node.id, &question, ANSWER_TIMEOUT).await,
            )
        }
    }));
    let change = async {
        if node.revision().unfinished.is_empty() {
            return None;
        }
        timeout(ANSWER_TIMEOUT, change_progress(node.cluster()))
            .await
            .ok()?
    };
    let (reports, change) = tokio::join!(reports, change);
    (survey.at_ms, survey.ended, survey.change) = (at_ms, Some(Instant::now()), change);
    survey.began = Some(began);
    survey.nodes.retain(|id, _| topology.node(*id).is_some());
    for (node, answer) in reports {
        survey.on_answer(node, answer);
    }
    survey
}

impl Survey {
    pub(super) fn on_answer(&mut self, node: NodeId, answer: Result<PeerAnswer<Report>, NoAnswer>) {
        let known = self.nodes.entry(node).or_insert_with(|| NodeRecord {
            contact: Ok(None),
            last: None,
            samples: Samples::default(),
        });
        known.contact = answer.map(|PeerAnswer { mut value, via }| {
            value
                .samples
                .drain(..)
                .for_each(|sample| known.samples.push(sample));
            known.last = Some((value, self.at_ms));
            via
        });
    }

    pub(super) fn node(&self, node: NodeId) -> Option<&NodeRecord> {
        self.nodes.get(&node)
    }

    /// The report of a node, if it answered the latest survey.
    pub(super) fn report(&self, node: NodeId) -> Option<&Report> {
        let known = self.node(node).filter(|known| known.contact.is_ok())?;
        known.last.as_ref().map(|(report, _)| report)
    }

    /// The reports of a region's nodes that answered the latest survey.
    pub(super) fn reports<'a>(
        &'a self,
        region: &'a Region,
    ) -> impl Iterator<Item = &'a Report> + Clone {
        region.nodes.iter().filter_map(|node| self.report(node.id))
    }

    /// The sum of the last samples of a region's nodes that answered the latest survey.
    pub(super) fn activity(&self, region: &Region) -> Option<Sample> {
        let answering = region
            .nodes
            .iter()
            .filter(|node| self.report(node.id).is_some());
        let mut sum: Option<Sample> = None;
        for sample in answering.filter_map(|node| self.node(node.id)?.samples.last()) {
            sum.get_or_insert_default().add(sample);
        }
        sum
    }

    /// The census of the nodes that answered the latest survey. `topology` and `layout` must not be older than `revision`.
    pub(super) fn census<'a>(
        &'a self,
        revision: Arc<Revision>,
        topology: &'a Topology,
        layout: &Layout,
    ) -> Census<'a> {
        let testimonies = topology.nodes().filter_map(|node| {
            let testimony = self.report(node.id)?.testimony.as_ref()?;
            Some((node.id, testimony))
        });
        Census::new(revision, topology, layout, testimonies.collect())
    }

    /// Whether a node should have answered, and has not.
    pub(super) fn is_silent(&self, node: NodeId) -> bool {
        self.report(node).is_none()
    }

    /// Whether a node is silent, and no node that answers is connected to it.
    pub(super) fn is_gone(&self, node: NodeId) -> bool {
        let reports = self.nodes.keys().filter_map(|id| self.report(*id));
        self.is_silent(node)
            && reports
                .flat_map(|report| &report.peers)
                .all(|(peer, _)| *peer != node)
    }
}
