//! The stages of writes in JSON, in a form that can be subtracted over time and added over nodes.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sterna_core::Duration;
use sterna_core::node::{Stage, Stages};

/// The count and total duration of each stage of the write path, by name.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct StageTotals(BTreeMap<String, Total>);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
struct Total {
    count: u64,
    micros: u64,
}

impl StageTotals {
    /// The totals of a node since its start.
    pub fn of(stages: &Stages) -> Self {
        let passed = stages.iter().filter(|(_, it)| it.count > 0);
        let totals = passed.map(|(stage, it)| {
            let (count, micros) = (it.count, it.micros);
            (stage.name().to_owned(), Total { count, micros })
        });
        Self(totals.collect())
    }

    /// The increase since an earlier snapshot of the same node.
    #[must_use]
    pub fn since(mut self, earlier: &Self) -> Self {
        self.combine(earlier, u64::saturating_sub);
        self.0.retain(|_, total| total.count > 0);
        self
    }

    /// Adds the totals of another node or period.
    pub fn add(&mut self, other: &Self) {
        self.combine(other, u64::saturating_add);
    }

    /// The mean time in a stage. `None` if no write has passed it.
    pub fn mean(&self, stage: Stage) -> Option<Duration> {
        let total = self.0.get(stage.name())?;
        let micros = total.micros.checked_div(total.count)?;
        Some(Duration::from_micros(micros))
    }

    fn combine(&mut self, other: &Self, combine: fn(u64, u64) -> u64) {
        for (name, other) in &other.0 {
            let total = self.0.entry(name.clone()).or_default();
            total.count = combine(total.count, other.count);
            total.micros = combine(total.micros, other.micros);
        }
    }
}
