//! What regions exchange for each write: batches and acknowledgements.

use super::*;

fn is_batch(message: &Message) -> bool {
    matches!(message, Message::Link(LinkMessage::Segment(..)))
}

fn is_status(message: &Message) -> bool {
    matches!(message, Message::Region { message, .. } if message.status().is_some())
}

impl Cluster {
    /// Two nodes in two regions. Their last tick was just now, and has found `busy` nodes with many writes.
    fn after_writes(busy: &[NodeId]) -> Self {
        let mut cluster = Self::in_two_regions(&[A], &[D]);
        for id in busy {
            for _ in 0..Settings::default().beat_entries_min {
                cluster.put(*id, "earlier", "v");
                cluster.deliver_messages();
            }
        }
        cluster.advance(100 * MILLISECOND);
        cluster
    }

    /// Delivers all messages, and returns how many of them were of a kind.
    fn count_sent(&mut self, is_counted: fn(&Message) -> bool) -> usize {
        let mut count = 0;
        while let Some((from, to, message)) = self.sent.pop_front() {
            count += usize::from(is_counted(&message));
            self.input(to, Input::Message(from, message));
        }
        count
    }

    /// Commits so many writes at `A`, one after the other. Returns how many messages of a kind that has caused.
    fn write_and_count(&mut self, writes: usize, is_counted: fn(&Message) -> bool) -> usize {
        let count_for = |number| {
            self.put(A, &format!("k{number}"), "v");
            self.count_sent(is_counted)
        };
        (0..writes).map(count_for).sum()
    }

    fn has_converged(&self) -> bool {
        let root = |id| self.machines[&id].node.applied(PARTITION).map(|it| it.root);
        root(A) == root(D)
    }
}

#[test]
fn a_node_with_few_writes_sends_each_at_once() {
    let mut cluster = Cluster::after_writes(&[]);
    assert_eq!(cluster.write_and_count(5, is_batch), 5);
    assert!(cluster.has_converged());
    assert_eq!(cluster.machine(A).node.flush_at(), None);
}

#[test]
fn a_busy_node_sends_one_batch_at_the_next_beat() {
    let mut cluster = Cluster::after_writes(&[A]);
    assert_eq!(cluster.write_and_count(5, is_batch), 0);

    let beat = cluster.now + 20 * MILLISECOND;
    assert_eq!(cluster.machine(A).node.flush_at(), Some(Time(beat)));

    cluster.now = beat;
    cluster.input(A, Input::Tick);
    assert_eq!(cluster.count_sent(is_batch), 1);
    assert!(cluster.has_converged());
    assert_eq!(cluster.machine(A).node.flush_at(), None);
}

#[test]
fn a_busy_node_merges_with_its_next_write_or_else_at_the_beat() {
    for has_write in [true, false] {
        let mut cluster = Cluster::after_writes(&[D]);
        cluster.write_and_count(3, is_batch);
        assert_eq!(cluster.machine(D).node.services.merges.counts(), (0, 3));

        if has_write {
            cluster.put(D, "own", "v");
        } else {
            cluster.advance(20 * MILLISECOND);
        }
        assert_eq!(cluster.machine(D).node.services.merges.counts(), (0, 0));
    }
}

#[test]
fn a_waiting_client_and_a_full_batch_skip_the_beat_at_both_ends() {
    let mut cluster = Cluster::after_writes(&[A, D]);
    cluster.consistency = Some(Consistency::AllRegions);
    let write = cluster.put(A, "awaited", "v");
    cluster.deliver_messages();
    assert!(matches!(cluster.outcome(write), Some(Outcome::Written(_))));

    // The size of a batch is estimated from earlier changes, so the first large value may wait for one beat.
    let mut cluster = Cluster::after_writes(&[A, D]);
    for number in 0..5 {
        cluster.put(A, &format!("large{number}"), vec![0; 900_000]);
    }
    cluster.advance(20 * MILLISECOND);
    assert!(cluster.has_converged());
}

#[test]
fn merges_are_acknowledged_when_half_of_the_batches_in_flight_are_used() {
    let mut cluster = Cluster::after_writes(&[]);
    let half = Settings::default().pages_in_flight_max / 2;

    // The first message of a stream is answered at once, before it is merged.
    assert_eq!(cluster.write_and_count(1, is_status), 1);
    assert_eq!(cluster.write_and_count(half - 2, is_status), 0);
    assert_eq!(cluster.write_and_count(1, is_status), 1);

    // No time passes, so the sender never has the periodic status.
    assert_eq!(cluster.write_and_count(4 * half, is_status), 4);
    assert!(cluster.has_converged());
}
