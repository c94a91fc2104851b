//! Watches which neighbours this node hears, so that it can testify; see [`sterna_placement::healing`].

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::sync::{MutexGuard, PoisonError};

use sterna_placement::healing::{OBSERVE_EVERY, Observer, Testimony};
use tokio_util::sync::CancellationToken;

use super::handle::Handle;

pub(super) async fn run(handle: Handle, stop: CancellationToken) {
    loop {
        let tick = handle.shared.clock.next_multiple_of(OBSERVE_EVERY);
        if stop.run_until_cancelled(tick).await.is_none() {
            return;
        }

        handle.observe();
    }
}

impl Handle {
    /// What this node says for a census.
    pub(crate) fn testimony(&self) -> Testimony {
        let (epoch, topology) = (self.revision().epoch, self.topology());
        let observed = self.observer().testimony(epoch, &topology, &self.view());

        Testimony {
            is_stopping: self.shared.is_stopping.load(Ordering::Relaxed),
            files_differ: self.shared.membership.current().files_differ(),
            free_bytes: self.disk_free(),
            stored_bytes: self.shared.store.stats().bytes,
            ..observed
        }
    }

    fn observe(&self) {
        let (shared, topology) = (&self.shared, self.topology());
        let now = shared.clock.time();
        self.observer()
            .observe(now, &topology, self.node(), &self.view());

        if self.observer().has_met_regions(&topology) {
            return;
        }

        // The connections are listed first, so that the greetings of all of them are known below.
        let peers = shared.network.stats().into_iter();
        let connected = peers.filter(|it| it.is_connected).map(|it| it.peer);
        let nodes = connected.chain([self.node()]);
        let regions = Vec::from_iter(nodes.filter_map(|it| Some(topology.region_of(it)?.id)));

        let membership = shared.membership.current();
        let ahead = membership.node_ahead_of(self.revision().epoch, &BTreeSet::new());
        if ahead.is_none() {
            self.observer().on_regions(regions);
        }
    }

    pub(super) fn observer(&self) -> MutexGuard<'_, Observer> {
        let observer = self.shared.observer.lock();
        observer.unwrap_or_else(PoisonError::into_inner)
    }
}
