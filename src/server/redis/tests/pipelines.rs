//! What is sent together, transactions, and commands that wait.

use sterna_core::Outcome;
use sterna_core::evaluation::{Reply, TaskOutcome};

use super::client::{NO_LEADER, OVERLOADED, SEND_AGAIN, Server, command, connect, pipeline};

#[tokio::test]
async fn a_pipeline_costs_one_trip() {
    let (server, mut client) = connect().await;
    let sent: String = (0..16)
        .map(|i| command(&format!("SET key{i} {i}")))
        .collect();
    client.send(sent).await;
    for _ in 0..16 {
        assert_eq!(client.reply().await, "+OK|");
    }
    assert_eq!(server.fake.calls.lock().unwrap().len(), 1);
    let (request, _) = server.fake.take_call();
    let Some(batch) = request.operation.batch() else {
        panic!("{request:?}");
    };
    assert_eq!(batch.statements.len(), 16);
}

#[tokio::test]
async fn replies_come_in_the_order_of_the_commands() {
    let (_server, mut client) = connect().await;
    let words =
        "PING|SET a 1|SELECT 1|GET a|SELECT 0|ECHO x|GET a|MULTI|INCR a|GET a|EXEC|HELLO 3|GET b";
    client.send(pipeline(words)).await;
    for expected in [
        "+PONG|",
        "+OK|",
        "+OK|",
        "$-1|",
        "+OK|",
        "$1|x|",
        "$1|1|",
        "+OK|",
        "+QUEUED|",
        "+QUEUED|",
        "*2|:2|$1|2|",
    ] {
        assert_eq!(client.reply().await, expected);
    }
    assert!(client.reply().await.starts_with("%7|$6|server|$5|redis|"));
    assert_eq!(client.reply().await, "_|");
}

#[tokio::test]
async fn transactions_fail_as_a_whole() {
    let (_server, mut client) = connect().await;
    assert_eq!(client.call("EXEC").await, "-ERR EXEC without MULTI|");
    assert_eq!(client.call("MULTI").await, "+OK|");
    assert_eq!(client.call("SET a 1").await, "+QUEUED|");
    assert_eq!(
        client.call("GET").await,
        "-ERR wrong number of arguments for 'get' command|"
    );
    let aborted = "-EXECABORT Transaction discarded because of previous errors.|";
    assert_eq!(client.call("EXEC").await, aborted);
    assert_eq!(client.call("GET a").await, "$-1|");
    assert_eq!(client.call("MULTI").await, "+OK|");
    assert_eq!(client.call("DISCARD").await, "+OK|");
    assert_eq!(client.call("DISCARD").await, "-ERR DISCARD without MULTI|");
}

#[tokio::test]
async fn a_watched_key_that_changes_stops_the_transaction() {
    let server = Server::start().await;
    let (mut first, mut second) = (server.client().await, server.client().await);
    for (other, expected) in [("SET other 1", "*1|+OK|"), ("SET a 2", "*-1|")] {
        assert_eq!(first.call("WATCH a b").await, "+OK|");
        assert_eq!(second.call(other).await, "+OK|");
        assert_eq!(first.call("MULTI").await, "+OK|");
        assert_eq!(first.call("SET a 3").await, "+QUEUED|");
        assert_eq!(first.call("EXEC").await, expected, "{other}");
    }
}

#[tokio::test]
async fn a_command_that_waits_is_sent_again_until_its_timeout() {
    let (server, mut client) = connect().await;
    server.fake.script(SEND_AGAIN);
    server.fake.script(SEND_AGAIN);
    let popped = TaskOutcome::Replies(vec![Reply::bulks(["a".into(), "b".into()])]);
    server.fake.script(Outcome::Evaluated(popped));
    client.send(command("BLPOP list 0")).await;
    client.send(command("PING")).await;
    assert_eq!(client.reply().await, "*2|$1|a|$1|b|");
    assert_eq!(client.reply().await, "+PONG|");
    assert_eq!(server.fake.calls.lock().unwrap().len(), 3);
}

#[tokio::test]
async fn errors_say_whether_the_command_may_take_effect() {
    let server = Server::start().await;
    for (outcome, word) in [
        (Outcome::Unknown, "-UNKNOWN "),
        (NO_LEADER, "-LOADING "),
        (Outcome::NotYet, "-TRYAGAIN "),
    ] {
        server.fake.script(outcome);
        let reply = server.client().await.call("INCR a").await;
        assert!(reply.starts_with(word), "{reply}");
    }
    // While the node has too much to do, the command waits.
    server.fake.script(OVERLOADED);
    assert_eq!(server.client().await.call("INCR a").await, ":1|");
}

#[tokio::test]
async fn a_long_pipeline_is_answered_although_its_client_reads_only_in_the_end() {
    let (_server, mut client) = connect().await;
    // Both directions take more than the buffers of the sockets.
    let text = "v".repeat(10_000);
    client
        .send(command(&format!("ECHO {text}")).repeat(4000))
        .await;
    for _ in 0..4000 {
        assert_eq!(client.reply().await, format!("$10000|{text}|"));
    }
}

#[tokio::test]
async fn beyond_the_limit_of_a_pipeline_each_command_gets_an_error() {
    let (server, mut client) = connect().await;
    let pair = command(&format!("ECHO {}", "v".repeat(100_000))) + &command("INCR a");
    client.send(pair.repeat(1500)).await;
    let replies = client.rest().await;
    let (done, refused) = replies.split_at(replies.find("-ERR the pipeline is too long").unwrap());
    let (echoed, counted) = (done.matches("$100000|").count(), done.matches("|:").count());
    assert_eq!(echoed + counted + refused.matches("-ERR ").count(), 3000);
    assert!(
        refused
            .split_terminator('|')
            .all(|reply| reply.starts_with('-'))
    );
    assert_eq!(
        server.client().await.call("INCRBY a 0").await,
        format!(":{counted}|")
    );
}
