//! The revisions by which a keyspace gets more partitions. See [`sterna_core::growth`].
//!
//! The text of the topology changes only at the switch. The keyspace then gets a `generation`, and with it the id of its copy.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use sterna_core::growth::{Decision, Growth};
use sterna_core::{KeyspaceId, PartitionId, RegionId};

use crate::file::document::Document;
use crate::{ChangeEntry, ChangeError, Keyspace, Revision, Topology, TopologyError};

/// A growth is aborted if this many closings have taken too long.
const CLOSINGS_MAX: u32 = 5;

/// A growth that is under way, as it is stored.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredGrowth {
    /// The name of the keyspace.
    pub keyspace: String,
    /// The number of partitions that it gets.
    pub partitions: u16,
    /// The epoch in which the growth began.
    pub began: u64,
    /// See [`Growth::stage`].
    pub stage: u64,
    /// When the stage began, in milliseconds since 1970.
    pub stage_at_ms: u64,
    /// See [`Growth::is_closed`].
    pub is_closed: bool,
    /// How often the keyspace was closed.
    pub closings: u32,
}

impl StoredGrowth {
    /// The text of the topology after the switch.
    fn grown(&self, text: &str, before: &Topology) -> Result<String, TopologyError> {
        let (mut document, name) = (Document::parse(text)?, &self.keyspace);
        let first_id = before
            .keyspace_named(name)
            .map(|it| i64::from(it.first_id.0).into());
        document.set(name, "partitions", Some(i64::from(self.partitions).into()));
        document.set(name, "generation", Some(self.began.cast_signed().into()));
        document.set(name, "first_id", first_id);
        Ok(document.to_string())
    }

    /// See [`Topology::growth`].
    pub(crate) fn with_copy(
        &self,
        text: &str,
        before: &Topology,
    ) -> Result<Option<(Growth, Keyspace)>, TopologyError> {
        let after = Topology::parse("topology", &self.grown(text, before)?)?;
        let both = before
            .keyspace_named(&self.keyspace)
            .zip(after.keyspace_named(&self.keyspace));
        Ok(both.map(|(source, copy)| {
            let growth = Growth {
                source: source.id,
                copy: copy.id,
                stage: self.stage,
                is_closed: self.is_closed,
            };
            (growth, copy.clone())
        }))
    }
}

impl Keyspace {
    /// Whether it began with fewer partitions.
    pub fn has_grown(&self) -> bool {
        self.first_id != self.id
    }
}

impl Topology {
    /// What a keyspace of an earlier topology is now, unless it was dropped.
    pub fn successor(&self, earlier: &Keyspace) -> Option<&Keyspace> {
        self.keyspaces
            .iter()
            .find(|it| it.first_id == earlier.first_id)
    }

    /// The partitions that are [stranded](sterna_core::node::Layout::stranded) when a node of a region goes from `known` to this topology.
    /// A growth needs all nodes, so only one that has run apart from the cluster can have missed it.
    pub fn stranded(&self, known: &Self, region: RegionId) -> BTreeMap<PartitionId, KeyspaceId> {
        let own = known
            .keyspaces
            .iter()
            .filter(|it| it.regions.contains(&region) && known.growth_of(it).is_none());
        let grown = own.filter_map(|old| Some((old, self.grown_from(old)?.first_id)));
        let parents = grown.flat_map(|(old, first_id)| {
            (0..old.partition_count(known.partitions))
                .map(move |number| (old.partition(number), first_id))
        });
        parents.collect()
    }

    /// The keyspace of the same name, if that has grown, and can take the records of the old one.
    pub fn grown_from(&self, old: &Keyspace) -> Option<&Keyspace> {
        self.keyspace_named(&old.name).filter(|new| {
            let [before, now] = [old, new].map(|it| it.partition_count(self.partitions));
            new.has_grown()
                && new.id != old.id
                && new.merge == old.merge
                && !(new.is_strong || old.is_strong)
                && now.is_multiple_of(before)
        })
    }

    /// The growth of a keyspace that is under way.
    pub fn growth_of(&self, keyspace: &Keyspace) -> Option<Growth> {
        let (growth, _) = self.growth.as_ref()?;
        (growth.source == keyspace.id).then_some(*growth)
    }

    /// This topology with the copy of a growth among its keyspaces.
    pub(crate) fn including_copy(&self) -> Self {
        let mut all = self.clone();
        all.keyspaces
            .extend(self.growth.iter().map(|(_, copy)| copy.clone()));
        all
    }
}

