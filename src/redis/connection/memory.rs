//! A connection's reservation in the node's memory budget.

use std::cmp::Ordering;
use std::time::Duration;

use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Instant;

use crate::api::Budget;

/// A connection needs no reservation up to this size.
const UNRESERVED_BYTES: usize = 16 << 10;
/// How long a connection waits for free memory.
const WAIT_MAX: Duration = Duration::from_secs(10);
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Reserved memory, which is released on drop.
#[derive(Debug, Default)]
pub(super) struct Reservation {
    permit: Option<OwnedSemaphorePermit>,
}

impl Reservation {
    /// Resizes the reservation to `bytes`. Fails if the budget stays exhausted for [`WAIT_MAX`].
    pub(super) async fn resize(&mut self, budget: &Budget, bytes: usize) -> Result<(), ()> {
        let bytes = if bytes > UNRESERVED_BYTES { bytes } else { 0 };
        let reserved = self
            .permit
            .as_ref()
            .map_or(0, OwnedSemaphorePermit::num_permits);
        match bytes.cmp(&reserved) {
            Ordering::Equal => {}
            Ordering::Less if bytes == 0 => self.permit = None,
            Ordering::Less => {
                let permit = self.permit.as_mut();
                drop(permit.and_then(|permit| permit.split(reserved - bytes)));
            }
            Ordering::Greater => {
                let began = Instant::now();
                let more = loop {
                    match budget.reserve(bytes - reserved) {
                        Ok(more) => break more,
                        Err(_) if began.elapsed() > WAIT_MAX => return Err(()),
                        Err(_) => tokio::time::sleep(RETRY_DELAY).await,
                    }
                };
                match &mut self.permit {
                    Some(permit) => permit.merge(more),
                    None => self.permit = Some(more),
                }
            }
        }
        Ok(())
    }
}
