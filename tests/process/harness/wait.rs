//! Waits for conditions.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Long enough for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(25);

/// Waits until the condition is true. Panics after 90 seconds.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain for: {what}");
        sleep(CHECK_EVERY).await;
    }
}
