//! How many replicas a Raft group can still lose.

use serde::{Deserialize, Serialize};

use crate::NodeId;

/// A Raft group as its leader sees it.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct GroupView {
    /// The voters. While they change there are two lists, and the group needs a majority of each.
    pub voters: Vec<Vec<Voter>>,
    /// The estimated size of a copy of the partition, or 0 if there is no estimate yet.
    pub bytes: u64,
}

/// A voter of a Raft group.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Voter {
    /// Its node.
    pub node: NodeId,
    /// Whether it can help to commit a write at once: it is up, has its disk, and has caught up.
    pub is_working: bool,
}

impl GroupView {
    /// How many more working voters the group has than its majority. It is negative if the group cannot commit.
    pub fn spare(&self) -> i32 {
        let spare = |voters: &Vec<Voter>| {
            let working = voters.iter().filter(|it| it.is_working);
            signed(working.count()) - signed(voters.len() / 2 + 1)
        };
        self.voters.iter().map(spare).min().unwrap_or(-1)
    }

    /// Whether the group has no spare replica, although it would have one if all its voters worked.
    pub fn has_lost_last_spare(&self) -> bool {
        self.spare() <= 0 && self.voters.iter().all(|it| it.len() > 2)
    }

    /// Whether a node is among the voters, working or not.
    pub fn has_voter(&self, node: NodeId) -> bool {
        self.voters.iter().flatten().any(|it| it.node == node)
    }

    /// Whether a node is among the voters that work.
    pub fn has_working_voter(&self, node: NodeId) -> bool {
        let mut voters = self.voters.iter().flatten();
        voters.any(|it| it.node == node && it.is_working)
    }

    /// The nodes of the voters that do not work. A node may occur twice.
    pub fn failed(&self) -> impl Iterator<Item = NodeId> {
        let voters = self.voters.iter().flatten();
        voters.filter(|it| !it.is_working).map(|it| it.node)
    }
}

fn signed(count: usize) -> i32 {
    i32::try_from(count).unwrap_or(i32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each word is a list of voters. A capital letter is a voter that does not work.
    fn group(lists: &str) -> GroupView {
        let voter = |name: char| Voter {
            node: node(name),
            is_working: name.is_lowercase(),
        };
        let voters = lists.split(' ').map(|it| it.chars().map(voter).collect());
        GroupView {
            voters: voters.collect(),
            bytes: 0,
        }
    }

    fn node(name: char) -> NodeId {
        NodeId(name.to_ascii_lowercase().into())
    }

    #[test]
    fn the_spare_replicas_are_those_beyond_the_majority() {
        for (lists, spare, has_lost_it) in [
            ("a", 0, false),
            ("ab", 0, false),
            ("abc", 1, false),
            ("abC", 0, true),
            ("aBC", -1, true),
            ("abcD", 0, true),
            ("abcdE", 1, false),
            ("abd abC", 0, true),
        ] {
            assert_eq!(group(lists).spare(), spare, "{lists}");
            assert_eq!(group(lists).has_lost_last_spare(), has_lost_it, "{lists}");
        }
    }
}
