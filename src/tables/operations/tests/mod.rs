//! Tests of whole calls, with the real evaluator and state machine.

mod items;
mod keyspace;
mod tables;
