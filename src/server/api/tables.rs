//! Connects the [`Coordinator`] of tables to this node.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::{BoxFuture, FutureExt as _};
use futures_util::stream::{self, StreamExt as _};
use sterna_core::growth::WAIT_MAX;
use sterna_core::{
    Consistency, Duration, KeyspaceId, Operation, Outcome, RegionId, Request, Session, WhenBehind,
};
use sterna_placement::{Keyspace, MergePolicy, Topology};
use sterna_tables::{
    Attempt, Call, Coordinator, ErrorKind as Kind, Freshness, Item, Partitions, Placement,
    Response, Table, TableCache, execute,
};
use tokio::time::Instant;

use super::growth::SWITCHING;
use super::{
    Api, Caller, Error, ErrorKind, ItemName, NodeHandle, OptionNames, Privilege, RequestContext,
    RequestOptions, region_name,
};

/// How often a leader ends overdue transactions, and compares its definitions with those of partition 0.
const REPAIR_EVERY: Duration = Duration::from_secs(2);
/// The most partitions that a node repairs at a time.
const CONCURRENT_REPAIRS: usize = 16;
/// The time limit of each request to a partition. It outlasts an election in a strong keyspace.
const TIMEOUT: Duration = Duration::from_secs(4);
/// For this long after its start, a node may lack connections to healthy regions.
const CONNECTING_MAX: Duration = Duration::from_secs(3);

/// The clients of tables have none of these options, so no error names them.
const OPTION_NAMES: OptionNames = OptionNames {
    session: "",
    staleness_max: "",
    regional: "",
    context: "",
    idempotency_key: "",
};

/// The definitions that this node has used, by keyspace.
#[derive(Debug, Default)]
pub(super) struct TableCaches(Mutex<BTreeMap<KeyspaceId, Arc<TableCache>>>);

/// The partitions of a keyspace for tables. The access to single tables is not checked here.
pub(crate) struct Tables<'a, N> {
    api: &'a Api<N>,
    request: &'a RequestContext<'a>,
    cache: Arc<TableCache>,
    /// Whether a request has failed because the keyspace switches to more partitions.
    met_switch: AtomicBool,
}

impl RequestOptions {
    /// The options of all calls for tables.
    pub(crate) fn for_tables() -> Self {
        Self {
            consistency: None,
            timeout: Some(TIMEOUT),
            session: Session::default(),
            staleness_max: None,
            wait: None,
            when_behind: WhenBehind::Refuse,
            names: &OPTION_NAMES,
        }
    }
}

