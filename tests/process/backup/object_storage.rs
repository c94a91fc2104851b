//! Requests to a server for object storage that answers with errors.

use std::future::ready;
use std::sync::atomic::{AtomicUsize, Ordering};

use axum::Router;
use axum::http::{HeaderMap, StatusCode};
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::harness::{assert_has, expect_exit, sterna};

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_the_storage_are_retried_and_never_count_as_damage() {
    const LISTING: &str = "<ListBucketResult><CommonPrefixes><Prefix>shop/2026-01-01T00-00-00.000Z/</Prefix></CommonPrefixes>\
        </ListBucketResult>";
    static REQUESTS: AtomicUsize = AtomicUsize::new(0);
    let answer = |headers: HeaderMap| {
        let signature = headers["authorization"].to_str().unwrap();
        ready(match REQUESTS.fetch_add(1, Ordering::Relaxed) {
            0 => (StatusCode::SERVICE_UNAVAILABLE, String::new()),
            1 => (StatusCode::OK, LISTING.to_owned()),
            _ => (
                StatusCode::FORBIDDEN,
                format!("<Code>Denied</Code>{signature}"),
            ),
        })
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", listener.local_addr().unwrap());
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());
    let variables = [
        ("AWS_ENDPOINT_URL", endpoint.as_str()),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
    ];
    let mut command = sterna();
    command
        .args(["backup", "verify", "s3://bucket/shop"])
        .env_clear()
        .envs(variables);
    let parts = [
        "read s3://bucket/shop: Denied",
        "manifest.json",
        "403",
        "Credential=dummy/",
    ];
    assert_has(&expect_exit(2, &mut command), &parts);
    for (name, value) in [
        ("AWS_ENDPOINT_URL", endpoint.trim_start_matches("http://")),
        ("AWS_ACCESS_KEY_ID", "dummy\n"),
    ] {
        assert_has(
            &expect_exit(2, command.envs(variables).env(name, value)),
            &[name],
        );
    }

    let mut cluster = super::one_node("refused").await;
    let mut command = sterna();
    let node = format!("--endpoint=http://{}", cluster.endpoint("us-1"));
    command
        .args(["backup", "s3://bucket/shop", "--follow", &node])
        .env_clear()
        .envs(variables);
    cluster.spawn("follower", command);
    assert_eq!(cluster.ended("follower").await.code(), Some(2));
    assert_has(
        &cluster.log("follower"),
        &["403", "check that the bucket exists"],
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_hide_the_password_in_the_address_of_the_storage() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://ada:sesame@{}", listener.local_addr().unwrap());
    let router = Router::new().fallback(StatusCode::FORBIDDEN);
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, router).into_future());

    let credentials = [
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
        ("AZURE_STORAGE_ACCOUNT_NAME", "dummy"),
        ("AZURE_STORAGE_ACCOUNT_KEY", "ZHVtbXk="),
    ];
    for (variable, path) in [
        ("AWS_ENDPOINT", "s3://bucket/shop"),
        ("AWS_ENDPOINT_URL", "s3://bucket/shop"),
        ("AWS_ENDPOINT_URL_S3", "s3://bucket/shop"),
        ("AZURE_STORAGE_ENDPOINT", "az://bucket/shop"),
    ] {
        let mut command = sterna();
        command.args(["backup", "list", path]);
        command
            .env_clear()
            .envs(credentials)
            .env(variable, &endpoint);

        let error = expect_exit(2, &mut command);

        assert_has(&error, &["403"]);
        assert!(!error.contains("sesame"), "{variable}: {error}");
    }
}
