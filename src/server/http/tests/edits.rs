//! Conditional edits, and the pages of a key.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sterna_core::Outcome;
use sterna_placement::{AccessToken, Permission};

use super::access::{add, server, token};
use super::client::Server;
use crate::api::fake::Fake;
use crate::http::Options;

const LATER: &str = "2099-12-24T10:00:00.000Z";

async fn edit(server: &Server, keyspace: &str, mut edit: Value) -> u16 {
    edit["key"] = "k".into();
    server
        .post(&format!("/v1/keys/{keyspace}"), edit.to_string())
        .await
        .status
}

async fn write(server: &Server, keyspace: &str, mut record: Value) {
    record["key"] = "k".into();
    let body = json!({"items": [record]}).to_string();
    let answer = server.post(&format!("/v1/changes/{keyspace}"), body).await;
    assert_eq!(answer.statuses(), [204], "{}", answer.text());
}

async fn copy(server: &Server, keyspace: &str) -> Value {
    server.get(&format!("/v1/keys/{keyspace}/k")).await.json()["regions"][0].take()
}

#[tokio::test]
async fn an_edit_needs_the_present_content_and_keeps_the_expiry() {
    let strong = Server::start_for(Fake::strong(), Options::default()).await;
    let (all, plain) = (
        &["default", "carts", "redis"][..],
        &["default", "carts"][..],
    );
    for server in [Server::start().await, strong] {
        for (keyspaces, mut record, part, name, old, new) in [
            (all, json!({"value": "1"}), "value", "", &["1"][..], "2"),
            (
                all,
                json!({"field": "f", "value": "1"}),
                "field",
                "f",
                &["1"],
                "2",
            ),
            (all, json!({"member": "m"}), "member", "m", &[""], ""),
            (plain, json!({"counter": 1}), "counter", "", &["1"], "2"),
            (
                plain,
                json!({"field": "f", "counter": 1}),
                "counter",
                "f",
                &["1"],
                "2",
            ),
            (
                &["carts"],
                json!({"siblings": ["a", "b"]}),
                "value",
                "",
                &["a", "b"],
                "2",
            ),
            (
                &["redis"],
                json!({"member": "m", "score": "1.5"}),
                "score",
                "m",
                &["1.5"],
                "2",
            ),
        ] {
            record["expires"] = LATER.into();
            for keyspace in keyspaces {
                let swap = async |old: &[&str], new: &[&str]| {
                    edit(
                        &server,
                        keyspace,
                        json!({"part": part, "name": name, "old": old, "new": new}),
                    )
                    .await
                };
                let case = format!("{record} in {keyspace}");
                write(&server, keyspace, record.clone()).await;
                let refused = [
                    swap(&["a"], &[new]).await,
                    swap(&["a"], &[]).await,
                    swap(&[], &[new]).await,
                ];
                assert_eq!(refused, [412; 3], "{case}");
                assert_eq!(swap(old, &[new]).await, 200, "{case}");
                let expires = copy(&server, keyspace).await.to_string().contains(LATER);
                assert_eq!(expires, part != "counter", "{case}");
                assert_eq!(swap(&[new], &[]).await, 200, "{case}");
                assert_eq!(swap(&[new], &[new]).await, 412, "{case}");
                assert_eq!(copy(&server, keyspace).await["size"], 0, "{case}");
            }
        }
    }
}

#[tokio::test]
async fn only_an_unchanged_key_is_deleted() {
    let server = Server::start().await;
    for keyspace in ["default", "carts", "redis"] {
        let deletion =
            async || json!({"part": "key", "old": [copy(&server, keyspace).await["etag"]]});
        if keyspace != "redis" {
            for record in [
                json!({"value": "v"}),
                json!({"counter": 1}),
                json!({"member": "m"}),
            ] {
                write(&server, keyspace, record).await;
            }
        }
        write(&server, keyspace, json!({"field": "a", "counter": 1})).await;
        let outdated = deletion().await;
        write(&server, keyspace, json!({"field": "b", "value": "1"})).await;
        assert_eq!(edit(&server, keyspace, outdated).await, 412);
        assert_eq!(edit(&server, keyspace, deletion().await).await, 200);
        assert_eq!(copy(&server, keyspace).await["size"], 0);
    }
}