impl<N: NodeHandle> Api<N> {
    /// The tables in a request's keyspace.
    pub(crate) fn tables<'a>(&'a self, request: &'a RequestContext<'a>) -> Tables<'a, N> {
        let mut caches = self
            .table_caches
            .0
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        let cache = Arc::clone(caches.entry(request.keyspace.id).or_default());
        Tables {
            api: self,
            request,
            cache,
            met_switch: AtomicBool::new(false),
        }
    }

    /// Executes a call. If it fails because its keyspace switches to more partitions, it waits, and is retried as an SDK would.
    pub(crate) async fn execute_call(
        &self,
        call: Call<'_>,
        mut attempt: Attempt,
        request: &RequestContext<'_>,
    ) -> Response {
        let (deadline, mut later) = (Instant::now() + WAIT_MAX, None::<Arc<Topology>>);
        let mut unknown = None;
        loop {
            let keyspace = later.as_ref().and_then(|it| it.successor(request.keyspace));
            let current = RequestContext {
                keyspace: keyspace.unwrap_or(request.keyspace),
                ..request.clone()
            };
            let tables = self.tables(&current);
            let response = execute(&tables.coordinator(attempt), call).await;
            let has_failed = response
                .error
                .is_some_and(|it| it.status() >= 500 || it == Kind::Throttling);
            if !has_failed {
                return response;
            }
            // The outcome of an earlier attempt stays unknown.
            let response = unknown.take().unwrap_or(response);
            if !tables.met_switch.into_inner() {
                return response;
            }
            later = self.await_opening(request.keyspace, deadline).await;
            if later.is_none() {
                return response;
            }
            unknown = Some(response).filter(|it| it.error == Some(Kind::InternalServerError));
            attempt.is_retry |= unknown.is_some();
        }
    }

    /// Finishes what failed coordinators have left in the partitions that this node leads, for as long as it is polled.
    pub(crate) async fn repair_tables(mut self) -> ! {
        loop {
            tokio::time::sleep(REPAIR_EVERY).await;
            self = self.refreshed().unwrap_or(self);
            let (keyspaces, view) = (&self.topology.keyspaces, self.node.view());
            let exists = |id: &KeyspaceId| keyspaces.iter().any(|keyspace| keyspace.id == *id);
            self.table_caches
                .0
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .retain(|id, _| exists(id));
            let mut repairs = Vec::new();
            for keyspace in keyspaces
                .iter()
                .filter(|it| it.merge == MergePolicy::Tables)
            {
                let leads = |number: &u16| {
                    view.leaders.get(&keyspace.partition(*number)) == Some(&self.node.node())
                };
                let led = (0..self.partition_count(keyspace)).filter(leads);
                repairs.extend(led.map(|number| self.repair(keyspace, number).boxed()));
            }
            stream::iter(repairs)
                .buffer_unordered(CONCURRENT_REPAIRS)
                .count()
                .await;
        }
    }

    async fn repair(&self, keyspace: &Keyspace, partition: u16) {
        let (caller, options) = (Caller::Anybody, RequestOptions::for_tables());
        let request = RequestContext::new(
            &caller,
            Privilege::Write,
            keyspace,
            options,
            self.node.now(),
        );
        let tables = self.tables(&request);
        let coordinator = tables.coordinator(Attempt {
            request: fastrand::u128(..),
            is_retry: false,
        });
        let (recovered, repaired) = tokio::join!(
            coordinator.recover_transactions(partition),
            coordinator.repair_definitions(partition)
        );
        if let Err(error) = recovered.and(repaired) {
            tracing::debug!(
                keyspace = keyspace.name,
                partition,
                error = error.message,
                "cannot repair tables now"
            );
        }
    }
}

impl<N: NodeHandle> Tables<'_, N> {
    pub(crate) fn coordinator(&self, attempt: Attempt) -> Coordinator<'_> {
        Coordinator::new(self, &self.cache, attempt)
    }

    pub(super) fn caller(&self) -> &Caller {
        self.request.caller
    }

    /// The regions with Raft groups of their own. Those that are leaving come last.
    fn regions(&self) -> impl Iterator<Item = RegionId> {
        let keyspace = self.request.keyspace;
        keyspace
            .regions
            .iter()
            .copied()
            .filter(|_| !keyspace.is_strong)
    }
}

