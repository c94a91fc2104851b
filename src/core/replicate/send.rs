//! The stream of one partition to another region. The link pulls it, batch by batch.
//!
//! No timer repeats a batch, because a slow link looks like a lossy one to a timer. Instead, each status names the last message that was
//! handled. A batch before it that the region has not accepted was lost or refused, and only then does the stream go back.

use std::collections::{BTreeMap, VecDeque};

use crate::state::ranges::{Scope, Summaries};
use crate::state::{
    ChangeLogPosition, ChangesQuery, PageQuery, Part, ReplicationBatch, ScanBatch, ScanCursor,
    ScanQuery, State,
};
use crate::{Dot, Duration, Origin, Pinned, RegionId, Time, VersionVector};

use super::outlines::{SentEarly, abridge_scanned};
use super::{
    CompareRequest, CompareResponse, Effect, Peer, RegionMessage, Replicator, StreamItem,
    StreamMessage, StreamSnapshot,
};

/// A stream that has been silent for this long, and whose end is not confirmed, sends a probe.
const PROBE_AFTER: Duration = Duration::from_millis(500);
/// The pause after a second refusal at one position. Its cause, such as a wrong clock, may last long.
const REFUSED_PAUSE: Duration = Duration::from_secs(1);
/// The most requests of anti-entropy that wait for their answer. Further ones are dropped.
const REQUESTS_MAX: usize = 64;
/// The most bytes of records in an answer to one. The receiver could not decode many more small records.
const ANSWER_BYTES_MAX: usize = 1 << 20;

/// What a stream reads next.
#[derive(Clone, PartialEq, Debug)]
pub enum StreamQuery {
    /// A batch of a change log.
    Changes(ChangesQuery),
    /// The same from an earlier snapshot, unless that is revoked.
    PinnedChanges(ChangesQuery, Pinned),
    /// A snapshot for later batches.
    Pin,
    /// A batch of a scan.
    Scan(ScanQuery),
    /// The summaries for a request of anti-entropy.
    Summarize(Vec<Scope>),
    /// The answer to such a request, with about this many bytes of records at most.
    Compare(CompareRequest, usize),
}

/// The result of a [`StreamQuery`].
#[derive(Clone, PartialEq, Debug)]
pub enum StreamRead {
    /// A batch of a change log, which may be a part.
    Changes(ReplicationBatch, Option<Box<Part>>),
    /// The log lacks this change.
    Unsendable(Dot),
    /// A batch of a scan, and the [shares](ScanCursor::share) of the partition at which it begins and ends.
    Scan(Box<ScanBatch>, [u32; 2]),
    /// The summaries for a request of anti-entropy.
    Summaries(Summaries),
    /// The answer to such a request.
    Compared(CompareResponse),
    /// The result of [`StreamQuery::Pin`]. `None` if there is no whole state to keep.
    Pinned(Option<StreamSnapshot>),
    /// Nothing, because the partition is between two whole states.
    Revealing,
}

#[derive(Debug, Default)]
pub(super) struct Stream {
    /// The numbers of the messages so far.
    numbers: std::ops::Range<u64>,
    sent_at: Time,
    is_reading: bool,
    /// How many changes of its log the last batch has left behind.
    changes_left: u64,
    /// The path is new, and the region's last status came by the old one.
    awaits_status: bool,
    /// What was read last. The kinds of work take turns.
    last_work: Option<Work>,
    logs: BTreeMap<Origin, LogStream>,
    scan: InFlight<ScanCursor>,
    requests: VecDeque<CompareRequest>,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Work {
    Changes(Origin),
    Scan,
    Summarize,
    Compare,
}

#[derive(Debug, Default)]
struct LogStream {
    in_flight: InFlight<ChangeLogPosition>,
    sent_early: SentEarly,
    /// A read has not found this change in the log. It is not read again, and a scan brings it.
    unsendable: Option<u64>,
}

/// The batches of a log or scan that are sent, but not merged. `P` is a position in it.
#[derive(Debug)]
struct InFlight<P> {
    /// The number of each message, and the end of its batch.
    batches: VecDeque<(u64, P)>,
    /// The region's position at the last refusal, until a batch is merged.
    refused_at: Option<P>,
    /// Set after a second refusal in a row. One batch at a time is sent, from this time on.
    paused_until: Option<Time>,
}

impl<P> Default for InFlight<P> {
    fn default() -> Self {
        Self {
            batches: VecDeque::new(),
            refused_at: None,
            paused_until: None,
        }
    }
}

impl<P: Ord + Clone> InFlight<P> {
    /// Where the next batch begins.
    fn next(&self, accepted: &P) -> P {
        let sent = self.batches.back().map_or(accepted, |(_, end)| end);
        sent.max(accepted).clone()
    }

