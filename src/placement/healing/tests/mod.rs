//! The rules, on made-up testimonies. The cluster simulator runs them with real nodes.

mod steps;
mod stop;

use std::collections::BTreeMap;
use std::sync::Arc;

use sterna_core::node::{GroupView, View, Voter};
use sterna_core::{Duration, KeyspaceId, NodeId, PartitionId, RegionId, Time};

use super::census::placed_groups;
use super::{Census, Contact, Observer, Obstacle, Step, Testimony};
use crate::{ChangeEntry, Revision, Topology};

const WAIT: Duration = Duration::from_mins(10);
const GB: u64 = 1 << 30;
const SIX: &[&str] = &["a1", "a2", "b1", "b2", "c1", "c2"];
const NINE: &[&str] = &["a1", "a2", "a3", "b1", "b2", "b3", "c1", "c2", "c3"];

/// A region `eu` with these nodes, whose zones are their first letters, and a home `us` of three nodes.
fn text(nodes: &[&str]) -> String {
    let mut text = "cluster = 'c'\npartitions = 32\nout_after_s = '10m'\n".to_owned();
    for (region, nodes) in [("us", &["x1", "y1", "z1"][..]), ("eu", nodes)] {
        text += &format!("[[region]]\nname = '{region}'\n");
        for name in nodes {
            let zone = name.chars().next().unwrap();
            text += &format!(
                "[[region.node]]\nid = '{name}'\nzone = '{zone}'\nhttp = '{name}:1'\npeer = '{name}:2'\n"
            );
        }
    }
    text + "[[keyspace]]\nname = 'k'\nmerge = 'lww'\n"
}

/// Says that the copies of a node wait for disk space, in the two ways that a testimony has.
fn lacks_of_room() -> [fn(&mut Testimony); 2] {
    let has_deleted_copies = |testimony: &mut Testimony| {
        let keyspace = KeyspaceId::of("k");
        let partitions = (0..32).map(|index| PartitionId { keyspace, index });
        testimony.paused = partitions.collect();
    };
    [|it| it.free_bytes = GB - 1, has_deleted_copies]
}

fn id(name: &str) -> NodeId {
    NodeId::of(name)
}

struct Cluster {
    revision: Revision,
    /// The revision whose placement the Raft groups have.
    placed: Revision,
    down: Vec<NodeId>,
    /// For how long the nodes have been as they are.
    time: Duration,
}

impl Cluster {
    fn new(nodes: &[&str], down: &[&str]) -> Self {
        Self::with_text(&text(nodes), down)
    }

    fn with_text(text: &str, down: &[&str]) -> Self {
        let revision = Revision::first("topology", text).unwrap();
        Self {
            placed: revision.clone(),
            revision,
            down: down.iter().map(|it| id(it)).collect(),
            time: WAIT,
        }
    }

    fn testimonies(&self) -> BTreeMap<NodeId, Testimony> {
        let topology = self.placed.topology().unwrap();
        let is_up = |node: &NodeId| !self.down.contains(node);
        let contact = |node: NodeId| Contact {
            up_for: is_up(&node).then_some(self.time),
            down_for: if is_up(&node) {
                Duration::ZERO
            } else {
                self.time
            },
            ..Contact::default()
        };

        let mut all = BTreeMap::new();
        for region in &topology.regions {
            let nodes = region.nodes.iter().map(|it| it.id);
            for me in nodes.clone().filter(is_up) {
                let others = nodes.clone().filter(|it| *it != me);
                let testimony = Testimony {
                    epoch: self.revision.epoch,
                    contacts: others.map(|it| (it, contact(it))).collect(),
                    has_met_regions: true,
                    free_bytes: 1_000 * GB,
                    ..Testimony::default()
                };
                all.insert(me, testimony);
            }
        }

        for ((_, partition), nodes) in placed_groups(&self.placed.layout(&topology, id("x1"))) {
            let up = Vec::from_iter(nodes.iter().copied().filter(is_up));
            let has_leader = 2 * up.len() > nodes.len();
            for node in &up {
                all.get_mut(node)
                    .unwrap()
                    .votes
                    .push((partition, has_leader));
            }

            let voters = nodes.iter().map(|&node| Voter {
                node,
                is_working: is_up(&node),
            });
            let group = GroupView {
                voters: vec![voters.collect()],
                bytes: GB,
            };
            if has_leader {
                all.get_mut(&up[0]).unwrap().groups.push((partition, group));
            }
        }
        all
    }

