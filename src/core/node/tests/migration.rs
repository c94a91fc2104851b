//! Partitions that an earlier release has left below the lowest cluster version at which a node runs.

use super::*;

/// The first write is applied on one replica, the second is committed without anybody knowing, and the third is in one log only.
#[test]
fn replicas_replay_their_old_logs_and_rise() {
    for cluster_version in 1..CLUSTER_VERSION_MIN {
        let mut cluster = Cluster::down(&[A, B, C]);
        cluster.layout.cluster_version = CLUSTER_VERSION_MIN;

        let mut log = cluster.old_log(US, cluster_version);
        let [first, second, third] =
            [1, 10, 100].map(|step| log.write(Write::new("n".into(), WriteOp::Add(step))));

        cluster.start_old(A, log.store(first, 0));
        cluster.start_old(B, log.store(second, first));
        cluster.advance(4 * SECOND);
        assert_eq!(cluster.counter(A), 11, "{cluster_version}");

        cluster.start_old(C, log.store(third, second));
        cluster.advance(4 * SECOND);
        assert_eq!(cluster.counter(C), 11, "{cluster_version}");
        assert_eq!(cluster.version_of(C), CLUSTER_VERSION_MIN);
        assert!(cluster.is_equal());
    }
}
