//! The commands of the program: their output and exit codes.

mod access;
mod adoption;
mod busiest;
mod chart;
mod console;
mod credentials;
mod dead_endpoint;
mod declared_settings;
mod doctor;
mod edges;
mod file_modes;
mod guide;
mod init;
mod key_comparison;
mod keyspaces;
mod lab;
mod least_access;
mod limits;
mod logs;
mod monitoring;
mod playground;
mod recovery;
mod stalls;
mod table_imports;
mod topology_changes;
mod traffic;
mod two_clusters;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;

use rustix::process::Signal;

use crate::harness::{
    ProcessCluster, assert_has, expect_exit, free_port, lacks, printed_by, send_signal, sterna,
    topology, until,
};

const SIBLINGS: &str = "[[keyspace]]\nname = \"siblings\"\nmerge = \"siblings\"\nreplication = 1\n";

/// Runs `sterna dev` with three regions.
async fn dev(name: &str) -> ProcessCluster {
    let regions = [("us", 1), ("eu", 1), ("ap", 1)];
    ProcessCluster::launch_dev(&(topology(name, &regions) + SIBLINGS)).await
}

#[test]
fn a_broken_topology_file_is_refused_with_its_line_and_what_to_do() {
    let good = topology("broken", &[("us", 1), ("eu", 1)]);
    let http = good.lines().find(|line| line.starts_with("http")).unwrap();
    for (broken, words_wanted) in [
        (
            good.replace("partitions = 4", "partitions = 0"),
            "partitions",
        ),
        (
            good.replace("merge = \"lww\"", "merge = \"first\""),
            "first",
        ),
        (good.replace("rtt_ms = 4", "rtt_ms = -1"), "rtt_ms"),
        (good.replace("id = \"eu-1\"", "id = \"us-1\""), "us-1"),
        (good.replace("zone = ", "zones = "), "zones"),
        (
            good.replace("replication = 1", "replication = 2"),
            "replication",
        ),
        (good.replace(http, "http = \"nowhere\""), "nowhere"),
        ("cluster = ".to_owned(), "1"),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("broken.toml");
        fs::write(&file, broken).unwrap();
        let printed = expect_exit(2, sterna().args(["topology", "check"]).arg(&file));
        assert_has(&printed, &["broken.toml:", words_wanted]);
    }
    let printed = expect_exit(2, sterna().args(["topology", "check", "/no/such/file"]));
    assert_has(&printed, &["/no/such/file"]);
}

/// Runs a command. Returns its exit code, its output, and everything that it has printed.
fn run(cluster: &ProcessCluster, node: &str, line: &str) -> (Option<i32>, String, String) {
    let output = cluster.run(node, line);
    let printed = printed_by(&output);
    let text = String::from_utf8(output.stdout).unwrap();
    (output.status.code(), text, printed)
}

#[tokio::test]
async fn keys_are_written_read_listed_and_deleted() {
    let cluster = dev("keys").await;
    let run = |node: &str, line: &str| run(&cluster, node, line);
    let (code, _, printed) = run("us-1", "get k");
    assert_eq!(code, Some(1), "{printed}");
    assert!(printed.contains('k'), "{printed}");
    cluster.succeed("us-1", "put k v --consistency all_regions");
    let (code, text, printed) = run("ap-1", "get k");
    assert_eq!((code, text.trim_end()), (Some(0), "v"), "{printed}");
    let (code, text, printed) = run("eu-1", "ls");
    assert_eq!(code, Some(0), "{printed}");
    assert!(text.lines().any(|line| line.starts_with('k')), "{printed}");
    cluster.succeed("eu-1", "delete k --consistency all_regions");
    assert_eq!(run("us-1", "get k").0, Some(1));
    for command in ["status", "regions", "verify", "scrub"] {
        let (code, text, printed) = run("us-1", command);
        assert_eq!(code, Some(0), "{command}: {printed}");
        assert!(!text.is_empty(), "{command}");
    }
    cluster.succeed("us-1", "link cut us eu");
    cluster.succeed("us-1", "link heal us eu");
    let nobody = format!("127.0.0.1:{}", free_port());
    let printed = expect_exit(2, sterna().args(["get", "k", "--endpoint", &nobody]));
    assert_has(&printed, &[&nobody, "is the node running?"]);
    assert!(!printed.contains("sterna dev"), "{printed}");
}

