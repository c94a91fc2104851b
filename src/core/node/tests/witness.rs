//! A keyspace whose regions lose all their disks, while a region without the keyspace remembers its data.

use super::*;
use crate::{Capacity, Eviction, NO_CLUSTER_VERSION};

/// The only node of a third region.
const WITNESS: NodeId = F;
/// The only node of a fourth region.
const SECOND_WITNESS: NodeId = E;

impl Cluster {
    /// Starts the nodes that have the partition, and a witness.
    fn with_witness(us: &[NodeId], eu: &[NodeId]) -> Self {
        let mut cluster = Self::down(us);
        if !eu.is_empty() {
            cluster.place(EU, eu);
        }
        cluster.layout.nodes.insert(WITNESS, RegionId(3));

        cluster.start_all(&[us, eu, &[WITNESS]].concat());
        cluster.reconnect_all();
        cluster
    }

    /// Starts `A` with the partition, and two witnesses.
    fn with_two_witnesses() -> Self {
        let mut cluster = Self::down(&[A]);
        let witnesses = [(WITNESS, RegionId(3)), (SECOND_WITNESS, RegionId(4))];
        cluster.layout.nodes.extend(witnesses);

        cluster.start_all(&[A, WITNESS, SECOND_WITNESS]);
        cluster.reconnect_all();
        cluster
    }

    /// Restarts `A` and the second witness on new disks, as nodes that know no cluster version, and do not reach the first witness.
    fn lose_all_but_one_witness(&mut self, roster: &[NodeId]) {
        let lost = [A, SECOND_WITNESS];
        self.layout.cluster_version = NO_CLUSTER_VERSION;
        self.lose_disks(&lost);
        self.cut(WITNESS, &lost);
        for id in lost {
            self.machine(id).node.await_roster(roster.iter().copied());
        }

        self.connect(A, SECOND_WITNESS);
        self.advance(20 * SECOND);
    }

    fn learn_version(&mut self) {
        self.layout.cluster_version = CLUSTER_VERSION;
        self.announce();
    }

    fn reconnect_all(&mut self) {
        let nodes = Vec::from_iter(self.machines.keys().copied());
        for &one in &nodes {
            for &other in nodes.iter().filter(|it| **it > one) {
                self.connect(one, other);
            }
        }
        self.advance(8 * SECOND);
    }

    /// Restarts nodes on new disks, and returns the old ones.
    fn lose_disks(&mut self, nodes: &[NodeId]) -> Vec<(DiskId, Memory)> {
        self.advance(SECOND);
        let old = Vec::from_iter(nodes.iter().map(|id| self.stop(*id)));
        for (id, (disk, _)) in nodes.iter().zip(&old) {
            self.start_on(*id, DiskId(disk.0 + 10), Memory::default());
        }
        old
    }

    fn present_view(&self, id: NodeId) -> View {
        self.machines[&id].node.view(present(self.now, 0))
    }

    /// Whether a node says that the partition waits, and answers no read.
    fn waits_for_operator(&mut self, id: NodeId) -> bool {
        let read = self.request(id, get("k"));
        self.advance(SECOND);
        self.outcome(read).is_none() && self.present_view(id).without_data.contains(&PARTITION)
    }
}

#[test]
fn the_only_region_waits_until_its_disks_return_one_by_one() {
    let mut cluster = Cluster::with_witness(&[A, B, C], &[]);
    cluster.must_put(A, "k", "v");
    let old = cluster.lose_disks(&[A, B, C]);
    cluster.reconnect_all();

    cluster.stop(WITNESS);
    cluster.advance(10 * SECOND);
    assert!(cluster.waits_for_operator(B));
    assert_eq!(cluster.leader(), None);
    assert!(cluster.present_view(B).is_available());

    for (id, (disk, store)) in [A, B].into_iter().zip(old) {
        cluster.stop(id);
        cluster.start_on(id, disk, store);
        cluster.reconnect_all();
    }
    assert_eq!(cluster.value(C, "k"), Some("v".into()));
    assert!(cluster.present_view(C).without_data.is_empty());
}

#[test]
fn a_keyspace_without_data_begins_again() {
    let mut cluster = Cluster::with_witness(&[A], &[]);
    cluster.lose_disks(&[A]);
    cluster.reconnect_all();
    cluster.must_put(A, "k", "v");
}

