//! Additions to a counter, which their clients repeat in other regions with the same idempotency key. In the end, each must count once.

use bytes::Bytes;
use sterna_core::state::counter;
use sterna_core::{Command, Element, IdempotencyKey, Reply, Wall, Write, WriteOp};

use crate::network::{KEYSPACE, Output, SimResult, rules, text};
use crate::simulation::Simulation;

const COUNTER: Bytes = Bytes::from_static(b"points");
const STEPS: u64 = 600;
/// No run takes this long before its faults end.
const WINDOW_MICROS: u64 = 600_000_000;
/// The addition with the number `n` adds 4 to the power of `n`, so the sum tells how often each has counted.
const ADDITIONS_MAX: u32 = 28;

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    let mut simulation = Simulation::without_losses(seed, output)?;

    let mut additions = 0;
    for _ in 0..STEPS {
        simulation.step()?;

        let rng = &mut simulation.network.rng;
        match rng.u8(..20) {
            0 if additions < ADDITIONS_MAX => {
                add(&mut simulation, additions)?;
                additions += 1;
            }
            1..3 if additions > 0 => {
                let recent = rng.u32(additions.saturating_sub(3)..additions);
                add(&mut simulation, recent)?;
            }
            _ => {}
        }
    }
    simulation.wait_until_equal()?;

    let expected: i128 = (0..additions).map(|it| i128::from(amount(it))).sum();
    for region in &simulation.network.regions {
        let found = counter(KEYSPACE, &COUNTER, Element::Counter, &region.store).map_err(text)?;
        let found = found.unwrap_or(0);
        if found != expected {
            return Err(format!(
                "the retried additions give {found:b}, not {expected:b}"
            ));
        }
    }
    Ok(())
}

fn amount(addition: u32) -> i64 {
    4_i64.pow(addition)
}

/// Sends an addition to any region.
fn add(simulation: &mut Simulation, addition: u32) -> SimResult {
    let network = &mut simulation.network;
    let id = network.any_region();
    while network.commit(id)?.is_some() {}

    let idempotency = IdempotencyKey {
        id: addition.into(),
        expires: Wall(network.now + WINDOW_MICROS),
    };
    let write = Write {
        idempotency: Some(idempotency),
        ..Write::new(COUNTER, WriteOp::Add(amount(addition)))
    };
    let command = Command::Write {
        clock: network.clock(id)?,
        rules: rules(false),
        writes: vec![write],
    };

    network.region(id)?.log.push_back(command);
    match network.commit(id)? {
        Some(Reply::Written(results)) if results.iter().all(Result::is_ok) => Ok(()),
        reply => Err(format!("addition {addition} has got {reply:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fixed_seeds_hold() {
        for seed in 0..100 {
            assert_eq!(run_seed(seed, Output::Nothing), Ok(()), "seed {seed}");
        }
    }
}
