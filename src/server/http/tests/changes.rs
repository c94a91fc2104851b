//! The change feed.

use std::sync::atomic::Ordering;
use std::time::Duration;

use serde_json::{Value, json};
use sterna_core::{
    Consistency, Data, Dot, FeedAnswer, FeedPage, FeedPosition, KeyspaceId, Observation, Origin,
    Outcome, RegionId, Wall,
};
use sterna_placement::{Keyspace, MergePolicy};
use sterna_wire::Utc;
use sterna_wire::change_record::Changes;

use super::client::Server;
use crate::api::NodeHandle as _;
use crate::api::fake::{Fake, PARTITIONS};
use crate::http::Options;

const PATH: &str = "/v1/changes/default";
const REDIS: &str = "/v1/changes/redis";
const AT_LEADERS: &[(&str, &str)] = &[
    ("sterna-consistency", "regional"),
    ("sterna-timeout", "60s"),
];

/// The change records of a page, without what differs between writes, and the next position.
async fn read(server: &Server, query: &str) -> (Vec<String>, String) {
    let answer = server.get(&format!("{PATH}?{query}")).await;
    assert_eq!(answer.status, 200, "{}", answer.text());
    let page = answer.json();
    assert_eq!(page["is_current"], true);
    let strip = |mut record: Value| {
        let fields = record.as_object_mut().unwrap();
        fields.remove("timestamp");
        fields.remove("region");
        record.to_string()
    };
    let mut records: Vec<String> = page["items"]
        .as_array()
        .unwrap()
        .iter()
        .cloned()
        .map(strip)
        .collect();
    records.sort_unstable();
    (records, page["next"].as_str().unwrap().to_owned())
}

#[tokio::test]
async fn records_that_are_written_are_read() {
    let server = Server::start().await;
    let records = [
        json!({"counter": 7, "key": "c"}),
        json!({"counter": 2, "field": "n", "key": "m"}),
        json!({"expires": "2099-12-24T10:00:00.000Z", "key": "k", "value": "v"}),
        json!({"field": "f", "key": "m", "value": "1"}),
        json!({"key": "s", "member": "a"}),
        json!({"key": "s", "member": "b"}),
    ];
    let mut expected: Vec<String> = records.iter().map(Value::to_string).collect();
    expected.sort_unstable();
    // To write them again changes nothing.
    for _ in 0..2 {
        let body = json!({"items": records}).to_string();
        let answer = server.post(PATH, body).await;
        assert_eq!(answer.statuses(), [204; 6], "{}", answer.text());
        assert_eq!(answer.error_codes(), [""; 6]);
        assert_eq!(read(&server, "after=start").await.0, expected);
    }
    let (_, next) = read(&server, "").await;
    let body = json!({"items": [
        {"key": "m", "field": "n", "deleted": "value"},
        {"key": "m", "field": "f", "deleted": "value"},
        {"key": "s", "deleted": "set"},
        {"key": "s", "member": "c"},
        {"key": "k", "deleted": "value"},
        {"key": "k2", "value": "old"},
        {"key": "k2", "value": "expired", "expires": "1970-01-01T00:00:00.001Z"},
    ]});
    server.post(PATH, body.to_string()).await;
    let (changed, next) = read(&server, &format!("after={next}")).await;
    let changed: Vec<&str> = changed.iter().map(String::as_str).collect();
    let expected = [
        r#"{"deleted":"set","key":"s"}"#,
        r#"{"deleted":"value","field":"f","key":"m"}"#,
        r#"{"deleted":"value","key":"k"}"#,
        r#"{"deleted":"value","key":"k2"}"#,
        r#"{"key":"s","member":"c"}"#,
    ];
    assert_eq!(changed, expected);
    assert_eq!(read(&server, &format!("after={next}")).await.0, [""; 0]);
    assert_eq!(read(&server, "after=now").await.0, [""; 0]);
}

