//! What the recorded logs cannot show, because it is in no log entry.

use sterna_consensus::Position;

use crate::{CLUSTER_VERSION_MIN, Command, KeyspaceId, Memory, PartitionId, StateMachine};

#[test]
fn a_replica_keeps_no_summaries_while_it_replays_old_entries() {
    let partition = PartitionId {
        keyspace: KeyspaceId(1),
        index: PartitionId::ONLY,
    };
    let mut store = Memory::default();
    let mut machine = StateMachine::open(partition, 1, &store).unwrap();

    for (index, cluster_version, begins) in [(1, 7, false), (2, CLUSTER_VERSION_MIN, true)] {
        let at = Position { term: 1, index };
        let raise = Command::Raise { cluster_version };
        machine.apply(at, &raise, &mut store).unwrap();

        let before = store.clone();
        machine.begin_summaries(&mut store);
        assert_eq!(store != before, begins);
    }
}
