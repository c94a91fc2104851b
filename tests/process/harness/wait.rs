//! How long tests wait for conditions, and nodes for each other.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::setting;

/// Long enough for a busy machine.
pub(super) const TIMEOUT: Duration = Duration::from_secs(90);
/// Time between two checks.
const CHECK_EVERY: Duration = Duration::from_millis(25);
/// A check that runs a command takes 15 ms of a processor. A test that waits for longer than this checks less often, because it would
/// otherwise take a third of a core from the nodes of all tests.
const LONG_WAIT: Duration = Duration::from_secs(3);
const CHECK_EVERY_IN_LONG_WAIT: Duration = Duration::from_millis(150);
/// The variable that multiplies a node's timeouts for silent neighbours and for elections.
pub(crate) const PATIENCE_VARIABLE: &str = "STERNA_TEST_PATIENCE";
/// On a busy machine, a healthy node can be silent for longer than the 450 ms after which its neighbours give it up. A test that allows
/// no error would then fail. With this factor, an election within a region begins after 1.1 s at the latest, so a request still outlasts
/// a failover: Redis commands have 1.9 s, and HTTP requests 2 s. With 3, that would be a matter of luck.
const PATIENCE: u32 = 2;

/// The factor for the nodes of all tests that do not limit the time of a failover. [`PATIENCE_VARIABLE`] sets another one.
pub(crate) fn patience() -> u32 {
    setting(PATIENCE_VARIABLE).unwrap_or(PATIENCE)
}

/// Waits until the condition is true. Panics after 90 seconds, or `STERNA_WAIT_SECONDS`.
pub(crate) async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let timeout = setting("STERNA_WAIT_SECONDS").map_or(TIMEOUT, Duration::from_secs);
    let began = Instant::now();
    while !condition().await {
        let waited = began.elapsed();
        assert!(waited < timeout, "waited in vain for: {what}");
        let pause = if waited < LONG_WAIT {
            CHECK_EVERY
        } else {
            CHECK_EVERY_IN_LONG_WAIT
        };
        sleep(pause).await;
    }
}
