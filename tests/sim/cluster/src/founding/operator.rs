//! The life of a cluster: what its operator and its clients do, and what goes wrong meanwhile.

use std::collections::BTreeMap;

use sterna_core::CLUSTER_VERSION_MIN;
use sterna_placement::membership::{Hold, Membership};

use super::changes::Change;
use super::machine::{Disk, Origin};
use super::plan::{MACHINES, Parsed, member, neighbours, region};
use super::stores::Request;
use super::{Checked, World};

const ALL_CHANGES: [Change; 6] = [
    Change::Token,
    Change::Nodes,
    Change::Nodes,
    Change::Keyspaces,
    Change::Keyspaces,
    Change::Grow,
];
/// Without faults and new connections, the greetings end within this many rounds.
const ROUNDS_MAX: usize = 200;
/// A new node has stopped listening after this time.
const SHORT_PAUSE_TICKS: u32 = 10;
/// Twenty seconds, after which a node has forgotten the peers that are gone.
const LONG_PAUSE_TICKS: u32 = 80;

/// The stages of a run.
impl World<'_> {
    /// Nodes start in any order, while clients write and create tokens. A region may stay absent, so that there is no id.
    pub(super) fn found(&mut self) -> Checked {
        let file = self.newest().clone();
        let mut disk = Disk::empty(file.clone());
        disk.origin = Some(Origin::Main);
        let mut nodes = file.nodes.to_vec();
        let absent = region(self.any_node());

        match self.rng.u8(..4) {
            0 => disk.runs_old_release = true,
            1 => disk.roster = nodes.iter().map(|at| member(*at).node).collect(),
            2 if absent != file.revision.home && absent != region(self.survivor) => {
                nodes.retain(|at| region(*at) != absent);
            }
            _ => {}
        }
        self.note(
            "first starts",
            (
                self.plan.clone(),
                &nodes,
                self.survivor,
                disk.runs_old_release,
            ),
        );
        for &at in &nodes {
            self.mount(at, Some(disk.clone()));
        }

        for _ in 0..self.rng.u8(..30) {
            let at = self.any_node();
            self.start(at)?;
            self.step(&[Change::Token])?;
        }
        self.settle()?;

        // A known limit: with an absent node and nothing but writes, the cluster would join any other.
        if nodes.len() < file.nodes.len() {
            self.note("clusters without an id", ());
            self.request(Request::Change(Change::Token))?;
        }
        self.request(Request::Write(file.topology.keyspaces[0].id))?;
        self.check_united()
    }

    /// Changes the cluster, so that its first files become old.
    pub(super) fn age(&mut self) -> Checked {
        for _ in 0..self.rng.u8(..6) {
            let change = ALL_CHANGES[self.rng.usize(..ALL_CHANGES.len())];
            self.request(Request::Change(change))?;
            self.complete_changes()?;
        }
        self.check_united()
    }

    /// Nodes change from a release without greetings to this one, in any order and with no way back. Some return with an empty disk.
    pub(super) fn upgrade(&mut self) -> Checked {
        if !self.disk(self.survivor)?.runs_old_release {
            return Ok(());
        }

        for _ in 0..self.rng.u8(..20) {
            let at = self.any_node();
            if self.one_in(6) && self.may_lose(at) {
                self.wipe(at, Parsed::file(&self.newest().revision.text)?);
            } else if self.machines[at].origin().is_some() && self.one_in(2) {
                self.stop(at);
                self.disk_mut(at)?.runs_old_release = false;
                self.note("changes of the release", at);
            }
            self.start(at)?;
            self.step(&[Change::Token])?;
        }

        let nodes = self.newest().nodes.to_vec();
        for at in nodes {
            if std::mem::take(&mut self.disk_mut(at)?.runs_old_release) {
                self.stop(at);
            }
        }
        self.settle()?;
        self.check_united()
    }

    /// Nodes and regions start on empty or wrong volumes, while everything else goes on.
    pub(super) fn suffer_losses(&mut self, foreign: BTreeMap<usize, Disk>) -> Checked {
        if !self.one_in(4) {
            self.request(Request::Change(Change::Raise))?;
        }
        // A known limit: until its first change, an upgraded cluster would accept the volumes of an earlier release.
        if self
            .disks()
            .all(|(_, it)| it.version() > CLUSTER_VERSION_MIN)
            || foreign.values().all(|it| it.stored.is_some())
        {
            self.foreign = foreign;
        }
        let members = Vec::from_iter(self.disks().map(|(at, _)| at));
        self.survivor = self.rng.choice(members).unwrap_or(self.survivor);
        self.common_epoch = self.history.len() - 1;
        self.roster_percent = self.rng.choice([0, 20, 50, 100]).unwrap_or_default();

        if self.one_in(4) {
            self.lose_home()?;
        }

        let steps_between = self.rng.u8(3..15);
        for _ in 0..self.rng.u8(5..70) {
            if self.one_in(steps_between) {
                self.lose_disks()?;
            }
            self.step(&ALL_CHANGES)?;
        }

        self.settle()?;
        self.check_majority()
    }

    /// The operator empties the nodes that have another cluster, or say that they cannot join. All others must get by without help.
    pub(super) fn repair(&mut self) -> Checked {
        // A node may learn that it cannot join only when others are repaired.
        for _ in 0..2 {
            let newest = self.newest().clone();
            for at in 0..MACHINES {
                let is_wrong = match self.machines[at].origin() {
                    Some(origin) => origin != Origin::Main,
                    None => matches!(self.hold(at), Some(Hold::Apart(_))),
                };
                if !newest.nodes.contains(&at) {
                    self.mount(at, None);
                } else if is_wrong || self.machines[at].disk.is_none() {
                    self.note("repairs", at);
                    self.wipe(at, Parsed::file(&newest.revision.text)?);
                }
            }
            self.settle()?;
            self.complete_changes()?;
        }
        self.check_united()
    }

    /// The home returns on volumes that lack its last change, and creates tokens while it is cut off. Then the operator empties it.
    pub(super) fn fork(&mut self) -> Checked {
        let mut forked = self.newest().clone();
        let home = forked.nodes_in(&forked.revision.home);
        if home.contains(&self.survivor) {
            return Ok(());
        }

        let volumes = Vec::from_iter(home.iter().map(|at| self.machines[*at].disk.clone()));
        self.request(Request::Change(Change::Token))?;
        if self.newest().revision.epoch == forked.revision.epoch {
            return Ok(());
        }

        for _ in 0..self.rng.u8(1..4) {
            let next = self.next_revision(home[0], &forked, Change::Token);
            forked = Parsed::new(next.ok_or("a token is refused")?)?;
        }
        self.note("forked histories", &home);
        for (&at, volume) in home.iter().zip(volumes) {
            self.mount(at, volume);
            self.adopt(at, forked.clone())?;
        }

        self.settle()?;
        if let Some(at) = home.iter().find(|at| self.reaches(**at, self.survivor)) {
            return Err(format!("{at} replicates despite its forked history"));
        }

        for at in home {
            self.wipe(at, Parsed::file(&self.newest().revision.text)?);
        }
        self.settle()?;
        self.check_united()
    }
}

