//! Replicas that need a snapshot.

use sterna_consensus::{LogStart, LogWrite, Persist};

use super::*;
use crate::Read as _;
use crate::state::ReplicaWipe;

fn is_snapshot(message: &Message) -> bool {
    matches!(message, Message::Snapshot { .. })
}

fn is_fetching(report: &Report) -> bool {
    matches!(report, Report::FetchingSnapshot(..))
}

/// Returns three nodes. The third was down while the leader compacted its log, and needs a snapshot. Its chunks are
/// held.
fn with_late_node() -> Cluster {
    let mut cluster = Cluster::new(&[A, B, C]);
    let (disk, store) = cluster.stop(C);
    cluster.overflow_logs(A);
    cluster.is_held = is_snapshot;
    cluster.start_on(C, disk, store);
    cluster.advance(500 * MILLISECOND);
    assert_eq!(cluster.count(is_fetching), 1);
    cluster
}

/// Delivers the oldest held chunk.
fn deliver(cluster: &mut Cluster) {
    let (from, to, chunk) = cluster.held.pop_front().expect("a chunk of a snapshot");
    cluster.input(to, Input::Message(from, chunk));
    cluster.deliver_messages();
}

fn deliver_all(cluster: &mut Cluster) {
    while !cluster.held.is_empty() {
        deliver(cluster);
    }
    cluster.advance(500 * MILLISECOND);
}

fn is_whole(cluster: &Cluster, id: NodeId) -> bool {
    let store = &cluster.machines[&id].store;
    let go_on = &mut |_| std::ops::ControlFlow::Continue(());
    crate::state::audit(PARTITION, 1, store, go_on).is_ok()
}

/// Nobody knows whether the snapshot contains the write.
#[test]
fn a_write_below_an_installed_snapshot_is_unknown() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.cut(A, &[B, C]);
    let write = cluster.put(A, "k", "v");
    cluster.advance(2 * SECOND);
    cluster.overflow_logs(B);
    assert_eq!(cluster.outcomes.get(&write), None);
    cluster.cuts.clear();
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.count(is_fetching), 1);
    assert_eq!(cluster.outcomes.get(&write), Some(&Outcome::Unknown));
    assert!(cluster.is_equal());
}

#[test]
fn the_next_chunk_is_requested_while_one_is_written_but_not_while_two_are() {
    let mut cluster = with_late_node();
    cluster.pause_writer(C);

    deliver(&mut cluster);
    assert_eq!(cluster.held.len(), 1);
    deliver(&mut cluster);
    cluster.advance(500 * MILLISECOND);
    assert_eq!(cluster.held.len(), 0);

    cluster.apply(C);
    cluster.deliver_messages();
    deliver_all(&mut cluster);
    assert!(cluster.is_equal());
}

/// The replica has started again, and a chunk of the first snapshot arrives late.
#[test]
fn chunks_of_two_snapshots_are_not_mixed() {
    let mut cluster = with_late_node();
    deliver(&mut cluster);
    let old = cluster.held.pop_front().expect("the second part");
    for number in 0..20 {
        cluster.put(A, &format!("large-{number}"), vec![1; 1_000_000]);
        cluster.deliver_messages();
    }
    cluster.restart(C);
    cluster.advance(SECOND);
    deliver(&mut cluster);
    cluster.held.push_front(old);
    deliver_all(&mut cluster);
    assert_eq!(restarts(&cluster), [RestartCause::SnapshotDropped]);

    deliver_all(&mut cluster);
    assert!(cluster.is_equal());
    assert!(is_whole(&cluster, C));
}

/// The first chunk of the first snapshot arrives late, and after it the first chunk of the second.
#[test]
fn a_late_first_chunk_does_not_begin_another_snapshot() {
    let mut cluster = with_late_node();
    for number in 0..20 {
        cluster.put(A, &format!("large-{number}"), vec![1; 1_000_000]);
        cluster.deliver_messages();
    }
    cluster
        .machine(A)
        .node
        .replicas
        .values_mut()
        .for_each(Replica::drop_sent_snapshots);
    cluster.advance(3 * SECOND);
    assert!(cluster.held.len() > 1);
    deliver_all(&mut cluster);
    cluster.advance(5 * SECOND);
    deliver_all(&mut cluster);
    assert!(cluster.is_equal());
    assert!(is_whole(&cluster, C));
}

