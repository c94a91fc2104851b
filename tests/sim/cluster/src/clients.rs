//! Simulated clients.

use std::collections::BTreeMap;

use bytes::Bytes;
use sterna_core::evaluation::Task;
use sterna_core::node::{Input, RequestId};
use sterna_core::{
    Condition, Consistency, Data, Denied, Duration, Element, Etag, FeedAnswer, FeedPosition,
    FeedQuery, KeyQuery, KeyspaceId, ListItem, Listed, NodeId, Operation, Outcome, ReadWhat,
    Refusal, RegionId, Request, Session, Time, Token, Unavailable, VisibleValue, WhenBehind, Write,
    WriteOp,
};
use sterna_test_support::history::{DELTA_BITS, History, Precondition, SimResult, Span, Version};

use crate::layout::{CACHE, KEYSPACE, TABLES, TASKS, partitions_of};
use crate::simulation::{BEGIN, MILLISECOND, SECOND, Simulation};
use crate::strong::{self, Strong};
use crate::{cache, tasks};

/// A request that has not been answered yet.
struct Pending {
    /// See [`Simulation::group_of`].
    region: RegionId,
    began: u64,
    request: Request,
    precondition: Option<Precondition>,
    /// It was sent long after the last fault.
    must_succeed: bool,
}

pub(crate) struct Clients {
    pub(crate) next_at: u64,
    requests: BTreeMap<(NodeId, RequestId), Pending>,
    last_request: u64,
    must_succeed: bool,
    /// Clients go on only so that Redis connections have company.
    pub(crate) is_overtime: bool,
    /// The last version of each key that clients have seen in a region.
    states: BTreeMap<(RegionId, Bytes), (Etag, Version)>,
    history: History,
}

impl Clients {
    pub(crate) fn new(now: u64) -> Self {
        Self {
            next_at: now,
            requests: BTreeMap::new(),
            last_request: 0,
            must_succeed: false,
            is_overtime: false,
            states: BTreeMap::new(),
            history: History::default(),
        }
    }

    /// From now on every request must succeed.
    pub(crate) fn expect_success(&mut self) {
        self.must_succeed = true;
    }

    pub(crate) fn stop(&mut self) {
        self.next_at = u64::MAX;
    }

    /// Records the version that a client has seen, or that the key has no value.
    fn remember(&mut self, region: RegionId, key: &Bytes, state: Option<Etag>, version: Version) {
        let key = (region, key.clone());
        match state {
            Some(etag) => self.states.insert(key, (etag, version)),
            None => self.states.remove(&key),
        };
    }

    /// Describes one of the requests that wait for their answers.
    pub(crate) fn unanswered(&self) -> Option<String> {
        let ((node, id), Pending { began, request, .. }) = self.requests.first_key_value()?;
        Some(format!("{id:?} at {} since {began}: {request:?}", node.0))
    }
}

fn keys() -> [Bytes; 4] {
    ["a", "b", "c", "d"].map(Bytes::from)
}

/// Asks the change feed for all keys that begin like this.
fn everything(prefix: Bytes) -> Box<FeedQuery> {
    Box::new(FeedQuery {
        position: FeedPosition::START,
        prefix,
        limit: 10,
        bytes_max: 1_000,
        visits_max: 1_000,
    })
}

