//! Commands of Redis clients in several regions, with faults. The real evaluator runs them with its cache, and the real state machine
//! applies, merges, sweeps and collects. The change feed makes backups, which are restored.

mod backup;
mod client;
mod commands;
mod field_deadlines;
mod history;
mod lives;
mod nothing_lost;
mod old_entries;
mod readers;
mod regions;
mod renewals;
#[cfg(test)]
mod tests;
mod updates;
mod view;

use fastrand::Rng;
use sterna_core::replicate::Settings;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, Eviction};

use crate::network::{Network, Output, SimResult, settings};

pub(crate) use client::round;
use client::{Kind, PARTITION};
use commands::Commands;
use old_entries::OLD_VERSIONS;
use regions::Regions;
use view::Words;

/// What is special about a run.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Plan {
    /// Regions write at any time, and their clocks differ.
    Concurrent,
    /// Few commands, between which links are cut, deadlines pass, and garbage is collected.
    Races,
    /// A region writes only when it has all changes of the others.
    Serial,
    /// Regions begin with entries of an earlier release that they have not exchanged, and rise one by one.
    Upgrade,
    /// There is one region, whose clocks are an hour ahead for a while.
    WrongClock,
}

/// Which commands a run draws.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Workload {
    /// Those of all types.
    Mixed,
    /// Mostly those of one sorted set, from which ranges are removed.
    Ranges,
    /// Mostly conditional scores, or increments in a key that is deleted like a large one.
    Scores,
    /// Mostly updates and deletions of one key.
    Updates,
}

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    run_life(seed, Workload::Mixed, output)?;
    if seed.is_multiple_of(3) {
        run_life(seed, Workload::Ranges, output)?;
    }
    if seed % 3 == 1 {
        run_life(seed, Workload::Scores, output)?;
    }
    if seed % 3 == 2 {
        run_life(seed, Workload::Updates, output)?;
    }
    if seed.is_multiple_of(4) {
        field_deadlines::run(seed, output)?;
    }
    if seed % 4 == 1 {
        renewals::run(seed, output)?;
    }
    if seed.is_multiple_of(5) {
        nothing_lost::run(seed, output)?;
    }
    Ok(())
}

/// Creates, changes and deletes keys of all types.
fn run_life(seed: u64, workload: Workload, output: Output) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let plan = match seed % 10 {
        0..3 => Plan::Concurrent,
        3..6 => Plan::Races,
        6..8 => Plan::Serial,
        8 => Plan::Upgrade,
        _ => Plan::WrongClock,
    };
    let count = if plan == Plan::WrongClock {
        1
    } else {
        rng.u32(2..=3)
    };
    // Half of the seeds have a cache. A judge of its keys must know who wrote each element.
    let is_cache = seed % 20 >= 10 && plan != Plan::Upgrade;
    let are_unique = seed % 100 >= 20;
    let eviction = rng
        .choice([Eviction::AllKeys, Eviction::Volatile])
        .filter(|_| is_cache);
    let may_forget = eviction == Some(Eviction::AllKeys) && plan != Plan::Serial && rng.bool();
    // Short logs lead to scans, and to new full backups.
    let log_bytes_max = if rng.u8(0..3) == 0 {
        rng.u64(..300)
    } else {
        1 << 20
    };
    let settings = Settings {
        garbage_bytes_max: may_forget.then(|| rng.u64(..2_000)),
        log_bytes_max,
        truncate_bytes_min: log_bytes_max,
        ..settings(&rng)
    };
    let mut commands = Commands::new(&mut rng);
    if plan == Plan::Races {
        commands.narrow(&mut rng);
    }
    match workload {
        Workload::Mixed => {}
        Workload::Ranges => commands.for_ranges(&mut rng),
        Workload::Scores => commands.for_scores(&mut rng),
        Workload::Updates => commands.for_updates(&mut rng),
    }
    if is_cache {
        commands.for_cache(are_unique);
    }
    let steps = rng.u32(if plan == Plan::Races { 6..24 } else { 30..400 });
    let mut network = Network::new(rng, PARTITION, count, settings, output)?;
    if workload == Workload::Scores {
        for region in &mut network.regions {
            region.machine.limit_resets(0);
        }
    }
    let cluster_version = if plan == Plan::Upgrade {
        let chosen = Rng::with_seed(seed / 10).choice(OLD_VERSIONS);
        chosen.ok_or("no old version")?
    } else {
        CLUSTER_VERSION
    };
    let mut regions = Regions::new(network, cluster_version)?;
    regions.has_guarantees = matches!(plan, Plan::Concurrent | Plan::Races | Plan::Serial);
    if let Some(eviction) = eviction {
        regions.evict_by(eviction);
        regions.has_guarantees &= are_unique;
        regions.may_forget = may_forget;
        regions.whole_sets = seed % 200 < 100;
    }
    if plan != Plan::Serial {
        regions.single = None;
    }
    if plan == Plan::Concurrent {
        let Network { regions, rng, .. } = &mut regions.network;
        for region in regions {
            region.skew = rng.i64(-200_000..=200_000);
        }
    }
    for number in 0..steps {
        if plan == Plan::Upgrade {
            for id in regions.network.ids() {
                let delay = id.0 * steps / 10;
                if number == steps / 4 + delay {
                    regions.raise(id, CLUSTER_VERSION_MIN)?;
                } else if number == 2 * steps / 3 + delay {
                    regions.raise(id, CLUSTER_VERSION)?;
                }
            }
        }
        if plan == Plan::Races {
            race(&mut regions, &mut commands)?;
        } else {
            step(&mut regions, &mut |rng| commands.draw(rng), plan)?;
        }
    }
    regions.judge().map(drop)
}

