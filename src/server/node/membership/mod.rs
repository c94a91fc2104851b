//! Runs a [`Membership`]: passes greetings to it, stores what it decides, and holds back the requests that it does not allow.

pub(super) mod files;
pub(super) mod twins;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use arc_swap::ArcSwap;
use sterna_core::{Duration, KeyspaceId, Request, Time};
use sterna_net::{Greeter, GreetingError};
use sterna_placement::membership::{ClusterId, Hold, Member, Membership, Split, TICK, Verdict};
use sterna_placement::{Revision, Topology};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, sleep, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use super::handle::{Handle, NodeState};
use super::tasks::Tasks;

/// A peer that does not confirm the first write to a keyspace within this time is as good as disconnected.
const ANNOUNCE_MAX: Duration = Duration::from_secs(1);
const STORE_AGAIN_AFTER: Duration = Duration::from_secs(1);

/// The membership of a node. Events change `latest`; all answers come from `durable`, so that a crash takes none of them back.
#[derive(Debug)]
pub(super) struct SharedMembership {
    latest: Mutex<Membership>,
    is_changed: Notify,
    durable: ArcSwap<Membership>,
    published: watch::Sender<()>,
    /// [`Membership::is_open`], which each request checks.
    is_open: AtomicBool,
    /// The keyspaces whose first write has been announced to the peers.
    announced: Mutex<BTreeSet<KeyspaceId>>,
}

impl SharedMembership {
    /// What `membership` stores must be on disk.
    pub(super) fn new(membership: Membership) -> Self {
        Self {
            is_open: AtomicBool::new(membership.is_open()),
            durable: ArcSwap::from_pointee(membership.clone()),
            latest: Mutex::new(membership),
            is_changed: Notify::new(),
            published: watch::Sender::new(()),
            announced: Mutex::default(),
        }
    }

    pub(super) fn is_open(&self) -> bool {
        self.is_open.load(Ordering::Acquire)
    }

    pub(super) fn current(&self) -> Arc<Membership> {
        self.durable.load_full()
    }

    /// The replicas of the node follow this revision.
    pub(super) fn on_revision(&self, revision: &Arc<Revision>, topology: Arc<Topology>) {
        if !Arc::ptr_eq(self.durable.load().revision(), revision) {
            self.update(|it| it.on_revision(Arc::clone(revision), topology));
        }
    }

    /// Waits until the replicas follow a revision of at least this epoch, and the greetings say so.
    pub(super) async fn await_epoch(&self, epoch: u64) {
        self.wait_until(|it| it.revision().epoch >= epoch).await;
    }

    fn update(&self, event: impl FnOnce(&mut Membership)) {
        event(&mut lock(&self.latest));
        self.is_changed.notify_one();
    }

    async fn wait_until(&self, condition: impl Fn(&Membership) -> bool) {
        let mut changes = self.published.subscribe();
        // The sender lives as long as `self`.
        _ = changes.wait_for(|()| condition(&self.current())).await;
    }

