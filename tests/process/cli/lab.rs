//! `sterna lab plan` with Redis commands and tables, which the browser tests run with HTTP; the exit codes of experiments and load tests.

use std::collections::BTreeSet;
use std::fs;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{
    ProcessCluster, assert_has, expect_exit, send_signal, sterna, topology, until,
};

#[test]
fn a_plan_measures_redis_commands_and_tables() {
    let common = [
        "regional read",
        "regional write",
        "regional lag",
        "strong read",
        "strong write",
    ];

    for (protocol, own) in [
        ("redis", &["all_regions write", "regional session"][..]),
        ("dynamodb", &[]),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let line = format!(
            "lab plan a b --rtt a,b=20 --protocol {protocol} --seconds 1 --port-offset 24000"
        );
        let printed = expect_exit(0, sterna().args(line.split(' ')).current_dir(&dir));
        assert_has(&printed, &["A p99 needs 300", "sterna keyspace create"]);

        let text = fs::read_to_string(dir.path().join("lab/plan-1/plan.json")).unwrap();
        let plan: Value = serde_json::from_str(&text).unwrap();
        assert_eq!(plan["protocol"], protocol);

        let mut measured = BTreeSet::new();
        for figure in plan["figures"].as_array().unwrap() {
            let [level, operation] = ["level", "operation"].map(|it| figure[it].as_str().unwrap());
            measured.insert(format!("{level} {operation}"));

            assert!(figure["samples"].as_u64().unwrap() >= 3, "{figure}");
            assert_eq!(figure.get("p99_ms"), Some(&Value::Null), "{figure}");

            // A write that is faster than its links has not waited for the other region.
            if operation == "write" {
                let [median, limit] =
                    ["median_ms", "limit_ms"].map(|it| figure[it].as_f64().unwrap());
                assert!(median >= limit, "{figure}");
            }
        }

        let wanted = common.iter().chain(own).map(|it| (*it).to_owned());
        assert_eq!(measured, wanted.collect::<BTreeSet<_>>());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_load_test_that_has_done_less_than_it_was_asked_fails() {
    let mut cluster = ProcessCluster::launch(&topology("less", &[("us", 1), ("eu", 1)])).await;
    let bench = "bench --warmup 1ms --concurrency 1";

    cluster.write("empty.tsv", "");
    let unchecked = cluster.expect(1, "us-1", "bench --check-ack-log empty.tsv");
    assert_has(&unchecked, &["nothing was checked"]);

    let mistyped = format!("{bench} --count 1 --lag --rtt us:ue=70");
    assert_has(&cluster.expect(2, "us-1", &mistyped), &["no region `ue`"]);

    let long = format!("{bench} --regions us --duration 10m --ack-log acks.tsv");
    cluster.write("acks.tsv", "");
    cluster.spawn("bench", cluster.command("us-1", &long));
    until("a write is acknowledged", async || {
        cluster.read("acks.tsv").lines().count() > 100
    })
    .await;
    send_signal(&cluster.running["bench"], Signal::TERM);
    assert_eq!(cluster.ended("bench").await.code(), Some(1));

    cluster.kill(&["eu-1"]);
    let partial = cluster.expect(1, "us-1", &format!("{bench} --duration 2s"));
    assert_has(&partial, &["no operation has succeeded in eu"]);
}

#[test]
fn an_experiment_whose_event_never_happens_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let text = "title = 'late'\ntopology = 'local'\nwarmup_s = 0\nduration_s = 1\n[[load]]\nworkload = 'write'\n[[event]]\nat_s = 2\ncut = ['us-east', 'eu-west']\n";
    fs::write(dir.path().join("late.toml"), text).unwrap();

    let mut run = sterna();
    run.args(["lab", "run", "late.toml"]).current_dir(&dir);
    assert_has(&expect_exit(2, &mut run), &["raise `duration_s`"]);
}
