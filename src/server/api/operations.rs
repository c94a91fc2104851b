//! The path of an operation to the node and back.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use sterna_core::growth::WAIT_MAX;
use sterna_core::{
    Collection, Consistency, Data, Duration, Feature, Listed, Operation, Outcome, ReadWhat,
    RegionId, Session, Unavailable, Written,
};
use sterna_net::AdminCertificate;
use sterna_placement::{Keyspace, Topology};
use tokio::time::Instant;

use crate::metrics::{ExpiringToken, Metrics, Op, ScrapeData};
use crate::node::{Account, Dependency, DiskShortage, NotReady};

use super::access::{Caller, Privilege};
use super::audit::AuditLog;
use super::budget::Budget;
use super::client_write::{ClientWrite, write_label};
use super::commands::ScriptCaches;
use super::error::{Error, ErrorKind};
use super::node_handle::NodeHandle;
use super::objects::has_evaluator;
use super::outcome::{
    WriteKind, lost_data, no_majority, outcome_error, outcome_label, unavailable,
};
use super::rates::Rates;
use super::request::{RequestContext, RequestOptions};
use super::sizes::check_elements;
use super::slow_commands::SlowCommands;
use super::tables::TableCaches;
use super::token_uses::TokenUses;

/// Executes the requests of clients, with one version of the topology. All clones share limits and metrics.
#[derive(Clone, Debug)]
pub(crate) struct Api<N> {
    pub(crate) node: N,
    pub(crate) topology: Arc<Topology>,
    pub(crate) own_region: RegionId,
    keyspaces: BTreeMap<String, Keyspace>,
    pub(crate) metrics: Arc<Metrics>,
    /// For memory that belongs to no keyspace. Requests for data use [`Api::budget_for`].
    pub(crate) budget: Budget,
    /// Whether requests need a token or the certificate of an administrator.
    pub(crate) is_controlled: bool,
    /// Whether the node is part of `sterna dev`. Tables may then declare encryption and recovery, so that the files for production work.
    pub(crate) is_development: bool,
    pub(crate) audit: Option<Arc<AuditLog>>,
    pub(crate) rates: Arc<Rates>,
    pub(crate) token_uses: Arc<TokenUses>,
    /// Set by the Redis endpoint, if the node has one.
    pub(crate) slow_log: Arc<OnceLock<Arc<dyn SlowCommands<N>>>>,
    pub(super) script_caches: Arc<ScriptCaches>,
    pub(super) table_caches: Arc<TableCaches>,
    started: Instant,
}

impl<N: NodeHandle> Api<N> {
    /// `bytes_in_flight_max` is the limit of the [`Budget`].
    pub(crate) fn new(
        node: N,
        bytes_in_flight_max: usize,
        is_controlled: bool,
        audit: Option<AuditLog>,
    ) -> Result<Self, prometheus::Error> {
        let topology = node.topology();
        let own_region = topology.region_of(node.node());
        Ok(Self {
            own_region: own_region.map_or(RegionId(0), |region| region.id),
            keyspaces: by_name(&topology),
            topology,
            node,
            metrics: Arc::new(Metrics::new()?),
            budget: Budget::new(bytes_in_flight_max),
            is_controlled,
            is_development: false,
            audit: audit.map(Arc::new),
            rates: Arc::default(),
            token_uses: Arc::default(),
            slow_log: Arc::default(),
            script_caches: Arc::default(),
            table_caches: Arc::default(),
            started: Instant::now(),
        })
    }

    /// A copy for the node's current topology. `None` if the topology has not changed.
    pub(crate) fn refreshed(&self) -> Option<Self> {
        let topology = self.node.topology();
        if Arc::ptr_eq(&topology, &self.topology) {
            return None;
        }
        let own_region = topology.region_of(self.node.node());
        Some(Self {
            own_region: own_region.map_or(self.own_region, |region| region.id),
            keyspaces: by_name(&topology),
            topology,
            ..self.clone()
        })
    }

    /// Authenticates the holder of a token.
    pub(crate) fn token_holder(&self, token: &str) -> Result<Caller, Error> {
        let (revision, now) = (self.node.revision(), self.node.now());
        Caller::with_token(token, &revision, now, &self.token_uses)
            .map_err(|error| self.unless_behind(error))
    }

