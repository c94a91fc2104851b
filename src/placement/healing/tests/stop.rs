//! Whether a node may stop, and which of several stops first.

use std::collections::{BTreeMap, BTreeSet};

use sterna_core::node::{METADATA, Voter};
use sterna_core::{Duration, NodeId, Time};

use super::{Cluster, SIX, id, lacks_of_room, text};
use crate::healing::StopVerdict::{Granted, Needed, Queued};
use crate::healing::{Need, RESERVED_FOR, Step, StopQueue, StopTickets, StopVerdict, Testimony};

const THREE: &[&str] = &["a1", "b1", "c1"];

type Testimonies = BTreeMap<NodeId, Testimony>;

fn of<'a>(all: &'a mut Testimonies, name: &str) -> &'a mut Testimony {
    all.get_mut(&id(name)).unwrap()
}

/// Why `a1` may not stop.
fn needs(cluster: &Cluster, edit: impl FnOnce(&mut Testimonies)) -> Vec<Need> {
    cluster.look(edit, |census, _| {
        let needs = census.groups_that_need(id("a1")).map(|(_, _, need)| need);
        Vec::from_iter(BTreeSet::from_iter(needs))
    })
}

#[test]
fn the_others_must_hear_each_other() {
    let cluster = Cluster::new(THREE, &[]);
    let cut = |all: &mut Testimonies| of(all, "b1").silent = Some([id("c1")].into());

    assert_eq!(cluster.stoppable(cut), "b1 c1");
    assert_eq!(needs(&cluster, cut), [Need::Links]);
}

/// The placement gives it no replica, but nobody can tell whether its groups have let go of it.
#[test]
fn a_node_in_a_region_that_does_not_answer_may_not_stop() {
    let mut cluster = Cluster::new(SIX, &[]);
    cluster.take(Step::PutOut(id("a1")));
    cluster.finish_copies();
    assert_eq!(needs(&cluster, |_| {}), []);

    let cut = |all: &mut Testimonies| all.retain(|node, _| SIX.iter().all(|it| id(it) != *node));
    assert_eq!(needs(&cluster, cut), [Need::Majority]);
}

#[test]
fn a_node_of_the_last_release_tells_of_a_cut_by_its_contacts() {
    let stoppable = Cluster::new(THREE, &[]).stoppable(|all| {
        let contacts = &mut of(all, "c1").contacts;
        let (_, contact) = contacts.iter_mut().find(|it| it.0 == id("b1")).unwrap();
        contact.up_for = None;
    });
    assert_eq!(stoppable, "b1 c1");
}

#[test]
fn the_replicas_of_a_strong_keyspace_must_hear_each_other_across_regions() {
    let strong = "[[keyspace]]\nname = 's'\nmerge = 'lww'\nstrong = true\nregions = ['us', 'eu']\nreplication = 3\n";
    let cluster = Cluster::with_text(&(text(THREE) + strong), &[]);
    assert_eq!(needs(&cluster, |_| {}), []);

    let only_a1_reaches_us = |all: &mut Testimonies| {
        for name in ["b1", "c1"] {
            of(all, name).silent = Some(["x1", "y1", "z1"].map(id).into());
        }
    };
    assert_eq!(needs(&cluster, only_a1_reaches_us), [Need::Links]);
}

#[test]
fn the_others_must_take_the_writes_that_the_group_takes_now() {
    let cluster = Cluster::new(THREE, &[]);
    let limits = cluster.revision.topology().unwrap().limits;
    let (enough, low, full) = (
        limits.disk_low_bytes,
        limits.disk_low_bytes - 1,
        limits.disk_full_bytes - 1,
    );

    for (free, stoppable) in [
        ([enough, enough, low], "a1 b1 c1"),
        ([enough, low, low], "b1 c1"),
        ([enough, limits.disk_full_bytes, enough], "a1 b1 c1"),
        ([enough, full, enough], "b1"),
        ([enough, full, full], "b1 c1"),
        ([low, low, low], "a1 b1 c1"),
        ([full, full, full], "a1 b1 c1"),
    ] {
        let found = cluster.stoppable(|all| {
            for (name, bytes) in THREE.iter().zip(free) {
                of(all, name).free_bytes = bytes;
            }
        });
        assert_eq!(found, stoppable, "{free:?}");
    }
}

