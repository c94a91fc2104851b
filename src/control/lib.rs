//! Internal to the Sterna server, without a stable interface: the long work by which a cluster looks after itself.
//!
//! One controller runs the [`jobs`], and each node does its part in [`run`] and [`Watch`]. The functions are asynchronous, but wait only
//! through [`Cluster`], so a simulator can run them from a seed. `docs/internals/control.md` explains how the jobs work together.

mod answer;
mod barrier;
mod cluster;
mod controller;
pub mod erasure;
mod handover;
pub mod jobs;
pub mod metadata;
mod question;
mod settling;
mod state;
pub mod stop;
mod survey;
mod topology;
mod wait;
mod watch;

use futures_util::future::join5;

pub use answer::answer;
pub use cluster::{Admission, Adoption, Cluster, Current, NoAnswer, Process};
pub use question::is_for_control;
pub use settling::{ChangeProgress, change_progress};
pub use state::State;
pub use survey::{Survey, testimony};
pub use topology::{TopologyChangeError, change_metadata, store_change};
pub use wait::{Job, Wait};
pub use watch::Watch;

/// Does this node's part in all jobs, and runs the controller while that is up to this node, for as long as it is polled.
pub async fn run(cluster: &dyn Cluster) {
    let running = join5(
        survey::observe(cluster),
        jobs::removal::run_unstored(cluster),
        jobs::growth::copy(cluster),
        jobs::purge::watch_results(cluster),
        controller::run(cluster),
    );
    running.await;
}
