//! Which losses of regions and nodes a strong keyspace survives.

use sterna_core::{NodeId, PartitionId, RegionId};

use crate::{Keyspace, Placement, Topology};

/// What becomes of a strong keyspace when one of its regions is lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RegionLoss {
    /// No data is lost. The keyspace stays available, and this region leads.
    Survives(RegionId),
    /// No data is lost, but the keyspace is unavailable until the region returns.
    Stops,
    /// No other region has its data.
    Lost,
}

impl Keyspace {
    /// What becomes of this strong keyspace without a region.
    pub fn without(&self, lost: RegionId) -> RegionLoss {
        let mut left = self.regions.iter().filter(|region| **region != lost);
        match left.next() {
            None => RegionLoss::Lost,
            Some(_) if self.regions.len() == 2 && self.regions.contains(&lost) => RegionLoss::Stops,
            Some(first) => RegionLoss::Survives(*first),
        }
    }
}

impl Topology {
    /// Says for each strong keyspace what the loss of each of its regions would mean.
    pub fn describe_losses(&self) -> Vec<String> {
        let name = |id| self.region(id).map_or("?", |region| region.name.as_str());
        let strong = self.keyspaces.iter().filter(|keyspace| keyspace.is_strong);
        let pairs = strong.flat_map(|it| it.regions.iter().map(move |region| (it, *region)));
        let lines = pairs.map(|(keyspace, region)| {
            let what = match keyspace.without(region) {
                RegionLoss::Survives(leader) if keyspace.regions.first() == Some(&leader) => {
                    format!("goes on, and loses nothing; {} still leads", name(leader))
                }
                RegionLoss::Survives(leader) => format!(
                    "goes on after about 2 s, and loses nothing; {} leads",
                    name(leader)
                ),
                RegionLoss::Stops => {
                    "stops until it returns; a third region would keep it going".to_owned()
                }
                RegionLoss::Lost => "stops, and is lost if the region does not return".to_owned(),
            };
            format!(
                "without {}, keyspace {} {what}",
                name(region),
                keyspace.name
            )
        });
        lines.collect()
    }