#[tokio::test]
async fn an_edit_needs_both_permissions_for_its_key() {
    let server = server().await;
    add(&server, "writer", token(&[Permission::Write])).await;
    let shop = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..token(&[Permission::Read, Permission::Write])
    };
    add(&server, "shop", shop).await;
    for keyspace in ["default", "redis"] {
        for (name, key, status) in [
            ("writer", "cart:1", 403),
            ("shop", "k", 403),
            ("shop", "cart:1", 200),
        ] {
            let body = json!({"key": key, "part": "value", "new": ["v"]}).to_string();
            let (path, bearer) = (
                format!("/v1/keys/{keyspace}"),
                format!("Bearer sterna.{name}.1"),
            );
            let answer = server
                .client()
                .await
                .request(
                    "POST",
                    &path,
                    &[("authorization", &bearer)],
                    body.as_bytes(),
                )
                .await;
            assert_eq!(answer.status, status, "{name} {key}: {answer:?}");
        }
    }
}

#[tokio::test]
async fn pages_have_each_field_once() {
    let server = Server::start().await;
    // A field that is set and incremented has two records.
    let put = Vec::from_iter((0..250).map(|it| (it.to_string(), "1")));
    let add = Vec::from_iter((0..250).step_by(2).map(|it| (it.to_string(), 1)));
    for body in [json!({"put": put}), json!({"add": add})] {
        assert_eq!(
            server
                .post("/v1/map/redis/k", body.to_string())
                .await
                .status,
            204
        );
    }
    let mut fields = Vec::new();
    for offset in [0, 100, 200, 300] {
        let page = server
            .get(&format!("/v1/keys/redis/k?offset={offset}"))
            .await
            .json();
        fields.extend(
            page["regions"][0]["parts"]
                .as_array()
                .unwrap()
                .iter()
                .map(|it| it["field"].to_string()),
        );
    }
    assert_eq!(
        (fields.len(), BTreeSet::from_iter(fields).len()),
        (250, 250)
    );
}

#[tokio::test]
async fn what_is_shown_in_full_can_be_edited() {
    let server = Server::start().await;
    for keyspace in ["default", "redis"] {
        write(&server, keyspace, json!({"value": "x".repeat(16 << 10)})).await;
        let old = &copy(&server, keyspace).await["parts"][0]["value"];
        let removal = json!({"part": "value", "old": [old]});
        assert_eq!(edit(&server, keyspace, removal).await, 200);
    }
    for score in [
        "0.1",
        "1e17",
        "1e21",
        "1e-7",
        "-inf",
        "-0",
        "1766888813.123456",
    ] {
        write(&server, "redis", json!({"member": "m", "score": score})).await;
        let old = &copy(&server, "redis").await["parts"][0]["score"];
        let removal = json!({"part": "score", "name": "m", "old": [old]});
        assert_eq!(edit(&server, "redis", removal).await, 200, "{score}");
    }
    for field in 0..20 {
        let record = json!({"field": field.to_string(), "value": "x".repeat(10_000)});
        write(&server, "redis", record).await;
    }
    assert_eq!(copy(&server, "redis").await["parts"][0]["is_cut"], true);
}

#[tokio::test]
async fn the_entry_that_was_compared_is_removed() {
    let server = Server::start().await;
    write(&server, "redis", json!({"id": "5-3", "entry": ["a", "1"]})).await;
    let removal = json!({"part": "entry", "name": "5", "old": ["a", "1"]});
    assert_eq!(edit(&server, "redis", removal).await, 200);
    assert_eq!(copy(&server, "redis").await["size"], 0);
}

#[tokio::test]
async fn an_edit_without_a_key_leaves_the_empty_key_alone() {
    let server = Server::start().await;
    let body = json!({"part": "value", "new": ["v"]}).to_string();
    assert_eq!(server.post("/v1/keys/redis", body).await.status, 400);
}

#[tokio::test]
async fn an_unknown_outcome_does_not_advise_to_append_again() {
    let server = Server::start().await;
    server.fake.script(Outcome::Unknown);
    let body = json!({"key": "k", "part": "item", "new": ["v"]}).to_string();
    let answer = server.post("/v1/keys/redis", body).await;
    assert_eq!(answer.refusal(), "503 unknown_outcome");
    assert!(answer.text().contains("before you repeat it"));
}

#[tokio::test]
async fn an_edited_field_keeps_its_own_deadline() {
    let server = Server::start().await;
    write(
        &server,
        "redis",
        json!({"field": "f", "value": "1", "field_expires": LATER}),
    )
    .await;

    let change = json!({"part": "field", "name": "f", "old": ["1"], "new": ["2"]});
    assert_eq!(edit(&server, "redis", change).await, 200);

    let page = server.get("/v1/changes/redis?after=start").await.json();
    let field = page["items"].as_array().unwrap().last().unwrap();
    assert_eq!([&field["value"], &field["field_expires"]], ["2", LATER]);
}