/// One of each type, as other clients would write it.
#[tokio::test]
async fn records_of_redis_clients_are_written_and_read() {
    let server = Server::start().await;
    let place = |number: u8| format!("80000000000000{number:02x}00000001");
    let records = [
        json!({"key": "s", "value": "v", "expires": "2099-12-24T10:00:00.000Z"}),
        json!({"key": "s", "database": 3, "value": "12"}),
        json!({"key": "h", "field": "f", "value": "1"}),
        json!({"key": "m", "member": "a"}),
        json!({"key": "z", "member": "a", "score": "1.5"}),
        json!({"key": "l", "at": place(1), "value": "first"}),
        json!({"key": "l", "at": place(2), "value": "second"}),
        json!({"key": "l", "at": place(1) + &place(1), "value": "inserted"}),
        json!({"key": "x", "id": "5-1", "origin": 7, "number": 1, "entry": ["name", "Ada"]}),
        json!({"key": "x", "id": "5-1", "origin": 8, "number": 2, "entry": ["name", "Bo"]}),
        json!({"key": "x", "id": "0-0", "entry": ["last", "7-1", "added", "3", "deleted", "7-1"]}),
    ];
    let sorted = |records: &[Value]| {
        let mut records: Vec<String> = records.iter().map(Value::to_string).collect();
        records.sort_unstable();
        records
    };
    // The second time in the other order.
    let backwards: Vec<_> = records.iter().rev().cloned().collect();
    let mut next = String::new();
    for records in [records.to_vec(), backwards] {
        let body = json!({"items": records}).to_string();
        let answer = server.post(REDIS, body).await;
        assert_eq!(answer.statuses(), [204; 11], "{}", answer.text());
        let page = server
            .get(&format!("{REDIS}?entries=numbered"))
            .await
            .json();
        assert_eq!(sorted(page["items"].as_array().unwrap()), sorted(&records));
        next = page["next"].as_str().unwrap().to_owned();
    }
    let body = json!({"items": [
        {"key": "l", "at": place(1), "deleted": "item"},
        {"key": "s", "deleted": "expiry"},
        {"key": "x", "deleted": "key"},
        {"key": "z", "member": "a", "deleted": "member"},
        {"key": "h", "member": "a"},
        {"key": "d", "database": 16, "value": ""},
        {"key": "old", "value": "v"},
        {"key": "old", "field": "f", "value": "v", "expires": "1970-01-01T00:00:00.001Z"},
    ]});
    let answer = server.post(REDIS, body.to_string()).await;
    let codes = answer.error_codes();
    let expected = ["", "", "", "", "unsupported", "unsupported", "", ""];
    assert_eq!(codes, expected, "{}", answer.text());
    let page = server.get(&format!("{REDIS}?after={next}")).await.json();
    let expected = [
        json!({"key": "l", "at": place(1), "deleted": "item"}),
        json!({"key": "s", "deleted": "expiry"}),
        json!({"key": "s", "value": "v"}),
        json!({"key": "x", "id": "5-1", "origin": 7, "deleted": "entry"}),
        json!({"key": "x", "id": "5-1", "origin": 8, "deleted": "entry"}),
        json!({"key": "x", "id": "0-0", "deleted": "entry"}),
        json!({"key": "z", "member": "a", "deleted": "member"}),
        // `DEL` leaves the tombstone of a value, against earlier ones that other regions have yet to send.
        json!({"key": "x", "deleted": "value"}),
        json!({"key": "old", "deleted": "value"}),
    ];
    assert_eq!(sorted(page["items"].as_array().unwrap()), sorted(&expected));
}

#[tokio::test]
async fn what_cannot_be_read_or_written_is_refused() {
    let server = Server::start().await;
    for query in [
        "after=x",
        "after=AQ",
        "limit=0",
        "wait=soon",
        "wait=2m",
        "expiry=never",
        "behind=skip",
        "x=1",
    ] {
        assert_eq!(
            server.get(&format!("{PATH}?{query}")).await.code(),
            "bad_query",
            "{query}"
        );
    }
    let body = json!({"items": [
        {"key": "a"},
        {"key": "a", "field": "f"},
        {"key": "a", "member": "m", "score": "1"},
        {"key": "a", "value": "v", "expires": "soon"},
        {"key": "", "value": "v"},
        {"key": "a", "counter": i128::from(i64::MAX) + 1},
    ]});
    let answer = server.post(PATH, body.to_string()).await;
    let codes = answer.error_codes();
    let expected = [
        "unsupported",
        "unsupported",
        "unsupported",
        "unsupported",
        "key_size",
        "counter_range",
    ];
    assert_eq!(codes, expected);
    assert_eq!(read(&server, "").await.0, [""; 0]);
}

