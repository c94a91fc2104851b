//! Notices that a client gives up waiting for a reply, so that an overloaded leader need not work for it.
//!
//! The end of the input alone does not show that. A bulk load through `nc` closes its sending side, and some programs send a write and
//! close at once. Both expect their commands to run. A client has given up only if it has sent a single command or transaction, has waited
//! for [`WAITING_AFTER`], and has then closed the connection.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use futures_util::FutureExt as _;
use sterna_core::evaluation::CommandBatch;
use sterna_core::node::ClientStatus;
use tokio::io::AsyncRead;
use tokio::time::{Instant, sleep_until};

use crate::node::SharedClientStatus;

use super::input::Input;

/// A client that is still connected after this time waits for its reply. It is longer than TCP takes to repeat a lost FIN in a region.
/// With an overloaded leader's commit, it must stay below the shortest common timeout of clients, which is one second.
const WAITING_AFTER: Duration = Duration::from_millis(300);

/// Watches a connection during a call.
#[derive(Debug, Default)]
pub(crate) struct HangUpWatch {
    status: SharedClientStatus,
    /// When the client counts as waiting. `None` if the present call is not watched.
    waiting_at: Option<Instant>,
    /// The client has once sent a write in a pipeline. It is never watched again, because the end of a bulk load may be a single command.
    has_pipelined: bool,
}

impl HangUpWatch {
    /// Watches the call for this batch, unless the client pipelines.
    pub(super) fn begin(&mut self, batch: &CommandBatch, has_more_input: bool) {
        if self.has_pipelined {
            return;
        }

        if has_more_input || batch.statements.len() > 1 {
            // Many libraries begin each connection with a pipeline that writes nothing.
            self.has_pipelined = sterna_dispatch::may_write(batch);
        } else {
            self.waiting_at = Some(Instant::now() + WAITING_AFTER);
        }
    }

    /// Stops watching the present call.
    pub(crate) fn end(&mut self) {
        if self.waiting_at.take().is_some() {
            self.status.set(ClientStatus::Unwatched);
        }
    }

    /// The status to send with an attempt, if the call is watched.
    pub(crate) fn status(&self) -> Option<&SharedClientStatus> {
        self.waiting_at.map(|_| &self.status)
    }

    pub(super) fn has_pipelined(&self) -> bool {
        self.has_pipelined
    }

    pub(crate) fn has_given_up(&self) -> bool {
        self.status()
            .is_some_and(|it| it.get() == ClientStatus::HungUp)
    }

    /// Keeps the status current for as long as it is polled. Cancel-safe.
    pub(crate) async fn run<S: AsyncRead>(&self, input: &mut Input<S>) -> Infallible {
        let Some(waiting_at) = self.waiting_at else {
            pending().await
        };
        sleep_until(waiting_at).await;

        let is_silent = input.await_more().now_or_never().is_none();
        if is_silent {
            self.status.set(ClientStatus::Waiting);
            input.await_more().await;
        }

        // The client may also have acted between two attempts.
        if self.status.get() == ClientStatus::Waiting {
            self.status.set(if input.buffer.is_empty() {
                ClientStatus::HungUp
            } else {
                ClientStatus::Pipelining
            });
        }
        pending().await
    }
}
