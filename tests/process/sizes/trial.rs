//! Writes in the region `us`, and follows each write to all replicas, and to the feed and the backups of `eu`.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use fastrand::Rng;

use super::case::{Case, Input};
use super::feed::FeedReader;
use super::request::{Error, send};
use crate::harness::{
    KEYSPACE, ProcessCluster, REDIS_KEYSPACE, TABLES_KEYSPACE, seeded_rng, setting, topology_with,
    until, with_ports,
};

/// Requests may have as many parts as Sterna allows, and no reader loses its position merely because the machine is slow.
const LIMITS: &str = "parts_max = 16384\nchanges_kept_ms = 86400000\n";
/// On a busy machine, a large request may time out or cause an election. One that fails so often in a row is a fault.
const ATTEMPTS: usize = 3;
/// How long a large write may take to reach all replicas on a busy machine.
const ARRIVAL_SECONDS: u64 = 180;
/// A Redis reply may have 14 MiB, so Sterna must not refuse to read a case below this [`Case::weight`].
const READABLE_WEIGHT: usize = 10 << 20;

/// The state of the link between the regions during a write.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Link {
    Up,
    Cut,
}

pub(super) struct Trial {
    cluster: ProcessCluster,
    /// A reader in `eu` for each keyspace.
    readers: BTreeMap<&'static str, FeedReader>,
    input_count: usize,
    rng: Rng,
}

impl Trial {
    pub(super) async fn start(nodes_per_region: usize) -> Self {
        let cluster = launch(&[("us", nodes_per_region), ("eu", nodes_per_region)]).await;
        cluster.create_table("us-1", "tables", "items").await;
        cluster.succeed("eu-1", "backup backups");

        let mut readers = BTreeMap::new();
        for keyspace in [KEYSPACE, "redis", "tables"] {
            readers.insert(
                keyspace,
                FeedReader::start(&cluster, "eu-1", keyspace).await,
            );
        }
        Self {
            cluster,
            readers,
            input_count: 0,
            rng: seeded_rng(),
        }
    }

    /// Writes the cases in order until one is refused, and checks that the others arrive. Returns how many were accepted.
    pub(super) async fn check(&mut self, cases: &[Case], link: Link) -> usize {
        let accepted = self.check_feed(cases, link).await;
        self.check_incremental_backup();
        accepted
    }

    /// The part of [`Self::check`] that concerns the replicas and the feed.
    pub(super) async fn check_feed(&mut self, cases: &[Case], link: Link) -> usize {
        let inputs = self.replicate(cases, link).await;
        for reader in self.readers.values_mut() {
            reader.catch_up(&self.cluster, "eu-1").await;
        }

        for input in &inputs {
            let Case { kind, elements, .. } = input.case;
            let records = self.readers[kind.keyspace].count(&input.key);
            assert_eq!(
                records,
                (kind.records)(elements),
                "the feed after {}",
                input.case
            );
        }
        inputs.len()
    }

    /// The part of [`Self::check`] that concerns the replicas. Returns the accepted inputs.
    pub(super) async fn replicate(&mut self, cases: &[Case], link: Link) -> Vec<Input> {
        for _ in 0..ATTEMPTS {
            let result = self.write(cases, link).await;
            self.verify();
            self.wait_for_acknowledgement().await;

            match result {
                Ok(inputs) => {
                    inputs.iter().for_each(|input| self.check_values(input));
                    return inputs;
                }
                Err(error) => println!("failed: {error}"),
            }
        }
        panic!("a write is neither accepted nor refused");
    }

    /// Checks that a node with an empty disk gets all the data from its region.
    pub(super) async fn check_new_follower(&mut self) {
        self.cluster.kill(&["eu-3"]);
        self.cluster.wipe("eu-3");
        self.cluster.rejoin(&["eu-3"]).await;
        self.verify();
    }

    /// Checks that the readers, and a cluster that is restored from the backups, have exactly what `us` has.
    pub(super) async fn check_restore(self) {
        for (keyspace, reader) in &self.readers {
            let source = FeedReader::start(&self.cluster, "us-1", keyspace).await;
            assert_eq!(reader.difference(&source), None, "the feed of {keyspace}");
        }

        let target = launch(&[("ap", 1)]).await;
        target.succeed(
            "ap-1",
            &format!("restore {}", self.cluster.path("backups").display()),
        );
        for (keyspace, reader) in &self.readers {
            let restored = FeedReader::start(&target, "ap-1", keyspace).await;
            assert_eq!(
                reader.difference(&restored),
                None,
                "the restore of {keyspace}"
            );
        }
    }

