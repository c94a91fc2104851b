//! Experiments: a topology, load, and events. `docs/reference/lab-files.md` describes the files.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::time::Duration;

use serde::Deserialize;
use sterna_command::text_file::read_text;
use sterna_command::{CommandError, Result};
use sterna_placement::{Region, Topology};

use super::catch_up::{CatchUpOptions, Watcher};
use super::event::{self, Action, Disk, Event, Pause};
use super::load::Load;
use super::round_trips::GLOBAL;
use super::topology_file::{with_limits, without_regions};
use crate::bench::load::{Plan, RateChange};

/// The experiments of `benches/experiments`, by name.
#[rustfmt::skip]
pub(super) const BUILT_IN: [(&str, &str); 16] = [
    ("steady", include_str!("embedded/experiments/steady.toml")),
    ("region-cut", include_str!("embedded/experiments/region-cut.toml")),
    ("packet-loss", include_str!("embedded/experiments/packet-loss.toml")),
    ("slow-link", include_str!("embedded/experiments/slow-link.toml")),
    ("node-dies", include_str!("embedded/experiments/node-dies.toml")),
    ("ten-regions", include_str!("embedded/experiments/ten-regions.toml")),
    ("hot-key", include_str!("embedded/experiments/hot-key.toml")),
    ("saturation", include_str!("embedded/experiments/saturation.toml")),
    ("churn", include_str!("embedded/experiments/churn.toml")),
    ("strong", include_str!("embedded/experiments/strong.toml")),
    ("burst", include_str!("embedded/experiments/burst.toml")),
    ("long-cut", include_str!("embedded/experiments/long-cut.toml")),
    ("new-region", include_str!("embedded/experiments/new-region.toml")),
    ("overload", include_str!("embedded/experiments/overload.toml")),
    ("slow-machines", include_str!("embedded/experiments/slow-machines.toml")),
    ("night", include_str!("embedded/experiments/night.toml")),
];

/// The topologies that an experiment can name.
const TOPOLOGIES: [(&str, &str); 7] = [
    ("local", include_str!("embedded/regions/local.toml")),
    (
        "one-region",
        include_str!("embedded/regions/one-region.toml"),
    ),
    ("global", GLOBAL),
    (
        "thin-link",
        include_str!("embedded/experiments/topologies/thin-link.toml"),
    ),
    (
        "wide-link",
        include_str!("embedded/experiments/topologies/wide-link.toml"),
    ),
    (
        "near-and-far",
        include_str!("embedded/experiments/topologies/near-and-far.toml"),
    ),
    (
        "self-healing",
        include_str!("embedded/experiments/topologies/self-healing.toml"),
    ),
];

/// The possible numbers of requests per second.
const RATES: RangeInclusive<f64> = 0.001..=1e6;

/// A rate that replaces those of the file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Rate {
    /// Operations per second in each region.
    PerSecond(f64),
    /// Each client sends the next request when it has an answer.
    Highest,
}

impl std::str::FromStr for Rate {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.parse() {
            Ok(rate) if RATES.contains(&rate) => Ok(Self::PerSecond(rate)),
            _ if text == "max" => Ok(Self::Highest),
            _ => Err("give a number from 0.001 to 1000000, or `max`"),
        }
    }
}

/// The contents of an experiment's file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Experiment {
    /// What the experiment shows, in one line.
    pub(super) title: String,
    /// A name from [`TOPOLOGIES`], or a file.
    topology: String,
    #[serde(default = "five")]
    pub(super) warmup_s: u64,
    pub(super) duration_s: u64,
    /// Whether to check that disk use, memory and latency stay flat.
    #[serde(default)]
    pub(super) trends: bool,
    /// Whether to measure the spare replicas. A node asks all others for each sample, which would disturb other experiments.
    #[serde(default)]
    pub(super) spares: bool,
    /// These replace the limits of the topology.
    #[serde(default)]
    limits: toml::Table,
    pub(super) catch_up: Option<CatchUpOptions>,
    pub(super) load: Vec<Load>,
    #[serde(default, with = "event")]
    pub(super) event: Vec<Event>,
}

fn five() -> u64 {
    5
}

