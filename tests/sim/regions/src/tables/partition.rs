//! One partition in all regions, with the evaluators of its leaders.

use std::collections::{BTreeMap, VecDeque};
use std::ops::ControlFlow;

use fastrand::Rng;
use sterna_core::evaluation::{EvalRound, Evaluate as _, Evaluated, Task, TaskOutcome};
use sterna_core::replicate::Settings;
use sterna_core::state::{KeyTime, audit, tables};
use sterna_core::tables::{Definition, FillRecord, TableData, TableRead};
use sterna_core::{
    CLUSTER_VERSION, ColumnFamily, Command, Data, Memory, Observation, Operation, Outcome,
    PartitionId, RegionId, Reply, Span, StateMachine,
};
use sterna_tables::Evaluator;
use sterna_test_support::tables::Responder;

use crate::keys::round;
use crate::network::{Network, Output, SimResult, rules, settings, text};

use super::REGIONS;
use super::calls::NAMES;
use super::history::{History, Round, Stored};

#[derive(Default)]
struct Leader {
    evaluator: Evaluator,
    evaluated: u64,
    applied: u64,
    /// The rounds that are not applied. Each has an entry in the log.
    proposed: VecDeque<(u64, Round, Responder)>,
}

pub(super) struct Partition {
    id: PartitionId,
    pub(super) network: Network,
    pub(super) history: History,
    leaders: BTreeMap<RegionId, Leader>,
    /// How many items one step of a rebuild or purge takes.
    rebuild_budget: usize,
    /// An old copy of one region's store.
    copy: Option<(RegionId, Memory)>,
}

impl Partition {
    pub(super) fn new(
        mut rng: Rng,
        id: PartitionId,
        skews: [i64; 3],
        output: Output,
    ) -> SimResult<Self> {
        let settings = Settings {
            page_bytes_max: rng.usize(60..2_000),
            ..settings(&rng)
        };
        let mut partition = Self {
            id,
            rebuild_budget: rng.usize(..=2).max(1),
            network: Network::new(rng, id, 3, settings, output)?,
            history: History::default(),
            leaders: BTreeMap::new(),
            copy: None,
        };
        for (id, skew) in REGIONS.into_iter().zip(skews) {
            let region = partition.network.region(id)?;
            region.skew = skew;
            region.log.push_back(Command::Raise {
                cluster_version: CLUSTER_VERSION,
            });
            (0..2).try_for_each(|_| partition.commit(id))?;
        }
        Ok(partition)
    }

