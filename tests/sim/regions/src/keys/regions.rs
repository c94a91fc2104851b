//! Regions whose leaders evaluate commands. What they show is checked all the time.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use bytes::Bytes;
use sterna_core::evaluation::{EvalRound, Evaluate as _, EvictionWork, RegionRank, Victim};
use sterna_core::replicate::Settings;
use sterna_core::state::{Bucket, CandidatesQuery, End, KeyTime, KeyView, Ttl, audit, candidates};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Capacity, Command, Element, Eviction, Feature,
    FeedExpiry, Memory, Record, RecordKey, RegionId, Reply, State, Timestamp, VersionVector, Wall,
    Write, WriteOp, Written,
};
use sterna_evaluator::{Evaluator, Sizes};

use crate::network::{Network, Region, SimResult, load_record, records, rules, text};

use super::backup::Backup;
use super::client::{self, Kind, PARTITION};
use super::commands::KEYS;
use super::history::{Change, History, Seen};
use super::lives::{Born, mark_blind};
use super::old_entries;
use super::view::{View, Words};

const SECOND: u64 = 1_000_000;
const HOUR: u64 = 3_600 * SECOND;
/// The longest time from the evaluation of a round until it is applied, in microseconds.
const COMMAND_MAX: u64 = 39 * SECOND;

/// What the leader of a region keeps for its clients.
#[derive(Default)]
struct Leader {
    evaluator: Evaluator,
    /// See [`EvalRound::changed`].
    changed: Option<Vec<RecordKey>>,
    /// The number of the last round that is applied.
    applied: u64,
    /// The rounds whose writes are in the log.
    proposed: VecDeque<Proposed>,
    /// What the next round evicts.
    victims: Vec<Victim>,
    /// The last creation of each key that the region knew when it chose these.
    chosen: BTreeMap<&'static str, Timestamp>,
}

impl Leader {
    /// The second region trims item by item, and the others by one record.
    fn new(id: RegionId) -> Self {
        let sizes = if id == RegionId(2) {
            Sizes::DEFAULT
        } else {
            Sizes::EAGER_TRIMS
        };
        Self {
            evaluator: Evaluator::default().with_sizes(sizes),
            ..Self::default()
        }
    }
}

struct Proposed {
    cluster_version: u16,
    number: u64,
    /// When it was evaluated, by the time of the simulation.
    began: u64,
    time: KeyTime,
    /// Has the single server choose the same ids for the entries of streams.
    rank: RegionRank,
    /// The changes that the region had.
    applied: VersionVector,
    /// Also those of which it had some records.
    arrived: VersionVector,
    /// See [`Leader::chosen`].
    chosen: BTreeMap<&'static str, Timestamp>,
    writes: Vec<Write>,
    commands: Vec<Words>,
    kind: Kind,
    seen: Vec<Seen>,
    reply: Bytes,
}

/// Commands whose client has got this reply.
pub(super) struct Answered {
    pub(super) commands: Vec<Words>,
    pub(super) kind: Kind,
    pub(super) reply: Bytes,
}

#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Regions {
    pub(super) network: Network,
    leaders: BTreeMap<RegionId, Leader>,
    rounds: u64,
    histories: BTreeMap<&'static str, History>,
    /// One server that gets all commands and stores nothing, as Redis. `None` once commands were concurrent, or clocks differed.
    pub(super) single: Option<Evaluator>,
    /// Whether all commands were evaluated by the rules of this cluster version, with clocks that are about right.
    pub(super) has_guarantees: bool,
    eviction: Eviction,
    /// See [`EvictionWork::whole_sets`].
    pub(super) whole_sets: bool,
    /// Whether regions that are away are given up, with their writes.
    pub(super) may_forget: bool,
    backups: [Backup; 2],
    pub(super) answered: Vec<Answered>,
}

