//! TLS and access tokens, with real nodes in two regions.

use std::fs;
use std::path::Path;
use std::process::{Command, Output};
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use sterna::net::{Pem, Subject, make_certificate};
use sterna_client::{Client, Credentials, Error};
use tokio::time::Instant;

use crate::harness::process::{ProcessCluster, sterna, words};
use crate::harness::programs::lacks;
use crate::harness::topology::{KEYSPACE, topology};
use crate::harness::wait::until;

/// Runs a command as an administrator.
fn run(cluster: &ProcessCluster, node: &str, args: &[&str]) -> Output {
    let endpoint = format!("https://{}", cluster.endpoint(node));
    let output = sterna()
        .args(args)
        .env("STERNA_ENDPOINT", endpoint)
        .env("STERNA_CA", cluster.path("certs/ca.pem"))
        .env("STERNA_CLIENT_CERT", cluster.path("certs/ada.pem"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{args:?}: {}", words(&output));
    output
}

fn curl(ca: &Path, arguments: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.args([
        "--silent",
        "--show-error",
        "--write-out",
        " %{http_code}",
        "--cacert",
    ]);
    let output = command.arg(ca).args(arguments).output().unwrap();
    words(&output)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_revoked_token_is_refused_in_all_regions() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("secure", &[("us", 1), ("eu", 1)], "", ""));
    let certs = cluster.path("certs").display().to_string();
    let made = sterna()
        .args([
            "cert",
            "client",
            "--cluster",
            "secure",
            "--name",
            "ada",
            "--certs",
            &certs,
        ])
        .output();
    assert!(made.unwrap().status.success());
    let audit = cluster.path("audit.log");
    for node in ["us-1", "eu-1"] {
        let mut command = cluster.serve(node, &cluster.file(), &cluster.path("certs"));
        command.args(["--secure", "--emulate-links", "--audit-log"]);
        command.arg(&audit);
        cluster.spawn(node, command);
    }
    let ca = cluster.path("certs/ca.pem");
    let client = |node: &str, token: Option<String>| {
        let credentials = Credentials {
            ca: Some(ca.clone()),
            token,
            client_cert: None,
        };
        let endpoint = format!("https://{}", cluster.endpoint(node));
        Client::with_credentials(&endpoint, &credentials).unwrap()
    };
    for node in ["us-1", "eu-1"] {
        let url = format!("https://{}/readyz", cluster.endpoint(node));
        until("the node is ready", async || {
            curl(&ca, &[&url]).contains("200")
        })
        .await;
    }
    let url = format!("http://{}/v1/status", cluster.endpoint("us-1"));
    assert!(curl(&ca, &[&url]).contains("write https://"));
    let stranger = client("us-1", None).get(KEYSPACE, b"k").await.unwrap_err();
    assert!(stranger.is_code("unauthorized"), "{stranger}");

    let url = format!("https://{}", cluster.endpoint("us-1"));
    let without_ca = sterna().args(["status", "--endpoint", &url]).output();
    let advice = words(&without_ca.unwrap());
    assert!(advice.contains("--ca"), "{advice}");

    let create = ["token", "create", "--name", "shop", "--read", "--write"];
    let created = run(&cluster, "us-1", &create);
    let token = String::from_utf8(created.stdout).unwrap().trim().to_owned();
    let [here, there] = ["us-1", "eu-1"].map(|node| client(node, Some(token.clone())));
    // The node that answered knows the token already.
    here.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    until("the other region knows the token", async || {
        there.get(KEYSPACE, b"k").await.is_ok()
    })
    .await;
    let url = format!("https://{}/v1/kv/{KEYSPACE}/k", cluster.endpoint("us-1"));
    let header = format!("Authorization: Bearer {token}");
    assert!(curl(&ca, &["--header", &header, &url]).starts_with("v 200"));

    // A region that is cut off keeps what it knew.
    for node in ["us-1", "eu-1"] {
        run(&cluster, node, &["link", "cut", "us", "eu"]);
    }
    run(&cluster, "us-1", &["token", "revoke", "shop"]);
    let revoked = here.get(KEYSPACE, b"k").await.unwrap_err();
    assert!(revoked.is_code("unauthorized"), "{revoked}");
    assert!(there.get(KEYSPACE, b"k").await.is_ok());
    for node in ["us-1", "eu-1"] {
        run(&cluster, node, &["link", "heal"]);
    }
    until("the regions are connected", async || {
        let status = run(&cluster, "us-1", &["status"]);
        !words(&status).contains("down")
    })
    .await;
    let healed = Instant::now();
    until("the token is revoked there", async || {
        there.get(KEYSPACE, b"k").await.is_err()
    })
    .await;
    assert!(healed.elapsed() < Duration::from_secs(5));

    let log = fs::read_to_string(&audit).unwrap();
    let log_of = |node| fs::read_to_string(cluster.log_path(node)).unwrap();
    assert!(
        log.contains("\"who\":\"ada\"") && log.contains("/v1/tokens/shop"),
        "{log}"
    );
    for log in [log, log_of("us-1"), log_of("eu-1")] {
        assert!(!log.contains(&token), "a log has the token");
    }
}

/// Starts a node with TLS, and connects to it with the certificate of an administrator that is valid for so long.
async fn admin(cluster: &mut ProcessCluster, valid_for: Duration) -> Client {
    let certs = cluster.path("certs");
    let mut command = cluster.serve("us-1", &cluster.file(), &certs);
    command.arg("--secure");
    cluster.spawn("us-1", command);
    let url = format!("https://{}", cluster.endpoint("us-1"));
    until("the node is ready", async || {
        curl(&certs.join("ca.pem"), &[&format!("{url}/readyz")]).contains("200")
    })
    .await;
    let read = |name: &str| fs::read_to_string(certs.join(name)).unwrap();
    let ca = Pem {
        certificate: read("ca.pem"),
        key: read("ca.key"),
    };
    let subject = Subject::Admin {
        cluster: cluster.topology.cluster.clone(),
        name: "ada".to_owned(),
    };
    let day = Duration::from_hours(24);
    let made_at = UNIX_EPOCH + UNIX_EPOCH.elapsed().unwrap() + valid_for - day;
    let pem = make_certificate(made_at, &ca, &subject, 1).unwrap();
    fs::write(certs.join("ada.pem"), pem.certificate).unwrap();
    fs::write(certs.join("ada.key"), pem.key).unwrap();
    let credentials = Credentials {
        ca: Some(certs.join("ca.pem")),
        token: None,
        client_cert: Some(certs.join("ada.pem")),
    };
    Client::with_credentials(&url, &credentials).unwrap()
}

/// Sends requests over an open connection until one is refused.
async fn refusal(client: &Client) -> Error {
    let mut refused = None;
    until("the administrator is refused", async || {
        refused = client.get(KEYSPACE, b"k").await.err();
        refused.is_some()
    })
    .await;
    refused.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_is_refused_when_the_certificate_expires() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("expires", &[("us", 1)], "", ""));
    let client = admin(&mut cluster, Duration::from_secs(4)).await;
    client.get(KEYSPACE, b"k").await.unwrap();
    let error = refusal(&client).await;
    assert!(error.is_code("unauthorized"), "{error}");
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_is_refused_when_the_ca_is_replaced() {
    if lacks("curl") {
        return;
    }
    let mut cluster = ProcessCluster::new(&topology("replaced", &[("us", 1)], "", ""));
    let client = admin(&mut cluster, Duration::from_hours(1)).await;
    client.get(KEYSPACE, b"k").await.unwrap();
    let certs = cluster.path("certs").display().to_string();
    let rotate = |step: &[&str]| {
        let rotated = sterna()
            .args(["cert", "rotate", "--certs", &certs])
            .args(step)
            .output();
        assert!(rotated.unwrap().status.success());
    };
    rotate(&["--cluster", "replaced"]);
    cluster.certify(&cluster.file(), &cluster.path("certs"));
    rotate(&["--finish"]);
    let error = refusal(&client).await;
    assert!(error.is_code("unauthorized"), "{error}");
    assert!(
        error.to_string().contains("CA of your certificate"),
        "{error}"
    );
}
