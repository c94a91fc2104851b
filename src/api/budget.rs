//! The limit for the memory of requests and responses.

use std::sync::Arc;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::{Error, ErrorKind};

/// Limits the bytes of all requests and responses in flight.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
        }
    }

    /// Reserves bytes, or refuses at once: a waiting request would hold even more memory.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.free).try_acquire_many_owned(bytes);
        permit.map_err(|_full| Self::refusal())
    }

    /// Reserves bytes in addition to those that `permit` holds.
    pub(crate) fn reserve_more(
        &self,
        permit: &mut Option<OwnedSemaphorePermit>,
        bytes: usize,
    ) -> Result<(), Error> {
        let more = self.reserve(bytes)?;
        match permit {
            Some(permit) => permit.merge(more),
            None => *permit = Some(more),
        }
        Ok(())
    }

    /// Refuses bytes that would not fit now, without reserving anything.
    pub(crate) fn check(&self, bytes: usize) -> Result<(), Error> {
        if bytes > self.free.available_permits() {
            return Err(Self::refusal());
        }
        Ok(())
    }

    /// Bytes that would fit now.
    pub(crate) fn free(&self) -> usize {
        self.free.available_permits()
    }

    /// Bytes in flight now.
    pub(crate) fn used(&self) -> usize {
        self.bytes_max.saturating_sub(self.free.available_permits())
    }

    /// Whether more than half of the budget is used. Slow uploads are then aborted.
    pub(crate) fn is_scarce(&self) -> bool {
        self.used() > self.bytes_max / 2
    }

    fn refusal() -> Error {
        Error::new(
            ErrorKind::Overloaded,
            "too many bytes are in flight at this node: try again in a second, or use another node",
        )
    }
}
