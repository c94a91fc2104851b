//! Opens the topologies that older releases have stored.
//!
//! Every revision passes through here when it is parsed, whether it comes from a data directory, from the replicated keyspace or from a
//! greeting. The result depends only on the revision, so all nodes get the same one without a new epoch.

#[cfg(test)]
mod tests;

use sterna_core::CLUSTER_VERSION_MIN;

use crate::file::migrate::lift_text;
use crate::{Revision, TopologyError};

/// At this cluster version, and at no other, the sets of a cache expired as a whole.
const VERSION_OF_WHOLE_SETS: u16 = 8;

/// The first release stored no cluster version.
pub(crate) fn first_version() -> u16 {
    1
}

/// Makes a stored revision one that this release runs.
///
/// Its version becomes [`CLUSTER_VERSION_MIN`] and never more, because only `sterna upgrade finish` may lock the previous release out.
/// The epoch and the history stay: epochs that each node invented would diverge.
pub(crate) fn lift(mut revision: Revision) -> Result<Revision, TopologyError> {
    // The parser refuses old names, so a revision that it accepts has none. To search each text for them would take as long again.
    let topology = revision.topology().or_else(|_refusal| {
        for text in std::iter::once(&mut revision.text).chain(&mut revision.unfinished) {
            *text = lift_text(text).into_owned();
        }
        revision.topology()
    })?;

    if revision.cluster_version == VERSION_OF_WHOLE_SETS {
        revision.kept_defaults.keep_whole_sets(&topology);
    }

    revision.cluster_version = revision.cluster_version.max(CLUSTER_VERSION_MIN);
    Ok(revision)
}
