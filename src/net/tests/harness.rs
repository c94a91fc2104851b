//! Nodes for tests, with certificates in memory, sockets on free ports, and captured logs.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::SystemTime;

use bytes::Bytes;
use quinn::AsyncUdpSocket;
use sterna_core::node::{Answer, Message, SnapshotChunk};
use sterna_core::{Duration, KeyspaceId, NodeId, PartitionId, RegionId};
use sterna_placement::membership::Verdict;
use sterna_placement::{LinkShape, membership};
use tokio::sync::watch;
use tokio::sync::{Notify, mpsc};
use tracing::Dispatch;
use tracing::subscriber::NoSubscriber;
use tracing_subscriber::fmt::MakeWriter;

use crate::wan::Wan;
use crate::wan::simulated::SimulatedSocket;
use crate::{
    Greeter, GreetingError, Identity, Lane, NetConfig, NetEvent, Network, PeerInfo, PeerName, Pem,
    bind, direct, make_ca, make_node,
};

use super::repeatable;

/// Ends a test that hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_mins(2);
/// For timeouts that must not expire during a test, however busy the machine is.
pub(crate) const NEVER: Duration = Duration::from_mins(10);

/// The current date, against which certificates are checked.
pub(crate) fn today() -> SystemTime {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap();
    SystemTime::UNIX_EPOCH + since
}

pub(crate) async fn soon<T>(what: &str, future: impl Future<Output = T>) -> T {
    let done = tokio::time::timeout(TIMEOUT, future).await;
    done.unwrap_or_else(|_| panic!("timeout while waiting for {what}"))
}

/// Polls until a condition holds.
pub(crate) async fn until(what: &str, condition: impl Fn() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    soon(what, poll).await;
}

/// A UDP socket whose port is also free for TCP, on which a node listens, too.
pub(crate) fn free_socket() -> UdpSocket {
    loop {
        let socket = bind("127.0.0.1:0".parse().unwrap()).unwrap();
        if TcpListener::bind(socket.local_addr().unwrap()).is_ok() {
            return socket;
        }
    }
}

/// A node of a [`Cluster`].
#[derive(Clone, Debug)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) region: String,
    pub(crate) address: SocketAddr,
}

impl Member {
    pub(crate) fn id(&self) -> NodeId {
        NodeId::of(&self.name)
    }
}

/// A CA, and a bound socket for each node.
pub(crate) struct Cluster {
    pub(crate) name: String,
    pub(crate) ca: Pem,
    pub(crate) members: Vec<Member>,
    sockets: BTreeMap<NodeId, UdpSocket>,
    pub(crate) idle_timeout: Duration,
    pub(crate) handshake_timeout: Duration,
    pub(crate) warn_after: Duration,
}

impl Cluster {
    /// Creates nodes with these names and regions. `members` is sorted by id, so the first one normally connects to the
    /// others.
    pub(crate) fn new(nodes: &[(&str, &str)]) -> Self {
        let mut sockets = BTreeMap::new();
        let mut members: Vec<Member> = nodes
            .iter()
            .map(|(name, region)| {
                let socket = free_socket();
                let address = socket.local_addr().unwrap();
                sockets.insert(NodeId::of(name), socket);
                Member {
                    name: (*name).to_owned(),
                    region: (*region).to_owned(),
                    address,
                }
            })
            .collect();
        members.sort_by_key(Member::id);
        Self {
            name: "test".to_owned(),
            ca: make_ca(today(), "test").unwrap(),
            members,
            sockets,
            idle_timeout: NEVER,
            handshake_timeout: Duration::from_secs(5),
            warn_after: Duration::from_millis(100),
        }
    }

    pub(crate) fn identity(&self, member: &Member) -> Identity {
        self.identity_of(&self.pem(member))
    }

    pub(crate) fn identity_of(&self, pem: &Pem) -> Identity {
        Identity::from_pem(&self.ca.certificate, &pem.certificate, &pem.key).unwrap()
    }

