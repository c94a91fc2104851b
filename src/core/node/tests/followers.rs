//! Followers that apply their logs in batches.

use super::*;

impl Cluster {
    /// Commits two values of the key `k` within a tick. Returns how many entries `C` has yet to apply.
    fn write_twice(&mut self, last: &str) -> u64 {
        for value in ["first", last] {
            self.put(A, "k", value.to_owned());
            self.deliver_messages();
        }
        self.unapplied_entries()
    }

    fn unapplied_entries(&self) -> u64 {
        let applied = |id| self.machines[&id].applier.applied(PARTITION);
        applied(A) - applied(C)
    }

    fn value_of(&self, read: RequestId) -> Bytes {
        match self.outcome(read) {
            Some(Outcome::Read(Data::Value(value), _)) => value.live[0].value.clone(),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_follower_delays_small_entries_until_the_next_tick() {
    let mut cluster = Cluster::before_upgrade(&[A, B, C]);
    assert!(cluster.write_twice("small") > 0);

    cluster.advance(100 * MILLISECOND);
    assert_eq!(cluster.unapplied_entries(), 0);
    assert_eq!(cluster.write_twice(&"large".repeat(10_000)), 0);
}

#[test]
fn a_follower_that_nobody_reads_gets_no_message_about_a_commit() {
    for (mut cluster, expected) in [
        (Cluster::before_upgrade(&[A, B, C]), 2),
        (Cluster::new(&[A, B, C]), 1),
    ] {
        cluster.put(A, "k", "v");

        let mut received = 0;
        while let Some((from, to, message)) = cluster.sent.pop_front() {
            received += usize::from(to == C);
            cluster.input(to, Input::Message(from, message));
        }
        assert_eq!(received, expected);

        cluster.advance(300 * MILLISECOND);
        assert_eq!(cluster.unapplied_entries(), 0);
    }
}

#[test]
fn an_eventual_read_sees_the_delayed_entries_and_ends_the_delays_for_a_while() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.consistency = Some(Consistency::Eventual);
    assert!(cluster.write_twice("delayed") > 0);

    // No time passes.
    let read = cluster.request(C, get("k"));
    cluster.deliver_messages();
    assert_eq!(cluster.value_of(read), "delayed");
    assert_eq!(cluster.write_twice("at once"), 0);

    cluster.advance(11 * SECOND);
    assert!(cluster.write_twice("delayed") > 0);
}

#[test]
fn eventual_reads_wait_only_briefly_for_a_slow_writer() {
    let mut cluster = Cluster::new(&[A, B, C]);
    cluster.consistency = Some(Consistency::Eventual);
    cluster.must_put(A, "k", "old");
    cluster.pause_writer(C);
    cluster.write_twice("new");

    let reads = [(); 2].map(|()| cluster.request(C, get("k")));
    assert_eq!(reads.map(|read| cluster.outcome(read)), [None, None]);

    cluster.advance(200 * MILLISECOND);
    assert_eq!(reads.map(|read| cluster.value_of(read)), ["old", "old"]);
}
