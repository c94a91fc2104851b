//! Copies the accounts from the change feed while clients book, and completes their transactions as a node does for a backup.

use std::collections::BTreeMap;

use sterna_core::tables::{RedoTail, TableData, TableRead};
use sterna_core::{Data, Operation, Outcome, RegionId};
use sterna_tables::{Error, Freshness, Partitions, RollForward};
use sterna_test_support::bank::{self, Answer};

use super::feed::Reader;

/// A backup gives up if a partition is not current after so many pages.
const PAGES_MAX: usize = 20;

/// Returns the accounts of a group, or [`Answer::Done`] if the backup would have to begin again.
///
/// It asks one partition at a time, so that much happens in between.
pub(super) async fn back_up(partitions: &dyn Partitions, group: RegionId) -> Result<Answer, Error> {
    let reads = vec![RollForward::MARK; partitions.count().into()];
    let Some(marks) = read_tails(partitions, reads.clone(), Freshness::Default).await? else {
        return Ok(Answer::Done);
    };
    let Some(second_marks) = read_tails(partitions, reads, Freshness::Consistent).await? else {
        return Ok(Answer::Done);
    };

    let mut copy = BTreeMap::new();
    let mut known = Vec::new();
    for index in 0..partitions.count() {
        let Some(reader) = read_feed(partitions, index).await? else {
            return Ok(Answer::Done);
        };
        copy.extend(reader.copy.into_iter().map(|(key, item)| (key, Some(item))));
        known.extend(reader.position.since);
    }

    let damaged = |cause| Error::validation(format!("{cause}"));
    let step = RollForward::new(&marks, &second_marks, known).map_err(damaged)?;
    let Some(tails) = read_tails(partitions, step.reads(), Freshness::Consistent).await? else {
        return Ok(Answer::Done);
    };
    copy.extend(step.finish(tails).map_err(damaged)?);
    Ok(Answer::Accounts(bank::accounts_in(&copy, group)))
}

async fn read_feed(partitions: &dyn Partitions, index: u16) -> Result<Option<Reader>, Error> {
    let mut reader = Reader::default();
    for _ in 0..PAGES_MAX {
        let mut query = Box::new(reader.query());
        query.query.limit *= 10;
        query.query.bytes_max *= 10;
        query.query.visits_max *= 10;

        let operation = Operation::FeedWithCursor(index, query);
        let outcome = partitions
            .call(None, operation, Freshness::Consistent)
            .await;
        let Outcome::Read(Data::FeedWithCursor(answer, cursor), _) = outcome else {
            return Err(partitions.error(&outcome));
        };
        if reader.on_answer(answer, *cursor) {
            return Ok(Some(reader));
        }
    }
    Ok(None)
}

async fn read_tails(
    partitions: &dyn Partitions,
    reads: Vec<TableRead>,
    freshness: Freshness,
) -> Result<Option<Vec<RedoTail>>, Error> {
    let mut tails = Vec::new();
    for (index, read) in (0..).zip(reads) {
        let operation = Operation::TableRead(index, Box::new(read));
        let outcome = partitions.call(None, operation, freshness).await;
        let Outcome::Read(Data::Table(data), _) = outcome else {
            return Err(partitions.error(&outcome));
        };
        let TableData::Redo(Some(tail)) = *data else {
            return Ok(None);
        };
        tails.push(tail);
    }
    Ok(Some(tails))
}
