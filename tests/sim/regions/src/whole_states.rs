//! Transactions in several regions, with faults. After each command, a region must show exactly what a prefix of each region's
//! transactions leads to, or report that it does not. With causal order, it must also show all that their writers had seen.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::node::{Query, QueryAnswer, answer};
use sterna_core::replicate::{RegionMessage, Settings, StreamItem};
use sterna_core::state::{Bucket, Inbound, Step};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Collection, Command, Data, Dot, Duration, Operation,
    Origin, Outcome, PartitionId, ReadWhat, RegionId, Reply, StateMachine, Time, Timestamp,
    VersionVector, Wall, Write, WriteOp,
};

use crate::network::{KEYSPACE, Network, Output, SimResult, rules, settings, text};

const PARTITION: PartitionId = PartitionId {
    keyspace: KEYSPACE,
    index: 0,
};
const STEPS: u64 = 1_000;
/// Keys are values, counters and sets in turn.
const KEYS: u8 = 9;

/// What a key shows.
#[derive(Clone, PartialEq, Debug, Default)]
struct Shown {
    /// The value, or the members.
    items: BTreeSet<Bytes>,
    sum: i128,
}

/// An acknowledged write.
struct Change {
    key: u8,
    op: WriteOp,
    timestamp: Timestamp,
    dot: Dot,
    /// The key before it, in its region.
    before: Shown,
    /// The changes that its region had shown.
    causes: VersionVector,
}

/// Whether the run has left the limits within which W1 holds.
#[derive(Clone, Copy, PartialEq)]
enum Tear {
    Never,
    /// A region is torn. It can tear the others with its writes and relays, so no region is checked.
    Open,
    /// All regions are whole again, and are checked. What a torn region has sent may still arrive, and its receiver must then report a tear.
    Healed,
}

struct Simulation {
    network: Network,
    transactions: Vec<Vec<Change>>,
    /// Whether backlogs may exceed the limits.
    may_overflow: bool,
    tear: Tear,
    /// The region that is lost for good.
    lost: Option<RegionId>,
    /// A region that has no clients and stages nothing, like one that is being filled. It must not tear the others.
    filling: Option<RegionId>,
    /// The origins of which that region had a part, and which it could not reach, when it answered anti-entropy.
    shared_parts: BTreeSet<Origin>,
    /// The changes that a torn region may have passed on. Nothing tells their receiver that it lacks their causes.
    relayed_while_torn: VersionVector,
}

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    run(Simulation::new(seed, output)?)
}

pub(crate) fn run_causal_seed(seed: u64, output: Output) -> SimResult {
    let mut simulation = Simulation::new(seed, output)?;
    simulation.network.is_causal = true;
    run(simulation)
}

fn run(mut simulation: Simulation) -> SimResult {
    for _ in 0..STEPS {
        simulation.step()?;
    }
    simulation.settle()
}

impl Simulation {
    /// One seed in five reveals backlogs as the last release does.
    fn new(seed: u64, output: Output) -> SimResult<Self> {
        let is_old = seed % 5 == 4;
        let cluster_version = if is_old {
            CLUSTER_VERSION_MIN
        } else {
            CLUSTER_VERSION
        };
        Self::at_version(cluster_version, seed, output)
    }

    fn at_version(cluster_version: u16, seed: u64, output: Output) -> SimResult<Self> {
        let mut rng = Rng::with_seed(seed);
        let count = rng.u32(2..=4);
        let may_overflow = rng.u8(..4) == 0;

        // Short logs lead to scans.
        let log_bytes_max = if rng.bool() { rng.u64(..600) } else { 1 << 20 };
        let settings = Settings {
            log_bytes_max,
            truncate_bytes_min: log_bytes_max,
            staged_bytes_max: may_overflow.then(|| rng.u64(..5_000)),
            reveal_step_bytes: rng.u64(1..4_000),
            reveal_wait: if may_overflow {
                Duration::from_millis(rng.u64(..500))
            } else {
                Duration::MAX
            },
            ..settings(&rng)
        };

        let mut network = Network::new(rng, PARTITION, count, settings, output)?;
        network.may_need_repairs = false;
        for id in network.ids() {
            network
                .region(id)?
                .log
                .push_back(Command::Raise { cluster_version });
            while network.commit(id)?.is_some() {}
        }

        // Each run begins with empty links.
        network.messages.clear();
        let is_one_filling = count > 2 && network.rng.u8(..3) == 0;
        Ok(Self {
            filling: is_one_filling.then_some(RegionId(count)),
            network,
            transactions: Vec::new(),
            may_overflow,
            tear: Tear::Never,
            lost: None,
            shared_parts: BTreeSet::new(),
            relayed_while_torn: VersionVector::default(),
        })
    }

