//! Overwrites of large values read their summaries instead of their bytes, and have the same results.

use fastrand::Rng;
use sterna_core::state::{Condition, LARGE_VALUE_BYTES};
use sterna_core::{Command, Eviction, PartitionId, Reply, Rules, Timestamp, Wall, Write, WriteOp};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{RULES, Region, Regions, SIZED, pipeline, receive, words};

const HTTP: PartitionId = PartitionId { index: 0, ..SIZED };

fn put(value: &str) -> Write {
    let op = WriteOp::Put {
        value: value.to_owned().into(),
        context: None,
    };
    Write::new("k".into(), op)
}

fn write(region: &mut Region, now: u64, writes: Vec<Write>) -> Reply {
    region.apply(&Command::Write {
        clock: Timestamp::at(Wall(now)),
        rules: RULES,
        writes,
    })
}

/// A value just below or above the limit.
fn value(rng: &mut Rng) -> String {
    let bytes = rng.usize(LARGE_VALUE_BYTES - 1..LARGE_VALUE_BYTES + 4);
    rng.lowercase().to_string().repeat(bytes)
}

#[test]
fn only_large_values_are_not_read() {
    for (bytes, is_read) in [
        (LARGE_VALUE_BYTES - 1, true),
        (LARGE_VALUE_BYTES, false),
        (1 << 20, false),
    ] {
        for (partition, options) in [(HTTP, ""), (SIZED, ""), (SIZED, " EX 100")] {
            let set = |region: &mut Region, now, letter: &str| {
                let value = letter.repeat(bytes);
                if partition == HTTP {
                    write(region, now, vec![put(&value)]);
                } else {
                    region.run(now, &format!("SET k {value}{options}"));
                }
            };

            let mut region = Region::of(partition, "us-east", Sizes::DEFAULT);
            set(&mut region, NOW, "a");
            region.restart();
            region.cost.take();
            set(&mut region, NOW + 1_000, "b");

            let has_old = region.cost.take().largest_read >= bytes;
            assert_eq!(has_old, is_read, "{bytes}, {partition:?}{options}");
            region.audited_size();
        }
    }
}

#[test]
fn commands_do_the_same_on_a_replica_without_summaries() {
    const COMMANDS: &[&str] = &[
        "SET K V",
        "SET K V",
        "SET K V",
        "SET K V PX 9",
        "SET K V KEEPTTL",
        "SET K V GET",
        "SET K V NX",
        "MSET a V b V",
        "SET K 1",
        "INCR K",
        "APPEND K V",
        "GET K",
        "DEL K",
        "PEXPIRE K 5",
        "PERSIST K",
        "HSET K f V",
        "RENAME a b",
    ];

    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let Regions {
            mut a,
            mut b,
            mut now,
        } = Regions::of(SIZED, Sizes::DEFAULT);
        if rng.bool() {
            a.eviction = Eviction::AllKeys;
            b.eviction = a.eviction;
        }

        for _ in 0..100 {
            now += 1_000;
            let (region, other) = if rng.bool() {
                (&mut a, &b)
            } else {
                (&mut b, &a)
            };
            match rng.u8(..8) {
                0..2 => region.merge(other),
                2 => drop(region.evaluate(now, Vec::new(), true)),
                _ => {}
            }

            let commands = (0..rng.u8(1..4)).map(|_| {
                let key = if rng.bool() { " a" } else { " b" };
                let command = rng.choice(COMMANDS).unwrap().replacen(" K", key, 1);
                words(&command.replace('V', &value(&mut rng)))
            });
            let batch = pipeline(commands);

            // Snapshots have no summaries.
            let mut plain = region.replica(Sizes::DEFAULT);
            plain.eviction = region.eviction;
            region.restart();

            assert_eq!(region.finish(now, &batch), plain.finish(now, &batch));
            assert!(region.machine.digest() == plain.machine.digest());
            assert_eq!(region.audited_size(), plain.audited_size());
        }
    }
}

