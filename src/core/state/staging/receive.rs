//! Checks a batch of another region, and merges or stages it.

use serde::{Deserialize, Serialize};

use crate::model::store::StoreError;
use crate::state::heads::RecordWriter;
use crate::state::merge::has_merged;
use crate::state::{Part, ReplicationBatch, Reply, ScanBatch, size_of_records};
use crate::{Dot, Read, Record, RecordKey};

use super::Receiver;
use super::needs::{causes_of_page, needs_of_page};
use super::queues::{Frontier, Phase, Queue};
use super::reveal::{Revealed, Step};
use super::rows::Body;

/// The content of a [`Command::Receive`](crate::Command::Receive).
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub enum Inbound {
    /// Changes from a log, and the [outlines](Record::outline) of their records that an earlier batch has brought. The batch is ignored if
    /// this region lacks one of those.
    Changes(
        #[serde(with = "crate::state::with_clears")] ReplicationBatch,
        Vec<(RecordKey, Record)>,
    ),
    /// Records for a region that is behind the log.
    Scan(Box<ScanBatch>),
    /// Ends the scan if it is complete or needless.
    EndScan,
    /// Work on the staged batches. It is ignored unless the number of earlier steps is this one, so the leader has seen their results.
    Step(u64, Step),
    /// Like [`Inbound::Changes`], with a part of one entry.
    Part(
        #[serde(with = "crate::state::with_clears")] ReplicationBatch,
        Vec<(RecordKey, Record)>,
        Part,
    ),
}

impl Inbound {
    /// Its approximate size, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Self::Changes(page, outlines) | Self::Part(page, outlines, _) => {
                let outlines = outlines.iter().map(|(key, it)| key.size() + it.size());
                page.size() + outlines.sum::<usize>()
            }
            Self::Scan(batch) => size_of_records(&batch.records),
            Self::EndScan | Self::Step(..) => 0,
        }
    }
}

/// The leader's [settings](crate::replicate::Settings) for staging. Commands carry them, like [`Rules`](crate::Rules).
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StagingLimits {
    /// What a batch needs, and what becomes of it if that is missing.
    pub mode: StagingMode,
    /// About this much is merged by one command.
    pub step_bytes: u64,
    /// Records of this size may come again as outlines.
    pub outline_bytes_min: usize,
}

/// How batches are staged. It is encoded as one bit for each field, so the first alone is the boolean of cluster version 9.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(try_from = "u8", into = "u8")]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct StagingMode {
    /// Whether a batch that is not whole is staged. Otherwise it is merged, unless it follows staged ones.
    pub may_stage: bool,
    /// Whether this is a new region that serves no clients yet.
    pub is_filling: bool,
    /// Whether a batch needs all that its sender had of other origins.
    pub is_causal: bool,
}

impl From<StagingMode> for u8 {
    fn from(mode: StagingMode) -> Self {
        Self::from(mode.may_stage)
            | Self::from(mode.is_filling) << 1
            | Self::from(mode.is_causal) << 2
    }
}

impl TryFrom<u8> for StagingMode {
    type Error = &'static str;

    fn try_from(bits: u8) -> Result<Self, Self::Error> {
        if bits > 0b111 {
            return Err("unknown staging mode");
        }

        Ok(Self {
            may_stage: bits & 0b001 != 0,
            is_filling: bits & 0b010 != 0,
            is_causal: bits & 0b100 != 0,
        })
    }
}