/// The feed shows a stream's deletion entry by entry. A stream that is merely empty has a record that says so.
#[tokio::test]
async fn a_deleted_stream_does_not_come_back_empty() {
    let server = Server::start().await;
    let history = json!(["last", "2-1", "added", "1", "deleted", "2-1"]);
    let body = json!({"items": [
        {"key": "gone", "id": "1-1", "entry": ["name", "Ada"]},
        {"key": "empty", "id": "2-1", "entry": ["name", "Ada"]},
        {"key": "gone", "id": "1-1", "deleted": "entry"},
        {"key": "empty", "id": "2-1", "deleted": "entry"},
        {"key": "empty", "id": "0-0", "entry": history},
    ]});
    server.post(REDIS, body.to_string()).await;
    let page = server.get(REDIS).await.json();
    let expected = json!([{"key": "empty", "id": "0-0", "entry": history}]);
    assert_eq!(page["items"], expected);
}

/// Writes change records, none of which may be refused.
async fn write(server: &Server, path: &str, records: impl IntoIterator<Item = Value>) {
    let records: Vec<Value> = records.into_iter().collect();
    let body = json!({"items": records}).to_string();
    let answer = server.post(path, body).await;
    assert!(!answer.text().contains("error"), "{}", answer.text());
}

#[tokio::test]
async fn a_reader_is_not_current_when_its_scan_ends_before_its_changes() {
    let server = Server::start().await;
    let records = |value| (0..3).map(move |key| json!({"key": key.to_string(), "value": value}));
    write(&server, REDIS, records(String::new())).await;
    let mut page = server.get(&format!("{REDIS}?limit=2")).await.json();
    assert_eq!([&page["is_current"], &page["is_behind"]], [false, false]);
    for value in 0..10 {
        write(&server, REDIS, records(value.to_string())).await;
    }
    let items = [json!({"key": "0", "member": "m", "deleted": "key"})];
    write(&server, REDIS, items).await;
    let mut last = Value::Null;
    while page["is_current"] == false {
        let next = page["next"].as_str().unwrap();
        page = server
            .get(&format!("{REDIS}?limit=2&after={next}"))
            .await
            .json();
        assert_ne!(page["is_behind"], page["is_current"]);
        last = page["next"].clone();
    }
    let rest = format!("{REDIS}?after={}", last.as_str().unwrap());
    assert_eq!(server.get(&rest).await.json()["items"], json!([]));
}

#[tokio::test]
async fn records_with_origins_continue_older_ones_without() {
    let server = Server::start().await;
    let old = |id| json!({"key": "x", "id": id, "entry": ["name", "Ada"]});
    let new = json!({"key": "x", "id": "6-1", "origin": 7, "entry": ["name", "Ada"]});
    let deletion = json!({"key": "x", "id": "5-1", "origin": 7, "deleted": "entry"});
    let items = [old("5-1"), old("6-1"), deletion, new.clone()];
    write(&server, REDIS, items).await;
    assert_eq!(server.get(REDIS).await.json()["items"], json!([new]));
}

#[tokio::test]
async fn a_record_changes_only_the_entry_of_its_origin() {
    let server = Server::start().await;
    let entry =
        |origin, name| json!({"key": "x", "id": "1-1", "origin": origin, "entry": ["name", name]});
    let deletion = json!({"key": "x", "id": "1-1", "origin": 1, "deleted": "entry"});
    let items = [entry(1, "Ada"), entry(2, "Bo"), entry(2, "Cy"), deletion];
    write(&server, REDIS, items).await;
    assert_eq!(
        server.get(REDIS).await.json()["items"],
        json!([entry(2, "Cy")])
    );
}

