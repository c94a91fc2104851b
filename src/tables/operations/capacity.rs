//! `ConsumedCapacity`, which follows from the sizes of items. It limits nothing here, but clients pace themselves by it.

use std::collections::BTreeMap;

use serde_json::json;

use crate::parameters::{Json, Object, string};
use crate::{Error, Freshness, Index};

use super::input::{check_choice, optional};

const PARAMETER: &str = "ReturnConsumedCapacity";
const READ_UNIT_BYTES: usize = 4_096;
const WRITE_UNIT_BYTES: usize = 1_024;
/// A transaction costs this many times as much.
pub(super) const TRANSACTION_FACTOR: f64 = 2.0;

/// Adds up the units of a call, if the client has asked for them.
pub(super) struct Capacity {
    by_table: Option<BTreeMap<String, f64>>,
    is_detailed: bool,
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

    pub(super) fn add(&mut self, table: &str, units: f64) {
        if let Some(by_table) = &mut self.by_table {
            *by_table.entry(table.to_owned()).or_default() += units;
        }
    }

    /// The report of a batch or transaction.
    pub(super) fn of_tables(&self) -> Option<Vec<Json>> {
        self.reports(None)
    }

    pub(super) fn of_table(&self) -> Option<Json> {
        self.of_tables()?.pop()
    }

    /// A report for each table. With an index, all units are charged to that.
    pub(super) fn reports(&self, index: Option<&Index>) -> Option<Vec<Json>> {
        let report = |(table, units): (&String, &f64)| {
            let mut members = vec![("TableName", json!(table)), ("CapacityUnits", json!(units))];
            if self.is_detailed {
                members.push((
                    "Table",
                    json!({"CapacityUnits": index.map_or(*units, |_| 0.0)}),
                ));
                members.extend(
                    index.map(|it| (it.list_name(), json!({&it.name: {"CapacityUnits": units}}))),
                );
            }
            Json::from_iter(members)
        };
        Some(self.by_table.as_ref()?.iter().map(report).collect())
    }
}

pub(super) fn read_units(bytes: usize, freshness: Freshness) -> f64 {
    let units = bytes.div_ceil(READ_UNIT_BYTES).max(1) as f64;
    match freshness {
        Freshness::Consistent | Freshness::AllRegions => units,
        Freshness::Default | Freshness::Eventual => units / 2.0,
    }
}

pub(super) fn write_units(bytes: usize) -> f64 {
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
