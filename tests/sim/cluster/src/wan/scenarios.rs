//! Named situations on links between regions, each with the figures that replication must reach.

use clap::ValueEnum;
use sterna_core::replicate::Settings;
use sterna_core::{PartitionId, Priority, RegionId, TrafficPolicy};
use sterna_test_support::history::SimResult;

use super::cluster::{Cluster, IDLE_TIMEOUT, Load, Setup};
use super::figures::{Figures, ratio, seconds};
use super::{KB, MB, MBIT, Run};
use crate::layout::{KEYSPACE, NEIGHBOUR};
use crate::links::Shape;
use crate::machine::Disk;
use crate::simulation::{MILLISECOND, SECOND};

/// The region whose clients write.
const WRITER: RegionId = RegionId(1);
const READER: RegionId = RegionId(2);
const THIRD: RegionId = RegionId(3);

/// A situation. Round trips take 150 ms unless it says otherwise.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Scenario {
    /// 16 partitions write twice a link's 5 Mbit/s for 30 s, then half of it.
    Collapse,
    /// One value of 4 MB crosses 5 Mbit/s.
    LargeValue,
    /// The change log is gone, and a region lacks one value of 8 MB.
    StuckRepair,
    /// Clients write 8 Mbit/s, and the links to one of three regions have 6.
    SlowRegion,
    /// Clients write 8 Mbit/s. The direct link has 2, and the way through a third region 100.
    Detour,
    /// The same with values of 50 KB in 16 partitions, so that each has only a few changes.
    SparseDetour,
    /// One keyspace imports 30 MB over 20 Mbit/s, while another writes little.
    NoisyKeyspace,
    /// A value of 300 KB changes 300 times during a cut.
    SameRecord,
    /// A new region has one source 20 ms away and one 200 ms away, at 100 Mbit/s.
    NewRegion,
    /// A new region has only a source that is 200 ms away.
    FarRegion,
    /// A cut outlasts the change log, while clients overwrite 13 Mbit/s on a link of 100.
    RepairUnderWrites,
    /// The lag that nodes show is compared with the real one while a backlog drains.
    UntrueLag,
    /// Three nodes share a cap of 10 Mbit/s, which is then lifted.
    Cap,
    /// Two keyspaces on three nodes fill a link, and one has a high priority.
    Priority,
    /// First the sender of a scan is killed, and then its receiver.
    InterruptedScan,
    /// A value of 6 MB changes twice a second on 10 Mbit/s, beside other writes.
    BusyLargeKey,
    /// The nearest source of a new region has 0.5 Mbit/s, and the other one 100.
    SlowSource,
    /// A new disk needs 170 s for its copy, under 3.3 MB/s of writes. The sender pauses at 70 %.
    LongCopy,
    /// With causal order, three regions write 1.25 times the rate of their links.
    CausalFullLinks,
    /// The same, but two of them have a fast link of 2 ms.
    CausalNeighbours,
}

impl Scenario {
    pub(crate) fn run(self, run: Run) -> Figures {
        let script = match self {
            Self::Collapse => collapse,
            Self::LargeValue => large_value,
            Self::StuckRepair => stuck_repair,
            Self::SlowRegion => slow_region,
            Self::Detour => detour,
            Self::SparseDetour => sparse_detour,
            Self::NoisyKeyspace => noisy_keyspace,
            Self::SameRecord => same_record,
            Self::NewRegion => new_region,
            Self::FarRegion => far_region,
            Self::RepairUnderWrites => repair_under_writes,
            Self::UntrueLag => untrue_lag,
            Self::Cap => cap,
            Self::Priority => priority,
            Self::InterruptedScan => interrupted_scan,
            Self::BusyLargeKey => busy_large_key,
            Self::SlowSource => slow_source,
            Self::LongCopy => long_copy,
            Self::CausalFullLinks => causal_full_links,
            Self::CausalNeighbours => causal_neighbours,
        };
        Figures::collect(|figures| script(run, figures))
    }
}

fn collapse(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            partitions: 16,
            ..two_regions(5 * MBIT)
        },
    )?;
    cluster.loads = vec![Load::new(WRITER, 10 * MBIT)];
    cluster.run(30 * SECOND)?;

    cluster.loads = vec![Load::new(WRITER, 5 * MBIT / 2)];
    let took = cluster.run_until(100 * SECOND, |it| it.lag() < SECOND)?;

    let arrived = cluster.ledger(READER)?.arrived_bytes(KEYSPACE);
    figures.at_most("seconds until level", 30.0 + took, 110.0);
    figures.at_most("seconds of lag at the end", seconds(cluster.lag()), 1.0);
    figures.at_most(
        "bytes sent for one",
        ratio(cluster.sent_bytes(WRITER, READER), arrived),
        1.3,
    );
    figures.at_most(
        "MB in send queues",
        ratio(cluster.peak_queued_bytes, MB),
        2.0,
    );
    cluster.finish()
}