    /// The tokens that this node's clients still use, although they are about to expire.
    pub(crate) fn expiring_tokens(&self) -> Vec<ExpiringToken> {
        let now_ms = self.node.now().0 / 1_000;
        self.token_uses.expiring(&self.node.revision(), now_ms)
    }

    /// Authenticates an administrator by certificate.
    pub(crate) fn administrator(&self, certificate: &AdminCertificate) -> Result<Caller, Error> {
        Caller::with_certificate(certificate, &self.node.revision(), self.node.now())
    }

    pub(crate) fn keyspace(&self, name: &str) -> Result<&Keyspace, Error> {
        self.keyspaces.get(name).ok_or_else(|| {
            // A token whose keyspace was dropped gets here, and must not learn the names of others.
            let message = if self.is_controlled {
                format!("no keyspace `{name}`: `sterna status` lists those that you may use")
            } else {
                let known: Vec<&str> = self.keyspaces.keys().map(String::as_str).collect();
                format!("no keyspace `{name}`: use one of {}", known.join(", "))
            };
            self.unless_behind(Error::new(ErrorKind::NoKeyspace, message))
        })
    }

    /// Replaces the error for an unknown token or keyspace with one that clients retry, if other nodes may know more.
    pub(super) fn unless_behind(&self, unknown: Error) -> Error {
        if self.node.is_joining() {
            joining_error(&self.node)
        } else if self.node.may_be_behind() {
            let message = "nothing happened: this node does not know the token or keyspace, but has not caught up with the other \
                           nodes: try again, or use another node";
            Error::new(ErrorKind::Unavailable, message)
        } else {
            unknown
        }
    }

    /// Whether the cluster version includes a feature.
    pub(crate) fn supports(&self, feature: Feature) -> bool {
        feature.is_in(self.node.revision().cluster_version)
    }

    /// Refuses a request unless the cluster version includes a feature. `lack` says what earlier releases cannot do.
    pub(crate) fn require(&self, feature: Feature, lack: &str) -> Result<(), Error> {
        if self.supports(feature) {
            return Ok(());
        }
        let message = format!(
            "this cluster still lets nodes of earlier releases take part, which {lack}. If there are none, type `sterna upgrade finish`"
        );
        Err(Error::new(ErrorKind::Unavailable, message))
    }

    /// The number of partitions of a keyspace.
    pub(crate) fn partition_count(&self, keyspace: &Keyspace) -> u16 {
        keyspace.partition_count(self.topology.partitions)
    }

    /// The number of the partition that has a key.
    pub(crate) fn partition_of(&self, keyspace: &Keyspace, key: &[u8]) -> u16 {
        keyspace.partition_of(key, self.topology.partitions)
    }

