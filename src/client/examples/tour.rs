//! Values, sessions, conditional writes and safe retries. Start `sterna dev`, then run `cargo run -p sterna-client --example tour`.
#![expect(clippy::print_stdout, reason = "the example shows its results")]

use std::time::Duration;

use sterna_client::{Bytes, Client, Error, Outcome};

const KEYSPACE: &str = "default";

#[tokio::main]
async fn main() -> Result<(), Error> {
    let us = Client::new("http://127.0.0.1:7101")?;
    let eu = Client::new("http://127.0.0.1:7201")?;

    // With the session token of a write, a read in another region sees that write.
    let write = us.put(KEYSPACE, b"greeting", Bytes::from("hello")).await?;
    let eu = eu.with_header("sterna-session", write.session)?;
    if let Some(stored) = eu.get(KEYSPACE, b"greeting").await? {
        println!("{:?}, written in {}", stored.value, stored.metadata.region);
    }

    let if_absent = us.clone().with_header("if-none-match", Some("*"))?;
    match if_absent.put(KEYSPACE, b"greeting", "hi".into()).await {
        Err(error) if error.is_code("condition_failed") => println!("the greeting exists already"),
        result => println!("written at {}", result?.timestamp),
    }

    let visit = format!("visit-{}", write.timestamp);
    println!("visits: {}", count_once(us, &visit).await?);
    Ok(())
}

/// All attempts have the same idempotency key, so the visit counts once even if an attempt has an unknown outcome.
async fn count_once(client: Client, visit: &str) -> Result<i128, Error> {
    let client = client.with_header("idempotency-key", Some(visit))?;
    let mut retries = 3;
    loop {
        match client.add(KEYSPACE, b"visits", 1).await {
            Err(error) if error.outcome() != Outcome::Refused && retries > 0 => retries -= 1,
            result => return result,
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
}
