//! Holds published messages: at the publisher's node until it knows which changes they follow, and at the subscriber's node until
//! its region has these. Each queue keeps its order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use crate::node::protocol::{Bundle, Changes, Publication};
use crate::{Duration, KeyspaceId, NodeId, Time, VersionVector};

/// After this time, a message goes on without its writes, which may be lost.
const HOLD_MAX: Duration = Duration::from_mins(1);
/// The publisher's node waits only for its own region, where an election takes far less.
const ASK_MAX: Duration = Duration::from_secs(10);
/// The partitions are asked for the changes of so many bundles at once.
const LOOKAHEAD: usize = 64;
/// A message also goes on if this many bytes wait behind it. A subscriber must be able to take all at once.
const HELD_BYTES_MAX: usize = 16 << 20;
/// A bundle of this size gets no further messages.
const BUNDLE_BYTES_FULL: usize = 256 << 10;

/// A queue that knows when its first item has waited too long.
#[derive(Debug)]
struct Held<T> {
    items: VecDeque<(Time, usize, T)>,
    bytes: usize,
}

impl<T> Default for Held<T> {
    fn default() -> Self {
        Self {
            items: VecDeque::new(),
            bytes: 0,
        }
    }
}

impl<T> Held<T> {
    fn push(&mut self, now: Time, bytes: usize, item: T) {
        self.bytes += bytes;
        self.items.push_back((now, bytes, item));
    }

    fn first(&self) -> Option<&T> {
        self.items.front().map(|(.., item)| item)
    }

    fn pop(&mut self) -> Option<T> {
        let (_, bytes, item) = self.items.pop_front()?;
        self.bytes -= bytes;
        Some(item)
    }

    fn is_overdue(&self, now: Time, limit: Duration) -> bool {
        self.items.front().is_some_and(|(at, bytes, _)| {
            now.since(*at) > limit || self.bytes - bytes > HELD_BYTES_MAX
        })
    }
}

/// A message for other regions.
#[derive(Debug)]
pub(super) struct Outgoing {
    pub(super) publication: Publication,
    pub(super) nodes: BTreeSet<NodeId>,
    pub(super) follows_writes: bool,
}

/// Messages that leave for one node together.
#[derive(PartialEq, Eq, Debug, Default)]
pub(super) struct Departure {
    pub(super) publications: Vec<Publication>,
    pub(super) follows_writes: bool,
}

/// The messages of one keyspace at their publisher's node. They leave in *rounds*: each asks the written partitions once.
#[derive(Debug, Default)]
pub(super) struct Outbound {
    held: Held<Outgoing>,
    /// The partitions that publishers have written since they were last asked.
    pub(super) written: BTreeSet<u16>,
    /// The partitions that have not answered this round.
    unanswered: BTreeSet<u16>,
    /// Those of them for which a request is under way.
    asked: BTreeSet<u16>,
    /// How many of the held messages belong to this round.
    round_length: usize,
    /// The last answers.
    pub(super) known: Changes,
}

impl Outbound {
    pub(super) fn push(&mut self, now: Time, message: Outgoing) {
        self.held.push(now, message.publication.size(), message);
    }

    /// Whether a message will leave although its changes are not known.
    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.held.is_overdue(now, ASK_MAX)
    }

    /// A partition has said which changes of this region it has. `None` if it must be asked again.
    pub(super) fn on_answer(
        &mut self,
        (keyspace, partition): (KeyspaceId, u16),
        changes: Option<VersionVector>,
    ) {
        self.asked.remove(&partition);
        let Some(changes) = changes else { return };
        self.unanswered.remove(&partition);

        // When a keyspace grows, it gets a new id, and all regions have the changes under the old one.
        self.known.retain(|(known, _), _| *known == keyspace);
        self.known.insert((keyspace, partition), changes);
    }

    /// Takes the messages that may leave, bundled for each node.
    pub(super) fn take_bundles(&mut self, now: Time) -> Vec<(NodeId, Departure)> {
        let mut bundles = Vec::new();
        let mut open: BTreeMap<NodeId, Departure> = BTreeMap::new();
        let mut bytes = 0;

        while let Some(message) = self.pop_ready(now) {
            for node in message.nodes {
                let bundle = open.entry(node).or_default();
                bundle.follows_writes |= message.follows_writes;
                bundle.publications.push(message.publication.clone());
            }

            bytes += message.publication.size();
            if bytes >= BUNDLE_BYTES_FULL {
                bundles.extend(std::mem::take(&mut open));
                bytes = 0;
            }
        }

        bundles.extend(open);
        bundles
    }

    fn pop_ready(&mut self, now: Time) -> Option<Outgoing> {
        // Later messages must not wait for the same silent partitions again.
        let is_overdue = self.is_overdue(now);
        if is_overdue {
            self.unanswered.clear();
        }

        let must_wait = self.held.first()?.follows_writes && !is_overdue;
        if must_wait && self.round_length == 0 && self.unanswered.is_empty() {
            self.round_length = self.held.items.len();
            self.unanswered = std::mem::take(&mut self.written);
        }

        if must_wait && !self.unanswered.is_empty() {
            return None;
        }
        self.round_length = self.round_length.saturating_sub(1);
        self.held.pop()
    }

    /// Takes the partitions that must be asked now.
    pub(super) fn take_unasked(&mut self) -> BTreeSet<u16> {
        let unasked = &self.unanswered - &self.asked;
        self.asked.extend(&unasked);
        unasked
    }
}

