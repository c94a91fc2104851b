//! Decides which keys the leader of a full partition evicts, and how much may be written meanwhile. See `docs/internals/replication.md`.
//!
//! A *pass* reads the next keys in stored order, asks the other regions when their clients last used them, and evicts those that were idle
//! for longest. The request also tells a region where to continue. So regions that evict at the same time choose much the same keys, and
//! together evict little more than one would.
//!
//! | size, in % of the limit | what happens |
//! |---|---|
//! | 100 | the responsible region evicts, down to 99 |
//! | 102 | every region does |
//! | 104 | clients wait for free space |
//! | 107 | merges wait, too |

mod driver;
mod last_uses;

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::evaluation::{Victim, WriteBudget};
use crate::state::{Candidate, CandidatesPage, CandidatesQuery, KeyTime, LiveSize};
use crate::{Capacity, Duration, Eviction, RegionId, Time, Token, Wall};

use last_uses::LastUses;

const TARGET_PERCENT: u64 = 99;
const ALL_REGIONS_PERCENT: u64 = 102;
const CLIENTS_WAIT_PERCENT: u64 = 104;
const URGENT_PERCENT: u64 = 107;
/// The most that a pass frees in addition for waiting writes, in percent of the limit.
const LACKING_PERCENT_MAX: u64 = 25;

/// A pass samples this multiple of the bytes that it must free.
const SAMPLE_FACTOR: u64 = 4;
/// A pass evicts at most one in this many sampled keys, unless they have expired.
const KEYS_PER_VICTIM: usize = 3;
const CANDIDATES_MIN: usize = 32;
/// A sample with this many keys gets no further page. The request to other regions takes 8 bytes for each.
const CANDIDATES_FULL: usize = 16_384;
/// A sample whose keys have this many bytes gets no further page.
const CANDIDATE_BYTES_FULL: usize = 4 << 20;
/// The most victims in one evaluation round, so that clients need not wait long.
const ROUND_VICTIMS_MAX: usize = 512;
/// An evaluation round gets no further victims once their keys have this many bytes.
const ROUND_VICTIM_BYTES_FULL: usize = 64 << 10;

/// A region that takes longer to answer is not waited for, until it has answered again.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Evicted collections count until they are swept. The next pass waits for that, unless the size has not fallen for this long.
const SWEEP_TIMEOUT: Duration = Duration::from_millis(200);
/// The pause after a pass, unless the size has fallen.
const PAUSE: Duration = Duration::from_millis(10);
/// After a scan of all keys finds no candidate, the next one waits this multiple of the scan's duration.
const BACKOFF_FACTOR: u32 = 10;
/// The minimum pause after a scan without candidates.
const BACKOFF_MIN: Duration = Duration::from_secs(1);

/// The state of the leader on which eviction depends.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct EvictionInput<'a> {
    pub(super) now: Time,
    pub(super) time: KeyTime,
    /// The partition's share of the limit.
    pub(super) capacity: Capacity,
    pub(super) live: LiveSize,
    /// The approximate size of the writes that wait for free space, in bytes.
    pub(super) waiting_bytes: u64,
    /// Whether members of deleted collections still count.
    pub(super) is_clearing: bool,
    /// The first deadline of any key.
    pub(super) earliest_expiry: Option<Wall>,
    /// Whether victims are in a round that is not applied yet.
    pub(super) is_evicting: bool,
    /// The other regions that can be asked.
    pub(super) reachable: &'a [RegionId],
    /// Whether this region evicts first.
    pub(super) is_responsible: bool,
}

/// What the leader has to do.
#[derive(Debug)]
pub(super) enum Action {
    /// Query the store, and pass the answer to [`Evictions::on_page`].
    Read(CandidatesQuery),
    /// Send a request with this number to the reachable regions.
    Ask(u64, Vec<Token>),
}

/// The eviction state of a leader. The default has no limit.
#[derive(Debug, Default)]
pub(super) struct Evictions {
    capacity: Option<Capacity>,
    /// The live size at the last call of [`Evictions::advance`].
    bytes: u64,
    /// Whether no key can be evicted, and no sweep is about to free space.
    is_exhausted: bool,
    uses: LastUses,
    /// The position at which the next keys are read.
    cursor: Vec<u8>,
    phase: Phase,
    /// The end of the pause after a scan without candidates.
    backoff_until: Option<Time>,
    /// Far above the limit, as after it was lowered, writes go on up to this size: they may use half of what a pass frees.
    relaxed_limit: u64,
    /// Regions that have not answered in time.
    late: BTreeSet<RegionId>,
}

