//! Credentials that end: revoked certificates, expiring access tokens, and a CA that is replaced under running commands.

use std::fs;
use std::io;
use std::sync::Arc;

use sterna_client::internal::redis::Connection;
use sterna_client::{Client, Credentials};

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, expect_exit, lacks, printed_by, topology, topology_with,
    until, with_ports,
};

const REDIS_KEYSPACE: &str = "[[keyspace]]\nname = \"redis\"\nmerge = \"redis\"\npartitions = 1\n";

/// Two secure nodes in two regions, which are ready for changes.
async fn two_regions(name: &str) -> ProcessCluster {
    let text = topology_with(name, &[("us", 1), ("eu", 1)], "", REDIS_KEYSPACE);
    let cluster =
        ProcessCluster::launch_with(&with_ports(&text, &["redis"]), "--secure --emulate-links")
            .await;
    await_replication(&cluster).await;
    cluster
}

async fn await_replication(cluster: &ProcessCluster) {
    for node in ["us-1", "eu-1"] {
        cluster
            .retry(node, "put k v --consistency all_regions")
            .await;
    }
}

/// The CA, and the certificate in `<stem>.pem`.
fn credentials(cluster: &ProcessCluster, stem: &str) -> Credentials {
    Credentials {
        ca: Some(cluster.path("certs/ca.pem")),
        token: None,
        client_cert: Some(cluster.path(&format!("{stem}.pem"))),
    }
}

fn client(cluster: &ProcessCluster, node: &str, credentials: &Credentials) -> Client {
    let url = format!("https://{}", cluster.endpoint(node));
    Client::with_credentials(&url, credentials).unwrap()
}

/// Copies a certificate and its key.
fn copy_pair(cluster: &ProcessCluster, from: &str, to: &str) {
    for ending in ["pem", "key"] {
        let text = cluster.read(&format!("{from}.{ending}"));
        cluster.write(&format!("{to}.{ending}"), text);
    }
}

/// Changes the files of a node, and waits until it uses them.
async fn renew(cluster: &ProcessCluster, node: &str, change: impl FnOnce()) {
    let renewals = || {
        cluster
            .log(node)
            .matches("using the new certificates")
            .count()
    };
    let before = renewals();

    change();
    until("the node uses the new files", async || renewals() > before).await;
}

