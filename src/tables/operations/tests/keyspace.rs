//! A keyspace in memory, and scripts of calls.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::{BoxFuture, FutureExt as _, ready};
use sterna_core::evaluation::{
    Access, EFFECTS_BYTES_MAX, EvalRound, Evaluate as _, Evaluated, EvictionWork, RegionRank,
    RoundOutcome, Task,
};
use sterna_core::state::{KeyTime, Sweepable, tables};
use sterna_core::tables::ItemKey;
use sterna_core::{
    CLUSTER_VERSION, ColumnFamily, Command, Data, KeyspaceId, KeyspaceKind, Memory, Observation,
    Operation, Origin, Outcome, PartitionId, Read as _, RecordKey, RegionId, Rules, Span,
    StateMachine, Timestamp, Unavailable, Wall,
};

use crate::parameters::Json;
use crate::{
    Attempt, Call, Coordinator, Error, ErrorKind, Evaluator, Freshness, Partitions, Placement,
    TableCache, execute,
};

const NOW: Wall = Wall(1_800_000_000_000_000);

/// Abbreviations in scripts. Each may use the later ones.
const ABBREVIATIONS: [(&str, &str); 10] = [
    (
        "$NEW",
        "'TableName':'new', 'KeySchema':[$HASH], 'AttributeDefinitions':[{'AttributeName':'p','AttributeType':'S'}]",
    ),
    ("$BILLING", "'BillingMode':'PAY_PER_REQUEST'"),
    ("$HASH", "{'AttributeName':'p','KeyType':'HASH'}"),
    (
        "$ADD",
        "$T, 'Key':{$1}, 'UpdateExpression':'ADD n :n', 'ExpressionAttributeValues':{':n':{'N':'1'}}",
    ),
    (
        "$QUERY",
        "$T, 'KeyConditionExpression':'p = :p', 'ExpressionAttributeValues':{':p':{'S':'a'}}",
    ),
    ("$ARN", "'arn:aws:dynamodb:us:000000000000:table/tab'"),
    ("$T", "'TableName':'tab'"),
    ("$1", "'p':{'S':'a'}, 's':{'N':'1'}"),
    ("$2", "'p':{'S':'a'}, 's':{'N':'2'}"),
    ("'", "\""),
];

pub(super) const CREATE: &str = "CreateTable {$T, $BILLING, 'KeySchema':[$HASH, {'AttributeName':'s','KeyType':'RANGE'}],
    'AttributeDefinitions':[{'AttributeName':'p','AttributeType':'S'}, {'AttributeName':'s','AttributeType':'N'},
        {'AttributeName':'g','AttributeType':'S'}],
    'GlobalSecondaryIndexes':[{'IndexName':'global', 'KeySchema':[{'AttributeName':'g','KeyType':'HASH'}],
        'Projection':{'ProjectionType':'INCLUDE','NonKeyAttributes':['n']}}],
    'LocalSecondaryIndexes':[{'IndexName':'local', 'KeySchema':[$HASH, {'AttributeName':'g','KeyType':'RANGE'}],
        'Projection':{'ProjectionType':'KEYS_ONLY'}}]}
    => {'TableDescription':{'TableStatus':'ACTIVE', 'GlobalSecondaryIndexes':[{'IndexStatus':'ACTIVE'}]}}";

/// What happens to a request for a partition.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Fault {
    None,
    Refused,
    Overloaded,
    ReplyLost,
}

