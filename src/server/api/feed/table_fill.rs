//! Writes change records to hidden tables, which then replace the visible ones at once.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::stream::{self, StreamExt as _, TryStreamExt as _};
use sterna_core::tables::FillId;
use sterna_placement::MergePolicy;
use sterna_tables::{Attempt, Coordinator, Error, check_table_name};
use sterna_wire::change_record::{Change, ChangeRecord, ChangeRecordError, Json, TableChange};
use sterna_wire::feed::FillStep;
use xxhash_rust::xxh3::xxh3_128_with_seed;

use crate::api::{self, Api, ErrorKind, NodeHandle, RequestContext};

use super::table_write::{
    CONCURRENT_TABLES, ItemRecord, Results, api_error, attempt, parse_description, write_to_table,
};
use super::write::check_records;

/// The records of a request for one table, with their indices.
#[derive(Default)]
struct FillRecords {
    definitions: Vec<(usize, Json)>,
    items: Vec<ItemRecord>,
}

impl<N: NodeHandle> Api<N> {
    /// Does a step of the restore with this id. Returns the outcomes in the order of the records.
    pub(crate) async fn fill_tables(
        &self,
        records: Vec<Result<ChangeRecord, ChangeRecordError>>,
        id: &[u8],
        step: FillStep,
        request: &RequestContext<'_>,
    ) -> Result<Vec<Result<(), api::Error>>, api::Error> {
        if request.keyspace.merge != MergePolicy::Tables {
            let message = "`fill` is only for keyspaces with tables: leave it out";
            return Err(api::Error::new(ErrorKind::Unsupported, message));
        }
        request.caller.check_full_write("to replace a table")?;

        let (valid, mut outcomes) = check_records(records, request);
        let mut by_name: BTreeMap<Bytes, FillRecords> = BTreeMap::new();
        for (index, record) in valid {
            let table = by_name.entry(record.key).or_default();
            match (record.change, step) {
                (Change::Table(_, TableChange::Item(key, item)), FillStep::Items) => {
                    table.items.push((index, key, item));
                }
                (Change::Table(_, TableChange::Define(_, description)), _) => {
                    table.definitions.push((index, description));
                }
                _ => drop(outcomes.insert(index, Err(api_error(wrong_record())))),
            }
        }

        // A seal covers only the writes of its own region. So in another one, the same id means another restore.
        let region = if request.keyspace.is_strong {
            0
        } else {
            self.own_region.0
        };
        let tables = self.tables(request);
        let coordinator = &tables.coordinator(Attempt {
            request: xxh3_128_with_seed(id, region.into()),
            is_retry: false,
        });

        let steps = by_name
            .into_iter()
            .map(|(name, records)| fill_table(coordinator, name, step, records).boxed());
        let steps = stream::iter(Vec::from_iter(steps)).buffer_unordered(CONCURRENT_TABLES);
        for (index, result) in steps.concat().await {
            match result.map_err(api_error) {
                // A restore goes on after an item that is refused, but must stop if its fill has ended.
                Err(ended)
                    if step == FillStep::Items && ended.kind == ErrorKind::ConditionFailed =>
                {
                    return Err(ended);
                }
                outcome => drop(outcomes.insert(index, outcome)),
            }
        }
        Ok(outcomes.into_values().collect())
    }

    /// Brings all partitions of the region to some restored tables, which are given with their generations.
    ///
    /// Fails if one does not confirm its switch and its items. The reader would give up the old table for a part of the new one.
    pub(super) async fn spread_switches(
        &self,
        switched: &BTreeSet<(String, u64)>,
        request: &RequestContext<'_>,
    ) -> Result<(), api::Error> {
        let tables = &self.tables(request);
        let spreads = switched.iter().map(|(table, generation)| {
            async move {
                let fill = FillId {
                    table,
                    generation: *generation,
                };
                let result = tables.coordinator(attempt()).ensure_whole(fill).await;
                result.map_err(|cause| {
                    let message = format!(
                        "cannot read the restored table `{table}` yet. {}",
                        cause.message
                    );
                    api::Error::new(ErrorKind::Unavailable, message)
                })
            }
            .boxed()
        });

        let all = stream::iter(Vec::from_iter(spreads)).buffer_unordered(CONCURRENT_TABLES);
        let spread = tokio::time::timeout(request.timeout / 2, all.try_collect::<()>()).await;
        spread.map_err(|_elapsed| {
            let message = "not all partitions have confirmed a restored table in time: try again";
            api::Error::new(ErrorKind::Unavailable, message)
        })?
    }
}

async fn fill_table(
    coordinator: &Coordinator<'_>,
    name: Bytes,
    step: FillStep,
    FillRecords { definitions, items }: FillRecords,
) -> Results {
    let name = &*String::from_utf8_lossy(&name);
    let mut results = Results::new();
    for (index, description) in definitions {
        results.push((index, advance(coordinator, name, step, &description).await));
    }
    if items.is_empty() {
        return results;
    }

    let hidden = async {
        check_table_name(name)?;
        coordinator.hidden_table(name).await
    };
    match hidden.await {
        Ok(table) => results.extend(write_to_table(coordinator, &table, &items).await),
        Err(error) => results.extend(items.iter().map(|(index, ..)| (*index, Err(error.clone())))),
    }
    results
}

/// Does what a step does for the record of a definition.
async fn advance(
    coordinator: &Coordinator<'_>,
    name: &str,
    step: FillStep,
    description: &Json,
) -> Result<(), Error> {
    check_table_name(name)?;
    match step {
        FillStep::Begin => {
            let description = parse_description(description)?;
            coordinator.begin_fill(name, &description).await
        }
        FillStep::Items => Err(wrong_record()),
        FillStep::Renew => coordinator.renew_fill(name).await,
        FillStep::Seal => coordinator.seal_fill(name).await,
        FillStep::Switch => coordinator.switch_to_fill(name).await,
        FillStep::Abandon => coordinator.abandon_fill(name).await,
    }
}

fn wrong_record() -> Error {
    Error::validation(
        "`step=items` takes only the records of items, and the other steps only those of definitions",
    )
}
