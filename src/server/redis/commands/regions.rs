//! Commands about replication between regions: `STERNA.WAIT`, `STERNA.SESSION` and `INFO regions`.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::join_all;
use sterna_core::{RegionId, Session};
use sterna_evaluator::{Reply, parse_integer};
use sterna_placement::Keyspace;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use crate::api::commands::{
    SESSION_WAIT, Scope, api_error, is_retryable, retry_until, wrong_arity,
};
use crate::api::{Api, NodeHandle, SessionTokens, TIMEOUT_MAX, region_name};
use crate::redis::RedisServer;
use crate::redis::connection::Connection;
use crate::redis::reply::error;
use crate::redis::routing::peers::{PeerRequest, RegionReport, call_peer, region_nodes};

/// A session has a few entries for each region, so only made-up tokens reach this limit.
const SESSION_ENTRIES_MAX: usize = 1_024;

impl<N: NodeHandle> RedisServer<N> {
    /// The lines of `INFO regions`.
    pub(super) async fn regions_info(&self, api: &Api<N>) -> String {
        let nodes = region_nodes(api).into_iter();
        let requests = nodes.map(|node| call_peer(node, &PeerRequest::Regions, &self.clients, api));
        let answers: Vec<Option<Vec<RegionReport>>> = join_all(requests).await;
        let node = api.topology.node(api.node.node());
        let regions = api.topology.regions.iter();
        let others = regions.filter(|region| region.id != api.own_region);
        let mut text = format!(
            "region:{}\r\nnode:{}\r\nother_regions:{}\r\n",
            region_name(&api.topology, api.own_region),
            node.map_or("", |node| &node.name),
            others.clone().count(),
        );
        for (number, region) in others.enumerate() {
            let reports = answers.iter().flatten().flatten();
            let reports = reports.filter(|report| report.region == region.id);
            let lag = reports.clone().filter_map(|report| report.lag_ms).max();
            let state = if reports.clone().any(|report| report.is_reachable) {
                "reachable"
            } else if lag.is_some() {
                "unreachable"
            } else {
                "unknown"
            };
            // Writing to a string does not fail.
            _ = write!(
                text,
                "region{number}:name={},state={state},lag_ms={},backlog={}\r\n",
                region.name,
                lag.map_or(-1, i128::from),
                reports.map(|report| report.backlog).sum::<u64>(),
            );
        }
        text
    }
}

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    /// `STERNA.WAIT`.
    pub(super) async fn wait_for_regions(
        &mut self,
        arguments: &[Bytes],
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let [timeout, names @ ..] = arguments else {
            return Err(error(wrong_arity("sterna.wait")));
        };
        let deadline = Instant::now() + parse_timeout(timeout)?;
        let keyspace = api.redis_keyspace(&self.state.caller);
        let keyspace = keyspace.map_err(|why| api_error(&why))?;
        let regions = named_regions(names, keyspace, api)?;
        let shutdown = self.shutdown;
        let waits = regions.into_iter().map(|region| async move {
            let attempt = |left| api.wait_for_region(keyspace, region, left);
            retry_until(deadline, attempt, shutdown).await
        });
        let mut count = 0;
        for waited in self.wait_for(join_all(waits), api).await {
            match waited {
                Ok(()) => count += 1,
                Err(why) if is_retryable(&why) => {}
                Err(why) => return Err(api_error(&why)),
            }
        }
        Ok(Reply::count(count))
    }

    /// `STERNA.SESSION`.
    pub(super) async fn session_command(
        &mut self,
        arguments: &[Bytes],
        api: &Api<N>,
    ) -> Result<Reply, Reply> {
        let (token, timeout) = match arguments {
            [] => (None, SESSION_WAIT),
            [token] => (Some(token), SESSION_WAIT),
            [token, timeout] => (Some(token), parse_timeout(timeout)?),
            _ => return Err(error(wrong_arity("sterna.session"))),
        };
        let tokens = SessionTokens::new(&api.topology.cluster);
        let mut needed = Session::default();
        if token.is_some_and(|token| {
            tokens.join(token, &mut needed).is_none()
                || needed
                    .dependencies()
                    .chain(self.state.session.dependencies())
                    .count()
                    > SESSION_ENTRIES_MAX
        }) {
            return Err(error(
                "ERR the session token is damaged or from another cluster: go on without it",
            ));
        }
        let caller = self.state.caller.clone();
        let attempt = |left| api.catch_up_with(&needed, &caller, Scope::Keyspace, left);
        let waiting = retry_until(Instant::now() + timeout, attempt, self.shutdown);
        let session = self.wait_for(waiting, api).await.map_err(|why| {
            // After `LOADING` or `TRYAGAIN`, client libraries would retry a whole pipeline.
            match token {
                Some(_) if is_retryable(&why) => error(format!("NOTYET {}", why.message)),
                None if is_retryable(&why) => error(format!("ERR {}", why.message)),
                Some(_) | None => api_error(&why),
            }
        })?;
        self.state.session.join(&session);
        if token.is_some() {
            // After the reply, the client must not find older values in its cache.
            self.invalidate_or_close(api).await;
            return Ok(Reply::OK);
        }
        Ok(Reply::Bulk(tokens.encode(&self.state.session)))
    }
}

/// Parses a timeout in milliseconds. 0 means the maximum.
fn parse_timeout(text: &[u8]) -> Result<Duration, Reply> {
    let millis = parse_integer(text).and_then(|millis| u64::try_from(millis).ok());
    match millis.map(Duration::from_millis) {
        Some(Duration::ZERO) => Ok(TIMEOUT_MAX),
        Some(timeout) if timeout <= TIMEOUT_MAX => Ok(timeout),
        Some(_) | None => Err(error(format!(
            "ERR the timeout must be a number of milliseconds, from 0 to {}",
            TIMEOUT_MAX.as_millis()
        ))),
    }
}

/// Resolves region names. Without names, returns all other regions that have the keyspace.
fn named_regions<N: NodeHandle>(
    names: &[Bytes],
    keyspace: &Keyspace,
    api: &Api<N>,
) -> Result<BTreeSet<RegionId>, Reply> {
    let all = keyspace.regions.iter().copied();
    if names.is_empty() {
        return Ok(all.filter(|region| *region != api.own_region).collect());
    }
    let name_of = |region| region_name(&api.topology, region);
    let regions = names.iter().map(|name| {
        let found = all.clone().find(|it| name_of(*it).as_bytes() == name);
        found.ok_or_else(|| {
            let known: Vec<&str> = all.clone().map(name_of).collect();
            error(format!(
                "ERR the keyspace is in no region `{}`: after the timeout, name none or some of {}",
                String::from_utf8_lossy(name),
                known.join(", ")
            ))
        })
    });
    regions.collect()
}
