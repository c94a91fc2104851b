//! Clients that add to counters of their own, and read those of all. With a session, no counter may ever go back.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use sterna_core::node::{Input, RequestId};
use sterna_core::{
    Data, Dot, Duration, NodeId, Operation, Outcome, PartitionId, ReadWhat, RegionId, Request,
    Session, Time, Token, WhenBehind, Write, WriteOp,
};
use sterna_test_support::history::SimResult;

use crate::layout::{KEYSPACE, partitions};
use crate::simulation::{BEGIN, MILLISECOND, SECOND, Simulation};
use crate::wan::cluster::Cluster;
use crate::wan::figures::seconds;

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Role {
    /// It takes its session from region to region, and leaves the lost one in time.
    Traveller,
    /// The same, but it may have seen changes that are lost. Then its requests wait in vain.
    Straggler,
    /// It has no session.
    Local,
    /// It has no session, stays in its region, and publishes a message after each write.
    Publisher,
}

/// A counter: its partition, and the client that writes it.
type Key = (PartitionId, usize);

struct Client {
    role: Role,
    regions: Vec<RegionId>,
    session: Session,
    /// The least value that it may read.
    seen: BTreeMap<Key, i128>,
    /// The counter that it has used last.
    last: Option<Key>,
    next_at: u64,
}

struct Call {
    client: usize,
    key: Key,
    node: NodeId,
    region: RegionId,
    sent_at: u64,
}

/// A write after which a message is published.
#[derive(Clone, Copy)]
pub(super) struct PublishedWrite {
    pub(super) node: NodeId,
    pub(super) partition: PartitionId,
    pub(super) dot: Dot,
}

pub(super) struct Clients {
    pub(super) are_active: bool,
    all: Vec<Client>,
    calls: BTreeMap<RequestId, Call>,
    last_request: u64,
    measured_from: u64,
    /// In seconds. A failure counts as infinite.
    slowest: BTreeMap<Role, f64>,
    rng: Rng,
}

impl Clients {
    pub(super) fn new(regions: &[RegionId], rng: Rng) -> Self {
        let client = |role, regions: &[RegionId]| Client {
            role,
            regions: regions.to_vec(),
            session: Session::default(),
            seen: BTreeMap::new(),
            last: None,
            next_at: 0,
        };
        let roles = [
            Role::Traveller,
            Role::Traveller,
            Role::Straggler,
            Role::Local,
        ];
        let mut all = Vec::from(roles.map(|role| client(role, regions)));
        all.extend(
            regions
                .iter()
                .take(2)
                .map(|region| client(Role::Publisher, &[*region])),
        );

        Self {
            are_active: false,
            all,
            calls: BTreeMap::new(),
            last_request: 0,
            measured_from: 0,
            slowest: BTreeMap::new(),
            rng,
        }
    }

