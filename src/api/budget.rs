//! The limit for the memory of requests and responses.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use super::error::{Error, ErrorKind};

/// How long a read waits for others to end.
const READ_WAIT_MAX: Duration = Duration::from_secs(2);

/// Limits the bytes of all requests and responses in flight.
#[derive(Clone, Debug)]
pub(crate) struct Budget {
    free: Arc<Semaphore>,
    /// As many bytes again, for the worst cases of running reads. Most reads need far less, so they must not keep other requests out.
    reads: Arc<Semaphore>,
    bytes_max: usize,
}

impl Budget {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self {
            free: Arc::new(Semaphore::new(bytes_max)),
            reads: Arc::new(Semaphore::new(bytes_max)),
            bytes_max,
        }
    }

    /// Reserves bytes, or refuses at once: a waiting request would hold even more memory.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let bytes = u32::try_from(bytes).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.free).try_acquire_many_owned(bytes);
        permit.map_err(|_full| Self::refusal())
    }

    /// Reserves the most that a read can fetch. It may wait for that, because it holds little memory so far.
    pub(crate) async fn admit_read(&self, bytes: usize) -> Result<OwnedSemaphorePermit, Error> {
        let bytes = u32::try_from(bytes.min(self.bytes_max)).unwrap_or(u32::MAX);
        let permit = Arc::clone(&self.reads).acquire_many_owned(bytes);
        let permit = tokio::time::timeout(READ_WAIT_MAX, permit).await;
        permit.ok().and_then(Result::ok).ok_or_else(Self::refusal)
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

#[cfg(test)]
mod tests {
    use super::Budget;

    #[tokio::test(start_paused = true)]
    async fn a_read_waits_for_others_for_a_limited_time() {
        let budget = Budget::new(100);
        let first = budget.admit_read(1_000).await.unwrap();
        assert!(budget.admit_read(1).await.is_err() && budget.check(100).is_ok());
        let (second, ()) = tokio::join!(budget.admit_read(1), async { drop(first) });
        assert!(second.is_ok());
    }
}
