//! `tests/process/redis/notifications.rs` compares the events of commands with those of Redis. Here is what needs control over time and the store.

use bytes::Bytes;
use sterna_consensus::Position;
use sterna_core::evaluation::{EvalRound, Evaluate as _, KeyRequest, KeyWrite, Task};
use sterna_core::state::{
    Inbound, KeyTime, Records, StagingLimits, StagingMode, Sweepable, load_record,
};
use sterna_core::{
    CLUSTER_VERSION, Collection, Command, Element, Memory, Origin, PageQuery, RecordKey, RegionId,
    Reply, Rules, StateMachine, Timestamp, Wall, Write, WriteOp,
};

use crate::Evaluator;
use crate::testing::{PARTITION, alone, batch, round_of};

const RULES: Rules = Rules {
    has_siblings: false,
    siblings_max: 1,
    siblings_bytes_max: 1 << 20,
    conflicts_kept_s: 0,
};

/// A region with one replica, whose writer applies rounds when it is told to.
struct Region {
    origin: Origin,
    store: Memory,
    machine: StateMachine,
    evaluator: Evaluator,
    now_ms: u64,
    rounds: u64,
    applied: u64,
    unapplied: Vec<Vec<Write>>,
    changed: Option<Vec<RecordKey>>,
    sweeps: bool,
}

impl Region {
    fn new(number: u32, classes: &str) -> Self {
        let store = Memory::default();
        let origin = Origin {
            region: RegionId(number),
            incarnation: 1,
        };
        let mut region = Self {
            origin,
            machine: StateMachine::open(PARTITION, 1, &store).unwrap(),
            store,
            evaluator: Evaluator::default(),
            now_ms: 1_000_000,
            rounds: 0,
            applied: 0,
            unapplied: Vec::new(),
            changed: None,
            sweeps: false,
        };
        region.apply(&Command::StartIncarnation { origin });
        let all = [1, 2].map(|number| (RegionId(number), 1));
        region.apply(&Command::Incarnations(all.into()));
        region.apply(&Command::Raise {
            cluster_version: CLUSTER_VERSION,
        });
        region.run(&format!("sterna.notify {classes}"));
        region
    }

    fn apply(&mut self, command: &Command) -> Reply {
        let index = self.machine.state().last_applied.index + 1;
        let position = Position { term: 1, index };
        let reply = self.machine.apply(position, command, &mut self.store);
        self.machine.save(&mut self.store);
        reply.unwrap()
    }

    /// Evaluates a round. Returns its events, each with its key.
    fn evaluate(&mut self, task: Task) -> Vec<String> {
        let now = Wall(self.now_ms * 1000);
        let round = EvalRound {
            region: self.origin.region,
            time: KeyTime {
                now,
                closed: Wall(0),
            },
            changed: self.changed.replace(Vec::new()),
            applied: self.applied,
            sweep: self.sweeps.then(|| Sweepable {
                deadlines: Wall(0)..=now,
                stable: self.machine.state().coverage.applied.clone(),
            }),
            key_bytes_max: 1 << 13,
            ..round_of(vec![task])
        };
        self.rounds += 1;
        let outcome = (self.evaluator).evaluate(PARTITION, self.rounds, round, &self.store);
        let evaluation = outcome.unwrap().evaluation().unwrap();
        self.unapplied.push(evaluation.writes);
        let shown = |(channel, key): &(Bytes, Bytes)| {
            let event = channel.strip_prefix(b"__keyevent@0__:").unwrap();
            format!("{} {}", event.escape_ascii(), key.escape_ascii())
        };
        evaluation.published.iter().map(shown).collect()
    }

    fn catch_up(&mut self) {
        let clock = Timestamp {
            micros: self.now_ms * 1000,
            logical: 0,
        };
        for writes in std::mem::take(&mut self.unapplied) {
            let rules = RULES;
            self.apply(&Command::Write {
                clock,
                rules,
                writes,
            });
        }
        self.applied = self.rounds;
    }

    /// Evaluates and applies commands, between which stands `|`.
    fn run(&mut self, commands: &str) -> Vec<String> {
        let events = self.evaluate(pipeline(commands));
        self.catch_up();
        events
    }

    fn after(&mut self, millis: u64) -> &mut Self {
        self.now_ms += millis;
        self
    }

