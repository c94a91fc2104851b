//! Writes of HTTP clients in several regions, with faults.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::replicate::Settings;
use sterna_core::state::{counter, element, value};
use sterna_core::{
    CLUSTER_VERSION, CLUSTER_VERSION_MIN, Command, Condition, Deletion, Dot, Element, Feature,
    IdempotencyKey, KeyChange, Memory, PartitionId, Record, RecordKey, RegionId, Reply, Wall,
    Write, WriteOp, Written,
};

use crate::history::{History, Kind, Operation};
use crate::network::{KEYSPACE, Network, Output, SimResult, load_record, rules, settings, text};
use crate::reader::Reader;

const PARTITION: PartitionId = PartitionId {
    keyspace: KEYSPACE,
    index: 0,
};
const KEYS: [Kind; 6] = [
    Kind::Latest,
    Kind::Latest,
    Kind::Siblings,
    Kind::Counter,
    Kind::Set,
    Kind::Score,
];
const STEPS: u64 = 1_500;

/// The element of a collection that all writes change.
fn member_of(kind: Kind) -> Element {
    let name = Bytes::from_static(b"member");
    if kind == Kind::Score {
        Element::Score(name)
    } else {
        Element::Member(name)
    }
}

pub(crate) struct Simulation {
    pub(crate) network: Network,
    history: History,
    may_lose_majority: bool,
    /// The cluster version of an earlier release, if the logs begin with its entries.
    old_version: Option<u16>,
    /// Old copies of the stores.
    backups: BTreeMap<RegionId, Memory>,
    reader: Reader,
}

pub(crate) fn run_seed(seed: u64, output: Output) -> SimResult {
    let mut simulation = Simulation::new(seed, output)?;
    // The reader goes on at the end, when logs may have been trimmed.
    let pause = seed.wrapping_mul(7) % STEPS;
    for step in 0..STEPS {
        simulation.raise(step);
        simulation.step()?;
        if simulation.network.now.is_multiple_of(4) && step < pause {
            simulation.read_feed()?;
        }
    }
    simulation.raise(STEPS);
    simulation.wait_until_equal()?;
    simulation.check_reader(seed)
}

impl Simulation {
    fn new(seed: u64, output: Output) -> SimResult<Self> {
        let mut rng = Rng::with_seed(seed);
        let count = rng.u32(2..=4);
        let may_lose_majority = rng.u8(0..4) == 0;

        // Short logs lead to scans.
        let log_bytes_max = if rng.bool() { rng.u64(..600) } else { 1 << 20 };
        let settings = Settings {
            log_bytes_max,
            truncate_bytes_min: log_bytes_max,
            ..settings(&rng)
        };

        let mut network = Network::new(rng, PARTITION, count, settings, output)?;
        network.may_need_repairs = may_lose_majority;
        for region in &mut network.regions {
            region.skew = network.rng.i64(-200_000..=200_000);
        }

        // A fifth of the seeds begin with the entries of an earlier release, of each cluster version in turn.
        let old_versions = u64::from(CLUSTER_VERSION_MIN - 1);
        let old_version = u16::try_from(1 + seed / 10 % old_versions).map_err(text)?;
        let old_version = matches!(seed % 10, 4 | 8).then_some(old_version);
        Ok(Self {
            network,
            history: History::default(),
            may_lose_majority,
            old_version,
            backups: BTreeMap::new(),
            reader: Reader::new(seed),
        })
    }

    /// Regions at the newest cluster version that know each other. None will lose its majority.
    pub(crate) fn without_losses(seed: u64, output: Output) -> SimResult<Self> {
        let mut simulation = Self {
            may_lose_majority: false,
            old_version: None,
            ..Self::new(seed, output)?
        };
        simulation.network.may_need_repairs = false;
        simulation.raise(0);

        let ids = simulation.network.ids();
        let all = Command::Incarnations(ids.iter().map(|id| (*id, 1)).collect());
        for id in ids {
            simulation.network.region(id)?.log.push_back(all.clone());
            while simulation.network.commit(id)?.is_some() {}
        }
        Ok(simulation)
    }