/// Otherwise the log would not reach back to the snapshot, and another one would be needed.
#[test]
fn the_log_waits_for_whoever_fetches_a_snapshot() {
    let mut cluster = with_late_node();
    let mut chunks = 0;
    while !cluster.held.is_empty() {
        cluster.put(A, "more", vec![2; 1_000_000]);
        deliver(&mut cluster);
        chunks += 1;
    }
    assert!(chunks > 17, "{chunks}");
    cluster.advance(500 * MILLISECOND);
    assert!(cluster.is_equal());
    assert_eq!(cluster.count(is_fetching), 1);
}

fn restarts(cluster: &Cluster) -> Vec<RestartCause> {
    let causes = cluster.reports.iter().filter_map(|(_, report)| {
        let Report::SnapshotRestarted(_, cause) = report else {
            return None;
        };
        Some(*cause)
    });
    causes.collect()
}

/// The third node has 14 of 20 chunks, and the next one is lost.
fn at_70_percent() -> Cluster {
    let mut cluster = with_late_node();
    for _ in 0..14 {
        deliver(&mut cluster);
    }
    cluster.held.clear();
    cluster
}

#[test]
fn a_copy_goes_on_after_a_cut_unless_its_sender_has_given_up() {
    for (seconds, wanted) in [
        (3, &[][..]),
        (590, &[]),
        (610, &[RestartCause::SnapshotDropped]),
    ] {
        let mut cluster = at_70_percent();
        cluster.cut(C, &[A, B]);
        cluster.now += (seconds - 3) * SECOND;
        cluster.advance(3 * SECOND);

        cluster.cuts.clear();
        cluster.advance(SECOND);
        deliver_all(&mut cluster);
        assert_eq!(restarts(&cluster), wanted, "{seconds} s");
        assert!(cluster.is_equal() && is_whole(&cluster, C));
    }
}

/// The writes meanwhile are three times the partition, and the new leader has to keep them.
#[test]
fn a_copy_goes_on_under_a_new_leader() {
    let mut cluster = at_70_percent();
    cluster.advance(SECOND);
    for _ in 0..3 {
        cluster.fill(A);
    }

    cluster.stall_store(A);
    cluster.advance(11 * SECOND);
    assert_eq!(cluster.leader(), Some(B));

    deliver_all(&mut cluster);
    assert_eq!(restarts(&cluster), []);
    assert!(cluster.is_equal() && is_whole(&cluster, C));
}

#[test]
fn few_chunks_are_repeated_on_a_link_that_needs_five_seconds_for_each() {
    let mut cluster = with_late_node();
    let mut chunks = 0;
    while !cluster.held.is_empty() {
        cluster.advance(5 * SECOND);
        deliver(&mut cluster);
        chunks += 1;
        assert!(chunks <= 25);
    }

    cluster.advance(SECOND);
    assert_eq!(restarts(&cluster), []);
    assert!(cluster.is_equal());
}

#[test]
fn a_copy_shows_its_progress_and_why_it_cannot_end() {
    let mut cluster = at_70_percent();
    cluster.advance(SECOND);
    let shown = cluster.view_of(C).catching_up[&PARTITION];
    assert_eq!(
        (shown.copied_bytes / 1_000_000, shown.is_stuck),
        (14, false)
    );

    cluster.overflow_logs(A);
    cluster.advance(3 * SECOND);
    let shown = cluster.view_of(C).catching_up[&PARTITION];
    assert_eq!(
        (shown.restarts, shown.restart_cause),
        (1, Some(RestartCause::LogTooShort))
    );
    assert!(shown.is_stuck);

    deliver_all(&mut cluster);
    assert!(cluster.view_of(C).catching_up.is_empty());
}

/// The leader sent the message before it knew that the replica has a snapshot.
#[test]
fn a_replica_that_has_caught_up_fetches_no_snapshot() {
    let mut cluster = with_late_node();
    deliver_all(&mut cluster);
    assert!(cluster.is_equal());
    cluster.advance(5 * SECOND);
    let raft = cluster.machine(A).node.replicas[&PARTITION].raft();
    let term = raft.expect("a group").term();
    let late = sterna_consensus::Message {
        term,
        body: Body::SnapshotNeeded {
            round: 1,
            log_start: 10,
        },
    };
    let late = Message::Consensus(ConsensusMessages {
        clock: Timestamp::ZERO,
        messages: vec![(PARTITION, late)],
    });
    cluster.input(C, Input::Message(A, late));
    assert_eq!(cluster.count(is_fetching), 1);
}

