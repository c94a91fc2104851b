//! The clients of a plan. They send so little that requests seldom wait for the machine.

use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join_all, try_join_all};
use futures_util::{StreamExt as _, stream};
use indicatif::ProgressBar;
use sterna_client::Client;
use sterna_command::{CommandError, Result};
use sterna_core::Consistency::{self, AllRegions, Regional, Strong};
use sterna_placement::{NodeDescriptor, Topology};
use sterna_wire::json::Leaders;
use tokio::time::{Instant, sleep, sleep_until};

use super::case::{Case, Operation};
use super::connection::{Connection, Pool, TIMEOUT};
use super::network::{Network, led_by};
use super::pace::Pace;
use super::protocol::Protocol;

pub(super) const VALUE_BYTES: usize = 1024;
/// The keys that are read.
const KEYS: u8 = 16;
/// The open requests of a region. At the highest rate, only waits of most of a second reach it.
const CONCURRENCY: usize = 64;
const PREPARE_MAX: Duration = Duration::from_mins(1);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

pub(super) struct Probes<'a> {
    network: &'a Network<'a>,
    topology: &'a Topology,
    protocol: Protocol,
    client: Client,
}

impl<'a> Probes<'a> {
    /// Waits until all leaders are in their places, and the keys that are read exist.
    pub(super) async fn prepare(
        client: &Client,
        network: &'a Network<'a>,
        topology: &'a Topology,
        protocol: Protocol,
    ) -> Result<Self> {
        let probes = Self {
            network,
            topology,
            protocol,
            client: client.clone().with_timeout(Some(TIMEOUT)),
        };

        let start = Instant::now();
        let prepare = |region: &&'a str| probes.prepare_region(region);
        loop {
            let results = join_all(network.regions.iter().map(prepare)).await;
            let Some(error) = results.into_iter().find_map(Result::err) else {
                break;
            };

            if start.elapsed() > PREPARE_MAX {
                return Err(CommandError::Stopped(format!(
                    "the cluster does not get ready: {error}"
                )));
            }
            sleep(RETRY_PAUSE).await;
        }
        Ok(probes)
    }

    /// Takes the samples of a case through the nodes of its region in turn. Returns the times in milliseconds.
    ///
    /// A request does not wait for the reply to the one before. Otherwise a slow moment would get fewer samples than its share, and
    /// the p99 would be too low (coordinated omission).
    pub(super) async fn measure(
        &self,
        case: Case<'_>,
        pace: Pace,
        bar: &ProgressBar,
    ) -> Vec<Result<f64>> {
        let keyspace = if case.level == Strong {
            led_by(case.other)
        } else {
            self.protocol.keyspace().to_owned()
        };
        let here = self.pools(case.region, &keyspace);
        let there = self.pools(case.other, &keyspace);
        let pairs = here.iter().zip(&there).cycle();

        // Random, so that the clients fall in step neither with each other nor with the nodes' timers.
        let interval = self.network.regions.len() as f64 / pace.rate;
        let pause = || Duration::from_secs_f64(2.0 * interval * fastrand::f64());
        let schedule = std::iter::successors(Some(Instant::now()), |due| Some(*due + pause()));

        let requests = schedule.skip(1).zip(pairs).take(pace.samples);
        let samples = stream::iter(requests).map(async |(due, (here, there))| {
            sleep_until(due).await;

            let time = here.with(async |here| self.time(case, here, there).await);
            let time = time.await;
            bar.inc(1);
            time
        });
        samples.buffer_unordered(CONCURRENCY).collect().await
    }

    async fn prepare_region(&self, region: &str) -> Result<()> {
        let leader = self.leader(region).await?;
        let strong = led_by(region);
        self.fill(leader, &strong, Strong).await?;

        // Where the protocol allows it, this also shows that all links work.
        let level = if self.protocol.writes_at(AllRegions) {
            AllRegions
        } else {
            Regional
        };
        self.fill(leader, self.protocol.keyspace(), level).await?;

        // A node may learn of a new table later than the one that has created it.
        let remote = self
            .topology
            .nodes()
            .map(|node| (self.pool(node, &strong), Strong));
        let local = self.pools(region, self.protocol.keyspace());
        let local = local.into_iter().map(|pool| (pool, Regional));
        let reads = remote
            .chain(local)
            .map(async |(pool, level)| pool.with(async |it| it.read("0", level).await).await);
        try_join_all(reads).await?;

        self.find_remote_leaders(leader).await
    }

