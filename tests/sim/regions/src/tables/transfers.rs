//! Transfers between [accounts](sterna_test_support::bank) in 16 partitions. Leaders restart, coordinators die, requests are lost or late,
//! and clients retry while their last attempt still runs.

use std::collections::BTreeMap;

use fastrand::Rng;
use sterna_core::RegionId;
use sterna_core::tables::{Idempotency, TableTask};
use sterna_tables::{Attempt, Error, ErrorKind};
use sterna_test_support::bank::{Answer, Ledger, Work};
use sterna_test_support::tables::Call;

use crate::network::{Output, SimResult};

use super::cluster::Cluster;
use super::history::Stored;
use super::{REGIONS, SECOND};

/// The region of all clients.
const REGION: RegionId = RegionId(2);
const PARTITIONS: u16 = 16;
/// The number of calls that are under way, so that not all end in a conflict.
const CLIENTS_MAX: usize = 3;

/// A call without a final answer.
struct Client {
    work: Work,
    began: u64,
    attempts: u32,
}

struct Bank {
    cluster: Cluster,
    ledger: Ledger,
    clients: BTreeMap<u64, Client>,
    /// With the numbers of their calls and attempts. Recoveries have 0.
    coordinators: Vec<(u64, u32, Call<Answer>)>,
}

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    let mut rng = Rng::with_seed(seed);
    let cluster = Cluster::new(rng.fork(), PARTITIONS, output)?;
    let mut bank = Bank {
        cluster,
        ledger: Ledger::default(),
        clients: BTreeMap::new(),
        coordinators: Vec::new(),
    };
    let create = bank.call(Work::ToggleIndex, u64::MAX, false);
    bank.cluster
        .finish(REGION, create)?
        .map_err(|it| it.message)?;
    for step in 1..rng.u64(200..1_000) {
        bank.step(step, &mut rng)?;
        bank.poll(step)?;
    }
    bank.check_end()
}

/// Nodes never deliver a task twice. A prepare relies on that, and so does a first attempt, whose failure is not remembered.
fn may_repeat(task: &TableTask) -> bool {
    !matches!(
        task,
        TableTask::Prepare(..)
            | TableTask::Write(
                _,
                Some(Idempotency {
                    is_retry: false,
                    ..
                })
            )
    )
}

impl Bank {
    fn step(&mut self, step: u64, rng: &mut Rng) -> SimResult {
        self.cluster.wait(rng.u64(..10_000));
        match rng.u32(..1_000) {
            0..550 => self.cluster.deliver(may_repeat)?,
            550..850 => {
                let mut some = self.cluster.partitions.iter_mut().filter(|_| rng.bool());
                some.try_for_each(|it| it.commit_rounds(REGION))?;
            }
            850..930 if self.clients.len() < CLIENTS_MAX => {
                let work = Work::draw(rng);
                self.ledger.on_call(step, REGION, &work);
                self.clients.insert(
                    step,
                    Client {
                        work,
                        began: step,
                        attempts: 0,
                    },
                );
                self.attempt(step);
            }
            930..940 => self.attempt(rng.choice(self.clients.keys().copied()).unwrap_or(0)),
            940..945 => {
                if let Some(index) = rng.choice(0..self.coordinators.len()) {
                    let (call, ..) = self.coordinators.remove(index);
                    self.clients
                        .retain(|number, _| *number != call || rng.bool());
                }
            }
            945..960 => self
                .cluster
                .partition(rng.u16(..PARTITIONS))?
                .restart(REGION, rng.usize(..3))?,
            960..985 => {
                if let Some(partition) = rng.choice(self.with_transactions()?) {
                    let recovery = self.recovery(partition);
                    self.coordinators.push((0, 0, recovery));
                }
            }
            985..997 => self.cluster.wait(6 * SECOND),
            997 => self
                .cluster
                .cut(&[(REGION, RegionId(3)), (RegionId(3), REGION)]),
            998 => self.cluster.exchange()?,
            _ => {}
        }
        Ok(())
    }

