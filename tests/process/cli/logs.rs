//! The audit log and the log of a node, as logrotate and collectors treat them.

use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::symlink;

use rustix::process::Signal;
use serde_json::Value;

use crate::harness::{ProcessCluster, assert_has, printed_by, send_signal, topology, until};

const NODE: &str = "us-1";

#[tokio::test(flavor = "multi_thread")]
async fn a_node_outlasts_sighup_and_a_full_disk_under_its_audit_log() {
    let text = topology("audit", &[("us", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--audit-log audit.log --audit-all").await;
    let (path, renamed) = (cluster.path("audit.log"), cluster.path("yesterday"));

    fs::rename(&path, &renamed).unwrap();
    send_signal(&cluster.running[NODE], Signal::HUP);
    until("a new file begins without a request", async || {
        path.exists()
    })
    .await;
    cluster.wait_for_log(NODE, "got SIGHUP").await;
    cluster.succeed(NODE, "put after-rename v");
    assert_has(&cluster.read("audit.log"), &["after-rename"]);

    // Each write to this device fails as on a full disk.
    fs::remove_file(&path).unwrap();
    symlink("/dev/full", &path).unwrap();
    cluster.succeed(NODE, "put while-full v");
    assert!(cluster.metric(NODE, "sterna_audit_failing") > 0.0);
    let is_warned = || printed_by(&cluster.run(NODE, "status")).contains("No space left");
    until("the status has a warning", async || is_warned()).await;

    fs::remove_file(&path).unwrap();
    until("the warning ends", async || !is_warned()).await;
    assert!(cluster.metric(NODE, "sterna_audit_failing") < 1.0);
    assert!(cluster.metric(NODE, "sterna_audit_lost_lines_total") >= 3.0);
    assert_eq!(cluster.log(NODE).matches("ERROR").count(), 1);
}

/// The size above which a node rotates its audit log.
const AUDIT_BYTES_MAX: u64 = 64 << 20;
/// How many old files the logrotate of the test keeps.
const LOGROTATE_KEEPS: u32 = 5;

/// Does what logrotate does by default: it shifts the numbers of the old files, and the last one is overwritten.
fn logrotate(cluster: &ProcessCluster) {
    let old = |number: u32| cluster.path(&format!("audit.log.{number}"));

    for number in (1..LOGROTATE_KEEPS).rev() {
        if old(number).exists() {
            fs::rename(old(number), old(number + 1)).unwrap();
        }
    }
    fs::rename(cluster.path("audit.log"), old(1)).unwrap();
}

/// The first lines of the audit log and of all its old files. The rest of a file may be a hole.
fn audit_lines(cluster: &ProcessCluster) -> String {
    let mut text = String::new();
    for entry in fs::read_dir(cluster.path("")).unwrap() {
        let entry = entry.unwrap();
        if entry.file_name().to_str().unwrap().starts_with("audit.log") {
            let file = File::open(entry.path()).unwrap();
            file.take(64 << 10).read_to_string(&mut text).unwrap();
        }
    }
    text.replace('\0', "")
}

#[tokio::test(flavor = "multi_thread")]
async fn logrotate_and_the_rotation_of_a_node_leave_each_others_files_alone() {
    let text = topology("rotated", &[("us", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--audit-log audit.log --audit-all").await;

    // Each of the two makes as many files as it keeps.
    let mut keys = Vec::new();
    for round in 0..9 {
        let key = format!("round-{round}");
        cluster.succeed(NODE, &format!("put {key} v"));
        keys.push(key);

        if round % 2 == 0 {
            logrotate(&cluster);
        } else {
            let log = File::options().write(true).open(cluster.path("audit.log"));
            log.unwrap().set_len(AUDIT_BYTES_MAX + 1).unwrap();
        }
    }

    let keys = Vec::from_iter(keys.iter().map(String::as_str));
    assert_has(&audit_lines(&cluster), &keys);
}

#[test]
fn a_faulty_filter_of_the_log_is_an_error() {
    let mut command = crate::harness::sterna();
    command
        .args(["topology", "check", "none.toml"])
        .env("STERNA_LOG", "sterna=loud");

    let printed = crate::harness::expect_exit(2, &mut command);
    assert_has(&printed, &["STERNA_LOG=sterna=loud"]);
}

/// The level and the message of each line. All must be JSON.
fn messages(text: &str) -> Vec<String> {
    let message = |line: &str| {
        let line: Value = serde_json::from_str(line).expect(line);
        let [level, message] = ["level", "message"].map(|name| line[name].as_str().unwrap());
        format!("{level} {message}")
    };
    text.lines().map(message).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn with_json_logs_all_that_a_node_prints_is_json_and_results_stay_as_they_are() {
    let text = topology("json", &[("us", 1)]);
    let mut cluster = ProcessCluster::launch_with(&text, "--log-format json").await;
    let run = |format: &str, line: &str| {
        let mut command = cluster.command(NODE, line);
        command.env("STERNA_LOG_FORMAT", format).output().unwrap()
    };

    cluster.succeed(NODE, "put k plain");
    assert_eq!(run("json", "get k").stdout, run("", "get k").stdout);

    let failed = run("json", "token revoke \"nobody");
    let errors = messages(str::from_utf8(&failed.stderr).unwrap());
    assert_eq!((failed.status.code(), errors.len()), (Some(2), 1));
    assert_has(&errors[0], &["ERROR there is no token `\"nobody`"]);

    let as_text = run("json", "--log-format text token revoke nobody");
    assert!(as_text.stderr.starts_with(b"sterna: there is no token"));
    assert_has(&printed_by(&run("xml", "status")), &["text, json"]);

    cluster.stop(NODE).await;
    let logged = messages(&cluster.log(NODE)).join("\n");
    assert_has(&logged, &["INFO store is open", "INFO stopped"]);
}