impl Revision {
    /// The next revision, in which a keyspace begins to grow. `absent` names the nodes that are not connected.
    ///
    /// # Errors
    /// It cannot grow like this, or not now.
    pub fn begin_growth(
        &self,
        name: &str,
        partitions: u16,
        absent: &[String],
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let refuse = |why: &str| {
            ChangeError::Impossible(format!("keyspace `{}` {why}", name.escape_debug()))
        };
        self.check_no_growth()?;
        let before = self.topology()?;
        let keyspace = before
            .keyspace_named(name)
            .ok_or_else(|| refuse("does not exist: see `sterna keyspace list`"))?;
        let count = keyspace.partition_count(before.partitions);
        let obstacle = if !count.is_power_of_two() {
            format!(
                "has {count} partitions, and only a power of two can be divided: create another keyspace, and fill it with `sterna restore --as`"
            )
        } else if partitions <= count {
            format!("can only get more partitions, and has {count} already")
        } else if !absent.is_empty() {
            format!(
                "can grow only while all nodes are up, and these cannot be reached: {}",
                absent.join(", ")
            )
        } else if !self.unfinished.is_empty() {
            "can grow when the last change is complete: see `sterna topology status`".to_owned()
        } else {
            String::new()
        };
        if !obstacle.is_empty() {
            return Err(refuse(&obstacle));
        }
        let growth = StoredGrowth {
            keyspace: name.to_owned(),
            partitions,
            began: self.epoch + 1,
            stage: self.epoch + 1,
            stage_at_ms: entry.at_ms,
            is_closed: false,
            closings: 0,
        };
        let next = self.with_growth(
            Some(growth),
            format!("begin to copy keyspace {name} to {partitions} partitions"),
            entry,
        );
        let after = next
            .topology()
            .map_err(|error| ChangeError::Impossible(error.message))?;
        let ids = |it: &Keyspace| {
            BTreeSet::from_iter(
                (0..it.partition_count(before.partitions))
                    .map(|number| it.partition(number).records()),
            )
        };
        if after
            .growth
            .as_ref()
            .is_some_and(|(_, copy)| !ids(copy).is_disjoint(&ids(keyspace)))
        {
            return Err(refuse(
                "would by chance share an id with its copy: choose another number",
            ));
        }
        before
            .check_replicas(&after.including_copy())
            .map_err(ChangeError::Impossible)?;
        Ok(next)
    }

    /// The next revision, after a decision about a stage.
    ///
    /// # Errors
    /// That stage has ended.
    pub fn advance_growth(
        &self,
        stage: u64,
        decision: Decision,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let growth = self
            .growth
            .as_ref()
            .filter(|it| it.stage == stage)
            .ok_or(ChangeError::Same)?;
        let (name, is_closed) = (&growth.keyspace, decision == Decision::Close);
        let what = match decision {
            Decision::Close => format!("close keyspace {name} for the switch"),
            Decision::Reopen if growth.closings < CLOSINGS_MAX => {
                format!("reopen keyspace {name}: the switch took too long")
            }
            Decision::Reopen => {
                return self.abort_growth(
                    growth.began,
                    &format!("the switch took too long {CLOSINGS_MAX} times"),
                    entry,
                );
            }
            Decision::Switch => {
                let next = self.with_growth(
                    None,
                    format!("grow keyspace {name} to {} partitions", growth.partitions),
                    entry,
                );
                return Ok(Self {
                    text: growth.grown(&self.text, &self.topology()?)?,
                    ..next
                });
            }
        };
        let next = StoredGrowth {
            stage: self.epoch + 1,
            stage_at_ms: entry.at_ms,
            is_closed,
            closings: growth.closings + u32::from(is_closed),
            ..growth.clone()
        };
        Ok(self.with_growth(Some(next), what, entry))
    }

    /// The next revision, without the growth that began in this epoch.
    ///
    /// # Errors
    /// That growth has ended.
    pub fn abort_growth(
        &self,
        began: u64,
        why: &str,
        entry: ChangeEntry,
    ) -> Result<Self, ChangeError> {
        let ended = || {
            ChangeError::Impossible(
                "the growth has already ended: see `sterna topology history`".to_owned(),
            )
        };
        let growth = self
            .growth
            .as_ref()
            .filter(|it| it.began == began)
            .ok_or_else(ended)?;
        Ok(self.with_growth(
            None,
            format!("abort the growth of keyspace {}: {why}", growth.keyspace),
            entry,
        ))
    }

    /// Whether the home may already have switched, on the word of disks that another region has lost since. A node there that has only its
    /// file waits for the next revision, so that it can tell whether its partitions are stranded.
    pub fn may_switch_without(&self, region: RegionId) -> bool {
        self.growth.as_ref().is_some_and(|it| it.is_closed) && region != self.home()
    }

    /// Refuses other changes of the topology during a growth.
    ///
    /// # Errors
    /// A keyspace is growing.
    pub fn check_no_growth(&self) -> Result<(), ChangeError> {
        self.growth.as_ref().map_or(Ok(()), |StoredGrowth { keyspace, .. }| {
            Err(ChangeError::Impossible(format!("keyspace `{keyspace}` is growing: wait for that, or type `sterna keyspace grow {keyspace} --abort`")))
        })
    }

    fn with_growth(&self, growth: Option<StoredGrowth>, what: String, entry: ChangeEntry) -> Self {
        let next = Self {
            epoch: self.epoch + 1,
            growth,
            ..self.clone()
        };
        next.with_entry(ChangeEntry {
            changes: vec![what],
            ..entry
        })
    }
}
