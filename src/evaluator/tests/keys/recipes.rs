//! The usual recipes in three regions that hear of each other only now and then. Each must end as it could on one Redis.

use std::collections::BTreeSet;

use fastrand::Rng;
use sterna_evaluator::Sizes;

use crate::arrivals::Reader;
use crate::large::NOW;
use crate::region::Region;

const SECOND: u64 = 1_000_000;
const SEEDS: u64 = 300;
const STEPS: usize = 40;

/// Three regions, and the clock that all of them have.
struct World {
    regions: [Region; 3],
    now: u64,
    rng: Rng,
}

impl World {
    /// Runs a test for many seeds.
    fn for_each(test: impl Fn(&mut Self)) {
        for seed in 0..SEEDS {
            println!("seed {seed}");
            test(&mut Self {
                regions: Region::three(),
                now: NOW,
                rng: Rng::with_seed(seed),
            });
        }
    }

    fn run(&mut self, region: usize, command: &str) -> String {
        self.now += 1_000;
        self.regions[region].run(self.now, command)
    }

    fn merge(&mut self, to: usize, from: usize) {
        if let Ok([to, from]) = self.regions.get_disjoint_mut([to, from]) {
            to.merge(from);
        }
    }

    /// Lets a second pass, in which a link may work, or a leader may change. Returns the region of the next request.
    fn step(&mut self) -> usize {
        self.now += SECOND;

        let [to, from] = [(); 2].map(|()| self.rng.usize(..3));
        match self.rng.u8(..10) {
            0..4 => self.merge(to, from),
            4 => self.regions[to].restart(),
            _ => {}
        }
        self.rng.usize(..3)
    }

    /// Lets all regions get all changes, and collect their tombstones. Returns what they and a backup then answer.
    fn settled(&mut self, command: &str) -> String {
        for to in 0..3 {
            for from in 0..3 {
                self.merge(to, from);
            }
        }
        let reply = self.run(0, command);

        let digest = self.regions[0].machine.digest().clone();
        for region in &mut self.regions {
            assert_eq!(*region.machine.digest(), digest);
            region.collect(self.now);
            assert_eq!(region.run(self.now, command), reply);
            assert_eq!(region.restored(self.now).run(self.now, command), reply);
        }
        reply
    }
}

#[test]
fn a_session_ends_with_its_logout_and_otherwise_has_its_last_value() {
    let stores = [
        ("SET s # EX 900", "SET s # EX 900", "GET s"),
        ("SET s #", "SET s # XX", "GET s"),
        (
            "HSET s f #, EXPIRE s 900",
            "HSET s f #, EXPIRE s 900",
            "HGET s f",
        ),
    ];

    World::for_each(|world| {
        let (login, save, read) = world.rng.choice(stores).unwrap();
        let write = |world: &mut World, region, commands: &str, value: usize| {
            for command in commands.split(", ") {
                world.run(region, &command.replace('#', &value.to_string()));
            }
            Some(value.to_string())
        };
        let mut expected = write(world, 0, login, 0);

        for step in 1..STEPS {
            let region = world.step();
            if world.run(region, read) == "(nil)" {
                continue;
            }

            if world.rng.u8(..30) == 0 {
                world.run(region, "DEL s");
                expected = None;
            } else {
                expected = expected.and(write(world, region, save, step));
            }
        }

        assert_eq!(world.settled(read), expected.as_deref().unwrap_or("(nil)"));
    });
}

#[test]
fn a_rate_limiter_that_sets_a_deadline_only_once_blocks_nobody_for_ever() {
    let limiters = [
        ("INCR k", "EXPIRE k 6"),
        ("HINCRBY k f 1", "EXPIRE k 6"),
        ("HINCRBY k f 1", "HEXPIRE k 6 FIELDS 1 f"),
    ];

    World::for_each(|world| {
        let (count, expire) = world.rng.choice(limiters).unwrap();
        // The regions whose clients have got 1, and have yet to send the deadline.
        let mut owing = Vec::new();

        for _ in 0..STEPS {
            let region = world.step();
            if world.rng.bool() && world.run(region, count) == "1" {
                owing.push(region);
            }
            if let Some(region) = owing.pop_if(|_| world.rng.bool()) {
                world.run(region, expire);
            }
        }
        for region in owing {
            world.run(region, expire);
        }

        world.now += 100 * SECOND;
        assert_eq!(world.settled("EXISTS k"), "0", "{expire}");
    });
}

#[test]
fn a_cart_that_each_request_renews_has_the_items_that_one_redis_has() {
    World::for_each(|world| {
        let mut single = Region::new("us-east", Sizes::DEFAULT);

        for step in 0..STEPS {
            let region = world.step();
            if world.rng.u8(..3) == 0 {
                for command in [&*format!("SADD cart {step}"), "EXPIRE cart 8"] {
                    world.run(region, command);
                    single.run(world.now, command);
                }
            }
        }

        let items = |reply: String| BTreeSet::from_iter(reply.split(' ').map(str::to_owned));
        let found = items(world.settled("SMEMBERS cart"));
        assert_eq!(found, items(single.run(world.now, "SMEMBERS cart")));
    });
}

#[test]
fn a_bitmap_has_all_visitors_since_it_was_last_deleted() {
    World::for_each(|world| {
        let mut visitors = BTreeSet::new();

        for visitor in 0..STEPS {
            let region = world.step();
            if world.rng.u8(..15) == 0 {
                // Those that the region has not heard of count as later.
                visitors.retain(|it| world.run(region, &format!("GETBIT k {it}")) == "0");
                world.run(region, "DEL k");
            } else {
                world.run(region, &format!("SETBIT k {visitor} 1"));
                visitors.insert(visitor);
            }
        }

        assert_eq!(world.settled("BITCOUNT k"), visitors.len().to_string());
        for visitor in visitors {
            assert_eq!(world.run(0, &format!("GETBIT k {visitor}")), "1");
        }
    });
}

#[test]
fn the_reader_of_an_event_log_in_each_region_gets_each_event_once() {
    World::for_each(|world| {
        let mut readers = [(); 3].map(|()| Reader::new());
        let mut added = Vec::new();

        for _ in 0..3 * STEPS {
            let region = world.step();
            if world.rng.bool() {
                added.push(world.run(region, "XADD k * f v"));
            } else {
                let count = world.rng.usize(1..4);
                readers[region].read(&mut world.regions[region], world.now, count);
            }
        }

        assert_eq!(world.settled("XLEN k"), added.len().to_string());
        added.sort();
        for (mut reader, region) in readers.into_iter().zip(&mut world.regions) {
            while reader.read(region, world.now, 2) {}

            reader.ids.sort();
            assert_eq!(reader.ids, added);
        }
    });
}
