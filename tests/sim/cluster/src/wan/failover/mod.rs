//! Checks what applications see when a region or a link is lost: sessions, published messages, and work that needs nothing remote.
//!
//! A seed has a healthy start, some random faults, a calm, and then a loss that lasts.

mod clients;
mod messages;
mod mutants;
#[cfg(test)]
mod tests;

use fastrand::Rng;
use sterna_core::RegionId;
use sterna_core::replicate::Settings;
use sterna_test_support::history::SimResult;

use super::cluster::{Cluster, Setup};
use super::figures::{Figures, seconds};
use super::{MBIT, Run};
use crate::links::Shape;
use crate::simulation::{MILLISECOND, SECOND};
use clients::{Clients, Role};
use messages::Messages;

pub(crate) use mutants::MUTANTS;

/// The region that is lost, or whose link to [`SURVIVOR`] is.
const DOOMED: RegionId = RegionId(1);
const SURVIVOR: RegionId = RegionId(2);
/// Clients and gateways go on this often.
const STEP: u64 = 5 * MILLISECOND;
/// A request that waits for nothing remote takes no longer, in seconds.
const AT_ONCE: f64 = 0.03;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Loss {
    Crash,
    Isolation,
    /// A third region still reaches both ends.
    OneLink,
}

struct World {
    cluster: Cluster,
    clients: Clients,
    messages: Messages,
    regions: Vec<RegionId>,
    rng: Rng,
}

pub(crate) fn run_seed(run: Run) -> Figures {
    Figures::collect(|figures| {
        let mut rng = Rng::with_seed(run.seed);
        let setup = Setup {
            regions: if rng.u8(..4) == 0 { 2 } else { 3 },
            nodes_per_region: if rng.bool() { 3 } else { 1 },
            partitions: rng.u16(2..=3),
            has_neighbour: rng.u8(..3) == 0,
            link: draw_link(&mut rng),
            settings: Settings::default(),
        };
        let loss = match rng.u32(..setup.regions) {
            0 => Loss::Crash,
            1 => Loss::Isolation,
            _ => Loss::OneLink,
        };
        figures.note(format!(
            "{} regions of {} nodes, {loss:?}",
            setup.regions, setup.nodes_per_region
        ));

        let one_way = setup.link.delay;
        let regions = Vec::from_iter((1..=setup.regions).map(RegionId));
        let cluster = Cluster::start(run, setup)?;
        let clients = Clients::new(&regions, rng.fork());
        let mut world = World {
            cluster,
            clients,
            messages: Messages::default(),
            regions,
            rng,
        };

        world.check_move(one_way, figures)?;
        world.inject_faults()?;
        world.lose(loss)?;
        world.check_survivors(loss, figures)
    })
}

fn draw_link(rng: &mut Rng) -> Shape {
    Shape {
        bytes_per_second: 10 * MBIT,
        delay: rng.u64(10..=150) * MILLISECOND,
    }
}

/// A second fault must not shorten the first: later events would overtake those that wait for its end.
fn prolong(end: &mut u64, until: u64) {
    *end = until.max(*end);
}

impl World {
    fn run(&mut self, time: u64) -> SimResult {
        for _ in 0..time.div_ceil(STEP) {
            self.clients.send_requests(&mut self.cluster)?;
            self.cluster.simulation.run(STEP)?;
            self.cluster.time_out_connections()?;

            let simulation = &mut self.cluster.simulation;
            self.messages.step(simulation)?;
            for (id, outcome) in simulation.take_replies() {
                self.messages.on_reply(id, &outcome, simulation)?;
                if let Some(write) = self.clients.on_reply(id, outcome, simulation.now)? {
                    self.messages.publish(write, simulation)?;
                }
            }
        }
        Ok(())
    }

    /// A client writes, and at once reads each partition in another region.
    fn check_move(&mut self, one_way: u64, figures: &mut Figures) -> SimResult {
        self.run(SECOND)?;
        self.clients.write_once(DOOMED, &mut self.cluster)?;
        self.await_replies()?;

        let began = self.cluster.simulation.now;
        for partition in 0..self.cluster.simulation.layout.partitions {
            self.clients
                .read_once(SURVIVOR, partition, &mut self.cluster)?;
            self.await_replies()?;
        }

        let took = seconds(self.cluster.simulation.now - began);
        figures.at_most(
            "seconds for a session to move",
            took,
            seconds(one_way) + AT_ONCE,
        );
        Ok(())
    }

