//! Estimates the sizes of the keyspaces when somebody asks, and so seldom that it takes a small share of a core.

use std::collections::BTreeMap;
use std::sync::Arc;

use sterna_core::state::Size;
use sterna_core::{Duration, KeyspaceId};
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use super::handle::Handle;
use super::tasks::Tasks;

/// The keys of a keyspace that are read in a region. An estimate is off by about 2 %.
const SAMPLE_KEYS: usize = 2048;
/// The least of one partition.
const PARTITION_SAMPLE_KEYS_MIN: usize = 32;
/// An estimate is used for so many times as long as it took.
const PAUSE_FACTOR: u32 = 200;
/// And at least for so long.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// An estimate that waited for a slow disk is not used for longer than this.
const PAUSE_MAX: Duration = Duration::from_mins(2);
/// If a new estimate takes longer, the caller gets the last one.
const WAIT_MAX: Duration = Duration::from_millis(250);

/// For each keyspace, the size of the partitions that a node leads. The sum over the nodes of a region is that of the keyspace.
pub type KeyspaceSizes = BTreeMap<KeyspaceId, Size>;

/// The last estimate, and until when it is used.
#[derive(Debug, Default)]
pub(super) struct SizeEstimates {
    last: watch::Sender<(KeyspaceSizes, Option<Instant>)>,
    wanted: Notify,
}

impl SizeEstimates {
    fn is_current(&self) -> bool {
        let until = self.last.borrow().1;
        until.is_some_and(|until| Instant::now() < until)
    }
}

impl Handle {
    /// Estimates of the keys and bytes in the partitions that this node leads.
    pub async fn keyspace_sizes(&self) -> KeyspaceSizes {
        let sizes = &self.shared.sizes;
        let mut last = sizes.last.subscribe();
        if !sizes.is_current() {
            sizes.wanted.notify_one();
            _ = timeout(WAIT_MAX, last.changed()).await;
        }
        last.borrow().0.clone()
    }

    /// Blocks.
    fn estimate_sizes(&self) -> KeyspaceSizes {
        let (topology, view) = (self.topology(), self.view());
        let mut sizes = KeyspaceSizes::new();
        for (&partition, &leader) in &view.leaders {
            if leader != self.node() || topology.keyspace(partition.keyspace).is_none() {
                continue;
            }
            let (_, count) = partition.range(topology.partitions);
            let keys_max = (SAMPLE_KEYS / usize::from(count)).max(PARTITION_SAMPLE_KEYS_MIN);
            // The scrub and the readers report damage.
            if let Ok(size) = self
                .shared
                .store
                .estimate_size(partition, keys_max, self.now())
            {
                let sum = sizes.entry(partition.keyspace).or_default();
                sum.keys = sum.keys.saturating_add(size.keys);
                sum.bytes = sum.bytes.saturating_add(size.bytes);
            }
        }
        sizes
    }
}

/// Makes estimates when they are wanted, until `stop`.
pub(super) async fn run(handle: Handle, stop: CancellationToken) {
    let shared = Arc::clone(&handle.shared);
    let sizes = &shared.sizes;
    while stop
        .run_until_cancelled(sizes.wanted.notified())
        .await
        .is_some()
    {
        if sizes.is_current() {
            continue;
        }
        let (handle, began) = (handle.clone(), Instant::now());
        if let Some(found) = Tasks::blocking(move || handle.estimate_sizes()).await {
            let pause = (began.elapsed() * PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX);
            sizes
                .last
                .send_replace((found, Some(Instant::now() + pause)));
        }
    }
}