    fn contains(&self, number: u64) -> bool {
        self.batches.iter().any(|(it, _)| *it == number)
    }

    fn has_room(&self, now: Time, batches_max: usize) -> bool {
        match self.paused_until {
            Some(until) => now >= until && self.batches.is_empty(),
            None => self.batches.len() < batches_max,
        }
    }

    /// Forgets the batches that are merged. If one was lost or refused, forgets all, and returns true.
    fn acknowledge(&mut self, now: Time, handled: Option<u64>, merged: &P, accepted: &P) -> bool {
        while self.batches.front().is_some_and(|(_, end)| end <= merged) {
            self.batches.pop_front();
            self.refused_at = None;
            self.paused_until = None;
        }

        let mut batches = self.batches.iter();
        let is_refused = batches.any(|(number, end)| Some(*number) <= handled && end > accepted);
        if is_refused {
            self.batches.clear();
            self.paused_until = match self.refused_at.replace(merged.clone()) {
                Some(last) if last == *merged => Some(now.after(REFUSED_PAUSE)),
                Some(_) => Some(now),
                None => None,
            };
        }
        is_refused
    }
}

impl Stream {
    pub(super) fn starting_at(number: u64) -> Self {
        Self {
            numbers: number..number,
            ..Self::default()
        }
    }

    /// Goes back to what the region has accepted, and waits for a status. The region may have got more than its last one says, or have restarted.
    pub(super) fn on_new_path(&mut self) {
        self.logs.clear();
        self.scan = InFlight::default();
        self.awaits_status = true;
    }

    pub(super) fn on_request(&mut self, request: CompareRequest) {
        if self.requests.len() < REQUESTS_MAX {
            self.requests.push_back(request);
        }
    }

    /// Makes an item the next message of the stream.
    fn wrap(&mut self, now: Time, item: StreamItem) -> RegionMessage {
        let number = self.numbers.end;
        self.numbers.end += 1;
        self.sent_at = now;
        RegionMessage::Stream(StreamMessage { number, item })
    }

    /// The number of the last message with a batch that is not merged.
    fn last_in_flight(&self) -> Option<u64> {
        let logs = self
            .logs
            .values()
            .filter_map(|log| log.in_flight.batches.back());
        let scan = self.scan.batches.back().map(|(number, _)| *number);
        logs.map(|(number, _)| *number).chain(scan).max()
    }
}

impl Peer {
    /// Applies the region's last status to the stream.
    pub(super) fn acknowledge(&mut self, now: Time) {
        self.stream.awaits_status = false;

        let handled = self.handled_there();
        let subscription = &self.subscription;
        let Some(status) = &self.status else {
            return;
        };

        for (origin, log) in &mut self.stream.logs {
            let applied = status.coverage.applied.get(*origin);
            let merged = applied.max(subscription.staged.get(*origin));
            let accepted = merged.max(subscription.merging.get(*origin));
            log.sent_early.forget_upto(merged);

            let mut merged = ChangeLogPosition::after(merged);
            let mut accepted = ChangeLogPosition::after(accepted);
            if let Some(parts) = subscription.handled.parts.get(origin) {
                merged = merged.max(parts.staged);
                accepted = accepted.max(parts.accepted);
            }
            if log.in_flight.acknowledge(now, handled, &merged, &accepted) {
                log.sent_early = SentEarly::default();
            }
        }

        let in_flight = &mut self.stream.scan;
        if let Some(scan) = subscription.scan.as_ref().filter(|scan| scan.is_source) {
            in_flight.acknowledge(now, handled, &scan.merged, &scan.accepted);
        } else {
            *in_flight = InFlight::default();
        }
    }

