//! Serves the requests of a connection, one after another.

use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::Arc;
use std::time::Duration;

use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use sterna_net::Sni;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use crate::api::{Api, Client, ErrorKind, NodeHandle, Protocol, Rejection, SPARE_STEP_MAX};
use crate::http::HttpLimits;
use crate::http::problem::Problem;

use super::head_timer::{HeadTimer, TimedStream};
use super::service::{HttpService, too_many_connections};

/// Limit of headers in a request. Hyper answers 431 beyond it.
const HEADERS_MAX: usize = 64;
/// Bytes of request line and headers: a percent-encoded key of 8 KiB, and some headers.
const HEAD_BYTES_MAX: usize = 40 << 10;
/// Read and write buffer of a connection.
const BUFFER_BYTES_MAX: usize = 128 << 10;
/// How long a stopping server waits for the first request of a new connection.
const FIRST_REQUEST_MAX: Duration = Duration::from_millis(500);

/// Serves HTTP connections.
pub(crate) struct HttpServer<N> {
    pub(crate) service: Arc<HttpService<N>>,
    pub(crate) limits: HttpLimits,
    pub(crate) api: Api<N>,
    /// The operator's choice, if any.
    pub(crate) sni: Option<Sni>,
}

impl<N: NodeHandle> Protocol for HttpServer<N> {
    const HAS_PROBES: bool = true;

    fn sni(&self) -> Sni {
        // A proxy that verifies `http.pem` and a client of an IP address both send no name, so only one of them can be served.
        self.sni.unwrap_or(Sni::Reliable)
    }

    async fn serve<S>(&self, stream: S, client: Client, close: &CancellationToken) -> Option<S>
    where
        S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
    {
        let (service, client) = (&self.service, Arc::new(client));
        let head = HeadTimer::new();
        let stream = TimedStream {
            stream,
            head: Arc::clone(&head),
        };
        let service = service_fn(|request: Request<Incoming>| {
            head.on_request();
            let (service, client, head) =
                (Arc::clone(service), Arc::clone(&client), Arc::clone(&head));
            Box::pin(async move {
                let response = service.answer(request, &client).await;
                head.on_response();
                Ok::<_, Infallible>(response)
            })
        });
        let mut connection =
            http1_builder(self.limits.idle_max).serve_connection(TokioIo::new(stream), service);
        let closing = async {
            close.cancelled().await;
            head.first_request(FIRST_REQUEST_MAX).await;
        };
        let head_max = if client.is_spare {
            SPARE_STEP_MAX
        } else {
            self.limits.head_max
        };
        let ended = tokio::select! {
            biased;
            ended = poll_fn(|cx| connection.poll_without_shutdown(cx)) => ended,
            () = closing => {
                std::pin::Pin::new(&mut connection).graceful_shutdown();
                poll_fn(|cx| connection.poll_without_shutdown(cx)).await
            }
            () = head.exceeds(head_max) => {
                if !client.is_spare {
                    return None;
                }

                self.api.metrics.connections_refused.inc();
                let mut stream = connection.into_parts().io.into_inner().stream;
                stream.write_all(&self.reject(Rejection::TooManyConnections)).await.ok()?;
                return Some(stream);
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "serve connection");
        }
        Some(connection.into_parts().io.into_inner().stream)
    }

    fn reject(&self, why: Rejection) -> Vec<u8> {
        let problem = match why {
            Rejection::TooManyConnections => too_many_connections(),
            Rejection::NeedsTls => Problem::new(
                ErrorKind::Unauthorized,
                "this node uses TLS: write https:// instead of http://",
            ),
        };
        let status = problem.code.status();
        let required = problem
            .code
            .required_header()
            .map(|(name, value)| format!("{name}: {value}\r\n"))
            .unwrap_or_default();
        let body = problem.body();
        let mut response = format!(
            "HTTP/1.1 {status}\r\n{required}cache-control: no-store\r\nconnection: close\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n",
            body.len()
        )
        .into_bytes();
        response.extend_from_slice(&body);
        response
    }
}

fn http1_builder(idle_max: Duration) -> http1::Builder {
    let mut builder = http1::Builder::new();
    builder
        .timer(TokioTimer::new())
        .header_read_timeout(idle_max)
        .max_headers(HEADERS_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_buf_size(BUFFER_BYTES_MAX);
    builder
}
