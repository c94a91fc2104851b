//! Waits for conditions.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::setting;

/// Long enough for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(25);

/// Waits until the condition is true. Panics after 90 seconds, or `STERNA_WAIT_SECONDS`.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let timeout = setting("STERNA_WAIT_SECONDS").map_or(TIMEOUT, Duration::from_secs);
    let deadline = Instant::now() + timeout;
    while !condition().await {
        assert!(Instant::now() < deadline, "waited in vain for: {what}");
        sleep(CHECK_EVERY).await;
    }
}