impl Regions {
    pub(super) fn new(network: Network, cluster_version: u16) -> SimResult<Self> {
        let ids = network.ids();
        let mut regions = Self {
            network,
            leaders: ids.iter().map(|id| (*id, Leader::new(*id))).collect(),
            rounds: 0,
            histories: KEYS.map(|key| (key, History::default())).into(),
            single: Some(Evaluator::default()),
            has_guarantees: true,
            eviction: Eviction::Never,
            whole_sets: false,
            may_forget: false,
            backups: [FeedExpiry::Key, FeedExpiry::Element].map(Backup::new),
            answered: Vec::new(),
        };
        for id in ids {
            regions.raise(id, cluster_version)?;
        }
        Ok(regions)
    }

    /// Makes the keyspace a cache. Nothing may be written yet.
    pub(super) fn evict_by(&mut self, eviction: Eviction) {
        self.eviction = eviction;
        for history in self.histories.values_mut() {
            history.is_cache = true;
        }
    }

    /// Lets a region choose the keys that its next round evicts: all that it may.
    pub(super) fn choose_victims(&mut self, id: RegionId) -> SimResult {
        let query = CandidatesQuery {
            from: Vec::new(),
            to: None,
            enough: (usize::MAX, 0),
            capacity: Capacity {
                bytes_max: u64::MAX,
                eviction: self.eviction,
            },
            time: self.time(id)?,
        };
        let region = self.network.region(id)?;
        let found =
            candidates(PARTITION, &query, &records(PARTITION, &region.store)?).map_err(text)?;
        let arrived = arrived(region.machine.state());
        let chosen = self
            .histories
            .iter()
            .map(|(key, it)| (*key, it.last_creation(&arrived)));
        let leader = self.leaders.get_mut(&id).ok_or("no such region")?;
        let victims = found.candidates.into_iter().map(|it| Victim {
            key: it.key,
            birth: it.birth,
        });
        (leader.victims, leader.chosen) = (victims.collect(), chosen.collect());
        Ok(())
    }

    fn leader(&mut self, id: RegionId) -> SimResult<&mut Leader> {
        Ok(self.leaders.get_mut(&id).ok_or("no such region")?)
    }

    pub(super) fn raise(&mut self, id: RegionId, cluster_version: u16) -> SimResult {
        let log = &mut self.network.region(id)?.log;
        log.push_back(Command::Raise { cluster_version });
        self.commit_all(id)
    }

    pub(super) fn time(&mut self, id: RegionId) -> SimResult<KeyTime> {
        let clock = self.network.clock(id)?;
        let state = self.network.region(id)?.machine.state();
        Ok(KeyTime::new(clock, state, Settings::default().max_offset))
    }

    /// What a new leader of a region would show now.
    pub(super) fn stored(&mut self, id: RegionId) -> SimResult<Vec<View>> {
        let time = self.time(id)?;
        client::stored(&self.network.region(id)?.store, time)
    }

    /// Whether a region has all changes that clients have made, and none is on its way to a log.
    pub(super) fn has_all(&mut self, id: RegionId) -> SimResult<bool> {
        let mut others = self.leaders.iter().filter(|(other, _)| **other != id);
        let is_quiet = others.all(|(_, leader)| leader.proposed.is_empty());
        let applied = &self.network.region(id)?.machine.state().coverage.applied;
        let mut histories = self.histories.values();
        Ok(is_quiet && histories.all(|history| history.is_known(applied, id)))
    }

