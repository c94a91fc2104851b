//! Shows what [self-healing](sterna_placement::healing) does about each node, and which nodes may stop.

mod list;
mod wording;

pub(crate) use list::node_list;
pub use list::{NodeHealth, NodeList, Spares};
pub(super) use list::{node_health, spares};
#[cfg(test)]
pub(super) use wording::region_warnings;
pub(super) use wording::{outlook, stranded_keyspaces};
