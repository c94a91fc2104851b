//! Disks and processes. Like the server, a process changes `latest`, stores that later, and answers only from `durable`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use sterna_core::KeyspaceId;
use sterna_placement::membership::{
    ClusterId, Lineage, Member, Membership, MembershipConfig, StoredMembership,
};

use super::plan::{Parsed, member};
use super::stores::Request;
use super::{Checked, World};

/// The cluster to which a disk truly belongs. An empty disk gets it from the first peer that it accepts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Origin {
    /// The cluster that the operator means.
    Main,
    /// A staging cluster, or the one before a rebuild.
    Foreign,
    /// Any cluster that wiped nodes have founded, by drawing an id or beginning to create a token.
    Second,
}

/// A data directory, with the options of its node.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Disk {
    pub(super) origin: Option<Origin>,
    /// `cluster.json`, which an earlier release does not write.
    pub(super) stored: Option<StoredMembership>,
    pub(super) known: Parsed,
    pub(super) has_version: bool,
    pub(super) writes: BTreeMap<u64, KeyspaceId>,
    pub(super) roster: BTreeSet<String>,
    /// The names are from a roster that has outlived the data, and not only from the topology file.
    pub(super) has_had_data: bool,
    /// The node runs a release without greetings. Such nodes only make the volumes that this release inherits.
    pub(super) runs_old_release: bool,
}

impl Disk {
    pub(super) fn empty(file: Parsed) -> Self {
        Self {
            origin: None,
            stored: None,
            known: file,
            has_version: false,
            writes: BTreeMap::new(),
            roster: BTreeSet::new(),
            has_had_data: false,
            runs_old_release: false,
        }
    }

    pub(super) fn id(&self) -> Option<ClusterId> {
        self.stored.as_ref()?.lineage.id
    }

    pub(super) fn epoch(&self) -> u64 {
        self.known.revision.epoch
    }

    pub(super) fn version(&self) -> u16 {
        self.known.revision.cluster_version
    }
}

/// The memory of a node of this release.
pub(super) struct Process {
    pub(super) latest: Membership,
    pub(super) durable: Membership,
    /// The origin that belongs to `latest`.
    pub(super) origin: Option<Origin>,
    pub(super) is_changed: bool,
}

pub(super) struct Machine {
    pub(super) member: Member,
    pub(super) disk: Option<Disk>,
    /// The right volume, while another is in its place.
    pub(super) unmounted: Option<Disk>,
    pub(super) is_running: bool,
    pub(super) is_disk_hanging: bool,
    /// An earlier release runs without one.
    pub(super) process: Option<Process>,
    pub(super) request: Option<Request>,
}

impl Machine {
    pub(super) fn new(at: usize) -> Self {
        Self {
            member: member(at),
            disk: None,
            unmounted: None,
            is_running: false,
            is_disk_hanging: false,
            process: None,
            request: None,
        }
    }

    pub(super) fn update(&mut self, event: impl FnOnce(&mut Membership)) {
        if let Some(process) = &mut self.process {
            event(&mut process.latest);
            process.is_changed = true;
        }
    }

    pub(super) fn use_revision(&mut self, known: Parsed) {
        self.update(|it| it.on_revision(Arc::clone(&known.revision), Arc::clone(&known.topology)));
        if let Some(disk) = &mut self.disk {
            disk.known = known;
        }
    }

    pub(super) fn durable(&self) -> Option<&Membership> {
        self.process.as_ref().map(|it| &it.durable)
    }

    pub(super) fn is_changed(&self) -> bool {
        self.process.as_ref().is_some_and(|it| it.is_changed)
    }

    pub(super) fn is_serving(&self) -> bool {
        self.is_running && self.durable().is_none_or(|it| it.hold().is_none())
    }

    pub(super) fn origin(&self) -> Option<Origin> {
        self.disk.as_ref()?.origin
    }

    pub(super) fn lists(&self, other: usize) -> bool {
        self.disk
            .as_ref()
            .is_some_and(|it| it.known.nodes.contains(&other))
    }
}

