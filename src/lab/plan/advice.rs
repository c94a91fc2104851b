//! What follows from the figures of a plan.

use serde::Serialize;
use sterna_core::Consistency::{AllRegions, Regional, Strong};

use super::case::{Case, Figure, Operation};
use super::network::Network;
use super::protocol::Protocol;
use crate::round_trips::{RoundTrip, Source};

/// Strong keyspaces need shorter round trips.
const STRONG_RTT_MAX_MS: f64 = 400.0;

#[derive(Debug, Serialize)]
pub(super) struct Advice<'a> {
    /// The best leader of a strong keyspace, if all regions have equally many clients.
    pub(super) leader: &'a str,
    pub(super) sentences: Vec<String>,
    pub(super) command: String,
}

/// `None` if figures are missing.
pub(super) fn advice<'a>(
    network: &Network<'a>,
    protocol: Protocol,
    figures: &[Figure<'_>],
) -> Option<Advice<'a>> {
    let medians = |operation, level, other: Option<&str>| {
        let fits = |case: Case<'_>| {
            (case.operation, case.level) == (operation, level)
                && other.is_none_or(|it| it == case.other)
        };
        figures
            .iter()
            .filter(|it| fits(it.case))
            .map(|it| it.median_ms)
            .collect::<Option<Vec<f64>>>()
    };
    let slowest = |operation, level| {
        medians(operation, level, None)?
            .into_iter()
            .reduce(f64::max)
    };

    let mut levels = format!(
        "Keep the default level, regional, where you can: a write takes about {:.0} ms, and the farthest region shows it {:.0} ms later.",
        slowest(Operation::Write, Regional)?,
        slowest(Operation::Lag, protocol.lag_level())?,
    );
    if protocol.writes_at(AllRegions) {
        let (how, failure) = if protocol == Protocol::Redis {
            ("With STERNA.WAIT", "the wait times out")
        } else {
            ("At all_regions", "writes fail")
        };
        let ms = slowest(Operation::Write, AllRegions)?;
        levels += &format!(
            " {how}, the slowest region waits {ms:.0} ms, and {failure} while one is away."
        );
    }

    let mut sentences = vec![levels];
    if protocol.has_sessions() {
        sentences.push(format!(
            "For users who change regions, pass on the session token. Right after a write in the farthest one, a read waits {:.0} ms.",
            slowest(Operation::Session, Regional)?
        ));
    }

    let choices = network.regions.iter().map(|&leader| {
        let times = medians(Operation::Write, Strong, Some(leader))?;
        Some((leader, mean(&times), times.into_iter().reduce(f64::max)?))
    });
    let mut choices: Vec<_> = choices.collect::<Option<_>>()?;
    choices.sort_by(|a, b| a.1.total_cmp(&b.1));
    let &[(leader, average, worst), (second, second_average, _)] = choices.first_chunk()?;
    sentences.push(format!(
        "Let {leader} lead your locks: a strong write then takes {average:.0} ms on average over the regions, and {worst:.0} ms in the \
         farthest. With {second}, the average is {second_average:.0} ms. If one region has most clients, choose by its column instead."
    ));

    let others = Vec::from_iter(network.regions.iter().copied().filter(|it| *it != leader));
    let mut successors = Vec::from_iter(others.iter().map(|&next| {
        let ways = Vec::from_iter(others.iter().map(|client| network.rtt(client, next)));
        let majority = network.majority(next, Some(leader));
        (next, majority.map(|ms| ms + mean(&ways)))
    }));
    successors.sort_by(|a, b| a.1.unwrap_or_default().total_cmp(&b.1.unwrap_or_default()));
    sentences.push(match successors.first()? {
        (next, Some(ms)) => format!("If {leader} is lost and {next} takes over, the round trips alone make the average {ms:.0} ms."),
        (_, None) => "With two regions, a strong keyspace stops when either is lost. Add a third; one node is enough.".to_owned(),
    });
    let trips = &network.round_trips;
    for RoundTrip { a, b, .. } in trips.iter().filter(|it| it.ms >= STRONG_RTT_MAX_MS) {
        sentences.push(format!("{a} and {b} are too far apart for one strong keyspace: take one out of the command below."));
    }
    if trips.iter().any(|it| it.source == Source::Distance) {
        sentences.push(
            "Estimated round trips can be 40 % off. Before you decide, give your own with --rtt."
                .to_owned(),
        );
    }

    let rest = Vec::from_iter(successors.iter().map(|it| it.0)).join(",");
    let replication = network.replication();
    let kind = match protocol {
        Protocol::Http | Protocol::Redis => "--redis",
        Protocol::Dynamodb => "--tables",
    };
    let command = format!(
        "sterna keyspace create locks {kind} --strong --replication {replication} --regions {leader},{rest}"
    );
    Some(Advice {
        leader,
        sentences,
        command,
    })
}

fn mean(times: &[f64]) -> f64 {
    times.iter().sum::<f64>() / times.len() as f64
}
