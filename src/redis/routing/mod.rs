//! Sends commands to the leaders of partitions and to other nodes. `sterna_dispatch` decides what is sent where, and what is retried.

pub(crate) mod all_keys;
pub(crate) mod calls;
pub(crate) mod cluster;
pub(crate) mod peers;