    /// The changes that the region lacks, and that the logs cannot give it.
    pub(super) fn unsendable(&self, state: &State) -> VersionVector {
        let mut unsendable = VersionVector::default();
        if self.status.is_none() {
            return unsendable;
        }

        for (&origin, log) in &state.logs {
            let sent = self.sent_upto(origin);
            if sent < log.start || self.is_unsendable(origin, sent.saturating_add(1)) {
                let number = log.start.max(sent.saturating_add(1));
                unsendable.add(Dot { origin, number });
            }
        }
        unsendable
    }

    /// The last message of this stream that the region has handled. Its status may still name one of an earlier leader.
    fn handled_there(&self) -> Option<u64> {
        let handled = self.subscription.handled.message;
        handled.filter(|number| self.stream.numbers.contains(number))
    }

    fn sent_upto(&self, origin: Origin) -> u64 {
        self.sent_position(origin).change
    }

    /// Where the next batch of a log begins.
    fn sent_position(&self, origin: Origin) -> ChangeLogPosition {
        let mut accepted = ChangeLogPosition::after(self.accepted(origin));
        if let Some(parts) = self.subscription.handled.parts.get(&origin) {
            accepted = accepted.max(parts.accepted);
        }

        let log = self.stream.logs.get(&origin);
        log.map_or(accepted, |log| log.in_flight.next(&accepted))
    }

    fn is_unsendable(&self, origin: Origin, number: u64) -> bool {
        let log = self.stream.logs.get(&origin);
        log.is_some_and(|log| log.unsendable == Some(number))
    }

    /// Where the next batch of a scan begins, if the region wants one.
    fn scanned_upto(&self) -> Option<ScanCursor> {
        let scan = self.scan().filter(|scan| scan.is_source)?;
        Some(self.stream.scan.next(&scan.accepted))
    }

    /// What the region has asked for, and can be sent now.
    fn work(&self, now: Time, batches_max: usize, state: &State) -> impl Iterator<Item = Work> {
        let stream = &self.stream;
        let has_changes = move |origin: &Origin| {
            let sent = self.sent_upto(*origin);
            let start = state.log_start(*origin);
            let log = stream.logs.get(origin);
            (start..state.coverage.applied.get(*origin)).contains(&sent)
                && !self.is_unsendable(*origin, sent + 1)
                && log.is_none_or(|log| log.in_flight.has_room(now, batches_max))
        };
        let wanted = self.status.iter().flat_map(|it| &it.wants).copied();
        let changes = wanted.filter(has_changes).map(Work::Changes);

        let has_scan = matches!(self.scanned_upto(), Some(ScanCursor::At(_)))
            && stream.scan.has_room(now, batches_max);
        let scan = has_scan.then_some(Work::Scan);
        let compare = stream.requests.front().map(|_| Work::Compare);

        changes.chain(scan).chain(compare)
    }

    /// Notes a batch as sent, unless the stream has moved while it was read.
    fn send_changes(
        &mut self,
        mut page: ReplicationBatch,
        part: Option<Part>,
        outline_bytes_min: usize,
    ) -> Option<StreamItem> {
        let start = part.map_or(ChangeLogPosition::after(page.after), |it| it.start);
        let end = part.map_or(ChangeLogPosition::after(page.upto), |it| it.end);
        if !(start..end).contains(&self.sent_position(page.origin)) {
            return None;
        }

        let number = self.stream.numbers.end;
        let log = self.stream.logs.entry(page.origin).or_default();
        let was_refused = log.in_flight.refused_at.is_some() && log.in_flight.batches.is_empty();
        log.in_flight.batches.push_back((number, end));

        let is_complete = part.is_none_or(|it| it.is_last());
        let sent_upto = if is_complete { page.upto } else { page.after };
        let log_end = page.sender.applied.get(page.origin);
        self.stream.changes_left = log_end.saturating_sub(sent_upto);

        let mut outlines = log.sent_early.abridge(
            &mut page,
            sent_upto,
            outline_bytes_min,
            self.link.is_outline_memory_full,
        );

        // An outline may have been the cause of the refusal, and would be again.
        if !was_refused && let Some(status) = &self.status {
            let applied = &status.coverage.applied;
            outlines.extend(abridge_scanned(
                &mut page,
                &self.subscription.scanned,
                applied,
                outline_bytes_min,
            ));
        }

        self.backlog.on_changes(sent_upto - page.after, page.size());
        Some(match part {
            Some(part) => StreamItem::Part(page, outlines, part),
            None => StreamItem::Changes(page, outlines),
        })
    }

