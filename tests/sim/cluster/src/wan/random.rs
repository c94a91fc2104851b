//! Random links, bursts and faults. When they end, the backlog must drain in about the time that the links need, with few bytes sent twice.
//! Then clients write without end, and the lag must stay bounded.

use fastrand::Rng;
use sterna_core::RegionId;
use sterna_core::replicate::Settings;
use sterna_test_support::history::SimResult;

use super::cluster::{Cluster, IDLE_TIMEOUT, Load, Setup};
use super::figures::{Figures, ratio, seconds};
use super::{KB, MB, MBIT, Run};
use crate::layout::{KEYSPACE, NEIGHBOUR};
use crate::links::Shape;
use crate::simulation::{MILLISECOND, SECOND};

/// How much more than the least possible time and bytes replication may take.
const TOLERANCE: f64 = 1.3;
/// For a restart, an election, and the round trips until the link is full again.
const RECOVERY: u64 = 6 * SECOND;
/// What a partition may send over a link besides records: statuses and receipts.
const CHATTER_BYTES_PER_SECOND: u64 = KB;
/// About a hundred changes.
const SHORT_LOG_BYTES: u64 = 4 * KB;

/// Runs one seed.
pub(crate) fn run_seed(run: Run) -> Figures {
    Figures::collect(|figures| {
        let mut trial = Trial::start(run, figures)?;
        for _ in 0..trial.rng.u8(1..=5) {
            trial.disturb(figures)?;
        }
        trial.drain(figures)?;
        trial.write_endlessly(figures)
    })
}

struct Trial {
    /// The cluster has its own, so that a seed keeps its script when the nodes change their behaviour.
    rng: Rng,
    cluster: Cluster,
    setup: Setup,
    /// No link is slower than this, and none more than twice as fast. In bytes per second.
    rate: u64,
    largest_value_bytes: u64,
    /// Cuts and restarts, each of which may waste what was in flight.
    interruptions: u64,
    began_at: u64,
}

impl Trial {
    fn start(run: Run, figures: &mut Figures) -> SimResult<Self> {
        let mut rng = Rng::with_seed(run.seed);
        let rate = rng.u64(MBIT..=4 * MBIT);
        let mut settings = Settings::default();
        if rng.u8(..3) == 0 {
            settings.log_bytes_max = SHORT_LOG_BYTES;
            settings.truncate_bytes_min = SHORT_LOG_BYTES;
            settings.log_reserve_bytes = SHORT_LOG_BYTES << rng.u8(1..6);
        }
        let setup = Setup {
            regions: rng.u32(2..=3),
            nodes_per_region: if rng.u8(..3) == 0 { 3 } else { 1 },
            partitions: rng.u16(1..=4),
            has_neighbour: rng.bool(),
            link: Shape {
                bytes_per_second: rate,
                delay: 5 * MILLISECOND,
            },
            settings,
        };
        figures.note(format!(
            "{} regions of {} nodes, {} partitions, logs of {} + {} bytes",
            setup.regions,
            setup.nodes_per_region,
            setup.partitions,
            setup.settings.log_bytes_max,
            setup.settings.log_reserve_bytes
        ));

        let mut cluster = Cluster::start(run, setup.clone())?;
        for (one, other) in cluster.simulation.region_pairs() {
            let is_slowest = setup.regions == 2 || rng.bool();
            let shape = Shape {
                bytes_per_second: if is_slowest {
                    rate
                } else {
                    rng.u64(rate..=2 * rate)
                },
                delay: rng.u64(5..=150) * MILLISECOND,
            };
            cluster.simulation.links.set_shape(one, other, shape);
            figures.note(format!("link {} to {}: {shape:?}", one.0, other.0));
        }

        Ok(Self {
            rng,
            began_at: cluster.simulation.now,
            cluster,
            setup,
            rate,
            largest_value_bytes: 0,
            interruptions: 0,
        })
    }

    /// Runs a random load for some seconds, perhaps with a fault.
    fn disturb(&mut self, figures: &mut Figures) -> SimResult {
        let bytes_per_second = self.rng.u64(..3 * self.rate);
        let load = self.draw_load(bytes_per_second);
        self.cluster.loads = vec![load];

        let at = seconds(self.cluster.simulation.now - self.began_at);
        let region = self.draw_region();
        let next = RegionId(region.0 % self.setup.regions + 1);
        let what = match self.rng.u8(..8) {
            0 | 1 => {
                let value_bytes = self.rng.u64(self.rate..4 * self.rate);
                self.largest_value_bytes = self.largest_value_bytes.max(value_bytes);
                self.cluster.write(Load {
                    region,
                    value_bytes,
                    ..load
                })?;
                "writes a large value"
            }
            2 => {
                self.cluster.cut(region, next);
                self.interruptions += 1;
                "loses its link to the next"
            }
            3 | 4 => {
                let number = self.rng.usize(..3);
                if let Some(&id) = self.cluster.nodes(region).iter().cycle().nth(number) {
                    self.cluster.kill(id)?;
                }
                self.interruptions += 1;
                "loses a node"
            }
            5 | 6 if self.setup.settings.log_bytes_max == SHORT_LOG_BYTES => {
                self.outlast_logs(load.region)?;
                "sees the writer cut off for longer than its logs last"
            }
            _ => {
                self.cluster.heal()?;
                "sees all cuts end"
            }
        };
        figures.note(format!(
            "{at:.1} s: region {} writes {bytes_per_second} B/s; region {} {what}",
            load.region.0, region.0
        ));
        self.cluster.run(self.rng.u64(SECOND / 2..5 * SECOND))
    }

