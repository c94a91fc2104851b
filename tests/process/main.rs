//! Tests with real processes, sockets and disks. They test the glue; the simulators test the rules.
//!
//! They run as threads of one process, so none may change its environment, its directory or the offset of its clock.
//!
//! A test whose name begins with `timed_` checks that something happens within a limit of wall time, so the gate runs it alone. All
//! others must pass on a busy machine: they wait for events, and their limits only end a test that hangs.
#![cfg(test)]

mod backup;
mod cache;
mod catch_up;
mod cli;
mod client;
mod cluster;
mod confined;
mod crash;
mod damage;
mod disk_faults;
mod edge;
mod failover;
mod growth;
mod harness;
mod healing;
mod hostile;
mod local_work;
mod migrate;
mod node_down;
mod partiql;
mod privacy;
mod questions;
mod redis;
mod sizes;
mod strong;
mod table_streams;
mod tables;
mod upgrade;
