//! All partitions, the nodes that coordinate calls, and the requests between them.

use std::collections::BTreeMap;
use std::sync::Arc;

use fastrand::Rng;
use sterna_core::evaluation::Task;
use sterna_core::tables::TableTask;
use sterna_core::{KeyspaceKind, Operation, Outcome, PartitionId, RegionId, Unavailable};
use sterna_tables::{Attempt, Error, ErrorKind, Freshness, TableCache};
use sterna_test_support::tables::{Call, Keyspace, Request, Responder};

use crate::network::{KEYSPACE, Output, SimResult};

use super::calls::{NAMES, Work};
use super::partition::Partition;
use super::{REGIONS, SECOND};

const NODES_PER_REGION: u8 = 2;

/// A call that is under way.
struct Client {
    region: RegionId,
    work: Work,
    request: u128,
    call: Call<()>,
}

pub(super) struct Cluster {
    pub(super) rng: Rng,
    pub(super) partitions: Vec<Partition>,
    /// Whether the faults have ended, and all rebuilds, too.
    pub(super) is_calm: bool,
    deciding_region: RegionId,
    caches: BTreeMap<(RegionId, u8), Arc<TableCache>>,
    clients: Vec<Client>,
    last_request: u128,
    /// Requests that are on their way, with the regions of their senders.
    pub(super) requests: Vec<(RegionId, Request)>,
}

impl Cluster {
    pub(super) fn new(mut rng: Rng, count: u16, output: Output) -> SimResult<Self> {
        let skew_max = rng.choice([0, 200_000]).unwrap_or(0);
        let skews = REGIONS.map(|_| rng.i64(-skew_max..=skew_max));
        let indexes = PartitionId::indexes(KeyspaceKind::Tables, count);
        let ids = indexes.map(|index| PartitionId {
            keyspace: KEYSPACE,
            index,
        });
        Ok(Self {
            partitions: ids
                .map(|id| Partition::new(rng.fork(), id, skews, output))
                .collect::<SimResult<_>>()?,
            rng,
            is_calm: false,
            deciding_region: RegionId(1),
            caches: BTreeMap::new(),
            clients: Vec::new(),
            last_request: 0,
            requests: Vec::new(),
        })
    }

    pub(super) fn count(&self) -> u16 {
        u16::try_from(self.partitions.len()).unwrap_or(1)
    }

    pub(super) fn partition(&mut self, number: u16) -> SimResult<&mut Partition> {
        Ok(self
            .partitions
            .get_mut(usize::from(number))
            .ok_or("no such partition")?)
    }

    pub(super) fn now(&self) -> u64 {
        self.partitions.first().map_or(0, |it| it.network.now)
    }

    pub(super) fn wait(&mut self, micros: u64) {
        self.partitions
            .iter_mut()
            .for_each(|it| it.network.now += micros);
    }

    pub(super) fn cut(&mut self, links: &[(RegionId, RegionId)]) {
        self.partitions
            .iter_mut()
            .for_each(|it| it.network.cuts.extend(links));
    }

    pub(super) fn heal(&mut self) {
        self.partitions
            .iter_mut()
            .for_each(|it| it.network.cuts.clear());
    }

    /// Calls that are under way still go to the previous one.
    pub(super) fn change_deciding_region(&mut self, region: RegionId) {
        self.deciding_region = region;
    }

    /// Lets a second pass, and delivers all messages of the replication.
    pub(super) fn exchange(&mut self) -> SimResult {
        self.wait(SECOND);
        self.partitions.iter_mut().try_for_each(Partition::exchange)
    }

    /// What any node of a region knows.
    pub(super) fn keyspace(&mut self, region: RegionId) -> Keyspace {
        let node = (region, self.rng.u8(..NODES_PER_REGION));
        Keyspace {
            count: self.count(),
            next_number: self.rng.u64(..).into(),
            deciding_region: Some(self.deciding_region).filter(|it| *it != region),
            other_regions: REGIONS.into_iter().filter(|it| *it != region).collect(),
            cache: Arc::clone(self.caches.entry(node).or_default()),
        }
    }

