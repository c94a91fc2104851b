//! `ConsumedCapacity`, which follows from the sizes of items. It limits nothing here, but clients pace themselves by it.

use std::collections::BTreeMap;

use serde_json::json;
use sterna_core::tables::ActionResult;

use crate::parameters::{Json, Object, string};
use crate::{Error, Freshness, Index, Table};

use super::input::{check_choice, optional};

const PARAMETER: &str = "ReturnConsumedCapacity";
const READ_UNIT_BYTES: usize = 4_096;
const WRITE_UNIT_BYTES: usize = 1_024;
/// A transaction costs this many times as much.
pub(super) const TRANSACTION_FACTOR: f64 = 2.0;

/// Adds up the units of a call, if the client has asked for them.
pub(super) struct Capacity {
    by_table: Option<BTreeMap<String, Units>>,
    is_detailed: bool,
}

#[derive(Default)]
struct Units {
    table: f64,
    /// By [`Index::list_name`], and then by name.
    indexes: BTreeMap<&'static str, BTreeMap<String, f64>>,
}

impl Capacity {
    pub(super) fn of(request: &Object) -> Result<Self, Error> {
        Self::new(optional(request, PARAMETER, string)?)
    }

    pub(super) fn new(level: Option<&str>) -> Result<Self, Error> {
        check_choice(PARAMETER, level, &["INDEXES", "TOTAL", "NONE"])?;
        Ok(Self {
            by_table: level.filter(|it| *it != "NONE").map(|_| BTreeMap::new()),
            is_detailed: level == Some("INDEXES"),
        })
    }

    pub(super) fn is_wanted(&self) -> bool {
        self.by_table.is_some()
    }

    pub(super) fn add(&mut self, table: &str, units: f64) {
        self.add_to(table, None, units);
    }

    /// Charges an index, or else the table itself.
    pub(super) fn add_to(&mut self, table: &str, index: Option<&Index>, units: f64) {
        let Some(by_table) = &mut self.by_table else {
            return;
        };
        let sums = by_table.entry(table.to_owned()).or_default();

        if let Some(index) = index {
            let list = sums.indexes.entry(index.list_name()).or_default();
            *list.entry(index.name.clone()).or_default() += units;
        } else {
            sums.table += units;
        }
    }

    /// Charges a write. The factor of a transaction does not apply to indexes.
    pub(super) fn add_write(&mut self, table: &Table, result: &ActionResult, factor: f64) {
        let name = &table.reference().name;
        if let ActionResult::Done { bytes, .. } | ActionResult::Metered { bytes, .. } = result {
            self.add(name, write_units(*bytes) * factor);
        }

        if let ActionResult::Metered { index_rows, .. } = result {
            for (index, bytes) in index_rows {
                let index = table
                    .description
                    .indexes
                    .iter()
                    .find(|it| it.name == *index);
                self.add_to(name, index, write_units(*bytes));
            }
        }
    }

    /// The report of a batch or transaction.
    pub(super) fn of_tables(&self) -> Option<Vec<Json>> {
        let tables = self.by_table.as_ref()?.iter();
        Some(tables.map(|(name, sums)| self.report(name, sums)).collect())
    }

    pub(super) fn of_table(&self) -> Option<Json> {
        self.of_tables()?.pop()
    }

    fn report(&self, table: &str, sums: &Units) -> Json {
        let of_indexes: f64 = sums.indexes.values().flat_map(BTreeMap::values).sum();
        let mut members = vec![
            ("TableName", json!(table)),
            ("CapacityUnits", json!(sums.table + of_indexes)),
        ];

        if self.is_detailed {
            members.push(("Table", json!({"CapacityUnits": sums.table})));
            for (list, indexes) in &sums.indexes {
                let each = indexes
                    .iter()
                    .map(|(name, units)| (name, json!({"CapacityUnits": units})));
                members.push((list, each.collect()));
            }
        }
        Json::from_iter(members)
    }
}

pub(super) fn read_units(bytes: usize, freshness: Freshness) -> f64 {
    let units = bytes.div_ceil(READ_UNIT_BYTES).max(1) as f64;
    match freshness {
        Freshness::Consistent | Freshness::AllRegions => units,
        Freshness::Default | Freshness::Eventual => units / 2.0,
    }
}

fn write_units(bytes: usize) -> f64 {
    bytes.div_ceil(WRITE_UNIT_BYTES).max(1) as f64
}

/// DynamoDB's default quotas.
pub(super) fn quotas() -> Json {
    json!({
        "AccountMaxReadCapacityUnits": 80_000,
        "AccountMaxWriteCapacityUnits": 80_000,
        "TableMaxReadCapacityUnits": 40_000,
        "TableMaxWriteCapacityUnits": 40_000,
    })
}
