//! Runs the package `control` on a real node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use sterna_consensus::LogIndex;
use sterna_control::{Admission, Adoption, Cluster, Current, NoAnswer, Process, State};
use sterna_core::node::{METADATA, UnpurgedReplicas, View};
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{Duration, NodeId, Outcome, PartitionId, Request, Time, Wall};
use sterna_placement::membership::Membership;
use sterna_placement::{Revision, Topology};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::handle::{Handle, Order};
use super::inquiry::Subject;
use super::ready::NotReady;
use super::tasks::Tasks;

/// How many questions a node answers concurrently.
const CONCURRENT_ANSWERS: usize = 32;

/// Does this node's part in all jobs, and runs the controller while that is up to this node, until `stop`.
pub(super) async fn run(handle: Handle, stop: CancellationToken) {
    let running = Box::pin(sterna_control::run(&handle));
    stop.run_until_cancelled(running).await;
}

/// Answers the controllers and stop hooks of other nodes, until `stop`.
pub(super) async fn answer_all(handle: Handle, stop: CancellationToken) {
    let questions = stream::unfold(handle, |handle| async move {
        let question = handle.next_question(Subject::Control).await?;
        Some(((handle.clone(), question), handle))
    });

    let answering =
        questions.for_each_concurrent(CONCURRENT_ANSWERS, |(handle, question)| async move {
            let answer = sterna_control::answer(&handle, &question.body).await;
            handle.answer(&question, answer);
        });
    stop.run_until_cancelled(answering).await;
}

impl Cluster for Handle {
    fn me(&self) -> NodeId {
        self.node()
    }

    fn state(&self) -> &State {
        &self.shared.control
    }

    fn time(&self) -> Time {
        self.shared.clock.time()
    }

    fn now(&self) -> Wall {
        Self::now(self)
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        sleep(time).boxed()
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Outcome> {
        Self::call(self, request, timeout).boxed()
    }

    fn ask(
        &self,
        node: NodeId,
        question: Bytes,
        time: Duration,
    ) -> BoxFuture<'_, Result<Bytes, NoAnswer>> {
        Box::pin(async move {
            if node != self.node() {
                return Ok(Self::ask(self, node, question, time).await?.value);
            }

            let answer = timeout(time, sterna_control::answer(self, &question)).await;
            let answer = answer.map_err(|_elapsed| NoAnswer::Unreachable)?;
            answer.map_err(NoAnswer::Failed)
        })
    }

    fn view(&self) -> Arc<View> {
        Self::view(self)
    }

    fn peers(&self) -> BTreeMap<NodeId, u16> {
        let peers = self.shared.network.stats().into_iter();
        let connected = peers.filter(|it| it.is_connected);
        connected
            .filter_map(|it| Some((it.peer, it.cluster_version?)))
            .collect()
    }

    fn membership(&self) -> Arc<Membership> {
        self.shared.membership.current()
    }

    fn process(&self) -> Process {
        let shared = &self.shared;
        Process {
            file: Arc::clone(&shared.file),
            has_version: shared.founding.has_version(),
            is_export_only: shared.is_export_only,
            is_stopping: shared.is_stopping.load(Ordering::Relaxed),
            free_bytes: self.disk_free(),
        }
    }

    fn stored_bytes(&self) -> u64 {
        self.shared.store.stats().bytes
    }

    fn set_warning(&self, topic: &'static str, warning: Option<String>) {
        self.shared.set_warning(topic, warning);
    }

    fn current(&self) -> Current {
        // While the revision is borrowed, the topology and the layout are those that belong to it.
        let revision = self.shared.revision.borrow();
        Current {
            revision: Arc::clone(&revision),
            topology: self.shared.topology.load_full(),
            layout: self.shared.layout.load_full(),
        }
    }

    fn next_revision(&self, known: Arc<Revision>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // The sender lives as long as this handle.
            _ = self
                .revisions()
                .wait_for(|it| !Arc::ptr_eq(it, &known))
                .await;
        })
    }

    fn adopt(&self, revision: Revision, topology: Topology) -> BoxFuture<'_, Adoption> {
        self.adopt_stored(revision, topology).boxed()
    }

    fn await_epoch(&self, epoch: u64) -> BoxFuture<'_, ()> {
        self.shared.membership.await_epoch(epoch).boxed()
    }

    fn stop_if_replaced(&self, revision: &Revision) -> bool {
        Self::stop_if_replaced(self, revision)
    }

    fn admit(&self, step: Admission, time: Duration) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            self.await_listening().await;

            let deadline = self.shared.clock.time().after(time);
            let is_admitted = match step {
                Admission::Read => Self::admit(self, None, deadline).await,
                Admission::Version => timeout(time, self.await_version(deadline)).await.is_ok(),
                Admission::Write => Self::admit(self, Some(METADATA), deadline).await,
            };
            if is_admitted {
                return Ok(());
            }

            let reason = self.hold().map_or(NotReady::Founding, NotReady::Held);
            Err(reason.to_string())
        })
    }

    fn purge_logs(
        &self,
        indexes: BTreeMap<PartitionId, LogIndex>,
    ) -> BoxFuture<'_, Option<UnpurgedReplicas>> {
        Box::pin(async move {
            let (reply, answer) = oneshot::channel();
            let order = Order::PurgeLogs(indexes, reply);

            self.shared.orders.send(order).await.ok()?;
            answer.await.ok()
        })
    }

    fn abandon_archives(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            // If the node is stopping, the purge asks again after its start.
            _ = self.shared.orders.send(Order::AbandonArchives(nodes)).await;
        })
    }

    fn purge_files(&self, id: u64) -> PurgeStep {
        self.shared.store.purge(id)
    }

    fn awaits_purge_confirmation(&self, id: u64) -> bool {
        self.shared.store.awaits_purge_confirmation(id)
    }

    fn confirm_purge(&self, id: u64, verdict: SetAside) {
        self.shared.store.confirm_purge(id, verdict);
    }

    fn cancel_purges(&self, last_id: u64) {
        self.shared.store.cancel_purges(last_id);
    }

    fn foreign_files(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        let store = Arc::clone(&self.shared.store);

        Box::pin(async move {
            let listed = Tasks::blocking(move || store.foreign_files()).await;
            let listed = listed.ok_or("the node is stopping")?;

            let paths = listed.map_err(|error| error.to_string())?;
            Ok(paths.iter().map(|it| it.display().to_string()).collect())
        })
    }
}