    /// Checks whether the caller may use the keyspace, and adds all defaults to the options. `privilege` is [`Privilege::Read`] or
    /// [`Privilege::Write`].
    pub(crate) fn request<'a>(
        &self,
        caller: &'a Caller,
        privilege: Privilege,
        keyspace: &'a Keyspace,
        mut options: RequestOptions,
    ) -> Result<RequestContext<'a>, Error> {
        caller.check(privilege, Some(&keyspace.name))?;
        self.check_confinement(keyspace)?;
        check_consistency(options.consistency, privilege, keyspace)?;
        if self.topology.growth_of(keyspace).is_some() {
            options.timeout.get_or_insert(WAIT_MAX);
        }
        let now = self.node.now();
        Ok(RequestContext::new(
            caller, privilege, keyspace, options, now,
        ))
    }

    /// Refuses to deal with the data of a confined keyspace outside its regions.
    pub(crate) fn check_confinement(&self, keyspace: &Keyspace) -> Result<(), Error> {
        if keyspace.is_visible_in(self.own_region) {
            return Ok(());
        }
        let message = format!(
            "keyspace `{}` is confined to {}, and its data can be seen and changed only there: ask a node of such a region",
            keyspace.name,
            self.topology.region_list(keyspace)
        );
        Err(Error::new(ErrorKind::KeyspaceElsewhere, message))
    }

    /// The reasons why the node refuses some or all writes. Empty if it accepts all.
    pub(crate) fn not_ready(&self) -> Vec<String> {
        let reasons = self.node.not_ready();
        let mut texts: Vec<String> = reasons.iter().map(ToString::to_string).collect();
        let value_bytes_max = self.topology.limits.value_bytes_max;
        if !self.budget.fits_for_all(value_bytes_max) {
            let used = self.budget.used();
            texts.push(format!(
                "{used} bytes of requests and responses are in flight: long values are refused"
            ));
        }
        texts
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.started.elapsed()
    }

    /// The metrics as Prometheus text.
    pub(crate) async fn metrics_text(&self) -> Vec<u8> {
        let sizes = self.node.keyspace_sizes().await;
        self.metrics.text(&ScrapeData {
            topology: &self.topology,
            node: self.node.node(),
            is_ready: self.not_ready().is_empty(),
            view: &self.node.view(),
            stats: &self.node.stats(),
            sizes: &sizes,
            now: self.node.now(),
            purged_until: self.node.cluster().state().purged_until(),
            uptime: self.uptime(),
            bytes_in_flight: self.budget.total(),
            expiring_tokens: &self.expiring_tokens(),
            audit: self.audit.as_deref().map(AuditLog::health),
        })
    }

    /// Refuses a request before its data is read if the node is overloaded.
    pub(crate) fn refuse_if_full(&self, request: &RequestContext<'_>) -> Result<(), Error> {
        if self.node.is_full(self.account(request)) {
            return Err(unavailable(Unavailable::Overloaded));
        }
        Ok(())
    }

    /// The budget for the memory of a request and its response.
    pub(crate) fn budget_for(&self, request: &RequestContext<'_>) -> Budget {
        self.budget.charging(self.account(request))
    }

    fn account(&self, request: &RequestContext<'_>) -> Account {
        let keyspace = request.keyspace;
        let consistency = request.consistency.unwrap_or(keyspace.consistency);
        let of_level = Dependency::of_level(consistency, keyspace.is_strong);
        let of_session =
            Dependency::of_session(&request.session, request.fresh_as_of, self.own_region);
        Account {
            keyspace: Some(keyspace.id),
            dependency: of_level.max(of_session),
        }
    }

    /// Executes a write. The returned session includes it.
    pub(crate) async fn write(
        &self,
        write: ClientWrite,
        request: &RequestContext<'_>,
    ) -> Result<(Written, Session), Error> {
        request.caller.check_key(&write.key)?;
        check_elements(&self.topology.limits, &write.op)?;
        self.metrics
            .busiest
            .count(request.keyspace.id, || [&write.key]);
        let label = write_label(&write.op);
        if has_evaluator(request.keyspace) {
            return Box::pin(self.write_object(label, write, request)).await;
        }
        let ttl = write.ttl(request.keyspace);
        let write = write.into_write(request, &self.topology.limits, || self.node.now());
        let kind = WriteKind::of(&write);
        let operation = match ttl.filter(|_| request.keyspace.is_strong) {
            Some(ttl) => Operation::WriteWithTtl(Box::new(write), ttl),
            None => Operation::Write(Box::new(write)),
        };
        let outcome = self.call(label, operation, request).await;
        let Outcome::Written(written) = outcome else {
            return Err(kind.advise(self.error(&outcome, request), &outcome, request.names));
        };
        let mut session = request.session.clone();
        // The answer to a retry may be that of the first attempt, in another region.
        let own = request.keyspace.origin(self.own_region);
        let origin = written.dot.map_or(own, |dot| dot.origin.region);
        session.see(self.own_region, [(origin, written.timestamp)]);
        Ok((written, session))
    }

    /// Reads a key. The returned session includes what was read.
    pub(crate) fn read_key(
        &self,
        key: Bytes,
        what: ReadWhat,
        request: &RequestContext<'_>,
    ) -> impl Future<Output = Result<(Data, Session), Error>> {
        let op = match what {
            ReadWhat::Value => Op::Get,
            ReadWhat::Counter => Op::CounterRead,
            ReadWhat::Members { .. } | ReadWhat::Member(_) | ReadWhat::Size(Collection::Set) => {
                Op::SetRead
            }
            ReadWhat::Fields { .. } | ReadWhat::Field(_) | ReadWhat::Size(Collection::Map) => {
                Op::MapRead
            }
        };
        self.read(op, Operation::Read { key, what }, request)
    }

    pub(super) async fn read(
        &self,
        op: Op,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Result<(Data, Session), Error> {
        if let Operation::Read { key, .. } = &operation {
            request.caller.check_key(key)?;
            self.metrics.busiest.count(request.keyspace.id, || [key]);
        }
        // Any replica can list the keys of all types, without an evaluator.
        let is_search =
            matches!(&operation, Operation::ListKeys { query, .. } if query.listed == Listed::Keys);
        if has_evaluator(request.keyspace) && !is_search {
            return Box::pin(self.read_object(op, operation, request)).await;
        }
        let outcome = self.call(op, operation, request).await;
        let Outcome::Read(data, latest) = outcome else {
            return Err(self.error(&outcome, request));
        };
        let mut session = request.session.clone();
        session.observe(self.own_region, latest);
        Ok((data, session))
    }

    /// Executes an operation and records its latency.
    pub(super) async fn call(
        &self,
        op: Op,
        operation: Operation,
        request: &RequestContext<'_>,
    ) -> Outcome {
        let start = Instant::now();
        let keyspace = request.keyspace;
        // This node may have switched before the leader. Redis connections retry by themselves.
        let outcome = if keyspace.has_grown() && operation.batch().is_none()
            || self.topology.growth_of(keyspace).is_some()
        {
            Box::pin(self.call_across_switch(operation, request)).await
        } else {
            let sent = request.to_request(operation);
            let call = self.node.call_for(request.client, sent, request.timeout);
            self.or_switching(call.await, keyspace)
        };
        self.metrics
            .observe(op, outcome_label(&outcome), start.elapsed());
        outcome
    }

    /// Converts the outcome of a failed operation into an error.
    pub(super) fn error(&self, outcome: &Outcome, request: &RequestContext<'_>) -> Error {
        if *outcome == Outcome::Unavailable(Unavailable::DiskFull)
            && let Some(shortage) = self.node.not_ready().iter().find_map(disk_shortage)
        {
            return Error::new(
                ErrorKind::Unavailable,
                format!("nothing was written: {shortage}; or use another node of the region"),
            );
        }
        if *outcome == Outcome::Unavailable(Unavailable::NoLeader) && self.node.is_joining() {
            return joining_error(&self.node);
        }
        if *outcome == Outcome::Unavailable(Unavailable::NoLeader) && request.keyspace.is_strong {
            return no_majority(request.keyspace, &self.topology, &self.node.view());
        }
        if *outcome == Outcome::Unavailable(Unavailable::NoLeader)
            && let Some(error) = lost_data(
                request.keyspace,
                &self.node.view(),
                &self.topology,
                self.own_region,
            )
        {
            return error;
        }
        outcome_error(outcome, request, &self.topology, self.own_region)
    }
}

