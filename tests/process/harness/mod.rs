//! What all tests of processes share: clusters, clients, and ways to wait.

mod command;
mod http;
pub(crate) mod in_process;
mod lifecycle;
pub(crate) mod lossy_links;
mod process;
mod redis;
mod tables;
mod topology;
mod wait;

pub(crate) use command::{assert_has, expect_exit, printed_by, send_signal, sterna};
pub(crate) use http::HttpClient;
pub(crate) use process::ProcessCluster;
pub(crate) use redis::{NIL, RedisClient, leaves, text_of};
pub(crate) use sterna_test_support::programs::{lacks, search_path, skip};
pub(crate) use tables::{TABLES_KEYSPACE, call_head, table_declaration};
pub(crate) use topology::{
    KEYSPACE, REDIS_KEYSPACE, free_port, link_entry, local_topology, node_entry, topology,
    topology_with, with_ports, without,
};
pub(crate) use wait::{PATIENCE_VARIABLE, patience, until};

use std::fmt::Debug;
use std::str::FromStr;

use rustix::process::{Resource, getrlimit, setrlimit};

/// The tests that run eight or more nodes for long take turns.
pub(crate) static MANY_NODES: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

/// Reads a setting from the environment.
pub(crate) fn setting<T: FromStr<Err: Debug>>(name: &str) -> Option<T> {
    Some(std::env::var(name).ok()?.parse().expect(name))
}

/// Random numbers from a seed that is printed. `STERNA_SEED` sets it.
pub(crate) fn seeded_rng() -> fastrand::Rng {
    let seed = setting("STERNA_SEED").unwrap_or_else(|| fastrand::u64(..));
    println!("seed {seed}");
    fastrand::Rng::with_seed(seed)
}

/// Raises the limit of open files, which all tests share, as far as the system allows. Returns the new limit.
pub(crate) fn raise_file_limit() -> u64 {
    let mut limit = getrlimit(Resource::Nofile);
    let before = std::mem::replace(&mut limit.current, limit.maximum);
    let raised = setrlimit(Resource::Nofile, limit).map_or(before, |()| limit.current);
    raised.unwrap_or(u64::MAX)
}
