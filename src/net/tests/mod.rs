//! Tests of the network with real certificates, on the loopback interface or on simulated links.

mod bursts;
mod cluster_versions;
mod connecting;
pub(crate) mod harness;
mod hostile;
mod key_exchange;
mod killed_node;
mod load;
mod nat;
mod path_changes;
mod priorities;
mod refusals;
mod reordering;
mod repeatable;
mod throughput;
mod traffic;