    /// Lets a region evaluate commands, which takes `delay` microseconds, and propose their writes. It also deletes expired keys.
    pub(super) fn evaluate(
        &mut self,
        id: RegionId,
        mut commands: Vec<Words>,
        kind: Kind,
        delay: u64,
    ) -> SimResult {
        if self.network.region(id)?.is_old() {
            // The judges know only the present rules.
            self.has_guarantees = false;
            self.single = None;

            self.commit_all(id)?;
            let time = self.time(id)?;
            return old_entries::apply(&mut self.network, id, time, &commands);
        }

        // The evaluator leaves a flush that follows a write to the next round, together with the rest of its pipeline.
        let is_flush = |command: &Words| command.first().is_some_and(|name| name == "FLUSHALL");
        if kind == Kind::Pipeline
            && let Some(index @ 1..) = commands.iter().rposition(is_flush)
        {
            let rest = commands.split_off(index);
            self.evaluate(id, commands, kind, 0)?;
            commands = rest;
        }

        // The evaluator knows the writes of its own rounds, but nothing else that is not applied. Cleanups do not matter to it.
        let is_known = self.leader(id)?.changed.is_some();
        let mut log = self.network.region(id)?.log.iter();
        if !is_known
            || !log.all(|command| matches!(command, Command::Write { .. }) || command.is_cleanup())
        {
            self.commit_all(id)?;
        }
        self.make_time(delay)?;
        if self.is_emptying(id)? {
            return Ok(());
        }
        if !commands.is_empty() && !self.has_all(id)? {
            self.single = None;
        }
        self.rounds += 1;
        let (number, time, began) = (self.rounds, self.time(id)?, self.network.now);
        let is_single_region = self.leaders.len() == 1;
        let leader = self.leaders.get_mut(&id).ok_or("no such region")?;
        // An eviction comes some time after the choice.
        let evicts = commands.is_empty() || self.network.rng.bool();
        let victims = if evicts {
            std::mem::take(&mut leader.victims)
        } else {
            Vec::new()
        };
        let has_victims = !victims.is_empty();
        let region = self.network.region(id)?;
        let state = region.machine.state();
        let rank = RegionRank::of(id, &state.coverage, region.replicator.regions());
        let has_own_ids = Feature::UniqueEntryIds.is_in(state.cluster_version) && !is_single_region;

        let round = EvalRound {
            tasks: vec![client::observed(&commands, kind)],
            changed: leader.changed.replace(Vec::new()),
            applied: leader.applied,
            cluster_version: state.cluster_version,
            sweep: region.replicator.sweepable(time.now, &region.local()),
            is_single_region,
            rank,
            has_ordered_lists: false,
            cache: EvictionWork {
                eviction: self.eviction,
                whole_sets: self.whole_sets,
                victims,
                ..EvictionWork::default()
            },
            ..client::round(id, time)
        };
        let evaluator = &mut leader.evaluator;
        let evaluation = evaluator.evaluate(PARTITION, number, round, &region.store);
        let Some(evaluation) = evaluation.map_err(text)?.evaluation() else {
            self.forget(id)?;
            return self.evaluate(id, commands, kind, delay);
        };
        let reply = client::reply(evaluation.results)?;
        let seen = client::seen(&commands, kind, &reply);
        let seen = seen.map_err(|why| format!("{why} after {commands:?} as a {kind:?}"))?;
        let proposed = Proposed {
            number,
            began,
            time,
            cluster_version: state.cluster_version,
            rank: if has_own_ids { rank } else { RegionRank::ALONE },
            applied: state.coverage.applied.clone(),
            arrived: arrived(state),
            chosen: if has_victims {
                leader.chosen.clone()
            } else {
                BTreeMap::new()
            },
            writes: evaluation.writes,
            seen,
            commands,
            kind,
            reply,
        };
        let is_current = leader.proposed.is_empty();
        if has_victims {
            self.single = None;
        } else if is_current {
            let first = proposed.seen.iter().rev();
            let first = first.map(|seen| (seen.key, &seen.before)).collect();
            check_cache(&first, &region.store, time)?;
        }
        for Seen {
            key,
            command,
            before,
            after,
            ..
        } in &proposed.seen
        {
            let command = || command.join(" ");
            self.network
                .trace(|| format!("{}: {}: {key} from {before} to {after}", id.0, command()));
        }
        self.network.now += delay;
        if proposed.writes.is_empty() {
            return if is_current {
                self.answer(id, &proposed)
            } else {
                Ok(())
            };
        }
        let command = Command::Write {
            clock: self.network.clock(id)?,
            rules: rules(false),
            writes: proposed.writes.clone(),
        };
        self.network.region(id)?.log.push_back(command);
        self.leader(id)?.proposed.push_back(proposed);
        Ok(())
    }

