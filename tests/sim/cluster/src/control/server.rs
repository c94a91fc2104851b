//! The [`Cluster`] of a simulated process. It decides nothing: what `control` wants becomes an [`Effect`], which the world carries out.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use futures_channel::oneshot::{self, Sender};
use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, pending, ready, select};
use sterna_consensus::LogIndex;
use sterna_control::{Admission, Adoption, Cluster, Current, NoAnswer, Process, State};
use sterna_core::node::{ClockReading, UnpurgedReplicas, View};
use sterna_core::state::purge::{PurgeStep, SetAside};
use sterna_core::{Duration, NodeId, Outcome, PartitionId, Request, Time, Wall};
use sterna_placement::membership::{ClusterId, Lineage, Member, Membership, MembershipConfig};
use sterna_placement::{Revision, Topology};

use super::files::Files;

/// The free space of a disk that is not filling.
pub(super) const PLENTY_BYTES: u64 = 1 << 40;

pub(super) type Answer = Result<Bytes, NoAnswer>;

/// What a process wants of the world. If the sender is dropped, the reply never comes.
pub(super) enum Effect {
    Call(Box<Request>, Duration, Sender<Outcome>),
    Ask(NodeId, Bytes, Sender<Answer>),
    Adopt(Current),
    PurgeLogs(BTreeMap<PartitionId, LogIndex>, Sender<UnpurgedReplicas>),
    AbandonArchives(BTreeSet<NodeId>),
}

pub(super) struct Server {
    me: NodeId,
    state: State,
    facts: Mutex<Facts>,
}

/// What the world tells a process, and what that has asked for since the world last looked.
pub(super) struct Facts {
    pub(super) clocks: ClockReading,
    pub(super) current: Current,
    pub(super) view: Arc<View>,
    pub(super) peers: BTreeMap<NodeId, u16>,
    pub(super) membership: Arc<Membership>,
    pub(super) free_bytes: u64,
    pub(super) files: Files,
    pub(super) effects: Vec<Effect>,
    timers: BTreeMap<Time, Vec<Sender<()>>>,
    awaiting_revision: Vec<Sender<()>>,
}

impl Server {
    /// A process that starts with this revision on its disk.
    pub(super) fn new(current: Current, clocks: ClockReading) -> Arc<Self> {
        let me = current.layout.me;
        let config = MembershipConfig {
            me: member(&current.topology, me),
            spare_id: ClusterId(0),
            roster: BTreeSet::new(),
            has_had_data: false,
            listens_first: false,
            only_exports: false,
        };

        // How a cluster gets its id is the subject of `--founding`.
        let mut lineage = Lineage::inherited(0);
        lineage.id = Some(ClusterId(1));
        let (revision, topology) = (Arc::clone(&current.revision), Arc::clone(&current.topology));

        let facts = Facts {
            clocks,
            current,
            view: Arc::default(),
            peers: BTreeMap::new(),
            membership: Arc::new(Membership::new(config, lineage, revision, topology)),
            free_bytes: PLENTY_BYTES,
            files: Files::default(),
            effects: Vec::new(),
            timers: BTreeMap::new(),
            awaiting_revision: Vec::new(),
        };
        Arc::new(Self {
            me,
            state: State::default(),
            facts: Mutex::new(facts),
        })
    }

    pub(super) fn facts(&self) -> MutexGuard<'_, Facts> {
        self.facts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sets the clocks, and wakes those whose time has come.
    pub(super) fn advance_to(&self, clocks: ClockReading) {
        let mut facts = self.facts();
        facts.clocks = clocks;

        let due = facts.timers.extract_if(..=clocks.time, |_, _| true);
        wake(due.flat_map(|(_, sleepers)| sleepers));
    }

    fn request<T: Send + 'static>(
        &self,
        effect: impl FnOnce(Sender<T>) -> Effect,
    ) -> BoxFuture<'static, T> {
        let (sender, reply) = oneshot::channel();
        self.facts().effects.push(effect(sender));

        Box::pin(async {
            match reply.await {
                Ok(reply) => reply,
                Err(oneshot::Canceled) => pending().await,
            }
        })
    }
}

pub(super) fn member(topology: &Topology, node: NodeId) -> Member {
    let (name, region) = (topology.node(node), topology.region_of(node));
    Member {
        node: name.map(|it| it.name.clone()).unwrap_or_default(),
        region: region.map(|it| it.name.clone()).unwrap_or_default(),
    }
}

fn wake(sleepers: impl Iterator<Item = Sender<()>>) {
    for sleeper in sleepers {
        // It may have stopped waiting.
        _ = sleeper.send(());
    }
}

impl Cluster for Server {
    fn me(&self) -> NodeId {
        self.me
    }