#[derive(Default)]
pub(super) struct Keyspace {
    partitions: Vec<Mutex<Partition>>,
    drawn: AtomicU64,
    pub(super) cache: TableCache,
    pub(super) access: Access,
    pub(super) caller: &'static str,
    pub(super) client_region: &'static str,
    /// The regions of the keyspace, unless they are `us` and `eu`.
    pub(super) regions: Option<&'static [&'static str]>,
    /// Whether it is on encrypted volumes, and a backup follower saves it.
    pub(super) is_protected: bool,
    /// The size of what partitions have answered to reads.
    pub(super) answered_bytes: AtomicU64,
    /// The id of the last call.
    pub(super) request: u128,
    pub(super) is_retry: bool,
    /// A partition that refuses all requests.
    pub(super) down: Option<u16>,
    /// A partition that answers only eventual reads.
    pub(super) leaderless: Option<u16>,
    /// The faults of the next requests.
    pub(super) faults: Mutex<VecDeque<Fault>>,
}

impl Keyspace {
    /// A keyspace with the table `tab`.
    pub(super) fn new(count: u16) -> Self {
        let indexes = PartitionId::indexes(KeyspaceKind::Tables, count);
        let mut keyspace = Self {
            partitions: indexes.map(Partition::new).map(Mutex::new).collect(),
            ..Self::default()
        };
        keyspace.run(CREATE);
        keyspace
    }

    /// Runs steps of the form `Operation request => expected;`. Expected is a part of the response, or words in an error.
    #[track_caller]
    pub(super) fn run(&mut self, script: &str) {
        for step in script.split(';') {
            let (call, expected) = step.split_once("=>").unwrap_or((step, "{'__type':null}"));
            let found = self.answer(call);
            let is_right = if expected.trim().starts_with('{') {
                let expected = sterna_wire::json_tree::parse(expand(expected).as_bytes());
                includes(&found, &expected.unwrap())
            } else {
                let has = |word| found.to_string().contains(word);
                found["__type"].is_string() && expected.split_whitespace().all(has)
            };
            assert!(is_right, "{call:.500}\nexpected {expected}\nfound {found}");
        }
    }

    pub(super) fn answer(&mut self, call: &str) -> Json {
        let (name, body) = call.trim().split_once(' ').unwrap();
        self.request += 1;
        let attempt = Attempt {
            request: self.request,
            is_retry: self.is_retry,
        };
        let (coordinator, body) = (Coordinator::new(self, &self.cache, attempt), expand(body));
        let response = crate::Operation::named(name).map_or_else(Into::into, |operation| {
            let call = Call {
                operation,
                body: body.as_bytes(),
                access: &self.access,
                region: "us",
                client_region: self.client_region,
                caller: self.caller,
            };
            let future = execute(&coordinator, call);
            assert!(size_of_val(&future) < 512);
            future.boxed().now_or_never().unwrap()
        });
        if response.body.is_empty() {
            return serde_json::json!({});
        }
        sterna_wire::json_tree::parse(&response.body).unwrap()
    }

    /// Gives a partition the incarnation that follows a loss of data.
    pub(super) fn recover(&self, number: usize) {
        let origin = Origin {
            region: RegionId::of("us"),
            incarnation: 2,
        };
        self.partitions[number]
            .lock()
            .unwrap()
            .apply(&Command::StartIncarnation { origin });
    }

    pub(super) fn has_short_stream(&self) -> bool {
        self.partitions[0]
            .lock()
            .unwrap()
            .machine
            .short_stream()
            .is_some()
    }

    pub(super) fn fill_disk(&self) {
        self.partitions[0].lock().unwrap().is_space_low = true;
    }

    /// From now on, each task first deletes the items of its partition that expire at any time.
    pub(super) fn expire(&self) {
        for partition in &self.partitions {
            partition.lock().unwrap().expires = true;
        }
    }

    pub(super) fn wait_hours(&self, hours: u64) {
        self.wait_minutes(60 * hours);
    }

    pub(super) fn wait_minutes(&self, minutes: u64) {
        for partition in &self.partitions {
            partition.lock().unwrap().now.0 += minutes * 60_000_000;
        }
    }

    /// From now on, a step of a rebuild takes this many items.
    pub(super) fn limit_rebuilds(&self, items: usize) {
        for partition in &self.partitions {
            partition.lock().unwrap().machine.limit_rebuilds(items);
        }
    }

