//! What the cluster remembers of its purges. The home region decides, with conditional writes, as it does about the topology.

use serde::{Deserialize, Serialize};
use sterna_core::{
    Condition, Data, Denied, Duration, Etag, Outcome, ReadWhat, RegionId, Write, WriteOp,
};
use sterna_wire::purge::CompletedPurge;

use crate::api::{Api, Error, ErrorKind, MetadataKey, NodeHandle, millis};

/// So many complete purges are remembered.
const COMPLETED_MAX: usize = 8;
/// A regular purge that is due begins so long after the beginning of one that was cancelled.
const RETRY_AFTER: Duration = Duration::from_hours(1);

/// It is stored as JSON, so that later releases can add fields.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Record {
    pub(super) last_id: u64,
    pub(super) running: Option<Running>,
    pub(super) queued: Option<u64>,
    pub(super) completed: Vec<CompletedPurge>,
    first_began_ms: Option<u64>,
    last_began_ms: Option<u64>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Running {
    pub(super) id: u64,
    pub(super) began_ms: u64,
    /// All replicas have let go of the deleted data, so only files are left.
    pub(super) is_released: bool,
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
                is_released: false,
            });
            self.first_began_ms.get_or_insert(now_ms);
            self.last_began_ms = Some(now_ms);
        }
    }

    pub(super) fn cancel(&mut self) {
        (self.running, self.queued) = (None, None);
    }

    pub(super) fn is_due(&self, every: Duration, now_ms: u64) -> bool {
        let has_passed = |time, since_ms: Option<u64>| {
            since_ms.is_none_or(|it| it.saturating_add(millis(time)) <= now_ms)
        };

        self.running.is_none()
            && has_passed(every, self.completed.last().map(|it| it.began_ms))
            && has_passed(every.min(RETRY_AFTER), self.last_began_ms)
    }

    pub(super) fn on_released(&mut self, id: u64) {
        if let Some(running) = self.running.as_mut().filter(|it| it.id == id) {
            running.is_released = true;
        }
    }

    pub(super) fn on_completed(&mut self, purge: &CompletedPurge) {
        if self.running.take_if(|it| it.id == purge.id).is_none() {
            return;
        }

        self.completed.push(purge.clone());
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
    pub(super) async fn read<N: NodeHandle>(
        api: &Api<N>,
        region: Option<RegionId>,
    ) -> Result<(Self, Option<Etag>), Error> {
        let read = api.read_metadata(region, MetadataKey::Purges, ReadWhat::Value);
        let Some(Data::Value(value)) = read.await else {
            return Err(no_answer(api, region.unwrap_or(api.own_region)));
        };
        let Some(stored) = value.live.first() else {
            return Ok((Self::default(), None));
        };

        let record = serde_json::from_slice(&stored.value).map_err(|error| {
            let message = format!("cannot read the state of purges: {error}");
            Error::new(ErrorKind::Internal, message)
        })?;
        Ok((record, value.etag))
    }

    /// Changes the record in the home region, and returns it.
    pub(super) async fn change<N: NodeHandle>(
        api: &Api<N>,
        change: impl Fn(&mut Self),
    ) -> Result<Self, Error> {
        loop {
            let home = api.node.revision().home();
            let (before, etag) = Self::read(api, Some(home)).await?;
            let mut after = before.clone();
            change(&mut after);
            if after == before {
                return Ok(after);
            }

            let op = WriteOp::Put {
                value: sterna_wire::json_tree::encode(&after).into(),
                context: None,
            };
            let write = |key| Write {
                condition: Some(etag.map_or(Condition::Absent, Condition::Matches)),
                ..Write::new(key, op)
            };

            let outcome = api.write_metadata(home, MetadataKey::Purges, write).await;
            if matches!(outcome, Outcome::Written(_)) {
                return Ok(after);
            } else if outcome == Outcome::Unknown {
                let message =
                    "the home region has not confirmed the request: it is safe to send it again";
                return Err(Error::new(ErrorKind::UnknownOutcome, message));
            } else if !matches!(outcome, Outcome::Denied(Denied::Condition(_))) {
                return Err(no_answer(api, home));
            }
        }
    }
}

fn no_answer<N: NodeHandle>(api: &Api<N>, region: RegionId) -> Error {
    let region = crate::api::region_name(&api.topology, region);
    let message = format!(
        "nothing happened: region {region} does not answer, and a purge needs all nodes: see `sterna status`"
    );
    Error::new(ErrorKind::Unavailable, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn complete(record: &mut Record, ended_ms: u64) {
        let Running { id, began_ms, .. } = record.running.unwrap();
        record.on_completed(&CompletedPurge {
            id,
            began_ms,
            ended_ms,
            nodes: Vec::new(),
            unchecked_nodes: Vec::new(),
        });
    }

    #[test]
    fn requests_during_a_purge_share_one_that_begins_after_them() {
        let mut record = Record::default();
        record.request(100);
        record.request(100);
        record.request(150);
        assert_eq!((record.last_id, record.queued), (101, Some(101)));

        complete(&mut record, 200);
        let running = record.running.unwrap();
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

        record.cancel();
        record.request(200);
        let before = record.clone();
        record.on_released(100);
        record.on_completed(&late.completed[0]);
        assert_eq!(record, before);
    }

    #[test]
    fn a_regular_purge_counts_from_the_last_complete_one_and_leaves_a_pause_after_a_cancelled_one()
    {
        const HOUR: u64 = 3_600_000;
        let (mut record, every) = (Record::default(), Duration::from_hours(24));
        assert!(record.is_due(every, 0));

        record.request(0);
        assert!(!record.is_due(every, 30 * HOUR));
        complete(&mut record, HOUR);
        assert!(!record.is_due(every, 24 * HOUR - 1));
        assert!(record.is_due(every, 24 * HOUR));

        record.request(24 * HOUR);
        record.cancel();
        assert!(!record.is_due(every, 25 * HOUR - 1));
        assert!(record.is_due(every, 25 * HOUR));
    }
}
