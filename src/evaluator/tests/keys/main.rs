//! Tests the evaluator together with the state machine.
#![cfg(test)]

mod garbage;
mod large;
mod manual;
mod nothing_lost;
mod random;
mod region;