    /// The same for a batch of a scan.
    fn send_scan(
        &mut self,
        batch: Box<ScanBatch>,
        shares: [u32; 2],
        outline_bytes_min: usize,
    ) -> Option<StreamItem> {
        if !batch.continues(&self.scanned_upto()?) {
            return None;
        }

        let number = self.stream.numbers.end;
        self.stream
            .scan
            .batches
            .push_back((number, batch.to.clone()));
        self.backlog.on_scan(&batch, shares);

        for target in self.scan()?.target.clone().iter() {
            let log = self.stream.logs.entry(target.origin).or_default();
            if !self.link.is_outline_memory_full {
                log.sent_early.on_scan(&batch, target, outline_bytes_min);
            }
        }
        Some(StreamItem::Scan(batch))
    }
}

impl Replicator {
    /// About how many bytes wait for [`Replicator::pull`]. `None` if it would return nothing.
    pub(crate) fn demand(&self, now: Time, to: RegionId, state: &State) -> Option<usize> {
        let Work::Changes(origin) = self.next_work(now, to, state)? else {
            return Some(usize::MAX);
        };

        let peer = self.peers.get(&to)?;
        let changes = state.coverage.applied.get(origin) - peer.sent_upto(origin);
        Some(usize::try_from(peer.backlog.size_of(changes)).unwrap_or(usize::MAX))
    }

    /// Whether the last batch for a region had no room for all changes. [`Replicator::demand`] may underestimate the rest, because a small
    /// edit sends its whole value.
    pub(crate) fn has_backlog_for(&self, to: RegionId) -> bool {
        let peer = self.peers.get(&to);
        peer.is_some_and(|it| it.stream.changes_left > 0)
    }

    /// The link to a region has room for a batch of this size. Returns what to read for it, and to pass to [`Replicator::on_read`].
    pub fn pull(
        &mut self,
        now: Time,
        to: RegionId,
        bytes_max: usize,
        state: &State,
    ) -> Option<StreamQuery> {
        let work = self.next_work(now, to, state)?;
        let bytes_max = bytes_max.min(self.settings.page_bytes_max);
        let peer = self.peers.get_mut(&to)?;

        let query = match work {
            Work::Changes(origin) => {
                let sent = peer.sent_position(origin);
                peer.query_for(ChangesQuery {
                    page: PageQuery {
                        origin,
                        after: sent.change,
                        bytes_max,
                    },
                    skipped_keys: sent.keys,
                    entry_bytes_max: self.settings.entry_bytes_max,
                })
            }
            Work::Scan => {
                let ScanCursor::At(from) = peer.scanned_upto()? else {
                    return None;
                };
                let has = peer.status.as_ref()?.coverage.applied.clone();
                let scanned = peer.subscription.scanned.clone();
                StreamQuery::Scan(ScanQuery {
                    from,
                    has,
                    scanned,
                    bytes_max,
                })
            }
            Work::Summarize => StreamQuery::Summarize(self.comparison.as_mut()?.next_scopes()),
            // A short answer would cost another round trip.
            Work::Compare => StreamQuery::Compare(
                peer.stream.requests.pop_front()?,
                self.settings.page_bytes_max.min(ANSWER_BYTES_MAX),
            ),
        };

        peer.stream.is_reading = true;
        peer.stream.last_work = Some(work);
        Some(query)
    }