    /// Merges the changes of another region, and returns the events of the next round.
    fn merge(&mut self, other: &Self) -> Vec<String> {
        let query = PageQuery {
            origin: other.origin,
            after: self.machine.state().coverage.applied.get(other.origin),
            bytes_max: usize::MAX,
        };
        let records = Records::open(PARTITION, &other.store).unwrap();
        let page = other.machine.state().page(PARTITION, query, &records);
        let page = page.unwrap().unwrap();
        let merged = self.apply(&Command::Receive {
            inbound: Inbound::Changes(page, Vec::new()),
            rules: RULES,
            limits: StagingLimits {
                mode: StagingMode::default(),
                step_bytes: u64::MAX,
                outline_bytes_min: usize::MAX,
            },
        });
        let Reply::Merged { changed, .. } = merged else {
            panic!("{merged:?}");
        };
        self.changed.as_mut().unwrap().extend(changed);
        let mut events = self.run("ping");
        events.sort();
        events
    }
}

fn pipeline(commands: &str) -> Task {
    let words = |command: &str| command.split(' ').map(|it| it.to_owned().into()).collect();
    Task::commands(batch(commands.split('|').map(words).map(alone)))
}

const NONE: [&str; 0] = [];

#[test]
fn the_setting_outlasts_a_flush_and_a_new_leader() {
    let mut region = Region::new(1, "E$");
    region.run("flushall");
    region.changed = None;
    assert_eq!(region.run("set k v|sterna.notify |set l v"), ["set k"]);
}

#[test]
fn a_key_expires_once_at_its_deadline_unless_it_was_deleted_or_renewed() {
    let mut region = Region::new(1, "Ex");
    region.run("set k v px 10|sadd s m|pexpire s 20|set deleted v px 10|set renewed v px 10");
    region.run("del deleted|set renewed v");
    assert_eq!(region.after(9).run("ping"), NONE);
    assert_eq!(region.after(1).run("get k"), ["expired k"]);
    assert_eq!(region.after(10).run("sadd s m|pexpire s 5"), ["expired s"]);
    region.sweeps = true;
    assert_eq!(region.after(5).run("ping"), ["expired s"]);
    assert_eq!(region.after(5).run("ping"), NONE);
}

#[test]
fn deadlines_count_before_the_store_has_them() {
    let mut region = Region::new(1, "Ex");
    region.run("set renewed v px 10");
    region.evaluate(pipeline("set k v px 10|pexpire renewed 30"));
    assert_eq!(region.after(10).run("ping"), ["expired k"]);
    assert_eq!(region.after(20).run("ping"), ["expired renewed"]);
}

#[test]
fn each_of_very_many_keys_expires_once() {
    let mut region = Region::new(1, "Ex");
    for start in (0..5_000).step_by(1_000) {
        let sets = (start..start + 1_000).map(|number| format!("set k{number} v px 10"));
        region.run(&sets.collect::<Vec<_>>().join("|"));
    }
    region.run("set last v px 11");
    let mut events = region.after(11).run("set last v");
    assert_eq!(events.last().unwrap(), "expired last");
    assert!(events.len() < 5_000);
    region.sweeps = true;
    (0..30).for_each(|_| events.extend(region.run("ping")));
    assert_eq!(events.len(), 5_001);
    events.sort();
    events.dedup();
    assert_eq!(events.len(), 5_001);
}

#[test]
fn changes_of_another_region_are_set_or_del_and_its_sweep_is_neither() {
    let (mut us, mut eu) = (Region::new(1, "EA"), Region::new(2, "K"));
    us.after(1).run("sterna.notify Eg$hx");
    assert_eq!(eu.after(1).merge(&us), NONE);
    us.run("set k v px 10|hset h f v|pexpire h 10|sadd unheard m");
    assert_eq!(eu.merge(&us), ["set h", "set k"]);
    us.run("del h");
    assert_eq!(eu.merge(&us), ["del h"]);
    assert_eq!(eu.after(10).run("ping"), ["expired k"]);
    us.sweeps = true;
    assert_eq!(us.after(10).run("ping"), ["expired k"]);
    assert_eq!(eu.merge(&us), NONE);
    us.run("set k v px 5");
    assert_eq!(eu.merge(&us), ["set k"]);
    us.run("del k|set late v px 1");
    assert_eq!(eu.after(2).merge(&us), ["del k", "expired late"]);
}

#[test]
fn a_stopped_script_has_no_events_and_repeats_none() {
    let mut region = Region::new(1, "EA");
    region.run("set k v px 1");
    let commands = "incr a|eval redis.call('incr','b')string.rep('x',1e9) 0|incr c";
    let events = region.after(1).run(commands);
    assert_eq!(events, ["expired k", "incrby a", "incrby c"]);
}

