//! Limits of connections and memory, and the end of the server.

use std::sync::Arc;

use tokio::io::AsyncWriteExt as _;

use super::client::{Server, command, connect};
use crate::api::fake::Fake;
use crate::api::{Connections, Protocol as _};
use crate::redis::Endpoint;

#[tokio::test]
async fn connections_beyond_the_limit_are_refused() {
    let server = Server::start_with(Connections::new(1), false).await;
    let mut first = server.client().await;
    assert_eq!(first.call("PING").await, "+PONG|");
    let refused = server.client().await.rest().await;
    assert_eq!(refused, "-ERR max number of clients reached|");
}

#[tokio::test]
async fn the_commands_of_a_client_that_leaves_are_done() {
    let (_server, mut client) = connect().await;
    client.send(command("SET a 1") + "*2\r\n$3\r\nGE").await;
    client.stream.shutdown().await.unwrap();
    assert_eq!(client.rest().await, "+OK|");
}

#[tokio::test]
async fn a_stopping_server_answers_what_is_in_flight() {
    let (server, mut client) = connect().await;
    assert_eq!(client.call("PING").await, "+PONG|");
    server.hold();
    client.send(command("INCR a")).await;
    server.held().await;
    server.stop.cancel();
    server.release();
    assert_eq!(client.rest().await, ":1|");
    server.task.await.unwrap();
}

/// With a TCP user timeout, as HTTP has one, the kernel would disconnect a subscriber that reads nothing for that long.
#[test]
fn connections_have_no_tcp_user_timeout() {
    assert_eq!(Endpoint::<Arc<Fake>>::STALL_MAX, None);
}