fn large_value(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, two_regions(5 * MBIT))?;
    cluster.write(values_of(4 * MB))?;
    let took = cluster.run_until(60 * SECOND, Cluster::is_level)?;
    figures.at_most("seconds until level", took, 8.0);

    cluster.finish()?;
    figures.between(
        "times sent",
        ratio(cluster.sent_bytes(WRITER, READER), 4 * MB),
        1.0,
        1.1,
    );
    Ok(())
}

fn stuck_repair(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, with_short_logs(5 * MBIT))?;
    disconnect(&mut cluster)?;
    cluster.write(values_of(8 * MB))?;
    cluster.overflow_logs(WRITER)?;

    cluster.heal()?;
    let took = cluster.run_until(60 * SECOND, Cluster::is_level)?;
    figures.at_most("seconds until level", took, 20.0);
    figures.between(
        "times sent",
        ratio(cluster.sent_bytes(WRITER, READER), 8 * MB),
        1.0,
        1.1,
    );
    cluster.finish()
}

fn slow_region(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            regions: 3,
            ..two_regions(100 * MBIT)
        },
    )?;
    cluster.loads = vec![Load::new(WRITER, 8 * MBIT)];
    cluster.run(5 * SECOND)?;
    let usual = seconds(cluster.ledger(READER)?.worst_lag(KEYSPACE));

    for region in [WRITER, READER] {
        cluster
            .simulation
            .links
            .set_shape(region, THIRD, link(6 * MBIT));
    }
    cluster.run(40 * SECOND)?;

    let lag = seconds(cluster.ledger(READER)?.worst_lag(KEYSPACE));
    figures.at_most(
        "seconds of lag in the healthy region",
        lag,
        usual.min(0.5) + 0.05,
    );
    cluster.finish()
}

fn detour(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            regions: 3,
            ..two_regions(100 * MBIT)
        },
    )?;
    cluster
        .simulation
        .links
        .set_shape(WRITER, READER, link(2 * MBIT));
    cluster.loads = vec![Load::new(WRITER, 8 * MBIT)];
    cluster.run(40 * SECOND)?;

    let lag = seconds(cluster.ledger(READER)?.worst_lag(KEYSPACE));
    figures.at_most("seconds of lag", lag, 10.0);

    cluster.finish()?;
    let sent = cluster.sent_bytes(WRITER, READER) + cluster.sent_bytes(THIRD, READER);
    figures.at_most(
        "bytes sent for one",
        ratio(sent, cluster.written_bytes),
        1.3,
    );
    Ok(())
}

fn sparse_detour(run: Run, figures: &mut Figures) -> SimResult {
    let setup = Setup {
        regions: 3,
        partitions: 16,
        ..two_regions(100 * MBIT)
    };
    let mut cluster = Cluster::start(run, setup)?;
    cluster
        .simulation
        .links
        .set_shape(WRITER, READER, link(2 * MBIT));

    cluster.loads = vec![Load {
        value_bytes: 50 * KB,
        ..Load::new(WRITER, 8 * MBIT)
    }];
    cluster.run(40 * SECOND)?;

    let lag = seconds(cluster.ledger(READER)?.worst_lag(KEYSPACE));
    figures.at_most("seconds of lag", lag, 15.0);
    cluster.finish()
}

fn noisy_keyspace(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            partitions: 16,
            has_neighbour: true,
            ..two_regions(20 * MBIT)
        },
    )?;
    cluster.loads = vec![Load {
        keyspace: NEIGHBOUR,
        value_bytes: 200,
        ..Load::new(WRITER, 10 * KB)
    }];
    cluster.run(3 * SECOND)?;
    let usual = seconds(cluster.ledger(READER)?.worst_lag(NEIGHBOUR));

    cluster.import(values_of(16 * KB), 30 * MB)?;
    let took = cluster.run_until(60 * SECOND, |it| it.lag() < SECOND / 2)?;

    let lag = seconds(cluster.ledger(READER)?.worst_lag(NEIGHBOUR));
    figures.at_most("seconds of lag in the other keyspace", lag, usual + 0.5);
    figures.at_most("seconds for the import", took, 15.0);
    cluster.finish()
}

