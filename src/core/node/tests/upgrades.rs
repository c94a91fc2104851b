//! The step from the cluster version of the previous release to the newest.

use super::evaluations::{DONE, adds, batch, start};
use super::*;

/// Until then, the previous release could start on the node that is away, and would meet a command that it does not know.
#[test]
fn a_partition_rises_when_all_nodes_have_stored_the_version() {
    let mut cluster = Cluster::before_upgrade(&[A, B, C]);
    let (disk, store) = cluster.stop(C);

    cluster.layout.cluster_version = CLUSTER_VERSION;
    cluster.announce();
    cluster.advance(2 * SECOND);
    cluster.must_put(B, "k", "v");
    assert_eq!(cluster.version_of(A), CLUSTER_VERSION_MIN);

    cluster.start_on(C, disk, store);
    cluster.advance(2 * SECOND);
    assert_eq!(
        [A, B, C].map(|id| cluster.version_of(id)),
        [CLUSTER_VERSION; 3]
    );
    assert_eq!(cluster.value(C, "k"), Some("v".into()));
}

#[test]
fn regions_replicate_while_only_one_has_risen() {
    let mut cluster = Cluster::down(&[A]);
    cluster.place(EU, &[D]);
    cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
    cluster.start_all(&[A, D]);
    cluster.advance(3 * SECOND);

    cluster.layout.cluster_version = CLUSTER_VERSION;
    cluster.layout.epoch += 1;
    cluster.input(A, Input::Layout(Box::new(cluster.layout_of(A))));
    cluster.advance(SECOND);
    assert_eq!(
        [A, D].map(|id| cluster.version_of(id)),
        [CLUSTER_VERSION, CLUSTER_VERSION_MIN]
    );

    for (writer, reader, value) in [(A, D, "new"), (D, A, "previous")] {
        cluster.must_put(writer, "k", value);
        assert_eq!(cluster.value(reader, "k"), Some(value.into()));
    }
}

/// A new node of the previous release sends this form until it knows the cluster version.
#[test]
fn a_command_batch_without_a_task_is_evaluated() {
    let mut cluster = start(&[A], &[]);
    let request = cluster.request(A, Operation::Evaluate(Box::new(batch())));
    cluster.evaluate(A, adds(1));
    assert_eq!(cluster.outcome(request), Some(DONE));
}