#[test]
fn the_events_of_a_round_have_a_limit() {
    let script = "eval for\ti=1,5000\tdo\tredis.call('get',('k'):rep(8000))end 0";
    let events = Region::new(1, "Em").run(script);
    assert!((4_000..5_000).contains(&events.len()), "{}", events.len());
}

#[test]
fn writes_over_http_have_the_events_of_commands() {
    let mut region = Region::new(1, "EAn");
    let mut change = |add: &[&'static str], remove: &[&'static str]| {
        let members = |names: &[&'static str]| names.iter().copied().map(Bytes::from).collect();
        region.evaluate(Task::Key(KeyRequest::Write(KeyWrite {
            key: "k".into(),
            op: WriteOp::ChangeSet {
                add: members(add),
                remove: members(remove),
            },
            condition: None,
            ttl: None,
        })))
    };
    assert_eq!(change(&["m"], &[]), ["new k", "sadd k"]);
    assert_eq!(change(&[], &["other"]), NONE);
    assert_eq!(change(&[], &["m"]), ["srem k", "del k"]);
}

#[test]
fn fields_expire_with_one_event_in_each_region() {
    let (mut here, mut there) = (Region::new(1, "EA"), Region::new(2, "EA"));
    let events = here.run("hsetex k px 10 fields 3 a 1 b 2 c 3|hgetex k px 20 fields 1 c");
    assert_eq!(events, ["hset k", "hexpire k", "hexpire k"]);
    there.merge(&here);

    for region in [&mut here, &mut there] {
        assert_eq!(region.after(10).run("ping"), ["hexpired k"]);
        assert_eq!(region.after(10).run("ping"), ["hexpired k", "del k"]);
    }
    here.sweeps = true;
    assert!(here.run("ping").is_empty());
    assert!(there.merge(&here).is_empty());
}

#[test]
fn the_sweep_of_a_lifted_deadline_has_no_event_in_another_region() {
    for lift in ["hset k a 2", "hpersist k fields 1 a"] {
        let mut here = Region::new(1, "EA");
        let mut there = Region::new(2, "EA");
        for command in ["hsetex k ex 100 fields 1 a 1", lift] {
            here.after(1).run(command);
            assert_eq!(there.after(1).merge(&here), ["set k"]);
        }

        for region in [&mut here, &mut there] {
            region.sweeps = true;
            assert_eq!(region.after(10).run("ping"), NONE);
        }
        assert_eq!(here.merge(&there), NONE, "{lift}");
        assert_eq!(there.merge(&here), NONE, "{lift}");
    }
}

#[test]
fn a_swept_clear_that_returns_within_a_newer_one_changes_no_key() {
    const FILL: &str = "hset k a 1 b 1 c 1 d 1 e 1 f 1 g 1 h 1 i 1 j 1";
    let mut here = Region::new(1, "EA");
    let mut there = Region::new(2, "EA");
    for command in [FILL, "hexpire k 100 fields 1 a", "del k"] {
        here.after(1).run(command);
    }
    there.merge(&here);

    // Only this region has swept the first clear when it writes the second.
    here.after(1_000).apply(&Command::Sweep);
    here.apply(&Command::Collect {
        collected: here.machine.state().coverage.applied.clone(),
        at: Timestamp::at(Wall(here.now_ms * 1000)),
    });
    here.apply(&Command::Sweep);
    for command in [FILL, "del k"] {
        here.after(1).run(command);
    }
    there.merge(&here);

    let name = RecordKey::new("k".into(), Element::Clear(Collection::Map));
    let [ours, theirs] = [&here, &there].map(|region| {
        let records = Records::open(PARTITION, &region.store).unwrap();
        load_record(PARTITION.records(), &name, &records).unwrap()
    });
    assert_ne!(ours, theirs);

    let reply = here.apply(&Command::Repair {
        records: vec![(name, theirs)],
        sender: there.machine.state().coverage.clone(),
        rules: RULES,
    });
    assert!(
        matches!(&reply, Reply::Repaired { changed, .. } if changed.is_empty()),
        "{reply:?}"
    );
}

#[test]
fn events_follow_the_deadlines_of_fields_that_are_not_applied_yet() {
    let mut region = Region::new(1, "Eh");
    region.run("hsetex k px 10 fields 2 a 1 b 2");
    region.evaluate(pipeline("hpexpire k 20 fields 1 a|hpersist k fields 1 b"));

    assert!(region.after(10).evaluate(pipeline("ping")).is_empty());
    assert_eq!(region.after(10).evaluate(pipeline("ping")), ["hexpired k"]);
    assert!(region.run("ping").is_empty());
}
