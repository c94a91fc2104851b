//! Redis clients that hang up and try again, on disks of 5 MB/s. The tests play their connections and the evaluator.

use super::evaluations::{reads, start};
use super::slow_disks::{STEP, SlowCluster};
use super::*;
use crate::evaluation::{Access, CommandBatch, Statement, Task, TrackingHints};
use crate::node::requests::HANG_UPS_MIN;

const VALUE: Bytes = Bytes::from_static(&[0; 100_000]);
/// In values a second.
const CAPACITY: u64 = 50;
/// When a connection reports that its client waits.
const WAITING_AFTER: u64 = 300 * MILLISECOND;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Habit {
    /// It hangs up after so many microseconds, and makes three tries.
    Impatient(u64),
    /// It waits for as long as it takes.
    Patient,
    /// It pipelines, or has closed its connection at once.
    Unwatched,
}

const IMPATIENT: Habit = Habit::Impatient(2_500 * MILLISECOND);

/// One try of a `SET`.
struct Set {
    habit: Habit,
    node: NodeId,
    sent_at: u64,
    tries: u8,
    has_hung_up: bool,
}

/// What became of the commands of some clients.
#[derive(Default, Debug)]
struct Tally {
    /// The commands whose clients got the reply, in that order.
    served: Vec<RequestId>,
    longest_wait: u64,
    /// Commands that ran for a client that had hung up.
    wasted: u64,
    dropped: u64,
    /// Errors that reached a client.
    errors: u64,
}

struct Region {
    slow: SlowCluster,
    open: BTreeMap<RequestId, Set>,
    tallies: BTreeMap<Habit, Tally>,
    sent: usize,
}

impl Region {
    fn new() -> Self {
        let mut cluster = start(&[A, B, C], &[]);
        cluster.timeout = 1_900 * MILLISECOND;
        Self {
            slow: SlowCluster::throttled(cluster, &[A, B, C], 5),
            open: BTreeMap::new(),
            tallies: BTreeMap::new(),
            sent: 0,
        }
    }

    /// The clients use all nodes in turns.
    fn send(&mut self, habit: Habit, tries: u8) {
        self.sent += 1;
        let node = [A, B, C][self.sent % 3];

        let statement = Statement {
            database: 0,
            watched: None,
            commands: vec![vec![VALUE]],
        };
        let batch = CommandBatch {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            statements: [statement].into(),
        };
        let task = Task::Commands {
            batch,
            since: None,
            hints: TrackingHints::default(),
        };

        let cluster = &mut self.slow.cluster;
        let request = cluster.request(node, Operation::Task(0, Box::new(task)));
        let set = Set {
            habit,
            node,
            sent_at: cluster.now,
            tries,
            has_hung_up: false,
        };
        self.open.insert(request, set);
    }

    /// Each kind of client sends so many commands a second.
    fn run(&mut self, seconds: u64, loads: &[(Habit, u64)]) {
        for _ in 0..seconds * SECOND / STEP {
            let now = self.slow.cluster.now;
            for (habit, per_second) in loads {
                for _ in now * per_second / SECOND..(now + STEP) * per_second / SECOND {
                    self.send(*habit, 1);
                }
            }

            self.evaluate();
            self.slow.step();
            self.take_replies();
            self.hang_up();
            if now.is_multiple_of(100 * MILLISECOND) {
                self.report();
            }
        }
    }

    fn evaluate(&mut self) {
        let cluster = &mut self.slow.cluster;
        while let Some((_, round)) = cluster.machine(A).rounds.front() {
            let count = round.tasks.len();
            let evaluation = Evaluation {
                writes: vec![put("k", VALUE); count],
                ..reads(count)
            };
            cluster.evaluate(A, evaluation);
        }
    }

    fn take_replies(&mut self) {
        let cluster = &mut self.slow.cluster;
        for (request, outcome) in std::mem::take(&mut cluster.outcomes) {
            let set = self.open.remove(&request).unwrap();
            let tally = self.tallies.entry(set.habit).or_default();

            match (matches!(outcome, Outcome::Evaluated(_)), set.has_hung_up) {
                (true, false) => {
                    tally.served.push(request);
                    tally.longest_wait = tally.longest_wait.max(cluster.now - set.sent_at);
                }
                (true, true) => tally.wasted += 1,
                (false, true) => tally.dropped += 1,
                (false, false) => tally.errors += 1,
            }
        }
    }