    fn look<T>(
        &self,
        edit: impl FnOnce(&mut BTreeMap<NodeId, Testimony>),
        look: impl FnOnce(&Census<'_>, &Topology) -> T,
    ) -> T {
        let mut testimonies = self.testimonies();
        edit(&mut testimonies);

        let topology = self.revision.topology().unwrap();
        let census = Census::new(
            Arc::new(self.revision.clone()),
            &topology,
            &self.revision.layout(&topology, id("x1")),
            testimonies.iter().map(|(node, it)| (*node, it)).collect(),
        );
        look(&census, &topology)
    }

    fn plan_with(
        &self,
        name: &str,
        edit: impl FnOnce(&mut BTreeMap<NodeId, Testimony>),
    ) -> Option<Result<Step, Obstacle>> {
        self.look(edit, |census, it| {
            census.plan(it.node_named(name).unwrap(), 0)
        })
    }

    fn plan(&self, name: &str) -> Option<Result<Step, Obstacle>> {
        self.plan_with(name, |_| {})
    }

    /// The nodes of `eu` that may stop.
    fn stoppable(&self, edit: impl FnOnce(&mut BTreeMap<NodeId, Testimony>)) -> String {
        self.look(edit, |census, topology| {
            let nodes = topology.regions[1].nodes.iter();
            let allowed = nodes.filter(|it| census.may_stop(it.id));
            Vec::from_iter(allowed.map(|it| it.name.as_str())).join(" ")
        })
    }

    fn take(&mut self, step: Step) {
        self.revision = self.revision.heal(step, 0).unwrap();
    }

    fn finish_copies(&mut self) {
        self.placed = self.revision.clone();
    }

    fn apply(&mut self, text: &str) {
        let changed = self
            .revision
            .change("topology", text, ChangeEntry::default(), |_| true);
        self.revision = changed.unwrap();
    }
}

#[test]
fn a_node_goes_out_exactly_after_the_wait() {
    let mut cluster = Cluster::new(SIX, &["a1"]);
    assert_eq!(cluster.plan("a1"), Some(Ok(Step::PutOut(id("a1")))));
    assert_eq!(cluster.plan("a2"), None);

    let second = Duration::from_secs(1);
    cluster.time = WAIT.saturating_sub(second);
    assert_eq!(cluster.plan("a1"), Some(Err(Obstacle::NotDue(second))));
}

#[test]
fn half_of_a_region_can_go_out_one_after_the_other() {
    let mut cluster = Cluster::new(SIX, &[]);
    for name in ["a1", "b2", "c1"] {
        cluster.down.push(id(name));
        assert_eq!(cluster.plan(name), Some(Ok(Step::PutOut(id(name)))));
        cluster.take(Step::PutOut(id(name)));
        cluster.finish_copies();
    }

    assert_eq!(cluster.revision.text, cluster.placed.text);
    assert!(cluster.revision.unfinished.is_empty());
    assert_eq!(cluster.stoppable(|_| {}), SIX.join(" "));

    cluster.down.push(id("a2"));
    assert_eq!(cluster.plan("a2"), Some(Err(Obstacle::NoSubstitute)));
}

#[test]
fn only_a_majority_of_its_own_region_can_put_a_node_out() {
    let cluster = Cluster::new(SIX, &["a1"]);
    let without = |names: &'static [&str]| {
        cluster.plan_with("a1", |all| {
            for name in names {
                all.get_mut(&id(name)).unwrap().contacts.clear();
            }
        })
    };
    assert_eq!(without(&["b1"]), Some(Ok(Step::PutOut(id("a1")))));
    assert_eq!(without(&["b1", "c1"]), Some(Err(Obstacle::NoNeighbours)));

