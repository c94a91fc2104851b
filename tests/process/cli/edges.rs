//! The program and its environment: limits of open files, full or closed outputs, full disks, addresses.

use std::fs::{self, File};
use std::io::Read as _;
use std::net::TcpStream;

use super::dev;
use crate::harness::{
    HttpClient, ProcessCluster, assert_has, expect_exit, free_port, lacks, printed_by,
    raise_file_limit, sterna, topology, topology_with, until,
};

/// Runs `sterna dev` with options of `ulimit`.
async fn dev_under(name: &str, limits: &str) -> ProcessCluster {
    let regions = [("us", 1), ("eu", 1)];
    let mut cluster = ProcessCluster::new(&topology(name, &regions));
    let script = format!("ulimit {limits}; exec sterna dev --plain --topology topology.toml");
    cluster.spawn("dev", cluster.script("sh", &script));
    cluster.ready_all(&["us-1", "eu-1"]).await;
    cluster
}

#[tokio::test]
async fn clients_do_not_take_the_files_that_the_stores_need() {
    let cluster = dev_under("files", "-n 400").await;
    let address = cluster.endpoint("us-1");
    raise_file_limit();
    let mut older = HttpClient::connect(&address).unwrap();
    let mut put = |value: &str| older.send("PUT /v1/kv/default/k", value).status;
    assert_eq!(put("before"), 204);
    let mut idle: Vec<TcpStream> = (0..500)
        .map(|_| TcpStream::connect(&address).unwrap())
        .collect();
    for n in 0..200 {
        assert_eq!(put(&"v".repeat(n * 100)), 204, "{n}");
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
    let log = cluster.log("dev");
    assert_has(&log, &["open files: at most 400; 256 are reserved"]);
}

#[tokio::test]
async fn the_soft_limit_of_open_files_is_raised_to_the_hard_one() {
    // The cluster would not start with 64 files.
    dev_under("soft", "-Sn 64").await;
}

#[tokio::test]
async fn a_node_that_refuses_writes_for_its_disk_is_not_ready_and_says_why() {
    let limits = "disk_low_bytes = 1125899906842624\n";
    let mut cluster = ProcessCluster::new(&topology_with("low", &[("us", 1)], limits, ""));
    cluster.start_dev();
    let client = cluster.client("us-1");
    until("the node answers", async || client.status().await.is_ok()).await;
    let wanted = "fewer than `disk_low_bytes` = 1125899906842624";
    cluster.wait_for_log("dev", wanted).await;
    assert_has(&cluster.expect(1, "us-1", "status"), &[wanted]);
    assert_has(&cluster.expect(2, "us-1", "put k v"), &[wanted]);
    let log = cluster.log("dev");
    assert!(!log.lines().any(|line| line == "ready"), "{log}");
}

#[tokio::test]
async fn output_that_cannot_be_written_is_an_error_and_a_reader_who_has_enough_is_none() {
    let cluster = dev("outputs").await;
    for line in ["put k v", "counter add n 1", "set add s a", "map put m f v"] {
        cluster.succeed("us-1", line);
    }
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
        "topology check topology.toml",
        "topology show topology.toml",
        "cert init --certs more-certs --cluster c",
        "--help",
        "get --help",
        "--version",
    ] {
        let full = File::options().write(true).open("/dev/full").unwrap();
        let printed = expect_exit(2, cluster.command("us-1", line).stdout(full));
        assert_has(&printed, &["No space left"]);
        if line.starts_with("cert") {
            fs::remove_dir_all(cluster.path("more-certs")).unwrap();
        }

        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        let printed = expect_exit(0, cluster.command("us-1", line).stdout(writer));
        assert_eq!(printed, "\n", "{line}");
    }
}

#[tokio::test]
async fn a_closed_output_neither_ends_the_work_nor_hides_its_result() {
    let cluster = dev("unread").await;
    cluster.succeed("us-1", "put k v");
    let run_unread = |code: i32, line: &str| {
        let (reader, writer) = std::io::pipe().unwrap();
        drop(reader);
        expect_exit(code, cluster.command("us-1", line).stdout(writer));
    };

    // Scripts act on these answers.
    run_unread(1, "node may-stop us-1");
    run_unread(1, "set has s absent");

    // The output is all that these are for.
    run_unread(2, "token create --name lost --read");
    run_unread(2, "export -");

    // This prints a line for each node.
    cluster.succeed("us-1", "cert init --certs more --cluster unread");
    run_unread(0, "cert node --certs more --topology topology.toml");
    for node in cluster.nodes() {
        assert!(cluster.path(&format!("more/{node}.pem")).exists(), "{node}");
    }
}

