//! Who may read the files that commands make.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use crate::harness::{ProcessCluster, expect_exit, topology};

const NODE: &str = "us-1";

/// Runs a script with the umask that most users have, and returns what it has printed.
fn shell(cluster: &ProcessCluster, script: &str) -> String {
    let mut command = cluster.script("sh", &format!("umask 022; {script}"));
    command.env("STERNA_ENDPOINT", cluster.endpoint(NODE));
    expect_exit(0, &mut command).trim().to_owned()
}

/// The files and directories that `find` finds with these arguments, and that others than their owner may use.
fn open_to_others(cluster: &ProcessCluster, arguments: &str) -> String {
    shell(cluster, &format!("find {arguments} ! -type l -perm /077"))
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_owner_may_read_the_files_of_a_node_and_exports() {
    let text = topology("private", &[("us", 1)]);
    let cluster = ProcessCluster::launch_with(&text, "--audit-log audit.log").await;
    cluster.retry(NODE, "put secret v").await;

    shell(
        &cluster,
        "sterna export values.csv; sterna export all.ndjson --all",
    );

    let made = "data-us-1 audit.log values.csv all.ndjson";
    assert_eq!(open_to_others(&cluster, made), "");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_data_of_an_earlier_release_becomes_private_but_not_the_files_beside_it() {
    let mut cluster = ProcessCluster::launch_dev(&topology("earlier", &[("us", 1)])).await;
    cluster.retry(NODE, "put secret v").await;
    cluster.stop("dev").await;
    assert_eq!(open_to_others(&cluster, "data"), "");

    shell(
        &cluster,
        "touch data/us-1/topology.toml; chmod -R go+rX data",
    );
    cluster.start_dev();
    cluster.retry(NODE, "get secret").await;
    cluster.stop("dev").await;

    assert_eq!(
        open_to_others(&cluster, "data/us-1 -mindepth 1"),
        "data/us-1/topology.toml"
    );
}

#[test]
fn other_users_may_read_manual_pages_and_certificates_but_no_keys() {
    let cluster = ProcessCluster::new(&topology("public", &[("us", 1)]));
    shell(
        &cluster,
        "sterna manual man; sterna cert init --cluster public --certs ca; sterna init --dir made --region us=127.0.0.1",
    );

    for (path, wanted) in [
        ("man", 0o755),
        ("man/sterna.1", 0o644),
        ("ca/ca.pem", 0o644),
        ("ca/ca.key", 0o600),
        ("made", 0o700),
        ("made/nodes/us-1/topology.toml", 0o644),
        ("made/nodes/us-1/certs", 0o755),
        ("made/nodes/us-1/certs/us-1.key", 0o600),
    ] {
        let mode = fs::metadata(cluster.path(path))
            .unwrap()
            .permissions()
            .mode();
        assert_eq!(mode & 0o777, wanted, "{path}");
    }
}
