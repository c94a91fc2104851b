//! Commands on all keys.

use sterna_core::evaluation::{KeyAnswer, KeyCount, TaskOutcome};
use sterna_core::{Observation, Outcome, Token};

use super::client::{Server, connect};

#[tokio::test]
async fn keys_are_listed_in_steps_and_counted_at_once() {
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
    assert_eq!(server.fake.calls.lock().unwrap().drain(..).count(), 1);

    // The small database has an index, so its listing passes no key of the large one.
    assert_eq!(client.call("KEYS a*").await, "*1|$1|a|");
    assert_eq!(server.fake.calls.lock().unwrap().drain(..).count(), 1);

    assert_eq!(client.call("SELECT 0").await, "+OK|");
    assert_eq!(client.call("KEYS k7").await, "*1|$2|k7|");
    assert_eq!(server.fake.calls.lock().unwrap().len(), 4);

    let info = client.call("INFO keyspace").await;
    let expected = "# Keyspace|db0:keys=3500,expires=0,avg_ttl=0|db3:keys=2,expires=1,avg_ttl=0||";
    assert!(info.ends_with(expected), "{info}");
}

/// A leader cannot always tell the number of its keys, for example while many have expired.
#[tokio::test]
async fn keys_are_counted_in_steps_if_the_leader_must_list_them() {
    let (server, mut client) = connect().await;
    let script_page = |keys, next| {
        let counts = [(0, KeyCount { keys, expiring: 0 })].into();
        let answer = Box::new(KeyAnswer::Counted(counts, next));
        let outcome = TaskOutcome::Key(answer, Observation::default());
        server.fake.script(Outcome::Evaluated(outcome));
    };
    let middle = Some(Token(u64::MAX / 2));

    script_page(10, middle);
    script_page(7, None);
    assert_eq!(client.call("DBSIZE").await, ":17|");

    // A plain `INFO` estimates from the first page.
    script_page(10, middle);
    let info = client.call("INFO").await;
    assert!(info.contains("db0:keys=20,"), "{info}");
}