    pub(super) fn first_attempt(&mut self) -> Attempt {
        self.last_request += 1;
        Attempt {
            request: self.last_request,
            is_retry: false,
        }
    }

    fn client(&mut self, region: RegionId, work: Work, attempt: Attempt) -> Client {
        let (request, own) = (attempt.request, work.clone());
        let call = Call::new(self.keyspace(region), attempt, async move |coordinator| {
            own.run(coordinator, request).await
        });
        Client {
            region,
            work,
            request,
            call,
        }
    }

    /// Begins a call whose requests meet faults.
    pub(super) fn begin(&mut self, region: RegionId, work: Work) {
        let attempt = self.first_attempt();
        let client = self.client(region, work, attempt);
        self.clients.push(client);
    }

    /// Makes a whole call at once.
    pub(super) fn perform(&mut self, region: RegionId, work: Work) -> SimResult<Result<(), Error>> {
        let attempt = self.first_attempt();
        let client = self.client(region, work, attempt);
        self.finish(region, client.call)
    }

    /// Runs a call to its end. Only cut links hinder it.
    pub(super) fn finish<T: 'static>(
        &mut self,
        region: RegionId,
        mut call: Call<T>,
    ) -> SimResult<Result<T, Error>> {
        for _ in 0..10_000 {
            let (requests, result) = call.poll();
            for request in requests {
                let to = request.region.unwrap_or(region);
                let is_task = matches!(request.operation, Operation::Task(..));
                let number = self.serve(region, request)?;
                if is_task {
                    self.partition(number)?.commit_rounds(to)?;
                }
            }
            if let Some(result) = result {
                return Ok(result);
            }
        }
        Err("a call does not end".to_owned())
    }

    /// Lets all coordinators go on.
    pub(super) fn poll(&mut self) -> SimResult {
        for mut client in std::mem::take(&mut self.clients) {
            let (requests, result) = client.call.poll();
            self.requests
                .extend(requests.into_iter().map(|it| (client.region, it)));
            match result {
                None => self.clients.push(client),
                Some(Err(error)) if error.kind == ErrorKind::InternalServerError => {
                    if !error.message.ends_with("Unknown") {
                        return Err(format!("{:?} fails: {error}", client.work));
                    }
                    self.retry(client);
                }
                Some(_) => {}
            }
        }
        self.announce_successors();
        Ok(())
    }

    /// Its requests stay on their way.
    pub(super) fn kill_coordinator(&mut self) {
        if let Some(index) = self.rng.choice(0..self.clients.len()) {
            let client = self.clients.remove(index);
            self.caches.remove(&(client.region, 0));
            self.retry(client);
        }
    }

    /// Half of the clients try again.
    fn retry(
        &mut self,
        Client {
            region,
            work,
            request,
            ..
        }: Client,
    ) {
        if self.rng.bool() {
            let client = self.client(
                region,
                work,
                Attempt {
                    request,
                    is_retry: true,
                },
            );
            self.clients.push(client);
        }
    }

    /// Delivers any request, or loses it.
    pub(super) fn deliver(&mut self, may_repeat: fn(&TableTask) -> bool) -> SimResult {
        let Some(index) = self.rng.choice(0..self.requests.len()) else {
            return Ok(());
        };
        let (from, request) = self.requests.swap_remove(index);
        // 0 is lost, 1 comes after its coordinator has given up, and 2 comes twice.
        let fate = self.rng.u8(..24);
        let is_single = matches!(&request.operation, Operation::Task(_, task) if matches!(&**task, Task::Table(task) if !may_repeat(task)));
        if fate == 1 || fate == 2 && !is_single {
            let (operation, responder) = (request.operation.clone(), Responder::default());
            self.requests.push((
                from,
                Request {
                    operation,
                    responder,
                    ..request
                },
            ));
        }
        if fate >= 2 {
            self.serve(from, request)?;
        }
        Ok(())
    }

    /// Gives a request to its partition, and returns the number of that.
    fn serve(&mut self, from: RegionId, request: Request) -> SimResult<u16> {
        let Request {
            region,
            operation,
            freshness,
            mut responder,
        } = request;
        let (Operation::Task(number, _) | Operation::TableRead(number, _)) = operation else {
            return Err(format!("a coordinator sends {operation:?}"));
        };
        let (partition, to) = (self.partition(number)?, region.unwrap_or(from));
        let is_cut = |link| from != to && partition.network.cuts.contains(&link);
        if is_cut((from, to)) {
            responder.send(Outcome::Unavailable(Unavailable::Region));
            return Ok(number);
        }
        if is_cut((to, from)) {
            responder = Responder::default();
        }
        if freshness == Freshness::AllRegions && !partition.catch_up(to)? {
            responder.send(Outcome::NotYet);
            return Ok(number);
        }
        partition.serve(to, operation, responder).map(|()| number)
    }

    /// Tells all histories which tables partition 0 has replaced.
    fn announce_successors(&mut self) {
        if let [first, others @ ..] = &mut self.partitions[..] {
            for other in others
                .iter_mut()
                .filter(|it| it.history.replaced != first.history.replaced)
            {
                other.history.replaced.clone_from(&first.history.replaced);
            }
        }
    }

    /// Ends all faults and coordinators. Repairs and the replication must then make everything equal.
    pub(super) fn calm(&mut self) -> SimResult {
        self.heal();
        self.clients.clear();
        if self.partitions.iter().any(|it| it.history.has_losses) {
            // A node could bring back a lost definition at any time, and begin another rebuild.
            self.caches.clear();
        }
        self.partitions
            .iter_mut()
            .for_each(|it| it.network.is_lossy = false);
        // All times of expiry are long past.
        self.wait(60 * SECOND);
        self.settle()?;
        self.is_calm = true;
        Ok(())
    }

    /// Drops all tables. Only their definitions may be left.
    pub(super) fn drop_all(mut self) -> SimResult {
        // A read may have adopted a definition. The mandate would wait for that change, but no time passes during a whole call.
        self.settle()?;
        for name in NAMES {
            if let Err(error) = self.perform(RegionId(1), Work::Drop(name))?
                && error.kind != ErrorKind::ResourceNotFound
            {
                return Err(format!("cannot drop {name}: {error}"));
            }
        }
        // Only the states of open fills are left. Their leases end after six hours.
        self.settle()?;
        if !self.partition(0)?.tables()?.is_empty() {
            self.wait(6 * 3_600 * SECOND);
            self.settle()?;
            self.perform(self.deciding_region, Work::Repair(0))?
                .map_err(|error| format!("cannot abandon fills: {error}"))?;
        }

        // Responses are kept for ten minutes.
        self.wait(660 * SECOND);
        self.settle()?;
        self.partitions.iter().try_for_each(Partition::check_empty)
    }

    fn settle(&mut self) -> SimResult {
        for _ in 0..200 {
            self.exchange()?;
            if self.unsettled()?.is_none() {
                let mut all = self.partitions.iter_mut();
                return all.try_for_each(Partition::check_settled);
            }
            for number in 1..self.count() {
                let region = RegionId(self.rng.u32(1..=3));
                drop(self.perform(region, Work::Repair(number))?);
            }
        }
        Err(self.unsettled()?.unwrap_or_default().to_owned())
    }

    fn unsettled(&mut self) -> SimResult<Option<&'static str>> {
        if let Some(why) = self.partitions.iter().find_map(Partition::unsettled) {
            return Ok(Some(why));
        }
        let mut tables = self
            .partitions
            .iter_mut()
            .map(Partition::tables)
            .collect::<SimResult<Vec<_>>>()?;
        tables.dedup();
        Ok((tables.len() > 1).then_some("partitions have different tables"))
    }
}
