//! The features of a run. Each is drawn independently of the others, so that all combinations occur.

use fastrand::Rng;
use sterna_core::{CLUSTER_VERSION, CLUSTER_VERSION_MIN, KeyspaceId};

use crate::layout::TABLES;

/// What a run depends on.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Seed {
    pub(crate) number: u64,
    pub(crate) is_strong: bool,
    /// The keyspaces have the option `partitions`.
    pub(crate) has_own_partitions: bool,
    pub(crate) has_connections: bool,
    pub(crate) has_tables: bool,
    /// The cluster is small, and has no other keyspace and no backups.
    pub(crate) has_only_tables: bool,
    /// Some keys of connections and items of tables expire, and a table is dropped again and again.
    pub(crate) has_expiry: bool,
    pub(crate) grows: bool,
    /// No other keyspace may grow.
    pub(crate) growing: Option<KeyspaceId>,
    /// The links between regions have a rate and a queue.
    pub(crate) has_rates: bool,
    /// Change logs are so short that a fault may outlast them.
    pub(crate) has_short_logs: bool,
    /// Nodes are idle or busy at random, so leaders gather on one node and spread again. No seed draws this.
    pub(crate) colocates: bool,
    /// The cluster version with which the cluster begins.
    pub(crate) first_version: u16,
}

impl Seed {
    /// Four of five seeds begin at the newest cluster version.
    pub(crate) fn draw(number: u64) -> Self {
        let mut seed = Self::draw_with_more_upgrades(number);

        // Five of eight have drawn the previous version. If 8 of 25 keep it, that is a fifth of all.
        if Rng::with_seed(number ^ (1 << 63)).u8(..25) >= 8 {
            seed.first_version = CLUSTER_VERSION;
        }
        seed
    }

    /// The same features, but five of eight seeds begin at the previous cluster version. Seeds that have found a fault depend on this draw.
    pub(crate) fn draw_with_more_upgrades(number: u64) -> Self {
        // The run draws from `number` itself, and its layout must not depend on these choices.
        let mut rng = Rng::with_seed(!number);
        // Without this draw, the seeds that have found a fault would get other features.
        rng.u64(..);

        let mut one_in = |count: u8| rng.u8(..count) == 0;
        let mut seed = Self {
            number,
            is_strong: one_in(6),
            has_own_partitions: one_in(4),
            has_connections: one_in(2),
            has_tables: one_in(5),
            has_only_tables: false,
            has_expiry: one_in(2),
            grows: one_in(5),
            growing: None,
            has_rates: one_in(3),
            first_version: if one_in(2) {
                CLUSTER_VERSION
            } else {
                CLUSTER_VERSION_MIN
            },
            has_short_logs: one_in(2),
            colocates: false,
        };

        if one_in(4) {
            seed.first_version = CLUSTER_VERSION_MIN;
        }
        seed
    }

    /// A short run for the streams of tables, with expiry. Half of these grow.
    pub(crate) fn for_streams(number: u64) -> Self {
        Self {
            is_strong: false,
            has_connections: false,
            has_tables: true,
            has_only_tables: true,
            has_expiry: true,
            grows: number.is_multiple_of(2),
            growing: Some(TABLES),
            first_version: CLUSTER_VERSION,
            ..Self::draw(number)
        }
    }

    /// The same seed with colocation, and with keyspaces that allow it.
    pub(crate) fn with_colocation(self) -> Self {
        Self {
            colocates: true,
            is_strong: false,
            has_own_partitions: false,
            ..self
        }
    }
}
