//! The deletion of large keys that increments have made.

use sterna_core::{Command, Eviction, Reply, Wall};
use sterna_evaluator::Sizes;

use crate::large::NOW;
use crate::region::{Region, Regions, SIZED, pipeline, words};

/// The commands that add 10 to an element, and that read it.
const KINDS: [(&str, &str); 2] = [
    ("ZINCRBY k 10 #", "ZSCORE k #"),
    ("HINCRBY k # 10", "HGET k #"),
];
/// More counters than a deletion resets at once.
const MANY: usize = 600;
const LATER: u64 = NOW + 100_000_000;

fn fill(region: &mut Region, add: &str, count: usize) {
    let commands = (0..count).map(|n| words(&add.replace('#', &n.to_string())));
    region.finish(NOW, &pipeline(commands));
}

fn run_on(region: &mut Region, command: &str, element: usize) -> String {
    region.run(NOW, &command.replace('#', &element.to_string()))
}

/// How many records the state machine reads, and how many rows it writes.
fn cost_of<T>(region: &mut Region, act: impl FnOnce(&mut Region) -> T) -> (usize, usize) {
    region.applied_reads = 0;
    region.cost.take();
    act(region);
    (region.applied_reads, region.cost.take().rows)
}

#[test]
fn no_step_of_a_deletion_grows_with_the_key() {
    let ends: [fn(&mut Region); 4] = [
        |region| drop(region.run(NOW, "UNLINK k")),
        |region| drop(region.run(NOW, "SET k v")),
        |region| drop(region.run(LATER, "SADD k v")),
        |region| {
            while region.machine.earliest_expiry().is_some() {
                region.evaluate(LATER, Vec::new(), true);
            }
        },
    ];
    for ((add, _), eviction) in KINDS.into_iter().zip([Eviction::Never, Eviction::AllKeys]) {
        for (number, end) in ends.into_iter().enumerate() {
            let Regions { mut a, mut b, .. } = Regions::of(SIZED, Sizes::DEFAULT);
            a.eviction = eviction;
            fill(&mut a, add, 2_000);
            a.run(NOW, "EXPIRE k 10");
            b.merge(&a);

            // The merge of a swept deadline compares up to 1,000 records.
            let costs = [cost_of(&mut a, end), cost_of(&mut b, |b| b.merge(&a))];
            for ((reads, rows), reads_max) in costs.into_iter().zip([700, 1_100]) {
                assert!(
                    reads < reads_max && rows < 20,
                    "{add}, {number}: {reads}, {rows}"
                );
            }

            // The receiver frees the space without waiting for the sender.
            while b.machine.garbage_at() == Some(Wall(0)) {
                let (reads, rows) = cost_of(&mut b, |b| b.apply(&Command::Sweep));
                assert!(reads < 3_500 && rows < 1_100, "{reads}, {rows}");
            }
            assert!(b.audited_size().records <= 1);
        }
    }
}

#[test]
fn no_reader_sees_hidden_sums() {
    for (add, read) in KINDS {
        let Regions { mut a, mut b, .. } = Regions::new(Sizes::DEFAULT);
        fill(&mut a, add, MANY);
        a.run(NOW, "DEL k");
        run_on(&mut a, add, 0);
        b.merge(&a);

        for mut region in [a.copy(), a.replica(Sizes::TINY), a.restored(NOW), a, b] {
            assert_eq!(run_on(&mut region, read, 0), "10");
            assert_eq!(run_on(&mut region, read, 99), "(nil)");
            assert_eq!(region.inspect(NOW, "k").size, 1);
            region.check_counts(NOW);
        }
    }
}

#[test]
fn an_increment_beside_or_after_the_deletion_counts_as_itself() {
    for (add, read) in KINDS {
        for sweeps in [[false, false], [false, true], [true, false], [true, true]] {
            let Regions { mut a, mut b, now } = Regions::new(Sizes::DEFAULT);
            fill(&mut b, add, MANY);
            a.merge(&b);

            a.run(NOW, "DEL k");
            assert_eq!(run_on(&mut b, add, 1), "20");
            b.merge(&a);
            for (region, is_swept) in [&mut a, &mut b].into_iter().zip(sweeps) {
                if is_swept {
                    region.sweep_cleared();
                }
                assert_eq!(run_on(region, add, 2), "10");
            }

            let mut regions = Regions { a, b, now };
            for time in [LATER, 2 * LATER] {
                regions.exchange();
                for region in [&mut regions.a, &mut regions.b] {
                    let values = [1, 2, 3].map(|element| run_on(region, read, element));
                    assert_eq!(values, ["10", "20", "(nil)"], "{sweeps:?}");
                    region.sweep_cleared();
                }

                regions.exchange();
                regions.a.collect(time);
                regions.b.collect(time);
            }
            assert!(!regions.a.has_garbage() && !regions.b.has_garbage());
        }
    }
}

#[test]
fn sums_that_arrive_after_the_sweep_do_not_outlive_the_clear() {
    let [mut a, mut b, mut c] = Region::three();
    fill(&mut b, KINDS[0].0, MANY);
    a.merge(&b);
    a.run(NOW, "DEL k");

    c.merge(&a);
    c.sweep_cleared();
    c.merge(&b);
    c.collect(LATER);
    assert_eq!(c.copy().run(LATER, "EXISTS k"), "0");
}

#[test]
fn clients_are_not_notified_of_the_resets() {
    let Regions { mut a, mut b, .. } = Regions::new(Sizes::DEFAULT);
    fill(&mut a, KINDS[0].0, MANY);
    b.merge(&a);
    a.run(NOW, "DEL k");
    b.merge(&a);

    a.apply(&Command::Sweep);
    let reply = b.merge_last_change(&a);
    assert!(matches!(reply, Reply::Merged { changed, .. } if changed.is_empty()));
}

#[test]
fn expired_sums_beside_a_survivor_are_reset_in_steps() {
    for (add, read) in KINDS {
        let [mut a, mut b, mut c] = Region::three();
        fill(&mut a, add, MANY);
        a.run(NOW, "EXPIRE k 10");
        c.merge(&a);

        // One region has only the first addition to the survivor when the clear arrives.
        b.run(LATER, &add.replace('#', "kept"));
        c.merge(&b);
        b.run(LATER, &add.replace('#', "kept"));
        a.merge(&b);

        let (_, rows) = cost_of(&mut a, |a| {
            a.run(LATER, &add.replace('#', "new"));
            a.evaluate(LATER, Vec::new(), true)
        });
        assert!(rows < 40, "{rows}");
        assert_eq!(a.machine.garbage_at(), Some(Wall(0)));

        c.merge(&a);
        c.sweep_cleared();
        c.merge(&b);
        a.merge(&c);
        for mut region in [a.restored(LATER), a, c] {
            let values = ["kept", "new", "7"].map(|it| region.run(LATER, &read.replace('#', it)));
            assert_eq!(values, ["20", "10", "(nil)"]);
        }
    }
}
