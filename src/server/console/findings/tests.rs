//! Findings for reports that are changed by hand. Outages of real nodes are in `tests/process/crash/cluster_state.rs`.

use std::collections::BTreeMap;

use sterna_control::NoAnswer;
use sterna_core::node::{
    CatchUpStage, CatchUpView, Contention, CopyPause, Harm, MissingState, RestartCause,
};
use sterna_core::replicate::{Stall, StallCause};
use sterna_core::{CLUSTER_VERSION, KeyspaceId, NodeId, PartitionId, RegionId};
use sterna_placement::{AccessToken, ChangeEntry, Permission, Placement, Revision};
use sterna_wire::Blob;

use crate::api::Caller;
use crate::metrics::{Backlog, ExpiringToken};
use crate::node::PeerAnswer;

use super::super::Visible;
use super::super::contention::RecentContention;
use super::super::healing::{node_health, region_warnings, spares};
use super::super::links::links;
use super::super::recorder::Sample;
use super::super::report::{FlowReport, RegionReport, Report};
use super::super::survey::Survey;
use super::{Cluster, findings};

type Answers = BTreeMap<&'static str, Result<Report, NoAnswer>>;

const NODES: [&str; 9] = [
    "us-east-1",
    "us-east-2",
    "us-east-3",
    "eu-west-1",
    "eu-west-2",
    "eu-west-3",
    "ap-northeast-1",
    "ap-northeast-2",
    "ap-northeast-3",
];

/// The findings, each as `severity kind: summary`, after a change to the answers of a healthy cluster.
fn found_at(cluster_version: u16, change: impl FnOnce(&mut Answers)) -> Vec<String> {
    with_cluster(cluster_version, change, |cluster| {
        let all = findings(cluster, &links(cluster.topology, cluster.survey)).into_iter();
        all.map(|one| format!("{:?} {}: {}", one.severity, one.kind, one.summary))
            .collect()
    })
}

fn found(change: impl FnOnce(&mut Answers)) -> Vec<String> {
    found_at(CLUSTER_VERSION, change)
}