fn same_record(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, two_regions(100 * MBIT))?;
    disconnect(&mut cluster)?;
    cluster.import(
        Load {
            keys: 1,
            ..values_of(300 * KB)
        },
        300 * 300 * KB,
    )?;

    cluster.heal()?;
    cluster.finish()?;
    figures.between(
        "MB sent",
        ratio(cluster.sent_bytes(WRITER, READER), MB),
        0.3,
        1.0,
    );
    Ok(())
}

fn new_region(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, with_short_logs(1_000 * MBIT))?;
    // The far region has written the data, so the near one must pass on what is not its own.
    cluster
        .simulation
        .links
        .set_shape(WRITER, THIRD, fast_link(200));
    cluster
        .simulation
        .links
        .set_shape(READER, THIRD, fast_link(20));
    fill_new_region(&mut cluster, figures)?;

    figures.at_most(
        "MB from the far region",
        ratio(cluster.sent_bytes(WRITER, THIRD), MB),
        1.0,
    );
    cluster.finish()
}

fn far_region(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            regions: 1,
            ..with_short_logs(100 * MBIT)
        },
    )?;
    cluster
        .simulation
        .links
        .set_shape(WRITER, THIRD, fast_link(200));
    fill_new_region(&mut cluster, figures)?;
    cluster.finish()
}

/// Adds [`THIRD`] to a cluster that has data, but no change log of it.
fn fill_new_region(cluster: &mut Cluster, figures: &mut Figures) -> SimResult {
    const DATA_BYTES: u64 = 80 * MB;
    cluster.import(values_of(16 * KB), DATA_BYTES)?;
    cluster.finish()?;
    cluster.overflow_logs(WRITER)?;

    cluster.add_region(THIRD);
    // The time counts from the first message of the new region's leader.
    cluster.run_until(10 * SECOND, |it| it.sent_bytes(THIRD, WRITER) > 0)?;
    let took = cluster.run_until(200 * SECOND, Cluster::is_level)?;

    let sent = cluster.sent_bytes(WRITER, THIRD) + cluster.sent_bytes(READER, THIRD);
    figures.at_least("useful Mbit/s", ratio(DATA_BYTES, MBIT) / took, 70.0);
    figures.between("bytes sent for one", ratio(sent, DATA_BYTES), 1.0, 1.1);
    Ok(())
}

fn repair_under_writes(run: Run, figures: &mut Figures) -> SimResult {
    let mut setup = two_regions(100 * MBIT);
    setup.settings.log_bytes_max = MB;
    let mut cluster = Cluster::start(run, setup)?;
    // These keys fill the log in two seconds, which is less than the link needs for their 30 MB.
    let overwrites = Load {
        key_bytes: 1_000,
        value_bytes: 2 * KB,
        keys: 10_000,
        ..Load::new(WRITER, 13 * MBIT)
    };
    disconnect(&mut cluster)?;
    cluster.import(overwrites, 30 * MB)?;
    cluster.loads = vec![overwrites];
    cluster.run(SECOND)?;

    cluster.heal()?;
    let written_before = cluster.written_bytes;
    let took = cluster.run_until(40 * SECOND, |it| it.lag() < SECOND / 2)?;

    let needed = 30 * MB + cluster.written_bytes - written_before;
    figures.at_most("seconds until level", took, 10.0);
    figures.at_most(
        "bytes sent for one",
        ratio(cluster.sent_bytes(WRITER, READER), needed),
        1.3,
    );
    cluster.finish()
}

fn untrue_lag(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            partitions: 4,
            ..two_regions(5 * MBIT)
        },
    )?;
    // The first part of the backlog comes from a cut, in which no status arrives, and the second from a burst.
    cluster.loads = vec![Load::new(WRITER, 4 * MBIT)];
    cluster.run(2 * SECOND)?;
    cluster.cut(WRITER, READER);
    cluster.run(15 * SECOND)?;
    cluster.heal()?;
    cluster.loads = vec![Load::new(WRITER, 10 * MBIT)];
    cluster.run(5 * SECOND)?;

    cluster.loads = vec![Load::new(WRITER, 2 * MBIT)];
    let mut lowest = f64::INFINITY;
    let mut highest = 0.0;
    cluster.run_until(60 * SECOND, |it| {
        let factor = it.shown_lag(READER, WRITER).as_secs_f64() / seconds(it.lag());
        let is_drained = it.lag() < 3 * SECOND;
        if !is_drained {
            lowest = factor.min(lowest);
            highest = factor.max(highest);
        }
        is_drained
    })?;

    figures.between("lowest ratio of shown to real lag", lowest, 1.0 / 1.5, 1.5);
    figures.between(
        "highest ratio of shown to real lag",
        highest,
        1.0 / 1.5,
        1.5,
    );
    cluster.finish()
}

