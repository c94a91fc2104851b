//! Tests of the endpoint over TCP, with a node in memory.

mod access;
mod all_keys;
mod client;
mod fuzz;
mod leaving;
mod limits;
mod manual;
mod pipelines;
mod protocol;
mod repetition;
mod round_trips;
mod stats;
