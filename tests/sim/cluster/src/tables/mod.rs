//! Clients of tables. The real coordinator serves them, and they retry as an SDK does: on any node, and also while their previous
//! attempt still runs. What they ask and must see is in [`sterna_test_support::bank`].

mod backup;
mod feed;
mod streams;
mod work;

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher as _};
use std::ops::ControlFlow;

use fastrand::Rng;
use sterna_core::node::{Input, Layout, RequestId};
use sterna_core::{
    ColumnFamily, Consistency, Duration, KeyspaceId, KeyspaceKind, NodeId, Operation, Outcome,
    PartitionId, Read, RegionId, Request, Session, Span, Time, WhenBehind,
};
use sterna_tables::{Attempt, Error, ErrorKind, Freshness, RollForward};
use sterna_test_support::bank::{self, Answer, Ledger};
use sterna_test_support::history::SimResult;
use sterna_test_support::tables::{self, Call, Keyspace, Responder};

use crate::layout::{KEYSPACE, TABLES, partition_count, partitions_of};
use crate::simulation::{BEGIN, SECOND, Simulation};

use feed::Reader;
use work::Work;

/// The requests of other clients have lower numbers.
const FIRST_REQUEST: u64 = 1 << 50;
const DECIDING_REGION: RegionId = RegionId(1);
const ATTEMPTS_MAX: u8 = 5;

/// A call without a final answer.
struct Client {
    /// See [`Simulation::group_of`].
    group: RegionId,
    work: Work,
    began: u64,
    attempts: u8,
    must_succeed: bool,
}

#[derive(Default)]
pub(crate) struct Tables {
    /// See [`Seed::has_only_tables`](crate::seed::Seed::has_only_tables).
    pub(crate) are_alone: bool,
    clients: BTreeMap<u64, Client>,
    /// The running coordinators, by node, call and attempt.
    attempts: BTreeMap<(NodeId, u64, u8), (KeyspaceId, Call<Answer>)>,
    requests: BTreeMap<(NodeId, RequestId), Responder>,
    last_call: u64,
    last_request: u64,
    ledger: Ledger,
    /// The expiry of each acknowledged session, by its call.
    sessions: BTreeMap<u64, u64>,
    seen: streams::Seen,
    readers: BTreeMap<PartitionId, Reader>,
    feed_requests: BTreeMap<RequestId, PartitionId>,
}

impl Tables {
    fn next_request(&mut self) -> RequestId {
        self.last_request += 1;
        RequestId(FIRST_REQUEST + self.last_request)
    }

    pub(crate) fn has_feed_request(&self, id: RequestId) -> bool {
        self.feed_requests.contains_key(&id)
    }

    pub(crate) fn has_request(&self, node: NodeId, id: RequestId) -> bool {
        self.requests.contains_key(&(node, id))
    }

    pub(crate) fn on_reply(&mut self, node: NodeId, id: RequestId, outcome: Outcome) {
        self.requests
            .remove(&(node, id))
            .unwrap_or_default()
            .send(outcome);
    }

    pub(crate) fn on_process_ended(&mut self, node: NodeId) {
        self.attempts.retain(|(at, ..), _| *at != node);
        self.requests.retain(|(at, _), _| *at != node);
    }

    /// A region that leaves forgets its responses, so its clients must not retry when it returns.
    pub(crate) fn on_region_removed(&mut self, region: RegionId) {
        self.clients.retain(|_, client| client.group != region);
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.attempts.is_empty()
    }
}

/// Adds a keyspace for tables, with the replicas of the first keyspace.
pub(crate) fn add_keyspace(layout: &mut Layout, rng: &mut Rng) {
    if let Some(mut keyspace) = layout.keyspaces.get(&KEYSPACE).cloned() {
        let indexes = PartitionId::indexes(KeyspaceKind::Tables, rng.u16(1..=2));
        keyspace.replicas = indexes
            .zip(keyspace.replicas.values().cloned().cycle())
            .collect();
        keyspace.rules.conflicts_kept_s = rng.u32(..5);
        layout.keyspaces.insert(TABLES, keyspace);
    }
}

/// A hash of what the replicas of a partition for tables must share, but their digest lacks: derived rows, and responses.
pub(crate) fn hash_rows(partition: PartitionId, store: &impl Read) -> SimResult<u128> {
    if partition.kind() != KeyspaceKind::Tables {
        return Ok(0);
    }

    let mut hasher = DefaultHasher::new();
    for tag in b"ADEINTUX" {
        let prefix = [
            &[*tag][..],
            &partition.keyspace.0.to_be_bytes(),
            &partition.index.to_be_bytes(),
        ]
        .concat();
        let read = store.range(
            ColumnFamily::Meta,
            &Span::prefix(&prefix),
            &mut |name, value| {
                // A stored value begins with a checksum over its name and its content, unless it is empty.
                hasher.write(value.get(..8).unwrap_or(name));
                ControlFlow::Continue(())
            },
        );
        read.map_err(|error| error.to_string())?;
    }
    Ok(hasher.finish().into())
}

