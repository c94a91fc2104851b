//! Asks another node a question over the peer network. If the direct route fails, one node of each region is asked to relay it.
//!
//! A question may thus arrive several times, and must be read-only. Questions and answers are opaque to this module.
//! So whoever asks says of which keyspace a question has names, and whoever answers leaves out [`IncomingQuestion::hidden`].

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use sterna_control::{NoAnswer, is_for_control};
use sterna_core::node::{Inquiry, InquiryBody, Message};
use sterna_core::{Duration, KeyspaceId, NodeId};
use sterna_net::Lane;
use tokio::sync::{self, mpsc};
use tokio::time::{Instant, timeout_at};

use super::handle::{Handle, NodeState};

/// Questions that may wait for their answers here. Further ones are dropped.
const QUESTIONS_MAX: usize = 256;
/// Questions that may wait for the Redis endpoint. Each client connection of another node may ask one.
const REDIS_QUESTIONS_MAX: usize = 4_096;
/// The longest answer, so that it does not hold up the other messages in its lane.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Relays are tried if there is no answer this long after two round trips.
const RELAY_AFTER: Duration = Duration::from_millis(100);

/// What a question is about. Clients cause those about keys, and must not crowd out those on which the health of the cluster depends. So
/// they have another lane, and each subject has its own queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Subject {
    /// The work of the [controller](sterna_control).
    Control,
    /// What the console shows of the nodes.
    Cluster,
    /// The keys of a keyspace.
    Keys,
}

impl Subject {
    /// The subject of a question that has arrived on a lane. Below cluster version 12, all come on the lane of clients.
    fn of(question: &[u8], lane: Lane) -> Self {
        if is_for_control(question) {
            Self::Control
        } else if lane == Lane::Questions {
            Self::Cluster
        } else {
            Self::Keys
        }
    }
}

/// An answer, and the route that it took.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PeerAnswer<T> {
    /// The answer.
    pub value: T,
    /// The node that relayed it.
    pub via: Option<NodeId>,
}

/// A question of another node, for [`Handle::answer`].
#[derive(Debug)]
pub struct IncomingQuestion {
    /// The question.
    pub body: Bytes,
    /// The confined keyspaces whose names and values the answer must not have, because the asker or its relay is outside their regions.
    pub hidden: BTreeSet<KeyspaceId>,
    id: u64,
    asker: NodeId,
    /// The asker, or its relay.
    from: NodeId,
    /// The answer takes the lane of its question.
    lane: Lane,
}

/// A reply to a question, and the node that has sent or relayed it.
type Reply = (NodeId, InquiryBody);

/// The questions that a node has asked, and those that it should answer.
#[derive(Debug)]
pub(super) struct Inquiries {
    last_id: AtomicU64,
    /// For each open question, the channel for its replies.
    open: Mutex<BTreeMap<u64, mpsc::Sender<Reply>>>,
    for_control: QuestionQueue,
    about_cluster: QuestionQueue,
    about_keys: QuestionQueue,
    for_redis: QuestionQueue,
}

/// Questions that wait for their answers.
#[derive(Debug)]
struct QuestionQueue {
    sender: mpsc::Sender<IncomingQuestion>,
    receiver: sync::Mutex<mpsc::Receiver<IncomingQuestion>>,
}

impl QuestionQueue {
    fn new(capacity: usize) -> Self {
        let (sender, receiver) = mpsc::channel(capacity);
        let receiver = sync::Mutex::new(receiver);
        Self { sender, receiver }
    }

    /// If the queue is full, the asker times out.
    fn push(&self, question: IncomingQuestion) {
        _ = self.sender.try_send(question);
    }

    async fn next(&self) -> Option<IncomingQuestion> {
        self.receiver.lock().await.recv().await
    }
}

/// Forgets a question when it is dropped.
struct OpenQuestion<'a>(&'a Inquiries, u64);

impl Drop for OpenQuestion<'_> {
    fn drop(&mut self) {
        self.0.lock_open().remove(&self.1);
    }
}

impl Inquiries {
    pub(super) fn new() -> Self {
        Self {
            // Random, because a relay may still deliver answers that were meant for this node's previous process.
            last_id: AtomicU64::new(fastrand::u64(..)),
            open: Mutex::default(),
            for_control: QuestionQueue::new(QUESTIONS_MAX),
            about_cluster: QuestionQueue::new(QUESTIONS_MAX),
            about_keys: QuestionQueue::new(QUESTIONS_MAX),
            for_redis: QuestionQueue::new(REDIS_QUESTIONS_MAX),
        }
    }

