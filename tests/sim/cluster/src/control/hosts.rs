//! Runs the real code of `control` on each node, and carries its requests to the node and its questions to the others.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use bytes::Bytes;
use futures_channel::oneshot::Sender;
use futures_util::future::{LocalBoxFuture, join};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use sterna_control::{Cluster, Current, NoAnswer, Watch, is_for_control};
use sterna_core::node::{Input, RequestId, UnpurgedReplicas};
use sterna_core::{CLUSTER_VERSION, NodeId, Outcome};
use sterna_placement::membership::Greeting;
use sterna_test_support::history::SimResult;

use super::World;
use super::operator::Stage;
use super::server::{Answer, Effect, Server, member};
use crate::simulation::{MILLISECOND, SECOND};

/// What the world does when a task has ended.
pub(super) type Then = Box<dyn FnOnce(&mut World) -> SimResult>;

/// A running process.
pub(super) struct Host {
    pub(super) server: Arc<Server>,
    tasks: FuturesUnordered<LocalBoxFuture<'static, Then>>,
    calls: BTreeMap<RequestId, Sender<Outcome>>,
    log_purges: BTreeMap<RequestId, Sender<UnpurgedReplicas>>,
    /// The last greeting on each connection.
    greeted: BTreeMap<NodeId, Option<Greeting>>,
    /// Whether anything has happened that may change its greetings.
    must_greet: bool,
}

/// The questions and answers that are under way, by the time of their arrival.
#[derive(Default)]
pub(super) struct Questions(BTreeMap<u64, Vec<Then>>);

impl World {
    /// Starts the tasks that a server starts.
    pub(super) fn start_host(&mut self, node: NodeId) -> SimResult {
        let stored = self.stored.get(&node).ok_or("the node has no topology")?;
        let host = Host {
            server: Server::new(stored.clone(), self.simulation.present(node)),
            tasks: FuturesUnordered::new(),
            calls: BTreeMap::new(),
            log_purges: BTreeMap::new(),
            greeted: BTreeMap::new(),
            must_greet: true,
        };
        self.hosts.insert(node, host);

        let run = async |cluster: &dyn Cluster| {
            let watching = async {
                let mut watch = Watch::default();
                while watch.follow(cluster).await {
                    watch.report(cluster).await;
                    Watch::pause(cluster).await;
                }
            };
            join(watching, Box::pin(sterna_control::run(cluster))).await;
        };
        self.spawn(node, run, |_, ()| Ok(()));
        Ok(())
    }

    pub(super) fn server(&self, node: NodeId) -> SimResult<Arc<Server>> {
        let host = self.hosts.get(&node).ok_or("the node is down")?;
        Ok(Arc::clone(&host.server))
    }

