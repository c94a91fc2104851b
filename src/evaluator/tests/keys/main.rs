//! Tests the evaluator together with the state machine.
#![cfg(test)]

mod large;
mod manual;
mod random;
mod region;