/// Volumes.
impl World<'_> {
    fn lose_disks(&mut self) -> Checked {
        let file = self.any_file()?;
        let first = file.nodes[self.rng.usize(..file.nodes.len())];
        let mut victims = match self.rng.u8(..5) {
            0 | 1 => file.nodes.to_vec(),
            2 | 3 => file.nodes_in(region(first)),
            _ => vec![first],
        };
        victims.retain(|at| self.may_lose(*at));

        let kind = self.rng.u8(..6);
        for &at in &victims {
            let right = self.machines[at]
                .disk
                .clone()
                .filter(|it| it.origin == Some(Origin::Main));
            if kind == 0
                && let Some(volume) = self.machines[at].unmounted.take()
            {
                self.note("returning volumes", at);
                self.mount(at, Some(volume));
            } else if kind < 3
                && let Some(mut volume) = self.foreign.get(&at).cloned()
            {
                volume.runs_old_release &= self.one_in(3);
                let event = if volume.stored.is_some() {
                    "foreign volumes"
                } else {
                    "foreign volumes of an earlier release"
                };
                self.note(event, (at, &volume.known.nodes, volume.runs_old_release));
                self.mount(at, Some(volume));
            } else if kind == 3
                && let other = self.any_file()?
                && other.nodes.contains(&at)
            {
                self.wipe(at, other);
            } else {
                self.wipe(at, file.clone());
            }

            if right.is_some() {
                self.machines[at].unmounted = right;
            }
            self.start(at)?;
        }

        self.note_surviving_epoch();
        if self.one_in(2) {
            self.run_alone(&victims)?;
        }
        Ok(())
    }

    /// The home loses its disks after a change that one node has missed, and then hears only some nodes.
    fn lose_home(&mut self) -> Checked {
        let stale = self.any_node();
        self.isolate(&[stale]);
        self.machines[self.survivor].request = Some(Request::Change(Change::Token));
        self.drain()?;

        let newest = self.newest().clone();
        let mut home = newest.nodes_in(&newest.revision.home);
        home.retain(|at| self.may_lose(*at));
        self.isolate(&home);
        for &at in &home {
            self.wipe(at, Parsed::file(&newest.revision.text)?);
            self.start(at)?;
            self.machines[at].request = Some(Request::Change(Change::Token));
            self.cuts
                .retain(|pair| ![(at, stale), (stale, at)].contains(pair));
        }
        self.note_surviving_epoch();
        Ok(())
    }

    fn any_file(&mut self) -> Checked<Parsed> {
        let epoch = self.rng.usize(..self.history.len());
        Parsed::file(&self.history[epoch].revision.text)
    }

    /// Clients use some nodes that are cut off. One of these may be slow to store what it hears, crash, and return before the client's node.
    fn run_alone(&mut self, group: &[usize]) -> Checked {
        self.isolate(group);
        let Some(&at) = self.rng.choice(group) else {
            return Ok(());
        };

        self.pause(SHORT_PAUSE_TICKS);
        self.run_briefly()?;

        let slow = group[self.rng.usize(..group.len())];
        self.machines[slow].is_disk_hanging = self.one_in(2);
        match self.rng.u8(..4) {
            0 => {}
            1 => self.machines[at].request = Some(Request::Change(Change::Token)),
            _ => self.begin_write(at)?,
        }
        self.run_briefly()?;

        if std::mem::take(&mut self.machines[slow].is_disk_hanging) {
            self.stop(slow);
            self.stop(at);
            self.heal();
            self.start(slow)?;
        }
        Ok(())
    }

    fn run_briefly(&mut self) -> Checked {
        self.dial_all()?;
        for _ in 0..self.rng.u8(..10) {
            self.round()?;
        }
        Ok(())
    }

    /// A known limit: the last copy of an id or of a revision must not be lost.
    fn may_lose(&self, at: usize) -> bool {
        let is_covered = |survivor: &Disk| {
            let mut disks = self.disks_of(Origin::Main);
            disks.all(|(node, it)| {
                node != at || it.epoch() <= survivor.epoch() && it.id() <= survivor.id()
            })
        };
        at != self.survivor && self.disk(self.survivor).is_ok_and(is_covered)
    }

    fn note_surviving_epoch(&mut self) {
        let newest = self.newest();
        let epoch = newest.revision.epoch;
        let is_home_lost = self
            .disks_of(Origin::Main)
            .all(|(at, _)| region(at) != newest.revision.home);

        let mut nodes = newest.nodes_in(region(self.survivor));
        let is_stable = self.history[self.common_epoch..]
            .iter()
            .all(|it| it.nodes == newest.nodes);
        let needed = nodes.len() / 2 + 1;
        nodes.retain(|at| {
            let machine = &self.machines[*at];
            machine.origin() == Some(Origin::Main)
                && machine
                    .durable()
                    .is_some_and(|it| it.revision().epoch == epoch)
        });

        if is_home_lost && is_stable && nodes.len() >= needed {
            self.note("lost homes", epoch);
            self.surviving_epoch = epoch;
        }
    }

    /// Gives a machine an empty disk. It waits for its roster or for the nodes of its file, unless it is started with `--start-empty`.
    pub(super) fn wipe(&mut self, at: usize, file: Parsed) {
        let starts_empty = self.rng.u8(..100) >= self.roster_percent;
        let has_had_data = !starts_empty && self.one_in(2);
        let roster = if starts_empty {
            Vec::new()
        } else if has_had_data {
            self.newest().nodes.to_vec()
        } else {
            file.nodes.to_vec()
        };
        self.note("empty disks", (at, &file.nodes, &roster));

        let mut disk = Disk::empty(file);
        disk.roster = roster.iter().map(|it| member(*it).node).collect();
        disk.has_had_data = has_had_data;

        // Before an upgrade, new nodes get the release that the others have.
        if self.disks().all(|(_, it)| it.stored.is_none()) && self.machines[at].disk.is_none() {
            disk.runs_old_release = true;
            disk.origin = Some(Origin::Main);
        }
        self.mount(at, Some(disk));
    }

    pub(super) fn mount(&mut self, at: usize, disk: Option<Disk>) {
        self.stop(at);
        self.surviving_epoch = 0;
        if let Some(old) = std::mem::replace(&mut self.machines[at].disk, disk) {
            self.acknowledged
                .retain(|write, _| !old.writes.contains_key(write));
        }
    }
}