impl Simulation {
    /// Sends a random request to a random node.
    pub(crate) fn send_request(&mut self) -> SimResult {
        self.clients.next_at = self.now + self.rng.u64(0..50 * MILLISECOND);
        let nodes = self.nodes();
        let Some(&id) = self.rng.choice(&nodes).filter(|id| self.is_awake(**id)) else {
            return Ok(());
        };
        let region = self.region_of(id);
        if self.regions.is_absent(region) {
            return Ok(());
        }
        if !partitions_of(&self.layout, TABLES).is_empty() && self.rng.bool() {
            return self.call_tables(id, self.clients.must_succeed);
        }
        if self.tables.are_alone {
            return Ok(());
        }
        let key = self.rng.choice(keys()).unwrap_or_default();
        self.clients.last_request += 1;
        let request_id = RequestId(self.clients.last_request);
        if self.strong.is_some() && self.rng.u8(0..16) == 0 {
            return self.send_to(id, request_id, (KEYSPACE, strong::take_lock()), None);
        }
        // The cache has room for one write at a time, so its backlog grows for as long as clients write.
        let has_cache = !partitions_of(&self.layout, CACHE).is_empty() && !self.clients.is_overtime;
        if has_cache && self.rng.u8(0..3) == 0 {
            let count = self.final_count(CACHE);
            let operation = cache::draw(&mut self.rng, count);
            return self.send_to(id, request_id, (CACHE, operation), None);
        }
        let count = self.final_count(TASKS);
        if self.rng.u8(0..4) < if count > 1 { 2 } else { 1 } {
            let operation = self.draw_for_tasks(request_id, count);
            return self.send_to(id, request_id, (TASKS, operation), None);
        }
        let put = WriteOp::Put {
            value: Bytes::from(request_id.0.to_string()),
            context: None,
        };
        let (op, has_condition) = match self.rng.u8(0..20) {
            0..5 => (Err(ReadWhat::Value), false),
            5..7 => (Err(ReadWhat::Counter), false),
            7..10 => (Ok(put), false),
            10..14 => (Ok(put), true),
            14..16 => (Ok(WriteOp::Delete { context: None }), self.rng.bool()),
            _ => (
                Ok(WriteOp::Add(1 << (request_id.0 % DELTA_BITS as u64))),
                false,
            ),
        };
        let state = self
            .clients
            .states
            .get(&(self.group_of(region), key.clone()))
            .copied();
        let (condition, precondition) = match state.filter(|_| self.rng.u8(0..4) > 0) {
            _ if !has_condition => (None, None),
            Some((etag, version)) => (
                Some(Condition::Matches(etag)),
                Some(Precondition::Is(version)),
            ),
            None => (Some(Condition::Absent), Some(Precondition::Absent)),
        };
        let operation = match op {
            // Some counters are read with a listing of all keys that begin like theirs.
            Err(ReadWhat::Counter) if request_id.0.is_multiple_of(4) => Operation::ListKeys {
                index: self.partition_number(&key),
                query: KeyQuery {
                    listed: Listed::Counters,
                    prefix: key,
                    from: Bytes::new(),
                    limit: 10,
                    bytes_max: 1_000,
                    visits_max: 1_000,
                },
            },
            // Others are found in the change feed.
            Err(ReadWhat::Counter) if request_id.0 % 4 == 1 => Operation::Feed {
                index: self.partition_number(&key),
                query: everything(key),
            },
            Err(what) => Operation::Read { key, what },
            Ok(op) => Operation::Write(Box::new(Write {
                condition,
                ..Write::new(key, op)
            })),
        };
        self.send_to(id, request_id, (KEYSPACE, operation), precondition)
    }

    /// A command batch or a read of the feed, for one of `count` partitions.
    fn draw_for_tasks(&mut self, request_id: RequestId, count: u16) -> Operation {
        let number = if count > 1 { self.rng.u16(..count) } else { 0 };
        let batch = tasks::draw(&mut self.rng, request_id.0, &tasks::keys(number, count));
        if request_id.0.is_multiple_of(8) {
            // A parent has the keys of all its children.
            let prefix = self
                .growths
                .concern(TASKS)
                .then(|| format!("{{{}}}", tasks::tag(number, count)));
            let query = everything(prefix.unwrap_or_default().into());
            match number {
                0 => Operation::FeedWithKeyExpiry(query),
                _ => Operation::SlotFeed(number, query),
            }
        } else {
            Operation::Task(number, Box::new(Task::commands(batch)))
        }
    }

