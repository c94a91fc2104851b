//! What two regions see that write at the same time: the tables of `docs/redis.md`.
//!
//! Both regions run the commands of a row before they exchange their changes. A text such as "after 11 s" before a command lets time
//! pass, and `→` stands before the reply that is expected, written as `redis-cli` does it.
#![cfg(test)]

use bytes::Bytes;
use sterna_consensus::Position;
use sterna_core::evaluation::{Access, Batch, Evaluate as _, Evaluated, Program, Step};
use sterna_core::state::{KeyTime, Sweepable};
use sterna_core::{
    Command, KeyspaceId, LEVEL, Memory, Origin, PageQuery, PartitionId, RecordKey, RegionId, Reply,
    Rules, StateMachine, Timestamp, Wall,
};
use sterna_evaluator::Evaluator;

const MANUAL: &str = include_str!("../../../docs/redis.md");
const REGIONS: [&str; 2] = ["us-east", "eu-west"];
const PARTITION: PartitionId = PartitionId {
    keyspace: KeyspaceId(1),
    index: PartitionId::ONLY,
};
const RULES: Rules = Rules {
    has_siblings: false,
    siblings_max: 1,
    siblings_bytes_max: 1 << 20,
    conflicts_kept_s: 0,
};

/// A region with one replica.
struct Region {
    origin: Origin,
    store: Memory,
    machine: StateMachine,
    evaluator: Evaluator,
    index: u64,
    /// What the other region has changed since the last batch.
    changed: Option<Vec<RecordKey>>,
}

impl Region {
    fn new(name: &str) -> Self {
        let store = Memory::default();
        let origin = Origin {
            region: RegionId::of(name),
            incarnation: 1,
        };
        let mut region = Self {
            origin,
            machine: StateMachine::open(PARTITION, 1, &store).unwrap(),
            store,
            evaluator: Evaluator::default(),
            index: 0,
            changed: None,
        };
        region.apply(&Command::StartIncarnation { origin });
        let all = REGIONS.map(|name| (RegionId::of(name), 1));
        region.apply(&Command::Incarnations(all.into()));
        region.apply(&Command::Raise { level: LEVEL });
        region
    }

    fn apply(&mut self, command: &Command) -> Reply {
        self.index += 1;
        let position = Position {
            term: 1,
            index: self.index,
        };
        let applied = self.machine.apply(position, command, &mut self.store);
        self.machine.save(&mut self.store);
        applied.unwrap()
    }

    /// Evaluates programs as the leader does. With `sweep`, also deletes what has expired.
    fn evaluate(&mut self, now: u64, programs: Vec<Program>, sweep: bool) -> Vec<Evaluated> {
        let batch = Batch {
            region: self.origin.region,
            programs,
            level: LEVEL,
            time: KeyTime {
                now: Wall(now),
                closed: Wall(0),
            },
            changed: self.changed.replace(Vec::new()),
            // The previous batch was applied at once.
            applied: 1,
            sweep: sweep.then(|| Sweepable {
                deadlines: Wall(0)..=Wall(now),
                stable: self.machine.state().coverage.applied.clone(),
            }),
            is_space_low: false,
            key_bytes_max: 100,
            value_bytes_max: 100,
        };
        let evaluated = self.evaluator.evaluate(PARTITION, 1, batch, &self.store);
        let evaluation = evaluated.unwrap().evaluation().unwrap();
        if !evaluation.writes.is_empty() {
            let clock = Timestamp {
                micros: now,
                logical: 0,
            };
            self.apply(&Command::Write {
                clock,
                rules: RULES,
                writes: evaluation.writes,
            });
        }
        evaluation.results
    }

    fn run(&mut self, now: u64, command: &str) -> String {
        match self
            .evaluate(now, vec![Self::program(0, command)], false)
            .as_slice()
        {
            [Evaluated::Done(reply)] => shown(command, reply),
            other => panic!("{command}: {other:?}"),
        }
    }

    fn program(database: u8, command: &str) -> Program {
        let words = command.split(' ').map(|word| Bytes::from(word.to_owned()));
        let step = Step {
            database,
            watched: None,
            commands: vec![words.collect()],
        };
        Program {
            protocol: 2,
            access: Access::default(),
            may_wait: false,
            steps: [step].into(),
        }
    }

    /// Takes over what another region has changed.
    fn merge(&mut self, other: &Self) {
        let query = PageQuery {
            origin: other.origin,
            after: self.machine.state().coverage.applied.get(other.origin),
            bytes_max: usize::MAX,
        };
        let page = other.machine.state().page(PARTITION, query, &other.store);
        let page = page.unwrap().unwrap();
        let merged = self.apply(&Command::Merge { page, rules: RULES });
        let Reply::Merged { changed, .. } = merged else {
            panic!("{merged:?}");
        };
        self.changed.get_or_insert_default().extend(changed);
    }
}

/// A reply as the manual has it.
fn shown(command: &str, reply: &[u8]) -> String {
    let text = String::from_utf8_lossy(reply);
    match text.trim_end() {
        "$-1" => return "(nil)".to_owned(),
        "*0" => return "(empty array)".to_owned(),
        _ => {}
    }
    let lines = text.lines().filter(|line| !line.starts_with(['*', '$']));
    let mut words: Vec<&str> = lines
        .map(|line| line.trim_start_matches([':', '+']))
        .collect();
    if command.starts_with("SMEMBERS") {
        words.sort_unstable();
    }
    words.join(" ")
}