#[derive(Debug)]
enum Phase {
    /// Between two passes, with the lowest size since the last one, and when it was reached.
    Idle {
        lowest: u64,
        since: Time,
    },
    Reading(Sample),
    Asking(IdlePoll),
    /// The victims that are in no round yet, and the size when they were chosen.
    Deleting(Vec<Victim>, u64),
}

impl Default for Phase {
    fn default() -> Self {
        Self::idle(Time(0))
    }
}

impl Phase {
    /// An idle phase after which the next pass may start at once.
    fn idle(since: Time) -> Self {
        Self::Idle {
            lowest: u64::MAX,
            since,
        }
    }
}

/// The keys that a pass has read so far.
#[derive(Debug)]
struct Sample {
    candidates: Vec<Candidate>,
    began_at: Time,
    /// The position at which the sample began.
    start: Vec<u8>,
    /// How often the scan has reached an end: first that of the partition, then `start`.
    ends: u8,
    awaits_page: bool,
}

/// A pass that waits for the idle times of other regions.
#[derive(Debug)]
struct IdlePoll {
    /// The candidates, each with its least idle time in the answers so far.
    candidates: Vec<(Candidate, u32)>,
    /// When the request was sent. This is also its id.
    asked_at: Time,
    awaited: BTreeSet<RegionId>,
}

impl EvictionInput<'_> {
    fn is_above(&self, percent: u64) -> bool {
        self.live.bytes > share(self.capacity, percent)
    }

    /// The bytes to free. Far above the limit, all regions evict at once, so each frees only what lets clients write again.
    fn excess(&self) -> u64 {
        let target = if self.is_above(URGENT_PERCENT) {
            ALL_REGIONS_PERCENT
        } else {
            TARGET_PERCENT
        };
        // A pass takes a round trip. Writes that would not fit after it must not each wait for another.
        let write_budget = share(self.capacity, CLIENTS_WAIT_PERCENT - target);
        let lacking = self
            .waiting_bytes
            .saturating_sub(write_budget)
            .min(share(self.capacity, LACKING_PERCENT_MAX));
        (self.live.bytes + lacking).saturating_sub(share(self.capacity, target))
    }
}

impl Evictions {
    /// Takes the next step. Call it when time has passed, the size has changed, or an answer has arrived.
    pub(super) fn advance(&mut self, input: &EvictionInput<'_>) -> Option<Action> {
        if self.capacity.replace(input.capacity) != Some(input.capacity) {
            (self.phase, self.backoff_until) = (Phase::idle(input.now), None);
            self.relaxed_limit = 0;
        }
        self.bytes = input.live.bytes;
        if !input.is_above(100) {
            (self.backoff_until, self.relaxed_limit) = (None, 0);
        }
        let may_evict = match input.capacity.eviction {
            Eviction::Never => input
                .earliest_expiry
                .is_some_and(|first| first <= input.time.now),
            Eviction::AllKeys => true,
            Eviction::Volatile => input.earliest_expiry.is_some(),
        };
        if input.capacity.eviction != Eviction::Never {
            self.uses.fit(input.live.records);
        }
        let action = match std::mem::take(&mut self.phase) {
            Phase::Idle { lowest, since } => self.begin_pass(lowest, since, may_evict, input),
            Phase::Reading(sample) => self.read(sample, input),
            Phase::Asking(poll) => {
                self.wait(poll, input);
                None
            }
            Phase::Deleting(victims, before) if input.is_evicting || !victims.is_empty() => {
                self.phase = Phase::Deleting(victims, before);
                None
            }
            Phase::Deleting(_, before) => self.begin_pass(before, input.now, may_evict, input),
        };
        self.is_exhausted = (!may_evict || self.backoff_until.is_some()) && !input.is_clearing;
        action
    }

    /// Lifts the limit until the next [`Evictions::advance`], but goes on noting the uses of keys.
    pub(super) fn pause(&mut self) {
        self.capacity = None;
        self.phase = Phase::default();
    }

    /// Begins the next pass if it is due.
    fn begin_pass(
        &mut self,
        lowest: u64,
        since: Time,
        may_evict: bool,
        input: &EvictionInput<'_>,
    ) -> Option<Action> {
        let has_fallen = input.live.bytes < lowest;
        let since = if has_fallen { input.now } else { since };
        let lowest = lowest.min(input.live.bytes);
        self.phase = Phase::Idle { lowest, since };
        let has_paused = if input.is_clearing {
            input.now.since(since) >= SWEEP_TIMEOUT
        } else {
            has_fallen || input.now.since(since) >= PAUSE
        };
        let is_due = input.is_above(if input.is_responsible {
            100
        } else {
            ALL_REGIONS_PERCENT
        }) && self.backoff_until.is_none_or(|until| until <= input.now);
        if !may_evict || !has_paused || !is_due {
            return None;
        }
        let sample = Sample {
            candidates: Vec::new(),
            began_at: input.now,
            start: self.cursor.clone(),
            ends: 0,
            awaits_page: false,
        };
        self.read(sample, input)
    }

