//! The page of the console, and what its routes show to a token.

use serde_json::{Value, json};
use sterna_placement::{AccessToken, Permission};

use super::access::{add, server, token};
use super::client::Server;

#[tokio::test]
async fn the_page_needs_no_token_and_allows_nothing_from_elsewhere() {
    let server = server().await;
    for (path, content_type) in [
        ("/ui", "text/html"),
        ("/ui/", "text/html"),
        ("/ui/vendor/uplot.js", "text/javascript"),
        ("/ui/vendor/uplot.css", "text/css"),
    ] {
        let file = server.get(path).await;
        assert_eq!(file.status, 200, "{path}");
        assert!(
            file.header("content-type")
                .unwrap()
                .starts_with(content_type)
        );
        let policy = file.header("content-security-policy").unwrap();
        assert!(
            policy.starts_with("default-src 'none'")
                && policy.ends_with("frame-ancestors 'none'")
                && !policy.contains("unsafe")
        );
        assert_eq!(file.header("x-content-type-options"), Some("nosniff"));
        assert_eq!(file.header("cache-control"), Some("no-cache"));
        let again = server
            .get_with(path, &[("if-none-match", file.header("etag").unwrap())])
            .await;
        assert_eq!(again.status, 304);
    }
    for path in ["/ui/nothing.js", "/ui/../page.rs"] {
        assert_eq!(server.get(path).await.code(), "no_route");
    }
}

#[tokio::test]
async fn only_browsers_are_led_to_the_page_and_other_origins_are_refused() {
    let server = Server::start().await;
    let browser = server
        .get_with("/", &[("accept", "text/html,*/*;q=0.8")])
        .await;
    assert_eq!(
        (browser.status, browser.header("location")),
        (302, Some("./ui"))
    );
    assert_eq!(
        server.get_with("/", &[("accept", "*/*")]).await.code(),
        "no_route"
    );
    assert!(server.get("/").await.text().contains("/ui"));
    for path in [
        "/ui",
        "/v1/access",
        "/v1/cluster",
        "/v1/cluster/history",
        "/v1/cluster/keyspaces",
    ] {
        let foreign = server
            .get_with(path, &[("origin", "https://shop.example")])
            .await;
        assert_eq!(foreign.code(), "forbidden", "{path}");
    }
}

#[tokio::test]
async fn a_token_sees_its_rights_and_only_its_own_keys() {
    let server = server().await;
    add(&server, "admin", token(&[Permission::Admin])).await;
    add(&server, "writer", token(&[Permission::Write])).await;
    let prefixed = AccessToken {
        keyspace: Some("default".to_owned()),
        prefix: Some("cart:".to_owned()),
        ..token(&[Permission::Read])
    };
    add(&server, "shop", prefixed).await;
    let by = async |name: &str, path: &str| {
        let value = format!("Bearer sterna.{name}.1");
        server.get_with(path, &[("authorization", &value)]).await
    };
    for key in ["secret", "secret", "cart:1"] {
        by("admin", &format!("/v1/kv/default/{key}")).await;
    }
    let seen = async |name| {
        let all = by(name, "/v1/cluster/keyspaces").await.json()["keyspaces"].take();
        let busiest = all[0]["busiest"].as_array().unwrap().iter();
        let keys: Vec<&Value> = busiest.map(|busy| &busy["key"]).collect();
        json!([all.as_array().unwrap().len(), keys])
    };
    assert_eq!(seen("admin").await, json!([5, ["secret", "cart:1"]]));
    assert_eq!(seen("shop").await, json!([1, ["cart:1"]]));
    assert_eq!(seen("writer").await, json!([5, []]));

    for (name, sees_rate) in [("admin", true), ("shop", false), ("writer", false)] {
        let all = by(name, "/v1/cluster/keyspaces").await.json();
        let rate = all["keyspaces"][0]["requests_per_second"].as_f64();
        assert_eq!(rate.map(|it| it > 0.0), sees_rate.then_some(true), "{name}");
    }

    let rights = |access: Value| {
        json!(["authenticated", "read", "write", "admin", "prefix"].map(|name| &access[name]))
    };
    assert_eq!(
        rights(server.get("/v1/access").await.json()),
        json!([false, false, false, false, null])
    );
    assert_eq!(
        rights(by("shop", "/v1/access").await.json()),
        json!([true, true, false, false, "cart:"])
    );
    assert_eq!(by("nobody", "/v1/access").await.status, 401);
}

#[tokio::test]
async fn only_a_token_that_reads_everything_may_report_a_backup() {
    let server = server().await;
    let reader = token(&[Permission::Read]);
    let of_keyspace = AccessToken {
        keyspace: Some("default".to_owned()),
        ..reader.clone()
    };
    let of_prefix = AccessToken {
        prefix: Some("cart:".to_owned()),
        ..reader.clone()
    };

    for (name, token, status) in [
        ("all", reader, 204),
        ("keyspace", of_keyspace, 403),
        ("prefix", of_prefix, 403),
    ] {
        add(&server, name, token).await;
        let bearer = format!("Bearer sterna.{name}.1");
        let headers = [("authorization", bearer.as_str())];

        let mut client = server.client().await;
        let sent = client.request("POST", "/v1/cluster/backup", &headers, r#"{"age_ms":0}"#);
        assert_eq!(sent.await.status, status, "{name}");
    }
}
