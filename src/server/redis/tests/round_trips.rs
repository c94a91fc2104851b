//! How many commits a pipeline costs in a strong keyspace, and how long it waits for its rest. The time is simulated.

use std::sync::Arc;
use std::time::Duration;

use sterna_core::Limits;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::api::fake::Fake;
use crate::api::{Api, Client};
use crate::redis::connection::Connection;
use crate::redis::{Port, RedisServer};

use super::client::command;

/// Runs a client, whose socket holds so many bytes, until it returns.
async fn with_client<T>(
    fake: &Arc<Fake>,
    socket_bytes: usize,
    work: impl AsyncFnOnce(&mut DuplexStream) -> T,
) -> T {
    let server = RedisServer::new(Api::new(Arc::clone(fake), 256 << 20, false, None).unwrap());
    let client = Client {
        address: ([127, 0, 0, 1], 1).into(),
        admin: None,
        is_spare: false,
    };
    let (mut near, far) = duplex(socket_bytes);
    let shutdown = CancellationToken::new();
    let connection = Connection::new(&server, far, client, Port::Standalone, &shutdown);

    // The client goes first, so what it sends at the very end of a wait still counts.
    tokio::select! {
        biased;
        result = work(&mut near) => result,
        _ = Box::pin(connection.run()) => panic!("the server has closed the connection"),
    }
}

/// So many `SET` with values of this size.
fn sets(count: usize, value_bytes: usize) -> String {
    let value = "v".repeat(value_bytes);
    (0..count)
        .map(|number| command(&format!("SET k{number} {value}")))
        .collect()
}

async fn expect_oks(stream: &mut DuplexStream, count: usize) {
    let expected = b"+OK\r\n".repeat(count);
    let mut replies = vec![0; expected.len()];
    stream.read_exact(&mut replies).await.unwrap();
    assert_eq!(replies, expected);
}

/// Sends so many `SET` as one pipeline, and returns the milliseconds until all have their replies.
async fn millis_of(stream: &mut DuplexStream, count: usize, value_bytes: usize) -> u128 {
    let began = Instant::now();
    let commands = sets(count, value_bytes);
    stream.write_all(commands.as_bytes()).await.unwrap();
    expect_oks(stream, count).await;
    began.elapsed().as_millis()
}

fn commits(fake: &Fake) -> usize {
    fake.calls.lock().unwrap().len()
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_costs_one_commit_for_each_mebibyte_wherever_the_reads_end() {
    for socket_bytes in [64 << 10, 1 << 20, 1_200_000, 8 << 20] {
        let fake = Fake::strong_in_two_regions();
        with_client(&fake, socket_bytes, async |it| {
            millis_of(it, 500, 10_000).await
        })
        .await;
        assert_eq!(commits(&fake), 5, "{socket_bytes}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_pipeline_of_some_size_waits_for_more() {
    with_client(&Fake::strong_in_two_regions(), 1 << 20, async |stream| {
        assert_eq!(millis_of(stream, 1, 10_000).await, 0);
        assert_eq!(millis_of(stream, 2, 1_946).await, 0);
        assert_eq!(millis_of(stream, 2, 1_947).await, 1);

        // A single command of this client may now be the beginning of a pipeline.
        assert_eq!(millis_of(stream, 1, 10_000).await, 1);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_that_commits_in_its_own_region_never_waits() {
    for fake in [Fake::strong(), Fake::new(Limits::default())] {
        let millis = with_client(&fake, 1 << 20, async |it| millis_of(it, 2, 10_000).await).await;
        assert_eq!(millis, 0);
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_that_never_pauses_gets_replies_all_the_same() {
    let fake = Fake::strong_in_two_regions();
    let millis = with_client(&fake, 1 << 20, async |stream| {
        let began = Instant::now();
        while commits(&fake) == 0 {
            stream.write_all(sets(2, 2_000).as_bytes()).await.unwrap();
            sleep(Duration::from_millis(1)).await;
        }
        began.elapsed().as_millis()
    })
    .await;
    assert!((20..=22).contains(&millis), "{millis}");
}
