//! What `sterna init` writes. `tests/process/cli/init.rs` starts nodes with it.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use clap::Parser;
use sterna_net::Identity;
use sterna_placement::{Placement, Topology};
use x509_parser::pem::parse_x509_pem;

use super::hosts::{self, RegionHosts};
use super::{InitArgs, topology_text};
use crate::cli::cert::CertCommand;

const TWO_REGIONS: &str =
    "--region us=10.0.1.1,10.0.1.2,10.0.1.3 --region eu=10.0.2.1@a,10.0.2.2@b,10.0.2.3@c";

#[derive(Parser)]
struct Line {
    #[command(flatten)]
    args: InitArgs,
}

fn init(dir: &Path, args: &str) -> Result<String, String> {
    let words = ["init", "--dir", dir.to_str().unwrap()].into_iter();
    let line = Line::try_parse_from(words.chain(args.split(' ')));
    let line = line.map_err(|error| error.to_string())?;
    let mut out = Vec::new();
    line.args.run(&mut out).map_err(|error| error.to_string())?;
    Ok(String::from_utf8(out).unwrap())
}

/// The text of all files below a directory, by their paths from there.
fn files(dir: &Path) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = entry.file_name().into_string().unwrap();
        if entry.path().is_dir() {
            let below = files(&entry.path()).into_iter();
            found.extend(below.map(|(path, text)| (format!("{name}/{path}"), text)));
        } else {
            found.insert(name, fs::read_to_string(entry.path()).unwrap());
        }
    }
    found
}

/// Name, zone, address for other nodes, and where it listens for them.
fn nodes(dir: &Path) -> Vec<String> {
    let topology = Topology::parse("", &files(dir)["topology.toml"]).unwrap();
    let nodes = topology.nodes();
    nodes
        .map(|node| [&*node.name, &node.zone, &node.peer, node.peer_listen()].join(" "))
        .collect()
}

#[test]
fn a_node_gets_what_it_needs_and_no_other_key() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("cluster");
    let printed = init(&dir, TWO_REGIONS).unwrap();
    let node = files(&dir.join("nodes/eu-2"));
    let names = "certs/ca.pem certs/eu-2.key certs/eu-2.pem node.env topology.toml";
    assert!(node.keys().eq(names.split(' ')), "{:?}", node.keys());
    assert!(node["node.env"].starts_with("STERNA_NODE=eu-2\n"));
    assert_eq!(node["topology.toml"], files(&dir)["topology.toml"]);
    let identity = Identity::load(&dir.join("nodes/eu-2/certs"), "eu-2").unwrap();
    assert_eq!(identity.name().region, "eu");
    for secret in [
        "",
        "certs/ca.key",
        "certs/admin.key",
        "nodes/eu-2/certs/eu-2.key",
    ] {
        let mode = fs::metadata(dir.join(secret)).unwrap().permissions().mode();
        assert_eq!(mode & 0o077, 0, "{secret}");
    }
    assert!(files(&dir)["hosts"].ends_with("eu-2 10.0.2.2\neu-3 10.0.2.3\n"));
    for wanted in [
        "UDP 7151 ",
        "TCP 7161 for clients of Redis Cluster",
        "nodes/eu-2/* 'root@10.0.2.2:/etc/sterna/'",
        "sterna doctor",
    ] {
        assert!(printed.contains(wanted), "{printed}");
    }
}

#[test]
fn the_administrator_gets_all_nodes_with_their_regions() {
    let dir = tempfile::tempdir().unwrap();
    init(dir.path(), "--region us=10.0.1.1 --region eu=10.0.2.1").unwrap();

    let variables = &files(dir.path())["admin.env"];
    for line in [
        "export STERNA_ENDPOINT='https://10.0.1.1:7101'",
        "export STERNA_ENDPOINTS='us=https://10.0.1.1:7101,eu=https://10.0.2.1:7101'",
    ] {
        assert!(variables.lines().any(|it| it == line), "{variables}");
    }
}