    /// The number of live items in all generations of all tables.
    pub(super) fn stored_items(&self) -> usize {
        let mut count = 0;
        for partition in &self.partitions {
            let Partition { id, store, .. } = &*partition.lock().unwrap();
            let read = store.range(ColumnFamily::Records, &Span::prefix(&[]), &mut |name, _| {
                let key = RecordKey::of_stored(name).unwrap();
                let is_live = tables::item(*id, &key, store).unwrap().is_some();
                count += usize::from(is_live && ItemKey::of_record(&key).is_some());
                ControlFlow::Continue(())
            });
            read.unwrap();
        }
        count
    }

    /// Puts an item with these attributes, and a string of this length.
    pub(super) fn put_large(&mut self, attributes: &str, bytes: usize) {
        let text = "x".repeat(bytes);
        self.run(&format!(
            "PutItem {{$T, 'Item':{{{attributes}, 'v':{{'S':'{text}'}}}}}}"
        ));
    }

    /// The size of the responses and the records of streams in the first partition.
    pub(super) fn response_bytes(&self) -> usize {
        let mut bytes = 0;
        let store = &self.partitions[0].lock().unwrap().store;
        let read = store.range(ColumnFamily::Meta, &Span::prefix(b"I"), &mut |_, value| {
            bytes += value.len();
            ControlFlow::Continue(())
        });
        read.unwrap();
        bytes
    }

    /// Lets the partitions build their indexes.
    pub(super) fn sweep(&self) {
        for partition in &self.partitions {
            partition.lock().unwrap().apply(&Command::Sweep);
        }
    }
}

fn expand(text: &str) -> String {
    ABBREVIATIONS
        .iter()
        .fold(text.to_owned(), |text, (short, long)| {
            text.replace(short, long)
        })
}

/// Objects may have further members, unless an empty one is expected. Null stands for a missing member.
fn includes(found: &Json, expected: &Json) -> bool {
    match (found, expected) {
        (Json::Object(_), Json::Object(members)) if !members.is_empty() => {
            members.iter().all(|(name, it)| includes(&found[name], it))
        }
        (Json::Array(a), Json::Array(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| includes(a, b))
        }
        _ => found == expected,
    }
}

impl Partitions for Keyspace {
    fn count(&self) -> u16 {
        self.partitions.len().try_into().unwrap()
    }

    fn placement(&self) -> Placement {
        let regions = self.regions.unwrap_or(&["us", "eu"]);
        Placement {
            keyspace: "shop".to_owned(),
            regions: regions.iter().map(ToString::to_string).collect(),
            is_strong: false,
        }
    }

    fn is_encrypted(&self) -> bool {
        self.is_protected
    }