    fn step(&mut self) -> SimResult {
        self.keep_filling()?;

        let network = &mut self.network;
        network.now += network.rng.u64(..40_000);
        let id = network.any_region();
        let other = network.any_region();
        if self.lost == Some(id) {
            return Ok(());
        }

        match network.rng.u32(..1_000) {
            0..450 => (0..network.regions.len()).try_for_each(|_| {
                self.keep_filling()?;
                self.network.deliver()
            })?,
            450..750 => drop(self.commit(id)?),
            750..850 => network.tick(id)?,
            850..950 => self.write(id)?,
            950..965 => drop(network.cuts.insert((id, other))),
            965..990 if self.lost != Some(other) => drop(network.cuts.remove(&(id, other))),
            990..999 => self.restart(id)?,
            999 if self.lost.is_none() => {
                self.lost = Some(id);

                // A torn region may lack a member because of a clear that now never arrives. Anti-entropy brings it back.
                network.may_need_repairs = self.may_overflow || self.filling.is_some();
                for other in network.ids() {
                    network.cuts.extend([(id, other), (other, id)]);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// A region that passes on the changes of others while it is torn is beyond the guarantee.
    fn keep_filling(&mut self) -> SimResult {
        let Some(id) = self.filling else {
            return Ok(());
        };
        let now = Time(self.network.now);
        let region = self.network.region(id)?;
        region.replicator.set_space_low(true);

        let torn = Vec::from_iter(region.machine.state().torn());
        let is_torn = !torn.is_empty();
        let applied = region.machine.state().coverage.applied.clone();
        let is_cut_off = torn
            .iter()
            .all(|it| !region.replicator.is_reachable(now, it.region));

        let is_answer = |(from, _, message): &(RegionId, RegionId, RegionMessage)| {
            *from == id
                && matches!(message, RegionMessage::Stream(it) if matches!(it.item, StreamItem::Compared(_)))
        };
        if is_cut_off && self.network.messages.iter().any(is_answer) {
            self.shared_parts.extend(torn);
        }

        let is_passed_on = |(from, _, message): &(RegionId, RegionId, RegionMessage)| {
            let is_batch = matches!(message, RegionMessage::Stream(it) if it.item.is_batch());
            *from == id && is_batch && message.page().is_none_or(|it| it.origin.region != id)
        };
        if is_torn && self.network.messages.iter().any(is_passed_on) {
            self.tear = Tear::Open;
            self.relayed_while_torn.join(&applied);
        }
        Ok(())
    }

    /// The proposals are lost, also in the middle of a reveal.
    fn restart(&mut self, id: RegionId) -> SimResult {
        let region = self.network.region(id)?;
        region.log.clear();

        let reopened = StateMachine::open(PARTITION, 1, &region.store).map_err(text)?;
        if reopened.state().staging != region.machine.state().staging {
            return Err(format!("{} has not stored what it has staged", id.0));
        }

        region.machine = reopened;
        self.network.elect(id)
    }

    fn commit(&mut self, id: RegionId) -> SimResult<bool> {
        if self.network.commit(id)?.is_none() {
            return Ok(false);
        }
        self.check(id).map(|()| true)
    }

    fn write(&mut self, id: RegionId) -> SimResult {
        while !self.is_revealing_by_key(id)? && self.commit(id)? {}
        if self.filling == Some(id) {
            return Ok(());
        }

        let rng = &mut self.network.rng;
        let keys: BTreeSet<u8> = (0..3).map(|_| rng.u8(..KEYS)).collect();
        let mut before = self.await_keys(id, &keys)?;
        let causes = self
            .network
            .region(id)?
            .machine
            .state()
            .shown()
            .into_owned();

        let rng = &mut self.network.rng;
        let unique = Bytes::from(self.transactions.len().to_string());
        let ops: Vec<_> = keys
            .iter()
            .map(|key| (*key, draw(*key, before.get(key), &unique, rng)))
            .collect();

        let writes = ops
            .iter()
            .map(|(key, op)| Write::new(vec![*key].into(), op.clone()));
        let command = Command::Write {
            clock: self.network.clock(id)?,
            rules: rules(false),
            writes: writes.collect(),
        };
        self.network.region(id)?.log.push_front(command);
        let Some(Reply::Written(results)) = self.network.commit(id)? else {
            return Err("a write was not answered".to_owned());
        };

        let changes = ops
            .into_iter()
            .zip(results)
            .filter_map(|((key, op), result)| {
                let written = result.ok()?;
                Some(Change {
                    key,
                    op,
                    timestamp: written.timestamp,
                    dot: written.dot?,
                    before: before.remove(&key)?,
                    causes: causes.clone(),
                })
            });
        self.transactions.push(changes.collect());
        Ok(())
    }

    fn is_revealing_by_key(&mut self, id: RegionId) -> SimResult<bool> {
        let state = self.network.region(id)?.machine.state();
        Ok(state.staging.unmerged().is_some())
    }

    /// Lets the next steps of a reveal merge some keys first, as a leader does for its clients. Then reads all that it can.
    fn await_keys(&mut self, id: RegionId, keys: &BTreeSet<u8>) -> SimResult<BTreeMap<u8, Shown>> {
        loop {
            let shown = self.read(id)?;
            if keys.iter().all(|key| shown.contains_key(key)) {
                return Ok(shown);
            }

            let wanted = keys.iter().map(|key| Bucket::of(&[*key]));
            if let Some(Command::Receive {
                inbound: Inbound::Step(_, step @ Step::Merge),
                ..
            }) = self.network.region(id)?.log.front_mut()
            {
                *step = Step::MergeFirst(wanted.collect());
            }

            self.network.tick(id)?;
            if !self.commit(id)? {
                return Err(format!("{} has stopped in a reveal", id.0));
            }
        }
    }

    /// The keys for which a client need not wait, as it reads them.
    fn read(&mut self, id: RegionId) -> SimResult<BTreeMap<u8, Shown>> {
        let store = &self.network.region(id)?.store;
        let mut all = BTreeMap::new();
        for number in 0..KEYS {
            let key = vec![number].into();
            let what = match number % 3 {
                0 => ReadWhat::Value,
                1 => ReadWhat::Counter,
                _ => ReadWhat::Members {
                    after: None,
                    limit: 1_000,
                },
            };

            let query = Query::Client(KEYSPACE, Operation::Read { key, what }, Wall(0));
            let found = answer(PARTITION, 1, query, store);
            if found == QueryAnswer::Revealing {
                continue;
            }
            let QueryAnswer::Client(Outcome::Read(data, _)) = found else {
                return Err(format!("{found:?}"));
            };

            let mut shown = Shown::default();
            if let Data::Value(value) = data {
                shown
                    .items
                    .extend(value.live.into_iter().map(|it| it.value));
            } else if let Data::Members(page) = data {
                shown.items.extend(page.items);
            } else if let Data::Counter(sum) = data {
                shown.sum = sum;
            }
            all.insert(number, shown);
        }
        Ok(all)
    }

    fn check(&mut self, id: RegionId) -> SimResult {
        self.keep_filling()?;
        if self.filling == Some(id) {
            return Ok(());
        }

        if self.tear == Tear::Open && self.are_all_whole() {
            self.tear = Tear::Healed;
        }

        // If the rest of a transaction may be lost, regions can become equal only by sharing the part. They must then report it.
        let state = self.network.region(id)?.machine.state();
        let may_tear = self.may_overflow || self.tear == Tear::Healed;
        if state
            .torn()
            .any(|it| may_tear || self.shared_parts.contains(&it))
        {
            self.tear = Tear::Open;
            self.relayed_while_torn.join(&state.coverage.applied);
        }

        let applied = state.shown().into_owned();
        let is_revealing_at_once =
            state.staging.is_revealing() && state.staging.unmerged().is_none();
        if self.tear == Tear::Open {
            return Ok(());
        }

        let shown = self.read(id)?;
        if is_revealing_at_once && shown.is_empty() {
            return Ok(());
        }
        for (key, shown) in shown {
            let expected = self.expected(key, &applied);
            if shown != expected {
                let id = id.0;
                return Err(format!(
                    "{id} shows {shown:?} in key {key}, not {expected:?}"
                ));
            }
        }

        if self.network.is_causal {
            self.check_causes(id, &applied)?;
        }

        match self.network.region(id)?.machine.state().torn().next() {
            Some(origin) => Err(format!("{} reports a part of {origin:?}", id.0)),
            None => Ok(()),
        }
    }

    /// Whether no remaining region is torn. `State::torn` would overlook one that is in the middle of a reveal.
    fn are_all_whole(&self) -> bool {
        let regions = self.network.regions.iter();
        regions
            .filter(|region| Some(region.id) != self.lost)
            .map(|region| region.machine.state())
            .all(|state| state.coverage.applied.includes(&state.ahead))
    }

    fn check_causes(&self, id: RegionId, applied: &VersionVector) -> SimResult {
        let changes = self.transactions.iter().flatten();
        let mut changes = changes.filter(|it| !self.relayed_while_torn.covers(it.dot));
        let is_early = |it: &&Change| applied.covers(it.dot) && !applied.includes(&it.causes);

        match changes.find(is_early) {
            Some(Change { dot, causes, .. }) => {
                Err(format!("{} shows {dot:?} without {causes:?}", id.0))
            }
            None => Ok(()),
        }
    }

    /// A key after the whole of each transaction that has a change in a version vector.
    fn expected(&self, key: u8, applied: &VersionVector) -> Shown {
        let has_begun = |changes: &&Vec<Change>| changes.iter().any(|it| applied.covers(it.dot));
        let begun = self.transactions.iter().filter(has_begun);
        let mut changes: Vec<_> = begun.flatten().filter(|it| it.key == key).collect();
        changes.sort_by_key(|it| (it.timestamp, it.dot));

        let mut shown = Shown::default();
        for change in changes {
            if let WriteOp::Put { value, .. } = &change.op {
                shown.items = [value.clone()].into();
            } else if let WriteOp::Delete { .. } = change.op {
                shown.items.clear();
            } else if let WriteOp::Add(delta) = change.op {
                shown.sum += i128::from(delta);
            } else if let WriteOp::ChangeSet { add, remove } = &change.op {
                shown.items.retain(|it| !remove.contains(it));
                shown.items.extend(add.iter().cloned());
            } else {
                shown.items.retain(|it| !change.before.items.contains(it));
            }
        }
        shown
    }

    /// Without faults, the remaining regions become equal.
    fn settle(&mut self) -> SimResult {
        let lost = self.lost;
        self.network.is_lossy = false;
        self.network
            .cuts
            .retain(|(from, to)| [Some(*from), Some(*to)].contains(&lost));

        let mut remaining = self.network.ids();
        remaining.retain(|id| Some(*id) != lost);
        for _ in 0..1_000 {
            self.network.now += 100_000;
            for _ in 0..self.network.messages.len() {
                self.keep_filling()?;
                self.network.deliver_oldest()?;
            }

            let mut states = BTreeSet::new();
            let mut staged_bytes = 0;
            for &id in &remaining {
                self.network.tick(id)?;
                while self.commit(id)? {}

                let machine = &self.network.region(id)?.machine;
                states.insert((
                    machine.digest().root(),
                    machine.state().coverage.applied.clone(),
                ));
                staged_bytes += machine.state().staging.bytes();
            }

            if states.len() == 1 && (staged_bytes == 0 || lost.is_some()) {
                return Ok(());
            }
        }
        Err(format!(
            "the regions stay different: {}",
            self.network.describe()
        ))
    }
}

fn draw(key: u8, before: Option<&Shown>, unique: &Bytes, rng: &mut Rng) -> WriteOp {
    let removes = rng.u8(..4) == 0;
    match key % 3 {
        0 if removes => WriteOp::Delete { context: None },
        0 => WriteOp::Put {
            value: unique.clone(),
            context: None,
        },
        1 => WriteOp::Add(rng.i64(1..1_000)),
        _ if removes => WriteOp::Clear(Collection::Set),
        _ => WriteOp::ChangeSet {
            add: vec![unique.clone()],
            remove: Vec::from_iter(
                before
                    .and_then(|it| it.items.first())
                    .filter(|_| rng.bool())
                    .cloned(),
            ),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs a seed that has found a fault while backlogs were revealed as at cluster version 11. It still takes that course there.
    fn rerun(seed: u64, is_causal: bool) {
        for cluster_version in [CLUSTER_VERSION_MIN, CLUSTER_VERSION] {
            let mut simulation =
                Simulation::at_version(cluster_version, seed, Output::Nothing).unwrap();
            simulation.network.is_causal = is_causal;
            assert_eq!(run(simulation), Ok(()), "seed {seed} at {cluster_version}");
        }
    }

    #[test]
    fn clients_write_while_other_keys_are_not_merged() {
        let writes_early = |seed| {
            let mut simulation = Simulation::new(seed, Output::Nothing).unwrap();
            (0..STEPS).any(|_| {
                let before = simulation.transactions.len();
                simulation.step().unwrap();

                let written = simulation.transactions[before..].iter().flatten().next();
                let writer = written.map(|it| it.dot.origin.region);
                writer.is_some_and(|id| simulation.read(id).unwrap().len() < KEYS.into())
            })
        };
        assert!((0..50).filter(|seed| writes_early(*seed)).count() >= 10);
    }

    #[test]
    fn fixed_seeds_keep_causal_order() {
        for seed in 0..200 {
            assert_eq!(
                run_causal_seed(seed, Output::Nothing),
                Ok(()),
                "seed {seed}"
            );
        }
    }

    /// In the first seed, the origin of the part is cut off. In the second, a region becomes torn during a comparison.
    #[test]
    fn anti_entropy_shares_a_part_only_while_the_rest_is_out_of_reach() {
        for seed in [27_090_799, 27_091_228] {
            rerun(seed, true);
        }
    }

    #[test]
    fn without_the_option_writes_overtake_their_causes() {
        let is_overtaken = |seed| {
            let mut simulation = Simulation::new(seed, Output::Nothing).unwrap();
            (0..STEPS).any(|_| {
                simulation.step().unwrap();

                let region = &simulation.network.regions[0];
                let state = region.machine.state();
                let is_whole = simulation.tear == Tear::Never && !state.staging.is_revealing();
                is_whole
                    && simulation
                        .check_causes(region.id, &state.coverage.applied)
                        .is_err()
            })
        };
        assert!((0..50).any(is_overtaken));
    }

    #[test]
    fn regions_are_checked_again_after_a_tear() {
        let heals = |seed| {
            let mut simulation = Simulation::new(seed, Output::Nothing).unwrap();
            (0..STEPS).any(|_| {
                simulation.step().unwrap();
                simulation.tear == Tear::Healed
            })
        };
        assert!((0..50).any(heals));
    }

    /// In both, a batch of a torn relay takes effect only after that relay is whole again.
    #[test]
    fn a_region_reports_a_late_tear() {
        for seed in [2_087, 2_384] {
            rerun(seed, false);
        }
    }

    /// A torn relay passes on the removal of a member ahead of its change.
    #[test]
    fn a_region_reports_an_early_removal() {
        for seed in [1_213, 3_909] {
            rerun(seed, true);
        }
    }

    #[test]
    fn fixed_seeds_hold() {
        for seed in 0..200 {
            assert_eq!(run_seed(seed, Output::Nothing), Ok(()), "seed {seed}");
        }
    }
}
