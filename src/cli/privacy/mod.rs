//! The commands that remove data for good. `docs/privacy.md` explains them.

pub(super) mod erase;
mod names;
mod progress;
pub(super) mod purge;
mod receipt;

use sterna_core::Wall;
use sterna_wire::Utc;

fn time(ms: u64) -> Utc {
    Utc(Wall(ms.saturating_mul(1000)))
}