    /// Runs `work` at a node, and passes its result to `then`. Nothing more happens if the node dies first.
    pub(super) fn spawn<T: 'static>(
        &mut self,
        node: NodeId,
        work: impl AsyncFnOnce(&dyn Cluster) -> T + 'static,
        then: impl FnOnce(&mut Self, T) -> SimResult + 'static,
    ) {
        let Some(host) = self.hosts.get_mut(&node) else {
            return;
        };

        let server = Arc::clone(&host.server);
        let task = async move {
            let result = work(&*server).await;
            Box::new(move |world: &mut Self| then(world, result)) as Then
        };
        host.tasks.push(task.boxed_local());
    }

    /// Passes on what has arrived, and lets the tasks of all nodes go on.
    pub(super) fn run_hosts(&mut self) -> SimResult {
        // A task that has given up does not take its reply.
        for (id, outcome) in self.simulation.take_replies() {
            let mut hosts = self.hosts.values_mut();
            if let Some(reply) = hosts.find_map(|it| it.calls.remove(&id)) {
                drop(reply.send(outcome));
            }
        }
        for (id, unpurged) in self.simulation.take_purged_logs() {
            let mut hosts = self.hosts.values_mut();
            if let Some(reply) = hosts.find_map(|it| it.log_purges.remove(&id)) {
                _ = reply.send(unpurged);
            }
        }

        let now = self.simulation.now;
        let arrived = Vec::from_iter(self.questions.0.extract_if(..=now, |_, _| true));
        for arrive in arrived.into_iter().flat_map(|(_, it)| it) {
            arrive(self)?;
        }

        for node in self.awake() {
            self.run_host(node)?;
        }
        Ok(())
    }

    fn run_host(&mut self, node: NodeId) -> SimResult {
        let Some(host) = self.hosts.get_mut(&node) else {
            return Ok(());
        };
        host.server.advance_to(self.simulation.present(node));

        let mut ended = Vec::new();
        let mut context = Context::from_waker(Waker::noop());
        while let Poll::Ready(Some(then)) = host.tasks.poll_next_unpin(&mut context) {
            ended.push(then);
        }

        let effects = std::mem::take(&mut host.server.facts().effects);
        for effect in effects {
            self.carry_out(node, effect)?;
        }
        ended.into_iter().try_for_each(|then| then(self))
    }

    fn carry_out(&mut self, node: NodeId, effect: Effect) -> SimResult {
        self.last_request += 1;
        let id = RequestId(self.last_request);
        let Some(host) = self.hosts.get_mut(&node) else {
            return Ok(());
        };

        let input = match effect {
            Effect::Call(request, timeout, reply) => {
                host.calls.insert(id, reply);
                self.check_request(node, &request)?;

                let arrived = self.time();
                Input::Request {
                    id,
                    request,
                    arrived,
                    deadline: arrived.after(timeout),
                }
            }
            Effect::Ask(target, question, reply) => {
                self.ask(node, target, question, reply);
                return Ok(());
            }
            Effect::Adopt(current) => {
                host.must_greet = true;
                return self.adopt(node, &current);
            }
            Effect::PurgeLogs(indexes, reply) => {
                host.log_purges.insert(id, reply);
                if !indexes.is_empty() {
                    self.on_stage(Stage::PurgingLogs);
                }
                Input::PurgeLogs(id, indexes)
            }
            Effect::AbandonArchives(nodes) => Input::AbandonArchives(nodes),
        };
        self.simulation.input(node, input)
    }

    fn adopt(&mut self, node: NodeId, current: &Current) -> SimResult {
        self.stored.insert(node, current.clone());

        let layout = Box::new((*current.layout).clone());
        self.simulation.machine(node)?.layout.clone_from(&layout);
        self.simulation.input(node, Input::Layout(layout))?;

        self.checks.on_adopted(&current.revision)?;
        if current.revision.epoch > self.newest.revision.epoch {
            self.on_newest(current)?;
        }
        Ok(())
    }

    /// Sends a question directly, or through a third region.
    fn ask(&mut self, asker: NodeId, target: NodeId, question: Bytes, reply: Sender<Answer>) {
        // Below cluster version 12, the console answers with a report that has the same fields.
        let is_survey = !is_for_control(&question) || question == r#""brief""#;
        let question = if is_survey {
            self.checks.on_survey(asker);
            Bytes::from(r#""brief""#)
        } else {
            question
        };

        let are_linked = |one, other| !self.is_cut(one, other);
        let mut relays = self.awake().into_iter();
        let has_route = relays.any(|it| are_linked(asker, it) && are_linked(it, target));
        if !has_route || !self.hosts.contains_key(&target) {
            return drop(reply.send(Err(NoAnswer::Unreachable)));
        }

        if self.faults.garbles_questions && self.simulation.rng.u8(..20) == 0 {
            self.simulation.count("repeated questions");
            let (question, delay) = (question.clone(), self.simulation.rng.u64(..10 * SECOND));
            self.after(delay, move |world| world.answer(target, question, None));
        }
        self.send(move |world| world.answer(target, question, Some(reply)));
    }

    fn answer(
        &mut self,
        node: NodeId,
        question: Bytes,
        reply: Option<Sender<Answer>>,
    ) -> SimResult {
        let work =
            async move |cluster: &dyn Cluster| sterna_control::answer(cluster, &question).await;

        self.spawn(node, work, |world, answer| {
            world.send(|_| {
                if let Some(reply) = reply {
                    // The asker may have given up.
                    drop(reply.send(answer.map_err(NoAnswer::Failed)));
                }
                Ok(())
            });
            Ok(())
        });
        Ok(())
    }

    /// Lets a question or an answer arrive, perhaps late, or never.
    fn send(&mut self, arrive: impl FnOnce(&mut Self) -> SimResult + 'static) {
        let rng = &mut self.simulation.rng;
        let (fate, usual, late) = (
            rng.u8(..100),
            rng.u64(..100 * MILLISECOND),
            rng.u64(..3 * SECOND),
        );

        match fate {
            0 if self.faults.garbles_questions => self.simulation.count("lost questions"),
            1 if self.faults.garbles_questions => {
                self.simulation.count("late questions");
                self.after(late, arrive);
            }
            _ => self.after(usual, arrive),
        }
    }

    /// Does something after a delay.
    pub(super) fn after(
        &mut self,
        delay: u64,
        what: impl FnOnce(&mut Self) -> SimResult + 'static,
    ) {
        let at = self.simulation.now + delay;
        self.questions.0.entry(at).or_default().push(Box::new(what));
    }

    /// Tells a node its view and its connections, and lets it greet its peers.
    pub(super) fn inform(&mut self, node: NodeId) -> SimResult {
        let mut peers = self.awake();
        peers.retain(|it| *it != node && !self.is_cut(node, *it));

        let (Some(view), Some(host)) = (self.simulation.view_of(node), self.hosts.get_mut(&node))
        else {
            return Ok(());
        };
        let server = Arc::clone(&host.server);
        let mut facts = server.facts();
        facts.view = Arc::new(view);

        let closed = Vec::from_iter(host.greeted.extract_if(.., |it, _| !peers.contains(it)));
        for (gone, _) in &closed {
            Arc::make_mut(&mut facts.membership).on_closed(gone.0.into());
        }

        let mut greetings = Vec::new();
        for &peer in &peers {
            let last = host.greeted.entry(peer).or_default();
            if host.must_greet || last.is_none() {
                let greeting = Some(facts.membership.greeting_on(peer.0.into()));
                if *last != greeting {
                    last.clone_from(&greeting);
                    greetings.extend(greeting.map(|it| (peer, it)));
                }
            }
        }
        host.must_greet = false;

        let topology = Arc::clone(&facts.current.topology);
        let listed = peers.into_iter().filter(|it| topology.node(*it).is_some());
        facts.peers = listed.map(|it| (it, CLUSTER_VERSION)).collect();

        // A frozen peer does not see its connection end, but must greet on the next one.
        for (gone, _) in closed {
            let other = self.hosts.get_mut(&gone);
            if let Some(last) = other.and_then(|it| it.greeted.get_mut(&node)) {
                *last = None;
            }
        }

        for (peer, greeting) in greetings {
            if let Some(other) = self.hosts.get_mut(&peer) {
                let membership = &mut other.server.facts().membership;
                Arc::make_mut(membership).on_greeting(
                    node.0.into(),
                    member(&topology, node),
                    greeting,
                );
                other.must_greet = true;
            }
        }
        Ok(())
    }

    /// Ends the process of a node. Its peers greet the next one anew.
    pub(super) fn end_host(&mut self, node: NodeId) -> SimResult {
        self.hosts.remove(&node);
        for host in self.hosts.values_mut() {
            if let Some(last) = host.greeted.get_mut(&node) {
                *last = None;
            }
        }
        self.simulation.crash(node)
    }
}