    pub(super) fn are_waiting(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn leave(&mut self, region: RegionId, roles: &[Role]) {
        for client in self.all.iter_mut().filter(|it| roles.contains(&it.role)) {
            client.regions.retain(|it| *it != region);
        }
    }

    pub(super) fn measure_from(&mut self, now: u64) {
        self.measured_from = now;
        self.slowest.clear();
    }

    /// Infinite if no such client has ended a request.
    pub(super) fn slowest(&self, role: Role) -> f64 {
        self.slowest.get(&role).copied().unwrap_or(f64::INFINITY)
    }

    /// The first client writes to the first partition.
    pub(super) fn write_once(&mut self, region: RegionId, cluster: &mut Cluster) -> SimResult {
        let partition = PartitionId {
            keyspace: KEYSPACE,
            index: 0,
        };
        self.send(0, region, (partition, 0), add, cluster)
    }

    /// The first client reads.
    pub(super) fn read_once(
        &mut self,
        region: RegionId,
        index: u16,
        cluster: &mut Cluster,
    ) -> SimResult {
        let partition = PartitionId {
            keyspace: KEYSPACE,
            index,
        };
        self.send(0, region, (partition, 0), read, cluster)
    }

    /// Each such client reads each partition in each of its regions.
    pub(super) fn read_anywhere(&mut self, role: Role, cluster: &mut Cluster) -> SimResult {
        let chosen = self
            .all
            .iter()
            .enumerate()
            .filter(|(_, it)| it.role == role);
        for (client, regions) in
            Vec::from_iter(chosen.map(|(number, it)| (number, it.regions.clone())))
        {
            for region in regions {
                for partition in Vec::from_iter(partitions(&cluster.simulation.layout)) {
                    self.send(client, region, (partition, client), read, cluster)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn send_requests(&mut self, cluster: &mut Cluster) -> SimResult {
        let now = cluster.simulation.now;

        // A node that has crashed never answers.
        let late = self
            .calls
            .iter()
            .filter(|(_, call)| now > call.sent_at + 2 * SECOND + 500 * MILLISECOND);
        for id in Vec::from_iter(late.map(|(id, _)| *id)) {
            self.on_reply(id, Outcome::Unknown, now)?;
        }

        for number in 0..self.all.len() {
            if self.are_active {
                self.send_random(number, cluster)?;
            }
        }
        Ok(())
    }

    fn send_random(&mut self, number: usize, cluster: &mut Cluster) -> SimResult {
        let client = self.all.get(number).ok_or("there is no such client")?;
        if client.next_at > cluster.simulation.now {
            return Ok(());
        }
        let Some(&region) = self.rng.choice(&client.regions) else {
            return Ok(());
        };

        let all = Vec::from_iter(partitions(&cluster.simulation.layout));
        let partition = self.rng.choice(all).ok_or("there is no partition")?;
        if client.role == Role::Publisher || self.rng.u8(..3) == 0 {
            return self.send(number, region, (partition, number), add, cluster);
        }

        let key = match client.last {
            Some(last) if self.rng.bool() => last,
            Some(_) | None => (partition, self.rng.usize(..self.all.len())),
        };
        self.send(number, region, key, read, cluster)
    }

    fn send(
        &mut self,
        number: usize,
        region: RegionId,
        key: Key,
        operation: fn(Bytes) -> Operation,
        cluster: &mut Cluster,
    ) -> SimResult {
        let mut nodes = cluster.nodes(region);
        let simulation = &mut cluster.simulation;
        nodes.retain(|node| simulation.is_awake(*node));
        let Some(node) = self.rng.choice(nodes) else {
            return Ok(());
        };

        let client = self.all.get_mut(number).ok_or("there is no such client")?;
        client.next_at = u64::MAX;
        client.last = Some(key);
        let may_forward = client.role == Role::Straggler;
        let request = Request {
            region: None,
            keyspace: key.0.keyspace,
            operation: operation(name(key, simulation.layout.partitions)),
            consistency: None,
            session: client.session.clone(),
            fresh_as_of: None,
            wait: if may_forward {
                TIMEOUT / self.rng.u32(1..40)
            } else {
                TIMEOUT
            },
            when_behind: if may_forward {
                WhenBehind::Forward
            } else {
                WhenBehind::Refuse
            },
        };

        self.last_request += 1;
        let id = RequestId(self.last_request);
        self.calls.insert(
            id,
            Call {
                client: number,
                key,
                node,
                region,
                sent_at: simulation.now,
            },
        );
        submit(simulation, node, id, request, TIMEOUT)
    }

    pub(super) fn on_reply(
        &mut self,
        id: RequestId,
        outcome: Outcome,
        now: u64,
    ) -> SimResult<Option<PublishedWrite>> {
        let Some(call) = self.calls.remove(&id) else {
            return Ok(None);
        };
        let client = self
            .all
            .get_mut(call.client)
            .ok_or("there is no such client")?;

        // Most faults show only if a client moves at once.
        let has_session = matches!(client.role, Role::Traveller | Role::Straggler);
        let is_hurried = has_session && self.rng.bool();
        client.next_at = if is_hurried {
            now
        } else {
            now + self.rng.u64(..SECOND)
        };

        if call.sent_at >= self.measured_from {
            let is_served = matches!(outcome, Outcome::Written(_) | Outcome::Read(..));
            let took = if is_served {
                seconds(now - call.sent_at)
            } else {
                f64::INFINITY
            };
            let slowest = self.slowest.entry(client.role).or_default();
            *slowest = slowest.max(took);
        }

        if has_session {
            client.observe(&call, outcome)?;
        } else if let (Role::Publisher, Outcome::Written(written)) = (client.role, outcome) {
            return Ok(written.dot.map(|dot| PublishedWrite {
                node: call.node,
                partition: call.key.0,
                dot,
            }));
        }
        Ok(None)
    }
}

impl Client {
    fn observe(&mut self, call: &Call, outcome: Outcome) -> SimResult {
        let seen = self.seen.entry(call.key).or_default();

        if let Outcome::Written(written) = outcome {
            *seen += 1;
            self.session
                .see(call.region, [(call.region, written.timestamp)]);
        } else if let Outcome::Read(Data::Counter(value), observation) = outcome {
            if value < *seen {
                return Err(format!(
                    "a session goes back from {seen} to {value}: {:?} at node {}, sent at {}",
                    call.key,
                    call.node.0,
                    call.sent_at - BEGIN
                ));
            }
            *seen = value;
            self.session.observe(call.region, observation);
        }
        Ok(())
    }
}

pub(super) fn submit(
    simulation: &mut Simulation,
    node: NodeId,
    id: RequestId,
    request: Request,
    timeout: Duration,
) -> SimResult {
    simulation.trace(|| format!("{} gets {id:?}: {request:?}", node.0));
    let arrived = Time(simulation.now - BEGIN);
    simulation.input(
        node,
        Input::Request {
            id,
            request: Box::new(request),
            arrived,
            deadline: arrived.after(timeout),
        },
    )
}

fn name((partition, client): Key, partitions: u16) -> Bytes {
    let mut names = (0..u32::MAX).map(|number| Bytes::from(format!("{client}-{number}")));
    names
        .find(|name| Token::of(name).partition_index(partitions) == partition.index)
        .unwrap_or_default()
}

fn add(key: Bytes) -> Operation {
    Operation::Write(Box::new(Write::new(key, WriteOp::Add(1))))
}

fn read(key: Bytes) -> Operation {
    Operation::Read {
        key,
        what: ReadWhat::Counter,
    }
}
