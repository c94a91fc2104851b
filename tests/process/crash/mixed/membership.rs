//! Wipes, adds and removes regions. A change begins during an outage, and may be unable to finish before that ends.

use super::{REGIONS, Run, node_of};
use crate::harness::{link_entry, node_entry, until, with_ports, without};

const APPLY: &str = "topology apply next.toml --yes";
/// The name of the process that runs [`APPLY`].
const OPERATOR: &str = "operator";

#[derive(Clone, Copy)]
pub(super) enum Change {
    Keep,
    /// A region loses its disk, with the writes that it has not sent.
    Wipe,
    /// A fourth region joins, or any one of four leaves or is lost.
    Resize,
}

/// A change of the topology that has begun, and its region.
pub(super) enum PendingChange {
    Join(String),
    Leave(String),
    Loss(String),
}

impl Run {
    /// Begins a change, and removes a region from `serving` if that may now refuse its clients.
    pub(super) fn begin_change(
        &mut self,
        change: Change,
        serving: &mut Vec<String>,
    ) -> Option<PendingChange> {
        self.rng.shuffle(serving);
        match change {
            Change::Keep => None,
            Change::Wipe => {
                self.wipe(&serving.pop().unwrap());
                None
            }
            Change::Resize if self.regions.len() == REGIONS.len() => Some(self.add(&serving[0])),
            Change::Resize => {
                let region = serving.pop().unwrap();
                Some(self.remove(region, &serving[0]))
            }
        }
    }

    pub(super) async fn finish_change(&mut self, pending: Option<PendingChange>) {
        match pending {
            None => return,
            Some(PendingChange::Join(region)) => {
                self.finish_apply().await;
                self.regions.push(region);
            }
            Some(PendingChange::Leave(region)) => {
                self.finish_apply().await;
                let node = node_of(&region);
                assert!(
                    self.cluster.ended(&node).await.success(),
                    "{}",
                    self.cluster.log(&node)
                );
                self.clients.stop(&region);
            }
            Some(PendingChange::Loss(region)) => {
                self.repeat(&format!("topology lost {region}")).await;
                self.repeat(&format!("{APPLY} --force")).await;
            }
        }

        self.repeat("topology status").await;
        self.cluster.set_topology(&self.cluster.read("next.toml"));
        self.report("the topology has changed");
    }

    fn wipe(&mut self, region: &str) {
        self.report(&format!("{region} is wiped"));
        self.destroy(region);
        self.restart(region);
        self.clients.start(&self.cluster, region, &mut self.rng);
    }

    fn add(&mut self, operator_region: &str) -> PendingChange {
        let region = format!("new{}", self.round);
        self.report(&format!("{region} joins"));

        let mut text = self.cluster.read("topology.toml");
        text += &format!("[[region]]\nname = \"{region}\"\n\n");
        text += &with_ports(&node_entry(&region, 1), &["redis"]);
        text.extend(self.regions.iter().map(|other| link_entry(&region, other)));
        self.cluster.write("next.toml", &text);
        self.cluster.set_topology(&text);
        self.cluster.certify("topology.toml", "certs");

        self.cluster.start(&node_of(&region));
        self.clients.start(&self.cluster, &region, &mut self.rng);
        self.spawn_operator(operator_region, APPLY);
        PendingChange::Join(region)
    }

    fn remove(&mut self, region: String, operator_region: &str) -> PendingChange {
        self.regions.retain(|other| *other != region);
        self.cluster.write(
            "next.toml",
            without(&self.cluster.read("topology.toml"), &region),
        );

        if self.rng.bool() {
            self.report(&format!("{region} leaves"));
            self.spawn_operator(operator_region, APPLY);
            PendingChange::Leave(region)
        } else {
            self.report(&format!("{region} is lost"));
            self.destroy(&region);
            PendingChange::Loss(region)
        }
    }

    fn destroy(&mut self, region: &str) {
        self.cluster.kill(&[node_of(region)]);
        self.cluster.wipe(&node_of(region));
        self.clients.abandon(region);
    }

    /// The attempt during the outage fails if it does not reach the home region.
    async fn finish_apply(&mut self) {
        if !self.cluster.ended(OPERATOR).await.success() {
            self.repeat(APPLY).await;
        }
    }

    /// Repeats a command until it succeeds. It runs in the background, because `apply` would wait forever for a change that is stuck.
    async fn repeat(&mut self, line: &str) {
        let region = self.regions[0].clone();
        until(line, async || {
            self.spawn_operator(&region, line);
            if self.cluster.ended(OPERATOR).await.success() {
                return true;
            }

            let log = self.cluster.log(OPERATOR);
            self.report(&format!(
                "{line}: {}",
                log.lines().last().unwrap_or_default()
            ));
            self.clients
                .wait_for_writes(std::slice::from_ref(&region), 2)
                .await;
            false
        })
        .await;
    }

    fn spawn_operator(&mut self, region: &str, line: &str) {
        self.cluster
            .spawn(OPERATOR, self.cluster.command(&node_of(region), line));
    }
}
