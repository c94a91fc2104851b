//! Decides which keys the leader of a full partition evicts, and how much may be written meanwhile. See `docs/replication.md`.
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
const HELP_PERCENT: u64 = 102;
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
const IN_VAIN_FACTOR: u32 = 10;
/// The minimum pause after a scan without candidates.
const IN_VAIN_PAUSE_MIN: Duration = Duration::from_secs(1);

/// The state of the leader on which eviction depends.
#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Situation<'a> {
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
    pub(super) first_deadline: Option<Wall>,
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
    hand: Vec<u8>,
    phase: Phase,
    /// The end of the pause after a scan without candidates.
    in_vain_until: Option<Time>,
    /// Far above the limit, as after it was lowered, writes go on up to this size: they may use half of what a pass frees.
    eased: u64,
    /// Regions that have not answered in time.
    late: BTreeSet<RegionId>,
}

#[derive(Debug)]
enum Phase {
    /// Between two passes, with the lowest size since the last one, and when it was reached.
    Resting {
        lowest: u64,
        since: Time,
    },
    Reading(Sample),
    Asking(Question),
    /// The victims that are in no round yet, and the size when they were chosen.
    Deleting(Vec<Victim>, u64),
}

impl Default for Phase {
    fn default() -> Self {
        Self::resting(Time(0))
    }
}