#[test]
fn only_a_cache_that_may_evict_every_key_begins_empty() {
    for (eviction, waits) in [(Eviction::AllKeys, false), (Eviction::Volatile, true)] {
        let mut cluster = Cluster::with_witness(&[A], &[]);
        cluster.must_put(A, "k", "v");
        let keyspace = cluster
            .layout
            .keyspaces
            .get_mut(&PARTITION.keyspace)
            .unwrap();
        keyspace.cache.capacity = Some(Capacity {
            bytes_max: 1 << 30,
            eviction,
        });
        cluster.announce();

        cluster.lose_disks(&[A]);
        cluster.reconnect_all();
        assert_eq!(cluster.leader().is_none(), waits, "{eviction}");
    }
}

#[test]
fn two_regions_wait_only_if_both_lose_their_disks() {
    let mut cluster = Cluster::with_witness(&[A], &[D]);
    cluster.must_put(A, "k", "v");
    cluster.lose_disks(&[A]);
    cluster.reconnect_all();
    assert_eq!(cluster.value(A, "k"), Some("v".into()));

    let mut old = cluster.lose_disks(&[A, D]);
    cluster.reconnect_all();
    assert!(cluster.waits_for_operator(A) && cluster.waits_for_operator(D));

    let (disk, store) = old.remove(1);
    cluster.stop(D);
    cluster.start_on(D, disk, store);
    cluster.reconnect_all();
    assert_eq!(cluster.value(A, "k"), Some("v".into()));
}

#[test]
fn regions_that_began_while_cut_off_stop_at_the_first_contact_and_keep_their_writes() {
    let mut cluster = Cluster::with_witness(&[A], &[D]);
    cluster.must_put(A, "k", "old");
    cluster.lose_disks(&[A, D]);
    cluster.cut(WITNESS, &[A, D]);
    cluster.connect(A, D);
    cluster.advance(9 * SECOND);
    cluster.must_put(A, "k", "new");

    cluster.reconnect_all();
    cluster.consistency = Some(Consistency::Eventual);
    assert!(cluster.waits_for_operator(A) && cluster.waits_for_operator(D));

    cluster.starts_empty = true;
    cluster.restart(A);
    cluster.reconnect_all();
    assert_eq!(cluster.value(D, "k"), Some("new".into()));
}

#[test]
fn an_accepted_loss_stays_accepted_and_the_next_one_is_noticed() {
    let mut cluster = Cluster::with_witness(&[A], &[]);
    cluster.must_put(A, "k", "old");
    cluster.starts_empty = true;
    cluster.lose_disks(&[A]);
    let outdated = cluster.present_view(WITNESS).witness_record;
    cluster.reconnect_all();
    cluster.must_put(A, "k", "new");

    // The witness has missed the decision, and the flag is gone.
    let own = cluster.present_view(A).witness_record;
    cluster.starts_empty = false;
    for (id, record) in [(A, own), (WITNESS, outdated)] {
        cluster.restart(id);
        cluster.machine(id).node.restore_witness_record(record);
    }
    cluster.reconnect_all();
    assert_eq!(cluster.value(A, "k"), Some("new".into()));

    cluster.recovers_without_quorum = true;
    cluster.lose_disks(&[A]);
    cluster.reconnect_all();
    assert!(cluster.waits_for_operator(A));
}

#[test]
fn a_witness_that_has_lost_its_disk_too_does_not_hide_the_loss() {
    for (roster, founds_group) in [(&[A, WITNESS, SECOND_WITNESS][..], false), (&[], true)] {
        let mut cluster = Cluster::with_two_witnesses();
        cluster.must_put(A, "k", "v");
        cluster.lose_all_but_one_witness(roster);

        // The first witness is the last to speak.
        cluster.learn_version();
        cluster.advance(2 * SECOND);
        cluster.reconnect_all();

        assert!(cluster.waits_for_operator(A), "{roster:?}");
        assert_eq!(cluster.leader().is_some(), founds_group);

        // Only the second witness can tell now.
        cluster.stop(WITNESS);
        cluster.restart(A);
        cluster.reconnect_all();
        assert!(cluster.waits_for_operator(A), "{roster:?}");

        cluster.starts_empty = true;
        cluster.restart(A);
        cluster.reconnect_all();
        cluster.must_put(A, "k", "new");
    }
}

#[test]
fn a_restart_does_not_forget_a_loss_while_its_witness_is_away() {
    let mut cluster = Cluster::with_two_witnesses();
    cluster.must_put(A, "k", "v");
    cluster.lose_disks(&[A, SECOND_WITNESS]);
    cluster.cut(SECOND_WITNESS, &[WITNESS]);
    cluster.connect(A, WITNESS);
    cluster.advance(8 * SECOND);
    assert!(cluster.waits_for_operator(A));

    // Only the witness on the new disk answers now, and it has no mark.
    cluster.stop(WITNESS);
    let record = cluster.present_view(A).witness_record;
    cluster.restart(A);
    cluster.machine(A).node.restore_witness_record(record);
    cluster.reconnect_all();
    assert!(cluster.waits_for_operator(A));
    assert_eq!(cluster.leader(), None);

    let record = cluster.present_view(A).witness_record;
    cluster.starts_empty = true;
    cluster.restart(A);
    cluster.machine(A).node.restore_witness_record(record);
    cluster.reconnect_all();
    cluster.must_put(A, "k", "new");
}

