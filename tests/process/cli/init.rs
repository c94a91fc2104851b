//! What an installation needs: `sterna init` with the commands that it prints, completions, manual pages and the version.

use std::fs;
use std::path::Path;
use std::process::Command;

use crate::harness::{
    ProcessCluster, expect_exit, free_port, lacks, printed_by, skip, sterna, topology, until,
};

fn succeed(mut command: Command) -> String {
    expect_exit(0, &mut command)
}

/// Starts the nodes as `init` has printed it. Returns its other commands.
fn start_nodes(cluster: &mut ProcessCluster, printed: &str) -> Vec<String> {
    let commands = printed.lines().filter_map(|line| line.strip_prefix("  "));
    let mut others = Vec::new();
    for command in commands {
        match command.strip_suffix(" &") {
            Some(serve) => {
                let name = serve.split(' ').nth(4).unwrap();
                cluster.spawn(name, cluster.script("sh", &format!("exec {serve}")));
            }
            None => others.push(command.to_owned()),
        }
    }
    others
}

/// An offset at which the ports of three nodes, 7101 to 7163, are free, and given to no other test.
pub(super) fn free_offset() -> u16 {
    let mut blocks = std::iter::repeat_with(|| [(); 63].map(|()| free_port()));
    blocks.find(|ports| ports[0] + 62 == ports[62]).unwrap()[0] - 7101
}

#[tokio::test(flavor = "multi_thread")]
async fn the_printed_commands_start_two_regions_and_add_a_node() {
    // No other test has this address.
    const HOST: &str = "127.0.54.1";
    // Only for its directory and its processes.
    let mut cluster = ProcessCluster::new(&topology("unused", &[("us", 1)]));
    let offset = free_offset();
    let init = "sterna init --dir \"ada's cluster\"";
    let regions =
        format!("--region us={HOST} --region eu={HOST} --partitions 2 --port-offset {offset}");
    let printed = succeed(cluster.script("sh", &format!("{init} {regions}")));
    let commands = start_nodes(&mut cluster, &printed);
    let endpoint = |node: u16| format!("https://{HOST}:{}", 7101 + offset + node);
    for node in 0..2 {
        let status = format!(
            "{}; sterna status --endpoint {}",
            commands[0],
            endpoint(node)
        );
        until("the node is ready", async || {
            cluster
                .script("sh", &status)
                .output()
                .unwrap()
                .status
                .success()
        })
        .await;
    }
    let used = succeed(cluster.script("sh", &commands.join("\n")));
    assert!(used.contains("hello"), "{used}");
    let anonymous = format!(
        "{}; unset STERNA_CLIENT_CERT; sterna get greeting",
        commands[0]
    );
    let refused = printed_by(&cluster.script("sh", &anonymous).output().unwrap());
    assert!(refused.contains("token"), "{refused}");
    succeed(cluster.script("sh", &format!("sterna init --dir other --region us={HOST}")));
    let other = format!("{}; sterna status --ca other/certs/ca.pem", commands[0]);
    let refused = printed_by(&cluster.script("sh", &other).output().unwrap());
    assert!(refused.contains("unknown CA"), "{refused}");

    let printed = succeed(cluster.script("sh", &format!("{init} --add --region eu={HOST}")));
    let commands = start_nodes(&mut cluster, &printed);
    assert!(cluster.running.contains_key("eu-2"), "{printed}");
    assert!(printed.contains("Warning: eu-2 shares"), "{printed}");
    succeed(cluster.script("sh", &commands.join("\n")));
    let read = format!(
        "{}; sterna get greeting --endpoint {}",
        commands[0],
        endpoint(2)
    );
    until("the new node has the value", async || {
        printed_by(&cluster.script("sh", &read).output().unwrap()).contains("hello")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_region_starts_alone_only_with_start_empty() {
    // Only for its directory and its processes.
    let mut cluster = ProcessCluster::new(&topology("unused", &[("us", 1)]));
    let init = "init --region us=127.0.54.2 --region eu=127.0.54.2 --partitions 1";
    let printed = succeed(cluster.sterna(&format!("{init} --port-offset {}", free_offset())));
    let serve = Vec::from_iter(printed.lines().filter(|line| line.ends_with(" &")));
    let admin = |cluster: &ProcessCluster, line: &str| {
        let script = format!(". sterna-cluster/admin.env; sterna {line}");
        cluster.script("sh", &script).output().unwrap()
    };

    start_nodes(&mut cluster, serve[0]);
    until("us names the flag", async || {
        printed_by(&admin(&cluster, "put city Boston")).contains("once with --start-empty")
    })
    .await;

    cluster.kill(&["us-1"]);
    start_nodes(&mut cluster, &serve[0].replace(" &", " --start-empty &"));
    until("us takes a write", async || {
        admin(&cluster, "put city Boston").status.success()
    })
    .await;

    start_nodes(&mut cluster, serve[1]);
    let roster = cluster.path("sterna-cluster/nodes/us-1/roster");
    until("us has its roster", async || roster.exists()).await;

    cluster.kill(&["us-1", "eu-1"]);
    fs::remove_dir_all(cluster.path("sterna-cluster/data/us-1")).unwrap();
    start_nodes(&mut cluster, serve[0]);
    until("us waits for eu", async || {
        printed_by(&admin(&cluster, "status")).contains("eu-1, which may have")
    })
    .await;
    assert_eq!(admin(&cluster, "get city").status.code(), Some(2));
}

#[test]
fn without_a_terminal_init_names_the_flag() {
    let dir = tempfile::tempdir().unwrap();
    let output = sterna().arg("init").current_dir(&dir).output().unwrap();
    assert_eq!(output.status.code(), Some(2));
    assert!(printed_by(&output).contains("--region NAME="));
}

#[test]
fn completions_and_manual_pages_know_the_commands() {
    let names = super::commands();
    for (shell, entry) in [
        ("bash", " sterna,NAME)"),
        ("zsh", "'NAME:"),
        ("fish", "needs_command\" -f -a \"NAME\""),
    ] {
        let mut command = sterna();
        command.args(["completions", shell]);
        let script = succeed(command);
        assert!(script.contains("port-offset"), "{shell}");
        for name in &names {
            let entry = entry.replace("NAME", name);
            assert!(script.contains(&entry), "{shell}: {name}");
        }
    }
    let dir = tempfile::tempdir().unwrap();
    let mut command = sterna();
    command.args(["manual", "man1"]).current_dir(&dir);
    succeed(command);
    let read_page = |page: &str| {
        let text = fs::read_to_string(dir.path().join("man1").join(page)).expect(page);
        assert!(text.contains(".SH SYNOPSIS"), "{page}");
        text
    };
    let index = read_page("sterna.1");
    for name in names {
        assert!(index.contains(&format!("sterna\\-{name}(1)")), "{name}");
        read_page(&format!("sterna-{name}.1"));
    }
    read_page("sterna-cert-node.1");
}

#[test]
fn the_version_names_the_commit() {
    let mut version = sterna();
    version.arg("--version");
    let version = succeed(version);
    let rest = version.strip_prefix(concat!("sterna ", env!("CARGO_PKG_VERSION")));
    let commit = rest.unwrap().trim().trim_matches(['(', ')']);
    // Somebody may commit while the tests run, so this need not be the last commit.
    if !Path::new(env!("CARGO_MANIFEST_DIR")).join(".git").exists() {
        skip("a Git checkout");
    } else if !lacks("git") {
        let mut git = Command::new("git");
        git.args(["cat-file", "-t", commit]);
        assert_eq!(succeed(git).trim(), "commit");
    }
}
