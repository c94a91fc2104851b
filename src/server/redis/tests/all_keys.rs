//! Commands on all keys.

use super::client::Server;

#[tokio::test]
async fn keys_are_listed_and_counted_in_steps() {
    let server = Server::start().await;
    let mut client = server.client().await;
    let pairs: String = (0..3_500).map(|number| format!(" k{number} v")).collect();
    for command in [
        &format!("MSET{pairs}"),
        "SELECT 3",
        "SET a 1 EX 100",
        "SET b 2",
    ] {
        assert_eq!(client.call(command).await, "+OK|");
    }
    server.fake.calls.lock().unwrap().clear();
    assert_eq!(client.call("DBSIZE").await, ":2|");
    assert_eq!(client.call("KEYS a*").await, "*1|$1|a|");
    assert_eq!(server.fake.calls.lock().unwrap().len(), 8);
    let info = client.call("INFO keyspace").await;
    let expected = "# Keyspace|db0:keys=3500,expires=0,avg_ttl=0|db3:keys=2,expires=1,avg_ttl=0||";
    assert!(info.ends_with(expected), "{info}");
    let info = client.call("INFO").await;
    let (_, estimate) = info.split_once("db0:keys=").unwrap();
    let estimate: u32 = estimate.split(',').next().unwrap().parse().unwrap();
    assert!((3_000..4_000).contains(&estimate), "{estimate}");
}