    /// The number of the partition with a value or counter.
    fn partition_number(&self, key: &Bytes) -> u16 {
        Token::of(key).partition_index(self.final_count(KEYSPACE))
    }

    fn send_to(
        &mut self,
        id: NodeId,
        request_id: RequestId,
        (keyspace, operation): (KeyspaceId, Operation),
        precondition: Option<Precondition>,
    ) -> SimResult {
        let region = self.region_of(id);
        // Some values of strong keyspaces are read from any replica that has the version which was seen last.
        let mut session = Session::default();
        if let Operation::Read {
            key,
            what: ReadWhat::Value,
        } = &operation
            && let Some((_, (seen, _))) = self.clients.states.get(&(RegionId::ALL, key.clone()))
            && request_id.0.is_multiple_of(2)
        {
            session.see(region, [(RegionId::ALL, *seen)]);
        }
        let request = Request {
            region: None,
            keyspace,
            operation,
            consistency: (!session.is_empty()).then_some(Consistency::Eventual),
            session,
            fresh_as_of: None,
            wait: Duration::ZERO,
            when_behind: WhenBehind::Refuse,
        };
        self.clients.requests.insert(
            (id, request_id),
            Pending {
                region: self.group_of(region),
                began: self.now,
                request: request.clone(),
                precondition,
                must_succeed: self.clients.must_succeed && !self.regions.is_changing(region),
            },
        );
        let request = self.addressed(id, request)?;
        let timeout = if self.strong.is_some() { 3 } else { 1 } * SECOND;
        let deadline = Time(self.now - BEGIN + timeout);
        self.input(
            id,
            Input::Request {
                id: request_id,
                request: Box::new(request),
                arrived: Time(self.now - BEGIN),
                deadline,
            },
        )
    }

    pub(crate) fn on_reply(
        &mut self,
        id: NodeId,
        request_id: RequestId,
        outcome: &Outcome,
    ) -> SimResult {
        match self.clients.requests.remove(&(id, request_id)) {
            Some(pending)
                if *outcome == Outcome::Refused(Refusal::NoKeyspace)
                    && self.growths.concern(pending.request.keyspace) =>
            {
                self.check_outcome(id, &pending, &Outcome::Unavailable(Unavailable::Growing))
            }
            Some(pending) => self.check_outcome(id, &pending, outcome),
            None => Err("a request was answered twice".to_owned()),
        }
    }

    /// A node has crashed, so the outcome of its clients' requests is unknown.
    pub(crate) fn on_lost_client(&mut self, id: NodeId) -> SimResult {
        let requests = &mut self.clients.requests;
        let lost: Vec<_> = requests
            .extract_if(.., |(node, _), _| *node == id)
            .collect();
        for (_, pending) in lost {
            self.check_outcome(id, &pending, &Outcome::Unknown)?;
        }
        Ok(())
    }

