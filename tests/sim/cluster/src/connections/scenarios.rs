//! Scripted scenarios in a healthy cluster, after the faults. They cover races that random commands reach too rarely.

use sterna_core::evaluation::{EvalRound, Reply, Task};
use sterna_core::{NodeId, PartitionId};
use sterna_test_support::history::SimResult;

use crate::layout::{QUEUES, partition_count, partitions_of};
use crate::simulation::{MILLISECOND, SECOND, Simulation};

use super::Connection;
use super::commands::{Command, key};

impl Simulation {
    /// Waits until the present pipelines are answered, while all clients of all regions go on.
    pub(crate) fn wait_for_pipelines(&mut self) -> SimResult {
        for number in 0..self.connections.all.len() {
            self.wait_for(number, 40 * SECOND)?;
        }
        Ok(())
    }

    /// Runs a random scenario. The time limits hold within a region, so strong keyspaces are skipped.
    pub(crate) fn run_scenario(&mut self) -> SimResult {
        self.connections.is_in_scenario = true;
        let nodes = self.nodes();
        let node = self.rng.choice(&nodes).copied();
        match node.filter(|_| self.strong.is_none() && !self.connections.all.is_empty()) {
            Some(node) if self.rng.u8(0..3) == 0 => self.busy_leader(node),
            Some(node) if self.rng.u8(0..4) == 0 => self.overtaken_write(node),
            Some(node) => self.wake_ups(node),
            None => Ok(()),
        }
    }

    /// How much longer than usual the evaluator takes for a round, in microseconds.
    pub(crate) fn evaluation_delay(&mut self, partition: PartitionId, round: &EvalRound) -> u64 {
        let blocks = |task: &Task| {
            matches!(
                task,
                Task::Commands { since: Some(_), .. } | Task::LoggedCommands { since: Some(_), .. }
            )
        };
        if !self.has_queues(partition) {
            0
        } else if round.tasks.iter().any(blocks) {
            std::mem::take(&mut self.connections.slow_script)
        } else {
            self.connections.slow_rounds
        }
    }

    /// During a long trim, a blocking command shares its round with a slow script, and a flush must wait. All succeed.
    fn busy_leader(&mut self, node: NodeId) -> SimResult {
        let [trimmer, consumer, flusher] = [(); 3].map(|()| self.open(node));
        let [list, jobs] = ["long", "quick"].map(|name| self.scenario_key(name));
        let mut fill = vec![format!("RPUSH {list}{}", " x".repeat(14)); 2];
        fill.push(format!("RPUSH {jobs} 1"));
        self.send_pipeline(trimmer, fill.iter().map(|it| Command::other(it)).collect())?;
        self.wait_for(trimmer, 10 * SECOND)?;
        self.connections.slow_script = 2_200 * MILLISECOND;
        self.connections.slow_rounds = 250 * MILLISECOND;
        self.send_text(trimmer, &format!("LREM {list} 27 x"))?;
        self.run(600 * MILLISECOND)?;
        self.send_text(consumer, &format!("BLPOP {jobs} 0.01"))?;
        self.send_pipeline(flusher, vec![Command::other("FLUSHDB").private(flusher)])?;
        self.wait_for(trimmer, 20 * SECOND)?;
        self.connections.slow_rounds = 0;
        self.wait_for(flusher, 20 * SECOND)?;
        self.expect_item(consumer, SECOND)?;
        self.count("busy leaders");
        Ok(())
    }

    /// A transaction waits at the leader for a key, and its node abandons it. It must not be applied after the client's next write.
    fn overtaken_write(&mut self, node: NodeId) -> SimResult {
        let leaders = self.view_of(node).unwrap_or_default().leaders;
        let partitions = partitions_of(&self.layout, QUEUES);
        let leader = partitions.first().and_then(|first| leaders.get(first));
        let Some(&leader) = leader.filter(|leader| **leader != node) else {
            return Ok(());
        };
        let [remover, writer] = [leader, node].map(|at| self.open(at));
        let [list, value] = ["long", "overtaken"].map(|name| self.scenario_key(name));
        self.send_text(remover, &format!("RPUSH {list} y{}", " x".repeat(14)))?;
        self.wait_for(remover, 10 * SECOND)?;
        // The broken connection is a fault, so commands may fail.
        self.connections.is_healthy = false;
        self.connections.slow_rounds = 50 * MILLISECOND;
        self.send_text(remover, &format!("LREM {list} 0 x"))?;
        // It writes first, because the node would not abandon a transaction whose reply is logged.
        self.send_text(writer, &format!("SET {value} old|LLEN {list}"))?;
        self.run(150 * MILLISECOND)?;
        self.disconnect(node, leader);
        self.wait_for(writer, 40 * SECOND)?;
        self.send_text(writer, &format!("SET {value} new"))?;
        self.wait_for(writer, 40 * SECOND)?;
        let is_written = self.connections.get(writer)?.last_reply == Some(Reply::OK);
        self.wait_for(remover, 40 * SECOND)?;
        self.send_text(writer, &format!("GET {value}"))?;
        self.wait_for(writer, 40 * SECOND)?;
        if is_written && self.connections.get(writer)?.last_reply == Some(Reply::Bulk("old".into()))
        {
            return Err("a write came late: it has waited at the leader".to_owned());
        }
        self.count("overtaken writes");
        Ok(())
    }