/// A repetition may arrive while the first write is still under way.
#[tokio::test]
async fn a_counter_is_set_by_a_write_that_may_be_repeated() {
    let server = Server::start().await;
    let record = json!({"counter": 7, "key": "c"});
    write(&server, PATH, [record.clone()]).await;
    let (request, deadline) = server.fake.take_call();
    server.fake.call(request, deadline).await;
    assert_eq!(read(&server, "").await.0, [record.to_string()]);
}

#[tokio::test]
async fn a_large_key_need_not_come_again_with_its_expiry() {
    let server = Server::start().await;
    let members = (0..100).map(|member| json!({"key": "large", "member": member.to_string()}));
    let items = members.chain([json!({"key": "small", "value": "v"})]);
    write(&server, REDIS, items).await;
    let page = server.get(REDIS).await.json();
    let after = format!("{REDIS}?after={}", page["next"].as_str().unwrap());
    let expires = "2099-12-24T10:00:00.000Z";
    let records = ["large", "small"].map(|key| json!({"key": key, "expires": expires}));
    write(&server, REDIS, records.clone()).await;
    let page = server.get(&after).await.json();
    assert_eq!(page["items"].as_array().unwrap().len(), 101);
    let page = server.get(&format!("{after}&expiry=key")).await.json();
    let small = json!({"key": "small", "value": "v", "expires": expires});
    assert_eq!(page["items"], json!([records[0], small]));
}

/// Otherwise a reader would get one renewal with each page, and never be current.
#[tokio::test]
async fn a_key_that_comes_again_leaves_room_for_changes() {
    let server = Server::start().await;
    let members = (0..100).map(|member| json!({"key": "large", "member": member.to_string()}));
    write(&server, REDIS, members).await;
    let next = server.get(REDIS).await.json()["next"].clone();
    for year in 2090..2099 {
        let renewal = json!({"key": "large", "expires": format!("{year}-12-24T10:00:00.000Z")});
        let items = [renewal, json!({"key": year.to_string(), "value": ""})];
        write(&server, REDIS, items).await;
    }
    let after = format!("{REDIS}?limit=50&after={}", next.as_str().unwrap());
    let page = server.get(&after).await.json();
    assert_eq!(page["items"].as_array().unwrap().len(), 109);
    assert_eq!(page["is_current"], true);
}

#[tokio::test]
async fn a_key_that_has_expired_gives_no_bare_record() {
    let server = Server::start().await;
    let now = server.get(&format!("{REDIS}?after=now")).await.json()["next"].clone();
    let expires = Utc(Wall(server.fake.now().0 + 500_000)).to_string();
    let items = [json!({"key": "k", "value": "5", "expires": expires})];
    write(&server, REDIS, items).await;
    server.fake.wall.fetch_add(1_000_000, Ordering::SeqCst);
    for after in ["start", now.as_str().unwrap()] {
        for expiry in ["part", "key"] {
            let page = server
                .get(&format!("{REDIS}?after={after}&expiry={expiry}"))
                .await;
            let page: Changes = serde_json::from_str(page.text()).expect("only valid lines");
            assert!(after == "start" || !page.items.is_empty());
        }
    }
}

#[tokio::test]
async fn a_page_of_a_strong_keyspace_asks_each_leader_once() {
    let server = Server::start_for(Fake::strong(), Options::default()).await;
    let items = Vec::from_iter((0..1_000).map(|n| json!({"key": "k", "member": n.to_string()})));
    server.post(PATH, json!({"items": items}).to_string()).await;
    server.fake.calls.lock().unwrap().clear();
    let path = format!("{PATH}?after=start&limit=10000");
    let headers = [
        ("sterna-consistency", "regional"),
        ("sterna-timeout", "30s"),
    ];
    let page = server.get_with(&path, &headers).await.json();
    assert_eq!(page["is_current"], true, "{page}");
    assert_eq!(page["items"].as_array().unwrap().len(), items.len());
    let mut calls = server.fake.calls.lock().unwrap().clone();
    calls.retain(|(request, _)| request.consistency != Some(Consistency::Eventual));
    assert_eq!(calls.len(), usize::from(PARTITIONS));
}