impl Receiver<'_> {
    /// Applies [`Command::Receive`](crate::Command::Receive).
    pub(in crate::state) fn receive(
        &mut self,
        inbound: &Inbound,
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        let before = self.staging().clone();

        let reply = match inbound {
            Inbound::Changes(page, outlines) => self.receive_page(page, outlines, store)?,
            Inbound::Part(page, outlines, part) => {
                self.receive_part(page, outlines, *part, store)?
            }
            Inbound::Scan(batch) => self.receive_scan(batch, store)?,
            Inbound::EndScan => self.end_scan(store)?,
            Inbound::Step(earlier, _) if *earlier != before.steps => Reply::Done,
            Inbound::Step(_, step) => self.step(step, store)?,
        };

        if *self.staging() != before {
            self.staging().save(self.partition, store);
        }
        Ok(reply)
    }

    fn receive_page(
        &mut self,
        page: &ReplicationBatch,
        outlines: &[(RecordKey, Record)],
        store: &mut RecordWriter<'_>,
    ) -> Result<Reply, StoreError> {
        if let Some(reply) = self.check_order(page) {
            return Ok(reply);
        }

        // This batch replaces the parts, so none of its outlines may rely on them.
        let origin = page.origin;
        self.data
            .staging_mut()
            .drop_parts(self.partition, origin, store)?;
        let Some(mut needs) = self.needs(page, outlines, store)? else {
            return Ok(Reply::Ignored);
        };
        self.waive_if_torn(page, &mut needs);

        let queue = Queue::Log(origin);
        let changes = needs.changes();
        let is_whole = changes.iter().all(|dot| {
            self.data.state().coverage.applied.covers(dot)
                || dot.origin == origin && dot.number <= page.upto
        });
        let is_next = !self.staging().queues.contains_key(&queue)
            && needs.get(Queue::Scan) == 0
            && !self.staging().is_within_frontier();

        let mut revealed = Revealed::default();
        let outlined: Vec<_> = outlines.iter().map(|(key, _)| key.clone()).collect();
        if is_next && (is_whole || !self.limits.mode.may_stage) {
            self.data.show_early(changes.iter());
            revealed.add(self.merger().merge_page(page, &outlined, store)?);
        } else {
            let body = Body::Changes(page.clone(), outlined);
            let position = (queue, page.upto);
            self.push_staged(position, &needs, &body, store);
        }

        if self.staging().phase == Phase::Gathering {
            self.reveal_small_frontiers(&mut revealed, store)?;
        }
        Ok(revealed.into_reply())
    }

    /// The reply to a batch that would leave a gap, is outdated, or brings nothing new.
    pub(super) fn check_order(&self, page: &ReplicationBatch) -> Option<Reply> {
        let received = self.data.state().received(page.origin);
        if page.after > received || self.data.is_outdated(&page.sender) {
            return Some(Reply::Ignored);
        }
        (page.upto <= received).then_some(Reply::Done)
    }

    /// If clients see only a part of a batch's origin already, waiting for the rest of it would gain nothing.
    pub(super) fn waive_if_torn(&mut self, page: &ReplicationBatch, needs: &mut Frontier) {
        let origin = page.origin;
        let queue = Queue::Log(origin);
        if !self.staging().is_within_frontier()
            && self.data.state().torn().any(|it| it == origin)
            && needs.get(queue) > page.upto
        {
            let number = needs.replace(queue, page.upto);
            self.data.show_early([Dot { origin, number }]);
        }
    }

    /// What a batch needs. `None` if the record of an outline is neither merged nor staged before it.
    pub(super) fn needs(
        &self,
        page: &ReplicationBatch,
        outlines: &[(RecordKey, Record)],
        store: &impl Read,
    ) -> Result<Option<Frontier>, StoreError> {
        let mut needs = Frontier::of(&needs_of_page(page, outlines));
        if self.limits.mode.is_causal {
            needs.join(&Frontier::of(&causes_of_page(page)));
        }

        let staging = self.staging();
        for outline in outlines {
            if staging.has_staged(self.partition, Queue::Log(page.origin), outline, store)? {
                continue;
            }

            if staging.has_staged(self.partition, Queue::Scan, outline, store)? {
                needs.add(Queue::Scan, staging.scan_batches);
            } else if !has_merged(self.data, &outline.0, &outline.1, &page.sender, store)? {
                return Ok(None);
            }
        }
        Ok(Some(needs))
    }
}