    let cut = |all: &mut BTreeMap<NodeId, Testimony>| {
        all.retain(|it, _| !SIX.iter().any(|name| id(name) == *it));
    };
    assert_eq!(cluster.look(cut, |census, _| census.next_step(0)), None);
}

#[test]
fn nothing_moves_that_would_cost_a_zone_or_a_copy() {
    for (nodes, down) in [
        (&["a1", "b1", "c1"][..], &["a1"][..]),
        (&["a1", "a2", "b1", "c1"], &["b1"]),
        (SIX, &["a1", "a2"]),
    ] {
        let plan = Cluster::new(nodes, down).plan(down[0]);
        assert_eq!(plan, Some(Err(Obstacle::NoSubstitute)), "{nodes:?}");
    }

    for nodes in [&["a1", "b1", "c1", "d1"][..], &["a1", "a2", "a3", "a4"]] {
        let plan = Cluster::new(nodes, &["a1"]).plan("a1");
        assert_eq!(plan, Some(Ok(Step::PutOut(id("a1")))), "{nodes:?}");
    }
}

#[test]
fn a_node_stays_in_while_none_of_its_partitions_has_a_majority() {
    let plan = Cluster::new(SIX, &["a1"]).plan_with("a1", |all| {
        for groups in all.values_mut().map(|it| &mut it.groups) {
            groups.retain(|(_, it)| !it.has_voter(id("a1")));
        }
    });
    assert!(
        matches!(plan, Some(Err(Obstacle::NoMajority(_)))),
        "{plan:?}"
    );
}

#[test]
fn nothing_moves_before_a_new_keyspace_has_its_leaders() {
    let mut cluster = Cluster::new(SIX, &["a1"]);
    let elections = |all: &mut BTreeMap<NodeId, Testimony>| {
        for groups in all.values_mut().map(|it| &mut it.groups) {
            groups.retain(|(id, it)| id.keyspace.0 == 0 || it.has_voter(NodeId::of("a1")));
        }
    };
    assert_eq!(
        cluster.plan_with("a1", elections),
        Some(Ok(Step::PutOut(id("a1"))))
    );

    let new = KeyspaceId::of("k").0;
    let disks = SIX.iter().map(|it| (id(it).0, 1));
    cluster.revision.founders.insert(new, disks.collect());
    let plan = cluster.plan_with("a1", elections);
    assert!(
        matches!(plan, Some(Err(Obstacle::NoMajority(_)))),
        "{plan:?}"
    );
}

#[test]
fn one_node_of_a_region_goes_at_a_time() {
    let mut cluster = Cluster::new(NINE, &["a1", "a2"]);
    cluster.take(Step::PutOut(id("a1")));
    assert_eq!(cluster.plan("a2"), Some(Err(Obstacle::Replacing(id("a1")))));

    cluster.finish_copies();
    assert_eq!(cluster.plan("a2"), Some(Ok(Step::PutOut(id("a2")))));
}

#[test]
fn a_substitute_needs_space_for_its_copies() {
    let cluster = Cluster::new(SIX, &["a1"]);
    let (copies, reserve) = cluster.look(
        |_| {},
        |census, topology| {
            let held = census.groups().values().filter(|it| it.concerns(id("a1")));
            (held.count() as u64 * GB, 2 * topology.limits.disk_low_bytes)
        },
    );
    let with_free = |bytes| {
        cluster.plan_with("a1", |all| {
            all.get_mut(&id("a2")).unwrap().free_bytes = bytes;
        })
    };

    assert_eq!(
        with_free(copies + reserve),
        Some(Ok(Step::PutOut(id("a1"))))
    );
    assert_eq!(
        with_free(copies + reserve - 1),
        Some(Err(Obstacle::NoSpace(id("a2"))))
    );
}