    /// Proposes the cluster version that each region should have by this step. A new leader, or a region with old disks, does it again.
    fn raise(&mut self, step: u64) {
        for region in &mut self.network.regions {
            // The regions rise one by one. Each has then sent none of its old entries.
            let delay = u64::from(region.id.0) * STEPS / 20;
            let cluster_version = match self.old_version {
                Some(old) if step < STEPS / 10 + delay => old,
                Some(_) if step < STEPS / 2 + delay => CLUSTER_VERSION_MIN,
                Some(_) | None => CLUSTER_VERSION,
            };

            let raise = Command::Raise { cluster_version };
            let is_below = region.machine.state().cluster_version < cluster_version;
            if is_below && !region.log.contains(&raise) {
                region.log.push_back(raise);
            }
        }
    }

    pub(crate) fn step(&mut self) -> SimResult {
        let network = &mut self.network;
        let (id, other) = (network.any_region(), network.any_region());
        network.now += network.rng.u64(0..40_000);
        match network.rng.u32(0..1_000) {
            0..400 => network.deliver()?,
            400..600 => drop(network.commit(id)?),
            600..750 => network.tick(id)?,
            750..900 => self.write(id)?,
            900..910 => drop(network.cuts.insert((id, other))),
            910..930 => drop(network.cuts.remove(&(id, other))),
            930..945 => {
                // Some proposals are lost.
                let kept = network.rng.usize(0..=4);
                network.region(id)?.log.truncate(kept);
                while network.commit(id)?.is_some() {}
                network.elect(id)?;
            }
            945..950 if self.may_lose_majority => {
                self.backups.insert(id, network.region(id)?.store.clone());
            }
            950..951 if self.may_lose_majority => {
                network.recover(id, self.backups.remove(&id).unwrap_or_default())?;
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads a page of the change feed, in a region that depends on the time.
    fn read_feed(&mut self) -> SimResult<bool> {
        let index =
            usize::try_from(self.network.now / 4).unwrap_or(0) % self.network.regions.len().max(1);
        let region = self.network.regions.get(index).ok_or("no region")?;
        if region.is_old() {
            return Ok(false);
        }

        self.reader
            .read(PARTITION, Wall(self.network.now), &region.store)
    }

    /// The reader must have what a new one gets.
    fn check_reader(&mut self, seed: u64) -> SimResult {
        let mut new = Reader::new(seed);
        for reader in [&mut self.reader, &mut new] {
            let mut pages = 0;
            let store = &self.network.regions.first().ok_or("no region")?.store;
            while !reader.read(PARTITION, Wall(self.network.now), store)? {
                pages += 1;
                if pages > 10_000 {
                    return Err("the change feed does not end".to_owned());
                }
            }
            reader.expire(Wall(self.network.now));
        }
        let (old, new) = (&self.reader.copy, &new.copy);
        if old == new {
            return Ok(());
        }
        Err(format!("a reader has {old:?}, and a new one {new:?}"))
    }

    /// Applies a random client write.
    fn write(&mut self, id: RegionId) -> SimResult {
        let number = self.network.rng.usize(0..KEYS.len());
        let kind = KEYS.get(number).copied().unwrap_or(Kind::Latest);
        let key = u8::try_from(number).unwrap_or(0);
        let choice = self.network.rng.u8(0..6);
        let expires =
            (choice == 1).then(|| Wall(self.network.now + self.network.rng.u64(0..20_000_000)));
        let delta = self.network.rng.i64(-5..=5);
        let name = Bytes::from(vec![key]);
        // The value is the operation's number.
        let payload = Bytes::copy_from_slice(&(self.history.0.len() as u64).to_be_bytes());
        let idempotency = IdempotencyKey {
            id: self.history.0.len() as u128,
            expires: Wall(self.network.now + 1_000_000),
        };
        // Earlier commands are applied first.
        while self.network.commit(id)?.is_some() {}
        let visible = self.visible(id, key, kind)?;
        let clock = self.network.clock(id)?;
        let region = self.network.region(id)?;
        let found = value(KEYSPACE, &name, Wall(clock.micros), &region.store)
            .map_err(|error| error.to_string())?;
        let context = found.context;

        let updated = found.live.first().filter(|_| kind == Kind::Latest);
        let etag = updated.and(found.etag).filter(|_| choice == 3);
        let keeps_expiring = updated.is_some_and(|it| it.expires.and(expires).is_some());
        let has_updates = Feature::Updates.is_in(region.machine.state().cluster_version);

        let old_context = choice == 2;
        let is_delete = choice == 0;
        let member = Bytes::from_static(b"member");
        let op = match (kind, is_delete) {
            (Kind::Latest, false) => WriteOp::Put {
                value: payload,
                context: None,
            },
            (Kind::Latest, true) => WriteOp::Delete { context: None },
            (Kind::Siblings, false) => WriteOp::Put {
                value: payload,
                context: context.filter(|_| !old_context),
            },
            (Kind::Siblings, true) => WriteOp::Delete { context: None },
            (Kind::Counter, false) => WriteOp::Add(delta),
            (Kind::Counter, true) => WriteOp::ResetCounter,
            (Kind::Set, true) if choice == 0 && delta > 0 => {
                WriteOp::Clear(sterna_core::Collection::Set)
            }
            (Kind::Set, true) => WriteOp::ChangeSet {
                add: Vec::new(),
                remove: vec![member],
            },
            (Kind::Set, false) => WriteOp::ChangeSet {
                add: vec![member],
                remove: Vec::new(),
            },
            (Kind::Score, true) => WriteOp::Change(Box::new(match delta {
                ..-2 => KeyChange {
                    remove: vec![Element::Score(member)],
                    ..KeyChange::default()
                },
                _ => KeyChange {
                    delete: Some(if delta > 2 {
                        Deletion::Expired
                    } else {
                        Deletion::Wanted
                    }),
                    ..KeyChange::default()
                },
            })),
            (Kind::Score, false) => WriteOp::Change(Box::new(KeyChange {
                put: vec![
                    (Element::Score(member), payload.clone()),
                    (Element::Expiry, payload),
                ],
                ..KeyChange::default()
            })),
        };
        let replaces = match (kind, is_delete) {
            (Kind::Latest, _)
            | (Kind::Siblings | Kind::Counter | Kind::Set | Kind::Score, true)
            | (Kind::Set | Kind::Score, false) => visible.clone(),
            (Kind::Siblings, false) if !old_context => visible.clone(),
            (Kind::Siblings | Kind::Counter, false) => BTreeSet::new(),
        };
        let may_expire = !matches!(kind, Kind::Counter | Kind::Score);
        let expires = expires.filter(|_| may_expire && !is_delete);
        let write = Write {
            expires,
            condition: etag.map(Condition::Matches),
            idempotency: (kind == Kind::Counter && !is_delete).then_some(idempotency),
            ..Write::new(name, op)
        };
        // Neither a retry nor another addition with the same idempotency key counts.
        let retry = Write {
            op: WriteOp::Add(if choice == 1 { delta + 1 } else { delta }),
            ..write.clone()
        };
        let retry = write.idempotency.is_some().then_some(retry);
        let command = Command::Write {
            clock,
            rules: rules(kind == Kind::Siblings),
            writes: [write].into_iter().chain(retry).collect(),
        };
        region.log.push_back(command);
        let Some(Reply::Written(results)) = self.network.commit(id)? else {
            return Err("a write was not answered".to_owned());
        };
        if let Some(Ok(Written {
            timestamp,
            dot: Some(dot),
            ..
        })) = results.first()
        {
            self.history.0.push(Operation {
                key,
                timestamp: *timestamp,
                dot: *dot,
                has_value: !is_delete,
                expires: expires.is_some(),
                is_update: has_updates && (etag.is_some() || keeps_expiring),
                adds: if is_delete { 0 } else { delta },
                replaces,
            });
        }
        Ok(())
    }

    /// The operations whose effect is visible in a region.
    fn visible(&mut self, id: RegionId, key: u8, kind: Kind) -> SimResult<BTreeSet<usize>> {
        let applied = self
            .network
            .region(id)?
            .machine
            .state()
            .coverage
            .applied
            .clone();
        let store = &self.network.region(id)?.store;
        let name = Bytes::from(vec![key]);
        let number = |value: &Bytes| {
            value
                .first_chunk::<8>()
                .and_then(|number| usize::try_from(u64::from_be_bytes(*number)).ok())
        };
        Ok(match kind {
            Kind::Latest | Kind::Siblings => {
                let found =
                    value(KEYSPACE, &name, Wall(0), store).map_err(|error| error.to_string())?;
                found
                    .live
                    .iter()
                    .filter_map(|entry| number(&entry.value))
                    .collect()
            }
            Kind::Counter => {
                let stored = load_record(store, &RecordKey::new(name, Element::Counter))?;
                let Some(Record::Counter(sums)) = stored else {
                    return Ok(BTreeSet::new());
                };
                let covers = |dot: Dot| {
                    sums.iter().any(|sum| {
                        sum.began.origin == dot.origin
                            && (sum.began.number..=sum.last).contains(&dot.number)
                    })
                };
                let own = self
                    .history
                    .0
                    .iter()
                    .enumerate()
                    .filter(|(_, operation)| operation.key == key);
                own.filter(|(_, operation)| covers(operation.dot))
                    .map(|(number, _)| number)
                    .collect()
            }
            Kind::Set | Kind::Score => {
                let stored = load_record(store, &RecordKey::new(name, member_of(kind)))?;
                let Some(Record::Siblings(siblings)) = stored else {
                    return Ok(BTreeSet::new());
                };
                let dots: BTreeSet<Dot> = siblings
                    .versions
                    .iter()
                    .map(|version| version.dot)
                    .collect();
                let own = self
                    .history
                    .0
                    .iter()
                    .enumerate()
                    .filter(|(_, operation)| operation.key == key);
                drop(applied);
                own.filter(|(_, operation)| dots.contains(&operation.dot))
                    .map(|(number, _)| number)
                    .collect()
            }
        })
    }

    /// Ends all faults, lets values expire, and waits until all regions are equal. Then checks them against the
    /// history.
    pub(crate) fn wait_until_equal(&mut self) -> SimResult {
        self.network.trace(|| "calm".to_owned());
        self.network.is_lossy = false;
        for region in &mut self.network.regions {
            region.skew = 0;
        }
        self.network.cuts.clear();
        // Longer than the expiry of a deleted key is kept.
        self.network.now += 1_800_000_000;
        let mut quiet = 0;
        // Messages are still reordered, so a stream may have to go back many times.
        for round in 0..1_000 {
            if round == 999 {
                return Err(format!(
                    "the regions still differ: {}",
                    self.network.describe()
                ));
            }
            self.network.now += 250_000;
            for id in self.network.ids() {
                self.network.tick(id)?;
            }
            for _ in 0..10_000 {
                if self.network.messages.is_empty()
                    && self
                        .network
                        .regions
                        .iter()
                        .all(|region| region.log.is_empty())
                {
                    break;
                }
                self.network.deliver()?;
                for id in self.network.ids() {
                    self.network.commit(id)?;
                }
            }
            quiet = if self.network.is_equal() {
                quiet + 1
            } else {
                0
            };
            if quiet == 60 {
                break;
            }
        }
        self.check_history()
    }

    fn check_history(&mut self) -> SimResult {
        let id = RegionId(1);
        let now = Wall(self.network.now);
        for (number, kind) in KEYS.into_iter().enumerate() {
            let key = u8::try_from(number).unwrap_or(0);
            let name = Bytes::from(vec![key]);
            let visible = match kind {
                Kind::Set | Kind::Score => {
                    let store = &self.network.region(id)?.store;
                    let member = element(KEYSPACE, &name, member_of(kind), now, store);
                    if member.map_err(|error| error.to_string())?.is_some() {
                        self.visible(id, key, kind)?
                    } else {
                        BTreeSet::new()
                    }
                }
                Kind::Latest | Kind::Siblings => {
                    let found = value(KEYSPACE, &name, now, &self.network.region(id)?.store)
                        .map_err(|error| error.to_string())?;
                    let number = |value: &Bytes| {
                        value
                            .first_chunk::<8>()
                            .and_then(|number| usize::try_from(u64::from_be_bytes(*number)).ok())
                    };
                    found
                        .live
                        .iter()
                        .filter_map(|entry| number(&entry.value))
                        .collect()
                }
                Kind::Counter => BTreeSet::new(),
            };
            let sum = counter(
                KEYSPACE,
                &name,
                Element::Counter,
                &self.network.region(id)?.store,
            )
            .map_err(|error| error.to_string())?;
            let applied = self
                .network
                .region(id)?
                .machine
                .state()
                .coverage
                .applied
                .clone();
            self.history
                .check(key, kind, &visible, sum.unwrap_or(0), &applied)?;
        }
        // No garbage may be left, unless a lost majority took some changes with it.
        let is_lost = self.may_lose_majority;
        let mut garbage_left = 0;
        for region in &self.network.regions {
            garbage_left += usize::from(region.machine.garbage_at().is_some());
        }
        if garbage_left > 0 && !is_lost {
            return Err(format!("garbage is left: {}", self.network.describe()));
        }
        Ok(())
    }
}
