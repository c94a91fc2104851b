//! The HTTP API of a node, described in `docs/reference/http-api.md`.
//!
//! It translates requests for [`crate::api`], and its results into responses. Everything that a client can make it hold has a
//! limit: connections, bytes in flight, headers, bodies, items, and time.
//!
//! [`server`] passes a request to its handler in [`data`], [`admin`], [`dev`] or [`console`]; [`routes`] has the table.
//! On the same port, [`dynamodb`] serves tables, and [`upstash`] Redis commands.

mod admin;
mod console;
mod data;
mod dev;
mod dynamodb;
mod http_api;
mod problem;
mod request;
mod response;
mod routes;
mod server;
#[cfg(test)]
mod tests;
mod upstash;

use std::sync::Arc;
use std::time::Duration;

use sterna_net::{HttpTls, Sni};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;

use crate::api::{Api, AuditLog, Connections, ListenOptions, Listener, NodeHandle};
use crate::console::{Console, Playground};

use http_api::{HttpApi, Settings};
use server::connection::HttpServer;
use server::service::HttpService;

pub use dev::links::{LinkControl, NoLink};
pub use dynamodb::PATH as DYNAMODB_PATH;
pub use request::web_pages::{AllowedHosts, host_name};

/// Settings of the HTTP server.
#[derive(Debug, Default)]
pub struct Options {
    /// TLS and access control; `None` is plain HTTP for everybody.
    pub security: Option<Security>,
    /// The emulated links of a development cluster; `None` elsewhere.
    pub links: Option<Arc<dyn LinkControl>>,
    /// The controls of `sterna dev`; `None` elsewhere.
    pub playground: Option<Arc<Playground>>,
    /// Memory and time limits.
    pub limits: HttpLimits,
    /// The limit of open connections. Several servers may share it.
    pub connections: Connections,
    /// What web pages may do with a node.
    pub allowed_hosts: AllowedHosts,
    /// Decides which certificate a client gets if it names no server. `None` means [`Sni::Reliable`].
    pub sni: Option<Sni>,
}

/// TLS and access control.
#[derive(Debug, Default)]
pub struct Security {
    /// Accepts connections. `None` is plain HTTP.
    pub tls: Option<Arc<HttpTls>>,
    /// Whether requests need a token or certificate.
    pub is_controlled: bool,
    /// Whether status and metrics need no token.
    pub has_open_metrics: bool,
    /// Where to log requests.
    pub audit: Option<AuditLog>,
}

/// Memory and time limits of the HTTP server.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HttpLimits {
    /// Bytes of request bodies, and of responses over 4 KiB, in flight at one time; at most 4 GiB.
    /// Further requests are answered with 429.
    pub bytes_in_flight_max: usize,
    /// How long a connection may be idle. Longer than the ten minutes of load balancers, so that they close it first.
    pub idle_max: Duration,
    /// Time from the first byte of a request, or from the start of the connection, to the end of the request's headers.
    pub head_max: Duration,
    /// Time that a stopping server gives to its last requests before it closes their connections.
    pub stop_max: Duration,
}

impl Default for HttpLimits {
    fn default() -> Self {
        Self {
            bytes_in_flight_max: 256 << 20,
            idle_max: Duration::from_mins(11),
            head_max: Duration::from_mins(1),
            stop_max: Duration::from_secs(7),
        }
    }
}

impl Options {
    /// Creates the API that all servers of the node share, and moves the audit log into it. Fails if two metrics have the same name.
    pub(crate) fn api<N: NodeHandle>(&mut self, node: N) -> Result<Api<N>, prometheus::Error> {
        let security = self.security.as_mut();
        let is_controlled = security.as_ref().is_some_and(|all| all.is_controlled);
        let audit = security.and_then(|all| all.audit.take());

        let mut api = Api::new(node, self.limits.bytes_in_flight_max, is_controlled, audit)?;
        api.is_development = self.playground.is_some();
        Ok(api)
    }
}

/// Serves HTTP until `stop`, then answers the last requests, within [`HttpLimits::stop_max`].
pub(crate) async fn serve<N: NodeHandle>(
    listener: TcpListener,
    api: Api<N>,
    options: Options,
    stop: CancellationToken,
) {
    let security = options.security.unwrap_or_default();
    let listen = ListenOptions {
        tls: security.tls,
        connections: options.connections,
        metrics: Arc::clone(&api.metrics),
        stop_max: options.limits.stop_max,
    };
    let settings = Settings {
        has_open_metrics: security.has_open_metrics,
        allowed_hosts: options.allowed_hosts,
        links: options.links,
    };
    let console = Console::new(api.clone(), options.playground);
    let repairs = stop.run_until_cancelled(api.clone().repair_tables());
    let erasures = stop.run_until_cancelled(api.clone().follow_missed_erasures());
    let http = HttpApi::new(api.clone(), &console, Arc::new(settings));
    let service = Arc::new(HttpService::new(http, stop.clone()));
    let server = HttpServer {
        service: Arc::clone(&service),
        limits: options.limits,
        api,
        sni: options.sni,
    };
    let for_clients = Listener::new(server, listen, stop.clone()).run(listener);
    tokio::join!(
        for_clients,
        repairs,
        erasures,
        stop.run_until_cancelled(console.run())
    );
    service.await_abandoned(options.limits.stop_max).await;
}