    /// Applies the next command in the log of a region. Returns whether there was one.
    pub(super) fn commit(&mut self, id: RegionId) -> SimResult<bool> {
        self.note_final_deadlines(id)?;
        let is_write = matches!(
            self.network.region(id)?.log.front(),
            Some(Command::Write { .. })
        );
        let first = self.leader(id)?.proposed.front().filter(|_| is_write);
        if let Some(first) = first {
            // A write removes what has expired in its region.
            let written = |key: &&str| first.writes.iter().any(|write| write.key == *key);
            let keys = first.seen.iter().map(|seen| seen.key);
            let keys = keys.chain(first.chosen.keys().copied()).filter(written);
            let (keys, now): (Vec<&str>, _) = (keys.collect(), first.time.now);
            let time = first.time;
            self.note_deadlines(now, &[id], &keys)?;
            self.note_written_after(id, time, &keys)?;
        }
        let (now, region) = (self.time(id)?, self.network.region(id)?);
        // The time at which the command must change nothing that clients see, if it is a sweep.
        let time = match region.log.front() {
            Some(Command::Sweep) => (!region.machine.state().cache.is_emptying()).then_some(now),
            Some(Command::Write { .. }) => {
                let first = self.leaders.get(&id).and_then(|it| it.proposed.front());
                let sweep =
                    first.filter(|it| it.commands.is_empty() && !it.writes.iter().any(is_eviction));
                sweep.map(|sweep| sweep.time)
            }
            Some(_) | None => None,
        };
        let before = time.map(|time| client::stored(&region.store, time));
        let Some(reply) = self.network.commit(id)? else {
            return Ok(false);
        };
        if let Some((before, time)) = before.transpose()?.zip(time) {
            let after = client::stored(&self.network.region(id)?.store, time)?;
            client::compare(&before, &after, "K1: after a sweep")?;
        }
        match reply {
            Reply::Merged { changed, .. }
            | Reply::Repaired { changed, .. }
            | Reply::Scanned { changed, .. } => {
                if let Some(known) = &mut self.leader(id)?.changed {
                    known.extend(changed);
                }
                self.check_meanwhile(id)?;
            }
            Reply::AllKeysChanged(_) => {
                self.forget(id)?;
                self.check_meanwhile(id)?;
            }
            Reply::Written(results) => {
                let leader = self.leader(id)?;
                let proposed = leader.proposed.pop_front().ok_or("no batch")?;
                leader.applied = proposed.number;
                let results = results.into_iter().collect::<Result<Vec<_>, _>>();
                self.add_to_histories(&proposed, &results.map_err(|denied| format!("{denied:?}"))?);
                self.answer(id, &proposed)?;
            }
            Reply::Ignored | Reply::Done => {}
        }
        Ok(true)
    }

    fn add_to_histories(&mut self, round: &Proposed, results: &[Written]) {
        for (key, history) in &mut self.histories {
            let mut last = None;
            for (write, written) in round.writes.iter().zip(results) {
                if matches!(write.op, WriteOp::Flush(_)) {
                    history.flushed = history.flushed.max(written.timestamp);
                } else if write.key == *key && !is_sweep(write) {
                    last = written.dot.map(|dot| (dot, written.timestamp));
                    let chosen = round.chosen.get(key).filter(|_| is_eviction(write));
                    history.evicted = history.evicted.max(chosen.copied());
                }
            }
            let commands = round.seen.iter().filter(|seen| seen.key == *key);
            let mut commands: Vec<Seen> = commands.cloned().collect();
            if history.is_cache && !self.whole_sets {
                mark_blind(&mut commands, round.kind);
            }
            if let Some((dot, timestamp)) = last.filter(|_| !commands.is_empty()) {
                history.add(Change {
                    dot,
                    timestamp,
                    now: round.time.now.0,
                    applied: round.applied.clone(),
                    arrived: round.arrived.clone(),
                    commands,
                    has_present_rules: round.cluster_version > CLUSTER_VERSION_MIN,
                    born: Born::default(),
                });
            }
        }
    }