    /// Reads the next page, or asks about the keys that were found.
    fn read(&mut self, mut sample: Sample, input: &EvictionInput<'_>) -> Option<Action> {
        if sample.awaits_page {
            self.phase = Phase::Reading(sample);
            return None;
        }
        let found = &sample.candidates;
        let bytes = found.iter().map(|it| it.bytes).sum();
        let key_bytes: usize = found.iter().map(|it| it.key.len()).sum();
        let lacking = (
            CANDIDATES_MIN.saturating_sub(found.len()),
            (input.excess().saturating_mul(SAMPLE_FACTOR)).saturating_sub(bytes),
        );
        // The size changes meanwhile, so that a little is always lacking.
        let has_enough = lacking.0 == 0 && lacking.1 <= bytes / SAMPLE_FACTOR;
        let is_full = found.len() >= CANDIDATES_FULL || key_bytes >= CANDIDATE_BYTES_FULL;
        if has_enough || is_full || sample.ends == 2 {
            return self.ask(sample, input);
        }
        let query = CandidatesQuery {
            from: self.cursor.clone(),
            to: (sample.ends > 0).then(|| sample.start.clone()),
            enough: lacking,
            capacity: input.capacity,
            time: input.time,
        };
        sample.awaits_page = true;
        self.phase = Phase::Reading(sample);
        Some(Action::Read(query))
    }

    fn ask(&mut self, sample: Sample, input: &EvictionInput<'_>) -> Option<Action> {
        if sample.candidates.is_empty() {
            let pause = input.now.since(sample.began_at) * BACKOFF_FACTOR;
            self.backoff_until = Some(input.now.after(pause.max(BACKOFF_MIN)));
            self.phase = Phase::idle(input.now);
            return None;
        }
        self.backoff_until = None;
        let tokens = sample.candidates.iter().map(|it| Token::of(&it.key));
        // Nobody uses keys that have expired.
        let asks = !input.reachable.is_empty() && input.capacity.eviction != Eviction::Never;
        let request = asks.then(|| Action::Ask(input.now.0, tokens.collect()));
        let awaited = input
            .reachable
            .iter()
            .filter(|it| asks && !self.late.contains(it));
        let candidates = sample.candidates.into_iter();
        let poll = IdlePoll {
            candidates: candidates.map(|it| (it, u32::MAX)).collect(),
            asked_at: input.now,
            awaited: awaited.copied().collect(),
        };
        self.wait(poll, input);
        request
    }

    /// Chooses the victims when the answers are there. The size cannot grow much meanwhile, because writes and merges wait.
    fn wait(&mut self, mut poll: IdlePoll, input: &EvictionInput<'_>) {
        poll.awaited.retain(|it| input.reachable.contains(it));
        if input.now.since(poll.asked_at) >= ANSWER_TIMEOUT {
            self.late.append(&mut poll.awaited);
        }
        self.phase = if poll.awaited.is_empty() {
            Phase::Deleting(self.choose(poll.candidates, input), input.live.bytes)
        } else {
            Phase::Asking(poll)
        };
    }

    /// Chooses the keys that were idle longest. Another region may have freed space meanwhile.
    fn choose(
        &mut self,
        mut candidates: Vec<(Candidate, u32)>,
        input: &EvictionInput<'_>,
    ) -> Vec<Victim> {
        for (candidate, idle_ms) in &mut candidates {
            // A write is a use that all regions know, also after their leaders have changed.
            let written = input.time.now.0.saturating_sub(candidate.written.0) / 1000;
            let used = self.uses.idle_ms(input.now, Token::of(&candidate.key));
            *idle_ms = (*idle_ms)
                .min(used)
                .min(written.try_into().unwrap_or(u32::MAX));
        }
        // A key that can never fit must not displace the others first.
        let must_go = |it: &Candidate| it.has_expired || it.bytes > input.capacity.bytes_max;
        candidates.sort_by_key(|(candidate, idle_ms)| Reverse((must_go(candidate), *idle_ms)));
        let limit = candidates.len().div_ceil(KEYS_PER_VICTIM);
        let (mut victims, mut freed) = (Vec::new(), 0);
        for (candidate, _) in candidates {
            if freed >= input.excess() || victims.len() >= limit && !candidate.has_expired {
                break;
            }
            freed += candidate.bytes;
            let Candidate {
                key, birth, bytes, ..
            } = candidate;
            victims.push(Victim { key, birth });

            // Such a key was not read to its end, and may free all that is needed. The next pass knows.
            if bytes > input.capacity.bytes_max {
                break;
            }
        }
        self.relaxed_limit = input.live.bytes.saturating_sub(freed.div_ceil(2));
        victims
    }

