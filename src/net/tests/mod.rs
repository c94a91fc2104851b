//! Tests of the network with real sockets and certificates on the loopback interface.

mod bursts;
mod cluster_versions;
mod connecting;
pub(crate) mod harness;
mod hostile;
mod killed_node;
mod refusals;
mod traffic;