#[test]
fn a_group_that_changes_its_voters_needs_a_majority_of_both_lists() {
    let stoppable = Cluster::new(SIX, &[]).stoppable(|all| {
        let list = |names: [&str; 3]| {
            Vec::from(names.map(|name| Voter {
                node: id(name),
                is_working: name != "c1",
            }))
        };

        let leader = all
            .iter_mut()
            .find(|(node, it)| SIX.iter().any(|name| id(name) == **node) && !it.groups.is_empty());
        let (partition, group) = &mut leader.unwrap().1.groups[0];
        group.voters = vec![list(["a1", "b1", "c2"]), list(["a1", "b1", "c1"])];

        let vote = (*partition, true);
        for name in ["a1", "b1", "c2"] {
            of(all, name).votes.push(vote);
        }
    });
    assert_eq!(stoppable, "a2 b2 c1 c2");
}

#[test]
fn a_node_whose_copies_wait_for_room_may_stop() {
    // Some groups get two new replicas, on a2 and b2.
    let mut cluster = Cluster::new(SIX, &[]);
    cluster.take(Step::PutOut(id("a1")));
    cluster.take(Step::PutOut(id("b1")));

    let is_needed = |edit: fn(&mut Testimony)| {
        cluster.look(
            |all| edit(of(all, "a2")),
            |census, _| {
                let mut needs = census.groups_that_need(id("a2"));
                needs.any(|((_, it), group, _)| {
                    it.keyspace != METADATA && !group.view.has_voter(id("a2"))
                })
            },
        )
    };
    assert!(is_needed(|_| {}));
    assert_eq!(lacks_of_room().map(is_needed), [false, false]);
}

/// Nodes with real queues.
struct Hooks {
    cluster: Cluster,
    queues: BTreeMap<&'static str, StopQueue>,
    now: Time,
}