    /// The store has answered [`Action::Read`].
    pub(super) fn on_page(&mut self, mut page: CandidatesPage) {
        let Phase::Reading(sample) = &mut self.phase else {
            return;
        };
        if !std::mem::take(&mut sample.awaits_page) {
            return;
        }
        sample.candidates.append(&mut page.candidates);
        sample.ends += u8::from(page.next.is_none());
        self.cursor = page.next.unwrap_or_default();
    }

    /// Ends the pass, because the store could not read the candidates.
    pub(super) fn on_page_failed(&mut self, now: Time) {
        self.phase = Phase::Idle {
            lowest: 0,
            since: now,
        };
    }

    /// Clients have used the keys with these tokens.
    pub(super) fn on_used(&mut self, now: Time, tokens: &[Token]) {
        for token in tokens {
            self.uses.on_used(now, *token);
        }
    }

    /// Answers the request of another region. The next pass here begins after its keys.
    pub(super) fn on_request(&mut self, now: Time, tokens: &[Token]) -> Vec<u32> {
        if let Some(last) = tokens.last()
            && !matches!(self.phase, Phase::Reading(_))
        {
            self.cursor = last.0.wrapping_add(1).to_be_bytes().to_vec();
        }
        let tokens = tokens.iter();
        tokens.map(|token| self.uses.idle_ms(now, *token)).collect()
    }

    /// Another region has answered [`Action::Ask`].
    pub(super) fn on_response(&mut self, region: RegionId, id: u64, idle_ms: &[u32]) {
        self.late.remove(&region);
        if let Phase::Asking(poll) = &mut self.phase
            && poll.asked_at.0 == id
        {
            poll.awaited.remove(&region);
            for ((_, least), idle_ms) in poll.candidates.iter_mut().zip(idle_ms) {
                *least = (*least).min(*idle_ms);
            }
        }
    }

    pub(super) fn has_victims(&self) -> bool {
        matches!(&self.phase, Phase::Deleting(victims, _) if !victims.is_empty())
    }

    /// The keys that the next evaluation round evicts. If that round is lost, a later pass finds others.
    pub(super) fn take_victims(&mut self) -> Vec<Victim> {
        let (mut taken, mut bytes) = (Vec::new(), 0);
        while let Phase::Deleting(victims, _) = &mut self.phase
            && taken.len() < ROUND_VICTIMS_MAX
            && bytes < ROUND_VICTIM_BYTES_FULL
            && let Some(victim) = victims.pop()
        {
            bytes += victim.key.len();
            taken.push(victim);
        }
        taken
    }

    /// How much of the limit is used, unless eviction makes room. It reaches 100 only if writes are refused.
    fn fill_percent(&self) -> Option<u64> {
        let capacity = self.capacity?;
        let percent = self.bytes.saturating_mul(100) / capacity.bytes_max.max(1);
        if self.is_exhausted {
            return Some(percent);
        }
        (capacity.eviction == Eviction::Never).then_some(percent.min(99))
    }

    /// What the next evaluation round may write, given the `unapplied` bytes of earlier ones.
    pub(super) fn write_budget(&self, unapplied: usize) -> WriteBudget {
        let Some(capacity) = self.capacity else {
            return WriteBudget::Unlimited;
        };
        if self.is_exhausted && self.bytes >= capacity.bytes_max {
            return WriteBudget::Full;
        }
        let ceiling = share(capacity, CLIENTS_WAIT_PERCENT).max(self.relaxed_limit);
        let write_budget =
            usize::try_from(ceiling.saturating_sub(self.bytes)).unwrap_or(usize::MAX);
        WriteBudget::Bytes(write_budget.saturating_sub(unapplied))
    }

    /// Whether changes of other regions come faster than keys are evicted. If none can be, the changes are merged all the same.
    pub(super) fn must_merges_wait(&self, live: LiveSize) -> bool {
        let evicts = |it: &Capacity| it.eviction != Eviction::Never && !self.is_exhausted;
        let ceiling = |capacity| share(capacity, URGENT_PERCENT).max(self.relaxed_limit);
        (self.capacity.filter(evicts)).is_some_and(|capacity| live.bytes > ceiling(capacity))
    }
}

/// A percentage of the limit, in bytes.
fn share(capacity: Capacity, percent: u64) -> u64 {
    let bytes = u128::from(capacity.bytes_max) * u128::from(percent) / 100;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
