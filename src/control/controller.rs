//! Runs all jobs at the node that leads the topology's partition in the home region.
//!
//! The jobs run side by side, because a step of one may take minutes while clients wait for a step of another. Each step may be repeated,
//! and takes effect by a compare-and-set. So a successor goes on where this node has stopped, and two controllers do no harm.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use sterna_core::{Duration, Time};

use crate::cluster::{Cluster, unless};
use crate::state::Board;
use crate::wait::{Job, Wait};
use crate::{jobs, metadata, watch};

/// A node goes on for so long after it has last led the topology. To begin a stage again costs more than two controllers for a moment.
const LEAD_GRACE: Duration = Duration::from_secs(10);
/// A job that has waited for the same things for so long says so in the log.
const LOG_WAITS_AFTER: Duration = Duration::from_mins(1);
/// So many of its waits are logged.
const LOGGED_WAITS_MAX: usize = 3;

/// Runs the jobs whenever that is up to this node, for as long as it is polled.
#[expect(clippy::infinite_loop, reason = "its caller drops it")]
pub(crate) async fn run(cluster: &dyn Cluster) {
    loop {
        while !leads_topology(cluster) {
            watch::pause(cluster).await;
        }

        tracing::debug!("this node runs the controller");
        let running = join_all(Job::ALL.map(|job| jobs::run(cluster, job)));
        unless(supervise(cluster), running).await;

        *cluster.state().board() = Board::default();
    }
}

/// Looks at what the jobs wait for, until another node has taken over.
async fn supervise(cluster: &dyn Cluster) {
    let mut led_at = cluster.time();
    let mut stalls = Stalls::default();

    while cluster.time().since(led_at) < LEAD_GRACE {
        let blocking = cluster.state().board().take_wait_for_later_job();
        if let Some((job, epoch, why)) = blocking {
            jobs::cancel(cluster, job, epoch, why).await;
        }

        for job in Job::ALL {
            stalls.note(job, cluster.state().waits_of(job), cluster.time());
        }

        watch::pause(cluster).await;
        if leads_topology(cluster) {
            led_at = cluster.time();
        }
    }
}

fn leads_topology(cluster: &dyn Cluster) -> bool {
    let current = cluster.current();
    let is_at_home = current.layout.region == current.revision.home();

    let partition = metadata::partition(&current.topology);
    is_at_home && cluster.view().leaders.get(&partition) == Some(&cluster.me())
}

/// For each job, what it waits for, and since when unless that is logged.
#[derive(Default)]
struct Stalls(BTreeMap<Job, (BTreeSet<Wait>, Option<Time>)>);

impl Stalls {
    fn note(&mut self, job: Job, waits: BTreeSet<Wait>, now: Time) {
        let (known, since) = self.0.entry(job).or_default();
        if *known != waits {
            *since = (!waits.is_empty()).then_some(now);
            *known = waits;
        }

        if since
            .take_if(|it| now.since(*it) >= LOG_WAITS_AFTER)
            .is_some()
        {
            let first = known.iter().take(LOGGED_WAITS_MAX).map(Wait::message);
            tracing::info!("the {job} waits: {}", Vec::from_iter(first).join("; "));
        }
    }
}
