//! Limits, blame and advice, for regions that lie on a line.

use std::collections::BTreeMap;

use serde_json::json;
use sterna_core::Consistency;
use sterna_placement::Topology;

use super::case::{Case, Figure, Operation, rounds};
use super::network::Network;
use super::{REGIONS_MAX, advice};
use crate::round_trips::{RoundTrip, Source};

/// Regions `a`, `b` and so on at these positions, in milliseconds.
fn line(positions: &[u16]) -> Network<'static> {
    let regions = Vec::from_iter("a b c d e f g h i j".split(' ').take(positions.len()));
    let pairs = (0..regions.len()).flat_map(|b| (0..b).map(move |a| (a, b)));
    let round_trips = pairs.map(|(a, b)| RoundTrip {
        a: regions[a].to_owned(),
        b: regions[b].to_owned(),
        ms: (positions[b] - positions[a]).into(),
        source: Source::Given,
    });
    Network {
        round_trips: round_trips.collect(),
        regions,
    }
}

fn at_their_limits<'a>(network: &Network<'a>) -> Vec<Figure<'a>> {
    let cases = rounds(&network.regions).into_iter().flatten();
    cases
        .map(|case| case.figure(vec![case.limit_ms(network)], network, &BTreeMap::new()))
        .collect()
}

#[test]
fn the_advice_names_the_best_leader_and_its_successor() {
    for (positions, order, words) in [
        (
            &[0, 20, 120][..],
            "b,a",
            "60 ms on average over the regions, and 120 ms",
        ),
        // `c` is nearer to the clients, but `b` to a majority.
        (&[0, 30, 60, 200, 300], "b,c", "130 ms on average"),
        (&[0, 50], "a,b", "Add a third"),
        (&[0, 100, 450], "b,a", "a and c are too far apart"),
    ] {
        let network = line(positions);
        let advice = advice::advice(&network, &at_their_limits(&network)).unwrap();
        assert!(
            advice.command.contains(&format!("--regions {order}")),
            "{advice:?}"
        );
        assert!(advice.sentences.concat().contains(words), "{advice:?}");
    }
}

#[test]
fn failed_requests_make_no_leader_look_good() {
    let network = line(&[0, 20, 120]);
    let mut figures = at_their_limits(&network);
    figures
        .iter_mut()
        .rfind(|it| it.case.level == Consistency::Strong)
        .unwrap()
        .median_ms = None;
    assert!(advice::advice(&network, &figures).is_none());
}

#[test]
fn a_stage_is_blamed_for_what_it_adds_to_its_limit() {
    let case = Case {
        region: "c",
        operation: Operation::Write,
        level: Consistency::Strong,
        other: "b",
    };
    let stage = |ms: u64| json!({"count": 2, "micros": ms * 2000});
    let stages =
        json!({"c": {"forwarding": stage(100), "committing": stage(20), "applying": stage(25)}});
    let (network, stages) = (line(&[0, 20, 120]), serde_json::from_value(stages).unwrap());
    let blame = |ms| case.figure(vec![ms], &network, &stages).blame;
    assert_eq!(blame(131.0), None);
    assert_eq!(blame(150.0), Some(("applying", 25.0)));
    assert_eq!(blame(200.0), Some(("serving", 55.0)));
}

#[test]
fn any_allowed_number_of_regions_makes_a_topology() {
    for count in 2..=REGIONS_MAX {
        let topology = Topology::parse("plan", &line(&vec![0; count]).topology()).unwrap();
        assert_eq!(topology.nodes().count(), 3 * count);
    }
}

#[test]
fn only_an_option_for_the_traffic_requires_it() {
    use clap::Parser;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        plan: super::PlanArgs,
    }
    let parse = |line: &str| Command::parse_from(line.split(' ')).plan;

    assert!(!parse("plan london paris --seconds 5").requires_traffic());
    assert!(parse("plan london paris --writes 100").requires_traffic());
    assert!(parse("plan london paris --zone-price 0").requires_traffic());
}
