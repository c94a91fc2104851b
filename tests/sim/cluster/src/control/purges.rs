//! Asks for purges, cancels them, and checks what they promise.

use std::collections::BTreeSet;

use sterna_control::Cluster;
use sterna_control::jobs::purge;
use sterna_core::NodeId;
use sterna_test_support::history::SimResult;
use sterna_wire::purge::Purges as Status;

use super::operator::Stage;
use super::{OUT_AFTER, World};

#[derive(Default)]
pub(super) struct Purges {
    /// The last answer of any node.
    pub(super) status: Status,
    /// For each cancel that was confirmed: when that was, and its answer.
    cancels: Vec<(u64, Status)>,
    ended: BTreeSet<u64>,
}

impl Purges {
    /// Whether an operator had been told by some time that a purge is cancelled, or has ended.
    pub(super) fn was_cancelled_before(&self, id: u64, time: u64) -> bool {
        let mut cancels = self.cancels.iter();
        cancels.any(|(at, status)| *at < time && id <= status.last_id)
    }
}

fn ended(status: &Status) -> impl Iterator<Item = u64> {
    let ended = status.completed.iter().chain(&status.partial);
    ended.map(|it| it.id)
}

impl World {
    pub(super) fn request_purge(&mut self, node: NodeId) {
        let work = async |cluster: &dyn Cluster| purge::request(cluster).await;

        self.spawn(node, work, |world, reply| {
            if let Ok(status) = reply {
                world.on_status(status)?;
                world.on_stage(Stage::PurgingState);
            }
            Ok(())
        });
    }

    /// `event` is counted if the cancel stops a purge.
    pub(super) fn cancel_purges(&mut self, node: NodeId, event: &'static str) {
        let work = async |cluster: &dyn Cluster| purge::cancel(cluster).await;

        self.spawn(node, work, move |world, reply| {
            let Ok(status) = reply else {
                return Ok(());
            };
            if status.running.is_some() || status.queued.is_some() {
                return Err(format!("a cancel has left {status:?}"));
            }

            if ended(&status).all(|id| id != status.last_id) {
                world.note(event, "");
            }
            world.purges.cancels.push((world.simulation.now, status));
            Ok(())
        });
    }

    /// Like `sterna purge status`, at any node.
    pub(super) fn ask_for_purges(&mut self) {
        let Some(node) = self.any_awake() else {
            return;
        };

        let work = async |cluster: &dyn Cluster| purge::status(cluster).await;
        self.spawn(node, work, |world, reply| {
            reply.map_or(Ok(()), |status| world.on_status(status))
        });
    }

    fn on_status(&mut self, status: Status) -> SimResult {
        for purge in status.completed.iter().chain(&status.partial) {
            if !self.purges.ended.insert(purge.id) {
                continue;
            }

            // A later one may have pushed it out of the answer to the cancel, but then this answer is older than that.
            let is_cancelled = |(_, cancel): &(u64, Status)| {
                purge.id <= cancel.last_id && ended(cancel).all(|id| id < purge.id)
            };
            if self.purges.cancels.iter().any(is_cancelled) && self.operator.doomed.is_none() {
                return Err(format!("{purge:?} has ended after its cancel"));
            }

            let event = if purge.is_complete() {
                "complete purges"
            } else {
                "purges without some nodes"
            };
            self.note(event, &format!("{purge:?}"));
        }

        self.purges.status = status;
        Ok(())
    }

    /// A node has replaced its files for a purge, whose id is not later than its beginning.
    pub(super) fn check_no_secrets(&mut self, node: NodeId, id: u64) -> SimResult {
        let disk = &self.simulation.machine(node)?.disk;
        let mut deleted = self.clients.deleted.iter().filter(|(_, at_ms)| *at_ms < id);

        match deleted.find_map(|(key, _)| Some((key, disk.find(&key.name)?))) {
            Some((key, place)) => Err(format!(
                "after purge {id}, {} has {key:?} in {place}",
                self.name(node)
            )),
            None => Ok(()),
        }
    }

    /// With all nodes up, a new purge must become complete.
    pub(super) fn purge_all_nodes(&mut self) -> SimResult {
        let began_ms = self.now_ms();

        self.run_until("the last purge", 12 * OUT_AFTER, |it| {
            let status = &it.purges.status;
            if status.completed.iter().any(|it| it.id >= began_ms) {
                return None;
            }

            let problem = format!("it does not end: {:?}", status.running);
            if status.last_id < began_ms {
                let node = it.any_awake()?;
                it.request_purge(node);
            }
            Some(problem)
        })
    }
}