    fn state(&self) -> &State {
        &self.state
    }

    fn time(&self) -> Time {
        self.facts().clocks.time
    }

    fn now(&self) -> Wall {
        self.facts().clocks.wall
    }

    fn sleep(&self, time: Duration) -> BoxFuture<'_, ()> {
        let (sender, woken) = oneshot::channel();
        let until = self.time().after(time);

        self.facts().timers.entry(until).or_default().push(sender);
        woken.map(drop).boxed()
    }

    fn call(&self, request: Request, timeout: Duration) -> BoxFuture<'_, Outcome> {
        self.request(|reply| Effect::Call(Box::new(request), timeout, reply))
    }

    fn ask(&self, node: NodeId, question: Bytes, timeout: Duration) -> BoxFuture<'_, Answer> {
        let answer = if node == self.me {
            let answer = async move { sterna_control::answer(self, &question).await };
            answer.map(|it| it.map_err(NoAnswer::Failed)).boxed()
        } else {
            self.request(|reply| Effect::Ask(node, question, reply))
        };

        let silence = self.sleep(timeout).map(|()| Err(NoAnswer::Unreachable));
        select(answer, silence)
            .map(|it| it.factor_first().0)
            .boxed()
    }

    fn view(&self) -> Arc<View> {
        Arc::clone(&self.facts().view)
    }

    fn peers(&self) -> BTreeMap<NodeId, u16> {
        self.facts().peers.clone()
    }

    fn membership(&self) -> Arc<Membership> {
        Arc::clone(&self.facts().membership)
    }

    fn process(&self) -> Process {
        let facts = self.facts();
        Process {
            file: Arc::clone(&facts.current.topology),
            has_version: true,
            is_export_only: false,
            is_stopping: false,
            free_bytes: facts.free_bytes,
        }
    }

    fn stored_bytes(&self) -> u64 {
        0
    }

    fn set_warning(&self, _: &'static str, _: Option<String>) {}

    fn current(&self) -> Current {
        self.facts().current.clone()
    }

    fn next_revision(&self, known: Arc<Revision>) -> BoxFuture<'_, ()> {
        let mut facts = self.facts();
        if !Arc::ptr_eq(&known, &facts.current.revision) {
            return ready(()).boxed();
        }

        let (sender, adopted) = oneshot::channel();
        facts.awaiting_revision.push(sender);
        adopted.map(drop).boxed()
    }

    fn adopt(&self, revision: Revision, topology: Topology) -> BoxFuture<'_, Adoption> {
        let current = Current {
            layout: Arc::new(revision.layout(&topology, self.me)),
            revision: Arc::new(revision),
            topology: Arc::new(topology),
        };

        let mut facts = self.facts();
        let (revision, topology) = (Arc::clone(&current.revision), Arc::clone(&current.topology));
        Arc::make_mut(&mut facts.membership).on_revision(revision, topology);
        facts.effects.push(Effect::Adopt(current.clone()));
        facts.current = current;

        wake(facts.awaiting_revision.drain(..));
        ready(Adoption::Done).boxed()
    }

    fn await_epoch(&self, epoch: u64) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            while self.current().revision.epoch < epoch {
                self.next_revision(self.current().revision).await;
            }
        })
    }

    fn stop_if_replaced(&self, _: &Revision) -> bool {
        false
    }

    fn admit(&self, _: Admission, _: Duration) -> BoxFuture<'_, Result<(), String>> {
        ready(Ok(())).boxed()
    }

    fn purge_logs(
        &self,
        indexes: BTreeMap<PartitionId, LogIndex>,
    ) -> BoxFuture<'_, Option<UnpurgedReplicas>> {
        let unpurged = self.request(|reply| Effect::PurgeLogs(indexes, reply));
        unpurged.map(Some).boxed()
    }

    fn abandon_archives(&self, nodes: BTreeSet<NodeId>) -> BoxFuture<'_, ()> {
        self.facts().effects.push(Effect::AbandonArchives(nodes));
        ready(()).boxed()
    }

    fn purge_files(&self, id: u64) -> PurgeStep {
        self.facts().files.order(id)
    }

    fn awaits_purge_confirmation(&self, id: u64) -> bool {
        self.facts().files.awaits_confirmation(id)
    }

    fn confirm_purge(&self, id: u64, verdict: SetAside) {
        self.facts().files.confirm(id, verdict);
    }

    fn cancel_purges(&self, last_id: u64) {
        self.facts().files.cancel(last_id);
    }

    fn foreign_files(&self) -> BoxFuture<'_, Result<Vec<String>, String>> {
        ready(Ok(Vec::new())).boxed()
    }
}
