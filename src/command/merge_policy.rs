//! Parses the merge policies that nodes and backups name.
//!
//! A status and a manifest keep the name as text, because a later release may have more policies. A backup must save such a name, and a
//! restore must compare it with that of its target.

use sterna_placement::MergePolicy;
use sterna_wire::json::KeyspaceEntry;

/// The policy of a keyspace in a status. `None` if this release does not know it.
pub fn policy_of(keyspace: &KeyspaceEntry) -> Option<MergePolicy> {
    MergePolicy::parse(&keyspace.merge)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_names_that_nodes_send_are_parsed() {
        for policy in [
            MergePolicy::Lww,
            MergePolicy::Siblings,
            MergePolicy::Redis,
            MergePolicy::Tables,
        ] {
            assert_eq!(MergePolicy::parse(&policy.to_string()), Some(policy));
        }
    }

    #[test]
    fn other_names_are_unknown() {
        for name in ["documents", "Redis", ""] {
            assert_eq!(MergePolicy::parse(name), None, "{name}");
        }
    }
}