    /// Notes that a keyspace is written, here and at the peers.
    async fn announce(&self, keyspace: KeyspaceId) {
        let mut changes = self.published.subscribe();
        while !self.current().may_write(keyspace) {
            // Without effect while the node is held.
            if lock(&self.latest).hold().is_none() {
                self.update(|it| it.on_write(keyspace));
            }
            _ = changes.changed().await;
        }

        if !lock(&self.announced).contains(&keyspace) {
            let confirmed = self.wait_until(|it| it.is_announced(keyspace));
            _ = timeout(ANNOUNCE_MAX, confirmed).await;
            lock(&self.announced).insert(keyspace);
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Greeter for SharedMembership {
    fn on_greeting(
        &self,
        connection: u64,
        from: &Member,
        greeting: &[u8],
    ) -> Result<(), GreetingError> {
        let greeting = serde_json::from_slice(greeting)
            .map_err(|error| GreetingError::Unreadable(error.to_string()))?;

        // The membership never hears such a peer, so it neither joins its cluster nor offers it a revision.
        let outdated = lock(&self.latest).outdated_version(connection, &greeting);
        if let Some(cluster_version) = outdated {
            return Err(GreetingError::Outdated {
                node: from.node.clone(),
                cluster_version,
            });
        }

        self.update(|it| it.on_greeting(connection, from.clone(), greeting));
        Ok(())
    }

    fn on_closed(&self, connection: u64) {
        self.update(|it| it.on_closed(connection));
    }

    fn answer(&self, connection: u64) -> (Vec<u8>, Verdict) {
        let membership = self.current();
        let greeting = serde_json::to_vec(&membership.greeting_on(connection));
        (greeting.unwrap_or_default(), membership.verdict(connection))
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.published.subscribe()
    }

    fn split(&self) -> Option<String> {
        self.current().split().map(|split| split.to_string())
    }

    fn waiting(&self) -> Option<String> {
        let hold = self.current().hold()?;
        matches!(hold, Hold::Unanswered(_) | Hold::AllEmpty).then(|| hold.to_string())
    }
}

/// Stores and publishes each change, until the node stops.
pub(super) async fn run(node: Arc<NodeState>, data: PathBuf, stop: CancellationToken) {
    let shared = &node.membership;
    if let Some(reason) = shared.waiting() {
        tracing::info!("{reason}");
    }

    let mut next_tick = Instant::now() + TICK;
    loop {
        let before = shared.current();
        tokio::select! {
            () = stop.cancelled() => return,
            () = shared.is_changed.notified() => {}
            () = sleep_until(next_tick), if before.needs_ticks() => {
                next_tick = Instant::now() + TICK;
                lock(&shared.latest).tick();
            }
        }

        let latest = Arc::new(lock(&shared.latest).clone());
        if latest.stored() != before.stored() && !store(&latest, data.clone()).await {
            stop.run_until_cancelled(sleep(STORE_AGAIN_AFTER)).await;
            shared.is_changed.notify_one();
            continue;
        }

        if let Some(id) = latest.stored().lineage.id
            && before.stored().lineage.id.is_none()
        {
            tracing::debug!(%id, "the node has the id of its cluster");
        }
        if latest.founds_despite_roster() && !before.founds_despite_roster() {
            tracing::info!(
                "all nodes are empty, so they found a new cluster. If there was one before, stop them and check their volumes"
            );
        }
        if latest.hold() == Some(Hold::AllEmpty) && before.hold() != Some(Hold::AllEmpty) {
            tracing::warn!("{}", Hold::AllEmpty);
        }
        node.set_warning("apart", latest.split().map(|split| split.to_string()));

        shared.is_open.store(latest.is_open(), Ordering::Release);
        shared.durable.store(latest);
        shared.published.send_replace(());
    }
}

/// Returns whether it was stored.
async fn store(membership: &Membership, data: PathBuf) -> bool {
    let stored = membership.stored().clone();
    let written = Tasks::blocking(move || files::write(&data, &stored)).await;
    if let Some(Err(error)) = &written {
        tracing::error!(%error, "cannot store which cluster this node belongs to, trying again");
    }
    matches!(written, Some(Ok(())))
}

/// The keyspace whose data a request may change. To the core, all Redis commands look like writes.
pub(super) fn written_keyspace(request: &Request) -> Option<KeyspaceId> {
    let operation = &request.operation;
    let may_write =
        operation.may_write() && operation.batch().is_none_or(sterna_dispatch::may_write);
    may_write.then_some(request.keyspace)
}

impl Handle {
    /// The id of the cluster. It has one once it has data, and all its nodes have been connected.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.shared.membership.current().stored().lineage.id
    }

    /// The data directories that took part before there was an id. They tell the cluster of a node that has missed the id.
    pub fn founders(&self) -> Vec<u64> {
        let membership = self.shared.membership.current();
        membership
            .stored()
            .lineage
            .founders
            .iter()
            .copied()
            .collect()
    }

    /// The other cluster that this node has met in the last seconds, if any.
    pub fn split(&self) -> Option<Split> {
        self.shared.membership.current().split()
    }

    /// Waits until the cluster has an id, and this node serves it.
    pub async fn founded(&self) {
        let is_founded = |it: &Membership| it.stored().lineage.id.is_some() && it.is_open();
        self.shared.membership.wait_until(is_founded).await;
    }

    /// Waits until the node has found its cluster, and must be started again to join it.
    pub async fn restart_needed(&self) {
        let is_needed = |it: &Membership| it.stored().restart_with.is_some();
        self.shared.membership.wait_until(is_needed).await;
    }

    /// Why the node serves no clients, if its membership is the reason.
    pub(super) fn hold(&self) -> Option<Hold> {
        let membership = &self.shared.membership;
        if membership.is_open() {
            return None;
        }
        membership.current().hold()
    }

    /// Waits out the first seconds of a node. They do not count towards the timeout of a request.
    pub(super) async fn await_listening(&self) {
        let has_ended = |it: &Membership| it.hold() != Some(Hold::Listening);
        self.shared.membership.wait_until(has_ended).await;
    }

    /// Waits until the node may serve a request, which may write to a keyspace. Returns false if it may not by the deadline.
    pub(super) async fn admit(&self, writes_to: Option<KeyspaceId>, deadline: Time) -> bool {
        let membership = &self.shared.membership;
        let admitted = async {
            let has_joined = |it: &Membership| it.hold() != Some(Hold::Joining);
            membership.wait_until(has_joined).await;

            if let Some(keyspace) = writes_to
                && self.hold().is_none()
            {
                // Until the node has a version, it is still looking for its cluster, and this write must not keep it out.
                self.await_version(deadline).await;
                membership.announce(keyspace).await;
            }
            self.hold().is_none()
        };

        timeout_at(self.shared.clock.instant(deadline), admitted).await == Ok(true)
    }
}
