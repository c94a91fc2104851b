//! How fast a leader proposes sweeps, collections and truncations.

use super::*;
use crate::replicate::TRUNCATE_STEP;
use crate::state::{SWEEP_BUDGET, SweepProgress};
use crate::{ChangeLog, Dot, Duration, State};

/// The leader of a single region. Time stands still, and the tests say what is applied.
struct Leader {
    replicator: Replicator,
    state: State,
    garbage_at: Option<Wall>,
    sweeps: SweepProgress,
}

impl Leader {
    fn new() -> Self {
        let settings = Settings {
            changes_kept: Duration::ZERO,
            log_bytes_max: u64::MAX,
            ..Settings::default()
        };
        let mut state = State::empty();
        state.cluster_version = CLUSTER_VERSION;

        Self {
            replicator: Replicator::new(Time(0), US, 1, [], LWW, settings),
            state,
            garbage_at: None,
            sweeps: SweepProgress::default(),
        }
    }

    fn proposals(&mut self) -> Vec<Command> {
        let micros = 10_000_000;
        let moment = ReplicationContext {
            time: Time(micros),
            wall: Wall(micros),
            median: Wall(micros),
            clock: Timestamp { micros, logical: 0 },
        };
        let local = LocalState {
            state: &self.state,
            root: 0,
            garbage_at: self.garbage_at,
            earliest_expiry: None,
            sweeps: self.sweeps,
            written_bytes: 0,
        };
        let mut effects = Vec::new();
        self.replicator.on_state(moment, &local, &mut effects);
        let commands = effects.into_iter().map(|effect| {
            let Effect::Propose(command) = effect else {
                panic!("{effect:?}");
            };
            command
        });
        commands.collect()
    }

    /// How many sweeps it proposes after this many were applied, and this many records written.
    fn sweeps_after(&mut self, applied: usize, written: usize) -> usize {
        self.sweeps.sweeps += applied;
        self.sweeps.written += written;
        let proposals = self.proposals().into_iter();
        proposals.filter(|it| *it == Command::Sweep).count()
    }

    /// The ends of the truncations that it proposes for a log with these changes, each of this many bytes.
    fn truncations(&mut self, changes: std::ops::Range<u64>, change_bytes: u64) -> Vec<u64> {
        let log = ChangeLog {
            start: changes.start,
            bytes: (changes.end - changes.start) * change_bytes,
        };
        self.state.logs.insert(origin(US), log);
        self.state.coverage.applied.add(Dot {
            origin: origin(US),
            number: changes.end,
        });
        let ends = self.proposals().into_iter().map(|command| {
            let Command::TruncateLog { upto, .. } = command else {
                panic!("{command:?}");
            };
            upto
        });
        ends.collect()
    }
}

#[test]
fn sweeps_keep_up_with_the_writes() {
    let mut leader = Leader::new();
    leader.garbage_at = Some(Wall(0));
    assert_eq!(leader.sweeps_after(0, 0), 1);
    assert_eq!(leader.sweeps_after(0, 10), 0, "it is not applied");
    leader.sweeps.is_behind = true;
    assert_eq!(leader.sweeps_after(1, 0), 1);
    assert_eq!(leader.sweeps_after(1, 5 * SWEEP_BUDGET), 6);
    assert_eq!(leader.sweeps_after(0, 1_000 * SWEEP_BUDGET), 58);
    leader.sweeps.is_behind = false;
    assert_eq!(leader.sweeps_after(64, 10), 0, "new garbage can wait");
}

#[test]
fn garbage_that_is_always_due_holds_up_no_collection() {
    let mut leader = Leader::new();
    leader.garbage_at = Some(Wall(0));
    assert_eq!(leader.proposals(), [Command::Sweep]);
    assert!(matches!(leader.proposals()[..], [Command::Collect { .. }]));
}

#[test]
fn truncations_keep_up_with_the_writes_in_short_steps() {
    let mut leader = Leader::new();
    let step = TRUNCATE_STEP;
    assert_eq!(leader.truncations(0..10 * step, 10), [step]);
    assert_eq!(
        leader.truncations(0..11 * step, 10),
        [0; 0],
        "it is not applied"
    );
    let ends = leader.truncations(step..12 * step, 10);
    assert_eq!(ends, [2 * step, 3 * step, 4 * step]);
    assert_eq!(
        leader.truncations(4 * step..12 * step, 1 << 20),
        [4 * step + 4]
    );
}
