//! Access tokens: each route with each kind of permission.

use sterna_core::Limits;
use sterna_placement::{AccessToken, MetadataChange, Permission};
use sterna_wire::hash_token;

use super::super::routes::{ROUTES, Route, Verb};
use super::super::{Options, Security};
use super::client::Server;
use crate::api::{NodeHandle as _, Privilege};

/// What each route must need. A new route has to be added here.
fn privilege(route: &Route) -> Privilege {
    let is_read = matches!(route.verb, Verb::Get | Verb::Head);
    match route.path {
        "/healthz" | "/readyz" | "/servingz" | "/stopz" | "/openapi.json" | "/v1/access" => {
            Privilege::Open
        }
        "/metrics"
        | "/v1/status"
        | "/v1/cluster"
        | "/v1/cluster/history"
        | "/v1/cluster/keyspaces"
        | "/v1/nodes"
        | "/v1/regions"
        | "/v1/regions/{region}"
        | "/v1/digests"
        | "/v1/leaders/{keyspace}"
        | "/v1/redis/{keyspace}"
        | "/v1/redis/{keyspace}/pipeline"
        | "/v1/redis/{keyspace}/multi-exec"
        | "/v1/wait" => Privilege::Authenticated,
        "/v1/kv/{keyspace}"
        | "/v1/counter/{keyspace}"
        | "/v1/set/{keyspace}"
        | "/v1/map/{keyspace}"
        | "/v1/conflicts/{keyspace}"
        | "/v1/keys/{keyspace}/{key}"
        | "/v1/changes/{keyspace}/read"
        | "/v1/cluster/backup"
        | "/v1/erasures"
        | "/v1/batch/{keyspace}/get" => Privilege::Read,
        "/v1/batch/{keyspace}/put" => Privilege::Write,
        "/v1/kv/{keyspace}/{key}"
        | "/v1/counter/{keyspace}/{key}"
        | "/v1/set/{keyspace}/{key}"
        | "/v1/map/{keyspace}/{key}"
        | "/v1/keys/{keyspace}"
        | "/v1/changes/{keyspace}" => {
            if is_read {
                Privilege::Read
            } else {
                Privilege::Write
            }
        }
        "/v1/topology"
        | "/v1/cluster/deletions"
        | "/v1/keyspaces"
        | "/v1/keyspaces/{keyspace}"
        | "/v1/keyspaces/{keyspace}/growth"
        | "/v1/caps/{from}/{to}"
        | "/v1/nodes/{node}/hold"
        | "/v1/tokens"
        | "/v1/tokens/{token}"
        | "/v1/cluster/tokens"
        | "/v1/revocations"
        | "/v1/revocations/{id}"
        | "/v1/scrub"
        | "/v1/purges"
        | "/v1/erasures/{keyspace}"
        | "/v1/dev/links"
        | "/v1/dev/links/{a}/{b}"
        | "/v1/dev/playground"
        | "/v1/dev/nodes/{node}"
        | "/v1/dev/regions/{region}"
        | "/v1/dev/load"
        | "/v1/dev/redis/{region}"
        | "/v1/dev/clock" => Privilege::Admin,
        other => panic!("who may use {other}? Add it to this list"),
    }
}

pub(super) fn token(permissions: &[Permission]) -> AccessToken {
    AccessToken {
        permissions: permissions.iter().copied().collect(),
        ..AccessToken::default()
    }
}

pub(super) async fn server() -> Server {
    let security = Security {
        is_controlled: true,
        ..Security::default()
    };
    let options = Options {
        security: Some(security),
        ..Options::default()
    };
    Server::start_with(Limits::default(), options).await
}

/// Creates a token whose text is `sterna.NAME.1`.
pub(super) async fn add(server: &Server, name: &str, mut token: AccessToken) {
    token.hash = hash_token(&format!("sterna.{name}.1"));
    let change = MetadataChange::CreateToken(name.to_owned(), token);
    let changed = server.fake.change_metadata(change, "ada".to_owned(), false);
    changed.await.unwrap();
}

#[tokio::test]
async fn every_route_needs_its_permission() {
    use Permission::{Admin, Read, Write};
    let server = server().await;
    add(&server, "reader", token(&[Read])).await;
    add(&server, "writer", token(&[Write])).await;
    add(&server, "admin", token(&[Admin])).await;
    let elsewhere = AccessToken {
        keyspace: Some("other".to_owned()),
        ..token(&[Read, Write])
    };
    add(&server, "elsewhere", elsewhere).await;
    let prefixed = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..token(&[Read, Write])
    };
    add(&server, "prefixed", prefixed).await;
    for route in &ROUTES {
        let privilege = privilege(route);
        let has_keyspace = route.path.contains("{keyspace}");
        for name in ["", "reader", "writer", "admin", "elsewhere", "prefixed"] {
            let is_allowed = match (privilege, name) {
                (Privilege::Open, _) | (_, "admin") => true,
                (_, "") | (Privilege::Admin, _) => false,
                (Privilege::Read | Privilege::Write | Privilege::Authenticated, "elsewhere") => {
                    !has_keyspace && route.path != "/v1/cluster/backup"
                }
                // A batch answers for each key, and a search keeps to the prefix.
                (Privilege::Read | Privilege::Write, "prefixed") => {
                    route.path.starts_with("/v1/batch")
                        || route.path == "/v1/keys/{keyspace}"
                        || route.path.starts_with("/v1/changes") && privilege == Privilege::Write
                }
                (Privilege::Authenticated, _) => true,
                (Privilege::Read, _) => name == "reader",
                (Privilege::Write, _) => name == "writer",
            };
            let path = route
                .path
                .replace("{keyspace}", "default")
                .replace("{key}", "k")
                .replace("{region}", "eu");
            let method = format!("{:?}", route.verb).to_uppercase();
            let value = format!("Bearer sterna.{name}.1");
            let headers: &[_] = match name {
                "" => &[],
                _ => &[("authorization", value.as_str())],
            };
            let mut client = server.client().await;
            let answer = client.request(&method, &path, headers, b"").await;
            let refused = if name.is_empty() { 401 } else { 403 };
            let what = format!("{method} {path} by `{name}`: {answer:?}");
            assert_eq!(answer.status != refused, is_allowed, "{what}");
            assert!(is_allowed || answer.status == refused, "{what}");
        }
    }
}