impl<N: NodeHandle> Partitions for Tables<'_, N> {
    fn count(&self) -> u16 {
        self.api.partition_count(self.request.keyspace)
    }

    fn placement(&self) -> Placement {
        let keyspace = self.request.keyspace;
        let staying = keyspace
            .regions
            .iter()
            .filter(|it| !keyspace.closing.contains(it));
        Placement {
            keyspace: keyspace.name.clone(),
            regions: staying
                .map(|it| region_name(&self.api.topology, *it).to_owned())
                .collect(),
            is_strong: keyspace.is_strong,
        }
    }

    fn is_encrypted(&self) -> bool {
        self.api.is_development || self.api.topology.encrypted_volumes == Some(true)
    }

    fn is_followed(&self) -> BoxFuture<'_, Result<bool, sterna_tables::Error>> {
        Box::pin(async {
            let keyspace = self.request.keyspace;
            Ok(self.api.is_development || self.api.is_followed(keyspace).await?)
        })
    }

    fn deciding_region(&self) -> Option<RegionId> {
        let home = self.api.node.revision().home();
        let stays = !self.request.keyspace.closing.contains(&home);
        let region = self.regions().find(|region| *region == home && stays);
        region
            .or_else(|| self.regions().next())
            .filter(|region| *region != self.api.own_region)
    }

    fn is_decider_away(&self) -> bool {
        let catalog = self.request.keyspace.partition(0);
        let is_away = |region| !self.api.node.reaches_majority(catalog, region);
        self.api.uptime() > CONNECTING_MAX && self.deciding_region().is_some_and(is_away)
    }

    fn other_regions(&self) -> Vec<RegionId> {
        self.regions()
            .filter(|region| *region != self.api.own_region)
            .collect()
    }

    /// If all regions have the keyspace, or it is strong, no table can be created in a region that has begun alone anyway.
    fn may_be_stranded(&self) -> bool {
        let keyspace = self.request.keyspace;
        self.count() > 1
            && !keyspace.is_strong
            && keyspace.regions.len() < self.api.topology.regions.len()
            && self.api.node.may_be_alone()
    }

    fn on_item(&self, table: &Table, item: &Item) {
        let name = || [ItemName::encode(table, item)];
        self.api
            .metrics
            .busiest
            .count(self.request.keyspace.id, name);
    }

    fn unique_number(&self) -> u128 {
        fastrand::u128(..)
    }

    fn call(
        &self,
        region: Option<RegionId>,
        operation: Operation,
        freshness: Freshness,
    ) -> BoxFuture<'_, Outcome> {
        let consistency = match freshness {
            Freshness::Default => None,
            Freshness::Eventual => Some(Consistency::Eventual),
            Freshness::Consistent => Some(Consistency::Regional),
            Freshness::AllRegions => Some(Consistency::AllRegions),
        };
        let request = Request {
            region,
            consistency,
            ..self.request.to_request(operation)
        };
        Box::pin(
            self.api
                .node
                .call(request, self.request.timeout)
                .map(|outcome| {
                    let outcome = self.api.or_switching(outcome, self.request.keyspace);
                    self.met_switch
                        .fetch_or(outcome == SWITCHING, Ordering::Relaxed);
                    outcome
                }),
        )
    }

    fn error(&self, outcome: &Outcome) -> sterna_tables::Error {
        self.api.error(outcome, self.request).into()
    }
}

/// SDKs retry throttling and the errors with a status from 500 on.
impl From<Error> for sterna_tables::Error {
    fn from(error: Error) -> Self {
        let kind = match error.kind {
            ErrorKind::Unauthorized => Kind::UnrecognizedClient,
            ErrorKind::Forbidden => Kind::AccessDenied,
            ErrorKind::NoKeyspace | ErrorKind::KeyspaceElsewhere => Kind::ResourceNotFound,
            ErrorKind::Overloaded => Kind::Throttling,
            ErrorKind::NotYet | ErrorKind::Unavailable | ErrorKind::Switching => {
                Kind::ServiceUnavailable
            }
            ErrorKind::UnknownOutcome | ErrorKind::Internal => Kind::InternalServerError,
            ErrorKind::KeyEmpty
            | ErrorKind::KeySize
            | ErrorKind::ValueSize
            | ErrorKind::BadLevel
            | ErrorKind::BadCursor
            | ErrorKind::BadSession
            | ErrorKind::ConditionFailed
            | ErrorKind::TooManySiblings
            | ErrorKind::CounterRange
            | ErrorKind::StillWritten
            | ErrorKind::IdempotencyKeyReused
            | ErrorKind::TooManyParts
            | ErrorKind::WrongType
            | ErrorKind::PositionLost
            | ErrorKind::Unsupported => Kind::Validation,
        };
        Self::new(kind, error.message)
    }
}