    /// Checks that the working nodes of `next` have a majority of each remaining strong partition. Otherwise `next` cannot be used without
    /// waiting for the removed nodes.
    pub(crate) fn check_majorities(
        &self,
        next: &Self,
        is_working: impl Fn(NodeId) -> bool,
    ) -> Result<(), String> {
        let placement = Placement::new(self);
        let is_kept =
            |keyspace: &&Keyspace| keyspace.is_strong && next.keyspace(keyspace.id).is_some();
        for keyspace in self.keyspaces.iter().filter(is_kept) {
            for index in keyspace.partitions(self.partitions) {
                let partition = PartitionId {
                    keyspace: keyspace.id,
                    index,
                };
                let members = placement.members(partition);
                let is_left = |node: &&NodeId| next.node(**node).is_some() && is_working(**node);
                let left = members.iter().filter(is_left).count();
                if left * 2 <= members.len() {
                    return Err(format!(
                        "the strong keyspace `{}` would have only {left} of its {} replicas working, and might never work again: wait for the other \
                         nodes, or drop the keyspace. If they are lost for good, see `A strong keyspace has lost its majority` in \
                         docs/recovery.md",
                        keyspace.name,
                        members.len()
                    ));
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;

    use sterna_core::CLUSTER_VERSION;

    use super::*;
    use crate::tests::change;
    use crate::{Revision, TopologyError, layout};

    /// Regions `r0`, `r1`… with these numbers of nodes, and the strong keyspace `locks` with these options.
    fn text(sizes: &[usize], options: &str) -> String {
        let mut text = "cluster = \"test\"\npartitions = 4\n".to_owned();
        for (region, size) in sizes.iter().enumerate().filter(|(_, size)| **size > 0) {
            writeln!(text, "[[region]]\nname = \"r{region}\"").unwrap();
            for node in 0..*size {
                let at = format!("127.0.0.1:1{region}{node}");
                let addresses = format!("http = \"{at}1\"\npeer = \"{at}2\"");
                writeln!(
                    text,
                    "[[region.node]]\nid = \"n{region}{node}\"\nzone = \"z{node}\"\n{addresses}"
                )
                .unwrap();
            }
        }
        let keyspace = |name| format!("[[keyspace]]\nname = \"{name}\"\nmerge = \"lww\"\n");
        format!(
            "{text}{}replication = 1\n{}strong = true\n{options}\n",
            keyspace("default"),
            keyspace("locks")
        )
    }

    fn parse(sizes: &[usize], options: &str) -> Result<Topology, TopologyError> {
        Topology::parse("file", &text(sizes, options))
    }

    /// The regions of the members of the first partition, as digits.
    fn members(topology: &Topology) -> String {
        let keyspace = topology.keyspace_named("locks").unwrap().id;
        let layout = layout(topology, 0, CLUSTER_VERSION, NodeId::of("n00"));
        let members = layout.members(PartitionId { keyspace, index: 0 }).iter();
        let name = |node: &NodeId| topology.region_of(*node).unwrap().name.replace('r', "");
        members.map(name).collect()
    }

    const THREE: &str = "regions = ['r0', 'r1', 'r2']";

    #[test]
    fn members_are_in_the_order_of_the_keyspace_and_a_small_region_has_fewer() {
        let topology = parse(&[4, 3, 1], "regions = ['r1', 'r0', 'r2']").unwrap();
        assert_eq!(members(&topology), "1110002");
    }

    #[test]
    fn a_region_may_not_have_half_of_the_replicas() {
        let refusal = |sizes: &[usize], options: &str| parse(sizes, options).unwrap_err().message;
        assert!(refusal(&[3, 1, 2], THREE).contains("`r0` would have 3 of the 6"));
        assert!(refusal(&[1, 3], "regions = ['r0', 'r1']").contains("`r1` would have 3 of the 4"));
        let six = "regions = ['r0', 'r1', 'r2', 'r3', 'r4', 'r5']";
        assert!(refusal(&[3; 6], six).contains("18 replicas"));
        assert!(refusal(&[1], "").contains("must name its regions"));
        let all = format!("{THREE}\nconsistency = 'all_regions'");
        assert!(refusal(&[1; 3], &all).contains("not for all"));
        let small = parse(&[3, 1, 2], &format!("{THREE}\nreplication = 1"));
        assert_eq!(members(&small.unwrap()), "012");
    }

    #[test]
    fn the_loss_of_each_region_is_described() {
        let losses = |options| {
            parse(&[1; 3], options)
                .unwrap()
                .describe_losses()
                .join("\n")
        };
        let three = losses(THREE);
        assert!(
            three.contains(
                "r0, keyspace locks goes on after about 2 s, and loses nothing; r1 leads"
            )
        );
        assert!(three.contains("r2, keyspace locks goes on, and loses nothing; r0 still leads"));
        assert_eq!(
            losses("regions = ['r0', 'r1']")
                .matches("stops until")
                .count(),
            2
        );
        assert!(losses("regions = ['r1']").ends_with("is lost if the region does not return"));
    }

    #[test]
    fn a_change_describes_only_the_losses_that_are_new() {
        let before = parse(&[1; 3], THREE).unwrap();
        let jobs = "[[keyspace]]\nname = 'jobs'\nmerge = 'lww'\nstrong = true";
        let after = parse(&[1; 3], &format!("{THREE}\n{jobs}\n{THREE}")).unwrap();

        let lines = before.consequences(&after).join("\n");
        assert_eq!(lines.matches(", keyspace jobs goes on").count(), 3);
        assert!(!lines.contains("locks"), "{lines}");
    }

    #[test]
    fn what_leaves_has_no_replicas_and_nothing_closes() {
        let first = Revision::first("file", &text(&[3, 3, 3], THREE)).unwrap();
        let next = change(&first, &text(&[2, 2], "regions = ['r0', 'r1']")).unwrap();
        let topology = next.topology().unwrap();
        assert_eq!(members(&topology), "0011");
        assert_eq!(topology.keyspace_named("locks").unwrap().closing, []);
    }

    #[test]
    fn regions_of_one_node_can_shrink_to_one() {
        let first = Revision::first("file", &text(&[1; 3], THREE)).unwrap();
        change(&first, &text(&[1; 3], "regions = ['r0']")).unwrap();
    }

    #[test]
    fn a_forced_change_must_keep_a_majority_or_drop_the_keyspace() {
        let first = Revision::first("file", &text(&[3, 3, 3], THREE)).unwrap();
        let force = |text: &str| change(&first, text).unwrap().check_majorities(|_| true);
        assert!(force(&text(&[3, 3], "regions = ['r0', 'r1']")).is_ok());
        let two = change(&first, &text(&[3, 3], "regions = ['r0', 'r1']")).unwrap();
        let is_working = |node| ["n00", "n01", "n02", "n10"].map(NodeId::of).contains(&node);
        assert!(two.check_majorities(is_working).is_err());
        let alone = text(&[3], "regions = ['r0']");
        assert!(
            force(&alone)
                .unwrap_err()
                .to_string()
                .contains("only 3 of its 9")
        );
        assert!(force(&alone.replace("locks", "other")).is_ok());
    }

    #[test]
    fn a_keyspace_stays_strong_even_if_it_is_dropped_in_between() {
        let strong = text(&[1; 3], THREE);
        let ordinary = strong.replace("strong = true", "");
        let first = Revision::first("file", &strong).unwrap();
        let refusal = |from: &Revision| change(from, &ordinary).unwrap_err().to_string();
        assert!(refusal(&first).contains("is `strong lww` and can never change"));
        let dropped = change(&first, &strong.replace("locks", "other")).unwrap();
        assert!(refusal(&dropped).contains("must be `strong lww`"));
    }
}