fn with_cluster<T>(
    cluster_version: u16,
    change: impl FnOnce(&mut Answers),
    look: impl FnOnce(&Cluster<'_>) -> T,
) -> T {
    with_keyspaces("", cluster_version, change, look)
}

/// `keyspaces` is added to the topology file.
fn with_keyspaces<T>(
    keyspaces: &str,
    cluster_version: u16,
    change: impl FnOnce(&mut Answers),
    look: impl FnOnce(&Cluster<'_>) -> T,
) -> T {
    let text = include_str!("../../../../regions/local.toml").to_owned() + keyspaces;
    let revision = Revision::first("local.toml", &text)
        .unwrap()
        .with_version(cluster_version);
    let topology = std::sync::Arc::new(revision.topology().unwrap());
    let healthy = || {
        let mut report = Report::default();
        (report.state.version, report.state.known_version) = ("1.0".to_owned(), CLUSTER_VERSION);
        report.peers = NODES.map(|name| (NodeId::of(name), 1000)).into();
        let regions = topology.regions.iter().map(|region| RegionReport {
            region: region.id,
            is_heard: true,
            lag_ms: Some(80),
            backlog: 0,
            keyspaces: Vec::new(),
        });
        report.regions = regions.collect();
        Ok(report)
    };
    let mut answers: Answers = NODES.map(|name| (name, healthy())).into();
    change(&mut answers);
    let mut survey = Survey::default();
    for (name, answer) in answers {
        survey.on_answer(
            NodeId::of(name),
            answer.map(|value| PeerAnswer { value, via: None }),
        );
    }
    let layout = revision.layout(&topology, NodeId::of("us-east-1"));
    let revision = std::sync::Arc::new(revision);
    let cluster = Cluster {
        census: survey.census(std::sync::Arc::clone(&revision), &topology, &layout),
        topology: &topology,
        placement: &Placement::new(&topology),
        revision,
        me: NodeId::of("us-east-1"),
        survey: &survey,
        visible: &Visible::new(&topology, &Caller::Anybody),
    };
    look(&cluster)
}

/// The reports of the nodes whose names begin with `prefix`.
fn reports<'a>(answers: &'a mut Answers, prefix: &'a str) -> impl Iterator<Item = &'a mut Report> {
    let matching = answers
        .iter_mut()
        .filter(move |(name, _)| name.starts_with(prefix));
    matching.filter_map(|(_, answer)| answer.as_mut().ok())
}

fn kill(answers: &mut Answers, names: &[&'static str]) {
    for name in names {
        answers.insert(name, Err(NoAnswer::Unreachable));
        reports(answers, "")
            .for_each(|report| report.peers.retain(|(peer, _)| *peer != NodeId::of(name)));
    }
}

fn set_lag(answers: &mut Answers, is_heard: bool) {
    for seen in reports(answers, "eu").flat_map(|report| &mut report.regions) {
        if seen.region == RegionId::of("us-east") {
            (seen.lag_ms, seen.is_heard) = (Some(12_300), is_heard);
        }
    }
}

/// Gives each node of us-east a backlog for eu-west, with this history.
fn set_backlog(answers: &mut Answers, history: [u64; 7]) {
    set_lag(answers, true);
    for other in reports(answers, "us").flat_map(|report| &mut report.regions) {
        if other.region == RegionId::of("eu-west") {
            let backlog = Backlog {
                changes: 1,
                bytes: history[0],
                history,
                sent: [100; 7],
            };
            let flow = FlowReport {
                backlog,
                ..FlowReport::default()
            };
            other.keyspaces = vec![(KeyspaceId::of("default"), flow)];
        }
    }
}

#[test]
fn writes_that_outrun_a_link_are_named() {
    assert_eq!(
        found(|answers| set_backlog(answers, [900, 800, 700, 600, 500, 400, 300])),
        [
            "Warning link_outrun: Writes in us-east outrun the link to eu-west.",
            "Warning region_behind: Region eu-west is 12 s behind us-east."
        ]
    );
}

#[test]
fn a_region_that_merges_a_backlog_is_named_instead_of_its_link() {
    for (region, findings_count, words) in [
        ("us-east", 1, "sends its own writes to it afterwards."),
        ("eu-west", 2, "scans of it wait there."),
    ] {
        let change = |answers: &mut Answers| {
            set_backlog(answers, [900, 800, 700, 600, 500, 400, 300]);
            for report in reports(answers, region) {
                report.revealing = vec![KeyspaceId::of("default")];
            }
        };

        with_cluster(CLUSTER_VERSION, change, |cluster| {
            let found = findings(cluster, &links(cluster.topology, cluster.survey));
            assert_eq!(found.len(), findings_count, "{found:?}");
            assert!(
                found.iter().any(|it| it.advice.ends_with(words)),
                "{found:?}"
            );
        });
    }
}

#[test]
fn a_region_that_catches_up_has_a_time_left_for_the_backlog_of_all_senders() {
    let change = |answers: &mut Answers| set_backlog(answers, [700, 800, 900, 0, 0, 0, 0]);
    with_cluster(CLUSTER_VERSION, change, |cluster| {
        let links = links(cluster.topology, cluster.survey);
        assert_eq!(
            links[0].a_to_b.keyspaces[0].progress.backlog_bytes,
            Some(2100)
        );
        assert!(links[0].b_to_a.keyspaces.is_empty());

        let found = findings(cluster, &links);
        assert!(found[0].advice.ends_with("in 35 seconds."), "{found:?}");
    });
}

#[test]
fn a_stall_names_its_partitions_and_its_cause() {
    let change = |answers: &mut Answers| {
        for (index, report) in (0..).zip(reports(answers, "eu-west")) {
            let keyspace = KeyspaceId::of("default");
            let stall = Stall {
                seconds: 30 + u64::from(index),
                cause: StallCause::Clock,
            };
            report.stalls = vec![(
                RegionId::of("us-east"),
                PartitionId { keyspace, index },
                stall,
            )];
        }
    };

    with_cluster(CLUSTER_VERSION, change, |cluster| {
        let found = findings(cluster, &[]);
        assert_eq!(
            found[0].summary,
            "Replication from us-east to eu-west has made no progress for 32 s in partitions default/0, default/1, default/2."
        );
        assert!(found[0].advice.contains("clocks in eu-west"), "{found:?}");
    });
}

#[test]
fn a_node_that_slows_its_writes_says_by_how_much_and_why() {
    let change = |answers: &mut Answers| {
        for report in reports(answers, "eu-west") {
            report.slowdown = Some(crate::console::report::Slowdown {
                debt_bytes: 2 << 30,
                bytes_per_second: 16 << 20,
            });
        }
    };

    with_cluster(CLUSTER_VERSION, change, |cluster| {
        let found = findings(cluster, &[]);
        assert_eq!(found[0].kind, "writes_slowed");
        assert!(
            found[0]
                .summary
                .contains("to 16 MiB a second, because 2048 MiB"),
            "{found:?}"
        );
    });
}

#[test]
fn an_outage_is_named_once() {
    assert_eq!(found(|_| {}), [""; 0]);
    for (down, expected) in [
        (
            &NODES[3..4],
            "Warning node_unreachable: Node eu-west-1 does not answer.",
        ),
        (
            &NODES[3..5],
            "Critical no_majority: Region eu-west has no majority: no answer from eu-west-1, eu-west-2.",
        ),
        (
            &NODES[3..6],
            "Critical region_unreachable: Region eu-west is down or cut off.",
        ),
        (
            &NODES[1..],
            "Critical cut_off: Node us-east-1 reaches no other node.",
        ),
    ] {
        assert_eq!(found(|answers| kill(answers, down)), [expected]);
    }
}

fn lead_strong(answers: &mut Answers, node: &str) {
    let led = (KeyspaceId::of_strong("strong"), PartitionId::ONLY);
    reports(answers, node).for_each(|report| report.strong_leading.push(led));
}

#[test]
fn a_strong_keyspace_is_named_without_a_majority_or_with_a_leader_elsewhere() {
    assert_eq!(found(|it| lead_strong(it, "us-east-2")), [""; 0]);
    assert_eq!(
        found(|it| lead_strong(it, "eu-west-2")),
        [
            "Info strong_leader_elsewhere: The strong keyspace `strong` is led from eu-west, not from us-east."
        ]
    );
    assert_eq!(
        found(|it| kill(it, &NODES[3..])),
        [
            "Critical cut_off: Region us-east reaches no other region.",
            "Critical strong_no_majority: The strong keyspace `strong` has no majority here: no answer from eu-west-1, eu-west-2, eu-west-3 and 3 more."
        ]
    );
    let has_none = |down| {
        found(|it| kill(it, down))
            .concat()
            .contains("strong_no_majority")
    };
    assert!(!has_none(&NODES[5..]) && has_none(&NODES[4..]));
}

#[test]
fn a_strong_write_costs_the_way_to_the_leader_and_to_a_majority() {
    // `us_eu` is the round trip between those two regions, unless their link is cut.
    let costs = |us_eu: Option<u64>, down: &[&'static str]| {
        let change = |answers: &mut Answers| {
            for from in NODES {
                let peers = NODES.iter().filter_map(|to| {
                    let ms = match (from.min(to).get(..2)?, from.max(to).get(..2)?) {
                        ("eu", "us") => us_eu?,
                        ("ap", "us") => 150,
                        ("ap", "eu") => 200,
                        _ => 1,
                    };
                    Some((NodeId::of(to), ms * 1000))
                });
                reports(answers, from).next().unwrap().peers = peers.collect();
            }
            lead_strong(answers, "us-east-1");
            kill(answers, down);
        };
        with_cluster(CLUSTER_VERSION, change, |cluster| {
            let regions =
                cluster.strong_regions(cluster.topology.keyspace_named("strong").unwrap());
            regions.iter().map(|it| it.write_ms).collect::<Vec<_>>()
        })
    };
    assert_eq!(costs(Some(70), &[]), [70.0, 140.0, 220.0].map(Some));
    assert_eq!(costs(None, &[]), [150.0, 500.0, 300.0].map(Some));
    assert_eq!(
        costs(Some(70), &NODES[3..6]),
        [Some(150.0), None, Some(300.0)]
    );
    assert_eq!(costs(Some(70), &NODES[4..]), [None; 3]);
}

#[test]
fn a_slow_region_is_not_called_down() {
    let slow = found(|answers| {
        for name in &NODES[3..6] {
            answers.insert(name, Err(NoAnswer::Unreachable));
        }
    });
    assert_eq!(
        slow,
        [
            "Warning region_unreachable: Region eu-west is connected, but does not answer within a second."
        ]
    );
}

#[test]
fn lag_is_named_with_its_direction() {
    assert_eq!(
        found(|answers| set_lag(answers, true)),
        ["Warning region_behind: Region eu-west is 12 s behind us-east."]
    );
    assert_eq!(
        found(|answers| set_lag(answers, false)),
        [
            "Critical link_one_way: Region us-east hears eu-west, but eu-west has not heard us-east for 12 s."
        ]
    );
}

#[test]
fn disks_certificates_and_clocks_are_named_with_the_worst_first() {
    let all = found(|answers| {
        reports(answers, "us-east-1")
            .for_each(|report| report.state.disk_free_bytes = Some(1500 << 20));
        reports(answers, "eu-west-1").for_each(|report| {
            report.state.disk_free_bytes = Some(500 << 20);
            report.state.not_ready.push("the disk".to_owned());
            report
                .warnings
                .insert("certificate".to_owned(), "renew it".to_owned());
        });
        for report in reports(answers, "") {
            report.warnings.insert("clocks".into(), "set them".into());
        }
    });
    assert_eq!(
        all,
        [
            "Critical disk_low: The disk of eu-west-1 is nearly full: 500 MiB are free.",
            "Warning disk_low: The disk of us-east-1 is nearly full: 1500 MiB are free.",
            "Warning certificate_expiring: A certificate must be renewed, according to eu-west-1.",
            "Warning clock_offset: Clocks differ, according to us-east-1, us-east-2, us-east-3 and 6 more.",
        ]
    );
}

#[test]
fn the_nodes_of_each_release_are_named() {
    let mixed = found_at(CLUSTER_VERSION - 1, |answers| {
        for name in &NODES[1..] {
            let report = answers.get_mut(name).unwrap().as_mut().unwrap();
            report.state.version = "0.9".to_owned();
        }
    });
    assert_eq!(
        mixed,
        [
            "Info mixed_versions: The nodes run different releases: 0.9 on us-east-2, us-east-3, eu-west-1 and 5 more; 1.0 on us-east-1."
        ]
    );
    assert!(
        found_at(CLUSTER_VERSION - 1, |_| {})[0]
            .starts_with("Info upgrade_unfinished: The upgrade is not finished: 9 of 9")
    );
}

#[test]
fn errors_of_clients_are_named_unless_a_full_keyspace_explains_them() {
    let cache = with_cluster(
        CLUSTER_VERSION,
        |_| {},
        |it| it.topology.keyspace_named("cache").unwrap().id,
    );
    for (fill, kind, errors, expected) in [
        (89, "unavailable", 5, ""),
        (0, "redirected", 50, ""),
        (0, "denied", 25, ""),
        (
            0,
            "denied",
            50,
            "Warning redis_errors: 50 % of the Redis commands in eu-west get an error of the kind `denied`.",
        ),
        (
            0,
            "unavailable",
            120,
            "Critical requests_fail: 100 % of the requests in eu-west fail.",
        ),
        (
            90,
            "full",
            0,
            "Warning keyspace_nearly_full: Keyspace `cache` is 90 % full, and will refuse writes at 100 %.",
        ),
        (
            100,
            "full",
            50,
            "Critical keyspace_full: Keyspace `cache` is full, and refuses writes.",
        ),
    ] {
        let all = found(|answers| {
            let mut sample = Sample::default();
            sample.redis.requests = 100;
            sample.redis.errors = errors * u64::from(crate::metrics::FAILURES.contains(&kind));
            sample.redis_errors.insert(kind.to_owned(), errors);
            let report = reports(answers, "eu").next().unwrap();
            (report.samples, report.fill_percent) = (vec![sample], vec![(cache, fill)]);
        });
        assert_eq!(all.concat(), expected);
    }
}

#[test]
fn another_cluster_explains_only_the_silence_of_its_own_nodes() {
    // The second half of each row has the findings that lead to the runbook.
    for (foreign, wanted) in [
        (&NODES[3..5], ["cluster_split", "no_majority"]),
        (&NODES[1..], ["cluster_split", "cut_off"]),
    ] {
        let split = |answers: &mut Answers| {
            kill(answers, foreign);
            kill(answers, &["ap-northeast-1"]);
            for report in reports(answers, "") {
                report.warnings = [("apart".to_owned(), "see recovery.md".to_owned())].into();
                report.apart_from = foreign.iter().map(|name| (*name).to_owned()).collect();
            }
        };

        let all = with_cluster(CLUSTER_VERSION, split, |cluster| findings(cluster, &[]));
        let explained = all.iter().filter(|it| it.advice.contains("recovery.md"));
        assert_eq!(Vec::from_iter(explained.map(|it| it.kind)), wanted);
    }
}

#[test]
fn only_lasting_collisions_outside_of_caches_are_reported() {
    let at_all_nodes = |keyspace, overwritten, taken_twice, steps| {
        let recent = RecentContention {
            keyspace: KeyspaceId::of(keyspace),
            counts: Contention {
                overwritten,
                taken_twice,
                won_twice: 0,
            },
            steps,
        };
        found(|answers| reports(answers, "").for_each(|it| it.contention.push(recent)))
    };

    assert_eq!(
        at_all_nodes("default", 4, 0, 0b10101),
        [
            "Warning writes_overwritten: Regions keep overwriting each other's keys or fields in keyspace `default`: at least 12 times in the last minute."
        ]
    );
    assert!(at_all_nodes("redis", 4, 4, 0b111)[0].contains("items_taken_twice"));

    assert!(at_all_nodes("redis", 3, 0, 0b111).is_empty());
    assert!(at_all_nodes("redis", 900, 900, 0b110).is_empty());
    assert!(at_all_nodes("cache", 900, 900, 0b111).is_empty());
}

#[test]
fn paused_copies_say_how_much_space_they_need() {
    let paused = |index, needed_bytes, is_deleted| {
        let keyspace = KeyspaceId::of("default");
        let view = CatchUpView {
            pause: Some(CopyPause {
                needed_bytes,
                is_deleted,
            }),
            ..CatchUpView::default()
        };
        (PartitionId { keyspace, index }, view)
    };
    let change = |answers: &mut Answers| {
        for report in reports(answers, "eu-west-1") {
            report.catching_up = vec![paused(0, 1 << 20, false), paused(1, 2 << 30, true)];
        }
    };

    with_cluster(CLUSTER_VERSION, change, |cluster| {
        let found = findings(cluster, &[]);
        assert_eq!(found[0].kind, "copy_paused");
        assert_eq!(
            found[0].summary,
            "Node eu-west-1 has paused the copies of 2 replicas for lack of disk space. It has deleted an unfinished copy."
        );
        assert!(found[0].advice.contains("when about 2.15 GB are free"));
    });
}

#[test]
fn a_copy_that_began_again_says_why_and_what_helps() {
    let copy = CatchUpView {
        stage: CatchUpStage::Copying,
        copied_bytes: 1_000_000_000,
        total_bytes: Some(5_000_000_000),
        seconds_left: Some(240),
        restarts: 2,
        restart_cause: Some(RestartCause::LogTooShort),
        is_stuck: true,
        ..CatchUpView::default()
    };
    let partition = PartitionId {
        keyspace: KeyspaceId::of("default"),
        index: 1,
    };
    let change = |answers: &mut Answers| {
        for report in reports(answers, "eu-west-1") {
            report.catching_up = vec![(partition, copy)];
        }
    };

    with_cluster(CLUSTER_VERSION, change, |cluster| {
        let found = findings(cluster, &[]);
        assert_eq!(found[0].kind, "replica_stuck");
        assert_eq!(
            found[0].summary,
            "Node eu-west-1 has copied 1.00 GB of about 5.00 GB of default/1, and needs about 4 minutes more. The copy began again 2 \
             times, the last time because the other nodes could not keep all that was written meanwhile."
        );
        assert!(found[0].advice.contains("`raft_archive_bytes_max`"));
    });

    let without_sender = |answers: &mut Answers| {
        change(answers);
        kill(answers, &["eu-west-2"]);
    };
    with_cluster(CLUSTER_VERSION, without_sender, |cluster| {
        let found = findings(cluster, &[]);
        assert!(
            found
                .iter()
                .any(|it| it.advice.contains("refuse clients without eu-west-2")),
            "{found:?}"
        );
    });
}

#[test]
fn a_replica_that_has_kept_its_log_counts_and_says_if_it_has_no_source() {
    let partition = PartitionId {
        keyspace: KeyspaceId::of("default"),
        index: 1,
    };
    let cases = [
        (
            MissingState::HasSource,
            &["eu-west-2"][..],
            "It counts towards the majority",
        ),
        (
            MissingState::LacksSource,
            &["eu-west-2"],
            "The data may be on eu-west-2.",
        ),
        (
            MissingState::LacksSource,
            &[],
            "waits for a node that has it. If that lasts",
        ),
    ];

    for (state, down, wanted) in cases {
        let copy = CatchUpView {
            missing_state: Some(state),
            ..CatchUpView::default()
        };
        let change = |answers: &mut Answers| {
            for report in reports(answers, "eu-west-1") {
                report.catching_up = vec![(partition, copy)];
            }
            kill(answers, down);
        };

        with_cluster(CLUSTER_VERSION, change, |cluster| {
            let found = findings(cluster, &[]);
            let found = found.iter().find(|it| it.kind == "replica_behind").unwrap();
            let text = format!("{} {}", found.summary, found.advice);
            assert!(text.contains(wanted), "{text}");
        });
    }
}

#[test]
fn all_slow_disks_and_the_nodes_that_shed_load_are_named() {
    let found = found(|answers| {
        for (node, topic) in NODES
            .into_iter()
            .zip(["slow disk", "slow disk", "overload"])
        {
            let report = answers.get_mut(node).unwrap().as_mut().unwrap();
            report.warnings.insert(topic.to_owned(), "why".to_owned());
        }
    });

    let wanted = [
        "Warning load_shed: Clients write too much, according to us-east-3.",
        "Warning disk_slow: Syncs take 100 ms or more on us-east-1, us-east-2.",
    ];
    assert_eq!(found, wanted);
}

#[test]
fn a_rare_race_for_a_lock_names_its_key_to_those_who_may_read_it() {
    let summaries = |won_twice, permission, prefix: &str| {
        let race = |answers: &mut Answers| {
            let report = reports(answers, "eu-west-1").next().unwrap();
            let keyspace = KeyspaceId::of("redis");
            let counts = Contention {
                won_twice,
                ..Contention::default()
            };
            report.contention.push(RecentContention {
                keyspace,
                counts,
                steps: 0b1,
            });
            report
                .contended_keys
                .push((keyspace, Harm::WonTwice, Blob("lock\n".into())));
        };
        let token = AccessToken {
            permissions: [permission].into(),
            prefix: Some(prefix.to_owned()),
            ..AccessToken::default()
        };
        let caller = &Caller::Token("ada".to_owned(), Box::new(token));

        with_cluster(CLUSTER_VERSION, race, |cluster| {
            let revision = std::sync::Arc::clone(&cluster.revision);
            let found = findings(
                &Cluster {
                    revision,
                    visible: &Visible::new(&cluster.visible.topology, caller),
                    census: cluster.census.clone(),
                    ..*cluster
                },
                &[],
            );
            String::from_iter(found.into_iter().map(|it| it.summary))
        })
    };

    assert!(summaries(3, Permission::Read, "lo").ends_with(r#"for example in "lock\n"."#));
    assert!(summaries(3, Permission::Read, "x").ends_with("in the last minute."));
    assert!(summaries(3, Permission::Write, "lo").ends_with("in the last minute."));
    assert!(summaries(1, Permission::Read, "lo").contains("at least once"));
    assert_eq!(summaries(0, Permission::Read, "lo"), "");
}

#[test]
fn an_expiring_token_is_one_finding_for_all_its_nodes() {
    let token = |name: &str, expires_ms| ExpiringToken {
        expires_ms,
        name: name.to_owned(),
    };
    let found = found(|answers| {
        reports(answers, "eu").for_each(|it| it.expiring_tokens.push(token("shop", 60_000)));
        reports(answers, "us-east-2").for_each(|it| it.expiring_tokens.push(token("old", 0)));
    });

    let expected = [
        "Critical token_expiring: The access token `old` has expired at 1970-01-01T00:00:00.000Z, and clients of us-east-2 still use it.",
        "Warning token_expiring: The access token `shop` expires at 1970-01-01T00:01:00.000Z, and clients of eu-west-1, eu-west-2, \
         eu-west-3 still use it.",
    ];
    assert_eq!(found, expected);
}

#[test]
fn a_dead_region_is_named_with_the_keyspaces_that_no_other_has() {
    let keyspaces = "\n[[keyspace]]\nname = 'local'\nmerge = 'lww'\nregions = ['eu-west']\n\
                     [[keyspace]]\nname = 'abroad'\nmerge = 'lww'\nregions = ['eu-west', 'ap-northeast']\n";

    for (down, regions, named) in [
        (&NODES[3..6], 1, "`local`."),
        (&NODES[3..], 2, "`abroad`, `local`."),
    ] {
        let named = format!("No region that answers has a copy of {named}");
        let look = |cluster: &Cluster<'_>| {
            let advice = &findings(cluster, &[])[0].advice;
            assert!(advice.starts_with(&named), "{advice}");

            let warnings = region_warnings(cluster);
            assert_eq!(warnings.len(), regions);
            let is_named = |it: &String| it.contains("eu-west") && it.ends_with(&named);
            assert!(warnings.iter().any(is_named), "{warnings:?}");
        };
        with_keyspaces(keyspaces, CLUSTER_VERSION, |it| kill(it, down), look);
    }

    let one_down = |answers: &mut Answers| kill(answers, &NODES[3..4]);
    assert!(with_cluster(CLUSTER_VERSION, one_down, region_warnings).is_empty());
}

#[test]
fn a_refusal_to_stop_names_the_node_and_the_dead_one() {
    let health = with_cluster(
        CLUSTER_VERSION,
        |answers| kill(answers, &["eu-west-1"]),
        |cluster| node_health(cluster, cluster.topology.node_named("eu-west-2").unwrap()),
    );
    assert!(health.why_not.unwrap().starts_with("Without eu-west-2, "));
    assert_eq!(health.waits_for, ["eu-west-1"]);
}

#[test]
fn each_twin_is_named_once() {
    let found = found(|answers| {
        for (node, text) in [
            ("us-east-1", "a"),
            ("us-east-2", "a; b"),
            ("us-east-3", "c"),
        ] {
            for report in reports(answers, node) {
                report
                    .warnings
                    .extend([("twin".to_owned(), text.to_owned())]);
            }
        }
    });

    let reporters = ["us-east-1, us-east-2", "us-east-2", "us-east-3"];
    let finding =
        |it| format!("Warning node_twin: A replaced machine has started, according to {it}.");
    assert_eq!(found, reporters.map(finding));
}

#[test]
fn a_token_for_one_keyspace_learns_nothing_of_the_others() {
    let hidden = "[[keyspace]]\nname = \"payroll\"\nmerge = \"lww\"\n";
    let keyspace = KeyspaceId::of("payroll");
    let partition = PartitionId { keyspace, index: 0 };
    let trouble = |answers: &mut Answers| {
        set_backlog(answers, [900, 800, 700, 600, 500, 400, 300]);
        kill(answers, &["ap-northeast-3"]);

        for report in reports(answers, "us") {
            for (id, _) in report.regions.iter_mut().flat_map(|it| &mut it.keyspaces) {
                *id = keyspace;
            }
            let stall = Stall {
                cause: StallCause::Link,
                seconds: 40,
            };
            report
                .stalls
                .push((RegionId::of("eu-west"), partition, stall));
            report.catching_up.push((partition, CatchUpView::default()));
            report.fill_percent.push((keyspace, 100));
            report.large_partitions.push((keyspace, 1 << 50));
            report.short_streams.push((keyspace, "salaries".to_owned()));
            report
                .warnings
                .insert("missing data".to_owned(), "payroll is lost".to_owned());
            for name in ["payroll-app", "shop"] {
                report.expiring_tokens.push(ExpiringToken {
                    expires_ms: 1,
                    name: name.to_owned(),
                });
            }
        }
    };
    let shown_to = |caller: &Caller| {
        with_keyspaces(hidden, CLUSTER_VERSION, trouble, |whole| {
            let visible = Visible::new(&whole.visible.topology, caller);
            let cluster = Cluster {
                revision: std::sync::Arc::clone(&whole.revision),
                census: whole.census.clone(),
                topology: &visible.topology,
                visible: &visible,
                ..*whole
            };

            let links = links(cluster.topology, cluster.survey);
            let nodes =
                Vec::from_iter(cluster.topology.nodes().map(|it| node_health(&cluster, it)));
            serde_json::json!([findings(&cluster, &links), links, spares(&cluster), nodes])
        })
    };
    let token = AccessToken {
        keyspace: Some("default".to_owned()),
        ..AccessToken::default()
    };

    let all = shown_to(&Caller::Anybody);
    let own = shown_to(&Caller::Token("shop".to_owned(), Box::new(token)));
    for part in 0..4 {
        assert!(all[part].to_string().contains("payroll"), "{}", all[part]);
        assert!(!own[part].to_string().contains("payroll"), "{}", own[part]);
    }

    let findings = own[0].to_string();
    assert!(
        findings.contains("`shop`") && findings.contains("data_unavailable"),
        "{findings}"
    );
    assert!(!findings.contains("?/0"), "{findings}");
    assert!(
        own[2]
            .as_array()
            .unwrap()
            .iter()
            .all(|it| it["keyspace"] == "default")
    );
    assert_eq!(own[3][0]["may_stop"], all[3][0]["may_stop"]);
}

#[test]
fn a_silent_region_lacks_only_the_revocations_since_it_was_last_heard() {
    const NOW_MS: u64 = 1_000_000;
    let is_reported = |age_ms: u64| {
        let text = include_str!("../../../../regions/local.toml");
        let entry = || ChangeEntry {
            at_ms: NOW_MS - age_ms,
            ..ChangeEntry::default()
        };
        let first = Revision::first("local.toml", text).unwrap();
        let created = first
            .change_token("shop", Some(AccessToken::default()), entry())
            .unwrap();
        let revoked = created.change_token("shop", None, entry()).unwrap();

        let mut survey = Survey::default();
        survey.at_ms = NOW_MS;
        let mut report = Report::default();
        report.regions.push(RegionReport {
            region: RegionId::of("eu-west"),
            is_heard: false,
            lag_ms: Some(60_000),
            backlog: 0,
            keyspaces: Vec::new(),
        });
        survey.on_answer(
            NodeId::of("us-east-1"),
            Ok(PeerAnswer {
                value: report,
                via: None,
            }),
        );

        with_cluster(
            CLUSTER_VERSION,
            |_| {},
            |healthy| {
                let cluster = Cluster {
                    revision: std::sync::Arc::new(revoked),
                    census: healthy.census.clone(),
                    survey: &survey,
                    ..*healthy
                };
                let region = cluster.topology.region(RegionId::of("eu-west")).unwrap();
                super::access::of_region(&cluster, region).is_some()
            },
        )
    };

    assert_eq!([0, 64_999, 65_000].map(is_reported), [true, true, false]);
}
