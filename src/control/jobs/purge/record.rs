//! What the cluster remembers of its purges. The home region decides, with conditional writes, as it does about the topology.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use sterna_core::state::purge::SetAside;
use sterna_core::{Duration, Etag, NodeId, RegionId};
use sterna_wire::json_tree;
use sterna_wire::purge::CompletedPurge;

use crate::cluster::Cluster;
use crate::metadata::{self, MetadataKey, SetError};

/// So many complete purges are remembered.
const COMPLETED_MAX: usize = 8;
/// A regular purge that is due begins so long after the beginning of one that was cancelled.
const RETRY_AFTER: Duration = Duration::from_hours(1);
/// A purge for a returned node begins so long after a cancel, or after another such purge that has reached none of the missing nodes.
/// Otherwise a node that keeps failing would have all others rewrite their files without end.
const FOLLOW_UP_PAUSE: Duration = Duration::from_hours(1);

/// Why the record of purges cannot be read or changed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum PurgeError {
    /// The region with this name does not answer.
    #[error(
        "nothing happened: region {0} does not answer, and a purge needs all regions: see `sterna status`"
    )]
    Unavailable(String),
    /// The change may have been stored.
    #[error("the home region has not confirmed the request: it is safe to send it again")]
    Unknown,
    /// The record cannot be parsed.
    #[error("cannot read the state of purges: {0}")]
    Damaged(String),
}

/// It is stored as JSON, so that later releases can add fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) last_id: u64,
    pub(super) running: Option<Running>,
    pub(super) queued: Option<u64>,
    pub(super) completed: Vec<CompletedPurge>,
    /// The last purge that has ended, if it lacked nodes. Since cluster version 12.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) partial: Option<CompletedPurge>,
    /// Before this time, the return of one of those nodes begins no purge.
    #[serde(skip_serializing_if = "Option::is_none")]
    follow_up_from_ms: Option<u64>,
    first_began_ms: Option<u64>,
    last_began_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) id: u64,
    pub(super) began_ms: u64,
    /// All replicas have let go of the deleted data, so only files are left.
    #[serde(rename = "is_released")]
    pub(super) are_replicas_clean: bool,
    /// The nodes whose replicas have not, because they were away. New files would not help them. Since cluster version 12.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub(super) skipped: BTreeSet<NodeId>,
    /// If it has begun by itself because a node has returned: the nodes that the last purge has lacked. Since cluster version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    follow_up_for: Option<BTreeSet<NodeId>>,
}

impl Running {
    /// What a node does with the stores that it has set aside.
    ///
    /// Nobody has asked for a follow-up, or knows its time. A node that took part in the last purge has set its stores aside since
    /// then, so they lack what that purge was for, and an operator may still need them.
    pub(super) fn verdict_for(&self, node: NodeId) -> SetAside {
        match &self.follow_up_for {
            Some(missing) if !missing.contains(&node) => SetAside::Keep,
            Some(_) | None => SetAside::Delete,
        }
    }
}

impl Record {
    /// Makes sure that a purge begins now or later. Its id is `last_id`.
    pub(super) fn request(&mut self, now_ms: u64) {
        if self.queued.is_none() {
            // A store remembers the id of its last purge. With the time in it, none comes twice even if this record is lost.
            self.last_id = now_ms.max(self.last_id + 1);
            self.queued = Some(self.last_id);
        }
        self.begin_queued(now_ms);
    }

    fn begin_queued(&mut self, now_ms: u64) {
        if self.running.is_none()
            && let Some(id) = self.queued.take()
        {
            self.running = Some(Running {
                id,
                began_ms: now_ms,
                are_replicas_clean: false,
                skipped: BTreeSet::new(),
                follow_up_for: None,
            });
            self.first_began_ms.get_or_insert(now_ms);
            self.last_began_ms = Some(now_ms);
        }
    }

    /// The missing nodes of an earlier purge stay due, because a receipt may have promised that they purge.
    pub(super) fn cancel(&mut self, now_ms: u64) {
        if self.running.is_some() && self.partial.is_some() {
            self.pause_follow_ups(now_ms);
        }
        (self.running, self.queued) = (None, None);
    }

    /// The nodes whose return begins a purge now.
    pub(super) fn awaited_nodes(&self, now_ms: u64) -> &[String] {
        let may_begin = self.running.is_none() && self.follow_up_from_ms <= Some(now_ms);
        let partial = self.partial.as_ref().filter(|_| may_begin);

        partial.map_or(&[], |it| &it.missing_nodes)
    }

