//! When a closed parent is drained, and what children answer around the switch.

use super::*;
use crate::growth::{Growth, GrowthData, GrowthRequest};
use crate::{Refusal, VersionVector};

const REFUSED: Option<Outcome> = Some(Outcome::Unavailable(Unavailable::Growing));

impl Cluster {
    /// Closes the keyspace, but tells only some nodes.
    fn close(&mut self, nodes: &[NodeId]) {
        self.layout.epoch = 1;
        self.layout.growth = Some(Growth {
            source: PARTITION.keyspace,
            copy: KeyspaceId(2),
            stage: 1,
            is_closed: true,
        });
        for &id in nodes {
            self.input(id, Input::Layout(Box::new(self.layout_of(id))));
        }
        self.advance(SECOND);
    }

    fn drain(&mut self) -> Option<Outcome> {
        let request = self.request(A, Operation::Growth(0, Box::new(GrowthRequest::Drain(1))));
        self.advance(100 * MILLISECOND);
        self.outcome(request)
    }
}

#[test]
fn a_voter_that_has_not_heard_of_the_closing_holds_up_the_drain() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.close(&[A, B]);
    assert_eq!(cluster.drain(), REFUSED);
    cluster.close(&[C]);
    assert!(matches!(cluster.drain(), Some(Outcome::Read(..))));
}

#[test]
fn a_drain_waits_for_the_last_write() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.pause_writer(A);
    let last = cluster.put(A, "k", "v");
    cluster.close(&[A, B, C]);
    let late = cluster.put(B, "k", "late");
    assert_eq!([cluster.drain(), cluster.outcome(late)], [REFUSED; 2]);
    cluster.apply(A);
    let (Some(Outcome::Read(Data::Growth(data), _)), Some(Outcome::Written(written))) =
        (cluster.drain(), cluster.outcome(last))
    else {
        panic!("{:?}", cluster.outcomes);
    };
    let mut expected = VersionVector::default();
    expected.add(written.dot.unwrap());
    assert_eq!(*data, GrowthData::Drained(expected));
}

#[test]
fn a_write_that_waited_for_a_leader_does_not_reach_the_parent_after_the_switch() {
    let mut cluster = Cluster::down(&[A, B, C]);
    cluster.start(A);
    let write = cluster.put(A, "k", "v");
    cluster.layout.keyspaces.clear();
    cluster.announce();
    cluster.advance(SECOND);
    assert_eq!(
        cluster.outcome(write),
        Some(Outcome::Refused(Refusal::NoKeyspace))
    );
}

#[test]
fn a_follower_that_lacks_the_copy_does_not_answer_after_the_switch() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.pause_writer(C);
    // Stands for the pages and the seal.
    cluster.must_put(A, "k", "copied");
    let first_ids = &mut cluster.layout.first_ids;
    first_ids.insert(PARTITION.keyspace, KeyspaceId(2));
    cluster.announce();
    cluster.consistency = Some(Consistency::Eventual);
    assert_eq!(cluster.value(C, "k").unwrap(), "copied");
}

#[test]
fn a_region_that_has_not_heard_of_the_switch_says_which_changes_it_has() {
    let mut cluster = Cluster::in_two_regions(&[A], &[D]);
    cluster.connect(A, D);
    cluster.must_put(D, "k", "v");
    cluster.advance(SECOND);
    let mut layout = cluster.layout_of(D);
    layout.growth = Some(Growth {
        source: KeyspaceId(2),
        copy: PARTITION.keyspace,
        stage: 1,
        is_closed: true,
    });
    cluster.input(D, Input::Layout(Box::new(layout)));
    cluster.consistency = Some(Consistency::AllRegions);
    assert_eq!(cluster.value(A, "k").unwrap(), "v");
}

#[test]
fn a_parent_that_restarts_before_its_first_checkpoint_keeps_its_incarnation() {
    let mut cluster = Cluster::down(&[A]);
    cluster.start(A);
    cluster.pause_writer(A);
    cluster.advance(5 * SECOND);
    let restarted = cluster.now / SECOND;
    cluster.restart(A);
    cluster.advance(3 * SECOND);
    let origin = cluster.must_put(A, "k", "v").dot.unwrap().origin;
    assert!(u64::from(origin.incarnation) < restarted, "{origin:?}");
}
