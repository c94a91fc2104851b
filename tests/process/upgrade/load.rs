//! Clients of HTTP and Redis that go on writing through an upgrade, and check afterwards that nothing is lost.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use super::redis_load::RedisLoad;
use super::with_redis;
use crate::crash::chaos::{ChaosClient, Workload, finish};
use crate::harness::{ProcessCluster, seeded_rng, topology};

/// Old programs are built without optimisation, and the usual load would saturate the machine.
const SLOWDOWN: u32 = 10;

/// A topology for a load: few partitions, and rare comparisons, so that replication itself must bring each write.
pub(super) fn topology_for_load(cluster: &str, regions: &[(&str, usize)]) -> String {
    let text = topology(cluster, regions).replace("partitions = 4", "partitions = 2");
    with_redis(&text.replace("reconcile_every_ms = 500\n", ""))
}

pub(super) struct Load {
    workload: Arc<Workload>,
    clients: JoinSet<()>,
    redis: RedisLoad,
}

impl Load {
    /// Starts a client of each kind at each of these nodes.
    pub(super) fn start(cluster: &ProcessCluster, nodes: &[&str]) -> Self {
        let workload = Workload::slowed(Duration::from_secs(2), SLOWDOWN);
        let (mut clients, mut rng) = (JoinSet::new(), seeded_rng());
        for node in nodes {
            let client = ChaosClient::new(cluster, node, &workload);
            clients.spawn(client.run(rng.fork()));
        }

        Self {
            workload,
            clients,
            redis: RedisLoad::start(cluster, nodes),
        }
    }

    /// Waits until clients of both kinds have made progress.
    pub(super) async fn wait_for_writes(&self) {
        tokio::join!(
            self.workload.wait_for_requests(),
            self.redis.wait_for_writes()
        );
    }

    /// Stops the clients, and checks that each region has all that was acknowledged, and that no node has replaced its store.
    pub(super) async fn check(self, cluster: &mut ProcessCluster, regions: &[&str]) {
        let written = self.redis.stop();
        finish(cluster, &self.workload, self.clients, regions).await;

        let readers = Vec::from_iter(regions.iter().map(|region| format!("{region}-1")));
        written.check(cluster, &readers).await;

        // Now the replies come from the disks, and not from the caches of the leaders.
        let nodes = cluster.nodes();
        cluster.kill(&nodes);
        cluster.rejoin(&nodes).await;
        written.check(cluster, &readers).await;

        for node in nodes {
            for set_aside in ["store.damaged-1", "store.unused"] {
                let path = cluster.path(&format!("data-{node}/{set_aside}"));
                assert!(!path.exists(), "{node}: {set_aside}");
            }
        }
    }
}
