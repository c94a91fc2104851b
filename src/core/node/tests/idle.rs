//! What the leader of an idle partition does in a Redis keyspace.

use super::*;
use crate::KeyspaceKind;

#[test]
fn an_idle_leader_seldom_begins_a_round() {
    for index in [
        PartitionId::ONLY,
        *PartitionId::indexes(KeyspaceKind::Redis, 1).start(),
    ] {
        let rounds = rounds_in_ten_seconds(index);
        assert!((4..=5).contains(&rounds), "{rounds}");
    }
}

fn rounds_in_ten_seconds(index: u16) -> usize {
    let partition = PartitionId { index, ..PARTITION };
    let mut cluster = Cluster::down(&[A]);
    let keyspace = cluster.layout.keyspaces.get_mut(&partition.keyspace);
    keyspace.unwrap().replicas = BTreeMap::from([(index, BTreeMap::from([(US, vec![A])]))]);
    cluster.start(A);
    cluster.advance(5 * SECOND);
    assert!(cluster.machine(A).node.leads(partition));
    cluster.machine(A).runs_jobs = true;
    let mut rounds = 0;
    for _ in 0..100 {
        cluster.advance(100 * MILLISECOND);
        if let Some((number, _)) = cluster.machine(A).rounds.pop_front() {
            let outcome = RoundOutcome::Evaluated(Evaluation::default());
            cluster.input(A, Input::Evaluated(number, partition, outcome));
            rounds += 1;
        }
    }
    rounds
}
