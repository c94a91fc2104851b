//! Makes the engine choose a certain compaction.
//!
//! No other crate can implement a strategy of lsm-tree, because the types of its arguments are private. But its leveled strategy compacts the
//! level that exceeds its target the most, and we can choose the targets for each step. The top level has a number of tables as its target,
//! the first level below it their size, and each further level a multiple of the one above.

use std::sync::Arc;

use lsm_tree::compaction::{CompactionStrategy, Leveled, MoveDown, PullDown};

use super::backlog::Targets;
use super::shape::{LAST_LEVEL, Shape};

/// With this ratio, a level stays within its target. With its inverse, it never does.
const UNREACHABLE: f32 = 1e15;

/// One step of a compactor. It writes tables of `table_bytes`.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Compaction {
    /// What is most overdue, if anything is.
    Due(Targets),
    /// The top level into the first one below it. If that is the last level, and larger, into a new one.
    Top { table_bytes: u64 },
    /// The same, but into about so many tables.
    Cut { pieces: u64 },
    /// The [cheapest part](Shape::cheapest_part) of a level into the next.
    Part { level: u8, table_bytes: u64 },
    /// All of a level and all of the next, into tables of 64 MB.
    Whole { level: u8 },
}

impl Compaction {
    /// Whether the engine would compact the top level when it is asked for a [`Compaction::Part`] of this level. It chooses the larger of
    /// the two, in tables.
    pub(crate) fn part_yields_to_top(shape: &Shape, level: u8, table_bytes: u64) -> bool {
        let is_compared = level == shape.first_level() && level < LAST_LEVEL - 1;
        let top_tables = shape.level(0).len() as u64;

        is_compared && top_tables * table_bytes >= shape.bytes(level..=level)
    }

    pub(super) fn strategy(self, shape: &Shape) -> Arc<dyn CompactionStrategy> {
        // The leveled strategy asserts that the next level has tables. So a gap is closed instead of any compaction, which writes nothing.
        if let Some(level) = shape.level_above_gap() {
            return Arc::new(MoveDown(level, level + 1));
        }

        let first = shape.first_level();

        match self {
            Self::Due(targets) => {
                leveled(targets.table_bytes, targets.top_tables, vec![targets.ratio])
            }
            Self::Top { table_bytes } => {
                let top_tables = u8::try_from(shape.level(0).len().max(1)).unwrap_or(u8::MAX);

                // The first level must not exceed its target.
                let table_bytes_min = shape.first_level_bytes() / u64::from(top_tables) + 1;
                leveled(
                    table_bytes.max(table_bytes_min),
                    top_tables,
                    vec![UNREACHABLE],
                )
            }
            Self::Cut { pieces } => {
                let table_bytes = shape.bytes(0..=0).div_ceil(pieces);
                Self::Top { table_bytes }.strategy(shape)
            }
            // All targets are zero, and among equals the lowest level wins.
            Self::Part { level, table_bytes } if level == LAST_LEVEL - 1 => {
                leveled(table_bytes, 0, vec![1.0])
            }
            Self::Part { level, table_bytes } if level <= first => {
                leveled(table_bytes, 1, vec![UNREACHABLE])
            }
            Self::Part { level, table_bytes } => {
                let mut ratios = vec![1.0; usize::from(level - first - 1)];
                ratios.extend([UNREACHABLE.recip(), UNREACHABLE * UNREACHABLE, 1.0]);
                leveled(table_bytes, u8::MAX, ratios)
            }
            Self::Whole { level } => Arc::new(PullDown(level, level + 1)),
        }
    }
}

fn leveled(table_bytes: u64, top_tables: u8, ratios: Vec<f32>) -> Arc<dyn CompactionStrategy> {
    let strategy = Leveled::default()
        .with_table_target_size(table_bytes)
        .with_l0_threshold(top_tables)
        .with_level_ratio_policy(ratios);
    Arc::new(strategy)
}