    pub(super) fn stored(&mut self, id: RegionId) -> SimResult<Stored<'_>> {
        Ok(Stored(self.id, self.network.region(id)?))
    }

    /// Answers a read, or evaluates a task.
    pub(super) fn serve(
        &mut self,
        id: RegionId,
        operation: Operation,
        responder: Responder,
    ) -> SimResult {
        self.network
            .trace(|| format!("{} gets {operation:?}", id.0));
        if let Operation::Task(_, task) = operation {
            self.evaluate(id, Some(*task), responder)?;
        } else if let Operation::TableRead(_, read) = operation {
            let data =
                tables::read(self.id, &read, &self.network.region(id)?.store).map_err(text)?;
            responder.send(Outcome::Read(
                Data::Table(Box::new(data)),
                Observation::default(),
            ));
        }
        Ok(())
    }

    /// Proposes to delete expired items.
    pub(super) fn expire(&mut self, id: RegionId) -> SimResult {
        self.evaluate(id, None, Responder::default())
    }

    fn evaluate(&mut self, id: RegionId, task: Option<Task>, responder: Responder) -> SimResult {
        // The evaluator knows the writes of its own rounds, but no merge that is not applied.
        let is_known =
            |command: &Command| matches!(command, Command::Write { .. }) || command.is_cleanup();
        while !self.network.region(id)?.log.iter().all(is_known) {
            self.commit(id)?;
        }
        let clock = self.network.clock(id)?;
        let (region, leader) = (
            self.network.region(id)?,
            self.leaders.entry(id).or_default(),
        );
        let time = KeyTime::new(
            clock,
            region.machine.state(),
            Settings::default().max_offset,
        );
        let sweep = region.replicator.sweepable(time.now, &region.local());
        let round = EvalRound {
            tasks: task.iter().cloned().collect(),
            changed: Some(Vec::new()),
            applied: leader.applied,
            sweep: sweep.filter(|_| task.is_none()),
            ..round(id, time)
        };
        leader.evaluated += 1;
        let outcome = leader
            .evaluator
            .evaluate(self.id, leader.evaluated, round, &region.store);
        let mut evaluation = outcome
            .map_err(text)?
            .evaluation()
            .ok_or("a round is postponed")?;
        let round = match (task, evaluation.results.pop()) {
            (None, None) if evaluation.writes.is_empty() => return Ok(()),
            (None, None) => Round::Expiry(time.now),
            (Some(Task::Table(task)), Some(Evaluated::Done(TaskOutcome::Table(outcome)))) => {
                Round::Task(task, outcome)
            }
            wrong => return Err(format!("a task has no outcome: {wrong:?}")),
        };
        leader
            .proposed
            .push_back((leader.evaluated, round, responder));
        region.log.push_back(Command::Write {
            clock,
            rules: rules(false),
            writes: evaluation.writes,
        });
        Ok(())
    }

    /// Applies the next command in the log of a region. If that is a round, judges and answers it.
    pub(super) fn commit(&mut self, id: RegionId) -> SimResult {
        let region = self.network.region(id)?;
        region.machine.limit_rebuilds(self.rebuild_budget);
        if !matches!(region.log.front(), Some(Command::Write { .. })) {
            return self.network.commit(id).map(drop);
        }
        let leader = self.leaders.entry(id).or_default();
        let (number, round, responder) = leader.proposed.pop_front().ok_or("no round")?;
        leader.applied = number;
        let before = Stored(self.id, region).items_for(&round)?;
        let Some(Reply::Written(results)) = self.network.commit(id)? else {
            return Err("a round was not applied".to_owned());
        };
        let written = results.into_iter().flatten().next();
        self.history.on_applied(
            &round,
            written,
            before,
            Stored(self.id, self.network.region(id)?),
        )?;
        if let Round::Task(_, outcome) = round {
            responder.send(Outcome::Evaluated(TaskOutcome::Table(outcome)));
        }
        Ok(())
    }

    /// Applies the log up to its last round. Rebuilds stay unfinished.
    pub(super) fn commit_rounds(&mut self, id: RegionId) -> SimResult {
        while self
            .leaders
            .get(&id)
            .is_some_and(|it| !it.proposed.is_empty())
        {
            self.commit(id)?;
        }
        Ok(())
    }

    /// Proposes to truncate all change logs, so that regions which are behind need anti-entropy. A leader would wait for longer logs.
    pub(super) fn truncate_logs(&mut self, id: RegionId) -> SimResult {
        let region = self.network.region(id)?;
        for dot in region.machine.state().coverage.applied.iter() {
            let (origin, upto) = (dot.origin, dot.number);
            region.log.push_back(Command::TruncateLog { origin, upto });
        }
        Ok(())
    }

    /// Restarts a region from its store. Only the first `kept` proposals are committed.
    pub(super) fn restart(&mut self, id: RegionId, kept: usize) -> SimResult {
        (0..kept).try_for_each(|_| self.commit(id))?;
        self.leaders.remove(&id);
        let region = self.network.region(id)?;
        region.log.clear();
        region.machine = StateMachine::open(self.id, 1, &region.store).map_err(text)?;
        self.network.elect(id)
    }

    /// Copies the store of a region. The next time, that region loses its majority, and is recovered from the copy.
    pub(super) fn copy_or_recover(&mut self, id: RegionId) -> SimResult {
        let Some((id, store)) = self.copy.take() else {
            self.copy = Some((id, self.network.region(id)?.store.clone()));
            return Ok(());
        };
        self.leaders.remove(&id);
        self.network.recover(id, store)?;
        self.history
            .on_recovery(Stored(self.id, self.network.region(id)?));
        Ok(())
    }

    /// Deletes expired items, delivers all messages, and applies all logs.
    pub(super) fn exchange(&mut self) -> SimResult {
        for id in REGIONS {
            self.network.tick(id)?;
            self.expire(id)?;
        }
        for _ in 0..10_000 {
            if let Some(region) = self.network.regions.iter().find(|it| !it.log.is_empty()) {
                self.commit(region.id)?;
            } else if self.network.messages.is_empty() {
                return Ok(());
            } else {
                self.network.deliver_oldest()?;
            }
        }
        Err("the regions do not stop working".to_owned())
    }

    /// Lets a region fetch the changes that the others have now. Returns whether it got them.
    pub(super) fn catch_up(&mut self, id: RegionId) -> SimResult<bool> {
        let regions = self.network.regions.iter();
        let needed = regions
            .flat_map(|it| it.machine.state().coverage.applied.iter())
            .collect();
        self.exchange()?;
        Ok(self
            .network
            .region(id)?
            .machine
            .state()
            .coverage
            .applied
            .includes(&needed))
    }

    /// What must hold in a region at any time.
    pub(super) fn check(&mut self, id: RegionId) -> SimResult {
        let store = &self.network.region(id)?.store;
        let audited = audit(self.id, 1, store, &mut |_| ControlFlow::Continue(()));
        audited.map_err(|error| format!("the audit fails: {error}"))?;
        self.history
            .check_last_writes(Stored(self.id, self.network.region(id)?))
    }

    /// What is left to do.
    pub(super) fn unsettled(&self) -> Option<&'static str> {
        // No collection covers a lost change, so its tombstones stay.
        let due = if self.history.has_losses {
            0
        } else {
            self.network.now
        };
        let machines = || self.network.regions.iter().map(|it| &it.machine);
        if !self.network.is_equal() {
            Some("the regions differ")
        } else if machines().any(|it| it.earliest_expiry().is_some()) {
            Some("deadlines are left")
        } else {
            machines()
                .any(|it| it.garbage_at().is_some_and(|at| at.0 <= due))
                .then_some("garbage is left")
        }
    }

    /// The tables that exist in the first region, and the states of its open fills.
    pub(super) fn tables(&mut self) -> SimResult<Vec<Definition>> {
        let stored = self.stored(RegionId(1))?;
        let mut all = NAMES
            .into_iter()
            .map(|name| stored.definition(name))
            .collect::<SimResult<Vec<_>>>()?;
        all.retain(|it| it.table.version.is_live());

        let span = Span::prefix(FillRecord::State.prefix().as_bytes());
        let read = TableRead::Tables {
            span,
            limit: usize::MAX,
        };
        if let TableData::Tables(open, _) =
            tables::read(stored.0, &read, &stored.1.store).map_err(text)?
        {
            for state in open {
                all.push(stored.definition(&state.name)?);
            }
        }
        Ok(all)
    }

    /// What must hold when nothing is left to do.
    pub(super) fn check_settled(&mut self) -> SimResult {
        self.history
            .check_final_items(Stored(self.id, self.network.region(RegionId(1))?))?;
        REGIONS.into_iter().try_for_each(|id| self.check(id))
    }

    /// Checks that no rows of tables, and no responses, are left.
    pub(super) fn check_empty(&self) -> SimResult {
        for region in self
            .network
            .regions
            .iter()
            .filter(|_| !self.history.has_losses)
        {
            let stored = Stored(self.id, region);
            let mut left = stored.names(ColumnFamily::Meta)?;
            left.retain(|name| !matches!(name.first(), Some(b'P' | b'L' | b'A')));
            // The mandate, the length of the redo log and the marks of the drops stay.
            left.retain(|name| !matches!(name[..], [b'N', _, _, _, _, _, _, b'm' | b'r' | b'd']));
            // So do the counters of staging.
            if region.machine.state().staging.bytes() == 0 {
                left.retain(|name| !matches!(name[..], [b'Z', _, _, _, _, _, _, b'W']));
            }
            let (keys, count) = (stored.keys()?, tables::table_count(self.id, &region.store));
            if !left.is_empty() || !keys.is_empty() || count != Ok(0) {
                return Err(format!(
                    "dropped tables leave {left:?}, {keys:?}, and a count of {count:?}"
                ));
            }
        }
        Ok(())
    }
}