impl World<'_> {
    pub(super) fn disk(&self, at: usize) -> Checked<&Disk> {
        let disk = self.machines[at].disk.as_ref();
        disk.ok_or_else(|| format!("{at} has no disk"))
    }

    pub(super) fn disk_mut(&mut self, at: usize) -> Checked<&mut Disk> {
        let disk = self.machines[at].disk.as_mut();
        disk.ok_or_else(|| format!("{at} has no disk"))
    }

    pub(super) fn disks(&self) -> impl Iterator<Item = (usize, &Disk)> {
        let machines = self.machines.iter().enumerate();
        machines.filter_map(|(at, it)| Some((at, it.disk.as_ref()?)))
    }

    pub(super) fn disks_of(&self, origin: Origin) -> impl Iterator<Item = (usize, &Disk)> {
        self.disks()
            .filter(move |(_, it)| it.origin == Some(origin))
    }

    pub(super) fn start(&mut self, at: usize) -> Checked {
        if self.machines[at].is_running || self.machines[at].disk.is_none() {
            return Ok(());
        }
        self.note("starts", at);
        self.machines[at].is_running = true;

        let spare_id = ClusterId(self.rng.u64(..));
        let random = self.rng.u64(..);
        let disk = self.disk_mut(at)?;
        if disk.runs_old_release {
            disk.has_version = true;
            return Ok(());
        }

        let lineage = if disk.has_version {
            Lineage::inherited(random)
        } else {
            Lineage::empty(random)
        };
        let stored = disk.stored.get_or_insert(StoredMembership {
            lineage,
            restart_with: None,
        });
        let known = disk.known.clone();
        let config = MembershipConfig {
            me: member(at),
            spare_id,
            roster: disk.roster.clone(),
            has_had_data: disk.has_had_data,
            listens_first: !disk.has_version && known.topology.regions.len() == 1,
            only_exports: false,
        };
        let latest = Membership::new(
            config,
            stored.lineage.clone(),
            Arc::clone(&known.revision),
            Arc::clone(&known.topology),
        );

        self.machines[at].process = Some(Process {
            durable: latest.clone(),
            latest,
            origin: disk.origin,
            is_changed: false,
        });
        self.machines[at].use_revision(known);
        Ok(())
    }

    /// The peers notice it later.
    pub(super) fn stop(&mut self, at: usize) {
        let machine = &mut self.machines[at];
        machine.is_running = false;
        machine.request = None;
        if machine
            .process
            .take()
            .is_some_and(|it| it.latest.stored() != it.durable.stored())
        {
            self.note("crashes before a lineage is stored", at);
        }

        for end in self.ends_at(at) {
            end.is_open = false;
        }
    }

    /// Stores `latest`, and answers from it.
    pub(super) fn publish(&mut self, at: usize) -> Checked {
        let Machine {
            disk: Some(disk),
            process: Some(process),
            is_disk_hanging,
            ..
        } = &mut self.machines[at]
        else {
            return Ok(());
        };
        let mut stored = process.latest.stored().clone();
        let is_new = stored != *process.durable.stored();
        if is_new && *is_disk_hanging {
            return Ok(());
        }
        if disk.id().is_some() && disk.id() != stored.lineage.id {
            return Err(format!("the id of {at} has changed"));
        }

        if stored.lineage.id.is_some() {
            process.origin.get_or_insert(Origin::Second);
        }
        let origin = process.origin;
        let restart_with = stored.restart_with.take();
        process.durable = process.latest.clone();
        process.is_changed = false;
        disk.origin = origin;
        if is_new {
            disk.stored = Some(stored.clone());
            self.note("stored lineages", (at, origin, stored.lineage));
        }

        for end in self.ends_at(at) {
            end.has_answered = false;
        }
        if let Some(revision) = restart_with {
            self.stop(at);
            self.set_store_aside(at, Parsed::new(revision)?)?;
            self.start(at)?;
        }
        self.check_serving(at)
    }
}