fn race(regions: &mut Regions, commands: &mut Commands) -> SimResult {
    let (id, other) = (regions.network.any_region(), regions.network.any_region());
    let mut rng = regions.network.rng.fork();
    regions.network.is_lossy = false;
    regions.wait(1_000)?;
    regions.evaluate(id, commands.draw(&mut rng), Kind::Pipeline, 0)?;
    if rng.u8(0..6) == 0 {
        regions.choose_victims(other)?;
    }
    let stalled = (rng.u8(0..4) == 0).then_some(id);
    if stalled.is_none() {
        regions.commit_all(id)?;
    }
    match rng.u8(0..8) {
        0 | 1 => regions.network.cuts.extend([(id, other), (other, id)]),
        2 => regions.network.cuts.clear(),
        _ => {}
    }
    for _ in 0..rng.choice([0, 0, 0, 2, 5, 9]).unwrap_or(0) {
        regions.exchange_without(stalled, true)?;
    }
    (0..3).try_for_each(|_| regions.read_feed(other))
}

fn step(
    regions: &mut Regions,
    draw: &mut dyn FnMut(&mut Rng) -> Vec<Words>,
    plan: Plan,
) -> SimResult {
    let (id, other) = (regions.network.any_region(), regions.network.any_region());
    let mut rng = regions.network.rng.fork();
    regions.wait(rng.u64(0..40_000))?;
    let network = &mut regions.network;
    match rng.u32(0..1_000) {
        0..330 => network.deliver()?,
        330..560 => drop(regions.commit(id)?),
        560..700 => network.tick(id)?,
        700..850 if plan != Plan::Serial || regions.has_all(id)? => {
            let kind = if rng.bool() {
                Kind::Pipeline
            } else {
                Kind::Transaction
            };
            // A slow script.
            let delay = if rng.u8(0..40) == 0 {
                rng.u64(0..20_000_000)
            } else {
                0
            };
            regions.evaluate(id, draw(&mut rng), kind, delay)?;
        }
        850..860 if plan != Plan::Serial => regions.choose_victims(id)?,
        850..875 => regions.evaluate(id, Vec::new(), Kind::Pipeline, 0)?,
        // What a backup has read with a wrong clock may have expired too early.
        875..915 if plan != Plan::WrongClock => regions.read_feed(id)?,
        915..920 if plan != Plan::WrongClock => regions.check_full_backup(id)?,
        920..930 => regions.exchange(rng.bool())?,
        // Long enough for a collection.
        930..938 => {
            let stalled = rng.bool().then_some(id);
            (0..5).try_for_each(|_| regions.exchange_without(stalled, true))?;
        }
        938..945 => drop(regions.network.cuts.insert((id, other))),
        945..955 => regions.network.cuts.extend([(id, other), (other, id)]),
        955..960 => drop(regions.network.cuts.remove(&(id, other))),
        960..967 => regions.network.cuts.clear(),
        967..975 => regions.change_leader(id, rng.usize(0..=4))?,
        975..983 => regions.forget(id)?,
        983..992 => {
            let limit = rng.choice([3, 3, 30, 100, 10_000]).unwrap_or(1);
            regions.wait(rng.u64(0..limit * 1_000_000))?;
        }
        992..1_000 if plan == Plan::WrongClock => {
            let region = regions.network.region(id)?;
            region.skew = if region.skew == 0 { 3_600_000_000 } else { 0 };
        }
        _ => {}
    }
    Ok(())
}