    fn hang_up(&mut self) {
        let now = self.slow.cluster.now;
        let mut retries = Vec::new();
        for set in self.open.values_mut().filter(|it| !it.has_hung_up) {
            if matches!(set.habit, Habit::Impatient(timeout) if now >= set.sent_at + timeout) {
                set.has_hung_up = true;
                retries.extend((set.tries < 3).then_some((set.habit, set.tries + 1)));
            }
        }

        for (habit, tries) in retries {
            self.send(habit, tries);
        }
    }

    fn report(&mut self) {
        let now = self.slow.cluster.now;
        let mut reports = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (request, set) in &self.open {
            if set.habit == Habit::Unwatched || now < set.sent_at + WAITING_AFTER {
                continue;
            }

            let status = if set.has_hung_up {
                ClientStatus::HungUp
            } else {
                ClientStatus::Waiting
            };
            let of_node = reports.entry(set.node).or_default();
            of_node.insert(*request, status);
        }

        for (node, statuses) in reports {
            let input = Input::ClientStatuses(statuses);
            self.slow.cluster.input(node, input);
        }
    }

    fn take_tally(&mut self, habit: Habit) -> Tally {
        self.tallies.remove(&habit).unwrap_or_default()
    }
}

#[test]
fn clients_that_give_up_are_served_at_the_capacity_and_quickly_after_the_overload() {
    for (millis, factor) in [(2_500, 2), (1_000, 4)] {
        let habit = Habit::Impatient(millis * MILLISECOND);
        let mut region = Region::new();

        region.run(20, &[(habit, factor * CAPACITY)]);
        let heavy = region.take_tally(habit);
        let served = heavy.served.len() as u64;
        assert!(served > 20 * CAPACITY * 8 / 10, "{millis} ms: {served}");
        assert_eq!(heavy.errors, 0);
        assert!(region.slow.cluster.view_of(A).shed_requests > 0);

        // Five seconds later, earlier clients are still in their last try. The new ones differ a little, to get a tally of their own.
        region.run(5, &[(habit, CAPACITY / 2)]);
        let later = Habit::Impatient(millis * MILLISECOND + 1);
        for (wait_max, retries_max) in [(SECOND * 3 / 2, 1), (SECOND / 5, 0)] {
            region.run(3, &[(later, CAPACITY / 2)]);
            region.run(1, &[]);

            let tally = region.take_tally(later);
            assert_eq!(tally.served.len(), 75, "{millis} ms");
            assert!(tally.dropped <= retries_max, "{}", tally.dropped);
            assert!(tally.longest_wait < wait_max, "{}", tally.longest_wait);
        }
    }
}

#[test]
fn all_other_commands_run_beside_them_and_the_unwatched_ones_in_order() {
    let mut region = Region::new();
    let loads = [
        (IMPATIENT, 2 * CAPACITY),
        (Habit::Patient, 4),
        (Habit::Unwatched, 4),
    ];
    region.run(15, &loads);
    region.run(5, &[(IMPATIENT, 2 * CAPACITY)]);

    let patient = region.take_tally(Habit::Patient);
    assert_eq!((patient.served.len(), patient.errors), (60, 0));

    let unwatched = region.take_tally(Habit::Unwatched);
    assert_eq!((unwatched.served.len(), unwatched.errors), (60, 0));
    assert!(unwatched.served.is_sorted(), "{:?}", unwatched.served);
}

#[test]
fn the_commands_of_a_few_clients_that_hang_up_still_run() {
    for (count, dropped) in [(HANG_UPS_MIN - 1, 0), (HANG_UPS_MIN, HANG_UPS_MIN)] {
        let mut region = Region::new();
        for _ in 0..4 * CAPACITY {
            region.send(Habit::Patient, 1);
        }
        region.slow.cluster.deliver_messages();
        for _ in 0..count {
            region.send(IMPATIENT, 3);
        }

        region.run(6, &[]);
        let tally = region.take_tally(IMPATIENT);
        let expected = (dropped as u64, (count - dropped) as u64);
        assert_eq!((tally.dropped, tally.wasted), expected);
        assert_eq!(region.take_tally(Habit::Patient).served.len(), 200);
    }
}