    fn call(&mut self, work: Work, call: u64, is_retry: bool) -> Call<Answer> {
        let attempt = Attempt {
            request: call.into(),
            is_retry,
        };
        Call::new(self.cluster.keyspace(REGION), attempt, async move |it| {
            work.run(it, REGION, call).await
        })
    }

    fn attempt(&mut self, call: u64) {
        if let Some(client) = self.clients.get_mut(&call) {
            client.attempts += 1;
            let (work, attempt) = (client.work.clone(), client.attempts);
            let coordinator = self.call(work, call, attempt > 1);
            self.coordinators.push((call, attempt, coordinator));
        }
    }

    fn recovery(&mut self, partition: u16) -> Call<Answer> {
        let attempt = self.cluster.first_attempt();
        Call::new(self.cluster.keyspace(REGION), attempt, async move |it| {
            it.recover_transactions(partition)
                .await
                .map(|()| Answer::Done)
        })
    }

    fn with_transactions(&mut self) -> SimResult<Vec<u16>> {
        let mut found = Vec::new();
        for (number, partition) in (0..).zip(&mut self.cluster.partitions) {
            found.extend(
                partition
                    .stored(REGION)?
                    .1
                    .machine
                    .has_transactions()
                    .then_some(number),
            );
        }
        Ok(found)
    }

    fn poll(&mut self, step: u64) -> SimResult {
        for (call, attempt, mut coordinator) in std::mem::take(&mut self.coordinators) {
            let (requests, result) = coordinator.poll();
            self.cluster
                .requests
                .extend(requests.into_iter().map(|it| (REGION, it)));
            match result {
                Some(result) => self.on_result(call, attempt, result, step)?,
                None => self.coordinators.push((call, attempt, coordinator)),
            }
        }
        Ok(())
    }

    fn on_result(
        &mut self,
        call: u64,
        attempt: u32,
        result: Result<Answer, Error>,
        step: u64,
    ) -> SimResult {
        // A client listens only to its last attempt.
        let Some(client) = self.clients.get(&call).filter(|it| it.attempts == attempt) else {
            return Ok(());
        };
        match result.map_err(|it| it.kind) {
            Ok(Answer::Accounts(accounts)) => self.ledger.check(REGION, client.began, &accounts)?,
            Ok(Answer::Booked) => self.ledger.on_booked(call, step),
            Ok(Answer::Refused) => self.ledger.on_refused(call),
            Ok(Answer::Done) => {}
            Err(ErrorKind::ServiceUnavailable) if attempt == 1 => self.ledger.on_refused(call),
            Err(ErrorKind::TransactionInProgress) => return Ok(()),
            Err(ErrorKind::ServiceUnavailable | ErrorKind::InternalServerError) => {
                self.attempt(call);
                return Ok(());
            }
            Err(kind) => return Err(format!("{:?} fails: {kind:?}", client.work)),
        }
        self.clients.remove(&call);
        Ok(())
    }

    /// Kills all coordinators. One recovery must then end each transaction, and all regions must get the same accounts.
    fn check_end(mut self) -> SimResult {
        self.coordinators.clear();
        while !self.cluster.requests.is_empty() {
            self.cluster.deliver(may_repeat)?;
        }
        self.cluster
            .partitions
            .iter_mut()
            .try_for_each(|it| it.commit_rounds(REGION))?;
        self.cluster.wait(6 * SECOND);
        for partition in self.with_transactions()? {
            let recovery = self.recovery(partition);
            self.cluster
                .finish(REGION, recovery)?
                .map_err(|it| it.message)?;
        }
        let read = self.call(Work::Read, 0, false);
        let is_free = matches!(self.cluster.finish(REGION, read)?, Ok(Answer::Accounts(_)));
        if !is_free || !self.with_transactions()?.is_empty() {
            return Err("intents or decisions stay".to_owned());
        }
        self.cluster.calm()?;
        for region in REGIONS {
            let stores = self
                .cluster
                .partitions
                .iter_mut()
                .map(|it| it.stored(region).map(|Stored(id, it)| (id, &it.store)));
            self.ledger
                .check_stored(&stores.collect::<SimResult<Vec<_>>>()?)?;
        }
        Ok(())
    }
}