    /// Four clients wait for one item from any region, and the first does not take it. The second must, and the others sleep on.
    fn wake_ups(&mut self, node: NodeId) -> SimResult {
        let [first, second, third, fourth] = [(); 4].map(|()| self.open(node));
        let [jobs, other] = ["wanted", "other"].map(|name| self.scenario_key(name));
        let leaders = self.view_of(node).map(|view| view.leaders);
        let changes_of_all = self.counts.get("changes of all keys").copied();
        self.send_text(first, &format!("BLPOP {other} {jobs} 0"))?;
        for waiter in [second, third, fourth] {
            self.run(5 * MILLISECOND)?;
            self.send_text(waiter, &format!("BLPOP {jobs} 0"))?;
        }
        self.run(50 * MILLISECOND)?;
        let mut push = format!("RPUSH {jobs} 1");
        let mut from = self.rng.choice(self.nodes()).unwrap_or(node);
        // The leader cannot know that a killed client is gone.
        let mut limit = 350 * MILLISECOND;
        match self.rng.u8(0..3) {
            0 => self.connections.get(first)?.is_disconnected = true,
            1 => (self.connections.get(first)?.is_killed, limit) = (true, SECOND),
            _ => (push, from) = (format!("{push}|RPUSH {other} 2"), node),
        }
        let producer = self.open(from);
        self.send_text(producer, &push)?;
        for _ in 0..100 {
            if !self.connections.get(first)?.has_result {
                self.run(10 * MILLISECOND)?;
            }
        }
        let was_woken = self.connections.get(first)?.has_result;
        let served = self.expect_item(second, limit);
        self.run(50 * MILLISECOND)?;
        let attempts =
            self.connections.get(third)?.attempts + self.connections.get(fourth)?.attempts;
        // A region may still be catching up, and a new leader wakes everybody.
        if !was_woken || self.view_of(node).map(|view| view.leaders) != leaders {
            return Ok(());
        }

        // The end of a scan may show items in any key, so it must wake everybody.
        let has_other_cause = self.counts.get("changes of all keys").copied() != changes_of_all;
        if attempts > 2 && !has_other_cause {
            return Err("a wake-up is multiplied: one item has woken three clients".to_owned());
        }
        self.count("wake-ups");
        served.map_err(|why| format!("a wake-up is lost: {why}"))
    }

    fn open(&mut self, node: NodeId) -> usize {
        self.connections.all.push(Connection {
            node: node.0,
            ..Connection::default()
        });
        self.connections.all.len() - 1
    }

    fn scenario_key(&self, name: &str) -> String {
        key(0, partition_count(&self.layout, QUEUES), name)
    }

    fn send_text(&mut self, connection: usize, text: &str) -> SimResult {
        self.send_pipeline(connection, vec![Command::other(text)])
    }

    fn expect_item(&mut self, connection: usize, limit: u64) -> SimResult {
        self.wait_for(connection, limit)?;
        match &self.connections.get(connection)?.last_reply {
            Some(Reply::Array(_)) => Ok(()),
            other => Err(format!(
                "a blocking command gets {other:?} instead of an item"
            )),
        }
    }

    fn wait_for(&mut self, connection: usize, limit: u64) -> SimResult {
        let until = self.now + limit;
        let pipelines = self.connections.get(connection)?.pipelines;
        loop {
            let now = self.now;
            let waiting = self.connections.get(connection)?;
            if waiting.pipeline.is_empty() || waiting.pipelines > pipelines {
                return Ok(());
            }
            if now >= until {
                return Err(format!("commands do not finish: {:?}", waiting.pipeline));
            }
            self.run(10 * MILLISECOND)?;
        }
    }
}
