//! Listings of a keyspace.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;
use sterna_core::{
    Data, Element, ListPage, Observation, Operation, Outcome, RecordKey, Token, Unavailable,
};

use super::client::Server;
use crate::api::fake::PARTITIONS;

#[tokio::test]
async fn pages_contain_every_key_once() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let mut keys = BTreeSet::new();
    for n in 0..50 {
        let path = format!("/v1/kv/default/key-{n}");
        assert_eq!(client.put(&path, b"v").await.status, 204);
        keys.insert(format!("key-{n}"));
    }
    client
        .request("DELETE", "/v1/kv/default/key-7", &[], b"")
        .await;
    keys.remove("key-7");
    client.put("/v1/kv/everywhere/other", b"v").await;

    for limit in [1, 3, 49, 100, 10_000] {
        let mut found: Vec<String> = Vec::new();
        let mut path = format!("/v1/kv/default?limit={limit}");
        loop {
            let page = client.get(&path).await;
            assert_eq!(page.status, 200, "{}", page.text());
            let page = page.json();
            let items = page["items"].as_array().unwrap();
            assert!(items.len() <= limit);
            for item in items {
                found.push(item["key"].as_str().unwrap().to_owned());
                assert_eq!((&item["region"], item.get("value")), (&"us".into(), None));
            }
            match page["next"].as_str() {
                Some(next) => path = format!("/v1/kv/default?limit={limit}&cursor={next}"),
                None => break,
            }
        }
        assert!(found.is_sorted_by_key(|key| Token::of(key.as_bytes())));
        assert_eq!(found.len(), keys.len());
        assert_eq!(found.into_iter().collect::<BTreeSet<_>>(), keys);
    }
}

#[tokio::test]
async fn values_are_listed_on_request() {
    let server = Server::start().await;
    server.put("/v1/kv/default/%FF", b"\xfe").await;
    let page = server.get("/v1/kv/default?values=true").await.json();
    let item = &page["items"][0];
    assert_eq!(item["key"]["b64"], "/w==");
    assert_eq!(item["value"]["b64"], "/g==");
    assert!(item["timestamp"].as_str().unwrap().starts_with("1000"));
    assert!(page["next"].is_null());
    let empty = server.get("/v1/kv/everywhere").await;
    assert_eq!(empty.text(), "{\"items\":[],\"next\":null}");
}

#[tokio::test]
async fn an_error_on_the_first_partition_is_returned() {
    let server = Server::start().await;
    server.put("/v1/kv/default/k", b"v").await;
    server
        .fake
        .script(Outcome::Unavailable(Unavailable::NoLeader));
    let failed = server.get("/v1/kv/default").await;
    assert_eq!(failed.refusal(), "503 unavailable");
}

#[tokio::test]
async fn an_empty_page_has_a_cursor() {
    let server = Server::start().await;
    // The longest name of a record. Listings do not show it, but a page may end there.
    let name = Bytes::from(vec![0xff; 8 << 10]);
    let record = RecordKey::new(name.clone(), Element::Field(name));
    let index = Token::of(&record.key).partition_index(PARTITIONS);
    for at in 0..=index {
        let (items, next) = (Vec::new(), (at == index).then(|| record.clone()));
        let data = Data::List(ListPage { items, next });
        server
            .fake
            .script(Outcome::Read(data, Observation::default()));
    }
    server
        .fake
        .script(Outcome::Unavailable(Unavailable::NoLeader));
    let empty = server.get("/v1/kv/default").await;
    assert_eq!(empty.status, 200, "{}", empty.text());
    let empty = empty.json();
    let next = empty["next"].as_str().unwrap();
    server.fake.calls.lock().unwrap().clear();
    let path = format!("/v1/kv/default?cursor={next}");
    let rest = server.get(&path).await;
    assert_eq!(rest.status, 200, "{}", rest.text());
    assert!(rest.json()["next"].is_null());
    let (first, _) = server.fake.calls.lock().unwrap().remove(0);
    let Operation::List { query, .. } = first.operation else {
        panic!("not a listing: {first:?}")
    };
    assert_eq!(query.after, Some(record));
}

#[tokio::test]
async fn invalid_listing_queries_are_refused() {
    let server = Server::start().await;
    for (query, code) in [
        ("limit=0", "bad_query"),
        ("limit=10001", "bad_query"),
        ("limit=x", "bad_query"),
        ("limit=1&limit=1", "bad_query"),
        ("values=yes", "bad_query"),
        ("prefix=%", "bad_query"),
        ("type=set", "bad_query"),
        ("limit=%", "bad_query"),
        ("cursor=!", "bad_cursor"),
        ("cursor=", "bad_cursor"),
        ("cursor=AQcAAA", "bad_cursor"),
    ] {
        let answer = server.get(&format!("/v1/kv/default?{query}")).await;
        assert_eq!(answer.refusal(), format!("400 {code}"), "{query}");
    }
    let strong = [("sterna-consistency", "strong")];
    let answer = server.get_with("/v1/kv/default", &strong).await;
    assert_eq!(answer.code(), "bad_level");
}

#[tokio::test]
async fn counters_sets_and_maps_are_listed() {
    let server = Server::start().await;
    let expected = [
        (
            "counter",
            "{\"add\":-3}",
            json!({"key": "b:1", "counter": -3}),
        ),
        ("set", "{\"add\":[\"m\"]}", json!({"key": "b:1"})),
        ("map", "{\"add\":{\"n\":1}}", json!({"key": "b:1"})),
    ];
    server.put("/v1/kv/default/b:2", b"v").await;
    for (kind, body, _) in &expected {
        for key in ["a:1", "b:1", "b:gone"] {
            let path = format!("/v1/{kind}/default/{key}");
            let added = server.post(&path, body).await;
            assert!([200, 204].contains(&added.status));
        }
        let path = format!("/v1/{kind}/default/b:gone");
        server.request("DELETE", &path, b"").await;
    }
    for (kind, _, item) in expected {
        let path = format!("/v1/{kind}/default");
        let all = server.get(&path).await.json();
        assert_eq!(all["items"].as_array().unwrap().len(), 2, "{kind}: {all}");
        let path = format!("{path}?prefix=b%3A");
        let found = server.get(&path).await.json();
        assert_eq!(found, json!({"items": [item], "next": null}), "{kind}");
    }
    let path = "/v1/kv/default?prefix=b&values=true";
    let values = server.get(path).await.json();
    assert_eq!(values["items"][0]["value"], "v");
    assert_eq!(values["items"].as_array().unwrap().len(), 1);
}

#[tokio::test]
async fn a_cursor_belongs_to_listings_of_its_form() {
    let server = Server::start().await;
    for n in 0..100 {
        let path = format!("/v1/kv/default/k{n}");
        server.put(&path, b"v").await;
    }
    for (first, second) in [("", "&prefix=k"), ("&prefix=k", "")] {
        let path = format!("/v1/kv/default?limit=1{first}");
        let page = server.get(&path).await.json();
        let next = page["next"].as_str().unwrap();
        let path = |query| format!("/v1/kv/default?cursor={next}{query}");
        let other = server.get(&path(second)).await;
        assert_eq!(other.code(), "bad_cursor", "{first}");
        let rest = server.get(&path(first)).await.json();
        assert_eq!(rest["items"].as_array().unwrap().len(), 99, "{first}");
    }
}