#[test]
fn puts_do_the_same_on_a_replica_without_summaries() {
    for seed in 0..20 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let Regions {
            mut a,
            mut b,
            mut now,
        } = Regions::of(HTTP, Sizes::DEFAULT);

        for _ in 0..100 {
            now += 1_000;
            let (region, other) = if rng.bool() {
                (&mut a, &b)
            } else {
                (&mut b, &a)
            };
            if rng.bool() {
                region.merge(other);
            } else {
                *region = region.copy();
            }

            let writes = Vec::from_iter((0..rng.u8(1..4)).map(|_| {
                let mut write = put(&value(&mut rng));
                match rng.u8(..6) {
                    0 => write.op = WriteOp::Delete { context: None },
                    1 => write.condition = Some(Condition::Absent),
                    2 => write.expires = Some(Wall(now + 2_000)),
                    _ => {}
                }
                write
            }));

            let mut plain = region.replica(Sizes::DEFAULT);
            assert_eq!(
                write(region, now, writes.clone()),
                write(&mut plain, now, writes)
            );
            assert!(region.machine.digest() == plain.machine.digest());
            region.audited_size();
        }
    }
}

/// Writes a value in the way that fits the partition.
fn set(region: &mut Region, partition: PartitionId, now: u64, value: &str) {
    if partition == HTTP {
        write(region, now, vec![put(value)]);
    } else {
        region.run(now, &format!("SET k {value}"));
    }
}

#[test]
fn a_merge_reads_only_a_small_value_or_the_loser_of_a_conflict() {
    for partition in [HTTP, SIZED] {
        for (bytes, is_conflict, is_read) in [
            (LARGE_VALUE_BYTES - 1, false, true),
            (LARGE_VALUE_BYTES, false, false),
            (1 << 20, false, false),
            (1 << 20, true, true),
        ] {
            let Regions { mut a, mut b, now } = Regions::of(partition, Sizes::DEFAULT);
            set(&mut a, partition, now, &"a".repeat(bytes));
            b.merge(&a);
            if is_conflict {
                set(&mut b, partition, now + 1_000, &"b".repeat(bytes));
            }

            set(&mut a, partition, now + 2_000, &"c".repeat(bytes));
            b.cost.take();
            b.merge(&a);

            let has_old = b.cost.take().largest_read >= bytes;
            assert_eq!(has_old, is_read, "{partition:?}, {bytes}, {is_conflict}");
            assert!(a.machine.digest() == b.machine.digest());
            b.audited_size();
        }
    }
}

#[test]
fn merges_do_the_same_on_a_replica_without_summaries() {
    const COMMANDS: &[&str] = &[
        "SET k V",
        "SET k V",
        "SET k V",
        "SET k V",
        "SET k V PX 3",
        "SET k V KEEPTTL",
        "APPEND k V",
        "DEL k",
        "HSET k f V",
        "FLUSHALL",
    ];

    for seed in 0..60 {
        println!("seed {seed}");
        let mut rng = Rng::with_seed(seed);
        let partition = if rng.bool() { HTTP } else { SIZED };
        let rules = Rules {
            conflicts_kept_s: rng.u32(..2),
            ..RULES
        };
        let Regions {
            mut a,
            mut b,
            mut now,
        } = Regions::of(partition, Sizes::DEFAULT);

        for _ in 0..100 {
            now += 1_000;
            let (region, other) = if rng.bool() {
                (&mut a, &b)
            } else {
                (&mut b, &a)
            };

            // Equal values make another kind of collision.
            let value = if rng.bool() {
                value(&mut rng)
            } else {
                "v".repeat(LARGE_VALUE_BYTES)
            };
            if rng.bool() {
                let page = region.next_batch(other);
                let merge = receive(page, rules);
                let mut plain = region.replica(Sizes::DEFAULT);

                assert_eq!(region.apply(&merge), plain.apply(&merge));
                assert!(region.machine.digest() == plain.machine.digest());
                assert_eq!(region.audited_size(), plain.audited_size());
                region.restart();
            } else if partition == HTTP {
                let mut put = put(&value);
                match rng.u8(..6) {
                    0 => put.op = WriteOp::Delete { context: None },
                    1 => put.expires = Some(Wall(now + 2_000)),
                    _ => {}
                }
                write(region, now, vec![put]);
            } else {
                region.run(now, &rng.choice(COMMANDS).unwrap().replace('V', &value));
            }
        }
    }
}
