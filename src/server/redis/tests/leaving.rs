//! Clients that leave before they have their replies.

use std::time::Duration;

use sterna_core::node::ClientStatus;
use tokio::io::AsyncWriteExt as _;

use crate::node::SharedClientStatus;

use super::client::{
    Client, NO_LEADER, OVERLOADED, SEND_AGAIN, Server, command, connect, pipeline,
};

/// Ends the input while the first of these commands is in flight, and returns all replies.
async fn leave(server: &Server, commands: &str) -> String {
    let mut client = server.client().await;
    server.hold();
    client.send(pipeline(commands)).await;
    client.stream.shutdown().await.unwrap();
    server.held().await;
    // The server has seen the end of the input before it answers a later client.
    assert_eq!(
        server.client().await.call("ACL WHOAMI").await,
        "$7|default|"
    );
    server.release();
    client.rest().await
}

#[tokio::test]
async fn a_command_that_waits_takes_nothing_after_its_client_has_left() {
    let server = Server::start().await;
    let mut other = server.client().await;
    assert_eq!(other.call("RPUSH k x").await, ":1|");
    server.fake.script(SEND_AGAIN);
    let long = "v".repeat(20_000);
    let commands = format!("BLPOP k 0|SET a {long}|BLMOVE k m LEFT LEFT 0|LLEN k");
    assert_eq!(leave(&server, &commands).await, "*-1|+OK|*-1|:1|");
}

#[tokio::test]
async fn an_item_that_was_taken_is_answered_after_a_half_close() {
    let server = Server::start().await;
    assert_eq!(server.client().await.call("RPUSH k x").await, ":1|");
    assert_eq!(leave(&server, "BLPOP k 0").await, "*2|$1|k|$1|x|");
}

#[tokio::test]
async fn a_flush_is_finished_after_a_half_close() {
    let server = Server::start().await;
    assert_eq!(server.client().await.call("SET a 1").await, "+OK|");
    server.fake.script(SEND_AGAIN);
    server.fake.script(SEND_AGAIN);
    assert_eq!(leave(&server, "FLUSHALL|EXISTS a").await, "+OK|:0|");
}

#[tokio::test]
async fn a_pipeline_is_done_although_nobody_takes_its_replies() {
    let (server, mut client) = connect().await;
    server.hold();
    // Each flush is a pipeline, whose reply is written before the next one begins.
    client
        .send(command("FLUSHDB").repeat(9) + &command("SET a 1"))
        .await;
    server.held().await;
    drop(client);
    server.stop.cancel();
    server.release();
    server.task.await.unwrap();
    assert_eq!(server.fake.calls.lock().unwrap().len(), 10);
}

#[tokio::test]
async fn a_command_that_waits_for_a_leader_is_not_done_after_its_client_has_left() {
    let server = Server::start().await;
    server.fake.script(NO_LEADER);
    let replies = leave(&server, "INCR a|BLPOP k 1|INCR a").await;
    assert!(replies.starts_with("-ERR nothing happened"), "{replies}");
    assert_eq!(server.client().await.call("GET a").await, "$-1|");
}

#[tokio::test]
async fn commands_wait_for_a_busy_node_after_a_half_close() {
    let server = Server::start().await;
    server.fake.script(OVERLOADED);
    assert_eq!(leave(&server, "INCR a|INCR a").await, ":1|:2|");
}

/// What the node knows of the client of the last call. `None` if that is not watched.
fn status(server: &Server) -> Option<ClientStatus> {
    let client = server.fake.client.lock().unwrap();
    client.as_ref().map(SharedClientStatus::get)
}

async fn await_status(server: &Server, wanted: ClientStatus) {
    let mut polls = tokio::time::interval(Duration::from_millis(5));
    let reached = async {
        while status(server) != Some(wanted) {
            polls.tick().await;
        }
    };
    let reached = tokio::time::timeout(Duration::from_secs(30), reached).await;
    assert!(reached.is_ok(), "{:?}, not {wanted:?}", status(server));
}

/// A client that has waited for the reply to an `INCR`, which the node is about to refuse.
async fn waiting_client(server: &Server) -> Client {
    let mut client = server.client().await;
    server.fake.script(OVERLOADED);
    server.hold();

    client.send(command("INCR a")).await;
    server.held().await;
    await_status(server, ClientStatus::Waiting).await;
    client
}

#[tokio::test]
async fn a_refused_command_is_not_repeated_for_a_client_that_has_given_up() {
    let server = Server::start().await;
    let mut client = waiting_client(&server).await;

    client.stream.shutdown().await.unwrap();
    await_status(&server, ClientStatus::HungUp).await;
    server.release();

    assert!(client.rest().await.starts_with("-TRYAGAIN"));
    assert_eq!(server.client().await.call("GET a").await, "$-1|");
}

#[tokio::test]
async fn a_client_that_sends_more_before_it_closes_has_not_given_up() {
    let server = Server::start().await;
    let mut client = waiting_client(&server).await;

    client.send(command("INCR a")).await;
    client.stream.shutdown().await.unwrap();
    await_status(&server, ClientStatus::Pipelining).await;
    server.release();

    assert_eq!(client.rest().await, ":1|:2|");
}

#[tokio::test]
async fn a_client_that_closes_at_once_has_not_given_up() {
    let server = Server::start().await;
    let mut client = server.client().await;
    server.fake.script(OVERLOADED);
    server.hold();

    client.send(command("INCR a")).await;
    client.stream.shutdown().await.unwrap();
    server.held().await;
    let own = server.fake.client.lock().unwrap().clone().unwrap();

    // When a later client counts as waiting, the connection of this one has been looked at, too.
    let mut later = server.client().await;
    later.send(command("INCR b")).await;
    server.held().await;
    await_status(&server, ClientStatus::Waiting).await;
    assert_eq!(own.get(), ClientStatus::Unwatched);

    server.release();
    assert_eq!(client.rest().await, ":1|");
}

#[tokio::test]
async fn only_a_single_command_whose_client_awaits_the_reply_is_watched() {
    for (earlier, last, is_watched) in [
        ("GET a|GET b", "SET a 1", true),
        ("GET a", "MULTI|SET a 1|SET b 1|EXEC", true),
        ("GET a", "SET a 1|SET b 1", false),
        ("SET a 1|SET b 1", "SET a 1", false),
        ("GET a", "CLIENT REPLY OFF|SET a 1", false),
        ("GET a", "FLUSHALL", false),
    ] {
        let (server, mut client) = connect().await;
        client.send(pipeline(earlier)).await;
        for _ in earlier.split('|') {
            client.reply().await;
        }

        server.hold();
        client.send(pipeline(last)).await;
        server.held().await;
        assert_eq!(status(&server).is_some(), is_watched, "{earlier}, {last}");
    }
}