/// As behind a NAT, others reach the nodes at addresses that are not those where they listen.
#[tokio::test]
async fn nodes_may_listen_on_all_addresses_and_be_reached_at_one() {
    let text = topology("nat", &[("us", 2)]);
    let mut listening = String::new();
    for line in text.lines() {
        listening += &format!("{line}\n");
        for name in ["http", "peer"] {
            if let Some(port) = line.strip_prefix(&format!("{name} = \"127.0.0.1:")) {
                listening += &format!("{name}_listen = \"0.0.0.0:{port}\n");
            }
        }
    }
    let cluster = ProcessCluster::launch_with(&listening, "--insecure").await;
    cluster.succeed("us-1", "put k v");
}

#[tokio::test]
async fn escape_codes_reach_a_pipe_but_no_terminal() {
    if lacks("script") {
        return;
    }
    let cluster = ProcessCluster::launch(&topology("text", &[("us", 1)])).await;
    let with_code = |line: &str| line.replace('$', "\x1bc");
    for line in ["put $ $", "set add s $", "map put m $ $"] {
        cluster.succeed("us-1", &with_code(line));
    }
    for line in [
        "ls",
        "get $",
        "get absent$",
        "set members s",
        "map list m",
        "map get m $",
    ]
    .map(with_code)
    {
        assert_has(&printed_by(&cluster.run("us-1", &line)), &["\x1bc"]);
        let endpoint = cluster.endpoint("us-1");
        let script = format!("script -qc 'sterna {line} --endpoint {endpoint}' /dev/null");
        let shown = expect_exit(0, &mut cluster.script("sh", &script));
        assert!(
            shown.contains("\\x1bc") && !shown.contains('\x1b'),
            "{shown:?}"
        );
        assert!(shown.ends_with('\n'), "{shown:?}");
    }
}

#[tokio::test]
async fn errors_repeat_no_password_or_token() {
    let text = topology("secrets", &[("us", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--audit-log audit.log").await;
    let (secret, closed) = ("s".repeat(43), format!("127.0.0.1:{}", free_port()));
    let fill = |line: &str| line.replace('$', &secret).replace("HOST", &closed);
    for line in [
        "import redis:/:$@HOST",
        "import redis://ada:$",
        "import redis:/:$",
        "import redis:$",
        "import ada:$@localhost",
        "import ada:$@localhost --table orders",
        "import a redis+tls://:$@localhost",
        "restore s3://id:$",
        "import a redis://:$@HOST --timeout redis://:$@HOST",
        "redis://:$@HOST",
        "status sterna.app.$",
        "status --token @sterna.app.$",
        "token revoke sterna.app.$",
    ] {
        let printed = cluster.expect(2, "us-1", &fill(line));
        assert!(!printed.contains(&secret), "{printed}");
    }
    assert_has(&cluster.read("audit.log"), &["sterna.app.***"]);
    for endpoint in [
        "http://a:$@HOST",
        "htp://a:$@HOST",
        "http://a:$",
        "http://HOST?token=$",
    ] {
        for (code, option) in [(2, "--json"), (0, "--help")] {
            let printed = expect_exit(
                code,
                sterna()
                    .args(["status", option])
                    .env("STERNA_ENDPOINT", fill(endpoint)),
            );
            assert!(!printed.contains(&secret), "{printed}");
        }
    }
}

#[tokio::test]
async fn bench_uses_tls_with_an_ipv6_address() {
    // The machine may have no IPv6 interface, but this address needs none.
    let text =
        topology("six", &[("us", 1)]).replace("http = \"127.0.0.1", "http = \"[::ffff:127.0.0.1]");
    let cluster = ProcessCluster::launch_with(&text, "--secure").await;
    let printed = cluster.succeed(
        "us-1",
        "bench --warmup 1ms --duration 500ms --concurrency 1",
    );
    assert!(
        !printed.contains("bad_host") && !printed.contains("tls_failed"),
        "{printed}"
    );
}