#[test]
fn hosts_decide_zones_ports_and_where_nodes_listen() {
    for (args, wanted) in [
        (
            "--region a=10.0.0.1,10.0.0.1,10.0.0.2@z",
            "a-1 a-1 10.0.0.1:7151 10.0.0.1:7151, a-2 a-1 10.0.0.1:7152 10.0.0.1:7152, a-3 z 10.0.0.2:7151 10.0.0.2:7151",
        ),
        (
            "--region a=fd00::1 --region b=[fd00:0::1]",
            "a-1 a-1 [fd00::1]:7151 [fd00::1]:7151, b-1 a-1 [fd00::1]:7152 [fd00::1]:7152",
        ),
        (
            "--region a=fd00::1,10.0.0.1",
            "a-1 a-1 [fd00::1]:7151 [::]:7151, a-2 a-2 10.0.0.1:7151 [::]:7151",
        ),
        (
            "--region a=DB.example",
            "a-1 a-1 db.example:7151 0.0.0.0:7151",
        ),
        (
            "--region a=localhost",
            "a-1 a-1 localhost:7151 localhost:7151",
        ),
        (
            "--region a=10.0.0.1 --listen 0.0.0.0 --port-offset 100",
            "a-1 a-1 10.0.0.1:7251 0.0.0.0:7251",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), args).unwrap();
        assert_eq!(nodes(dir.path()).join(", "), wanted);
    }
    // The eleventh would serve HTTP on the Redis port of the first.
    let dir = tempfile::tempdir().unwrap();
    init(dir.path(), &format!("--region a={}", ["::1"; 11].join(","))).unwrap();
}

#[test]
fn a_private_host_becomes_region_peer() {
    for (host, region_peer, wanted) in [
        (
            "192.0.2.1+10.0.0.1@z",
            "10.0.0.1:7151",
            "a-1 z 192.0.2.1:7151 0.0.0.0:7151",
        ),
        (
            "192.0.2.1+fd00::1",
            "[fd00::1]:7151",
            "a-1 a-1 192.0.2.1:7151 [::]:7151",
        ),
        (
            "fd01::1+fd00::1",
            "[fd00::1]:7151",
            "a-1 a-1 [fd01::1]:7151 [::]:7151",
        ),
    ] {
        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), &format!("--region a={host}")).unwrap();
        assert_eq!(nodes(dir.path()), [wanted]);
        let text = &files(dir.path())["topology.toml"];
        assert!(
            text.contains(&format!("region_peer = \"{region_peer}\"")),
            "{text}"
        );
    }
}

#[test]
fn wrong_arguments_say_why_and_write_nothing() {
    let temp = tempfile::tempdir().unwrap();
    for (args, wanted) in [
        ("--region us", "us-east=10.0.1.1"),
        ("--region us=", "`` is no IP address"),
        ("--region us=10.0.0.1:7101", "without a port"),
        ("--region us=10.0.0.256", "no IP address"),
        ("--region us=0.0.0.0", "others cannot reach"),
        ("--region U\"S=a", "not a name for a region"),
        ("--region us=a+", "`` is no IP address"),
        ("--region us=a+localhost,b", "only its own machine"),
        ("--region us=a@", "not a name for a zone"),
        ("--region us=127.0.0.1,10.0.0.1", "only its own machine"),
        ("--region us=a --port-offset 60000", "--port-offset"),
        ("--region us=a --partitions 0", "1 to 4096"),
        ("--region us=a --days 0", "0 days"),
        ("--region us=a --add", "leave out --add"),
    ] {
        let error = init(&temp.path().join("cluster"), args).unwrap_err();
        assert!(error.contains(wanted), "{args}: {error}");
        assert_eq!(fs::read_dir(temp.path()).unwrap().count(), 0, "{args}");
    }
}