fn cap(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            nodes_per_region: 3,
            partitions: 6,
            ..two_regions(100 * MBIT)
        },
    )?;
    cluster.set_traffic(TrafficPolicy {
        caps: [(READER, 10 * MBIT)].into(),
        ..TrafficPolicy::default()
    })?;
    cluster.import(values_of(16 * KB), 30 * MB)?;
    cluster.run(2 * SECOND)?;

    let before = cluster.sent_bytes(WRITER, READER);
    cluster.run(8 * SECOND)?;
    let sent = cluster.sent_bytes(WRITER, READER) - before;
    figures.between("Mbit/s with the cap", ratio(sent / 8, MBIT), 8.0, 10.5);

    cluster.set_traffic(TrafficPolicy::default())?;
    let took = cluster.run_until(60 * SECOND, Cluster::is_level)?;
    figures.at_most("seconds for the rest without it", took, 4.0);
    cluster.finish()
}

fn priority(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            nodes_per_region: 3,
            partitions: 3,
            has_neighbour: true,
            ..two_regions(10 * MBIT)
        },
    )?;
    cluster.set_traffic(TrafficPolicy {
        priorities: [(NEIGHBOUR, Priority::High)].into(),
        ..TrafficPolicy::default()
    })?;
    let load = Load {
        value_bytes: 16 * KB,
        ..Load::new(WRITER, 10 * MBIT)
    };
    cluster.loads = vec![
        load,
        Load {
            keyspace: NEIGHBOUR,
            ..load
        },
    ];
    cluster.run(20 * SECOND)?;

    let high = cluster.ledger(READER)?.arrived_bytes(NEIGHBOUR);
    let normal = cluster.ledger(READER)?.arrived_bytes(KEYSPACE);
    figures.between(
        "bytes of high priority for one of normal",
        ratio(high, normal),
        3.0,
        5.0,
    );
    figures.at_least("useful Mbit/s", ratio((high + normal) / 20, MBIT), 8.5);
    cluster.finish()
}

fn long_copy(run: Run, figures: &mut Figures) -> SimResult {
    let setup = Setup {
        regions: 1,
        nodes_per_region: 3,
        ..two_regions(MBIT)
    };
    let mut cluster = Cluster::start(run, setup)?;
    cluster.simulation.layout.limits.copy_bytes_per_second = 200 * KB;
    cluster.simulation.announce_layout();

    let overwrites = Load {
        value_bytes: 100 * KB,
        keys: 340,
        ..Load::new(WRITER, 3_300 * KB)
    };
    cluster.loads = vec![overwrites];
    cluster.run(12 * SECOND)?;

    let partition = PartitionId {
        keyspace: KEYSPACE,
        index: 0,
    };
    let sender = cluster
        .leader(WRITER, partition)
        .ok_or("there is no leader")?;
    let mut nodes = cluster.nodes(WRITER).into_iter();
    let receiver = nodes
        .find(|it| *it != sender)
        .ok_or("there is no follower")?;

    cluster.kill(receiver)?;
    let simulation = &mut cluster.simulation;
    simulation.machine(receiver)?.disk = Disk::new(&mut simulation.rng);
    cluster.run(120 * SECOND)?;

    let simulation = &mut cluster.simulation;
    simulation.machine(sender)?.frozen_until = simulation.now + 3 * SECOND;
    let took = 120.0 + cluster.run_until(80 * SECOND, |it| it.simulation.is_equal())?;

    let restarts = cluster.simulation.counts.get("restarted snapshots");
    figures.between("seconds until level", took, 160.0, 187.0);
    figures.at_most("restarts", ratio(*restarts.unwrap_or(&0), 1), 0.0);
    cluster.finish()
}

fn interrupted_scan(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(
        run,
        Setup {
            nodes_per_region: 3,
            ..with_short_logs(10 * MBIT)
        },
    )?;
    disconnect(&mut cluster)?;
    cluster.import(values_of(16 * KB), 24 * MB)?;
    cluster.overflow_logs(WRITER)?;
    cluster.heal()?;

    let partition = PartitionId {
        keyspace: KEYSPACE,
        index: 0,
    };
    let mut took = 0.0;
    for (region, after_bytes) in [(WRITER, 8 * MB), (READER, 16 * MB)] {
        took += cluster.run_until(60 * SECOND, |it| {
            it.sent_bytes(WRITER, READER) > after_bytes
        })?;
        let leader = cluster
            .leader(region, partition)
            .ok_or("there is no leader to kill")?;
        cluster.kill(leader)?;
    }
    took += cluster.run_until(60 * SECOND, Cluster::is_level)?;

    // To begin again even once would cost a third more.
    figures.between(
        "bytes sent for one",
        ratio(cluster.sent_bytes(WRITER, READER), 24 * MB),
        1.0,
        1.25,
    );
    figures.at_most("seconds until level", took, 35.0);
    cluster.finish()
}