#[test]
fn a_node_that_has_joined_does_not_wait_for_ever_for_a_witness() {
    let mut cluster = Cluster::with_two_witnesses();
    cluster.lose_all_but_one_witness(&[A, WITNESS, SECOND_WITNESS]);
    assert_eq!(cluster.leader(), None);

    cluster.learn_version();
    cluster.advance(8 * SECOND);
    cluster.must_put(A, "k", "v");
}

#[test]
fn a_node_whose_roster_has_answered_does_not_wait_for_other_nodes() {
    let mut cluster = Cluster::with_two_witnesses();
    cluster.lose_all_but_one_witness(&[A, SECOND_WITNESS]);
    assert_eq!(cluster.leader(), Some(A));
}

#[test]
fn witnesses_that_share_their_marks_do_not_bring_an_accepted_loss_back() {
    let mut cluster = Cluster::with_two_witnesses();
    cluster.must_put(A, "k", "old");
    cluster.starts_empty = true;
    cluster.lose_disks(&[A]);
    cluster.cut(WITNESS, &[A, SECOND_WITNESS]);
    cluster.connect(A, SECOND_WITNESS);
    cluster.advance(8 * SECOND);
    cluster.must_put(A, "k", "new");

    // The restart forgets the decision, which the first witness has missed.
    cluster.starts_empty = false;
    cluster.restart(A);
    cluster.reconnect_all();
    assert_eq!(cluster.value(A, "k"), Some("new".into()));

    cluster.stop(SECOND_WITNESS);
    cluster.restart(A);
    cluster.reconnect_all();
    assert_eq!(cluster.value(A, "k"), Some("new".into()));
}

/// Starts a keyspace whose two partitions are on these nodes, and writes to the first. Returns a key of the second.
fn with_an_empty_partition(first: NodeId, second: NodeId) -> (Cluster, String) {
    let mut cluster = Cluster::down(&[first]);
    let layout = &mut cluster.layout;
    layout.nodes.extend([(second, US), (WITNESS, RegionId(3))]);
    layout.partitions = 2;
    let keyspace = layout.keyspaces.get_mut(&PARTITION.keyspace).unwrap();
    keyspace
        .replicas
        .insert(1, BTreeMap::from([(US, vec![second])]));

    let nodes = Vec::from_iter(layout.nodes.keys().copied());
    cluster.start_all(&nodes);
    cluster.reconnect_all();

    let key_in = |index| {
        let mut keys = (0..100).map(|number| format!("k{number}"));
        keys.find(|key| crate::Token::of(key.as_bytes()).partition_index(2) == index)
            .unwrap()
    };
    cluster.must_put(first, &key_in(0), "v");
    (cluster, key_in(1))
}

#[test]
fn a_partition_that_was_empty_waits_with_its_keyspace() {
    for (nodes, begins_cut_off) in [
        (&[A][..], false),
        (&[A], true),
        (&[A, B], false),
        (&[A, B], true),
    ] {
        let (mut cluster, key) = with_an_empty_partition(A, *nodes.last().unwrap());
        cluster.lose_disks(nodes);
        if begins_cut_off {
            cluster.cut(WITNESS, nodes);
            cluster.advance(9 * SECOND);
        }
        cluster.reconnect_all();

        let write = cluster.put(A, &key, "v");
        cluster.advance(SECOND);
        assert!(
            !matches!(cluster.outcome(write), Some(Outcome::Written(_))),
            "{nodes:?}"
        );
        let waiting = nodes
            .iter()
            .flat_map(|id| cluster.present_view(*id).without_data);
        assert_eq!(BTreeSet::from_iter(waiting).len(), 2);
        assert!(cluster.present_view(A).is_available());

        cluster.starts_empty = true;
        for id in nodes {
            cluster.restart(*id);
        }
        cluster.reconnect_all();
        cluster.must_put(A, &key, "v");
    }
}

#[test]
fn a_partition_that_has_kept_its_disk_does_not_wait() {
    let (mut cluster, key) = with_an_empty_partition(A, B);
    cluster.lose_disks(&[A]);
    cluster.reconnect_all();

    cluster.must_put(B, &key, "v");
    assert_eq!(
        cluster.present_view(B).without_data,
        BTreeSet::from([PARTITION])
    );
}