#[test]
fn adding_keeps_edits_comments_and_certificates() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    init(dir, &format!("{TWO_REGIONS} --port-offset 1000")).unwrap();
    let last = "redis_cluster = \"10.0.1.3:8161\"";
    let edited = format!("{last} # rack 7\n# weight = 2");
    let text =
        files(dir)["topology.toml"].replace(last, &edited) + "[limits]\nmax_offset_ms = 9 # ours";
    fs::write(dir.join("topology.toml"), &text).unwrap();
    fs::write(dir.join("nodes/us-1/node.env"), "ours").unwrap();
    let before = files(dir);

    let printed = init(dir, "--add --region us=10.0.1.4 --region ap=10.0.3.1").unwrap();
    assert!(printed.starts_with("Added us-4, ap-1 ") && !printed.contains("us-1"));
    assert!(printed.contains("all new hosts within a minute"));
    let after = files(dir);
    let mut lines = after["topology.toml"].lines();
    assert!(text.lines().all(|old| lines.any(|line| line == old)));
    assert!(
        after["topology.toml"].contains(&format!("{edited}\n\n[[region.node]]\nid = \"us-4\""))
    );
    assert_eq!(nodes(dir)[3], "us-4 us-4 10.0.1.4:8151 10.0.1.4:8151");
    for (path, old) in &before {
        if path.ends_with("topology.toml") {
            assert_eq!(after[path], after["topology.toml"]);
        } else if path == "admin.env" {
            assert!(after[path].contains(",ap=https://10.0.3.1:8101"));
        } else if path != "hosts" {
            assert_eq!(&after[path], old, "{path}");
        }
    }

    // A replacement is not taken for the node that it replaces.
    fs::write(dir.join("topology.toml"), &text).unwrap();
    let printed = init(dir, "--add --region us=10.0.1.5").unwrap();
    assert!(printed.starts_with("Added us-5 "), "{printed}");
}

#[test]
fn new_nodes_get_a_port_for_redis_cluster_if_others_have_one() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    init(dir, "--region us=a").unwrap();
    init(dir, "--add --region us=b").unwrap();
    let text = files(dir)["topology.toml"].clone();
    assert!(text.contains("redis_cluster = \"b:7161\"\n"), "{text}");
    assert_eq!(
        text.matches("redis_cluster_listen = \"0.0.0.0:7161\"")
            .count(),
        2
    );

    fs::write(
        dir.join("topology.toml"),
        text.replace("b:7161", "outside:7161"),
    )
    .unwrap();
    init(dir, "--add").unwrap();
    let identity = Identity::load(&dir.join("nodes/us-2/certs"), "us-2").unwrap();
    assert!(identity.is_valid_for("outside"));

    fs::write(
        dir.join("topology.toml"),
        text.replace("\nredis_cluster", "\n# "),
    )
    .unwrap();
    init(dir, "--add --region us=c").unwrap();
    let text = &files(dir)["topology.toml"];
    assert!(
        text.contains("c:7111") && !text.contains("redis_cluster"),
        "{text}"
    );
}

#[test]
fn only_certificates_that_no_longer_fit_are_replaced() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    init(dir, "--region us=a,b --client-host db.example").unwrap();
    let before = files(dir);
    init(dir, "--add --client-host db.example").unwrap();
    assert_eq!(files(dir), before);

    let moved = before["topology.toml"].replace("\"b:", "\"c:");
    fs::write(dir.join("topology.toml"), moved).unwrap();
    let printed = init(dir, "--add").unwrap();
    assert!(printed.contains("new certificates for us-2:"), "{printed}");
    let identity = Identity::load(&dir.join("nodes/us-2/certs"), "us-2").unwrap();
    assert!(identity.is_valid_for("c") && identity.is_valid_for("db.example"));

    fs::remove_file(dir.join("certs/ca.key")).unwrap();
    assert!(init(dir, "--add").unwrap_err().contains("bring it back"));
}

#[test]
fn a_failure_changes_no_file() {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    init(dir, TWO_REGIONS).unwrap();
    let fails = |args: &str, wanted: &str| {
        let before = files(dir);
        let error = init(dir, args).unwrap_err();
        assert!(error.contains(wanted), "{error}");
        assert_eq!(files(dir), before);
    };
    fails(TWO_REGIONS, "--add");
    fs::write(dir.join("nodes/eu-4"), "in the way").unwrap();
    fails("--add --region us=10.0.1.4 --region eu=10.0.2.4", "eu-4");
    assert!(!dir.join("nodes/us-4").exists());

    let text = files(dir)["topology.toml"].replace("id = \"us-1\"", "id = \"ca\"");
    fs::write(dir.join("topology.toml"), text).unwrap();
    fails("--add", "files of the CA");
    let node = "node = [{ id = 'a', zone = 'a', http = 'a:1', peer = 'a:2' }]";
    let head = topology_text::head("sterna", 1, &["us=a".parse().unwrap()]);
    fs::write(
        dir.join("topology.toml"),
        format!("{head}[[region]]\nname = 'us'\n{node}"),
    )
    .unwrap();
    fails("--add --region us=b", "by hand");
}