fn busy_large_key(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, two_regions(10 * MBIT))?;
    let busy = Load {
        keys: 1,
        value_bytes: 6 * MB,
        ..Load::new(WRITER, 12 * MB)
    };
    cluster.loads = vec![busy, Load::new(WRITER, MBIT)];
    cluster.run(30 * SECOND)?;

    // A write waits for the copy that is under way, and for its own. Each takes five seconds.
    let lag = seconds(cluster.ledger(READER)?.worst_lag(KEYSPACE));
    figures.at_most("seconds of lag", lag, 12.0);
    cluster.finish()
}

fn slow_source(run: Run, figures: &mut Figures) -> SimResult {
    let mut cluster = Cluster::start(run, with_short_logs(1_000 * MBIT))?;
    let thin = Shape {
        bytes_per_second: MBIT / 2,
        ..fast_link(20)
    };
    let links = &mut cluster.simulation.links;
    links.set_shape(WRITER, THIRD, fast_link(200));
    links.set_shape(READER, THIRD, thin);

    cluster.import(values_of(16 * KB), 5 * MB)?;
    cluster.finish()?;
    cluster.overflow_logs(WRITER)?;

    cluster.add_region(THIRD);
    cluster.run_until(10 * SECOND, |it| it.sent_bytes(THIRD, WRITER) > 0)?;
    let took = cluster.run_until(200 * SECOND, Cluster::is_level)?;
    figures.at_most("seconds until level", took, 10.0);
    cluster.finish()
}

fn causal_full_links(run: Run, figures: &mut Figures) -> SimResult {
    causal_overload(run, link(4 * MBIT), figures)
}

/// Each batch of one neighbour needs what the other has just written, so only snapshots close a cut in the third region.
fn causal_neighbours(run: Run, figures: &mut Figures) -> SimResult {
    causal_overload(run, fast_link(2), figures)
}

fn causal_overload(run: Run, first_link: Shape, figures: &mut Figures) -> SimResult {
    const REGIONS: [RegionId; 3] = [WRITER, READER, THIRD];

    let setup = Setup {
        regions: 3,
        ..two_regions(4 * MBIT)
    };
    let mut cluster = Cluster::start(run, setup)?;
    cluster
        .simulation
        .links
        .set_shape(WRITER, READER, first_link);

    // Requests for snapshots do not reach both sources at once.
    let far = Shape {
        delay: 110 * MILLISECOND,
        ..link(4 * MBIT)
    };
    cluster.simulation.links.set_shape(READER, THIRD, far);
    cluster.set_causal()?;

    cluster.loads = Vec::from(REGIONS.map(|region| Load::new(region, 5 * MBIT)));
    cluster.run(60 * SECOND)?;

    // The links alone leave a lag of 12 s. A region that showed nothing would have 60.
    for region in REGIONS {
        let lag = seconds(cluster.ledger(region)?.worst_lag(KEYSPACE));
        figures.at_most("seconds of lag", lag, 35.0);
    }
    cluster.finish()
}

/// Two regions with one node each, and one partition.
fn two_regions(bytes_per_second: u64) -> Setup {
    Setup {
        regions: 2,
        nodes_per_region: 1,
        partitions: 1,
        has_neighbour: false,
        link: link(bytes_per_second),
        settings: Settings::default(),
    }
}

fn with_short_logs(bytes_per_second: u64) -> Setup {
    let mut setup = two_regions(bytes_per_second);
    setup.settings.log_bytes_max = 16 * KB;
    setup.settings.truncate_bytes_min = 16 * KB;
    setup
}

fn link(bytes_per_second: u64) -> Shape {
    Shape {
        bytes_per_second,
        delay: 75 * MILLISECOND,
    }
}

fn fast_link(round_trip_ms: u64) -> Shape {
    Shape {
        bytes_per_second: 100 * MBIT,
        delay: round_trip_ms * MILLISECOND / 2,
    }
}

fn values_of(value_bytes: u64) -> Load {
    Load {
        value_bytes,
        ..Load::new(WRITER, 0)
    }
}

/// Cuts the link, and waits until both regions have noticed.
fn disconnect(cluster: &mut Cluster) -> SimResult {
    cluster.cut(WRITER, READER);
    cluster.run(IDLE_TIMEOUT + SECOND)
}