    fn queue(&self, subject: Subject) -> &QuestionQueue {
        match subject {
            Subject::Control => &self.for_control,
            Subject::Cluster => &self.about_cluster,
            Subject::Keys => &self.about_keys,
        }
    }

    fn lock_open(&self) -> MutexGuard<'_, BTreeMap<u64, mpsc::Sender<Reply>>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Handle {
    /// Asks another node a question that names no key. Long round trips extend the timeout. Returns sooner if no node is connected
    /// to it.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<PeerAnswer<Bytes>, NoAnswer> {
        let keyspace = None;
        self.inquire(keyspace, target, question, timeout).await
    }

    /// Like [`Self::ask`], for a question with names of a keyspace. If that is confined, the question stays in its regions.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask_about(
        &self,
        keyspace: KeyspaceId,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<PeerAnswer<Bytes>, NoAnswer> {
        self.inquire(Some(keyspace), target, question, timeout)
            .await
    }

    async fn inquire(
        &self,
        keyspace: Option<KeyspaceId>,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<PeerAnswer<Bytes>, NoAnswer> {
        let shared = &*self.shared;
        let direct = shared
            .network
            .stats_of(target)
            .filter(|peer| peer.is_connected);
        let (inquiry, mut replies, _open) =
            shared.open_inquiry(target, InquiryBody::Question(question));
        let inquiry = Inquiry {
            keyspace,
            ..inquiry
        };

        let lane = keyspace.map_or(Lane::Questions, |_| Lane::Published);
        let send = |to| shared.send_inquiry(lane, to, inquiry.clone());

        let began = Instant::now();
        let deadline = began + timeout.max(shared.timeout_min());

        // The routes on which an answer may still come.
        let (mut routes, mut reply) = (0, None);
        if let Some(peer) = direct
            && send(target)
        {
            let direct_timeout = (2 * peer.rtt + RELAY_AFTER).min(timeout / 2);
            reply = reply_before(began + direct_timeout, &mut replies).await;
            routes += 1;
        }
        if reply.is_none() {
            // A relay outside the regions of a confined keyspace gets nothing, and so does not count as a route.
            let relays = shared.relays(target).into_iter();
            routes += relays.filter(|relay| send(*relay)).count();
        }
        for _ in 0..routes {
            if reply.is_none() {
                reply = reply_before(deadline, &mut replies).await;
            }
            if let Some((from, InquiryBody::Answer(answer))) = reply.take() {
                let via = (from != target).then_some(from);
                let value = answer.map_err(NoAnswer::Failed)?;
                return Ok(PeerAnswer { value, via });
            }
        }
        Err(NoAnswer::Unreachable)
    }

    /// Asks the endpoint for Redis clients at another node. No relay is used, so the question arrives at most once.
    ///
    /// # Errors
    /// There is no answer.
    pub async fn ask_redis(
        &self,
        target: NodeId,
        question: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, NoAnswer> {
        let shared = &*self.shared;
        let (inquiry, mut replies, _open) =
            shared.open_inquiry(target, InquiryBody::RedisQuestion(question));
        if shared.send_inquiry(Lane::Published, target, inquiry)
            && let Some((_, InquiryBody::Answer(answer))) =
                reply_before(Instant::now() + timeout, &mut replies).await
        {
            return answer.map_err(NoAnswer::Failed);
        }
        Err(NoAnswer::Unreachable)
    }

    /// Waits for a question of [`Self::ask_redis`].
    pub async fn next_redis_question(&self) -> Option<IncomingQuestion> {
        self.shared.inquiries.for_redis.next().await
    }

    /// Waits for a question of another node.
    pub async fn next_question(&self, subject: Subject) -> Option<IncomingQuestion> {
        self.shared.inquiries.queue(subject).next().await
    }

    /// Sends the answer to a question, or an error, back along the question's route.
    pub fn answer(&self, question: &IncomingQuestion, answer: Result<Bytes, String>) {
        let answer = answer.and_then(|answer| match answer.len() {
            ..=ANSWER_BYTES_MAX => Ok(answer),
            bytes => Err(format!(
                "its answer has {bytes} bytes, more than the limit of {ANSWER_BYTES_MAX}"
            )),
        });
        let inquiry = Inquiry {
            id: question.id,
            asker: question.asker,
            target: self.shared.node,
            body: InquiryBody::Answer(answer),
            keyspace: None,
        };
        self.shared
            .send_inquiry(question.lane, question.from, inquiry);
    }
}

impl NodeState {
    /// Makes an inquiry. Its replies arrive until the [`OpenQuestion`] is dropped.
    fn open_inquiry(
        &self,
        target: NodeId,
        body: InquiryBody,
    ) -> (Inquiry, mpsc::Receiver<Reply>, OpenQuestion<'_>) {
        let id = self.inquiries.last_id.fetch_add(1, Ordering::Relaxed);
        let (sender, replies) = mpsc::channel(self.topology.load().regions.len() + 1);
        self.inquiries.lock_open().insert(id, sender);
        let inquiry = Inquiry {
            id,
            asker: self.node,
            target,
            body,
            keyspace: None,
        };
        (inquiry, replies, OpenQuestion(&self.inquiries, id))
    }

    pub(super) fn on_inquiry(&self, lane: Lane, from: NodeId, inquiry: Inquiry) {
        let Inquiry {
            id, asker, target, ..
        } = inquiry;
        let question = |body| IncomingQuestion {
            body,
            hidden: self.hidden_from([asker, from]),
            id,
            asker,
            from,
            lane,
        };
        match inquiry.body {
            InquiryBody::Question(body) if target == self.node => {
                let subject = Subject::of(&body, lane);
                self.inquiries.queue(subject).push(question(body));
            }
            InquiryBody::RedisQuestion(body) => {
                self.inquiries.for_redis.push(question(body));
            }
            InquiryBody::Question(_) => {
                if from == asker && !self.send_inquiry(lane, target, inquiry) {
                    let reply = Inquiry {
                        id,
                        asker,
                        target,
                        body: InquiryBody::NoRoute,
                        keyspace: None,
                    };
                    self.send_inquiry(lane, asker, reply);
                }
            }
            body @ (InquiryBody::Answer(_) | InquiryBody::NoRoute) if asker == self.node => {
                if let Some(replies) = self.inquiries.lock_open().get(&id) {
                    // The channel has capacity for one reply on each route.
                    _ = replies.try_send((from, body));
                }
            }
            InquiryBody::Answer(_) | InquiryBody::NoRoute => {
                if from == target {
                    self.send_inquiry(lane, asker, inquiry);
                }
            }
        }
    }

    /// The confined keyspaces that any of these nodes may not see.
    fn hidden_from(&self, nodes: [NodeId; 2]) -> BTreeSet<KeyspaceId> {
        let layout = self.layout.load();
        let is_hidden = |keyspace| !nodes.iter().all(|node| layout.may_see(*node, keyspace));
        let confined = layout.confined.keys().copied();
        confined.filter(|it| is_hidden(*it)).collect()
    }

    /// The nearest connected node of each region, without the target.
    fn relays(&self, target: NodeId) -> Vec<NodeId> {
        let mut peers = self.network.stats();
        peers.retain(|peer| peer.peer != target && peer.is_connected);
        peers.sort_by_key(|peer| peer.rtt);
        let layout = self.layout.load();
        let mut relays = BTreeMap::new();
        for peer in peers {
            relays
                .entry(layout.nodes.get(&peer.peer))
                .or_insert(peer.peer);
        }
        relays.into_values().collect()
    }

    /// The least timeout of a question. A question and its answer take two round trips through a relay. The third is a margin.
    fn timeout_min(&self) -> Duration {
        let peers = self.network.stats().into_iter();
        let round_trips = peers.filter(|peer| peer.is_connected).map(|peer| peer.rtt);
        3 * round_trips.max().unwrap_or_default()
    }

    /// Returns whether the inquiry was queued.
    fn send_inquiry(&self, lane: Lane, to: NodeId, inquiry: Inquiry) -> bool {
        self.send_in(lane, to, Message::Inquiry(Box::new(inquiry)))
    }
}

async fn reply_before(deadline: Instant, replies: &mut mpsc::Receiver<Reply>) -> Option<Reply> {
    timeout_at(deadline, replies.recv()).await.ok()?
}
