//! The rules that `--founding --without-rules` removes, one at a time.

use sterna_test_support::mutation::{Mutants, Rule, rule};

pub(crate) const MUTANTS: Mutants = Mutants {
    package: env!("CARGO_PKG_NAME"),
    source: "src/placement/membership",
    rules: RULES,
};

const RULES: &[Rule] = &[
    rule(
        "different ids stay apart",
        "greeting.rs",
        "own == other",
        "true",
    ),
    rule(
        "nodes with a common founder are kin",
        "greeting.rs",
        "!self.lineage.founders.is_disjoint(&peer.lineage.founders)",
        "false",
    ),
    rule(
        "upgraded nodes are kin",
        "greeting.rs",
        "self.lineage.is_inherited",
        "false",
    ),
    rule(
        "the first change ends the trust in old volumes",
        "greeting.rs",
        "self.ancestry.hashes.is_empty()",
        "true",
    ),
    rule(
        "a node with tokens is no newcomer",
        "lineage.rs",
        "!self.written.contains(&METADATA)",
        "true",
    ),
    rule(
        "peers note each other's writes",
        "lineage.rs",
        "self.written.extend(&other.written)",
        "()",
    ),
    rule(
        "a store with writes is not set aside",
        "joining.rs",
        "!has_quorum) && lineage.is_blank() && can_restart",
        "!has_quorum) && can_restart",
    ),
    rule(
        "a written keyspace must still exist",
        "joining.rs",
        "is_kept(it, region, cluster)",
        "true",
    ),
    rule(
        "a region must have a majority by its file",
        "joining.rs",
        "2 * remaining.count() > listed",
        "true",
    ),
    rule(
        "one node draws the id",
        "mod.rs",
        "own.nodes.first() == Some(&me)",
        "true",
    ),
    rule(
        "the id needs all nodes",
        "mod.rs",
        "!own.nodes.iter().all(is_here)",
        "false",
    ),
    rule(
        "a node serves only with the epoch that it has joined",
        "mod.rs",
        "self.revision.epoch >= self.stored.lineage.joined_epoch",
        "true",
    ),
    rule(
        "a joining node refuses old volumes",
        "greeting.rs",
        "self.epoch >= self.lineage.joined_epoch;",
        "true;",
    ),
    rule(
        "forked histories stay apart",
        "greeting.rs",
        "self.ancestry.has_diverged_from(&peer.ancestry)",
        "false",
    ),
    rule(
        "an older file does not answer for the roster",
        "mod.rs",
        "theirs.lineage.met.is_superset(&own.nodes)",
        "!theirs.lineage.met.is_empty()",
    ),
    rule(
        "a wiped home hears half of each region",
        "mod.rs",
        "2 * answers.count() >= region.nodes.len()",
        "answers.count() > 0",
    ),
    rule(
        "an empty node waits for its roster",
        "serving.rs",
        "!unanswered.is_empty()",
        "false",
    ),
    rule(
        "a first write is announced",
        "serving.rs",
        "greetings.all(|it| it.lineage.covers(keyspace))",
        "true",
    ),
    rule(
        "a forwarded write is announced to other regions",
        "serving.rs",
        "it.regions.contains(&RegionId::of(&me.region))",
        "true",
    ),
    rule(
        "the majority serves",
        "serving.rs",
        "here.weight(own, &there) <= there.weight(theirs, &here)",
        "true",
    ),
    rule(
        "the minority stops",
        "serving.rs",
        "others.iter().any(is_rival)",
        "false",
    ),
];