impl Hooks {
    fn new(nodes: &[&'static str], down: &[&str]) -> Self {
        Self {
            cluster: Cluster::new(nodes, down),
            queues: nodes.iter().map(|it| (*it, StopQueue::default())).collect(),
            now: Time(0),
        }
    }

    fn queue(&mut self, name: &str) -> &mut StopQueue {
        self.queues.get_mut(name).unwrap()
    }

    fn answers(&self) -> BTreeMap<NodeId, Option<StopTickets>> {
        let queues = self.queues.iter();
        queues
            .map(|(name, it)| (id(name), it.tickets(self.now)))
            .collect()
    }

    /// Ends a survey of a node. The nodes of `eu` that `answers` lacks have not answered.
    fn judge(
        &mut self,
        name: &str,
        answers: &BTreeMap<NodeId, Option<StopTickets>>,
    ) -> StopVerdict {
        let nodes = Vec::from_iter(self.queues.keys().map(|it| id(it)));
        let queue = self.queues.get_mut(name).unwrap();

        let edit = |all: &mut Testimonies| {
            all.retain(|node, _| !nodes.contains(node) || answers.contains_key(node));
            for (node, testimony) in all {
                testimony.stop_tickets = answers.get(node).copied().flatten();
            }
        };
        self.cluster.look(edit, |census, _| {
            queue.on_survey(self.now, id(name), census)
        })
    }

    fn survey(&mut self, name: &str) -> StopVerdict {
        self.queue(name).before_survey();
        self.judge(name, &self.answers())
    }

    /// The verdict after the surveys that it takes to choose a ticket.
    fn ask(&mut self, name: &str) -> StopVerdict {
        match self.survey(name) {
            Queued => self.survey(name),
            verdict @ (Granted | Needed) => verdict,
        }
    }

    /// The nodes that may stop, for those who ask without a ticket.
    fn stoppable(&self) -> String {
        self.cluster.stoppable(|all| {
            for (name, queue) in &self.queues {
                if let Some(testimony) = all.get_mut(&id(name)) {
                    testimony.stop_tickets = queue.tickets(self.now);
                }
            }
        })
    }
}

#[test]
fn of_hooks_that_ask_at_once_exactly_one_gets_a_yes() {
    for seed in 0..100 {
        let mut rng = fastrand::Rng::with_seed(seed);
        let mut hooks = Hooks::new(THREE, &[]);
        hooks.cluster = Cluster::with_text(&text(THREE).replace("= 32", "= 1"), &[]);
        let mut surveys = BTreeMap::new();
        let mut granted = BTreeSet::new();

        // Each step gets one answer for one survey, so that the surveys overlap in all ways. Early on, some answers are lost.
        for step in 0..150 {
            let name = rng.choice(THREE).copied().unwrap();
            if granted.contains(name) {
                continue;
            }

            let (unasked, answers) = surveys.entry(name).or_insert_with(|| {
                hooks.queue(name).before_survey();
                let mut unasked = THREE.to_vec();
                rng.shuffle(&mut unasked);
                (unasked, BTreeMap::new())
            });
            if let Some(other) = unasked.pop() {
                if other == name || step > 30 || rng.u8(..8) > 0 {
                    answers.insert(id(other), hooks.answers()[&id(other)]);
                }
                continue;
            }

            if hooks.judge(name, answers) == Granted {
                granted.insert(name);
            }
            surveys.remove(name);
        }
        assert_eq!(granted.len(), 1, "seed {seed}: {granted:?}");
    }
}

#[test]
fn a_yes_holds_others_up_only_for_its_reservation() {
    let mut hooks = Hooks::new(THREE, &[]);
    assert_eq!(hooks.survey("a1"), Granted);
    hooks.queue("a1").leave();

    hooks.now = Time(0).after(RESERVED_FOR.saturating_sub(Duration::from_millis(1)));
    assert_eq!(hooks.stoppable(), "a1");
    assert_eq!(hooks.ask("b1"), Queued);

    hooks.now = Time(0).after(RESERVED_FOR);
    assert_eq!(hooks.stoppable(), "a1 b1 c1");
    assert_eq!(hooks.ask("b1"), Granted);
}

#[test]
fn nodes_that_share_no_partition_stop_together() {
    let mut hooks = Hooks::new(SIX, &[]);
    assert_eq!(
        ["a1", "a2", "b1"].map(|it| hooks.ask(it)),
        [Granted, Granted, Queued]
    );
}

#[test]
fn a_monitor_that_keeps_asking_starves_nobody() {
    for (monitor, hook) in [("a1", "b1"), ("b1", "a1")] {
        let mut hooks = Hooks::new(THREE, &[]);
        for _ in 0..3 {
            assert_eq!(hooks.ask(monitor), Granted);
            hooks.now = hooks.now.after(RESERVED_FOR / 2);
        }
        assert_eq!(hooks.stoppable(), "a1 b1 c1");

        assert_eq!(hooks.ask(hook), Queued);
        assert_eq!(hooks.ask(monitor), Queued);
        hooks.now = hooks.now.after(RESERVED_FOR / 2);
        assert_eq!(hooks.ask(hook), Granted);
    }
}

#[test]
fn a_node_that_waits_for_a_dead_one_or_has_given_up_holds_up_nobody() {
    let mut hooks = Hooks::new(SIX, &["a1"]);
    assert_eq!(hooks.ask("b1"), Needed);
    hooks.queue("b1").before_survey();
    assert_eq!(hooks.survey("a2"), Granted);

    let mut hooks = Hooks::new(THREE, &[]);
    hooks.queue("a1").before_survey();
    assert_eq!(hooks.ask("b1"), Queued);
    hooks.queue("a1").leave();
    assert_eq!(hooks.ask("b1"), Granted);
}

#[test]
fn a_partition_with_one_replica_does_not_take_its_node_out_of_the_queue() {
    let mut hooks = Hooks::new(THREE, &[]);
    let cache = "[[keyspace]]\nname = 'cache'\nmerge = 'lww'\nreplication = 1\n";
    hooks.cluster = Cluster::with_text(&(text(THREE) + cache), &[]);

    assert_eq!(["a1", "b1"].map(|it| hooks.ask(it)), [Granted, Queued]);
}
