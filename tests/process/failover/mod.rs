//! What clients need to leave a region that has failed. `tests/external/failover` does the same with real libraries.

mod client;
mod health;
