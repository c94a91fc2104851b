//! What a node knows about its cluster: the layout, the time, the disks of its neighbours, and who leads. These are values and small
//! machines that know nothing of requests or replicas.

mod clock;
mod colocation;
mod disk_history;
mod disk_speed;
mod inventory;
mod layout;
mod leader_hints;
mod settled;
mod tuning;

pub use clock::ClockDifferences;
pub use colocation::{COLOCATION_ENTRIES_MIN, ColocationChange, UTILISATION_EVERY};
pub use disk_history::{DiskHistory, DiskPosition};
pub use disk_speed::{DiskDelay, DiskReading};
pub use inventory::{Inventory, WitnessRecord};
pub use layout::{DiskId, Growth, Keyspace, Layout, METADATA, RequestLimits, node_of, replica_id};
pub use settled::SettledReport;

pub(super) use clock::RegionClock;
pub(super) use colocation::Colocation;
pub(super) use disk_history::Refutation;
pub(super) use disk_speed::DiskMeter;
pub(super) use inventory::Witnessing;
pub(super) use leader_hints::LeaderHints;
pub(super) use tuning::GroupTuning;