    /// Begins a purge if the last one has lacked this node. It is one of all nodes, since the node needs their help to catch up.
    pub(super) fn on_returned(&mut self, node: &str, now_ms: u64) {
        let awaited = self.awaited_nodes(now_ms).iter();
        let missing = BTreeSet::from_iter(awaited.map(|it| NodeId::of(it)));
        if !missing.contains(&NodeId::of(node)) {
            return;
        }

        self.request(now_ms);
        if let Some(running) = &mut self.running {
            running.follow_up_for = Some(missing);
        }
        self.pause_follow_ups(now_ms);
    }

    fn pause_follow_ups(&mut self, now_ms: u64) {
        self.follow_up_from_ms = Some(now_ms.saturating_add(millis(FOLLOW_UP_PAUSE)));
    }

    pub(super) fn is_due(&self, every: Duration, now_ms: u64) -> bool {
        let has_passed = |time, since_ms: Option<u64>| {
            since_ms.is_none_or(|it| it.saturating_add(millis(time)) <= now_ms)
        };

        let last_ended = self.partial.as_ref().or_else(|| self.completed.last());

        self.running.is_none()
            && has_passed(every, last_ended.map(|it| it.began_ms))
            && has_passed(every.min(RETRY_AFTER), self.last_began_ms)
    }

    pub(super) fn on_replicas_clean(&mut self, id: u64, skipped: &BTreeSet<NodeId>) {
        if let Some(running) = self.running.as_mut().filter(|it| it.id == id) {
            running.are_replicas_clean = true;
            running.skipped.clone_from(skipped);
        }
    }

    pub(super) fn on_completed(&mut self, purge: &CompletedPurge) {
        if self.running.take_if(|it| it.id == purge.id).is_none() {
            return;
        }

        let missing_before = self.partial.take().map_or(0, |it| it.missing_nodes.len());
        if purge.missing_nodes.len() < missing_before {
            self.follow_up_from_ms = None;
        }

        if purge.is_complete() {
            self.completed.push(purge.clone());
        } else {
            self.partial = Some(purge.clone());
        }
        if self.completed.len() > COMPLETED_MAX {
            self.completed.remove(0);
        }
        self.begin_queued(purge.ended_ms);
    }

    /// When the last complete purge began. The first one stands in until then, so that an alert also sees it if that never ends.
    pub(super) fn purged_until_ms(&self) -> Option<u64> {
        let last = self.completed.last();
        last.map(|it| it.began_ms).or(self.first_began_ms)
    }

    /// Reads the record of a region, or with `None` the nearest copy.
    pub(super) async fn read(
        cluster: &dyn Cluster,
        region: Option<RegionId>,
    ) -> Result<(Self, Option<Etag>), PurgeError> {
        let Some(stored) = metadata::read_value(cluster, region, MetadataKey::Purges).await else {
            return Err(no_answer(cluster, region));
        };
        let Some(json) = stored.value else {
            return Ok((Self::default(), None));
        };

        let record = serde_json::from_slice(&json)
            .map_err(|error| PurgeError::Damaged(error.to_string()))?;
        Ok((record, stored.etag))
    }