    fn is_followed(&self) -> BoxFuture<'_, Result<bool, Error>> {
        Box::pin(async { Ok(self.is_protected) })
    }

    fn deciding_region(&self) -> Option<RegionId> {
        None
    }

    fn other_regions(&self) -> Vec<RegionId> {
        Vec::new()
    }

    fn unique_number(&self) -> u128 {
        self.drawn.fetch_add(1, Ordering::Relaxed).into()
    }

    fn call(
        &self,
        _: Option<RegionId>,
        operation: Operation,
        freshness: Freshness,
    ) -> BoxFuture<'_, Outcome> {
        let (Operation::TableRead(number, _) | Operation::Task(number, _)) = operation else {
            panic!("{operation:?}")
        };
        let mut partition = self.partitions[usize::from(number)].lock().unwrap();
        let fault = self.faults.lock().unwrap().pop_front();
        if fault == Some(Fault::Overloaded) {
            return ready(Outcome::Unavailable(Unavailable::Overloaded)).boxed();
        }
        let is_refused = fault == Some(Fault::Refused)
            || self.down == Some(number)
            || self.leaderless == Some(number) && freshness != Freshness::Eventual;
        let outcome = match (is_refused, operation) {
            (false, Operation::Task(_, task)) => partition.evaluate(*task),
            (false, Operation::TableRead(_, read)) => {
                let data = tables::read(partition.id, &read, &partition.store).unwrap();
                let bytes = sterna_core::codec::encode(1, &data).len();
                self.answered_bytes
                    .fetch_add(bytes as u64, Ordering::Relaxed);
                Outcome::Read(Data::Table(data.into()), Observation::default())
            }
            _ => Outcome::Unavailable(Unavailable::NoLeader),
        };
        let is_lost = fault == Some(Fault::ReplyLost);
        ready(if is_lost { Outcome::Unknown } else { outcome }).boxed()
    }

    fn error(&self, outcome: &Outcome) -> Error {
        if matches!(outcome, Outcome::Unknown) {
            return Error::new(ErrorKind::InternalServerError, "unknown");
        }
        if matches!(outcome, Outcome::Unavailable(Unavailable::Overloaded)) {
            return Error::new(ErrorKind::Throttling, "overloaded");
        }
        Error::new(ErrorKind::ServiceUnavailable, "no leader")
    }
}

struct Partition {
    id: PartitionId,
    machine: StateMachine,
    store: Memory,
    is_space_low: bool,
    expires: bool,
    now: Wall,
}

impl Partition {
    fn new(index: u16) -> Self {
        let (keyspace, region, store) = (KeyspaceId(1), RegionId::of("us"), Memory::default());
        let id = PartitionId { keyspace, index };
        let machine = StateMachine::open(id, 1, &store).unwrap();
        let mut partition = Self {
            id,
            machine,
            store,
            is_space_low: false,
            expires: false,
            now: NOW,
        };
        let origin = Origin {
            region,
            incarnation: 1,
        };
        partition.apply(&Command::StartIncarnation { origin });
        partition.apply(&Command::Raise {
            cluster_version: CLUSTER_VERSION,
        });
        partition
    }

    fn evaluate(&mut self, task: Task) -> Outcome {
        let round = EvalRound {
            region: RegionId::of("us"),
            tasks: vec![task],
            cluster_version: CLUSTER_VERSION,
            time: KeyTime {
                now: self.now,
                closed: Wall(0),
            },
            changed: None,
            applied: 0,
            merged: Vec::new(),
            unmerged: None,
            cancelled: Vec::new(),
            earliest_expiry: Wall(0),
            sweep: self.expires.then(|| Sweepable {
                deadlines: Wall(0)..=Wall(u64::MAX),
                stable: self.machine.state().coverage.applied.clone(),
            }),
            is_single_region: true,
            rank: RegionRank::ALONE,
            has_ordered_lists: false,
            is_space_low: self.is_space_low,
            key_bytes_max: 0,
            value_bytes_max: 0,
            effects_bytes_max: EFFECTS_BYTES_MAX,
            cache: EvictionWork::default(),
        };
        let outcome = Evaluator::default().evaluate(self.id, 1, round, &self.store);
        let Ok(RoundOutcome::Evaluated(mut evaluation)) = outcome else {
            panic!("{outcome:?}")
        };
        let rules = Rules {
            has_siblings: false,
            siblings_max: 1,
            siblings_bytes_max: 1 << 20,
            conflicts_kept_s: 0,
        };
        self.apply(&Command::Write {
            clock: Timestamp::at(self.now),
            rules,
            writes: evaluation.writes,
        });
        let Some(Evaluated::Done(outcome)) = evaluation.results.pop() else {
            panic!("the task is not done")
        };
        Outcome::Evaluated(outcome)
    }

    fn apply(&mut self, command: &Command) {
        let mut next = self.machine.state().last_applied;
        next.index += 1;
        self.machine.apply(next, command, &mut self.store).unwrap();
        self.machine.save(&mut self.store);
    }
}