impl Phase {
    /// An idle phase after which the next pass may start at once.
    fn resting(since: Time) -> Self {
        Self::Resting {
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
struct Question {
    /// The candidates, each with its least idle time in the answers so far.
    candidates: Vec<(Candidate, u32)>,
    /// When the request was sent. This is also its id.
    asked_at: Time,
    awaited: BTreeSet<RegionId>,
}

impl Situation<'_> {
    fn is_above(&self, percent: u64) -> bool {
        self.live.bytes > share(self.capacity, percent)
    }

    /// The bytes to free. Far above the limit, all regions evict at once, so each frees only what lets clients write again.
    fn excess(&self) -> u64 {
        let target = if self.is_above(URGENT_PERCENT) {
            HELP_PERCENT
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
    pub(super) fn advance(&mut self, at: &Situation<'_>) -> Option<Action> {
        if self.capacity.replace(at.capacity) != Some(at.capacity) {
            (self.phase, self.in_vain_until) = (Phase::resting(at.now), None);
            self.eased = 0;
        }
        self.bytes = at.live.bytes;
        if !at.is_above(100) {
            (self.in_vain_until, self.eased) = (None, 0);
        }
        let may_evict = match at.capacity.eviction {
            Eviction::Never => at.first_deadline.is_some_and(|first| first <= at.time.now),
            Eviction::AllKeys => true,
            Eviction::Volatile => at.first_deadline.is_some(),
        };
        if at.capacity.eviction != Eviction::Never {
            self.uses.fit(at.live.records);
        }
        let action = match std::mem::take(&mut self.phase) {
            Phase::Resting { lowest, since } => self.rest((lowest, since), may_evict, at),
            Phase::Reading(sample) => self.read(sample, at),
            Phase::Asking(question) => {
                self.wait(question, at);
                None
            }
            Phase::Deleting(victims, before) if at.is_evicting || !victims.is_empty() => {
                self.phase = Phase::Deleting(victims, before);
                None
            }
            Phase::Deleting(_, before) => self.rest((before, at.now), may_evict, at),
        };
        self.is_exhausted = (!may_evict || self.in_vain_until.is_some()) && !at.is_clearing;
        action
    }

    /// Begins the next pass if it is due.
    fn rest(
        &mut self,
        (lowest, since): (u64, Time),
        may_evict: bool,
        at: &Situation<'_>,
    ) -> Option<Action> {
        let has_fallen = at.live.bytes < lowest;
        let since = if has_fallen { at.now } else { since };
        let lowest = lowest.min(at.live.bytes);
        self.phase = Phase::Resting { lowest, since };
        let has_rested = if at.is_clearing {
            at.now.since(since) >= SWEEP_TIMEOUT
        } else {
            has_fallen || at.now.since(since) >= PAUSE
        };
        let is_due = at.is_above(if at.is_responsible { 100 } else { HELP_PERCENT })
            && self.in_vain_until.is_none_or(|until| until <= at.now);
        if !may_evict || !has_rested || !is_due {
            return None;
        }
        let sample = Sample {
            candidates: Vec::new(),
            began_at: at.now,
            start: self.hand.clone(),
            ends: 0,
            awaits_page: false,
        };
        self.read(sample, at)
    }

    /// Reads the next page, or asks about the keys that were found.
    fn read(&mut self, mut sample: Sample, at: &Situation<'_>) -> Option<Action> {
        if sample.awaits_page {
            self.phase = Phase::Reading(sample);
            return None;
        }
        let found = &sample.candidates;
        let bytes = found.iter().map(|it| it.bytes).sum();
        let key_bytes: usize = found.iter().map(|it| it.key.len()).sum();
        let lacking = (
            CANDIDATES_MIN.saturating_sub(found.len()),
            (at.excess().saturating_mul(SAMPLE_FACTOR)).saturating_sub(bytes),
        );
        // The size changes meanwhile, so that a little is always lacking.
        let has_enough = lacking.0 == 0 && lacking.1 <= bytes / SAMPLE_FACTOR;
        let is_full = found.len() >= CANDIDATES_FULL || key_bytes >= CANDIDATE_BYTES_FULL;
        if has_enough || is_full || sample.ends == 2 {
            return self.ask(sample, at);
        }
        let query = CandidatesQuery {
            from: self.hand.clone(),
            to: (sample.ends > 0).then(|| sample.start.clone()),
            enough: lacking,
            capacity: at.capacity,
            time: at.time,
        };
        sample.awaits_page = true;
        self.phase = Phase::Reading(sample);
        Some(Action::Read(query))
    }

    fn ask(&mut self, sample: Sample, at: &Situation<'_>) -> Option<Action> {
        if sample.candidates.is_empty() {
            let pause = at.now.since(sample.began_at) * IN_VAIN_FACTOR;
            self.in_vain_until = Some(at.now.after(pause.max(IN_VAIN_PAUSE_MIN)));
            self.phase = Phase::resting(at.now);
            return None;
        }
        self.in_vain_until = None;
        let tokens = sample.candidates.iter().map(|it| Token::of(&it.key));
        // Nobody uses keys that have expired.
        let asks = !at.reachable.is_empty() && at.capacity.eviction != Eviction::Never;
        let request = asks.then(|| Action::Ask(at.now.0, tokens.collect()));
        let awaited = at
            .reachable
            .iter()
            .filter(|it| asks && !self.late.contains(it));
        let candidates = sample.candidates.into_iter();
        let question = Question {
            candidates: candidates.map(|it| (it, u32::MAX)).collect(),
            asked_at: at.now,
            awaited: awaited.copied().collect(),
        };
        self.wait(question, at);
        request
    }

    /// Chooses the victims when the answers are there. The size cannot grow much meanwhile, because writes and merges wait.
    fn wait(&mut self, mut question: Question, at: &Situation<'_>) {
        question.awaited.retain(|it| at.reachable.contains(it));
        if at.now.since(question.asked_at) >= ANSWER_TIMEOUT {
            self.late.append(&mut question.awaited);
        }
        self.phase = if question.awaited.is_empty() {
            Phase::Deleting(self.choose(question.candidates, at), at.live.bytes)
        } else {
            Phase::Asking(question)
        };
    }

    /// Chooses the keys that were idle longest. Another region may have freed space meanwhile.
    fn choose(&mut self, mut candidates: Vec<(Candidate, u32)>, at: &Situation<'_>) -> Vec<Victim> {
        for (candidate, idle_ms) in &mut candidates {
            // A write is a use that all regions know, also after their leaders have changed.
            let written = at.time.now.0.saturating_sub(candidate.written.0) / 1000;
            let used = self.uses.idle_ms(at.now, Token::of(&candidate.key));
            *idle_ms = (*idle_ms)
                .min(used)
                .min(written.try_into().unwrap_or(u32::MAX));
        }
        // A key that can never fit must not displace the others first.
        let must_go = |it: &Candidate| it.has_expired || it.bytes > at.capacity.bytes_max;
        candidates.sort_by_key(|(candidate, idle_ms)| Reverse((must_go(candidate), *idle_ms)));
        let limit = candidates.len().div_ceil(KEYS_PER_VICTIM);
        let (mut victims, mut freed) = (Vec::new(), 0);
        for (candidate, _) in candidates {
            if freed >= at.excess() || victims.len() >= limit && !candidate.has_expired {
                break;
            }
            freed += candidate.bytes;
            let Candidate { key, birth, .. } = candidate;
            victims.push(Victim { key, birth });
        }
        self.eased = at.live.bytes.saturating_sub(freed.div_ceil(2));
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
        self.hand = page.next.unwrap_or_default();
    }

    /// Ends the pass, because the store could not read the candidates.
    pub(super) fn on_page_failed(&mut self, now: Time) {
        self.phase = Phase::Resting {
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
            self.hand = last.0.wrapping_add(1).to_be_bytes().to_vec();
        }
        let tokens = tokens.iter();
        tokens.map(|token| self.uses.idle_ms(now, *token)).collect()
    }

    /// Another region has answered [`Action::Ask`].
    pub(super) fn on_response(&mut self, region: RegionId, id: u64, idle_ms: &[u32]) {
        self.late.remove(&region);
        if let Phase::Asking(question) = &mut self.phase
            && question.asked_at.0 == id
        {
            question.awaited.remove(&region);
            for ((_, least), idle_ms) in question.candidates.iter_mut().zip(idle_ms) {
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

    /// What the next evaluation round may write, given the `unapplied` bytes of earlier ones.
    pub(super) fn write_budget(&self, unapplied: usize) -> WriteBudget {
        let Some(capacity) = self.capacity else {
            return WriteBudget::Unlimited;
        };
        if self.is_exhausted && self.bytes >= capacity.bytes_max {
            return WriteBudget::Full;
        }
        let ceiling = share(capacity, CLIENTS_WAIT_PERCENT).max(self.eased);
        let write_budget =
            usize::try_from(ceiling.saturating_sub(self.bytes)).unwrap_or(usize::MAX);
        WriteBudget::Bytes(write_budget.saturating_sub(unapplied))
    }

    /// Whether changes of other regions come faster than keys are evicted. If none can be, the changes are merged all the same.
    pub(super) fn must_merges_wait(&self, live: LiveSize) -> bool {
        let evicts = |it: &Capacity| it.eviction != Eviction::Never && !self.is_exhausted;
        let ceiling = |capacity| share(capacity, URGENT_PERCENT).max(self.eased);
        (self.capacity.filter(evicts)).is_some_and(|capacity| live.bytes > ceiling(capacity))
    }
}

/// A percentage of the limit, in bytes.
fn share(capacity: Capacity, percent: u64) -> u64 {
    let bytes = u128::from(capacity.bytes_max) * u128::from(percent) / 100;
    u64::try_from(bytes).unwrap_or(u64::MAX)
}