    /// Returns the accepted inputs. They have new keys, so it does not matter what a failed attempt has left.
    async fn write(&mut self, cases: &[Case], link: Link) -> Result<Vec<Input>, String> {
        let mut inputs = Vec::new();
        for case in cases {
            self.input_count += 1;
            inputs.push(Input::new(*case, self.input_count, &mut self.rng));
        }

        let inputs = take_accepted(inputs, |input| {
            self.send_steps(input, input.case.kind.before)
        })?;
        if cases.iter().any(|case| case.kind.before.is_some()) {
            self.verify();
        }

        if link == Link::Cut {
            self.cut().await;
        }
        let accepted = take_accepted(inputs, |input| {
            let kind = input.case.kind;
            println!("{}, key {}, link {link:?}", input.case, input.key);
            send(
                &self.cluster,
                "us",
                kind.keyspace,
                &input.request(kind.write),
            )?;
            self.send_steps(input, kind.after)
        });
        if link == Link::Cut {
            self.cluster.link("heal");
        }
        accepted
    }

    fn send_steps(&self, input: &Input, template: Option<&str>) -> Result<(), Error> {
        for request in template.into_iter().flat_map(|it| input.steps(it)) {
            send(&self.cluster, "us", input.case.kind.keyspace, &request)?;
        }
        Ok(())
    }

    /// Waits until `us` has noticed the cut. Before that, its writes would wait in a connection, and not in the backlog.
    async fn cut(&self) {
        self.cluster.link("cut us eu");

        for node in self
            .cluster
            .nodes()
            .iter()
            .filter(|it| it.starts_with("us"))
        {
            let client = self.cluster.client(node);
            until("the link is down", async || {
                let status = client.status().await;
                status.is_ok_and(|it| it.peers.iter().all(|peer| peer.region == "us" || !peer.up))
            })
            .await;
        }
    }

    fn check_incremental_backup(&self) {
        self.cluster.succeed("eu-1", "backup backups");

        let backups = self.cluster.succeed("eu-1", "backup list backups");
        assert_eq!(backups.matches("full").count(), 1, "{backups}");
    }

    /// Equal replicas are not enough: anti-entropy can repair them while the replication is stuck.
    async fn wait_for_acknowledgement(&self) {
        until("eu acknowledges the Redis writes of us", async || {
            let regions = self.cluster.try_redis("us-1", "STERNA.WAIT 10000");
            regions.is_ok_and(|count| count == "1")
        })
        .await;
    }

    fn verify(&self) {
        let seconds = setting("STERNA_WAIT_SECONDS").unwrap_or(ARRIVAL_SECONDS);
        self.cluster
            .succeed("us-1", &format!("verify --wait {seconds}s"));
    }

    fn check_values(&self, input: &Input) {
        if let Some(reply) = self.read(input) {
            let strings: HashSet<&[u8]> = reply.iter().map(Bytes::as_ref).collect();
            let missing = input
                .values
                .iter()
                .filter(|value| !strings.contains(value.as_bytes()));
            assert_eq!(missing.count(), 0, "eu lacks values of {}", input.case);
        }
    }

    /// Reads all values in `eu`, if one reply can have them.
    fn read(&self, input: &Input) -> Option<Vec<Bytes>> {
        let request = input.request(input.case.kind.read?);
        for _ in 0..ATTEMPTS {
            match send(&self.cluster, "eu", input.case.kind.keyspace, &request) {
                Ok(reply) => return Some(reply),
                Err(Error::Refused(_)) if input.case.weight() > READABLE_WEIGHT => return None,
                Err(error) => println!("reading: {error:?}"),
            }
        }
        panic!("eu cannot read {}", input.case);
    }
}

/// Starts a cluster whose keyspaces have one partition each, so that no request is divided.
async fn launch(regions: &[(&str, usize)]) -> ProcessCluster {
    let text = topology_with("sizes", regions, LIMITS, REDIS_KEYSPACE) + TABLES_KEYSPACE;
    let text = text.replace("partitions = 4", "partitions = 1");
    ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--emulate-links").await
}

/// Returns the inputs before the first that is refused, or the text of a failure.
fn take_accepted(
    inputs: Vec<Input>,
    write: impl Fn(&Input) -> Result<(), Error>,
) -> Result<Vec<Input>, String> {
    let mut accepted = Vec::new();
    for input in inputs {
        match write(&input) {
            Ok(()) => accepted.push(input),
            Err(Error::Failed(error)) => return Err(error),
            Err(Error::Refused(reason)) => {
                println!("{} is refused: {reason:.300}", input.case);
                break;
            }
        }
    }
    Ok(accepted)
}
