//! The program and its environment: limits of open files, full or closed outputs, full disks, addresses.

use std::fs::{self, File};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use super::{dev, dev_command};
use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::topology::topology;
use crate::harness::wait::until;

/// Runs `sterna dev` with options of `ulimit`.
async fn dev_under(name: &str, limits: &str) -> ProcessCluster {
    let regions = [("us", 1), ("eu", 1)];
    let mut cluster = ProcessCluster::new(&topology(name, &regions, "", ""));
    let mut command = Command::new("sh");
    command
        .args(["-c", &format!("ulimit {limits}; exec \"$0\" \"$@\"")])
        .arg(sterna().get_program())
        .args(dev_command(&cluster).get_args());
    cluster.spawn("dev", command);
    cluster.ready_all(&["us-1", "eu-1"]).await;
    cluster
}

/// Writes a value over a keep-alive connection, and returns the status line.
fn put(connection: &mut TcpStream, value: &str) -> String {
    let length = value.len();
    let request = format!(
        "PUT /v1/kv/default/k HTTP/1.1\r\nhost: t\r\ncontent-length: {length}\r\n\r\n{value}"
    );
    connection.write_all(request.as_bytes()).unwrap();
    let mut response = [0; 2048];
    let length = connection.read(&mut response).unwrap();
    let text = String::from_utf8_lossy(&response[..length]).into_owned();
    text.lines().next().unwrap_or_default().to_owned()
}

#[tokio::test]
async fn clients_do_not_take_the_files_that_the_stores_need() {
    let cluster = dev_under("files", "-n 400").await;
    let address = cluster.endpoint("us-1");
    let mut older = TcpStream::connect(&address).unwrap();
    assert!(put(&mut older, "before").contains("204"));
    let mut idle: Vec<TcpStream> = (0..500)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    for n in 0..200 {
        assert!(put(&mut older, &"v".repeat(n * 100)).contains("204"), "{n}");
    }
    // The last connections were refused or closed.
    let mut response = String::new();
    if idle.pop().unwrap().read_to_string(&mut response).is_ok() {
        assert!(
            response.is_empty() || response.contains("429"),
            "{response}"
        );
    }
    drop(idle);
    until("new connections are served again", async || {
        cluster
            .client("eu-1")
            .status()
            .await
            .is_ok_and(|status| status.ready)
    })
    .await;
    let log = fs::read_to_string(cluster.log_path("dev")).unwrap();
    assert!(
        log.contains("open files: at most 400; 256 are reserved"),
        "{log}"
    );
}

#[tokio::test]
async fn the_soft_limit_of_open_files_is_raised_to_the_hard_one() {
    // The cluster would not start with 64 files.
    dev_under("soft", "-Sn 64").await;
}

#[tokio::test]
async fn a_node_that_refuses_writes_for_its_disk_is_not_ready_and_says_why() {
    let limits = "disk_low_bytes = 1125899906842624\n";
    let mut cluster = ProcessCluster::new(&topology("low", &[("us", 1)], limits, ""));
    cluster.spawn("dev", dev_command(&cluster));
    let client = cluster.client("us-1");
    until("the node answers", async || client.status().await.is_ok()).await;
    let wanted = "fewer than `disk_low_bytes` = 1125899906842624";
    for (args, code) in [(&["status"][..], 1), (&["put", "k", "v"], 2)] {
        let output = cluster.run("us-1", args);
        assert_eq!(output.status.code(), Some(code), "{}", words(&output));
        assert!(words(&output).contains(wanted), "{}", words(&output));
    }
    let log = fs::read_to_string(cluster.log_path("dev")).unwrap();
    assert!(log.contains(wanted), "{log}");
    assert!(!log.lines().any(|line| line == "ready"), "{log}");
}

#[tokio::test]
async fn output_that_cannot_be_written_is_an_error_and_a_reader_who_has_enough_is_none() {
    let cluster = dev("outputs").await;
    for line in ["put k v", "counter add n 1", "set add s a", "map put m f v"] {
        let args: Vec<&str> = line.split(' ').collect();
        assert!(cluster.run("us-1", &args).status.success(), "{line}");
    }
    let [file, certs] = [cluster.file(), cluster.path("more-certs")];
    let [file, certs] = [&file, &certs].map(|path| path.to_str().unwrap());
    for line in [
        "get k",
        "get k --json",
        "put k v --json",
        "ls",
        "counter get n",
        "set members s",
        "map get m f",
        "map fields m",
        "status",
        "regions",
        "verify",
        "scrub",
        "link heal",
        "conflicts default",
        &format!("topology check {file}"),
        &format!("topology show {file}"),
        &format!("cert init --certs {certs} --cluster c"),
        "--help",
        "get --help",
        "--version",
    ] {
        let run = |stdout: Stdio| {
            let mut command = cluster.command("us-1", &line.split(' ').collect::<Vec<_>>());
            command.stdout(stdout).stderr(Stdio::piped());
            command.spawn().unwrap()
        };
        let full = File::options().write(true).open("/dev/full").unwrap();
        let output = run(full.into()).wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{line}: {}", words(&output));
        assert!(
            words(&output).contains("No space left"),
            "{line}: {}",
            words(&output)
        );
        if line.starts_with("cert") {
            fs::remove_dir_all(certs).unwrap();
        }

        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let output = run(writer.into()).wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(0), "{line}: {}", words(&output));
        assert!(output.stderr.is_empty(), "{line}: {}", words(&output));
    }
}

/// As behind a NAT, others reach the nodes at addresses that are not those where they listen.
#[tokio::test]
async fn nodes_may_listen_on_all_addresses_and_be_reached_at_one() {
    let text = topology("nat", &[("us", 2)], "", "");
    let mut listening = String::new();
    for line in text.lines() {
        listening += &format!("{line}\n");
        for name in ["http", "peer"] {
            if let Some(port) = line.strip_prefix(&format!("{name} = \"127.0.0.1:")) {
                listening += &format!("{name}_listen = \"0.0.0.0:{port}\n");
            }
        }
    }
    let mut cluster = ProcessCluster::new(&listening);
    for node in ["us-1", "us-2"] {
        let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
        command.arg("--insecure");
        cluster.spawn(node, command);
    }
    cluster.ready_all(&["us-1", "us-2"]).await;
    cluster.succeed("us-1", &["put", "k", "v"]);
}