/// The node with this name, or else the nodes of the region with it.
pub(super) fn nodes_named(topology: &Topology, name: &str) -> Result<Vec<String>> {
    if topology.node_named(name).is_some() {
        return Ok(vec![name.to_owned()]);
    }
    let mut regions = topology.regions.iter();
    let region = regions.find(|region| region.name == name).ok_or_else(|| {
        CommandError::usage(format!(
            "the topology has no node and no region `{name}`: correct the event"
        ))
    })?;
    Ok(region.nodes.iter().map(|node| node.name.clone()).collect())
}

pub(super) fn region_named<'a>(topology: &'a Topology, name: &str) -> Result<&'a Region> {
    let found = topology.regions.iter().find(|region| region.name == name);
    found.ok_or_else(|| {
        CommandError::usage(format!(
            "the topology has no region `{name}`: correct the experiment"
        ))
    })
}

impl Experiment {
    /// Finds an experiment by its name, or reads a file. Returns its name, too.
    pub(super) fn load(name: &str) -> Result<(String, Self)> {
        let built_in = BUILT_IN.iter().find(|(known, _)| *known == name);
        let path = Path::new(name);
        let text = match built_in {
            Some((_, text)) => (*text).to_owned(),
            None if path.exists() => read_text(path)?,
            None => {
                let known: Vec<&str> = BUILT_IN.iter().map(|(known, _)| *known).collect();
                return Err(CommandError::usage(format!(
                    "no experiment and no file `{name}`: there are {}",
                    known.join(", ")
                )));
            }
        };
        let stem = path.file_stem().and_then(|stem| stem.to_str());
        let experiment: Self = toml::from_str(&text)
            .map_err(|error| CommandError::usage(format!("{name}: {error}")))?;
        Ok((stem.unwrap_or("experiment").to_owned(), experiment))
    }

    pub(super) fn set_rate(&mut self, rate: Rate) {
        self.event
            .retain(|event| !matches!(event.action, Action::Rate(_)));
        for load in &mut self.load {
            load.rate_end = None;
            load.rate = match rate {
                Rate::PerSecond(rate) => Some(rate),
                Rate::Highest => None,
            };
        }
    }

    pub(super) fn topology_text(&self) -> Result<String> {
        let built_in = TOPOLOGIES.iter().find(|(name, _)| *name == self.topology);
        let text = match built_in {
            Some((_, text)) => (*text).to_owned(),
            None => read_text(Path::new(&self.topology))?,
        };
        with_limits(&text, &self.limits)
    }

    /// The regions without which the cluster starts.
    pub(super) fn joining_regions(&self) -> BTreeSet<String> {
        let mut regions = BTreeSet::new();
        for event in &self.event {
            if let Action::Join(region) = &event.action {
                regions.insert(region.clone());
            }
        }
        regions
    }

    /// Finds mistakes before a cluster starts.
    pub(super) fn check(&self, topology: &Topology) -> Result<()> {
        let is_region = |name| name == "*" || topology.regions.iter().any(|it| it.name == name);
        for Event { at_s, action } in &self.event {
            let link = action.link_change();
            if *at_s > self.duration_s {
                tracing::warn!("the run ends before the event `{action}`");
            } else if let Action::Pause(pause) = action
                && u64::from(pause.ms).div_ceil(1_000) > self.duration_s - at_s
            {
                let problem =
                    format!("{action}: this outlasts the run. Shorten it, or raise `duration_s`");
                return Err(CommandError::usage(problem));
            } else if let Action::Kill(name)
            | Action::Start(name)
            | Action::Pause(Pause { of: name, .. })
            | Action::Disk(Disk { of: name, .. }) = action
            {
                nodes_named(topology, name)?;
            } else if let Action::Join(name) = action {
                region_named(topology, name)?;
            } else if let Action::Rate(rate) = action {
                self.check_rate_event(*rate)?;
            } else if !link.is_some_and(|(a, b, _)| is_region(a) && is_region(b)) {
                let problem = format!("{action}: name regions that the topology has");
                return Err(CommandError::usage(problem));
            }
        }

        let at_start = without_regions(&self.topology_text()?, &self.joining_regions())?;
        Topology::parse("the topology without the regions that join", &at_start)?;

        let mut plans = self.plans(topology)?;
        if let Some(options) = &self.catch_up {
            Watcher::attach(options, topology, &mut plans)?;
        }
        Ok(())
    }