async fn assert_revoked(client: &Client) {
    let error = client.status().await.unwrap_err();
    assert!(error.is_code("unauthorized"), "{error}");
    assert_has(&error.to_string(), &["was revoked"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_administrator_is_refused_in_all_regions_and_protocols() {
    let mut cluster = two_regions("leaves").await;
    let make = "cert client --certs certs --cluster leaves --name bo";
    cluster.succeed("us-1", make);
    copy_pair(&cluster, "certs/bo", "stolen");
    cluster.succeed("us-1", make);

    let [stolen, renewed] = ["stolen", "certs/bo"].map(|stem| credentials(&cluster, stem));
    let [thief, bo] = [&stolen, &renewed].map(|it| client(&cluster, "eu-1", it));
    thief.status().await.unwrap();

    let address = cluster.topology.node_named("eu-1").unwrap().redis.clone();
    let tls = Arc::new(stolen.tls().unwrap());
    let connect = async || {
        let opened = Connection::open(address.as_ref().unwrap(), Some(&tls));
        opened.await.unwrap()
    };
    let (mut redis, mut subscriber) = (connect().await, connect().await);
    assert!(!redis.call(&["GET", "k"]).await.unwrap().is_error("NOAUTH"));
    let subscribed = subscriber.call(&["SUBSCRIBE", "news"]).await.unwrap();
    assert!(!subscribed.is_error("NOAUTH"));

    cluster.succeed("us-1", "cert init --certs other --cluster other");
    cluster.succeed(
        "us-1",
        "cert client --certs other --cluster other --name bo",
    );
    for (arguments, why) in [
        ("certs/ada.pem", "lock you out"),
        ("--name ada --force", "lock you out"),
        ("certs/ca.pem", "A CA is not revoked"),
        ("certs/bo.key", "name their .pem file"),
        ("other/bo.pem", "for cluster `other`"),
    ] {
        let printed = cluster.expect(2, "us-1", &format!("cert revoke {arguments}"));
        assert_has(&printed, &[why]);
    }

    // The command returns when the other region refuses it, also on the connections that are open.
    cluster.succeed("us-1", "cert revoke stolen.pem");
    assert_revoked(&thief).await;
    let call = thief
        .call_dynamodb(KEYSPACE, "ListTables", &serde_json::json!({}))
        .await;
    assert_has(&call.unwrap_err().to_string(), &["was revoked"]);
    assert!(redis.call(&["GET", "k"]).await.unwrap().is_error("NOAUTH"));
    let closed = subscriber.reply().await.unwrap_err();
    assert_eq!(closed.kind(), io::ErrorKind::UnexpectedEof, "{closed}");
    bo.status().await.unwrap();

    // A region that is cut off is named. A change that waits there for the end of the cut is not made.
    cluster.link("cut us eu");
    let printed = cluster.expect(1, "us-1", "cert revoke --name bo");
    assert_has(
        &printed,
        &["revoked name:bo", "caught up: region eu (eu-1)"],
    );
    bo.status().await.unwrap();

    let (unrevoked, ()) = tokio::join!(bo.delete_path("/v1/revocations/name:bo"), async {
        // This lets the other request leave, before the command blocks the task.
        bo.status().await.unwrap();
        cluster.link("heal");
    });
    unrevoked.unwrap_err();
    cluster.retry("us-1", "cert revoke --name bo").await;
    assert_revoked(&client(&cluster, "eu-1", &renewed)).await;

    // It has the revocations on its own disk.
    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("eu-1");
    cluster.retry("eu-1", "cert revoked").await;
    let listed = cluster.succeed("eu-1", "cert revoked");
    assert_has(&listed, &["key:", "name:bo", "administrator bo", "ada"]);
    assert_revoked(&client(&cluster, "eu-1", &renewed)).await;

    cluster.start("us-1");
    await_replication(&cluster).await;
    cluster.succeed("eu-1", "cert unrevoke --name bo");
    client(&cluster, "us-1", &renewed).status().await.unwrap();
    assert_revoked(&client(&cluster, "us-1", &stolen)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_revoked_certificate_of_a_node_opens_no_connection() {
    let mut cluster = two_regions("stolen").await;
    copy_pair(&cluster, "certs/eu-1", "old/eu-1");
    cluster.write("old/ca.pem", cluster.read("certs/ca.pem"));

    let refused = cluster.expect(2, "us-1", "cert revoke old/eu-1.pem");
    assert_has(&refused, &["node `eu-1` uses this certificate"]);

    let make = "cert node --certs certs --topology topology.toml --node eu-1";
    renew(&cluster, "eu-1", || drop(cluster.succeed("us-1", make))).await;
    cluster.succeed("us-1", "cert revoke old/eu-1.pem");
    await_replication(&cluster).await;

    cluster.kill(&["us-1", "eu-1"]);
    cluster.start("us-1");
    cluster.spawn("eu-1", cluster.serve_with("eu-1", "topology.toml", "old"));
    cluster.wait_for_log("us-1", "eu/eu-1 was revoked").await;

    cluster.succeed("us-1", "cert unrevoke old/eu-1.pem");
    await_replication(&cluster).await;

    cluster.succeed("us-1", "cert revoke old/eu-1.pem --force");
    let admin = client(&cluster, "us-1", &credentials(&cluster, "certs/ada"));
    until("the node is cut off", async || {
        admin.status().await.unwrap().peers.iter().all(|it| !it.up)
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_that_is_used_in_another_region_is_listed_and_warned_of() {
    let mut cluster = two_regions("uses").await;
    cluster.token("--name idle --read --expires 3s");
    let shop = Credentials {
        token: Some(cluster.token("--name shop --read --expires 3s")),
        client_cert: None,
        ..credentials(&cluster, "")
    };
    let shop = client(&cluster, "eu-1", &shop);

    let mut status = String::new();
    until("the status names the token", async || {
        // Even a refused request shows that somebody needs the token.
        _ = shop.status().await;
        status = printed_by(&cluster.run("us-1", "status"));
        status.contains("warning: The access token `shop`")
    })
    .await;
    assert_has(&status, &["clients of eu-1 still use it"]);
    assert!(!status.contains("`idle`"), "{status}");

    // The times differ in each run, and contain a `T`.
    let last_uses = |printed: &str| {
        ["idle", "shop"].map(|name| {
            let row = printed.lines().find(|it| it.trim_start().starts_with(name));
            row.unwrap()
                .split_whitespace()
                .last()
                .unwrap()
                .contains('T')
        })
    };
    let listed = cluster.succeed("us-1", "token list --last-used");
    assert_eq!(last_uses(&listed), [false, true], "{listed}");
    assert!(!cluster.succeed("us-1", "token list").contains("last used"));

    cluster.kill(&["eu-1"]);
    let listed = cluster.expect(1, "us-1", "token list --last-used");
    assert_has(&listed, &["note: uses before", "do not answer: eu-1"]);
    assert_eq!(last_uses(&listed), [false, false], "{listed}");
}

/// Signs requests from the manual's function as a company would: with a CA of its own, below a root.
fn certify_by_company(cluster: &ProcessCluster) {
    let manual = include_str!("../../../docs/access.md");
    let (_, rest) = manual.split_once("request() {").unwrap();
    let (body, _) = rest.split_once("\n}\n").unwrap();

    let script = format!(
        "request() {{{body}\n}}
        mkdir company; cd company
        request us-1 URI:sterna://rotation/us/us-1,IP:127.0.0.1 serverAuth,clientAuth
        request ada URI:sterna-admin://rotation/ada clientAuth
        openssl req -x509 -newkey rsa:2048 -noenc -keyout root.key -out root.pem -subj /CN=root -days 900
        openssl req -x509 -newkey rsa:2048 -noenc -keyout ca.key -out ca.pem -subj /CN=databases -days 900 -CA root.pem -CAkey root.key
        for name in us-1 ada; do
            openssl x509 -req -in $name.csr -copy_extensions copy -CA ca.pem -CAkey ca.key -days 90 -out $name.pem
            cat ca.pem >> $name.pem
        done"
    );
    expect_exit(0, &mut cluster.script("sh", &script));
}

/// Writes a key, and waits until the commands in the background have all got it.
async fn await_readers(cluster: &ProcessCluster, key: &str) {
    cluster.retry("us-1", &format!("put {key} v")).await;
    for reader in ["by-certificate", "by-token"] {
        cluster.wait_for_log(reader, &format!("\"{key}\"")).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn running_commands_outlast_a_new_ca_and_a_new_token() {
    if lacks("openssl") {
        return;
    }
    let mut cluster =
        ProcessCluster::launch_with(&topology("rotation", &[("us", 1)]), "--secure").await;
    cluster.write("token", cluster.token("--name first --read"));

    let mut by_token = cluster.command("us-1", "watch --after start --token @token");
    by_token.env_remove("STERNA_CLIENT_CERT");
    cluster.spawn("by-token", by_token);
    cluster.spawn(
        "by-certificate",
        cluster.command("us-1", "watch --after start"),
    );
    cluster.spawn(
        "follower",
        cluster.command("us-1", "backup backups --follow"),
    );
    cluster.wait_for_log("follower", "following").await;
    await_readers(&cluster, "before").await;

    for line in [
        "cert rotate --certs certs --cluster rotation",
        "cert node --certs certs --topology topology.toml",
    ] {
        renew(&cluster, "us-1", || drop(cluster.succeed("us-1", line))).await;
    }
    cluster.succeed(
        "us-1",
        "cert client --certs certs --cluster rotation --name ada",
    );
    let finish = "cert rotate --certs certs --finish";
    renew(&cluster, "us-1", || drop(cluster.succeed("us-1", finish))).await;

    cluster.write("token", cluster.token("--name second --read"));
    cluster.succeed("us-1", "token revoke first");
    // The first key may come as the answer to a request from before the changes.
    await_readers(&cluster, "rotated-1").await;
    await_readers(&cluster, "rotated-2").await;

    certify_by_company(&cluster);
    let both = cluster.read("certs/ca.pem") + &cluster.read("company/root.pem");
    renew(&cluster, "us-1", || cluster.write("certs/ca.pem", both)).await;
    renew(&cluster, "us-1", || {
        copy_pair(&cluster, "company/us-1", "certs/us-1");
    })
    .await;

    // A certificate without its key is reported, and the old pair stays in use.
    let new_files = ["company/ada.pem", "certs/ada.pem"].map(|name| cluster.path(name));
    fs::copy(&new_files[0], &new_files[1]).unwrap();
    let warning = "keeps its earlier credentials";
    cluster.wait_for_log("follower", warning).await;
    copy_pair(&cluster, "company/ada", "certs/ada");

    let only_new = cluster.read("company/ca.pem");
    renew(&cluster, "us-1", || cluster.write("certs/ca.pem", only_new)).await;

    // After a restart, no connection is left that an earlier CA has vouched for.
    cluster.kill(&["us-1"]);
    cluster.start("us-1");
    await_readers(&cluster, "company").await;

    let restore = "restore backups --replace";
    cluster.stop("follower").await;
    cluster.succeed("us-1", "delete company");
    cluster.succeed("us-1", restore);
    cluster.succeed("us-1", "get company");
}
