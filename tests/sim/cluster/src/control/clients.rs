//! Clients that write new keys all night, and read each acknowledged one back in every region. Some keys are deleted or erased again.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use sterna_control::Cluster;
use sterna_control::erasure::{Cursor, Erasure, Next, Partitions};
use sterna_core::state::erase::Keys;
use sterna_core::{
    Consistency, Data, Duration, NodeId, Operation, Outcome, ReadWhat, RegionId, Request, Write,
    WriteOp,
};
use sterna_test_support::history::SimResult;

use super::World;
use crate::simulation::SECOND;

const TIMEOUT: Duration = Duration::from_secs(2);

/// A key, whose name is also its value.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Key {
    keyspace: String,
    pub(super) name: Bytes,
}

#[derive(Default)]
pub(super) struct Clients {
    pub(super) are_writing: bool,
    last_key: u64,
    /// The keys that must stay, each with the region that has acknowledged it.
    acknowledged: Vec<(Key, RegionId)>,
    /// The keys that must be gone, each with the time of its deletion in milliseconds.
    pub(super) deleted: Vec<(Key, u64)>,
    /// The keys that have yet to be erased, each with the node that works on it.
    pub(super) erasures: BTreeMap<Key, Option<NodeId>>,
    /// The keys that a region has not shown as they must be, and whether they must exist.
    unseen: BTreeSet<(Key, RegionId, bool)>,
}

impl Clients {
    /// A region was given up, so its last writes may be lost.
    pub(super) fn forget_writes_of(&mut self, region: RegionId) {
        self.acknowledged.retain(|(_, of)| *of != region);
    }

    pub(super) fn on_process_ended(&mut self, node: NodeId) {
        for worker in self.erasures.values_mut() {
            worker.take_if(|it| *it == node);
        }
    }
}

impl Key {
    /// `None` if the node does not know the keyspace.
    async fn call(&self, cluster: &dyn Cluster, operation: Operation) -> Option<Outcome> {
        let keyspace = cluster
            .current()
            .topology
            .keyspace_named(&self.keyspace)?
            .id;
        let request = Request::new(keyspace, operation, Consistency::Regional);
        Some(cluster.call(request, TIMEOUT).await)
    }

    /// Returns whether the write was acknowledged.
    async fn write(&self, cluster: &dyn Cluster, op: WriteOp) -> bool {
        let write = Operation::Write(Box::new(Write::new(self.name.clone(), op)));
        matches!(self.call(cluster, write).await, Some(Outcome::Written(_)))
    }

    async fn put(&self, cluster: &dyn Cluster) -> bool {
        let put = WriteOp::Put {
            value: self.name.clone(),
            context: None,
        };
        self.write(cluster, put).await
    }

    async fn delete(&self, cluster: &dyn Cluster) -> bool {
        self.write(cluster, WriteOp::Delete { context: None }).await
    }

    /// `None` if the read fails.
    async fn exists(&self, cluster: &dyn Cluster) -> Option<bool> {
        let read = Operation::Read {
            key: self.name.clone(),
            what: ReadWhat::Value,
        };
        let Outcome::Read(Data::Value(found), _) = self.call(cluster, read).await? else {
            return None;
        };
        Some(found.live.first().is_some_and(|it| it.value == self.name))
    }

    /// `None` if the erasure fails. Its client then begins again.
    async fn erase(&self, cluster: &dyn Cluster) -> Option<()> {
        let topology = cluster.current().topology;
        let keyspace = topology.keyspace_named(&self.keyspace)?;
        let partition = keyspace.partition_of(&self.name, topology.partitions);
        let erasure = Erasure {
            partitions: Partitions {
                cluster,
                keyspace,
                timeout: TIMEOUT,
            },
            searches: &[(partition, Keys::Named(vec![self.name.clone()]))],
            items: None,
        };

        let mut cursor = Cursor::default();
        loop {
            match erasure.step(&mut cursor).await.ok()? {
                Next::Delete(pages, _) if pages.iter().any(|it| !it.is_empty()) => {
                    self.delete(cluster).await.then_some(())?;
                }
                Next::Delete(..) | Next::Step(_) | Next::Reply => {}
                Next::End => return Some(()),
            }
        }
    }
}