    fn outlast_logs(&mut self, writer: RegionId) -> SimResult {
        for other in (1..=self.setup.regions).map(RegionId) {
            if other != writer {
                self.cluster.cut(writer, other);
            }
        }
        self.interruptions += 1;

        self.cluster.run(IDLE_TIMEOUT + SECOND)?;
        self.cluster.overflow_logs(writer)?;
        self.cluster.heal()
    }

    /// Ends the faults, lowers the load below the rate of the links, and judges what follows.
    fn drain(&mut self, figures: &mut Figures) -> SimResult {
        let bytes_per_second = self.rng.u64(..self.rate / 3);
        self.cluster.loads = vec![self.draw_load(bytes_per_second)];
        self.cluster.heal()?;

        let mut backlog = 0;
        for region in (1..=self.setup.regions).map(RegionId) {
            backlog = backlog.max(self.cluster.ledger(region)?.missing_bytes());
        }
        backlog += self.cluster.unacknowledged_bytes();
        let needed = ratio(backlog, self.rate - bytes_per_second);
        figures.note(format!(
            "the slowest link needs {needed:.1} s for the backlog"
        ));

        // A backlog that is younger than a second would pass for level.
        self.cluster.run(SECOND)?;
        let took = 1.0
            + self
                .cluster
                .run_until(300 * SECOND, |it| it.lag() < SECOND)?;
        figures.at_most(
            "seconds until level",
            took,
            needed * TOLERANCE + seconds(RECOVERY),
        );

        self.cluster.finish()?;
        let sent = self.cluster.simulation.links.total_bytes();
        let useful = self.cluster.written_bytes * u64::from(self.setup.regions - 1);
        figures.note(format!("{:.2} MB had to be sent", ratio(useful, MB)));
        figures.at_most(
            "MB sent",
            ratio(sent, MB),
            ratio(useful, MB) * TOLERANCE + ratio(self.overhead_bytes(), MB),
        );
        Ok(())
    }

    /// One key is written all the time, perhaps faster than a link carries it, and the clocks of a region may be behind.
    fn write_endlessly(&mut self, figures: &mut Figures) -> SimResult {
        let region = self.draw_region();
        let drift = if self.rng.bool() {
            self.rng.u64(SECOND..3 * SECOND)
        } else {
            0
        };
        self.cluster.drift_behind(region, drift)?;

        let others = self.draw_load(self.rate / 10);
        let is_large = self.rng.u8(..4) == 0;
        let (value_bytes, per_second) = if is_large { (self.rate, 2) } else { (100, 20) };
        let busy = Load {
            keys: 1,
            value_bytes,
            bytes_per_second: value_bytes * per_second,
            ..others
        };
        self.cluster.loads = vec![others, busy];
        figures.note(format!(
            "region {} drifts by {drift} µs; region {} keeps writing a key of {value_bytes} bytes",
            region.0, busy.region.0
        ));

        let lag_max = drift + if is_large { 6 * SECOND } else { 2 * SECOND };
        self.cluster.run(2 * lag_max)?;
        figures.at_most(
            "seconds of lag under endless writes",
            seconds(self.cluster.lag()),
            seconds(lag_max),
        );
        self.cluster.finish()
    }

    /// The bytes that the links may carry however little is written.
    fn overhead_bytes(&self) -> u64 {
        let receivers = u64::from(self.setup.regions - 1);
        let links = u64::from(self.setup.regions) * receivers;
        let keyspaces = 1 + u64::from(self.setup.has_neighbour);
        let partitions = keyspaces * u64::from(self.setup.partitions);
        let elapsed = self.cluster.simulation.now - self.began_at;
        let chatter = links * partitions * CHATTER_BYTES_PER_SECOND * elapsed / SECOND;

        // A second of the link, and a value that had nearly arrived.
        let in_flight = self.rate + self.largest_value_bytes;
        chatter + self.interruptions * receivers * in_flight
    }

    fn draw_load(&mut self, bytes_per_second: u64) -> Load {
        let is_neighbour = self.setup.has_neighbour && self.rng.bool();
        Load {
            keyspace: if is_neighbour { NEIGHBOUR } else { KEYSPACE },
            value_bytes: self.rng.u64(4 * KB..32 * KB),
            ..Load::new(self.draw_region(), bytes_per_second)
        }
    }

    fn draw_region(&mut self) -> RegionId {
        RegionId(self.rng.u32(1..=self.setup.regions))
    }
}