#[test]
fn the_home_must_answer_and_have_met_other_regions() {
    let without_home = Cluster::new(SIX, &["a1", "x1", "y1"]);
    assert_eq!(without_home.plan("a1"), Some(Err(Obstacle::NoHome)));

    let alone = Cluster::new(SIX, &["a1"]).plan_with("a1", |all| {
        all.values_mut().for_each(|it| it.has_met_regions = false);
    });
    assert_eq!(alone, Some(Err(Obstacle::HomeIsAlone)));
}

#[test]
fn each_return_has_ten_times_the_probation_until_a_release_or_a_good_week() {
    let mut cluster = Cluster::new(SIX, &[]);
    cluster.time = Duration::ZERO;
    let fail = |cluster: &mut Cluster, at_ms| {
        cluster.take(Step::TakeIn(id("a1")));
        cluster.revision = cluster
            .revision
            .heal(Step::PutOut(id("a1")), at_ms)
            .unwrap();
    };
    let minutes = |count| Some(Err(Obstacle::Probation(Duration::from_mins(count))));

    for probation in [1, 10, 100] {
        fail(&mut cluster, 0);
        assert_eq!(cluster.plan("a1"), minutes(probation));
    }

    cluster.revision = cluster
        .revision
        .release("a1", ChangeEntry::default())
        .unwrap();
    assert_eq!(cluster.plan("a1"), minutes(1));

    let week_ms = 7 * 24 * 3_600_000;
    fail(&mut cluster, week_ms - 1);
    assert_eq!(cluster.plan("a1"), minutes(10));
    fail(&mut cluster, week_ms);
    assert_eq!(cluster.plan("a1"), minutes(1));

    cluster.time = Duration::from_mins(1);
    assert_eq!(cluster.plan("a1"), Some(Ok(Step::TakeIn(id("a1")))));
}

#[test]
fn a_hold_ends_by_itself() {
    let mut cluster = Cluster::new(SIX, &["a1"]);
    let hold = |name, time| cluster.revision.hold(name, time, ChangeEntry::default());
    assert!(hold("a9", WAIT).is_err());
    assert!(hold("a1", Duration::ZERO).is_err());
    assert!(hold("a1", super::HOLD_MAX + Duration::from_secs(1)).is_err());
    assert!(hold("a1", super::HOLD_MAX).is_ok());

    cluster.revision = hold("a1", WAIT).unwrap();
    assert_eq!(cluster.plan("a1"), Some(Err(Obstacle::Held(WAIT))));

    let step_at = |now_ms| cluster.look(|_| {}, |census, _| census.next_step(now_ms));
    assert_eq!(step_at(599_999), None);
    assert_eq!(step_at(600_000), Some(Step::PutOut(id("a1"))));
}

#[test]
fn a_node_stays_out_only_while_the_topology_can_do_without_it() {
    let out_after = |text: &str| {
        let mut cluster = Cluster::new(SIX, &["a1"]);
        cluster.take(Step::PutOut(id("a1")));
        cluster.apply(text);
        cluster.revision.out_names().count() == 1
    };

    assert!(out_after(&text(&["a1", "a2", "b1", "c1", "c2"])));
    assert!(out_after(&text(&["a2", "b1", "b2", "c1", "c2"])));
    assert!(!out_after(&text(&["a1", "b1", "b2", "c1", "c2"])));
}

#[test]
fn with_self_healing_turned_off_a_node_stays_out_until_it_returns() {
    let mut cluster = Cluster::new(SIX, &["a1"]);
    cluster.take(Step::PutOut(id("a1")));
    cluster.finish_copies();
    cluster.apply(&text(SIX).replace("out_after_s = '10m'", ""));
    assert_eq!(cluster.plan("a1"), Some(Err(Obstacle::StillDown)));

    cluster.down.clear();
    assert_eq!(cluster.plan("a1"), Some(Ok(Step::TakeIn(id("a1")))));

    cluster.down = vec![id("b1")];
    assert_eq!(cluster.plan("b1"), Some(Err(Obstacle::Off)));
}

