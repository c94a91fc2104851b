//! How many requests a backup and an export take.

use std::fmt::Write as _;

use sterna_test_fake::assert_contains;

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