    fn is_emptying(&mut self, id: RegionId) -> SimResult<bool> {
        Ok(self.network.region(id)?.machine.state().cache.is_emptying())
    }

    /// Judges what a cache shows while changes are under way.
    fn check_meanwhile(&mut self, id: RegionId) -> SimResult {
        if !self.has_guarantees || self.eviction == Eviction::Never || self.is_emptying(id)? {
            return Ok(());
        }
        let views = self.stored(id)?;
        let state = self.network.region(id)?.machine.state();

        // No client gets a key that a reveal has yet to merge.
        let unmerged = state.staging.unmerged();
        let is_served =
            |key: &str| unmerged.is_none_or(|it| !it.holds_up(Bucket::of(key.as_bytes())));

        let all = self.histories.iter().zip(&views);
        all.filter(|((key, _), _)| is_served(key))
            .try_for_each(|((_, history), view)| history.check_meanwhile(view, &state.shown()))
    }

    /// Notes the deadlines that a region sees passed, when clients change these keys.
    fn note_written_after(&mut self, id: RegionId, time: KeyTime, keys: &[&str]) -> SimResult {
        let round = self.leaders.get(&id).and_then(|it| it.proposed.front());
        let is_changed = |key: &str| {
            round
                .iter()
                .flat_map(|it| &it.seen)
                .any(|it| it.key == key && it.before != it.after)
        };
        let store = &records(PARTITION, &self.network.region(id)?.store)?;
        for (key, history) in &mut self.histories {
            let name = Bytes::from_static(key.as_bytes());
            let view = |time| KeyView::open(PARTITION.records(), &name, time, store).map_err(text);
            if keys.contains(key) && is_changed(key) && view(time)?.has_passed() {
                let deadline = view(KeyTime::default())?.deadline().unwrap_or(0);
                history.written_after.insert(deadline);
            }
        }
        Ok(())
    }

    pub(super) fn commit_all(&mut self, id: RegionId) -> SimResult {
        while self.commit(id)? {}
        Ok(())
    }

    /// A round is acknowledged: the store must have what its client saw, and without concurrency a single server would, too.
    fn answer(&mut self, id: RegionId, round: &Proposed) -> SimResult {
        self.answered.push(Answered {
            commands: round.commands.clone(),
            kind: round.kind,
            reply: round.reply.clone(),
        });
        for seen in round.seen.iter().filter(|it| it.deletes()) {
            let history = self.histories.get_mut(seen.key).ok_or("no such key")?;
            history.deleted = history.deleted.max(Timestamp::at(round.time.now));
        }
        let last = round.seen.iter().map(|seen| (seen.key, &seen.after));
        // The creation of a key also shows what has arrived early of another one.
        if self.eviction == Eviction::Never || round.arrived == round.applied {
            check_cache(&last.collect(), &self.network.region(id)?.store, round.time)?;
        }
        let Some(single) = self.single.as_mut().filter(|_| !round.commands.is_empty()) else {
            return Ok(());
        };
        let same = EvalRound {
            tasks: vec![client::observed(&round.commands, round.kind)],
            changed: Some(Vec::new()),
            rank: round.rank,
            ..client::round(id, round.time)
        };
        let evaluation = client::evaluate(single, round.number, same, &Memory::default())?;
        let reply = client::reply(evaluation.results)?;
        let expected = client::seen(&round.commands, round.kind, &reply)?;
        for (
            expected,
            Seen {
                key, before, after, ..
            },
        ) in expected.iter().zip(&round.seen)
        {
            if (before, after) != (&expected.before, &expected.after) {
                let (command, right) = (expected.command.join(" "), &expected.after);
                return Err(format!(
                    "K2: after `{command}`, {key} is `{after}`, not `{right}`"
                ));
            }
        }
        Ok(())
    }

