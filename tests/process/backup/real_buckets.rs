//! Backups in a small server for S3 that has the habits of real ones: Object Lock, an archive, no `DeleteObjects`, and a gateway.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::future::ready;
use std::process::Command;
use std::sync::{Arc, Mutex};

use axum::Router;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use bytes::Bytes;
use percent_encoding::percent_decode_str;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use crate::harness::{ProcessCluster, assert_has, expect_exit, topology};

type Answer = (StatusCode, Bytes);

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Bytes>,
    archived: Option<String>,
    /// The next answers to requests for data files.
    faults: VecDeque<Answer>,
}

fn error(status: StatusCode, code: &str, message: &str) -> Answer {
    (
        status,
        format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>").into(),
    )
}

impl Bucket {
    fn answer(&mut self, request: &Parts, body: Bytes) -> Answer {
        let key = request.uri.path().trim_start_matches("/bucket/");
        if key.ends_with(".zst")
            && let Some(fault) = self.faults.pop_front()
        {
            return fault;
        }
        let mut query = request.uri.query().unwrap_or_default().split('&');
        if let Some(prefix) = query.find_map(|it| it.strip_prefix("prefix=")) {
            return self.list(&percent_decode_str(prefix).decode_utf8_lossy());
        }

        match request.method {
            Method::PUT if !request.headers.contains_key("x-amz-checksum-sha256") => error(
                StatusCode::BAD_REQUEST,
                "InvalidRequest",
                "Content-MD5 OR x-amz-checksum- HTTP header is required for Put Object requests with Object Lock parameters",
            ),
            Method::PUT => {
                self.objects.insert(key.to_owned(), body);
                (StatusCode::OK, Bytes::new())
            }
            Method::DELETE => {
                self.objects.remove(key);
                (StatusCode::NO_CONTENT, Bytes::new())
            }
            Method::GET if self.archived.as_deref() == Some(key) => {
                error(StatusCode::FORBIDDEN, "InvalidObjectState", "")
            }
            Method::GET => match self.objects.get(key) {
                Some(bytes) => (StatusCode::OK, bytes.clone()),
                None => error(StatusCode::NOT_FOUND, "NoSuchKey", ""),
            },
            _ => error(StatusCode::METHOD_NOT_ALLOWED, "MethodNotAllowed", ""),
        }
    }

    fn list(&self, prefix: &str) -> Answer {
        let names = self
            .objects
            .keys()
            .filter_map(|key| key.strip_prefix(prefix));
        let entries = names.map(|name| match name.split_once('/') {
            Some((folder, _)) => format!("<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"),
            None => format!("<Contents><Key>{prefix}{name}</Key><Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"),
        });
        let entries = String::from_iter(BTreeSet::from_iter(entries));
        (
            StatusCode::OK,
            format!("<ListBucketResult>{entries}</ListBucketResult>").into(),
        )
    }
}

fn command(cluster: &ProcessCluster, storage: &str, line: &str) -> Command {
    let mut command = cluster.sterna(&format!("{line} s3://bucket/shop"));
    command.env_clear().envs([
        (
            "STERNA_ENDPOINT",
            &*format!("http://{}", cluster.endpoint("us-1")),
        ),
        ("AWS_ENDPOINT_URL", storage),
        ("AWS_ACCESS_KEY_ID", "dummy"),
        ("AWS_SECRET_ACCESS_KEY", "dummy"),
    ]);
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn the_habits_of_real_buckets_are_no_damage() {
    let state = Arc::new(Mutex::new(Bucket::default()));
    let shared = Arc::clone(&state);
    let answer = move |request: Parts, body: Bytes| {
        let (status, body) = shared.lock().unwrap().answer(&request, body);
        ready((status, [("etag", "\"1\"")], body))
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let storage = format!("http://{}", listener.local_addr().unwrap());
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, Router::new().fallback(answer)).into_future());

    let cluster = ProcessCluster::launch(&topology("shop", &[("us", 1)])).await;
    let run = |code, line: &str| expect_exit(code, &mut command(&cluster, &storage, line));
    let bucket = || state.lock().unwrap();
    let no_route = (StatusCode::NOT_FOUND, Bytes::from("404 page not found"));
    cluster.succeed("us-1", "put k v");

    bucket().faults = [
        error(StatusCode::BAD_REQUEST, "RequestTimeout", ""),
        no_route.clone(),
    ]
    .into();
    run(0, "backup");
    let first = Vec::from_iter(bucket().objects.keys().cloned());
    assert_eq!(first.len(), 4, "{first:?}");

    bucket().faults = [no_route.clone()].into();
    assert_has(&run(0, "backup"), &[": changes"]);
    bucket().faults = vec![no_route; 100].into();
    assert_has(&run(2, "backup verify"), &["check the gateway"]);
    bucket().faults.clear();

    let data = first.iter().find(|key| key.ends_with(".zst"));
    bucket().archived = data.cloned();
    assert_has(&run(2, "restore --replace"), &["restore-object"]);
    assert_has(&run(1, "backup verify --skip-archived"), &["archived"]);
    assert_has(&run(0, "backup"), &[": full", "archived"]);

    // Now only an old chain has the archived object.
    for key in first {
        bucket().archived = Some(key);
        assert_has(
            &run(1, "backup verify"),
            &["not checked", "1 backups can be restored"],
        );
        run(0, "backup verify --skip-archived");
        run(0, "restore --replace");
    }
    run(0, "backup prune --keep 1ms");
    assert_eq!(bucket().objects.len(), 4);
}

/// A node stands in for a storage with a private authority. Any status shows that the handshake has succeeded.
#[tokio::test(flavor = "multi_thread")]
async fn the_authority_in_aws_ca_bundle_is_trusted() {
    let cluster = ProcessCluster::launch_with(&topology("shop", &[("us", 1)]), "--secure").await;
    let storage = format!("https://{}", cluster.endpoint("us-1"));

    let mut list = command(&cluster, &storage, "backup list");
    let report = expect_exit(2, list.env("AWS_CA_BUNDLE", "certs/ca.pem"));
    assert_has(&report, &["status code: 40"]);
}
