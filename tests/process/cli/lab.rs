//! `sterna lab plan` with Redis commands and tables. The browser tests run it with HTTP.

use std::collections::BTreeSet;
use std::fs;

use serde_json::Value;

use crate::harness::{assert_has, expect_exit, sterna};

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