    fn await_replies(&mut self) -> SimResult {
        while self.clients.are_waiting() {
            self.run(STEP)?;
        }
        Ok(())
    }

    /// Requests may fail meanwhile, but sessions never go back.
    fn inject_faults(&mut self) -> SimResult {
        let simulation = &mut self.cluster.simulation;
        let pairs = Vec::from_iter(simulation.region_pairs());
        for &(one, other) in &pairs {
            simulation
                .links
                .set_shape(one, other, draw_link(&mut self.rng));
        }
        for machine in simulation.machines.values_mut() {
            machine.skew = self.rng.i64(-100_000..=100_000);
        }

        self.clients.are_active = true;
        for _ in 0..4 {
            let &(one, other) = self.rng.choice(&pairs).ok_or("there is no link")?;
            let region = if self.rng.bool() { one } else { other };
            let node = self.rng.choice(self.cluster.nodes(region));
            let until = self.cluster.simulation.now + self.rng.u64(..SECOND);
            match (self.rng.u8(..5), node) {
                (0, Some(node)) => self.cluster.kill(node)?,
                (1, Some(node)) => prolong(
                    &mut self.cluster.simulation.machine(node)?.hangs_until,
                    until,
                ),
                (2, Some(node)) => prolong(
                    &mut self.cluster.simulation.machine(node)?.frozen_until,
                    until,
                ),
                (3, _) => self.cluster.cut(one, other),
                _ => self.cluster.heal()?,
            }

            let pause = self.rng.u64(..2 * SECOND);
            self.run(pause)?;
        }

        self.cluster.heal()?;
        self.run(4 * SECOND)
    }

    fn lose(&mut self, loss: Loss) -> SimResult {
        self.messages.expect_all_from_now();
        if loss == Loss::OneLink {
            self.cluster.cut(DOOMED, SURVIVOR);
            return self.run(5 * SECOND);
        }

        // Some clients leave in time, and the others write until the end.
        self.clients.leave(DOOMED, &[Role::Traveller, Role::Local]);
        self.run(2 * SECOND)?;
        self.clients
            .leave(DOOMED, &[Role::Straggler, Role::Publisher]);

        if loss == Loss::Crash {
            for node in self.cluster.nodes(DOOMED) {
                self.cluster.simulation.crash(node)?;
            }
        } else {
            for &region in self.regions.iter().filter(|it| **it != DOOMED) {
                self.cluster.cut(DOOMED, region);
            }
        }
        self.run(5 * SECOND)?;

        if self.rng.bool() {
            for node in self.cluster.nodes(SURVIVOR) {
                self.cluster.kill(node)?;
            }
            self.run(7 * SECOND)?;
        }
        Ok(())
    }

    fn check_survivors(&mut self, loss: Loss, figures: &mut Figures) -> SimResult {
        self.clients.measure_from(self.cluster.simulation.now);
        self.run(2 * SECOND)?;
        self.clients.are_active = false;
        self.run(3 * SECOND)?;
        figures.at_most(
            "seconds for a request with a session",
            self.clients.slowest(Role::Traveller),
            1.5,
        );
        figures.at_most(
            "seconds for a local request",
            self.clients.slowest(Role::Local),
            AT_ONCE,
        );

        self.clients.measure_from(self.cluster.simulation.now);
        self.clients
            .read_anywhere(Role::Traveller, &mut self.cluster)?;
        self.await_replies()?;
        figures.at_most(
            "seconds for a session that misses nothing",
            self.clients.slowest(Role::Traveller),
            AT_ONCE,
        );

        figures.at_most(
            "messages before their writes",
            self.messages.overtaken.into(),
            0.0,
        );
        if loss == Loss::OneLink {
            figures.at_most(
                "messages lost at the cut",
                self.messages.missing() as f64,
                0.0,
            );
        }
        Ok(())
    }
}