    fn check_outcome(&mut self, id: NodeId, pending: &Pending, outcome: &Outcome) -> SimResult {
        let operation = &pending.request.operation;
        self.trace(|| format!("{} answers {operation:?}: {outcome:?}", id.0));
        let span = Span {
            region: pending.region,
            began: pending.began,
            ended: self.now,
        };
        let count = self.final_count(TASKS);
        let history = &mut self.clients.history;
        let number = tasks::partition(operation);

        let name = match (operation, outcome) {
            // A cache this small has room for one write at a time. If each eviction crosses regions, it falls behind its clients.
            _ if pending.request.keyspace == CACHE => {
                cache::check(outcome, pending.must_succeed && self.strong.is_none())?
            }
            (Operation::WriteWithTtl(..), Outcome::Written(written)) => {
                let strong = self.strong.iter_mut();
                strong.for_each(|strong| strong.on_locked(written.timestamp, span));
                "locks"
            }
            (Operation::WriteWithTtl(..), Outcome::Denied(_)) => "denied",
            (Operation::WriteWithTtl(..), _) if !pending.must_succeed => "failed",
            (Operation::Read { .. }, Outcome::Read(Data::Value(value), _))
                if !pending.request.session.is_empty() =>
            {
                let live = value.live.first().map(|entry| entry.timestamp);
                let found = live.or(value.deleted.map(|(timestamp, _)| timestamp));
                if found.is_some_and(|found| found < pending.request.session.latest()) {
                    return Err(format!("a session goes back to {found:?} at {span:?}"));
                }
                "read"
            }
            (Operation::Write(write), Outcome::Written(written)) => {
                if let WriteOp::Add(delta) = write.op {
                    let value = written.counter.ok_or("a counter without a value")?;
                    history.on_add(span, &write.key, delta, Some(value))?;
                } else {
                    let version = (written.timestamp, pending.region);
                    history.on_write(
                        span,
                        &write.key,
                        version,
                        value_of(write),
                        pending.precondition,
                    )?;
                    let state = written.etag.filter(|_| value_of(write).is_some());
                    self.clients
                        .remember(pending.region, &write.key, state, version);
                }
                "written"
            }
            (Operation::Write(write), Outcome::Denied(Denied::Condition(etag))) => {
                let is_wrong = match write.condition {
                    Some(Condition::Matches(wanted)) => *etag == Some(wanted),
                    Some(Condition::Absent) => etag.is_none(),
                    None => true,
                };
                if is_wrong {
                    return Err(format!("{write:?} was denied with {etag:?}"));
                }
                "denied"
            }
            (Operation::Task(..), Outcome::Evaluated(reply))
                if tasks::is_refused(reply) && !pending.must_succeed =>
            {
                "not evaluated"
            }
            (batch @ Operation::Task(..), Outcome::Evaluated(reply)) => {
                let value = tasks::value(reply)?;
                history.on_add(span, &tasks::name(number), tasks::delta(batch), Some(value))?;
                if number == 0 {
                    "evaluated"
                } else {
                    "evaluated in further partitions"
                }
            }
            (
                batch @ Operation::Task(..),
                Outcome::Unknown
                | Outcome::NotYet
                | Outcome::Unavailable(_)
                | Outcome::Refused(Refusal::KeyspaceElsewhere),
            ) if !pending.must_succeed => {
                let delta = if *outcome == Outcome::Unknown {
                    tasks::delta(batch)
                } else {
                    0
                };
                history.on_add(span, &tasks::name(number), delta, None)?;
                "not evaluated"
            }
            // A region that is leaving refuses writes, a new one answers `NotYet` until it has its data.
            (
                Operation::Write(write),
                Outcome::Unknown
                | Outcome::NotYet
                | Outcome::Unavailable(_)
                | Outcome::Refused(Refusal::KeyspaceElsewhere),
            ) if !pending.must_succeed => {
                let is_unknown = *outcome == Outcome::Unknown;
                if let WriteOp::Add(delta) = write.op {
                    // A failed write adds nothing.
                    let delta = if is_unknown { delta } else { 0 };
                    history.on_add(span, &write.key, delta, None)?;
                } else {
                    history.on_uncertain_write(span, &write.key, value_of(write), is_unknown);
                }
                if is_unknown { "unknown" } else { "failed" }
            }
            (Operation::Read { key, .. }, Outcome::Read(Data::Value(value), _)) => {
                let live = value.live.first();
                let version = live.map(|entry| (entry.timestamp, entry.region));
                // A garbage-collected value has no version.
                if let Some(version) = version.or(value.deleted) {
                    history.on_read(span, key, version, live.map(|entry| &entry.value))?;
                    let state = value.etag.filter(|_| live.is_some());
                    self.clients.remember(pending.region, key, state, version);
                }
                "read"
            }
            (Operation::Read { key, .. }, Outcome::Read(Data::Counter(value), _)) => {
                history.on_add(span, key, 0, Some(*value))?;
                "read"
            }
            (Operation::ListKeys { query, .. }, Outcome::Read(Data::Keys(page), _)) => {
                let value = match page.items.as_slice() {
                    [] => 0,
                    [(key, ListItem::Counter(value))] if *key == query.prefix => *value,
                    items => return Err(format!("{query:?} found {items:?}")),
                };
                history.on_add(span, &query.prefix, 0, Some(value))?;
                "read"
            }
            (
                Operation::Feed { query, .. },
                Outcome::Read(Data::Feed(FeedAnswer::Page(page)), _),
            ) => {
                let sums = page.items.iter().filter_map(|(_, shown)| match shown {
                    VisibleValue::Counter(sum) => Some(*sum),
                    VisibleValue::Nothing
                    | VisibleValue::Values(_)
                    | VisibleValue::Object { .. }
                    | VisibleValue::ExpiringField { .. }
                    | VisibleValue::Extended { .. } => None,
                });
                history.on_add(span, &query.prefix, 0, Some(sums.sum()))?;
                "read"
            }
            (
                Operation::FeedWithKeyExpiry(_) | Operation::SlotFeed(..),
                Outcome::Read(Data::Feed(FeedAnswer::Page(page)), _),
            ) => {
                let keys = tasks::keys(number, count);
                let value = tasks::fed_value(page, &keys)?;
                history.on_add(span, &tasks::name(number), 0, Some(value))?;
                "read"
            }
            // The node's clock is far behind.
            (Operation::Read { .. }, Outcome::Refused(Refusal::SessionAhead))
                if !pending.must_succeed =>
            {
                "unread"
            }
            // The node has crashed, or finds no leader.
            (
                Operation::Read { .. }
                | Operation::ListKeys { .. }
                | Operation::Feed { .. }
                | Operation::FeedWithKeyExpiry(_)
                | Operation::SlotFeed(..),
                Outcome::Unknown
                | Outcome::NotYet
                | Outcome::Unavailable(_)
                | Outcome::Refused(Refusal::KeyspaceElsewhere),
            ) if !pending.must_succeed => "unread",
            (operation, outcome) => {
                return Err(format!("{} answers {operation:?} with {outcome:?}", id.0));
            }
        };
        self.count(name);
        Ok(())
    }