/// The other two nodes are a majority, and one of them has the whole state.
#[test]
fn a_snapshot_goes_on_when_its_sender_dies() {
    let mut cluster = with_late_node();
    deliver(&mut cluster);
    cluster.stop(A);
    cluster.held.clear();
    cluster.is_held = |_| false;
    cluster.advance(10 * SECOND);
    assert_eq!(cluster.leader(), Some(B));
    cluster.must_put(C, "k", "v");
    assert!(cluster.is_equal());
    assert!(is_whole(&cluster, C));
}

/// The next leader still has the whole log, so it sends no snapshot. Its entries must be applied to an empty state.
#[test]
fn nothing_is_left_of_half_a_snapshot() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let machine = cluster.machine(A);
    let chunk = snapshot_chunk(PARTITION, 1, SnapshotCursor::default(), 1, &machine.store);
    let (items, _) = chunk.unwrap();
    assert_eq!(items.len(), 1);
    let forgotten = Persist {
        log_start: Some(LogStart::default()),
        log: Some(LogWrite::default()),
        ..Persist::default()
    };
    let machine = cluster.machine(C);
    machine.store.write_log(PARTITION, forgotten);
    machine.write(vec![
        StoreOp::Clear(PARTITION),
        StoreOp::Install(PARTITION, items),
    ]);
    let (disk, store) = cluster.stop(C);
    cluster.stop(A);
    cluster.start_on(C, disk, store);
    cluster.advance(2 * SECOND);
    assert_eq!(cluster.leader(), Some(B));
    assert!(cluster.is_equal());
    assert!(is_whole(&cluster, C));
}

/// This includes tombstones and idempotency keys.
#[test]
fn a_snapshot_has_everything_that_commands_read() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    let delete = Write::new(Bytes::from("k"), WriteOp::Delete { context: None });
    let mut add = Write::new(Bytes::from("n"), WriteOp::Add(1));
    add.idempotency = Some(crate::IdempotencyKey {
        id: 7,
        expires: Wall(u64::MAX),
    });
    for write in [delete, add] {
        cluster.request(A, Operation::Write(Box::new(write)));
    }
    cluster.advance(300 * MILLISECOND);
    let (items, next) = snapshot_chunk(
        PARTITION,
        1,
        SnapshotCursor::default(),
        1 << 20,
        &cluster.machine(A).store,
    )
    .unwrap();
    assert!(next.is_none());
    let machine = cluster.machine(C);
    let mut before = machine.store.clone();
    let first_record = items[..1].to_vec();
    machine.write(vec![StoreOp::Install(PARTITION, items)]);
    // The snapshot equals what this replica has applied from the log, apart from the mark of a copy.
    ReplicaWipe::note_copy(PARTITION, &mut before);
    assert_eq!(machine.store, before);
    machine.write(vec![StoreOp::Clear(PARTITION)]);

    // With that mark, a restart finds half a copy, which has no metadata yet.
    assert!(!ReplicaWipe::is_needed(PARTITION, &machine.store).unwrap());
    machine.write(vec![StoreOp::Install(PARTITION, first_record)]);
    assert!(ReplicaWipe::is_needed(PARTITION, &machine.store).unwrap());

    machine.write(vec![StoreOp::Clear(PARTITION)]);
    let rest = crate::Span::prefix(&[]);
    let mut names = Vec::new();
    for space in crate::ColumnFamily::ALL {
        let visit = &mut |name: &[u8], _: &Bytes| {
            names.push(name.to_vec());
            std::ops::ControlFlow::Continue(())
        };
        machine.store.range(space, &rest, visit).unwrap();
    }
    assert!(names.is_empty(), "{names:?}");
}

#[test]
fn a_node_stays_ready_while_the_disk_of_another_is_replaced() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.must_put(A, "k", "v");
    cluster.stop(C);

    // B has the changes of the members in its log, but has yet to apply them.
    cluster.pause_writer(B);
    cluster.start_on(C, DiskId(99), Memory::default());
    for _ in 0..30 {
        cluster.advance(100 * MILLISECOND);
        assert!(cluster.view_of(B).is_available());
    }
    assert!(cluster.view_of(C).is_available());
}
