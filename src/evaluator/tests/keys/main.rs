//! Tests the evaluator together with the state machine.
#![cfg(test)]

mod arrivals;
mod bits;
mod cleared_sums;
mod contention;
mod costs;
mod counting;
mod edits;
mod evicted_streams;
mod eviction;
mod field_deadlines;
mod flush_log;
mod garbage;
mod large;
mod large_changes;
mod late_entries;
mod manual;
mod nodes;
mod nothing_lost;
mod one_redis;
mod overwrites;
mod plain_keys;
mod pushes;
mod random;
mod recipes;
mod region;
mod removals;
mod reveals;
mod rewinds;
mod score_conditions;
mod selections;
mod small_answers;
mod updates;
mod watches;