impl Simulation {
    /// Gives a node a new call, or the retry of one that has failed or is slow.
    pub(crate) fn call_tables(&mut self, node: NodeId, must_succeed: bool) -> SimResult {
        if self.rng.u8(..3) == 0 {
            self.poll_feed(node)?;
        }

        let layout = &self.machine(node)?.layout;
        let has_redo_logs = partition_count(layout, TABLES) > 1;
        if has_redo_logs && !self.tables.are_alone && self.rng.u8(..4) == 0 {
            self.begin_beside(node, Work::Backup)?;
        }
        match self.rng.u8(..6) {
            0 | 1 => self.begin_beside(node, Work::Contest)?,
            2 => self.begin_beside(node, Work::Follow(self.tables.seen.clone()))?,
            _ => {}
        }

        let (group, (id, keyspace)) = (self.group_of(self.region_of(node)), self.tables_at(node)?);
        let Tables {
            clients,
            attempts,
            last_call,
            ledger,
            ..
        } = &mut self.tables;
        let mut open = clients
            .iter()
            .rev()
            .filter(|(_, it)| it.group == group && it.attempts < ATTEMPTS_MAX);
        let number = open
            .next()
            .filter(|_| self.rng.bool())
            .map_or(*last_call + 1, |(number, _)| *number);
        let client = clients.entry(number).or_insert_with(|| {
            *last_call = number;
            let work = if self.has_expiry && self.rng.u8(..3) == 0 {
                Work::draw_transient(&mut self.rng, self.now)
            } else {
                let work = bank::Work::draw(&mut self.rng);
                ledger.on_call(number, group, &work);
                Work::Bank(work)
            };
            let must_succeed = must_succeed && self.regions.are_complete();
            Client {
                group,
                work,
                began: self.now,
                attempts: 0,
                must_succeed,
            }
        });
        let (attempt, work) = (
            Attempt {
                request: number.into(),
                is_retry: client.attempts > 0,
            },
            client.work.clone(),
        );
        client.attempts += 1;
        let call = Call::with_partitions(keyspace, attempt, async move |it, partitions| {
            work.run(it, partitions, group, number).await
        });
        attempts.insert((node, number, client.attempts), (id, call));
        self.drive_tables(node)
    }

    /// Gives a node work beside the calls of other clients. It has only one attempt.
    fn begin_beside(&mut self, node: NodeId, work: Work) -> SimResult {
        let group = self.group_of(self.region_of(node));
        let (id, keyspace) = self.tables_at(node)?;
        self.tables.last_call += 1;
        let number = self.tables.last_call;

        let client = Client {
            group,
            work: work.clone(),
            began: self.now,
            attempts: ATTEMPTS_MAX,
            must_succeed: false,
        };
        self.tables.clients.insert(number, client);

        let attempt = Attempt {
            request: number.into(),
            is_retry: false,
        };
        let call = Call::with_partitions(keyspace, attempt, async move |it, partitions| {
            work.run(it, partitions, group, number).await
        });
        self.tables
            .attempts
            .insert((node, number, ATTEMPTS_MAX), (id, call));
        Ok(())
    }

    pub(crate) fn has_transactions(&self) -> bool {
        self.machines
            .keys()
            .any(|node| !self.with_transactions(*node).is_empty())
    }

    /// The numbers of the partitions on a node that have open transactions.
    fn with_transactions(&self, node: NodeId) -> Vec<u16> {
        let Some(process) = self.machines.get(&node).and_then(|it| it.process.as_ref()) else {
            return Vec::new();
        };
        let has_open = |it: &PartitionId| {
            process
                .node
                .applied(*it)
                .is_some_and(|it| it.has_transactions)
        };
        let own = process.node.digests().map(|(partition, _)| partition);
        own.filter(has_open).map(PartitionId::number).collect()
    }

    /// Now and then, a node ends overdue transactions. That is call 0, which has no client.
    pub(crate) fn recover_transactions(&mut self, node: NodeId) -> SimResult {
        if self.tables.last_call == 0 {
            return Ok(());
        }

        let open = self.with_transactions(node);
        if open.is_empty()
            || self.tables.attempts.contains_key(&(node, 0, 0))
            || self.rng.u8(..10) > 0
        {
            return Ok(());
        }
        let (partition, attempt) = (
            self.rng.choice(open).unwrap_or(0),
            Attempt {
                request: 0,
                is_retry: false,
            },
        );
        let (id, keyspace) = self.tables_at(node)?;
        let call = Call::new(keyspace, attempt, async move |it| {
            it.recover_transactions(partition)
                .await
                .map(|()| Answer::Done)
        });
        self.tables.attempts.insert((node, 0, 0), (id, call));
        self.drive_tables(node)
    }