    /// Notes the deadlines that have passed by a time: of each key, the last one that any of `sources` has, if a client has set it.
    fn note_deadlines(
        &mut self,
        Wall(now): Wall,
        sources: &[RegionId],
        keys: &[&str],
    ) -> SimResult {
        for (key, history) in self
            .histories
            .iter_mut()
            .filter(|(key, _)| keys.contains(key))
        {
            let name = RecordKey::new(Bytes::from_static(key.as_bytes()), Element::Expiry);
            let mut versions = Vec::new();
            for source in sources {
                let store = records(PARTITION, &self.network.region(*source)?.store)?;
                match load_record(&store, &name)? {
                    Some(Record::Latest(version)) => {
                        versions.push((version.timestamp, version.dot));
                    }
                    Some(Record::Siblings(all)) => {
                        versions.extend(all.versions.iter().map(|it| (it.timestamp, it.dot)));
                    }
                    Some(_) | None => {}
                }
            }

            versions.sort_unstable();
            history.note_passed(versions.into_iter().rev().map(|(_, dot)| dot), now);
        }
        Ok(())
    }

    /// Notes the deadlines that have passed, and that no region has changed or is about to.
    fn note_final_deadlines(&mut self, id: RegionId) -> SimResult {
        let proposed = self.leaders.values().flat_map(|leader| &leader.proposed);
        let open: Vec<&str> = proposed
            .flat_map(|round| &round.seen)
            .map(|seen| seen.key)
            .collect();
        let keys: Vec<&str> = KEYS.into_iter().filter(|key| !open.contains(key)).collect();
        let now = self.time(id)?.now;
        self.note_deadlines(now, &self.network.ids(), &keys)
    }

    /// Elects a new leader. Only the first `kept` proposals are committed.
    pub(super) fn change_leader(&mut self, id: RegionId, kept: usize) -> SimResult {
        self.network.region(id)?.log.truncate(kept);
        self.commit_all(id)?;
        self.network.elect(id)?;
        self.leaders.insert(id, Leader::new(id));
        Ok(())
    }

    /// Lets the evaluator of a region forget all keys.
    pub(super) fn forget(&mut self, id: RegionId) -> SimResult {
        self.leader(id)?.changed = None;
        Ok(())
    }

    /// Applies the rounds that must not be unapplied after so many more microseconds.
    fn make_time(&mut self, micros: u64) -> SimResult {
        for id in self.network.ids() {
            let first = self.leader(id)?.proposed.front().map(|first| first.began);
            if first.is_some_and(|began| self.network.now + micros > began + COMMAND_MAX) {
                self.commit_all(id)?;
            }
        }
        Ok(())
    }

    /// Lets time pass, in which no message arrives.
    pub(super) fn wait(&mut self, micros: u64) -> SimResult {
        self.make_time(micros)?;
        self.network.now += micros;
        Ok(())
    }

    /// Lets a backup read a page in a region.
    pub(super) fn read_feed(&mut self, id: RegionId) -> SimResult {
        if self.network.region(id)?.is_old() {
            return Ok(());
        }

        let now = Wall(self.network.clock(id)?.micros);
        let mut rng = self.network.rng.fork();
        let store = &self.network.region(id)?.store;
        let mut backups = self.backups.iter_mut();
        backups.try_for_each(|backup| backup.read(store, now, &mut rng).map(drop))
    }