#[tokio::test]
async fn only_plain_values_are_scanned_in_large_slices() {
    for (field, queries) in [(None, 10..20), (Some("f"), 40..50)] {
        let server = Server::start().await;
        let records = (0..1_000).map(|key| match field {
            Some(field) => json!({"key": key.to_string(), "field": field, "value": "v"}),
            None => json!({"key": key.to_string(), "value": "v"}),
        });
        write(&server, REDIS, records).await;
        server.fake.calls.lock().unwrap().clear();

        let path = format!("{REDIS}?after=start&limit=10000");
        let page = server.get_with(&path, AT_LEADERS).await;
        assert_eq!(page.json()["items"].as_array().unwrap().len(), 1_000);
        assert!(page.header("sterna-session").is_some());

        let calls = server.fake.calls.lock().unwrap().len();
        assert!(queries.contains(&calls), "{calls} queries for {field:?}");
    }
}

async fn start_with_default(change: impl FnOnce(&mut Keyspace)) -> Server {
    Server::start_for(Fake::with_default(change), Options::default()).await
}

/// A strong keyspace with 64 partitions, and the path for its next changes.
async fn start_strong() -> (Server, String) {
    let server = start_with_default(|keyspace| {
        keyspace.is_strong = true;
        keyspace.own_partitions = Some(64);
    })
    .await;
    let (_, next) = read(&server, "after=now").await;
    (server, format!("{PATH}?after={next}"))
}

fn values(count: usize) -> impl Iterator<Item = Value> {
    (0..count).map(|key| json!({"key": key.to_string(), "value": ""}))
}

fn script(server: &Server, answer: FeedAnswer) {
    server.fake.script(Outcome::Read(
        Data::FeedWithCursor(answer, Box::default()),
        Observation::default(),
    ));
}

fn calls_at_leaders(server: &Server) -> usize {
    let calls = server.fake.calls.lock().unwrap();
    let levels = calls.iter().map(|(request, _)| request.consistency);
    levels
        .filter(|it| *it != Some(Consistency::Eventual))
        .count()
}

/// `backup --follow` has restore points only if a page takes less than a second.
#[tokio::test]
async fn the_changes_of_many_distant_leaders_take_one_round_trip() {
    let (server, path) = start_strong().await;
    write(&server, PATH, values(200)).await;
    let fake = &server.fake;
    fake.calls.lock().unwrap().clear();

    // No leader answers before all have been asked.
    fake.is_blocked.store(true, Ordering::SeqCst);
    let release = async {
        let entered = tokio::time::timeout(Duration::from_secs(50), fake.entered.acquire_many(64));
        entered.await.unwrap().unwrap().forget();
        fake.gate.add_permits(64);
    };
    let (page, ()) = tokio::join!(server.get_with(&path, AT_LEADERS), release);

    let page = page.json();
    assert_eq!(page["is_current"], true);
    assert_eq!(page["items"].as_array().unwrap().len(), 200);
    assert_eq!(calls_at_leaders(&server), 64);
}

#[tokio::test]
async fn a_nearby_replica_that_lags_does_not_stand_in_for_its_leader() {
    let (server, path) = start_strong().await;
    let origin = Origin {
        region: RegionId::of("us"),
        incarnation: 1,
    };
    let since = Some([Dot { origin, number: 9 }].into_iter().collect());
    let ahead = FeedPage {
        items: Vec::new(),
        next: FeedPosition { since, scan: None },
        is_current: true,
    };
    script(&server, FeedAnswer::Page(ahead));
    server.fake.calls.lock().unwrap().clear();

    assert_eq!(server.get_with(&path, AT_LEADERS).await.status, 200);
    assert_eq!(calls_at_leaders(&server), 64 + 1);
}

