//! Waits for conditions.

use std::time::Duration;

use tokio::time::{Instant, interval};

/// Long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);
/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(25);

/// Waits until the condition is true. Panics after 90 seconds.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    let mut checks = interval(CHECK_EVERY);
    loop {
        checks.tick().await;
        if condition().await {
            return;
        }
        assert!(Instant::now() < deadline, "waited in vain for: {what}");
    }
}
