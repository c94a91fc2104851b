//! Tests the evaluator together with the state machine.
#![cfg(test)]

mod costs;
mod counting;
mod eviction;
mod garbage;
mod large;
mod large_changes;
mod manual;
mod nodes;
mod nothing_lost;
mod random;
mod region;
mod removals;
mod selections;