impl World {
    pub(super) fn write(&mut self) {
        let Some(node) = self.any_awake().filter(|_| self.clients.are_writing) else {
            return;
        };
        let Some(keyspace) = self.simulation.rng.choice(&self.newest.topology.keyspaces) else {
            return;
        };

        self.clients.last_key += 1;
        let key = Key {
            keyspace: keyspace.name.clone(),
            name: format!("<key {}>", self.clients.last_key).into(),
        };

        // A delete is lost with its region, too.
        let region = self.simulation.region_of(node);
        let fate = self.simulation.rng.u8(..20);
        let is_deleted = fate < 4 && self.operator.doomed != Some(region);
        let is_erased = fate == 4 && self.operator.doomed.is_none();

        let written = key.clone();
        let work = async move |cluster: &dyn Cluster| {
            written.put(cluster).await && (!is_deleted || written.delete(cluster).await)
        };
        self.spawn(node, work, move |world, is_acknowledged| {
            if !is_acknowledged {
                return Ok(());
            }

            if is_deleted {
                world.clients.deleted.push((key, world.now_ms()));
            } else if is_erased {
                world.clients.erasures.insert(key, None);
            } else {
                world.clients.acknowledged.push((key, region));
            }
            Ok(())
        });
    }

    /// Has any node work on each erasure that has none. Its region may not have got the key yet.
    pub(super) fn continue_erasures(&mut self) {
        let erasures = self.clients.erasures.iter();
        let idle = erasures.filter(|(_, worker)| worker.is_none());

        for key in Vec::from_iter(idle.map(|(key, _)| key.clone())) {
            let Some(node) = self.any_awake() else {
                return;
            };
            self.clients.erasures.insert(key.clone(), Some(node));

            let erased = key.clone();
            let work = async move |cluster: &dyn Cluster| erased.erase(cluster).await;
            self.spawn(node, work, move |world, result| {
                if result.is_none() {
                    world.clients.erasures.insert(key, None);
                    return Ok(());
                }

                world.note("erasures", &format!("{key:?}"));
                world.clients.erasures.remove(&key);
                world.clients.deleted.push((key.clone(), world.now_ms()));
                world.check_erased(&key);
                Ok(())
            });
        }
    }

    /// From the end of its erasure on, no region may show a key.
    fn check_erased(&mut self, key: &Key) {
        for node in self.awake() {
            let (key, name) = (key.clone(), key.name.clone());
            let work = async move |cluster: &dyn Cluster| key.exists(cluster).await;

            self.spawn(node, work, move |world, exists| match exists {
                Some(true) => Err(format!("{} shows the erased {name:?}", world.name(node))),
                Some(false) | None => Ok(()),
            });
        }
    }

    pub(super) fn read_back(&mut self) -> SimResult {
        let clients = &mut self.clients;
        let written = clients.acknowledged.iter().map(|(key, _)| (key, true));
        let deleted = clients.deleted.iter().map(|(key, _)| (key, false));

        for (key, must_exist) in written.chain(deleted) {
            self.simulation.count("acknowledged writes");
            let regions = self.newest.topology.regions.iter();
            let reads = regions.map(|it| (key.clone(), it.id, must_exist));
            clients.unseen.extend(reads);
        }

        self.read_unseen();
        self.run_until("reading back", 20 * SECOND, |it| {
            let (key, ..) = it.clients.unseen.first().cloned()?;
            it.read_unseen();
            Some(format!("the last acknowledged write of {key:?} is lost"))
        })
    }

    fn read_unseen(&mut self) {
        for unseen in self.clients.unseen.clone() {
            let (key, region, must_exist) = unseen.clone();
            let nodes = self.newest.topology.region(region).map(|it| &it.nodes);
            let Some(node) = nodes.and_then(|it| self.simulation.rng.choice(it)) else {
                continue;
            };

            let work = async move |cluster: &dyn Cluster| key.exists(cluster).await;
            self.spawn(node.id, work, move |world, exists| {
                if exists == Some(must_exist) {
                    world.clients.unseen.remove(&unseen);
                }
                Ok(())
            });
        }
    }
}
