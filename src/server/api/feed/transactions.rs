//! Pages after which the reader has each transaction of a table whole or not at all. [`RollForward`] decides what they need for that.
//!
//! The added items are ahead of the reader's position, so later pages bring them again, and the position does not record them.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use sterna_core::tables::{
    Definition, FillId, FillRecord, ItemKey, RedoTail, TableData, TableRead,
};
use sterna_core::{Consistency, Data, Operation, Outcome, RecordKey};
use sterna_placement::MergePolicy;
use sterna_tables::RollForward;
use sterna_wire::change_record::{Change, TableChange};

use crate::api::{Api, Error, ErrorKind, NodeHandle, RequestContext};
use crate::metrics::Op;
use crate::node::Permit;

use super::table_record::undecodable;
use super::{
    ChangesQuery, KeyspacePosition, PageBuilder, PageSize, Progress, SCAN_BYTES_MAX, VISITS_MAX,
    nearby,
};

/// How long nearby replicas may take for their marks before the leaders are asked.
const NEARBY_WAIT_MAX: Duration = Duration::from_secs(1);

/// The new values of items. `None` deletes one.
type Items = BTreeMap<RecordKey, Option<Bytes>>;

impl<N: NodeHandle> Api<N> {
    /// Reads a page. If the query asks for whole transactions, the page is current only with them.
    pub(super) async fn read_whole_page(
        &self,
        page: &mut PageBuilder,
        position: &mut KeyspacePosition,
        query: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<Progress, Error> {
        let partitions = position.partitions.len();
        let has_two_phases = request.keyspace.merge == MergePolicy::Tables && partitions > 1;
        if !query.wants_whole_transactions || !has_two_phases {
            return self.read_page(page, position, query, request).await;
        }

        if position.unscanned().is_some() {
            let progress = self.read_page(page, position, query, request).await?;
            if progress != Progress::Current {
                return Ok(progress);
            }
        }

        let linearizable = RequestContext {
            consistency: Some(request.level().max(Consistency::Regional)),
            ..request.clone()
        };
        let leaders = nearby(request).regional();
        let replicas = RequestContext {
            timeout: request.timeout.min(NEARBY_WAIT_MAX),
            ..nearby(request)
        };

        // A replica may be so far behind that the redo log no longer reaches back to its mark.
        for source in [&replicas, &leaders] {
            let reads = vec![RollForward::MARK; partitions];
            let (marks, _permit) = match self.read_tails(reads.clone(), source).await {
                Ok(Some(marks)) => marks,
                Err(error) if source.consistency == leaders.consistency => return Err(error),
                Ok(None) | Err(_) => continue,
            };

            // Together they take only one round trip to distant leaders.
            let reading = self.read_page(page, position, query, &linearizable);
            let (progress, second_marks) = join(reading, self.read_tails(reads, &leaders)).await;
            let progress = progress?;
            if progress != Progress::Current {
                return Ok(progress);
            }
            let Some((second_marks, _permit)) = second_marks? else {
                continue;
            };

            let known = position
                .partitions
                .iter()
                .map(|it| it.since.clone().unwrap_or_default());
            let step = RollForward::new(&marks, &second_marks, known.collect());
            let step = step.map_err(|_cause| undecodable())?;
            let Some((tails, _permit)) = self.read_tails(step.reads(), &leaders).await? else {
                continue;
            };

            let mut items = step.finish(tails).map_err(|_cause| undecodable())?;
            items.retain(|key, _| {
                ItemKey::of_record(key)
                    .is_some_and(|(name, ..)| name.as_bytes().starts_with(&query.prefix))
            });
            return self
                .add_items(page, &items, position, query, &leaders)
                .await;
        }
        Err(Error::new(
            ErrorKind::Unavailable,
            "a partition cannot list the transactions that ran while this page was read, because that took too long or they are too large: try again",
        ))
    }

    /// Sends each partition its read, and reserves memory for the answers. `None` if one has no answer.
    async fn read_tails(
        &self,
        reads: Vec<TableRead>,
        request: &RequestContext<'_>,
    ) -> Result<Option<(Vec<RedoTail>, Permit)>, Error> {
        let budget = self.budget_for(request);
        let mut memory = budget.reserve(0)?;
        let mut tails = Vec::new();
        let mut reads = (0..u16::MAX).zip(reads);

        while reads.len() > 0 {
            let (width, _permit) = self.admit_polls(reads.len(), request);
            let chunk = reads.by_ref().take(width);
            let answers =
                join_all(chunk.map(|(index, read)| self.ask_partition(index, read, request)));

            for answer in answers.await {
                let TableData::Redo(Some(tail)) = answer? else {
                    return Ok(None);
                };
                memory.merge(budget.reserve(tail.size())?);
                tails.push(tail);
            }
        }
        Ok(Some((tails, memory)))
    }

    /// Adds items to a page, after the definitions of their tables. Adds none if the reader needs another page first.
    async fn add_items(
        &self,
        page: &mut PageBuilder,
        items: &Items,
        position: &KeyspacePosition,
        query: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<Progress, Error> {
        // For each table and generation, an item. Its partition has the definition.
        let mut undefined = BTreeMap::new();
        for key in items.keys() {
            let (name, generation, _) = ItemKey::of_record(key).ok_or_else(undecodable)?;
            undefined.insert((name, generation), key);
        }
        for record in &page.records {
            if let Change::Table(generation, TableChange::Define(..)) = record.change {
                undefined.retain(|table, _| record.key != table.0 || generation != table.1);
            }
        }

        let mut reads = Vec::new();
        for (&(name, generation), item) in &undefined {
            let index = self.partition_of(request.keyspace, &item.key);
            let read = TableRead::Definition(name.to_owned());
            let definition = self.ask_partition(index, read, request);
            let fill = FillId::of(name, generation);
            let switch = self.may_lack_switch(fill, index.into(), position, query, request);
            reads.push(join(definition, switch));
        }
        let answers = join_all(reads).await;

        for ((name, generation), (answer, may_lack_switch)) in undefined.into_keys().zip(answers) {
            let TableData::Definition(definition) = answer? else {
                return Err(Error::wrong_answer());
            };
            // A restore may have switched the table since the page was read. Its definition alone would leave the reader an empty table.
            if definition.table.version.generation != generation || may_lack_switch? {
                return Ok(Progress::Behind);
            }

            let key = Definition::key(name);
            page.add_table_value(&key, Some(&definition.encode()))?;
        }

        for (key, item) in items {
            page.add_table_value(key, item.as_ref())?;
        }
        Ok(Progress::Current)
    }

    /// Whether a partition may have switched a restored table after the reader's position.
    async fn may_lack_switch(
        &self,
        fill: Option<FillId<'_>>,
        index: usize,
        position: &KeyspacePosition,
        query: &ChangesQuery,
        request: &RequestContext<'_>,
    ) -> Result<bool, Error> {
        let Some((fill, after)) = fill.zip(position.partitions.get(index)) else {
            return Ok(false);
        };

        let size = PageSize {
            records: VISITS_MAX,
            bytes: SCAN_BYTES_MAX,
        };
        let mut later = query.of_partition(after.clone(), position.cursor(index), size);
        later.query.prefix = Bytes::copy_from_slice(fill.table.as_bytes());
        let answer = self.read_partition(index, later, query, request).await?;

        let switch = Definition::key(&fill.name(FillRecord::Switch));
        Ok(!answer.page.is_current || answer.page.items.iter().any(|(key, _)| *key == switch))
    }

    async fn ask_partition(
        &self,
        index: u16,
        read: TableRead,
        request: &RequestContext<'_>,
    ) -> Result<TableData, Error> {
        let operation = Operation::TableRead(index, Box::new(read));
        let outcome = self.call(Op::Feed, operation, request).await;
        let Outcome::Read(Data::Table(data), _) = outcome else {
            return Err(self.error(&outcome, request));
        };
        Ok(*data)
    }
}
