//! Fills a pipeline whose commit takes a round trip between regions.
//!
//! A pipeline usually ends with the input buffer, which is filled again only when it has no whole command. But a read ends wherever the
//! client or the socket happens to be, so most reads of a long pipeline leave a rest, and that would cost a commit of its own. Within
//! a region this matters little. For a strong keyspace it doubles the time, so the connection first takes what the client is still sending.

use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{Instant, timeout};

use crate::api::{Api, NodeHandle};

use super::Connection;
use super::pipeline::Pipeline;

/// Libraries flush their buffers at this size or above, so less input is all that the client has to send.
const PARTIAL_BYTES_MIN: usize = 4 << 10;
/// A client that sends nothing for this long waits for its replies.
const PAUSE: Duration = Duration::from_millis(1);
/// The limit of all waits for one pipeline, so that a slow sender gets replies, too. At 1 Gbit/s, a full pipeline arrives in half of it.
const WAIT_MAX: Duration = Duration::from_millis(20);

impl<N: NodeHandle, S: AsyncRead + AsyncWrite + Unpin + Send> Connection<'_, N, S> {
    /// Reads more commands for a pipeline that has used up the input buffer, if that may save a round trip between regions.
    /// Returns whether any input has come. `waited` is the time that this pipeline has spent here.
    pub(super) async fn top_up(
        &mut self,
        pipeline: &Pipeline,
        waited: &mut Duration,
        api: &Api<N>,
    ) -> bool {
        if *waited >= WAIT_MAX || !self.may_be_sending(pipeline) || !self.commits_far_away(api) {
            return false;
        }

        let budget = self.state.budget(api);
        if budget.is_scarce() {
            return false;
        }

        let began = Instant::now();
        let read = timeout(PAUSE, self.input.read(&budget)).await;
        *waited += began.elapsed();

        // The next read reports an error or the end of the input again, after these commands have run.
        if !matches!(read, Ok(Ok(1..))) {
            return false;
        }

        let other_bytes = self.state.bytes() + pipeline.bytes();
        let reserved = self.input.reserve_memory(&budget, other_bytes).await;
        reserved.is_ok()
    }

    /// Whether the input may be only a part of what the client sends before it reads.
    fn may_be_sending(&self, pipeline: &Pipeline) -> bool {
        let is_pipelining = match pipeline.statements.len() {
            0 => false,
            1 => !self.input.buffer.is_empty() || self.hang_up.has_pipelined(),
            _ => true,
        };
        is_pipelining && pipeline.bytes() + self.input.buffer.len() >= PARTIAL_BYTES_MIN
    }

    /// Whether the client's commands wait for another region.
    fn commits_far_away(&self, api: &Api<N>) -> bool {
        let keyspace = api.find_redis_keyspace(&self.state.caller);
        keyspace.is_some_and(|it| it.is_strong && it.regions != [api.own_region])
    }
}