#[tokio::test]
async fn small_pages_of_many_partitions_have_each_change_once() {
    let server = start_with_default(|keyspace| keyspace.own_partitions = Some(128)).await;
    let (_, mut next) = read(&server, "after=now").await;
    write(&server, PATH, values(300)).await;

    let mut keys = Vec::new();
    for number in 0.. {
        // Both routes take the same positions.
        let answer = if number % 2 == 0 {
            let body = json!({ "after": next }).to_string();
            server.post(&format!("{PATH}/read?limit=20"), body).await
        } else {
            server.get(&format!("{PATH}?limit=20&after={next}")).await
        };
        let page: Changes = serde_json::from_str(answer.text()).unwrap();
        assert!(page.items.len() < 30 && number < 100);
        keys.extend(page.items.into_iter().map(|record| record.key));
        next = page.next;
        if page.is_current {
            break;
        }
    }

    assert_eq!(keys.len(), 300);
    assert_eq!(std::collections::BTreeSet::from_iter(keys).len(), 300);
}

#[tokio::test]
async fn bad_posts_are_refused() {
    let server = Server::start().await;
    for (end, body, code) in [
        ("/read", "{}", "bad_body"),
        ("/read", r#"{"after":"now","limit":1}"#, "bad_body"),
        ("/read", r#"{"after":"x"}"#, "bad_query"),
        ("/read?after=start", r#"{"after":"now"}"#, "bad_query"),
        ("?ttl=1s", r#"{"items":[]}"#, "bad_query"),
    ] {
        let answer = server.post(&format!("{PATH}{end}"), body).await;
        assert_eq!(answer.code(), code, "{end} {body}");
    }
}

#[tokio::test]
async fn a_lost_position_has_a_reason() {
    let foreign = format!("{PATH}?after=AQ");
    let grown = start_with_default(|keyspace| keyspace.first_id = KeyspaceId(1)).await;
    assert_eq!(
        grown.get(&foreign).await.json()["error"]["reason"],
        "keyspace_grown"
    );

    let server = start_with_default(|keyspace| keyspace.generation = Some(2)).await;
    assert_eq!(
        server.get(&foreign).await.json()["error"]["reason"],
        "keyspace_replaced"
    );

    script(&server, FeedAnswer::Lost);
    assert_eq!(
        server.get(PATH).await.json()["error"]["reason"],
        "changes_gone"
    );
}

#[tokio::test]
async fn records_get_the_default_time_to_live_unless_the_writer_declines() {
    let server = start_with_default(|keyspace| {
        keyspace.merge = MergePolicy::Redis;
        keyspace.own_partitions = Some(2);
        keyspace.ttl = Some(Duration::from_hours(1));
    })
    .await;
    for (query, expires) in [("", true), ("?ttl=none", false), ("?ttl=default", true)] {
        write(&server, &format!("{PATH}{query}"), values(1)).await;
        let (records, _) = read(&server, "").await;
        assert_eq!(records[0].contains("expires"), expires, "{query}");
    }
}

/// An addition would count twice if two regions restored the counter at the same time.
#[tokio::test]
async fn a_counter_is_set_instead_of_added_to() {
    let server = Server::start().await;
    write(&server, PATH, [json!({"key": "c", "counter": 7})]).await;
    assert_eq!(read(&server, "").await.0, [r#"{"counter":7,"key":"c"}"#]);

    let calls = format!("{:?}", server.fake.calls.lock().unwrap());
    assert!(calls.contains("SetCounter"));
}

#[tokio::test]
async fn a_large_map_that_follows_its_clear_arrives_among_many_partitions() {
    let server = start_with_default(|keyspace| keyspace.own_partitions = Some(16)).await;
    let field =
        |name: usize| json!({"key": "m", "field": name.to_string(), "value": "v".repeat(1 << 20)});
    write(&server, PATH, [field(99)]).await;
    let (_, mut next) = read(&server, "after=now").await;
    write(&server, PATH, [json!({"key": "m", "deleted": "map"})]).await;
    write(&server, PATH, (0..13).map(field)).await;

    let mut fields = 1;
    for number in 0.. {
        assert!(number < 50);
        let page = server.get(&format!("{PATH}?after={next}")).await.json();
        for item in page["items"].as_array().unwrap() {
            fields = if item["deleted"] == "map" {
                0
            } else {
                fields + 1
            };
        }
        if page["is_current"] == true {
            break;
        }
        page["next"].as_str().unwrap().clone_into(&mut next);
    }
    assert_eq!(fields, 13);
}
