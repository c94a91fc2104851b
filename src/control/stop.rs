//! Answers a stop hook: whether this node may stop, and whether it is its turn. See [`StopQueue`](sterna_placement::healing::StopQueue).

use std::collections::BTreeSet;

use sterna_core::Duration;
use sterna_placement::healing::{Refusal, StopVerdict};

use crate::cluster::Cluster;
use crate::survey::Survey;

/// This node asks at most so often whether it may stop, however many callers want to know. They need no credentials.
const ASK_EVERY: Duration = Duration::from_millis(500);
/// Nodes that ask at the same moment need a few surveys to agree on their order. A caller waits for so many, even if its time is over.
const SURVEYS_TO_AGREE: usize = 4;

/// Counts a caller until it has its answer, or has hung up.
struct Caller<'a>(&'a dyn Cluster);

/// Why this node may not stop. Waits up to `wait` until it may.
pub async fn refusal(cluster: &dyn Cluster, wait: Duration) -> Option<Refusal> {
    let _caller = Caller::begin(cluster);
    let until = cluster.time().after(wait);
    let mut surveys_left = SURVEYS_TO_AGREE;

    loop {
        let found = fresh_refusal(cluster).await;

        match found {
            None | Some(Refusal::Unreplicated(_)) => return found,
            Some(_) if cluster.time() < until => {}
            Some(Refusal::Queued) if surveys_left > 0 => surveys_left -= 1,
            Some(_) => return found,
        }
    }
}

/// The answer of a survey that has begun after this call.
async fn fresh_refusal(cluster: &dyn Cluster) -> Option<Refusal> {
    let (state, me) = (cluster.state(), cluster.me());

    let called = cluster.time();
    let mut last = state.last_stop_survey.lock().await;
    match *last {
        Some((began, found)) if began > called => return found,
        Some((began, _)) => cluster.sleep_until(began.after(ASK_EVERY)).await,
        None => {}
    }

    let began = cluster.time();
    state.stops().queue.before_survey();
    let survey = Survey::take(cluster).await;
    let census = survey.census();

    let verdict = state.stops().queue.on_survey(cluster.time(), me, &census);
    let found = match verdict {
        StopVerdict::Queued => Some(Refusal::Queued),
        StopVerdict::Granted | StopVerdict::Needed => {
            Refusal::of(census.needs_without(me, BTreeSet::new()))
        }
    };
    *last = Some((began, found));
    found
}

impl<'a> Caller<'a> {
    fn begin(cluster: &'a dyn Cluster) -> Self {
        cluster.state().stops().callers += 1;
        Self(cluster)
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        let mut stops = self.0.state().stops();
        stops.callers -= 1;
        if stops.callers == 0 {
            stops.queue.leave();
        }
    }
}