/// The node responds before it has received the whole value. The client must not lose that response.
#[tokio::test]
async fn a_value_that_is_far_too_long_is_refused_in_words() {
    let cluster = dev("long").await;
    let value = cluster.path("value");
    fs::write(&value, vec![b'v'; 24 << 20]).unwrap();
    for _ in 0..10 {
        let output = cluster
            .command("us-1", "put k -")
            .stdin(fs::File::open(&value).unwrap())
            .output()
            .unwrap();
        let printed = printed_by(&output);
        assert!(printed.contains("longer than 8388608 bytes"), "{printed}");
    }
}

#[tokio::test]
async fn siblings_counters_sets_maps_and_sessions_are_used_from_the_command_line() {
    let cluster = dev("types").await;
    let run = |node: &str, line: &str| run(&cluster, node, line);
    let good = |node: &str, line: &str| {
        let (code, text, printed) = run(node, line);
        assert_eq!(code, Some(0), "{line}: {printed}");
        text
    };
    let session = |json: &str| {
        let reply: serde_json::Value = serde_json::from_str(json).unwrap();
        reply["session"].as_str().unwrap().to_owned()
    };
    for (change, look, wanted) in [
        ("counter add n -3", "counter get n", "-3\n"),
        ("set add s b a", "set members s", "a\nb\n"),
        ("map put m f v", "map get m f", "v"),
        ("put k v --ttl 1d", "get k", "v"),
    ] {
        let token = session(&good("us-1", &format!("{change} --json")));
        let look = format!("{look} --session {token}");
        assert_eq!(good("ap-1", &look), wanted, "{look}");
        good("us-1", &format!("wait --region eu --session {token}"));
    }
    // A token may start with a dash.
    let (_, _, printed) = run("us-1", "get k --session -token");
    assert!(printed.contains("session"), "{printed}");
    assert!(!printed.contains("none was supplied"), "{printed}");
    // The sum of two regions may exceed 64 bits.
    let add = format!("counter add sum {}", i64::MAX);
    let token = session(&good("us-1", &format!("{add} --json")));
    let sum = good("eu-1", &format!("{add} --session {token}"));
    assert_eq!(sum, "18446744073709551614\n");
    good("us-1", "put cart milk -k siblings");
    good("us-1", "put cart tea -k siblings");
    let (code, table, _) = run("us-1", "get cart -k siblings");
    assert_eq!(code, Some(1));
    assert!(table.contains("milk") && table.contains("tea"), "{table}");
    assert_eq!(good("us-1", "get cart -k siblings --winner"), "tea");
    let json = good("us-1", "get cart -k siblings --json");
    let both: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(both["siblings"].as_array().unwrap().len(), 2, "{both}");
    let context = both["context"].as_str().unwrap();
    let line = format!("put cart both -k siblings --context {context}");
    good("us-1", &line);
    assert_eq!(good("us-1", "get cart -k siblings"), "both");
    good("us-1", "delete cart -k siblings");
    assert_eq!(run("us-1", "get cart -k siblings").0, Some(1));
    assert_eq!(run("us-1", "put k w --if-none-match").0, Some(1));
    assert_eq!(run("us-1", "counter add n 1 --session x").0, Some(2));
    good("us-1", "conflicts default");
}

#[tokio::test]
async fn counters_sets_and_maps_print_what_they_have() {
    let cluster = dev("collections").await;
    let run = |line: &str| run(&cluster, "us-1", line);
    for (line, wanted) in [
        ("counter get likes", "0\n"),
        ("counter add likes 5", "5\n"),
        ("counter add likes -2 --idempotency-key a", "3\n"),
        ("counter add likes -2 --idempotency-key a", "3\n"),
        ("counter get --hex 6c696b6573", "3\n"),
        ("counter reset likes", ""),
        ("counter get likes", "0\n"),
        ("set members cart", ""),
        ("set add cart tea milk --ttl 1d", ""),
        ("set members cart", "milk\ntea\n"),
        ("set has cart milk", "true\n"),
        ("set remove cart milk", ""),
        ("set size cart", "1\n"),
        ("set add --hex 63617274 ff", ""),
        (
            "set members cart --json",
            "{\"member\":\"tea\"}\n{\"member\":{\"b64\":\"/w==\"}}\n",
        ),
        ("set clear cart", ""),
        ("set size cart", "0\n"),
        ("set add cart -- - --x", ""),
        ("set remove cart -- -", ""),
        ("set members cart", "--x\n"),
        ("map put user name Ada age -1 --ttl 90s", ""),
        ("map get user name", "Ada"),
        ("map add user visits 2 --idempotency-key a", ""),
        ("map add user visits 2 --idempotency-key a", ""),
        ("map get user visits", "2\n"),
        (
            "map get user visits --json",
            "{\"field\":\"visits\",\"counter\":2}\n",
        ),
        ("map fields user", "visits\t2\nage\t-1\nname\tAda\n"),
        ("map size user", "3\n"),
        ("map remove user age visits", ""),
        (
            "map fields user --json",
            "{\"field\":\"name\",\"value\":\"Ada\"}\n",
        ),
        ("map clear user", ""),
        ("map fields user", ""),
    ] {
        let (code, text, output) = run(line);
        assert_eq!((code, text.as_str()), (Some(0), wanted), "{line}: {output}");
    }
    for (line, code, wanted) in [
        ("set has cart milk", 1, "false"),
        ("map get user name", 1, "no field `name` in `user`"),
        ("map put user name", 2, "FIELD VALUE"),
    ] {
        let (found, _, output) = run(line);
        assert_eq!(found, Some(code), "{line}: {output}");
        assert!(output.contains(wanted), "{line}: {output}");
    }
    // More than one page.
    let names: Vec<String> = (0..2_500).map(|n| format!("m{n}")).collect();
    for names in names.chunks(1_000) {
        let (code, _, output) = run(&format!("set add many {}", names.join(" ")));
        assert_eq!(code, Some(0), "{output}");
    }
    assert_eq!(run("set members many").1.lines().count(), 2_500);
}