    /// A new certificate of a node, with a new key.
    pub(crate) fn pem(&self, member: &Member) -> Pem {
        make_node(today(), &self.ca, &self.peer_name(member), 1).unwrap()
    }

    fn peer_name(&self, member: &Member) -> PeerName {
        PeerName {
            cluster: self.name.clone(),
            region: member.region.clone(),
            node: member.name.clone(),
        }
    }

    pub(crate) fn peers(&self, own: &Member) -> BTreeMap<NodeId, PeerInfo> {
        let info = |member: &Member| PeerInfo {
            name: member.name.clone(),
            region: member.region.clone(),
            addresses: vec![member.address.to_string()],
            is_remote: member.region != own.region,
            is_compressed: member.region != own.region,
        };
        let others = self.members.iter().filter(|member| member.name != own.name);
        others.map(|member| (member.id(), info(member))).collect()
    }

    pub(crate) fn config(&self, member: &Member) -> NetConfig {
        let mut config = NetConfig::new(&self.name, &member.region, &member.name);
        config.idle_timeout = self.idle_timeout;
        config.handshake_timeout = self.handshake_timeout;
        config.warn_after = self.warn_after;
        config
    }

    /// The socket that was bound for a node.
    pub(crate) fn take_socket(&mut self, member: &Member) -> UdpSocket {
        self.sockets.remove(&member.id()).unwrap()
    }

    pub(crate) fn start(&mut self, index: usize) -> TestNode {
        self.start_with(index, |_| {})
    }

    pub(crate) fn start_with(&mut self, index: usize, edit: impl Fn(&mut NetConfig)) -> TestNode {
        let member = self.members[index].clone();
        let mut config = self.config(&member);
        edit(&mut config);
        let socket = direct(self.take_socket(&member)).unwrap();
        TestNode::start(config, socket, self.identity(&member), self.peers(&member))
    }

    /// Sockets in memory for the first two nodes, joined by the link between their regions.
    pub(crate) fn simulated_sockets(&self, wan: &Wan) -> [Arc<SimulatedSocket>; 2] {
        let ends = [0, 1].map(|index| &self.members[index]);
        wan.simulated_sockets(ends.map(|it| (it.address, RegionId::of(&it.region))))
    }

    /// Starts the first two nodes on [`Self::simulated_sockets`], and waits until they are connected.
    pub(crate) async fn simulated_pair(&self, wan: &Wan) -> [TestNode; 2] {
        self.pair_on(&self.simulated_sockets(wan)).await
    }

    /// The same on given sockets. With tokio's clock paused, every run takes the same course.
    pub(crate) async fn pair_on(&self, sockets: &[Arc<SimulatedSocket>; 2]) -> [TestNode; 2] {
        // The pauses between attempts to connect use the generator of this thread.
        fastrand::seed(1);

        let start = |index: usize| {
            let member = &self.members[index];
            let identity = repeatable::identity(&self.peer_name(member));
            self.start_as(member, sockets[index].clone(), identity)
        };
        connected([0, 1].map(start)).await
    }

    /// Starts a node whose connections to other regions pass emulated links.
    pub(crate) fn start_linked(&mut self, index: usize, wan: &Wan) -> TestNode {
        let region = |member: &Member| RegionId::of(&member.region);
        let members = self.members.iter();
        wan.set_addresses(
            members
                .map(|member| (member.address, region(member)))
                .collect(),
        );
        let member = self.members[index].clone();
        let socket = wan.socket(self.take_socket(&member), region(&member));
        self.start_on(&member, socket.unwrap())
    }

    pub(crate) fn start_on(&self, member: &Member, socket: Arc<dyn AsyncUdpSocket>) -> TestNode {
        self.start_as(member, socket, self.identity(member))
    }

    pub(crate) fn start_as(
        &self,
        member: &Member,
        socket: Arc<dyn AsyncUdpSocket>,
        identity: Identity,
    ) -> TestNode {
        TestNode::start(self.config(member), socket, identity, self.peers(member))
    }

