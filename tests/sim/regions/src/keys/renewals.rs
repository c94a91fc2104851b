//! A cart that some region always renews in time. Regions that are behind see it expire, and write to it. It must lose no item.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_core::replicate::Settings;
use sterna_core::{CLUSTER_VERSION, RegionId};

use crate::network::{Network, Output, SimResult, settings};

use super::client::{self, Kind, PARTITION};
use super::regions::Regions;
use super::view::{Replies, words};

const TTL_MICROS: u64 = 4_000_000;
/// A renewal is in time if it is this much before the deadline. Clocks differ by less.
const MARGIN_MICROS: u64 = 1_000_000;

/// A region that has seen a key expire five times removes its elements. Each of these writes leaves it one more passed deadline.
const LATE_WRITES_MAX: usize = 4;

/// For each type: the command that adds the item `N`, and the one that lists the items.
const CARTS: [(&str, &str); 4] = [
    ("HSET cart N 1", "HKEYS cart"),
    ("SADD cart N", "SMEMBERS cart"),
    ("ZADD cart 1 N", "ZRANGE cart 0 -1"),
    ("RPUSH cart N", "LRANGE cart 0 -1"),
];

struct Cart {
    regions: Regions,
    add: &'static str,
    /// The items that one Redis would certainly have.
    items: BTreeSet<String>,
    added: usize,
    renewed_at: u64,
    /// How often a region has written to the cart without seeing it.
    late_writes: usize,
}

pub(super) fn run(seed: u64, output: Output) -> SimResult {
    run_at(CLUSTER_VERSION, seed, output)
}

fn run_at(cluster_version: u16, seed: u64, output: Output) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let settings = Settings {
        // Short logs lead to scans.
        log_bytes_max: if rng.bool() { 300 } else { 1 << 20 },
        ..settings(&rng)
    };
    let (add, list) = rng.choice(CARTS).ok_or("no cart")?;
    let (count, steps) = (rng.u32(2..=3), rng.u32(100..600));

    let network = Network::new(rng, PARTITION, count, settings, output)?;
    let mut regions = Regions::new(network, cluster_version)?;
    regions.single = None;
    regions.calm()?;

    let Network {
        regions: all,
        rng,
        is_lossy,
        ..
    } = &mut regions.network;
    *is_lossy = true;
    for region in all {
        region.skew = rng.i64(-200_000..=200_000);
    }

    let mut cart = Cart {
        regions,
        add,
        items: BTreeSet::new(),
        added: 0,
        renewed_at: 0,
        late_writes: 0,
    };
    for _ in 0..steps {
        cart.step()?;
    }
    cart.check(list)
}

impl Cart {
    fn step(&mut self) -> SimResult {
        let regions = &mut self.regions;
        let (id, other) = (regions.network.any_region(), regions.network.any_region());
        let mut rng = regions.network.rng.fork();
        regions.wait(rng.u64(..200_000))?;

        if regions.network.now > self.renewed_at + TTL_MICROS / 2 {
            return self.add_item(id, Some(TTL_MICROS));
        }

        match rng.u32(..100) {
            0..30 => regions.network.deliver()?,
            30..50 => drop(regions.commit(id)?),
            50..62 => regions.network.tick(id)?,
            62..72 => regions.exchange(false)?,
            // Such a round sweeps.
            72..80 => regions.evaluate(id, Vec::new(), Kind::Pipeline, 0)?,
            80..85 => self.add_item(id, Some(TTL_MICROS))?,
            85..90 => self.add_item(id, None)?,
            90..96 => regions.network.cuts.extend([(id, other), (other, id)]),
            96..98 => regions.network.cuts.clear(),
            _ => regions.change_leader(id, rng.usize(0..=4))?,
        }
        Ok(())
    }

    fn add_item(&mut self, id: RegionId, ttl_micros: Option<u64>) -> SimResult {
        let now = self.regions.network.now;
        if now + MARGIN_MICROS > self.renewed_at + TTL_MICROS {
            self.items.clear();
        }

        if !self.items.is_empty() && !self.sees_cart(id)? {
            if self.late_writes == LATE_WRITES_MAX {
                return Ok(());
            }
            self.late_writes += 1;
        }

        self.added += 1;
        let item = format!("item{}", self.added);
        let mut commands = vec![words(&self.add.replace('N', &item))];
        if let Some(micros) = ttl_micros {
            commands.push(words(&format!("PEXPIRE cart {}", micros / 1_000)));
            self.renewed_at = now;
        }

        self.regions.evaluate(id, commands, Kind::Transaction, 0)?;
        self.items.insert(item);
        self.regions.commit_all(id)
    }

    fn sees_cart(&mut self, id: RegionId) -> SimResult<bool> {
        self.regions.commit_all(id)?;

        let time = self.regions.time(id)?;
        let store = &self.regions.network.region(id)?.store;
        let reply = client::ask(store, time, &[words("EXISTS cart")])?;
        Ok(reply.starts_with(b":1"))
    }

    fn check(mut self, list: &str) -> SimResult {
        self.regions.wait(MARGIN_MICROS / 2)?;
        for id in self.regions.network.ids() {
            self.add_item(id, Some(1_000 * TTL_MICROS))?;
        }
        self.regions.calm()?;

        let reply = self.regions.ask_all(&[words(list)])?;
        let found = Replies::new(&reply).next()?;
        match self.items.iter().find(|it| !found.contains(&it.as_str())) {
            Some(item) => Err(format!("the renewed cart has lost {item}: {found:?}")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use sterna_core::CLUSTER_VERSION_MIN;

    use super::*;

    #[test]
    fn the_check_finds_the_losses_of_cluster_version_11() {
        let runs = (0..50).map(|seed| run_at(CLUSTER_VERSION_MIN, seed, Output::Nothing));
        let losses = runs.filter(|run| run.as_ref().is_err_and(|why| why.contains("has lost")));
        assert!(losses.count() >= 10);
    }
}
