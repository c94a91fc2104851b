//! A table of accounts. Each lists the calls that have changed its balance, so a reader sees what was done twice, by half, or after a
//! refusal. Conditions hold within a group of replicas, so each group has its own accounts.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::state::tables;
use sterna_core::tables::{Action, ActionKind, ActionResult, ItemKey, StreamView};
use sterna_core::{PartitionId, Read, RecordKey, RegionId, StoreError};
use sterna_tables::{Coordinator, Error, ErrorKind, Item, Snapshot, Table, Value};

use crate::tables::{action, description, integer, key, toggle_index};

/// The name of the table.
pub const TABLE: &str = "accounts";
const ACCOUNTS: i64 = 5;

/// The key of an account.
fn account(group: RegionId, number: i64) -> Item {
    key(number, group.0.into())
}

fn keys(group: RegionId) -> impl Iterator<Item = ItemKey> {
    (0..ACCOUNTS).filter_map(move |number| description().key.of_item(&account(group, number)).ok())
}

/// Finds the accounts of a group in a copy of the keyspace.
pub fn accounts_in(
    copy: &BTreeMap<RecordKey, Option<Bytes>>,
    group: RegionId,
) -> Vec<Option<Bytes>> {
    let find = |wanted: ItemKey| {
        let is_wanted = |record| {
            ItemKey::of_record(record).is_some_and(|(name, _, key)| name == TABLE && key == wanted)
        };
        let (_, item) = copy.iter().find(|&(record, _)| is_wanted(record))?;
        item.clone()
    };
    keys(group).map(find).collect()
}

/// What a client asks for.
#[derive(Clone, Debug)]
pub enum Work {
    /// Adds amounts to accounts, unless that overdraws one.
    Book(BTreeMap<i64, i64>),
    /// Reads all accounts in a transaction.
    Read,
    /// Adds or removes an index.
    ToggleIndex,
}

/// What a client is told.
#[derive(Debug)]
pub enum Answer {
    /// The amounts are added.
    Booked,
    /// A condition has failed, or there was a conflict.
    Refused,
    /// The encoded accounts.
    Accounts(Vec<Option<Bytes>>),
    /// Work that changes no account is done.
    Done,
}

impl Work {
    /// Random work.
    pub fn draw(rng: &mut Rng) -> Self {
        let (from, amount) = (rng.i64(0..ACCOUNTS), rng.i64(1..4));
        let to = (from + rng.i64(1..ACCOUNTS)) % ACCOUNTS;
        match rng.u8(..16) {
            0..3 => Self::Book([(to, amount)].into()),
            3..5 => Self::Book([(from, -amount)].into()),
            5..9 => Self::Book([(from, -amount), (to, amount)].into()),
            9..12 => Self::Book(
                [from, to, rng.i64(0..ACCOUNTS)]
                    .map(|it| (it, amount))
                    .into(),
            ),
            12..15 => Self::Read,
            _ => Self::ToggleIndex,
        }
    }

    /// Creates the table instead, if there is none.
    pub async fn run(
        &self,
        coordinator: &Coordinator<'_>,
        group: RegionId,
        call: u64,
    ) -> Result<Answer, Error> {
        match (self, coordinator.table(TABLE).await) {
            (_, Err(error)) if error.kind != ErrorKind::ResourceNotFound => Err(error),
            (Self::ToggleIndex, _) | (_, Err(_)) => {
                let change = |present: Option<_>| {
                    let mut table = present.unwrap_or_else(description);
                    table.stream = Some(StreamView::NewAndOldImages);
                    toggle_index(&mut table, &["balance"], &[]);
                    Ok(table)
                };
                coordinator
                    .define(TABLE, &change)
                    .await
                    .map(|_| Answer::Done)
            }
            (Self::Read, Ok(table)) => {
                let keys = keys(group).map(|key| (table.reference().clone(), key));
                Ok(match coordinator.snapshot(keys.collect()).await? {
                    Snapshot::Items(accounts) => Answer::Accounts(accounts),
                    Snapshot::Conflict(_) => Answer::Refused,
                })
            }
            (Self::Book(amounts), Ok(table)) => {
                let actions = amounts.iter().map(|(number, amount)| {
                    booking(&table, &account(group, *number), *amount, call)
                });
                // SDKs give each transaction a token.
                let token = (amounts.len() > 1).then_some((u128::from(call) << 64, call));
                let results = coordinator
                    .write(actions.collect::<Result<_, _>>()?, token)
                    .await?;
                results
                    .into_iter()
                    .try_fold(Answer::Booked, |answer, result| match result {
                        ActionResult::Done { .. } | ActionResult::Metered { .. } => Ok(answer),
                        ActionResult::ConditionFailed(_) | ActionResult::Conflict => {
                            Ok(Answer::Refused)
                        }
                        ActionResult::Invalid(why) => Err(Error::validation(why)),
                    })
            }
        }
    }
}

