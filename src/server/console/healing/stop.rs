//! Answers a stop hook: whether this node may stop, and whether it is its turn. See [`StopQueue`](sterna_placement::healing::StopQueue).

use std::collections::BTreeSet;
use std::sync::{self, PoisonError};

use sterna_core::Duration;
use sterna_placement::healing::{Group, GroupId, Need, StopVerdict};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::api::NodeHandle;
use crate::console::{Console, survey};

/// This node asks at most so often whether it may stop, however many callers want to know. They need no credentials.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Nodes that ask at the same moment need a few surveys to agree on their order. A caller waits for so many, even if its time is over.
const SURVEYS_TO_AGREE: usize = 4;

/// What the callers at this node share.
#[derive(Debug, Default)]
pub(in crate::console) struct StopCallers {
    /// How many are waiting for an answer.
    count: sync::Mutex<usize>,
    /// When the last survey began, and its answer.
    last: Mutex<Option<(Instant, Option<Refusal>)>>,
}

/// Why a node may not stop. It names nothing, because anybody may ask.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Refusal {
    /// So many partitions would fail for this cause, which is the gravest that any has.
    Needed(Need, usize),
    /// So many partitions have fewer than three replicas. Waiting does not change that.
    Unreplicated(usize),
    /// Another node has asked first.
    Queued,
}

/// Counts a caller until it has its answer, or has hung up.
struct Waiting<'a, N: NodeHandle>(&'a Console<N>);

impl Refusal {
    /// Sums up the groups that need a node.
    pub(super) fn of<'a>(
        needs: impl Iterator<Item = (&'a GroupId, &'a Group, Need)>,
    ) -> Option<Self> {
        let (few, others): (Vec<_>, Vec<_>) = needs.partition(|(_, it, _)| it.is_unreplicated());
        let needs = others.iter().map(|(_, _, need)| *need);

        match needs.clone().min() {
            Some(gravest) => {
                let count = needs.filter(|it| *it == gravest).count();
                Some(Self::Needed(gravest, count))
            }
            None if few.is_empty() => None,
            None => Some(Self::Unreplicated(few.len())),
        }
    }
}

/// Why this node may not stop. Waits up to `wait` until it may.
pub(crate) async fn refusal_to_stop<N: NodeHandle>(
    first: &Console<N>,
    wait: Duration,
) -> Option<Refusal> {
    let _waiting = Waiting::begin(first);
    let until = Instant::now() + wait;
    let mut surveys_left = SURVEYS_TO_AGREE;

    let mut console = first.with_api(first.api.clone());
    loop {
        console = console.refreshed().unwrap_or(console);
        let found = fresh_refusal(&console).await;

        match found {
            None | Some(Refusal::Unreplicated(_)) => return found,
            Some(_) if Instant::now() < until => {}
            Some(Refusal::Queued) if surveys_left > 0 => surveys_left -= 1,
            Some(_) => return found,
        }
    }
}

/// The answer of a survey that has begun after this call.
async fn fresh_refusal<N: NodeHandle>(console: &Console<N>) -> Option<Refusal> {
    let called = Instant::now();
    let mut last = console.state.stop_callers.last.lock().await;
    match *last {
        Some((began, found)) if began > called => return found,
        Some((began, _)) => sleep_until(began + ASK_EVERY).await,
        None => {}
    }

    let (api, began) = (&console.api, Instant::now());
    api.stop_queue().before_survey();
    let survey = survey::fresh(console).await;
    let census = survey.census(api.node.revision(), &api.topology, console.layout());

    let me = api.node.node();
    let verdict = api.stop_queue().on_survey(api.time(), me, &census);
    let found = match verdict {
        StopVerdict::Queued => Some(Refusal::Queued),
        StopVerdict::Granted | StopVerdict::Needed => {
            Refusal::of(census.needs_without(me, BTreeSet::new()))
        }
    };
    *last = Some((began, found));
    found
}

impl<'a, N: NodeHandle> Waiting<'a, N> {
    fn begin(console: &'a Console<N>) -> Self {
        *console.state.stop_callers.count() += 1;
        Self(console)
    }
}

impl<N: NodeHandle> Drop for Waiting<'_, N> {
    fn drop(&mut self) {
        // The count stays locked, so that no new caller loses its ticket in the middle of a survey.
        let mut count = self.0.state.stop_callers.count();
        *count -= 1;
        if *count == 0 {
            self.0.api.stop_queue().leave();
        }
    }
}

impl StopCallers {
    fn count(&self) -> sync::MutexGuard<'_, usize> {
        self.count.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
