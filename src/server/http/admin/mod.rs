//! The routes for administration: status, metrics, the topology, access tokens and revoked certificates.

pub(crate) mod backups;
pub(crate) mod caps;
pub(crate) mod erasures;
pub(crate) mod keyspaces;
pub(crate) mod nodes;
pub(crate) mod purges;
pub(crate) mod revocations;
pub(crate) mod status;
pub(crate) mod tokens;
pub(crate) mod topology;