/// Time.
impl World<'_> {
    /// One request or fault, and a moment for its effects.
    fn step(&mut self, changes: &[Change]) -> Checked {
        let at = self.any_node();
        let other = self.any_node();
        match self.rng.u8(..24) {
            0..6 if self.machines[at].is_running => self.begin_write(at)?,
            6..9 => {
                self.machines[at].request = self.rng.choice(changes).copied().map(Request::Change);
            }
            9..11 if self.machines[at].origin() == Some(Origin::Main) && self.is_changing() => {
                self.machines[at].request = Some(Request::Change(Change::Advance));
            }
            11 => {
                self.note("crashes", at);
                self.stop(at);
            }
            12 => self.cut(at, other),
            13 => self.isolate(&Vec::from_iter(neighbours(at))),
            14 => self
                .cuts
                .retain(|(one, other)| ![*one, *other].contains(&at)),
            15 => self.heal(),
            16 => self.machines[at].is_disk_hanging ^= true,
            17 => self.dial(at, other),
            18 => self.pace_percent = self.rng.u8(30..=100),
            19 | 20 => self.pause(SHORT_PAUSE_TICKS),
            _ => self.start(at)?,
        }

        if self.one_in(2) {
            self.dial_all()?;
        }
        for _ in 0..self.rng.u8(1..5) {
            self.round()?;
        }
        Ok(())
    }

    fn begin_write(&mut self, at: usize) -> Checked {
        let known = self.disk(at)?.known.clone();
        let keyspace = self.rng.choice(&known.topology.keyspaces);
        self.machines[at].request = keyspace.map(|it| Request::Write(it.id));
        Ok(())
    }

    fn any_node(&mut self) -> usize {
        let index = self.rng.usize(..self.newest().nodes.len());
        self.newest().nodes[index]
    }

    fn isolate(&mut self, group: &[usize]) {
        self.note("cuts", group);
        for outside in (0..MACHINES).filter(|it| !group.contains(it)) {
            for &inside in group {
                self.cut(inside, outside);
            }
        }
    }

    fn heal(&mut self) {
        self.cuts.clear();
        for machine in &mut self.machines {
            machine.is_disk_hanging = false;
        }
    }

    fn pause(&mut self, ticks: u32) {
        self.break_waiting_connections();
        for machine in &mut self.machines {
            if machine.durable().is_some_and(Membership::needs_ticks) {
                (0..ticks).for_each(|_| machine.update(Membership::tick));
            }
        }
    }

    /// Ends all faults, and waits until nothing more happens.
    fn settle(&mut self) -> Checked {
        self.note("ends of all faults", ());
        self.heal();
        self.pace_percent = 100;
        for at in 0..MACHINES {
            self.machines[at].request = None;
            self.start(at)?;
        }

        let progress = |world: &Self| {
            Vec::from_iter(world.disks().map(|(_, it)| (it.stored.clone(), it.epoch())))
        };
        self.drain()?;
        loop {
            let before = progress(self);
            self.pause(LONG_PAUSE_TICKS);
            self.dial_all()?;
            self.drain()?;
            if progress(self) == before {
                return Ok(());
            }
        }
    }

    fn drain(&mut self) -> Checked {
        for _ in 0..ROUNDS_MAX {
            if !self.round()? {
                return Ok(());
            }
        }
        Err("the greetings never end".to_owned())
    }

    /// Makes a request while there are no faults.
    fn request(&mut self, request: Request) -> Checked {
        self.machines[self.survivor].request = Some(request);
        self.drain()?;
        self.settle()
    }

    fn is_changing(&self) -> bool {
        let revision = &self.newest().revision;
        revision.growth.is_some() || !revision.unfinished.is_empty()
    }

    fn complete_changes(&mut self) -> Checked {
        // A growth may be reopened, closed and switched.
        for _ in 0..3 {
            if self.is_changing() {
                self.request(Request::Change(Change::Advance))?;
            }
        }
        Ok(())
    }
}
