//! The events of a run. Each seed has its own mix of events: some runs are calm, others are dominated by one kind of
//! fault.

use fastrand::Rng;

/// An event.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Event {
    Deliver,
    BeginSync,
    EndSync,
    Tick,
    Propose,
    Read,
    Compact,
    Crash,
    Restart,
    CutLink,
    Heal,
    Disconnect,
    HangDisk,
    Transfer,
    ChangeMembers,
    FetchSnapshot,
    ReadSegment,
}

impl Event {
    /// Whether only leaders can do it.
    pub(crate) fn is_for_leaders(self) -> bool {
        [
            Self::Propose,
            Self::Read,
            Self::Transfer,
            Self::ChangeMembers,
        ]
        .contains(&self)
    }
}

/// How often each event happens in one run.
pub(crate) struct EventMix {
    /// The number of replicas. Not all have to be members.
    pub(crate) replicas: u64,
    /// The number of initial members.
    pub(crate) founders: u64,
    pub(crate) steps: u64,
    /// How many of 256 messages are lost, repeated, or overtake others.
    pub(crate) lost: u8,
    pub(crate) repeated: u8,
    pub(crate) reordered: u8,
    /// Each event, repeated by its weight.
    events: Vec<Event>,
}

impl EventMix {
    pub(crate) fn draw(rng: &mut Rng) -> Self {
        // Usually three to five members, and some replicas that may join.
        let founders = if rng.u8(0..8) == 0 {
            rng.u64(1..=2)
        } else {
            rng.u64(3..=5)
        };
        let replicas = founders + rng.u64(0..=2);
        let mut events = Vec::new();
        // The event, its weight, and whether it is a fault: faults may be absent from a run or more frequent.
        for (event, weight, is_fault) in [
            (Event::Deliver, 560, false),
            (Event::BeginSync, 100, false),
            (Event::EndSync, 100, false),
            (Event::Tick, 100, false),
            (Event::Propose, 80, false),
            (Event::Read, 20, false),
            (Event::Compact, 8, true),
            (Event::Crash, 2, true),
            (Event::Restart, 12, false),
            (Event::CutLink, 3, true),
            (Event::Heal, 10, false),
            (Event::Disconnect, 3, true),
            (Event::HangDisk, 1, true),
            (Event::Transfer, 3, true),
            (Event::ChangeMembers, 6, true),
            (Event::FetchSnapshot, 20, false),
            (Event::ReadSegment, 40, false),
        ] {
            let factor = match (is_fault, rng.u8(0..8)) {
                (true, 0..=1) => 0,
                (true, 2) => 4,
                (true | false, _) => 1,
            };
            events.extend(std::iter::repeat_n(event, weight * factor));
        }
        // Slow disks and slow clocks.
        let mut thin_out = |event, keep: u8| {
            events.retain(|&other| other != event || rng.u8(0..8) < keep);
        };
        thin_out(Event::Tick, 5);
        thin_out(Event::EndSync, 6);
        let mut rare = |most: u8| if rng.bool() { 0 } else { rng.u8(0..=most) };
        let (lost, repeated, reordered) = (rare(40), rare(40), rare(40));
        Self {
            replicas,
            founders,
            steps: 3_000,
            lost,
            repeated,
            reordered,
            events,
        }
    }

    /// From now on, the network is reliable.
    pub(crate) fn stop(&mut self) {
        (self.lost, self.repeated, self.reordered) = (0, 0, 0);
    }

    pub(crate) fn next(&self, rng: &mut Rng) -> Event {
        rng.choice(&self.events).copied().unwrap_or(Event::Tick)
    }
}
