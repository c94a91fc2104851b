//! How many requests a backup and an export take, and when they send them.

use std::fmt::Write as _;
use std::time::Duration;

use sterna_client::Client;
use sterna_test_fake::assert_contains;
use sterna_transfer::feed::{Feed, START};
use tokio::task::yield_now;

use super::Setup;

const KEYS: usize = 20_000;

async fn with_small_values(keys: usize) -> Setup {
    let mut lines = String::new();
    for key in 0..keys {
        writeln!(lines, r#"{{"key":"{key}","value":"v"}}"#).unwrap();
    }

    let setup = Setup::new().await;
    setup.fake.change("default", &lines);
    setup
}

/// Each request costs a round trip. With pages of 100 records, there would be more than 200.
#[tokio::test]
async fn small_values_take_few_round_trips() {
    for (command, report) in [
        ("backup @backups", format!("{KEYS} lines")),
        ("export @all.ndjson --all", format!("{KEYS} rows")),
    ] {
        let setup = with_small_values(KEYS).await;
        assert_contains(&setup.run(command).await, &report);

        let requests = setup.fake.state().headers.len();
        assert!(requests < 40, "`{command}` has sent {requests} requests");
    }
}

#[tokio::test]
async fn a_page_is_read_ahead_and_moves_the_position_only_when_it_is_taken() {
    let setup = with_small_values(150).await;
    let client = Client::new(&format!("http://{}", setup.fake.address())).unwrap();
    let status = client.status().await.unwrap();
    let mut feed = Feed::new(&client, &status, "default", START, Duration::from_secs(60)).unwrap();
    let requests = || setup.fake.state().headers.len();

    let before = requests();
    let ahead = feed.read_ahead();
    while requests() == before {
        yield_now().await;
    }
    assert_eq!(feed.position, START);

    let page = feed.next_of(Some(ahead)).await.unwrap();
    assert_eq!((page.items.len(), feed.position.as_str()), (100, "100"));
    assert_eq!(requests(), before + 1);
}