    /// Checks the whole history, and the final values of the counters.
    pub(crate) fn check_history(&self) -> SimResult {
        for key in keys() {
            let mut all = partitions_of(&self.layout, KEYSPACE).into_iter();
            let partition = all.nth(self.partition_number(&key).into());
            let holder = partition
                .and_then(|partition| self.holder(partition))
                .ok_or("no replica has the key")?;
            let value = sterna_core::state::counter(
                self.layout.current_id(KEYSPACE),
                &key,
                Element::Counter,
                &holder.disk,
            );
            let value = value.map_err(|error| error.to_string())?.unwrap_or(0);
            self.clients.history.check_counter(&key, value)?;
        }
        for partition in partitions_of(&self.layout, TASKS) {
            let holder = self
                .holder(partition)
                .ok_or("no replica evaluates programs")?;
            let (number, count) = partition.place(self.layout.partitions);
            for key in tasks::keys(number, count).map(Bytes::from) {
                let stored = sterna_core::state::Records::open(partition, &holder.disk);
                let stored = &stored.map_err(|error| error.to_string())?;
                let value = sterna_core::state::counter(
                    partition.records(),
                    &key,
                    Element::Counter,
                    stored,
                );
                let value = value.map_err(|error| error.to_string())?.unwrap_or(0);
                self.clients
                    .history
                    .check_counter(&tasks::name(number), value)?;
            }
        }
        self.strong.iter().try_for_each(Strong::check_locks)?;
        self.clients.history.check_values()
    }
}

/// The value that a write sets; `None` for a delete.
fn value_of(write: &Write) -> Option<&Bytes> {
    if let WriteOp::Put { value, .. } = &write.op {
        Some(value)
    } else {
        None
    }
}
