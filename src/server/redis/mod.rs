//! The Redis endpoint: serves RESP on top of [`crate::api`].
//!
//! - [`connection`] reads and parses commands, keeps the state of a client, and writes replies.
//! - [`commands`] implements the commands about the connection, the node or the cluster. Commands on data are in `sterna_evaluator`.
//! - [`routing`] sends the commands on data to the leaders of their partitions, and requests to the other nodes of the region.
//! - [`clients`] is the registry of open connections, and [`reply`] builds common replies.
//!
//! Everything that a client can make the node hold has a limit: connections, bytes in flight, arguments, and incomplete commands.

mod clients;
mod commands;
mod connection;
mod reply;
mod routing;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::join_all;
use sterna_net::HttpTls;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpListener;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::api::{
    Api, Caller, Client, Connections, ListenOptions, Listener, NodeHandle, Protocol, Rejection,
};

use clients::Clients;
use commands::config::Settings;
use commands::slowlog::SlowLog;
use connection::Connection;
use routing::peers;

pub(crate) use sterna_dispatch::Port;

/// Settings of the endpoint.
#[derive(Debug, Default)]
pub(crate) struct Options {
    /// `None` is plain TCP.
    pub(crate) tls: Option<Arc<HttpTls>>,
    /// The limit of open connections. Several servers may share it.
    pub(crate) connections: Connections,
    /// How long a stopping server waits for requests in flight before it closes their connections.
    pub(crate) stop_max: Duration,
}

/// Serves Redis clients until `stop`, then answers the requests in flight.
pub(crate) async fn serve<N: NodeHandle>(
    listeners: Vec<(Port, TcpListener)>,
    api: Api<N>,
    options: Options,
    stop: CancellationToken,
) {
    let metrics = Arc::clone(&api.metrics);
    let node = api.node.clone();
    let server = Arc::new(RedisServer::new(api));
    let clients = Arc::clone(&server.clients);
    server.apply_settings(&node);
    let for_nodes = stop.run_until_cancelled(peers::serve(&clients, &node));
    let for_clients = listeners.into_iter().map(|(port, listener)| {
        let listen = ListenOptions {
            tls: options.tls.clone(),
            connections: options.connections.clone(),
            metrics: Arc::clone(&metrics),
            stop_max: options.stop_max,
        };
        let server = Arc::clone(&server);
        Listener::new(Endpoint { server, port }, listen, stop.clone()).run(listener)
    });
    tokio::join!(join_all(for_clients), for_nodes);
}

/// For a node without a Redis port: answers the other endpoints of its region until `stop`.
pub(crate) async fn serve_nodes<N: NodeHandle>(api: Api<N>, stop: CancellationToken) {
    // Commands still arrive over HTTP, and are counted.
    api.metrics.redis.set_commands(commands::command_names());

    let clients = Clients::new(api.node.node());
    stop.run_until_cancelled(peers::serve(&clients, &api.node))
        .await;
}

/// The state that all connections share.
#[derive(Debug)]
struct RedisServer<N> {
    current: ArcSwap<Api<N>>,
    clients: Arc<Clients>,
    settings: Settings,
    slow_log: Arc<SlowLog>,
    started: Instant,
    /// The number of blocked clients.
    blocked: AtomicUsize,
}

impl<N: NodeHandle> RedisServer<N> {
    fn new(api: Api<N>) -> Self {
        api.metrics.redis.set_commands(commands::command_names());

        let slow_log = Arc::new(SlowLog::default());
        api.slow_log
            .get_or_init(|| Arc::<SlowLog>::clone(&slow_log));

        Self {
            clients: Arc::new(Clients::new(api.node.node())),
            current: ArcSwap::from_pointee(api),
            settings: Settings::default(),
            slow_log,
            started: Instant::now(),
            blocked: AtomicUsize::new(0),
        }
    }

    /// The API with the node's current topology.
    fn api(&self) -> Arc<Api<N>> {
        let current = self.current.load_full();
        let Some(next) = current.refreshed() else {
            return current;
        };
        let next = Arc::new(next);
        self.current.store(Arc::clone(&next));
        next
    }

    /// The current API, if a caller's keyspace has grown since `api`.
    fn grown_api(&self, api: &Api<N>, caller: &Caller) -> Option<Arc<Api<N>>> {
        api.has_switched(api.find_redis_keyspace(caller)?)
            .then(|| self.api())
    }
}

/// The address of this endpoint.
fn address<N: NodeHandle>(api: &Api<N>) -> &str {
    clients::listen_address(&api.topology, api.node.node())
}

/// Serves the connections to one port.
struct Endpoint<N> {
    server: Arc<RedisServer<N>>,
    port: Port,
}

impl<N: NodeHandle> Protocol for Endpoint<N> {
    /// No TCP user timeout, because a subscriber may read slowly. `Connection::write` disconnects clients that hold too much memory.
    const STALL_MAX: Option<Duration> = None;

    async fn serve<S>(&self, stream: S, client: Client, close: &CancellationToken) -> Option<S>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let connection = Connection::new(&self.server, stream, client, self.port, close);
        connection.run().await
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        let text = match why {
            Rejection::TooManyConnections => "-ERR max number of clients reached\r\n",
            Rejection::NeedsTls => {
                "-ERR this node uses TLS: write rediss:// instead of redis://\r\n"
            }
        };
        text.into()
    }
}