    /// Starts a node for which its peers have these addresses.
    pub(crate) fn start_knowing(&mut self, index: usize, addresses: &[SocketAddr]) -> TestNode {
        let member = self.members[index].clone();
        let mut peers = self.peers(&member);
        for peer in peers.values_mut() {
            peer.addresses = addresses.iter().map(ToString::to_string).collect();
        }
        let socket = direct(self.take_socket(&member)).unwrap();
        TestNode::start(self.config(&member), socket, self.identity(&member), peers)
    }
}

/// A running network and its events.
pub(crate) struct TestNode {
    pub(crate) id: NodeId,
    pub(crate) network: Network,
    pub(crate) events: mpsc::Receiver<NetEvent>,
}

impl TestNode {
    pub(crate) fn start(
        config: NetConfig,
        socket: Arc<dyn AsyncUdpSocket>,
        identity: Identity,
        peers: BTreeMap<NodeId, PeerInfo>,
    ) -> Self {
        let id = NodeId::of(&config.node);
        let (network, events) =
            Network::start(config, socket, identity, peers, OneCluster::greeter()).unwrap();
        Self {
            id,
            network,
            events,
        }
    }

    /// The next event that is no report.
    pub(crate) async fn next(&mut self) -> NetEvent {
        loop {
            let event = soon("an event", self.events.recv()).await.unwrap();
            if !matches!(event, NetEvent::Report { .. }) {
                return event;
            }
        }
    }

    /// Waits until `count` peers are connected. Fails on any other event.
    pub(crate) async fn connected(&mut self, count: usize) {
        for _ in 0..count {
            let event = self.next().await;
            assert!(matches!(event, NetEvent::Connected { .. }), "{event:?}");
        }
    }

    pub(crate) async fn disconnected(&mut self) {
        let event = self.next().await;
        assert!(matches!(event, NetEvent::Disconnected { .. }), "{event:?}");
    }

    /// Waits for `count` messages. Fails on any other event.
    pub(crate) async fn messages(&mut self, count: usize) -> Vec<(NodeId, Message)> {
        let mut all = Vec::new();
        while all.len() < count {
            let event = self.next().await;
            let NetEvent::Messages { from, messages, .. } = event else {
                panic!("{event:?}");
            };
            all.extend(messages.into_iter().map(|message| (from, message)));
        }
        all
    }
}

/// One node in each of the regions `eu` and `us`, and a link between them.
pub(crate) fn two_regions(shape: LinkShape) -> (Cluster, Wan) {
    let wan = Wan::new(1);
    wan.set(RegionId::of("eu"), RegionId::of("us"), shape);
    (Cluster::new(&[("a", "eu"), ("b", "us")]), wan)
}

pub(crate) fn shape(rtt: Duration, loss: f64) -> LinkShape {
    LinkShape {
        rtt,
        loss,
        ..LinkShape::default()
    }
}

/// Waits until two nodes are connected to each other.
pub(crate) async fn connected(mut nodes: [TestNode; 2]) -> [TestNode; 2] {
    for node in &mut nodes {
        node.connected(1).await;
    }
    nodes
}

/// Sends exactly one message in each direction, and waits for both.
pub(crate) async fn exchange(first: &mut TestNode, second: &mut TestNode) {
    first.network.send(second.id, Lane::Control, &small(1));
    second.network.send(first.id, Lane::Control, &small(2));
    assert_eq!(second.messages(1).await, [(first.id, small(1))]);
    assert_eq!(first.messages(1).await, [(second.id, small(2))]);
}

/// Repeats messages in both directions until they arrive. Duplicates may arrive afterwards.
pub(crate) async fn talk(first: &mut TestNode, second: &mut TestNode, n: u64) {
    let ids = [first.id, second.id];
    soon("messages in both directions", async {
        let mut arrived = [false; 2];
        while arrived != [true; 2] {
            first.network.send(ids[1], Lane::Control, &small(n));
            second.network.send(ids[0], Lane::Control, &small(n));
            for (node, arrived) in [&mut *first, &mut *second].into_iter().zip(&mut arrived) {
                let next = tokio::time::timeout(Duration::from_millis(50), node.events.recv());
                if let Ok(Some(NetEvent::Messages { messages, .. })) = next.await {
                    *arrived |= messages.contains(&small(n));
                }
            }
        }
    })
    .await;
}