    /// Sends what was read for [`Replicator::pull`].
    pub fn on_read(
        &mut self,
        now: Time,
        to: RegionId,
        read: StreamRead,
        effects: &mut Vec<Effect>,
    ) {
        let Some(peer) = self.peers.get_mut(&to) else {
            return;
        };

        let item = match read {
            // This is read beside the stream.
            StreamRead::Pinned(snapshot) => {
                // A marker and a request may both ask. The earlier snapshot fits those of the other sources.
                peer.snapshot = peer.snapshot.take().or(snapshot);
                peer.is_status_due = true;
                return;
            }
            StreamRead::Revealing => {
                // The comparison would wait for its summaries for ever. A later one begins again.
                if peer.stream.last_work == Some(Work::Summarize) {
                    self.comparison.take_if(|it| it.peer() == to);
                }
                None
            }
            StreamRead::Changes(page, part) => {
                peer.send_changes(page, part.map(|it| *it), self.settings.outline_bytes_min)
            }
            StreamRead::Unsendable(change) => {
                let log = peer.stream.logs.entry(change.origin).or_default();
                log.unsendable = Some(change.number);
                peer.is_status_due = true;
                None
            }
            StreamRead::Scan(batch, shares) => {
                peer.send_scan(batch, shares, self.settings.outline_bytes_min)
            }
            StreamRead::Summaries(summaries) => {
                let comparison = self.comparison.as_mut().filter(|it| it.peer() == to);
                comparison.map(|it| StreamItem::Compare(it.on_summaries(now, summaries)))
            }
            StreamRead::Compared(answer) => Some(StreamItem::Compared(answer)),
        };

        peer.stream.is_reading = false;
        if let Some(item) = item {
            effects.push(Effect::Send(to, peer.stream.wrap(now, item)));
        }
    }

    /// How many records the stream to a region remembers, to send only their outlines later.
    pub(crate) fn remembered_outlines(&self, to: RegionId) -> usize {
        let logs = self
            .peers
            .get(&to)
            .into_iter()
            .flat_map(|it| it.stream.logs.values());
        logs.map(|log| log.sent_early.len()).sum()
    }

    /// Whether a region still waits for the batch in this message. It does not if the stream has gone back, or it has another source.
    pub(crate) fn is_awaited(&self, to: RegionId, number: u64) -> bool {
        let Some(peer) = self.peers.get(&to) else {
            return false;
        };

        let wanted = peer.status.iter().flat_map(|it| &it.wants);
        let mut logs = wanted.filter_map(|origin| peer.stream.logs.get(origin));
        logs.any(|log| log.in_flight.contains(number)) || peer.stream.scan.contains(number)
    }

    /// Sends a probe behind the last batch, whose loss no later one would show.
    pub(super) fn probe_streams(&mut self, now: Time, effects: &mut Vec<Effect>) {
        for (region, peer) in &mut self.peers {
            if now.since(peer.stream.sent_at) >= PROBE_AFTER
                && peer.is_heard(now, &self.settings)
                && peer.stream.last_in_flight() > peer.handled_there()
            {
                let probe = peer.stream.wrap(now, StreamItem::Probe);
                effects.push(Effect::Send(*region, probe));
            }
        }
    }

    fn next_work(&self, now: Time, to: RegionId, state: &State) -> Option<Work> {
        let peer = self.peers.get(&to)?;
        if peer.stream.is_reading
            || peer.stream.awaits_status
            || peer.status.is_none()
            || !self.may_be_reachable(now, to)
            || state.cache.is_emptying()
            || state.staging.is_within_frontier()
        {
            return None;
        }

        let comparison = self.comparison.as_ref();
        let has_request = comparison.is_some_and(|it| it.peer() == to && it.has_request(now));
        let requested = peer.work(now, self.settings.pages_in_flight_max, state);

        // A new region may have parts of transactions. It serves those that have some, too, or two new ones could wait for each other.
        let may_pass_on = !self.is_filling() || peer.is_torn();
        let own = state.origin.map(Work::Changes);
        let allowed = requested.filter(|work| may_pass_on || Some(*work) == own);

        // Anti-entropy would pass on a part of a transaction. The other region may not have heard yet that this one is torn.
        let allowed =
            allowed.filter(|work| *work != Work::Compare || !self.may_become_whole(now, state));

        let all = allowed.chain(has_request.then_some(Work::Summarize));
        all.min_by_key(|work| (Some(*work) <= peer.stream.last_work, *work))
    }
}