    /// Reads each key once at `all_regions`. The first such read of a partition takes a second round trip, in which its leader finds the
    /// leaders of the other regions. A running cluster has that behind it, but among a few hundred samples it would be the p99.
    async fn find_remote_leaders(&self, node: &NodeDescriptor) -> Result<()> {
        if !self.protocol.reads_at(AllRegions) {
            return Ok(());
        }

        let pool = self.pool(node, self.protocol.keyspace());
        let reads = (0..KEYS).map(async |key| {
            let key = key.to_string();
            pool.with(async |it| it.read(&key, AllRegions).await).await
        });
        try_join_all(reads).await.map(drop)
    }

    /// The node of a region that leads the region's strong keyspace.
    async fn leader(&self, region: &str) -> Result<&'a NodeDescriptor> {
        let path = format!("/v1/leaders/{}", led_by(region));
        for node in self.nodes(region) {
            let Leaders { leaders, .. } = self.client.at(&node.http).get_json(&path).await?.body;
            if leaders == [Some(node.http.clone())] {
                return Ok(node);
            }
        }

        Err(CommandError::Stopped(format!(
            "{region} does not lead its strong keyspace, which needs round trips below 400 ms"
        )))
    }

    /// Writes the keys that are read.
    async fn fill(&self, node: &NodeDescriptor, keyspace: &str, level: Consistency) -> Result<()> {
        let pool = self.pool(node, keyspace);
        pool.with(async |it| it.create_table().await).await?;

        let regions = self.network.regions.len();
        let writes = (0..KEYS).map(async |key| {
            let key = key.to_string();
            pool.with(async |it| it.write(&key, value(), level, regions).await)
                .await
        });
        try_join_all(writes).await.map(drop)
    }

    fn nodes(&self, region: &str) -> &'a [NodeDescriptor] {
        let found = self.topology.regions.iter().find(|it| it.name == region);
        found.map_or(&[], |region| region.nodes.as_slice())
    }

    fn pools(&self, region: &str, keyspace: &str) -> Vec<Pool<'a>> {
        let nodes = self.nodes(region).iter();
        nodes.map(|node| self.pool(node, keyspace)).collect()
    }

    fn pool<'n>(&self, node: &'n NodeDescriptor, keyspace: &str) -> Pool<'n> {
        Pool::new(self.protocol, &self.client, node, keyspace)
    }

    async fn time(&self, case: Case<'_>, here: &mut Connection, there: &Pool<'_>) -> Result<f64> {
        let regions = self.network.regions.len();
        let old_key = fastrand::u8(..KEYS).to_string();
        let new_key = &format!("{:016x}", fastrand::u64(..));
        let value = value();

        let mut start = Instant::now();
        let is_found = match case.operation {
            Operation::Read => here.read(&old_key, case.level).await?,
            Operation::Write => {
                here.write(new_key, value, case.level, regions).await?;
                true
            }
            Operation::Session => {
                let token = there.with(async |it| it.write_in_session(new_key, value).await);
                let token = token.await?;

                start = Instant::now();
                here.read_in_session(new_key, token).await?
            }
            Operation::Lag => {
                let earliest = start + Duration::from_secs_f64(case.limit_ms(self.network) / 1e3);
                let write =
                    there.with(async |it| it.write(new_key, value, Regional, regions).await);
                write.await?;

                start = Instant::now();
                sleep_until(earliest).await;
                while !here.read(new_key, case.level).await? && start.elapsed() < TIMEOUT {
                    sleep(earliest.elapsed() / 10).await;
                }
                start.elapsed() < TIMEOUT
            }
        };

        let ms = start.elapsed().as_secs_f64() * 1e3;
        is_found
            .then_some(ms)
            .ok_or_else(|| CommandError::Stopped("a written key was not found".to_owned()))
    }
}

fn value() -> Bytes {
    random_value(VALUE_BYTES)
}

pub(super) fn random_value(bytes: usize) -> Bytes {
    std::iter::repeat_with(|| fastrand::u8(..))
        .take(bytes)
        .collect()
}