#[tokio::test]
async fn each_key_of_a_batch_is_checked() {
    let server = server().await;
    let prefixed = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..token(&[Permission::Read, Permission::Write])
    };
    add(&server, "t", prefixed).await;
    let headers = [("authorization", "Bearer sterna.t.1")];
    let body = br#"{"items":[{"key":"cart:1","value":"a"},{"key":"user:1","value":"b"}]}"#;
    let mut client = server.client().await;
    let answer = client
        .request("POST", "/v1/batch/default/put", &headers, body)
        .await;
    assert_eq!(answer.statuses(), [204, 403]);
}

#[tokio::test]
async fn a_token_with_a_prefix_lists_its_own_keys() {
    let server = server().await;
    let both = [Permission::Read, Permission::Write];
    let prefixed = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..token(&both)
    };
    add(&server, "t", prefixed).await;
    add(&server, "all", token(&both)).await;
    let mut client = server.client().await;
    let all = [("authorization", "Bearer sterna.all.1")];
    for key in ["cart:1", "cart:2", "user:1"] {
        let path = format!("/v1/kv/default/{key}");
        client.request("PUT", &path, &all, b"v").await;
    }
    let headers = [("authorization", "Bearer sterna.t.1")];
    for (query, count) in [
        ("prefix=cart:", Some(2)),
        ("prefix=cart:1", Some(1)),
        ("prefix=cart", None),
        ("", None),
    ] {
        let path = format!("/v1/kv/default?{query}");
        let page = client.request("GET", &path, &headers, b"").await;
        let found = (page.status == 200).then(|| page.json()["items"].as_array().unwrap().len());
        assert_eq!(found, count, "{query}: {page:?}");
        assert!(found.is_some() || page.code() == "forbidden");
    }
}

#[tokio::test]
async fn wrong_and_expired_tokens_are_refused() {
    let server = server().await;
    let expired = AccessToken {
        expires_ms: Some(1),
        ..token(&[Permission::Read])
    };
    add(&server, "old", expired).await;
    add(&server, "good", token(&[Permission::Read])).await;
    for (value, status) in [
        ("Bearer sterna.good.1", 404),
        ("bearer sterna.good.1", 404),
        ("Bearer sterna.good.2", 401),
        ("Bearer sterna.nobody.1", 401),
        ("Bearer sterna.old.1", 401),
        ("Bearer", 401),
        ("Basic c3Rlcm5hOjE=", 401),
    ] {
        let headers = [("authorization", value)];
        let answer = server.get_with("/v1/kv/default/k", &headers).await;
        assert_eq!(answer.status, status, "{value}");
        let scheme = (status == 401).then_some("Bearer");
        assert_eq!(answer.header("www-authenticate"), scheme);
    }
}

#[tokio::test]
async fn only_the_right_secret_counts_as_a_use_and_the_list_of_tokens_stays_as_it_was() {
    let server = server().await;
    let expired = AccessToken {
        expires_ms: Some(1),
        ..token(&[Permission::Read])
    };
    add(&server, "old", expired).await;
    add(&server, "idle", token(&[Permission::Read])).await;
    add(&server, "admin", token(&[Permission::Admin])).await;
    let get = async |path: &str, secret: &str| {
        let value = format!("Bearer sterna.{secret}");
        server.get_with(path, &[("authorization", &value)]).await
    };
    let listed = get("/v1/tokens", "admin.1").await.json();

    assert_eq!(get("/v1/status", "old.1").await.status, 401);
    assert_eq!(get("/v1/status", "idle.2").await.status, 401);

    let uses = get("/v1/cluster/tokens", "admin.1").await.json();
    let expected = serde_json::json!({"admin": 1_000, "old": 1_000});
    assert_eq!(uses["last_used_at_ms"], expected);
    assert_eq!(get("/v1/tokens", "admin.1").await.json(), listed);

    let metrics = get("/metrics", "admin.1").await;
    let series = "\nsterna_expiring_token_seconds{token=\"old\"} 0\n";
    assert!(metrics.text().contains(series), "{}", metrics.text());
}
