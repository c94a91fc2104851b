//! The times that depend on each other: how often nodes greet each other, when one is given up, when a leader is elected, and how long a
//! request waits meanwhile. The assertions at the end fail the build if a change breaks their order.
//!
//! This happens when a leader freezes:
//!
//! | after | counted from | what happens |
//! |---|---|---|
//! | [`NODE_TIMEOUT`] | its last message | the other nodes stop sending it requests, and doubt those that it has |
//! | [`ELECTION_TIMEOUT`] | its last heartbeat | a follower forgets it, and campaigns |
//! | [`RELAY_AFTER`] | that moment | a node that still knows no leader sends its requests through one that does |
//! | [`COMMAND_TIMEOUT`] | the arrival of a Redis command | the command fails if it has found no leader |
//!
//! The election timeout is set in `sterna_consensus`. When a connection counts as ended is decided in `src/net`.
//! A time that concerns only one mechanism stands in the file of that mechanism.

use sterna_consensus::ELECTION_TICKS;

use crate::Duration;

/// The interval of [`Input::Tick`](crate::node::Input::Tick), and the tick of Raft. Deadlines are checked at each tick.
pub const TICK: Duration = Duration::from_millis(100);
/// A node gets a tick more often than this, unless its process is paused.
pub(super) const STEP_GAP_MAX: Duration = Duration::from_millis(150);
/// If a deadline has passed for longer than this, and no tick has noticed, the process has been paused.
pub(super) const PAUSED_AFTER: Duration = Duration::from_millis(400);

/// How often a node greets the others of its region, in ticks. As often as heartbeats, so that both share packets.
pub(super) const HELLO_TICKS: u64 = 2;
/// How often it greets those of other regions, in ticks, if it leads no strong partition.
pub(super) const FAR_HELLO_TICKS: u64 = 4;
/// What a neighbour has sent with its greetings, such as the delay of its disk, no longer holds if it is not repeated for this long.
pub(super) const GREETING_LIFE: Duration = Duration::from_secs(1);
/// A node's claim to lead a Redis partition, which it repeats with each greeting, expires after this time.
pub(super) const LEADER_HINT_LIFE: Duration = Duration::from_millis(700);
/// Clients are sent to a leader that has led for this long. By then its own endpoint knows that, and does not send them back.
pub(super) const STEADY_AFTER: Duration = Duration::from_millis(500);

/// A node that has sent nothing for this long gets no requests, even if its connection is open: its process may be
/// frozen. This is noticed at the next tick, early enough for a client that waits 0.6 s.
pub(super) const NODE_TIMEOUT: Duration = Duration::from_millis(450);
/// Replaces [`NODE_TIMEOUT`] for a node in another region.
pub(super) const FAR_NODE_TIMEOUT: Duration = Duration::from_secs(1);
/// A neighbour hears this node again if it has sent other messages for this long without saying that it does not.
pub(super) const UNHEARD_LIFE: Duration = Duration::from_millis(250);

/// A follower campaigns when its leader has been silent for about this long.
const ELECTION_TIMEOUT: Duration = ticks(ELECTION_TICKS);
/// The election timeout of a strong partition is this many times as long, because its members are in several regions.
pub(super) const FAR_ELECTION_FACTOR: u64 = 2;
/// If a node cannot reach a leader for this long, it sends requests through another replica. Most elections take less.
pub(super) const RELAY_AFTER: Duration = Duration::from_millis(500);
/// After a start, `eventual` reads wait this many ticks for a leader, who says which entries of the log are committed.
pub(super) const FIRST_LEADER_TICKS: u64 = 10;
/// After a leader has begun to hand over, its commands wait for its successor for this long.
pub(super) const SUCCESSOR_WITHIN: Duration = Duration::from_secs(1);
/// A node must be up for this long before it is given leaderships. And the leader of a strong partition leads for this long before it
/// hands over, so that clients do not wait for an election and a transfer in a row.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(3);
/// A group may have lost its quorum after this long without a leader.
pub(super) const QUORUM_LOST_AFTER: Duration = Duration::from_secs(5);