fn booking(table: &Table, account: &Item, amount: i64, call: u64) -> Result<Action, Error> {
    let needed = -amount;
    let expressions = format!(
        r#"{{"UpdateExpression": "ADD balance :amount SET calls = list_append(if_not_exists(calls, :none), :call)",
        "ConditionExpression": "balance >= :needed OR :amount > :needed",
        "ExpressionAttributeValues": {{":amount": {{"N": "{amount}"}}, ":needed": {{"N": "{needed}"}},
        ":none": {{"L": []}}, ":call": {{"L": [{{"N": "{call}"}}]}}}}}}"#
    );
    action(
        table,
        account,
        ActionKind::Update(account.encode()),
        expressions,
    )
}

/// What clients have asked for, and what they were told.
#[derive(Default)]
pub struct Ledger {
    bookings: BTreeMap<u64, (RegionId, BTreeMap<i64, i64>)>,
    /// When each was acknowledged.
    booked: BTreeMap<u64, u64>,
    refused: BTreeSet<u64>,
}

impl Ledger {
    /// A client begins a call.
    pub fn on_call(&mut self, call: u64, group: RegionId, work: &Work) {
        if let Work::Book(amounts) = work {
            self.bookings.insert(call, (group, amounts.clone()));
        }
    }

    /// A client is told that its call is done.
    pub fn on_booked(&mut self, call: u64, now: u64) {
        self.booked.insert(call, now);
    }

    /// A client is told that its call has no effect.
    pub fn on_refused(&mut self, call: u64) {
        self.refused.insert(call);
    }

    /// Judges the accounts of a group, from a read that began at some time.
    pub fn check(
        &self,
        group: RegionId,
        began: u64,
        accounts: &[Option<Bytes>],
    ) -> Result<(), String> {
        let mut changed: BTreeMap<u64, Vec<i64>> = BTreeMap::new();
        for (number, account) in (0..).zip(accounts) {
            let account = account
                .as_deref()
                .and_then(Item::decode)
                .unwrap_or_default();
            let Some(Value::List(calls)) = account.get("calls") else {
                continue;
            };
            let mut balance = 0;
            for call in calls.iter().filter_map(integer).map(i64::unsigned_abs) {
                changed.entry(call).or_default().push(number);
                balance += self
                    .bookings
                    .get(&call)
                    .and_then(|(_, it)| it.get(&number))
                    .ok_or("no such booking")?;
                if balance < 0 {
                    return Err(format!("call {call} has overdrawn an account"));
                }
            }
            if account.get("balance").and_then(integer) != Some(balance) {
                return Err(format!("the balance is not {balance}: {account:?}"));
            }
        }
        for (call, (_, amounts)) in self.bookings.iter().filter(|(_, (of, _))| *of == group) {
            let wrong = match changed.get(call) {
                Some(_) if self.refused.contains(call) => "is done although it was refused",
                Some(numbers) if !numbers.iter().eq(amounts.keys()) => "is done twice or by half",
                None if self.booked.get(call).is_some_and(|at| *at < began) => "is lost",
                Some(_) | None => continue,
            };
            return Err(format!("call {call} {wrong}"));
        }
        Ok(())
    }

    /// Judges the accounts of all groups, given a replica of each partition.
    pub fn check_stored(&self, stores: &[(PartitionId, &impl Read)]) -> Result<(), String> {
        let find = |key: ItemKey| -> Result<Option<Bytes>, StoreError> {
            for &(partition, store) in stores {
                let table = tables::definition(partition, TABLE, store)?.table;
                if let Some((item, _)) = tables::item(partition, &key.record(&table), store)? {
                    return Ok(Some(item));
                }
            }
            Ok(None)
        };
        for group in BTreeSet::from_iter(self.bookings.values().map(|(group, _)| *group)) {
            let accounts: Result<Vec<_>, _> = keys(group).map(find).collect();
            self.check(
                group,
                u64::MAX,
                &accounts.map_err(|error| error.to_string())?,
            )?;
        }
        Ok(())
    }
}
