//! Tables in three regions, with faults. The real coordinators create, change, drop, restore, write and query them. The real evaluator
//! and state machine do the rest.

mod calls;
mod cluster;
mod history;
mod partition;
mod survey;
pub(crate) mod transfers;

use fastrand::Rng;
use sterna_core::RegionId;
use sterna_core::tables::FillId;

use crate::network::{Output, SimResult};

use calls::{NAMES, Work};
use cluster::Cluster;

const REGIONS: [RegionId; 3] = [RegionId(1), RegionId(2), RegionId(3)];
const SECOND: u64 = 1_000_000;
/// A generation is the timestamp of its definition. As with real clocks, those of restores must be in the past.
const RESTORES_FROM: u64 = 1_000 * FillId::GENERATION_STEP;

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    run(seed, output, 0, step)?;
    // A run of their own, because restores would cut the histories of tables short.
    run(seed, output, RESTORES_FROM, step_with_restores)
}

fn run(
    seed: u64,
    output: Output,
    start_micros: u64,
    step: fn(&mut Cluster, &mut Rng, bool) -> SimResult,
) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let count = rng.choice([1, 1, 1, 1, 2, 2, 2, 4]).unwrap_or(1);
    let mut cluster = Cluster::new(rng.fork(), count, output)?;
    cluster.wait(start_micros);
    let may_lose_majority = seed % 8 == 7;
    for _ in 0..rng.u32(30..400) {
        step(&mut cluster, &mut rng, may_lose_majority)?;
    }
    cluster.calm()?;
    for id in REGIONS {
        NAMES
            .into_iter()
            .try_for_each(|name| survey::check(&mut cluster, id, name))?;
    }
    cluster.drop_all()
}

fn step_with_restores(cluster: &mut Cluster, rng: &mut Rng, may_lose_majority: bool) -> SimResult {
    let id = RegionId(rng.u32(1..=3));
    let name = calls::draw_name(rng);
    match rng.u32(..100) {
        0..2 => cluster.begin(id, Work::Restore(name)),
        2 => drop(cluster.perform(id, Work::Restore(name))?),
        3..6 => survey::check(cluster, id, name)?,
        // A restore has many requests.
        6..30 => cluster.deliver(|_| true)?,
        _ => return step(cluster, rng, may_lose_majority),
    }
    cluster.poll()
}

fn step(cluster: &mut Cluster, rng: &mut Rng, may_lose_majority: bool) -> SimResult {
    let [id, other] = [(); 2].map(|()| RegionId(rng.u32(1..=3)));
    cluster.wait(rng.u64(..40_000));
    let now = cluster.now();
    let number = rng.u16(..cluster.count());
    let partition = cluster.partition(number)?;
    match rng.u32(..1_000) {
        0..170 => (0..3).try_for_each(|_| partition.network.deliver())?,
        170..390 => partition.commit(id)?,
        390..418 => partition.network.tick(id)?,
        418..430 => partition.truncate_logs(id)?,
        430..490 => partition.expire(id)?,
        490..740 => cluster.deliver(|_| true)?,
        740..810 => cluster.begin(id, Work::draw(rng, now)),
        810..900 => drop(cluster.perform(id, Work::draw(rng, now))?),
        900..906 => {
            // At the same instant, so that the timestamps interleave.
            for id in [id, other] {
                drop(cluster.perform(id, Work::pair(rng))?);
            }
        }
        906..912 => cluster.begin(id, Work::Repair(number)),
        912..927 => survey::check(cluster, id, calls::draw_name(rng))?,
        927..939 => partition.check(id)?,
        939..949 => partition.restart(id, rng.usize(..4))?,
        949..957 => cluster.kill_coordinator(),
        957..961 => cluster.cut(&[(id, other)]),
        961..967 => cluster.cut(&[(id, other), (other, id)]),
        967..979 => cluster.heal(),
        979..982 => cluster.change_deciding_region(id),
        982..990 => cluster.exchange()?,
        // Long enough for a collection.
        990..994 => (0..4).try_for_each(|_| cluster.exchange())?,
        994..996 => cluster.wait(rng.u64(..30 * SECOND)),
        996..1_000 if may_lose_majority => partition.copy_or_recover(id)?,
        _ => {}
    }
    cluster.poll()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        for seed in 0..100 {
            assert_eq!(run_seed(seed, Output::Nothing), Ok(()), "seed {seed}");
            assert_eq!(
                transfers::run_seed(seed, Output::Nothing),
                Ok(()),
                "transfers, seed {seed}"
            );
        }
    }
}
