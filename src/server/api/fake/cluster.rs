//! What the package `control` sees of a [`Fake`]. It sends requests and waits, but runs no job: the cluster simulator tests those.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use sterna_consensus::LogIndex;
use sterna_control::{Admission, Adoption, Cluster, Current, NoAnswer, Process, State};
use sterna_core::node::{UnpurgedReplicas, View};
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{CLUSTER_VERSION, Duration, NodeId, Outcome, PartitionId, Request, Time, Wall};
use sterna_placement::membership::Membership;
use sterna_placement::{Revision, Topology, layout};

use super::Fake;

fn no_job() -> ! {
    panic!("a node in memory runs no job")
}

impl Cluster for Fake {
    fn me(&self) -> NodeId {
        NodeId::of("us-1")
    }

    fn state(&self) -> &State {
        &self.control
    }

    fn time(&self) -> Time {
        Time(0).after(self.started.elapsed())
    }

    fn now(&self) -> Wall {
        Wall(self.wall.load(Ordering::SeqCst))
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        tokio::time::sleep(time).boxed()
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Outcome> {
        self.execute(request, timeout).boxed()
    }

    fn ask(&self, _: NodeId, _: Bytes, _: Duration) -> BoxFuture<'_, Result<Bytes, NoAnswer>> {
        ready(Err(NoAnswer::Unreachable)).boxed()
    }

    fn view(&self) -> Arc<View> {
        Arc::default()
    }

    fn peers(&self) -> BTreeMap<NodeId, u16> {
        let others = self.topology.nodes().filter(|it| it.id != self.me());
        others.map(|it| (it.id, CLUSTER_VERSION)).collect()
    }

    fn current(&self) -> Current {
        Current {
            revision: Arc::clone(&self.revision.lock().unwrap()),
            topology: Arc::clone(&self.topology),
            layout: Arc::new(layout(&self.topology, 0, CLUSTER_VERSION, self.me())),
        }
    }

    fn membership(&self) -> Arc<Membership> {
        no_job()
    }

    fn process(&self) -> Process {
        no_job()
    }

    fn stored_bytes(&self) -> u64 {
        no_job()
    }

    fn set_warning(&self, _: &'static str, _: Option<String>) {
        no_job()
    }

    fn next_revision(&self, _: Arc<Revision>) -> BoxFuture<'_, ()> {
        no_job()
    }

    fn adopt(&self, _: Revision, _: Topology) -> BoxFuture<'_, Adoption> {
        no_job()
    }

    fn await_epoch(&self, _: u64) -> BoxFuture<'_, ()> {
        no_job()
    }

    fn stop_if_replaced(&self, _: &Revision) -> bool {
        no_job()
    }

    fn admit(&self, _: Admission, _: Duration) -> BoxFuture<'_, Result<(), String>> {
        no_job()
    }

    fn purge_logs(
        &self,
        _: BTreeMap<PartitionId, LogIndex>,
    ) -> BoxFuture<'_, Option<UnpurgedReplicas>> {
        no_job()
    }

    fn abandon_archives(&self, _: BTreeSet<NodeId>) -> BoxFuture<'_, ()> {
        no_job()
    }

    fn purge_files(&self, _: u64) -> PurgeStep {
        no_job()
    }

    fn awaits_purge_confirmation(&self, _: u64) -> bool {
        no_job()
    }

    fn confirm_purge(&self, _: u64, _: SetAside) {
        no_job()
    }

    fn cancel_purges(&self, _: u64) {
        no_job()
    }

    fn foreign_files(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        no_job()
    }
}
