//! Runs an experiment on a cluster that has started.

use std::future::pending;

use futures_util::future::try_join_all;
use indicatif::{ProgressBar, ProgressStyle};
use rustix::process::Signal;
use serde_json::Value;
use sterna_client::Client;
use sterna_client::internal::segment;
use sterna_command::{CommandError, Result, clock, terminal};
use sterna_core::Duration;
use sterna_wire::Utc;
use tokio::time::Instant;

use super::catch_up::Watcher;
use super::event::Action;
use super::experiment::{Experiment, nodes_named};
use super::processes::Processes;
use super::result::{EventPoint, FORMAT, Results};
use super::sampler::Sampler;
use super::{spares, trends};
use crate::bench::load;

pub(super) async fn run(
    name: &str,
    experiment: &Experiment,
    mut processes: Processes,
) -> Result<Results> {
    let topology = processes.topology.clone();
    let client = processes.client()?;
    let mut plans = experiment.plans(&topology)?;
    let watcher = match &experiment.catch_up {
        Some(options) => Some(Watcher::attach(options, &topology, &mut plans)?),
        None => None,
    };
    let runs = plans.iter().map(|plan| load::run(plan, pending()));
    let load = try_join_all(runs);
    let began = Instant::now() + Duration::from_secs(experiment.warmup_s);
    let began_at = Utc(clock::wall()).to_string();
    let mut sampler = Sampler::new(&topology, client.clone(), processes.data());
    let mut events = Vec::new();
    let mut round_trips = Vec::new();
    let mut node_warnings = Vec::new();
    let bar = ProgressBar::new(experiment.warmup_s + experiment.duration_s);
    if let Ok(style) = ProgressStyle::with_template("{bar:40} {pos}/{len} s  {msg}") {
        bar.set_style(style);
    }
    let watched = async {
        tokio::time::sleep_until(began).await;
        round_trips = sampler.round_trips().await;
        for second in 0..=experiment.duration_s {
            tokio::time::sleep_until(began + Duration::from_secs(second)).await;
            for event in experiment.event.iter().filter(|event| event.at_s == second) {
                let what = event.action.to_string();
                bar.set_message(terminal::escape(what.as_bytes()));
                events.push(EventPoint {
                    second: began.elapsed().as_secs_f64(),
                    what,
                });
                apply_action(&event.action, &mut processes, &client, &mut node_warnings).await?;
            }
            processes.check_joins()?;
            let running = processes.running.iter();
            let ids = running
                .map(|(name, child)| (name.clone(), child.id()))
                .collect();
            // The sample belongs to the second before.
            sampler.sample(second.saturating_sub(1), &ids).await;
            bar.set_position(experiment.warmup_s + second);
        }
        Ok::<_, CommandError>(())
    };
    let catch_up = Box::pin(async {
        let Some(watcher) = watcher else {
            return Ok(None);
        };
        Ok(Some(
            watcher.run(&client, began, experiment.duration_s).await,
        ))
    });
    let spares = Box::pin(async {
        if !experiment.spares {
            return Ok(None);
        }
        let watch = spares::watch(&topology, &client, began, experiment.duration_s);
        Ok(Some(watch.await))
    });
    let (reports, (), catch_up, spares) = tokio::try_join!(load, watched, catch_up, spares)?;
    bar.finish_and_clear();

    // Up to here, the warnings name only the events that a node has not confirmed.
    for (plan, report) in plans.iter().zip(&reports) {
        for region in plan.unmeasured_regions(report) {
            node_warnings.push(format!("No operation of a load has succeeded in {region}."));
        }
    }
    let is_complete = node_warnings.is_empty();

    let machine = sampler.machine();
    let mut results = Results {
        format: FORMAT,
        is_complete,
        name: name.to_owned(),
        title: experiment.title.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        began: began_at,
        loads: Vec::new(),
        warnings: Vec::new(),
        regions: topology
            .regions
            .iter()
            .map(|region| region.name.clone())
            .collect(),
        seconds: reports
            .iter()
            .map(|report| report.seconds)
            .fold(0.0, f64::max),
        events,
        operations: Vec::new(),
        series: Vec::new(),
        offered: experiment.offered(&plans).unwrap_or_default(),
        lags: Vec::new(),
        links: sampler.links,
        nodes: sampler.nodes,
        round_trips,
        conflicts: conflicts(&running_nodes(&processes, &client), &mut node_warnings).await,
        written_bytes: 0,
        trends: Vec::new(),
        stages: sampler.stages,
        catch_up,
        spares,
        machine,
    };
    for ((load, plan), mut report) in experiment.load.iter().zip(&plans).zip(reports) {
        let changes = report.lines.iter().filter(|line| line.kind != "read");
        let writes: u64 = changes.map(|line| line.ok).sum();
        results.written_bytes += writes * plan.workload.value_bytes as u64;
        let lines = report.lines.iter_mut().map(|line| &mut line.kind);
        for kind in lines.chain(report.series.iter_mut().map(|point| &mut point.kind)) {
            *kind = load.qualified(kind);
        }
        results.loads.push(load.describe(plan, &topology));
        results.operations.extend(report.lines);
        results.series.extend(report.series);
        results.lags.extend(report.lags);
    }
    if experiment.trends {
        results.trends = trends::trends(&results, experiment.duration_s);
    }
    results.warnings = warnings(&results);
    results.warnings.extend(node_warnings);
    Ok(results)
}

