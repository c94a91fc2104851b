//! Faults of processes, links and clocks. None of them loses data.

use std::time::Duration;

use rustix::process::Signal;
use serde_json::{Value, json};
use tokio::time::{Instant, interval};

use super::{Run, node_of};
use crate::harness::{HttpClient, send_signal, until};

/// A clock drifts by 2 seconds, in steps that are too small for a node to reject as a jump.
const DRIFT_STEP_MS: i64 = 200;
const DRIFT_STEPS: i64 = 10;
const DRIFT_EVERY: Duration = Duration::from_millis(250);
/// So long after a fast clock was corrected, the time of its region may still be ahead.
const SLEW_TIME: Duration = Duration::from_secs(10);

/// Faults begin in this order, because a node must run to change its clock or its links.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Fault {
    ThinLink,
    OneWayCut,
    RegionCutOff,
    DriftingClock,
    Pause,
    Kill,
}

pub(super) const FAULTS: [Fault; 6] = [
    Fault::ThinLink,
    Fault::OneWayCut,
    Fault::RegionCutOff,
    Fault::DriftingClock,
    Fault::Pause,
    Fault::Kill,
];

/// The regions that do not run.
#[derive(Default)]
pub(super) struct Outage {
    paused: Option<String>,
    killed: Option<String>,
}

impl Outage {
    pub(super) fn has_stopped(&self, region: &str) -> bool {
        [self.paused.as_deref(), self.killed.as_deref()].contains(&Some(region))
    }
}

impl Run {
    /// Begins each fault in a random region.
    pub(super) async fn inject(&mut self, faults: &[Fault]) -> Outage {
        let mut faults = faults.to_vec();
        faults.sort_unstable();

        let mut outage = Outage::default();
        for fault in faults {
            let mut others = self.regions.clone();
            others.retain(|region| !outage.has_stopped(region));
            self.rng.shuffle(&mut others);
            let region = others.pop().unwrap();
            self.report(&format!("{fault:?} in {region}"));

            match fault {
                Fault::ThinLink => {
                    // This is still several times what the clients write (P9).
                    let thin =
                        json!({"bandwidth_mbit": 0.5, "rtt_ms": 80, "jitter_ms": 5, "loss": 0.005});
                    self.impair_link(&region, &others[0], &thin);
                    self.impair_link(&others[0], &region, &thin);
                }
                Fault::OneWayCut => self.impair_link(&region, &others[0], &json!({"cut": true})),
                Fault::RegionCutOff => self.cluster.link(&format!("cut {region}")),
                Fault::DriftingClock => self.drift(region).await,
                Fault::Pause => {
                    send_signal(&self.cluster.running[&node_of(&region)], Signal::STOP);
                    outage.paused = Some(region);
                }
                Fault::Kill => {
                    self.cluster.kill(&[node_of(&region)]);
                    outage.killed = Some(region);
                }
            }
        }
        outage
    }

    /// Lets all regions run and reach each other.
    pub(super) async fn end_outage(&mut self, outage: Outage) {
        self.report("the outage ends");
        if let Some(region) = outage.paused {
            send_signal(&self.cluster.running[&node_of(&region)], Signal::CONT);
        }
        if let Some(region) = outage.killed {
            self.restart(&region);
        }

        for node in self.cluster.nodes() {
            let (region, _number) = node.split_once('-').unwrap();
            let head = format!("POST /v1/dev/links/{region}/*");

            // A node may still be starting, and that of a leaving region may end at any time.
            until(&format!("{node} heals its links"), async || {
                let client = HttpClient::connect(&self.cluster.endpoint(&node));
                let response = client.and_then(|mut it| it.try_send(&head, r#"{"cut":false}"#));
                response.is_ok_and(|it| it.status == 200)
                    || !self.regions.iter().any(|it| it == region)
            })
            .await;
        }
    }

    pub(super) fn reset_links_and_clocks(&mut self) {
        let wide = json!({"bandwidth_mbit": null, "rtt_ms": 4, "jitter_ms": 0, "loss": 0});
        for region in &self.regions {
            self.change_link(region, "*", &wide);
            self.set_clock(region, 0);
        }

        for corrected_at in self.fast_clocks.values_mut() {
            corrected_at.get_or_insert_with(Instant::now);
        }
    }

    /// Starts the node of a region again, which corrects its clock.
    pub(super) fn restart(&mut self, region: &str) {
        // It is a documented limitation that sessions may miss writes if clocks are set back during a restart.
        if let Some(corrected_at) = self.fast_clocks.remove(region)
            && corrected_at.is_none_or(|time| time.elapsed() < SLEW_TIME)
        {
            self.clients
                .excuse_sessions_until(Instant::now() + SLEW_TIME);
        }

        self.cluster.start(&node_of(region));
    }

    async fn drift(&mut self, region: String) {
        let step_ms = self.rng.choice([DRIFT_STEP_MS, -DRIFT_STEP_MS]).unwrap();
        self.report(&format!("its clock drifts by {} ms", step_ms * DRIFT_STEPS));

        let mut steps = interval(DRIFT_EVERY);
        for step in 1..=DRIFT_STEPS {
            steps.tick().await;
            self.set_clock(&region, step * step_ms);
        }
        if step_ms > 0 {
            self.fast_clocks.insert(region, None);
        }
    }

    fn set_clock(&self, region: &str, offset_ms: i64) {
        let body = json!({"offset_ms": offset_ms});
        self.cluster
            .post(&node_of(region), "dev/clock", &body)
            .success();
    }

    fn impair_link(&self, from: &str, to: &str, change: &Value) {
        self.report(&format!("from {from} to {to}: {change}"));
        self.change_link(from, to, change);
    }

    /// Changes one direction of a link, because a node emulates only what it sends.
    fn change_link(&self, from: &str, to: &str, change: &Value) {
        let path = format!("dev/links/{from}/{to}");
        self.cluster.post(&node_of(from), &path, change).success();
    }
}