/// The messages of one keyspace and region at a subscriber's node.
#[derive(Debug, Default)]
pub(super) struct Inbound {
    held: Held<Bundle>,
    /// What this region is known to have, or is no longer waited for.
    arrived: Changes,
    asked: BTreeSet<(KeyspaceId, u16)>,
}

impl Inbound {
    pub(super) fn push(&mut self, now: Time, bundle: Bundle) {
        self.held.push(now, bundle.size(), bundle);
    }

    /// Whether a message will be delivered before its changes.
    pub(super) fn is_overdue(&self, now: Time) -> bool {
        self.held.is_overdue(now, HOLD_MAX) && self.missing(1).next().is_some()
    }

    /// A partition has these changes. `None` if it must be asked again.
    pub(super) fn on_answer(
        &mut self,
        partition: (KeyspaceId, u16),
        changes: Option<VersionVector>,
    ) {
        self.asked.remove(&partition);
        if let Some(changes) = changes {
            self.arrived.entry(partition).or_default().join(&changes);
        }
    }

    /// Takes the next messages, if they may be delivered.
    pub(super) fn pop_ready(&mut self, now: Time) -> Option<Vec<Publication>> {
        if self.missing(1).next().is_some() && !self.held.is_overdue(now, HOLD_MAX) {
            return None;
        }

        // Later messages must not wait for the same lost changes again.
        let bundle = self.held.pop()?;
        for (partition, changes) in &bundle.after {
            self.arrived.entry(*partition).or_default().join(changes);
        }
        Some(bundle.publications)
    }

    /// Takes the changes for which the partitions must be asked now.
    pub(super) fn take_unasked(&mut self) -> Changes {
        let mut unasked = Changes::new();
        for (partition, changes) in self.missing(LOOKAHEAD) {
            if !self.asked.contains(partition) {
                unasked.entry(*partition).or_insert_with(|| changes.clone());
            }
        }

        self.asked.extend(unasked.keys());
        unasked
    }

    /// What the first `count` bundles wait for.
    fn missing(&self, count: usize) -> impl Iterator<Item = (&(KeyspaceId, u16), &VersionVector)> {
        let needed = self
            .held
            .items
            .iter()
            .take(count)
            .flat_map(|(.., bundle)| &bundle.after);
        needed.filter(|(partition, changes)| {
            self.arrived
                .get(partition)
                .is_none_or(|arrived| !arrived.includes(changes))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Dot, Origin, RegionId};

    const PARTITION: (KeyspaceId, u16) = (KeyspaceId(1), 0);

    fn changes(number: u64) -> VersionVector {
        let origin = Origin {
            region: RegionId(1),
            incarnation: 1,
        };
        [Dot { origin, number }].into_iter().collect()
    }

    fn publication(bytes: usize) -> Publication {
        Publication {
            keyspace: PARTITION.0,
            is_sharded: false,
            channel: "c".into(),
            message: vec![0; bytes].into(),
        }
    }

    fn bundle(after: u64, bytes: usize) -> Bundle {
        Bundle {
            after: Changes::from([(PARTITION, changes(after))]),
            publications: vec![publication(bytes)],
        }
    }

    #[test]
    fn lost_changes_delay_messages_only_once() {
        let mut inbound = Inbound::default();
        inbound.push(Time(0), bundle(1, 1));
        assert!(inbound.pop_ready(Time(0).after(HOLD_MAX)).is_none());

        let later = Time(1).after(HOLD_MAX);
        inbound.push(later, bundle(1, 1));
        inbound.push(later, bundle(2, 1));
        assert!(inbound.is_overdue(later));
        assert_eq!(std::iter::from_fn(|| inbound.pop_ready(later)).count(), 2);
    }

    #[test]
    fn a_full_queue_lets_its_first_message_go() {
        let mut inbound = Inbound::default();
        inbound.push(Time(0), bundle(1, HELD_BYTES_MAX));
        assert!(inbound.pop_ready(Time(0)).is_none());

        inbound.push(Time(0), bundle(2, HELD_BYTES_MAX));
        assert_eq!(std::iter::from_fn(|| inbound.pop_ready(Time(0))).count(), 1);
    }

    #[test]
    fn a_new_message_does_not_leave_with_the_overdue_ones() {
        let mut outbound = Outbound::default();
        let mut departed = 0;
        for (partition, now) in (0..).zip([Time(0), Time(0), Time(1).after(ASK_MAX)]) {
            let message = Outgoing {
                publication: publication(1),
                nodes: [NodeId(7)].into(),
                follows_writes: true,
            };
            outbound.written.insert(partition);
            outbound.push(now, message);
            departed += std::iter::from_fn(|| outbound.pop_ready(now)).count();
        }

        assert_eq!(departed, 2);
        assert!(outbound.take_unasked().contains(&2));
    }

    #[test]
    fn an_answer_serves_only_the_messages_from_before_its_question() {
        let mut outbound = Outbound::default();
        for bytes in [1, 2] {
            outbound.written.insert(PARTITION.1);
            let nodes = BTreeSet::from([NodeId(7)]);
            outbound.push(
                Time(0),
                Outgoing {
                    publication: publication(bytes),
                    nodes,
                    follows_writes: true,
                },
            );
            assert_eq!(outbound.take_bundles(Time(0)), []);
        }

        for (number, bytes) in [(5, 1), (6, 2)] {
            assert_eq!(outbound.take_unasked().len(), 1);
            outbound.on_answer(PARTITION, Some(changes(number)));
            let expected = Departure {
                publications: vec![publication(bytes)],
                follows_writes: true,
            };
            assert_eq!(outbound.take_bundles(Time(0)), [(NodeId(7), expected)]);
            assert_eq!(outbound.known[&PARTITION], changes(number));
        }
    }
}