pub(crate) fn small(id: u64) -> Message {
    let answer = Box::new(Answer::NotLeader(None));
    Message::Response {
        id,
        answer,
        keyspace: None,
    }
}

pub(crate) fn small_id(message: &Message) -> u64 {
    let Message::Response { id, .. } = message else {
        panic!("{message:?}");
    };
    *id
}

pub(crate) fn large(id: u32, value: Vec<u8>) -> Message {
    Message::Snapshot(SnapshotChunk {
        partition: PartitionId {
            keyspace: KeyspaceId(7),
            index: 3,
        },
        chunk: id,
        applied: 0,
        items: vec![(0, Bytes::from_static(b"name"), Bytes::from(value))],
        end: None,
    })
}

/// Bytes that do not compress.
pub(crate) fn random(bytes: usize) -> Vec<u8> {
    let mut rng = fastrand::Rng::with_seed(1);
    (0..bytes).map(|_| rng.u8(..)).collect()
}

/// The captured log lines of a thread.
#[derive(Clone, Default)]
pub(crate) struct Logs {
    text: Arc<Mutex<String>>,
    changed: Arc<Notify>,
}

impl Logs {
    /// Captures the warnings of this thread and of a runtime on it, until the guard is dropped.
    pub(crate) fn capture() -> (Self, tracing::subscriber::DefaultGuard) {
        // With only one subscriber in the process, `tracing` disables a log statement for all threads if another test reaches it first.
        static SECOND: OnceLock<Dispatch> = OnceLock::new();
        SECOND.get_or_init(|| Dispatch::new(NoSubscriber::default()));
        let logs = Self::default();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(logs.clone())
            .with_ansi(false)
            .with_max_level(tracing::Level::WARN)
            .finish();
        (logs, tracing::subscriber::set_default(subscriber))
    }

    pub(crate) fn lines_with(&self, part: &str) -> usize {
        let text = self.text.lock().unwrap();
        text.lines().filter(|line| line.contains(part)).count()
    }

    pub(crate) async fn line_with(&self, text: &str) {
        let wait = async {
            while self.lines_with(text) == 0 {
                self.changed.notified().await;
            }
        };
        if tokio::time::timeout(TIMEOUT, wait).await.is_err() {
            panic!("no line with `{text}` in:\n{}", self.text.lock().unwrap());
        }
    }
}

impl io::Write for Logs {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let text = String::from_utf8_lossy(bytes);
        self.text.lock().unwrap().push_str(&text);
        self.changed.notify_one();
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl MakeWriter<'_> for Logs {
    type Writer = Self;

    fn make_writer(&self) -> Self {
        self.clone()
    }
}

/// Accepts each peer that has greeted.
#[derive(Debug, Default)]
pub(crate) struct OneCluster {
    greeted: Mutex<BTreeSet<u64>>,
    changes: watch::Sender<()>,
}

impl OneCluster {
    pub(crate) fn greeter() -> Arc<dyn Greeter> {
        Arc::new(Self::default())
    }
}

impl Greeter for OneCluster {
    fn on_greeting(
        &self,
        connection: u64,
        _: &membership::Member,
        _: &[u8],
    ) -> Result<(), GreetingError> {
        self.greeted.lock().unwrap().insert(connection);
        Ok(())
    }

    fn on_closed(&self, connection: u64) {
        self.greeted.lock().unwrap().remove(&connection);
    }

    fn answer(&self, connection: u64) -> (Vec<u8>, Verdict) {
        let verdict = if self.greeted.lock().unwrap().contains(&connection) {
            Verdict::Replicate
        } else {
            Verdict::Wait
        };
        (b"hello".to_vec(), verdict)
    }

    fn changes(&self) -> watch::Receiver<()> {
        self.changes.subscribe()
    }
}