    fn check_rate_event(&self, rate: f64) -> Result<()> {
        let is_steady = |load: &Load| load.rate.is_some() && load.rate_end.is_none();
        let remedy = if !RATES.contains(&rate) {
            "give a number from 0.001 to 1000000"
        } else if !self.load.iter().all(is_steady) {
            "give each load a `rate`, and no `rate_end`"
        } else {
            return Ok(());
        };
        Err(CommandError::usage(format!(
            "event `rate = {rate}`: {remedy}"
        )))
    }

    /// One plan for each load of the experiment.
    pub(super) fn plans(&self, topology: &Topology) -> Result<Vec<Plan>> {
        let plan = |load: &Load| {
            Ok(Plan {
                rate_changes: self.rate_changes(),
                ..load.plan(topology, self.warmup_s, self.duration_s)?
            })
        };
        self.load.iter().map(plan).collect()
    }

    /// The requests of all loads that are due in each second after the warm-up. `None` if a load has no rate.
    pub(super) fn offered(&self, plans: &[Plan]) -> Option<Vec<f64>> {
        let changes = self.rate_changes();
        let end = self.warmup_s + self.duration_s;

        let rate_at = |load: &Load, second: u64| {
            let change = changes.iter().rfind(|it| it.at.as_secs() <= second);
            let rate = change.map(|it| it.rate).or(load.rate)?;
            let rise = load.rate_end.map_or(0.0, |last| (last - rate).max(0.0));
            Some(rate + rise * (second as f64 + 0.5) / end as f64)
        };
        let all_at = |second| -> Option<f64> {
            let loads = self.load.iter().zip(plans);
            loads
                .map(|(load, plan)| Some(rate_at(load, second)? * plan.regions.len() as f64))
                .sum()
        };
        (self.warmup_s..end).map(all_at).collect()
    }

