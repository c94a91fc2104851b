//! TLS and access tokens, with real nodes in two regions.

use std::fs;
use std::process::Command;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use sterna_client::{Client, Credentials, Error};
use sterna_net::{Pem, Subject, make_certificate};
use tokio::time::Instant;

use crate::harness::{
    KEYSPACE, ProcessCluster, assert_has, lacks, printed_by, sterna, topology, until,
};

/// The status and the body of a response to `curl`, which trusts the cluster's CA.
pub(super) fn curl(cluster: &ProcessCluster, url: &str, args: &[&str]) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args(["-s", "-w", "%{http_code}", "--cacert", "certs/ca.pem", url]);
    let output = curl.args(args).current_dir(cluster.path("")).output();
    let mut body = String::from_utf8(output.unwrap().stdout).unwrap();
    (body.split_off(body.len() - 3).parse().unwrap(), body)
}

#[tokio::test(flavor = "multi_thread")]
async fn timed_a_revoked_token_is_refused_in_all_regions() {
    if lacks("curl") {
        return;
    }
    let text = topology("secure", &[("us", 1), ("eu", 1)]);
    let options = "--secure --emulate-links --audit-log audit.log";
    let cluster = ProcessCluster::launch_with(&text, options).await;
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
            curl(&cluster, &url, &[]).0 == 200
        })
        .await;
    }
    let url = format!("http://{}/v1/status", cluster.endpoint("us-1"));
    assert!(curl(&cluster, &url, &[]).1.contains("write https://"));
    let anonymous = client("us-1", None).get(KEYSPACE, b"k").await.unwrap_err();
    assert!(anonymous.is_code("unauthorized"), "{anonymous}");

    let url = format!("https://{}", cluster.endpoint("us-1"));
    let without_ca = sterna().args(["status", "--endpoint", &url]).output();
    let advice = printed_by(&without_ca.unwrap());
    assert!(advice.contains("--ca"), "{advice}");

    let token = cluster.token("--name shop --read --write");
    let [here, there] = ["us-1", "eu-1"].map(|node| client(node, Some(token.clone())));
    // The node that answered knows the token already.
    here.put(KEYSPACE, b"k", Bytes::from("v")).await.unwrap();
    until("the other region knows the token", async || {
        there.get(KEYSPACE, b"k").await.is_ok()
    })
    .await;
    let url = format!("https://{}/v1/kv/{KEYSPACE}/k", cluster.endpoint("us-1"));
    let header = format!("Authorization: Bearer {token}");
    assert_eq!(curl(&cluster, &url, &["-H", &header]), (200, "v".into()));

    // A region that is cut off keeps what it knew.
    cluster.link("cut us eu");
    assert_has(
        &cluster.expect(1, "us-1", "token revoke shop"),
        &["region eu (eu-1)"],
    );
    let revoked = here.get(KEYSPACE, b"k").await.unwrap_err();
    assert!(revoked.is_code("unauthorized"), "{revoked}");
    assert!(there.get(KEYSPACE, b"k").await.is_ok());
    cluster.link("heal");
    // The time counts from when the regions replicate again.
    let everywhere = "put other v --consistency all_regions";
    cluster.retry("us-1", everywhere).await;
    let healed = Instant::now();
    until("the token is revoked there", async || {
        there.get(KEYSPACE, b"k").await.is_err()
    })
    .await;
    assert!(healed.elapsed() < Duration::from_secs(5));

    // After each change, the other region knows for a moment that it is behind.
    for number in 0..3 {
        let token = cluster.token(&format!("--name new-{number} --read"));
        let new = client("eu-1", Some(token));
        let url = format!("https://{}/v1/kv/{KEYSPACE}/k", cluster.endpoint("eu-1"));

        until("the other region knows the new token", async || {
            let asked = Instant::now();
            let (status, body) = curl(&cluster, &url, &["-H", &header]);
            let has_waited = asked.elapsed() >= Duration::from_secs(2);
            assert!(status == 401 || status == 503 && has_waited, "{body}");

            new.get(KEYSPACE, b"k").await.is_ok()
        })
        .await;
    }

    let log = cluster.read("audit.log");
    assert_has(&log, &["\"who\":\"ada\"", "/v1/tokens/shop"]);
    for log in [log, cluster.log("us-1"), cluster.log("eu-1")] {
        assert!(!log.contains(&token), "a log has the token");
    }
}

/// Connects to a node with a new certificate of an administrator.
fn admin(cluster: &ProcessCluster, valid_for: Duration) -> Client {
    let certs = cluster.path("certs");
    let url = format!("https://{}", cluster.endpoint("us-1"));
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
    let cluster = ProcessCluster::launch_with(&topology("expires", &[("us", 1)]), "--secure").await;
    // Even a busy machine must answer the first request within this time.
    let client = admin(&cluster, Duration::from_secs(10));
    client.get(KEYSPACE, b"k").await.unwrap();
    let error = refusal(&client).await;
    assert!(error.is_code("unauthorized"), "{error}");
    assert!(error.to_string().contains("expired"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_is_refused_when_the_ca_is_replaced() {
    let cluster =
        ProcessCluster::launch_with(&topology("replaced", &[("us", 1)]), "--secure").await;
    let client = admin(&cluster, Duration::from_hours(1));
    client.get(KEYSPACE, b"k").await.unwrap();
    let rotate = |step| cluster.succeed("us-1", &format!("cert rotate --certs certs {step}"));
    rotate("--cluster replaced");
    cluster.certify("topology.toml", "certs");
    rotate("--finish");
    let error = refusal(&client).await;
    assert!(error.is_code("unauthorized"), "{error}");
    assert_has(&error.to_string(), &["CA of your certificate"]);
}