async fn apply_action(
    action: &Action,
    processes: &mut Processes,
    client: &Client,
    warnings: &mut Vec<String>,
) -> Result<()> {
    match action {
        Action::Kill(name) => {
            for node in nodes_named(&processes.topology, name)? {
                processes.kill(&node);
            }
        }
        Action::Start(name) => start_nodes(processes, name)?,
        Action::Join(region) => {
            processes.join(region)?;
            start_nodes(processes, region)?;
        }
        Action::Pause(pause) => {
            let nodes = nodes_named(&processes.topology, &pause.of)?;
            processes.signal(&nodes, Signal::STOP)?;
            tokio::time::sleep(Duration::from_millis(pause.ms.into())).await;
            processes.signal(&nodes, Signal::CONT)?;
        }
        Action::Disk(disk) => {
            for node in nodes_named(&processes.topology, &disk.of)? {
                processes.set_disk(&node, disk)?;
            }
        }
        // The plans of the loads have their rates.
        Action::Rate(_) => {}
        Action::Cut(_) | Action::Heal(_) | Action::Link(_) => {
            change_link(action, &running_nodes(processes, client), warnings).await?;
        }
    }
    Ok(())
}

/// The name and a client of each node that should answer.
fn running_nodes<'a>(processes: &'a Processes, client: &Client) -> Vec<(&'a str, Client)> {
    let nodes = processes.topology.nodes();
    let running = nodes.filter(|node| processes.running.contains_key(&node.name));
    running
        .map(|node| (node.name.as_str(), client.at(&node.http)))
        .collect()
}

/// Sends the change of a link to all nodes, because each emulates its own side.
async fn change_link(
    action: &Action,
    nodes: &[(&str, Client)],
    warnings: &mut Vec<String>,
) -> Result<()> {
    let Some((a, b, change)) = action.link_change() else {
        return Err(CommandError::usage(format!("{action}: name two regions")));
    };

    let a = segment(a.as_bytes());
    let b = segment(b.as_bytes());
    let path = format!("/v1/dev/links/{a}/{b}");

    for (node, client) in nodes {
        if let Err(error) = client.post_json::<Value>(&path, &change).await {
            warnings.push(format!(
                "Node {node} did not confirm the event `{action}`: {error}"
            ));
        }
    }
    Ok(())
}

/// Starts a node, or the nodes of a region, unless they run.
fn start_nodes(processes: &mut Processes, name: &str) -> Result<()> {
    for node in nodes_named(&processes.topology, name)? {
        if !processes.running.contains_key(&node) {
            processes.start_node(&node)?;
        }
    }
    Ok(())
}

/// The conflicts that these nodes have counted.
async fn conflicts(nodes: &[(&str, Client)], warnings: &mut Vec<String>) -> u64 {
    let mut sum = 0;
    for (node, client) in nodes {
        let text = match client.get_text("/metrics").await {
            Ok(text) => text,
            Err(error) => {
                warnings.push(format!(
                    "The conflicts of node {node} are left out: {error}"
                ));
                continue;
            }
        };

        let lines = text
            .lines()
            .filter(|line| line.starts_with("sterna_conflicts_total"));
        let counts = lines.filter_map(|line| line.rsplit(' ').next()?.parse::<u64>().ok());
        sum += counts.sum::<u64>();
    }
    sum
}

/// Reasons to distrust the results.
fn warnings(results: &Results) -> Vec<String> {
    let mut warnings = results.machine.warnings();
    if let Some(found) = &results.spares {
        warnings.extend(spares::warnings(found, &results.regions));
    }
    let unsent: u64 = results.operations.iter().map(|line| line.unsent).sum();
    if unsent > 0 {
        warnings.push(format!(
            "{unsent} requests were due, but no client was free to send them. The cluster was slower than the rate, or needs \
             more clients."
        ));
    }
    for link in &results.round_trips {
        let difference = (link.measured_ms - link.wanted_ms).abs();
        if difference > 1.0 && difference > link.wanted_ms * 0.05 {
            warnings.push(format!(
                "The link {} - {} took {:.1} ms there and back, not {:.1} ms.",
                link.a, link.b, link.measured_ms, link.wanted_ms
            ));
        }
    }
    warnings
}

#[cfg(test)]
mod tests {
    use sterna_test_fake::{Fake, assert_contains};

    use super::*;

    #[tokio::test]
    async fn a_node_that_does_not_answer_is_named() {
        let silent = Fake::start(&[("eu", 1)]).await;
        let healthy = Fake::start(&[("us", 1)]).await;
        silent.stop("eu-1");

        let client = |fake: &Fake| Client::new(&fake.address()).unwrap();
        let nodes = [("eu-1", client(&silent)), ("us-1", client(&healthy))];
        let cut = Action::Cut(vec!["eu".to_owned()]);

        let mut warnings = Vec::new();
        change_link(&cut, &nodes, &mut warnings).await.unwrap();
        assert_eq!(conflicts(&nodes, &mut warnings).await, 2);

        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert_contains(&warnings[0], "eu-1 did not confirm the event `cut eu`");
        assert_contains(&warnings[1], "conflicts of node eu-1 are left out");
    }
}
