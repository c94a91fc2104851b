//! When a closed parent is drained, what children answer around the switch, and how they wait for a stranded parent.

use super::*;
use crate::growth::{Copier, Step};
use crate::node::Growth;
use crate::state::growth::{CopyPosition, GrowthData, GrowthRequest, PageQuery};
use crate::{KeyspaceKind, Refusal, VersionVector};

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
    cluster.advance(SECOND);

    // The store gets the rise, but not the incarnation that follows it.
    let machine = cluster.machine(A);
    let rise = machine.unapplied.take().unwrap();
    let applied = machine.write(rise);
    cluster.pause_writer(A);
    cluster.input(A, Input::Applied(applied));
    cluster.advance(5 * SECOND);

    let restarted = cluster.now / SECOND;
    cluster.restart(A);
    cluster.advance(3 * SECOND);
    let origin = cluster.must_put(A, "k", "v").dot.unwrap().origin;
    assert!(u64::from(origin.incarnation) < restarted, "{origin:?}");
}

const GROWN: KeyspaceId = KeyspaceId(2);

#[test]
fn a_growth_without_room_gives_its_space_back_while_clients_write() {
    let mut cluster = Cluster::new(&[A]);
    cluster.must_put(A, "k", "before");

    let layout = &mut cluster.layout;
    let mut copy = layout.keyspaces[&PARTITION.keyspace].clone();
    copy.replicas = PartitionId::indexes(KeyspaceKind::Http, 2)
        .map(|index| (index, BTreeMap::from([(US, vec![A])])))
        .collect();
    layout.keyspaces.insert(GROWN, copy);
    layout.growth = Some(Growth {
        source: PARTITION.keyspace,
        copy: GROWN,
        stage: 1,
        is_closed: false,
    });
    cluster.announce();
    cluster.advance(4 * SECOND);

    cluster.input(A, Input::Disk(DiskSpace::Borrowed));
    let mut copier = Copier::new(&cluster.layout_of(A), PARTITION, 100).unwrap();
    let mut step = copier.next(Vec::new());
    while let Step::Send(requests) = step {
        step = copier.next(requests.into_iter().map(|it| cluster.call(A, it)).collect());
    }
    assert_eq!(step, Step::Abort("a disk is nearly full"));
    cluster.must_put(A, "k", "meanwhile");

    // The source is dropped, too. That can be undone, so its data must stay.
    let partitions = cluster.layout_of(A).own_partitions();
    cluster.layout.growth = None;
    cluster.layout.keyspaces.clear();
    cluster.announce();
    cluster.advance(4 * SECOND);

    let node = &cluster.machine(A).node;
    let kept = partitions
        .into_iter()
        .filter(|it| node.applied(*it).is_some());
    assert_eq!(kept.collect::<Vec<_>>(), [PARTITION]);
}

/// A and B have a write in the partition that the cluster has replaced by two on C. `told` know that.
fn stranded(told: &[NodeId], cluster_version: u16) -> Cluster {
    let mut cluster = Cluster::down(&[A, B]);
    cluster.layout.cluster_version = cluster_version;
    cluster.layout.nodes.insert(C, US);
    cluster.start_all(&[A, B, C]);
    cluster.advance(4 * SECOND);
    cluster.must_put(A, "k", "alone");
    let layout = &mut cluster.layout;
    let mut grown = layout.keyspaces.remove(&PARTITION.keyspace).unwrap();
    let children = PartitionId::indexes(KeyspaceKind::Http, 2);
    grown.replicas = children
        .map(|index| (index, BTreeMap::from([(US, vec![C])])))
        .collect();
    layout.keyspaces.insert(GROWN, grown);
    layout.first_ids.insert(GROWN, PARTITION.keyspace);
    layout.stranded.insert(PARTITION, PARTITION.keyspace);
    (layout.epoch, layout.cluster_version) = (9, CLUSTER_VERSION);
    for &id in told {
        cluster.input(id, Input::Layout(Box::new(cluster.layout_of(id))));
    }
    cluster.advance(4 * SECOND);
    cluster
}

impl Cluster {
    /// Sends a request for any keyspace, and waits a second for its outcome.
    pub(super) fn call(&mut self, node: NodeId, request: Request) -> Outcome {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        let (request, arrived, deadline) =
            (Box::new(request), Time(self.now), Time(self.now + SECOND));
        self.input(
            node,
            Input::Request {
                id,
                request,
                arrived,
                deadline,
            },
        );
        self.advance(2 * SECOND);
        self.outcome(id).expect("an outcome")
    }