    /// Checks that a full backup of a region has what its clients see.
    pub(super) fn check_full_backup(&mut self, id: RegionId) -> SimResult {
        if self.is_emptying(id)? || self.network.region(id)?.is_old() {
            return Ok(());
        }
        let (time, mut rng) = (self.time(id)?, self.network.rng.fork());
        let store = &self.network.region(id)?.store;
        let mut backups = [FeedExpiry::Key, FeedExpiry::Element].map(Backup::new);
        (backups.iter_mut()).try_for_each(|backup| backup.check(store, time, &mut rng))
    }

    /// Lets a second pass, and delivers all messages. With `sweeps`, expired keys are deleted.
    pub(super) fn exchange(&mut self, sweeps: bool) -> SimResult {
        self.exchange_without(None, sweeps)
    }

    /// Lets the regions exchange their changes, while one region applies nothing.
    pub(super) fn exchange_without(
        &mut self,
        stalled: Option<RegionId>,
        sweeps: bool,
    ) -> SimResult {
        self.wait(SECOND)?;
        for id in self.network.ids() {
            self.network.tick(id)?;
            if sweeps && Some(id) != stalled {
                self.evaluate(id, Vec::new(), Kind::Pipeline, 0)?;
            }
        }
        for _ in 0..10_000 {
            for id in self.network.ids() {
                if Some(id) != stalled && !self.network.region(id)?.log.is_empty() {
                    self.commit_all(id)?;
                }
            }
            if self.network.messages.is_empty() {
                return Ok(());
            }
            self.network.deliver_oldest()?;
        }
        Err("the regions do not stop sending".to_owned())
    }

    /// Exchanges changes until all regions are equal, and `is_done` holds.
    fn exchange_until(&mut self, what: &str, is_done: fn(&Network) -> bool) -> SimResult {
        for _ in 0..200 {
            self.exchange(true)?;
            if self.network.is_equal() && is_done(&self.network) {
                return Ok(());
            }
        }
        Err(format!("{what}: {}", self.network.describe()))
    }

    /// The replies to commands that only read. They must be the same in all regions, and from the backups.
    pub(super) fn ask_all(&mut self, commands: &[Words]) -> SimResult<Bytes> {
        let (time, mut rng) = (self.time(RegionId(1))?, self.network.rng.fork());
        let first = &self.network.region(RegionId(1))?.store;
        let expected = client::ask(first, time, commands)?;
        let backups = self.backups.iter_mut();
        let restored = backups.map(|backup| backup.restored(first, time.now, &mut rng));
        let restored = restored.collect::<SimResult<Vec<Memory>>>()?;
        let regions = self.network.regions.iter().map(|region| &region.store);
        for store in regions.chain(&restored) {
            let found = client::ask(store, time, commands)?;
            if found != expected {
                return Err(format!(
                    "K1: a region or backup has {found:?}, not {expected:?}"
                ));
            }
        }
        Ok(expected)
    }

    /// Ends all faults, and waits until all regions are equal.
    pub(super) fn calm(&mut self) -> SimResult {
        for id in self.network.ids() {
            if self.network.region(id)?.is_old() {
                self.raise(id, CLUSTER_VERSION_MIN)?;
            }
        }

        self.network.trace(|| "calm".to_owned());
        self.network.is_lossy = false;
        self.network.cuts.clear();
        for leader in self.leaders.values_mut() {
            leader.victims.clear();
        }
        for region in &mut self.network.regions {
            region.skew = 0;
        }
        self.exchange(true)?;
        // No timestamp may be ahead of the clocks.
        let states = self.network.regions.iter().map(|it| it.machine.state());
        let latest = states.map(|state| state.closed_timestamp.micros).max();
        self.wait(latest.unwrap_or(0).saturating_sub(self.network.now))?;
        self.exchange_until("the regions differ", |_| true)
    }