#[tokio::test]
async fn the_examples_see_what_they_should() {
    if lacks("curl") {
        return;
    }
    let cluster = dev("examples").await;
    let url = |node| format!("http://{}", cluster.endpoint(node));
    let (us, eu, ap) = (url("us-1"), url("eu-1"), url("ap-1"));
    for name in ["cart", "like-counter", "roaming-session"] {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("examples");
        let output = Command::new("sh")
            .arg(directory.join(format!("{name}.sh")))
            .envs([("US", &us), ("EU", &eu), ("AP", &ap)])
            .env("NODES", &us)
            .envs([
                ("US_REGION", "us"),
                ("EU_REGION", "eu"),
                ("AP_REGION", "ap"),
            ])
            .output()
            .unwrap();
        assert!(output.status.success(), "{name}: {}", printed_by(&output));
    }
}

#[tokio::test]
async fn what_is_imported_in_one_region_is_exported_in_another() {
    let cluster = dev("files").await;
    let names = ["Zürich", "a b", "c\"d", "naïve, quoted", "5"];
    let mut wanted = BTreeSet::new();
    for (format, delimiter) in [("tsv", '\t'), ("csv", ','), ("ndjson", ' ')] {
        let mut text = match format {
            "ndjson" => String::new(),
            _ => format!("id{delimiter}name\n"),
        };
        for n in 0..300 {
            let (key, name) = (format!("{format}-{n}"), names[n % names.len()]);
            text += &match format {
                "ndjson" => format!("{}\n", serde_json::json!({"id": key, "name": name})),
                "csv" => format!("{key},\"{}\"\n", name.replace('"', "\"\"")),
                _ => format!("{key}\t{name}\n"),
            };
            wanted.insert((key, name.to_owned()));
        }
        let file = format!("in.{format}");
        cluster.write(&file, text);
        cluster.succeed("us-1", &format!("import {file} --key id --value name"));
    }
    cluster.succeed("us-1", "verify --wait 60s");
    for node in ["eu-1", "ap-1"] {
        let file = format!("{node}.ndjson");
        cluster.succeed(node, &format!("export {file}"));
        let text = cluster.read(&file);
        let found: BTreeSet<(String, String)> = text
            .lines()
            .map(|line| {
                let item: serde_json::Value = serde_json::from_str(line).unwrap();
                let field = |name: &str| item[name].as_str().unwrap().to_owned();
                (field("key"), field("value"))
            })
            .collect();
        assert_eq!(text.lines().count(), found.len());
        assert!(found == wanted, "{node}: {} rows", found.len());
    }
}