    fn tables_at(&mut self, node: NodeId) -> SimResult<(KeyspaceId, Keyspace)> {
        let (own, is_regional) = (self.region_of(node), self.strong.is_none());
        let is_other = |region: &RegionId| is_regional && *region != own;
        let mut other_regions =
            Vec::from_iter(self.layout.nodes.values().copied().filter(is_other));
        other_regions.dedup();
        let machine = self.machines.get(&node).ok_or("no machine")?;
        let process = machine.process.as_ref().ok_or("no process")?;
        let keyspace = Keyspace {
            cache: process.table_cache.clone(),
            count: partition_count(&machine.layout, TABLES),
            deciding_region: Some(DECIDING_REGION).filter(is_other),
            other_regions,
            next_number: self.rng.u64(..).into(),
        };
        Ok((machine.layout.current_id(TABLES), keyspace))
    }

    /// Lets the coordinators of a node go on.
    pub(crate) fn drive_tables(&mut self, node: NodeId) -> SimResult {
        let own = self
            .tables
            .attempts
            .iter_mut()
            .filter(|((at, ..), _)| *at == node);
        for (key, id, (requests, result)) in
            Vec::from_iter(own.map(|(key, (id, call))| (*key, *id, call.poll())))
        {
            requests
                .into_iter()
                .try_for_each(|request| self.send_for_tables(node, id, request))?;
            if let Some(result) = result {
                self.trace(|| format!("the attempt {key:?} ends with {result:?}"));
                self.tables.attempts.remove(&key);
                self.on_table_result(key.1, key.2, result)?;
            }
        }
        Ok(())
    }

    fn send_for_tables(
        &mut self,
        node: NodeId,
        keyspace: KeyspaceId,
        request: tables::Request,
    ) -> SimResult {
        let id = self.tables.next_request();
        self.tables.requests.insert((node, id), request.responder);
        let is_mark = matches!(&request.operation, Operation::TableRead(_, read) if **read == RollForward::MARK);
        let consistency = if is_mark && request.freshness == Freshness::Default {
            Some(Consistency::Eventual)
        } else {
            (request.freshness == Freshness::AllRegions).then_some(Consistency::AllRegions)
        };
        let request = Box::new(Request {
            region: request.region,
            keyspace,
            operation: request.operation,
            consistency,
            session: Session::default(),
            fresh_as_of: None,
            wait: Duration::from_secs(1),
            when_behind: WhenBehind::Refuse,
        });
        let (arrived, timeout) = (
            Time(self.now - BEGIN),
            if self.strong.is_some() { 3 } else { 1 } * SECOND,
        );
        self.input(
            node,
            Input::Request {
                id,
                request,
                arrived,
                deadline: Time(arrived.0 + timeout),
            },
        )
    }

    fn on_table_result(
        &mut self,
        number: u64,
        attempt: u8,
        result: Result<Answer, Error>,
    ) -> SimResult {
        let Tables {
            clients,
            ledger,
            sessions,
            ..
        } = &mut self.tables;
        // A client listens only to its last attempt.
        let Some(client) = clients.get(&number).filter(|it| it.attempts == attempt) else {
            return Ok(());
        };
        let is_backup = matches!(client.work, Work::Backup);
        let what = match result {
            Ok(Answer::Accounts(accounts)) if is_backup => {
                let checked = ledger.check(client.group, client.began, &accounts);
                checked.map_err(|why| format!("in a backup, {why}"))?;
                "backups of tables"
            }
            Ok(_) if matches!(client.work, Work::Follow(_)) => "reads of streams",
            Ok(_) if matches!(client.work, Work::Contest) => "contested writes",
            Ok(Answer::Done) if is_backup => "abandoned backups",
            Ok(Answer::Accounts(accounts)) => {
                ledger.check(client.group, client.began, &accounts)?;
                "table reads"
            }
            Ok(Answer::Done) if matches!(client.work, Work::DropScratch) => "dropped tables",
            Ok(Answer::Done) => "table definitions",
            Ok(Answer::Booked) => {
                if let Work::PutSession(expiry) = client.work {
                    sessions.insert(number, expiry);
                }
                ledger.on_booked(number, self.now);
                if attempt > 1 {
                    "retried table writes"
                } else {
                    "table writes"
                }
            }
            Ok(Answer::Refused) => {
                ledger.on_refused(number);
                "failed table conditions"
            }
            Err(error) if error.kind == ErrorKind::TransactionInProgress => return Ok(()),
            Err(error) if client.work.has_met_drop(&error) => "calls for dropped tables",
            Err(error) if client.must_succeed || error.kind.status() < 500 => {
                return Err(format!("{:?} fails: {error}", client.work));
            }
            Err(error) if attempt == 1 && error.kind == ErrorKind::ServiceUnavailable => {
                ledger.on_refused(number);
                "unavailable tables"
            }
            Err(_) => return Ok(()),
        };
        clients.remove(&number);
        self.count(what);
        Ok(())
    }

    /// Checks the accounts that are stored in the end.
    pub(crate) fn check_tables(&self) -> SimResult {
        let mut stores = Vec::new();
        for partition in partitions_of(&self.layout, TABLES) {
            let holder = self.holder(partition).ok_or("no replica has the tables")?;
            stores.push((partition, &holder.disk));
        }
        self.tables.ledger.check_stored(&stores)
    }
}