#[test]
fn a_node_that_fails_often_comes_in_when_its_zone_has_no_other() {
    let mut cluster = Cluster::new(SIX, &[]);
    for _ in 0..4 {
        cluster.take(Step::PutOut(id("a1")));
    }
    cluster.finish_copies();

    cluster.down = vec![id("b1")];
    assert!(matches!(
        cluster.plan("a1"),
        Some(Err(Obstacle::Probation(_)))
    ));
    cluster.down = vec![id("a2")];
    assert_eq!(cluster.plan("a1"), Some(Ok(Step::TakeIn(id("a1")))));
}

#[test]
fn no_step_picks_one_of_several_files() {
    let plan = Cluster::new(SIX, &["a1"]).plan_with("a1", |all| {
        all.values_mut().for_each(|it| it.files_differ = true);
    });
    assert_eq!(plan, Some(Err(Obstacle::FilesDiffer)));
}

#[test]
fn a_node_that_is_added_again_is_in() {
    let mut cluster = Cluster::new(SIX, &["a1"]);
    cluster.take(Step::PutOut(id("a1")));
    cluster.apply(&text(&SIX[1..]));
    assert_eq!(cluster.plan("a1"), None);

    cluster.revision = cluster.revision.finish(ChangeEntry::default()).unwrap();
    cluster.finish_copies();
    cluster.apply(&text(SIX));
    assert_eq!(cluster.revision.healing, BTreeMap::new());
}

#[test]
fn steps_are_no_conflict_for_an_operator_and_are_stored() {
    let mut cluster = Cluster::new(SIX, &[]);
    cluster.take(Step::PutOut(id("a1")));
    assert!(cluster.revision.has_only_healed_since(0));
    assert!(!cluster.revision.has_only_healed_since(2));

    let held = cluster
        .revision
        .hold("a2", WAIT, ChangeEntry::default())
        .unwrap();
    assert!(!held.has_only_healed_since(0));
    assert_eq!(
        Revision::parse(&serde_json::to_vec(&held).unwrap()).unwrap(),
        held
    );
}

#[test]
fn beside_a_dead_node_only_its_zone_may_stop() {
    assert_eq!(Cluster::new(SIX, &[]).stoppable(|_| {}), SIX.join(" "));
    assert_eq!(Cluster::new(SIX, &["a1"]).stoppable(|_| {}), "a1 a2");
    assert_eq!(
        Cluster::new(&["a1", "b1", "c1"], &["a1"]).stoppable(|_| {}),
        "a1"
    );
}

#[test]
fn a_replica_works_only_if_it_says_so_itself() {
    let cluster = Cluster::new(SIX, &[]);
    let with =
        |edit: fn(&mut Testimony)| cluster.stoppable(|all| edit(all.get_mut(&id("a1")).unwrap()));

    assert_eq!(with(|it| it.is_stopping = true), "a1 a2");
    assert_eq!(
        with(|it| it.votes.iter_mut().for_each(|it| it.1 = false)),
        "a1 a2"
    );
}

#[test]
fn an_observer_counts_only_what_it_has_seen() {
    let topology = Topology::parse("topology", &text(SIX)).unwrap();
    let (mut observer, mut now) = (Observer::default(), Time(0));
    let mut down_after = |steps, step_s, is_silent: bool, is_isolated| {
        let view = View {
            silent: is_silent.then_some(id("a1")).into_iter().collect(),
            is_isolated,
            ..View::default()
        };
        for _ in 0..steps {
            now = now.after(Duration::from_secs(step_s));
            observer.observe(now, &topology, id("b1"), &view);
        }
        observer
            .contacts()
            .get(&id("a1"))
            .map(|it| it.down_for.as_secs())
    };

    assert_eq!(down_after(11, 1, true, false), Some(10));
    assert_eq!(down_after(1, 3_600, true, false), Some(12), "its own pause");
    assert_eq!(
        down_after(60, 1, false, false),
        Some(12),
        "a short appearance"
    );
    assert_eq!(down_after(1, 1, false, false), Some(0), "a return");
    assert_eq!(down_after(10, 1, true, false), Some(10));
    assert_eq!(down_after(100, 1, true, true), None, "its own isolation");
    assert_eq!(down_after(1, 1, true, false), Some(1));
}