/// Every tenth record is wrong, and many keys have several records.
#[tokio::test]
async fn an_import_that_was_stopped_three_times_ends_like_one_run() {
    let cluster = dev("stops").await;
    let (mut text, mut rows, mut errors) = (String::new(), BTreeMap::new(), Vec::new());
    for n in 0..4_000 {
        if n % 10 == 3 {
            text += "{\"id\":\n";
            errors.push(n + 1);
        } else {
            let (key, value) = (format!("k{}", n * 7 % 3_000), format!("{n}.50"));
            text += &format!("{{\"id\":\"{key}\",\"n\":{value}}}\n");
            rows.insert(key, value);
        }
    }
    cluster.write("in.ndjson", text);
    let import = |more: &[&str]| {
        let mut command = cluster.command("us-1", "import in.ndjson --key id --value n");
        command.arg("--json").args(more);
        command
    };
    let records = || {
        let text = fs::read(cluster.path("in.ndjson.sterna-import")).unwrap_or_default();
        let found = serde_json::from_slice::<serde_json::Value>(&text).unwrap_or_default();
        found[1]["records"].as_u64().unwrap_or(0)
    };
    for signal in [Signal::TERM, Signal::INT, Signal::KILL] {
        let before = records();
        let slow = ["--resume", "--batch", "1", "--concurrency", "1"];
        let mut child = import(&slow).spawn().unwrap();
        until("records are written", async || records() > before).await;
        send_signal(&child, signal);
        assert!(!child.wait().unwrap().success(), "{signal:?}");
    }
    let output = import(&["--resume"]).output().unwrap();
    assert_eq!(output.status.code(), Some(1), "{}", printed_by(&output));
    let reply: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(reply["errors"], errors.len(), "{reply}");
    let number = |reply: &serde_json::Value, name: &str| reply[name].as_u64().unwrap();
    assert_eq!(
        number(&reply, "written") + number(&reply, "replaced") + number(&reply, "errors"),
        4_000
    );
    let lines = |file: &str| -> Vec<serde_json::Value> {
        let text = cluster.read(file);
        text.lines()
            .map(|line| serde_json::from_str(line).unwrap())
            .collect()
    };
    let listed: Vec<u64> = lines("in.ndjson.errors.ndjson")
        .iter()
        .map(|line| number(line, "line"))
        .collect();
    assert_eq!(listed, errors);
    cluster.succeed("us-1", "export out.ndjson");
    let text = |value: &serde_json::Value| value.as_str().unwrap().to_owned();
    let found: BTreeMap<_, _> = lines("out.ndjson")
        .iter()
        .map(|row| (text(&row["key"]), text(&row["value"])))
        .collect();
    assert!(found == rows, "{} rows, not {}", found.len(), rows.len());
}

#[tokio::test]
async fn pipes_are_imported_and_exported_without_a_checkpoint() {
    let cluster = dev("pipes").await;
    let endpoint = format!("http://{}", cluster.endpoint("us-1"));
    for (line, code, wanted) in [
        (
            r#"sterna import <(printf '{"id":"p1"}\n') --format ndjson --key id"#,
            0,
            "1 records written, 0 errors",
        ),
        (
            r#"printf 'id,v\n1,a\n2\n' | sterna import - --format csv --key id --value v"#,
            1,
            "line 3: 1 columns",
        ),
        (
            "mkfifo f.csv; (printf 'id,v\\n3,c\\n' > f.csv &); sterna import f.csv --key id --value v",
            0,
            "1 records written",
        ),
        (
            "sterna export >(cat > copy) --format csv; sterna export /dev/stdout --format csv",
            0,
            "p1,",
        ),
        ("sterna export - --format csv | grep -c ,", 0, "4"),
        ("echo id | sterna import - --key id", 2, "--format"),
        ("sterna import - --key id < /dev/null", 2, "is empty"),
        (
            "printf 'id\\n1\\n' | sterna import - --key id --format csv --resume",
            2,
            "only a file can be resumed",
        ),
    ] {
        let mut script = cluster.script("bash", line);
        let printed = expect_exit(code, script.env("STERNA_ENDPOINT", &endpoint));
        assert_has(&printed, &[wanted]);
    }
    let left: Vec<_> = fs::read_dir(cluster.path(""))
        .unwrap()
        .map(|entry| entry.unwrap().file_name())
        .collect();
    assert!(
        !left
            .iter()
            .any(|name| name.to_string_lossy().contains("sterna-")),
        "{left:?}"
    );
}

fn help(args: &[&str]) -> String {
    let output = sterna().args(args).arg("--help").output().unwrap();
    assert!(output.status.success(), "{args:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The commands that `sterna --help` lists.
fn commands() -> Vec<String> {
    let commands: Vec<String> = help(&[])
        .lines()
        .skip_while(|line| !line.starts_with("Usage:"))
        .take_while(|line| *line != "Options:")
        .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
        .filter(|name| !["", "help"].contains(name))
        .map(str::to_owned)
        .collect();
    assert!(commands.len() >= 16, "{commands:?}");
    commands
}

#[test]
fn every_command_explains_itself() {
    for command in commands() {
        let text = help(&[command.as_str()]);
        let is_explained = text.contains("Example") || text.contains("Commands:");
        assert!(is_explained, "{command} gives no example:\n{text}");
    }
}