    fn rate_changes(&self) -> Vec<RateChange> {
        let mut changes = Vec::new();
        for event in &self.event {
            if let Action::Rate(rate) = event.action
                && event.at_s <= self.duration_s
            {
                let at = Duration::from_secs(self.warmup_s + event.at_s);
                changes.push(RateChange { at, rate });
            }
        }
        changes.sort_by_key(|change| change.at);
        changes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_experiment_is_right() {
        for (name, _) in BUILT_IN {
            let (found, experiment) = Experiment::load(name).unwrap();
            assert_eq!(found, name);
            let topology = Topology::parse(name, &experiment.topology_text().unwrap()).unwrap();
            let plans = experiment.plans(&topology).unwrap();
            assert!(!plans.is_empty() && plans.iter().all(|plan| !plan.regions.is_empty()));
            for event in &experiment.event {
                assert!(event.at_s < experiment.duration_s, "{name}");
            }
            experiment.check(&topology).unwrap();
        }
    }

    #[test]
    fn the_night_kills_a_node_of_each_zone_and_leaves_time_to_replace_it() {
        let (_, experiment) = Experiment::load("night").unwrap();
        let topology = Topology::parse("t", &experiment.topology_text().unwrap()).unwrap();
        let wait_s = topology.out_after.unwrap().as_secs();

        let mut zones = Vec::new();
        for (event, next) in experiment.event.iter().zip(&experiment.event[1..]) {
            if let Action::Kill(name) = &event.action {
                zones.push(topology.node_named(name).unwrap().zone.as_str());
                assert!(next.at_s - event.at_s >= 2 * wait_s, "{name}");
            }
        }
        assert_eq!(zones, ["a", "b", "c"]);
    }

    #[test]
    fn a_pause_must_end_within_the_run() {
        let (_, mut experiment) = Experiment::load("overload").unwrap();
        let topology = Topology::parse("t", &experiment.topology_text().unwrap()).unwrap();

        for (ms, is_valid) in [(1_000, true), (1_001, false)] {
            let of = "us-east".to_owned();
            experiment.event = vec![Event {
                at_s: experiment.duration_s - 1,
                action: Action::Pause(Pause { of, ms }),
            }];
            assert_eq!(experiment.check(&topology).is_ok(), is_valid);
        }
    }

    #[test]
    fn the_offered_load_follows_the_events() {
        let (_, mut experiment) = Experiment::load("overload").unwrap();
        let topology = Topology::parse("t", &experiment.topology_text().unwrap()).unwrap();
        let plans = experiment.plans(&topology).unwrap();

        let offered = experiment.offered(&plans).unwrap();
        assert_eq!(offered[9..11], [25.0, 40.0]);

        experiment.set_rate(Rate::Highest);
        assert_eq!(experiment.offered(&plans), None);
    }

    #[test]
    fn loads_name_keyspaces_and_events_name_regions() {
        let (_, mut experiment) = Experiment::load("strong").unwrap();
        let topology = Topology::parse("local", &experiment.topology_text().unwrap()).unwrap();
        let plans = experiment.plans(&topology).unwrap();
        let found = plans
            .iter()
            .map(|plan| (&*plan.keyspace, plan.lag.is_some()));
        assert!(found.eq([("default", true), ("strong", false)]));
        experiment.event[0].action = Action::Cut(vec!["mars".to_owned()]);
        assert!(experiment.check(&topology).is_err());
        experiment.load[1].keyspace = Some("nothing".to_owned());
        assert!(experiment.plans(&topology).is_err());

        assert_eq!(nodes_named(&topology, "eu-west").unwrap().len(), 3);
        assert_eq!(nodes_named(&topology, "eu-west-2").unwrap(), ["eu-west-2"]);
        assert!(nodes_named(&topology, "mars").is_err());
    }

    #[test]
    fn a_cluster_starts_with_the_given_limits_and_without_the_region_that_joins() {
        let (_, experiment) = Experiment::load("new-region").unwrap();
        let text = experiment.topology_text().unwrap();
        let text = without_regions(&text, &experiment.joining_regions()).unwrap();

        let topology = Topology::parse("start", &text).unwrap();
        assert_eq!(topology.regions.len(), 2);
        assert_eq!(topology.links.len(), 1);
        assert_eq!(topology.limits.log_bytes_max, 64 << 10);
    }

    #[test]
    fn wrong_rates_joins_and_catch_ups_are_explained() {
        let head = "title = ''\ntopology = 'thin-link'\nduration_s = 9";
        for (line, words) in [
            ("event = [{ at_s = 1, rate = 0 }]", "from 0.001"),
            ("event = [{ at_s = 1, rate = 5 }]", "each load a `rate`"),
            ("event = [{ at_s = 1, join = 'mars' }]", "no region `mars`"),
            (
                "event = [{ at_s = 1, join = 'us-east' }, { at_s = 2, join = 'ap-northeast' }]",
                "without the regions that join",
            ),
            ("catch_up = { region = 'mars', since_s = 1 }", "`mars`"),
            (
                "catch_up = { region = 'us-east', since_s = 1 }",
                "let each load write",
            ),
        ] {
            let text = format!("{head}\n{line}\nload = [{{ workload = 'read' }}]");
            let experiment: Experiment = toml::from_str(&text).unwrap();
            let topology = Topology::parse("file", &experiment.topology_text().unwrap()).unwrap();

            let error = experiment.check(&topology).unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }

    #[test]
    fn an_unknown_name_and_a_wrong_workload_are_explained() {
        let error = Experiment::load("nothing").unwrap_err();
        assert!(error.to_string().contains("region-cut"), "{error}");
        let topology = Topology::parse("local", TOPOLOGIES[0].1).unwrap();
        for (load, words) in [
            ("workload = 'ycsb-e'", "order"),
            ("workload = 'everything'", "not a workload"),
            ("workload = 'read'\nconsistency = 'high'", "eventual"),
            (
                "workload = 'read'\nconsistency = 'strong'",
                "strong keyspace",
            ),
            (
                "workload = 'read'\nconsistency = 'eventual'\nprotocol = 'redis'",
                "leave `consistency` out",
            ),
            (
                "workload = 'read'\nkeyspace = 'default'\nprotocol = 'redis'",
                "not for Redis clients",
            ),
        ] {
            let error = toml::from_str::<Load>(load)
                .unwrap()
                .plan(&topology, 1, 1)
                .unwrap_err();
            assert!(error.to_string().contains(words), "{error}");
        }
    }
}