/// The neighbours of `a1`, each with a real observer.
struct Neighbours {
    topology: Topology,
    observers: BTreeMap<&'static str, Observer>,
    now: Time,
}

impl Neighbours {
    const ALL: [&str; 5] = ["a2", "b1", "b2", "c1", "c2"];

    /// They have all heard `a1` for a while.
    fn new() -> Self {
        let mut neighbours = Self {
            topology: Topology::parse("topology", &text(SIX)).unwrap(),
            observers: Self::ALL.map(|it| (it, Observer::default())).into(),
            now: Time(0),
        };
        neighbours.watch(100, &Self::ALL);
        neighbours
    }

    /// For so many seconds, only `hearing` hear `a1`.
    fn watch(&mut self, seconds: u64, hearing: &[&str]) {
        for _ in 0..seconds {
            self.now = self.now.after(Duration::from_secs(1));
            for (name, observer) in &mut self.observers {
                let silent = (!hearing.contains(name)).then_some(id("a1"));
                let view = View {
                    silent: silent.into_iter().collect(),
                    ..View::default()
                };
                observer.observe(self.now, &self.topology, id(name), &view);
            }
        }
    }

    fn restart(&mut self, name: &'static str) {
        let mut observer = Observer::default();
        let view = View {
            silent: [id("a1")].into(),
            ..View::default()
        };
        observer.observe(self.now, &self.topology, id(name), &view);
        self.observers.insert(name, observer);
    }

    fn plan(&self) -> Option<Result<Step, Obstacle>> {
        Cluster::new(SIX, &["a1"]).plan_with("a1", |all| {
            for (name, observer) in &self.observers {
                let contacts = observer.contacts().clone();
                all.get_mut(&id(name)).unwrap().contacts = contacts.into_iter().collect();
            }
        })
    }
}

fn due_in(seconds: u64) -> Obstacle {
    Obstacle::NotDue(Duration::from_secs(seconds))
}

#[test]
fn restarts_of_its_neighbours_do_not_delay_a_dead_node() {
    let mut neighbours = Neighbours::new();
    for name in ["a2", "b1", "b2", "c1"] {
        neighbours.watch(140, &[]);
        neighbours.restart(name);
    }

    neighbours.watch(39, &[]);
    assert_eq!(neighbours.plan(), Some(Err(due_in(1))));
    neighbours.watch(1, &[]);
    assert_eq!(neighbours.plan(), Some(Ok(Step::PutOut(id("a1")))));

    // Now the longest watch is that of the first one that was restarted.
    neighbours.restart("c2");
    neighbours.watch(1, &[]);
    assert_eq!(neighbours.plan(), Some(Err(due_in(139))));
}

#[test]
fn one_neighbour_with_a_broken_link_does_not_shorten_the_wait() {
    let mut neighbours = Neighbours::new();
    neighbours.watch(1_000, &["b1", "b2", "c1", "c2"]);
    assert_eq!(neighbours.plan(), None);

    for name in ["b1", "b2", "c1"] {
        neighbours.restart(name);
    }
    neighbours.watch(10, &[]);
    assert_eq!(neighbours.plan(), Some(Err(due_in(590))));
}

#[test]
fn a_neighbour_that_was_paused_does_not_speak_for_those_that_were_restarted() {
    let mut neighbours = Neighbours::new();
    neighbours.watch(599, &[]);

    // Nobody knows what `a1` has done in this hour.
    neighbours.now = neighbours.now.after(Duration::from_hours(1));
    for name in ["a2", "b1", "b2", "c1"] {
        neighbours.restart(name);
    }
    neighbours.watch(10, &[]);
    assert_eq!(neighbours.plan(), Some(Err(due_in(589))));
}

#[test]
fn an_observer_must_meet_most_regions() {
    let topology = Topology::parse("topology", &text(SIX)).unwrap();
    let mut observer = Observer::default();

    observer.on_regions([RegionId::of("us")]);
    assert!(!observer.has_met_regions(&topology));
    observer.on_regions([RegionId::of("eu")]);
    assert!(observer.has_met_regions(&topology));
}