/// How long an attempt of a Redis command waits for a leader. Jedis has the shortest client timeout, two seconds, and closes the
/// connection unless it gets a reply or an error by then.
pub const COMMAND_TIMEOUT: Duration = Duration::from_millis(1_900);
/// A Redis command may have waited at a busy leader beyond its timeout. It still gets this long for an election and a trace.
pub(super) const FAILOVER_TIME_MIN: Duration = Duration::from_millis(1_300);
/// A request with more time than this can wait a little longer for a reveal.
pub(super) const URGENT_WITHIN: Duration = Duration::from_millis(400);
/// How long after its deadline a forwarded request may still be answered.
pub(super) const ANSWER_GRACE: Duration = Duration::from_millis(500);
/// How long after its deadline the caller of a request waits for the node. Then it gives up by itself, without a fence.
pub const CALLER_GRACE: Duration = Duration::from_secs(1);

const fn ticks(count: u64) -> Duration {
    Duration::from_millis(count * TICK.subsec_millis() as u64)
}

const fn assert_shorter(shorter: Duration, longer: Duration) {
    assert!(shorter.as_millis() < longer.as_millis());
}

const fn assert_at_most(time: Duration, limit: Duration) {
    assert!(time.as_millis() <= limit.as_millis());
}

const _: () = {
    // A tick that is a little late is no pause.
    assert_shorter(TICK, STEP_GAP_MAX);
    assert_shorter(STEP_GAP_MAX, PAUSED_AFTER);

    // One lost message must not count as silence, or end what the messages repeat. `Unheard` is repeated at each tick.
    assert_shorter(ticks(2 * HELLO_TICKS), NODE_TIMEOUT);
    assert_shorter(ticks(2 * HELLO_TICKS), LEADER_HINT_LIFE);
    assert_shorter(ticks(2 * FAR_HELLO_TICKS), FAR_NODE_TIMEOUT);
    assert_shorter(ticks(2 * FAR_HELLO_TICKS), GREETING_LIFE);
    assert_shorter(ticks(2), UNHEARD_LIFE);

    // Requests must not keep going to a silent leader for longer than its followers wait for it.
    let far_election = ticks(ELECTION_TICKS * FAR_ELECTION_FACTOR);
    assert_at_most(NODE_TIMEOUT, ELECTION_TIMEOUT);
    assert_at_most(FAR_NODE_TIMEOUT, far_election);

    // A node concludes nothing from the lack of a leader before an election has had its chance. The graver the step, the later it comes.
    assert_at_most(ELECTION_TIMEOUT, RELAY_AFTER);
    assert_shorter(ELECTION_TIMEOUT, ticks(FIRST_LEADER_TICKS));
    assert_shorter(ELECTION_TIMEOUT, SUCCESSOR_WITHIN);
    assert_shorter(far_election, STABLE_AFTER);
    assert_shorter(far_election.saturating_mul(2), QUORUM_LOST_AFTER);

    // A client that waits 0.6 s is still there at the tick that gives a frozen node up.
    assert_shorter(
        NODE_TIMEOUT,
        Duration::from_millis(600).saturating_sub(TICK),
    );

    // A command outlasts a failover with a split vote. If it was sent just when the leader froze, it still ends in time for Jedis.
    assert_shorter(ELECTION_TIMEOUT.saturating_mul(2), FAILOVER_TIME_MIN);
    assert_shorter(
        NODE_TIMEOUT,
        COMMAND_TIMEOUT.saturating_sub(FAILOVER_TIME_MIN),
    );

    // The leader gives up first, at its next tick, because only it can know that a request had no effect. Then the client's node gives
    // up, and fences the request off. The caller comes last. If it has given up, the request counts as abandoned, and never begins.
    assert_shorter(TICK, ANSWER_GRACE);
    assert_shorter(ANSWER_GRACE.saturating_add(TICK), CALLER_GRACE);
    assert_shorter(PAUSED_AFTER, CALLER_GRACE);
};