    /// Runs a copier on the leader of the stranded partition, until it pauses. Returns its requests.
    fn copy_stranded(&mut self) -> Vec<Request> {
        let leader = *self
            .machines
            .iter()
            .find(|(_, it)| it.node.leads(PARTITION))
            .expect("a leader")
            .0;
        let mut copier = Copier::new(&self.layout_of(leader), PARTITION, 100).unwrap();
        let (mut outcomes, mut sent) = (Vec::new(), Vec::new());
        while let Step::Send(requests) = copier.next(outcomes) {
            sent.extend(requests.clone());
            outcomes = requests
                .into_iter()
                .map(|it| self.call(leader, it))
                .collect();
        }
        sent
    }

    fn call_grown(&mut self, operation: Operation) -> Outcome {
        let survey = self
            .layout
            .missed_growth(PARTITION)
            .unwrap()
            .survey(&self.layout)
            .remove(0);
        self.call(
            C,
            Request {
                operation,
                ..survey
            },
        )
    }

    fn grown_value(&mut self) -> Option<Bytes> {
        let Outcome::Read(Data::Value(found), _) = self.call_grown(get("k")) else {
            return None;
        };
        Some(found.live.first().expect("the key").value.clone())
    }
}

#[test]
fn a_child_serves_only_when_it_has_the_writes_of_a_stranded_parent() {
    let mut cluster = stranded(&[A, B, C], CLUSTER_VERSION_MIN);
    assert_eq!(cluster.grown_value(), None);
    let (a, b) = (cluster.stop(A), cluster.stop(B));
    cluster.restart(C);
    cluster.advance(4 * SECOND);
    assert_eq!(cluster.grown_value(), None);
    cluster.start_on(A, a.0, a.1);
    cluster.start_on(B, b.0, b.1);
    cluster.advance(4 * SECOND);
    let sent = cluster.copy_stranded();
    assert_eq!(cluster.grown_value().unwrap(), "alone");

    let written = cluster.call_grown(Operation::Write(Box::new(put("k", "later"))));
    assert!(matches!(written, Outcome::Written(_)), "{written:?}");
    for late in sent {
        cluster.call(A, late);
    }
    assert_eq!(cluster.grown_value().unwrap(), "later");
}

#[test]
fn a_stranded_parent_stays_until_the_layout_forgets_it() {
    let mut cluster = stranded(&[A, B, C], CLUSTER_VERSION_MIN);
    for is_stranded in [true, false] {
        cluster.now += u64::try_from(DELETE_AFTER.as_micros()).unwrap();
        cluster.advance(4 * SECOND);
        assert_eq!(
            cluster.machine(A).node.applied(PARTITION).is_some(),
            is_stranded
        );
        cluster.layout.stranded.clear();
        cluster.announce();
        cluster.advance(SECOND);
    }
}

#[test]
fn a_stranded_parent_is_not_read_while_a_node_could_write_to_it() {
    let mut cluster = stranded(&[A, C], CLUSTER_VERSION);
    let query = PageQuery {
        stage: 1,
        from: CopyPosition::default(),
        share_bytes: 100,
    };
    let export = cluster.request(
        A,
        Operation::Growth(0, Box::new(GrowthRequest::Export(query))),
    );
    cluster.advance(4 * SECOND);
    assert_eq!(cluster.outcome(export), None);
    cluster.announce();
    cluster.advance(4 * SECOND);
    assert!(matches!(cluster.outcome(export), Some(Outcome::Read(..))));
}

#[test]
fn a_round_ends_when_its_keyspace_goes() {
    let mut cluster = Cluster::down(&[A]);
    let keyspace = cluster
        .layout
        .keyspaces
        .get_mut(&PARTITION.keyspace)
        .unwrap();
    keyspace.replicas = BTreeMap::from([(PartitionId::ONLY, BTreeMap::from([(US, vec![A])]))]);
    cluster.layout.cluster_version = CLUSTER_VERSION_MIN;
    cluster.start(A);
    cluster.advance(5 * SECOND);
    let (partition, batch) = (cluster.partition(), cluster.send_batch(A));
    cluster.layout.keyspaces.clear();
    cluster.layout.cluster_version = CLUSTER_VERSION;
    cluster.announce();
    cluster.evaluate(A, evaluations::adds(1));
    cluster.advance(SECOND);
    assert!(cluster.outcome(batch).is_some());
    let state = &cluster.machine(A).node.applied(partition).unwrap().state;
    assert_eq!(state.cluster_version, CLUSTER_VERSION);
    assert!(state.coverage.applied.is_empty());
}

#[test]
fn a_parent_does_not_begin_beside_a_node_whose_file_has_its_children() {
    let mut cluster = Cluster::down(&[A]);
    cluster.layout.nodes.insert(B, US);
    cluster.start(A);
    let layout = &mut cluster.layout;
    let grown = layout.keyspaces.remove(&PARTITION.keyspace).unwrap();
    layout.keyspaces.insert(GROWN, grown);
    layout.first_ids.insert(GROWN, PARTITION.keyspace);
    cluster.start(B);
    let write = cluster.put(A, "k", "v");
    cluster.advance(5 * SECOND);
    assert_eq!(cluster.outcome(write), None);
}
