//! What a client has sent, and the connection has not taken yet.

use std::io;

use bytes::BytesMut;
use futures_util::FutureExt as _;
use tokio::io::{AsyncRead, AsyncReadExt as _, ReadHalf};

use crate::api::Budget;

use super::memory::Memory;

/// The read buffer of an idle connection.
const BUFFER_BYTES_IDLE: usize = 1 << 10;
/// A client that has sent more gets its replies before more is read.
pub(crate) const BUFFER_BYTES_FULL: usize = 1 << 20;

/// The reading half of a connection.
pub(crate) struct Input<S> {
    pub(crate) stream: ReadHalf<S>,
    pub(crate) buffer: BytesMut,
    memory: Memory,
    /// Bytes that were read, and are not in the metrics yet.
    pub(crate) uncounted_bytes: usize,
    /// The client has closed the connection, or only its own direction: that looks the same.
    pub(crate) has_left: bool,
}

impl<S: AsyncRead> Input<S> {
    pub(crate) fn new(stream: ReadHalf<S>) -> Self {
        Self {
            stream,
            buffer: BytesMut::new(),
            memory: Memory::default(),
            uncounted_bytes: 0,
            has_left: false,
        }
    }

    /// Waits for bytes, and reads those that have arrived. Loses none if it is cancelled.
    pub(crate) async fn read(&mut self, budget: &Budget) -> io::Result<usize> {
        if self.buffer.is_empty() {
            // An idle connection needs little memory.
            self.buffer = BytesMut::new();
        }
        self.buffer.reserve(BUFFER_BYTES_IDLE);
        let count = self.stream.read_buf(&mut self.buffer).await?;
        self.uncounted_bytes += count;
        while self.buffer.len() == self.buffer.capacity()
            && self.buffer.len() < BUFFER_BYTES_FULL
            && !budget.is_scarce()
        {
            self.buffer.reserve(3 * self.buffer.len());
            // An error or the end comes again with the next read.
            match self.stream.read_buf(&mut self.buffer).now_or_never() {
                Some(Ok(more @ 1..)) => self.uncounted_bytes += more,
                _ => break,
            }
        }
        Ok(count)
    }

    /// Counts the buffer, and what else the connection holds. Fails if the node has no memory for long.
    pub(crate) async fn count_memory(
        &mut self,
        budget: &Budget,
        other_bytes: usize,
    ) -> Result<(), ()> {
        self.memory
            .hold(budget, self.buffer.len() + other_bytes)
            .await
    }

    /// Reads until the client has left, the buffer has `bytes_max`, or the node has no memory.
    pub(crate) async fn read_ahead(
        &mut self,
        budget: &Budget,
        other_bytes: usize,
        bytes_max: usize,
    ) {
        while !self.has_left
            && self.buffer.len() < bytes_max
            && self.count_memory(budget, other_bytes).await.is_ok()
        {
            self.has_left = !matches!(self.read(budget).await, Ok(1..));
        }
    }
}