    /// Ends all faults, and judges what is left. Then deletes everything. Returns what was left.
    pub(super) fn judge(mut self) -> SimResult<Vec<View>> {
        self.calm()?;
        let first = RegionId(1);
        let (views, time) = (self.stored(first)?, self.time(first)?);
        for id in self.network.ids() {
            self.note_final_deadlines(id)?;
            let leader = self.leaders.get_mut(&id).ok_or("no such region")?;
            let round = EvalRound {
                changed: leader.changed.take(),
                applied: leader.applied,
                ..client::round(id, time)
            };
            let store = &self.network.region(id)?.store;
            audit(PARTITION, 1, store, &mut |_| ControlFlow::Continue(())).map_err(text)?;
            let cached = client::views(&mut leader.evaluator, round, store)?;
            client::compare(&views, &cached, "K1: in the cache")?;
        }
        let mut rng = self.network.rng.fork();
        for backup in &mut self.backups {
            backup.check(&self.network.region(first)?.store, time, &mut rng)?;
        }
        if let Some(single) = &mut self.single {
            let round = EvalRound {
                changed: Some(Vec::new()),
                ..client::round(first, time)
            };
            let expected = client::views(single, round, &Memory::default())?;
            client::compare(&expected, &views, "K2: in the end")?;
        }
        if self.has_guarantees {
            let mut all = self.histories.iter().zip(&views);
            all.try_for_each(|((key, history), view)| {
                let mut judged = history.check_lives(view, time.now.0);
                if !self.may_forget {
                    judged = judged.and(history.check(view, time.now.0));
                }
                judged.map_err(|why| format!("{why} of {key}"))
            })?;
        }
        self.delete_all(&views)?;
        Ok(views)
    }

    /// Lets all deadlines pass, deletes what is left, and waits until no region has a record.
    fn delete_all(&mut self, views: &[View]) -> SimResult {
        let first = RegionId(1);
        self.single = None;
        for id in self.network.ids() {
            self.raise(id, CLUSTER_VERSION)?;
        }
        self.wait(4 * HOUR)?;
        for _ in 0..4 {
            self.exchange(true)?;
        }
        let now = self.network.now;
        let aged: Vec<View> = views.iter().map(|view| view.clone().aged(now)).collect();
        // After hours of silence, such regions may have given each other up.
        if !self.may_forget {
            client::compare(&aged, &self.stored(first)?, "K1: hours later")?;
        }
        let delete = ["DEL"].into_iter().chain(KEYS).map(str::to_owned);
        self.evaluate(first, vec![delete.collect()], Kind::Pipeline, 0)?;
        self.exchange_until("K6: records are left", |network| {
            network.regions.iter().all(Region::has_only_lost_changes)
        })
    }
}

/// The changes of which a region has any records.
fn arrived(state: &State) -> VersionVector {
    state
        .coverage
        .applied
        .iter()
        .chain(state.ahead.iter())
        .collect()
}

/// A sweep may share its round with commands that write nothing. Unlike a client's write, it leaves what a later deadline hides.
fn is_sweep(write: &Write) -> bool {
    matches!(&write.op, WriteOp::CausalUpdate(update, _) if update.ttl == Ttl::Swept)
}

fn is_eviction(write: &Write) -> bool {
    matches!(&write.op, WriteOp::LifecycleUpdate(_, life, _) | WriteOp::CausalUpdate(_, life) if matches!(life.end, End::Evicted(_)))
}

/// Checks that a new leader would show what a client saw of some keys.
fn check_cache(seen: &BTreeMap<&str, &View>, store: &Memory, time: KeyTime) -> SimResult {
    if seen.is_empty() {
        return Ok(());
    }
    for (key, stored) in KEYS.iter().zip(client::stored(store, time)?) {
        if let Some(seen) = seen.get(key).filter(|seen| ***seen != stored) {
            return Err(format!(
                "K1: {key} is `{seen}` in the cache, but `{stored}` in the store"
            ));
        }
    }
    Ok(())
}