/// Refuses a consistency level that a keyspace cannot give.
fn check_consistency(
    consistency: Option<Consistency>,
    privilege: Privilege,
    keyspace: &Keyspace,
) -> Result<(), Error> {
    let name = &keyspace.name;
    let message = match (consistency, keyspace.is_strong) {
        (Some(Consistency::Strong), false) => format!(
            "keyspace `{name}` is not strong: its regions write independently, and merge. Use `regional`, or a keyspace with \
             `strong = true`"
        ),
        (Some(Consistency::AllRegions), true) if privilege == Privilege::Write => format!(
            "a write to the strong keyspace `{name}` waits for a majority of its replicas, and all regions can read it at once: use \
             `strong`"
        ),
        _ => return Ok(()),
    };
    Err(Error::new(ErrorKind::BadLevel, message))
}

fn joining_error(node: &impl NodeHandle) -> Error {
    let mut reasons = node.not_ready().into_iter();
    let held = reasons.find(|reason| matches!(reason, NotReady::Held(_)));
    let message = format!("nothing happened: {}", held.unwrap_or(NotReady::Founding));
    Error::new(ErrorKind::Unavailable, message)
}

fn by_name(topology: &Topology) -> BTreeMap<String, Keyspace> {
    let keyspaces = topology.keyspaces.iter().cloned();
    keyspaces.map(|one| (one.name.clone(), one)).collect()
}

fn disk_shortage(reason: &NotReady) -> Option<&DiskShortage> {
    match reason {
        NotReady::Disk(shortage) => Some(shortage),
        NotReady::Stopping
        | NotReady::Partitions { .. }
        | NotReady::Topology
        | NotReady::Founding
        | NotReady::Held(_)
        | NotReady::Overloaded { .. } => None,
    }
}