    /// Changes the record in the home region, and returns it.
    pub(super) async fn change(
        cluster: &dyn Cluster,
        change: impl Fn(&mut Self),
    ) -> Result<Self, PurgeError> {
        loop {
            let home = cluster.revision().home();
            let (before, etag) = Self::read(cluster, Some(home)).await?;

            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(after);
            }

            let json = json_tree::encode(&after).into();
            match metadata::compare_and_set(cluster, home, MetadataKey::Purges, etag, json).await {
                Ok(()) => return Ok(after),
                Err(SetError::Changed) => {}
                Err(SetError::Unavailable) => return Err(no_answer(cluster, Some(home))),
                Err(SetError::Unknown) => return Err(PurgeError::Unknown),
            }
        }
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// `None` is the region of this node.
fn no_answer(cluster: &dyn Cluster, region: Option<RegionId>) -> PurgeError {
    let current = cluster.current();
    let region = region.unwrap_or(current.layout.region);

    let name = current.topology.region_name(region).unwrap_or("?");
    PurgeError::Unavailable(name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: u64 = 3_600_000;

    fn complete(record: &mut Record, ended_ms: u64) {
        end_without(record, ended_ms, &[]);
    }

    fn end_without(record: &mut Record, ended_ms: u64, missing: &[&str]) {
        let Running { id, began_ms, .. } = record.running.clone().unwrap();
        record.on_completed(&CompletedPurge {
            id,
            began_ms,
            ended_ms,
            missing_nodes: missing.iter().map(|it| (*it).to_owned()).collect(),
            ..CompletedPurge::default()
        });
    }

    /// After a purge that began at 0, and ended without these nodes.
    fn lacking(missing: &[&str]) -> Record {
        let mut record = Record::default();
        record.request(0);
        end_without(&mut record, 10, missing);
        record
    }

    #[test]
    fn a_purge_without_a_node_is_not_complete_and_its_return_begins_another() {
        let mut record = lacking(&["us-4"]);
        assert_eq!(record.completed, []);

        record.on_returned("us-3", 20);
        assert_eq!(record.running, None);

        record.on_returned("us-4", 20);
        record.on_returned("us-4", 21);
        assert_eq!((record.last_id, record.queued), (20, None));

        complete(&mut record, 30);
        assert_eq!(record.purged_until_ms(), Some(20));
        assert_eq!((record.partial, record.follow_up_from_ms), (None, None));
    }

    #[test]
    fn a_follow_up_deletes_only_the_stores_of_the_nodes_that_were_missing() {
        let verdicts = |record: &Record| {
            let running = record.running.as_ref().unwrap();
            ["us-1", "us-4"].map(|it| running.verdict_for(NodeId::of(it)))
        };

        let mut record = lacking(&["us-4"]);
        record.on_returned("us-4", 20);
        record.request(25);
        assert_eq!(verdicts(&record), [SetAside::Keep, SetAside::Delete]);

        complete(&mut record, 30);
        assert_eq!(verdicts(&record), [SetAside::Delete; 2]);
    }

    #[test]
    fn a_node_that_keeps_failing_begins_one_purge_an_hour() {
        let mut record = lacking(&["us-3", "us-4"]);
        record.on_returned("us-3", 20);
        end_without(&mut record, 30, &["us-4"]);

        record.on_returned("us-4", 40);
        end_without(&mut record, 50, &["us-4"]);
        assert_eq!(record.awaited_nodes(HOUR + 39), [""; 0]);
        assert_eq!(record.awaited_nodes(HOUR + 40), ["us-4"]);
    }

    #[test]
    fn a_cancel_puts_off_the_purge_of_a_returned_node() {
        let mut record = lacking(&["us-4"]);
        record.on_returned("us-4", 20);
        record.cancel(5 * HOUR);

        assert_eq!(record.awaited_nodes(6 * HOUR - 1), [""; 0]);
        assert_eq!(record.awaited_nodes(6 * HOUR), ["us-4"]);
    }

    #[test]
    fn a_dead_node_does_not_make_regular_purges_more_frequent() {
        let (record, every) = (lacking(&["us-4"]), Duration::from_hours(24));
        assert!(!record.is_due(every, 24 * HOUR - 1));
        assert!(record.is_due(every, 24 * HOUR));
    }

    #[test]
    fn the_record_of_the_previous_release_opens() {
        let stored = r#"{"last_id":9,"running":{"id":9,"began_ms":9,"is_released":true},"queued":null,"first_began_ms":1,
            "last_began_ms":9,"completed":[{"id":1,"began_ms":1,"ended_ms":2,"nodes":["us-1"],"unchecked_nodes":[]}]}"#;

        let record: Record = serde_json::from_str(stored).unwrap();
        assert!(record.completed[0].is_complete());
        assert_eq!(record.running.unwrap().skipped, BTreeSet::new());
    }

    #[test]
    fn requests_during_a_purge_share_one_that_begins_after_them() {
        let mut record = Record::default();
        record.request(100);
        record.request(100);
        record.request(150);
        assert_eq!((record.last_id, record.queued), (101, Some(101)));

        complete(&mut record, 200);
        let running = record.running.clone().unwrap();
        assert_eq!(
            (running.id, running.began_ms, record.queued),
            (101, 200, None)
        );
        assert_eq!(record.purged_until_ms(), Some(100));
    }

    #[test]
    fn the_end_of_a_cancelled_purge_changes_nothing() {
        let mut record = Record::default();
        record.request(100);
        let mut late = record.clone();
        complete(&mut late, 300);

        record.cancel(150);
        record.request(200);
        let before = record.clone();
        record.on_replicas_clean(100, &BTreeSet::new());
        record.on_completed(&late.completed[0]);
        assert_eq!(record, before);
    }

    #[test]
    fn a_regular_purge_counts_from_the_last_complete_one_and_leaves_a_pause_after_a_cancelled_one()
    {
        let (mut record, every) = (Record::default(), Duration::from_hours(24));
        assert!(record.is_due(every, 0));

        record.request(0);
        assert!(!record.is_due(every, 30 * HOUR));
        complete(&mut record, HOUR);
        assert!(!record.is_due(every, 24 * HOUR - 1));
        assert!(record.is_due(every, 24 * HOUR));

        record.request(24 * HOUR);
        record.cancel(24 * HOUR);
        assert!(!record.is_due(every, 25 * HOUR - 1));
        assert!(record.is_due(every, 25 * HOUR));
    }
}