#[test]
fn a_renewal_keeps_the_hosts_for_clients() {
    #[derive(Parser)]
    struct Cert {
        #[command(subcommand)]
        command: CertCommand,
    }
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    init(dir, "--region us=a --client-host db.example").unwrap();
    let certificate = || files(dir)["nodes/us-1/certs/us-1.pem"].clone();
    let first = certificate();
    let [certs, topology] =
        ["certs", "topology.toml"].map(|name| dir.join(name).display().to_string());
    let renew = Cert::parse_from(["cert", "node", "--certs", &certs, "--topology", &topology]);
    renew.command.run(&mut Vec::new()).unwrap();
    init(dir, "--add").unwrap();
    assert_ne!(certificate(), first);
    for text in [first, certificate()] {
        let (_, pem) = parse_x509_pem(text.as_bytes()).unwrap();
        assert!(String::from_utf8_lossy(&pem.contents).contains("db.example"));
    }
}

#[test]
fn it_asks_again_after_a_wrong_answer() {
    let ask = |answers: &str| hosts::ask(&mut answers.as_bytes(), &mut Vec::new());
    let regions = ask("\nus\na:1\na, b@z\neu\nc\n\n").unwrap();
    assert_eq!(
        regions,
        ["us=a,b@z", "eu=c"].map(|text| text.parse::<RegionHosts>().unwrap())
    );
    assert!(ask("us\n").is_err());
}

#[test]
fn nine_nodes_differ_by_at_most_one_replica_of_each_keyspace() {
    let hosts = Vec::from_iter((1..=9).map(|number| format!("10.0.1.{number}"))).join(",");

    for partitions in [10, 16, 64] {
        let dir = tempfile::tempdir().unwrap();
        init(
            dir.path(),
            &format!("--region us={hosts} --partitions {partitions}"),
        )
        .unwrap();
        let topology = Topology::parse("", &files(dir.path())["topology.toml"]).unwrap();
        let placement = Placement::new(&topology);

        for keyspace in &topology.keyspaces {
            let counts = Vec::from_iter(topology.nodes().map(|node| {
                let held = placement.partitions_of(node.id).iter();
                held.filter(|it| it.keyspace == keyspace.id).count()
            }));
            let spread = counts.iter().max().unwrap() - counts.iter().min().unwrap();
            assert!(spread <= 1, "{}: {counts:?}", keyspace.name);
        }
    }
}

#[test]
fn the_strong_keyspace_fits_any_regions() {
    for (sizes, regions, replicas) in [
        (&[1][..], 1, 1),
        (&[3, 3], 2, 3),
        (&[4, 2], 2, 2),
        (&[3, 1, 1], 3, 1),
        (&[3; 6], 5, 3),
    ] {
        let option = |(region, size): (usize, &usize)| {
            let hosts = Vec::from_iter((1..=*size).map(|it| format!("10.0.{region}.{it}")));
            format!("--region r{region}={}", hosts.join(","))
        };
        let options = Vec::from_iter(sizes.iter().enumerate().map(option));

        let dir = tempfile::tempdir().unwrap();
        init(dir.path(), &options.join(" ")).unwrap();
        let text = fs::read_to_string(dir.path().join("topology.toml")).unwrap();
        let topology = Topology::parse("topology.toml", &text).unwrap();

        let strong = topology.keyspace_named("strong").unwrap();
        assert!(strong.is_strong && !strong.is_confined());
        assert_eq!(
            (strong.regions.len(), strong.replication),
            (regions, replicas)
        );
    }
}