/// Two regions, and the time in microseconds.
struct Regions {
    a: Region,
    b: Region,
    now: u64,
}

impl Regions {
    fn new() -> Self {
        Self {
            a: Region::new(REGIONS[0]),
            b: Region::new(REGIONS[1]),
            now: 1_000_000_000_000,
        }
    }

    fn exchange(&mut self) {
        self.a.merge(&self.b);
        self.b.merge(&self.a);
        assert_eq!(self.a.machine.digest(), self.b.machine.digest());
    }

    /// Runs the commands of a cell in some regions, and returns an error for each reply that is not as expected.
    fn run(&mut self, cell: &str, (in_a, in_b): (bool, bool)) -> Vec<String> {
        let mut errors = Vec::new();
        let mut last = (String::new(), Vec::new());
        let mut pieces = cell.split('`');
        while let (Some(text), Some(code)) = (pieces.next(), pieces.next()) {
            let seconds = text.split(' ').find_map(|word| word.parse::<u64>().ok());
            self.now += 1_000 + seconds.unwrap_or(0) * 1_000_000;
            if text.contains('→') {
                let (command, replies) = &last;
                let wrong = replies.iter().filter(|reply| *reply != code);
                errors.extend(wrong.map(|reply| format!("{command} → {reply}, not {code}")));
                continue;
            }
            let mut replies = Vec::new();
            if in_a {
                replies.push(self.a.run(self.now, code));
            }
            if in_b {
                replies.push(self.b.run(self.now, code));
            }
            last = (code.to_owned(), replies);
        }
        errors
    }
}

/// The rows of the tables: what both regions have, what each of them does, and what both see in the end.
fn rows() -> impl Iterator<Item = [&'static str; 4]> {
    let (_, section) = MANUAL.split_once("\n## Concurrent writes\n").unwrap();
    let section = section.split("\n## ").next().unwrap();
    section.lines().filter_map(|line| {
        let cells: Vec<&str> = line.trim_matches('|').split(" | ").collect();
        let row = <[&str; 4]>::try_from(cells).ok()?;
        row[3].contains('`').then_some(row)
    })
}

fn check(row: [&str; 4], forgets: bool) -> Vec<String> {
    let [before, a, b, after] = row;
    let mut regions = Regions::new();
    let mut errors = regions.run(before, (true, false));
    regions.exchange();
    errors.extend(regions.run(a, (true, false)));
    errors.extend(regions.run(b, (false, true)));
    regions.exchange();
    if forgets {
        (regions.a.changed, regions.b.changed) = (None, None);
    }
    errors.extend(regions.run(after, (true, true)));
    // That expired keys are deleted shows nowhere.
    regions.now += 1_000;
    for region in [&mut regions.a, &mut regions.b] {
        region.evaluate(regions.now, Vec::new(), true);
    }
    regions.exchange();
    let last = after.rsplit(';').next().unwrap_or_default();
    errors.extend(regions.run(last, (true, true)));
    errors
}

#[test]
fn regions_see_what_the_manual_says() {
    let mut wrong = String::new();
    let mut count = 0;
    for row in rows() {
        count += 1;
        let mut errors = check(row, false);
        errors.extend(check(row, true));
        errors.sort_unstable();
        errors.dedup();
        if !errors.is_empty() {
            wrong += &format!("\n|{}\n  {}", row.join(" | "), errors.join("\n  "));
        }
    }
    assert!(count > 40, "found only {count} rows");
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn a_key_that_cannot_be_renamed_stays() {
    let mut region = Region::new("us-east");
    region.run(1, "SET k v");
    let long = "x".repeat(101);
    let refused = region.run(2, &format!("RENAME k {long}"));
    assert!(refused.contains("too long"), "{refused}");
    assert_eq!(region.run(3, "GET k"), "v");
}

#[test]
fn a_flush_ends_beside_a_large_database_and_misses_nothing_written_meanwhile() {
    let Regions { mut a, mut b, now } = Regions::new();
    let set = |region: &mut Region, database, name: &str, count| {
        let pairs: String = (0..count).map(|n| format!(" {name}{n} v")).collect();
        region.evaluate(
            now,
            vec![Region::program(database, &format!("MSET{pairs}"))],
            false,
        );
    };
    set(&mut a, 0, "kept", 11_000);
    set(&mut a, 1, "old", 1_000);
    let flush = Program {
        may_wait: true,
        ..Region::program(1, "FLUSHDB")
    };
    let mut pages = 1;
    while matches!(
        a.evaluate(now, vec![flush.clone()], false)[..],
        [Evaluated::Continues]
    ) {
        pages += 1;
        assert!(pages <= 3);
        set(&mut a, 1, "here", 20);
        set(&mut b, 1, "there", 20);
        a.merge(&b);
    }
    let left = a.evaluate(now, vec![Region::program(1, "DBSIZE")], false);
    assert!(
        matches!(&left[..], [Evaluated::Done(reply)] if reply == ":0\r\n"),
        "{left:?}"
    );
    assert_eq!((pages, a.run(now, "DBSIZE").as_str()), (3, "11000"));
}
