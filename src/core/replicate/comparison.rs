//! One run of anti-entropy: narrows a difference between two regions down to its records, and repairs them here.
//!
//! [`crate::state::ranges`] reads the store on both sides. Many requests are under way at once, so the round trips follow the depth of the
//! search, and hardly its width. A comparison adopts no changes, so it may be given up at any time.

use std::collections::{BTreeSet, VecDeque};

use crate::state::data_model;
use crate::state::ranges::{Finding, OwnSummary, Scope, Summaries, Summary};
use crate::{DigestNode, Duration, Record, RecordKey, RegionId, Time};

use super::CompareRequest;

/// The most scopes in a request.
const SCOPES_MAX: usize = 256;
/// The most requests whose answers are not merged yet.
const REQUESTS_MAX: usize = 16;
/// After this time, an empty request follows those that are unanswered. Its answer shows whether theirs were lost.
const PROBE_AFTER: Duration = Duration::from_secs(2);

#[derive(Debug)]
pub(super) struct Comparison {
    peer: RegionId,
    /// The scopes that may differ. The last ones go first, which keeps the list short.
    todo: Vec<Scope>,
    is_summarizing: bool,
    /// The ids of the requests so far.
    ids: std::ops::Range<u64>,
    unanswered: VecDeque<(u64, Vec<OwnSummary>)>,
    asked_at: Time,
    unapplied_repairs: usize,
}

impl Comparison {
    /// The ids must differ from those of earlier comparisons, whose answers may still arrive.
    pub(super) fn new(now: Time, peer: RegionId, first_id: u64) -> Self {
        Self {
            peer,
            todo: vec![Scope::Node(DigestNode { level: 0, index: 0 })],
            is_summarizing: false,
            ids: first_id..first_id,
            unanswered: VecDeque::new(),
            asked_at: now,
            unapplied_repairs: 0,
        }
    }

    pub(super) fn peer(&self) -> RegionId {
        self.peer
    }

    pub(super) fn is_done(&self) -> bool {
        self.todo.is_empty() && !self.is_summarizing && self.open_requests() == 0
    }

    /// Whether there is a request to send.
    pub(super) fn has_request(&self, now: Time) -> bool {
        let is_probe_due = !self.unanswered.is_empty() && now.since(self.asked_at) >= PROBE_AFTER;
        self.next_count() > 0 || is_probe_due
    }

    /// The scopes to summarise for that request.
    pub(super) fn next_scopes(&mut self) -> Vec<Scope> {
        self.is_summarizing = true;
        self.todo.split_off(self.todo.len() - self.next_count())
    }

    pub(super) fn on_summaries(&mut self, now: Time, own: Summaries) -> CompareRequest {
        self.is_summarizing = false;
        self.todo.extend(own.left);

        let id = self.ids.end;
        self.ids.end += 1;
        self.asked_at = now;

        let summaries = own.done.iter().map(|it| it.summary.clone()).collect();
        if !own.done.is_empty() {
            self.unanswered.push_back((id, own.done));
        }
        CompareRequest { id, summaries }
    }

    /// Returns the other region's records that differ and may be repaired. If there are any,
    /// [`Comparison::on_repaired`] must follow.
    pub(super) fn on_answer(
        &mut self,
        id: u64,
        mut findings: Vec<Finding>,
        may_repair: impl Fn(&Record) -> bool,
    ) -> Vec<(RecordKey, Option<Record>)> {
        let mut repairs = Vec::new();
        if !self.ids.contains(&id) {
            return repairs;
        }

        // Answers come in order, so those to earlier requests were lost.
        let ended = self.unanswered.partition_point(|(asked, _)| *asked <= id);
        for (asked, summaries) in self.unanswered.drain(..ended).collect::<Vec<_>>() {
            let answered = if asked == id { findings.len() } else { 0 };
            let mut findings = findings.drain(..answered);
            for own in summaries {
                match findings.next() {
                    Some(finding) => repairs.extend(self.on_finding(own, finding)),
                    None => self.todo.push(own.summary.scope()),
                }
            }
        }

        // A record also waits if its prerequisite does.
        let must_wait = |(_, record): &mut (RecordKey, Option<Record>)| {
            !record.as_ref().is_none_or(&may_repair)
        };
        let waiting = BTreeSet::from_iter(repairs.extract_if(.., must_wait).map(|(key, _)| key));
        repairs.retain(|(key, _)| {
            data_model::prerequisite(key).is_none_or(|it| !waiting.contains(&it))
        });

        self.unapplied_repairs += usize::from(!repairs.is_empty());
        repairs
    }

    pub(super) fn on_repaired(&mut self) {
        self.unapplied_repairs = self.unapplied_repairs.saturating_sub(1);
    }

    fn on_finding(
        &mut self,
        own: OwnSummary,
        finding: Finding,
    ) -> Vec<(RecordKey, Option<Record>)> {
        let Summary::Records(mut span, _) = own.summary else {
            self.todo.extend(finding.differing(own.summary.parts()));
            return Vec::new();
        };
        if let Some(rest) = &finding.rest {
            self.todo.push(Scope::Range(span.clone().starting_at(rest)));
            span = span.before(rest);
        }

        // The other region lacks the records that it has neither confirmed nor sent.
        let unconfirmed = finding
            .differing(own.names)
            .filter(|name| span.contains(name));
        let mut records = finding.records;
        for key in unconfirmed.filter_map(|name| RecordKey::of_stored(&name)) {
            if records.iter().all(|(sent, _)| *sent != key) {
                records.push((key, None));
            }
        }
        records
    }

    /// How many scopes the next request may have.
    fn next_count(&self) -> usize {
        if self.open_requests() >= REQUESTS_MAX {
            return 0;
        }
        self.todo.len().min(SCOPES_MAX)
    }

    fn open_requests(&self) -> usize {
        self.unanswered.len() + self.unapplied_repairs
    }
}
