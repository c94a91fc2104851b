//! Limits, percentiles, blame and advice, for regions that lie on a line.

use std::collections::BTreeMap;

use clap::Parser;
use serde_json::json;
use sterna_core::Consistency;
use sterna_placement::Topology;

use super::case::{Case, Figure, Operation, rounds};
use super::network::Network;
use super::pace::{P99_SAMPLES_MIN, Pace};
use super::protocol::Protocol::{self, Dynamodb, Http, Redis};
use super::{PlanArgs, REGIONS_MAX, advice, figures};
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

fn at_their_limits<'a>(network: &Network<'a>, protocol: Protocol) -> Vec<Figure<'a>> {
    let cases = rounds(&network.regions, protocol).into_iter().flatten();
    cases
        .map(|case| case.figure(vec![case.limit_ms(network)], network, &BTreeMap::new()))
        .collect()
}

fn parse(line: &str) -> Result<PlanArgs, clap::Error> {
    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        plan: PlanArgs,
    }

    Command::try_parse_from(line.split(' ')).map(|it| it.plan)
}

/// The regional write of a region, with the times 1 to `samples` in falling order.
fn figure_of(region: &'static str, samples: usize) -> Figure<'static> {
    let case = Case {
        region,
        operation: Operation::Write,
        level: Consistency::Regional,
        other: region,
    };
    let times = (1..=samples).rev().map(|ms| ms as f64);
    case.figure(times.collect(), &line(&[0, 20]), &BTreeMap::new())
}

#[test]
fn a_p99_needs_enough_samples() {
    assert_eq!(figure_of("a", 0).p99_ms, None);
    assert_eq!(figure_of("a", P99_SAMPLES_MIN - 1).p99_ms, None);
    assert_eq!(figure_of("a", P99_SAMPLES_MIN).p99_ms, Some(297.0));
    assert_eq!(figure_of("a", 1_001).p99_ms, Some(991.0));
}

#[test]
fn the_table_has_a_p99_only_where_a_figure_has_one() {
    let print = |a, b| {
        let mut out = Vec::new();
        let round = [figure_of("a", a), figure_of("b", b)];
        figures::print(&["a", "b"], &round, &mut out).unwrap();
        String::from_utf8(out).unwrap()
    };

    let all = print(300, 300);
    let (medians, p99s) = all.split_once("p99 ms").unwrap();
    assert_eq!(medians.matches("151.0 (0.0)").count(), 2, "{all}");
    assert_eq!(p99s.matches("297.0").count(), 2, "{all}");
    assert!(all.ends_with("at least 300 samples.\n"), "{all}");

    let some = print(300, 299);
    assert_eq!(some.matches("297.0").count(), 1, "{some}");

    let none = print(299, 299);
    assert!(
        none.contains("median ms") && !none.contains("p99 ms"),
        "{none}"
    );
    assert!(none.contains("299 samples. A p99 needs 300"), "{none}");
}

#[test]
fn the_default_takes_as_long_as_in_earlier_releases_and_a_p99_longer() {
    let rounds = rounds(&line(&[0; 3]).regions, Http);
    let figures = rounds.iter().flatten().count();
    let pace = |line| {
        let pace = parse(line).unwrap().pace(figures);
        (pace.samples, pace.time(figures).as_secs())
    };

    assert_eq!(pace("plan a b c"), (56, 89));
    assert_eq!(pace("plan a b c --samples 300"), (P99_SAMPLES_MIN, 288));
}

#[test]
fn the_user_gives_either_the_time_or_the_samples() {
    let pace = |line| parse(line).map(|plan| plan.pace(48)).ok();
    let at = |samples, rate| Some(Pace { samples, rate });

    assert_eq!(pace("plan a b --seconds 90"), at(56, 30.0));
    assert_eq!(pace("plan a b --seconds 0"), at(3, 30.0));
    assert_eq!(pace("plan a b --samples 3"), at(3, 50.0));
    assert_eq!(pace("plan a b --samples 2"), None);
    assert_eq!(pace("plan a b --samples 300 --seconds 90"), None);
}

#[test]
fn the_advice_names_only_what_the_protocol_has() {
    let network = line(&[0, 20, 120]);
    let words = ["all_regions", "STERNA.WAIT", "session", "--tables"];

    for (protocol, wanted) in [
        (Http, [true, false, true, false]),
        (Redis, [false, true, true, false]),
        (Dynamodb, [false, false, false, true]),
    ] {
        let figures = at_their_limits(&network, protocol);
        let advice = advice::advice(&network, protocol, &figures).unwrap();
        let text = advice.sentences.concat() + &advice.command;
        assert_eq!(words.map(|word| text.contains(word)), wanted, "{text}");
    }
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
        let advice = advice::advice(&network, Http, &at_their_limits(&network, Http)).unwrap();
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
    let mut figures = at_their_limits(&network, Http);
    figures
        .iter_mut()
        .rfind(|it| it.case.level == Consistency::Strong)
        .unwrap()
        .median_ms = None;
    assert!(advice::advice(&network, Http, &figures).is_none());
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
        for protocol in [Http, Redis, Dynamodb] {
            let text = line(&vec![0; count]).topology(protocol);
            let topology = Topology::parse("plan", &text).unwrap();
            assert_eq!(topology.nodes().count(), 3 * count);
        }
    }
}
